//! Parses HTTPie-style field arguments: `name=text`, `name:=json`, `name=@file` for a file's
//! contents, and `name:=@file` for a JSON file. A dot in the name selects a nested field:
//! `timeouts.request=5s`.
//!
//! `name=text` is converted to the type in the field's schema. If that is not a string, the text
//! may be a number, `true` or `false`, or a list with commas.

use std::path::Path;

use serde_json::{Map, Value};

use super::failure::Failure;
use dgate_model::config::text::read_argument;
use dgate_model::config::{items as item_schema, openapi, schema_at, types as allowed_types};
use dgate_model::input::Node;
use dgate_model::input::validate::is_valid;
use dgate_pattern::path_regex::has_regex;

const HINT: &str =
    "fields are name=text, name:=json, name=@file or name:=@file; `\\.` is a dot in a name";

/// Sets the fields in `body`, whose schema is `schema`.
pub(super) fn set(body: &mut Value, fields: &[String], schema: &Value) -> Result<(), Failure> {
    for field in fields {
        let (path, value) = parse_field(field, schema)?;
        if !set_at_path(body, &path, value) {
            let operation = format!("field `{}`", field_name(field));
            let cause = "its parent field already has a value that is not a map";
            return Err(Failure::usage(operation, cause, HINT));
        }
    }
    reject_repeated(fields.iter())
}

/// Rejects arguments such as `deny=a deny=b`, which look like a list but would lose a value.
pub(super) fn reject_repeated<'a>(fields: impl Iterator<Item = &'a String>) -> Result<(), Failure> {
    let Some(name) = repeated_name(fields) else {
        return Ok(());
    };
    let cause = "it is given more than once, so only its last value would count";
    let hint = format!("give it once; write a list as `{name}=a,b`");
    Err(Failure::usage(format!("field `{name}`"), cause, &hint))
}

/// Returns the name of a field that replaces an earlier argument's value, or a part of it.
fn repeated_name<'a>(fields: impl Iterator<Item = &'a String>) -> Option<&'a str> {
    let mut earlier: Vec<Vec<String>> = Vec::new();
    for field in fields {
        let name = field_name(field);
        let path = split_name(name);
        if earlier.iter().any(|other| other.starts_with(&path)) {
            return Some(name);
        }
        earlier.push(path);
    }
    None
}

/// Converts a string to the type of the field `name`. A leading `@` is not interpreted.
pub fn typed_value(name: &str, text: &str, schema: &Value) -> Value {
    let path = split_name(name);
    let steps: Vec<&str> = path.iter().map(String::as_str).collect();
    to_typed_value(text, schema_at(schema, &steps), schema)
}

/// Sets a field by its dotted name. Returns `false` if a parent field is not an object.
pub fn set_value(body: &mut Value, name: &str, value: Value) -> bool {
    set_at_path(body, &split_name(name), value)
}

/// Parses a field argument into its path and value.
fn parse_field(field: &str, schema: &Value) -> Result<(Vec<String>, Value), Failure> {
    let invalid =
        |cause: String| Failure::usage(format_args!("field `{}`", field_name(field)), cause, HINT);
    let Some((name, text)) = field.split_once('=') else {
        return Err(invalid("`=` is missing".to_owned()));
    };
    let (name, is_json) = match name.strip_suffix(':') {
        Some(name) => (name, true),
        None => (name, false),
    };
    let path = split_name(name);
    if path.iter().any(String::is_empty) {
        return Err(invalid("the name is empty".to_owned()));
    }
    // The name of a scoped npm package starts with `@`.
    let is_package = name == "package" && !schema["properties"]["package_version"].is_null();
    let file = text.strip_prefix('@').filter(|_| !is_package);
    let steps: Vec<&str> = path.iter().map(String::as_str).collect();
    let field_schema = schema_at(schema, &steps);
    if let Some(file) = file.filter(|file| *file != "-")
        && field_schema.is_some_and(|field| field["contentMediaType"] == openapi::MEDIA_TYPE)
    {
        let (document, _) = openapi::load(Path::new(file)).map_err(|cause| {
            let hint = "`@` must be followed by the name of an OpenAPI document in YAML or JSON";
            Failure::new(format_args!("field `{name}`"), cause, hint)
        })?;
        return Ok((path, Value::String(document)));
    }
    if !is_json && file.is_none() {
        if is_meant_as_json(text, field_schema, schema) {
            return Err(invalid(format!(
                "the value is JSON: write `{name}:=` instead of `{name}=`, in single quotes for the shell"
            )));
        }
        return Ok((path, to_typed_value(text, field_schema, schema)));
    }
    let text = match file {
        None => text.to_owned(),
        Some(file) => read_argument(file).map_err(|e| {
            Failure::new(
                format_args!("field `{name}`"),
                format_args!("{file}: {e}"),
                "`@` must be followed by the name of a text file; write `:=\"@text\"` for a string that starts with `@`",
            )
        })?,
    };
    if !is_json {
        return Ok((path, Value::String(text)));
    }
    let value = serde_json::from_str(&text).map_err(|e| match file {
        Some(file) => invalid(format!(
            "{file}: not JSON: {e}; use `{name}=@{file}` to read it as a string"
        )),
        None => invalid(format!("not JSON: {e}")),
    })?;
    Ok((path, value))
}

/// Whether a list or map field was given JSON with `=` instead of `:=`.
fn is_meant_as_json(text: &str, field_schema: Option<&Value>, root_schema: &Value) -> bool {
    let Some(field_schema) = field_schema else {
        return false;
    };
    let types = allowed_types(field_schema, root_schema);
    let takes_list_or_map = types.contains("array") || types.contains("object");
    if !takes_list_or_map || types.contains("string") {
        return false;
    }
    matches!(
        serde_json::from_str(text),
        Ok(Value::Array(_) | Value::Object(_))
    )
}

/// Converts a string to its field's type. An unconvertible value remains a string, so that the
/// gateway reports the error.
fn to_typed_value(text: &str, field_schema: Option<&Value>, root_schema: &Value) -> Value {
    let Some(field_schema) = field_schema else {
        return text.into();
    };
    let types = allowed_types(field_schema, root_schema);
    let is_flag = types.contains("boolean") && matches!(text, "true" | "false");
    // A field such as `access_log` takes a boolean or certain words.
    if is_flag
        && !is_valid(
            &Node::from_json(&Value::from(text)),
            field_schema,
            root_schema,
        )
    {
        return Value::Bool(text == "true");
    }
    if types.is_empty() || types.contains("string") {
        return text.into();
    }
    if types.contains("array") && !is_flag {
        return to_typed_list(text, item_schema(field_schema, root_schema), root_schema);
    }
    let takes_number = types.contains("integer") || types.contains("number");
    match serde_json::from_str(text) {
        Ok(value @ Value::Number(_)) if takes_number => value,
        Ok(value @ Value::Bool(_)) if types.contains("boolean") => value,
        _ => text.into(),
    }
}

fn to_typed_list(text: &str, item_schema: Option<&Value>, root_schema: &Value) -> Value {
    // A map, such as the configuration of a plugin, cannot be given as text.
    let is_map = |schema| allowed_types(schema, root_schema) == ["object"].into();
    if item_schema.is_some_and(is_map) {
        return text.into();
    }
    split_list(text)
        .map(str::trim)
        .filter(|item| !item.is_empty())
        .map(|item| to_typed_value(item, item_schema, root_schema))
        .collect()
}

/// Splits a comma-separated list, ignoring commas inside the braces and brackets of a path regex.
pub(super) fn split_list(list: &str) -> impl Iterator<Item = &str> {
    let has_regex_paths = list.starts_with(['/', '~']) && list.split(',').any(has_regex);
    let mut open_brackets = 0;
    list.split(move |c| {
        match c {
            '{' | '[' => open_brackets += 1,
            '}' | ']' => open_brackets -= 1,
            _ => {}
        }
        let is_in_regex = has_regex_paths && open_brackets > 0;
        c == ',' && !is_in_regex
    })
}

/// Returns a field argument's name without its value, so that messages never contain secrets.
fn field_name(field: &str) -> &str {
    let name = field.split_once('=').map_or(field, |(name, _)| name);
    name.strip_suffix(':').unwrap_or(name)
}

/// Returns `cert` for `cert_file=…`. Such `_file` fields are valid only in configuration files.
pub(super) fn without_file_suffix(field: &str) -> Option<&str> {
    field_name(field).strip_suffix("_file")
}

/// Returns the field's name and value if the value looks like a file name that is missing its `@`
/// prefix.
pub(super) fn forgotten_at_sign(field: &str) -> Option<(&str, &str)> {
    let (name, text) = field.split_once('=')?;
    let is_module = [".ts", ".js", ".mts", ".mjs"]
        .iter()
        .any(|end| text.ends_with(end));
    let is_text = !name.ends_with(':') && !text.starts_with('@') && !text.contains('\n');
    let is_file_name = is_text && (is_module || Path::new(text).is_file());
    is_file_name.then_some((name, text))
}

/// Splits a name at its dots.
fn split_name(name: &str) -> Vec<String> {
    let mut steps = Vec::new();
    let mut step = String::new();
    let mut rest = name.chars();
    while let Some(c) = rest.next() {
        match c {
            '.' => steps.push(std::mem::take(&mut step)),
            '\\' => step.push(rest.next().unwrap_or(c)),
            c => step.push(c),
        }
    }
    steps.push(step);
    steps
}

/// Sets a nested value. Returns `false` if a parent is not an object. The conflicting value is not
/// reported, because it may be a secret.
fn set_at_path(target: &mut Value, path: &[String], value: Value) -> bool {
    let Some((step, rest)) = path.split_first() else {
        *target = value;
        return true;
    };
    if target.is_null() {
        *target = Value::Object(Map::new());
    }
    let Value::Object(fields) = target else {
        return false;
    };
    let child = fields.entry(step.clone()).or_insert(Value::Null);
    set_at_path(child, rest, value)
}

#[cfg(test)]
mod tests {
    use super::*;
    use dgate_model::resource::Kind;
    use serde_json::json;

    fn body_with(fields: &[&str]) -> Result<Value, Failure> {
        let mut body = json!({});
        let fields: Vec<_> = fields.iter().map(|f| (*f).to_owned()).collect();
        set(&mut body, &fields, &json!({})).map(|()| body)
    }

    #[test]
    fn converts_strings_to_field_type() {
        let schema = Kind::Route.schema();
        let mut body = json!({});
        let fields = [
            "paths=/orders/**",
            "methods=GET, POST",
            "priority=5",
            "strip_path=true",
            "service=5",
            "tags=",
            "plugins=cors",
            "priorty=5",
            "preserve_host=perhaps",
            "hosts:=\"x\"",
        ];
        set(&mut body, &fields.map(str::to_owned), &schema).unwrap();
        let wanted = json!({
            "paths": ["/orders/**"], "methods": ["GET", "POST"], "priority": 5, "strip_path": true, "service": "5",
            "tags": [], "plugins": ["cors"], "priorty": "5", "preserve_host": "perhaps", "hosts": "x",
        });
        assert_eq!(body, wanted);
        let mut body = json!({});
        let fields = [
            "urls=http://a,http://b",
            "retry.attempts=2",
            "timeouts.request=5s",
        ];
        set(
            &mut body,
            &fields.map(str::to_owned),
            &Kind::Service.schema(),
        )
        .unwrap();
        let wanted = json!({"urls": ["http://a", "http://b"], "retry": {"attempts": 2}, "timeouts": {"request": "5s"}});
        assert_eq!(body, wanted);
    }

    #[test]
    fn a_field_may_be_a_flag_or_a_list() {
        let value = |text| typed_value("require_auth", text, &Kind::Service.schema());
        assert_eq!(value("true"), json!(true));
        assert_eq!(value("false"), json!(false));
        assert_eq!(value("/a,/b"), json!(["/a", "/b"]));
    }

    #[test]
    fn parses_text_and_json_fields() {
        let body = body_with(&["a=1", "b:=1", "c:=[\"x\"]", "d=x=:=y", "e=", "f:=null"]).unwrap();
        let wanted = json!({"a": "1", "b": 1, "c": ["x"], "d": "x=:=y", "e": "", "f": null});
        assert_eq!(body, wanted);
    }

    #[test]
    fn dots_select_nested_fields() {
        let body = body_with(&["t.a=5s", "t.b.c:=1", "x\\.y.z=1"]).unwrap();
        assert_eq!(
            body,
            json!({"t": {"a": "5s", "b": {"c": 1}}, "x.y": {"z": "1"}})
        );
    }

    #[test]
    fn finds_repeated_fields() {
        let fields = ["deny=a", "t.a=1", "t.b=1", "deny:=[]", "deny=c"].map(str::to_owned);
        assert_eq!(repeated_name(fields.iter()), Some("deny"));
        assert_eq!(repeated_name(fields[..3].iter()), None);
        let fields = ["t.a=1", "t:={}"].map(str::to_owned);
        assert_eq!(repeated_name(fields.iter()), Some("t"));
    }

    #[test]
    fn reads_fields_from_files() {
        let dir = std::env::temp_dir().join(format!("dgate-fields-{}", std::process::id()));
        std::fs::write(&dir, "[1, 2]\n").unwrap();
        let file = dir.display();
        let body = body_with(&[&format!("a=@{file}"), &format!("b:=@{file}")]).unwrap();
        std::fs::remove_file(&dir).unwrap();
        assert_eq!(body, json!({"a": "[1, 2]\n", "b": [1, 2]}));
    }

    #[test]
    fn rejects_invalid_fields() {
        for fields in [
            &["a"][..],
            &["=x"],
            &[":=1"],
            &["a..b=1"],
            &["a:=x"],
            &["a=1", "a.b=2"],
            &["plugins=key-auth", "plugins=cors"],
        ] {
            assert!(body_with(fields).is_err(), "{fields:?}");
        }
        assert!(body_with(&["a=@/nowhere/at/all"]).is_err());
    }
}
