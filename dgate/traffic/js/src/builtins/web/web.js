import { later } from "dgate:idl";
import "dgate:events";
import "dgate:url";

export { hrefOf, paramsFrom, urlWith } from "dgate:url";
export { isSignal, newSignal, abortSignal, onAbort } from "dgate:events";
export { readAll, streamFrom, isStream, isDisturbed, isLocked, isUnusable, nativeBodyOf } from "dgate:streams";

later("dgate:console", ["console"], false);
later("dgate:console", ["reportError"], true);

later("dgate:encoding", ["TextDecoder", "TextEncoder"], false);
later("dgate:strategies", ["ByteLengthQueuingStrategy", "CountQueuingStrategy"], false);
later("dgate:clone", ["structuredClone"], true);
later("dgate:transform", ["TransformStream", "TransformStreamDefaultController"], false);
later("dgate:writable", ["WritableStream", "WritableStreamDefaultController", "WritableStreamDefaultWriter"], false);
later("dgate:finalization", ["FinalizationRegistry"], false);

const navigator = Object.freeze({ userAgent: "DGate" });
for (const [name, value] of Object.entries({ self: globalThis, navigator })) {
  Object.defineProperty(globalThis, name, { value, writable: true, enumerable: true, configurable: true });
}
