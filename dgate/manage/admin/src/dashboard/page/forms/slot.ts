// Data binding for forms. A `Binding` is a getter and setter for one value in the edited resource. A wrapper is the
// element that wraps a binding's control with its label, help text and errors.
//
// A control writes only its own binding, and only on user input, so all other values are preserved exactly.

import { type Child, h, setChildren } from "../dom.ts";
import type { Finding } from "../editor/draft.ts";
import { sentence, withInlineCode } from "../ui.ts";
import type { PrimaryField } from "./primary.ts";
import { type Fields, getField, type Schema } from "./schema.ts";

/** State shared by all controls in a form. */
export interface Context {
  /** The root schema, used to resolve `$ref`. */
  root: Schema;
  /** The names of the resources of a kind that the draft can refer to. */
  names(kind: string): Promise<string[]>;
  /** The JSON pointers of read-only fields. */
  fixed: string[];
  /** The JSON pointer of the stored resource's sensitive field, if it is set. */
  hidden?: string | null;
}

export interface Binding {
  context: Context;
  /** The field's name. List and map entries inherit it. */
  name: string;
  /** Whether clearing the control sets an empty string instead of removing the value. */
  isRequired?: boolean;
  /** Display hints for a primary field. List entries inherit them. */
  primary?: PrimaryField;
  /** The value's JSON pointer. Like `label`, it is computed on demand because entries can be reordered. */
  pointer(): string;
  label(): string;
  get(): unknown;
  /** `undefined` removes the value. */
  set(value: unknown): void;
}

export type FindingWithTone = Finding & { tone: "bad" | "warn" };

export const escapePointer = (name: string) => name.replaceAll("~", "~0").replaceAll("/", "~1");

export function bindField(parent: Binding, name: string, isRequired = false): Binding {
  return {
    context: parent.context,
    name,
    isRequired,
    pointer: () => `${parent.pointer()}/${escapePointer(name)}`,
    label: () => name,
    get: () => getField(parent.get(), name),
    set(value) {
      const fields: Fields = { ...(parent.get() as Fields), [name]: value };
      if (value === undefined) delete fields[name];
      parent.set(fields);
    },
  };
}

let ids = 0;
export const newId = () => `form-${++ids}`;

const labels = new WeakMap<Element, () => string>();

/** Sets an element's `aria-label`, and registers the function that recomputes it after reordering. */
export function withAriaLabel<E extends HTMLElement>(element: E, label: () => string): E {
  labels.set(element, label);
  element.setAttribute("aria-label", label());
  return element;
}

export function refreshAriaLabels(scope: Element): void {
  for (const element of scope.querySelectorAll("[aria-label]")) {
    const label = labels.get(element);
    if (label) element.setAttribute("aria-label", label());
  }
}

export const actionButton = (text: string, label: () => string, onclick: () => void) =>
  withAriaLabel(h("button", { type: "button", onclick }, text), label);

const CONTROLS = "input, textarea, select";

export function focusFirstControl(scope: Element): void {
  const visible = (selector: string) =>
    [...scope.querySelectorAll<HTMLElement>(selector)].find((element) => element.checkVisibility());
  (visible("[aria-invalid]") ?? visible(`:is(${CONTROLS}):not(.shape)`) ?? visible("select, button"))?.focus();
}

const wrappers = new WeakMap<Element, { binding: Binding; help?: HTMLElement; notes: HTMLElement }>();

/** Wraps a control with its label, help text and error container. */
export function wrapControl(binding: Binding, head: Child, description: Child, body: Child): HTMLElement {
  const help = description ? h("p", { class: "help", id: newId() }, description) : undefined;
  const notes = h("div", { class: "notes", id: newId() });
  const isGroup = body instanceof Element && body.matches(".group");
  const element = h("div", { class: "slot" }, head, help, isGroup ? [notes, body] : [body, notes]);
  wrappers.set(element, { binding, help, notes });
  updateAriaState(element, false);
  return element;
}

/** Links a wrapper's controls to its help text and errors for screen readers. */
function updateAriaState(element: Element, isInvalid: boolean): void {
  const { help, notes } = wrappers.get(element) ?? {};
  for (const control of element.querySelectorAll(`${CONTROLS}, button`)) {
    if (control.closest(".slot") !== element) continue;
    control.setAttribute("aria-describedby", `${notes?.id} ${help?.id ?? ""}`.trim());
    if (control.matches(`:is(${CONTROLS}):not(.shape, .key)`)) control.ariaInvalid = isInvalid ? "true" : null;
  }
}

/** Finds the innermost wrapper that contains the value at `pointer`. */
export function findWrapper(scope: Element, pointer: string): Element | undefined {
  return [...scope.querySelectorAll(".slot")].findLast((element) =>
    `${pointer}/`.startsWith(`${wrappers.get(element)?.binding.pointer()}/`),
  );
}

export function renderFindings(notes: Element, findings: FindingWithTone[]): void {
  const note = ({ tone, detail }: FindingWithTone) =>
    h(
      "p",
      { class: `notice ${tone}` },
      h("span", { class: "unseen" }, tone === "bad" ? "Error: " : "Warning: "),
      sentence(detail),
    );
  const fresh = h("div", {}, findings.map(note));
  // A screen reader would repeat unchanged notes.
  if (fresh.textContent !== notes.textContent) setChildren(notes, [...fresh.children]);
}

/** Shows each finding next to its field, expanding collapsed sections. Returns the findings that match no field. */
export function showFindings(scope: Element, findings: FindingWithTone[]): FindingWithTone[] {
  const targets = findings.map(({ pointer }) => findWrapper(scope, pointer));
  for (const element of scope.querySelectorAll(".slot")) {
    const fieldFindings = findings.filter((_, at) => targets[at] === element);
    const notes = wrappers.get(element)?.notes;
    if (notes) renderFindings(notes, fieldFindings);
    updateAriaState(
      element,
      fieldFindings.some(({ tone }) => tone === "bad"),
    );
    if (fieldFindings.length > 0) expandAncestors(element);
  }
  return findings.filter((_, at) => !targets[at]);
}

export function expandAncestors(element: Element): void {
  for (let details = element.closest("details"); details; details = details.parentElement?.closest("details") ?? null) {
    details.open = true;
  }
}

/** The first paragraph of a description. */
export const helpText = ({ description }: Schema) => description && withInlineCode(description.split("\n\n")[0] ?? "");
