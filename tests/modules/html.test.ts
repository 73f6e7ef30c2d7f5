import { describe, expect, gateway, test, upstream } from "dgate/test";

type Body = string | Uint8Array | ReadableStream<Uint8Array>;

const HTML = { html: true };
const utf8 = (text: string) => new TextEncoder().encode(text);
const pause = () => new Promise((done) => setTimeout(done, 1));
const on = (selector: string, handlers: HTMLRewriterElementContentHandlers) =>
  new HTMLRewriter().on(selector, handlers);
const rewrite = (body: Body, rewriter: HTMLRewriter) => rewriter.transform(new Response(body)).text();

function chunks(text: string, size: number): ReadableStream<Uint8Array> {
  const bytes = utf8(text);
  return new ReadableStream({
    start(controller) {
      for (let at = 0; at < bytes.length; at += size) controller.enqueue(bytes.slice(at, at + size));
      controller.close();
    },
  });
}

describe("tokens", () => {
  test("attributes keep characters outside ASCII", async () => {
    const copy = on("p", { element: (e) => e.setAttribute("title", `${e.getAttribute("id")}😀`) });
    expect(await rewrite('<p id="Šžõ"></p>', copy)).toBe('<p id="Šžõ" title="Šžõ😀"></p>');
  });

  test("an empty attribute is not a missing one", async () => {
    const seen: unknown[] = [];
    await rewrite(
      '<p a b="">',
      on("p", { element: (e) => seen.push(...["a", "B", "c"].map((n) => e.getAttribute(n))) }),
    );
    expect(seen).toEqual(["", "", null]);
  });

  test("a loop over the attributes can remove them", async () => {
    const strip = on("p", {
      element(e) {
        for (const [name] of e.attributes) e.removeAttribute(name);
      },
    });
    expect(await rewrite("<p a=1 b=2 c=3 a=4>", strip)).toBe("<p>");
  });

  test("a later handler sees the edits of an earlier one", async () => {
    const seen: unknown[] = [];
    const rewriter = on("p", { element: (e) => e.setAttribute("A", "2").remove(), text: (t) => t.remove() })
      .on("*", { element: (e) => seen.push(e.tagName, e.getAttribute("a"), e.removed) })
      .onDocument({ text: (t) => t.text && seen.push(t.text, t.removed) });
    expect(await rewrite("<p a=1>x<b></b></p><i>y</i>", rewriter)).toBe("<i>y</i>");
    expect(seen).toEqual(["p", "2", true, "x", true, "b", null, true, "i", null, false, "y", false]);
  });

  test("a token is invalid after its handler", async () => {
    const kept: (Element | Text)[] = [];
    await rewrite("<p>x</p>", on("p", { element: (e) => kept.push(e), text: (t) => kept.push(t) }));
    for (const token of kept) {
      expect(() => token.removed).toThrow(TypeError);
      expect(() => token.after("x")).toThrow("no longer valid");
    }
    const late = on("p", { element: (e) => e.onEndTag(() => e.append("x")) });
    await expect(rewrite("<p></p>", late)).rejects.toThrow("no longer valid");
  });

  test("names and comments that would change the structure are refused at once", async () => {
    const rewriter = on("br", {
      element(e) {
        for (const name of ["", "a b", "a>", "a=b"]) expect(() => e.setAttribute(name, "")).toThrow(TypeError);
        expect(() => Object.assign(e, { tagName: "a><script" })).toThrow(TypeError);
        expect(() => e.onEndTag(() => {})).toThrow("no end tag");
      },
    }).onDocument({ comments: (c) => expect(() => Object.assign(c, { text: "--><b>" })).toThrow(TypeError) });
    expect(await rewrite("<br><!--a-->", rewriter)).toBe("<br><!--a-->");
  });

  test("each end tag reaches the handler of its element", async () => {
    const mark = on("div", {
      element(e) {
        const id = e.getAttribute("id");
        e.onEndTag(async (tag) => {
          await pause();
          tag.before(`${id}:${tag.name}`);
        });
      },
    });
    expect(await rewrite("<div id=a><div id=b></div></div>", mark)).toBe("<div id=a><div id=b>b:div</div>a:div</div>");
  });

  test("content can be a response, a stream or half of an emoji", async () => {
    const fill = on("p", {
      element: (e) => e.append(new Response("<b>"), HTML).append(chunks("<é", 1)).append("😀".slice(0, 1)),
    });
    expect(await rewrite("<p></p>", fill)).toBe("<p><b>&lt;é\ufffd</p>");
  });
});

describe("streams", () => {
  test("the result does not depend on the chunks or on waiting", async () => {
    const page = "<!doctype html>a<<p x='é'>1 < 2😀<!--c--><b>z</b></p><script>a<b</script><ul><li>1<li>2</ul><p>é";
    const results = new Set<string>();
    for (const waits of [false, true]) {
      for (const size of [1, 2, 3, 7, 1000]) {
        let text = "";
        const rewriter = on("*", { element: (e) => e.setAttribute("n", "1") && waits && pause() })
          .on("b", { element: (e) => e.remove() })
          .on("li", { element: (e) => e.append("!") })
          .onDocument({
            text(t) {
              text += t.text;
              if (!t.lastInTextNode) return t.remove();
              t.replace(`[${text}]`, HTML);
              text = "";
            },
            end: (end) => end.append("."),
          });
        results.add(await rewrite(chunks(page, size), rewriter));
      }
    }
    expect(results.size).toBe(1);
    expect([...results][0]).toContain("[1 < 2😀]<!--c--></p>");
  });

  test("the start of a page is sent while a handler waits", async () => {
    let release = (_: string) => {};
    const slow = new Promise<string>((done) => (release = done));
    const rewriter = on("p", { element: async (e) => e.setAttribute("a", "1").append(await slow) });
    const reader = rewriter.transform(new Response("<h1>a</h1>b<p></p>")).body?.getReader();
    const next = async () => new TextDecoder().decode((await reader?.read())?.value);
    expect(await next()).toBe("<h1>a</h1>b");
    release("late");
    expect(await next()).toBe('<p a="1">late</p>');
  });

  function endless() {
    const state = { pulls: 0, cancelled: false };
    const body = new ReadableStream<Uint8Array>({
      pull: (controller) => controller.enqueue(utf8(`<p>${++state.pulls}</p>`)),
      cancel() {
        state.cancelled = true;
      },
    });
    return { state, body };
  }

  test("the source is read on demand, and cancelled with the result", async () => {
    const { state, body } = endless();
    const reader = on("p", { element() {} })
      .transform(new Response(body))
      .body?.getReader();
    await reader?.read();
    await pause();
    expect(state.pulls).toBeLessThan(4);
    await reader?.cancel();
    expect(state.cancelled).toBe(true);
  });

  test("an error of a handler fails the body and cancels an endless source", async () => {
    const { state, body } = endless();
    await expect(rewrite(body, on("p", { element: () => Promise.reject(new RangeError("no")) }))).rejects.toThrow(
      RangeError,
    );
    expect(state.cancelled).toBe(true);
  });

  test("an error of the source is not a short page", async () => {
    const body = new ReadableStream<Uint8Array>({
      start: (controller) => controller.enqueue(utf8("<p>")),
      pull: (controller) => controller.error(new Error("cut")),
    });
    await expect(rewrite(body, new HTMLRewriter())).rejects.toThrow("cut");
  });

  test("one rewriter serves several pages at once", async () => {
    const rewriter = on("p", { element: (e) => pause().then(() => e.append(`${e.getAttribute("id")}`)) });
    const pages = await Promise.all([1, 2].map((id) => rewrite(`<p id=${id}></p>`, rewriter)));
    expect(pages).toEqual(["<p id=1>1</p>", "<p id=2>2</p>"]);
  });

  test("inserted text has the charset of the page", async () => {
    const page = new Response("<p></p>", { headers: { "content-type": 'text/html; Charset="ISO-8859-1"' } });
    const bytes = await on("p", { element: (e) => e.append("ü😀") })
      .transform(page)
      .arrayBuffer();
    expect(String.fromCharCode(...new Uint8Array(bytes))).toBe("<p>ü&#128512;</p>");
  });
});

describe("invalid input", () => {
  test("selectors, handlers and responses are checked", async () => {
    for (const selector of ["", "p +", "a:hover", `${":not(".repeat(99)}a${")".repeat(99)}`, "a ".repeat(9999)]) {
      expect(() => on(selector, {})).toThrow("invalid selector");
    }
    expect(() => on("p", { element: 1 as never })).toThrow("not a function");
    expect(() => new HTMLRewriter().transform("<p>" as never)).toThrow("needs a Response");
    const used = new Response("x");
    await used.text();
    expect(() => new HTMLRewriter().transform(used)).toThrow("already read");
    const wide = new Response("x", { headers: { "content-type": "text/html; charset=utf-16" } });
    expect(() => new HTMLRewriter().transform(wide)).toThrow("charset utf-16");
  });

  test("a :not that would match the wrong elements is refused", async () => {
    for (const inner of [".a.b", "p.a", "i, [a][b]", ".a:not(.b)", ":not(.a, .b)", ":nth-child(2)#a", "a/**/.b"]) {
      expect(() => on(`p:not(${inner})`, {})).toThrow('write "p:not(.a), p:not(.b)"');
    }
    for (const inner of [" .a , b ", '[a="].b,("]', ".a\\.b", ":nth-child(2n + 1)", "/* .a **/.b", ":not(.a), .b"]) {
      on(`p.a.b:not(${inner}).c, a.b`, {});
    }
    const remove = on("p:not(.a), p:not(.b)", { element: (e) => e.remove() });
    expect(await rewrite('<p class=a>1</p><p class="a b">2</p><p>3</p>', remove)).toBe('<p class="a b">2</p>');
  });

  test("the deepest selectors work", async () => {
    const rewriter = on(`${":not(".repeat(32)}b${")".repeat(32)}`, { element: (e) => e.remove() });
    expect(await rewrite("<a></a><b></b>", rewriter.on("a ".repeat(511), { element() {} }))).toBe("<a></a>");
  });

  test("too many selectors are refused", () => {
    const rewriter = new HTMLRewriter();
    for (let n = 0; n < 40; n++) rewriter.on("a".repeat(1000), {});
    expect(() => rewriter.transform(new Response(""))).toThrow("32 KiB");
  });

  for (const [what, start, piece] of [
    ["a tag with endless attributes", "<p ", "a "],
    ["endless nesting", "", "<b>"],
  ]) {
    test(
      `${what} ends only its request`,
      async () => {
        const source = `export async function requestHandler(ctx) {
        const piece = new TextEncoder().encode(${JSON.stringify(piece)}.repeat(5000));
        const body = ctx.query.has("small") ? "fine" : new ReadableStream({
          start: (c) => c.enqueue(new TextEncoder().encode(${JSON.stringify(start)})), pull: (c) => c.enqueue(piece) });
        return new HTMLRewriter().on("p", { element() {} }).transform(new Response(body)).text().catch((e) => e.name);
      }`;
        const gw = gateway({ modules: [{ source }], limits: { cpu: "20s" } });
        expect(await (await gw.fetch("/")).text()).toBe("RangeError");
        expect(await (await gw.fetch("/?small")).text()).toBe("fine");
      },
      { timeout: "30s" },
    );
  }

  test("unfinished rewrites count towards the memory limit", async () => {
    const source = `export async function requestHandler() {
      const kept = [], rewriter = new HTMLRewriter().on("a".repeat(1000), {});
      for (let n = 0; n < 200; n++) kept.push(rewriter.transform(new Response("x")));
      return "all";
    }`;
    const gw = gateway({ modules: [{ source }], limits: { cpu: "20s", memory: "8MiB" } });
    expect((await (await gw.fetch("/")).json()).code).toBe("module_limit");
  });
});

describe("memory", () => {
  /** Rewrites `count` times `piece` with 4 MiB of memory. `rules` is code that adds handlers to `rewriter`. */
  async function outcome(piece: string, count: number, rules: string): Promise<string> {
    const source = `export async function requestHandler() {
      const piece = new TextEncoder().encode(${JSON.stringify(piece)}), rewriter = new HTMLRewriter();
      const big = "x".repeat(50000);
      ${rules};
      let sent = 0;
      const body = new ReadableStream({ pull: (c) => (sent++ < ${count} ? c.enqueue(piece) : c.close()) });
      for await (const _ of rewriter.transform(new Response(body)).body);
      return { code: "fits" };
    }`;
    const gw = gateway({ modules: [{ source }], limits: { cpu: "20s", memory: "4MiB" } });
    return (await (await gw.fetch("/")).json()).code;
  }
  const links = 'rewriter.on("a", { element() {} })';

  for (const edit of ["append", "after"]) {
    test(`the content of ${edit} counts until the end tag`, async () => {
      const rules = `rewriter.on("li", { element(e) { e.${edit}(big, { html: true }); } })`;
      expect(await outcome("<li>a", 100, rules)).toBe("module_limit");
      expect(await outcome("<ul><li>a</ul>", 100, rules)).toBe("fits");
    });
  }

  test("each rule of an open element counts", async () => {
    const rules = 'for (let n = 0; n < 200; n++) rewriter.on("li", { element() {} })';
    expect(await outcome("<li>", 200, rules)).toBe("module_limit");
  });

  test("only open elements count", async () => {
    const closed = "<br><img><svg><path/></svg><ul><li><li></ul><script>a<b</script>";
    expect(await outcome(closed.repeat(100), 30, links)).toBe("fits");
    expect(await outcome("<i></b>".repeat(1000), 15, links)).toBe("module_limit");
  });

  test("a large value or comment is not a list of attributes", async () => {
    const words = "1 2 ".repeat(100_000);
    const page = `<svg><path d="${words}"/></svg><!--${words}-->`;
    expect((await rewrite(page, on("a", { element() {} }).onDocument({ comments() {} }))) === page).toBe(true);
  });
});

test("a compressed page of an upstream gets correct headers", async () => {
  const gzip = Uint8Array.from(atob("H4sIAAAAAAAAA7MpsCvOz0210S+wAwCwmmaECwAAAA=="), (letter) => letter.charCodeAt(0));
  const headers = { "content-type": "text/html", "content-encoding": "gzip", etag: '"1"', "content-digest": "x" };
  const source = `export const responseModifier = (ctx) =>
    new HTMLRewriter().on("p", { element(e) { e.append(" and more"); } }).transform(ctx.response);`;
  const service = upstream(() => new Response(gzip, { headers }));
  const gw = gateway({ modules: [{ source }], service, limits: { cpu: "5s" } });
  const answer = await gw.fetch("/", { headers: { "accept-encoding": "gzip" } });
  expect(await answer.text()).toBe("<p>some and more</p>");
  for (const name of ["content-encoding", "content-length", "content-digest"])
    expect(answer.headers.get(name)).toBeNull();
  expect(answer.headers.get("etag")).not.toBe('"1"');
});
