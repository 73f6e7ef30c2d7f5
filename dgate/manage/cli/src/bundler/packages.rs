//! Records the versions of a bundle's npm packages in comments, so that a diff can show each package
//! as one line.

use super::graph::{Graph, package};
use dgate_model::input::source_map::COMMENT;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hasher};
use std::path::Path;

/// Starts a comment that continues with a package's name and version.
const VERSION_COMMENT: &str = "// Bundled package: ";

/// Adds a comment for each package. The comments follow the code, so the source map stays valid.
pub(super) fn with_versions(code: &str, graph: &Graph, root: &Path) -> String {
    let folders: BTreeSet<_> = graph.used_inputs().filter_map(package_folder).collect();
    let labels = folders.into_iter().filter_map(|(name, folder)| {
        let manifest = std::fs::read(root.join(folder).join("package.json")).ok()?;
        let manifest: Value = serde_json::from_slice(&manifest).ok()?;
        Some(format!("{name} {}", manifest["version"].as_str()?))
    });
    // A line break would end the comment.
    let labels = labels.filter(|label| label.chars().all(|c| c == ' ' || c.is_ascii_graphic()));
    let (code, map) = code.split_at(code.rfind(COMMENT).unwrap_or(code.len()));
    let mut output = code.to_owned();
    for label in labels.collect::<BTreeSet<_>>() {
        output.extend([VERSION_COMMENT, label.as_str(), "\n"]);
    }
    output + map
}

/// Returns the name and the folder of the package that contains a file.
fn package_folder(file: &str) -> Option<(&str, String)> {
    let name = package(file)?;
    let (parent, _) = file.rsplit_once("node_modules/")?;
    Some((name, format!("{parent}node_modules/{name}")))
}

/// The code that a package contributes to a bundle.
#[derive(Default)]
struct PackageCode {
    lines: usize,
    /// Reveals a change within one version, such as a patch or another imported function.
    checksum: DefaultHasher,
}

/// Replaces the code of each package with one line, which lists its name and version.
///
/// esbuild starts the code of each file with a comment that contains the file's path.
pub(crate) fn fold_packages(code: &str) -> String {
    if !dgate_typescript::is_bundle(code) {
        return code.to_owned();
    }
    let mut versions: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    let mut packages: BTreeMap<&str, PackageCode> = BTreeMap::new();
    let mut own_lines = Vec::new();
    let mut current = None;
    for line in code.lines() {
        if let Some(label) = line.strip_prefix(VERSION_COMMENT)
            && let Some((name, version)) = label.split_once(' ')
        {
            versions.entry(name).or_default().push(version);
            if packages.contains_key(name) {
                continue;
            }
        }
        if let Some(path) = line.strip_prefix("// ") {
            current = package(path);
        } else if line.starts_with("export ") {
            current = None;
        }
        let Some(name) = current else {
            own_lines.push(line);
            continue;
        };
        let code = packages.entry(name).or_default();
        code.lines += 1;
        code.checksum.write(line.as_bytes());
    }
    let mut output = String::new();
    for (name, code) in packages {
        let version = versions.get(name).map(|all| all.join(", "));
        output += &format!(
            "// package {name} {} ({} lines, checksum {:016x})\n",
            version.as_deref().unwrap_or("of unknown version"),
            code.lines,
            code.checksum.finish()
        );
    }
    output + &own_lines.join("\n")
}
