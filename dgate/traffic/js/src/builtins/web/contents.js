// Reads the internal state of built-in objects, which is stored in private fields or in Rust, for `console` and
// `toEqual`. Reading has no side effects: it never starts a stream or consumes a body.
import { AbortSignal, CustomEvent, Event } from "dgate:events";
import { isPlatformPrototype, load } from "dgate:idl";
import native from "dgate:native";
import { URL, URLSearchParams } from "dgate:url";

const { getOwnPropertyDescriptors, getPrototypeOf } = Object;

const pick = (object, names) => names.map((name) => [name, object[name]]).filter(([, value]) => value !== undefined);
const list = (object) => ({ pairs: [...object] });
const value = (names) => (object) => ({ fields: pick(object, names) });
const message = (names) => (object) => ({ fields: pick(object, names), body: () => native.peekBody(object) });
const unique = (names) => (object) => ({ fields: pick(object, names), unique: true });

const EVENT = ["type", "defaultPrevented", "cancelable", "timeStamp"];
const { Context, Headers, Request, Response } = native.prototypes ?? {};
const readers = new Map([
  [Headers, (headers) => ({ ...list(headers), hidden: (name) => native.isCredential(name) })],
  [URLSearchParams.prototype, list],
  [URL.prototype, value(["href", "origin", "protocol", "username", "password", "host", "hostname", "port", "pathname", "search", "searchParams", "hash"])],
  [Request, message(["method", "url", "headers", "redirect", "bodyUsed"])],
  [Response, message(["status", "statusText", "headers", "ok", "redirected", "type", "url", "bodyUsed"])],
  [AbortSignal.prototype, unique(["aborted", "reason"])],
  [Event.prototype, unique(EVENT)],
  [CustomEvent.prototype, unique([...EVENT, "detail"])],
  [Context, (ctx) => ({
    name: "Context",
    ...unique(["id", "request", "response", "params", "client", "consumer", "namespace", "route", "service", "module", "attempt", "state"])(ctx),
  })],
]);

// Classes from lazily loaded modules are matched by name, to avoid loading them.
const blob = (names) => (object) => ({ fields: pick(object, names), body: () => load("dgate:web/blob").bytesIn(object) });
const optional = new Map([
  ["Blob", blob(["size", "type"])],
  ["File", blob(["name", "size", "type", "lastModified"])],
  ["FormData", list],
]);

// Calls all getters on a prototype, skipping any that throw, such as a released writer's `desiredSize`.
function getters(object, prototype) {
  const fields = [];
  for (const [name, { get }] of Object.entries(getOwnPropertyDescriptors(prototype))) {
    try {
      if (get !== undefined) fields.push([name, get.call(object)]);
    } catch {}
  }
  return fields;
}

// Returns a built-in object's state, or undefined for other objects:
//
// - `pairs` or `fields`: a list of `[name, value]` entries.
// - `unique`: set if the object has further state, so that it only equals itself.
// - `body()`: returns the body's bytes, null if there is no body, or undefined if it is unread.
// - `hidden(name)`: whether the value of a pair must not be logged.
export function contents(object) {
  for (let prototype = getPrototypeOf(object); prototype !== null; prototype = getPrototypeOf(prototype)) {
    if (readers.has(prototype)) return readers.get(prototype)(object);
    if (isPlatformPrototype(prototype)) return optional.get(prototype[Symbol.toStringTag])?.(object) ?? { fields: getters(object, prototype), unique: true };
  }
  return undefined;
}
