// Installs the web platform globals, most of them lazily, and re-exports the internal functions that `runtime.js`
// needs.

import { defineLazyGlobals } from "dgate:idl";
import "dgate:events";
import "dgate:url";

export { hrefOf, paramsFrom, urlWith } from "dgate:url";
export { isSignal, newSignal, abortSignal, onAbort } from "dgate:events";
export { readAll, readOrOffer, streamFrom, isStream, isDisturbed, isLocked, isUnusable, nativeBodyOf } from "dgate:streams";

defineLazyGlobals("dgate:console", ["console"], false);
defineLazyGlobals("dgate:console", ["reportError"], true);

defineLazyGlobals("dgate:encoding", ["TextDecoder", "TextEncoder"], false);
defineLazyGlobals("dgate:strategies", ["ByteLengthQueuingStrategy", "CountQueuingStrategy"], false);
defineLazyGlobals("dgate:web/clone", ["structuredClone"], true);
defineLazyGlobals("dgate:transform", ["TransformStream", "TransformStreamDefaultController"], false);
defineLazyGlobals("dgate:writable", ["WritableStream", "WritableStreamDefaultController", "WritableStreamDefaultWriter"], false);
defineLazyGlobals("dgate:finalization", ["FinalizationRegistry"], false);

const navigator = Object.freeze({ userAgent: "DGate" });
for (const [name, value] of Object.entries({ self: globalThis, navigator })) {
  Object.defineProperty(globalThis, name, { value, writable: true, enumerable: true, configurable: true });
}
