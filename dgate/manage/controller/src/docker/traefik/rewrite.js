// Runs the middlewares of Traefik that redirect by a regular expression, or change the path.
// `dgate-controller` installs this module, and each route lists its steps in `config.steps`.

const MAX_LENGTH = 65536;
const MAX_COMPILED = 1000;
const compiled = new Map();

export function requestModifier(ctx) {
  const { protocol, host, pathname, search } = ctx.url;
  const { headers, method } = ctx.request;
  const origin = `${protocol}//${host}`;
  let path = pathname;
  for (const step of ctx.config.steps) {
    if (step.kind === "redirectregex") {
      const url = origin + path + search;
      const location = replaceAll(url, step) ?? url;
      if (location !== url) return redirect(location, step.permanent, method);
    } else {
      path = changePath(path, step, headers);
      if (!path.startsWith("/")) path = `/${path}`;
    }
  }
  if (path === pathname) return;
  if (hasDotSegment(path)) return new Response("Bad Request\n", { status: 400 });
  return new Request(origin + path.replace(/[?#]/g, encodeURIComponent) + search, ctx.request);
}

function redirect(url, isPermanent, method) {
  const location = url.replace(/[^!-~]+/g, encodeURIComponent);
  const [forGet, forOthers] = isPermanent ? [301, 308] : [302, 307];
  return new Response(null, { status: method === "GET" ? forGet : forOthers, headers: { location } });
}

function changePath(path, step, headers) {
  if (step.kind === "addprefix") return step.prefix + path;
  if (step.kind === "stripprefix" || step.kind === "stripprefixregex") {
    const prefixes = step.prefixes ?? step.sources.map((source) => path.match(compile(source))?.[0]);
    const prefix = prefixes.find((start) => start && path.startsWith(start));
    if (prefix === undefined) return path;
    headers.append("x-forwarded-prefix", prefix);
    return path.slice(prefix.length);
  }
  const replaced = step.kind === "replacepath" ? step.path : replaceAll(path, step);
  if (replaced === undefined) return path;
  headers.set("x-replaced-path", path);
  return replaced;
}

// As in Go, an empty match directly after another one does not count. Without a match, the result is undefined.
function replaceAll(text, { source, groups, replacement }) {
  const regex = compile(source);
  if (text.search(regex) < 0) return undefined;
  let result = "";
  let end;
  for (const match of text.matchAll(regex)) {
    if (match[0] === "" && match.index === end) continue;
    result += text.slice(end, match.index) + expand(replacement, match, groups);
    if (result.length > MAX_LENGTH) throw new RangeError("the replacement is longer than 64 KiB");
    end = match.index + match[0].length;
  }
  return result + text.slice(end);
}

function expand(replacement, match, groups) {
  return replacement.replace(/\$(?:\$|\{(\w+)\}|(\w+))/g, (_, braced, bare) => {
    const name = braced ?? bare;
    if (name === undefined) return "$";
    return match[/^\d+$/.test(name) ? name : groups.indexOf(name)] ?? "";
  });
}

function compile(source) {
  if (compiled.size > MAX_COMPILED) compiled.clear();
  if (!compiled.has(source)) compiled.set(source, new RegExp(source, "g"));
  return compiled.get(source);
}

// Such a path could leave an added prefix, also at a server that decodes it first.
function hasDotSegment(path) {
  const decoded = path.replaceAll("%25", "%").replace(/%(2e|2f|3b|5c)/gi, decodeURIComponent);
  return /[/\\]\.\.?([/\\;]|$)/.test(decoded);
}
