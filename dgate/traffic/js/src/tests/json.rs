//! The native JSON conversion gives the same results as `JSON.stringify` and `JSON.parse`.

use super::{call_handler, compiled, module};

/// For each of `values`, `Response.json` and the global `JSON.stringify` must equal the engine's
/// serializer. For each of `texts`, `json()` and the global `JSON.parse` must equal the engine's
/// parser. Errors must have the same class. The response lists the differences.
const COMPARISON_MODULE: &str = r#"
    const keys = [];
    const keyed = { toJSON(key) { keys.push(key); return key; } };
    const circle = { list: [] };
    circle.list.push(circle);
    let deep = 1;
    for (let i = 0; i < 200; i++) deep = i % 2 ? [deep] : { deep };
    const sparse = [1, , 3];
    class Point { x = 1; get y() { return 2; } }
    class Told { toJSON() { return { told: [true] }; } }
    // These record each call, so a getter or trap that runs twice is a difference.
    const noted = (name, value) => (keys.push(name), value);
    const spied = (target) => new Proxy(target, { get: (_, key) => noted(String(key), target[key]) });
    const noisyCircle = { get first() { return noted("first", 1); }, get self() { return noisyCircle; } };
    const shared = { a: 1 };
    const values = [
      noisyCircle, [shared, shared, { shared }], spied({ a: 1 }), spied([1]), { inner: spied(keyed) }, spied(() => 1),
      { toJSON: () => new Told() }, { toJSON: () => new Date(0) }, { toJSON: () => spied(keyed) }, { toJSON: () => 1n }, { toJSON: () => () => 1 },
      Object.defineProperty(new Map(), "toJSON", { get: () => noted("toJSON", undefined) }), { run: Object.assign(() => 1, keyed) },
      Object.setPrototypeOf(new Number(3), Object.prototype), (function () { return arguments; })(1), "x\n".repeat(1000) + "ä",
      null, true, false, 0, -0, 1, -1, 2147483648, 2 ** 53, 1e15, 1e21, 1e-7, 0.1, -1.5, 1 / 3, NaN, Infinity,
      5e-324, 1.7976931348623157e308, "", "a", "ä€😀", 'quote" back\\ slash/', "\0\b\t\n\v\f\r\x1f\x7f\u2028",
      "\ud800", "a\udc00b", [], {}, [[]], [{}], sparse, [undefined, () => 1, Symbol("s")], deep, keyed, [keyed, { key: keyed }],
      { a: undefined, b: () => 1, c: Symbol("s"), d: 1 }, { a: undefined }, { 2: "two", b: 1, 1: "one" },
      { "": 1, "\ud800": 2, 'q"': 3, "ä": 4, __proto__: null }, { ["__proto__"]: 1 }, new Point(), new Told(), [new Told(), new Date(0)],
      new Date(NaN), new Number(3), new String("s"), new Boolean(false), Object(1n), new Map([[1, 2]]), new Uint8Array(3),
      Object.create({ inherited: 1 }), Object.create(null), Object.assign(Object.create(null), { a: [1] }),
      new Proxy([1, 2], {}), new Proxy({ a: 1 }, {}), new Proxy({}, { ownKeys: () => ["x"], getOwnPropertyDescriptor: () => ({ value: 1, enumerable: true, configurable: true }), get: (_, k) => k === "toJSON" ? undefined : k }),
      Object.defineProperty({ seen: 1 }, "hidden", { value: 1 }), { get made() { return [1]; } }, { get bad() { throw new RangeError("bad"); } },
      JSON.rawJSON?.("1.50") ?? null, [JSON.rawJSON?.("true") ?? null], circle, 1n, { big: 1n }, undefined, () => 1, Symbol("s"), new Error("e"), /x/,
      Object.fromEntries(Array.from({ length: 40 }, (_, i) => ["key" + i, { ["key" + (39 - i)]: i }])),
      new URL("http://h/p?q"), globalThis.JSON, Math, { toJSON: 1 }, { toJSON() { return undefined; } }, [{ toJSON() { return undefined; } }],
    ];
    const texts = [
      "null", "true", "false", "0", "-0", "1", "-1", "1.0", "1e3", "-1.5e-3", "2147483648", "9007199254740993", "18446744073709551616",
      "123456789012345678901234567890", "0.1", "5e-324", "1e999", "-1e999", "1.7976931348623158e308", "0.30000000000000004", "2.2250738585072011e-308",
      '""', '"a"', '"ä€😀"', '"\\u0041\\n\\/\\""', '"\\ud83d\\ude00"', '"\\ud800"', '"\u2028"', "[]", "{}", "[1,[2,[3]]]", ' [ 1 , 2 ] ', "\t{\n}\r",
      '{"a":1,"b":{"a":2}}', '{"b":1,"1":2,"a":3,"0":4}', '{"a":1,"a":2}', '{"__proto__":{"x":1}}', '{"a":{"__proto__":1}}', '{"constructor":1,"":2}',
      '{"Ã¤":1}', '{"ä":1}', '{"Ã¶":1,"ö":2}', `{"${"k".repeat(39)}":1,"${"k".repeat(40)}":2,"${"k".repeat(41)}":3}`,
      ...[7, 8, 9, 100].map((length) => JSON.stringify(Array.from({ length }, (_, i) => ({ id: i, name: "n" + i, 1: [i] })))),
      "[".repeat(200) + "]".repeat(200), "", " ", "x", "nul", "[1,]", "{a:1}", "{'a':1}", '{"a"}', "[1 2]", "1 2", "01", "-", "-01", "1e", "1e+", "1E+2", "999999999999999", "-9007199254740993", "[,1]", '{"a":1,}', '{,"a":1}', "[1}", '"\\x"', '"a\\"b"c', "nullx", "+1", ".5", "1.", '"', '"\n"', "NaN", "\ufeff1", "\v1",
      JSON.stringify(Object.fromEntries(Array.from({ length: 40 }, (_, i) => ["key" + i, { ["key" + (39 - i)]: i }]))),
    ];
    const shape = (value) => {
      if (typeof value !== "object" || value === null) return [Object.is(value, -0) ? "-0" : typeof value, String(value)];
      const own = Object.getOwnPropertyDescriptors(value);
      return [Object.getPrototypeOf(value) === Array.prototype ? "array" : Object.getPrototypeOf(value) === Object.prototype ? "object" : "other",
        Reflect.ownKeys(own).map((key) => [key, own[key].writable, own[key].enumerable, own[key].configurable, shape(own[key].value)])];
    };
    const outcome = async (work) => {
      keys.length = 0;
      try {
        return JSON.stringify([await work(), keys]);
      } catch (error) {
        return error.name;
      }
    };
    export const requestHandler = async () => {
      const different = [];
      const compare = async (what, ours, theirs) => {
        const [one, two] = [await outcome(ours), await outcome(theirs)];
        if (one !== two) different.push(`${what}: ${one} is not ${two}`);
      };
      // With a second argument, the engine writes the text.
      const engineStringify = (value) => JSON.stringify(value, undefined);
      for (const [at, value] of values.entries()) {
        await compare(`global ${at}`, () => [typeof JSON.stringify(value), JSON.stringify(value)], () => [typeof engineStringify(value), engineStringify(value)]);
        const text = () => {
          const json = engineStringify(value);
          if (json === undefined) throw new TypeError("no form");
          return json;
        };
        await compare(`value ${at}`, () => Response.json(value).text(), text);
      }
      BigInt.prototype.toJSON = function (key) { return `${key} ${this}`; };
      await compare("BigInt", () => JSON.stringify({ id: 1n, all: [2n ** 70n] }), () => '{"id":"id 1","all":["0 1180591620717411303424"]}');
      delete BigInt.prototype.toJSON;
      await compare("options", () => JSON.stringify({ a: [1], b: 2 }, ["a"], 1), () => '{\n "a": [\n  1\n ]\n}');
      await compare("no argument", () => [typeof JSON.stringify(), JSON.stringify.name, JSON.stringify.length], () => ["undefined", "stringify", 3]);
      // With a second argument, the engine parses the text.
      const engineParse = (text) => JSON.parse(text, undefined);
      const parsed = (parse, text) => () => {
        try {
          return shape(parse(text));
        } catch (error) {
          return String(error);
        }
      };
      for (const text of texts)
        await compare(`text ${text.slice(0, 60)}`, async () => shape(await new Response(text).json()), () => shape(engineParse(text.replace(/^\ufeff/, ""))));
      for (const text of [...texts, '"\ud800"', '{"\udc00":1}', "1\0", '"\0"'])
        await compare(`string ${text.slice(0, 60)}`, parsed(JSON.parse, text), parsed(engineParse, text));
      // From about the 17th time, the writer knows the keys of an object by its shape.
      const changes = [
        () => {}, (o) => delete o.a, (o) => (o.c = 3), (o) => (o[0] = 0), Object.freeze, (o) => Object.setPrototypeOf(o, Told.prototype),
        (o) => Object.defineProperty(o, "a", { enumerable: false }), (o) => Object.defineProperty(o, "b", { get: () => 5 }),
        (o) => (o.a = { toJSON: () => delete o.b }),
      ];
      for (const [at, change] of changes.entries()) {
        for (let i = 0; i < 40; i++) Response.json({ a: 1, b: 2 });
        const make = () => { const object = { a: 1, b: 2 }; change(object); return object; };
        await compare(`change ${at}`, () => Response.json(make()).text(), () => engineStringify(make()));
      }
      return different.join("\n") || `${values.length} values, ${texts.length} texts`;
    };"#;

#[tokio::test]
async fn native_json_matches_the_engine() {
    let module = compiled(&module(COMPARISON_MODULE));
    let output = call_handler(&module).await.unwrap();
    assert!(output.ends_with(" texts"), "{output}");
}

/// Serialized JSON counts towards the limit even though it is stored outside the engine's heap.
#[tokio::test]
async fn serialized_json_counts_towards_the_memory_limit() {
    let mut module = module(
        "const long = 'x'.repeat(1 << 20);
         export const requestHandler = () => Response.json(new Array(64).fill(long));",
    );
    module.limits.memory = Some(dgate_core::units::Size::mib(16));
    let output = call_handler(&compiled(&module)).await;
    assert_eq!(output.unwrap_err().code(), "module_limit");
}

#[tokio::test]
async fn a_cycle_in_a_large_value_is_a_type_error() {
    let mut module = module(
        "const value = { long: 'x'.repeat(1 << 20) };
         value.self = value;
         export const requestHandler = () => {
           try { return JSON.stringify(value); } catch (error) { return error.name; }
         };",
    );
    module.limits.memory = Some(dgate_core::units::Size::mib(16));
    assert_eq!(call_handler(&compiled(&module)).await.unwrap(), "TypeError");
}

#[tokio::test]
async fn top_level_code_can_stringify_a_large_value() {
    let module = module(
        "const json = JSON.stringify(['x'.repeat(2 << 20)]);
         export const requestHandler = () => String(json.length);",
    );
    assert_eq!(call_handler(&compiled(&module)).await.unwrap(), "2097156");
}

#[tokio::test]
async fn a_module_cannot_catch_the_time_limit_of_stringify() {
    let mut module = module(
        "import { getSync, setSync } from 'dgate/cache';
         const rows = new Array(100_000).fill(1);
         export const requestHandler = () => {
           if (getSync('outcome')) return getSync('outcome');
           setSync('outcome', 'interrupted');
           try { for (;;) JSON.stringify(rows); } catch { setSync('outcome', 'caught'); }
         };",
    );
    module.limits.cpu = Some(dgate_core::units::Duration::from_millis(200));
    let module = compiled(&module);
    let error = call_handler(&module).await.unwrap_err();
    assert_eq!(error.code(), "module_limit");
    assert_eq!(call_handler(&module).await.unwrap(), "interrupted");
}
