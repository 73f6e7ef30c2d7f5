// The dashboard's entry point and application shell: navigation, login and connection status.

import { type Grant, hasCredentials, loadSession, logOut, session, shell, storageKeys } from "./api.ts";
import { h, patchChildren, setChildren } from "./dom.ts";
import { askForLogin } from "./login.ts";
import { href, startRouter, type ViewEntry } from "./router.ts";
import { badge, button, dialog, errorNotice, heading } from "./ui.ts";

function listView(title: string, kind: string): ViewEntry {
  return {
    title,
    async load() {
      const { showList } = await import("./resources/list.ts");
      return { show: (view) => showList(view, title, kind) };
    },
  };
}

/** The views by their group in the navigation. The first view is the default. */
type Groups = Record<string, Record<string, ViewEntry>>;

/** This view also shows and edits single consumers and documents. */
const RESOURCES: ViewEntry = { title: "Resources", load: () => import("./resources/view.ts") };

const GROUPS: Groups = {
  Monitor: {
    overview: { title: "Overview", load: () => import("./overview/view.ts") },
    logs: { title: "Logs", load: () => import("./logs/view.ts") },
  },
  Configure: {
    routes: listView("Routes", "route"),
    services: listView("Services", "service"),
    consumers: listView("Consumers", "consumer"),
    modules: { title: "Modules", load: () => import("./modules/view.ts") },
    resources: RESOURCES,
  },
  Debug: {
    trace: { title: "Trace", load: () => import("./trace/view.ts") },
    explain: { title: "Explain", load: () => import("./explain/view.ts") },
  },
  Changes: {
    revisions: { title: "Revisions", load: () => import("./revisions/view.ts") },
    rollouts: { title: "Rollouts", load: () => import("./rollouts/view.ts") },
  },
};

/** The navigation for the role `data`. */
const DATA_GROUPS: Groups = {
  Data: {
    consumers: listView("Consumers", "consumer"),
    documents: { title: "Documents", load: () => import("./resources/documents.ts") },
  },
};

const viewsOf = (groups: Groups) => new Map(Object.values(groups).flatMap((views) => Object.entries(views)));

const elementById = (id: string) => document.getElementById(id) as HTMLElement;
const main = elementById("main");
setChildren(main);
showNavigation(GROUPS);
elementById("skip").addEventListener("click", () => main.focus());

function showNavigation(groups: Groups): void {
  const elements = Object.entries(groups).map(([title, views]) => {
    const links = Object.entries(views).map(([name, view]) => h("a", { href: href([name]) }, view.title));
    const label = h("span", { "aria-hidden": "true" }, title);
    return h("div", { role: "group", "aria-label": title }, label, h("div", {}, links));
  });
  setChildren(elementById("views"), elements);
  document.querySelector(".brand")?.setAttribute("href", href([...viewsOf(groups).keys()].slice(0, 1)));
}

async function confirmLogOut(): Promise<void> {
  const body = h("p", {}, "This tab has changes that are not saved.");
  const hasDraft = storageKeys().some((name) => name.startsWith("dgate.draft "));
  if (!hasDraft || (await dialog({ title: "Discard the changes?", body, confirm: "Discard", danger: true }))) logOut();
}

const describeGrant = ({ role, namespaces }: Grant) => (namespaces ? `${role} of ${namespaces.join(", ")}` : role);

shell.logIn = askForLogin;
shell.showBanner = (text) => {
  if (elementById("trouble").textContent !== (text ?? "")) setChildren(elementById("trouble"), text);
};
let firstVersion: string | undefined;
shell.sessionChanged = () => {
  firstVersion ??= session.version;
  const roles = [...new Set(session.grants.map(describeGrant))].join("; ");
  patchChildren(
    elementById("session"),
    session.version !== firstVersion && button(`Reload for version ${session.version}`, () => location.reload()),
    !session.canWrite && badge("Read-only"),
    session.auth !== "none" && h("span", { class: "muted" }, session.name),
    session.auth !== "none" && badge(roles),
    session.auth !== "none" && hasCredentials() && button("Log out", confirmLogOut),
  );
};

try {
  await loadSession();
  const groups = session.role === "data" ? DATA_GROUPS : GROUPS;
  if (groups !== GROUPS) showNavigation(groups);
  const views = viewsOf(groups).set("resources", RESOURCES);
  startRouter(main, views, (shown) => {
    for (const link of elementById("views").querySelectorAll("a")) {
      link.ariaCurrent = link.hash === href([shown]) ? "page" : null;
    }
  });
  // Preload all views, so that they still open during a gateway restart or after an upgrade.
  setTimeout(() => {
    for (const view of views.values()) view.load().catch(() => {});
  }, 1000);
} catch (error) {
  setChildren(main, h("div", { class: "stack" }, heading("No access"), errorNotice(error)));
  // Offer logout, so that a token without grants does not lock the user out of this tab.
  if (hasCredentials()) setChildren(elementById("session"), button("Log out", logOut));
}
