// The key that the request console uses, and the login that it belongs to. The key survives a reload. It is forgotten
// when the tab is closed or the login changes, because the next person at this browser must not get it.

export const KEY_HEADER = "X-API-Key";

const STORAGE_KEY = "developer-portal-console-key";

/** @typedef {string | null} CustomerId The customer who is logged in, or `null` without a login. */

/** @returns {{ key: string, customer: CustomerId } | null} */
function stored() {
  try {
    return JSON.parse(sessionStorage.getItem(STORAGE_KEY) ?? "null");
  } catch {
    return null;
  }
}

export const consoleKey = () => stored()?.key ?? "";

/**
 * @param {string} key
 * @param {CustomerId} customer
 */
export const rememberKey = (key, customer) => sessionStorage.setItem(STORAGE_KEY, JSON.stringify({ key, customer }));

export const forgetKey = () => sessionStorage.removeItem(STORAGE_KEY);

/** @param {CustomerId} customer */
export function forgetKeyOfOthers(customer) {
  if (stored()?.customer !== customer) forgetKey();
}

const tabs = new BroadcastChannel("developer-portal-login");

/**
 * Tells the portal's other tabs about a login, or with `null` about a logout.
 * @param {CustomerId} customer
 */
export const announceLogin = (customer) => tabs.postMessage(customer);

/** @param {(customer: CustomerId) => void} listener */
export const onLoginInOtherTab = (listener) => tabs.addEventListener("message", ({ data }) => listener(data));

/**
 * The back/forward cache would show the page as it was left, even to the next customer.
 * @param {() => void} clear Removes the customer's data from the page.
 */
export function reloadAfterBack(clear) {
  addEventListener("pagehide", ({ persisted }) => persisted && clear());
  addEventListener("pageshow", ({ persisted }) => persisted && location.reload());
}
