// Replaces standard methods that behave differently in QuickJS than in V8. The implementations are loaded on first use.
import { load } from "dgate:idl";
import native from "dgate:native";

const replace = (object, name, value) => Object.defineProperty(object, name, { value, writable: true, configurable: true });

// QuickJS has no locale support, so delegate to the built-in `Intl`.
function localize(prototype, name, kind) {
  const { [name]: method } = {
    [name](locales = undefined, options = undefined) {
      return load("dgate:intl/intl").toLocale(kind, this, locales, options);
    },
  };
  replace(prototype, name, method);
}
localize(Date.prototype, "toLocaleString", "date-time");
localize(Date.prototype, "toLocaleDateString", "date");
localize(Date.prototype, "toLocaleTimeString", "time");
localize(Number.prototype, "toLocaleString", "number");
localize(BigInt.prototype, "toLocaleString", "bigint");
localize(Array.prototype, "toLocaleString", "list");
localize(Object.getPrototypeOf(Uint8Array.prototype), "toLocaleString", "list");

// Few languages have special case mappings, so these wrappers only warn when such a language is requested.
for (const name of ["toLocaleLowerCase", "toLocaleUpperCase"]) {
  const original = String.prototype[name];
  const { [name]: method } = {
    [name](locales = undefined) {
      if (locales !== undefined) load("dgate:intl/locale").checkCases(locales);
      return original.call(this);
    },
  };
  replace(String.prototype, name, method);
}

// The engine does not retain function source code, and its `localeCompare` orders strings by code point.
const nativeToString = Function.prototype.toString;
const overrides = {
  toString() { return load("dgate:language/functions").textOf(this) ?? nativeToString.call(this); },
};
Function.prototype.toString = overrides.toString;
String.prototype.localeCompare = native.localeCompare;

// These two patches slow down `RegExp` and `Date`, so they are only loaded when needed.
if (native.readsLastMatch()) load("dgate:language/last_match");

const offsetIn = (month, year = new Date().getUTCFullYear()) => new Date(Date.UTC(year, month)).getTimezoneOffset();
// Some zones equal UTC only today.
const needsUtc = native.usesUtc && [offsetIn(0), offsetIn(6), offsetIn(0, 1800)].some((offset) => offset !== 0);
if (needsUtc) load("dgate:language/utc");
if (needsUtc || offsetIn(0) !== offsetIn(6)) load("dgate:language/local_time");

if (native.hasFakeClock) load("dgate:test/clock");
