//! Replaces environment variable references in a Kong file with markers. This runs before parsing,
//! because decK's syntax is not always valid YAML.

use crate::draft::{ImportWarning, SourcePos};
use crate::literals::{VARIABLE_END, VARIABLE_START};

/// A variable reference parsed from the start of a string.
struct VariableRef {
    name: String,
    length: usize,
    /// Whether it uses shell syntax. Kong does not expand this syntax, so a script presumably did.
    is_shell_syntax: bool,
}

pub(super) fn has_variable(text: &str) -> bool {
    text.contains(VARIABLE_START)
}

/// Encloses each variable name in marker characters, preserving line numbers.
pub(super) fn mark(file: &str, text: &str, warnings: &mut Vec<ImportWarning>) -> String {
    let mut out = String::new();
    let mut first_shell_line = None;
    for (index, line) in text.split_inclusive('\n').enumerate() {
        if line.trim_start().starts_with('#') {
            out.push_str(line);
        } else if mark_line(line, &mut out) {
            first_shell_line.get_or_insert(index + 1);
        }
    }
    if let Some(line) = first_shell_line {
        let file = file.to_owned();
        let text = "`$NAME` and `${NAME}` were converted to variables, although Kong treats them as literal text";
        warnings.push(ImportWarning::note(&SourcePos { file, line }, text));
    }
    out
}

/// Appends the marked line to `out` and returns whether it contained a shell variable.
fn mark_line(line: &str, out: &mut String) -> bool {
    let mut has_shell_variable = false;
    let mut rest = line;
    while let Some(start) = rest.find(['$', '{']) {
        out.push_str(&rest[..start]);
        rest = &rest[start..];
        let starts_word = out.ends_with([' ', '"', '\'', ':', '/', '=', '@', '[']);
        let Some(found) = variable_at(rest, starts_word) else {
            out.push_str(&rest[..1]);
            rest = &rest[1..];
            continue;
        };
        out.push(VARIABLE_START);
        out.push_str(&found.name);
        out.push(VARIABLE_END);
        has_shell_variable |= found.is_shell_syntax;
        rest = &rest[found.length..];
    }
    out.push_str(rest);
    has_shell_variable
}

fn variable_at(text: &str, starts_word: bool) -> Option<VariableRef> {
    if let Some(inner) = enclosed(text, "${{", "}}") {
        return parse_deck(inner);
    }
    if let Some(inner) = enclosed(text, "{vault://env/", "}") {
        return parse_vault(inner);
    }
    if let Some(inner) = enclosed(text, "${", "}") {
        return parse_braced(inner);
    }
    if !starts_word {
        return None;
    }
    parse_bare(text.strip_prefix('$')?)
}

fn enclosed<'a>(text: &'a str, start: &str, end: &str) -> Option<&'a str> {
    const MAX_LENGTH: usize = 256;
    let rest = text.strip_prefix(start)?;
    let (inner, _) = rest[..rest.floor_char_boundary(MAX_LENGTH)].split_once(end)?;
    Some(inner)
}

/// Parses decK's `env "DECK_KEY"`, with an optional conversion such as `| toInt`.
fn parse_deck(inner: &str) -> Option<VariableRef> {
    let call = inner.split('|').next()?.trim();
    let name = call
        .strip_prefix("env")?
        .trim_matches([' ', '"', '\\', '`']);
    is_name(name).then(|| VariableRef {
        name: name.to_owned(),
        length: "${{}}".len() + inner.len(),
        is_shell_syntax: false,
    })
}

/// Parses an `env` vault reference. Kong reads `my-key` from `MY_KEY`.
fn parse_vault(inner: &str) -> Option<VariableRef> {
    let name = inner.replace('-', "_").to_ascii_uppercase();
    is_name(&name).then(|| VariableRef {
        name,
        length: "{vault://env/}".len() + inner.len(),
        is_shell_syntax: false,
    })
}

/// Parses `${NAME}`. The name must be uppercase, because `${id}` is usually JavaScript or a
/// template.
fn parse_braced(inner: &str) -> Option<VariableRef> {
    let name = inner.split(":-").next()?;
    let is_safe_in_yaml = !inner.contains([' ', '"', '\'', '\\', '{', '[', ']']);
    (is_name(name) && !name.contains(char::is_lowercase) && is_safe_in_yaml).then(|| VariableRef {
        name: inner.to_owned(),
        length: "${}".len() + inner.len(),
        is_shell_syntax: true,
    })
}

/// Parses `$NAME`. It must be a whole uppercase word, because passwords can contain `$`.
fn parse_bare(text: &str) -> Option<VariableRef> {
    let is_capital = |ch: char| matches!(ch, 'A'..='Z' | '0'..='9' | '_');
    let after = text.trim_start_matches(is_capital);
    let name = &text[..text.len() - after.len()];
    let ends_word = after.is_empty()
        || after.starts_with([' ', '\r', '\n', '"', '\'', ':', '/', ',', ']', '}']);
    (name.len() > 2 && is_name(name) && ends_word).then(|| VariableRef {
        name: name.to_owned(),
        length: "$".len() + name.len(),
        is_shell_syntax: true,
    })
}

fn is_name(text: &str) -> bool {
    let is_allowed = |ch: char| ch.is_ascii_alphanumeric() || ch == '_';
    text.starts_with(|first: char| !first.is_ascii_digit()) && text.chars().all(is_allowed)
}
