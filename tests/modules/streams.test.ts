import { AsyncLocalStorage } from "node:async_hooks";
import { describe, expect, gateway, mockFetch, test } from "dgate/test";

type Step = { readable: ReadableStream<Uint8Array>; writable: WritableStream<Uint8Array> };

const streamOf = <T>(chunks: T[]) =>
  new ReadableStream<T>({
    start(controller) {
      for (const chunk of chunks) controller.enqueue(chunk);
      controller.close();
    },
  });
const through = (chunks: Uint8Array[], step: Step) => new Response(streamOf(chunks).pipeThrough(step)).bytes();
const utf8 = (text: string) => new TextEncoder().encode(text);
const failure = (work: Promise<unknown>) => work.then(() => "nothing", String);
const packed = (data: Uint8Array, format: CompressionFormat = "gzip") => through([data], new CompressionStream(format));

describe("compression", () => {
  for (const format of ["gzip", "deflate", "deflate-raw"] as const) {
    test(`${format} is read byte by byte`, async () => {
      const bytes = [...(await packed(utf8("grüezi"), format))].map((byte) => Uint8Array.of(byte));
      expect(await through(bytes, new DecompressionStream(format))).toEqual(utf8("grüezi"));
    });

    test(`${format} fails if it is cut off anywhere`, async () => {
      const whole = await packed(utf8("hello hello"), format);
      for (let end = 0; end < whole.length; end++) {
        expect(await failure(through([whole.slice(0, end)], new DecompressionStream(format)))).toContain("incomplete");
      }
    });

    test(`${format} gives its data before it fails for bytes after the end`, async () => {
      const { readable, writable } = new DecompressionStream(format);
      const written = writable.getWriter().write(Uint8Array.of(...(await packed(utf8("a"), format)), 0));
      expect(await failure(written)).toContain("after the end");
      const reader = readable.getReader();
      expect((await reader.read()).value).toEqual(utf8("a"));
      expect(await failure(reader.read())).toContain("after the end");
    });
  }

  test("gzip may have a name and an extra field, but no wrong checksum", async () => {
    const plain = await packed(utf8("a"));
    const named = Uint8Array.of(...plain.slice(0, 10).with(3, 12), 2, 0, 0, 0, ...utf8("a.txt\0"), ...plain.slice(10));
    expect(await through([named], new DecompressionStream("gzip"))).toEqual(utf8("a"));
    expect(await failure(through([named.with(-5, 0)], new DecompressionStream("gzip")))).toContain("checksum");
  });

  test("data that does not shrink survives", async () => {
    const random = () => crypto.getRandomValues(new Uint8Array(60_000));
    const data = await new Blob([random(), random(), random()]).bytes();
    const copy = await through([await packed(data)], new DecompressionStream("gzip"));
    expect(await crypto.subtle.digest("SHA-256", copy)).toEqual(await crypto.subtle.digest("SHA-256", data));
  });

  test("all input may be written before there is a reader", async () => {
    const { readable, writable } = new DecompressionStream("gzip");
    const writer = writable.getWriter();
    await writer.write(await packed(new Uint8Array(200_000)));
    await writer.close();
    expect((await new Response(readable).bytes()).length).toBe(200_000);
  });

  test("a write waits for the reader, and ends with cancel or abort", async () => {
    const bomb = await packed(new Uint8Array(1_000_000));
    for (const side of ["reader", "writer"]) {
      const { readable, writable } = new DecompressionStream("gzip");
      const reader = readable.getReader();
      const writer = writable.getWriter();
      const written = failure(writer.write(bomb));
      expect((await reader.read()).value?.length).toBeLessThan(65_537);
      await new Promise<void>((resolve) => setTimeout(resolve));
      await (side === "reader" ? reader.cancel("enough") : writer.abort("enough"));
      expect(await written).toBe("enough");
    }
  });

  test(
    "more data than the memory limit streams, and fails only a request that buffers it",
    async () => {
      const source = `export function requestHandler({ request }) {
      const response = new Response(request.body.pipeThrough(new DecompressionStream("gzip")));
      return request.method === "PUT" ? response.text().catch(String) : response;
    }`;
      const gw = gateway({ modules: [{ source, limits: { cpu: "20s", memory: "8MiB" } }] });
      const body = await packed(new Uint8Array(10_000_000));
      expect(await (await gw.fetch("/", { method: "PUT", body })).text()).toContain("the body is larger than");
      let size = 0;
      for await (const chunk of (await gw.fetch("/", { method: "POST", body })).body ?? []) size += chunk.length;
      expect(size).toBe(10_000_000);
    },
    "60s",
  );
});

describe("byte streams", () => {
  test("bodies and blobs are read into a buffer to their end", async () => {
    for (const stream of [
      new Blob(["hello"]).stream(),
      new Response("hello").body,
      new Response("hello").clone().body,
    ]) {
      const reader = (stream as ReadableStream<Uint8Array>).getReader({ mode: "byob" });
      const sizes = [];
      for (let done = false; !done;) {
        const result = await reader.read(new Uint8Array(3));
        sizes.push(result.value?.length);
        done = result.done;
      }
      expect(sizes).toEqual([3, 2, 0]);
    }
  });

  const counting = (autoAllocateChunkSize?: number) => {
    let count = 0;
    const pull = ({ byobRequest }: ReadableByteStreamController) => {
      byobRequest?.view?.set([++count]);
      byobRequest?.respond(1);
    };
    return new ReadableStream({ type: "bytes", autoAllocateChunkSize, pull });
  };

  test("a source writes into the buffer of the reader until it has min elements", async () => {
    const { value } = await counting().getReader({ mode: "byob" }).read(new Uint16Array(4), { min: 2 });
    expect(value).toEqual(Uint16Array.of(0x0201, 0x0403));
  });

  test("autoAllocateChunkSize provides a buffer for a default reader", async () => {
    expect((await counting(16).getReader().read()).value).toEqual(Uint8Array.of(1));
  });

  test("a branch passes the request for a buffer on", async () => {
    const [one, two] = counting().tee();
    expect((await one.getReader({ mode: "byob" }).read(new Uint8Array(4))).value).toEqual(Uint8Array.of(1));
    expect((await two.getReader().read()).value).toEqual(Uint8Array.of(1));
  });
});

describe("pipes", () => {
  const numbers = (count: number) => Array.from({ length: count }, (_, at) => at);
  const idle = () => new Promise((resolve) => setTimeout(resolve, 1));

  for (const highWaterMark of [1, 3, Infinity]) {
    test(`keep the order of synchronous and asynchronous stages with a buffer of ${highWaterMark}`, async () => {
      const stage = (every: number) => {
        const transformer: Transformer<number, number> = {
          transform: (chunk, out) =>
            chunk % every === 0 ? Promise.resolve().then(() => out.enqueue(chunk)) : out.enqueue(chunk),
        };
        return new TransformStream(transformer, { highWaterMark });
      };
      const output = streamOf(numbers(500)).pipeThrough(stage(2)).pipeThrough(stage(3)).pipeThrough(stage(499));
      expect(await Array.fromAsync(output)).toEqual(numbers(500));
    });
  }

  test("read no further than their buffers, and pass a cancellation back", async () => {
    let pulls = 0;
    const canceled = Promise.withResolvers();
    const source = new ReadableStream({ pull: (out) => out.enqueue(pulls++), cancel: canceled.resolve });
    const reader = source.pipeThrough(new TransformStream()).pipeThrough(new TransformStream()).getReader();
    await idle();
    expect(pulls).toBe(3);
    await reader.read();
    await idle();
    expect(pulls).toBe(4);
    await reader.cancel("enough");
    expect(await canceled.promise).toBe("enough");
  });

  test("finish their writes before they release the destination", async () => {
    const written: number[] = [];
    const write = (chunk: number) => idle().then(() => void written.push(chunk));
    const destination = new WritableStream({ write }, { highWaterMark: 2 });
    await streamOf(numbers(3)).pipeTo(destination, { preventClose: true });
    expect(written).toEqual(numbers(3));
    const writer = destination.getWriter();
    await writer.ready;
    expect(writer.desiredSize).toBe(2);
  });

  test("pass an exception of a transform in both directions", async () => {
    const canceled = Promise.withResolvers();
    const source = new ReadableStream({ pull: (out) => out.enqueue(1), cancel: canceled.resolve });
    const broken = new TransformStream({
      transform() {
        throw new Error("broken");
      },
    });
    expect(await failure(source.pipeThrough(broken).pipeTo(new WritableStream()))).toBe("Error: broken");
    expect(String(await canceled.promise)).toBe("Error: broken");
  });

  test("fill the buffers of a BYOB reader", async () => {
    const bytes = streamOf([utf8("ab"), utf8("cde")]).pipeThrough(new IdentityTransformStream());
    const reader = bytes.getReader({ mode: "byob" });
    expect((await reader.read(new Uint8Array(4), { min: 4 })).value).toEqual(utf8("abcd"));
    expect((await reader.read(new Uint8Array(4))).value).toEqual(utf8("e"));
    expect((await reader.read(new Uint8Array(4))).done).toBe(true);
  });

  test("work while a module replaces queueMicrotask", async () => {
    const original = queueMicrotask;
    Object.assign(globalThis, { queueMicrotask() {} });
    try {
      const [branch] = streamOf(numbers(3)).pipeThrough(new TransformStream()).tee();
      expect(await Array.fromAsync(branch)).toEqual(numbers(3));
    } finally {
      Object.assign(globalThis, { queueMicrotask: original });
    }
  });
});

test("a transform that waits for a reader keeps the store of its writer", async () => {
  const storage = new AsyncLocalStorage<string>();
  const { readable, writable } = new TransformStream({ transform: (_, out) => out.enqueue(storage.getStore()) });
  const writer = writable.getWriter();
  const reader = readable.getReader();
  for (const name of ["first", "second"]) {
    await new Promise((resolve) => setTimeout(resolve, 1));
    const written = storage.run(name, () => writer.write(null));
    expect((await storage.run("reader", () => reader.read())).value).toBe(name);
    await written;
  }
});

test("text streams keep characters that are split between chunks", async () => {
  const encoded = await new Response(
    streamOf(["\ud83d", "", "\ude00\ud83d"]).pipeThrough(new TextEncoderStream()),
  ).bytes();
  const texts = [];
  const bytes = streamOf([...encoded].map((byte) => Uint8Array.of(byte)));
  for await (const text of bytes.pipeThrough(new TextDecoderStream())) texts.push(text);
  expect(texts).toEqual(["😀", "\ufffd"]);
  const cut = streamOf([encoded.slice(0, 2)]).pipeThrough(new TextDecoderStream("utf-8", { fatal: true }));
  expect(await failure(cut.getReader().read())).toContain("TypeError");
});

test("an API loads after a native type check has failed", async () => {
  const source = `export const requestHandler = () => (new Response(new ReadableStream()), typeof TextEncoderStream);`;
  expect(await (await gateway({ modules: [{ source, limits: { cpu: "20s" } }] }).fetch("/")).text()).toBe("function");
});

describe("FixedLengthStream", () => {
  test("is sent, and its writer closes", async () => {
    const source = `export async function requestHandler() {
      const { readable, writable } = new FixedLengthStream(5);
      const written = new Response("hello").body.pipeTo(writable);
      const response = await fetch("https://files.test/", { method: "PUT", body: readable });
      await written;
      return response;
    }`;
    mockFetch("https://files.test/", async (request) => new Response(await request.text()));
    const answer = await gateway({ modules: [{ source, limits: { cpu: "20s" } }] }).fetch("/");
    expect(await answer.text()).toBe("hello");
  });

  test("fails with more or fewer bytes", async () => {
    expect(await failure(through([utf8("abc")], new FixedLengthStream(2)))).toContain("more than 2 bytes");
    expect(await failure(through([utf8("a")], new FixedLengthStream(2)))).toContain("1 of 2 bytes");
    expect(await through([utf8("a"), utf8("")], new IdentityTransformStream())).toEqual(utf8("a"));
  });
});

test("fetch reads a data: URL", async () => {
  const response = await fetch("data:text/csv;base64,YSxi#part");
  expect([response.headers.get("content-type"), await response.text()]).toEqual(["text/csv", "a,b"]);
});
