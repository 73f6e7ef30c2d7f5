// `node:stream/consumers`: reads a whole Node stream, web stream or async iterable.
import { Buffer } from "dgate:node/buffer";

type Chunks = AsyncIterable<unknown>;

function bytesOf(chunk: unknown): Uint8Array {
  if (ArrayBuffer.isView(chunk)) return new Uint8Array(chunk.buffer, chunk.byteOffset, chunk.byteLength);
  return chunk instanceof ArrayBuffer ? new Uint8Array(chunk) : Buffer.from(`${chunk}`);
}

export async function buffer(stream: Chunks): Promise<Buffer> {
  const parts: Uint8Array[] = [];
  for await (const chunk of stream) parts.push(bytesOf(chunk));
  return Buffer.concat(parts);
}

export async function text(stream: Chunks): Promise<string> {
  const decoder = new TextDecoder();
  let all = "";
  for await (const chunk of stream)
    all += typeof chunk === "string" ? chunk : decoder.decode(chunk as Uint8Array, { stream: true });
  return all + decoder.decode();
}

// Buffers are never pooled, so the underlying `ArrayBuffer` can be returned without a copy.
export const arrayBuffer = async (stream: Chunks) => (await buffer(stream)).buffer as ArrayBuffer;
export const bytes = async (stream: Chunks) => new Uint8Array(await arrayBuffer(stream));
export const blob = async (stream: Chunks) => new Blob([await arrayBuffer(stream)]);
export const json = async (stream: Chunks): Promise<unknown> => JSON.parse(await text(stream));

export default { arrayBuffer, blob, buffer, bytes, json, text };
