// `performance` and its class (W3C High Resolution Time).
import { EventTarget } from "dgate:events";
import { tag } from "dgate:idl";
import native from "dgate:native";

const now: () => number = native.now;
// The engine's `timeOrigin` is a read-only monotonic clock value, so derive the Unix time here.
const origin = Date.now() - now();
let exists = false;

export class Performance extends EventTarget {
  constructor() {
    if (exists) throw new TypeError("Illegal constructor");
    super();
    exists = true;
  }
  get timeOrigin(): number {
    return origin;
  }
  now(): number {
    return now();
  }
  toJSON(): { timeOrigin: number } {
    return { timeOrigin: origin };
  }
}
tag(Performance);

export const performance = new Performance();
