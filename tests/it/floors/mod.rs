//! Checks the structure of the sources. This file checks that every source starts with a
//! description, and the dependencies of `dgate-core`: each of its modules has a dependency level,
//! or *floor*, and may only use modules on the same floor or below. The modules in `layer/` must
//! not use each other. "Floors" in `docs/architecture.md` explains the levels.
//!
//! Paths are read from the text without comments, strings and `#[cfg(test)]` items. Re-exported
//! names are traced to their origin, so a re-export cannot bypass a floor.
//!
//! In this folder, tests named `check_*` run a check on sample code, to test the check itself.

mod clocks;
mod crates;
mod cycles;
mod error_settings;
mod hidden;
mod paths;
mod statics;
mod test_filters;

use std::collections::{BTreeMap, HashMap};
use std::fs;
use std::path::{Path, PathBuf};

use paths::{blanked, is_word, paths_in, use_tree, without_tests, words};

/// The dependency levels ("floors"), lowest first. A module may use others on the same floor, but
/// not in a cycle.
const CORE_FLOORS: &[&[&str]] = &[
    &["fuzz", "values", "wire"],
    &["context", "message", "recording", "sharing"],
    &[
        "authenticate",
        "password",
        "pipeline",
        "placeholder",
        "reply",
    ],
    &["layer"],
    &[
        "factory",
        "hook",
        "plugin",
        "registry",
        "shadow",
        "transform",
    ],
    &["jwt", "upstream"],
    &["internal"],
];

/// Dependencies that `dgate-core` must not have.
const HEAVY_CRATE_PREFIXES: &[&str] = &["rquickjs", "swc", "sled", "openraft", "clap"];

#[test]
fn core_respects_dependency_levels() {
    assert_none(Tree::read("dgate/core/src", "dgate_core", CORE_FLOORS).violations());
}

#[test]
fn core_has_no_heavy_dependencies() {
    let manifest = text_of(&root().join("dgate/core/Cargo.toml"));
    assert_none(heavy_dependencies_in(&manifest));
}

#[test]
fn all_files_have_a_description() {
    let mut undocumented = Vec::new();
    for folder in ["dgate", "dgate-macros", "plugins", "examples", "tests"] {
        for path in sources(&root().join(folder)) {
            if !text_of(&path).starts_with("//!") {
                undocumented.push(format!(
                    "{} does not start with `//!`",
                    relative_path(&path, &root())
                ));
            }
        }
    }
    assert_none(undocumented);
}

/// How many re-exports are followed, so that a cycle of them ends.
const MAX_REEXPORT_DEPTH: usize = 8;

/// The modules of a crate, and their floors.
struct Tree {
    /// The folder of the sources, for messages.
    folder: String,
    /// The name of the crate, which may also start a path.
    name: &'static str,
    /// The floor of each top-level module.
    floors: HashMap<&'static str, usize>,
    /// By module path. The root has an empty path.
    modules: BTreeMap<Vec<String>, Module>,
}

/// One source file, without comments, strings and tests.
struct Module {
    file: String,
    code: String,
    /// The names that `use` statements bring into the module, with their origins.
    names: HashMap<String, Vec<String>>,
    /// Whether it re-exports another crate completely, so that names may come from there.
    opens_another_crate: bool,
}

impl Tree {
    fn read(folder: &str, name: &'static str, floors: &'static [&'static [&'static str]]) -> Self {
        let top = root().join(folder);
        let files = sources(&top).into_iter().map(|path| {
            let text = text_of(&path);
            (relative_path(&path, &top), text)
        });
        let tree = Self::new(folder, name, floors, files);
        assert!(tree.modules.contains_key(&[][..]), "no lib.rs in {folder}");
        tree
    }

    fn new(
        folder: &str,
        name: &'static str,
        floors: &'static [&'static [&'static str]],
        files: impl IntoIterator<Item = (String, String)>,
    ) -> Self {
        let numbered = floors.iter().enumerate();
        let floors =
            numbered.flat_map(|(level, names)| names.iter().map(move |module| (*module, level)));
        let modules = files.into_iter().map(|(file, text)| {
            let mut path: Vec<String> = file.split('/').map(str::to_owned).collect();
            let last = path.pop().expect("split gives at least one part");
            match last.trim_end_matches(".rs") {
                "mod" | "lib" => {}
                // This program has no library.
                "main" if folder == "dgate/manage/controller/src" => {}
                stem => path.push(stem.to_owned()),
            }
            (path, Module::new(file, without_tests(blanked(&text))))
        });
        Self {
            folder: folder.to_owned(),
            name,
            floors: floors.collect(),
            modules: modules.collect(),
        }
    }

    /// One message for each use of a higher floor, and for each module without a floor.
    fn violations(&self) -> Vec<String> {
        let mut messages = Vec::new();
        for (from, module) in &self.modules {
            // lib.rs declares and re-exports modules, so it is above all floors.
            let Some(first) = from.first() else { continue };
            // The file of a `#[cfg(test)] mod tests;`.
            if from.iter().any(|name| name == "tests") {
                continue;
            }
            let Some(own_floor) = self.floors.get(&first[..]) else {
                let at = format!("{}/{}", self.folder, module.file);
                messages.push(format!(
                    "{at}: `{first}` has no floor; give it one in tests/it/floors/mod.rs"
                ));
                continue;
            };
            for (path, line) in paths_in(&module.code) {
                if let Some(reason) = self.violation(from, *own_floor, &path) {
                    messages.push(format!("{}/{}:{line}: {reason}", self.folder, module.file));
                }
            }
        }
        messages
    }

    /// Why the module `from` must not use `path`, if it must not.
    fn violation(&self, from: &[String], own_floor: usize, path: &[String]) -> Option<String> {
        let written_path = path.join("::");
        if path[0] == "dgate" && self.name != "dgate" {
            return Some(format!(
                "`{written_path}`: core must not use the `dgate` crate"
            ));
        }
        let target = match self.resolve(&self.absolute(from, path)?, 0) {
            Resolution::In(target) => target,
            Resolution::Elsewhere => return None,
            Resolution::Nowhere => {
                return Some(format!(
                    "`{written_path}` names the root; name the module it comes from"
                ));
            }
        };
        let first = target.first()?;
        let Some(floor) = self.floors.get(&first[..]) else {
            return Some(format!(
                "`{written_path}` leads to `{first}`, which has no floor"
            ));
        };
        if *floor > own_floor {
            return Some(format!(
                "floor {own_floor} uses higher floor {floor}: `{written_path}`"
            ));
        }
        let layer_of = |path: &[String]| path.get(1).filter(|_| path[0] == "layer").cloned();
        match (layer_of(from), layer_of(&target)) {
            (Some(a), Some(b)) if a != b => {
                Some(format!("layer `{a}` uses layer `{b}`: `{written_path}`"))
            }
            _ => None,
        }
    }

    /// The path from the root, or `None` if it is outside the crate. Inline modules belong to their
    /// file.
    fn absolute(&self, from: &[String], path: &[String]) -> Option<Vec<String>> {
        let supers = path.iter().take_while(|s| *s == "super").count();
        let (base, rest) = match &path[0][..] {
            "crate" => (&from[..0], &path[1..]),
            "self" => (from, &path[1..]),
            "super" => (&from[..from.len().saturating_sub(supers)], &path[supers..]),
            name if name == self.name => (&from[..0], &path[1..]),
            _ => return None,
        };
        Some(base.iter().chain(rest).cloned().collect())
    }

    /// Follows re-exports to the module that defines the item at an absolute path.
    fn resolve(&self, path: &[String], depth: usize) -> Resolution {
        // `at` becomes the index of the first segment that is not a module.
        let mut at = 0;
        while at < path.len() && self.modules.contains_key(&path[..=at]) {
            at += 1;
        }
        let module_path = path[..at].to_vec();
        let Some(module) = self.modules.get(&module_path) else {
            return Resolution::Nowhere;
        };
        if let Some(reexport) = path.get(at).and_then(|name| module.names.get(name))
            && depth < MAX_REEXPORT_DEPTH
        {
            // The `use` starts either with a child module, or with `crate`, `super` and so on.
            let child = [&module_path[..], &reexport[..1]].concat();
            let inside = if self.modules.contains_key(&child) {
                [&module_path[..], &reexport[..]].concat()
            } else {
                match self.absolute(&module_path, reexport) {
                    Some(path) => path,
                    None => return Resolution::Elsewhere,
                }
            };
            return self.resolve(&[&inside[..], &path[at + 1..]].concat(), depth + 1);
        }
        if !module_path.is_empty() {
            Resolution::In(module_path)
        } else if module.opens_another_crate && at < path.len() {
            Resolution::Elsewhere
        } else {
            Resolution::Nowhere
        }
    }
}

/// Where a path leads.
enum Resolution {
    /// To this module of the crate.
    In(Vec<String>),
    /// To another crate.
    Elsewhere,
    /// To the root, or to no known module.
    Nowhere,
}

impl Module {
    fn new(file: String, code: String) -> Self {
        let mut names = HashMap::new();
        let mut opens_another_crate = false;
        for at in words(&code, "use") {
            let start = at + "use".len();
            for (path, alias) in use_tree(&code[start..]) {
                let own = ["crate", "self", "super"].contains(&&path[0][..]);
                match path.last() {
                    Some(last) if last == "*" => opens_another_crate |= !own && path.len() == 2,
                    Some(last) => {
                        names.insert(alias.unwrap_or(last.clone()), path);
                    }
                    None => {}
                }
            }
        }
        Self {
            file,
            code,
            names,
            opens_another_crate,
        }
    }
}

/// One message for each forbidden dependency in a manifest.
fn heavy_dependencies_in(manifest: &str) -> Vec<String> {
    let names = manifest.lines().filter_map(|line| {
        let line = line.trim_start().trim_start_matches("[dependencies.");
        let name = line.split(|c: char| !is_word(c) && c != '-').next()?;
        let heavy = name == "dgate"
            || HEAVY_CRATE_PREFIXES
                .iter()
                .any(|heavy| name.starts_with(heavy));
        heavy.then(|| format!("dgate-core must not depend on {name}"))
    });
    names.collect()
}

/// The root of the repository.
fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

/// All Rust files below a folder, sorted.
fn sources(folder: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    let Ok(entries) = fs::read_dir(folder) else {
        return found;
    };
    for path in entries.flatten().map(|entry| entry.path()) {
        if path.is_dir() && !path.ends_with("target") && !path.ends_with("node_modules") {
            found.extend(sources(&path));
        } else if path.extension().is_some_and(|e| e == "rs") {
            found.push(path);
        }
    }
    found.sort();
    found
}

fn text_of(path: &Path) -> String {
    fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

fn relative_path(path: &Path, folder: &Path) -> String {
    path.strip_prefix(folder)
        .unwrap_or(path)
        .display()
        .to_string()
}

#[track_caller]
fn assert_none(violations: Vec<String>) {
    assert!(violations.is_empty(), "\n{}\n", violations.join("\n"));
}

// Tests of the check itself, because a check that never fails would look like clean code.

/// The violations in a small crate, after `files` are added to it or replace its files. `body` and
/// `error` are on floor 0, `layer` with the layers `retry` and `timeout` on floor 2, and `hook` on
/// floor 3.
fn violations_in(files: &[(&str, &str)]) -> Vec<String> {
    let lib = (
        "lib.rs",
        "pub use body::Body; pub use hook::Hooks as Points;",
    );
    let mod_rs = (
        "layer/mod.rs",
        "pub mod retry; pub use retry::RetryLayer; pub struct Key;",
    );
    let all = [
        "body.rs",
        "error.rs",
        "hook/mod.rs",
        "layer/retry.rs",
        "layer/timeout.rs",
    ];
    let empty = all.iter().map(|file| (*file, ""));
    let by_file: BTreeMap<_, _> = empty
        .chain([lib, mod_rs])
        .chain(files.iter().copied())
        .collect();
    let owned = by_file
        .into_iter()
        .map(|(file, text)| (file.to_owned(), text.to_owned()));
    let floors: &[&[&str]] = &[&["body", "error"], &[], &["layer"], &["hook"]];
    Tree::new("src", "dgate_core", floors, owned).violations()
}

/// Asserts that `code` in `file` causes violations, and that all of them state this `reason`.
#[track_caller]
fn assert_forbidden(file: &str, code: &str, reason: &str) {
    let found = violations_in(&[(file, code)]);
    assert!(
        !found.is_empty() && found.iter().all(|message| message.contains(reason)),
        "{file}: {code}: expected `{reason}`, found {found:?}"
    );
}

#[track_caller]
fn assert_allowed(file: &str, code: &str) {
    assert_none(violations_in(&[(file, code)]));
}

/// The reasons why `error` and a layer must not use `hook`.
const ERROR_USES_HOOK: &str = "floor 0 uses higher floor 3";
const LAYER_USES_HOOK: &str = "floor 2 uses higher floor 3";

#[test]
fn check_detects_use_of_higher_floor() {
    assert_forbidden(
        "error.rs",
        "use crate::layer::Key;",
        "floor 0 uses higher floor 2",
    );
}

#[test]
fn check_reads_every_form_of_path() {
    let nested_use = "use crate::{body::{self, Body}, hook::{Hooks, Set}};";
    let return_type = "fn f() -> crate::hook::Hooks {}";
    let crate_name = "use dgate_core::hook;";
    let parent = "use super::hook::Hooks;";
    for code in [nested_use, return_type, crate_name, parent] {
        assert_forbidden("error.rs", code, ERROR_USES_HOOK);
    }
    let grandparent = "use super::super::hook::Hooks;";
    assert_forbidden("layer/retry.rs", grandparent, LAYER_USES_HOOK);
}

#[test]
fn check_follows_renamed_reexport() {
    // lib.rs re-exports `hook::Hooks` as `Points`.
    assert_forbidden("error.rs", "use crate::Points;", ERROR_USES_HOOK);
}

#[test]
fn check_finds_path_after_quotes_that_start_no_literal() {
    // Neither the escaped quote nor the quote in the character literal starts a string.
    let quotes = r#"const A: &str = "\""; const B: char = '"'; use crate::hook::Hooks;"#;
    assert_forbidden("error.rs", quotes, ERROR_USES_HOOK);

    let lifetimes = "fn f<'a>(_: &'a crate::hook::Hooks) {}";
    assert_forbidden("layer/retry.rs", lifetimes, LAYER_USES_HOOK);
}

#[test]
fn check_detects_use_of_another_layer() {
    for code in ["use crate::layer::timeout::Timeout;", "use super::timeout;"] {
        assert_forbidden("layer/retry.rs", code, "layer `retry` uses layer `timeout`");
    }
}

#[test]
fn check_detects_use_of_another_layer_through_reexport() {
    // layer/mod.rs re-exports `RetryLayer` from `retry`. It defines `Key`, which any layer may use.
    for code in [
        "use super::{Key, RetryLayer};",
        "use crate::layer::RetryLayer;",
    ] {
        assert_forbidden(
            "layer/timeout.rs",
            code,
            "layer `timeout` uses layer `retry`",
        );
    }
}

#[test]
fn check_detects_use_of_main_crate() {
    assert_forbidden(
        "error.rs",
        "use dgate::config;",
        "core must not use the `dgate` crate",
    );
}

#[test]
fn check_detects_name_from_no_known_module() {
    assert_forbidden("error.rs", "use crate::Unknown;", "names the root");
}

#[test]
fn check_detects_module_without_floor() {
    assert_forbidden("helpers.rs", "//! No floor.", "`helpers` has no floor");
}

#[test]
fn check_accepts_same_and_lower_floors() {
    let same_floor =
        "use crate::body::Body; use crate::Body as B; use self::inner::X; mod inner {}";
    assert_allowed("error.rs", same_floor);

    let lower_floors = "use crate::layer::{RetryLayer, timeout}; use crate::body;";
    assert_allowed("hook/mod.rs", lower_floors);
}

#[test]
fn check_accepts_layer_that_uses_no_other_layer() {
    let code = "use super::Key; use crate::layer::retry; use crate::error::Error;";
    assert_allowed("layer/retry.rs", code);
}

#[test]
fn check_accepts_use_of_parent_module() {
    assert_allowed("layer/retry/replay.rs", "use super::RetryLayer;");
    assert_allowed("hook/from_fn.rs", "use super::Hooks; impl Hooks for () {}");
}

#[test]
fn check_ignores_comments_and_strings() {
    let code =
        "//! [`crate::hook::Hooks`]\n/* crate::hook */ const S: &str = r#\"crate::\"hook\"#;";
    assert_allowed("error.rs", code);
}

#[test]
fn check_ignores_test_code() {
    let test_module = "#[cfg(test)]\nmod tests { use super::*; use crate::hook::Hooks; fn f() {} }";
    assert_allowed("error.rs", test_module);

    let test_import = "#[cfg(test)] use crate::hook::Hooks; pub(crate) struct E;";
    assert_allowed("error.rs", test_import);

    assert_allowed("error/tests.rs", "use super::super::hook::Hooks;");
}

#[test]
fn check_reports_positions() {
    let found = violations_in(&[(
        "error.rs",
        "//! An error.\n\n/* a\n */ use crate::hook::Hooks;\n",
    )]);
    assert_eq!(
        found,
        ["src/error.rs:4: floor 0 uses higher floor 3: `crate::hook::Hooks`"]
    );
}

#[test]
fn check_detects_heavy_dependencies() {
    let manifest =
        "[dependencies]\nbytes.workspace = true\nclap = \"4\"\nswc_core.workspace = true\n";
    assert_eq!(
        heavy_dependencies_in(manifest).len(),
        2,
        "clap and swc_core"
    );
}

#[test]
fn check_accepts_names_that_only_start_with_dgate() {
    let manifest = "name = \"dgate-core\"\ndgate-macros.workspace = true";
    assert_none(heavy_dependencies_in(manifest));
}
