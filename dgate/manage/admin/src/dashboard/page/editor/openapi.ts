// Summarizes an OpenAPI document as one digest per operation, because it is too long to show.

type Fields = Record<string, unknown>;

const METHODS = ["get", "put", "post", "delete", "options", "head", "patch", "trace", "query"];

const asObject = (value: unknown) => (typeof value === "object" && value ? value : {}) as Fields;

/** FNV-1a. `crypto.subtle` is unavailable over plain HTTP. */
function digest(text: string): string {
  let hash = 0x811c9dc5;
  for (let at = 0; at < text.length; at++) hash = Math.imul(hash ^ text.charCodeAt(at), 0x01000193);
  return (hash >>> 0).toString(16).padStart(8, "0");
}

function resolveReference(root: unknown, reference: string): unknown {
  const keys = reference.split("/").slice(1);
  return keys.reduce((parent, key) => asObject(parent)[key.replaceAll("~1", "/").replaceAll("~0", "~")], root);
}

function hashAndFindReferences(value: unknown): { hash: string; references: string[] } {
  const references: string[] = [];
  const text = JSON.stringify(value ?? null, (key, child) => {
    if (key === "$ref" && typeof child === "string") references.push(child);
    return child;
  });
  return { hash: digest(text), references };
}

/** An operation's digest covers everything that it references. YAML text gets only an overall digest. */
export function summarize(document: unknown): Record<string, string> {
  const text = typeof document === "string" ? document : JSON.stringify(document);
  const summary: Record<string, string> = { "(whole document)": digest(text) };
  let root: Fields;
  try {
    root = asObject(JSON.parse(text));
  } catch {
    return summary;
  }
  const targets = new Map<string, ReturnType<typeof hashAndFindReferences>>();
  for (const [path, pathItem] of Object.entries(asObject(root.paths))) {
    const { $ref } = asObject(pathItem);
    const item = asObject(typeof $ref === "string" ? resolveReference(root, $ref) : pathItem);
    for (const method of METHODS.filter((name) => name in item)) {
      const operation = hashAndFindReferences([item[method], item.parameters]);
      const hashes = [operation.hash];
      const references = new Set(operation.references);
      for (const reference of references) {
        const target = targets.get(reference) ?? hashAndFindReferences(resolveReference(root, reference));
        targets.set(reference, target);
        hashes.push(target.hash);
        for (const nestedReference of target.references) references.add(nestedReference);
      }
      summary[`${method.toUpperCase()} ${path}`] = digest(hashes.join(""));
    }
  }
  return summary;
}

/** A copy of a resource with summaries in place of its documents. */
export function withSummaries<T extends object>(resource: T): T {
  const { plugins } = asObject(resource);
  if (!Array.isArray(plugins)) return resource;
  const summarized = plugins.map((entry) => {
    const config = asObject(entry.config);
    if (entry.name !== "openapi" || !config.document) return entry;
    return { ...entry, config: { ...config, document: summarize(config.document) } };
  });
  return { ...resource, plugins: summarized };
}
