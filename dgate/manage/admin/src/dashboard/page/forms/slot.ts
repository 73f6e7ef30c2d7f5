// Data binding for forms. A `Slot` is a getter and setter for one value in the edited resource. A frame is the element
// that wraps a slot's control with its label, help text and errors.
//
// A control writes only its own slot, and only on user input, so all other values are preserved exactly.

import { type Child, fill, h } from "../dom.ts";
import type { Finding } from "../editor/draft.ts";
import { prose, sentence } from "../ui.ts";
import type { PrimaryField } from "./primary.ts";
import { type Fields, fieldOf, type Schema } from "./schema.ts";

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

export interface Slot {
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

export function fieldSlot(parent: Slot, name: string, isRequired = false): Slot {
  return {
    context: parent.context,
    name,
    isRequired,
    pointer: () => `${parent.pointer()}/${escapePointer(name)}`,
    label: () => name,
    get: () => fieldOf(parent.get(), name),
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

export const action = (text: string, label: () => string, onclick: () => void) =>
  withAriaLabel(h("button", { type: "button", onclick }, text), label);

const CONTROLS = "input, textarea, select";

export function focusIn(scope: Element): void {
  const visible = (selector: string) =>
    [...scope.querySelectorAll<HTMLElement>(selector)].find((element) => element.checkVisibility());
  (visible("[aria-invalid]") ?? visible(`:is(${CONTROLS}):not(.shape)`) ?? visible("select, button"))?.focus();
}

const frames = new WeakMap<Element, { slot: Slot; help?: HTMLElement; notes: HTMLElement }>();

/** Wraps a control with its label, help text and error container. */
export function frame(slot: Slot, head: Child, description: Child, body: Child): HTMLElement {
  const help = description ? h("p", { class: "help", id: newId() }, description) : undefined;
  const notes = h("div", { class: "notes", id: newId() });
  const isGroup = body instanceof Element && body.matches(".group");
  const element = h("div", { class: "slot" }, head, help, isGroup ? [notes, body] : [body, notes]);
  frames.set(element, { slot, help, notes });
  describe(element, false);
  return element;
}

/** Links a frame's controls to its help text and errors for screen readers. */
function describe(element: Element, isInvalid: boolean): void {
  const { help, notes } = frames.get(element) ?? {};
  for (const control of element.querySelectorAll(`${CONTROLS}, button`)) {
    if (control.closest(".slot") !== element) continue;
    control.setAttribute("aria-describedby", `${notes?.id} ${help?.id ?? ""}`.trim());
    if (control.matches(`:is(${CONTROLS}):not(.shape, .key)`)) control.ariaInvalid = isInvalid ? "true" : null;
  }
}

/** Finds the innermost frame that contains the value at `pointer`. */
export function frameOf(scope: Element, pointer: string): Element | undefined {
  return [...scope.querySelectorAll(".slot")].findLast((element) =>
    `${pointer}/`.startsWith(`${frames.get(element)?.slot.pointer()}/`),
  );
}

export function fillNotes(notes: Element, findings: FindingWithTone[]): void {
  const note = ({ tone, detail }: FindingWithTone) =>
    h(
      "p",
      { class: `notice ${tone}` },
      h("span", { class: "unseen" }, tone === "bad" ? "Error: " : "Warning: "),
      sentence(detail),
    );
  const fresh = h("div", {}, findings.map(note));
  // A screen reader would repeat unchanged notes.
  if (fresh.textContent !== notes.textContent) fill(notes, [...fresh.children]);
}

/** Shows each finding next to its field, expanding collapsed sections. Returns the findings that match no field. */
export function showFindings(scope: Element, findings: FindingWithTone[]): FindingWithTone[] {
  const targets = findings.map(({ pointer }) => frameOf(scope, pointer));
  for (const element of scope.querySelectorAll(".slot")) {
    const fieldFindings = findings.filter((_, at) => targets[at] === element);
    const notes = frames.get(element)?.notes;
    if (notes) fillNotes(notes, fieldFindings);
    describe(
      element,
      fieldFindings.some(({ tone }) => tone === "bad"),
    );
    if (fieldFindings.length > 0) expandAncestors(element);
  }
  return findings.filter((_, at) => !targets[at]);
}

export function expandAncestors(element: Element): void {
  for (let fold = element.closest("details"); fold; fold = fold.parentElement?.closest("details") ?? null) {
    fold.open = true;
  }
}

/** The first paragraph of a description. */
export const summaryOf = ({ description }: Schema) => description && prose(description.split("\n\n")[0] ?? "");
