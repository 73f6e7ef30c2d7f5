//! Converts the source map that esbuild writes to a temporary folder into an inline map whose paths
//! are relative to the entry's folder.

use data_encoding::BASE64;
use dgate_model::input::source_map::COMMENT;
use percent_encoding::percent_decode_str;
use serde_json::Value;
use std::path::Path;

/// Returns the comment for a map that was written to the folder `from`, and is used in the folder
/// `to`. Both paths are canonical. Returns `None` if the map has no list of sources.
pub(super) fn inline_comment(map: &str, from: &Path, to: &Path) -> Option<String> {
    const KEY: &str = "\"sources\":";
    let (before, rest) = map.split_once(KEY)?;
    let mut values = serde_json::Deserializer::from_str(rest).into_iter::<Vec<String>>();
    let sources = values.next()?.ok()?;
    let after = &rest[values.byte_offset()..];
    let moved: Vec<_> = sources
        .iter()
        .map(|source| Value::from(rebase(source, from, to)).to_string())
        .collect();
    let map = format!("{before}{KEY} [{}]{after}", moved.join(", "));
    let encoded = BASE64.encode(map.as_bytes());
    Some(format!("{COMMENT}application/json;base64,{encoded}\n"))
}

/// Makes a path that leads out of the folder `from` relative to the folder `to`. Other sources,
/// such as URLs, stay unchanged.
fn rebase(source: &str, from: &Path, to: &Path) -> String {
    if !source.starts_with("../") {
        return source.to_owned();
    }
    let from = from.to_string_lossy();
    let mut segments: Vec<_> = from.split_terminator('/').skip(1).collect();
    for segment in source.split('/') {
        if segment == ".." {
            segments.pop();
        } else {
            segments.push(segment);
        }
    }
    let to = to.to_string_lossy();
    let folders: Vec<_> = to.split_terminator('/').skip(1).collect();
    // esbuild percent-encodes sources since version 0.25.
    let is_same = |(segment, folder): &(&&str, &&str)| {
        segment == folder || percent_decode_str(segment).decode_utf8_lossy() == **folder
    };
    let shared = segments.iter().zip(&folders).take_while(is_same).count();
    "../".repeat(folders.len() - shared) + &segments[shared..].join("/")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn makes_paths_relative_to_another_folder() {
        for (source, to, expected) in [
            ("../../app/src/a.ts", "/app/src", "a.ts"),
            ("../../app/lib/a.ts", "/app/src", "../lib/a.ts"),
            ("../my%20app/a%20b.ts", "/tmp/my app", "a%20b.ts"),
            ("../my%20app/a.ts", "/tmp/my%20app", "a.ts"),
            ("../a.ts", "/app", "../tmp/a.ts"),
            ("../../a.ts", "/", "a.ts"),
            ("webpack://app/a.ts", "/app", "webpack://app/a.ts"),
        ] {
            let moved = rebase(source, Path::new("/tmp/out"), Path::new(to));
            assert_eq!(moved, expected);
        }
    }
}
