//! Parses and expands variable expressions with Docker Compose syntax: `${NAME}`,
//! `${NAME:-default}`, `${NAME:?error}` and `${NAME:+text}`. The last three can omit the colon and
//! contain nested variables. `$${` escapes `${`.

use std::collections::BTreeSet;

use super::variable_file::VariableFileError;
use crate::input::{Diagnostic, DiagnosticKind, Span};

/// The maximum nesting depth of variable expressions.
pub(super) const MAX_NESTING: usize = 16;

/// Returns the value of a variable.
pub(super) type Lookup<'a> = &'a dyn Fn(&str) -> Result<Option<String>, VariableFileError>;

/// Expands a string, recording the variables and problems that it encounters.
#[derive(Debug, Default)]
pub(super) struct Expansion {
    /// The names and values of the variables that were read.
    pub(super) values: Vec<(String, String)>,
    /// The first required variable that is unset or empty.
    pub(super) missing: Option<String>,
    /// A warning about the first `${` that has unrecognized syntax, closes too early, or is
    /// probably not a variable.
    pub(super) warning: Option<String>,
}

/// A parsed `${…}` expression.
struct Expression<'a> {
    name: &'a str,
    /// `-`, `?` or `+`, with the text after it.
    operator: Option<(char, &'a str)>,
    /// Whether an empty variable counts as not set.
    has_colon: bool,
}

impl<'a> Expression<'a> {
    /// Parses the expression at the start of `text`, and returns it with the remaining input.
    fn parse(text: &'a str) -> Option<(Self, &'a str)> {
        let (name, rest) = split_name(text.strip_prefix("${")?);
        if name.is_empty() || name.starts_with(|c: char| c.is_ascii_digit()) {
            return None;
        }
        let has_colon = rest.starts_with(':');
        let mut chars = rest[usize::from(has_colon)..].chars();
        let (operator, after) = match chars.next()? {
            '}' if !has_colon => (None, chars.as_str()),
            // `${i+1}` and `${user?.name}` are JavaScript.
            _ if !has_colon && name.contains(|c: char| c.is_ascii_lowercase()) => return None,
            sign @ ('-' | '?' | '+') => {
                let (operand, after) = split_at_closing_brace(chars.as_str())?;
                (Some((sign, operand)), after)
            }
            _ => return None,
        };
        let expression = Self {
            name,
            operator,
            has_colon,
        };
        Some((expression, after))
    }

    /// Returns whether the closing `}` was probably meant to match an inner `{`, as in
    /// `${NAME:-{"a":1}}`.
    fn ends_early(&self, after: &str) -> bool {
        let has_unclosed_brace = |(_, operand): (char, &str)| {
            operand.matches('{').count() > operand.matches('}').count()
        };
        self.operator.is_some_and(has_unclosed_brace) && after.contains('}')
    }

    /// Returns the operator if the expression looks like arithmetic or a hyphenated name, such as
    /// `${MAX-USED}`, `${COUNT+1}` or `${X-Request-Id}`. `${PORT-8080}` and `${LEVEL-info}` are
    /// accepted as defaults.
    fn ambiguous_operator(&self) -> Option<char> {
        let (sign, operand) = self.operator?;
        if self.has_colon || sign == '?' {
            return None;
        }
        let is_name = operand.starts_with(|c: char| c.is_ascii_uppercase());
        let is_operand = operand == "1" || (sign == '+' && operand.parse::<u64>().is_ok());
        (is_name || is_operand).then_some(sign)
    }
}

/// Splits a string into a leading variable name and the rest.
pub(super) fn split_name(text: &str) -> (&str, &str) {
    let end = text.find(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    text.split_at(end.unwrap_or(text.len()))
}

/// Splits a string at the first `}` that does not close a nested `${`.
fn split_at_closing_brace(text: &str) -> Option<(&str, &str)> {
    let mut depth = 0;
    for (at, brace) in text.match_indices(['{', '}']) {
        match brace {
            "}" if depth == 0 => return Some((&text[..at], &text[at + 1..])),
            "}" => depth -= 1,
            _ if !text[..at].ends_with('$') => {}
            _ if depth == MAX_NESTING => return None,
            _ => depth += 1,
        }
    }
    None
}

/// Returns whether a string consists of exactly one expression.
pub(super) fn is_single_expression(text: &str) -> bool {
    Expression::parse(text).is_some_and(|(_, after)| after.is_empty())
}

impl Expansion {
    /// Expands the variables in a string. Values are not expanded recursively, and unused defaults
    /// are not evaluated.
    ///
    /// # Errors
    /// Returns an error without a location that names each variable that is required but unset, or
    /// whose file is unreadable.
    pub(super) fn expand(&mut self, text: &str, lookup: Lookup<'_>) -> Result<String, Diagnostic> {
        let mut expanded = String::with_capacity(text.len());
        let mut failure: Option<Diagnostic> = None;
        let mut failed_names = BTreeSet::new();
        let mut rest = text;
        while let Some(dollar) = rest.find('$') {
            expanded.push_str(&rest[..dollar]);
            rest = &rest[dollar..];
            if let Some(after) = rest.strip_prefix("$${") {
                expanded.push_str("${");
                rest = after;
            } else if let Some((expression, after)) = Expression::parse(rest) {
                if expression.ends_early(after) {
                    self.warning
                        .get_or_insert_with(|| early_end_warning(expression.name));
                }
                match self.evaluate(&expression, lookup) {
                    Ok(value) => expanded += &value,
                    Err(_) if !failed_names.insert(expression.name) => {}
                    Err(error) => match &mut failure {
                        Some(first) => first.detail += &format!("; {}", error.detail),
                        None => failure = Some(error),
                    },
                }
                rest = after;
            } else {
                // The gateway replaces `${secret:NAME}`.
                if let Some(inner) = rest.strip_prefix("${")
                    && !inner.starts_with("secret:")
                {
                    self.warning
                        .get_or_insert_with(|| unknown_syntax_warning(inner));
                }
                expanded.push('$');
                rest = &rest[1..];
            }
        }
        failure.map_or(Ok(expanded + rest), Err)
    }

    fn evaluate(
        &mut self,
        expression: &Expression<'_>,
        lookup: Lookup<'_>,
    ) -> Result<String, Diagnostic> {
        let name = expression.name;
        let error = |detail: String| Diagnostic::new("", Span::NONE, detail);
        let raw_value = lookup(expression.name).map_err(|cause| error(cause.to_string()))?;
        if raw_value.is_none()
            && let Some(sign) = expression.ambiguous_operator()
        {
            self.warning
                .get_or_insert_with(|| ambiguity_warning(name, sign));
        }
        let (state, kind) = match raw_value {
            Some(_) => ("is empty", DiagnosticKind::Other),
            None => ("is not set", DiagnosticKind::UnsetVariable),
        };
        let value = raw_value.clone().unwrap_or_default();
        if value.is_empty() && matches!(expression.operator, None | Some(('?', _))) {
            self.missing.get_or_insert_with(|| name.to_owned());
        }
        let is_set = raw_value.is_some() && !(expression.has_colon && value.is_empty());
        self.values.push((name.to_owned(), value.clone()));
        if is_set {
            return match expression.operator {
                Some(('+', operand)) => self.expand(operand, lookup),
                _ => Ok(value),
            };
        }
        let detail = match expression.operator {
            Some(('-', default)) => return self.expand(default, lookup),
            Some(('+', _)) => return Ok(String::new()),
            Some((_, "")) => format!("the environment variable `{name}` {state}"),
            Some((_, message)) => format!(
                "the environment variable `{name}` {state}: {}",
                self.expand(message, lookup).as_deref().unwrap_or(message)
            ),
            None => format!(
                "the environment variable `{name}` {state}; `${{{name}:-…}}` would give a default, \
                 `$${{{name}}}` the text itself"
            ),
        };
        Err(error(detail).with_kind(kind))
    }
}

/// Formats the warning for unrecognized syntax after `${`. Only the start is quoted, because the
/// rest may be a password.
fn unknown_syntax_warning(inner: &str) -> String {
    let (name, rest) = split_name(inner);
    let signs: String = rest
        .chars()
        .take(2)
        .take_while(char::is_ascii_punctuation)
        .collect();
    format!(
        "`${{{name:.64}{signs}…` is not a variable and stays as text: write `${{NAME}}`, `${{NAME:-default}}`, \
         `${{NAME:?error}}` or `${{NAME:+text}}`, or `$${{` for the text `${{`"
    )
}

/// Formats the warning for unbalanced braces after an operator.
fn early_end_warning(name: &str) -> String {
    format!(
        "`${{{name:.64}…` ends at its first `}}`, and the rest is added to the value of the variable: put a string with \
         braces into a variable"
    )
}

/// Formats the warning for an expression that may be meant literally. It omits the default, which
/// may be a password.
fn ambiguity_warning(name: &str, sign: char) -> String {
    let result = match sign {
        '-' => "the text after `-`",
        _ => "nothing",
    };
    format!(
        "`${{{name:.64}{sign}…}}` is read as the variable `{name:.64}`, which is not set, and is replaced with {result}: \
         write `$${{` for the text `${{`, or `${{{name:.64}:{sign}…}}` for the variable"
    )
}
