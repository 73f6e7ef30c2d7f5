//! Converts a Kong route `expression`, such as `http.path ^= "/a" && http.method == "GET"`, into
//! match rules.

use super::entity::Entity;
use super::rules::{Conditions, PathRule, Rank, Rule, port_condition};
use super::variables::has_variable;
use crate::draft::ImportWarning;
use crate::headers::is_changed_before_routing;
use crate::regex;
use dgate_model::config::parse_network;
use dgate_pattern::host::DomainPattern;
use dgate_pattern::matcher::Matcher;
use std::collections::BTreeMap;

const MAX_DEPTH: usize = 16;
const MAX_ALTERNATIVES: usize = 64;
const MAX_COMPARISONS: usize = 64;

#[derive(Clone, Default)]
struct Comparison {
    field: String,
    operator: String,
    value: String,
}

/// An expression in disjunctive normal form: a request must satisfy all comparisons in one inner
/// list.
type Alternatives = Vec<Vec<Comparison>>;

pub(super) fn read(
    route: &Entity,
    strips_path: bool,
    warnings: &mut Vec<ImportWarning>,
) -> Result<Vec<Rule>, String> {
    let mut parser = Parser {
        rest: route.required_string("expression")?,
    };
    let parsed = parser
        .parse_expression(0)
        .filter(|_| parser.rest.trim().is_empty());
    // An empty comparison represents an untranslatable expression.
    let alternatives = parsed.unwrap_or_else(|| vec![vec![Comparison::default()]]);
    let rank = Rank {
        expression_priority: Some(route.number("priority")?.unwrap_or(0)),
        ..Rank::default()
    };
    let mut rules = Vec::<Rule>::new();
    let mut is_complete = true;
    for comparisons in alternatives {
        let mut rule = Rule {
            path: PathRule::any(),
            conditions: Conditions::default(),
            rank,
        };
        for comparison in &comparisons {
            is_complete &= apply_comparison(&mut rule, comparison, strips_path).is_some();
        }
        if !rules
            .iter_mut()
            .any(|earlier| merge_methods(earlier, &rule))
        {
            rules.push(rule);
        }
    }
    if !is_complete {
        warnings.push(route.blocking_warning(
            "expression",
            "a part of `expression` cannot be translated, so the route matches more requests",
        ));
    }
    Ok(rules)
}

/// Merges `later` into `earlier` if they differ only in their methods. Returns whether they were
/// merged.
fn merge_methods(earlier: &mut Rule, later: &Rule) -> bool {
    let methods = earlier.conditions.methods.clone();
    let both_have_methods = !methods.is_empty() && !later.conditions.methods.is_empty();
    let with_same_methods = Conditions {
        methods,
        ..later.conditions.clone()
    };
    if !both_have_methods || earlier.path != later.path || earlier.conditions != with_same_methods {
        return false;
    }
    earlier
        .conditions
        .methods
        .extend(later.conditions.methods.iter().cloned());
    earlier.conditions.methods.sort();
    earlier.conditions.methods.dedup();
    true
}

/// Adds a comparison to a rule. Returns `None` if it is untranslatable, in which case the rule
/// matches a superset.
fn apply_comparison(rule: &mut Rule, comparison: &Comparison, strips_path: bool) -> Option<()> {
    let Comparison {
        field,
        operator,
        value,
    } = comparison;
    if has_variable(value) {
        return None;
    }
    let conditions = &mut rule.conditions;
    if let Some(name) = field.strip_prefix("http.headers.") {
        let name = name.replace('_', "-");
        if is_changed_before_routing(&name) {
            return None;
        }
        return add(
            &mut conditions.headers,
            name,
            text_pattern(operator, value)?,
        );
    }
    if let Some(name) = field.strip_prefix("http.queries.") {
        return add(
            &mut conditions.query,
            name.to_owned(),
            text_pattern(operator, value)?,
        );
    }
    match (field.as_str(), operator.as_str()) {
        ("http.path", _) if rule.path == PathRule::any() => {
            return apply_path_comparison(&mut rule.path, operator, value, strips_path);
        }
        ("lower http.path", _) if rule.path == PathRule::any() && !strips_path => {
            rule.path = case_insensitive_path(operator, value)?;
        }
        ("http.method", "==") if conditions.methods.is_empty() => {
            conditions.methods.push(value.clone())
        }
        ("http.host", _) if conditions.hosts.is_empty() => {
            conditions.hosts.push(host_pattern(operator, value)?)
        }
        ("net.protocol", "==") => {
            return add(
                &mut conditions.headers,
                "X-Forwarded-Proto".into(),
                value.clone(),
            );
        }
        ("net.dst.port", "==") => {
            let (name, pattern) = port_condition(value.parse().ok()?);
            return add(&mut conditions.headers, name, pattern);
        }
        ("net.src.ip", "==" | "in") if conditions.clients.is_empty() => {
            parse_network(value).ok()?;
            conditions.clients.push(value.clone());
        }
        _ => return None,
    }
    Some(())
}

fn apply_path_comparison(
    rule: &mut PathRule,
    operator: &str,
    value: &str,
    strips_path: bool,
) -> Option<()> {
    let is_anchored = value.starts_with('^') && regex::enclosed(value) == value;
    let path = match operator {
        "==" if value.starts_with('/') => Ok(PathRule::exact(value)),
        "^=" if value.starts_with('/') => Ok(PathRule::prefix(value)),
        "~" if is_anchored => PathRule::regex(value),
        "~" => PathRule::regex(&format!(".*{}", regex::enclosed(value))),
        "=^" => PathRule::regex(&format!(".*{}$", regex::escape(value))),
        "contains" => PathRule::regex(&format!(".*{}", regex::escape(value))),
        _ => return None,
    };
    let is_translated = path.is_ok();
    *rule = path.unwrap_or_else(|wider| wider);
    // Kong strips the length of the match from the start, wherever the match is.
    let matches_start = is_anchored || matches!(operator, "==" | "^=");
    (is_translated && (matches_start || !strips_path)).then_some(())
}

fn case_insensitive_path(operator: &str, value: &str) -> Option<PathRule> {
    // An uppercase letter can never match `lower(http.path)`.
    if value.contains(char::is_uppercase) {
        return None;
    }
    let mut path = PathRule::any();
    apply_path_comparison(&mut path, operator, value, false)?;
    Some(PathRule::Regex(format!("(?i:{})", path.to_regex())))
}

fn add(conditions: &mut BTreeMap<String, String>, name: String, pattern: String) -> Option<()> {
    if conditions.contains_key(&name) {
        return None;
    }
    conditions.insert(name, pattern);
    Some(())
}

fn text_pattern(operator: &str, value: &str) -> Option<String> {
    let escaped = regex::escape(value);
    let pattern = match operator {
        "==" if !value.starts_with('/') => value.to_owned(),
        "==" => format!("/^{escaped}$/"),
        "^=" => format!("/^{escaped}/"),
        "=^" => format!("/{escaped}$/"),
        "contains" => format!("/{escaped}/"),
        "~" => format!("/{value}/"),
        _ => return None,
    };
    Matcher::parse(&pattern).is_ok().then_some(pattern)
}

fn host_pattern(operator: &str, value: &str) -> Option<String> {
    let pattern = match operator {
        "==" if !value.contains(['*', '/']) => value.to_ascii_lowercase(),
        "=^" if value.starts_with('.') => format!("*{value}"),
        "^=" if value.ends_with('.') => format!("{value}*"),
        _ => format!(
            "/{}/",
            text_pattern(operator, value)?
                .strip_prefix('/')?
                .strip_suffix('/')?
        ),
    };
    DomainPattern::parse(&pattern).is_ok().then_some(pattern)
}

/// A recursive descent parser. Its methods return `None` for invalid or oversized input.
struct Parser<'a> {
    rest: &'a str,
}

impl<'a> Parser<'a> {
    fn parse_expression(&mut self, depth: usize) -> Option<Alternatives> {
        let mut alternatives = self.parse_operand(depth)?;
        let mut operators = Vec::new();
        loop {
            if self.consume("||") {
                operators.push("||");
                alternatives.extend(self.parse_operand(depth)?);
            } else if self.consume("&&") {
                operators.push("&&");
                alternatives = conjunction(&alternatives, &self.parse_operand(depth)?);
            } else {
                return Some(alternatives);
            }
            // Kong's precedence of `&&` and `||` is unconventional, so mixing them requires
            // parentheses.
            let is_mixed = operators.first() != operators.last();
            if is_mixed
                || alternatives.len() > MAX_ALTERNATIVES
                || alternatives.iter().any(|all| all.len() > MAX_COMPARISONS)
            {
                return None;
            }
        }
    }

    fn parse_operand(&mut self, depth: usize) -> Option<Alternatives> {
        if depth > MAX_DEPTH {
            return None;
        }
        if self.consume("!") {
            self.parse_operand(depth + 1)?;
            return Some(vec![vec![Comparison::default()]]);
        }
        if self.consume("(") {
            let inner = self.parse_expression(depth + 1)?;
            return self.consume(")").then_some(inner);
        }
        let field = self.field()?;
        let operators = [
            "==", "!=", "^=", "=^", ">=", "<=", ">", "<", "~", "not in", "in", "contains",
        ];
        let operator = operators
            .into_iter()
            .find(|operator| self.consume(operator))?
            .to_owned();
        let value = self.value()?;
        Some(vec![vec![Comparison {
            field,
            operator,
            value,
        }]])
    }

    /// Parses a field, prefixed by any function names: `lower(http.path)` becomes
    /// `lower http.path`.
    fn field(&mut self) -> Option<String> {
        let mut words = vec![self.word()];
        while self.consume("(") {
            words.push(self.word());
        }
        let is_complete = (1..words.len()).all(|_| self.consume(")"));
        is_complete.then(|| words.join(" "))
    }

    fn value(&mut self) -> Option<String> {
        if self.consume("r#\"") {
            let (text, rest) = self.rest.split_once("\"#")?;
            self.rest = rest;
            return Some(text.to_owned());
        }
        if !self.consume("\"") {
            return Some(self.word().to_owned());
        }
        let mut text = String::new();
        let mut chars = self.rest.chars();
        loop {
            match chars.next()? {
                '"' => break,
                '\\' => text.push(chars.next().filter(|next| matches!(next, '\\' | '"'))?),
                ch => text.push(ch),
            }
        }
        self.rest = chars.as_str();
        Some(text)
    }

    fn word(&mut self) -> &'a str {
        let text = self.rest.trim_start();
        self.rest =
            text.trim_start_matches(|ch: char| ch.is_ascii_alphanumeric() || "._:/".contains(ch));
        &text[..text.len() - self.rest.len()]
    }

    fn consume(&mut self, token: &str) -> bool {
        let Some(rest) = self.rest.trim_start().strip_prefix(token) else {
            return false;
        };
        self.rest = rest;
        true
    }
}

fn conjunction(left: &Alternatives, right: &Alternatives) -> Alternatives {
    let mut pairs = Vec::new();
    for first in left {
        pairs.extend(
            right
                .iter()
                .map(|second| [first.as_slice(), second].concat()),
        );
    }
    pairs
}
