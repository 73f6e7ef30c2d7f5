//! Compile-fail tests: the errors of `#[plugin]` for the programs in `golden/plugin-errors`, and
//! the hints for the common mistakes in `golden/compiler-hints`.
//!
//! The tests call rustc directly with the `dgate-core` that cargo has already built, because a
//! separate cargo project would build that crate again.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

const PACKAGE_DIR: &str = env!("CARGO_MANIFEST_DIR");

/// The files in a folder that have this extension.
fn files(folder: &Path, extension: &str) -> Vec<PathBuf> {
    let entries = fs::read_dir(folder).unwrap();
    let paths = entries.map(|entry| entry.unwrap().path());
    paths
        .filter(|path| path.extension().is_some_and(|actual| actual == extension))
        .collect()
}

/// Cargo's output folders, `target/<profile>/build/<package>/<hash>/out`.
fn output_folders() -> Vec<PathBuf> {
    let children = |folder: PathBuf| fs::read_dir(folder).unwrap().map(|e| e.unwrap().path());
    let test_binary = std::env::current_exe().unwrap();
    let build = test_binary.ancestors().nth(4).unwrap();
    let units = children(build.to_owned()).flat_map(children);
    let folders = units.map(|unit| unit.join("out"));
    folders.filter(|folder| folder.is_dir()).collect()
}

/// Finds the newest build of `dgate-core`. Cargo keeps one for each set of features, and the newest
/// is at least as recent as the one linked into this test.
fn newest_core_rlib(outputs: &[PathBuf]) -> PathBuf {
    let libraries = outputs.iter().flat_map(|folder| files(folder, "rlib"));
    let builds = libraries.filter(|path| {
        let name = path.file_name().unwrap().to_string_lossy();
        name.starts_with("libdgate_core-")
    });
    let newest = builds.max_by_key(|path| path.metadata().unwrap().modified().unwrap());
    newest.expect("cargo has built dgate-core")
}

/// Returns rustc's diagnostics for a program, without the final error count. rustc runs in
/// `folder`.
fn compile_errors(folder: &Path, program: &Path, outputs: &[PathBuf]) -> String {
    let core = newest_core_rlib(outputs);
    let scratch = tempfile::tempdir().unwrap();
    let output = Command::new("rustc")
        .current_dir(folder)
        .arg(program.strip_prefix(folder).unwrap())
        // Errors in constants appear only when code is generated.
        .args(["--edition=2024", "--emit=llvm-ir", "--allow=dead_code"])
        .arg(format!("--out-dir={}", scratch.path().display()))
        .arg(format!("--extern=dgate_core={}", core.display()))
        .args(
            outputs
                .iter()
                .map(|folder| format!("-Ldependency={}", folder.display())),
        )
        .output()
        .unwrap();
    let text = String::from_utf8(output.stderr).unwrap();
    let Some((errors, _)) = text.split_once("\nerror: aborting due to") else {
        panic!("{} has no errors: {text}", program.display());
    };
    errors.to_owned()
}

#[test]
fn plugin_macro_errors_match_golden_files() {
    let outputs = output_folders();
    let programs = files(&Path::new(PACKAGE_DIR).join("golden/plugin-errors"), "rs");
    assert!(!programs.is_empty());

    for program in programs {
        let errors = compile_errors(Path::new(PACKAGE_DIR), &program, &outputs);
        let golden = program.with_extension("stderr");
        if std::env::var_os("DGATE_BLESS").is_some() {
            fs::write(&golden, &errors).unwrap();
        }
        let expected = fs::read_to_string(&golden).unwrap_or_default();
        assert_eq!(
            errors, expected,
            "if the change is intended, run `DGATE_BLESS=1 just it plugin_errors`"
        );
    }
}

/// The first line of each program states the expected hint. The whole message is not compared,
/// because it contains line numbers of `dgate-core`.
#[test]
fn gives_hints_for_common_mistakes() {
    let outputs = output_folders();
    let programs = files(&Path::new(PACKAGE_DIR).join("golden/compiler-hints"), "rs");
    assert!(!programs.is_empty());
    // Some hints are in the source of `dgate-core`, whose paths are relative to the workspace.
    let workspace = Path::new(PACKAGE_DIR).parent().unwrap();

    for program in programs {
        let source = fs::read_to_string(&program).unwrap();
        let first_line = source.lines().next().unwrap();
        let hint = first_line.strip_prefix("//! Hint: ").unwrap();
        let errors = compile_errors(workspace, &program, &outputs);
        assert!(errors.contains(hint), "no `{hint}` in:\n{errors}");
    }
}
