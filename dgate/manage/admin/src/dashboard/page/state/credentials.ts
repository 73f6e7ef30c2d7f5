// The panel for listing, generating and revoking a consumer's credentials. Each change leaves the other credentials
// valid.

import { get, mayWrite, path, request } from "../api.ts";
import { type Child, h } from "../dom.ts";
import { resourcePath } from "../editor/stored.ts";
import { formatAge, formatDate, now } from "../format.ts";
import { navigate } from "../router.ts";
import {
  badge,
  button,
  copyableCommand,
  dialog,
  emptyMessage,
  field,
  panel,
  table,
  toast,
  withInlineCode,
} from "../ui.ts";

interface Credential {
  id: string;
  type: string;
  created_at: string;
  expires_at: string | null;
  last_used_at: string | null;
}

/** Displays a new API key, which cannot be retrieved later. */
export function newKey(key: string): Child {
  const warning = h("p", {}, h("strong", {}, "Copy the key now."), " It is not shown again.");
  return h("div", { class: "stack", role: "group", "aria-label": "New key" }, warning, copyableCommand(key));
}

async function generate(address: string): Promise<void> {
  const expiry = h("input", { type: "date", min: formatDate(now()) });
  let created = { id: "", key: "" };
  const action = async () => {
    const expires_at = expiry.value ? new Date(`${expiry.value}T23:59:59`).toISOString() : undefined;
    created = (await request<typeof created>("POST", address, { json: { generate: "key", expires_at } })).data;
  };
  const body = [h("p", {}, "The other credentials keep working."), field("Last day (optional)", expiry)];
  await dialog({ title: "Generate a key", body, confirm: "Generate", action });
  if (!created.key) return;
  await dialog({ title: `Key ${created.id}`, body: newKey(created.key), confirm: "Done", required: true });
  navigate(location.hash);
}

async function revoke(address: string, { id, type }: Credential): Promise<void> {
  const action = () => request("DELETE", `${address}/${path(id)}`, { query: { type } });
  const body = h(
    "p",
    {},
    withInlineCode(`Requests with \`${id}\` will be rejected immediately. This cannot be undone.`),
  );
  if (!(await dialog({ title: "Revoke the credential?", body, confirm: "Revoke", danger: true, action }))) return;
  toast(`Revoked ${id}.`);
  navigate(location.hash);
}

function expiryOf({ expires_at }: Credential): Child {
  if (!expires_at) return;
  return Date.parse(expires_at) < now() ? [" ", badge("expired", "bad")] : `, expires ${formatDate(expires_at)}`;
}

export async function credentialPanel(key: string, signal: AbortSignal): Promise<HTMLElement> {
  const address = `${resourcePath("consumer", key)}/credential`;
  const canWrite = mayWrite("consumer", key.split("/")[0]);
  const row = (credential: Credential): Child[] => {
    const { id, type, created_at, last_used_at } = credential;
    const dates = h("div", { class: "muted" }, `Created ${formatDate(created_at)}`, expiryOf(credential));
    const cells = [[badge(type), " ", h("code", {}, id), dates], last_used_at ? formatAge(last_used_at) : "–"];
    const remove = button("Revoke…", () => revoke(address, credential), "danger");
    remove.ariaLabel = `Revoke ${type} ${id}`;
    return canWrite ? [...cells, remove] : cells;
  };
  const rows = (await get<{ items: Credential[] }>(address, {}, signal)).items.map(row);
  const columns = ["Credential", "Last used", ...(canWrite ? [{ title: "Action", number: true as const }] : [])];
  const add = button("Generate a key…", () => generate(address));
  return panel(
    "Credentials",
    h(
      "div",
      { class: "state" },
      rows.length ? table("Credentials", columns, rows) : emptyMessage("There are none yet."),
    ),
    canWrite && h("div", { class: "body" }, add),
  );
}
