// Adds the methods of V8's `CallSite` that QuickJS lacks, for packages that set `Error.prepareStackTrace`. QuickJS
// records neither a frame's receiver nor its origin, so the methods report an ordinary function call.

interface CallSite {
  getFileName(): string | null;
  getFunctionName(): string | null;
  getLineNumber(): number;
  getColumnNumber(): number;
}

const METHODS = {
  getEvalOrigin: () => undefined,
  getMethodName: () => null,
  getPromiseIndex: () => null,
  getThis: () => undefined,
  getTypeName: () => null,
  isAsync: () => false,
  isEval: () => false,
  isPromiseAll: () => false,
  isToplevel: () => true,
  getScriptNameOrSourceURL(this: CallSite) {
    return this.getFileName();
  },
  toString(this: CallSite) {
    const file = this.getFileName();
    const position = file ? `${file}:${this.getLineNumber()}:${this.getColumnNumber()}` : "native";
    const name = this.getFunctionName();
    return name ? `${name} (${position})` : position;
  },
};

/** Completes the prototype of `site`. */
export function completeCallSites(site: object): void {
  const prototype = Object.getPrototypeOf(site);
  for (const [name, value] of Object.entries(METHODS)) {
    Object.defineProperty(prototype, name, { value, writable: true, configurable: true });
  }
}
