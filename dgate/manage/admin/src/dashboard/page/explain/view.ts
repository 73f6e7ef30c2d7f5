// The Explain view. It shows how the gateway would handle a request, and creates debug tokens for timing real requests.

import { get, isAbort, request } from "../api.ts";
import { h, setChildren } from "../dom.ts";
import { formatTimeOfDay } from "../format.ts";
import type { Status } from "../overview/status.ts";
import { href, type View } from "../router.ts";
import {
  button,
  copyableCommand,
  emptyMessage,
  errorNotice,
  field,
  heading,
  panel,
  select,
  shellQuote,
  withInlineCode,
} from "../ui.ts";
import { type Explanation, renderExplanation } from "./result.ts";

const METHODS = ["GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS"];

function headersOf(text: string): [name: string, value: string][] {
  const lines = text.split("\n").filter((line) => line.trim());
  return lines.map((line) => {
    const colon = line.indexOf(":");
    if (colon < 1) throw new Error(`\`${line}\` is not a header. Write one \`name: value\` in each line.`);
    return [line.slice(0, colon).trim().toLowerCase(), line.slice(colon + 1).trim()];
  });
}

/** Returns the proxy's local base URL, for use when the user enters only a path. */
async function proxyUrl(signal: AbortSignal): Promise<string> {
  const { listeners } = await get<Status>("status", {}, signal);
  const proxy = listeners.find(({ role, address }) => role === "proxy" && !address.startsWith("unix:"));
  const host = proxy?.address.replace(/^(0\.0\.0\.0|127\.0\.0\.1|\[::1?\]):/, "localhost:") ?? "localhost";
  return `${proxy?.tls ? "https" : "http"}://${host}`;
}

export async function show(view: View): Promise<void> {
  const queryParam = (name: string) => view.query.get(name) ?? "";
  const inputDefaults = { spellcheck: "false", autocapitalize: "off", class: "mono" };
  const method = select(METHODS, queryParam("method") || "GET");
  const url = h("input", {
    ...inputDefaults,
    required: true,
    value: queryParam("url"),
    placeholder: "https://example.com/users/7",
  });
  const client = h("input", { ...inputDefaults, value: queryParam("client_ip"), placeholder: "127.0.0.1" });
  const headers = h("textarea", { ...inputDefaults, rows: 1, placeholder: "name: value" });
  const hint = emptyMessage("Enter a URL", "See how the gateway would handle a request, without sending it.");
  const output = h("div", { class: "stack" }, h("div", { class: "panel" }, hint));
  const token = h("div", { class: "stack" });
  let controller = new AbortController();

  async function explain(): Promise<void> {
    controller.abort();
    controller = new AbortController();
    const input = { method: method.value, url: url.value.trim(), client_ip: client.value.trim() || undefined };
    // Headers often contain credentials, so they are kept out of the URL and browser history.
    view.setQuery(input);
    try {
      const all = new Map<string, string[]>();
      for (const [name, value] of headersOf(headers.value)) all.set(name, [...(all.get(name) ?? []), value]);
      const json = { ...input, headers: Object.fromEntries(all) };
      const signal = AbortSignal.any([view.signal, controller.signal]);
      setChildren(output, renderExplanation((await request<Explanation>("POST", "explain", { json, signal })).data));
    } catch (error) {
      if (!isAbort(error)) setChildren(output, errorNotice(error));
    }
  }

  async function createToken(): Promise<void> {
    const lines = headersOf(headers.value).map(([name, value]) => `${name}: ${value}`);
    const { data } = await request<{ token: string; header: string; expires: string }>("POST", "explain/token");
    const id = `debug-${crypto.getRandomValues(new Uint32Array(1))[0]}`;
    lines.push(`${data.header}: ${data.token}`, `x-request-id: ${id}`);
    const entered = url.value.trim();
    const target = /^(\/|$)/.test(entered) ? (await proxyUrl(view.signal)) + entered : entered;
    const methodOption =
      method.value === "HEAD" ? " -I" : method.value === "GET" ? "" : ` -X ${shellQuote(method.value)}`;
    setChildren(
      token,
      copyableCommand(
        `curl -ig${methodOption}${lines.map((line) => ` -H ${shellQuote(line)}`).join("")} --url ${shellQuote(target)}`,
      ),
      h(
        "p",
        {},
        `The token is valid until ${formatTimeOfDay(data.expires)}. Run the command, and then `,
        h("a", { href: href(["logs"], { request: id }) }, "open its timing"),
        ".",
      ),
    );
  }

  const onsubmit = (event: Event) => {
    event.preventDefault();
    return explain();
  };
  const about = "A request with a debug token gets `Server-Timing` for each plugin, module and attempt, and is logged.";
  setChildren(
    view.root,
    heading("Explain"),
    h(
      "form",
      { class: "question", onsubmit },
      field("Method", method),
      field("URL", url),
      field("Headers", headers),
      field("Client IP", client),
      h("button", { class: "primary" }, "Explain"),
    ),
    output,
    panel(
      "Time a real request",
      h(
        "div",
        { class: "body stack" },
        h(
          "div",
          { class: "heading" },
          h("p", { class: "muted" }, withInlineCode(about)),
          button("Create a debug token", createToken),
        ),
        token,
      ),
    ),
  );
  if (url.value) await explain();
}
