// The checks and tables of `dgate/test`. With the import changed, this file also passes in Vitest.

import { describe, expect, test } from "dgate/test";

class Point {
  x = 1;
  get double() {
    return this.x * 2;
  }
}

describe("toHaveProperty", () => {
  const order = {
    id: 7,
    note: undefined,
    none: null,
    "a.b": 1,
    items: [{ sku: "x", tags: ["new"] }],
    deep: { "c.d": 2 },
  };

  test.each([["id"], ["note"], ["a.b"], ["items.0.sku"], ["items[0].tags[0]"], ["items.length"], [["deep", "c.d"]]])(
    "finds %j",
    (path) => expect(order).toHaveProperty(path),
  );

  test.each(["other", "note.x", "none.x", "items[1]", "deep.c.d", "id.x"])("does not find %s", (path) => {
    expect(order).not.toHaveProperty(path);
  });

  test("compares the value, also undefined and matchers", () => {
    expect(order).toHaveProperty("items[0]", { sku: "x", tags: ["new"] });
    expect(order).toHaveProperty(["items", 0, "sku"], expect.any(String));
    expect(order).toHaveProperty("note", undefined);
    expect(order).not.toHaveProperty("id", undefined);
    expect(order).not.toHaveProperty("id", "7");
  });

  test("reads getters of classes, and properties of strings", () => {
    expect(new Point()).toHaveProperty("double", 2);
    expect(new Response(null, { status: 204 })).toHaveProperty("status", 204);
    expect("abc").toHaveProperty("length", 3);
  });

  test("refuses null, also with not", () => {
    expect(() => expect(null).not.toHaveProperty("a")).toThrow(TypeError);
  });
});

describe("toStrictEqual", () => {
  test.each<[string, unknown, unknown]>([
    ["undefined properties", { a: 1, b: undefined }, { a: 1 }],
    ["other undefined properties", { a: undefined }, { b: undefined }],
    ["classes", new Point(), { x: 1 }],
    ["nested classes", [new Map([[1, new Point()]])], [new Map([[1, { x: 1 }]])]],
    ["holes", new Array(1), [undefined]],
    ["missing prototypes", Object.create(null), {}],
  ])("sees %s, unlike toEqual", (_, a, b) => {
    expect(a).toEqual(b);
    expect(a).not.toStrictEqual(b);
    expect(b).not.toStrictEqual(a);
  });

  test.each<[() => unknown]>([
    [() => ({ length: 2, a: [1, { b: undefined }] })],
    [() => new Set([new Point()])],
    [() => new Uint8Array([1, 2]).buffer],
    [() => new Date(5)],
    [() => new URL("https://a.test/b")],
    [() => new RangeError("far", { cause: 1 })],
    [() => Number.NaN],
  ])("accepts the copy %#", (make) => expect(make()).toStrictEqual(make()));

  test("sees the details of errors, and the sign of zero", () => {
    const coded = (code: number) => Object.assign(new Error("a"), { code });
    expect(coded(1)).not.toStrictEqual(coded(2));
    expect(new Error("a", { cause: 1 })).not.toStrictEqual(new Error("a", { cause: 2 }));
    expect([0]).not.toStrictEqual([-0]);
  });

  test("ends for cycles and deep arrays", () => {
    const make = () => {
      const inner: unknown[] = [];
      let outer = inner;
      for (let depth = 0; depth < 40; depth++) outer = [outer];
      inner.push(outer);
      return outer;
    };
    expect(make()).toStrictEqual(make());
  });
});

describe("asymmetric matchers", () => {
  test.each<[unknown, unknown, unknown]>([
    [expect.any(Number), 1, "1"],
    [expect.any(String), "", null],
    [expect.any(Boolean), false, 0],
    [expect.any(BigInt), 1n, 1],
    [expect.any(Function), () => {}, {}],
    [expect.any(Object), [], () => {}],
    [expect.any(Point), new Point(), { x: 1 }],
    [expect.anything(), 0, null],
    [expect.stringContaining("b."), "ab.", "abc"],
    [expect.stringMatching("^a.c"), "abc", 1],
    [expect.closeTo(0.3), 0.1 + 0.2, 0.31],
    [expect.closeTo(0.3, 1), 0.31, "0.3"],
    [expect.arrayContaining([2, { a: 1 }]), [{ a: 1 }, 1, 2], [2]],
    [expect.objectContaining({ a: { b: 1 } }), { a: { b: 1 }, c: 2 }, { a: { b: 1, c: 2 } }],
    [expect.objectContaining({ a: undefined }), { a: undefined }, {}],
    [expect.objectContaining({ double: 2 }), new Point(), null],
    [expect.not.objectContaining({ a: 1 }), { a: 2 }, { a: 1, b: 2 }],
    [expect.not.arrayContaining([1, 2]), [1], [2, 1]],
    [expect.not.stringContaining("a"), 1, "a"],
    [expect.not.stringMatching(/a/), "b", "a"],
  ])("%# accepts one value and refuses the other", (matcher, accepted, refused) => {
    expect(accepted).toEqual(matcher);
    expect({ a: [accepted] }).toStrictEqual({ a: [matcher] });
    expect({ a: { b: accepted, c: 1 } }).toMatchObject({ a: { b: matcher } });
    expect(refused).not.toEqual(matcher);
    expect({ a: [refused] }).not.toStrictEqual({ a: [matcher] });
    expect({ a: { b: refused, c: 1 } }).not.toMatchObject({ a: { b: matcher } });
  });

  test("nest in each other", () => {
    const events = [
      { type: "start", at: 1 },
      { type: "end", at: 2 },
    ];
    expect(events).toEqual(expect.arrayContaining([expect.objectContaining({ type: "end" })]));
    expect(events).not.toEqual(expect.arrayContaining([expect.objectContaining({ type: "other" })]));
    expect(events).toContainEqual({ type: "end", at: expect.any(Number) });
    expect(new Map([["a", 1]])).toEqual(new Map([["a", expect.any(Number)]]));
  });

  test("need the property", () => {
    expect({}).not.toEqual({ a: expect.anything() });
    expect({}).not.toMatchObject({ a: expect.anything() });
  });

  test("work for errors and promises", async () => {
    const error = Object.assign(new Error("gone"), { code: 410 });
    await expect(Promise.reject(error)).rejects.toThrow(expect.objectContaining({ code: 410 }));
    await expect(Promise.reject(error)).rejects.not.toThrow(expect.objectContaining({ code: 404 }));
    await expect(Promise.resolve({ a: 1 })).resolves.toHaveProperty("a", expect.any(Number));
  });

  test("refuse invalid arguments", () => {
    expect(() => expect.any(undefined as never)).toThrow("anything()");
    expect(() => expect.stringContaining(1 as never)).toThrow();
  });
});

describe.each([
  { name: "one", size: 1 },
  { name: "two", size: 2 },
])("the group $name", ({ size }) => {
  test.each`
    factor | text
    ${2}   | ${"a"}
    ${3}   | ${"b"}
  `("gets the columns $factor and $text", ({ factor, text }) => {
    expect(text.repeat(factor * size)).toHaveLength(factor * size);
  });

  test.each([1, [2, 3]])("gets a mixed row as one argument: %s", (...args) => expect(args).toHaveLength(1));
});

test("toMatchObject matches the elements of arrays partially", () => {
  expect([{ a: 1, b: 2 }]).toMatchObject([{ a: 1 }]);
  expect({ items: [[{ a: 1, b: 2 }]] }).toMatchObject({ items: [[{ a: 1 }]] });
  expect([{ a: 1, b: 2 }]).not.toMatchObject([{ a: 2 }]);
  expect([{ a: 1 }, { a: 1 }]).not.toMatchObject([{ a: 1 }]);
  expect({ 0: { a: 1 }, length: 1 }).not.toMatchObject([{ a: 1 }]);
});
