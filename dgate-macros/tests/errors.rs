//! Tests of the compile errors of `#[plugin]`, with a golden file for each program in `errors/`. Update them with
//! `TRYBUILD=overwrite cargo test -p dgate-macros`.

#[test]
fn reports_errors_in_plugins() {
    let programs = trybuild::TestCases::new();
    programs.compile_fail("tests/errors/*.rs");
    programs.pass("tests/right/*.rs");
}
