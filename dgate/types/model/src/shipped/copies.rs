//! Recognizes unedited copies of the templates of earlier releases, which miss all later fixes.
//!
//! A copy starts with a comment that has its origin and a checksum.

use data_encoding::HEXLOWER;
use sha2::{Digest, Sha256};

const VERSION: &str = env!("CARGO_PKG_VERSION");

const MARK_START: &str = "// Copied from ";

/// No template is larger, so a larger source needs no checksum.
const MAX_TEMPLATE_BYTES: usize = 64 * 1024;

/// Adds the first line to a new copy of the plugin `package`.
pub fn mark(package: &str, source: &str) -> String {
    let checksum = checksum(source.lines());
    format!(
        "{MARK_START}{package} of DGate {VERSION} (checksum {checksum}). A copy gets no fixes.\n{source}"
    )
}

/// Returns the package that replaces `source`, if that is an unedited copy from an earlier release.
pub fn replacement(source: &str) -> Option<&str> {
    if source.len() > MAX_TEMPLATE_BYTES {
        return None;
    }
    replacement_of_marked(source.strip_prefix(MARK_START)?)
}

/// The warning about a module for which [`replacement`] has returned `package`.
pub fn warning(package: &str) -> String {
    format!(
        "this is an unedited copy of a template from an earlier release, so it gets no fixes: {}",
        replacement_steps(package)
    )
}

/// Tells the user how to replace a copy with `package`.
pub fn replacement_steps(package: &str) -> String {
    let install = super::install_hint(package).map(|hint| format!("{hint}, and "));
    format!(
        "{}replace its source with `package: \"{package}\"`",
        install.unwrap_or_default()
    )
}

fn replacement_of_marked(text: &str) -> Option<&str> {
    let (package, rest) = text.split_once(" of DGate ")?;
    let (version, rest) = rest.split_once(" (checksum ")?;
    let (expected, rest) = rest.split_once(')')?;
    let is_earlier = version_numbers(version) < version_numbers(VERSION);
    // The comment is the module author's text, so it must not make the gateway recommend a third
    // party's package.
    let is_package = super::find(package).is_some()
        || package.starts_with("@dgate/") && super::install_hint(package).is_some();
    (is_earlier && is_package && checksum(rest.lines().skip(1)) == expected).then_some(package)
}

fn version_numbers(version: &str) -> Vec<u32> {
    let numbers = version.split(['.', '-']).map(str::parse);
    numbers.map_while(Result::ok).collect()
}

/// Hashes lines, so that Git's conversion of line endings does not count as an edit.
fn checksum<'a>(lines: impl Iterator<Item = &'a str>) -> String {
    let mut hash = Sha256::new();
    for line in lines {
        hash.update(line);
        hash.update("\n");
    }
    HEXLOWER.encode(&hash.finalize()[..6])
}
