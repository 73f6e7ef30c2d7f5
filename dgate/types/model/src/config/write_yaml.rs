//! Writes JSON values as YAML, for `export` and `dgate get -o yaml`.

use regex::Regex;
use serde_json::{Map, Value};
use std::fmt::Write as _;
use std::sync::LazyLock;

/// Identifying fields, which are written first. All other fields follow in alphabetical order.
const LEADING_FIELDS: [&str; 4] = ["namespace", "collection", "name", "id"];

const INDENT: usize = 2;

/// YAML limits a key without `?` to 1,024 characters.
const MAX_KEY_LENGTH: usize = 1024;

/// Matches strings that a YAML 1.1 or 1.2 parser could interpret as another type.
static NON_STRING_SCALAR: LazyLock<Regex> = LazyLock::new(|| {
    let pattern = r"(?xi-u) ^(
        ~ | null | true | false | y | n | yes | no | on | off | << | =
        | nan | [-+]? (\.?inf | \.nan)
        # numbers; some parsers remove all underscores first
        | [-+_]* 0 _* (b [-+]? [01_]+ | o [-+]? [0-7_]+ | x [0-9a-f_]+)
        | _* [-+]? _* ([0-9][0-9_]* (\.[0-9._]*)? | \.[0-9._]*) (e _* [-+]? _*[0-9][0-9_]*)?
        # base 60
        | [-+]? [0-9][0-9_]* (:[0-5]?[0-9])+ (\.[0-9_]*)?
        # a date, with or without a time
        | [0-9]{4} -[0-9]{1,2} -[0-9]{1,2} (
            (t | [\ \t]+) [0-9]{1,2} (:[0-9]{1,2}){2} ([.,][0-9]*)? [\ \t]* (z | [-+][0-9]{1,2} (:[0-9]{2})?)?
        )?
    )$";
    Regex::new(pattern).expect("the pattern is valid")
});

/// Writes a value as one YAML document, which [`super::parse`] parses to the same value.
///
/// Multi-line strings are block scalars. Strings that a YAML 1.1 or 1.2 parser could interpret as
/// another type (`yes`, `1e3`, `~`) are quoted. Values whose nesting exceeds [`super::MAX_DEPTH`]
/// are written, but cannot be parsed again.
///
/// ```
/// # use dgate_model as dgate;
/// use dgate::config::{Format, parse, to_yaml};
///
/// let value = serde_json::json!({"name": "a", "reply": "yes", "source": "one\ntwo\n"});
/// let text = to_yaml(&value);
/// assert_eq!(text, "name: a\nreply: \"yes\"\nsource: |\n  one\n  two\n");
/// assert_eq!(parse(&text, Format::Yaml).expect("its own YAML").to_json(), value);
/// ```
pub fn to_yaml(value: &Value) -> String {
    let mut out = String::new();
    match value {
        // Parsers disagree on the indentation of a top-level block scalar.
        Value::String(text) if text.starts_with([' ', '\n']) => {
            write_quoted(&mut out, text);
            out.push('\n');
        }
        Value::String(_) => write_value(&mut out, value, INDENT),
        _ => write_value(&mut out, value, 0),
    }
    out
}

/// Writes a value and a trailing newline, starting on the current line. Later lines are indented by
/// `indent` spaces.
fn write_value(out: &mut String, value: &Value, indent: usize) {
    match value {
        Value::Array(items) if !items.is_empty() => write_list(out, items, indent),
        Value::Object(map) if !map.is_empty() => write_map(out, map, indent),
        Value::String(text) if can_use_block_scalar(text) => write_block(out, text, indent),
        Value::String(text) => {
            // A string without line breaks stays on one line, which is better for `grep` and
            // `diff`.
            write_text(out, text, is_plain(text));
            out.push('\n');
        }
        Value::Number(number) => write_number(out, &number.to_string()),
        other => _ = writeln!(out, "{other}"),
    }
}

fn write_number(out: &mut String, number: &str) {
    match number.split_once('e') {
        // In YAML 1.1, a float needs a dot.
        Some((digits, exponent)) if !digits.contains('.') => {
            _ = writeln!(out, "{digits}.0e{exponent}");
        }
        _ => _ = writeln!(out, "{number}"),
    }
}

fn write_list(out: &mut String, items: &[Value], indent: usize) {
    for (index, item) in items.iter().enumerate() {
        if index > 0 {
            write_spaces(out, indent);
        }
        out.push_str("- ");
        write_value(out, item, indent + INDENT);
    }
}

fn write_map(out: &mut String, map: &Map<String, Value>, indent: usize) {
    let names = LEADING_FIELDS
        .iter()
        .filter_map(|name| map.get_key_value(*name));
    let others = map
        .iter()
        .filter(|(key, _)| !LEADING_FIELDS.contains(&key.as_str()));
    for (index, (key, value)) in names.chain(others).enumerate() {
        if index > 0 {
            write_spaces(out, indent);
        }
        write_key(out, key, indent);
        if has_entries(value) {
            out.push('\n');
            write_spaces(out, indent + INDENT);
        } else {
            out.push(' ');
        }
        write_value(out, value, indent + INDENT);
    }
}

fn has_entries(value: &Value) -> bool {
    match value {
        Value::Array(items) => !items.is_empty(),
        Value::Object(map) => !map.is_empty(),
        _ => false,
    }
}

fn write_key(out: &mut String, key: &str, indent: usize) {
    let start = out.len();
    write_text(
        out,
        key,
        is_plain(key) && !key.contains([':', ',', '[', ']', '{', '}']),
    );
    if out[start..].chars().count() > MAX_KEY_LENGTH {
        out.insert_str(start, "? ");
        out.push('\n');
        write_spaces(out, indent);
    }
    out.push(':');
}

fn write_spaces(out: &mut String, count: usize) {
    out.extend(std::iter::repeat_n(' ', count));
}

fn write_text(out: &mut String, text: &str, is_plain: bool) {
    if is_plain {
        out.push_str(text);
    } else {
        write_quoted(out, text);
    }
}

/// Returns whether a string can be written as a plain (unquoted) scalar.
fn is_plain(text: &str) -> bool {
    const INDICATORS: &str = ",:[]{}#&*!|>'\"%@`";
    let first_word = text.split(' ').next().unwrap_or_default();
    let starts_like_syntax = matches!(first_word, "" | "-" | "?" | "---" | "...")
        || text.starts_with(|first| INDICATORS.contains(first));
    let has_syntax = text.contains(": ") || text.contains(" #") || text.ends_with([':', ' ']);
    !starts_like_syntax
        && !has_syntax
        && !text.contains(needs_escape)
        && !NON_STRING_SCALAR.is_match(text)
}

/// Returns whether a character is a control character, a YAML 1.1 line break, or forbidden in YAML.
fn needs_escape(character: char) -> bool {
    character.is_control()
        || matches!(
            character,
            '\u{2028}' | '\u{2029}' | '\u{feff}' | '\u{fffe}' | '\u{ffff}'
        )
}

fn write_quoted(out: &mut String, text: &str) {
    out.push('"');
    for character in text.chars() {
        let code = u32::from(character);
        match character {
            '"' => out.push_str("\\\""),
            '\\' => out.push_str("\\\\"),
            '\n' => out.push_str("\\n"),
            '\r' => out.push_str("\\r"),
            '\t' => out.push_str("\\t"),
            _ if !needs_escape(character) => out.push(character),
            _ if code <= 0xff => _ = write!(out, "\\x{code:02X}"),
            _ => _ = write!(out, "\\u{code:04X}"),
        }
    }
    out.push('"');
}

/// Returns whether a string is multi-line and can be written as a block scalar, which does not
/// support escapes.
fn can_use_block_scalar(text: &str) -> bool {
    let is_allowed = |character| matches!(character, '\n' | '\t') || !needs_escape(character);
    text.contains('\n') && !text.trim().is_empty() && text.chars().all(is_allowed)
}

fn write_block(out: &mut String, text: &str, indent: usize) {
    out.push('|');
    // Use an indentation indicator, or a parser would treat the leading spaces as indentation.
    if text.trim_start_matches('\n').starts_with(' ') {
        _ = write!(out, "{INDENT}");
    }
    if text.ends_with("\n\n") {
        out.push('+');
    } else if !text.ends_with('\n') {
        out.push('-');
    }
    out.push('\n');
    for line in text.split_terminator('\n') {
        if !line.is_empty() {
            write_spaces(out, indent);
        }
        out.push_str(line);
        out.push('\n');
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::input::{Format, parse};
    use serde_json::json;

    #[track_caller]
    fn assert_round_trips(value: &Value) {
        let text = to_yaml(value);
        match parse(&text, Format::Yaml) {
            Ok(node) => assert_eq!(&node.to_json(), value, "{text:?}"),
            Err(errors) => panic!("{value}: {text:?}: {errors:?}"),
        }
    }

    /// Builds a value that contains `text` in every syntactic position.
    fn in_all_positions(text: &str) -> Value {
        json!({
            "value": text, text: "key", "list": [text, [text, {"in": text}]],
            "map": {"a": {text: {text: text}}, "b": [{"c": text, "d": 1}]},
        })
    }

    #[test]
    fn ambiguous_strings_stay_strings() {
        for text in [
            "",
            " ",
            "~",
            "null",
            "NULL",
            "yes",
            "no",
            "on",
            "off",
            "y",
            "N",
            "true",
            "False",
            "1",
            "-1",
            "+1",
            "1e3",
            "1E3",
            "0x1f",
            "0o17",
            "017",
            "1_000",
            ".5",
            "1.",
            ".inf",
            "-.INF",
            ".nan",
            "12:30:45",
            "2001-12-14",
            "<<",
            "=",
            "-",
            "--",
            "---",
            "...",
            "--- a",
            "- a",
            "? a",
            "?",
            ": a",
            ":",
            "a: b",
            "a:",
            "a #b",
            "#a",
            "a#b",
            "&a",
            "*a",
            "!a",
            "!!str a",
            "|",
            ">",
            "|-",
            "%a",
            "%YAML 1.2",
            "@a",
            "`a",
            "{a}",
            "{",
            "[a",
            "]",
            ",",
            "a, b",
            "'a'",
            "\"a\"",
            "it's",
            "\\",
            "a\\nb",
            " a",
            "a ",
            "\ta",
            "a\t",
            "a\tb",
            "é",
            "日本",
            "😀",
            "\u{feff}a",
            "a\u{feff}",
            "\u{0}",
            "\u{7}",
            "\u{1b}[0m",
            "\u{7f}",
            "\u{85}",
            "\u{a0}",
            "\u{2028}",
            "\u{2029}",
            "\u{fffe}",
            "\u{fffd}",
            "a\u{85}b",
            "/users/{id}",
            "http://127.0.0.1:9",
            "*.example.com",
            "/^a.*$/",
            "10s",
            "64KiB",
            "$2b$12$abc",
            "${VAR}",
            "{{ x }}",
        ] {
            assert_round_trips(&json!(text));
            assert_round_trips(&in_all_positions(text));
        }
    }

    #[test]
    fn multi_line_strings_round_trip() {
        for text in [
            "\n",
            "\n\n",
            "\n\n\n",
            "a\n",
            "a\nb",
            "a\nb\n",
            "a\nb\n\n",
            "\na",
            "\n\na\n",
            " a\nb",
            "  a\n b\n",
            "a\n b\n",
            "\ta\nb\n",
            "a\n\tb",
            "a \nb ",
            "a\n\nb",
            "a\n \nb",
            " \na",
            "\n a\n",
            "a\r\nb\r\n",
            "a\rb",
            "a\n\r",
            "\r",
            "a\n---\nb\n",
            "a\n...\nb",
            "a\n# b\n",
            "a: b\n- c\n",
            "a\u{85}b\nc",
            "a\u{2028}b\nc",
            "a\n\u{feff}b",
            "a\n ",
            "a\n  ",
            "a\n\n ",
            "\n ",
            " \n",
            " \n ",
            "a\n\t",
            "\t\n",
            "a\u{0}\nb",
            "😀\n日本\n",
            "a\n\u{a0}\n",
            "export function f() {\n  return `a\n\n  ${b}`;\n}\n",
            "-----BEGIN X-----\nabc\n-----END X-----\n",
        ] {
            assert_round_trips(&json!(text));
            assert_round_trips(&in_all_positions(text));
        }
        assert_round_trips(&json!("word ".repeat(100)));
        assert_round_trips(&json!(format!("{}\nb", "word ".repeat(100))));
    }

    #[test]
    fn other_values_round_trip() {
        assert_round_trips(&json!([
            null,
            true,
            false,
            0,
            -1,
            i64::MIN,
            u64::MAX,
            1.5,
            -0.1,
            1e300,
            1e-300,
            123456.789e3
        ]));
        assert_round_trips(
            &json!({"a": {}, "b": [], "c": [[], {}, [[]], [{}]], "d": {"e": {"f": []}}}),
        );
        for scalar in [json!(null), json!(7), json!(true), json!({}), json!([])] {
            assert_round_trips(&scalar);
        }
    }

    #[test]
    fn output_is_diff_friendly_and_valid_yaml_1_1() {
        let value = json!({"a": "one\n\ntwo\n", "b": 1e300, "c": ["*", "10s", "127.0.0.1", "12:30"], "d,e": {}});
        let expected = "a: |\n  one\n\n  two\nb: 1.0e+300\nc:\n  - \"*\"\n  - 10s\n  - \"127.0.0.1\"\n  - \"12:30\"\n\"d,e\": {}\n";
        assert_eq!(to_yaml(&value), expected);
    }

    #[test]
    fn long_keys_round_trip() {
        for length in [1023, 1024, 1025, 5000] {
            assert_round_trips(&in_all_positions(&"k".repeat(length)));
        }
    }

    #[test]
    fn names_come_first() {
        let value = json!({"groups": [{"b": 1, "name": "c"}], "name": "x", "namespace": "z"});
        let expected = "namespace: z\nname: x\ngroups:\n  - name: c\n    b: 1\n";
        assert_eq!(to_yaml(&value), expected);
    }

    #[test]
    fn random_strings_round_trip() {
        let pieces = [
            "a", "b c", " ", "  ", "\n", "\n\n", "\t", "\r", ":", ": ", " #", "#", "-", "- ", "'",
            "\"", "\\", "|", ">", "{", "}", "[", "]", ",", "&", "*", "!", "%", "@", "`", "?", "~",
            "0", "1", "e", ".", "é", "\u{85}", "\u{2028}", "\u{feff}", "\u{0}", "---", "...",
            "null", "true", "<<", "=",
        ];
        // A fixed seed makes failures reproducible.
        let mut seed = 7_u64;
        let mut next = |below: usize| {
            seed = seed
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1_442_695_040_888_963_407);
            (seed >> 33) as usize % below
        };
        for _ in 0..dgate_core::fuzz::sample_size(20_000) {
            let text: String = (0..1 + next(7))
                .map(|_| pieces[next(pieces.len())])
                .collect();
            assert_round_trips(
                &json!({"a": text, "b": [text, {"c": text}], text.clone(): {"d": [[text]]}}),
            );
        }
    }
}
