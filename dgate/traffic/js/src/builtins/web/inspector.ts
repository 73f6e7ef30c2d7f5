// The base class for formatting values: primitives, proxies, accessors and built-in objects.
//
// Subclasses add limits and layout. The `console` subclass has no options, never runs user code, and truncates its
// output for the log. The `util.inspect` subclass matches Node's output.
import native from "dgate:native";

type Entry = [key: unknown, value: unknown];

/** The internal state of a web platform object, from `dgate:contents`. */
export interface Contents {
  pairs?: Entry[];
  fields: Entry[];
  /** Whether the value of a pair is a credential. */
  hidden?: (key: unknown) => boolean;
}

/** Maps built-in proxies, such as `env`, to the object to display instead of their target. */
export const displayOverrides = new WeakMap<object, () => object>();

export const plural = (count: number, noun: string): string => `${count} ${noun}${count === 1 ? "" : "s"}`;

const ESCAPES: Record<string, string> = {
  "\n": "\\n",
  "\t": "\\t",
  "\r": "\\r",
  "\b": "\\b",
  "\f": "\\f",
  "\\": "\\\\",
};

/** Picks a quotation mark that needs no escaping, if possible. */
function quotationMark(text: string): string {
  if (!text.includes("'")) return "'";
  if (!text.includes('"')) return '"';
  return /`|\$\{/.test(text) ? "'" : "`";
}

export abstract class Inspector {
  /** The ancestors of the value being formatted. */
  protected readonly path: object[] = [];

  protected abstract string(value: string): string;

  /** Formats an object or function that is not a proxy. */
  protected abstract object(value: object): string;

  /** Applies the style for a kind of value, such as a colour. */
  protected style(text: string, _kind: string): string {
    return text;
  }

  value(value: unknown): string {
    if (typeof value === "string") return this.string(value);
    if (value === null) return this.style("null", "null");
    if (typeof value === "bigint") return this.style(`${value}n`, "bigint");
    if (Object.is(value, -0)) return this.style("-0", "number");
    if (typeof value !== "object" && typeof value !== "function") return this.style(String(value), typeof value);

    // A proxy is shown as its target, so that its traps do not run.
    let target: object = displayOverrides.get(value)?.() ?? value;
    for (let inner = native.peek(target); inner?.[0] === "proxy"; inner = native.peek(target)) {
      if (inner[1] === undefined) return "<Revoked Proxy>";
      target = inner[1];
    }
    return this.object(target);
  }

  /** Formats the first `length` characters as a string literal. */
  protected quote(text: string, length = text.length): string {
    const mark = quotationMark(text);
    const body = text.slice(0, length).replace(/[\\'\p{Cc}\p{Cs}]/gu, (character) => {
      if (character !== "'") return this.escape(character);
      return mark === "'" ? "\\'" : character;
    });
    return mark + body + mark;
  }

  /** The escape sequence for a backslash, a control character or a lone surrogate. */
  protected escape(character: string): string {
    const code = character.charCodeAt(0).toString(16);
    if (code.length > 2) return `\\u${code}`;
    return ESCAPES[character] ?? `\\x${code.toUpperCase().padStart(2, "0")}`;
  }

  protected functionLabel(kind: string, name: unknown): string {
    return name ? `[${kind}: ${name}]` : `[${kind} (anonymous)]`;
  }

  protected classLabel(name: unknown, base: unknown): string {
    return `[class ${name || "(anonymous)"}${base ? ` extends ${base}` : ""}]`;
  }

  protected accessorLabel({ get, set }: PropertyDescriptor): string {
    if (get === undefined) return "Setter";
    return set === undefined ? "Getter" : "Getter/Setter";
  }

  /** A run of holes in an array. */
  protected holes(count: number): string {
    return this.style(`<${plural(count, "empty item")}>`, "undefined");
  }

  protected field([name, value]: Entry): string {
    return `${name}: ${this.value(value)}`;
  }

  /** Formats a map or header entry. Redacts the values of `hidden` keys, because the output is often logged. */
  protected pair([key, value]: Entry, hidden?: Contents["hidden"]): string {
    return `${this.value(key)} => ${hidden?.(key) ? "<hidden>" : this.value(value)}`;
  }

  protected promiseEntries(promise: object): string[] {
    const [state, result] = native.peek(promise);
    if (state === "pending") return [this.style("<pending>", "special")];
    return [state === "rejected" ? `<rejected> ${this.value(result)}` : this.value(result)];
  }

  protected dataViewEntries(view: DataView): string[] {
    return (["byteLength", "byteOffset", "buffer"] as const).map((name) => this.field([name, view[name]]));
  }

  /** Formats an `ArrayBuffer`. `shown` is its first bytes, and `more` summarizes the rest. */
  protected bufferEntries(shown: Uint8Array, more: string, byteLength: number): string[] {
    const bytes = Array.from(shown, (byte) => byte.toString(16).padStart(2, "0")).join(" ");
    return [
      `${this.style("[Uint8Contents]", "special")}: <${bytes}${more}>`,
      `byteLength: ${this.style(`${byteLength}`, "number")}`,
    ];
  }
}
