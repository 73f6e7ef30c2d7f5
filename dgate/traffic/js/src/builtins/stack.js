// Formats `error.stack` like V8, with positions mapped to the original source. `Error.prepareStackTrace` is not used,
// because QuickJS calls it for every exception and loses the stack of interrupted code.
import { load } from "dgate:idl";
import native from "dgate:native";

const { defineProperty, getOwnPropertyDescriptor: ownDescriptor, setPrototypeOf } = Reflect;
const { Error, DOMException: NativeDOMException } = globalThis;
const { captureStackTrace: capture } = Error, { get } = ownDescriptor(Error.prototype, "stack"), { toString } = Error.prototype;

const replace = (object, name, value) => defineProperty(object, name, { value, writable: true, configurable: true });

// Prevents recursion when a `name` or `message` getter reads `stack`.
let isFormattingHeader = false;

function formatStack(error, stack) {
  if (typeof stack !== "string" || Error.prepareStackTrace) return stack;
  let head = "Error";
  if (!isFormattingHeader) {
    isFormattingHeader = true;
    try {
      head = toString.call(error);
    } catch {}
    isFormattingHeader = false;
  }
  const frames = native.mapStack(stack);
  return frames ? `${head}\n${frames}` : head;
}

// Format lazily, because most stacks are never read.
defineProperty(Error.prototype, "stack", {
  get() { return formatStack(this, get.call(this)); },
  set(value) { replace(this, "stack", value); },
});

// Completes `CallSite` when a package first asks for one.
const prepare = ownDescriptor(Error, "prepareStackTrace");
defineProperty(Error, "prepareStackTrace", {
  set(value) {
    defineProperty(Error, "prepareStackTrace", prepare);
    const { stackTraceLimit } = Error, holder = {};
    Error.stackTraceLimit = 1;
    Error.prepareStackTrace = (_, sites) => sites[0];
    capture(holder);
    Error.stackTraceLimit = stackTraceLimit;
    Error.prepareStackTrace = undefined;
    load("dgate:language/call_site").completeCallSites(holder.stack);
    Error.prepareStackTrace = value;
  },
});

// Attaches the caller's stack trace to the error if the promise is rejected.
export function withCallerStack(work) {
  const site = new Error();
  return work.catch((error) => {
    native.addCallSite(error, site);
    throw error;
  });
}

// Formats a stack that the engine stored as an own property, which bypasses the getter above.
function formatOwnStack(error) {
  const stack = ownDescriptor(Object(error), "stack")?.value;
  if (typeof stack === "string") replace(error, "stack", formatStack(error, stack));
  return error;
}

replace(Error, "captureStackTrace", function captureStackTrace(target, above) {
  capture(target, above);
  formatOwnStack(target);
});

function DOMException(message = undefined, name = undefined) {
  if (new.target === undefined) throw new TypeError("this class must be constructed with `new`");
  const error = new NativeDOMException(message, name);
  setPrototypeOf(error, new.target.prototype);
  return formatOwnStack(error);
}
// The constants, such as `ABORT_ERR`, are inherited.
setPrototypeOf(DOMException, NativeDOMException);
defineProperty(DOMException, "prototype", { value: NativeDOMException.prototype, writable: false });
replace(NativeDOMException.prototype, "constructor", DOMException);
replace(globalThis, "DOMException", DOMException);

for (const name of ["atob", "btoa"]) {
  const convert = globalThis[name];
  const wrapped = function (data) {
    try {
      return arguments.length > 0 ? convert(data) : convert();
    } catch (error) {
      throw formatOwnStack(error);
    }
  };
  defineProperty(wrapped, "name", { value: name });
  replace(globalThis, name, wrapped);
}
