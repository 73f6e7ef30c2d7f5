// The `blob()` and `formData()` methods of `Request` and `Response`. Both read the body with `bytes()`, so the same
// limits apply.
import { TextDecoder } from "dgate:encoding";
import { natives } from "dgate:idl";
import { URLSearchParams } from "dgate:url";
import { type Blob, createBlob, createFile } from "dgate:web/blob";
import { FormData } from "dgate:web/form";
import { extract, serialize } from "dgate:web/mime";

type Bytes = Uint8Array<ArrayBuffer>;

interface Part {
  name: string;
  filename?: string;
  encodedFilename?: string;
  type?: string;
  start: number;
  end: number;
}

const native = natives<{ parts(body: Bytes, boundary: string, maxParts: number): Part[] }>("dgate:web/body");

/**
 * A parsed field uses far more memory than its encoded form, and exhausting the heap would also fail other requests.
 */
const MAX_FIELDS = 10_000;

const decoder = new TextDecoder("utf-8", { ignoreBOM: true });
const tooMany = () => new TypeError(`invalid form data: it has more than ${MAX_FIELDS} fields`);

/** Returns a part's file name. `filename*`, as in `UTF-8''na%C3%AFve.txt`, takes precedence over `filename`. */
function filenameOf({ filename, encodedFilename }: Part): string | undefined {
  if (encodedFilename === undefined) return filename;
  const [, text] = /^utf-8'[^']*'(.*)$/i.exec(encodedFilename) ?? [];
  try {
    if (text !== undefined) return decodeURIComponent(text);
  } catch {}
  return filename ?? encodedFilename;
}

function multipart(bytes: Bytes, boundary: string | undefined): FormData {
  if (!boundary) throw new TypeError("invalid form data: the Content-Type has no boundary");
  const parts = native.parts(bytes, boundary, MAX_FIELDS + 1);
  if (parts.length > MAX_FIELDS) throw tooMany();
  const form = new FormData();
  for (const part of parts) {
    const content = bytes.subarray(part.start, part.end);
    const filename = filenameOf(part);
    const type = part.type ?? "text/plain";
    form.append(part.name, filename === undefined ? decoder.decode(content) : createFile(content, filename, type));
  }
  return form;
}

function urlencoded(bytes: Bytes): FormData {
  const text = decoder.decode(bytes);
  for (let at = text.indexOf("&"), fields = 1; at >= 0; at = text.indexOf("&", at + 1)) {
    if (++fields > MAX_FIELDS) throw tooMany();
  }
  const form = new FormData();
  // Prepend `&`, because `URLSearchParams` would strip a leading question mark.
  new URLSearchParams(`&${text}`).forEach((value: string, name: string) => {
    form.append(name, value);
  });
  return form;
}

export async function blob(message: Request | Response): Promise<Blob> {
  const bytes = (await message.bytes()) as Bytes;
  const type = extract(message.headers.get("content-type"));
  return createBlob(bytes, type === undefined ? "" : serialize(type));
}

export async function formData(message: Request | Response): Promise<FormData> {
  const bytes = (await message.bytes()) as Bytes;
  const type = extract(message.headers.get("content-type"));
  if (type?.essence === "multipart/form-data") return multipart(bytes, type.parameters.get("boundary"));
  if (type?.essence === "application/x-www-form-urlencoded") return urlencoded(bytes);
  throw new TypeError("formData() needs the Content-Type multipart/form-data or application/x-www-form-urlencoded");
}
