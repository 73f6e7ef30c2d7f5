// Hides built-in `ctx` properties from a module that uses the same names for its own values. The compiler detects these
// name conflicts.
import { aliasPrototype } from "dgate:contents";

/** Cached `ctx` prototypes, keyed by the names that they omit. */
const prototypes = new Map<string, object>();

/** Replaces the prototype of `ctx` with a copy that omits the comma-separated `names`. */
export function hide(ctx: object, names: string): void {
  // A plugin entry's `ctx` inherits `config` from an additional prototype.
  const entry = Object.getPrototypeOf(ctx);
  const config = Object.getOwnPropertyDescriptor(entry, "config");
  if (config) {
    Object.defineProperty(ctx, "config", config);
    Object.setPrototypeOf(ctx, Object.getPrototypeOf(entry));
  }
  let prototype = prototypes.get(names);
  if (!prototype) {
    const original = Object.getPrototypeOf(ctx);
    const members = Object.getOwnPropertyDescriptors(original);
    for (const name of names.split(",")) delete members[name];
    prototype = Object.defineProperties({}, members);
    aliasPrototype(prototype, original);
    prototypes.set(names, prototype);
  }
  Object.setPrototypeOf(ctx, prototype);
}
