// The DGate 1 version of `dgate/state`. It also exports the current `collection` function.
import { type Document, collection as openCollection } from "dgate/state";

/** Lowercases the name, because `dgate import` creates collections with lower-case names. */
export const collection = (name: string) => openCollection(String(name).toLowerCase());

type DocumentRef = { id: string; collection: string };

const toV1Document = ({ id, data }: Document<unknown>, name: string) => ({ id, collection: name, data });

export async function getDocument(id: string, name: string) {
  try {
    const found = await collection(name).get(id);
    return found && toV1Document(found, name);
  } catch (error) {
    // Early DGate 1 releases took the arguments in the opposite order.
    if (error instanceof Error && (error as { code?: string }).code === "not_found")
      error.message += "; the order of the arguments is getDocument(id, collection)";
    throw error;
  }
}

export async function getDocuments(query: { collection: string; limit?: number; offset?: number }) {
  const found = [];
  let skip = query.offset ?? 0;
  let remaining = query.limit || 100;
  let cursor = undefined as string | undefined;
  do {
    const page = await collection(query.collection).list({ limit: skip + remaining, cursor });
    const items = page.items.slice(skip);
    found.push(...items.map((item) => toV1Document(item, query.collection)));
    [skip, remaining, cursor] = [
      Math.max(skip - page.items.length, 0),
      remaining - items.length,
      page.next ?? undefined,
    ];
  } while (remaining > 0 && cursor !== undefined);
  return found;
}

export const addDocument = async (item: DocumentRef & { data: unknown }) =>
  toV1Document(await collection(item.collection).put(item.id ?? "", item.data), item.collection);

export const deleteDocument = (item: DocumentRef) => collection(item.collection).delete(item.id);
