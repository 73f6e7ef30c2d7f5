// A `FinalizationRegistry` that validates its arguments but never runs cleanup callbacks.

import { tag } from "dgate:idl";

// Throws a TypeError for values that cannot be held weakly.
const assertWeakTarget = (value) => void new WeakSet().add(value);

// The standard lets a host skip cleanup callbacks. The engine's own class would run them in an unrelated request, with
// that request's limits and permissions.
export class FinalizationRegistry {
  #tokens = new WeakSet();

  constructor(cleanup) {
    if (typeof cleanup !== "function") throw new TypeError("the cleanup callback must be a function");
  }

  register(target, held, token = undefined) {
    assertWeakTarget(target);
    if (target === held) throw new TypeError("the held value must not be the target");
    if (token !== undefined) this.#tokens.add(token);
  }

  unregister(token) {
    assertWeakTarget(token);
    return this.#tokens.delete(token);
  }
}

tag(FinalizationRegistry);
