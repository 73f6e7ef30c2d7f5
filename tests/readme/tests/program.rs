//! Runs the program of the README as a process.

mod blocks;

use dgate_tests::client::{DEADLINE, get, poll_until};
use dgate_tests::process::{ReservedPort, TestDir};
use dgate_tests::upstream::TestUpstream;
use std::process::{Child, Stdio};
use tokio::net::TcpStream;

/// Ends the process also if the test fails.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[tokio::test]
async fn an_order_passes_the_hook_and_reaches_the_upstream() {
    let upstream = TestUpstream::echo();
    let port = ReservedPort::any();
    let place = TestDir::new()
        .program(env!("CARGO_BIN_EXE_dgate-readme"))
        .env("LISTEN", &port.addr().to_string())
        .env("UPSTREAM", &upstream.url());
    let _program = Running(place.spawn(&[], Stdio::null()));
    let listens = async || TcpStream::connect(port.addr()).await.is_ok();
    poll_until(DEADLINE, "the program listens", listens).await;

    let reply = get(port.addr(), "/orders/1").await;
    assert_eq!(reply.status, 200);
    let echoed = reply.text();
    assert!(echoed.contains("/orders/1"), "{echoed}");
    assert!(echoed.contains("x-order-trace"), "{echoed}");
}
