// `node:zlib`. The expected values are those of Node.

import { Readable } from "node:stream";
import { buffer } from "node:stream/consumers";
import { promisify } from "node:util";
import zlib, { constants } from "node:zlib";
import { expect, test } from "dgate/test";

const TEXT = "grüezi ".repeat(30_000);
const NOISE = Buffer.concat([1, 2, 3].map(() => crypto.getRandomValues(new Uint8Array(50_000))));

const FORMATS = [
  ["gzip", zlib.gzipSync, zlib.gunzipSync, zlib.createGzip, zlib.createGunzip],
  ["deflate", zlib.deflateSync, zlib.inflateSync, zlib.createDeflate, zlib.createInflate],
  ["raw deflate", zlib.deflateRawSync, zlib.inflateRawSync, zlib.createDeflateRaw, zlib.createInflateRaw],
  [
    "brotli",
    zlib.brotliCompressSync,
    zlib.brotliDecompressSync,
    zlib.createBrotliCompress,
    zlib.createBrotliDecompress,
  ],
  ["zstd", zlib.zstdCompressSync, zlib.zstdDecompressSync, zlib.createZstdCompress, zlib.createZstdDecompress],
] as const;

function codeOf(action: () => unknown): unknown {
  try {
    return action();
  } catch (error) {
    return (error as { code: string }).code;
  }
}

for (const [name, compress, decompress, createCompress, createDecompress] of FORMATS) {
  test(`${name} restores texts, noise and nothing, also in streams`, async () => {
    for (const data of [Buffer.from(TEXT), NOISE, Buffer.alloc(0), Buffer.alloc(2 ** 16), Buffer.alloc(2 ** 17)]) {
      expect(decompress(compress(data)).equals(data)).toBe(true);
      const chunks = Readable.from([data.subarray(0, 7), data.subarray(7)]);
      expect((await buffer(chunks.pipe(createCompress()).pipe(createDecompress()))).equals(data)).toBe(true);
    }
    expect(compress(TEXT).length).toBeLessThan(2000);
  });

  test(`${name} refuses incomplete data, and more output than allowed`, () => {
    const packed = compress(NOISE);
    expect(codeOf(() => decompress(packed.subarray(0, -1)))).toBe("Z_BUF_ERROR");
    expect(codeOf(() => decompress(""))).toBe("Z_BUF_ERROR");
    expect(decompress(packed, { maxOutputLength: NOISE.length }).length).toBe(NOISE.length);
    expect(codeOf(() => decompress(packed, { maxOutputLength: NOISE.length - 1 }))).toBe("ERR_BUFFER_TOO_LARGE");
  });

  test(`${name} passes on what was written before a flush`, async () => {
    const input = createCompress();
    const output = input.pipe(createDecompress());
    input.write("event");
    input.flush();
    expect(String(await new Promise((resolve) => output.once("data", resolve)))).toBe("event");
    input.close();
    output.close();
  });
}

test("data of Node is read", async () => {
  const gzip = Buffer.from("H4sIAAAAAAAAAytJTQQAsteGjgMAAAA=", "base64");
  const deflate = Buffer.from("eJwrSU0EAAKKATs=", "base64");
  expect([gzip, deflate].map((data) => zlib.unzipSync(data).toString())).toEqual(["tea", "tea"]);
  expect(String(await promisify(zlib.brotliDecompress)(Buffer.from("CwGAdGVhAw==", "base64")))).toBe("tea");
  expect(zlib.crc32("a", zlib.crc32("te"))).toBe(gzip.readUInt32LE(gzip.length - 8));
});

test("gzip reads all members, and ignores zeros behind them", () => {
  const members = [zlib.gzipSync("a"), zlib.gzipSync("b")];
  expect(zlib.gunzipSync(Buffer.concat([...members, Buffer.alloc(9)])).toString()).toBe("ab");
  expect(codeOf(() => zlib.gunzipSync(Buffer.concat([...members, Buffer.from("more")])))).toBe("Z_DATA_ERROR");
});

test("finishFlush writes and reads data without an end", () => {
  const options = { finishFlush: constants.Z_SYNC_FLUSH };
  const message = zlib.deflateRawSync("tea", options);
  expect(message.subarray(-4).toString("hex")).toBe("0000ffff");
  expect(zlib.inflateRawSync(message, options).toString()).toBe("tea");
});

test("invalid data and options have the codes of Node", async () => {
  expect(zlib.gzipSync(TEXT, { level: 0 }).length).toBeGreaterThan(TEXT.length);
  expect(codeOf(() => zlib.gzipSync("a", { level: 10 }))).toBe("ERR_OUT_OF_RANGE");
  expect(codeOf(() => zlib.gzipSync(1 as never))).toBe("ERR_INVALID_ARG_TYPE");
  expect(() => zlib.deflateSync("a", { dictionary: NOISE } as never)).toThrow("is not supported");
  await expect(promisify(zlib.inflate)("no deflate")).rejects.toMatchObject({ code: "Z_DATA_ERROR", errno: -3 });
  await expect(buffer(zlib.createGunzip().end("no gzip"))).rejects.toMatchObject({ code: "Z_DATA_ERROR" });
});

test("a stream decompresses only as far as it is read", async () => {
  const stream = zlib.createGunzip().end(zlib.gzipSync(Buffer.alloc(2 ** 21)));
  await new Promise((resolve) => stream.once("readable", resolve));
  expect(stream.readableLength).toBeLessThan(2 ** 18);
  expect((await buffer(stream)).length).toBe(2 ** 21);
});
