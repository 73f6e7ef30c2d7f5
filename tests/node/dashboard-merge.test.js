// The dashboard's three-way merge keeps both edits, or reports a conflict.

import assert from "node:assert/strict";
import { test } from "node:test";
import { isDeepStrictEqual } from "node:util";
import { mergeLines, mergeValues } from "../../dgate/manage/admin/src/dashboard/page/editor/merge.ts";

const ROUTE = {
  name: "shop",
  hosts: ["shop.test"],
  methods: ["GET"],
  priority: 1,
  headers: { "x-a": "1", "x-b": "2" },
  plugins: [
    { name: "ip-restriction", config: { allow: ["10.0.0.0/8"], deny: ["10.0.0.9"] } },
    { name: "cors", config: { origins: ["https://a.test", "https://b.test"], max_age: "1h" } },
    { name: "rate-limit", config: { limit: 5, window: "1m" } },
  ],
};

/** Returns a seeded function that picks an item of a list. */
function picker(seed) {
  return (items) => {
    seed = (Math.imul(seed, 1664525) + 1013904223) >>> 0;
    return items[Math.floor((seed / 2 ** 32) * items.length)];
  };
}

const containers = (value) => (typeof value === "object" ? [value, ...Object.values(value).flatMap(containers)] : []);

function randomEdit(pick) {
  const route = structuredClone(ROUTE);
  for (let count = pick([1, 2, 3]); count > 0; count--) {
    const target = pick(containers(route));
    const word = pick(["a", "b", "c"]);
    if (Array.isArray(target)) {
      const at = pick([...target.keys(), target.length]);
      const entry = target === route.plugins ? { name: word, config: {} } : word;
      const isNew = !target.some((known) => (known.name ?? known) === word);
      pick([() => isNew && target.splice(at, 0, entry), () => target.splice(at, 1), () => target.reverse()])();
    } else {
      const name = pick([...Object.keys(target).filter((name) => name !== "name"), "new"]);
      if (pick([true, false])) target[name] = pick([word, [word], { [word]: 1 }].slice(0, name === "plugins" ? 1 : 3));
      else delete target[name];
    }
  }
  return route;
}

/** Flattens a value into independent facts: the value at each path, and the order of each list. */
function facts(value, path = "") {
  if (typeof value !== "object") return { [path]: value };
  const isList = Array.isArray(value);
  const children = isList ? value.map((entry) => [entry.name ?? entry, entry]) : Object.entries(value);
  const own = { [path]: isList ? children.map(([name]) => name) : {} };
  return Object.assign(own, ...children.map(([name, child]) => facts(child, `${path} ${name}`)));
}

test("random pairs of edits give both edits and nothing else, or a conflict", () => {
  const pick = picker(166);
  const base = facts(ROUTE);
  let conflictCount = 0;
  for (let round = 0; round < 1000; round++) {
    const edits = [randomEdit(pick), randomEdit(pick)];
    const { value, conflicts } = mergeValues(ROUTE, ...edits);
    const context = JSON.stringify({ edits, value });
    assert.equal(mergeValues(ROUTE, ...edits.toReversed()).conflicts.length > 0, conflicts.length > 0, context);
    if (conflicts.length > 0) {
      conflictCount++;
      continue;
    }
    const sides = edits.map((edit) => facts(edit));
    const merged = facts(value);
    for (const path of Object.keys(Object.assign({}, base, ...sides, merged))) {
      const changed = sides.map((side) => side[path]).filter((fact) => !isDeepStrictEqual(fact, base[path]));
      for (const expected of changed.length ? changed : [base[path]]) {
        assert.deepEqual(merged[path], expected, `${path} in ${context}`);
      }
    }
  }
  assert.ok(conflictCount > 100 && conflictCount < 700, `${conflictCount} conflicts`);
});

test("an edit follows its plugin when the other edit moves it, and a conflict names its place", () => {
  const [restriction, cors, limit] = ROUTE.plugins;
  const limited = (count) => ({ ...limit, config: { ...limit.config, limit: count } });
  const merge = (mine, theirs) => mergeValues({ plugins: ROUTE.plugins }, { plugins: mine }, { plugins: theirs });
  assert.deepEqual(merge([restriction, cors, limited(9)], [limit, "key-auth", cors]), {
    value: { plugins: [limited(9), "key-auth", cors] },
    conflicts: [],
  });
  assert.deepEqual(merge([restriction, cors, limited(9)], [restriction, cors, limited(7)]).conflicts, [
    "plugins[rate-limit].config.limit",
  ]);
  assert.deepEqual(merge([restriction, cors, limited(9)], [restriction, cors]).conflicts, ["plugins"]);
});

test("source code is merged by lines, and adjacent changes conflict", () => {
  assert.deepEqual(mergeLines("a\nb\nc\n", "A\nb\nc\n", "a\nb\nC\n"), { value: "A\nb\nC\n", conflicts: [] });
  assert.deepEqual(mergeLines("a\nb\nc\n", "a\nb\nnew\nc\n", "a\nc\n"), {
    value: "a\nb\nnew\nc\n",
    conflicts: ["line 2"],
  });
});
