// The `node:util/types` module: type checks for built-in objects.
import native from "dgate:native";

type Test = (value: unknown) => boolean;

const getter = (prototype: object, name: PropertyKey) =>
  Object.getOwnPropertyDescriptor(prototype, name)?.get as () => unknown;
const arrayName = getter(Object.getPrototypeOf(Uint8Array.prototype), Symbol.toStringTag);

/**
 * Creates a brand check from a method that throws for any other receiver, even one with the right prototype. Checking
 * the prototype first avoids most exceptions.
 */
function branded(Type: { prototype: object }, method: (...args: never[]) => unknown): Test {
  return (value) => {
    try {
      if (!Object.prototype.isPrototypeOf.call(Type.prototype, value as object)) return false;
      Reflect.apply(method, value, []);
      return true;
    } catch {
      return false;
    }
  };
}

const tagged =
  (tag: string): Test =>
  (value) =>
    Object.prototype.toString.call(value) === `[object ${tag}]`;
const typed =
  (name: string): Test =>
  (value) =>
    arrayName.call(value) === name;
const either =
  (...tests: Test[]): Test =>
  (value) =>
    tests.some((test) => test(value));
/** Returns "proxy" for a proxy, the state for a promise, and undefined otherwise. */
const peek = (value: unknown): string | undefined => native.peek(value)?.[0];

export const isDate = branded(Date, Date.prototype.getTime);
export const isRegExp = branded(RegExp, getter(RegExp.prototype, "source"));
export const isMap = branded(Map, getter(Map.prototype, "size"));
export const isSet = branded(Set, getter(Set.prototype, "size"));
export const isWeakMap = branded(WeakMap, WeakMap.prototype.has);
export const isWeakSet = branded(WeakSet, WeakSet.prototype.has);
export const isArrayBuffer = branded(ArrayBuffer, getter(ArrayBuffer.prototype, "byteLength"));
export const isSharedArrayBuffer = branded(SharedArrayBuffer, getter(SharedArrayBuffer.prototype, "byteLength"));
export const isAnyArrayBuffer = either(isArrayBuffer, isSharedArrayBuffer);
export const isNumberObject = branded(Number, Number.prototype.valueOf);
export const isStringObject = branded(String, String.prototype.valueOf);
export const isBooleanObject = branded(Boolean, Boolean.prototype.valueOf);
export const isBigIntObject = branded(BigInt, BigInt.prototype.valueOf);
export const isSymbolObject = branded(Symbol, Symbol.prototype.valueOf);
export const isBoxedPrimitive = either(isNumberObject, isStringObject, isBooleanObject, isBigIntObject, isSymbolObject);
export const isNativeError: Test = Error.isError;
export const isProxy: Test = (value) => peek(value) === "proxy";
export const isPromise: Test = (value) => (peek(value) ?? "proxy") !== "proxy";
export const isArrayBufferView: Test = ArrayBuffer.isView;
export const isTypedArray: Test = (value) => arrayName.call(value) !== undefined;
export const isDataView: Test = (value) => ArrayBuffer.isView(value) && !isTypedArray(value);
export const isUint8Array = typed("Uint8Array");
export const isUint8ClampedArray = typed("Uint8ClampedArray");
export const isUint16Array = typed("Uint16Array");
export const isUint32Array = typed("Uint32Array");
export const isInt8Array = typed("Int8Array");
export const isInt16Array = typed("Int16Array");
export const isInt32Array = typed("Int32Array");
export const isFloat32Array = typed("Float32Array");
export const isFloat64Array = typed("Float64Array");
export const isBigInt64Array = typed("BigInt64Array");
export const isBigUint64Array = typed("BigUint64Array");
export const isArgumentsObject = tagged("Arguments");
export const isAsyncFunction = either(tagged("AsyncFunction"), tagged("AsyncGeneratorFunction"));
export const isGeneratorFunction = either(tagged("GeneratorFunction"), tagged("AsyncGeneratorFunction"));
export const isGeneratorObject = either(tagged("Generator"), tagged("AsyncGenerator"));
export const isMapIterator = tagged("Map Iterator");
export const isSetIterator = tagged("Set Iterator");
export const isModuleNamespaceObject = tagged("Module");
export const isCryptoKey = tagged("CryptoKey");
export const isKeyObject = tagged("KeyObject");
export const isExternal: Test = () => false;

// biome-ignore format: a list
export default {
  isAnyArrayBuffer, isArgumentsObject, isArrayBuffer, isArrayBufferView, isAsyncFunction, isBigInt64Array, isBigIntObject, isBigUint64Array,
  isBooleanObject, isBoxedPrimitive, isCryptoKey, isDataView, isDate, isExternal, isFloat32Array, isFloat64Array, isGeneratorFunction,
  isGeneratorObject, isInt8Array, isInt16Array, isInt32Array, isKeyObject, isMap, isMapIterator, isModuleNamespaceObject, isNativeError,
  isNumberObject, isPromise, isProxy, isRegExp, isSet, isSetIterator, isSharedArrayBuffer, isStringObject, isSymbolObject, isTypedArray,
  isUint8Array, isUint8ClampedArray, isUint16Array, isUint32Array, isWeakMap, isWeakSet,
};
