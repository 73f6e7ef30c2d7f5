//! Tests of `dgate dev --upstream`, which runs the modules of a folder in front of a service.

use super::ends;
use dgate_tests::client::get;
use dgate_tests::process::Place;
use dgate_tests::upstream::TestUpstream;

#[tokio::test(flavor = "multi_thread")]
async fn modules_without_a_handler_run_in_front_of_the_upstream() {
    let upstream = TestUpstream::echo();
    let process = Place::new()
        .file(
            "mark.ts",
            "export function responseModifier(ctx) { ctx.response.headers.set('x-mark', 'one'); }\n",
        )
        .file("own.ts", "export const requestHandler = () => 'own';\n")
        .dev(&["--upstream", &upstream.url()]);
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
    let process = Place::new()
        .file("hello.ts", "export const requestHandler = () => 'hello;\n")
        .dev(&[]);
    let line = process.wait_for_line("nothing is served yet");
    assert!(!line.contains("revision 0"), "{line}");
    let addr = process.addr();
    let early = tokio::spawn(async move { get(addr, "/hello/").await });
    process
        .place()
        .write("hello.ts", "export const requestHandler = () => 'hello';\n");
    let answer = early.await.unwrap();
    assert_eq!((answer.status, answer.text().as_str()), (200, "hello"));
}

#[test]
fn rejects_upstream_with_a_configuration() {
    let place = Place::new().file("dgate.yaml", "version: 1\n");
    let done = ends(place.run(&["dev", "--upstream", "http://127.0.0.1:9"]), 78);
    assert!(done.stderr.contains("remove --upstream"), "{done:?}");
}
