//! Table-driven field translation. A field without a rule is reported as unknown, so nothing is
//! dropped silently.

use super::notes::TranslationWarnings;
use serde_json::{Value, json};

/// How to translate a field. Targets are dotted paths. A target starting with `_` is temporary, and
/// the caller removes it with [`take`].
#[derive(Clone, Copy)]
pub enum Rule {
    /// Copies the value to the target, unless it is empty.
    To(&'static str),
    /// Copies the value even if it is empty.
    ToEvenIfEmpty(&'static str),
    /// Converts the value with a function. A null result is omitted.
    With(&'static str, fn(&Value) -> Value),
    /// Drops the field silently, because it has no relevant effect.
    Ignored,
    /// Drops a field that has no equivalent, reporting the given reason.
    Unsupported(&'static str),
    /// Like `Unsupported`, for a setting that restricts access.
    UnsupportedGuard(&'static str),
}

/// Rules keyed by field path. Case and underscores are ignored.
pub type Table = [(&'static str, Rule)];

/// Translates an object. `location` is prefixed to field paths in notes.
pub fn translate(
    old: &Value,
    tables: &[&Table],
    location: &str,
    notes: &mut TranslationWarnings,
) -> Value {
    let normalize = |path: &str| path.replace('_', "").to_lowercase();
    let rows = tables.iter().copied().flatten();
    let rows: Vec<_> = rows.map(|(path, rule)| (normalize(path), *rule)).collect();
    let mut new = json!({});
    let mut maps = vec![(String::new(), old)];
    while let Some((prefix, map)) = maps.pop() {
        for (name, value) in map.as_object().into_iter().flatten() {
            let path = format!("{prefix}{name}");
            let key = normalize(&path);
            let field_location = format!("{location}{path}");
            let is_section = || {
                rows.iter()
                    .any(|(row, _)| row.starts_with(&format!("{key}.")))
            };
            match rows.iter().find(|(row, _)| *row == key).map(|row| row.1) {
                Some(Rule::ToEvenIfEmpty(to)) => set_at_path(&mut new, to, value.clone()),
                None if is_section() && (value.is_object() || value.is_null()) => {
                    maps.push((format!("{path}."), value))
                }
                None => notes.unknown.push(field_location),
                Some(_) if value.is_null() || *value == "" || *value == json!([]) => {}
                Some(Rule::To(to)) => set_at_path(&mut new, to, value.clone()),
                Some(Rule::With(to, convert)) => match convert(value) {
                    Value::Null => {}
                    value => set_at_path(&mut new, to, value),
                },
                Some(Rule::Ignored) => {}
                Some(_) if *value == false || *value == 0 => {}
                Some(Rule::Unsupported(reason)) => {
                    notes.add(&field_location, &format!("left out: {reason}"))
                }
                Some(Rule::UnsupportedGuard(reason)) => {
                    notes.access(&field_location, &format!("left out: {reason}"))
                }
            }
        }
    }
    new
}

/// Sets the value at a dotted path. Every existing parent must be an object.
pub fn set_at_path(new: &mut Value, path: &str, value: Value) {
    *path.split('.').fold(new, |map, name| &mut map[name]) = value;
}

/// Removes a field of a map.
pub fn take(map: &mut Value, name: &str) -> Option<Value> {
    map.as_object_mut()?.remove(name)
}

/// The items of a list. A single value counts as a list of one.
pub fn one_or_many(value: &Value) -> &[Value] {
    match value {
        Value::Array(items) => items,
        Value::Null => &[],
        one => std::slice::from_ref(one),
    }
}

/// Converts a value to a string, without quoting JSON strings.
pub fn text(value: &Value) -> String {
    value
        .as_str()
        .map_or_else(|| value.to_string(), str::to_owned)
}
