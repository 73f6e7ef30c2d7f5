// The `dgate/state` module: access to collections of JSON documents. `state_request.rs` parses and executes the
// requests.

import { load, tag } from "dgate:idl";
import native from "dgate:native";

function parseDocument({ id, data, version, revision }) {
  const document = { id, data: JSON.parse(data), version };
  if (revision !== undefined) document.revision = revision;
  return document;
}

const producer = () => load("dgate:queues/producer");

const messagesIn = (options) => (options?.send === undefined ? undefined : producer().encodeSendOption(options.send));

class Collection {
  #name;
  constructor(name) { this.#name = name; }

  get name() { return this.#name; }

  async get(id, options) {
    const found = await native.stateRequest(this.#name, { method: "get", id: String(id), options });
    return found && parseDocument(found);
  }

  async put(id, data, options) {
    const json = JSON.stringify(data);
    if (json === undefined) throw new TypeError("a value without a JSON form cannot be stored");
    return parseDocument(await native.stateRequest(this.#name, { method: "put", id: String(id), json, options, send: messagesIn(options) }));
  }

  async increment(id, options = {}) {
    return await native.stateRequest(this.#name, { method: "increment", id: String(id), json: JSON.stringify(options) });
  }

  async delete(id, options) {
    await native.stateRequest(this.#name, { method: "delete", id: String(id), options, send: messagesIn(options) });
  }

  async list(options) {
    const { items, next } = await native.stateRequest(this.#name, { method: "list", options });
    return { items: items.map(parseDocument), next };
  }

  send(body, options) { return producer().open(this.#name).send(body, options); }

  sendBatch(messages, options) { return producer().open(this.#name).sendBatch(messages, options); }

  metrics() { return producer().open(this.#name).metrics(); }
}

tag(Collection);

export const collection = (name) => new Collection(String(name));

export const isPersistent = () => native.stateIsPersistent();
