// Tests the `WebAssembly` API and its limits in a gateway with one worker.

import assert from "node:assert/strict";
import { after, test } from "node:test";
import { configured } from "./gateway.js";
import { KIT, SHARING, START } from "./wasm-modules.js";

const gateway = await configured({ proxy: { workers: 1 } });
after(gateway.close);

const PRELUDE = `
  const compile = (text) => new WebAssembly.Module(Uint8Array.fromBase64(text));
  const KIT = compile("${KIT}");
  const kit = (call = (n) => n) => new WebAssembly.Instance(KIT, { host: { call } }).exports;
  const thrown = (work) => { try { work(); } catch (error) { return error.name; } };`;

let modules = 0;

/** Deploys a handler with this body, and returns a function that requests it with a query. */
async function deploy(body, fields = {}) {
  const name = `m${modules++}`;
  const source = `${PRELUDE}
    async function answer(query) { ${body} }
    export default { fetch: async (request) => Response.json(await answer(new URL(request.url).searchParams)) };`;
  await gateway.api("PUT", `module/default/${name}`, { source, type: "javascript", ...fields });
  await gateway.api("PUT", `route/default/${name}`, { paths: [`/${name}`], plugins: [`module/${name}`] });
  return async (query = "") => (await fetch(`${gateway.proxy}/${name}?${query}`)).json();
}

const resultOf = async (body, fields) => (await deploy(body, fields))();

test("values, exceptions and traps cross the boundary", async () => {
  const result = await resultOf(`
    const object = {};
    const e = kit(() => { throw object; });
    let caught;
    try { e.callHost(0); } catch (error) { caught = error; }
    return [e.add("2", 3.5), e.same(object) === object, e.swap(2n ** 64n - 1n, 0.5).map(String), caught === object,
      thrown(() => e.swap(1, 1)), thrown(e.crash), thrown(() => kit(1)), thrown(() => compile("AAAA")), thrown(() => e.table.get(2))];`);
  const errors = ["TypeError", "RuntimeError", "LinkError", "CompileError", "RangeError"];
  assert.deepEqual(result, [5, true, ["0.5", "-1"], true, ...errors]);
});

test("instances share the memory, the table and the globals that JavaScript has created", async () => {
  const result = await resultOf(`
    const memory = new WebAssembly.Memory({ initial: 1 });
    const table = new WebAssembly.Table({ element: "anyfunc", initial: 2 });
    const total = new WebAssembly.Global({ value: "i32", mutable: true }, 10);
    const { add } = kit();
    table.set(1, add);
    const link = (env) => new WebAssembly.Instance(compile("${SHARING}"), { env: { memory, table, total, ...env } }).exports;
    const first = link({ step: 1 });
    const second = link({ step: new WebAssembly.Global({ value: "i32" }, 5) });
    return [first.bump(), second.bump(), total.value, new Uint8Array(memory.buffer)[0], second.memory === memory,
      table.get(0) === second.bump, table.get(1) === add, thrown(() => link({ step: 1, table: kit().table }))];`);
  assert.deepEqual(result, [11, 16, 16, 16, true, true, true, "LinkError"]);
});

test("tables and globals keep JavaScript values through collections", async () => {
  const result = await resultOf(`
    const [first, second] = [{}, {}];
    const table = new WebAssembly.Table({ element: "externref", initial: 2 }, first);
    const global = new WebAssembly.Global({ value: "externref", mutable: true }, first);
    table.grow(1, second);
    for (let i = 0; i < 5000; i++) table.set(1, [i]);
    const before = global.value === first;
    global.value = second;
    return [table.get(0) === first, table.get(1), table.get(2) === second, before, global.value === second];`);
  assert.deepEqual(result, [true, [4999], true, true, true]);
});

test("a table takes the functions of other instances, and no others", async () => {
  const result = await resultOf(`
    const e = kit();
    e.table.set(0, kit((n) => n * 3).callHost);
    e.table.set(1, kit().add);
    return [e.slot(0), thrown(() => e.slot(1)), thrown(() => e.table.set(0, () => 1))];`);
  assert.deepEqual(result, [15, "RuntimeError", "TypeError"]);
});

test("growth detaches the buffer, and a transferred buffer outlives its instance", async () => {
  const result = await resultOf(
    `
    let e = kit(() => before.byteLength);
    const before = e.memory.buffer;
    const inImport = e.growAndCall();
    const moved = new Uint8Array(e.memory.buffer.transfer());
    moved[9] = 4;
    const seen = new Uint8Array(e.memory.buffer)[9];
    e = null;
    for (let i = 0; i < 200; i++) kit();
    return [inImport, moved.length, seen, moved[9]];`,
    { limits: { memory: "8MiB" } },
  );
  assert.deepEqual(result, [0, 131072, 4, 4]);
});

test("an endless recursion through instances is a RangeError", async () => {
  const result = await resultOf(
    `
    const [a, b] = [kit(), kit()];
    const viaImport = kit((n) => viaImport.callHost(n));
    let chain = a.callHost;
    for (let i = 0; i < 20; i++) chain = kit(chain).callHost;
    const viaNewInstances = () => kit(viaNewInstances).callHost(0);
    a.table.grow(4);
    b.table.grow(4);
    a.table.set(5, b.slot);
    b.table.set(5, a.slot);
    return [thrown(() => viaImport.callHost(0)), thrown(() => a.slot(5)), thrown(viaNewInstances), chain(3)];`,
    { limits: { memory: "2GiB" } },
  );
  assert.deepEqual(result, ["RangeError", "RangeError", "RangeError", 3]);
});

test("the values that WebAssembly has dropped do not count towards the memory limit", async () => {
  const body = "const e = kit(); for (let i = 0; i < 200; i++) e.same(new Uint8Array(256 << 10)); return true;";
  assert.equal(await resultOf(body, { limits: { memory: "8MiB" } }), true);
});

test("loops, start functions, memories, tables and instances end at their limits", async () => {
  const ask = await deploy(
    `const kept = [];
    const work = {
      spin: () => kit().spin(),
      spinInImport: () => kit(() => { for (;;); }).callHost(0),
      start: () => new WebAssembly.Instance(compile("${START}")),
      memory: () => kit().memory.grow(1000),
      table: () => kit().table.grow(5e6),
      instances: () => { for (;;) kept.push(kit()); },
    }[query.get("work")];
    if (work) thrown(work);
    return "fine";`,
    { limits: { cpu: "300ms", memory: "8MiB" } },
  );
  for (const work of ["spin", "spinInImport", "start", "memory", "table", "instances"]) {
    assert.equal((await ask(`work=${work}`)).code, "module_limit", work);
    assert.equal(await ask(), "fine");
  }
});

test("the wait for the compiler counts towards the wall limit", async () => {
  const body = `for (let n = 0; ; n++) {
    const withSection = [...Uint8Array.fromBase64("${KIT}"), 0, 4, 0, n & 255, n >> 8, n >> 16];
    new WebAssembly.Module(new Uint8Array(withSection));
  }`;
  const problem = await resultOf(body, { limits: { wall: "200ms", cpu: "1m" } });
  assert.equal(problem.code, "module_limit");
});

test("large bytes must be imported", async () => {
  const message = await resultOf("return WebAssembly.compile(new Uint8Array(5 << 20)).catch(String);");
  assert.match(message, /^CompileError: .*4 MiB.*import wasm from/);
});

// wasmtime aborts the process unless a thread's calls end in reverse order. Run this after each of its upgrades.
test("calls that pause, trap and move between threads in any order keep their results", async () => {
  const body = `
    const [before, inside, depth] = ["before", "inside", "depth"].map((name) => Number(query.get(name)));
    for (const end = Date.now() + before; Date.now() < end; );
    const descend = (left) => {
      const e = query.has("shared") ? (globalThis.shared ??= kit((n) => globalThis.next(n))) : kit(descend);
      globalThis.next = descend;
      if (left > 0) return e.churn(inside, left - 1);
      if (query.has("trap")) thrown(e.crash);
      for (const end = Date.now() + before; Date.now() < end; );
      return 0;
    };
    return descend(depth);`;
  const asks = [];
  for (const isolation of ["request", "request", "shared", "shared", "thread"])
    asks.push(await deploy(body, { isolation }));
  let seed = 180;
  const below = (limit) => {
    seed = (seed * 48271) % 2147483647;
    return seed % limit;
  };
  const client = async (plan) => {
    for (const { ask, query, depth } of plan) assert.equal(await ask(query), depth, query);
  };
  const step = () => {
    const depth = 1 + below(4);
    const flags = ["trap", "shared"].filter(() => below(2)).join("&");
    const query = `before=${below(3) * 4}&inside=${1 + below(3) * 3e6}&depth=${depth}&${flags}`;
    return { ask: asks[below(asks.length)], query, depth };
  };
  await Promise.all(Array.from({ length: 8 }, () => client(Array.from({ length: 10 }, step))));
});
