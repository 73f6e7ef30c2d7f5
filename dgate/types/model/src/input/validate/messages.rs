//! Builds the validator's error messages, including descriptions of values and types, and spelling
//! suggestions.

use std::collections::HashSet;
use std::str::FromStr;

use dgate_core::json_schema::SchemaOptions;
use dgate_core::units::{
    DURATION_FORMAT, Duration, SIZE_FORMAT, STATUS_FORMAT, Size, Statuses, UnitError,
};
use dgate_pattern::route::Pattern;
use serde_json::{Map, Value as Json};
use time::format_description::well_known::Rfc3339;
use time::{OffsetDateTime, UtcOffset};

use super::super::address::{
    LISTEN_FORMAT, ListenAddr, NAME_SERVER_FORMAT, NETWORK_FORMAT, SOCKET_FORMAT,
    parse_name_server, parse_network, socket_path,
};
use super::super::tree::{Node, Value};
use super::{Validator, array_keyword, type_names};

/// Maximum number of names in a message.
const MAX_NAMES: usize = 12;

/// Maximum number of characters shown of a value.
const MAX_SHOWN: usize = 60;

/// Validates a string against one of DGate's own `format`s, and returns the error message. Other
/// formats are ignored.
pub(super) fn format_error(format: &str, text: &str) -> Option<String> {
    Some(match format {
        DURATION_FORMAT => Duration::from_str(text).err()?.to_string(),
        SIZE_FORMAT => Size::from_str(text).err()?.to_string(),
        STATUS_FORMAT => Statuses::from_str(text).err()?.to_string(),
        LISTEN_FORMAT => ListenAddr::from_str(text).err()?.to_string(),
        SOCKET_FORMAT => match socket_path(text) {
            Ok(None) => return format_error(LISTEN_FORMAT, text),
            socket => socket.err()?.to_string(),
        },
        TIME_FORMAT => parse_time(text).err()?.to_owned(),
        NAME_SERVER_FORMAT => parse_name_server(text).err()?.to_string(),
        NETWORK_FORMAT => parse_network(text).err()?.to_string(),
        PATH_FORMAT => Pattern::parse(text).err()?.to_string(),
        _ => return None,
    })
}

/// Describes the strings that have one of DGate's own formats.
pub fn describe_format(format: &str) -> Option<&'static str> {
    Some(match format {
        DURATION_FORMAT => "a duration such as `5s`",
        SIZE_FORMAT => "a size such as `64KiB`",
        STATUS_FORMAT => "statuses such as `500-599`",
        LISTEN_FORMAT | SOCKET_FORMAT => "an address such as `127.0.0.1:8080`",
        NAME_SERVER_FORMAT => "a DNS server such as `127.0.0.1:8600`",
        NETWORK_FORMAT => "a network such as `10.0.0.0/8`",
        PATH_FORMAT => "a path as in a route, such as `/api/**` or `/users/{id}`",
        _ => return None,
    })
}

/// The JSON Schema format for a route's path pattern.
const PATH_FORMAT: &str = "dgate-path";

/// The JSON Schema format for timestamps.
pub(crate) const TIME_FORMAT: &str = "date-time";

/// Adds DGate's own formats, such as `dgate-duration`, to the options of a user-supplied schema.
pub fn with_own_formats(mut options: SchemaOptions) -> SchemaOptions {
    for format in [
        DURATION_FORMAT,
        LISTEN_FORMAT,
        NAME_SERVER_FORMAT,
        NETWORK_FORMAT,
        PATH_FORMAT,
        SIZE_FORMAT,
        SOCKET_FORMAT,
        STATUS_FORMAT,
    ] {
        options = options.with_format(format, move |text| format_error(format, text).is_none());
    }
    options
}

/// Parses a time in the format of RFC 3339 and converts it to UTC.
///
/// # Errors
/// The time is invalid, or its year in UTC does not have four digits.
pub(crate) fn parse_time(text: &str) -> Result<OffsetDateTime, &'static str> {
    let time = OffsetDateTime::parse(text, &Rfc3339).ok();
    time.and_then(|time| time.checked_to_offset(UtcOffset::UTC))
        .filter(|time| (0..=9999).contains(&time.year()))
        .ok_or("expected a time in RFC 3339 format, such as `2030-01-31T12:00:00Z`")
}

/// Describes a value. Secret values are only described by their type.
pub(super) fn describe(node: &Node, secret: bool) -> String {
    let truncate = |text: &str| match text.char_indices().nth(MAX_SHOWN) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    };
    match &node.value {
        Value::Null => "null".into(),
        Value::Bool(_) if secret => "true or false".into(),
        Value::Bool(b) => format!("`{b}`"),
        Value::Int(_) | Value::UInt(_) | Value::Float(_) if secret => "a number".into(),
        Value::Int(_) | Value::UInt(_) | Value::Float(_) => format!("`{}`", node.to_json()),
        Value::String(_) if secret => "a string".into(),
        Value::String(text) if text.is_empty() => "an empty string".into(),
        Value::String(text) if may_have_password(text) => "a string".into(),
        Value::String(text) => format!("the string `{}`", truncate(text)),
        Value::List(_) => "a list".into(),
        Value::Map(_) => "a map".into(),
    }
}

/// Whether a text has the form `USER:PASSWORD@HOST`, with or without a scheme.
fn may_have_password(text: &str) -> bool {
    let user_info = text.rsplit_once('@');
    user_info.is_some_and(|(user_info, _)| user_info.contains(':'))
}

/// The most similar name, if one is similar enough.
pub fn nearest<'a>(name: &str, names: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    let lower = name.to_lowercase();
    names
        .into_iter()
        .map(|known| (strsim::osa_distance(&lower, &known.to_lowercase()), known))
        .filter(|(distance, known)| {
            // Two edits can turn a short name into an unrelated one, so also require Jaro-Winkler
            // similarity.
            let length = known.chars().count();
            (*distance <= 1 && length > 2)
                || (*distance <= (length / 3).max(2)
                    && strsim::jaro_winkler(&lower, &known.to_lowercase()) >= 0.65)
        })
        .min_by_key(|(distance, _)| *distance)
        .map(|(_, known)| known)
}

/// The known field that corresponds to another gateway's term, such as `service` for `upstream`.
pub(super) fn synonym(name: &str, known: &[&str]) -> Option<&'static str> {
    let candidates: &[&'static str] = match name {
        "upstream" | "upstreams" | "backend" | "backends" | "proxy_pass" | "reverse_proxy"
        | "target" | "targets" | "servers" => &["service", "urls"],
        "middleware" | "middlewares" | "filters" => &["plugins"],
        _ => &[],
    };
    candidates
        .iter()
        .copied()
        .find(|field| known.contains(field))
}

/// Formats up to a dozen names as a quoted list, followed by a count of the rest.
pub(super) fn name_list<S: AsRef<str>>(names: &[S]) -> String {
    let mut list = quoted(names.iter().take(MAX_NAMES).map(S::as_ref));
    if names.len() > MAX_NAMES {
        list += &format!(" and {} more", names.len() - MAX_NAMES);
    }
    list
}

/// Formats names as a comma-separated list in backticks.
pub(super) fn quoted<'a>(names: impl Iterator<Item = &'a str>) -> String {
    let names: Vec<_> = names.map(|name| format!("`{name}`")).collect();
    names.join(", ")
}

/// The values that `const` or `enum` allow.
pub(super) fn literals(rules: &Map<String, Json>) -> Option<Vec<&Json>> {
    match (rules.get("const"), rules.get("enum")) {
        (Some(literal), _) => Some(vec![literal]),
        (None, Some(Json::Array(literals))) => Some(literals.iter().collect()),
        _ => None,
    }
}

/// A literal as written. Strings have no quotes.
fn literal_text(literal: &Json) -> String {
    literal
        .as_str()
        .map_or_else(|| literal.to_string(), str::to_owned)
}

/// The error for a value that is not in `allowed`.
pub(super) fn unknown_value(node: &Node, allowed: &[&Json], secret: bool) -> String {
    let names: Vec<String> = allowed
        .iter()
        .map(|literal| literal_text(literal))
        .collect();
    let expected = match names.as_slice() {
        [one] => format!("expected `{one}`"),
        _ => format!("expected one of {}", name_list(&names)),
    };
    if !secret
        && let Some(text) = node.as_str()
        && !text.is_empty()
        && let Some(suggestion) = nearest(text, names.iter().map(String::as_str))
    {
        return format!("unknown value `{text}`, did you mean `{suggestion}`?");
    }
    format!("{expected}, found {}", describe(node, secret))
}

/// The error for a value with a wrong type.
pub(super) fn mismatch(
    validator: &Validator<'_>,
    node: &Node,
    schema: &Json,
    secret: bool,
) -> String {
    let mut expected = Vec::new();
    let mut expects_duration = false;
    collect_expectations(validator, schema, 0, &mut expected, &mut expects_duration);
    if expects_duration && matches!(node.value, Value::Int(_) | Value::UInt(_) | Value::Float(_)) {
        return UnitError::BARE_DURATION.into();
    }
    // Null means that a value is omitted, so it is not mentioned as expected.
    if expected.len() > 1 {
        expected.retain(|description| description != "null");
    }
    let secret = secret || may_contain_secrets(validator, schema, &mut HashSet::new());
    let mut found = describe(node, secret);
    // A string that starts like JSON is probably a truncated variable, so report its syntax error
    // instead of its value.
    if let Value::String(text) = &node.value
        && text.trim_start().starts_with(['{', '['])
        && let Err(error) = serde_json::from_str::<serde::de::IgnoredAny>(text)
    {
        found = format!("text that is not valid JSON: {error}");
    }
    format!("expected {}, found {found}", join_alternatives(&expected))
}

/// Returns whether a value with this schema may contain secrets at any depth, as free-form maps
/// such as plugin configurations can. A string found instead is probably the whole value in the
/// wrong format, so it must not be quoted.
fn may_contain_secrets<'s>(
    validator: &Validator<'s>,
    schema: &'s Json,
    seen: &mut HashSet<*const Json>,
) -> bool {
    let Some(rules) = schema.as_object() else {
        return false;
    };
    if !seen.insert(schema) {
        return false;
    }
    if rules.get("writeOnly") == Some(&Json::Bool(true)) {
        return true;
    }
    let object = |name| rules.get(name).and_then(Json::as_object);
    let fields = object("properties").into_iter().flat_map(Map::values);
    let rest = ["items", "additionalProperties"].map(|name| rules.get(name));
    let is_free_form_map = rules.get("type") == Some(&"object".into())
        && object("properties").is_none()
        && !rules
            .get("additionalProperties")
            .is_some_and(Json::is_object);
    is_free_form_map
        || fields
            .chain(rest.into_iter().flatten())
            .chain(validator.parts(rules))
            .any(|part| may_contain_secrets(validator, part, seen))
}

/// Joins alternatives as `a`, `a or b`, or `a, b or c`.
pub(super) fn join_alternatives(parts: &[String]) -> String {
    match parts {
        [] => "something else".into(),
        [one] => one.clone(),
        [first @ .., last] => format!("{} or {last}", first.join(", ")),
    }
}

/// Collects descriptions of the values that a schema accepts, and records whether one is a
/// duration.
fn collect_expectations(
    validator: &Validator<'_>,
    schema: &Json,
    depth: usize,
    expected: &mut Vec<String>,
    expects_duration: &mut bool,
) {
    let Some(rules) = super::rules_within_limit(schema, depth) else {
        return;
    };
    let mut add = |description: String| {
        if !expected.contains(&description) {
            expected.push(description);
        }
    };
    let format = rules.get("format").and_then(Json::as_str);
    *expects_duration |= format == Some(DURATION_FORMAT);
    let custom_description = rules
        .get("x-expect")
        .and_then(Json::as_str)
        .or_else(|| describe_format(format?));
    if let Some(description) = custom_description {
        return add(description.to_owned());
    }
    if let Some(literals) = literals(rules) {
        for literal in literals {
            add(format!("`{}`", literal_text(literal)));
        }
        return;
    }
    let types = type_names(rules);
    for name in types {
        add(match name.as_str().unwrap_or_default() {
            "boolean" => "true or false".into(),
            "integer" => "an integer".into(),
            "array" => "a list".into(),
            "object" => "a map".into(),
            "null" => "null".into(),
            name => format!("a {name}"),
        });
    }
    if types.is_empty() {
        let target = validator.referenced(rules.get("$ref"));
        let lists = ["anyOf", "oneOf", "allOf"].map(|keyword| array_keyword(rules, keyword));
        for part in target.into_iter().chain(lists.into_iter().flatten()) {
            collect_expectations(validator, part, depth + 1, expected, expects_duration);
        }
    }
}
