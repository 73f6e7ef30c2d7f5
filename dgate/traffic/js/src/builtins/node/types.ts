// The `node:util/types` module: type checks for built-in objects.
import native from "dgate:native";

type TypeCheck = (value: unknown) => boolean;

const getter = (prototype: object, name: PropertyKey) =>
  Object.getOwnPropertyDescriptor(prototype, name)?.get as () => unknown;
const getTypedArrayName = getter(Object.getPrototypeOf(Uint8Array.prototype), Symbol.toStringTag);

/**
 * Creates a brand check from a method that throws for any other receiver, even one with the right prototype. Checking
 * the prototype first avoids most exceptions.
 */
function brandCheck(Type: { prototype: object }, method: (...args: never[]) => unknown): TypeCheck {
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

const tagCheck =
  (tag: string): TypeCheck =>
  (value) =>
    Object.prototype.toString.call(value) === `[object ${tag}]`;
const typedArrayCheck =
  (name: string): TypeCheck =>
  (value) =>
    getTypedArrayName.call(value) === name;
const anyOf =
  (...tests: TypeCheck[]): TypeCheck =>
  (value) =>
    tests.some((test) => test(value));
/** Returns "proxy" for a proxy, the state for a promise, and undefined otherwise. */
const peek = (value: unknown): string | undefined => native.peek(value)?.[0];

export const isDate = brandCheck(Date, Date.prototype.getTime);
export const isRegExp = brandCheck(RegExp, getter(RegExp.prototype, "source"));
export const isMap = brandCheck(Map, getter(Map.prototype, "size"));
export const isSet = brandCheck(Set, getter(Set.prototype, "size"));
export const isWeakMap = brandCheck(WeakMap, WeakMap.prototype.has);
export const isWeakSet = brandCheck(WeakSet, WeakSet.prototype.has);
export const isArrayBuffer = brandCheck(ArrayBuffer, getter(ArrayBuffer.prototype, "byteLength"));
export const isSharedArrayBuffer = brandCheck(SharedArrayBuffer, getter(SharedArrayBuffer.prototype, "byteLength"));
export const isAnyArrayBuffer = anyOf(isArrayBuffer, isSharedArrayBuffer);
export const isNumberObject = brandCheck(Number, Number.prototype.valueOf);
export const isStringObject = brandCheck(String, String.prototype.valueOf);
export const isBooleanObject = brandCheck(Boolean, Boolean.prototype.valueOf);
export const isBigIntObject = brandCheck(BigInt, BigInt.prototype.valueOf);
export const isSymbolObject = brandCheck(Symbol, Symbol.prototype.valueOf);
export const isBoxedPrimitive = anyOf(isNumberObject, isStringObject, isBooleanObject, isBigIntObject, isSymbolObject);
export const isNativeError: TypeCheck = Error.isError;
export const isProxy: TypeCheck = (value) => peek(value) === "proxy";
export const isPromise: TypeCheck = (value) => (peek(value) ?? "proxy") !== "proxy";
export const isArrayBufferView: TypeCheck = ArrayBuffer.isView;
export const isTypedArray: TypeCheck = (value) => getTypedArrayName.call(value) !== undefined;
export const isDataView: TypeCheck = (value) => ArrayBuffer.isView(value) && !isTypedArray(value);
export const isUint8Array = typedArrayCheck("Uint8Array");
export const isUint8ClampedArray = typedArrayCheck("Uint8ClampedArray");
export const isUint16Array = typedArrayCheck("Uint16Array");
export const isUint32Array = typedArrayCheck("Uint32Array");
export const isInt8Array = typedArrayCheck("Int8Array");
export const isInt16Array = typedArrayCheck("Int16Array");
export const isInt32Array = typedArrayCheck("Int32Array");
export const isFloat32Array = typedArrayCheck("Float32Array");
export const isFloat64Array = typedArrayCheck("Float64Array");
export const isBigInt64Array = typedArrayCheck("BigInt64Array");
export const isBigUint64Array = typedArrayCheck("BigUint64Array");
export const isArgumentsObject = tagCheck("Arguments");
export const isAsyncFunction = anyOf(tagCheck("AsyncFunction"), tagCheck("AsyncGeneratorFunction"));
export const isGeneratorFunction = anyOf(tagCheck("GeneratorFunction"), tagCheck("AsyncGeneratorFunction"));
export const isGeneratorObject = anyOf(tagCheck("Generator"), tagCheck("AsyncGenerator"));
export const isMapIterator = tagCheck("Map Iterator");
export const isSetIterator = tagCheck("Set Iterator");
export const isModuleNamespaceObject = tagCheck("Module");
export const isCryptoKey = tagCheck("CryptoKey");
export const isKeyObject = tagCheck("KeyObject");
export const isExternal: TypeCheck = () => false;

// biome-ignore format: a list
export default {
  isAnyArrayBuffer, isArgumentsObject, isArrayBuffer, isArrayBufferView, isAsyncFunction, isBigInt64Array, isBigIntObject, isBigUint64Array,
  isBooleanObject, isBoxedPrimitive, isCryptoKey, isDataView, isDate, isExternal, isFloat32Array, isFloat64Array, isGeneratorFunction,
  isGeneratorObject, isInt8Array, isInt16Array, isInt32Array, isKeyObject, isMap, isMapIterator, isModuleNamespaceObject, isNativeError,
  isNumberObject, isPromise, isProxy, isRegExp, isSet, isSetIterator, isSharedArrayBuffer, isStringObject, isSymbolObject, isTypedArray,
  isUint8Array, isUint8ClampedArray, isUint16Array, isUint32Array, isWeakMap, isWeakSet,
};
