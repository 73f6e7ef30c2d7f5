// The `dgate/test` module: a Vitest-style test runner for user modules, with an in-process gateway, mock upstreams and
// `fetch` mocks. The runner, assertions, spies and fake timers are in `test/`.

import native from "dgate:native";
import { load } from "dgate:idl";
import { abortable } from "dgate:runtime";

const { isObject } = load("dgate:comparison");
const runner = load("dgate:test/runner");
const spies = load("dgate:test/spies");

const { currentScope, requireFunction } = runner;

export const { afterAll, afterEach, beforeAll, beforeEach, describe, test } = runner;
export const it = test;
export const expect = load("dgate:test/expect").expect;
export const fn = spies.fn;
export const spyOn = spies.spyOn;
export const vi = load("dgate:test/timers").withTimers(spies.vi);

// ---- Test gateway ----

function parseDocument({ id, data, version, revision }) {
  const document = { id, data: JSON.parse(data), version };
  if (revision !== undefined) document.revision = revision;
  return document;
}

const producer = () => load("dgate:queues/producer");

const messagesIn = (options) => (options?.send === undefined ? undefined : producer().encodeSendOption(options.send));

class Documents {
  #name;
  #request;
  constructor(name, request) {
    this.#name = name;
    this.#request = request;
  }

  get name() {
    return this.#name;
  }

  async get(id, options) {
    const found = await this.#request({ method: "get", id: String(id), options });
    return found && parseDocument(found);
  }

  async put(id, data, options) {
    const json = JSON.stringify(data);
    if (json === undefined) throw new TypeError("a value without a JSON form cannot be stored");
    return parseDocument(await this.#request({ method: "put", id: String(id), json, options, send: messagesIn(options) }));
  }

  async increment(id, options = {}) {
    return await this.#request({ method: "increment", id: String(id), json: JSON.stringify(options) });
  }

  async delete(id, options) {
    await this.#request({ method: "delete", id: String(id), options, send: messagesIn(options) });
  }

  async list(options) {
    const { items, next } = await this.#request({ method: "list", options });
    return { items: items.map(parseDocument), next };
  }

  send(body, options) {
    return this.#queue().send(body, options);
  }

  sendBatch(messages, options) {
    return this.#queue().sendBatch(messages, options);
  }

  metrics() {
    return this.#queue().metrics();
  }

  #queue() {
    return producer().open(this.#name, 0, (_, request) => this.#request(request));
  }
}

const ERROR_CLASSES = [EvalError, RangeError, ReferenceError, SyntaxError, TypeError, URIError];

/** Recreates an exception that was thrown in a module's engine. */
function toError({ name, message }) {
  const ErrorClass = ERROR_CLASSES.find((known) => known.name === name) ?? Error;
  const error = new ErrorClass(message);
  if (name !== "" && name !== error.name) error.name = name;
  return error;
}

class Gateway {
  #id;
  #client;
  constructor(options) {
    if (!isObject(options)) throw new TypeError("gateway needs its options, at least `project`, `plugins` or `modules`");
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
    return new Documents(collection, (request) => native.testState(this.#id, collection, request));
  }
  channel(name) {
    const { fromHandle } = load("dgate:broadcast/channel");
    return fromHandle(`${name}`, native.testChannel(this.#id, `${name}`));
  }
  async runJob(module, options = {}) {
    if (typeof module !== "string") throw new TypeError("runJob needs the name of a module");
    if (!isObject(options)) throw new TypeError("runJob: the options must be an object, such as { cron }");
    const { cron, ...others } = options;
    const [unknown] = Object.keys(others);
    if (unknown !== undefined) throw new TypeError(`runJob: unknown option \`${unknown}\`: expected cron`);
    if (cron !== undefined && typeof cron !== "string") throw new TypeError("runJob: `cron` must be a string");
    const exception = await native.testRunJob(this.#id, module, cron);
    if (exception !== null) throw toError(exception);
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
  const mock = { pattern, handler, requests: [], hasEnded: currentScope() };
  mocks = [...mocks.filter((other) => !other.hasEnded()), mock];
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
  const mock = mocks.findLast(({ pattern, hasEnded }) => !hasEnded() && url.search(pattern) >= 0);
  if (mock === undefined) throw new TypeError(`no mockFetch for ${request.method} ${url}`);
  return runHandler(mock, request);
}

native.testReady(runner, serve);
