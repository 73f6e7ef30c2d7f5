// `util.format` and `util.formatWithOptions`: printf-style formatting with directives such as `%s` and `%o`.
import { invalidType } from "dgate:node/errors";
import { inspect, isBuiltIn } from "dgate:node/inspect";
import type { Options } from "dgate:node/layout";

/** Whether an object has a custom string conversion, which `%s` uses instead of inspecting the object. */
function hasCustomToString(value: object): boolean {
  for (let prototype = value; prototype !== null; prototype = Object.getPrototypeOf(prototype)) {
    if (!Object.hasOwn(prototype, "toString") && !Object.hasOwn(prototype, Symbol.toPrimitive)) continue;
    if (value instanceof URL || !Object.hasOwn(prototype, "constructor")) return true;
    return prototype.constructor.name === "Buffer" || !(isBuiltIn(prototype.constructor) || ArrayBuffer.isView(value));
  }
  return false;
}

function formatJson(value: unknown): string {
  try {
    return `${JSON.stringify(value)}`;
  } catch (error) {
    if (error instanceof TypeError && /circular/i.test(error.message)) return "[Circular]";
    throw error;
  }
}

function number(value: unknown, parse: (text: string) => number, options: Partial<Options>): string {
  return inspect(typeof value === "symbol" ? NaN : parse(value as string), { colors: options.colors });
}

function formatDirective(letter: string, value: unknown, options: Partial<Options>): string {
  switch (letter) {
    case "s":
      if (typeof value === "number" || typeof value === "bigint") return inspect(value, { colors: false });
      if (typeof value !== "object" || value === null || hasCustomToString(value)) return String(value);
      return inspect(value, { ...options, depth: 0, colors: false, compact: 3 });
    case "d":
    case "i":
      return typeof value === "bigint"
        ? `${value}n`
        : number(value, letter === "d" ? Number : Number.parseInt, options);
    case "f":
      return number(value, Number.parseFloat, options);
    case "j":
      return formatJson(value);
    case "o":
      return inspect(value, { ...options, showHidden: true, depth: 4 });
    case "O":
      return inspect(value, options);
    default:
      return "";
  }
}

export function formatWithOptions(options: Partial<Options>, ...args: unknown[]): string {
  if (typeof options !== "object" || options === null) throw invalidType("inspectOptions", "of type object", options);
  const [template] = args;
  let next = 1;
  if (typeof template === "string" && args.length > 1) {
    const fill = (all: string, letter: string) =>
      letter === "%" ? "%" : next < args.length ? formatDirective(letter, args[next++], options) : all;
    args[0] = template.replace(/%([sdifjoOc%])/g, fill);
  }
  args.splice(1, next - 1);
  return args.map((value) => (typeof value === "string" ? value : inspect(value, options))).join(" ");
}

export const format = (...args: unknown[]): string => formatWithOptions({}, ...args);
