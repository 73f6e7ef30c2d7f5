import { expect, gateway, test } from "dgate/test";

test("a pattern has named groups, and takes texts, URLs and components", () => {
  const pattern = new URLPattern("http{s}?://:shop.example.com/books/:id(\\d+)/:part?");
  const result = pattern.exec(new URL("https://eu.example.com/books/7?a=b"));
  expect([result?.hostname.groups.shop, result?.pathname.groups.id, result?.search.input]).toEqual(["eu", "7", "a=b"]);
  expect(pattern.test("/books/7/cover", "http://eu.example.com")).toBe(true);
  expect(pattern.test({ pathname: "/books/7" })).toBe(false);
  expect(pattern.exec("no URL")).toBe(null);
});

test("expressions have the syntax of JavaScript", () => {
  const pattern = new URLPattern({ pathname: "/:name((?!admin)[a-z-]+)" }, { ignoreCase: true });
  expect([pattern.test({ pathname: "/A-b" }), pattern.test({ pathname: "/admin" })]).toEqual([true, false]);
});

test("an invalid pattern throws", () => {
  for (const pathname of ["/(", "/:a/:a", "/([)", "/a".repeat(10_000)]) {
    expect(() => new URLPattern({ pathname })).toThrow("invalid URL pattern");
  }
  expect(() => new URLPattern("/without/base")).toThrow("invalid URL pattern");
});

test("the limit cpu ends a match that takes too long", async () => {
  const source = `const pattern = new URLPattern({ pathname: "/((?:a+)+)b" });
    export const requestHandler = ({ request }) => pattern.test(request.url);`;
  const gw = gateway({ modules: [{ source, limits: { cpu: "500ms" } }] });
  expect((await gw.fetch(`/${"a".repeat(60)}`)).ok).toBe(false);
  expect(await (await gw.fetch("/ab")).json()).toBe(true);
});
