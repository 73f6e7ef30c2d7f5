// Cloudflare Workers' `IdentityTransformStream` and `FixedLengthStream`. They forward bytes unchanged and support BYOB
// readers.
import { TextEncoder } from "dgate:encoding";
import { bytesOf, enforceRange, tag } from "dgate:idl";
import { stateOf } from "dgate:streams";
import { TransformStream } from "dgate:transform";

/** A stream with this key is sent with `Content-Length`. */
const LENGTH = Symbol.for("dgate.length");

/** Copies a chunk, because a byte stream detaches the buffers that it receives. */
const copy = (chunk: unknown) =>
  typeof chunk === "string" ? new TextEncoder().encode(chunk) : new Uint8Array(bytesOf(chunk, "a chunk"));

/** Passes the length from `FixedLengthStream` to its parent constructor. */
class ExpectedLength {
  constructor(readonly length: number) {}
}

export class IdentityTransformStream extends TransformStream {
  constructor(strategy: QueuingStrategy<unknown> | undefined = undefined, fixed: unknown = undefined) {
    const length = fixed instanceof ExpectedLength ? fixed.length : undefined;
    let written = 0;
    const transformer: Transformer<unknown, Uint8Array> = {
      transform(chunk, controller) {
        const bytes = copy(chunk);
        written += bytes.length;
        if (length !== undefined && written > length) throw new TypeError(`the stream has more than ${length} bytes`);
        if (bytes.length > 0) controller.enqueue(bytes);
      },
      flush() {
        if (length !== undefined && written < length)
          throw new TypeError(`the stream ends after ${written} of ${length} bytes`);
      },
    };
    super(transformer, strategy);
    const state = stateOf(this.readable);
    state.bytes = true;
    if (length === undefined) return;
    Object.defineProperty(this.readable, LENGTH, { value: length });
    // A receiver may cancel as soon as it has all bytes, which must not make the writer's `close()` fail.
    const { source } = state;
    const { cancel } = source;
    source.cancel = (reason: unknown) => (written === length ? Promise.resolve() : cancel(reason));
  }
}

export class FixedLengthStream extends IdentityTransformStream {
  constructor(length: number | bigint, strategy: QueuingStrategy<unknown> | undefined = undefined) {
    super(strategy, new ExpectedLength(enforceRange(length, "the length")));
  }
}
tag(IdentityTransformStream);
tag(FixedLengthStream);
