// Form controls for strings, numbers, booleans and enums.

import { h, setChildren } from "../dom.ts";
import { select } from "../ui.ts";
import { MASK, type Schema, type Shape } from "./schema.ts";
import { type Binding, newId, withAriaLabel } from "./slot.ts";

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
  [/\/env\/[^/]+\/(collection|queue)$|^\/consumes\/\d+\/(dead_letter_)?queue$/, "collection"],
  [/^\/routes\/\d+$/, "route"],
  [/\/config\/anonymous$/, "consumer"],
];

/** Suggestions for a limit's `by` setting. The schema has no enum, because `header:NAME` is also valid. */
const LIMIT_KEYS = ["client_ip", "consumer", "route", "global"];

const SECRET_REFERENCE_FIELDS = /^\/plugins\/\d+\/config\/|^\/tls\/client_key$|^\/outbound_proxy\/password$/;

export function renderScalar(binding: Binding, shape: Shape, schema: Schema): HTMLElement {
  return shape.types?.length
    ? renderTextInput(binding, shape, schema)
    : withAriaLabel(renderDropdown(binding, shape, schema), binding.label);
}

/** Renders a dropdown. Booleans use one too, because `false` differs from unset. */
function renderDropdown(binding: Binding, shape: Shape, schema: Schema): HTMLElement {
  const value = binding.get() ?? undefined;
  const choices = [...new Set([...(shape.choices ?? []), value])].filter((option) => option !== undefined);
  const options = choices.map((option): [string, string] => [JSON.stringify(option), String(option)]);
  const fallback = schema.default ?? undefined;
  if (!binding.isRequired || value === undefined) {
    options.unshift(["", fallback === undefined ? "Not set" : `Default: ${fallback}`]);
  }
  return select(options, JSON.stringify(value) ?? "", (chosen) => binding.set(chosen ? JSON.parse(chosen) : undefined));
}

/** Parses the input. An invalid number stays a string, so that the gateway reports the error. */
function parseInput(inputText: string, binding: Binding, { types = [], choices = [] }: Shape): unknown {
  if (inputText === "") return binding.isRequired ? "" : undefined;
  const takesNumbers = types.includes("number") || types.includes("integer");
  const isNumber = /^\s*-?(\d+\.?\d*|\.\d+)(e-?\d+)?\s*$/i.test(inputText);
  if (takesNumbers && isNumber && Math.abs(Number(inputText)) <= Number.MAX_SAFE_INTEGER) return Number(inputText);
  return choices.find((option) => String(option) === inputText) ?? inputText;
}

function placeholder(binding: Binding, shape: Shape, schema: Schema): string | undefined {
  if (binding.get() === "" && !binding.isRequired) return "Empty string";
  if (binding.context.hidden === binding.pointer()) return "Leave it empty to keep the stored value";
  if (binding.primary?.example) return `such as ${binding.primary.example}`;
  return (schema.default ?? "") === "" ? EXAMPLES[shape.format ?? ""] : `Default: ${schema.default}`;
}

async function loadSuggestions(binding: Binding, shape: Shape): Promise<unknown[]> {
  const pointer = binding.pointer();
  const kind = REFERENCES.find(([pattern]) => pattern.test(pointer))?.[1];
  if (kind) return binding.context.names(kind);
  if (pointer.endsWith("/config/by")) return LIMIT_KEYS;
  if (shape.format || !SECRET_REFERENCE_FIELDS.test(pointer)) return shape.choices ?? [];
  const secrets = await binding.context.names("secret");
  return [...(shape.choices ?? []), ...secrets.map((name) => `\${secret:${name}}`)];
}

function renderTextInput(binding: Binding, shape: Shape, schema: Schema): HTMLElement {
  const initial = String(binding.get() ?? "");
  const options = h("datalist", { id: newId() });
  const createInput = (isMultiline: boolean, value: string) => {
    const element: HTMLInputElement | HTMLTextAreaElement = h(isMultiline ? "textarea" : "input", {
      class: schema.writeOnly && "secret",
      title: value === MASK && "The stored value is never shown. It is kept unless you replace or remove it.",
      list: !isMultiline && options.id,
      placeholder: placeholder(binding, shape, schema),
      readonly: binding.context.fixed.includes(binding.pointer()),
      autocomplete: "off",
      autocapitalize: "off",
      spellcheck: "false",
      oninput() {
        // A textarea turns all line breaks into `\n`.
        const inputText = initial.includes("\r\n") ? element.value.replaceAll("\n", "\r\n") : element.value;
        binding.set(parseInput(inputText, binding, shape));
        element.placeholder = placeholder(binding, shape, schema) ?? "";
      },
      async onfocus() {
        if (element.value === MASK) element.select();
        const values = await loadSuggestions(binding, shape);
        setChildren(
          options,
          values.map((option) => h("option", { value: String(option) })),
        );
      },
      onpaste(event) {
        // Switch to a textarea for multi-line content, because an `input` replaces line breaks with spaces.
        const pasted = event.clipboardData?.getData("text") ?? "";
        if (isMultiline || element.readOnly || !pasted.trim().includes("\n")) return;
        event.preventDefault();
        const textarea = createInput(true, element.value);
        textarea.setRangeText(pasted, element.selectionStart ?? 0, element.selectionEnd ?? 0, "end");
        textarea.id = element.id;
        element.replaceWith(textarea);
        textarea.focus();
        textarea.dispatchEvent(new Event("input"));
      },
    });
    element.value = value;
    return withAriaLabel(element, binding.label);
  };
  const isDocument = schema["x-multiline"] || /\/(body|users)$/.test(binding.pointer());
  const isMultiline = isDocument || /[\r\n]/.test(initial);
  return h("div", {}, createInput(isMultiline, initial), options);
}
