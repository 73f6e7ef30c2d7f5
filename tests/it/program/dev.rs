//! Tests of `dgate dev`: modules in front of a service, and folders that are broken for a while.

use crate::client::assert_exit_code;
use dgate_tests::client::{get, poll_until};
use dgate_tests::process::{PROCESS_TIMEOUT, Process, TestDir};
use dgate_tests::upstream::TestUpstream;
use std::fs;
use std::net::SocketAddr;

/// Replaces a file atomically. A write in place truncates it first, and an empty module is a valid
/// revision.
pub(super) fn replace_file(process: &Process, name: &str, text: &str) {
    let staging = TestDir::new().file(name, text);
    fs::rename(staging.path().join(name), process.dir().path().join(name)).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn modules_without_a_handler_run_in_front_of_the_upstream() {
    let upstream = TestUpstream::echo();
    let process = TestDir::new()
        .file(
            "mark.ts",
            "export function responseModifier(ctx) { ctx.response.headers.set('x-mark', 'one'); }\n",
        )
        .file("own.ts", "export const requestHandler = () => 'own';\n")
        .dev(&["--upstream", &upstream.addr().to_string()]);
    process.wait_for_line("revision 1");
    let passed = get(process.addr(), "/anything?x=1").await;
    assert_eq!(passed.status, 200);
    assert_eq!(passed.header("x-mark"), Some("one"));
    let seen = &upstream.requests()[0];
    assert_eq!(seen.path(), "/anything?x=1");
    assert_eq!(seen.header("host"), Some("localhost"));
    assert_eq!(get(process.addr(), "/own/x").await.text(), "own");
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_wait_for_the_first_revision() {
    let process = TestDir::new()
        .file("hello.ts", "export const requestHandler = () => 'hello;\n")
        .dev(&[]);
    let line = process.wait_for_line("nothing is served yet");
    assert!(!line.contains("revision 0"), "{line}");
    let waiting = get(process.admin_addr(), "/readyz").await;
    let body = waiting.json();
    assert_eq!((waiting.status, &body["ready"]), (503, &false.into()));
    for check in ["proxy", "configuration"] {
        assert_ne!(body["checks"][check], "ok", "{body}");
    }
    let addr = process.addr();
    let early = tokio::spawn(async move { get(addr, "/hello/").await });
    replace_file(
        &process,
        "hello.ts",
        "export const requestHandler = () => 'hello';\n",
    );
    let response = early.await.unwrap();
    assert_eq!((response.status, response.text().as_str()), (200, "hello"));
    assert_eq!(get(process.admin_addr(), "/readyz").await.status, 200);
    // The last valid version keeps running.
    process.dir().write("hello.ts", "export const = 1;\n");
    process.wait_for_line("stays active");
    assert_eq!(get(process.admin_addr(), "/readyz").await.status, 200);
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_get_the_error_while_there_is_no_revision() {
    let process = TestDir::new()
        .file("hello.ts", "export const = 1;\n")
        .dev(&[]);
    let refusal = async || {
        let response = get(process.addr(), "/hello/").await;
        assert_eq!(
            (response.status, response.header("retry-after")),
            (503, Some("1"))
        );
        response.text()
    };
    assert!(refusal().await.contains("hello.ts:1:"));
    replace_file(&process, "hello.ts", "\nexport const = 1;\n");
    process.wait_for_line("hello.ts:2:");
    assert!(refusal().await.contains("hello.ts:2:"));
    replace_file(
        &process,
        "hello.ts",
        "export const requestHandler = () => 'hello';\n",
    );
    process.wait_for_line("route hello");
    assert_eq!(get(process.addr(), "/hello/").await.text(), "hello");
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_do_not_see_errors_that_quote_the_configuration() {
    let file = "version: 1\nresources: {services: [{name: s, urls: ['http://127.0.0.1:9/?key=${TOKEN}']}]}\n";
    let process = TestDir::new()
        .env("TOKEN", "sesame")
        .file("dgate.yaml", file)
        .dev(&[]);
    let response = get(process.addr(), "/").await;
    assert_eq!(response.status, 503);
    assert!(!response.text().contains("sesame"), "{}", response.text());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_folder_without_a_file_has_the_settings_of_the_environment_and_a_log() {
    let process = TestDir::new()
        .env("DGATE_PROXY__LIMITS__MAX_URI", "1KiB")
        .dev(&[]);
    let long = format!("/{}", "a".repeat(2000));
    assert_eq!(get(process.addr(), &long).await.status, 414);
    let admin = format!("http://{}", process.admin_addr());
    poll_until(PROCESS_TIMEOUT, "the request in the log", async || {
        let log = assert_exit_code(process.dir().run(&["logs", "--admin", &admin]), 0).stdout;
        log.contains("GET localhost/aaa")
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_exception_is_shown_once_with_its_source_line_in_short_lines() {
    let source = "export function requestHandler() {
  throw new Error('sold' + 'out' + '!'.repeat(5000), { cause: 'no' + 'stock' });
}";
    let process = TestDir::new().file("shop.js", source).dev(&[]);
    assert_eq!(get(process.addr(), "/shop/cart").await.status, 500);
    process.wait_for_line("status=500 latency_ms=");
    let output = process.output();
    for once in ["soldout", "[cause]: nostock", "2 |   throw new Error("] {
        assert_eq!(output.matches(once).count(), 1, "{once} in {output}");
    }
    assert!(output.lines().all(|line| line.len() < 350), "{output}");
    let admin = format!("http://{}", process.admin_addr());
    let log = assert_exit_code(process.dir().run(&["logs", "--admin", &admin]), 0).stdout;
    assert!(log.contains("request failed"), "{log}");
}

#[test]
fn rejects_upstream_with_a_configuration() {
    let dir = TestDir::new().file("dgate.yaml", "version: 1\n");
    let output = assert_exit_code(dir.run(&["dev", "--upstream", "http://127.0.0.1:9"]), 78);
    assert!(output.stderr.contains("remove --upstream"), "{output:?}");
}

fn says(text: &str) -> String {
    format!("export const requestHandler = () => '{text}';\n")
}

/// A configuration whose only route has the module in this file.
fn config(file: &str) -> String {
    format!(
        "version: 1\nresources:\n  modules: [{{name: app, source_file: {file}}}]\n  routes: [{{name: app, paths: ['/**'], modules: [app]}}]\n"
    )
}

async fn serves(addr: SocketAddr, text: &str) {
    poll_until(PROCESS_TIMEOUT, text, async || {
        get(addr, "/app").await.text() == text
    })
    .await;
}

fn remove(process: &Process, folder: &str) {
    fs::remove_dir_all(process.dir().path().join(folder)).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn follows_folders_that_are_replaced() {
    let process = TestDir::new()
        .file("d/dgate.yaml", &config("build/out/app.js"))
        .file("d/build/out/app.js", &says("first"))
        .dev(&["d"]);
    let dir = process.dir();
    let saved = async |texts: [&str; 2]| {
        for text in texts {
            dir.write("d/build/out/app.js", &says(text));
            serves(process.addr(), text).await;
        }
    };
    serves(process.addr(), "first").await;
    remove(&process, "d/build");
    process.wait_for_line("rejected");
    saved(["deleted", "deleted, then edited"]).await;
    fs::rename(dir.path().join("d/build"), dir.path().join("old")).unwrap();
    saved(["renamed", "renamed, then edited"]).await;
    remove(&process, "d");
    dir.write("d/dgate.yaml", &config("build/out/app.js"));
    saved(["all new", "all new, then edited"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn recovers_from_broken_modules_and_configurations() {
    let process = TestDir::new()
        .file("dgate.yaml", &config("app.js"))
        .file("app.js", &says("first"))
        .file("elsewhere/other.txt", "")
        .dev(&[]);
    let dir = process.dir();
    serves(process.addr(), "first").await;
    for round in 1..=3 {
        let blank = "\n".repeat(round);
        dir.write("app.js", &format!("{blank}export const = 1;"));
        process.wait_for_line(&format!("app.js:{}:", round + 1));
        dir.write("app.js", &says(&format!("module {round}")));
        serves(process.addr(), &format!("module {round}")).await;
        dir.write("dgate.yaml", &format!("version: 1\nwrong{round}: 1\n"));
        process.wait_for_line(&format!("wrong{round}"));
        dir.write("app.js", &says(&format!("file {round}")));
        dir.write("dgate.yaml", &config("app.js"));
        serves(process.addr(), &format!("file {round}")).await;
    }
    dir.write("dgate.yaml", &config("elsewhere/app.js"));
    process.wait_for_line("elsewhere/app.js");
    for text in ["created", "edited"] {
        dir.write("elsewhere/app.js", &says(text));
        serves(process.addr(), text).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn keeps_its_routes_while_an_import_is_missing() {
    let process = TestDir::new()
        .file("lib.ts", "export const text = 'first';\n")
        .file(
            "app.ts",
            "import { text } from './lib';\nexport const requestHandler = () => text;\n",
        )
        .dev(&[]);
    serves(process.addr(), "first").await;
    fs::remove_file(process.dir().path().join("lib.ts")).unwrap();
    process.wait_for_line("app.ts:1:22: module `lib` not found");
    assert_eq!(get(process.addr(), "/app").await.text(), "first");
    for text in ["created", "edited"] {
        let source = format!("export const text = '{text}';\n");
        process.dir().write("lib.ts", &source);
        serves(process.addr(), text).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn needs_a_valid_configuration_at_the_start_and_waits_for_valid_resources() {
    let dir = TestDir::new().file("dgate.yaml", &config("dist/app.js"));
    let args = ["dev", "--listen", "127.0.0.1:0", "--admin", "none"];
    assert_eq!(dir.run(&args).code, Some(78));
    let unknown = "proxy: {plugins: [{name: unknown-plugin}]}\n";
    dir.write("dgate.yaml", &(config("dist/app.js") + unknown));
    dir.write("dist/app.js", "export const = 1;");
    let process = dir.start(&args);
    let dir = process.dir();
    process.wait_for_line("nothing is served yet");
    dir.write("dist/app.js", &says("built"));
    process.wait_for_line("unknown-plugin");
    dir.write("dgate.yaml", &config("dist/app.js"));
    process.wait_for_line("revision 1: ");
}
