// The page on which customers manage their keys and see their usage. Names are always inserted as text, never as HTML.

import {
  announceLogin,
  consoleKey,
  forgetKey,
  forgetKeyOfOthers,
  onLoginInOtherTab,
  reloadAfterBack,
  rememberKey,
} from "./console-key.js";
import { copyOnClick } from "./site.js";

/**
 * @typedef {{ id: string, name: string, suffix: string, created: string, expires?: string, last_used?: string }} Key
 * @typedef {{ id: string, name: string, plan: string, suspended: boolean, keys: Key[], usage: Quota[] }} Profile
 */

/**
 * @typedef {object} Quota
 * @property {string} budget
 * @property {string} count
 * @property {string} period
 * @property {number} used
 * @property {number | null} limit
 * @property {boolean} enforced
 * @property {number} resetsAt
 */

class LoginRequired extends Error {}

/** @param {string} id */
const element = (id) => /** @type {HTMLElement} */ (document.getElementById(id));
const nameInput = /** @type {HTMLInputElement} */ (element("name"));
const lifetimeSelect = /** @type {HTMLSelectElement} */ (element("lifetime"));
const keyOutput = /** @type {HTMLInputElement} */ (element("key"));
const submit = /** @type {HTMLButtonElement} */ (element("submit"));

/** @type {Profile | null} */
let shown = null;
/** Numbers the requests for the profile, so that a late response cannot replace a newer one. */
let latestRefresh = 0;

/**
 * @param {string} method
 * @param {string} path
 * @param {object} [body]
 */
async function call(method, path, body) {
  const headers = { "content-type": "application/json", "x-requested-with": "fetch" };
  const response = await fetch(`api/${path}`, { method, headers, body: JSON.stringify(body) }).catch(() => null);
  if (!response) throw new Error("The server cannot be reached. Check your connection, and try again.");
  if (response.ok) return response;
  if (response.status === 401) throw new LoginRequired("Your session has ended. Log in, and try again.");
  const problem = await response.json().catch(() => ({}));
  throw new Error(problem.detail ?? `The request failed with status ${response.status}. Try again later.`);
}

/** @param {string} message */
function showError(message) {
  element("error").textContent = message;
  element("error").hidden = false;
  element("error").scrollIntoView({ block: "nearest" });
}

function hideError() {
  element("error").textContent = "";
  element("error").hidden = true;
}

/** Shows the current keys and usage, or the login. */
async function refresh() {
  const number = ++latestRefresh;
  try {
    const response = await call("GET", "keys");
    const profile = await response.json();
    if (number === latestRefresh) showProfile(profile);
  } catch (error) {
    if (number !== latestRefresh) return;
    if (error instanceof LoginRequired) showLogin();
    else showError(/** @type {Error} */ (error).message);
  }
}

/**
 * Sends a change, and returns its error, if any. The list is always reloaded, because a request can fail after the
 * server has applied it.
 * @param {() => Promise<unknown>} send
 * @returns {Promise<Error | null>}
 */
async function change(send) {
  hideError();
  const failure = await send().then(
    () => null,
    (error) => error,
  );
  await refresh();
  return failure;
}

/** Removes everything that belongs to the customer from the page. */
function clearProfile() {
  shown = null;
  latestRefresh++;
  hideNewKey();
  hideError();
  nameInput.value = "";
  for (const id of ["customer", "plan", "usage", "rows"]) element(id).replaceChildren();
  element("profile").hidden = true;
}

function showLogin() {
  if (shown) announceLogin(null);
  clearProfile();
  forgetKeyOfOthers(null);
  element("login").hidden = false;
}

/** @param {Profile} profile */
function showProfile(profile) {
  const { id, name, plan, suspended, keys, usage } = profile;
  if (id !== shown?.id) {
    clearProfile();
    announceLogin(id);
  }
  shown = profile;
  forgetKeyOfOthers(id);
  if (!keys.some(({ suffix }) => consoleKey().endsWith(suffix))) forgetKey();
  element("login").hidden = true;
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
function quotaCard({ budget, count, period, used, limit, enforced, resetsAt }) {
  const api = document.createElement("h2");
  // A budget is "service/NAME", "route/NAME" or "zone/NAME", unless it covers the namespace or the gateway.
  api.textContent = budget.match(/\/(.+)/)?.[1] ?? "All APIs";
  const amount = document.createElement("strong");
  const unit = count === "cost" ? "spent" : count;
  const when = period === "day" ? "today" : `this ${period}`;
  const reset = document.createElement("small");
  const card = document.createElement("div");
  card.className = "card quota";
  card.append(api, amount, reset);
  if (limit === null) {
    amount.textContent = `${used.toLocaleString()} ${unit} ${when}`;
    reset.textContent = "Unlimited";
    return card;
  }
  amount.textContent = `${used.toLocaleString()} of ${limit.toLocaleString()} ${unit} ${when}`;
  const isExhausted = enforced && used >= limit;
  reset.textContent = `Resets ${formatTime(resetsAt)}`;
  if (isExhausted) reset.prepend("Limit reached. ");
  if (!enforced) reset.prepend("Requests above this amount are allowed. ");
  const bar = Object.assign(document.createElement("progress"), { max: limit, value: used });
  bar.ariaLabel = `${api.textContent}: ${amount.textContent}`;
  card.classList.toggle("exhausted", isExhausted);
  card.append(bar);
  return card;
}

/** @param {Key} key */
function keyRow({ id, name, suffix, created, expires, last_used }) {
  const revoke = document.createElement("button");
  revoke.className = "button";
  revoke.textContent = "Revoke";
  revoke.ariaLabel = `Revoke ${name}`;
  revoke.addEventListener("click", () => revokeKey(id, name));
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

/**
 * @param {string} id
 * @param {string} name
 */
async function revokeKey(id, name) {
  if (!confirm(`Revoke "${name}"? Applications that use this key will stop working.`)) return;
  const owner = shown?.id;
  const failure = await change(() => call("DELETE", `keys?id=${id}`));
  const isListed = shown?.keys.some((key) => key.id === id);
  if (keyOutput.dataset.id === id && !(failure && isListed)) hideNewKey();
  if (!failure) return;
  if (!shown || shown.id !== owner)
    showError("The key was not revoked, because your session has ended. Log in, and revoke it again.");
  else if (isListed) showError(`Could not revoke "${name}". ${failure.message}`);
}

async function createKey() {
  const owner = shown;
  const days = lifetimeSelect.value ? Number(lifetimeSelect.value) : undefined;
  const response = await call("POST", "keys", { name: nameInput.value, expires_in_days: days });
  const { id, key } = await response.json();
  if (!owner || owner.id !== shown?.id) return;
  // A list that was requested earlier lacks the new key, so the console would forget the key.
  latestRefresh++;
  nameInput.value = "";
  rememberKey(key, owner.id);
  keyOutput.value = key;
  keyOutput.dataset.id = id;
  element("created").hidden = false;
  element("created").scrollIntoView({ block: "nearest" });
  keyOutput.select();
}

function hideNewKey() {
  keyOutput.value = "";
  element("created").hidden = true;
}

element("create").addEventListener("submit", async (event) => {
  event.preventDefault();
  submit.disabled = true;
  const failure = await change(createKey);
  if (failure) showError(`Could not create the key. ${failure.message}`);
  submit.disabled = false;
});
copyOnClick(element("copy"), () => keyOutput.value);
element("logout").addEventListener("click", () => {
  forgetKey();
  showLogin();
});
onLoginInOtherTab((customer) => {
  if (customer === shown?.id) return;
  clearProfile();
  if (customer === null) showLogin();
  else refresh();
});
// A session can also end without the portal, and the usage grows while the customer works elsewhere.
document.addEventListener("visibilitychange", () => {
  if (document.hidden) return;
  hideError();
  refresh();
});
reloadAfterBack(clearProfile);
await refresh();
