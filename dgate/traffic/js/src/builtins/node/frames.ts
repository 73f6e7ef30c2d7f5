// Async context tracking. A *frame* holds the stores of all `AsyncLocalStorage` instances, and propagates through
// promises and microtasks.
import { natives } from "dgate:idl";
import { bindCallbacksWith } from "dgate:queue";

/** Undefined outside of `AsyncLocalStorage.run`. */
export type Frame = ReadonlyMap<object, unknown> | undefined;

export const { current: currentFrame, select: enterFrame } = natives<{
  current(): Frame;
  /** Makes the frame current until the running job ends. */
  select(frame: Frame): void;
}>("dgate:node/frames");

/** Calls a function in a frame. */
export function runIn<T>(frame: Frame, action: (...args: never[]) => T, self: unknown, args: unknown[]): T {
  const outer = currentFrame();
  enterFrame(frame);
  try {
    return Reflect.apply(action, self, args);
  } finally {
    enterFrame(outer);
  }
}

// The gateway reads response bodies outside of any frame, so bind stream callbacks to the frame in which the stream was
// created.
bindCallbacksWith((callback: (...args: never[]) => unknown) => {
  const frame = currentFrame();
  if (frame === undefined) return callback;
  return function (this: unknown, ...args: unknown[]) {
    return runIn(frame, callback, this, args);
  };
});
