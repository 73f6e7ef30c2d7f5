// `node:stream`. Its default export is the class `Stream`, with the other exports as properties.
import { load } from "dgate:idl";
import { invalidType } from "dgate:node/errors";
import { destroyAny, destroyOnAbort, Stream, validateAbortSignal } from "dgate:node/stream/base";
import { Duplex, duplexPair, PassThrough, Transform } from "dgate:node/stream/duplex";
import { finished } from "dgate:node/stream/finished";
import { pipeline } from "dgate:node/stream/pipeline";
import promises from "dgate:node/stream/promises";
import { Readable } from "dgate:node/stream/readable";
import * as state from "dgate:node/stream/state";
import { Writable } from "dgate:node/stream/writable";

type Any = state.Any;

export { Duplex, duplexPair, finished, PassThrough, pipeline, promises, Readable, Stream, Transform, Writable };
export const { getDefaultHighWaterMark, isDestroyed, setDefaultHighWaterMark } = state;

const web = () => load<typeof import("dgate:node/stream/web_state")>("dgate:node/stream/web_state");
const isWeb = (stream: Any) => state.isWebReadable(stream) || state.isWebWritable(stream);

export const isDisturbed = (stream: Any) => (isWeb(stream) ? web().isDisturbed(stream) : state.isDisturbed(stream));
export const isErrored = (stream: Any) => (isWeb(stream) ? web().hasState(stream, "errored") : state.isErrored(stream));
export const isReadable = (stream: Any) =>
  isWeb(stream) ? web().hasState(stream, "readable") : state.isReadable(stream);
export const isWritable = (stream: Any) =>
  isWeb(stream) ? web().hasState(stream, "writable") : state.isWritable(stream);

export const compose = (...stages: unknown[]) => load<Any>("dgate:node/stream/compose").compose(...stages);

export function destroy(stream: Any, error?: unknown): void {
  const isInUse = state.isReadable(stream) || state.isWritable(stream);
  destroyAny(stream, error ?? (isInUse ? state.abortError() : null));
}

export function addAbortSignal(signal: AbortSignal, stream: Any): Any {
  validateAbortSignal(signal, "signal");
  if (state.isNodeStream(stream)) destroyOnAbort(signal, stream);
  else if (isWeb(stream)) web().failOnAbort(signal, stream);
  else throw invalidType("stream", "an instance of ReadableStream, WritableStream, or Stream", stream);
  return stream;
}

const PROMISIFIED = Symbol.for("nodejs.util.promisify.custom");
Object.defineProperty(finished, PROMISIFIED, { value: promises.finished });
Object.defineProperty(pipeline, PROMISIFIED, { value: promises.pipeline });

// biome-ignore format: a list
export default Object.assign(Stream, {
  addAbortSignal, compose, destroy, Duplex, duplexPair, finished, getDefaultHighWaterMark, isDestroyed, isDisturbed,
  isErrored, isReadable, isWritable, PassThrough, pipeline, promises, Readable, setDefaultHighWaterMark, Stream,
  Transform, Writable,
});
