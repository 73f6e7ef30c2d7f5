// The modules of Node. The expected values are those of Node 20.

import assert from "node:assert";
import strict from "node:assert/strict";
import { Buffer as Imported, isUtf8, transcode } from "node:buffer";
import { EventEmitter, on, once } from "node:events";
import path from "node:path";
import posix from "node:path/posix";
import querystring from "node:querystring";
import { StringDecoder } from "node:string_decoder";
import url from "node:url";
import util from "node:util";
import types from "node:util/types";
import { expect, gateway, test } from "dgate/test";

/** The code of the error that `action` throws, or its name. */
function failure(action: () => unknown): string | undefined {
  try {
    action();
  } catch (error) {
    return (error as { code?: string }).code ?? (error as Error).name;
  }
}

const hex = (text: string) => Buffer.from(text, "hex");

test("Buffer converts text in each encoding", () => {
  expect(Imported).toBe(Buffer);
  expect(
    (["utf8", "utf16le", "latin1"] as const).map((name) => Buffer.from("ü€😀\ud83d", name).toString("hex")),
  ).toEqual(["c3bce282acf09f9880efbfbd", "fc00ac203dd800de3dd8", "fcac3d003d"]);
  expect((["latin1", "ascii", "base64", "base64url"] as const).map((name) => hex("c1fbfe41").toString(name))).toEqual([
    "ÁûþA",
    "A{~A",
    "wfv+QQ==",
    "wfv-QQ",
  ]);
  expect(hex("3dd84100ff").toString("utf16le")).toBe("\ud83dA");
  expect(hex("efbbbf41").toString().length).toBe(2);
  expect(Buffer.from("YW\nJj-_ !ZA", "base64").toString("hex")).toBe("616263fbf640");
  expect([Buffer.byteLength("€\ud83d"), Buffer.byteLength("YQ==", "base64"), isUtf8(hex("eda080"))]).toEqual([
    6,
    1,
    false,
  ]);
  expect(transcode(Buffer.from("ü€"), "utf8", "latin1").toString("hex")).toBe("fc3f");
});

test("Buffer.alloc fills with the bytes of encoded text", () => {
  expect(Buffer.alloc(5, "jv8=", "base64").toString("hex")).toBe("8eff8eff8e");
});

test("hex ends before the first invalid or incomplete pair", () => {
  expect(["abc", "abxxcd", "0x12"].map((text) => hex(text).toString("hex"))).toEqual(["ab", "ab", ""]);
});

test("invalid UTF-8 gets one replacement for each broken sequence", () => {
  expect(hex("bfa4eb831ee4bdc1f09f98").toString()).toBe("���\u001e���");
});

test("Buffer searches in both directions, and takes numbers as bytes", () => {
  expect([
    hex("00ff00").indexOf(-1),
    hex("0001").indexOf(257),
    Buffer.from("abab").lastIndexOf("ab"),
    Buffer.from("abab").lastIndexOf("ab", -3),
  ]).toEqual([1, 1, 2, 0]);
  expect([
    Buffer.from(`${"x".repeat(5000)}y`).indexOf("xy"),
    Buffer.from(`yx${"x".repeat(5000)}`).lastIndexOf("yx"),
    hex("00").includes("a"),
  ]).toEqual([4999, 0, false]);
});

test("Buffer writes whole characters only", () => {
  expect([
    Buffer.alloc(4).write("a€€"),
    Buffer.alloc(3).write("a€€", 1),
    Buffer.alloc(3).write("ab", "utf16le"),
  ]).toEqual([4, 1, 2]);
});

test("Buffer reads and writes numbers", () => {
  const bytes = Buffer.alloc(8);
  expect(bytes.writeIntBE(-(2 ** 39), 1, 6)).toBe(7);
  expect([bytes.toString("hex"), bytes.readIntBE(1, 6)]).toEqual(["00ff800000000000", -(2 ** 39)]);
  bytes.writeBigInt64LE(-2n);
  expect(bytes.readBigUInt64LE()).toBe(2n ** 64n - 2n);
  expect([hex("0000c03f").readFloatLE(), hex("fffe").readInt16BE(), hex("01020304").swap16().readUint32BE()]).toEqual([
    1.5, -2, 33620995,
  ]);
});

test("a slice shares its memory, and two buffers never do", () => {
  const bytes = Buffer.from("abc");
  bytes.slice(1).fill("x");
  expect(bytes.toString()).toBe("axx");
  expect([bytes.buffer.byteLength, Buffer.allocUnsafe(2).buffer.byteLength]).toEqual([3, 2]);
  expect(Buffer.isBuffer(bytes.map((byte) => byte))).toBe(true);
});

test("Buffer works without new, and for-in finds its members", () => {
  const copy: Record<string, unknown> = {};
  for (const key in Buffer) copy[key] = Reflect.get(Buffer, key);
  const { concat, from } = copy as unknown as BufferConstructor;
  expect(concat([from("a"), Reflect.apply(Buffer, undefined, ["Yg==", "base64"])]).toString()).toBe("ab");
});

test("Buffer rejects bad input", () => {
  expect(failure(() => Buffer.from(1 as never))).toBe("ERR_INVALID_ARG_TYPE");
  expect(failure(() => Buffer.from("a", "utf7" as never))).toBe("ERR_UNKNOWN_ENCODING");
  expect(failure(() => Buffer.from(new ArrayBuffer(4), 5))).toBe("ERR_BUFFER_OUT_OF_BOUNDS");
  expect(failure(() => Buffer.alloc(-1))).toBe("ERR_OUT_OF_RANGE");
  expect(failure(() => Buffer.alloc(2 ** 53))).toBe("ERR_OUT_OF_RANGE");
  expect(failure(() => Buffer.alloc(1, "zz", "hex"))).toBe("ERR_INVALID_ARG_VALUE");
  expect(failure(() => Buffer.alloc(1).writeUInt8(256))).toBe("ERR_OUT_OF_RANGE");
  expect(failure(() => Buffer.alloc(1).readUInt16LE())).toBe("ERR_BUFFER_OUT_OF_BOUNDS");
  expect(failure(() => Buffer.concat(["a" as never]))).toBe("ERR_INVALID_ARG_TYPE");
});

test("a buffer above the memory limit ends only its request", async () => {
  const source = `export function requestHandler(ctx) {
    const size = Number(new URL(ctx.request.url).searchParams.get("size"));
    return new Response(String(Buffer.alloc(size, "ab").toString("base64").length));
  }`;
  const gw = gateway({ modules: [{ source }], limits: { cpu: "20s" } });
  expect((await gw.fetch("/?size=2000000000")).ok).toBe(false);
  expect(await (await gw.fetch("/?size=300000")).text()).toBe("400000");
});

test("StringDecoder keeps incomplete characters", () => {
  for (const encoding of ["utf8", "utf16le", "base64", "hex"] as const) {
    const decoder = new StringDecoder(encoding);
    const bytes = Buffer.from("a€😀", encoding === "utf16le" ? encoding : "utf8");
    const pieces = [...bytes].map((byte) => decoder.write(Buffer.of(byte)));
    expect(pieces.join("") + decoder.end()).toBe(bytes.toString(encoding));
    expect(pieces).not.toContain("\ud83d");
  }
  expect(new StringDecoder().end(hex("e282"))).toBe("�");
  expect(failure(() => new StringDecoder().write(1 as never))).toBe("ERR_INVALID_ARG_TYPE");
});

test("StringDecoder can be extended by a class and by a function", () => {
  class Modern extends StringDecoder {}
  expect(new Modern("latin1").write(hex("fc"))).toBe("ü");
  const old = Object.create(StringDecoder.prototype);
  Reflect.apply(StringDecoder, old, ["hex"]);
  expect(old.write(hex("fc"))).toBe("fc");
});

test("EventEmitter can be extended by a function, a shared prototype and a mixin", () => {
  function Old(this: EventEmitter) {
    Reflect.apply(EventEmitter, this, []);
  }
  util.inherits(Old, EventEmitter);
  const creators = [() => Reflect.construct(Old, []), () => Object.assign({}, EventEmitter.prototype)];
  for (const create of creators)
    expect([
      create()
        .on("a", () => {})
        .emit("a"),
      create().emit("a"),
    ]).toEqual([true, false]);
  Old.prototype = new EventEmitter();
  expect([
    Reflect.construct(Old, [])
      .on("a", () => {})
      .emit("a"),
    Reflect.construct(Old, []).emit("a"),
  ]).toEqual([true, false]);
});

test("a listener that is removed during an event still gets it", () => {
  const emitter = new EventEmitter();
  const calls = [] as string[];
  const second = () => calls.push("second");
  emitter.once("__proto__", () => emitter.off("__proto__", second)).on("__proto__", second);
  expect([emitter.emit("__proto__"), emitter.emit("__proto__"), calls, emitter.eventNames()]).toEqual([
    true,
    false,
    ["second"],
    [],
  ]);
  expect(failure(() => new EventEmitter().emit("error", "text"))).toBe("ERR_UNHANDLED_ERROR");
});

test("once and on end with an error or a signal, and remove their listeners", async () => {
  const emitter = new EventEmitter();
  const controller = new AbortController();
  const waiting = once(emitter, "a", { signal: controller.signal });
  controller.abort();
  await assert.rejects(waiting, { name: "AbortError", code: "ABORT_ERR" });
  const events = on(emitter, "a");
  emitter.emit("a", 1);
  emitter.emit("error", new RangeError("broken"));
  expect((await events.next()).value).toEqual([1]);
  await assert.rejects(events.next(), RangeError);
  expect([(await events.next()).done, emitter.eventNames()]).toEqual([true, []]);
});

test("path follows POSIX", () => {
  expect(posix).toBe(path);
  expect(path.resolve("a", "b")).toBe("/a/b");
  expect(["", "./", "a/../..", "/../a//", "//"].map(path.normalize)).toEqual([".", "./", "..", "/a/", "/"]);
  expect(["", "a", "/a", "a//b/", "/"].map(path.dirname)).toEqual([".", ".", "/", "a/", "/"]);
  expect([".rc", "a.", "..", "a.b/", "a.b/c"].map(path.extname)).toEqual(["", ".", "", ".b", ""]);
  expect([
    path.relative("/a/b", "/a/bc"),
    path.relative("/a", "/a/"),
    path.basename("a/.js", ".js"),
    path.format({ root: "/", name: "a", ext: "b" }),
  ]).toEqual(["../bc", "", ".js", "/a.b"]);
  expect(failure(() => path.join("a", null as never))).toBe("ERR_INVALID_ARG_TYPE");
});

test("querystring accepts broken escapes and limits the pairs", () => {
  expect(Object.entries(querystring.parse("a=%&b=%ff+%41&&__proto__=1&=x&c=="))).toEqual([
    ["a", "%"],
    ["b", "� A"],
    ["__proto__", "1"],
    ["", "x"],
    ["c", "="],
  ]);
  expect([
    Object.keys(querystring.parse("a&b&c", null, null, { maxKeys: 2 })),
    querystring.parse("a=1&".repeat(2000)).a?.length,
  ]).toEqual([["a", "b"], 1000]);
  expect(querystring.stringify({ a: [], b: [1, {}], c: NaN, "d e": "'ü" })).toBe("b=1&b=&c=&d%20e='%C3%BC");
  expect(failure(() => querystring.escape("\ud800"))).toBe("ERR_INVALID_URI");
});

test("url has the legacy functions", () => {
  expect(
    [
      " HTTP://A.b:80\\c d?e'#f ",
      "//a/b",
      "mailto:me@a.test",
      "http://[::1]:8",
      "http://bü.test",
      "http://a.test\\@b.test/",
    ]
      .map((text) => url.parse(text))
      .map((u) => [u.hostname, u.path]),
  ).toEqual([
    ["a.b", "/c%20d?e%27"],
    [null, "//a/b"],
    ["a.test", null],
    ["::1", "/"],
    ["xn--b-eha.test", "/"],
    ["a.test", "/@b.test/"],
  ]);
  expect(
    ["g", "../../../g", "?y", "#s", "", "//g", "./", "https://z/"].map((to) => url.resolve("http://a/b/c?q#f", to)),
  ).toEqual([
    "http://a/b/g",
    "http://a/g",
    "http://a/b/c?y",
    "http://a/b/c?q#s",
    "http://a/b/c?q",
    "http://g/",
    "http://a/b/",
    "https://z/",
  ]);
  expect(
    url.format({ protocol: "http", hostname: "::1", port: 8, auth: "a b:c", pathname: "d#", query: { e: [1, 2] } }),
  ).toBe("http://a%20b:c@[::1]:8/d%23?e=1&e=2");
  expect(url.format(new URL("http://a:b@c/d?e#f"), { auth: false, fragment: false })).toBe("http://c/d?e");
  expect(url.fileURLToPath(url.pathToFileURL("/a b/#c%"))).toBe("/a b/#c%");
  expect(failure(() => url.parse(1 as never))).toBe("ERR_INVALID_ARG_TYPE");
  expect(failure(() => url.parse("http://a\u2100b.test/"))).toBe("ERR_INVALID_URL");
});

test("util.inspect and util.format give the text of Node", () => {
  expect(util.inspect(Array(101).fill(0))).toContain("0, 0, 0, 0, 0,\n  0, 0, 0, 0,\n  ... 1 more item\n]");
  expect(util.inspect({ a: { b: { c: { d: 1 } } }, "e-f": new Map([[1n, new Set([-0])]]) })).toBe(
    "{ a: { b: { c: [Object] } }, 'e-f': Map(1) { 1n => Set(1) { 0 } } }",
  );
  expect(util.inspect([Buffer.from("ab"), class A extends Map {}, Object.create(null), new Array(2), "it's"])).toBe(
    '[\n  <Buffer 61 62>,\n  [class A extends Map],\n  [Object: null prototype] {},\n  [ <2 empty items> ],\n  "it\'s"\n]',
  );
  expect(util.inspect(Array.from({ length: 12 }, (_, i) => i * 10))).toBe(
    "[\n    0,  10, 20, 30, 40,\n   50,  60, 70, 80, 90,\n  100, 110\n]",
  );
  expect(
    util.inspect({ a: { [util.inspect.custom]: (depth: number) => `depth ${depth}` } }, { compact: false, depth: 5 }),
  ).toBe("{\n  a: depth 4\n}");
  expect(
    util.format(
      "%s %s %s %i %j %c%% %x",
      Buffer.from("a"),
      { a: [1] },
      { toString: () => "own" },
      "1.5",
      [1],
      "css",
      null,
    ),
  ).toBe("a { a: [Array] } own 1 [1] % %x null");
  const circle: Record<string, unknown> = {};
  circle.self = circle;
  expect(util.format("%O %j", circle, circle)).toBe("<ref *1> { self: [Circular *1] } [Circular]");
  expect(util.inspect(new Uint8Array(1_000_000))).toContain("... 999900 more items");
});

test("util converts between callbacks and promises", async () => {
  await assert.rejects(util.promisify((done: (error: Error) => void) => done(new RangeError("no")))(), RangeError);
  expect(await util.promisify(setTimeout as (...args: never[]) => unknown)(1, "late")).toBe("late");
  const error = await new Promise((done) => util.callbackify(() => Promise.reject(null))(done));
  expect((error as { code: string }).code).toBe("ERR_FALSY_VALUE_REJECTION");
  expect(util.types).toBe(types);
  expect([
    util.types.isDate(Object.create(Date.prototype)),
    util.types.isPromise(Promise.resolve()),
    util.types.isUint8Array(hex("")),
  ]).toEqual([false, true, true]);
});

test("assert compares deeply", () => {
  assert.deepEqual(new Set([1, { a: 1 }]), new Set([{ a: "1" }, "1"]));
  const a = [] as unknown[];
  const b = [] as unknown[];
  a.push(a);
  b.push(b);
  assert.deepStrictEqual(a, b);
  expect(failure(() => strict.equal(1, "1"))).toBe("ERR_ASSERTION");
  expect(
    [
      [NaN, NaN],
      [0, -0],
      [new Array(1), [undefined]],
      [{}, Object.create(null)],
      [new Error("a"), new Error("b")],
      [hex("00"), new Uint8Array(1)],
      [new Map([[{}, 1]]), new Map([[{}, 1]])],
    ].map(([x, y]) => util.isDeepStrictEqual(x, y)),
  ).toEqual([true, false, false, false, false, false, true]);
  expect(
    new assert.AssertionError({ actual: { a: 1, b: 2 }, expected: { a: 1, b: 3 }, operator: "deepStrictEqual" })
      .message,
  ).toBe("Expected values to be strictly deep-equal:\n+ actual - expected\n\n  {\n    a: 1,\n+   b: 2\n-   b: 3\n  }");
  expect(failure(() => assert.throws(() => {}))).toBe("ERR_ASSERTION");
  expect(failure(() => assert.throws(() => path.join(1 as never), { code: /RANGE/ }))).toBe("ERR_ASSERTION");
  expect(failure(() => assert.ok(0, new RangeError("own")))).toBe("RangeError");
});
