// What frameworks and packages expect of the globals while they load.

import os from "node:os";
import { expect, gateway, test } from "dgate/test";

async function answer(source: string): Promise<string> {
  return (await gateway({ modules: [{ source }] }).fetch("/")).text();
}

test("a port gets copies of the messages, in order, once it is started", async () => {
  const { port1, port2 } = new MessageChannel();
  const sent = { cups: 1 };
  const received: unknown[] = [];
  port1.addEventListener("message", (event) => received.push((event as MessageEvent).data));
  port2.postMessage(sent);
  sent.cups = 2;
  await scheduler.wait(0);
  expect(received).toEqual([]);
  port1.start();
  port2.postMessage(undefined);
  port2.close();
  port2.postMessage("too late");
  expect(received).toEqual([]);
  await scheduler.wait(0);
  expect(received).toEqual([{ cups: 1 }, undefined]);
  expect(() => port1.postMessage(() => {})).toThrow("could not be cloned");
});

test("a channel works at the top level, and moves buffers", async () => {
  const source = `const { port1, port2 } = new MessageChannel();
    const bytes = new ArrayBuffer(3);
    port2.postMessage(bytes, [bytes]);
    const { data } = await new Promise((resolve) => { port1.onmessage = resolve; });
    export const requestHandler = () => Response.json([bytes.byteLength, data.byteLength]);`;
  expect(await answer(source)).toBe("[0,3]");
});

test("process is an event emitter", () => {
  const calls: unknown[] = [];
  const listener = (value: unknown) => calls.push(value);
  expect(process.listeners("warning")).toEqual([]);
  expect(process.once("warning", listener)).toBe(process);
  expect(process.listeners("warning")).toEqual([listener]);
  expect([process.emit("warning", 1), process.emit("warning", 2), calls]).toEqual([true, false, [1]]);
  expect(process.on("exit", listener).removeAllListeners("exit").eventNames()).toEqual([]);
  expect(process.hrtime(process.hrtime())[1]).toBeGreaterThanOrEqual(0);
});

test("os reveals nothing about the machine", () => {
  expect([os.hostname(), os.platform(), os.cpus(), os.networkInterfaces()]).toEqual(["localhost", "linux", [], {}]);
});

test("invalid WebAssembly fails only for the code that waits for it", async () => {
  const source = `const lexer = WebAssembly.compile(new Uint8Array(8)).then(WebAssembly.instantiate);
    export const requestHandler = () => lexer.catch((error) => new Response(String(error)));`;
  expect(await answer(source)).toMatch(/^CompileError: invalid WebAssembly/);
});

test("a module that tests for WebAssembly finds it", async () => {
  for (const found of ['typeof WebAssembly === "object"', '"WebAssembly" in self', "!!globalThis.WebAssembly"]) {
    expect(await answer(`export const requestHandler = () => Response.json(${found});`)).toBe("true");
  }
});

test("a handler behind a Proxy is called with its object", async () => {
  const source = `function fetch() { return new Response(this.text); }
    export default { text: "traced", fetch: new Proxy(fetch, { get: () => undefined }) };`;
  expect(await answer(source)).toBe("traced");
});
