// The dashboard's entry point and application shell: navigation, login and connection status.

import { type Grant, hasCredentials, loadSession, logOut, session, shell, storageKeys } from "./api.ts";
import { fill, h, update } from "./dom.ts";
import { askForLogin } from "./login.ts";
import { type Entry, href, route } from "./router.ts";
import { badge, button, dialog, heading, problem } from "./ui.ts";

function listView(title: string, kind: string): Entry {
  return {
    title,
    async load() {
      const { showList } = await import("./resources/list.ts");
      return { show: (view) => showList(view, title, kind) };
    },
  };
}

const VIEWS = new Map<string, Entry>([
  ["overview", { title: "Overview", load: () => import("./overview/view.ts") }],
  ["routes", listView("Routes", "route")],
  ["services", listView("Services", "service")],
  ["consumers", listView("Consumers", "consumer")],
  ["modules", { title: "Modules", load: () => import("./modules/view.ts") }],
  ["resources", { title: "Resources", load: () => import("./resources/view.ts") }],
  ["logs", { title: "Logs", load: () => import("./logs/view.ts") }],
  ["trace", { title: "Trace", load: () => import("./trace/view.ts") }],
  ["revisions", { title: "Revisions", load: () => import("./revisions/view.ts") }],
  ["rollouts", { title: "Rollouts", load: () => import("./rollouts/view.ts") }],
  ["explain", { title: "Explain", load: () => import("./explain/view.ts") }],
]);

const part = (id: string) => document.getElementById(id) as HTMLElement;
const main = part("main");
fill(main);
const links = new Map([...VIEWS].map(([name, { title }]) => [name, h("a", { href: href([name]) }, title)]));
fill(part("views"), [...links.values()]);
part("skip").addEventListener("click", () => main.focus());

async function leave(): Promise<void> {
  const body = h("p", {}, "This tab has changes that are not saved.");
  const hasDraft = storageKeys().some((name) => name.startsWith("dgate.draft "));
  if (!hasDraft || (await dialog({ title: "Discard the changes?", body, confirm: "Discard", danger: true }))) logOut();
}

const described = ({ role, namespaces }: Grant) => (namespaces ? `${role} of ${namespaces.join(", ")}` : role);

shell.logIn = askForLogin;
shell.showBanner = (text) => {
  if (part("trouble").textContent !== (text ?? "")) fill(part("trouble"), text);
};
let firstVersion: string | undefined;
shell.sessionChanged = () => {
  firstVersion ??= session.version;
  const roles = [...new Set(session.grants.map(described))].join("; ");
  update(
    part("session"),
    session.version !== firstVersion && button(`Reload for version ${session.version}`, () => location.reload()),
    !session.canWrite && badge("Read-only"),
    session.auth !== "none" && h("span", { class: "muted" }, session.name),
    session.auth !== "none" && badge(roles),
    session.auth !== "none" && hasCredentials() && button("Log out", leave),
  );
};

try {
  await loadSession();
  route(main, VIEWS, (shown) => {
    for (const [name, link] of links) link.ariaCurrent = name === shown ? "page" : null;
  });
  // Preload all views, so that they still open during a gateway restart or after an upgrade.
  setTimeout(() => {
    for (const view of VIEWS.values()) view.load().catch(() => {});
  }, 1000);
} catch (error) {
  fill(main, h("div", { class: "stack" }, heading("No access"), problem(error)));
  // Offer logout, so that a token without grants does not lock the user out of this tab.
  if (hasCredentials()) fill(part("session"), button("Log out", logOut));
}
