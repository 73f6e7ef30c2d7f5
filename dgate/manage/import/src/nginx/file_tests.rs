//! Translates nginx file existence checks, such as
//! `if (-f $request_filename.html) { rewrite (.*) $1.html break; }`, into the `files` plugin's
//! `try_files` setting.

use super::symbolic_request::SymbolicRequest;
use super::syntax::Directive;
use serde_json::{Value, json};

const WHOLE_PATH: [&str; 4] = ["(.*)", "(.*)$", "^(.*)", "^(.*)$"];

pub(super) fn tests_file(branch: &Directive) -> bool {
    let mut words = branch.args.iter();
    words.any(|word| word.contains("$request_filename"))
}

/// Returns whether an `if` only serves the file that it tests for, and is followed only by other
/// file checks.
pub(super) fn serves_tested_file(
    request: &SymbolicRequest<'_>,
    branch: &Directive,
    suffix: &str,
) -> bool {
    let rewrite = match branch.children() {
        [rewrite] if rewrite.arg(2) == "break" => rewrite,
        [rewrite, stop] if rewrite.args.len() == 2 && stop.name == "break" => rewrite,
        _ => return false,
    };
    let is_name = |ch: char| ch.is_ascii_alphanumeric() || "./_-".contains(ch);
    let has_plain_suffix =
        suffix.chars().all(is_name) && !suffix.ends_with('/') && !suffix.contains("/.");
    let appends_suffix = rewrite.name == "rewrite"
        && WHOLE_PATH.contains(&rewrite.arg(0))
        && matches!(rewrite.arg(1).strip_suffix(suffix), Some("$1" | "$uri"));
    let has_try_files = request.block().child("try_files").is_some();
    has_plain_suffix
        && appends_suffix
        && !has_try_files
        && request.script.iter().copied().all(tests_file)
}

/// Configures the `files` plugin to try the files that the location's `if` blocks test for.
pub(super) fn add_to(lookup: &SymbolicRequest<'_>, config: &mut Value) {
    if lookup.dirs_count_as_missing {
        config["index"] = json!([]);
    }
    let mut files = lookup.tested_files.clone();
    if files.iter().all(|file| file == "$uri") {
        return;
    }
    files.push("$uri".to_owned());
    let mut distinct = Vec::new();
    for file in files {
        if !distinct.contains(&file) {
            distinct.push(file);
        }
    }
    config["try_files"] = json!(distinct);
}
