// The page on which customers manage their keys. Names are always inserted as text, never as HTML.

/**
 * @typedef {{ id: string, name: string, suffix: string, created: string }} Key
 * @typedef {{ name: string, plan: string, suspended: boolean, keys: Key[] }} Profile
 */

class LoginRequired extends Error {}

/** @param {string} id */
const element = (id) => /** @type {HTMLElement} */ (document.getElementById(id));
const nameInput = /** @type {HTMLInputElement} */ (element("name"));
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
function showProfile({ name, plan, suspended, keys }) {
  element("customer").textContent = name;
  element("plan").textContent = plan;
  element("suspended").hidden = !suspended;
  element("create").hidden = suspended;
  element("rows").replaceChildren(...keys.map(keyRow));
  element("keys").hidden = keys.length === 0;
  element("profile").hidden = false;
}

/** @param {Key} key */
function keyRow({ id, name, suffix, created }) {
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
  const date = new Date(created).toLocaleDateString(undefined, { dateStyle: "medium" });
  for (const content of [name, `…${suffix}`, date, revoke]) row.insertCell().append(content);
  return row;
}

async function createKey() {
  const response = await call("POST", "keys", { name: nameInput.value });
  const { id, key } = await response.json();
  nameInput.value = "";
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
// The Back button must not reveal the key again.
addEventListener("pagehide", hideNewKey);
await update();
