//! Gives all development builds the same dependency features, so that they share compiled crates.
//!
//! Cargo resolves features from the packages that a command selects. This empty crate is a default
//! member of the workspace, so `cargo run` resolves the same features as `tests/run`. Nothing
//! depends on it: applications that use DGate, `cargo install` and `cargo build -p dgate` are not
//! affected.
//!
//! `just check-shared-build` lists the features that are missing from its `Cargo.toml`.

/// Plain `cargo test` selects only the default members, so this test points to the full suite.
#[test]
fn the_full_suite_is_tests_run() -> std::io::Result<()> {
    use std::io::Write;

    assert!(std::fs::exists(concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../run"
    ))?);
    // The test harness would hide the output of `eprintln!`.
    std::io::stderr().write_all(b"\nNOTE: `cargo test` runs only about 5 % of the tests. Use `tests/run` for the full suite.\n\n")
}
