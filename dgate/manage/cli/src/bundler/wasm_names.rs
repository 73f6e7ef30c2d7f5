//! Finds the `.wasm` files that a script names in a string, and so may read at run time.

use std::path::Path;

pub(super) const EXTENSION: &str = ".wasm";

pub(super) fn base_name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}

/// Returns the paths that end a string in `code` and that end with `.wasm`, except for a query.
pub(super) fn named_paths(code: &str) -> impl Iterator<Item = &str> {
    const QUOTES: [char; 3] = ['"', '\'', '`'];
    code.match_indices(EXTENSION).filter_map(|(at, _)| {
        let end = at + EXTENSION.len();
        let rest = &code[end..];
        if !rest.starts_with(QUOTES) && !rest.starts_with('?') {
            return None;
        }
        let start = code[..at].rfind(|c| QUOTES.contains(&c) || matches!(c, '}' | '\n'))?;
        // After a variable such as `__dirname`, the path starts with a slash.
        Some(code[start + 1..end].trim_start_matches('/'))
    })
}

/// Returns the existing files that a script in `folder` names, relative to that folder.
pub(super) fn named_files<'a>(folder: &'a Path, code: &'a str) -> impl Iterator<Item = &'a str> {
    named_paths(code).filter_map(|path| {
        let mut candidates = [path, base_name(path)].into_iter();
        candidates.find(|candidate| folder.join(candidate).is_file())
    })
}

/// Whether a script names a file beside it, which it may read with `fs`.
pub(super) fn script_names_file(script: &Path) -> bool {
    let code = std::fs::read_to_string(script).unwrap_or_default();
    let folder = script.parent().unwrap_or(script);
    named_files(folder, &code).next().is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_paths_at_the_end_of_strings() {
        let code =
            "a('x.wasm'); b(`${__dirname}/y.wasm`); c(\"../z.wasm?module\"); d.wasm; 'e.wasm.js'";
        assert_eq!(
            named_paths(code).collect::<Vec<_>>(),
            ["x.wasm", "y.wasm", "../z.wasm"]
        );
    }
}
