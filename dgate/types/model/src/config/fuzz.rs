//! The fuzz target for the configuration: encodings, the three file formats, variables and single
//! values.

use super::expression::MAX_NESTING;
use super::{Environment, Format, ListenAddr, MAX_DEPTH, Node, Value, parse, parse_network};
use crate::input::text::{clean, decode, normalize_newlines};
use dgate_core::fuzz::FuzzTarget;
use dgate_core::units::{Duration, Limit, Size, Statuses};
use regex::Regex;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::collections::HashSet;
use std::fmt::{Debug, Display};
use std::str::FromStr;
use std::sync::LazyLock;

pub const TARGET: FuzzTarget = FuzzTarget {
    name: "config",
    check,
    seeds: &[
        b"a: &x {b: [1, -2.5e3, ~, 'c']}\nd:\n  <<: *x\n  e: |\n    one\n    two\nf: !!str 0x1f\n",
        br#"{"a": [1, -0, 1.5e3, null, true], "b\n": {"c": "\ud83d\ude00\\"}}"#,
        b"a = 1\r\n[b.c]\r\nd = [\"e\", 2026-01-02, {f = 1.5}]\r\n[[g]]\r\nh = '''\r\ni'''\r\n",
        b"\xff\xfea\0:\0 \x001\0",
        b"${A} $${A} ${EMPTY:-b} ${1} $",
        b"${B:-${EMPTY-${A}}} ${A:+${A:?c}} ${B+{}} ${a+1} ${A:=d}",
        b"documents:\n- {id: a}\n---\nresources: {documents: [&x {}, *x]}\n",
        b"a: 1\n\xef\xbb\xbf\xef\xbb\xbfb: 2\n",
        b"1h30m1.5s",
        b"1.5KiB",
        b"500-599",
        b"[::1]:8080",
        b"localhost:80",
        b"10.0.0.0/8",
    ],
    words: &[
        b"\n",
        b"\r",
        b": ",
        b"- ",
        b"\"",
        b"\\",
        b"[",
        b"{",
        b"#",
        b"*x",
        b"${",
        b":-",
        b":?",
        b"+",
        b"}",
        b"none",
        b"ms",
        b"TB",
        b".000000001",
        b"18446744073709551615",
        b"\xef\xbb\xbf",
        b"\xc2\xb5s",
    ],
};

fn check(input: &[u8]) {
    let Ok(text) = decode(input) else {
        return assert_eq!(clean(input.to_vec()), input);
    };
    assert_eq!(clean(input.to_vec()), text.as_bytes());
    check_text(&text);
    check_values(&text);
    check_variables(&text);
    for format in [Format::Yaml, Format::Json, Format::Toml] {
        check_tree(&text, format);
    }
}

fn check_text(text: &str) {
    let with_bom = format!("\u{feff}{text}");
    for bytes in [u16::to_le_bytes, u16::to_be_bytes] {
        let encoded: Vec<u8> = with_bom.encode_utf16().flat_map(bytes).collect();
        assert_eq!(decode(&encoded).as_deref(), Ok(text));
    }
    assert_eq!(decode(with_bom.as_bytes()).as_deref(), Ok(text));
    for keeps_crlf in [false, true] {
        let normalized = normalize_newlines(text, keeps_crlf);
        assert_eq!(normalize_newlines(&normalized, keeps_crlf), normalized);
        assert!(keeps_crlf || !normalized.contains('\r'));
    }
}

/// Parses a value and checks that it round-trips through its string and JSON forms.
fn value<T>(text: &str) -> Option<T>
where
    T: FromStr + Display + Serialize + DeserializeOwned + PartialEq + Debug,
{
    let parsed = text.parse::<T>().ok();
    assert_eq!(serde_json::from_value::<T>(text.into()).ok(), parsed);
    let parsed = parsed?;
    assert_eq!(parsed.to_string().parse().ok().as_ref(), Some(&parsed));
    let json = serde_json::to_value(&parsed).expect("a number or a string");
    assert_eq!(serde_json::from_value(json).ok().as_ref(), Some(&parsed));
    Some(parsed)
}

fn check_values(text: &str) {
    value::<Statuses>(text);
    value::<ListenAddr>(text);
    value::<Limit<Size>>(text);
    if let Ok(network) = parse_network(text) {
        assert_eq!(parse_network(&network.to_string()), Ok(network));
    }
    if let Some(size) = value::<Size>(text) {
        assert_sum(text, size.bytes() as f64, |unit| {
            let base: f64 = if unit.contains('i') { 1024.0 } else { 1000.0 };
            let prefix = ["k", "m", "g", "t"]
                .iter()
                .position(|p| unit.starts_with(p));
            prefix.map_or(1.0, |at| base.powi(at as i32 + 1))
        });
    }
    if let Some(duration) = value::<Duration>(text) {
        assert_sum(text, duration.as_secs_f64(), |unit| match unit {
            "d" => 86_400.0,
            "h" => 3600.0,
            "m" => 60.0,
            "s" => 1.0,
            "ms" => 1e-3,
            "ns" => 1e-9,
            _ => 1e-6,
        });
    }
}

/// Checks a parsed quantity against a reference implementation, which sums each number times its
/// unit in floating point.
fn assert_sum(text: &str, found: f64, factor: impl Fn(&str) -> f64) {
    let text = text.to_ascii_lowercase();
    let is_digit = |c: char| c.is_ascii_digit() || c == '.';
    let numbers = text
        .split(|c| !is_digit(c))
        .filter_map(|n| n.parse::<f64>().ok());
    let units = text.split(is_digit).filter(|unit| !unit.is_empty());
    let sum: f64 = numbers
        .zip(units.chain([""]))
        .map(|(n, unit)| n * factor(unit))
        .sum();
    assert!((sum - found).abs() <= sum * 1e-12, "{found} is not {sum}");
}

fn check_variables(text: &str) {
    if !text.contains('$') {
        return;
    }
    // The value of a variable is not expanded again.
    let environment = Environment::from_iter([("A", "${A}"), ("EMPTY", "")]);
    let expand = |text: &str| {
        let mut node = Node::new(Value::String(text.to_owned()));
        let errors = environment.substitute(&mut node);
        if !errors.is_empty() {
            return None;
        }
        node.as_str().map(str::to_owned)
    };
    assert_eq!(expand(text), reference_expand(text, &environment));
    assert_eq!(expand(&text.replace("${", "$${")).as_deref(), Some(text));
}

/// A reference implementation of variable expansion. Returns `None` if a required variable is
/// unset.
fn reference_expand(mut text: &str, environment: &Environment) -> Option<String> {
    static START: LazyLock<Regex> = LazyLock::new(|| {
        let forms = r"\$\$\{|\$\{([A-Za-z_][A-Za-z0-9_]*)(\}|:[-?+])|\$\{([A-Z_][A-Z0-9_]*)([-?+])";
        Regex::new(forms).expect("a valid pattern")
    });
    static BRACE: LazyLock<Regex> =
        LazyLock::new(|| Regex::new(r"\$\{|\}").expect("a valid pattern"));
    let mut result = String::new();
    while let Some(found) = START.captures(text) {
        let start = found.get_match();
        result += &text[..start.start()];
        text = &text[start.end()..];
        let mut groups = found.iter().skip(1).flatten().map(|group| group.as_str());
        let Some((name, sign)) = groups.next().zip(groups.next()) else {
            result += "${";
            continue;
        };
        let value = environment.get(name);
        if sign == "}" {
            result += value?;
            continue;
        }
        let mut depth = 1;
        let end = BRACE.find_iter(text).find(|brace| {
            depth += if brace.as_str() == "}" { -1 } else { 1 };
            // `depth` also counts the outer expression, which `MAX_NESTING` does not.
            depth == 0 || depth > MAX_NESTING as i32 + 1
        });
        let Some(end) = end.filter(|_| depth == 0) else {
            result += start.as_str();
            continue;
        };
        let value = value.filter(|value| !value.is_empty() || !sign.starts_with(':'));
        match (sign.trim_start_matches(':'), value) {
            ("+", Some(_)) | ("-", None) => {
                result += &reference_expand(&text[..end.start()], environment)?
            }
            ("+", None) => {}
            _ => result += value?,
        }
        text = &text[end.end()..];
    }
    Some(result + text)
}

/// Checks that the multi-document parser agrees on a single document, unless it streams `documents`
/// separately.
fn check_documents(text: &str, format: Format, single_document: Option<&Node>) {
    let mut streamed = 0;
    let all = crate::input::parse_all(text, format, &mut |_| streamed += 1);
    // YAML input that is valid JSON goes to the JSON parser, which has different limits.
    let is_json = format == Format::Yaml
        && normalize_newlines(text, false)
            .trim_start()
            .starts_with('{');
    if let Some(single_document) = single_document
        .filter(|single_document| single_document.value != Value::Null && streamed == 0 && !is_json)
    {
        assert_eq!(all, Ok(vec![single_document.clone()]));
    }
}

fn check_tree(text: &str, format: Format) {
    let normalized = normalize_newlines(text, false);
    // The YAML parser reports the end of input on an extra line.
    let lines = normalized.split('\n').count() + 1;
    let parsed = parse(text, format);
    check_documents(text, format, parsed.as_ref().ok());
    let tree = match parsed {
        Ok(tree) => tree,
        Err(errors) => {
            assert!(!errors.is_empty());
            let mut spans = errors.iter().filter_map(|error| error.span);
            return assert!(spans.all(|span| span.line <= lines));
        }
    };
    // Skip trees inflated by aliases, because serializing them would dominate the run time.
    if check_node(&tree, 1, lines) > 10_000 {
        return;
    }
    let json = tree.to_json();
    if format == Format::Json {
        assert_eq!(serde_json::from_str(&normalized).ok().as_ref(), Some(&json));
    }
    let read = |text: &str, format| parse(text, format).map(|tree| tree.to_json());
    assert_eq!(Node::from_json(&json).to_json(), json);
    assert_eq!(read(&json.to_string(), Format::Json).as_ref(), Ok(&json));
    assert_eq!(read(&super::to_yaml(&json), Format::Yaml), Ok(json));
}

/// Checks the invariants of [`Value`]. Returns the node count plus the total string length.
fn check_node(node: &Node, depth: usize, lines: usize) -> usize {
    assert!(depth <= MAX_DEPTH && node.span.line <= lines);
    let check_child = |node| check_node(node, depth + 1, lines);
    1 + match &node.value {
        Value::List(items) => items.iter().map(check_child).sum(),
        Value::Map(entries) => {
            let keys: HashSet<_> = entries.iter().map(|(key, _)| &key.text).collect();
            assert_eq!(keys.len(), entries.len());
            entries
                .iter()
                .map(|(key, node)| key.text.len() + check_child(node))
                .sum()
        }
        Value::String(text) => text.len(),
        Value::Float(number) => {
            assert!(number.is_finite());
            0
        }
        _ => 0,
    }
}

#[test]
fn properties_hold_for_mutations() {
    TARGET.check_mutations(3000);
}
