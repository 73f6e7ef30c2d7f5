// Looks up source code for `Function.prototype.toString`. Engines do not retain source code; the gateway stores one
// shared copy and finds a function by its position.
import { natives } from "dgate:idl";

interface Natives {
  textAt(file: string, line: number, column: number): string | undefined;
}

const { textAt } = natives<Natives>("dgate:language/functions");

/** Calls the engine's own getter, regardless of the function's properties and prototype. */
const read = (target: unknown, name: string) => Reflect.get(Function.prototype, name, target);

/** Returns the source of a function from a user module, or undefined for any other value. */
export function textOf(target: unknown): string | undefined {
  if (typeof target !== "function") return undefined;
  const file = read(target, "fileName");
  if (typeof file !== "string" || !file.startsWith("./")) return undefined;
  return textAt(file, read(target, "lineNumber"), read(target, "columnNumber"));
}
