// Implements `tee`, `pipeTo` and `pipeThrough` for `ReadableStream`. The functions operate on the internal stream
// states from `streams.js` and `writable.js`.
import { isSignal, onAbort } from "dgate:events";
import { copyOf, dictionary, load } from "dgate:idl";
import native from "dgate:native";
import { Deferred, markHandled } from "dgate:queue";
import { acquire, begin, cancel, fail, finish, newReadable, canEnqueue, push, read, release, stateOf } from "dgate:streams";
import * as writable from "dgate:writable";

const noop = () => {};

// Reads on behalf of a branch. If the branch has a pending BYOB read, the source gets a copy of its buffer.
function readFor(branch, reader, request) {
  const pull = branch.pulls?.[0];
  reader.byob = pull !== undefined;
  if (pull === undefined) read(reader, request);
  else load("dgate:web/bytes").readInto(reader.stream, reader, new Uint8Array(pull.buffer, pull.offset, pull.length).slice(pull.filled), 1, request);
}

// Closes a branch. If it ends in the middle of a typed array element, only that branch fails.
function end(branch) {
  try {
    if (canEnqueue(branch)) finish(branch);
  } catch {}
}

export function tee(source) {
  const reader = acquire(source), branches = [], canceled = [false, false], reasons = [], done = new Deferred();
  let reading = false, again;
  const pull = (i) => {
    if (reading) {
      again ??= i;
      return;
    }
    reading = true;
    readFor(branches[i], reader, {
      chunk(chunk) {
        // Defer to a microtask, so that a stream error is observed before the chunk that was read with it.
        native.queueMicrotask(() => {
          again = undefined;
          const second = source.bytes && !canceled[0] && !canceled[1] ? copyOf(chunk) : chunk;
          if (canEnqueue(branches[0])) push(branches[0], chunk);
          if (canEnqueue(branches[1])) push(branches[1], second);
          reading = false;
          if (again !== undefined) pull(again);
        });
      },
      close() {
        reading = false;
        for (const branch of branches) end(branch);
        if (!canceled[0] || !canceled[1]) done.resolve();
      },
      error() {
        reading = false;
      },
    });
  };
  for (const i of [0, 1]) {
    const stop = (reason) => {
      canceled[i] = true;
      reasons[i] = reason;
      if (canceled[1 - i]) done.resolve(cancel(source, reasons));
      return done.promise;
    };
    branches.push(newReadable({ wake: () => pull(i), cancel: stop }, undefined, source.bytes ? 0 : 1, source.bytes));
  }
  for (const branch of branches) {
    branch.origin = source.origin;
    begin(branch, Promise.resolve());
  }
  reader.closed.promise.then(undefined, (error) => {
    for (const branch of branches) fail(branch, error);
    if (!canceled[0] || !canceled[1]) done.resolve();
  });
  return branches.map((branch) => branch.self);
}

function pipe(source, dest, { preventClose, preventAbort, preventCancel, signal }) {
  const reader = acquire(source), writer = writable.acquire(dest), result = new Deferred();
  let ending = false, reading = false, pendingWrites = 0, allWritten = null, unlisten = noop;
  source.disturbed = true;

  const settle = (failed, error) => {
    writable.release(writer);
    release(reader);
    unlisten();
    if (failed) result.reject(error);
    else result.resolve();
  };
  // Waits for all writes in progress, including those that are added in the meantime.
  const written = async () => {
    // A read may have closed the source, and its chunk follows.
    await undefined;
    while (pendingWrites > 0) {
      allWritten = new Deferred();
      await allWritten.promise;
    }
  };
  const shutdown = (action, failed, error) => {
    if (ending) return;
    ending = true;
    const act = () => {
      if (action === undefined) return settle(failed, error);
      action().then(() => settle(failed, error), (e) => settle(true, e));
    };
    if (dest.state === "writable" && !writable.isClosing(dest)) written().then(act);
    else act();
  };
  const sourceFailed = (error) => shutdown(preventAbort ? undefined : () => writable.abort(dest, error), true, error);
  const sourceClosed = () => shutdown(preventClose ? undefined : () => writable.closeOrPropagate(writer));
  const sinkFailed = (error) => shutdown(preventCancel ? undefined : () => cancel(source, error), true, error);

  if (signal !== undefined) {
    const stop = () => {
      const error = signal.reason, actions = [];
      if (!preventAbort) actions.push(() => (dest.state === "writable" ? writable.abort(dest, error) : Promise.resolve()));
      if (!preventCancel) actions.push(() => (source.state === "readable" ? cancel(source, error) : Promise.resolve()));
      shutdown(() => Promise.all(actions.map((action) => action())), true, error);
    };
    if (signal.aborted) {
      stop();
      return result.promise;
    }
    unlisten = onAbort(signal, stop);
  }

  if (source.state === "errored") sourceFailed(source.error);
  else reader.closed.promise.then(undefined, sourceFailed);
  if (dest.state === "errored") sinkFailed(dest.error);
  else writer.closed.promise.then(undefined, sinkFailed);
  if (source.state === "closed") sourceClosed();
  else reader.closed.promise.then(sourceClosed, noop);
  if (writable.isClosing(dest) || dest.state === "closed") {
    const error = new TypeError("the destination is closed");
    shutdown(preventCancel ? undefined : () => cancel(source, error), true, error);
  }

  // The errors of both streams arrive through their `closed` promises, so the requests ignore them.
  const writeEnded = () => {
    if (--pendingWrites === 0) allWritten?.resolve();
  };
  const writeRequest = { resolve: writeEnded, reject: writeEnded };
  const readRequest = {
    chunk(chunk) {
      reading = false;
      pendingWrites++;
      writable.write(writer, chunk, writeRequest);
      if (!dest.backpressure) native.queueMicrotask(step);
    },
    close: noop,
    error: noop,
  };
  const step = () => {
    if (ending || reading || dest.backpressure || dest.state !== "writable") return;
    reading = true;
    read(reader, readRequest);
  };
  writer.onWritten = step;
  native.queueMicrotask(step);
  return result.promise;
}

function optionsOf(options) {
  const { preventAbort, preventCancel, preventClose, signal } = dictionary(options, "the pipe options");
  if (signal !== undefined && !isSignal(signal)) throw new TypeError("the signal option is not an AbortSignal");
  return { preventClose: Boolean(preventClose), preventAbort: Boolean(preventAbort), preventCancel: Boolean(preventCancel), signal };
}

function start(source, destination, options, what) {
  const dest = writable.writableOf(destination), settings = optionsOf(options);
  if (source.reader !== null) throw new TypeError("the stream is locked to a reader");
  if (dest.writer !== null) throw new TypeError(`${what} is locked to a writer`);
  return pipe(source, dest, settings);
}

export const pipeTo = (source, destination, options) => start(source, destination, options, "the destination");

export function pipeThrough(source, transform, options) {
  const { readable } = dictionary(transform, "the transform");
  const output = stateOf(readable);
  markHandled(start(source, transform.writable, options, "the writable side"));
  output.origin = source.origin;
  return readable;
}
