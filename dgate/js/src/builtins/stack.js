// Gives the `stack` of errors the positions in the source. `Error.prepareStackTrace` could do that too, but the engine
// calls it for each exception, and loses the stack of code that it has interrupted.
import native from "dgate:native";

const { defineProperty, getOwnPropertyDescriptor: own, setPrototypeOf } = Reflect;
const { Error, DOMException: Engine } = globalThis;
const { captureStackTrace: capture } = Error, { get, set } = own(Error.prototype, "stack");

const mapped = (stack) => (typeof stack === "string" && !Error.prepareStackTrace ? native.mapStack(stack) : stack);
const replace = (object, name, value) => defineProperty(object, name, { value });

// Most stacks are never read, so they are mapped on access.
defineProperty(Error.prototype, "stack", { get() { return mapped(get.call(this)); }, set });

// In the remaining cases, the engine stores the stack in a property of the object.
function placed(error) {
  const stack = own(Object(error), "stack")?.value;
  if (typeof stack === "string") replace(error, "stack", mapped(stack));
  return error;
}

replace(Error, "captureStackTrace", function captureStackTrace(target, above) {
  capture(target, above);
  placed(target);
});

function DOMException(message = undefined, name = undefined) {
  if (new.target === undefined) throw new TypeError("this class must be constructed with `new`");
  const error = new Engine(message, name);
  setPrototypeOf(error, new.target.prototype);
  return placed(error);
}
// The constants, such as `ABORT_ERR`, are inherited.
setPrototypeOf(DOMException, Engine);
defineProperty(DOMException, "prototype", { value: Engine.prototype, writable: false });
replace(Engine.prototype, "constructor", DOMException);
replace(globalThis, "DOMException", DOMException);

for (const name of ["atob", "btoa"]) {
  const convert = globalThis[name];
  const wrapped = function (data) {
    try {
      return arguments.length > 0 ? convert(data) : convert();
    } catch (error) {
      throw placed(error);
    }
  };
  replace(wrapped, "name", name);
  replace(globalThis, name, wrapped);
}
