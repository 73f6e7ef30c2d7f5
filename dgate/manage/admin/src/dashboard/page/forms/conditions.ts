// The form for a plugin entry's `when` and `unless`. Each is one match or a list of alternatives, and the form shows
// both as a list.

import { type Child, h } from "../dom.ts";
import { readOnlyValue, renderObject } from "./fields.ts";
import type { PrimaryFields } from "./primary.ts";
import { renderRows } from "./rows.ts";
import { isEmpty, isObject, listShapes, type Schema } from "./schema.ts";
import { actionButton, type Binding, bindField, wrapControl } from "./slot.ts";

const MATCH_FIELDS: PrimaryFields = {
  paths: { title: "Paths", example: "/api/**", help: "" },
  methods: { title: "Methods", example: "POST", help: "" },
  clients: { title: "Client IP addresses", example: "10.0.0.0/8", help: "" },
};

/** The text before the first alternative of each field. */
const TITLES = { when: "Run only when", unless: "Skip when" };

/** Returns the object form of a schema that also allows a short form or a list. */
const objectShape = (schema: Schema | undefined, root: Schema) =>
  schema && listShapes(schema, root).find(({ properties }) => properties);

function renderAlternatives(field: Binding, match: Schema, title: string): HTMLElement {
  const alternatives = (): unknown[] => [field.get() ?? []].flat();
  const wasList = Array.isArray(field.get());
  const list: Binding = {
    ...field,
    // An empty list is no value of its own, so the list must not offer it.
    isRequired: true,
    get: alternatives,
    set(rows) {
      // The gateway rejects an empty match, which is what a new row contains.
      const filled = (rows as unknown[]).filter((row) => !isEmpty(row));
      field.set(filled.length > 1 || (wasList && filled.length > 0) ? filled : filled[0]);
    },
  };
  const renderMatch = (row: Binding) => {
    const pointer = () => {
      const index = alternatives().indexOf(row.get());
      return index === 0 && !Array.isArray(field.get()) ? field.pointer() : `${field.pointer()}/${index}`;
    };
    const help = h("p", { class: "help" }, "A request matches if all the fields that you fill in match.");
    return h("div", { class: "rows group" }, help, renderObject({ ...row, pointer }, match, MATCH_FIELDS));
  };
  const rows = renderRows(list, {}, false, {
    title: () => title,
    isUnordered: true,
    control: renderMatch,
    adder: (add) =>
      actionButton(
        `${title}…`,
        () => `${title}…`,
        () => add({}),
      ),
  });
  rows.classList.add("conditions");
  return rows;
}

/** `entry` is bound to an entry in its long form, within a resource whose schema is the root of its context. */
export function renderConditions(entry: Binding): Child {
  const { root } = entry.context;
  const fields = objectShape(root.properties?.plugins?.items, root)?.properties;
  return Object.entries(TITLES).map(([name, title]) => {
    const match = objectShape(fields?.[name], root);
    if (!match) return undefined;
    const field = bindField(entry, name);
    const render = () => renderAlternatives(field, match, title);
    const isEditable = [field.get() ?? []].flat().every(isObject);
    return wrapControl(field, false, false, isEditable ? render() : readOnlyValue(field, render));
  });
}
