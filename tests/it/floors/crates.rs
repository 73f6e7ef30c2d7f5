//! Checks the workspace's package conventions that Cargo cannot enforce.

use super::paths::{blanked, without_tests};
use super::{assert_none, relative_path, root, sources, text_of};
use std::fs;

/// A Cargo package of the product.
pub(super) struct Package {
    /// The package's folder, relative to the repository root.
    pub(super) folder: String,
    manifest: String,
}

impl Package {
    /// The relative path and the content of each source file.
    pub(super) fn files(&self) -> impl Iterator<Item = (String, String)> {
        let paths = sources(&root().join(&self.folder).join("src"));
        paths
            .into_iter()
            .map(|path| (relative_path(&path, &root()), text_of(&path)))
    }

    /// Whether the table `[lib]` of its manifest has this line.
    fn has_lib_setting(&self, setting: &str) -> bool {
        let from_table = self.manifest.lines().skip_while(|line| *line != "[lib]");
        let mut table = from_table.take_while(|line| !line.is_empty());
        table.any(|line| line == setting)
    }

    /// Whether this is an implementation crate of `dgate`, without a public API.
    fn is_inner(&self) -> bool {
        let is_public = self.folder == "dgate/core";
        let is_program = self.folder == "dgate/manage/controller";
        self.folder.starts_with("dgate/") && !is_public && !is_program
    }
}

/// All packages of the product, including the plugins.
pub(super) fn product_packages() -> Vec<Package> {
    let mut folders = vec![root().join("dgate"), root().join("dgate-macros")];
    for parent in [
        "dgate",
        "dgate/assemble",
        "dgate/manage",
        "dgate/state",
        "dgate/traffic",
        "dgate/types",
        "plugins",
    ] {
        let children = fs::read_dir(root().join(parent)).expect("a folder of the repository");
        folders.extend(children.flatten().map(|entry| entry.path()));
    }
    folders.retain(|folder| folder.join("Cargo.toml").exists());
    let packages = folders.iter().map(|folder| Package {
        folder: relative_path(folder, &root()),
        manifest: text_of(&folder.join("Cargo.toml")),
    });
    packages.collect()
}

fn inner_packages() -> Vec<Package> {
    let mut packages = product_packages();
    packages.retain(Package::is_inner);
    assert!(!packages.is_empty());
    packages
}

/// Whether the doc comments of a source file contain a Rust code block.
fn has_doctest(text: &str) -> bool {
    let comments = text.lines().filter_map(|line| {
        let line = line.trim_start();
        line.strip_prefix("///")
            .or_else(|| line.strip_prefix("//!"))
    });
    let fences = comments.filter_map(|comment| comment.trim().strip_prefix("```"));
    // Every second fence opens a block.
    let mut languages = fences.step_by(2);
    languages.any(|language| ["", "rust", "no_run", "compile_fail"].contains(&language))
}

/// Packages without tests set `test = false` or `doctest = false` to save link time. A test that is
/// added to such a package would silently never run.
#[test]
fn packages_with_tests_do_not_disable_them() {
    let mut violations = Vec::new();
    for package in product_packages() {
        for (file, text) in package.files() {
            let has_test = text.contains("#[test]") || text.contains("#[tokio::test");
            if has_test && package.has_lib_setting("test = false") {
                violations.push(format!(
                    "{file} has a test: remove `test = false` from its package"
                ));
            }
            if has_doctest(&text) && package.has_lib_setting("doctest = false") {
                violations.push(format!(
                    "{file} has an example: remove `doctest = false` from its package"
                ));
            }
        }
    }
    assert_none(violations);
}

/// Users filter logs by targets such as `dgate::cluster`. The default target would be the name of
/// the inner crate.
#[test]
fn inner_crates_log_with_explicit_target() {
    let mut violations = Vec::new();
    for (file, text) in inner_packages().iter().flat_map(Package::files) {
        let code = without_tests(blanked(&text));
        for name in ["error", "warn", "info", "debug", "trace", "event"] {
            for (at, call) in code.match_indices(&format!("tracing::{name}!(")) {
                if !code[at + call.len()..].trim_start().starts_with("target:") {
                    let line = code[..at].lines().count();
                    violations.push(format!("{file}:{line}: add `target: LOG_TARGET`"));
                }
            }
        }
    }
    assert_none(violations);
}

#[test]
fn inner_crates_are_version_pinned_and_documented_as_internal() {
    let workspace = text_of(&root().join("Cargo.toml"));
    for Package { folder, .. } in inner_packages() {
        let version = env!("CARGO_PKG_VERSION");
        let pinned = format!(r#"path = "{folder}", version = "={version}""#);
        assert!(workspace.contains(&pinned), "Cargo.toml lacks {pinned}");
        let lib_rs = text_of(&root().join(&folder).join("src/lib.rs"));
        assert!(
            lib_rs.contains("an inner crate of `dgate`, and no public API"),
            "{folder}/src/lib.rs must say that it is an inner crate"
        );
    }
}

#[test]
fn every_package_has_registry_metadata() {
    for package in product_packages() {
        let folder = root().join(&package.folder);
        assert!(
            folder.join("LICENSE").is_file(),
            "{folder:?} needs a link to LICENSE"
        );
        // Only public libraries need more than the license.
        if package.is_inner() || !folder.join("src/lib.rs").exists() {
            continue;
        }
        assert!(
            folder.join("README.md").is_file(),
            "{folder:?} needs a README"
        );
        for setting in ["keywords", "categories", "[package.metadata.docs.rs]"] {
            assert!(
                package.manifest.contains(setting),
                "{folder:?} needs {setting}"
            );
        }
    }
}
