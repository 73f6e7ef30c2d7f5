// Removes built-in names from the `ctx` of a module that uses them for values of its own (`compile/own_names.rs`).

/** The prototypes, by the names that they lack. */
const prototypes = new Map<string, object>();

/** `names` are separated by commas. */
export function hide(ctx: object, names: string): void {
  let prototype = prototypes.get(names);
  if (!prototype) {
    const members = Object.getOwnPropertyDescriptors(Object.getPrototypeOf(ctx));
    for (const name of names.split(",")) delete members[name];
    prototype = Object.defineProperties({}, members);
    prototypes.set(names, prototype);
  }
  Object.setPrototypeOf(ctx, prototype);
}
