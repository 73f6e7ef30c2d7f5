// Keeps modules working that store their own data on `ctx` under a name that is also a built-in property. The compiler
// detects such name conflicts (`compile/custom_properties.rs`), and this module hides the built-in properties from the
// affected module.
import { aliasPrototype } from "dgate:contents";

/** Cached `ctx` prototypes, keyed by the names that they omit. */
const prototypes = new Map<string, object>();

/** Replaces the prototype of `ctx` with a copy that omits the comma-separated `names`. */
export function hide(ctx: object, names: string): void {
  // If the module runs as a plugin, an additional prototype provides `config`. Copy that property to `ctx` and skip the
  // additional prototype, so that the cached prototype can be shared.
  const directPrototype = Object.getPrototypeOf(ctx);
  const config = Object.getOwnPropertyDescriptor(directPrototype, "config");
  if (config) {
    Object.defineProperty(ctx, "config", config);
    Object.setPrototypeOf(ctx, Object.getPrototypeOf(directPrototype));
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
