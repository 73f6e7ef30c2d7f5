//! Keeps the diff of a bundled module readable. Its source map changes with every edit, and its
//! code may have very long lines and whole packages. The output of `-o json` is not shortened.

use crate::bundler::fold_packages;
use dgate_model::input::source_map::COMMENT;
use serde_json::Value;

/// What a diff shows in place of a source map.
const PLACEHOLDER: &str = "//# sourceMappingURL=(not shown)";

/// A line with more characters is shortened.
const MAX_LINE_CHARS: usize = 240;

/// The characters that a shortened line keeps before its first difference.
const LEADING_CONTEXT: usize = 60;

/// Blocks with more lines than this are elided in the middle. The end is kept, because it contains
/// the application's own code.
const MAX_BLOCK_LINES: usize = 200;

/// Returns the code preceding a trailing source map, or `None` if there is no such map.
fn strip_source_map(source: &str) -> Option<&str> {
    let (code, last_line) = source.trim_end().rsplit_once('\n')?;
    let url = last_line.strip_prefix(COMMENT)?;
    // Any other character could end the comment, and a reviewer would not see the code after it.
    let is_data_url_byte = |byte: u8| byte.is_ascii_alphanumeric() || b"+/=;,-".contains(&byte);
    url.bytes().all(is_data_url_byte).then_some(code)
}

/// Whether the source of a module ends with a source map.
pub(super) fn has_map(module: &Value) -> bool {
    module["source"]
        .as_str()
        .and_then(strip_source_map)
        .is_some()
}

/// A copy of a module without its source map, and with one line for each bundled package.
pub(super) fn without_map(module: &Value) -> Value {
    let mut module = module.clone();
    if let Some(code) = module["source"].as_str().and_then(strip_source_map) {
        let code = escape_unprintable(code);
        module["source"] = format!("{}\n{PLACEHOLDER}\n", fold_packages(&code)).into();
    }
    module
}

/// Escapes characters that would force the YAML serializer to put the whole source on one line.
fn escape_unprintable(code: &str) -> String {
    let mut text = String::with_capacity(code.len());
    for c in code.chars() {
        let is_control = c.is_control() && c != '\n' && c != '\t';
        if is_control
            || matches!(
                c,
                '\u{2028}' | '\u{2029}' | '\u{feff}' | '\u{fffe}' | '\u{ffff}'
            )
        {
            text.extend(c.escape_unicode());
        } else {
            text.push(c);
        }
    }
    text
}

/// Abbreviates a block of diff lines. `others` is the corresponding block on the other side of the
/// diff.
pub(super) fn shortened(lines: &[&str], others: &[&str]) -> Vec<String> {
    let shorten = |at: usize| excerpt(lines[at].trim_end(), others.get(at).unwrap_or(&""));
    if lines.len() <= MAX_BLOCK_LINES {
        return (0..lines.len()).map(shorten).collect();
    }
    let edge_lines = MAX_BLOCK_LINES / 4;
    let mut output: Vec<_> = (0..edge_lines).map(shorten).collect();
    let omitted_count = lines.len() - 2 * edge_lines;
    output.push(format!(
        "… ({omitted_count} more lines: use `-o json` to see them)"
    ));
    output.extend((lines.len() - edge_lines..lines.len()).map(shorten));
    output
}

/// The part of a long line around its first difference from `other`.
fn excerpt(line: &str, other: &str) -> String {
    let length = line.chars().count();
    if length <= MAX_LINE_CHARS {
        return line.to_owned();
    }
    let pairs = line.chars().zip(other.chars());
    let common = pairs.take_while(|(a, b)| a == b).count();
    let start = common.saturating_sub(LEADING_CONTEXT);
    let mut text = String::new();
    if start > 0 {
        text += &format!("  ({start} characters) …");
    }
    text.extend(line.chars().skip(start).take(MAX_LINE_CHARS));
    let rest = length.saturating_sub(start + MAX_LINE_CHARS);
    if rest > 0 {
        text += &format!("… ({rest} more characters)");
    }
    text
}
