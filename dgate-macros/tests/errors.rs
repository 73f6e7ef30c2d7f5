//! Tests of the compile errors of `#[plugin]`, with a golden file for each program in `errors/`. Update them with
//! `TRYBUILD=overwrite cargo test -p dgate-macros`.

#[test]
fn reports_errors_in_plugins() {
    // A program that must compile belongs in `shapes.rs`. Here, it would make cargo build all dependencies again.
    trybuild::TestCases::new().compile_fail("tests/errors/*.rs");
}
