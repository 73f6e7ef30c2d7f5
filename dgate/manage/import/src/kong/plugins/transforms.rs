//! Translates Kong's request and response transformers and `correlation-id`. Kong and DGate apply
//! the same operations in the same order.

use super::PluginTranslator;
use crate::headers::is_connection_header;
use crate::kong::entity::{Entity, has_word};
use crate::literals::literal;
use serde_json::{Value, json};

const OPERATIONS: [&str; 5] = ["remove", "rename", "replace", "add", "append"];

/// Other headers set by Kong's authentication plugins. In DGate, they may be missing or
/// client-supplied.
const OTHER_AUTH_HEADERS: &str =
    "x-consumer-id x-credential-identifier x-credential-username x-anonymous-consumer";

/// The name of a message part in Kong and in DGate.
type Part = (&'static str, &'static str);

const REQUEST_PARTS: [Part; 3] = [
    ("headers", "headers"),
    ("querystring", "query"),
    ("body", "json"),
];
const RESPONSE_PARTS: [Part; 2] = [("headers", "headers"), ("json", "json")];

pub(super) fn correlation_id(translator: &mut PluginTranslator) -> Result<(), String> {
    translator.check_fields("header_name generator echo_downstream");
    let mut config = json!({"header_name": translator.config.string("header_name")?.unwrap_or("Kong-Request-ID")});
    if !translator.config.flag("echo_downstream", false)? {
        config["echo"] = json!(false);
    }
    translator.add("request-id", config);
    Ok(())
}

pub(super) fn request(translator: &mut PluginTranslator) -> Result<(), String> {
    translator.check_fields("remove rename replace add append dots_in_keys");
    let config = operations(translator, &REQUEST_PARTS, "headers querystring body uri")?;
    if let Some(uri) = translator.config.child("replace")?.string("uri")? {
        let is_path =
            |path: &String| path.starts_with(['/', '{']) && !path.contains(['?', '#', '*', ' ']);
        translator.out.upstream_path = with_placeholders(uri).filter(is_path);
        if translator.out.upstream_path.is_none() {
            translator.fail_closed("replace", "this `uri` cannot be translated");
        }
    }
    let changes_body = |operation: &str| !config[operation]["json"].is_null();
    if changes_body("remove") || changes_body("replace") {
        translator.fail_closed(
            "",
            "`body` changes only JSON, so a form would keep the client's values",
        );
    } else if OPERATIONS.into_iter().any(changes_body) {
        translator.note("", "`body` changes only JSON, not forms");
    }
    if config != json!({}) {
        translator.add("request-transform", config);
    }
    Ok(())
}

pub(super) fn response(translator: &mut PluginTranslator) -> Result<(), String> {
    translator.check_fields("remove rename replace add append dots_in_keys");
    let mut config = operations(translator, &RESPONSE_PARTS, "headers json json_types")?;
    if config != json!({}) {
        // Kong also transforms its own error responses.
        config["errors"] = json!(true);
        translator.add("response-transform", config);
    }
    Ok(())
}

/// One item of a list, such as `X-Team:shop` in `add.headers`.
struct Item<'a> {
    operation: &'static str,
    part: &'static str,
    name: &'a str,
    value: &'a str,
    json_type: Option<&'a str>,
}

fn operations(
    translator: &mut PluginTranslator,
    parts: &[Part],
    known: &str,
) -> Result<Value, String> {
    let mut config = json!({});
    for operation in OPERATIONS {
        let lists = translator.config.child(operation)?;
        translator
            .out
            .warnings
            .extend(lists.unknown_fields(&format!("`{}`", translator.name), known));
        let json_types = lists.strings("json_types")?;
        for (field, part) in parts {
            for (index, text) in lists.strings(field)?.iter().enumerate() {
                let (name, value) = text.split_once(':').unwrap_or((text, ""));
                let json_type = json_types.get(index).map(String::as_str);
                let item = Item {
                    operation,
                    part,
                    name: name.trim(),
                    value,
                    json_type,
                };
                add_item(translator, &lists, &item, &mut config);
            }
        }
    }
    Ok(config)
}

fn add_item(translator: &mut PluginTranslator, lists: &Entity, item: &Item, config: &mut Value) {
    let Item {
        operation,
        part,
        name,
        ..
    } = *item;
    let is_request = translator.name.starts_with("request");
    let lower = name.to_ascii_lowercase();
    if part == "headers" && is_connection_header(name) {
        return translator.note(
            operation,
            &format!("`{name}` is omitted: connection-level headers cannot be modified"),
        );
    }
    if part == "headers" && is_request && lower == "host" {
        // Kong supports only `replace` for the `Host` header.
        if operation != "replace" {
            return;
        }
        translator.out.sets_host = true;
    }
    let has_nested_fields =
        part == "json" && translator.name.ends_with("-advanced") && name.contains(['.', '[']);
    let value = translate_value(item, is_request).filter(|_| !has_nested_fields);
    let Some(value) = value else {
        let text = format!(
            "`{}`: the `{operation}` operation on `{name}` cannot be translated",
            translator.name
        );
        return translator
            .out
            .warnings
            .push(lists.blocking_warning(part, text));
    };
    let key = if part == "json" {
        pointer(name)
    } else {
        name.to_owned()
    };
    if operation == "remove" {
        return remove(config, part, &key);
    }
    if !config[operation][part][&key].is_null() {
        return translator.note(
            operation,
            &format!("`{operation}` uses only the first value for `{name}`"),
        );
    }
    if is_request && item.value.contains("$(") {
        config["placeholders"] = json!(true);
        let is_identity = value
            .as_str()
            .is_some_and(|text| text.contains("{consumer."));
        if is_identity && matches!(operation, "add" | "append") {
            remove(config, part, &key);
            let text =
                format!("the client's `{name}` is removed, so that it cannot forge this identity");
            translator.note(operation, &text);
        }
    }
    config[operation][part][key] = value;
}

/// Adds a name to the list of `remove`, unless it is already there.
fn remove(config: &mut Value, part: &str, name: &str) {
    match &mut config["remove"][part] {
        Value::Array(names) if names.iter().any(|listed| listed == name) => {}
        Value::Array(names) => names.push(json!(name)),
        missing => *missing = json!([name]),
    }
}

fn translate_value(item: &Item, is_request: bool) -> Option<Value> {
    let text = if item.part == "headers" {
        item.value.trim()
    } else {
        item.value
    };
    let is_template = is_request && text.contains("$(");
    match (item.operation, item.part) {
        ("remove", _) if item.part == "headers" && !text.is_empty() => None,
        ("remove", _) => Some(Value::Null),
        ("rename", _) | (_, "json") if is_template => None,
        // Kong generates missing consumer IDs, but the import does not. With nothing to rename, a
        // client-supplied header with the new name would pass through.
        ("rename", "headers") if item.name.eq_ignore_ascii_case("x-consumer-id") => None,
        _ if text.contains("{vault://") => None,
        ("rename", "json") => Some(json!(pointer(text))),
        (_, "json") if matches!(item.json_type, Some("number" | "boolean")) => {
            serde_json::from_str(text).ok()
        }
        (_, "json") if !is_request => Some(json!(text.trim_matches('"'))),
        _ if is_template => with_placeholders(text).map(Value::from),
        (_, "json") => Some(json!(text)),
        _ => Some(json!(literal(text))),
    }
}

fn pointer(name: &str) -> String {
    format!("/{}", name.replace('~', "~0").replace('/', "~1"))
}

/// Translates templates such as `$(headers.host)`. Any other Lua has no translation.
fn with_placeholders(text: &str) -> Option<String> {
    if text.contains(['{', '}']) {
        return None;
    }
    let mut out = String::new();
    let mut rest = text;
    while let Some((before, template)) = rest.split_once("$(") {
        let (lua, after) = template.split_once(')')?;
        out.push_str(before);
        out.push_str(&placeholder(lua.trim())?);
        rest = after;
    }
    Some(out + rest)
}

fn placeholder(lua: &str) -> Option<String> {
    let (table, key) = match lua.strip_suffix(']') {
        Some(indexed) => indexed.split_once('[')?,
        None => lua.split_once('.')?,
    };
    let name = key.trim_matches(['"', '\'']);
    let is_allowed = |ch: char| ch.is_ascii_alphanumeric() || "_-".contains(ch);
    if name.is_empty() || !name.chars().all(is_allowed) {
        return None;
    }
    match table {
        "headers" => header_placeholder(&name.replace('_', "-")),
        "query_params" => Some(format!("{{request.query.{name}}}")),
        "uri_captures" if name == "0" => None,
        "uri_captures" if name.parse::<u32>().is_ok() => Some(format!("{{params.group{name}}}")),
        "uri_captures" => Some(format!("{{params.{name}}}")),
        _ => None,
    }
}

/// Returns the placeholder for a header. Kong templates also see headers set by authentication
/// plugins, whereas `{request.header.…}` sees only client headers.
fn header_placeholder(name: &str) -> Option<String> {
    let placeholder = match name.to_ascii_lowercase().as_str() {
        "x-consumer-username" => "consumer.name".to_owned(),
        "x-consumer-groups" => "consumer.groups".to_owned(),
        "x-consumer-custom-id" => "consumer.metadata.custom_id".to_owned(),
        lower if has_word(OTHER_AUTH_HEADERS, lower) => return None,
        _ => format!("request.header.{name}"),
    };
    Some(format!("{{{placeholder}}}"))
}
