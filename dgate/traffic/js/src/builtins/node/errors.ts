// Error constructors and argument validators that use Node's error codes and messages, because packages check for them.
import { load } from "dgate:idl";

/** Loads the inspector only if there is an error to describe. */
export const inspect = (value: unknown, depth = 2): string =>
  load<typeof import("dgate:console")>("dgate:console").inspect(value, depth);

export type NodeError = Error & { code: string };

export const nodeError = (Type: ErrorConstructor, code: string, message: string): NodeError =>
  Object.assign(new Type(message), { code });

export function abortError(signal?: AbortSignal): NodeError {
  const error = new Error("The operation was aborted", signal && { cause: signal.reason });
  return Object.assign(error, { code: "ABORT_ERR", name: "AbortError" });
}

function describeReceived(value: unknown): string {
  if (value === null || value === undefined) return `${value}`;
  if (typeof value === "function") return `function ${value.name}`;
  if (typeof value === "object")
    return value.constructor?.name ? `an instance of ${value.constructor.name}` : inspect(value, -1);
  const short = typeof value === "string" && value.length > 28 ? `${value.slice(0, 25)}...` : value;
  return `type ${typeof value} (${inspect(short)})`;
}

/** Creates an `ERR_INVALID_ARG_TYPE` error. `expected` follows "must be", for example "of type string". */
export function invalidType(name: string, expected: string, value: unknown): NodeError {
  const subject = name.endsWith(" argument") ? name : `"${name}" ${name.includes(".") ? "property" : "argument"}`;
  return nodeError(
    TypeError,
    "ERR_INVALID_ARG_TYPE",
    `The ${subject} must be ${expected}. Received ${describeReceived(value)}`,
  );
}

export const invalidValue = (name: string, value: unknown, reason = "is invalid"): NodeError =>
  nodeError(TypeError, "ERR_INVALID_ARG_VALUE", `The argument '${name}' ${reason}. Received ${inspect(value)}`);

export function outOfRange(name: string, range: string, value: unknown): NodeError {
  const large = (typeof value === "bigint" || Number.isInteger(value)) && Math.abs(Number(value)) > 2 ** 32;
  const preview = large ? inspect(value).replace(/\B(?=(\d{3})+n?$)/g, "_") : inspect(value);
  return nodeError(
    RangeError,
    "ERR_OUT_OF_RANGE",
    `The value of "${name}" is out of range. It must be ${range}. Received ${preview}`,
  );
}

export function validateString(value: unknown, name: string): asserts value is string {
  if (typeof value !== "string") throw invalidType(name, "of type string", value);
}

export function validateFunction(value: unknown, name: string): void {
  if (typeof value !== "function") throw invalidType(name, "of type function", value);
}

export function validateNumber(value: unknown, name: string): asserts value is number {
  if (typeof value !== "number") throw invalidType(name, "of type number", value);
}

export function validateInteger(value: unknown, name: string, min = 0, max = 2 ** 32): asserts value is number {
  validateNumber(value, name);
  if (!Number.isInteger(value)) throw outOfRange(name, "an integer", value);
  if (value < min || value > max) throw outOfRange(name, `>= ${min} && <= ${max}`, value);
}
