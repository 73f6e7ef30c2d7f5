// `node:path`, for POSIX paths. The working directory is `/`.
import { invalidType, validateString } from "dgate:node/errors";

export const sep = "/";
export const delimiter = ":";

interface Parsed {
  root: string;
  dir: string;
  base: string;
  ext: string;
  name: string;
}

/** Splits a path into segments, dropping `.` and resolving `..` where possible. */
function segments(path: string): string[] {
  const resolved: string[] = [];
  for (const segment of path.split("/")) {
    if (segment === "" || segment === ".") continue;
    if (segment !== "..") resolved.push(segment);
    else if (resolved.length > 0 && resolved.at(-1) !== "..") resolved.pop();
    else if (path[0] !== "/") resolved.push(segment);
  }
  return resolved;
}

/** Returns the range of the last segment, ignoring trailing slashes. */
function lastSegmentRange(path: string): [start: number, end: number] {
  validateString(path, "path");
  let end = path.length;
  while (path[end - 1] === "/") end--;
  return [end === 0 ? 0 : path.lastIndexOf("/", end - 1) + 1, end];
}

export function isAbsolute(path: string): boolean {
  validateString(path, "path");
  return path[0] === "/";
}

export function normalize(path: string): string {
  const root = isAbsolute(path) ? "/" : "";
  const body = segments(path).join("/");
  if (root && !body) return root;
  return root + (body || ".") + (path.endsWith("/") ? "/" : "");
}

export function join(...paths: string[]): string {
  for (const path of paths) validateString(path, "path");
  return normalize(paths.filter(Boolean).join("/"));
}

export function resolve(...paths: string[]): string {
  let joined = "";
  for (let i = paths.length - 1; i >= 0 && joined[0] !== "/"; i--) {
    validateString(paths[i], `paths[${i}]`);
    if (paths[i]) joined = `${paths[i]}/${joined}`;
  }
  return `/${segments(`/${joined}`).join("/")}`;
}

export function relative(from: string, to: string): string {
  validateString(from, "from");
  validateString(to, "to");
  const source = segments(`/${from}`);
  const target = segments(`/${to}`);
  let shared = 0;
  while (shared < source.length && source[shared] === target[shared]) shared++;
  return [...source.slice(shared).fill(".."), ...target.slice(shared)].join("/");
}

export function dirname(path: string): string {
  const [start] = lastSegmentRange(path);
  if (start <= 1) return isAbsolute(path) ? "/" : ".";
  return start === 2 && isAbsolute(path) ? "//" : path.slice(0, start - 1);
}

export function basename(path: string, suffix = ""): string {
  validateString(suffix, "suffix");
  const [start, end] = lastSegmentRange(path);
  const base = path.slice(start, end);
  if (suffix === path) return "";
  return suffix && suffix !== base && base.endsWith(suffix) ? base.slice(0, -suffix.length) : base;
}

export function extname(path: string): string {
  const base = basename(path);
  const dot = base.lastIndexOf(".");
  return dot <= 0 || base === ".." ? "" : base.slice(dot);
}

export function parse(path: string): Parsed {
  const [start, end] = lastSegmentRange(path);
  const root = isAbsolute(path) ? "/" : "";
  const base = path.slice(start, end);
  const ext = extname(path);
  return {
    root,
    dir: start > 1 ? path.slice(0, start - 1) : root,
    base,
    ext,
    name: base.slice(0, base.length - ext.length),
  };
}

export function format(parts: Partial<Parsed>): string {
  if (typeof parts !== "object" || parts === null) throw invalidType("pathObject", "of type object", parts);
  const { root, name, ext } = parts;
  const dir = parts.dir || root;
  const base = parts.base || `${name || ""}${ext && ext[0] !== "." ? "." : ""}${ext || ""}`;
  return dir ? `${dir}${dir === root ? "" : "/"}${base}` : base;
}

export const toNamespacedPath = (path: string): string => path;

export const posix = {
  sep,
  delimiter,
  isAbsolute,
  normalize,
  join,
  resolve,
  relative,
  dirname,
  basename,
  extname,
  parse,
  format,
  toNamespacedPath,
};
export default Object.assign(posix, { posix });
