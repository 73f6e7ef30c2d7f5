//! Finds a Worker's entry point when its wrangler file has no `main`. Its package.json then
//! contains a script such as `wrangler dev src/index.ts`, or the project is for wrangler 1, which
//! takes `main` of package.json.

use super::file::WranglerFile;
use crate::bundler::extension;
use dgate_js::ModuleFile;
use dgate_model::config::text;
use serde_json::Value;
use std::path::{Path, PathBuf};

/// Returns the entry point specified in `package.json`.
pub(super) fn main(file: &WranglerFile) -> Option<PathBuf> {
    let package = text::read(&file.resolve("package.json")).ok()?;
    let package: Value = serde_json::from_str(&package).ok()?;
    wrangler_v1_main(file, &package).or_else(|| entry_from_scripts(file, &package))
}

/// Returns the package's `main` for a wrangler 1 project, which is identified by its `type`
/// setting. Projects with `site` are excluded, because their Worker is in a separate package.
fn wrangler_v1_main(file: &WranglerFile, package: &Value) -> Option<PathBuf> {
    if file.tree.get("type").is_none() || file.tree.get("site").is_some() {
        return None;
    }
    let main = file.resolve(package["main"].as_str()?);
    main.is_file().then_some(main)
}

/// Returns the file that the npm scripts pass to wrangler, unless they disagree.
fn entry_from_scripts(file: &WranglerFile, package: &Value) -> Option<PathBuf> {
    let scripts = package["scripts"]
        .as_object()?
        .values()
        .filter_map(Value::as_str);
    let commands = scripts.flat_map(|script| script.split(['&', ';', '|']));
    let mut sources = commands
        .filter_map(source_in)
        .map(|source| file.resolve(source));
    let first = sources.next()?;
    sources.all(|other| other == first).then_some(first)
}

fn source_in(command: &str) -> Option<&str> {
    let mut words = command
        .split_whitespace()
        .skip_while(|word| *word != "wrangler")
        .skip(1);
    if !matches!(words.next()?, "dev" | "deploy" | "publish") {
        return None;
    }
    words.find(|word| ModuleFile::ENTRIES.contains(&extension(Path::new(word))))
}
