// The `node:assert/strict` module, in which `equal` and `deepEqual` use strict comparison.
import { strict } from "dgate:node/assert";

export const { AssertionError, ok, fail, ifError, match, doesNotMatch, throws, doesNotThrow, rejects, doesNotReject } =
  strict;
export const {
  equal,
  notEqual,
  deepEqual,
  notDeepEqual,
  strictEqual,
  notStrictEqual,
  deepStrictEqual,
  notDeepStrictEqual,
} = strict;
export { strict };
export default strict;
