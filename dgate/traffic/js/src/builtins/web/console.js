// `console` and `reportError`, which format values and write them to the gateway log.
import { contents } from "dgate:contents";
import { natives } from "dgate:idl";
import native from "dgate:native";
import { Inspector, plural } from "dgate:web/inspector";

const { peek } = native;
// Redacts `env` secrets. Applied to strings before they are escaped or truncated, and again to each complete record.
const { hide: redact } = natives("dgate:console");
// ANSI color codes, which loggers such as Hono's emit and which would appear escaped in the log.
const COLORS = /\x1b\[[\d;:]*m/g;
const log = (level, text) => native.log(level, redact(text.includes("\x1b") ? text.replace(COLORS, "") : text));
const { getOwnPropertyDescriptor: ownDescriptor, getPrototypeOf } = Object;
// Maximum characters per log record.
const MAX_LENGTH = 10_000;
const DEFAULT_DEPTH = 4;
const LINE_WIDTH = 72;
const MAX_ITEMS = 100;
// Errors are shown at any depth, so their number is limited.
const MAX_ERRORS = 32;
// Maximum number of labels for `console.count`, and for `console.time`.
const MAX_LABELS = 1000;
const getter = (proto, name) => ownDescriptor(proto, name).get;
const typed = getPrototypeOf(Uint8Array.prototype);
const arrayName = getter(typed, Symbol.toStringTag);
const arrayLength = getter(typed, "length");
const stackOf = getter(Error.prototype, "stack");
const sizeOfMap = getter(Map.prototype, "size");
const sizeOfSet = getter(Set.prototype, "size");
const byteLength = getter(ArrayBuffer.prototype, "byteLength");
const { entries: mapEntries } = Map.prototype, { values: setValues } = Set.prototype;

// Reads an own or inherited data property without running getters or proxy traps.
function dataProperty(object, key) {
  for (let at = object; at !== null; at = getPrototypeOf(at)) {
    if (peek(at) !== undefined) return undefined;
    const found = ownDescriptor(at, key);
    if (found !== undefined) return found.value;
  }
  return undefined;
}

function className(object) {
  for (let at = getPrototypeOf(object); at !== null; at = getPrototypeOf(at)) {
    const constructor = ownDescriptor(at, "constructor")?.value;
    const name = typeof constructor === "function" ? ownDescriptor(constructor, "name")?.value : undefined;
    if (typeof name === "string" && name !== "") return name;
    if (peek(at) !== undefined) break;
  }
  return null;
}

// Formats values without running user code, and stops after about `MAX_LENGTH` characters.
class LogInspector extends Inspector {
  // The remaining character budget.
  remaining = MAX_LENGTH;
  // The target of the most recent circular reference.
  circular = null;
  errors = 0;

  constructor(depth) {
    super();
    this.depth = depth;
  }

  value(value) {
    if (this.remaining <= 0 && Object(value) === value) return "...";
    const text = super.value(value);
    this.remaining -= text.length;
    return text;
  }

  string(raw) {
    const text = redact(raw);
    const more = text.length > MAX_LENGTH ? `... ${text.length - MAX_LENGTH} more characters` : "";
    return this.quote(text, MAX_LENGTH) + more;
  }

  escape(character) {
    if (character === "\v") return "\\v";
    const code = character.charCodeAt(0);
    return code < 256 ? super.escape(character) : `\\u${code.toString(16).toUpperCase()}`;
  }

  key(key) {
    if (typeof key === "symbol") return `[${key.toString()}]`;
    return /^[A-Za-z_$][\w$]*$/.test(key) ? key : this.string(key);
  }

  object(value) {
    if (this.path.includes(value)) {
      this.circular = value;
      return "[Circular *1]";
    }
    this.path.push(value);
    try {
      const text = this.shape(value);
      if (this.circular !== value) return text;
      this.circular = null;
      return `<ref *1> ${text}`;
    } catch {
      return "[object that cannot be shown]";
    } finally {
      this.path.pop();
    }
  }

  shape(value) {
    const name = className(value);
    if (typeof value === "function") return this.braces(this.functionName(value, name), [], value);
    if (Error.isError(value) || (typeof DOMException === "function" && value instanceof DOMException)) return this.error(value);
    const isTooDeep = this.path.length > this.depth + 1;
    if (Array.isArray(value)) {
      if (isTooDeep) return "[Array]";
      const prefix = name === "Array" ? "" : `${name ?? "[Array: null prototype]"}(${value.length}) `;
      return this.braces(prefix, this.items(value.length, (i) => ownDescriptor(value, i)), value, "[]", /^\d+$/);
    }
    if (ArrayBuffer.isView(value)) {
      const kind = arrayName.call(value);
      if (kind !== undefined) {
        const length = arrayLength.call(value);
        return isTooDeep ? `[${name ?? kind}]` : this.braces(`${name ?? kind}(${length}) `, this.items(length, (i) => ({ value: value[i] })), value, "[]", /^\d+$/);
      }
    }
    if (value instanceof Date) {
      const time = Date.prototype.getTime.call(value);
      return this.braces(Number.isNaN(time) ? "Invalid Date" : new Date(time).toISOString(), [], value);
    }
    if (value instanceof RegExp) return this.braces(RegExp.prototype.toString.call(value), [], value);
    for (const boxed of [Number, String, Boolean, BigInt, Symbol]) {
      if (value instanceof boxed) return this.braces(`[${boxed.name}: ${super.value(boxed.prototype.valueOf.call(value))}]`, [], value, "{}", /^(\d+|length)$/);
    }
    if (isTooDeep) return `[${name ?? "Object: null prototype"}]`;
    // Listing an iterator's items would consume them.
    if (value instanceof Iterator) return this.braces(`${dataProperty(value, Symbol.toStringTag) ?? name} `, ["<items unknown>"], value);
    const state = contents(value);
    if (state !== undefined) {
      const { pairs, fields = pairs, hidden } = state;
      const line = (entry) => (pairs ? this.pair(entry, hidden) : this.field(entry));
      return this.braces(`${state.name ?? name} `, this.limited(fields.length, fields, line), value);
    }
    if (value instanceof DataView) return this.braces(`${name} `, this.dataViewEntries(value), value);
    if (value instanceof Map) {
      const lines = this.limited(sizeOfMap.call(value), mapEntries.call(value), (entry) => this.pair(entry));
      return this.braces(`${name}(${sizeOfMap.call(value)}) `, lines, value);
    }
    if (value instanceof Set) {
      const lines = this.limited(sizeOfSet.call(value), setValues.call(value), (v) => this.value(v));
      return this.braces(`${name}(${sizeOfSet.call(value)}) `, lines, value);
    }
    if (value instanceof ArrayBuffer) {
      const size = byteLength.call(value);
      const shown = new Uint8Array(value, 0, Math.min(size, 50));
      const more = size > 50 ? ` ... ${size - 50} more bytes` : "";
      return this.braces(`${name} `, this.bufferEntries(shown, more, size), value);
    }
    if (value instanceof Promise && peek(value) !== undefined) return this.braces(`${name} `, this.promiseEntries(value), value);
    if (value instanceof WeakMap || value instanceof WeakSet || value instanceof WeakRef) return `${name} { <items unknown> }`;
    const label = dataProperty(value, Symbol.toStringTag);
    const tagged = typeof label === "string" && label !== "" && label !== name ? `[${label}] ` : "";
    return this.braces(name === "Object" && tagged === "" ? "" : `${name ?? "[Object: null prototype]"} ${tagged}`, [], value, "{}", null, true);
  }

  functionName(value, kind) {
    const ownName = ownDescriptor(value, "name")?.value;
    const name = typeof ownName === "string" ? ownName : "";
    const prototype = ownDescriptor(value, "prototype");
    if (prototype !== undefined && !prototype.writable && kind === "Function") {
      const parent = getPrototypeOf(value);
      const base = typeof parent === "function" ? ownDescriptor(parent, "name")?.value : "";
      return this.classLabel(name, base);
    }
    return this.functionLabel(kind ?? "Function (null prototype)", name);
  }

  error(value) {
    if (++this.errors > MAX_ERRORS) return `[${className(value) ?? "Error"}]`;
    const name = dataProperty(value, "name");
    const message = dataProperty(value, "message");
    const label = typeof name === "string" && name !== "Error" ? name : (className(value) ?? "Error");
    let head = value instanceof DOMException ? `${value.name}: ${value.message}` : message ? `${label}: ${message}` : label;
    let stack = ownDescriptor(value, "stack")?.value ?? stackOf.call(value);
    if (typeof stack === "string" && stack !== "") {
      stack = (native.mapStack?.(stack) ?? stack).trimEnd();
      head = stack.startsWith(head) ? stack : `${head}${native.missingHint?.(head) ?? ""}\n${stack}`;
    } else {
      head = `[${head}]`;
    }
    const indent = "  ".repeat(this.path.length - 1);
    const lines = [];
    // Nested errors explain the failure, so they do not count towards the depth limit.
    this.depth += 2;
    for (const key of ["cause", "errors", "error", "suppressed"]) {
      const found = ownDescriptor(value, key);
      if (found !== undefined && !found.enumerable) lines.push(`[${key}]: ${this.property(found)}`);
    }
    this.depth -= 2;
    return this.braces(redact(head).replaceAll("\n", `\n${indent}`) + (lines.length ? " " : ""), lines, value, "{}", /^(stack|message|name)$/);
  }

  property(found) {
    if ("value" in found) return this.value(found.value);
    return `[${this.accessorLabel(found)}]`;
  }

  items(length, at) {
    const lines = [];
    for (let i = 0; i < length && lines.length < MAX_ITEMS && this.remaining > 0; i++) {
      const found = at(i);
      if (found !== undefined) {
        lines.push(this.property(found));
        continue;
      }
      let end = i + 1;
      while (end < length && end - i < 10_000 && at(end) === undefined) end++;
      lines.push(this.holes(end - i));
      i = end - 1;
    }
    const shown = Math.min(length, MAX_ITEMS);
    if (lines.length >= MAX_ITEMS && length > shown) lines.push(`... ${plural(length - shown, "more item")}`);
    return lines;
  }

  limited(size, iterator, line) {
    const lines = [];
    for (const item of iterator) {
      if (lines.length === MAX_ITEMS || this.remaining <= 0) {
        lines.push(`... ${size - lines.length} more items`);
        break;
      }
      lines.push(line(item));
    }
    return lines;
  }

  // Without lines and properties, only `prefix` is shown, unless `always` is set.
  braces(prefix, lines, value, [open, close] = "{}", hidden = null, always = false) {
    const listed = lines.length;
    for (const key of Reflect.ownKeys(value)) {
      if (typeof key === "string" && hidden?.test(key)) continue;
      const found = ownDescriptor(value, key);
      if (found === undefined || !found.enumerable) continue;
      if (lines.length >= listed + MAX_ITEMS || this.remaining <= 0) {
        lines.push("...");
        break;
      }
      lines.push(`${this.key(key)}: ${this.property(found)}`);
    }
    if (lines.length === 0) return always || prefix === "" || prefix.endsWith(" ") ? `${prefix}${open}${close}` : prefix;
    if (prefix !== "" && !prefix.endsWith(" ")) prefix += " ";
    const width = lines.reduce((sum, line) => sum + line.length + 2, 0);
    if (width <= LINE_WIDTH && !lines.some((line) => line.includes("\n"))) return `${prefix}${open} ${lines.join(", ")} ${close}`;
    const indent = "  ".repeat(this.path.length);
    const rows = open === "[" ? packRows(lines) : lines;
    return `${prefix}${open}\n${rows.map((row) => indent + row).join(",\n")}\n${indent.slice(2)}${close}`;
  }
}

function packRows(lines) {
  if (lines.length <= 6 || lines.some((line) => line.length > 20 || line.includes("\n"))) return lines;
  const rows = [];
  for (const line of lines) {
    const last = rows.length - 1;
    if (last >= 0 && rows[last].length + line.length + 2 <= LINE_WIDTH) rows[last] += `, ${line}`;
    else rows.push(line);
  }
  return rows;
}

const truncate = (text) => (text.length > MAX_LENGTH ? `${text.slice(0, MAX_LENGTH)}... ${text.length - MAX_LENGTH} more characters` : text);

export function inspect(value, depth = DEFAULT_DEPTH) {
  return truncate(new LogInspector(depth).value(value));
}

function number(value, parse) {
  try {
    if (typeof value === "bigint") return `${value}n`;
    if (typeof value === "symbol" || (typeof value === "object" && value !== null)) return "NaN";
    return inspect(parse(value));
  } catch {
    return "NaN";
  }
}

function json(value) {
  try {
    return `${JSON.stringify(value)}`;
  } catch (error) {
    return error instanceof TypeError ? "[Circular]" : "[object that cannot be shown]";
  }
}

const plain = (value, depth) => (typeof value === "string" ? redact(value) : inspect(value, depth));

export function format(...args) {
  const parts = [];
  let next = 0;
  if (typeof args[0] === "string" && args.length > 1) {
    next = 1;
    parts.push(redact(args[0]).replace(/%[sdifjoOc%]/g, (directive) => {
      if (directive === "%%") return "%";
      if (next >= args.length) return directive;
      const value = args[next++];
      switch (directive) {
        case "%s":
          return plain(value, 0);
        case "%d":
          return number(value, Number);
        case "%i":
          return number(value, (v) => Number.parseInt(v, 10));
        case "%f":
          return number(value, Number.parseFloat);
        case "%j":
          return json(value);
        case "%c":
          return "";
        default:
          return inspect(value);
      }
    }));
  }
  for (; next < args.length; next++) parts.push(plain(args[next]));
  return truncate(parts.join(" "));
}

export function reportError(error) {
  log("error", `Uncaught ${inspect(error)}`);
}

let indent = "";
const counts = new Map();
const timers = new Map();

function write(level, text) {
  log(level, indent === "" ? text : indent + text.replaceAll("\n", `\n${indent}`));
}

function setBounded(map, label, value) {
  if (map.size >= MAX_LABELS && !map.has(label)) map.delete(map.keys().next().value);
  map.set(label, value);
}

function elapsed(label, args) {
  const startedAt = timers.get(label);
  if (startedAt === undefined) return write("warn", `No such label '${label}' for console.time()`);
  write("info", `${label}: ${(native.now() - startedAt).toFixed(3)}ms${args.length > 0 ? ` ${format(...args)}` : ""}`);
}

function table(rows, columns) {
  if (typeof rows !== "object" || rows === null || peek(rows) !== undefined || contents(rows) !== undefined) return write("info", format(rows));
  const list = rows instanceof Map ? [...rows] : rows instanceof Set ? [...rows].map((v, i) => [i, v]) : Object.keys(rows).map((k) => [k, ownDescriptor(rows, k)]);
  const shown = list.slice(0, MAX_ITEMS).map(([k, v]) => [k, rows instanceof Map || rows instanceof Set ? { value: v } : v]);
  const cell = (found) => (found === undefined ? "" : "value" in found ? inspect(found.value, 0) : "[Getter]");
  const isRow = ({ value }) => typeof value === "object" && value !== null && peek(value) === undefined;
  const names = new Set();
  const plainValues = shown.some(([, v]) => !isRow(v));
  for (const [, v] of shown) if (isRow(v)) for (const key of Object.keys(v.value).slice(0, MAX_ITEMS)) names.add(key);
  const heads = Array.isArray(columns) ? columns.map(String) : [...names];
  const lines = [["(index)", ...heads, ...(plainValues && !columns ? ["Values"] : [])]];
  for (const [k, v] of shown) {
    const row = [`${typeof k === "object" ? inspect(k, 0) : String(k)}`, ...heads.map((h) => (isRow(v) ? cell(ownDescriptor(v.value, h)) : ""))];
    if (plainValues && !columns) row.push(isRow(v) ? "" : cell(v));
    lines.push(row);
  }
  const widths = lines[0].map((_, i) => Math.max(...lines.map((line) => line[i].length)) + 2);
  const rule = (left, mid, right) => left + widths.map((w) => "─".repeat(w)).join(mid) + right;
  const text = lines.map((line) => `│${line.map((c, i) => ` ${c}`.padEnd(widths[i])).join("│")}│`);
  write("info", truncate([rule("┌", "┬", "┐"), text[0], rule("├", "┼", "┤"), ...text.slice(1), rule("└", "┴", "┘")].join("\n")));
}

const label = (value) => (value === undefined ? "default" : `${value}`);

export const console = {
  log: (...args) => write("info", format(...args)),
  info: (...args) => write("info", format(...args)),
  warn: (...args) => write("warn", format(...args)),
  error: (...args) => write("error", format(...args)),
  debug: (...args) => write("debug", format(...args)),
  trace(...args) {
    const stack = native.mapStack(`${new Error().stack}`);
    write("info", `Trace${args.length > 0 ? `: ${format(...args)}` : ""}\n${stack}`);
  },
  assert(condition, ...args) {
    if (condition) return;
    if (typeof args[0] === "string") args[0] = `Assertion failed: ${args[0]}`;
    else args.unshift("Assertion failed");
    write("error", format(...args));
  },
  count(name) {
    name = label(name);
    setBounded(counts, name, (counts.get(name) ?? 0) + 1);
    write("info", `${name}: ${counts.get(name)}`);
  },
  countReset: (name) => void counts.delete(label(name)),
  time: (name) => setBounded(timers, label(name), native.now()),
  timeLog: (name, ...args) => elapsed(label(name), args),
  timeEnd(name) {
    elapsed(label(name), []);
    timers.delete(label(name));
  },
  group(...args) {
    if (args.length > 0) write("info", format(...args));
    if (indent.length < 40) indent += "  ";
  },
  groupCollapsed: (...args) => console.group(...args),
  groupEnd() {
    indent = indent.slice(2);
  },
  table,
  dir: (value, options) => write("info", inspect(value, typeof options?.depth === "number" ? options.depth : DEFAULT_DEPTH)),
  dirxml: (...args) => write("info", format(...args)),
  clear() {},
};
