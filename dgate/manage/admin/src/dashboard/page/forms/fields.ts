// Generates form controls from a JSON Schema: objects, unions, and a read-only fallback for values that must be edited
// as YAML.
//
// A `Binding` reads and writes one value in the resource. A `Shape` is one form that the schema allows for that value,
// such as a string or an object.

import { type Child, h, setChildren } from "../dom.ts";
import { summarize } from "../editor/openapi.ts";
import { toYaml } from "../editor/yaml.ts";
import { select } from "../ui.ts";
import { FEATURE_TOGGLES, type PrimaryField, type PrimaryFields } from "./primary.ts";
import { renderRows } from "./rows.ts";
import { renderScalar } from "./scalars.ts";
import {
  findMatchingShape,
  getField,
  initialValue,
  isEmpty,
  isObject,
  listShapes,
  type Schema,
  type Shape,
  shapeTitle,
} from "./schema.ts";
import {
  actionButton,
  type Binding,
  bindField,
  focusFirstControl,
  helpText,
  newId,
  withAriaLabel,
  wrapControl,
} from "./slot.ts";

/** An object without primary fields is never collapsed if it has at most this many fields. */
const MAX_UNCOLLAPSED_FIELDS = 4;

/** Renders the control that suits the schema and the current value. */
export function renderControl(binding: Binding, schema: Schema): HTMLElement {
  if (getField(schema, "contentMediaType") === "application/openapi+yaml" && binding.get()) {
    return readOnlyValue(binding, () => renderControl(binding, schema), summarize(binding.get()));
  }
  const shapes = listShapes(schema, binding.context.root);
  const shape = findMatchingShape(binding.get(), shapes);
  if (!shape) return readOnlyValue(binding, () => renderControl(binding, schema));
  return shapes.length > 1 ? renderUnion(binding, schema, shapes, shape) : controlForShape(binding, schema, shape);
}

function controlForShape(binding: Binding, schema: Schema, shape: Shape): HTMLElement {
  if (shape.type === "scalar") return renderScalar(binding, shape, schema);
  if (shape.properties) return binding.isRequired ? renderObject(binding, shape) : renderOptionalObject(binding, shape);
  const inner = shape.type === "array" ? shape.items : shape.additionalProperties;
  const item: Schema = isObject(inner) ? inner : {};
  const first = () => initialValue(listShapes(item, binding.context.root)[0]);
  const label = () => `Add to ${binding.label()}`;
  return renderRows(binding, schema, shape.type === "object", {
    control: (entry) => renderControl(entry, item),
    adder: (add) => actionButton("Add", label, () => add(first())),
  });
}

/**
 * Displays a value that does not match its schema or is too long to edit. The value is preserved until the user clears
 * it.
 */
export function readOnlyValue(binding: Binding, renderReplacement: () => Child, summary?: object): HTMLElement {
  const remove = () => {
    binding.set(undefined);
    setChildren(element, renderReplacement() || "Removed.");
    element.focus();
    focusFirstControl(element);
  };
  const element = h(
    "div",
    { class: "rows", tabindex: -1 },
    h("pre", { class: "code" }, toYaml(summary ?? binding.get()).trimEnd()),
    h(
      "div",
      { class: "row muted" },
      actionButton("Clear", () => `Clear ${binding.label()}`, remove),
      summary ? "This is a summary. The YAML view shows the whole value." : "Only the YAML view can edit this value.",
    ),
  );
  return element;
}

/** Converts between a value's short and long forms, such as `URL` and `{url: URL}`. */
function convertShape(value: unknown, from: Shape, to: Shape): unknown {
  const soleRequiredField = (shape: Shape) => (shape.required?.length === 1 ? shape.required[0] : undefined);
  const wrapper = soleRequiredField(to);
  if (wrapper && typeof value === "string") return { [wrapper]: value };
  const inner = getField(value, soleRequiredField(from) ?? "");
  return to.type === "scalar" && typeof inner === "string" ? inner : undefined;
}

/** Renders a dropdown of the allowed shapes, followed by the control for the selected shape. */
function renderUnion(binding: Binding, schema: Schema, shapes: Shape[], initial: Shape): HTMLElement {
  const body = h("div", {}, controlForShape(binding, schema, initial));
  // Remember each shape's value, so that switching back restores it.
  const savedValues = new Map<Shape, unknown>();
  let currentShape = initial;
  let valueAfterSwitch: unknown;
  const choose = (index: string) => {
    const shape = shapes[Number(index)] ?? initial;
    const value = binding.get();
    const converted = convertShape(value, currentShape, shape);
    const next =
      value === valueAfterSwitch ? (savedValues.get(shape) ?? converted) : (converted ?? savedValues.get(shape));
    savedValues.set(currentShape, value);
    valueAfterSwitch = next ?? (binding.isRequired || shape.type !== "scalar" ? initialValue(shape) : undefined);
    binding.set(valueAfterSwitch);
    currentShape = shape;
    setChildren(body, controlForShape(binding, schema, shape));
  };
  const options = shapes.map((shape, at) => [String(at), shapeTitle(shape, shapes)] as const);
  const chooser = withAriaLabel(
    select(options, String(shapes.indexOf(initial)), choose),
    () => `Type of ${binding.label()}`,
  );
  chooser.className = "shape";
  return h("div", { class: "union" }, chooser, body);
}

/**
 * Renders an optional object. It needs an explicit add/remove button, because `{}` can enable a feature with its
 * defaults.
 */
function renderOptionalObject(binding: Binding, shape: Shape): HTMLElement {
  const isSwitch = FEATURE_TOGGLES.includes(binding.name);
  if (binding.primary?.fields && !isSwitch) {
    return renderObject({ ...binding, set: (value) => binding.set(isEmpty(value) ? undefined : value) }, shape);
  }
  const [add, remove] = isSwitch ? ["Enable", "Disable"] : ["Configure", "Remove"];
  const element = h("div", { class: "rows group" });
  const toggle = (value: unknown) => () => {
    binding.set(value);
    draw();
    focusFirstControl(element);
  };
  function draw(): void {
    const isSet = isObject(binding.get());
    const label = () => `${isSet ? remove : add} ${binding.label()}`;
    // Name the object in the button, because the buttons of nested objects appear next to each other.
    const button = actionButton(isSet ? label() : add, label, toggle(isSet ? undefined : initialValue(shape)));
    setChildren(element, isSet && renderObject(binding, shape), h("div", {}, button));
  }
  draw();
  return element;
}

/** Builds a field's label. A primary field shows its title, followed by its YAML name if that differs. */
function renderLabel({ name, primary }: Binding): Child {
  if (!primary) return h("code", {}, name);
  return [h("strong", {}, primary.title), " ", h("code", { hidden: primary.title.toLowerCase() === name }, name)];
}

export function renderField(binding: Binding, schema: Schema, body = renderControl(binding, schema)): HTMLElement {
  const input = body.matches("select") ? body : body.querySelector(":scope > :is(input, textarea)");
  const title = [renderLabel(binding), binding.isRequired && h("span", { class: "help required" }, " required")];
  if (input) input.id = newId();
  const head = input ? h("label", { for: input.id }, title) : h("div", {}, title);
  const isHidden = binding.context.hidden === binding.pointer();
  const hiddenNote = "This is set, and is never shown. Anything you enter replaces all of the stored value.";
  const element = wrapControl(
    binding,
    head,
    [
      helpText({ description: binding.primary?.help ?? schema.description }),
      isHidden && h("strong", {}, ` ${hiddenNote}`),
    ],
    body,
  );
  if (input) return element;
  element.role = "group";
  return withAriaLabel(element, binding.label);
}

/** Renders an object. Primary, required and populated fields come first, and the rest are collapsed. */
export function renderObject(
  binding: Binding,
  shape: Schema,
  primaryFields: PrimaryFields = binding.primary?.fields ?? {},
  excluded: string[] = [],
): HTMLElement {
  const { properties = {}, required = [], additionalProperties } = shape;
  const value = binding.get();
  const populated = isObject(value) ? Object.keys(value) : [];
  const schemaOf = (name: string) => getField(properties, name) as Schema | undefined;
  const isShown = (name: string) => !schemaOf(name)?.readOnly && !excluded.includes(name);
  const expandedFields = new Set(
    [...Object.keys(primaryFields).filter(schemaOf), ...required, ...populated].filter(isShown),
  );
  const rest = Object.keys(properties).filter((name) => isShown(name) && !expandedFields.has(name));
  const draw = (name: string) => {
    const childBinding = {
      ...bindField(binding, name, required.includes(name)),
      primary: getField(primaryFields, name) as PrimaryField | undefined,
    };
    const schema = schemaOf(name) ?? (additionalProperties === true ? {} : additionalProperties);
    if (schema) return renderField(childBinding, schema);
    return renderField(
      childBinding,
      {},
      readOnlyValue(childBinding, () => false),
    );
  };
  const isLong = rest.length > 1 && expandedFields.size + rest.length > MAX_UNCOLLAPSED_FIELDS;
  const isCollapsed = expandedFields.size > 0 && (isEmpty(primaryFields) ? isLong : rest.length > 0);
  const more = rest.map(draw);
  if (!isCollapsed) return h("div", { class: "object group" }, [...expandedFields].map(draw), more);
  const summary = h("summary", {}, `More fields (${rest.length}) `, h("span", { class: "help" }, rest.join(", ")));
  const collapsedSection = h("details", {}, summary, h("div", { class: "object" }, more));
  return h("div", { class: "object group" }, [...expandedFields].map(draw), collapsedSection);
}
