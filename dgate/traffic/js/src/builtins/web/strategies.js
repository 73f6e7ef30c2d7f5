// `ByteLengthQueuingStrategy` and `CountQueuingStrategy` (WHATWG Streams). `const _ = this.#field` is a brand check
// that throws for other receivers.
import { isObject, requireArguments, tag } from "dgate:idl";

function readHighWaterMark(init, what) {
  requireArguments([init], 1, what);
  if (!isObject(init) || init.highWaterMark === undefined) throw new TypeError(`${what} needs { highWaterMark }`);
  return Number(init.highWaterMark);
}

const byteSize = { size: (chunk) => chunk.byteLength }.size, countSize = { size: () => 1 }.size;

export class ByteLengthQueuingStrategy {
  #highWaterMark;
  constructor(init) {
    this.#highWaterMark = readHighWaterMark(init, "ByteLengthQueuingStrategy");
  }
  get highWaterMark() {
    return this.#highWaterMark;
  }
  get size() {
    const _ = this.#highWaterMark;
    return byteSize;
  }
}

export class CountQueuingStrategy {
  #highWaterMark;
  constructor(init) {
    this.#highWaterMark = readHighWaterMark(init, "CountQueuingStrategy");
  }
  get highWaterMark() {
    return this.#highWaterMark;
  }
  get size() {
    const _ = this.#highWaterMark;
    return countSize;
  }
}

tag(ByteLengthQueuingStrategy);
tag(CountQueuingStrategy);
