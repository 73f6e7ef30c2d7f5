// The page on which customers manage their keys and see their usage. Names are always inserted as text, never as HTML.

import { consoleKey, forgetKey, rememberKey } from "./console-key.js";
import { copyOnClick } from "./site.js";

/**
 * @typedef {{ id: string, name: string, suffix: string, created: string, expires?: string, last_used?: string }} Key
 * @typedef {{ count: string, period: string, used: number, limit: number | null, resetsAt: number }} Quota
 * @typedef {{ name: string, plan: string, suspended: boolean, keys: Key[], usage: Quota[] }} Profile
 */

class LoginRequired extends Error {}

/** @param {string} id */
const element = (id) => /** @type {HTMLElement} */ (document.getElementById(id));
const nameInput = /** @type {HTMLInputElement} */ (element("name"));
const lifetimeSelect = /** @type {HTMLSelectElement} */ (element("lifetime"));
const keyOutput = /** @type {HTMLInputElement} */ (element("key"));
const submit = /** @type {HTMLButtonElement} */ (element("submit"));

/**
 * @param {string} method
 * @param {string} path
 * @param {object} [body]
 */
async function call(method, path, body) {
  const headers = { "content-type": "application/json", "x-requested-with": "fetch" };
  const response = await fetch(`api/${path}`, { method, headers, body: JSON.stringify(body) });
  if (response.ok) return response;
  if (response.status === 401) throw new LoginRequired();
  const problem = await response.json().catch(() => ({}));
  throw new Error(problem.detail ?? `The request failed with status ${response.status}. Try again later.`);
}

/**
 * Runs the action, if any, and then shows the current keys or an error.
 * @param {() => Promise<unknown>} [action]
 */
async function update(action) {
  element("error").hidden = true;
  try {
    await action?.();
    const response = await call("GET", "keys");
    showProfile(await response.json());
  } catch (error) {
    if (error instanceof LoginRequired) {
      element("login").hidden = false;
      element("profile").hidden = true;
      return;
    }
    element("error").textContent = /** @type {Error} */ (error).message;
    element("error").hidden = false;
  }
}

/** @param {Profile} profile */
function showProfile({ name, plan, suspended, keys, usage }) {
  if (!keys.some(({ suffix }) => consoleKey().endsWith(suffix))) forgetKey();
  element("customer").textContent = name;
  element("plan").textContent = plan;
  element("suspended").hidden = !suspended;
  element("create").hidden = suspended;
  element("usage").replaceChildren(...usage.map(quotaCard));
  element("rows").replaceChildren(...keys.map(keyRow));
  element("keys").hidden = keys.length === 0;
  element("profile").hidden = false;
}

/** @param {string | number} time */
const formatTime = (time) => new Date(time).toLocaleString(undefined, { dateStyle: "medium", timeStyle: "short" });

/** @param {string} time */
const formatDate = (time) => new Date(time).toLocaleDateString(undefined, { dateStyle: "medium" });

/** @param {string | undefined} expires */
function formatExpiry(expires) {
  if (!expires) return "No expiry";
  return Date.parse(expires) <= Date.now() ? "Expired" : formatDate(expires);
}

/** @param {Quota} quota */
function quotaCard({ count, period, used, limit, resetsAt }) {
  const amount = document.createElement("strong");
  const unit = count === "cost" ? "spent" : count;
  const when = period === "day" ? "today" : `this ${period}`;
  const reset = document.createElement("small");
  const card = document.createElement("div");
  card.className = "card quota";
  card.append(amount, reset);
  if (limit === null) {
    amount.textContent = `${used.toLocaleString()} ${unit} ${when}`;
    reset.textContent = "Unlimited";
    return card;
  }
  amount.textContent = `${used.toLocaleString()} of ${limit.toLocaleString()} ${unit} ${when}`;
  reset.textContent = `${used >= limit ? "Limit reached. " : ""}Resets ${formatTime(resetsAt)}`;
  const bar = Object.assign(document.createElement("progress"), { max: limit, value: used });
  bar.ariaLabel = amount.textContent;
  card.classList.toggle("exhausted", used >= limit);
  card.append(bar);
  return card;
}

/** @param {Key} key */
function keyRow({ id, name, suffix, created, expires, last_used }) {
  const revoke = document.createElement("button");
  revoke.className = "button";
  revoke.textContent = "Revoke";
  revoke.ariaLabel = `Revoke ${name}`;
  revoke.addEventListener("click", async () => {
    if (!confirm(`Revoke "${name}"? Applications that use this key will stop working.`)) return;
    if (keyOutput.dataset.id === id) hideNewKey();
    await update(() => call("DELETE", `keys?id=${id}`));
  });
  const row = document.createElement("tr");
  const details = {
    Key: `…${suffix}`,
    Created: formatDate(created),
    Expires: formatExpiry(expires),
    "Last used": last_used ? formatTime(last_used) : "Never",
  };
  row.insertCell().append(name);
  for (const [label, text] of Object.entries(details)) {
    const cell = row.insertCell();
    cell.textContent = text;
    // Narrow screens show this label instead of the table's header.
    cell.dataset.label = label;
  }
  row.insertCell().append(revoke);
  return row;
}

async function createKey() {
  const days = lifetimeSelect.value ? Number(lifetimeSelect.value) : undefined;
  const response = await call("POST", "keys", { name: nameInput.value, expires_in_days: days });
  const { id, key } = await response.json();
  nameInput.value = "";
  rememberKey(key);
  keyOutput.value = key;
  keyOutput.dataset.id = id;
  element("created").hidden = false;
  keyOutput.select();
}

function hideNewKey() {
  keyOutput.value = "";
  element("created").hidden = true;
}

element("create").addEventListener("submit", async (event) => {
  event.preventDefault();
  submit.disabled = true;
  await update(createKey);
  submit.disabled = false;
});
copyOnClick(element("copy"), () => keyOutput.value);
element("logout").addEventListener("click", forgetKey);
// The Back button must not reveal the key again.
addEventListener("pagehide", hideNewKey);
await update();
