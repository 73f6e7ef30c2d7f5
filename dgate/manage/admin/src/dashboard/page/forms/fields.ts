// Turns a schema into controls: objects with their fields, unions, and values that only YAML can show.

import { type Child, fill, h } from "../dom.ts";
import { summarize } from "../editor/openapi.ts";
import { toYaml } from "../editor/yaml.ts";
import { select } from "../ui.ts";
import { type Lead, type Leads, SWITCHES } from "./leading.ts";
import { rows } from "./rows.ts";
import { scalar } from "./scalars.ts";
import { blank, fieldOf, isEmpty, isObject, type Schema, type Shape, shapeOf, shapesOf, titleOf } from "./schema.ts";
import { action, fieldSlot, focusIn, frame, named, newId, type Slot, summaryOf } from "./slot.ts";

/** Without leading fields, an object with at most this many fields folds none. */
const FEW = 4;

export function control(slot: Slot, schema: Schema): HTMLElement {
  if (fieldOf(schema, "contentMediaType") === "application/openapi+yaml" && slot.get()) {
    return foreign(slot, () => control(slot, schema), summarize(slot.get()));
  }
  const shapes = shapesOf(schema, slot.context.root);
  const shape = shapeOf(slot.get(), shapes);
  if (!shape) return foreign(slot, () => control(slot, schema));
  return shapes.length > 1 ? union(slot, schema, shapes, shape) : shaped(slot, schema, shape);
}

function shaped(slot: Slot, schema: Schema, shape: Shape): HTMLElement {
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

/** A value that does not match its schema, or is too long to show. It stays until somebody removes it. */
export function foreign(slot: Slot, instead: () => Child, summary?: object): HTMLElement {
  const remove = () => {
    slot.set(undefined);
    fill(element, instead() || "Removed.");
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

/** `URL` becomes `{url: URL}`, and back. */
function converted(value: unknown, from: Shape, to: Shape): unknown {
  const main = (shape: Shape) => (shape.required?.length === 1 ? shape.required[0] : undefined);
  const wrapper = main(to);
  if (wrapper && typeof value === "string") return { [wrapper]: value };
  const inner = fieldOf(value, main(from) ?? "");
  return to.type === "scalar" && typeof inner === "string" ? inner : undefined;
}

function union(slot: Slot, schema: Schema, shapes: Shape[], initial: Shape): HTMLElement {
  const body = h("div", {}, shaped(slot, schema, initial));
  // Choosing another shape and then the first one again loses nothing.
  const earlier = new Map<Shape, unknown>();
  let shown = initial;
  let entered: unknown;
  const choose = (index: string) => {
    const shape = shapes[Number(index)] ?? initial;
    const value = slot.get();
    const translation = converted(value, shown, shape);
    const next = value === entered ? (earlier.get(shape) ?? translation) : (translation ?? earlier.get(shape));
    earlier.set(shown, value);
    entered = next ?? (slot.isRequired || shape.type !== "scalar" ? blank(shape) : undefined);
    slot.set(entered);
    shown = shape;
    fill(body, shaped(slot, schema, shape));
  };
  const options = shapes.map((shape, at) => [String(at), titleOf(shape, shapes)] as const);
  const chooser = named(select(options, String(shapes.indexOf(initial)), choose), () => `Type of ${slot.label()}`);
  chooser.className = "shape";
  return h("div", { class: "union" }, chooser, body);
}

/** An object that may be absent. `{}` can turn a feature on with its defaults, so a button adds and removes it. */
function optional(slot: Slot, shape: Shape): HTMLElement {
  const isSwitch = SWITCHES.includes(slot.name);
  if (slot.lead?.fields && !isSwitch) {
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
    // Nested objects end at the same place, so the button says which one it removes.
    const button = action(isSet ? label() : add, label, toggle(isSet ? undefined : blank(shape)));
    fill(element, isSet && object(slot, shape), h("div", {}, button));
  }
  draw();
  return element;
}

/** A leading field has a title, and then its name in YAML unless that is the same word. */
function captionOf({ name, lead }: Slot): Child {
  if (!lead) return h("code", {}, name);
  return [h("strong", {}, lead.title), " ", h("code", { hidden: lead.title.toLowerCase() === name }, name)];
}

export function field(slot: Slot, schema: Schema, body = control(slot, schema)): HTMLElement {
  const input = body.matches("select") ? body : body.querySelector(":scope > :is(input, textarea)");
  const title = [captionOf(slot), slot.isRequired && h("span", { class: "help required" }, " required")];
  if (input) input.id = newId();
  const head = input ? h("label", { for: input.id }, title) : h("div", {}, title);
  const isHidden = slot.context.hidden === slot.pointer();
  const kept = "This is set, and is never shown. Anything you enter replaces all of the stored value.";
  const element = frame(
    slot,
    head,
    [summaryOf({ description: slot.lead?.help ?? schema.description }), isHidden && h("strong", {}, ` ${kept}`)],
    body,
  );
  if (input) return element;
  element.role = "group";
  return named(element, slot.label);
}

/** The leading fields, the required ones and those with a value come first. The others are folded. */
export function object(
  slot: Slot,
  shape: Schema,
  leads: Leads = slot.lead?.fields ?? {},
  elsewhere: string[] = [],
): HTMLElement {
  const { properties = {}, required = [], additionalProperties } = shape;
  const value = slot.get();
  const given = isObject(value) ? Object.keys(value) : [];
  const schemaOf = (name: string) => fieldOf(properties, name) as Schema | undefined;
  const isShown = (name: string) => !schemaOf(name)?.readOnly && !elsewhere.includes(name);
  const front = new Set([...Object.keys(leads).filter(schemaOf), ...required, ...given].filter(isShown));
  const rest = Object.keys(properties).filter((name) => isShown(name) && !front.has(name));
  const draw = (name: string) => {
    const own = { ...fieldSlot(slot, name, required.includes(name)), lead: fieldOf(leads, name) as Lead | undefined };
    const schema = schemaOf(name) ?? (additionalProperties === true ? {} : additionalProperties);
    if (schema) return field(own, schema);
    return field(
      own,
      {},
      foreign(own, () => false),
    );
  };
  const isLong = rest.length > 1 && front.size + rest.length > FEW;
  const isFolded = front.size > 0 && (isEmpty(leads) ? isLong : rest.length > 0);
  const more = rest.map(draw);
  if (!isFolded) return h("div", { class: "object group" }, [...front].map(draw), more);
  const summary = h("summary", {}, `More fields (${rest.length}) `, h("span", { class: "help" }, rest.join(", ")));
  const fold = h("details", {}, summary, h("div", { class: "object" }, more));
  return h("div", { class: "object group" }, [...front].map(draw), fold);
}
