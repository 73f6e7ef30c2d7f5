// The implemented members of the stub for Node's `fs`. Every file except the WebAssembly files is reported as missing, so packages that probe for an optional file continue without it.

members.existsSync = () => false;
members.constants = { F_OK: 0, R_OK: 4, W_OK: 2, X_OK: 1 };

for (const name of ["access", "lstat", "readdir", "readFile", "readlink", "realpath", "stat"]) {
  codes[name] = "ENOENT";
  codes[`${name}Sync`] = "ENOENT";
}

/** Returns one of the module's WebAssembly files. The bundler defines `__dgate_wasm` if there are any. */
function readWasm(path) {
  const bytes = typeof __dgate_wasm === "object" ? __dgate_wasm.read(path) : undefined;
  return bytes && Buffer.from(bytes);
}

function readFileSync(path) {
  const bytes = readWasm(path);
  if (bytes) return bytes;
  throw Object.assign(new Error(`${NAME}.readFile cannot read ${path}: ${REASON}`), { code: "ENOENT" });
}

const readFile = async (path) => readFileSync(path);

if (NAME === "fs") {
  members.existsSync = (path) => readWasm(path) !== undefined;
  members.readFileSync = readFileSync;
  members.readFile = (path, ...rest) => void readFile(path).then((bytes) => rest.at(-1)(null, bytes), rest.at(-1));
  members.promises = createStub("fs/promises", { readFile });
} else {
  members.readFile = readFile;
}
