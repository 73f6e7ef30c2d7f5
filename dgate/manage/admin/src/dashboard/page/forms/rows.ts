// Form controls for lists and maps. Rows keep their DOM elements, so editing one row never resets input in another.
//
// A list without rows is normally unset, so its default applies. The "Empty" checkbox stores an explicit empty list
// instead.

import { type Child, h } from "../dom.ts";
import { type Fields, isEmpty, type Schema } from "./schema.ts";
import {
  action,
  escapePointer,
  fillNotes,
  focusIn,
  frame,
  newId,
  refreshAriaLabels,
  type Slot,
  withAriaLabel,
} from "./slot.ts";

interface Row {
  /** The map key. It is unset in a new row until the user enters a valid key. */
  key?: string;
  /** `undefined` for the initial blank row of an empty list. */
  value: unknown;
  element: HTMLElement;
}

export interface Entries {
  /** The control of one entry. */
  control(slot: Slot): HTMLElement;
  /** The control that adds entries. */
  adder(add: (value: unknown) => void): HTMLElement;
  /** The heading of an entry that is shown as a card. */
  title?(value: unknown): string;
}

export function rows(slot: Slot, schema: Schema, isMap: boolean, entries: Entries): HTMLElement {
  const all: Row[] = [];
  const list = h("div", { class: "rows" });
  const emptyCheckbox = h("input", { type: "checkbox", class: "shape", checked: isEmpty(slot.get()), onchange: write });
  const emptyLabel = h("label", { class: "muted" }, emptyCheckbox, " Empty");
  const hasDefault = schema.default !== undefined && !isEmpty(schema.default);
  const showsEmptyCheckbox = !slot.isRequired && (emptyCheckbox.checked || (hasDefault && !schema.minItems));
  const fallback = Array.isArray(schema.default) && hasDefault && `Default: ${schema.default.join(", ")}`;
  const emptyState = h("span", { class: "row muted" }, showsEmptyCheckbox && emptyLabel, fallback);
  const adder = entries.adder((value) => {
    const { element } = append(undefined, value);
    write();
    focusIn(element);
  });

  const filled = () => all.filter((row) => row.value !== undefined);

  function write(): void {
    const pairs = all.filter(({ key }) => key !== undefined).map(({ key, value }) => [key, value]);
    const value = isMap ? Object.fromEntries(pairs) : filled().map((row) => row.value);
    slot.set(isEmpty(value) && !emptyCheckbox.checked && !slot.isRequired ? undefined : value);
    refresh();
  }

  function refresh(): void {
    adder.hidden = filled().length < all.length;
    emptyState.hidden = filled().length > 0;
    refreshAriaLabels(list);
  }

  /** Swaps a row with its neighbour. The neighbour is moved in the DOM, because a moved element loses focus. */
  function move(row: Row, step: 1 | -1): void {
    const at = all.indexOf(row);
    const other = all[at + step];
    if (!other) return;
    all[at] = other;
    all[at + step] = row;
    row.element.insertAdjacentElement(step === 1 ? "beforebegin" : "afterend", other.element);
    write();
  }

  function remove(row: Row): void {
    const at = all.indexOf(row);
    all.splice(at, 1);
    row.element.remove();
    write();
    focusIn((all[at] ?? all.at(-1))?.element ?? footer);
  }

  /** Creates a row's key input and its error container. */
  function keyInput(row: Row): [HTMLElement, HTMLElement] {
    const notes = h("div", { class: "notes", id: newId(), role: "status" });
    const oninput = () => {
      const isTaken = all.some((other) => other !== row && other.key === input.value);
      const detail =
        input.value === "" ? "enter a name, or remove the row" : isTaken ? "another row has this name" : "";
      input.setCustomValidity(detail);
      input.ariaInvalid = detail ? "true" : null;
      fillNotes(notes, detail ? [{ tone: "bad", pointer: "", detail }] : []);
      if (detail) return;
      row.key = input.value;
      write();
    };
    const attributes = { class: "key", placeholder: "Name", spellcheck: "false", "aria-errormessage": notes.id };
    const input: HTMLInputElement = h("input", { ...attributes, value: row.key, oninput });
    // Keys are revalidated before saving, because a conflicting row may have been renamed or removed.
    input.addEventListener("recheck", () => input.value !== row.key && oninput());
    return [withAriaLabel(input, () => `Name of ${slot.label()} ${all.indexOf(row) + 1}`), notes];
  }

  function append(key: string | undefined, value: unknown): Row {
    const row: Row = { key, value, element: list };
    const isPlaceholderRow = value === undefined;
    all.push(row);
    const title = entries.title?.(value);
    const rowSlot: Slot = {
      context: slot.context,
      name: slot.name,
      primary: slot.primary,
      isRequired: true,
      pointer: () => `${slot.pointer()}/${isMap ? escapePointer(row.key ?? "") : filled().indexOf(row)}`,
      label: () => title ?? `${slot.label()} ${all.indexOf(row) + 1}`,
      get: () => row.value,
      set(value) {
        row.value = isPlaceholderRow && value === "" ? undefined : (value ?? "");
        write();
      },
    };
    const control = entries.control(rowSlot);
    const isOrdered = title !== undefined || ["modules", "rules"].includes(slot.name);
    const buttons: Child = [
      isOrdered && action("↑", () => `Move ${rowSlot.label()} up`, move.bind(null, row, -1)),
      isOrdered && action("↓", () => `Move ${rowSlot.label()} down`, move.bind(null, row, 1)),
      action("✕", () => `Remove ${rowSlot.label()}`, remove.bind(null, row)),
    ];
    const tools = h("div", { class: "tools" }, buttons);
    if (title === undefined) {
      const [input, notes] = isMap ? keyInput(row) : [];
      row.element = frame(rowSlot, false, false, [h("div", { class: "entry" }, input, control, tools), notes]);
    } else {
      row.element = frame(rowSlot, h("div", { class: "row spread" }, h("h3", {}, title), tools), false, control);
      row.element.classList.add("card");
      row.element.role = "group";
      withAriaLabel(row.element, rowSlot.label);
    }
    list.append(row.element);
    return row;
  }

  const footer = h("div", { class: "row" }, adder, emptyState);
  for (const [key, value] of Object.entries((slot.get() ?? {}) as Fields)) append(key, value);
  if (all.length === 0 && slot.primary?.example) append(undefined, undefined);
  refresh();
  return h("div", { class: "rows" }, list, footer);
}
