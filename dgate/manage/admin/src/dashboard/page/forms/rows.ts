// Form controls for lists and maps. Rows keep their DOM elements, so editing one row never resets input in another.
//
// A list without rows is normally unset, so its default applies. The "Empty" checkbox stores an explicit empty list
// instead.

import { type Child, h } from "../dom.ts";
import { type Fields, isEmpty, type Schema } from "./schema.ts";
import {
  actionButton,
  type Binding,
  escapePointer,
  focusFirstControl,
  newId,
  refreshAriaLabels,
  renderFindings,
  withAriaLabel,
  wrapControl,
} from "./slot.ts";

interface Row {
  /** The map key. It is unset in a new row until the user enters a valid key. */
  key?: string;
  /** `undefined` for the initial blank row of an empty list. */
  value: unknown;
  element: HTMLElement;
}

/** A row that was just added to the end of a list. */
export interface NewRow {
  /** The values of the rows before it, or `undefined` once the row is removed. */
  earlier(): unknown[] | undefined;
  moveUpTo(index: number): void;
}

export interface RowRenderer {
  /** The control of one entry. */
  control(binding: Binding): HTMLElement;
  /** The control that adds entries. */
  adder(add: (value: unknown) => NewRow): HTMLElement;
  /** The heading of an entry that is shown as a card. */
  title?(value: unknown): string;
  /** Whether the order of the cards has no meaning. */
  isUnordered?: boolean;
}

/** Renders an editable list or map. Each edit writes the whole collection back through `binding`. */
export function renderRows(binding: Binding, schema: Schema, isMap: boolean, renderer: RowRenderer): HTMLElement {
  const rows: Row[] = [];
  const list = h("div", { class: "rows" });
  const emptyCheckbox = h("input", {
    type: "checkbox",
    class: "shape",
    checked: isEmpty(binding.get()),
    onchange: writeValue,
  });
  const emptyLabel = h("label", { class: "muted" }, emptyCheckbox, " Empty");
  const hasDefault = schema.default !== undefined && !isEmpty(schema.default);
  const showsEmptyCheckbox = !binding.isRequired && (emptyCheckbox.checked || (hasDefault && !schema.minItems));
  const defaultHint = Array.isArray(schema.default) && hasDefault && `Default: ${schema.default.join(", ")}`;
  const emptyState = h("span", { class: "row muted" }, showsEmptyCheckbox && emptyLabel, defaultHint);
  const adder = renderer.adder((value) => {
    const row = appendRow(undefined, value);
    writeValue();
    focusFirstControl(row.element);
    return {
      earlier: () => (rows.includes(row) ? rows.slice(0, rows.indexOf(row)).map(({ value }) => value) : undefined),
      moveUpTo(index) {
        if (rows.indexOf(row) <= index) return;
        while (rows.indexOf(row) > index) move(row, -1);
        row.element.scrollIntoView({ block: "nearest" });
      },
    };
  });

  const populatedRows = () => rows.filter((row) => row.value !== undefined);

  function writeValue(): void {
    const pairs = rows.filter(({ key }) => key !== undefined).map(({ key, value }) => [key, value]);
    const value = isMap ? Object.fromEntries(pairs) : populatedRows().map((row) => row.value);
    binding.set(isEmpty(value) && !emptyCheckbox.checked && !binding.isRequired ? undefined : value);
    refresh();
  }

  function refresh(): void {
    adder.hidden = populatedRows().length < rows.length;
    emptyState.hidden = populatedRows().length > 0;
    refreshAriaLabels(list);
  }

  /** Swaps a row with its neighbour. The neighbour is moved in the DOM, because a moved element loses focus. */
  function move(row: Row, step: 1 | -1): void {
    const at = rows.indexOf(row);
    const other = rows[at + step];
    if (!other) return;
    rows[at] = other;
    rows[at + step] = row;
    row.element.insertAdjacentElement(step === 1 ? "beforebegin" : "afterend", other.element);
    writeValue();
  }

  function remove(row: Row): void {
    const at = rows.indexOf(row);
    rows.splice(at, 1);
    row.element.remove();
    writeValue();
    focusFirstControl((rows[at] ?? rows.at(-1))?.element ?? footer);
  }

  /** Creates a row's key input and its error container. */
  function keyInput(row: Row): [HTMLElement, HTMLElement] {
    const notes = h("div", { class: "notes", id: newId(), role: "status" });
    const oninput = () => {
      const isTaken = rows.some((other) => other !== row && other.key === input.value);
      const detail =
        input.value === "" ? "enter a name, or remove the row" : isTaken ? "another row has this name" : "";
      input.setCustomValidity(detail);
      input.ariaInvalid = detail ? "true" : null;
      renderFindings(notes, detail ? [{ tone: "bad", pointer: "", detail }] : []);
      if (detail) return;
      row.key = input.value;
      writeValue();
    };
    const attributes = { class: "key", placeholder: "Name", spellcheck: "false", "aria-errormessage": notes.id };
    const input: HTMLInputElement = h("input", { ...attributes, value: row.key, oninput });
    // Keys are revalidated before saving, because a conflicting row may have been renamed or removed.
    input.addEventListener("recheck", () => input.value !== row.key && oninput());
    return [withAriaLabel(input, () => `Name of ${binding.label()} ${rows.indexOf(row) + 1}`), notes];
  }

  function appendRow(key: string | undefined, value: unknown): Row {
    const row: Row = { key, value, element: list };
    const isPlaceholderRow = value === undefined;
    rows.push(row);
    const title = renderer.title?.(value);
    const rowBinding: Binding = {
      context: binding.context,
      name: binding.name,
      primary: binding.primary,
      isRequired: true,
      pointer: () => `${binding.pointer()}/${isMap ? escapePointer(row.key ?? "") : populatedRows().indexOf(row)}`,
      label: () => title ?? `${binding.label()} ${rows.indexOf(row) + 1}`,
      get: () => row.value,
      set(value) {
        row.value = isPlaceholderRow && value === "" ? undefined : (value ?? "");
        writeValue();
      },
    };
    const control = renderer.control(rowBinding);
    const isOrdered = (title !== undefined && !renderer.isUnordered) || ["modules", "rules"].includes(binding.name);
    const buttons: Child = [
      isOrdered && actionButton("↑", () => `Move ${rowBinding.label()} up`, move.bind(null, row, -1)),
      isOrdered && actionButton("↓", () => `Move ${rowBinding.label()} down`, move.bind(null, row, 1)),
      actionButton("✕", () => `Remove ${rowBinding.label()}`, remove.bind(null, row)),
    ];
    const tools = h("div", { class: "tools" }, buttons);
    if (title === undefined) {
      const [input, notes] = isMap ? keyInput(row) : [];
      row.element = wrapControl(rowBinding, false, false, [h("div", { class: "entry" }, input, control, tools), notes]);
    } else {
      row.element = wrapControl(
        rowBinding,
        h("div", { class: "row spread" }, h("h3", {}, title), tools),
        false,
        control,
      );
      row.element.classList.add("card");
      row.element.role = "group";
      withAriaLabel(row.element, rowBinding.label);
    }
    list.append(row.element);
    return row;
  }

  const footer = h("div", { class: "row" }, adder, emptyState);
  for (const [key, value] of Object.entries((binding.get() ?? {}) as Fields)) appendRow(key, value);
  if (rows.length === 0 && binding.primary?.example) appendRow(undefined, undefined);
  refresh();
  return h("div", { class: "rows" }, list, footer);
}
