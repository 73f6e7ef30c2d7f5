// The elements that the dashboard's views share, such as buttons, tables, badges and dialogs.

import { ApiError, isAbort } from "./api.ts";
import { type Child, h, setChildren } from "./dom.ts";

/** A severity, used as the CSS class that colours an element. */
export type Tone = "good" | "warn" | "bad" | "info";
export type Column = string | { title: string; number: true };

export function heading(title: Child, ...actions: Child[]): HTMLElement {
  return h("header", { class: "heading" }, h("h1", {}, title), h("div", { class: "row" }, actions));
}

export function panel(title: Child, ...children: Child[]): HTMLElement {
  return h("section", { class: "panel" }, h("h2", {}, title), children);
}

/** A panel's title with a muted qualifier, such as the period that the panel covers. */
export const qualified = (title: string, qualifier: string): Child => [
  `${title} `,
  h("span", { class: "muted" }, qualifier),
];

/** A button that ignores clicks while its action runs. It is not disabled, because it would lose the focus. */
export function button(label: string, action: () => unknown, kind?: "primary" | "danger"): HTMLButtonElement {
  const element = h("button", { type: "button", class: kind, "data-key": label }, label);
  let busy = false;
  element.addEventListener("click", async () => {
    if (busy) return;
    busy = true;
    element.ariaBusy = "true";
    try {
      await action();
    } catch (error) {
      if (!isAbort(error)) toast(errorNotice(error), 10_000);
    }
    busy = false;
    element.ariaBusy = null;
  });
  return element;
}

let ids = 0;

export function field(label: string, control: HTMLElement): HTMLElement {
  control.id ||= `field-${++ids}`;
  return h("div", { class: "field" }, h("label", { for: control.id }, label), control);
}

export function select(
  options: readonly (string | readonly [value: string, label: string])[],
  value: string,
  onchange?: (value: string) => unknown,
): HTMLSelectElement {
  const pairs = options.map((option) => (typeof option === "string" ? [option, option] : option));
  // A value from the URL may not be among the options.
  if (value && !pairs.some(([known]) => known === value)) pairs.push([value, value]);
  const element: HTMLSelectElement = h(
    "select",
    { onchange: () => onchange?.(element.value) },
    pairs.map(([option, label]) => h("option", { value: option, selected: option === value }, label)),
  );
  return element;
}

export function badge(text: Child, tone?: Tone): HTMLElement {
  return h("span", { class: `badge ${tone ?? ""}` }, text);
}

export function table(label: string, columns: Column[], rows: Child[][]): HTMLElement {
  const kind = (at: number) => typeof columns[at] === "object" && "number";
  const titles = columns.map((column) => (typeof column === "string" ? column : column.title));
  const head = titles.map((title, at) => h("th", { scope: "col", class: kind(at) }, title));
  // On narrow screens, some tables show `data-title` in each cell instead of a header row.
  const cell = (content: Child, at: number) => h("td", { class: kind(at), "data-title": titles[at] }, content);
  const body = rows.map((row) => h("tr", {}, row.map(cell)));
  return h(
    "div",
    { class: "scroll", tabindex: 0, role: "group", "aria-label": label },
    h("table", { "aria-label": label }, h("thead", {}, h("tr", {}, head)), h("tbody", {}, body)),
  );
}

/** Renders a description list, omitting terms without a value. */
export function descriptionList(pairs: (readonly [Child, Child])[]): HTMLElement {
  const populated = pairs.filter(([, value]) => value || value === 0);
  return h(
    "dl",
    { class: "facts" },
    populated.map(([term, value]) => h("div", {}, h("dt", {}, term), h("dd", {}, value))),
  );
}

/** A statistic in a `dl` with the class `tiles`. */
export function statTile(name: string, value: string, isBad = false): HTMLElement {
  return h("div", {}, h("dt", {}, name), h("dd", { class: isBad && "bad" }, value));
}

export function emptyMessage(title: string, ...children: Child[]): HTMLElement {
  return h("div", { class: "empty" }, h("p", {}, h("strong", {}, title)), children);
}

/** Renders a message, converting text in backticks to `code` elements. */
export function withInlineCode(text: string): Child {
  return text.split(/`([^`]*)`/).map((part, at) => (at % 2 ? h("code", {}, part) : part));
}

/** Capitalizes a message unless it starts with a name or URL, and renders its backticked text as code. */
export const sentence = (text: string) =>
  withInlineCode(text.replace(/^[a-z](?=[a-z']*[,.:;]?(\s|$))/, (letter) => letter.toUpperCase()));

export function errorNotice(error: unknown): HTMLElement {
  const errors = (error instanceof ApiError && error.problem.errors) || [];
  const items = errors.map(({ pointer, detail }) =>
    h("li", {}, pointer && [h("code", {}, pointer), ": "], withInlineCode(detail)),
  );
  const text = error instanceof Error ? error.message : String(error);
  return h("div", { class: "notice bad", role: "alert" }, sentence(text), items.length > 0 && h("ul", {}, items));
}

export function toast(content: Child, milliseconds = 4000): void {
  const element = h("div", { class: "toast" }, content);
  document.getElementById("toasts")?.append(element);
  setTimeout(() => element.remove(), milliseconds);
}

/** Quotes an argument for a POSIX shell. The value may be untrusted, such as client input from the log. */
export const shellQuote = (text: string) => `'${text.replaceAll("'", "'\\''")}'`;

/**
 * Renders a command with a Copy button. Over plain HTTP the Clipboard API is unavailable, so the button only selects
 * the text.
 */
export function copyableCommand(text: string): HTMLElement {
  const code = h("pre", { class: "code" }, text);
  const copy = button("Copy", async () => {
    getSelection()?.selectAllChildren(code);
    await navigator.clipboard?.writeText(text);
    toast(navigator.clipboard ? "Copied." : "Press Ctrl+C to copy.");
  });
  return h("div", { class: "command" }, code, copy);
}

export interface Dialog {
  title: string;
  body: Child;
  confirm: string;
  danger?: boolean;
  wide?: boolean;
  /** The dialog cannot be cancelled. */
  required?: boolean;
  /** The page behind the dialog is not visible. */
  hidesPage?: boolean;
  /**
   * Runs on confirmation. If it throws, the dialog shows the error and stays open. The dialog cannot be cancelled
   * meanwhile, because a request that was sent cannot be taken back.
   */
  action?: () => Promise<unknown>;
}

/** Whether a dialog's action is running. The user must then stay on the view, which shows the result. */
export const isDialogBusy = () => !!document.querySelector("dialog [aria-busy]:not([type=button])");

/** Shows a modal form, and resolves to whether the user confirmed it. */
export function dialog(options: Dialog): Promise<boolean> {
  const id = `dialog-${++ids}`;
  const error = h("div");
  const confirm = h("button", { class: options.danger ? "danger" : "primary" }, options.confirm);
  const mayCancel = () => !options.required && !confirm.ariaBusy;
  const cancel = () => mayCancel() && element.close();
  const cancelButton = button("Cancel", cancel);
  const progress = h("span", { class: "muted", role: "status" });
  let confirmed = false;
  function setBusy(isBusy: boolean): void {
    confirm.ariaBusy = isBusy ? "true" : null;
    cancelButton.disabled = isBusy;
    element.setAttribute("closedby", mayCancel() ? "closerequest" : "none");
    setChildren(progress, isBusy && "Waiting for the gateway…");
  }
  const onsubmit = async (event: Event) => {
    event.preventDefault();
    if (confirm.ariaBusy) return;
    setBusy(true);
    setChildren(error);
    try {
      await options.action?.();
      confirmed = true;
      element.close();
    } catch (cause) {
      setChildren(error, errorNotice(cause));
    }
    setBusy(false);
  };
  const element: HTMLDialogElement = h(
    "dialog",
    { "aria-labelledby": id, class: options.wide ? "wide" : options.hidesPage && "hides-page" },
    h(
      "form",
      { onsubmit },
      h("h2", { id }, options.title),
      h("div", { class: "stack" }, options.body),
      error,
      h("div", { class: "row" }, progress, !options.required && cancelButton, confirm),
    ),
  );
  setBusy(false);
  document.body.append(element);
  element.showModal();
  // Close the dialog on navigation, for example with the Back button.
  addEventListener("hashchange", cancel);
  return new Promise((resolve) => {
    element.addEventListener("close", () => {
      // Esc closes any dialog in a browser that does not support `closedby`.
      if (!confirmed && !mayCancel()) return element.showModal();
      removeEventListener("hashchange", cancel);
      element.remove();
      resolve(confirmed);
    });
  });
}

/** Renders an HTTP status code. Only errors are coloured. */
export function statusBadge(status: number): HTMLElement {
  return badge(status, status >= 500 ? "bad" : status >= 400 ? "warn" : undefined);
}
