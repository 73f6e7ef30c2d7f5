// The implemented members of the stub for Node's `fs`. Every file is reported as missing, so packages that probe for an optional file continue without it.

members.existsSync = () => false;
members.constants = { F_OK: 0, R_OK: 4, W_OK: 2, X_OK: 1 };

for (const name of ["access", "lstat", "readdir", "readFile", "readlink", "realpath", "stat"]) {
  codes[name] = "ENOENT";
  codes[`${name}Sync`] = "ENOENT";
}
