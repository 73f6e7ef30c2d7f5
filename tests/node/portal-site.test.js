// The developer portal's site builder.

import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { cpSync, existsSync, readFileSync, rmSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { project } from "./project.js";

/** A copy of the portal with more files. */
function portal(t, files) {
  const { root, write } = project(t, {}, ["marked", "@scalar"]);
  cpSync(join(import.meta.dirname, "../../plugins/js/developer-portal"), root, { recursive: true });
  write(files);
  const output = (file) => join(root, "public/developer-portal", file);
  return {
    root,
    build: () => spawnSync(process.execPath, ["scripts/build.js"], { cwd: root, encoding: "utf8" }),
    has: (file) => existsSync(output(file)),
    read: (file) => readFileSync(output(file), "utf8"),
  };
}

test("HTML pages and guides in subfolders are published until they are deleted", (t) => {
  const complete = "<!doctype html><title>Imprint</title>";
  const { build, has, read, root } = portal(t, {
    "pages/terms.html": "<h1>Terms of use</h1>",
    "pages/legal/imprint.html": complete,
    "pages/billing/1-index.md": "# Billing\n[a](2-invoices.md#due) [b](https://example.com/2-invoices.md)",
    "pages/billing/2-invoices.md": "# Invoices",
    "pages/billing/chart.svg": "<svg/>",
    "pages/billing/.draft.md": "no title",
    "public/developer-portal/by-hand.html": complete,
  });
  assert.equal(build().stderr, "");
  assert.match(read("terms.html"), /<title>Terms of use ·.*site-header.*<h1>Terms of use/s);
  assert.equal(read("legal/imprint.html"), complete);
  assert.match(read("billing/invoices.html"), /href="\/developer-portal\/billing\/">Billing.*<h1 id="invoices">/s);
  assert.match(read("billing/index.html"), /href="invoices#due">a.*href="https:\/\/example.com\/2-invoices.md">b/);
  assert.equal(JSON.parse(read("search.json")).at(-1).link, "/developer-portal/billing/invoices#invoices");
  assert.deepEqual(["billing/chart.svg", "billing/2-invoices.md", "layout.html"].map(has), [true, false, false]);

  rmSync(join(root, "pages/billing"), { recursive: true });
  assert.equal(build().stderr, "");
  assert.deepEqual(["billing/invoices.html", "billing/chart.svg", "by-hand.html"].map(has), [false, false, true]);
});

test("each heading has its own ID, including in a file from Windows with front matter", (t) => {
  const lines = [
    "\ufeff---",
    "author: Ann",
    "---",
    "#\u00a0Paging",
    "## Example",
    "## Example",
    "## Example 1",
    "## Search",
    "## The\u0301",
  ];
  const { build, read } = portal(t, { "pages/paging.MD": lines.join("\r\n") });
  assert.equal(build().stderr, "");
  const ids = Array.from(read("paging.html").matchAll(/<h\d id="(.*?)"/g), ([, id]) => id);
  assert.deepEqual(ids, ["paging", "example", "example-1", "example-1-1", "search-1", "thé"]);
});

test("a faulty page stops the build with one line, before anything is written", (t) => {
  for (const [file, content, message] of [
    ["more/paging.md", "Some text", 'more/paging.md has no title: start it with a line such as "# Pagination"'],
    ["errors.html", "<p>", "3-errors.md and errors.html have the same URL: rename one of them"],
    ["tea.md", Buffer.from("# Thé", "latin1"), "tea.md is not UTF-8 text: save it as UTF-8"],
    ["layout.html", "<body>", "layout.html lacks %CONTENT%: put it where a page's content belongs"],
  ]) {
    const { build, has } = portal(t, { [`pages/${file}`]: content });
    const { status, stderr } = build();
    assert.deepEqual([status, stderr], [1, `cannot build the portal: ${message}\n`]);
    assert.deepEqual(["index.html", "quickstart.html"].map(has), [true, false]);
  }
});
