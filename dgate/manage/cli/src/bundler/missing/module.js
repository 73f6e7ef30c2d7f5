// A stub for an unsupported Node module, which throws when used. The bundler prepends the definitions of `NAME` and `REASON`, and appends any members that are implemented.

/** The implemented members. Without `__esModule`, other bundlers would copy all properties. */
const members = { __esModule: true };

/** Error codes, keyed by function name. */
const codes = {};

/** Makes every property missing from `implemented` a subclassable function that throws or rejects. */
function createStub(path, implemented) {
  const stubs = new Map();
  function member(key) {
    if (key === "promises") return createStub(`${path}/promises`, {});
    return function unsupported() {
      const error = new Error(`${path}.${key} cannot be used: ${REASON}`);
      if (key in codes) error.code = codes[key];
      if (path.endsWith("/promises")) return Promise.reject(error);
      throw error;
    };
  }
  function get(target, key) {
    if (typeof key === "symbol" || key in target || key === "then" || key === "toJSON") return target[key];
    if (!stubs.has(key)) stubs.set(key, member(key));
    return stubs.get(key);
  }
  // esbuild copies the own properties of a module, and keeps its prototype.
  return Object.setPrototypeOf(implemented, new Proxy({}, { get }));
}

members.default = members;
module.exports = createStub(NAME, members);
