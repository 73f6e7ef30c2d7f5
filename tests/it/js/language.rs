//! Tests that the language and its built-in objects behave as in V8.

use super::{assert_problem, gateway};
use dgate_tests::client::{Reply, get};
use dgate_tests::process::Process;
use serde_json::{Value, json};

/// Returns the value of this function body, which runs both as JavaScript and as TypeScript.
async fn value_of(body: &str) -> Value {
    let source = format!("export const requestHandler = async () => {{ {body} }};");
    let modules = [
        ("js", &*source, json!({"type": "javascript"})),
        ("ts", &*source, json!({})),
    ];
    let gateway = gateway(&modules, None);
    let value = get(gateway.addr(), "/js/").await.json();
    assert_eq!(get(gateway.addr(), "/ts/").await.json(), value);
    value
}

/// The response of the Admin API to a new module.
pub(super) async fn apply_module(module: Value) -> Reply {
    let gateway = gateway(&[], None);
    let change = json!({"modules": [module]});
    gateway.admin("POST", "/api/v1/apply", Some(change)).await
}

#[tokio::test]
async fn returns_source_text_of_functions() {
    // Each case is (prefix, function, suffix). Together they form an expression that evaluates to
    // the function, whose `toString` must return exactly the middle part.
    let cases = [
        ("", "function  named (a) { return 'é'; }", ""),
        ("", "async function* () {}", ""),
        ("", "async (a, b = () => 1) => (c) => ({ c })", ""),
        ("(x=>", "y=>x", ")()"),
        ("(x=>", "()=>2", ")()"),
        ("[()=>1,", "()=>2", ",()=>3][1]"),
        ("[", "class{m(){}}", "][0]"),
        ("({a(){},", "'m'(){}", "}).m"),
        ("", "class A { x = () => 1; static m() {} }", ""),
        (
            "",
            "class extends Object { m() {} constructor() { super(); } }",
            "",
        ),
        ("(class { static ", "async m() {}", " }).m"),
        ("new (class { ", "#m() {}", " m = this.#m; })().m"),
        ("({ ", "async *m() {}", " }).m"),
        ("({ ", "['m' + (() => 1)()]() {}", " }).m1"),
        (
            "Object.getOwnPropertyDescriptor({ ",
            "get m() { return 1; }",
            " }, 'm').get",
        ),
        ("[`€\n€`, /* \n */ ", "() => `a\r\nb`", "][1]"),
    ];
    let values = cases.map(|(before, text, after)| format!("{before}{text}{after}"));
    for separator in [",", ",\n", ",\r\n"] {
        let list = values.join(separator);
        let source = format!("export const requestHandler = () => [{list}].map(String);");
        let gateway = gateway(&[("m", &source, json!({"type": "javascript"}))], None);
        let texts = get(gateway.addr(), "/m/").await.json();
        assert_eq!(texts, json!(cases.map(|(_, text, _)| text)));
    }
}

#[tokio::test]
async fn returns_text_of_functions_without_javascript_source() {
    let library = "interface Unused {}\nexport function twice(n: number): number { return 2 * n; }
        export const requestHandler = twice;";
    let source = r"import { twice } from './library';
        export const requestHandler = () => ({
            runsTypeScriptFunction: new Function(`return (${twice})(21)`)() === 42,
            showsDynamicFunction: `${new Function('return 7')}`.includes('return 7'),
            hidesNativeFunctions: [Math.max, twice.bind(null), URL, Function.prototype.toString].every((f) => `${f}`.includes('[native code]')),
        });";
    let gateway = gateway(
        &[("m", source, json!({})), ("library", library, json!({}))],
        None,
    );
    assert_eq!(
        get(gateway.addr(), "/m/").await.json(),
        json!({"runsTypeScriptFunction": true, "showsDynamicFunction": true, "hidesNativeFunctions": true})
    );
}

#[tokio::test]
async fn starts_stack_with_error_summary() {
    let body = "class Missing extends Error {
            name = 'Missing';
            constructor(text) { super(text); Error.captureStackTrace(this, Missing); }
        }
        const plain = { name: 'Plain', message: 'old style' };
        Error.captureStackTrace(plain);
        const readsOwnStack = Object.defineProperty(new Error(), 'message', { get() { return typeof this.stack; } });
        const errors = [new RangeError('no stock'), new Error(), new Missing('a'), plain, new DOMException('b', 'AbortError'), readsOwnStack];
        return errors.map((error) => error.stack.split('\\n    at ')[0]);";
    let summaries = [
        "RangeError: no stock",
        "Error",
        "Missing: a",
        "Plain: old style",
        "AbortError: b",
        // `readsOwnStack`: its message getter sees a string as `stack`, without endless recursion.
        "Error: string",
    ];
    assert_eq!(value_of(body).await, json!(summaries));
}

#[tokio::test]
async fn stack_is_writable_but_not_enumerable() {
    let body = "return [undefined, null, 'mine', 7].map((value) => {
        const error = new Error('hidden');
        error.stack = value;
        return error.stack === value && JSON.stringify(error);
    });";
    // Each value is read back, and `stack` does not appear in the JSON.
    assert_eq!(value_of(body).await, json!(["{}", "{}", "{}", "{}"]));
}

#[tokio::test]
async fn supports_prepare_stack_trace_and_stack_trace_limit() {
    let body = "const holder = {};
        Error.prepareStackTrace = (_, sites) => sites;
        Error.captureStackTrace(holder);
        Error.prepareStackTrace = undefined;
        Error.stackTraceLimit = 0;
        return [Array.isArray(holder.stack), new Error('short').stack];";
    assert_eq!(value_of(body).await, json!([true, "Error: short"]));
}

#[tokio::test]
async fn compares_strings_by_collation() {
    let body = "const sorted = (list, options) => list.split(' ').sort((a, b) => a.localeCompare(b, 'en', options)).join(' ');
        return [
            sorted('pear Quince éclair apple Banana Apple _x 1'),
            sorted('Zoe Øre Straße Strasse Strat Ärger'),
            sorted('v10 v9 v1.10 v1.2', { numeric: true }),
            sorted('a A', { caseFirst: 'upper' }),
            ['a'.localeCompare('A'), 'a'.localeCompare('Á', undefined, { sensitivity: 'base' }), 'é'.localeCompare('e\\u0301')],
            '-2'.localeCompare('1', undefined, { numeric: true }),
            sorted('ка йа ик Иа Þór zoo'),
            ['a-b'.localeCompare('ab', 'en', { ignorePunctuation: true }), 'a\\u200bb'.localeCompare('ab'), '0'.localeCompare('1')],
            ['a10'.localeCompare('a2', 'en-u-kn'), 'a10'.localeCompare('a2', 'en-u-kn-true', { numeric: false }),
                'a'.localeCompare('A', 'en-u-kf-upper'), '€'.localeCompare('₹')],
        ];";
    let expected = json!([
        "_x 1 apple Apple Banana éclair pear Quince",
        "Ärger Øre Strasse Straße Strat Zoe",
        "v1.2 v1.10 v9 v10",
        "A a",
        [-1, 0, 0],
        -1,
        "zoo Þór Иа ик йа ка",
        [0, 0, -1],
        [1, -1, 1, -1],
    ]);
    assert_eq!(value_of(body).await, expected);
}

#[tokio::test]
async fn allows_deep_recursion_in_every_isolation() {
    // `localeCompare` is loaded on first use, which must also work at the deepest call.
    let source = "const depth = (n) => (n === 0 ? 'a'.localeCompare('b') + 1 : 1 + depth(n - 1));
        const atTopLevel = depth(5000);
        export const requestHandler = (ctx) => [atTopLevel, depth(ctx.query.has('endless') ? -1 : 5000)];";
    for isolation in ["shared", "request", "thread"] {
        let fields = json!({"isolation": isolation, "limits": {"cpu": "10s"}});
        let resources = super::modules_bundle(&[("m", source, fields)], None);
        // Uses a separate process, so that `just check-arm64` can run it in an emulator.
        let gateway = Process::start(json!({"resources": resources}));

        // Endless recursion fails, and leaves the full depth to the next request.
        assert_problem(
            &get(gateway.addr(), "/m/?endless").await,
            500,
            "module_limit",
        );
        assert_eq!(get(gateway.addr(), "/m/").await.json(), json!([5000, 5000]));
    }
}

#[tokio::test]
async fn compiles_long_string_literals() {
    let text = "function a(b){return b[0]+('é');};\n".repeat(50_000);
    let string = json!(text);
    for literal in [
        format!("{string}"),
        format!("`{text}`"),
        format!("`${{''}}{text}${{''}}`"),
    ] {
        let body = format!("const page = {literal};\nreturn [page.length, page.slice(-8)];");
        assert_eq!(
            value_of(&body).await,
            json!([text.chars().count(), "'é');};\n"])
        );
    }
}

/// A source without `import` or `export` is a script, which is not in strict mode.
#[tokio::test]
async fn runs_scripts_in_sloppy_mode() {
    // Strict mode forbids each of these statements. `010` is octal, so the counter is 8 + 2.
    let sloppy = "counter = 010; var package = 1; with ({ a: 2 }) counter += a;";
    for (first_lines, counter) in [
        ("counter = 1;", 1),
        (sloppy, 10),
        ("#!/bin/node\ncounter = await 3;", 3),
    ] {
        let source = format!(
            "{first_lines} function f() {{}} function f() {{ return this === globalThis; }} var URL = 1;
            addEventListener('fetch', (event) => event.respondWith(Response.json(
                {{ counter, thisIsGlobal: f(), urlType: typeof globalThis.URL, keepsSource: `${{f}}`.includes('this'), stack: new Error().stack }})));"
        );
        let gateway = gateway(&[("m", &source, json!({}))], None);
        let values = get(gateway.addr(), "/m/").await.json();
        assert_eq!(values["counter"], counter, "{first_lines}");
        assert_eq!(values["thisIsGlobal"], true, "{first_lines}");
        // The script's `var URL = 1` does not overwrite the built-in global.
        assert_eq!(values["urlType"], "function", "{first_lines}");
        assert_eq!(values["keepsSource"], true, "{first_lines}");

        // The error is created two lines after `first_lines`.
        let line = first_lines.lines().count() + 2;
        let stack = values["stack"].as_str().unwrap();
        assert!(stack.contains(&format!("m.ts:{line}:")), "{values}");
    }
}

#[tokio::test]
async fn uses_strict_mode_where_required() {
    // Each statement enables strict mode, in which assigning to an undeclared variable throws.
    for first_statement in ["'use strict';", "import 'dgate';", "export {};"] {
        let source =
            format!("{first_statement} counter = 1; addEventListener('fetch', () => {{}});");
        let message = apply_module(json!({"name": "m", "source": source}))
            .await
            .text();
        assert!(message.contains("counter is not defined"), "{message}");
    }
}

#[tokio::test]
async fn provides_process_global_to_source_that_never_names_it() {
    // Optional built-in modules are precompiled only if the source mentions them. The computed name
    // shows that `process` does not depend on that.
    let body = "return [typeof globalThis['pro' + 'cess'].env];";
    assert_eq!(value_of(body).await, json!(["object"]));
}

#[tokio::test]
async fn supports_atomic_add_but_not_wait() {
    let source = "export const requestHandler = () => {
        const words = new Int32Array(new SharedArrayBuffer(4));
        Atomics.add(words, 0, 2);
        try { Atomics.wait(words, 0, 2); } catch (error) {
            return { sum: words[0], waitError: error.name };
        }
    };";
    let gateway = gateway(&[("m", source, json!({}))], None);
    assert_eq!(
        get(gateway.addr(), "/m/").await.json(),
        json!({"sum": 2, "waitError": "TypeError"})
    );
}

#[tokio::test]
async fn finalization_registry_unregisters_token_once() {
    let source = "export const requestHandler = () => {
        const token = new Int32Array(new SharedArrayBuffer(4)), registry = new FinalizationRegistry(() => {});
        registry.register({}, 1, token);
        return { first: registry.unregister(token), second: registry.unregister(token) };
    };";
    let gateway = gateway(&[("m", source, json!({}))], None);
    assert_eq!(
        get(gateway.addr(), "/m/").await.json(),
        json!({"first": true, "second": false})
    );
}

#[tokio::test]
async fn time_origin_plus_performance_now_matches_date_now() {
    let source = "export function requestHandler() {
            const before = Date.now(), now = performance.timeOrigin + performance.now();
            return [now > before - 1000, now < Date.now() + 1000];
        }";
    let gateway = gateway(&[("m", source, json!({}))], None);
    assert_eq!(get(gateway.addr(), "/m/").await.text(), "[true,true]");
}

/// The runtime makes `Promise.prototype.constructor` an accessor, to attribute promises to
/// requests. Modules must still be able to use it like an ordinary property.
#[tokio::test]
async fn allows_replacing_promise_constructor() {
    let source = "export async function requestHandler() {
        const promise = Promise.resolve();
        const seen = { startsAsPromise: promise.constructor === Promise, enumerableKeys: Object.keys(Promise.prototype).length };
        promise.constructor = 'own';
        seen.onInstance = promise.constructor;
        seen.othersUnchanged = Promise.resolve().constructor === Promise;
        class Other extends Promise {}
        Promise.prototype.constructor = Other;
        seen.awaited = await Promise.resolve(1);
        seen.replacedOnPrototype = Promise.resolve().constructor === Other;
        return JSON.stringify(seen);
    }";
    let gateway = gateway(&[("m", source, json!({"limits": {"cpu": "20s"}}))], None);
    let expected = json!({
        "startsAsPromise": true,
        "enumerableKeys": 0,
        "onInstance": "own",
        "othersUnchanged": true,
        "awaited": 1,
        "replacedOnPrototype": true,
    });
    assert_eq!(get(gateway.addr(), "/m").await.json(), expected);
}
