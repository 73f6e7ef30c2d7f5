// Event listeners and query parameters, whose lists change in place. The expected values are those of Node.js.
import { expect, test } from "dgate/test";

test("a dispatch skips removed listeners, and those that it adds", () => {
  const target = new EventTarget();
  const calls: string[] = [];
  const late = () => calls.push("late");
  const removed = () => calls.push("removed");
  target.addEventListener("x", () => {
    calls.push("first");
    target.removeEventListener("x", removed);
    target.addEventListener("x", late);
  });
  target.addEventListener("x", removed);
  target.addEventListener("x", () => calls.push("once"), { once: true });
  target.dispatchEvent(new Event("x"));
  target.dispatchEvent(new Event("x"));
  expect(calls).toEqual(["first", "once", "first", "late"]);
});

test("a callback is one listener with capture, and another without", () => {
  const target = new EventTarget();
  let calls = 0;
  const count = () => calls++;
  for (const capture of [true, false, true, false]) target.addEventListener("x", count, capture);
  target.dispatchEvent(new Event("x"));
  target.removeEventListener("x", count, true);
  target.dispatchEvent(new Event("x"));
  expect(calls).toBe(3);
});

test("every reader of a URL sees the changes of its parameters", () => {
  const changed = () => {
    const url = new URL("https://example.com/a?x=1#top");
    url.searchParams.append("y", "a b");
    return url;
  };
  const href = "https://example.com/a?x=1&y=a+b#top";
  expect([changed().href, `${changed()}`, changed().toJSON(), new URL(changed()).href]).toEqual(Array(4).fill(href));
  expect([changed().search, changed().hash]).toEqual(["?x=1&y=a+b", "#top"]);
  expect(new Request(changed()).url).toContain("?x=1&y=a+b");
  expect(Object.assign(changed(), { pathname: "/b" }).href).toBe("https://example.com/b?x=1&y=a+b#top");
  expect(Object.assign(changed(), { search: "z=1" }).href).toBe("https://example.com/a?z=1#top");
  expect(Object.assign(changed(), { href: "https://example.org/" }).href).toBe("https://example.org/");
});

test("a value is not mistaken for a name", () => {
  const params = new URLSearchParams("a=b&b=1&c=b&b=2&b=3");
  expect([params.get("b"), params.has("b", "3"), params.has("1")]).toEqual(["1", true, false]);
  params.delete("b", "2");
  expect(`${params}`).toBe("a=b&b=1&c=b&b=3");
  params.set("b", "4");
  expect(`${params}`).toBe("a=b&b=4&c=b");
});
