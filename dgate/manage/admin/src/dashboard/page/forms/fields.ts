// Generates form controls from a JSON Schema: objects, unions, and a read-only fallback for values that must be edited
// as YAML.
//
// A `Slot` reads and writes one value in the resource. A `Shape` is one form that the schema allows for that value,
// such as a string or an object.

import { type Child, fill, h } from "../dom.ts";
import { summarize } from "../editor/openapi.ts";
import { toYaml } from "../editor/yaml.ts";
import { select } from "../ui.ts";
import { FEATURE_TOGGLES, type PrimaryField, type PrimaryFields } from "./primary.ts";
import { rows } from "./rows.ts";
import { scalar } from "./scalars.ts";
import { blank, fieldOf, isEmpty, isObject, type Schema, type Shape, shapeOf, shapesOf, titleOf } from "./schema.ts";
import { action, fieldSlot, focusIn, frame, newId, type Slot, summaryOf, withAriaLabel } from "./slot.ts";

/** An object without primary fields is never collapsed if it has at most this many fields. */
const MAX_UNCOLLAPSED_FIELDS = 4;

export function control(slot: Slot, schema: Schema): HTMLElement {
  if (fieldOf(schema, "contentMediaType") === "application/openapi+yaml" && slot.get()) {
    return readOnlyValue(slot, () => control(slot, schema), summarize(slot.get()));
  }
  const shapes = shapesOf(schema, slot.context.root);
  const shape = shapeOf(slot.get(), shapes);
  if (!shape) return readOnlyValue(slot, () => control(slot, schema));
  return shapes.length > 1 ? union(slot, schema, shapes, shape) : controlForShape(slot, schema, shape);
}

function controlForShape(slot: Slot, schema: Schema, shape: Shape): HTMLElement {
  if (shape.type === "scalar") return scalar(slot, shape, schema);
  if (shape.properties) return slot.isRequired ? object(slot, shape) : optional(slot, shape);
  const inner = shape.type === "array" ? shape.items : shape.additionalProperties;
  const item: Schema = isObject(inner) ? inner : {};
  const first = () => blank(shapesOf(item, slot.context.root)[0]);
  const label = () => `Add to ${slot.label()}`;
  return rows(slot, schema, shape.type === "object", {
    control: (entry) => control(entry, item),
    adder: (add) => action("Add", label, () => add(first())),
  });
}

/**
 * Displays a value that does not match its schema or is too long to edit. The value is preserved until the user clears
 * it.
 */
export function readOnlyValue(slot: Slot, renderReplacement: () => Child, summary?: object): HTMLElement {
  const remove = () => {
    slot.set(undefined);
    fill(element, renderReplacement() || "Removed.");
    element.focus();
    focusIn(element);
  };
  const element = h(
    "div",
    { class: "rows", tabindex: -1 },
    h("pre", { class: "code" }, toYaml(summary ?? slot.get()).trimEnd()),
    h(
      "div",
      { class: "row muted" },
      action("Clear", () => `Clear ${slot.label()}`, remove),
      summary ? "This is a summary. The YAML view shows the whole value." : "Only the YAML view can edit this value.",
    ),
  );
  return element;
}

/** Converts between a value's short and long forms, such as `URL` and `{url: URL}`. */
function converted(value: unknown, from: Shape, to: Shape): unknown {
  const main = (shape: Shape) => (shape.required?.length === 1 ? shape.required[0] : undefined);
  const wrapper = main(to);
  if (wrapper && typeof value === "string") return { [wrapper]: value };
  const inner = fieldOf(value, main(from) ?? "");
  return to.type === "scalar" && typeof inner === "string" ? inner : undefined;
}

function union(slot: Slot, schema: Schema, shapes: Shape[], initial: Shape): HTMLElement {
  const body = h("div", {}, controlForShape(slot, schema, initial));
  // Remember each shape's value, so that switching back restores it.
  const savedValues = new Map<Shape, unknown>();
  let currentShape = initial;
  let valueAfterSwitch: unknown;
  const choose = (index: string) => {
    const shape = shapes[Number(index)] ?? initial;
    const value = slot.get();
    const translation = converted(value, currentShape, shape);
    const next =
      value === valueAfterSwitch ? (savedValues.get(shape) ?? translation) : (translation ?? savedValues.get(shape));
    savedValues.set(currentShape, value);
    valueAfterSwitch = next ?? (slot.isRequired || shape.type !== "scalar" ? blank(shape) : undefined);
    slot.set(valueAfterSwitch);
    currentShape = shape;
    fill(body, controlForShape(slot, schema, shape));
  };
  const options = shapes.map((shape, at) => [String(at), titleOf(shape, shapes)] as const);
  const chooser = withAriaLabel(
    select(options, String(shapes.indexOf(initial)), choose),
    () => `Type of ${slot.label()}`,
  );
  chooser.className = "shape";
  return h("div", { class: "union" }, chooser, body);
}

/**
 * Renders an optional object. It needs an explicit add/remove button, because `{}` can enable a feature with its
 * defaults.
 */
function optional(slot: Slot, shape: Shape): HTMLElement {
  const isSwitch = FEATURE_TOGGLES.includes(slot.name);
  if (slot.primary?.fields && !isSwitch) {
    return object({ ...slot, set: (value) => slot.set(isEmpty(value) ? undefined : value) }, shape);
  }
  const [add, remove] = isSwitch ? ["Enable", "Disable"] : ["Configure", "Remove"];
  const element = h("div", { class: "rows group" });
  const toggle = (value: unknown) => () => {
    slot.set(value);
    draw();
    focusIn(element);
  };
  function draw(): void {
    const isSet = isObject(slot.get());
    const label = () => `${isSet ? remove : add} ${slot.label()}`;
    // Name the object in the button, because the buttons of nested objects appear next to each other.
    const button = action(isSet ? label() : add, label, toggle(isSet ? undefined : blank(shape)));
    fill(element, isSet && object(slot, shape), h("div", {}, button));
  }
  draw();
  return element;
}

/** Builds a field's label. A primary field shows its title, followed by its YAML name if that differs. */
function captionOf({ name, primary }: Slot): Child {
  if (!primary) return h("code", {}, name);
  return [h("strong", {}, primary.title), " ", h("code", { hidden: primary.title.toLowerCase() === name }, name)];
}

export function field(slot: Slot, schema: Schema, body = control(slot, schema)): HTMLElement {
  const input = body.matches("select") ? body : body.querySelector(":scope > :is(input, textarea)");
  const title = [captionOf(slot), slot.isRequired && h("span", { class: "help required" }, " required")];
  if (input) input.id = newId();
  const head = input ? h("label", { for: input.id }, title) : h("div", {}, title);
  const isHidden = slot.context.hidden === slot.pointer();
  const hiddenNote = "This is set, and is never shown. Anything you enter replaces all of the stored value.";
  const element = frame(
    slot,
    head,
    [
      summaryOf({ description: slot.primary?.help ?? schema.description }),
      isHidden && h("strong", {}, ` ${hiddenNote}`),
    ],
    body,
  );
  if (input) return element;
  element.role = "group";
  return withAriaLabel(element, slot.label);
}

/** Renders an object. Primary, required and populated fields come first, and the rest are collapsed. */
export function object(
  slot: Slot,
  shape: Schema,
  primaryFields: PrimaryFields = slot.primary?.fields ?? {},
  excluded: string[] = [],
): HTMLElement {
  const { properties = {}, required = [], additionalProperties } = shape;
  const value = slot.get();
  const populated = isObject(value) ? Object.keys(value) : [];
  const schemaOf = (name: string) => fieldOf(properties, name) as Schema | undefined;
  const isShown = (name: string) => !schemaOf(name)?.readOnly && !excluded.includes(name);
  const expandedFields = new Set(
    [...Object.keys(primaryFields).filter(schemaOf), ...required, ...populated].filter(isShown),
  );
  const rest = Object.keys(properties).filter((name) => isShown(name) && !expandedFields.has(name));
  const draw = (name: string) => {
    const childSlot = {
      ...fieldSlot(slot, name, required.includes(name)),
      primary: fieldOf(primaryFields, name) as PrimaryField | undefined,
    };
    const schema = schemaOf(name) ?? (additionalProperties === true ? {} : additionalProperties);
    if (schema) return field(childSlot, schema);
    return field(
      childSlot,
      {},
      readOnlyValue(childSlot, () => false),
    );
  };
  const isLong = rest.length > 1 && expandedFields.size + rest.length > MAX_UNCOLLAPSED_FIELDS;
  const isFolded = expandedFields.size > 0 && (isEmpty(primaryFields) ? isLong : rest.length > 0);
  const more = rest.map(draw);
  if (!isFolded) return h("div", { class: "object group" }, [...expandedFields].map(draw), more);
  const summary = h("summary", {}, `More fields (${rest.length}) `, h("span", { class: "help" }, rest.join(", ")));
  const fold = h("details", {}, summary, h("div", { class: "object" }, more));
  return h("div", { class: "object group" }, [...expandedFields].map(draw), fold);
}
