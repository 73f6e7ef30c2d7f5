//! Tests of `dgate module types`, `dgate module run` and `dgate module test`. The name of a test
//! starts with its command, or with `commands` if it covers several.

use dgate_tests::process::{CommandOutput, TestDir};
use std::path::Path;

/// The exit code for an invalid configuration, which includes a module that does not compile.
const INVALID_CONFIG: i32 = 78;
/// The exit code for invalid arguments. Other failures exit with 1.
const USAGE_ERROR: i32 = 2;

/// A module that logs, greets, and throws on line 7 if the query has `boom`.
const HELLO: &str = r#"import type { Context } from "dgate";

export function requestHandler(ctx: Context) {
  console.warn("asked for", ctx.params.name);
  if (ctx.query.has("boom")) {
    const nothing: any = null;
    return nothing.text;
  }
  return { text: `Hello, ${ctx.params.name}!` };
}
"#;

/// A module with a syntax error at 2:9.
const BROKEN: &str = "export function requestHandler() {\n  const = 1;\n}\n";

/// A test file with one test, which passes.
const PASSING_TEST: &str = "import { test } from 'dgate/test';\ntest('a', () => {});\n";

fn lines(text: &str) -> Vec<&str> {
    text.lines().collect()
}

#[track_caller]
fn assert_exit_code(output: &CommandOutput, code: i32) {
    assert_eq!(
        output.code,
        Some(code),
        "{}\n{}",
        output.stdout,
        output.stderr
    );
}

#[test]
fn types_prints_declarations() {
    let dir = TestDir::new();
    let output = dir.run(&["module", "types"]);
    assert_exit_code(&output, 0);
    assert_eq!(output.stdout, dgate::js::TYPES);
}

#[test]
fn types_writes_editor_files() {
    let dir = TestDir::new();
    let read = |name: &str| std::fs::read_to_string(dir.path().join(name)).unwrap();
    let output = dir.run(&["module", "types", "--out", "a/b"]);
    assert_exit_code(&output, 0);
    assert_eq!(output.stdout, "");
    assert_eq!(read("a/b/dgate.d.ts"), dgate::js::TYPES);
    for option in [
        "strict",
        "isolatedModules",
        "experimentalDecorators",
        "allowImportingTsExtensions",
    ] {
        assert!(read("a/b/tsconfig.json").contains(&format!("\"{option}\": true")));
    }
}

#[test]
fn types_replaces_declarations_but_not_tsconfig() {
    let dir = TestDir::new();
    let read = |name: &str| std::fs::read_to_string(dir.path().join(name)).unwrap();
    dir.write("a/b/tsconfig.json", "{}");
    dir.write("a/b/dgate.d.ts", "old");
    let output = dir.run(&["module", "types", "--out", "a/b"]);
    assert_exit_code(&output, 0);
    assert_eq!(
        read("a/b/tsconfig.json"),
        "{}",
        "an existing tsconfig.json is kept"
    );
    let expected_note =
        "kept a/b/tsconfig.json: modules need `\"lib\": [\"ES2024\"]` and `\"types\": []` in it";
    assert!(output.stderr.contains(expected_note), "{}", output.stderr);
    assert_eq!(read("a/b/dgate.d.ts"), dgate::js::TYPES);
}

/// Runs [`HELLO`] on the route `/hello/{name}`.
fn run_hello(request: &str) -> CommandOutput {
    let dir = TestDir::new().file("hello.ts", HELLO);
    dir.run(&[
        "module",
        "run",
        "hello.ts",
        "--path",
        "/hello/{name}",
        "--request",
        request,
    ])
}

#[test]
fn run_prints_response_to_stdout_but_log_to_stderr() {
    let output = run_hello("GET /hello/Ann%20B?x=1");
    assert_exit_code(&output, 0);
    let expected =
        "HTTP/1.1 200 OK\ncontent-type: application/json\n\n{\"text\":\"Hello, Ann B!\"}";
    assert_eq!(output.stdout, expected);
    assert_eq!(output.stderr, "warn  hello: asked for Ann B\n");
}

#[test]
fn run_prints_404_for_request_outside_route() {
    let output = run_hello("/other");
    assert_exit_code(&output, 0);
    assert!(output.stdout.starts_with("HTTP/1.1 404 Not Found\n"));
}

#[test]
fn run_rejects_request_path_without_slash() {
    assert_exit_code(&run_hello("GET hello"), USAGE_ERROR);
}

#[test]
fn run_fails_for_missing_file() {
    assert_exit_code(&TestDir::new().run(&["module", "run", "none.ts"]), 1);
}

#[test]
fn run_shows_positions_of_exceptions() {
    let dir = TestDir::new().file("hello.ts", HELLO);
    let output = dir.run(&["module", "run", "hello.ts", "--request", "/?boom"]);
    assert_exit_code(&output, 1);
    assert!(
        output
            .stdout
            .starts_with("HTTP/1.1 500 Internal Server Error\n")
    );
    let cause = "requestHandler: TypeError: cannot read property 'text' of null";
    let expected = [
        "warn  hello: asked for undefined",
        &format!("error hello: {cause}"),
        "    at requestHandler (hello.ts:7:12)",
        "hello.ts:7:12",
        "6 |     const nothing: any = null;",
        "7 |     return nothing.text;",
        "  |            ^",
        &format!("dgate: module `hello`: {cause}"),
    ];
    assert_eq!(lines(&output.stderr), expected);
}

#[test]
fn run_shows_positions_of_syntax_errors() {
    let dir = TestDir::new()
        .file(
            "m.ts",
            "import \"./broken\";\nexport const requestHandler = () => 1;\n",
        )
        .file("broken.ts", BROKEN);
    let output = dir.run(&["module", "run", "m.ts"]);
    assert_exit_code(&output, INVALID_CONFIG);
    assert_eq!(output.stdout, "");
    let error_lines = lines(&output.stderr);
    assert!(
        error_lines[0].starts_with("broken.ts:2:9: "),
        "{error_lines:?}"
    );
    assert_eq!(error_lines[2..4], ["2 |   const = 1;", "  |         ^"]);
}

#[test]
fn commands_suggest_valid_name_for_module_file() {
    let source = "export const requestHandler = () => 'x';\n";
    let dir = TestDir::new()
        .file("userProfile.ts", source)
        .file("userProfile.test.ts", "import { gateway, test } from 'dgate/test';\ntest('x', async () => { await gateway({ modules: ['./userProfile'] }).fetch('/'); });\n");
    let expected = "userProfile.ts: module names are in lower case: rename the file, for example to `user-profile.ts`";
    // `check` exits with 78 for any error in the file. `run` and `test` do so only for code that
    // does not compile, and here only the file name is wrong.
    for (args, code) in [
        (&["module", "run", "userProfile.ts"][..], 1),
        (&["check", "userProfile.ts"], INVALID_CONFIG),
        (&["module", "test"], 1),
    ] {
        let output = dir.run(args);
        assert_exit_code(&output, code);
        let message = format!("{}{}", output.stdout, output.stderr);
        assert!(message.contains(expected), "{message}");
    }
}

#[test]
fn run_uses_echo_upstream_without_handler() {
    let module = "export const requestModifier = (ctx) => ctx.request.headers.set('x-m', 'seen');";
    let dir = TestDir::new()
        .file("m.js", module)
        .file("body", "from a file");
    let request_args = [
        "--header",
        "X-Mine: 1",
        "--body",
        "@body",
        "--request",
        "POST /a?b",
    ];
    let output = dir.run(&[&["module", "run", "m.js"][..], &request_args].concat());
    assert_exit_code(&output, 0);

    // The body follows the head, and describes the request that the upstream received.
    let body = output.stdout.split("\n\n").nth(1).unwrap();
    let echo: serde_json::Value = serde_json::from_str(body).unwrap();
    assert_eq!(
        (&echo["method"], &echo["path"]),
        (&"POST".into(), &"/a?b".into())
    );
    assert_eq!(echo["body"], "from a file");
    for pair in [["x-mine", "1"], ["x-m", "seen"]] {
        let headers = echo["headers"].as_array().unwrap();
        assert!(headers.contains(&serde_json::json!(pair)), "{headers:?}");
    }
}

#[test]
fn test_passes_for_repository_modules() {
    let modules = Path::new(env!("CARGO_MANIFEST_DIR")).join("../plugins/js");
    let mut total = 0;
    // One process for all modules would come close to the time limit of a command.
    for entry in std::fs::read_dir(modules).unwrap() {
        let folder = entry.unwrap().path();
        let name = folder.file_name().unwrap().to_str().unwrap();
        if !folder.join(format!("{name}.test.ts")).exists() {
            continue;
        }
        let output = TestDir::new().run(&["module", "test", folder.to_str().unwrap()]);
        assert_exit_code(&output, 0);

        // The summary is `N passed`.
        let summary = lines(&output.stdout).pop().unwrap();
        let (passed, word) = summary.split_once(' ').unwrap();
        assert_eq!(word, "passed");
        total += passed.parse::<u32>().unwrap();
    }
    // The lower bound shows that the test files were found.
    assert!(total > 300, "{total}");
}

/// A folder with tests that pass, fail in different ways, or are skipped.
fn dir_with_mixed_results() -> TestDir {
    TestDir::new().file("hello.ts", HELLO).file(
        "deep/er/hello.test.ts",
        r#"import { describe, expect, gateway, test } from "dgate/test";

const source: string = "export const requestHandler = () => { throw new Error('no'); };";
const gw = gateway({ modules: [{ source, name: "thrower" }] });

describe("group", () => {
  test("fails", async () => {
    expect((await gw.fetch("/")).status).toBe(200);
  });
  test("passes", () => {
    expect(gw.logs[0].message).toMatch("Error: no");
  });
  test("lacks await", () => {
    expect(Promise.resolve(1)).resolves.toBe(1);
  });
});
test("never ends", () => { for (;;); }, { timeout: "100ms" });
test("hangs", () => new Promise((resolve) => setTimeout(resolve, 600000)), { timeout: "100ms" });
test("runs after timeouts", async () => {
  expect((await gw.fetch("/")).status).toBe(500);
});
test.skip("left out", () => {});
test.todo("to be written");
"#,
    )
}

#[test]
fn test_reports_each_kind_of_result() {
    let dir = dir_with_mixed_results();
    let output = dir.run(&["module", "test"]);
    assert_exit_code(&output, 1);
    let assert_line = |expected_line: &str| {
        let found = output
            .stdout
            .lines()
            .any(|line| line.trim() == expected_line);
        assert!(found, "{expected_line:?} is not in\n{}", output.stdout);
    };
    for expected_line in [
        "deep/er/hello.test.ts",
        "AssertionError: expected 500 toBe 200",
        "deep/er/hello.test.ts:8:42",
        "8 |     expect((await gw.fetch(\"/\")).status).toBe(200);",
        "error thrower: requestHandler: Error: no",
        "AssertionError: await is missing before expect(…).resolves.toBe",
        // The runtime interrupts the loop of `never ends`.
        "Timeout: it took longer than 100ms",
        // A timer of `dgate/test` ends the wait of `hangs`, with its own message.
        "Timeout: it took longer than 100 ms (test(name, fn, { timeout }))",
        "skip  left out",
        "todo  to be written",
        "2 passed, 4 failed, 1 skipped, 1 todo",
    ] {
        assert_line(expected_line);
    }
}

#[test]
fn test_filter_ignores_case() {
    let dir = dir_with_mixed_results();
    let output = dir.run(&["module", "test", "deep", "--filter", "RUNS after"]);
    assert_exit_code(&output, 0);
    assert!(output.stdout.ends_with("\n1 passed\n"), "{}", output.stdout);
}

#[test]
fn test_fails_when_filter_matches_nothing() {
    let dir = dir_with_mixed_results();
    let output = dir.run(&["module", "test", "--filter", "nothing like it"]);
    assert_exit_code(&output, 1);
    assert!(output.stderr.contains("no test has `nothing like it`"));
    assert!(output.stderr.contains("hint: "));
}

#[test]
fn test_exits_with_1_without_tests() {
    let dir = TestDir::new();

    let output = dir.run(&["module", "test"]);
    assert_exit_code(&output, 1);
    assert!(output.stderr.starts_with("dgate: no tests found\nhint: "));
    assert_exit_code(&dir.run(&["module", "test", "nowhere"]), 1);
}

#[test]
fn test_exits_with_2_for_unknown_option() {
    let dir = TestDir::new();
    assert_exit_code(&dir.run(&["module", "test", "--wrong"]), USAGE_ERROR);
}

#[test]
fn test_exits_with_78_when_one_file_does_not_compile() {
    let dir = TestDir::new().file("a.test.ts", PASSING_TEST);
    dir.write(
        "b.test.ts",
        "import { tset } from 'dgate/test';\ntset('a', () => {});\n",
    );
    let output = dir.run(&["module", "test"]);
    assert_exit_code(&output, INVALID_CONFIG);
    assert!(
        output
            .stdout
            .contains("b.test.ts:1:10: `dgate/test` does not export `tset`")
    );
    assert!(output.stdout.ends_with("\n1 passed, 1 file not compiled\n"));
}

#[test]
fn test_exits_with_1_when_one_file_throws_while_loading() {
    let dir = TestDir::new().file("a.test.ts", PASSING_TEST);
    dir.write(
        "b.test.ts",
        "import { test } from 'dgate/test';\nthrow new Error('early');\n",
    );
    let output = dir.run(&["module", "test"]);
    assert_exit_code(&output, 1);
    assert!(output.stdout.contains("Error: early"), "{}", output.stdout);
}

#[test]
fn test_skips_dependency_or_hidden_folders() {
    let dir = TestDir::new();
    dir.write(
        "node_modules/x.test.ts",
        "throw new Error('not looked at');",
    );
    dir.write(".git/x.test.ts", "throw new Error('not looked at');");
    // The command fails because it finds no tests.
    assert_exit_code(&dir.run(&["module", "test"]), 1);

    // It succeeds with one test, so it has not loaded the files that throw.
    dir.write("a.test.ts", PASSING_TEST);
    assert_exit_code(&dir.run(&["module", "test"]), 0);
}

#[test]
fn run_rejects_import_of_test_api() {
    let dir = TestDir::new();
    dir.write("m.ts", PASSING_TEST);
    let output = dir.run(&["module", "run", "m.ts"]);
    assert_exit_code(&output, INVALID_CONFIG);
    assert!(
        output
            .stderr
            .contains("m.ts:1:22: `dgate/test` can only be imported by"),
        "{}",
        output.stderr
    );
}

#[test]
fn test_provides_documented_test_api() {
    let dir = TestDir::new().file(
        "play.test.ts",
        r#"import { expect, gateway, mockFetch, test, upstream } from "dgate/test";
await Promise.resolve("top level await");

test("an upstream records each attempt", async () => {
  const up = upstream(() => { throw new Error("breaks off"); });
  const gw = gateway({ modules: [], service: { urls: [up], retry: { attempts: 1 } } });
  expect((await (await gw.fetch("/")).json()).code).toBe("upstream_reset");
  expect(up.requests.map((r) => r.url)).toEqual([`${up.url}/`, `${up.url}/`]);
});
test("bodies stream both ways and stay in the record", async () => {
  const encode = (text: string) => new TextEncoder().encode(text);
  const slowly = async function* () { for (const text of ["a", "b"]) { await new Promise((r) => setTimeout(r, 5)); yield encode(text); } };
  const stream = () => { const from = slowly(); return new ReadableStream({ async pull(c) { const { done, value } = await from.next(); done ? c.close() : c.enqueue(value); } }); };
  const up = upstream(async (request) => new Response(stream(), { headers: { "x-got": await request.text() } }));
  const response = await gateway({ modules: [], service: up }).fetch("/", { method: "POST", body: stream() });
  expect(response.headers.get("x-got")).toBe("ab");
  expect(await response.text()).toBe("ab");
  expect(await up.requests[0].text()).toBe("ab");
});
test("fetch uses the latest matching mock, and fails without one", async () => {
  const source = "export const requestHandler = async () => (await fetch('https://example.com/a?b')).text();";
  const gw = gateway({ modules: [{ source }] });
  expect((await gw.fetch("/")).status).toBe(500);
  expect(gw.logs.at(-1)!.message).toMatch("no mockFetch for GET https://example.com/a?b");
  mockFetch("https://example.com/*", () => new Response("one"));
  const two = mockFetch(/a\?b$/, () => new Response("two"));
  expect(await (await gw.fetch("/")).text()).toBe("two");
  two.restore();
  expect(await (await gw.fetch("/")).text()).toBe("one");
  expect(two.requests).toHaveLength(1);
});
test("permissions also apply to mocks and secrets", async () => {
  const source = `import { get } from "dgate/secrets";
    export const requestHandler = async () => await (await fetch("http://10.0.0.7/")).text() + await get("key");`;
  mockFetch("http://10.0.0.7/", () => new Response("a"));
  const textOrError = async (more: object) => {
    const gw = gateway({ modules: [{ source }], secrets: { key: "b" }, ...more });
    const response = await gw.fetch("/");
    return response.ok ? response.text() : gw.logs.at(-1)!.message;
  };
  expect(await textOrError({})).toBe("ab");
  expect(await textOrError({ permissions: { net: ["10.0.0.7"], secrets: ["key"] } })).toBe("ab");
  expect(await textOrError({ permissions: { net: ["10.0.0.7"] } })).toMatch("permissions.secrets");
  expect(await textOrError({ permissions: { net: [], secrets: ["key"] } })).toMatch("http://10.0.0.7 is not in permissions.net");
});
test("settled waits for a background write to a collection, which validates calls", async () => {
  const source = `import { collection } from "dgate/state";
    export function requestHandler(ctx) {
      ctx.waitUntil(new Promise((done) => setTimeout(done, 20)).then(() => collection("c").put("a", { n: 1 })));
      return "now";
    }`;
  const schema = { type: "object", properties: { n: { type: "integer" } }, additionalProperties: false };
  const gw = gateway({ modules: [{ source }], collections: [{ name: "c", schema }], namespace: "other" });
  expect(await (await gw.fetch("/")).text()).toBe("now");
  await gw.settled();
  const documents = gw.collection("c");
  expect(await documents.get("a")).toEqual({ id: "a", data: { n: 1 }, version: 1 });
  await expect(documents.put("b", { n: "x" })).rejects.toMatchObject({ code: "invalid" });
  await expect(documents.put("a", { n: 2 }, { if_version: 0 })).rejects.toMatchObject({ code: "conflict" });
  await expect(gw.collection("d").get("a")).rejects.toMatchObject({ code: "not_found" });
});
test("a signal cancels", async () => {
  const stop = new AbortController();
  const gw = gateway({ modules: [], service: upstream(() => new Promise<Response>(() => {})) });
  const pending = gw.fetch("/", { signal: stop.signal });
  setTimeout(() => stop.abort(), 10);
  await expect(pending).rejects.toMatchObject({ name: "AbortError" });
});
test("invalid options are rejected", async () => {
  const reject = (options: any, text: string) => expect(gateway(options).fetch("/")).rejects.toThrow(text);
  await reject({ modules: [], other: 1 }, "unknown field `other`");
  await reject({ modules: ["./none"] }, "module `./none` not found");
  await reject({ modules: [{ source: "export const = 1" }] }, "1:14: ");
  await reject({ modules: [], route: { pathz: [] } }, "unknown field `pathz`");
});
test("values are compared by their structure", () => {
  expect({ a: undefined, m: new Map([[1, { x: [1] }]]), s: new Set([{ y: 1 }]) }).toEqual({ m: new Map([[1, { x: [1] }]]), s: new Set([{ y: 1 }]) });
  expect([1, undefined]).not.toEqual([1]);
  expect(new Uint8Array([1])).not.toEqual(new Uint8Array([2]));
  expect({ a: { b: 1, c: 2 } }).toMatchObject({ a: { b: 1 } });
  expect(() => { throw new RangeError("far"); }).toThrow(RangeError);
  expect(() => expect(1).toBe(2)).toThrow("expected 1 toBe 2");
  expect(0.1 + 0.2).toBeCloseTo(0.3);
});
"#,
    );
    let output = dir.run(&["module", "test"]);
    assert_exit_code(&output, 0);
    assert!(output.stdout.ends_with("\n8 passed\n"), "{}", output.stdout);
}

/// A folder with a module that responds with two secrets, and with two tests for it.
fn dir_with_secret_reader() -> TestDir {
    let source = "import { get } from 'dgate/secrets';\n\
        export const requestHandler = async () => `${await get('file')} ${await get('variable')}`;\n";
    let test = "import { expect, gateway, test } from 'dgate/test';\n\
        const fetchText = async (options) => (await gateway({ modules: ['./m'], ...options }).fetch('/')).text();\n\
        test('uses the secrets of the command line', async () => expect(await fetchText()).toBe('one two'));\n\
        test('the secrets option takes precedence', async () => expect(await fetchText({ secrets: { file: '1' } })).toBe('1 two'));\n";
    TestDir::new()
        .file("m.ts", source)
        .file("m.test.js", test)
        .file("one.txt", "one")
        .env("TWO", "two")
}

#[test]
fn commands_read_secrets_from_file_or_environment() {
    let dir = dir_with_secret_reader();
    let secrets = ["--secret", "file=@one.txt", "--secret", "variable=env:TWO"];
    let output = dir.run(&[&["module", "run", "m.ts"][..], &secrets].concat());
    assert_exit_code(&output, 0);
    assert!(output.stdout.ends_with("\n\none two"), "{output:?}");
    let output = dir.run(&[&["module", "test"][..], &secrets].concat());
    assert_exit_code(&output, 0);
    assert!(output.stdout.ends_with("\n2 passed\n"), "{output:?}");
}

#[test]
fn commands_reject_invalid_secret_without_showing_it() {
    let dir = dir_with_secret_reader();
    for (invalid_secret, expected_text) in [
        ("file=hunter2", "NAME=@FILE"),
        ("file=@hunter2", "No such file"),
        ("file=env:UNSET", "`UNSET` is not set"),
    ] {
        for command in ["run", "test"] {
            let output = dir.run(&["module", command, "m.ts", "--secret", invalid_secret]);
            assert_exit_code(&output, 1);
            assert!(output.stderr.contains(expected_text), "{output:?}");
            assert!(!output.stderr.contains("=hunter2"), "{output:?}");
        }
    }
}

#[test]
fn test_supports_case_tables_mock_functions_and_spies() {
    let source = r#"import { describe, expect, fn, spyOn, test } from "dgate/test";
import * as dgate from "dgate";
describe.each([{ user: { name: "Ann" } }])("for $user.name.", () => {
  test.each([[1.5, "a", { b: "c" }]])("%i %j %o, case %# or %$, 100%% $1 $x", () => {});
});
test.skip.each([1])("skipped %d", () => {});
const shared = fn();
test.each([1, 2])("calls are cleared %d", () => { shared(); expect(shared).toHaveBeenCalledOnce(); });
test("accessors are restored one by one", () => {
  const object = { get a() { return 1; }, set a(_) {} };
  const before = Object.getOwnPropertyDescriptor(object, "a");
  const get = spyOn(object, "a", "get").mockReturnValue(2);
  const set = spyOn(object, "a", "set");
  get.mockRestore();
  object.a = object.a;
  expect(set).toHaveBeenCalledWith(1);
  set.mockRestore();
  expect(Object.getOwnPropertyDescriptor(object, "a")).toStrictEqual(before);
});
test("exports", () => expect(() => spyOn(dgate, "sleep")).toThrow("exports of modules"));
test("fails", () => {
  const send = fn().mockName("send");
  send("a");
  expect(send).toHaveBeenCalledWith(expect.any(Number));
});
"#;
    let output = TestDir::new()
        .file("a.test.ts", source)
        .run(&["module", "test"]);
    for expected in [
        // The name of the first test, with its placeholders filled in.
        "ok    for Ann. 1 \"a\" { b: 'c' }, case 0 or 1, 100% a $x (",
        "skip  skipped 1\n",
        // The message and the line of the test that fails on purpose.
        "expected send with the calls [ [ 'a' ] ] toHaveBeenCalledWith Matcher { any: [class Number] }",
        "a.test.ts:24:",
        "5 passed, 1 failed, 1 skipped",
    ] {
        assert!(
            output.stdout.contains(expected),
            "{expected}\n{}",
            output.stdout
        );
    }
}

#[test]
fn run_authenticates_as_consumer() {
    let dir = TestDir::new();
    let source = "export function requestModifier({ consumer, request }) {
        request.headers.set('x-tag', `${consumer.name} in [${consumer.groups}] as ${request.headers.get('x-consumer-username')}`);
    }";
    std::fs::write(dir.path().join("tag.ts"), source).unwrap();
    let run = |consumer| dir.run(&["module", "run", "tag.ts", "--consumer", consumer]);
    for (consumer, tag) in [
        ("ann", "ann in [] as ann"),
        (r#"{"name": "bob", "groups": ["a"]}"#, "bob in [a] as bob"),
    ] {
        let output = run(consumer);
        assert_exit_code(&output, 0);
        assert!(output.stdout.contains(tag), "{}", output.stdout);
    }
    for invalid in ["", "{", r#"{"name": "bob", "group": []}"#] {
        assert_exit_code(&run(invalid), USAGE_ERROR);
    }
}
