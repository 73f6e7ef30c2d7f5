// The `dgate/crypto` module: synchronous hashes, HMACs and random values.

import { natives } from "dgate:idl";

const { createHash, createHmac, randomBytes, randomUUID, timingSafeEqual, randomBelow } = natives("dgate/crypto");

function randomInt(min, max) {
  if (max === undefined) [min, max] = [0, min];
  if (!Number.isSafeInteger(min) || !Number.isSafeInteger(max)) throw new TypeError("integers are expected");
  if (min >= max || max - min > 2 ** 48) throw new RangeError("max must be greater than min, by at most 2 ** 48");
  return min + randomBelow(max - min);
}

export { createHash, createHmac, randomBytes, randomInt, randomUUID, timingSafeEqual };
