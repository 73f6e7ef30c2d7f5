// A stub for an unsupported Node module, which throws when used. The bundler prepends the definitions of `NAME` and `REASON`, and appends any members that are implemented.

/** The implemented members. Without `__esModule`, other bundlers would copy all properties. */
const members = { __esModule: true };

/** Error codes, keyed by function name. */
const codes = {};

/** Makes every property missing from `working` a subclassable function that throws or rejects. */
function standIn(path, working) {
  const made = new Map();
  function member(key) {
    if (key === "promises") return standIn(`${path}/promises`, {});
    return function lacking() {
      const error = new Error(`${path}.${key} cannot be used: ${REASON}`);
      if (key in codes) error.code = codes[key];
      if (path.endsWith("/promises")) return Promise.reject(error);
      throw error;
    };
  }
  function get(plain, key) {
    if (typeof key === "symbol" || key in plain || key === "then" || key === "toJSON") return plain[key];
    if (!made.has(key)) made.set(key, member(key));
    return made.get(key);
  }
  // esbuild copies the own properties of a module, and keeps its prototype.
  return Object.setPrototypeOf(working, new Proxy({}, { get }));
}

members.default = members;
module.exports = standIn(NAME, members);
