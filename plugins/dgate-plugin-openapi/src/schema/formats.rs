//! Decides how a `format` is checked, and defines the lenient checks.
//!
//! Frameworks put a standard format into their documents, but read and write more than its RFC
//! allows: Django writes the `time` `09:30:00`, and Jackson writes the offset `+0000`. A lenient
//! check accepts those values and all standard ones, and rejects what is plainly something else.

use crate::document::{Document, entries, items, node_id, one_or_many};
use dgate_core::json_schema::SchemaOptions;
use regex::Regex;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::net::Ipv6Addr;
use std::sync::LazyLock;

/// Starts the name of a lenient format in the translated schema, which also uses the strict ones.
pub(super) const LENIENT_PREFIX: &str = "lenient:";
/// OpenAPI's formats that only tell code generators how to represent a value.
pub(super) const ANNOTATIONS: [&str; 5] = ["double", "float", "int32", "int64", "password"];
/// How many levels of properties and items [`distinguishing_formats`] compares.
const MAX_COMPARED_DEPTH: usize = 3;

type Check = fn(&str) -> bool;

/// The other standard formats, such as `ipv4`, have only their strict check.
const LENIENT_CHECKS: [(&str, Check); 13] = [
    // Generated JavaScript clients send a `Date` as a timestamp, and Python reads a date as
    // midnight.
    ("date", is_date_or_timestamp),
    ("date-time", is_date_or_timestamp),
    ("duration", is_duration),
    ("email", is_email),
    ("hostname", is_hostname),
    ("ipv6", is_ipv6),
    ("iri", is_url),
    ("iri-reference", is_one_line),
    // Each language has its own syntax.
    ("regex", |_| true),
    ("time", is_time),
    ("uri", is_url),
    ("uri-reference", is_one_line),
    ("uuid", is_uuid),
];

/// A time of day with optional seconds, offset and zone name, as in `9:30` or
/// `09:30:00.5+02:00[Europe/Paris]`.
const TIME: &str = r"
    ( ([01]?[0-9]|2[0-3]) : [0-5]?[0-9] (: ([0-5]?[0-9]|60) ([.,][0-9]+)? )?
    | ([01][0-9]|2[0-3]) [0-5][0-9] ([0-5][0-9]|60) ([.,][0-9]+)? )
    (\x20? ([Zz] | UTC | GMT | [+-] ([01][0-9]|2[0-3]) (:?[0-5][0-9]){0,2}))?
    (\[ [!-Z^-~]+ \])*";

pub(super) fn has_lenient_check(format: &str) -> bool {
    LENIENT_CHECKS.iter().any(|(name, _)| *name == format)
}

/// Returns the options that define the strict and the lenient formats.
pub(super) fn schema_options() -> SchemaOptions {
    let mut options = SchemaOptions::default().check_formats();
    for (name, check) in LENIENT_CHECKS {
        options = options.with_format(format!("{LENIENT_PREFIX}{name}"), check);
    }
    options
}

/// Returns the formats by which the branches of a union differ for the same string, as in
/// `oneOf: [{format: date}, {format: date-time}]`. Unless those formats are checked strictly, a
/// valid value can match several branches.
pub(super) fn distinguishing_formats<'a>(
    document: &Document<'a>,
    branches: &[&'a Value],
) -> BTreeSet<&'a str> {
    let mut found = BTreeSet::new();
    let mut compared = HashSet::new();
    let mut pending = vec![(branches.to_vec(), 0)];
    while let Some((alternatives, depth)) = pending.pop() {
        let targets = alternatives
            .iter()
            .map(|schema| node_id(document.target(schema).unwrap_or(schema)));
        let targets = BTreeSet::from_iter(targets);
        if targets.len() < 2 || !compared.insert(targets) {
            continue;
        }
        let mut string_formats = BTreeSet::new();
        // The schemas of each property. `None` stands for items and other properties.
        let mut children = BTreeMap::<_, Vec<_>>::new();
        for schema in alternatives {
            let parts = document.reachable_schemas(&[schema], &["allOf", "anyOf", "oneOf"]);
            if may_be_string(&parts) {
                let formats = parts.iter().filter_map(|part| part["format"].as_str());
                let formats = formats.filter(|name| !ANNOTATIONS.contains(name));
                string_formats.insert(BTreeSet::from_iter(formats));
            }
            for part in parts {
                for (name, property) in entries(&part["properties"]) {
                    children.entry(Some(name)).or_default().push(property);
                }
                let elements = children.entry(None).or_default();
                elements.extend(part.get("items"));
                elements.extend(items(&part["prefixItems"]));
                elements.extend(
                    part.get("additionalProperties")
                        .filter(|schema| schema.is_object()),
                );
            }
        }
        if string_formats.len() > 1 {
            found.extend(string_formats.into_iter().flatten());
        }
        if depth < MAX_COMPARED_DEPTH {
            pending.extend(children.into_values().map(|schemas| (schemas, depth + 1)));
        }
    }
    found
}

fn may_be_string(parts: &[&Value]) -> bool {
    let types = Vec::from_iter(parts.iter().flat_map(|part| one_or_many(&part["type"])));
    types.is_empty() || types.into_iter().any(|name| name == "string")
}

/// Compiles a pattern that must match the whole text. Whitespace and comments in it are ignored.
fn whole_text(pattern: &str) -> Regex {
    Regex::new(&format!("(?x)^(?:{pattern}\n)$")).expect("the patterns in this file are valid")
}

fn is_date_or_timestamp(text: &str) -> bool {
    match text.split_once(['T', 't', ' ']) {
        Some((date, time)) => is_date(date) && is_time(time),
        None => is_date(text),
    }
}

/// Accepts `2026-05-01`, `2026-5-1` and `20260501`. Java and JavaScript give years beyond 9999 a
/// sign.
fn is_date(text: &str) -> bool {
    let text = text.strip_prefix(['+', '-']).unwrap_or(text);
    if !text
        .bytes()
        .all(|byte| byte.is_ascii_digit() || byte == b'-')
    {
        return false;
    }
    let (year, month, day) = match text.split_once('-') {
        Some((year, rest)) => {
            let (month, day) = rest.split_once('-').unwrap_or_default();
            (year, month, day)
        }
        None if text.len() == 8 => (&text[..4], &text[4..6], &text[6..]),
        None => return false,
    };
    let Some(year) = year.parse::<u32>().ok().filter(|_| year.len() >= 4) else {
        return false;
    };
    let is_leap_year =
        year.is_multiple_of(4) && (!year.is_multiple_of(100) || year.is_multiple_of(400));
    let days = match month.parse::<u8>() {
        Ok(1 | 3 | 5 | 7 | 8 | 10 | 12) => 31,
        Ok(4 | 6 | 9 | 11) => 30,
        Ok(2) if is_leap_year => 29,
        Ok(2) => 28,
        _ => return false,
    };
    day.parse::<u8>().is_ok_and(|day| (1..=days).contains(&day))
}

fn is_time(text: &str) -> bool {
    static PATTERN: LazyLock<Regex> = LazyLock::new(|| whole_text(TIME));
    PATTERN.is_match(text)
}

fn is_duration(text: &str) -> bool {
    static PATTERN: LazyLock<Regex> = LazyLock::new(|| {
        let number = "[+-]?[0-9]+([.,][0-9]+)?";
        whole_text(&format!(
            r"
            # ISO 8601 with signs, fractions and omitted units: PT1H30S
              (?i: [+-]? P ( ({number}[YMWD])+ (T ({number}[HMS])+)? | T ({number}[HMS])+ ) )
            # Django, Python and .NET: 3 01:30:00, 3 days, 1:30:00 and 3.01:30:00
            | (-?[0-9]+ (\x20 (days?,?\x20)? | \.))? (-?[0-9]+ : ([0-9]+ :)?)? {number}
            # Go and Protocol Buffers: 1h30m and 3.5s
            | ({number} (ns|us|µs|ms|s|m|h|d|w))+"
        ))
    });
    PATTERN.is_match(text)
}

/// Django writes an empty string for an optional address.
fn is_email(text: &str) -> bool {
    let Some((user, domain)) = text.rsplit_once('@') else {
        return text.is_empty();
    };
    let is_quoted = user.len() > 1 && user.starts_with('"') && user.ends_with('"');
    let is_plain = !user.is_empty() && !user.contains(|c: char| c == '@' || c.is_whitespace());
    let is_ip_address = domain.starts_with('[') && domain.ends_with(']');
    (is_quoted || is_plain) && (is_ip_address || is_hostname(domain)) && is_one_line(text)
}

fn is_hostname(text: &str) -> bool {
    let is_allowed = |c: char| {
        if c.is_ascii() {
            c.is_ascii_alphanumeric() || matches!(c, '-' | '_')
        } else {
            !c.is_whitespace() && !c.is_control()
        }
    };
    let mut labels = text.strip_suffix('.').unwrap_or(text).split('.');
    labels.all(|label| !label.is_empty() && label.chars().all(is_allowed))
}

/// Accepts a zone, as in `fe80::1%eth0`.
fn is_ipv6(text: &str) -> bool {
    let address = text.split_once('%').map_or(text, |(address, _)| address);
    address.parse::<Ipv6Addr>().is_ok() && is_one_line(text)
}

/// Accepts characters without percent-encoding, as browsers do. Django writes a path for a file and
/// an empty string for an optional URL, and NestJS reads `example.com/teas`.
fn is_url(text: &str) -> bool {
    let start = text.split([':', '/', '?', '#']).next().unwrap_or_default();
    let is_scheme = text[start.len()..].starts_with(':')
        && start.starts_with(|c: char| c.is_ascii_alphabetic())
        && start
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || "+-.".contains(c));
    let is_host = start.trim_end_matches('.').contains('.') && is_hostname(start);
    (is_scheme || is_host || text.is_empty() || text.starts_with('/')) && is_one_line(text)
}

fn is_one_line(text: &str) -> bool {
    !text.contains(char::is_control)
}

/// Python and .NET also read a UUID without hyphens, in braces, or as a URN.
fn is_uuid(text: &str) -> bool {
    let in_braces = text
        .strip_prefix('{')
        .and_then(|rest| rest.strip_suffix('}'));
    let text = in_braces.or(text.strip_prefix("urn:uuid:")).unwrap_or(text);
    let mut digits = text.bytes().filter(|byte| *byte != b'-');
    digits.clone().count() == 32 && digits.all(|byte| byte.is_ascii_hexdigit())
}
