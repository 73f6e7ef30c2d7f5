// The confirmation page of "Add an application": the new API key, a `curl` command for testing, and the certificate
// status.

import { h } from "../dom.ts";
import { linkTo } from "../editor/stored.ts";
import { type Listener, portOf } from "../overview/status.ts";
import { href } from "../router.ts";
import { certificatePanel } from "../state/certificates.ts";
import { newKey } from "../state/credentials.ts";
import { copyableCommand, shellQuote, withInlineCode } from "../ui.ts";
import type { FormValues, Plan } from "./plan.ts";

function originOf({ host, isSecure }: Plan, listener?: Listener): string {
  const port = listener && !listener.address.startsWith("unix:") ? `:${portOf(listener)}` : "";
  return new URL(`${isSecure ? "https" : "http"}://${host}${port}`).origin;
}

/** Builds a command that connects directly to the listener, because the host may not have a DNS record yet. */
function curlCommand(
  origin: string,
  { isSecure, key }: Plan,
  { login, username }: FormValues,
  address: string,
): string {
  const local = address.replace("0.0.0.0:", "127.0.0.1:").replace("[::]:", "[::1]:");
  const words = [
    isSecure ? "curl -igk" : "curl -ig",
    local.startsWith("unix:") ? `--unix-socket ${shellQuote(local.slice(5))}` : `--connect-to '::${local}'`,
    key && `-H 'apikey: ${key}'`,
    login === "basic-auth" && `-u ${shellQuote(username)}`,
    login === "oidc" && "-H 'accept: text/html'",
    shellQuote(`${origin}/`),
  ];
  return words.filter(Boolean).join(" ");
}

export function renderConfirmation(
  plan: Plan,
  values: FormValues,
  revision: number,
  listeners: Listener[],
  signal: AbortSignal,
) {
  const { host, name, key } = plan;
  const { namespace, login } = values;
  const listener = listeners.find(({ tls }) => tls === plan.isSecure) ?? listeners[0];
  // Use the listener's actual scheme, because the gateway may have no plain HTTP listener.
  const effectivePlan = { ...plan, isSecure: listener?.tls ?? false };
  const origin = originOf(effectivePlan, listener);
  const unverified = effectivePlan.isSecure
    ? " It works once the host has a certificate, which `-k` does not verify."
    : "";
  return h(
    "div",
    { class: "stack", tabindex: -1, role: "group", "aria-label": `Added ${host}` },
    h(
      "p",
      { class: "notice good" },
      `Added ${host} with the route `,
      linkTo({ kind: "route", key: `${namespace}/${name}` }),
      ". You can undo ",
      h("a", { href: href(["revisions", revision]) }, `revision ${revision}`),
      ".",
    ),
    key && newKey(key),
    login === "oidc" && [
      h("p", {}, "Register this redirect URI at the provider:"),
      copyableCommand(`${origin}/oidc/callback`),
    ],
    listener && [
      h("p", {}, withInlineCode(`Try it on the machine of the gateway. This command needs no DNS entry.${unverified}`)),
      copyableCommand(curlCommand(origin, effectivePlan, values, listener.address)),
    ],
    effectivePlan.isSecure && certificatePanel(`${namespace}/${name}`, [host.replace(/[[\]]/g, "")], signal),
  );
}
