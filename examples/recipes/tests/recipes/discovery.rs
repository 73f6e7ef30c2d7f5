//! Changes the backends of the `discovery` example while clients send requests.

use dgate_tests::client::{DEADLINE, get, poll_until};
use dgate_tests::gateway::call;
use dgate_tests::process::TestDir;
use dgate_tests::upstream::{ClosedPort, TestUpstream};
use serde_json::json;
use std::cell::Cell;

#[tokio::test]
async fn no_request_is_lost_while_the_backends_change() {
    let backends = ["a", "b", "c"].map(TestUpstream::named);
    let [a, b, c] = backends.each_ref().map(TestUpstream::url);
    let closed = ClosedPort::new();
    let dead = format!("http://{}", closed.addr());
    let mut process = TestDir::new()
        .program(env!("CARGO_BIN_EXE_discovery"))
        .env("LISTEN", "127.0.0.1:0")
        .file("backends.json", &json!({&a: 1}).to_string())
        .spawn_serve(&[]);
    let line = process.wait_for_line("listening on");
    let addr = line.rsplit(' ').next().unwrap().parse().unwrap();

    let is_done = Cell::new(false);
    let sent = Cell::new(0);
    let client = async || {
        while !is_done.get() {
            let reply = call(addr, "POST", "/", &[], Some(json!("order"))).await;
            assert_eq!(reply.status, 200, "{}", reply.text());
            sent.set(sent.get() + 1);
        }
    };
    let changes = async {
        for (list, expected) in [
            (json!({&a: 1}), "a"),
            (json!({&a: 1, &b: 100}), "b"),
            (json!({&dead: 100, &c: 1}), "c"),
        ] {
            process.dir().write("backends.json", &list.to_string());
            let is_serving = async || get(addr, "/").await.json()["server"] == expected;
            poll_until(DEADLINE, expected, is_serving).await;
        }
        process.dir().write("backends.json", "{");
        for line in [
            "service discovery failed",
            &format!("{dead}: does not accept"),
        ] {
            poll_until(DEADLINE, line, async || process.output().contains(line)).await;
        }
        assert_eq!(get(addr, "/").await.json()["server"], "c");
        is_done.set(true);
    };
    tokio::join!(client(), client(), client(), changes);

    let received = backends.iter().flat_map(TestUpstream::requests);
    assert_eq!(
        received.filter(|req| req.method == "POST").count(),
        sent.get()
    );
    process.signal("INT");
    assert_eq!(process.wait(DEADLINE), Some(0));
}
