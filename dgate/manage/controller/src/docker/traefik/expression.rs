//! Converts the regular expressions in Traefik labels from Go syntax to Rust and JavaScript syntax.

use super::budget::{Budget, REGEX_COST};
use regex::bytes::{Regex, RegexBuilder};
use regex_syntax::hir::{Class, Hir, HirKind, Look};
use std::sync::LazyLock;

/// The maximum size of a compiled expression in bytes, which is below the gateway's own limit.
const MAX_COMPILED_SIZE: usize = 256 << 10;

pub(super) fn compile(text: &str, budget: &Budget) -> Result<Regex, String> {
    budget.spend(REGEX_COST + text.len())?;
    let mut builder = RegexBuilder::new(&to_rust(text));
    builder.unicode(false).size_limit(MAX_COMPILED_SIZE);
    builder.build().map_err(|error| {
        let error = error.to_string();
        let cause = error
            .lines()
            .last()
            .unwrap_or_default()
            .trim_start_matches("error: ");
        format!("the regular expression `{text}` is invalid: {cause}")
    })
}

/// Escapes characters that are literal in Go but special in Rust, as in `[\w-.]`, `[a&&b]` and
/// `/{id}`.
fn to_rust(expression: &str) -> String {
    /// Quoted text, an escape, a named class, the start of a class, a count, or one character.
    static TOKEN: LazyLock<regex::Regex> = LazyLock::new(|| {
        regex::Regex::new(r"(?s)\\Q.*?(?:\\E|$)|\\[pPx]\{[0-9A-Za-z]+\}|\\.|\[:\^?[a-z]+:\]|\[\^?|\{[0-9]+(?:,[0-9]*)?\}|.").expect("a valid expression")
    });
    let mut result = String::new();
    // The tokens of the current character class, if inside one.
    let mut class: Option<Vec<&str>> = None;
    for token in TOKEN.find_iter(expression).map(|found| found.as_str()) {
        let previous = class.as_ref().and_then(|members| members.last().copied());
        let is_text = match token {
            "{" | "}" => true,
            "[" | "[^" | "&" | "~" => class.is_some(),
            "-" => matches!(
                previous,
                Some(r"\w" | r"\d" | r"\s" | r"\W" | r"\D" | r"\S" | "-")
            ),
            _ => false,
        };
        match token.strip_prefix(r"\Q") {
            Some(quoted) => result += &regex::escape(quoted.trim_end_matches(r"\E")),
            None if is_text => result += &regex::escape(token),
            None if matches!(token, r"\<" | r"\>") => result += &token[1..],
            None => result += token,
        }
        match &mut class {
            Some(_) if token == "]" && previous.is_some() => class = None,
            Some(members) => members.push(token),
            None if matches!(token, "[" | "[^") => class = Some(Vec::new()),
            None => {}
        }
    }
    result
}

/// Converts a Traefik 2 template such as `/users/{id:[0-9]+}` to a regular expression. Returns
/// `None` if there are no variables. A variable without a pattern matches `default`.
pub(super) fn from_template(template: &str, default: &str) -> Option<String> {
    let mut expression = String::new();
    let mut rest = template;
    while let Some((text, after)) = rest.split_once('{') {
        let end = closing_brace(after)?;
        let variable = &after[..end];
        let (name, pattern) = variable.split_once(':').unwrap_or((variable, default));
        let is_name = name.starts_with(|c: char| !c.is_ascii_digit())
            && name
                .chars()
                .all(|c| c.is_ascii_alphanumeric() || c == '_' || c == '-');
        if !is_name {
            return None;
        }
        expression += &format!("{}(?:{pattern})", regex::escape(text));
        rest = &after[end + 1..];
    }
    (!expression.is_empty()).then(|| expression + &regex::escape(rest))
}

fn closing_brace(text: &str) -> Option<usize> {
    let mut depth = 0;
    for (at, character) in text.char_indices() {
        match character {
            '{' => depth += 1,
            '}' if depth == 0 => return Some(at),
            '}' => depth -= 1,
            _ => {}
        }
    }
    None
}

/// Escapes a byte for use anywhere in an expression, including in a character class.
pub(super) fn escape_byte(byte: u8) -> String {
    if byte.is_ascii_alphanumeric() || byte == b'/' {
        return char::from(byte).to_string();
    }
    format!("\\x{byte:02X}")
}

/// Converts an expression to JavaScript syntax, assuming ASCII input. Capture groups keep their
/// numbers but lose their names.
pub(super) fn to_javascript(regex: &Regex) -> Result<String, String> {
    let mut parser = regex_syntax::ParserBuilder::new()
        .unicode(false)
        .utf8(false)
        .build();
    let source = parser
        .parse(regex.as_str())
        .ok()
        .and_then(|tree| write_javascript(&tree));
    source.ok_or_else(|| {
        format!("the regular expression `{regex}` uses syntax that Traefik does not support")
    })
}

fn write_javascript(tree: &Hir) -> Option<String> {
    Some(match tree.kind() {
        HirKind::Empty => String::new(),
        HirKind::Literal(text) => text.0.iter().copied().map(escape_byte).collect(),
        HirKind::Class(class) => {
            let bytes = match class {
                Class::Bytes(bytes) => bytes.clone(),
                Class::Unicode(characters) => characters.to_byte_class()?,
            };
            let ranges = bytes
                .iter()
                .map(|range| [range.start(), range.end()].map(escape_byte).join("-"));
            format!("[{}]", ranges.collect::<String>())
        }
        HirKind::Look(Look::Start | Look::StartLF) => "^".to_owned(),
        HirKind::Look(Look::End | Look::EndLF) => "$".to_owned(),
        HirKind::Look(Look::WordAscii) => "\\b".to_owned(),
        HirKind::Look(Look::WordAsciiNegate) => "\\B".to_owned(),
        HirKind::Look(_) => return None,
        HirKind::Repetition(repetition) => {
            let max = repetition
                .max
                .map(|max| max.to_string())
                .unwrap_or_default();
            let lazy = if repetition.greedy { "" } else { "?" };
            format!(
                "(?:{}){{{},{max}}}{lazy}",
                write_javascript(&repetition.sub)?,
                repetition.min
            )
        }
        HirKind::Capture(group) => format!("({})", write_javascript(&group.sub)?),
        HirKind::Concat(parts) => parts.iter().map(write_javascript).collect::<Option<_>>()?,
        HirKind::Alternation(parts) => {
            let parts: Vec<_> = parts.iter().map(write_javascript).collect::<Option<_>>()?;
            format!("(?:{})", parts.join("|"))
        }
    })
}
