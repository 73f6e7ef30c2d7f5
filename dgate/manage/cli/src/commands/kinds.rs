//! `dgate list kinds` and `dgate get kind`: describe the resource kinds and their fields. The field
//! formatting is also used for plugins.

use serde_json::{Value, json};

use super::failure::Failure;
use super::http::Api;
use super::output::{Colors, Output, note, sanitize};
use super::table::{array_items, cell_text, listing};
use dgate_api::endpoints::GET_SCHEMA;
use dgate_model::config::{nearest, schema_at, types};
use dgate_model::resource::Kind;

/// Runs `dgate list kinds`.
pub(super) fn list(output: &Output) -> Result<(), Failure> {
    let all = Kind::EVERY
        .map(|kind| json!({"name": kind.singular(), "description": kind.schema()["description"]}));
    output.show(&all.as_slice().into(), |all| {
        listing(
            &["name", "description"],
            array_items(all),
            |item: &Value| vec![cell_text(&item["name"]), description(item)],
        )
    })?;
    if output.is_human_readable() {
        note("`dgate get kind KIND` describes the fields");
    }
    Ok(())
}

/// Runs `dgate get kind KIND`. The schema is fetched from the gateway, which may run a different
/// release.
pub(super) fn get(api: &Api, name: &str, output: &Output) -> Result<(), Failure> {
    let operation = format!("get kind {name}");
    let Some(kind) = Kind::parse(&name.to_lowercase()) else {
        let suggestion = nearest(name, Kind::EVERY.map(Kind::singular))
            .map(|suggestion| format!(", did you mean `{suggestion}`?"));
        let cause = format!("unknown kind `{name}`{}", suggestion.unwrap_or_default());
        return Err(Failure::usage(
            operation,
            cause,
            "`dgate list kinds` lists all of them",
        ));
    };
    let response = api.call(&GET_SCHEMA.line_with_path(&[kind.singular()]), None)?;
    let schema = response.or_fail(&operation, "`dgate healthcheck` checks the gateway")?;
    let describe = |schema: &Value| {
        let name = Colors::for_stdout().bold(kind.singular());
        let about = description(schema);
        format!(
            "{name}\n{about}\n\ndgate put {kind} KEY [FIELD=VALUE…]\n{}",
            fields(schema)
        )
    };
    Ok(output.show(&schema, describe)?)
}

/// Formats a schema's fields with their types and descriptions, required fields first. Nested
/// fields use dotted names.
pub(super) fn fields(schema: &Value) -> String {
    let mut text = String::new();
    describe_fields(schema, &[], &mut text);
    text
}

/// Limits the nesting depth, because a plugin's schema may be recursive.
const MAX_DEPTH: usize = 3;

fn describe_fields(schema: &Value, parents: &[&str], text: &mut String) {
    let object = resolve_schema(schema_at(schema, parents).unwrap_or(&Value::Null), schema);
    let required = |field: &String| {
        array_items(&object["required"])
            .iter()
            .any(|name| name == field)
    };
    let fields = object["properties"].as_object();
    let mut fields: Vec<_> = fields.into_iter().flat_map(|map| map.iter()).collect();
    fields.sort_by_key(|(name, _)| !required(name));
    for (name, field) in fields {
        let mut kinds = types(field, schema);
        // Do not list `null` as a type, because it is equivalent to omitting the field.
        kinds.remove("null");
        let mut kind = kinds.into_iter().collect::<Vec<_>>().join(" or ");
        let choices = array_items(&resolve_schema(field, schema)["oneOf"])
            .iter()
            .filter_map(|choice| choice["const"].as_str());
        match choices.collect::<Vec<_>>().join(", ") {
            choices if !choices.is_empty() => kind = sanitize(&choices),
            _ if kind.is_empty() => kind += "any",
            _ => {}
        }
        if required(name) {
            kind += ", required";
        }
        let path = [parents, &[name]].concat();
        let name = Colors::for_stdout().bold(&sanitize(&path.join(".")));
        *text += &format!("\n{name} ({kind})\n    {}\n", description(field));
        if path.len() < MAX_DEPTH {
            describe_fields(schema, &path, text);
        }
    }
}

/// Resolves a field's schema through a nullable `anyOf` and a `$ref`.
fn resolve_schema<'s>(field: &'s Value, schema: &'s Value) -> &'s Value {
    let field = array_items(&field["anyOf"]).first().unwrap_or(field);
    let referenced = field["$ref"]
        .as_str()
        .and_then(|to| schema.pointer(to.strip_prefix('#')?));
    referenced.unwrap_or(field)
}

pub(super) fn description(schema: &Value) -> String {
    sanitize(
        &schema["description"]
            .as_str()
            .unwrap_or_default()
            .replace('\n', " "),
    )
}
