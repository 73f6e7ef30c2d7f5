// `util.inspect`: extends the shared `Inspector` with Node's options and output format.
import { contents } from "dgate:contents";
import native from "dgate:native";
import { layout, type Options, type Shape } from "dgate:node/layout";
import * as types from "dgate:node/types";
import { type Contents, Inspector, plural } from "dgate:web/inspector";

const { getOwnPropertyDescriptor: ownDescriptor, getPrototypeOf } = Object;
const custom = Symbol.for("nodejs.util.inspect.custom");

const defaultOptions: Options = {
  showHidden: false,
  depth: 2,
  colors: false,
  customInspect: true,
  maxArrayLength: 100,
  maxStringLength: 10_000,
  breakLength: 80,
  compact: 3,
  sorted: false,
  getters: false,
};

// biome-ignore format: a table
const COLORS: Record<string, [on: number, off: number]> = {
  special: [36, 39], number: [33, 39], bigint: [33, 39], boolean: [33, 39], undefined: [90, 39], null: [1, 22], string: [32, 39],
  symbol: [32, 39], date: [35, 39], regexp: [31, 39],
};

/** Whether a constructor is a global. */
export const isBuiltIn = (type: { name?: unknown }): boolean =>
  ownDescriptor(globalThis, String(type.name))?.value === type;

function className(object: object): string | undefined {
  for (let at = getPrototypeOf(object); at !== null; at = getPrototypeOf(at)) {
    const type: unknown = ownDescriptor(at, "constructor")?.value;
    if (typeof type === "function" && type.name !== "") return type.name;
  }
  return undefined;
}

function formatError(error: Error, name = "Error"): string {
  const label = error.name === "Error" && name.endsWith("Error") ? name : error.name;
  const head = error.message ? `${label}: ${error.message}` : `${label}`;
  const stack = typeof error.stack === "string" ? `${native.mapStack?.(error.stack) ?? error.stack}`.trimEnd() : "";
  const frames = stack.search(/^ {4}at /m);
  return frames < 0 ? `[${stack || head}]` : `${head}\n${stack.slice(frames)}`;
}

class NodeInspector extends Inspector {
  readonly #options: Options;
  readonly #circular = new Map<object, number>();
  /** The nesting level of the most recently visited object. */
  #deepest = 0;

  constructor(options: Options) {
    super();
    this.#options = options;
  }

  protected override style(text: string, kind: string): string {
    const codes = this.#options.colors && COLORS[kind];
    return codes ? `\x1b[${codes[0]}m${text}\x1b[${codes[1]}m` : text;
  }

  protected string(value: string): string {
    const { maxStringLength, breakLength, compact } = this.#options;
    const text = value.slice(0, maxStringLength ?? Infinity);
    const indent = this.path.length * 2;
    const more = text.length < value.length ? `... ${plural(value.length - text.length, "more character")}` : "";
    const lines =
      compact !== true && text.length > Math.max(16, breakLength - indent - 4) ? text.split(/(?<=\n)/) : [text];
    return lines.map((line) => this.style(this.quote(line), "string")).join(` +\n${" ".repeat(indent + 2)}`) + more;
  }

  #indented = (text: string) => text.replaceAll("\n", `\n${"  ".repeat(this.path.length)}`);

  protected object(value: object): string {
    const options = this.#options;
    const level = this.path.length;
    const method: unknown = options.customInspect && Reflect.get(value, custom);
    if (typeof method === "function" && method !== inspect && value.constructor?.prototype !== value) {
      const depth = options.depth === null ? null : options.depth - level;
      const stylize = (text: string, kind: string) => this.style(text, kind);
      const result = method.call(value, depth, { ...options, depth, stylize }, inspect);
      if (result !== value) return typeof result === "object" ? this.value(result) : this.#indented(`${result}`);
    }
    if (this.path.includes(value)) {
      if (!this.#circular.has(value)) this.#circular.set(value, this.#circular.size + 1);
      return this.style(`[Circular *${this.#circular.get(value)}]`, "special");
    }

    const name = className(value);
    const shape = this.#shape(value, name);
    const keys = this.#keys(value);
    if (keys.length === 0 && !shape.entries)
      return shape.isStandalone ? shape.prefix : layout(shape, [], options, 0, 0);
    if (level > (options.depth ?? Infinity)) return this.style(`[${name ?? "Object: null prototype"}]`, "special");

    this.path.push(value);
    this.#deepest = level;
    const items = shape.entries?.() ?? [];
    const properties = keys.map((key) => `${this.#key(value, key)}: ${this.#property(value, key)}`);
    this.path.pop();
    const entries = [...items, ...properties];
    if (options.sorted && !shape.list) entries.sort(options.sorted === true ? undefined : options.sorted);
    if (this.#circular.has(value))
      shape.prefix = `${this.style(`<ref *${this.#circular.get(value)}>`, "special")} ${shape.prefix}`.trimEnd();
    return layout(shape, entries, options, level * 2, this.#deepest - level);
  }

  #keys(value: object): (string | symbol)[] {
    // Listing a typed array's indexes would use a lot of memory.
    if (types.isTypedArray(value)) return [];
    const indexed = Array.isArray(value) || types.isStringObject(value);
    const hidden = value instanceof Error ? ["cause", "errors"] : [];
    const keys = Reflect.ownKeys(value).filter((key) => {
      if (typeof key === "string" && indexed && /^(0|[1-9]\d*)$/.test(key)) return false;
      if (value instanceof Error && (key === "name" || key === "message" || key === "stack"))
        return this.#options.showHidden;
      return this.#options.showHidden || ownDescriptor(value, key)?.enumerable;
    });
    return [...keys, ...hidden.filter((key) => Object.hasOwn(value, key) && !keys.includes(key))];
  }

  #key(value: object, key: string | symbol): string {
    if (typeof key === "symbol") return `[${this.style(key.toString(), "symbol")}]`;
    if (!ownDescriptor(value, key)?.enumerable) return `[${key}]`;
    if (key === "__proto__") return "['__proto__']";
    return /^[A-Za-z_]\w*$/.test(key) ? key : this.style(this.quote(key), "string");
  }

  #property(value: object, key: PropertyKey): string {
    const found = ownDescriptor(value, key) ?? {};
    if (!found.get && !found.set) return this.value(found.value);
    const label = this.accessorLabel(found);
    if (!found.get || !this.#options.getters) return this.style(`[${label}]`, "special");
    try {
      const result: unknown = found.get.call(value);
      return typeof result === "object" && result !== null
        ? `[${label}] ${this.value(result)}`
        : `[${label}: ${this.value(result)}]`;
    } catch (error) {
      return `[${label}: <Inspection threw (${(error as Error)?.message})>]`;
    }
  }

  #items(list: ArrayLike<unknown>): string[] {
    const entries = [];
    let at = 0;
    let indexes: number[] | undefined;
    while (at < list.length && entries.length < (this.#options.maxArrayLength ?? Infinity)) {
      if (Object.hasOwn(list, at)) {
        entries.push(this.#property(list, at++));
        continue;
      }
      indexes ??= Object.keys(list).map(Number);
      const next = indexes.find((index) => index > at) ?? list.length;
      entries.push(this.holes(next - at));
      at = next;
    }
    return at < list.length ? [...entries, `... ${plural(list.length - at, "more item")}`] : entries;
  }

  #limited<T>(items: T[], show: (item: T) => string): string[] {
    const entries = items.slice(0, this.#options.maxArrayLength ?? Infinity).map(show);
    return entries.length < items.length
      ? [...entries, `... ${plural(items.length - entries.length, "more item")}`]
      : entries;
  }

  #functionName(value: object, kind = "Function"): string {
    const { name } = value as { name?: unknown };
    // The engine does not retain source code, so detect classes by their read-only `prototype`, which otherwise only
    // built-in constructors have.
    const isClass = ownDescriptor(value, "prototype")?.writable === false && !isBuiltIn(value);
    return isClass ? this.classLabel(name, getPrototypeOf(value)?.name) : this.functionLabel(kind, name);
  }

  #shape(value: object, name: string | undefined): Shape {
    if (typeof value === "function")
      return { prefix: this.style(this.#functionName(value, name), "special"), isStandalone: true };
    const tag: unknown = Reflect.get(value, Symbol.toStringTag);
    const titled = (size = "") =>
      `${name ?? "[Object: null prototype]"}${size}${typeof tag === "string" && tag && tag !== name ? ` [${tag}]` : ""}`;

    if (Array.isArray(value) || types.isTypedArray(value)) {
      const list = value as unknown[];
      const prefix = name === "Array" ? "" : titled(`(${list.length})`);
      const numeric = Array.prototype.slice
        .call(list, 0, 101)
        .every((item) => typeof item === "number" || typeof item === "bigint");
      return { prefix, list: { numeric }, entries: list.length > 0 ? () => this.#items(list) : undefined };
    }
    if (types.isMap(value) || types.isSet(value)) {
      const items = value as Set<[unknown, unknown]>;
      const isMap = types.isMap(value);
      const show = (item: [unknown, unknown]) => (isMap ? this.pair(item) : this.value(item));
      return {
        prefix: titled(`(${items.size})`),
        entries: items.size > 0 ? () => this.#limited([...items], show) : undefined,
      };
    }
    if (types.isArgumentsObject(value)) return { prefix: "[Arguments]" };
    if (value instanceof Error) return { prefix: this.#indented(formatError(value, name)), isStandalone: true };
    if (types.isRegExp(value))
      return { prefix: this.style(RegExp.prototype.toString.call(value), "regexp"), isStandalone: true };
    if (types.isDate(value))
      return { prefix: this.style(Date.prototype.toJSON.call(value) ?? "Invalid Date", "date"), isStandalone: true };
    if (types.isBoxedPrimitive(value))
      return { prefix: `[${name}: ${this.value(value.valueOf())}]`, isStandalone: true };
    const entries = this.#stateEntries(value);
    return { prefix: !entries && titled() === "Object" ? "" : titled(), entries };
  }

  /** Returns the entries that show a built-in object's internal state. */
  #stateEntries(value: object): Shape["entries"] {
    if (types.isWeakMap(value) || types.isWeakSet(value)) return () => [this.style("<items unknown>", "special")];
    if (value instanceof DataView) return () => this.dataViewEntries(value);
    if (types.isPromise(value)) return () => this.promiseEntries(value);
    if (types.isAnyArrayBuffer(value)) {
      const { byteLength } = value as ArrayBuffer;
      const preview = new Uint8Array(value as ArrayBuffer).subarray(0, this.#options.maxArrayLength ?? Infinity);
      const more = preview.length < byteLength ? ` ... ${plural(byteLength - preview.length, "more byte")}` : "";
      return () => this.bufferEntries(preview, more, byteLength);
    }
    const state = contents(value) as Contents | undefined;
    if (state === undefined) return undefined;
    const { pairs, fields, hidden } = state;
    if (pairs) return () => this.#limited(pairs, (pair) => this.pair(pair, hidden));
    return () => fields.map((field) => this.field(field));
  }
}

/** Formats a value. Also supports the legacy signature `inspect(value, showHidden, depth, colors)`. */
export function inspect(
  value: unknown,
  options?: Partial<Options> | boolean | null,
  depth?: number | null,
  colors?: boolean,
): string {
  const overrides = Object.entries({
    depth,
    colors,
    ...(typeof options === "boolean" ? { showHidden: options } : options),
  });
  return new NodeInspector({
    ...inspect.defaultOptions,
    ...Object.fromEntries(overrides.filter(([, option]) => option !== undefined)),
  }).value(value);
}

inspect.custom = custom;
inspect.defaultOptions = defaultOptions;
