// Reconstructs DGate 1's `*` path parameter. On import, the route `/files/*` becomes `/files/**`, and `/st*` becomes
// `/st{_rest}/**`.

const REST = "{_rest}";

/** Loosely matches a path segment against a pattern segment. The router has already done the exact match. */
function matchesSegment(pattern: string, segment: string | undefined): boolean {
  if (segment === undefined) return false;
  const open = pattern.indexOf("{");
  return open >= 0 ? segment.startsWith(pattern.slice(0, open)) : pattern === "*" || pattern === segment;
}

function decoded(segment: string): string {
  try {
    return decodeURIComponent(segment);
  } catch {
    return segment;
  }
}

/** Returns the part of `path` that the route's wildcard matched. The longest matching pattern wins. */
export function wildcard(patterns: readonly string[], path: string): string | undefined {
  const segments = path.split("/").map(decoded);
  const prefixes = patterns
    .filter((pattern) => pattern.endsWith("/**"))
    .map((pattern) => pattern.split("/").slice(0, -1));
  const matching = prefixes.filter((prefix) => prefix.every((part, index) => matchesSegment(part, segments[index])));
  const [prefix] = matching.sort((a, b) => b.length - a.length);
  if (prefix === undefined) return undefined;
  const last = prefix[prefix.length - 1];
  if (!last.endsWith(REST)) return segments.slice(prefix.length).join("/");
  const rest = segments.slice(prefix.length - 1).join("/");
  return rest.slice(last.length - REST.length);
}
