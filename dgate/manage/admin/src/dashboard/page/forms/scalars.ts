// Form controls for strings, numbers, booleans and enums.

import { fill, h } from "../dom.ts";
import { select } from "../ui.ts";
import { MASK, type Schema, type Shape } from "./schema.ts";
import { newId, type Slot, withAriaLabel } from "./slot.ts";

const EXAMPLES: Record<string, string> = {
  "dgate-duration": "such as 500ms, 30s or 5m",
  "dgate-size": "such as 64KiB or 10MiB",
  "dgate-network": "such as 10.0.0.0/8",
  "dgate-statuses": "such as 404 or 500-599",
  "date-time": "such as 2030-01-31T12:00:00Z",
};

/** Maps a field's JSON pointer to the kind of resource that the field references. */
const REFERENCES: [RegExp, string][] = [
  [/^\/namespace$/, "namespace"],
  [/(?<!\/grpc|\/headers|\/query|\/metadata)\/service$/, "service"],
  [/^\/modules\/\d+(\/name)?$|\/env\/[^/]+\/module$/, "module"],
  [/\/env\/[^/]+\/(secret|hyperdrive)$/, "secret"],
  [/\/env\/[^/]+\/collection$/, "collection"],
  [/^\/routes\/\d+$/, "route"],
  [/\/config\/anonymous$/, "consumer"],
];

/** Suggestions for a limit's `by` setting. The schema has no enum, because `header:NAME` is also valid. */
const LIMIT_KEYS = ["client_ip", "consumer", "route", "global"];

const TAKES_SECRETS = /^\/plugins\/\d+\/config\/|^\/tls\/client_key$/;

export function scalar(slot: Slot, shape: Shape, schema: Schema): HTMLElement {
  return shape.types?.length ? text(slot, shape, schema) : withAriaLabel(choice(slot, shape, schema), slot.label);
}

/** Renders a dropdown. Booleans use one too, because `false` differs from unset. */
function choice(slot: Slot, shape: Shape, schema: Schema): HTMLElement {
  const value = slot.get() ?? undefined;
  const choices = [...new Set([...(shape.choices ?? []), value])].filter((option) => option !== undefined);
  const options = choices.map((option): [string, string] => [JSON.stringify(option), String(option)]);
  const fallback = schema.default ?? undefined;
  if (!slot.isRequired || value === undefined) {
    options.unshift(["", fallback === undefined ? "Not set" : `Default: ${fallback}`]);
  }
  return select(options, JSON.stringify(value) ?? "", (chosen) => slot.set(chosen ? JSON.parse(chosen) : undefined));
}

/** Parses the input. An invalid number stays a string, so that the gateway reports the error. */
function parseInput(inputText: string, slot: Slot, { types = [], choices = [] }: Shape): unknown {
  if (inputText === "") return slot.isRequired ? "" : undefined;
  const takesNumbers = types.includes("number") || types.includes("integer");
  const isNumber = /^\s*-?(\d+\.?\d*|\.\d+)(e-?\d+)?\s*$/i.test(inputText);
  if (takesNumbers && isNumber && Math.abs(Number(inputText)) <= Number.MAX_SAFE_INTEGER) return Number(inputText);
  return choices.find((option) => String(option) === inputText) ?? inputText;
}

function placeholder(slot: Slot, shape: Shape, schema: Schema): string | undefined {
  if (slot.get() === "" && !slot.isRequired) return "Empty string";
  if (slot.context.hidden === slot.pointer()) return "Leave it empty to keep the stored value";
  if (slot.primary?.example) return `such as ${slot.primary.example}`;
  return (schema.default ?? "") === "" ? EXAMPLES[shape.format ?? ""] : `Default: ${schema.default}`;
}

async function suggestions(slot: Slot, shape: Shape): Promise<unknown[]> {
  const pointer = slot.pointer();
  const kind = REFERENCES.find(([pattern]) => pattern.test(pointer))?.[1];
  if (kind) return slot.context.names(kind);
  if (pointer.endsWith("/config/by")) return LIMIT_KEYS;
  if (shape.format || !TAKES_SECRETS.test(pointer)) return shape.choices ?? [];
  const secrets = await slot.context.names("secret");
  return [...(shape.choices ?? []), ...secrets.map((name) => `\${secret:${name}}`)];
}

function text(slot: Slot, shape: Shape, schema: Schema): HTMLElement {
  const initial = String(slot.get() ?? "");
  const options = h("datalist", { id: newId() });
  const control = (isMultiline: boolean, value: string) => {
    const element: HTMLInputElement | HTMLTextAreaElement = h(isMultiline ? "textarea" : "input", {
      class: schema.writeOnly && "secret",
      title: value === MASK && "The stored value is never shown. It is kept unless you replace or remove it.",
      list: !isMultiline && options.id,
      placeholder: placeholder(slot, shape, schema),
      readonly: slot.context.fixed.includes(slot.pointer()),
      autocomplete: "off",
      autocapitalize: "off",
      spellcheck: "false",
      oninput() {
        // A textarea turns all line breaks into `\n`.
        const inputText = initial.includes("\r\n") ? element.value.replaceAll("\n", "\r\n") : element.value;
        slot.set(parseInput(inputText, slot, shape));
        element.placeholder = placeholder(slot, shape, schema) ?? "";
      },
      async onfocus() {
        if (element.value === MASK) element.select();
        const values = await suggestions(slot, shape);
        fill(
          options,
          values.map((option) => h("option", { value: String(option) })),
        );
      },
      onpaste(event) {
        // Switch to a textarea for multi-line content, because an `input` replaces line breaks with spaces.
        const pasted = event.clipboardData?.getData("text") ?? "";
        if (isMultiline || element.readOnly || !pasted.trim().includes("\n")) return;
        event.preventDefault();
        const textarea = control(true, element.value);
        textarea.setRangeText(pasted, element.selectionStart ?? 0, element.selectionEnd ?? 0, "end");
        textarea.id = element.id;
        element.replaceWith(textarea);
        textarea.focus();
        textarea.dispatchEvent(new Event("input"));
      },
    });
    element.value = value;
    return withAriaLabel(element, slot.label);
  };
  const isDocument = schema["x-multiline"] || /\/(body|users)$/.test(slot.pointer());
  const isMultiline = isDocument || /[\r\n]/.test(initial);
  return h("div", {}, control(isMultiline, initial), options);
}
