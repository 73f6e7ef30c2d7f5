//! Redacts header names and JSON keys in a shadow rollout's diff. A JSON key is either a field name
//! or user data, such as an ID or email address. JSON does not distinguish the two, so uncertain
//! keys are redacted.

use serde_json::{Map, Value};

/// Replaces a name that may be data.
pub(super) const REDACTED: &str = "*";

/// The longest name that is shown.
const MAX_NAME_LENGTH: usize = 40;

/// An object with more keys is a map.
const MAX_FIELDS: usize = 100;

/// Returns a header name, redacted if it is too long or has enough digits to contain an ID.
pub(super) fn redact_header_name(name: &str) -> &str {
    let digits = name.bytes().filter(u8::is_ascii_digit).count();
    if name.len() <= MAX_NAME_LENGTH && digits < 4 {
        name
    } else {
        REDACTED
    }
}

/// Returns an object key, redacted unless it looks like a field name.
pub(super) fn redact_key(key: &str) -> &str {
    if looks_like_field_name(key) {
        key
    } else {
        REDACTED
    }
}

/// True for `unit_price`, `createdAt`, `@type` and `line2`. False for `42`, `user_7`, `a1b2` and
/// `ann@example.com`.
fn looks_like_field_name(key: &str) -> bool {
    let name = key.strip_prefix(['@', '$']).unwrap_or(key).as_bytes();
    let is_name_byte = |b: &u8| b.is_ascii_alphanumeric() || matches!(b, b'_' | b'-');
    if name.is_empty() || name.len() > MAX_NAME_LENGTH || !name.iter().all(is_name_byte) {
        return false;
    }
    // Yields each pair of adjacent bytes at which a run of the character class begins.
    let run_starts = |class: fn(&u8) -> bool| {
        let pairs = name.windows(2);
        pairs.filter(move |pair| !class(&pair[0]) && class(&pair[1]))
    };
    let digits = name.iter().filter(|b| b.is_ascii_digit()).count();
    let has_one_number_after_letter = run_starts(u8::is_ascii_digit).count() == 1
        && run_starts(u8::is_ascii_digit).all(|pair| pair[0].is_ascii_alphabetic())
        && !name[0].is_ascii_digit();
    // Random tokens change their case more often than camel case does.
    let case_changes = run_starts(u8::is_ascii_uppercase).count();
    (digits == 0 || digits <= 2 && has_one_number_after_letter)
        && (case_changes < 3 || case_changes * 5 <= name.len())
}

/// Returns whether an object is a map whose keys are all data. This is assumed if it is very large,
/// if most keys do not look like field names, or if it has at least three values that are all
/// objects with the same keys.
pub(super) fn is_map(object: &Map<String, Value>) -> bool {
    let mut values = object.values().map(Value::as_object);
    let first = values.next().flatten().filter(|first| !first.is_empty());
    let has_uniform_values = first.is_some_and(|first| {
        values.all(|other| other.is_some_and(|other| other.keys().eq(first.keys())))
    });
    object.len() > MAX_FIELDS
        || object.len() >= 3 && has_uniform_values
        || object
            .keys()
            .filter(|key| !looks_like_field_name(key))
            .count()
            * 2
            > object.len()
}
