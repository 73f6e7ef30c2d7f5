//! Aborts a plain `cargo test` of the whole suite and prints the command to use instead.
//!
//! Metrics, the log and file descriptor limits are process-wide, so each test needs its own
//! process. The underscore makes this module run first. A filtered run, such as
//! `cargo test -p dgate-tests docs`, skips it.

use std::io::Write;

#[test]
fn is_nextest() {
    if std::env::var_os("NEXTEST").is_none() {
        // A panic would let the other tests go on, and the test harness hides the output of
        // `eprintln!`.
        let advice = b"\nThe integration tests need a process for each test: run `tests/run` instead of `cargo test`.\n\n";
        let _ = std::io::stderr().write_all(advice);
        std::process::exit(1);
    }
}
