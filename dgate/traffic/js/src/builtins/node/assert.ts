// The `node:assert` module. Errors have the same fields as in Node. Generated messages start with the same line, but
// use a simpler diff.
import { isDeepEqual, isDeepStrictEqual } from "dgate:node/equal";
import { invalidType, nodeError, validateFunction } from "dgate:node/errors";
import { inspect } from "dgate:node/inspect";

type Message = string | Error | undefined;
type Assertion = (actual: unknown, expected: unknown, message?: Message) => void;

interface Failure {
  actual?: unknown;
  expected?: unknown;
  operator?: string;
  message?: Message;
}

const formatValue = (value: unknown) =>
  inspect(value, { compact: false, sorted: true, depth: 1000, maxArrayLength: null, customInspect: false });

/** Builds a diff that marks all lines between the common prefix and the common suffix. */
function formatDiff(actual: unknown, expected: unknown): string {
  const a = formatValue(actual).split("\n");
  const b = formatValue(expected).split("\n");
  if (
    a.length === 1 &&
    b.length === 1 &&
    `${a}${b}`.length <= 12 &&
    Object(actual) !== actual &&
    Object(expected) !== expected
  )
    return `\n${a} !== ${b}\n`;
  let start = 0;
  let end = 0;
  const shorter = Math.min(a.length, b.length);
  while (start < shorter && a[start] === b[start]) start++;
  while (start + end < shorter && a.at(-1 - end) === b.at(-1 - end)) end++;
  const prefixLines = (mark: string, lines: string[]) => lines.map((line) => `${mark} ${line}`);
  const changed = [
    ...prefixLines("+", a.slice(start, a.length - end)),
    ...prefixLines("-", b.slice(start, b.length - end)),
  ];
  return [
    "+ actual - expected",
    "",
    ...prefixLines(" ", a.slice(0, start)),
    ...changed,
    ...prefixLines(" ", a.slice(a.length - end)),
  ].join("\n");
}

function generateMessage({ actual, expected, operator }: Failure): string {
  const unequal = (how: string) => {
    const text = formatValue(actual);
    return `Expected "actual" ${how} to:${text.length > 5 ? "\n\n" : " "}${text}${text.includes("\n") ? "\n" : ""}`;
  };
  switch (operator) {
    case "strictEqual":
      return `Expected values to be strictly equal:\n${formatDiff(actual, expected)}`;
    case "deepStrictEqual":
      return `Expected values to be strictly deep-equal:\n${formatDiff(actual, expected)}`;
    case "deepEqual":
      return `Expected values to be loosely deep-equal:\n\n${formatValue(actual)}\n\nshould loosely deep-equal\n\n${formatValue(expected)}`;
    case "notStrictEqual":
      return unequal("to be strictly unequal");
    case "notDeepStrictEqual":
      return unequal("not to be strictly deep-equal");
    case "notDeepEqual":
      return unequal("not to be loosely deep-equal");
    default:
      return `${formatValue(actual)} ${operator} ${formatValue(expected)}`;
  }
}

export class AssertionError extends Error {
  declare generatedMessage: boolean;

  constructor(options: Failure) {
    if (typeof options !== "object" || options === null) throw invalidType("options", "of type object", options);
    const { actual, expected, operator, message } = options;
    super(`${message ?? generateMessage(options)}`);
    Object.defineProperty(this, "name", { value: "AssertionError", writable: true, configurable: true });
    Object.assign(this, { generatedMessage: !message, code: "ERR_ASSERTION", actual, expected, operator });
  }

  override toString(): string {
    return `${this.name} [ERR_ASSERTION]: ${this.message}`;
  }
}

/** Throws an `AssertionError`, or `failure.message` itself if that is an error. `generated` is the default message. */
function raise(failure: Failure, generated?: string): never {
  if (failure.message instanceof Error) throw failure.message;
  throw Object.assign(new AssertionError({ ...failure, message: failure.message ?? generated }), {
    generatedMessage: !failure.message,
  });
}

function createAssertion(operator: string, predicate: (actual: unknown, expected: unknown) => boolean): Assertion {
  return (...args) => {
    if (args.length < 2)
      throw nodeError(TypeError, "ERR_MISSING_ARGS", 'The "actual" and "expected" arguments must be specified');
    const [actual, expected, message] = args;
    if (!predicate(actual, expected)) raise({ actual, expected, operator, message });
  };
}

// biome-ignore lint/suspicious/noDoubleEquals: loose equality is intended
const isEqual = (a: unknown, b: unknown) => a == b || Object.is(a, b);

export const equal = createAssertion("==", isEqual);
export const notEqual = createAssertion("!=", (a, b) => !isEqual(a, b));
export const strictEqual = createAssertion("strictEqual", Object.is);
export const notStrictEqual = createAssertion("notStrictEqual", (a, b) => !Object.is(a, b));
export const deepEqual = createAssertion("deepEqual", isDeepEqual);
export const notDeepEqual = createAssertion("notDeepEqual", (a, b) => !isDeepEqual(a, b));
export const deepStrictEqual = createAssertion("deepStrictEqual", isDeepStrictEqual);
export const notDeepStrictEqual = createAssertion("notDeepStrictEqual", (a, b) => !isDeepStrictEqual(a, b));

export function ok(actual?: unknown, message?: Message): void {
  if (!actual) raise({ actual, expected: true, operator: "==", message }, "The expression evaluated to a falsy value");
}

export function fail(message?: Message): never {
  raise({ operator: "fail", message }, "Failed");
}

export function ifError(actual: unknown): void {
  if (actual === null || actual === undefined) return;
  const text = actual instanceof Error ? actual.message || actual.name : inspect(actual);
  raise({ actual, expected: null, operator: "ifError", message: `ifError got unwanted exception: ${text}` });
}

function createMatchAssertion(operator: string, expectedValue: boolean): Assertion {
  return (actual, expected, message) => {
    if (!(expected instanceof RegExp)) throw invalidType("regexp", "an instance of RegExp", expected);
    const failure = { actual, expected, operator, message };
    if (typeof actual !== "string")
      raise(
        failure,
        `The "string" argument must be of type string. Received type ${typeof actual} (${inspect(actual)})`,
      );
    if (expected.test(actual) === expectedValue) return;
    raise(
      failure,
      `The input ${expectedValue ? "did not" : "was expected to not"} match the regular expression ${expected}. Input:\n\n${inspect(actual)}\n`,
    );
  };
}

export const match = createMatchAssertion("match", true);
export const doesNotMatch = createMatchAssertion("doesNotMatch", false);

/** Explains why an error does not match `expected`. Returns undefined if it matches. */
function describeMismatch(error: unknown, expected: unknown): string | undefined {
  if (expected instanceof RegExp) {
    return expected.test(String(error))
      ? undefined
      : `The input did not match the regular expression ${expected}. Input:\n\n${inspect(String(error))}\n`;
  }
  if (typeof expected === "function") {
    if (expected.prototype !== undefined && error instanceof expected) return undefined;
    if (expected === Error || expected.prototype instanceof Error) {
      const received =
        error instanceof Error ? `"${error.name}"\n\nError message:\n\n${error.message}` : `"${inspect(error)}"`;
      return `The error is expected to be an instance of "${expected.name}". Received ${received}`;
    }
    const result = expected.call({}, error);
    return result === true
      ? undefined
      : `The validation function is expected to return "true". Received ${inspect(result)}\n\nCaught error:\n\n${String(error)}`;
  }
  if (typeof expected !== "object")
    throw invalidType("error", "of type function or an instance of Error, RegExp, or Object", expected);
  for (const key of [...Object.keys(expected as object), ...(expected instanceof Error ? ["name", "message"] : [])]) {
    const found = Object(error)[key];
    const expectedValue = Object(expected)[key];
    if (typeof found === "string" && expectedValue instanceof RegExp && expectedValue.test(found)) continue;
    if (!(key in Object(error)) || !isDeepStrictEqual(found, expectedValue)) {
      return generateMessage({
        actual: { [key]: found },
        expected: { [key]: expectedValue },
        operator: "deepStrictEqual",
      });
    }
  }
  return undefined;
}

/** Contains the thrown value, or is empty if nothing was thrown. */
type Outcome = unknown[];

function captureException(action: () => unknown): Outcome {
  validateFunction(action, "fn");
  try {
    action();
    return [];
  } catch (error) {
    return [error];
  }
}

async function captureRejection(action: unknown): Promise<Outcome> {
  const promise = typeof action === "function" ? action() : action;
  if (typeof promise?.then === "function")
    return promise.then(
      () => [],
      (error: unknown) => [error],
    );
  if (promise === action) throw invalidType("promiseFn", "of type function or an instance of Promise", action);
  throw nodeError(
    TypeError,
    "ERR_INVALID_RETURN_VALUE",
    `Expected instance of Promise to be returned from the "promiseFn" function but got ${inspect(promise)}.`,
  );
}

function expectError(outcome: Outcome, operator: string, noun: string, expected: unknown, message?: Message): void {
  if (typeof expected === "string") [expected, message] = [undefined, expected];
  if (outcome.length === 0) {
    const { name } = Object(expected);
    raise({
      expected,
      operator,
      message: `Missing expected ${noun}${name ? ` (${name})` : ""}${message ? `: ${message}` : "."}`,
    });
  }
  const reason = expected === undefined || expected === null ? undefined : describeMismatch(outcome[0], expected);
  if (reason !== undefined) raise({ actual: outcome[0], expected, operator, message }, reason);
}

function expectNoError(outcome: Outcome, operator: string, noun: string, expected: unknown, message?: Message): void {
  if (outcome.length === 0) return;
  if (typeof expected === "string") [expected, message] = [undefined, expected];
  const [actual] = outcome;
  if (expected && describeMismatch(actual, expected) !== undefined) throw actual;
  raise({
    actual,
    expected,
    operator,
    message: `Got unwanted ${noun}${message ? `: ${message}` : "."}\nActual message: "${Object(actual).message}"`,
  });
}

export function throws(action: () => unknown, expected?: unknown, message?: Message): void {
  expectError(captureException(action), "throws", "exception", expected, message);
}

export function doesNotThrow(action: () => unknown, expected?: unknown, message?: Message): void {
  expectNoError(captureException(action), "doesNotThrow", "exception", expected, message);
}

export async function rejects(action: unknown, expected?: unknown, message?: Message): Promise<void> {
  expectError(await captureRejection(action), "rejects", "rejection", expected, message);
}

export async function doesNotReject(action: unknown, expected?: unknown, message?: Message): Promise<void> {
  expectNoError(await captureRejection(action), "doesNotReject", "rejection", expected, message);
}

// biome-ignore format: a list
const shared = {
  AssertionError, ok, fail, ifError, strictEqual, notStrictEqual, deepStrictEqual, notDeepStrictEqual, match, doesNotMatch, throws,
  doesNotThrow, rejects, doesNotReject,
};

export const strict = Object.assign((actual?: unknown, message?: Message) => ok(actual, message), shared, {
  equal: strictEqual,
  notEqual: notStrictEqual,
  deepEqual: deepStrictEqual,
  notDeepEqual: notDeepStrictEqual,
});
Object.assign(strict, { strict });

export default Object.assign(ok, shared, { equal, notEqual, deepEqual, notDeepEqual, strict });
