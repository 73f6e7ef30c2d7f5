//! Tests of what `dgate module test` reports: failing hooks, diffs, promises that never settle,
//! paths, JUnit reports and `--watch`. `tests/modules` has the tests of passing tests.

use dgate_tests::cli::assert_exit_code;
use dgate_tests::client::get;
use dgate_tests::process::TestDir;

const IMPORTS: &str = "import { afterAll, beforeAll, describe, expect, gateway, mockFetch, test, vi } from 'dgate/test';";

/// A folder with `a.test.ts`, whose first line is `code`'s.
fn with_tests(code: &str) -> TestDir {
    TestDir::new().file("a.test.ts", &format!("{IMPORTS} {code}"))
}

/// Runs tests of which some fail. Returns the report without its indentation and its durations.
fn failing_report(dir: &TestDir) -> String {
    let output = assert_exit_code(dir.run(&["module", "test"]), 1);
    let lines = output.stdout.lines().map(|line| {
        let line = line.strip_prefix("        ").unwrap_or(line.trim_start());
        let timed = line.rsplit_once(" (").filter(|_| line.ends_with(" ms)"));
        timed.map_or(line, |(name, _)| name)
    });
    lines.collect::<Vec<_>>().join("\n")
}

#[track_caller]
fn assert_contains(report: &str, expected: &[&str]) {
    for text in expected {
        assert!(report.contains(text), "{text:?} is not in\n{report}");
    }
}

#[test]
fn failing_before_all_skips_its_tests_and_still_cleans_up() {
    let dir = with_tests(
        r#"describe("db", () => {
          beforeAll(() => { throw new Error("no database"); });
          afterAll(() => console.log("cleaned up"));
          test("reads", () => {});
          describe("inner", () => {
            beforeAll(() => console.log("inner setup"));
            test("writes", () => {});
          });
        });
        describe("late", () => {
          afterAll(() => new Promise((resolve) => setTimeout(resolve, 600000)), 20);
          test("passes", () => {});
        });"#,
    );
    let report = failing_report(&dir);
    assert_contains(
        &report,
        &[
            "FAIL  db beforeAll\nError: no database",
            "skip  db reads\nskip  db inner writes\ninfo  a.test: cleaned up",
            "ok    late passes\nFAIL  late afterAll\nTimeout: it took longer than 20 ms (afterAll(",
            "1 passed, 2 failed, 2 skipped",
        ],
    );
    assert!(!report.contains("a.test: inner setup"), "{report}");
}

#[test]
fn fixtures_of_before_all_last_for_the_group_and_filters_skip_other_groups() {
    let dir = with_tests(
        r#"const source = "export const requestHandler = () => fetch('https://api.test/');";
        let gw;
        describe("wanted", () => {
          beforeAll(() => {
            gw = gateway({ modules: [{ source }] });
            mockFetch("https://api.test/", () => new Response("mocked"));
          });
          test.each([1, 2])("%d", async () => expect(await (await gw.fetch("/")).text()).toBe("mocked"));
        });
        test("wanted: the mock has ended", async () => expect((await gw.fetch("/")).ok).toBe(false));
        describe("other", () => {
          beforeAll(() => { throw new Error("not filtered"); });
          test("a", () => {});
        });"#,
    );
    let output = assert_exit_code(dir.run(&["module", "test", "-f", "wanted"]), 0);
    assert_contains(&output.stdout, &["\n3 passed\n"]);
}

#[test]
fn failed_comparisons_show_a_diff() {
    let dir = with_tests(
        r#"test("objects", () => expect({ a: 1, b: [1, 2], id: 7, none: undefined }).toEqual({ id: expect.any(Number), a: 2, b: [1] }));
        test("strings", () => expect("a\nb\nc").toBe("a\nx\nc"));
        test("subsets", () => expect(Promise.resolve({ kept: 1, extra: 2 })).resolves.toMatchObject({ kept: 3 }));
        test("spies", () => { const spy = vi.fn(); spy("got"); expect(spy).toHaveBeenCalledWith("wanted"); });
        test("headers", () => expect(new Headers({ etag: "1" })).toEqual(new Headers({ etag: "2" })));
        const numbers = Array.from({ length: 5000 }, (_, n) => n);
        test("long", () => expect(numbers.with(4000, -1)).toEqual(numbers));
        test("cycles", () => { const loop = { n: 1 }; loop.self = loop; expect(loop).toEqual({ n: 1, self: null }); });"#,
    );
    let report = failing_report(&dir);
    assert_contains(
        &report,
        &[
            "- Expected\n+ Received\n\n  {\n-   \"a\": 2,\n+   \"a\": 1,\n    \"b\": [\n      1,\n+     2,\n    ],\n    \"id\": 7,\n  }\n",
            "\n  a\n- x\n+ b\n  c\n",
            "\n  {\n-   \"kept\": 3,\n+   \"kept\": 1,\n  }\n",
            "\n  [\n-   \"wanted\",\n+   \"got\",\n  ]\n",
            "\n  Headers {\n-   \"etag\": \"2\",\n+   \"etag\": \"1\",\n  }\n",
            "\n  …\n    3995,",
            "-   4000,\n+   -1,\n",
            "+   \"self\": [Circular],",
        ],
    );
    assert!(report.lines().count() < 200, "{report}");
}

/// The timeouts are longer than this test waits for the command.
#[test]
fn promise_that_can_never_settle_fails_with_its_line() {
    let dir = with_tests(
        r#"const never = () => new Promise(() => {});
        test("alone", async () => { await new Promise((resolve) => setTimeout(resolve, 1)); await never(); }, { timeout: "1h" });
        test("faked", async () => { vi.useFakeTimers(); await new Promise((resolve) => setTimeout(resolve, 5)); }, { timeout: "1h" });
        test("module", async () => {
          vi.useRealTimers();
          expect(await gateway({ modules: ["hangs"], limits: { wall: "5m" } }).fetch("/")).toHaveProperty("status", 200);
        }, { timeout: "1h" });
        test("beside a gateway", async () => {
          await gateway({ modules: [{ source: "export const requestHandler = () => 'ok';" }] }).fetch("/");
          await Promise.all([Promise.withResolvers().promise]);
        }, { timeout: "1h" });"#,
    )
    .file("hangs.ts", HANGS);
    let report = failing_report(&dir);
    let message = "Error: it waits for a promise that can never settle";
    assert_contains(
        &report,
        &[
            &format!("FAIL  alone\n{message}\n    at never (a.test.ts:1:"),
            &format!(
                "FAIL  faked\n{message}; 1 fake timer waits for vi.advanceTimersByTimeAsync()"
            ),
            "error hangs: requestHandler: Error: the hook waits for a promise that can never settle",
            "at requestHandler (hangs.ts:2:",
            &format!("FAIL  beside a gateway\n{message}\n    at <anonymous> (a.test.ts:10:"),
        ],
    );
}

/// A module whose promise from line 2 can never settle.
const HANGS: &str = "export async function requestHandler() {
  const never = new Promise(() => {});
  await new Promise((resolve) => setTimeout(resolve, 1));
  await never;
}";

#[test]
fn promise_that_other_code_can_resolve_keeps_waiting() {
    let dir = with_tests(
        r#"const source = `let release;
          export async function requestHandler(ctx) {
            if (ctx.query.has("wait")) return await new Promise((resolve) => (release = resolve));
            release("released");
            ctx.waitUntil(new Promise((resolve) => setTimeout(resolve, 80)).then(() => fetch("https://api.test/")));
            return "ok";
          }`;
        test("waits", async () => {
          const gw = gateway({ modules: [{ source }] });
          const called = new Promise((resolve) => mockFetch("https://api.test/", () => (resolve(), new Response())));
          const waiting = gw.fetch("/?wait");
          await new Promise((resolve) => setTimeout(resolve, 50));
          await gw.fetch("/");
          expect(await (await waiting).text()).toBe("released");
          await called;
        }, { timeout: "1m" });"#,
    );
    assert_exit_code(dir.run(&["module", "test"]), 0);
}

const THROWS: &str = "export function requestHandler() {\n  throw new Error('no');\n}\n";

#[test]
fn stack_traces_have_the_paths_of_the_project() {
    let test = r#"test("fails", async () => {
      for (const file of ["../src/a/index.ts", "../src/b/index.ts"])
        await gateway({ modules: [{ file, name: file.split("/")[2] }] }).fetch("/");
      throw new Error("end");
    });"#;
    let dir = TestDir::new()
        .file("src/a/index.ts", THROWS)
        .file("src/b/index.ts", &format!("\n{THROWS}"))
        .file("test/paths.test.ts", &format!("{IMPORTS} {test}"));
    assert_contains(
        &failing_report(&dir),
        &[
            "(test/paths.test.ts:4:",
            "at requestHandler (src/a/index.ts:2:",
            "at requestHandler (src/b/index.ts:3:",
        ],
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn dev_shows_paths_debug_output_and_promises_that_never_settle() {
    let config = "version: 1
resources:
  modules:
    - {name: orders, source_file: src/index.ts}
    - {name: hangs, source_file: src/hangs.ts, limits: {wall: 5m}}
  routes:
    - {name: orders, paths: [/orders], modules: [orders]}
    - {name: hangs, paths: [/hangs], modules: [hangs]}
";
    let orders = THROWS.replace("throw", "console.debug('details'); throw");
    let process = TestDir::new()
        .file("dgate.yaml", config)
        .file("src/index.ts", &orders)
        .file("src/hangs.ts", HANGS)
        .dev(&[]);
    process.wait_for_line("revision 1");
    assert_eq!(get(process.addr(), "/orders").await.status, 500);
    process.wait_for_line("at requestHandler (src/index.ts:2:");
    let output = process.output();
    let is_debug_line = |line: &str| line.contains("DEBUG") && line.contains("details");
    assert!(output.lines().any(is_debug_line), "{output}");

    assert_eq!(get(process.addr(), "/hangs").await.status, 500);
    let line = process.wait_for_line("a promise that can never settle");
    assert!(line.contains("src/hangs.ts:2:"), "{line}");
}

#[test]
fn junit_report_lists_every_result() {
    let dir = with_tests(
        r#"describe("<group>", () => {
          test("passes", () => console.log("a & b\u001b"));
          test("fails", () => expect('"').toBe(1));
          test.todo("later");
        });"#,
    )
    .file("broken.test.ts", "const = 1;");
    let output = assert_exit_code(dir.run(&["module", "test", "--reporter=junit"]), 78);
    assert!(output.stdout.starts_with("<?xml "), "{}", output.stdout);
    assert_contains(
        &output.stdout,
        &[
            r#"<testsuites name="dgate module test" tests="4" failures="2" errors="0""#,
            r#"skipped="1" tests="3" failures="1""#,
            r#"<testcase classname="a.test.ts" name="&lt;group&gt; &gt; passes""#,
            r"<system-out>info  a.test: a &amp; b\",
            r#"<failure message="expected &#39;&quot;&#39; toBe 1" type="AssertionError">"#,
            "<skipped/>",
            r#"<testcase classname="broken.test.ts" name="broken.test.ts""#,
        ],
    );

    let to_file = ["--reporter=junit", "--outputFile=reports/junit.xml"];
    let output = dir.run(&[&["module", "test", "a.test.ts"], &to_file[..]].concat());
    assert_contains(&assert_exit_code(output, 1).stdout, &["1 passed, 1 failed"]);
    let xml = std::fs::read_to_string(dir.path().join("reports/junit.xml")).unwrap();
    assert!(xml.ends_with("</testsuites>\n"), "{xml}");
    assert_exit_code(dir.run(&["module", "test", to_file[1]]), 2);
}

#[test]
fn watch_reruns_the_affected_files() {
    let prints_response = r#"test("a", async () =>
      console.log("got", await (await gateway({ modules: ["../src/hello"] }).fetch("/")).text()));"#;
    let responding = |text: &str| format!("export const requestHandler = () => '{text}';");
    let printing = |text: &str| format!("{IMPORTS} test('b', () => console.log('{text}'));");
    // With JUnit on stdout, the default report goes to stderr.
    let reporters = ["--reporter=default", "--reporter=junit"];
    let process = TestDir::new()
        .file("src/hello.ts", &responding("one"))
        .file("test/a.test.ts", &format!("{IMPORTS} {prints_response}"))
        .file("test/b.test.ts", &printing("unaffected"))
        .start(&[&["module", "test", "test", "--watch"], &reporters[..]].concat());
    process.wait_for_line("Waiting for changes");
    process.dir().write("src/hello.ts", "export const = 1;");
    process.wait_for_line("1 passed, 1 failed");
    process.dir().write("src/hello.ts", &responding("three"));
    process.wait_for_line("got three");
    process.dir().write("test/new/c.test.ts", &printing("new"));
    process.wait_for_line("3 passed");
    assert_eq!(process.output().matches("unaffected").count(), 1);
}
