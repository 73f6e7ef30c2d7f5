// The "Add an application" form. It asks for a host and an upstream, previews the changes, and applies them as one
// revision.

import { defaultNamespace, fetchAllPages, get, mayWrite, request } from "../api.ts";
import { type Child, h, setChildren } from "../dom.ts";
import type { Status } from "../overview/status.ts";
import { renderDiffs } from "../revisions/changes.ts";
import type { View } from "../router.ts";
import { showNewWarnings, type Warning } from "../state/access.ts";
import { dialog, errorNotice, field, heading, select, sentence, withInlineCode } from "../ui.ts";
import { type Field, FieldError, type FormValues, type Plan, planApplication } from "./plan.ts";
import { renderConfirmation } from "./result.ts";

export const TITLE = "Add an application";

const AUTH_METHODS = [
  ["", "None"],
  ["key-auth", "API key"],
  ["basic-auth", "User and password"],
  ["oidc", "OpenID Connect"],
] as const;

function formField(name: Field, label: string, hint: string, control: HTMLElement): HTMLElement {
  control.id = `application-${name}`;
  control.setAttribute("name", name);
  control.setAttribute("aria-describedby", `${control.id}-error ${control.id}-hint`);
  const element = field(label, control);
  element.append(
    h("p", { id: `${control.id}-error`, class: "bad" }),
    h("p", { id: `${control.id}-hint`, class: "muted" }, withInlineCode(hint)),
  );
  return element;
}

function input(name: Field, label: string, hint: string, attributes = {}): HTMLElement {
  const inputDefaults = { required: true, spellcheck: "false", autocapitalize: "off", autocomplete: "off" };
  return formField(name, label, hint, h("input", { ...inputDefaults, ...attributes }));
}

function authFields(login: string): Child {
  const hidden = { type: "password", autocomplete: "new-password" };
  if (login === "key-auth")
    return h("p", { class: "muted" }, "The key grants access to this application only, and is shown once.");
  if (login === "basic-auth") {
    return [
      input("username", "User name", "This user has access to this application only."),
      input("password", "Password", "Only a hash of the password is stored.", hidden),
    ];
  }
  if (login !== "oidc") return;
  const emails = "Such as `*@example.com`. Required if anyone can sign up, as at Google. `*` allows every account.";
  return [
    input("issuer", "Issuer", "The URL of the provider.", { placeholder: "https://id.example.com" }),
    input("emails", "Allowed emails", emails, { required: false }),
    input("client_id", "Client ID", ""),
    input("client_secret", "Client secret", "Stored as a secret. Undoing this change does not delete it.", hidden),
  ];
}

function httpsField({ listeners, automatic_certificates: hasAcme }: Status): HTMLElement {
  const hasTls = listeners.some(({ role, tls }) => role === "proxy" && tls);
  let hint = "The gateway gets a certificate, and redirects plain HTTP.";
  if (!hasTls) {
    hint = "The gateway has no TLS listener. Set `proxy.tls.listen` and `proxy.tls.acme` in its file, and restart it.";
  } else if (!hasAcme) {
    hint =
      "Automatic certificates are disabled. Set `proxy.tls.acme` in the configuration file, or give the domain a `cert` later.";
  }
  const id = "application-https-hint";
  const state = { checked: hasTls && hasAcme, disabled: !hasTls };
  const box = h("input", { type: "checkbox", name: "https", "aria-describedby": id, ...state });
  return h(
    "div",
    { class: "whole" },
    h("label", {}, box, " HTTPS"),
    h("p", { id, class: "muted" }, withInlineCode(hint)),
  );
}

function readForm(form: HTMLFormElement): FormValues {
  const data = new FormData(form);
  // Passwords are not trimmed, because their whitespace is significant.
  const entries = [...data].map(([name, value]) => [name, name === "password" ? value : String(value).trim()]);
  return { namespace: defaultNamespace(), ...Object.fromEntries(entries), https: data.has("https") };
}

/** Previews and applies the changes. Returns the new revision, or `undefined` if the user cancels. */
async function review({ host, bundle, changes, revision, warnings }: Plan): Promise<number | undefined> {
  let created: number | undefined;
  const action = async () => {
    // `unchanged_since` prevents overwriting a resource that was created after the preview.
    const query = { unchanged_since: revision, message: `Add the application ${host}` };
    const { data } = await request<{ revision: number; warnings?: Warning[] }>("POST", "apply", {
      json: bundle,
      query,
    });
    created = data.revision;
    showNewWarnings(data.warnings, warnings);
  };
  const notices = warnings.map((text) => h("p", { class: "notice warn" }, sentence(text)));
  const hasCredential = bundle.consumers || bundle.secrets;
  const credentialNote = hasCredential && h("p", { class: "muted" }, "The diff does not show the new credential.");
  await dialog({
    title: `Add ${host}`,
    body: [notices, credentialNote, renderDiffs(changes)],
    confirm: "Add",
    wide: true,
    action,
  });
  return created;
}

/**
 * Builds the form, which is replaced by the result on success. Neither is saved in session storage, because both can
 * contain credentials.
 */
export async function application(status: Status, signal: AbortSignal): Promise<HTMLElement> {
  const all = await fetchAllPages<{ name: string }>("namespace", {}, signal);
  const namespaces = all.map(({ name }) => name).filter((name) => mayWrite("route", name));
  const listeners = status.listeners.filter(({ role }) => role === "proxy");
  const failure = h("div", { class: "whole" });
  const details = h("div", { class: "questions whole" });
  const submit = h("button", { class: "primary" }, "Review…");

  function report(error: unknown): void {
    const control = error instanceof FieldError && form.querySelector<HTMLElement>(`[name=${error.field}]`);
    if (!control) {
      setChildren(failure, errorNotice(error));
      return;
    }
    control.ariaInvalid = "true";
    control.nextElementSibling?.append(h("span", { role: "alert" }, sentence(error.message)));
    control.focus();
  }

  async function onsubmit(event: Event): Promise<void> {
    event.preventDefault();
    if (submit.ariaBusy) return;
    submit.ariaBusy = "true";
    setChildren(failure);
    for (const control of form.querySelectorAll("[aria-invalid]")) {
      control.ariaInvalid = null;
      control.nextElementSibling?.replaceChildren();
    }
    try {
      const values = readForm(form);
      const planned = await planApplication(values, listeners);
      signal.throwIfAborted();
      const revision = await review(planned);
      if (revision) {
        const done = renderConfirmation(planned, values, revision, listeners, signal);
        form.replaceWith(done);
        done.focus();
      }
    } catch (error) {
      report(error);
    }
    submit.ariaBusy = null;
  }

  const authSelect = select(AUTH_METHODS, "", (login) => setChildren(details, authFields(login)));
  const limit = { type: "number", min: 1, required: false, placeholder: "No limit" };
  const optional = { required: false, placeholder: "The host" };
  const form: HTMLFormElement = h(
    "form",
    { class: "questions", "aria-label": TITLE, onsubmit },
    input("host", "Host", "The hostname that clients use.", { placeholder: "app.example.com" }),
    input("upstream", "Upstream", "Where the gateway reaches your application.", { placeholder: "127.0.0.1:3000" }),
    httpsField(status),
    formField("login", "Authentication", "", authSelect),
    details,
    input("limit", "Requests per minute", "Per user, or per IP address if there is no authentication.", limit),
    input("name", "Name", "Used for the route and the other new resources.", optional),
    namespaces.length > 1 && formField("namespace", "Namespace", "", select(namespaces, defaultNamespace())),
    failure,
    h("div", { class: "whole" }, submit),
  );
  return h("div", { class: "body application" }, form);
}

export async function showApplication({ root, signal, title }: View): Promise<void> {
  if (!mayWrite("route")) throw new Error("your access to routes is read-only");
  const form = await application(await get<Status>("status", {}, signal), signal);
  title(TITLE);
  setChildren(root, heading(TITLE), h("div", { class: "panel" }, form));
}
