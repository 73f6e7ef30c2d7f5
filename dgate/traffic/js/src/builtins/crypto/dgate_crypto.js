// The `dgate/crypto` module: synchronous hashes, HMACs, bcrypt and random values.

import { natives } from "dgate:idl";

const native = natives("dgate/crypto");
const { createHash, createHmac, randomBytes, randomUUID, timingSafeEqual, randomBelow } = native;

export function bcryptHash(password, cost = 10) {
  if (typeof password !== "string" || !Number.isInteger(cost) || cost < 0) throw new TypeError("bcryptHash needs a string, and optionally a cost from 4 to 15");
  return native.bcryptHash(password, Math.min(cost, 99));
}

export function bcryptVerify(password, hash) {
  if (typeof password !== "string" || typeof hash !== "string") throw new TypeError("bcryptVerify needs two strings: the password and the hash");
  return native.bcryptVerify(password, hash);
}

function randomInt(min, max) {
  if (max === undefined) [min, max] = [0, min];
  if (!Number.isSafeInteger(min) || !Number.isSafeInteger(max)) throw new TypeError("integers are expected");
  if (min >= max || max - min > 2 ** 48) throw new RangeError("max must be greater than min, by at most 2 ** 48");
  return min + randomBelow(max - min);
}

export { createHash, createHmac, randomBytes, randomInt, randomUUID, timingSafeEqual };
