//! Defines the columns of resource tables: the key, each kind's most important fields, and the last
//! modification.

use std::collections::HashMap;

use serde_json::Value;

use super::table::{cell_text, listing, optional_time};
use dgate_model::resource::{Kind, Ownership};

/// The most important fields of a kind.
fn main_fields(kind: Kind) -> &'static [&'static str] {
    match kind.singular() {
        "namespace" => &["tags", "plugins"],
        "domain" => &["patterns", "priority", "tags"],
        "service" => &["urls", "protocol", "plugins", "tags"],
        "route" => &[
            "hosts", "paths", "methods", "ports", "clients", "service", "modules", "plugins",
            "access", "tags",
        ],
        "stream" => &[
            "ports", "hosts", "tls", "service", "clients", "access", "tags",
        ],
        "module" => &["type", "source", "package", "isolation", "on_error", "tags"],
        "collection" => &["visibility", "ttl", "backlog", "tags"],
        "document" => &[
            "version",
            "data",
            "attempts",
            "due",
            "dead",
            "error",
            "expires_at",
        ],
        "consumer" => &["groups", "routes", "metadata", "tags"],
        _ => &["tags"],
    }
}

/// The parts of a resource's key, outermost first.
fn key_fields(kind: Kind) -> &'static [&'static str] {
    match kind.singular() {
        "namespace" => &["name"],
        "document" => &["namespace", "collection", "id"],
        _ => &["namespace", "name"],
    }
}

/// The columns of a table for which the user has chosen none.
pub(super) fn default_columns(kind: Kind, items: &[Value]) -> Vec<&'static str> {
    let mut head = [key_fields(kind), main_fields(kind)].concat();
    let has_scopes = items.iter().any(|item| !item["scopes"].is_null());
    head.extend(has_scopes.then_some("scopes"));
    // Documents are not part of revisions, and their version is already a column.
    head.extend((kind != Kind::Document).then_some("revision"));
    // Omit the `owner` column if the configuration file is the only owner.
    let has_custom_owner = |item: &Value| {
        item["owner"]
            .as_str()
            .is_some_and(|name| name != Ownership::FILE)
    };
    head.extend(items.iter().any(has_custom_owner).then_some("owner"));
    head.push("updated");
    head
}

/// The name and version of a module's package.
pub(super) fn package_label(module: &Value) -> Option<String> {
    let name = module["package"].as_str()?;
    Some(match module["package_version"].as_str() {
        Some(version) => format!("{name} {version}"),
        None => name.to_owned(),
    })
}

/// The field at a dotted path, such as `data.plan`.
fn field_at<'a>(item: &'a Value, path: &str) -> &'a Value {
    path.split('.').fold(item, |value, name| &value[name])
}

/// Whether a column is neither computed nor a field of any item, and so is probably misspelled.
pub(super) fn is_unknown(column: &str, items: &[Value]) -> bool {
    let is_computed = matches!(
        column,
        "updated" | "access" | "methods" | "attempts" | "due" | "dead" | "error"
    );
    !is_computed && items.iter().all(|item| field_at(item, column).is_null())
}

/// Formats resources as a table, or as an empty string if there are none. `access` holds the
/// `access` column, keyed by resource.
pub(super) fn table(head: &[&str], items: &[Value], access: &HashMap<String, String>) -> String {
    listing(head, items, |item| {
        let cell = |field: &&str| match *field {
            "updated" => optional_time(item["updated_at"].as_str()),
            "expires_at" => optional_time(item["expires_at"].as_str()),
            "due" => optional_time(item["delivery"]["due"].as_str()),
            "attempts" | "dead" | "error" => cell_text(&item["delivery"][*field]),
            "backlog" if item["backlog"].is_object() => ["ready", "delayed", "dead"]
                .map(|state| format!("{} {state}", item["backlog"][state]))
                .join(", "),
            // Only the number of lines, because a source does not fit into a cell.
            "source" => match item["source"].as_str() {
                Some("") if item["package"].is_string() => String::new(),
                Some(source) => format!("{} lines", source.lines().count()),
                None => String::new(),
            },
            "package" => package_label(item).unwrap_or_default(),
            "access" => {
                let key = format!(
                    "{}/{}",
                    cell_text(&item["namespace"]),
                    cell_text(&item["name"])
                );
                access.get(&key).cloned().unwrap_or_default()
            }
            "methods" if item["methods"].is_null() => "all".to_owned(),
            field => cell_text(field_at(item, field)),
        };
        head.iter().map(cell).collect()
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn tables_show_the_key_and_the_main_fields() {
        let route = json!({
            "namespace": "a", "name": "r", "paths": ["/x", "/y"], "service": "s", "revision": 3,
            "created_at": "2026-01-31T12:00:00Z", "updated_at": "2026-01-31T12:00:00.5Z",
        });
        let routes = [route];
        let head = default_columns(Kind::Route, &routes);
        let text = table(&head, &routes, &HashMap::new());
        let lines: Vec<_> = text
            .lines()
            .map(|l| {
                l.split("  ")
                    .map(str::trim)
                    .filter(|c| !c.is_empty())
                    .collect::<Vec<_>>()
            })
            .collect();
        assert_eq!(
            lines[0],
            [
                "NAMESPACE",
                "NAME",
                "PATHS",
                "METHODS",
                "SERVICE",
                "REVISION",
                "UPDATED"
            ]
        );
        assert_eq!(
            lines[1],
            ["a", "r", "/x, /y", "all", "s", "3", "2026-01-31 12:00:00Z"]
        );
        assert_eq!(table(&head, &[], &HashMap::new()), "");
    }
}
