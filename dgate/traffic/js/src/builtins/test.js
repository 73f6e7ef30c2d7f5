// The `dgate/test` module: a Vitest-style test runner for user modules, with an in-process gateway, mock upstreams and
// `fetch` mocks. Assertions and spies are in `test/`.

import native from "dgate:native";
import { load } from "dgate:idl";
import { abortable } from "dgate:runtime";

const { isObject } = load("dgate:comparison");
const { each } = load("dgate:test/each");
const { unawaited } = load("dgate:test/expect");

const spies = load("dgate:test/spies");

export const expect = load("dgate:test/expect").expect;
export const fn = spies.fn;
export const spyOn = spies.spyOn;
export const vi = spies.vi;

// ---- Test runner ----

const tests = [];
const root = { name: "", mode: "run", before: [], after: [], parent: null };
let group = root;
let running = false;
/** Whether a test or a group is marked with `only`. */
let hasOnly = false;

const requireOutsideTest = (what) => {
  if (running) throw new TypeError(`${what} belongs outside of tests`);
};
const requireFunction = (fn, what) => {
  if (typeof fn !== "function") throw new TypeError(`${what} needs a function`);
};

function add(name, fn, mode, timeout) {
  requireOutsideTest("test");
  if (mode !== "todo") requireFunction(fn, "test");
  const groups = [];
  for (let at = group; at; at = at.parent) groups.unshift(at);
  if (groups.some((g) => g.mode === "skip")) mode = mode === "todo" ? mode : "skip";
  const only = mode === "only" || groups.some((g) => g.mode === "only");
  hasOnly ||= only;
  const names = [...groups.map((g) => g.name).filter((n) => n !== ""), String(name)];
  tests.push({ name: names.join(" "), fn, mode, only, groups, timeout: native.testDuration(String(timeout ?? "5s")) });
}

export const test = (name, fn, options) => add(name, fn, "run", options?.timeout);
test.skip = (name, fn) => add(name, fn, "skip");
test.only = (name, fn, options) => add(name, fn, "only", options?.timeout);
test.todo = (name) => add(name, undefined, "todo");
export const it = test;

function addGroup(name, fn, mode) {
  requireOutsideTest("describe");
  requireFunction(fn, "describe");
  group = { name: String(name), mode, before: [], after: [], parent: group };
  try {
    if (fn() !== undefined) throw new TypeError("the function of describe must not be async or return a value");
  } finally {
    group = group.parent;
  }
}

export const describe = (name, fn) => addGroup(name, fn, "run");
describe.skip = (name, fn) => addGroup(name, fn, "skip");
describe.only = (name, fn) => addGroup(name, fn, "only");

for (const declare of [test, test.skip, test.only, describe, describe.skip, describe.only]) declare.each = each(declare);

export function beforeEach(fn) {
  requireOutsideTest("beforeEach");
  requireFunction(fn, "beforeEach");
  group.before.push(fn);
}

export function afterEach(fn) {
  requireOutsideTest("afterEach");
  requireFunction(fn, "afterEach");
  group.after.unshift(fn);
}

const list = () =>
  JSON.stringify({
    only: hasOnly,
    tests: tests.map(({ name, mode, only, timeout }) => ({
      name,
      mode: mode === "todo" ? "todo" : mode === "skip" || (hasOnly && !only) ? "skip" : "run",
      timeout,
    })),
  });

/** Rejects with `error()` after `limit` milliseconds. `work` continues until the test ends. */
function withTimeout(work, limit, error) {
  let timer;
  const deadline = new Promise((_, reject) => {
    // Extend the timeout by the time spent loading modules.
    const wait = (time) => {
      const before = native.testLoadingTime();
      timer = setTimeout(() => {
        const loading = native.testLoadingTime() - before;
        if (loading > 0) wait(loading);
        else reject(error());
      }, time);
    };
    wait(limit);
  });
  return Promise.race([work, deadline]).finally(() => clearTimeout(timer));
}

async function run(at) {
  const { fn, groups, timeout } = tests[at];
  const failures = [];
  const attempt = async (work) => {
    const timeoutError = () => {
      const error = new Error(`it took longer than ${timeout} ms (test(name, fn, { timeout }))`);
      error.name = "Timeout";
      return error;
    };
    try {
      await withTimeout(work(), timeout, timeoutError);
      return true;
    } catch (error) {
      failures.push(error);
      return false;
    }
  };
  mocks = mocks.filter((mock) => !mock.temporary);
  unawaited.clear();
  vi.clearAllMocks();
  running = true;
  const isSetUp = await attempt(async () => {
    for (const { before } of groups) for (const hook of before) await hook();
  });
  if (isSetUp) await attempt(async () => fn());
  for (const { after } of groups.toReversed()) for (const hook of after) await attempt(async () => hook());
  running = false;
  if (failures.length > 0) throw failures[0];
  for (const error of unawaited) throw error;
}

// ---- Test gateway ----

function parseDocument({ id, data, version, revision }) {
  const document = { id, data: JSON.parse(data), version };
  if (revision !== undefined) document.revision = revision;
  return document;
}

class Documents {
  #request;
  constructor(request) {
    this.#request = request;
  }

  async get(id, options) {
    const found = await this.#request({ method: "get", id: String(id), options });
    return found && parseDocument(found);
  }

  async put(id, data, options) {
    const json = JSON.stringify(data);
    if (json === undefined) throw new TypeError("a value without a JSON form cannot be stored");
    return parseDocument(await this.#request({ method: "put", id: String(id), json, options }));
  }

  async increment(id, options = {}) {
    return await this.#request({ method: "increment", id: String(id), json: JSON.stringify(options) });
  }

  async delete(id, options) {
    await this.#request({ method: "delete", id: String(id), options });
  }

  async list(options) {
    const { items, next } = await this.#request({ method: "list", options });
    return { items: items.map(parseDocument), next };
  }
}

class Gateway {
  #id;
  #client;
  constructor(options) {
    if (!isObject(options)) throw new TypeError("gateway needs its options, at least { modules: […] } or { plugins: […] }");
    this.#id = native.testGateway(JSON.stringify(options));
    this.#client = options.client?.ip;
  }
  fetch(input, init) {
    try {
      const url = input instanceof Request ? input : new URL(input, "http://localhost");
      const request = new Request(url, init);
      const signal = native.signalOf(request);
      if (signal?.aborted) return Promise.reject(signal.reason);
      const [operation, response] = native.testFetch(this.#id, request, init?.client?.ip ?? this.#client ?? "127.0.0.1");
      if (signal) abortable(signal, operation, response);
      return response;
    } catch (error) {
      return Promise.reject(error);
    }
  }
  collection(name) {
    const collection = String(name);
    return new Documents((request) => native.testState(this.#id, collection, request));
  }
  settled() {
    return native.testSettled(this.#id);
  }
  counted(name, labels) {
    return this.#totals("counter", name, labels).sum;
  }
  gauge(name, labels) {
    const { count, sum } = this.#totals("gauge", name, labels);
    return count > 0 ? sum : undefined;
  }
  observed(name, labels) {
    return this.#totals("histogram", name, labels);
  }
  #totals(kind, name, labels = {}) {
    const { metrics } = JSON.parse(native.testRecorded(this.#id));
    const expectedLabels = Object.entries(labels);
    const hasLabels = (series) => expectedLabels.every(([label, value]) => (series.labels[label] ?? "") === String(value ?? ""));
    const matching = metrics.filter((series) => series.kind === kind && series.name === name && hasLabels(series));
    const total = (field) => matching.reduce((sum, series) => sum + series[field], 0);
    return { count: total("count"), sum: total("sum") };
  }
  get logFields() {
    return JSON.parse(native.testRecorded(this.#id)).logFields;
  }
  get logs() {
    return Object.freeze(JSON.parse(native.testLogs(this.#id)).map(Object.freeze));
  }
}

export const gateway = (options) => new Gateway(options);

// ---- Mock upstreams and fetch ----

const upstreams = new Map();
let nextUpstreamId = 1;

class Upstream {
  requests = [];
  constructor(url) {
    this.url = url;
  }
  // Serializes as its URL when passed in the gateway options.
  toJSON() {
    return this.url;
  }
}

export const upstream = (handler = () => new Response(null)) => {
  requireFunction(handler, "upstream");
  const id = nextUpstreamId++;
  const server = new Upstream(native.testUpstream(id));
  upstreams.set(id, { requests: server.requests, handler });
  return server;
};
upstream.down = () => new Upstream(native.testDown());

let mocks = [];

export function mockFetch(target, handler) {
  requireFunction(handler, "mockFetch");
  let pattern = target;
  if (!(target instanceof RegExp)) {
    const parts = String(target instanceof URL ? target.href : target).split("*");
    pattern = new RegExp(`^${parts.map((p) => p.replace(/[\\^$.*+?()[\]{}|/]/g, "\\$&")).join("[^]*")}$`);
  }
  const mock = { pattern, handler, requests: [], temporary: running };
  mocks.push(mock);
  return {
    requests: mock.requests,
    restore() {
      mocks = mocks.filter((other) => other !== mock);
    },
  };
}

async function runHandler({ requests, handler }, request) {
  // The handler gets a clone, so that the test can still read the recorded body.
  requests.push(request);
  const response = await handler(request.clone());
  if (!(response instanceof Response)) throw new TypeError("the handler must return a Response");
  return response;
}

/** Handles a mocked request. Called from Rust with an upstream's ID, or 0 for a `fetch`. */
function serve(id, request) {
  if (id !== 0) return runHandler(upstreams.get(id), request);
  const url = request.url.split("#", 1)[0];
  const mock = mocks.findLast(({ pattern }) => url.search(pattern) >= 0);
  if (mock === undefined) throw new TypeError(`no mockFetch for ${request.method} ${url}`);
  return runHandler(mock, request);
}

native.testReady(list, run, serve);
