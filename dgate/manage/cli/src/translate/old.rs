//! Translates DGate 1 and 2 resources to the current format, for `dgate import` and the legacy
//! `dgate-cli` command.

use super::notes::TranslationWarnings;
use super::table::Rule::{Ignored, To, ToEvenIfEmpty, With};
use super::table::{Table, one_or_many, set_at_path, take, text, translate};
use super::{OldVersion, routes};
use dgate_core::base64;
use dgate_model::config::Duration;
use serde_json::{Value, json};
use std::collections::BTreeMap;

const COMMON_FIELDS: &Table = &[
    ("name", With("name", names)),
    ("namespace", With("namespace", names)),
    ("tags", To("tags")),
    ("created_at", Ignored),
    ("updated_at", Ignored),
];

/// The field translation rules for each resource kind.
#[rustfmt::skip]
pub const KINDS: [(&str, &Table); 8] = [
    ("namespace", &[]),
    ("domain", &[
        ("patterns", To("patterns")), ("priority", With("priority", convert_number)),
        ("cert", To("cert")), ("cert_file", To("cert_file")), ("key", To("key")), ("key_file", To("key_file")),
    ]),
    ("service", &[
        ("urls", To("urls")), ("retries", With("retry.attempts", convert_number)),
        ("retryTimeout", With("retry.backoff.base", convert_nanos)), ("retry_timeout_ms", With("retry.backoff.base", convert_millis)),
        ("connectTimeout", With("timeouts.connect", convert_nanos)), ("connect_timeout_ms", With("timeouts.connect", convert_millis)),
        ("requestTimeout", With("timeouts.request", convert_nanos)), ("request_timeout_ms", With("timeouts.request", convert_millis)),
        ("tlsSkipVerify", With("tls.skip_verify", unless_false)), ("http2Only", With("_http2", unless_false)),
        ("hideDGateHeaders", With("hide_dgate_headers", unless_false)),
        ("disableQueryParams", With("disable_query_params", unless_false)),
    ]),
    ("module", &[
        ("payload", With("source", decode_payload)), ("payloadRaw", To("source")), ("payloadFile", To("source_file")),
        ("moduleType", With("type", names)),
    ]),
    ("route", &[
        ("paths", To("paths")), ("methods", With("methods", convert_methods)),
        ("service", With("service", names)), ("modules", With("modules", names)),
        ("stripPath", With("strip_path", unless_false)), ("preserveHost", With("preserve_host", unless_false)),
    ]),
    ("collection", &[("schema", To("schema")), ("visibility", With("_visibility", names)), ("type", To("_type"))]),
    ("document", &[("id", With("id", |id| text(id).into())), ("collection", With("collection", names)), ("data", ToEvenIfEmpty("data"))]),
    ("secret", &[("data", To("data"))]),
];

/// Why a resource of DGate 1 or 2 cannot be translated.
#[derive(Debug, thiserror::Error)]
pub enum TranslationError {
    /// These versions have no resources of this kind.
    #[error("unknown kind `{0}`")]
    UnknownKind(String),
    /// A resource of this kind is a list or a scalar.
    #[error("a {0} must be a map of fields")]
    NotAMap(String),
    /// The route with this label matches no method, which the current format cannot express.
    #[error(
        "{0}: `methods` is empty, which would now allow every method: list the methods, or use `*`"
    )]
    NoMethods(String),
}

/// Translates one resource. `kind` is singular. A route may become several.
pub fn resource(
    kind: &str,
    old: &Value,
    version: OldVersion,
    notes: &mut TranslationWarnings,
) -> Result<Vec<Value>, TranslationError> {
    let table = KINDS.iter().find(|(known, _)| *known == kind);
    let (_, table) = table.ok_or_else(|| TranslationError::UnknownKind(kind.to_owned()))?;
    if !old.is_object() {
        return Err(TranslationError::NotAMap(kind.to_owned()));
    }
    let location = label(kind, old);
    let mut new = translate(
        old,
        &[COMMON_FIELDS, table],
        &format!("{location}: "),
        notes,
    );
    match kind {
        "service" => finish_service(&mut new, &location, notes),
        "module" => {
            new["api"] = "v1".into();
            if !new["source_file"].is_null() && take(&mut new, "source").is_some() {
                notes.add(
                    &location,
                    "the payload is left out: `payloadFile` takes precedence",
                );
            }
        }
        "route" if old["methods"] == json!([]) => {
            return Err(TranslationError::NoMethods(location));
        }
        "route" => return Ok(routes::split(new, version, &location, notes)),
        "collection" => {
            // The legacy `public` meant visible in the Admin API. In the current format, it would
            // expose the collection to modules in all namespaces.
            if take(&mut new, "_visibility").is_some_and(|old| old != "public") {
                notes.access(&location, "the Admin API can read the documents of a private collection: limit its users with `namespaces`");
            }
            if take(&mut new, "_type").is_some_and(|old| old != "document") {
                notes.add(
                    &location,
                    "`type` is left out: every collection stores documents",
                );
            }
        }
        _ => {}
    }
    Ok(vec![new])
}

/// Translates resource lists keyed by plural kind. `hosts` is the old gateway's host allowlist; an
/// empty list allows all hosts.
pub fn bundle(
    old: &Value,
    version: OldVersion,
    hosts: &[Value],
    notes: &mut TranslationWarnings,
) -> Result<Value, TranslationError> {
    let mut new = json!({});
    for (kind, _) in KINDS {
        let plural = format!("{kind}s");
        let mut list = Vec::new();
        let mut spellings = BTreeMap::new();
        for item in one_or_many(&old[&plural]) {
            let location = label(kind, item);
            let modules_see_name = ["namespace", "service", "route"].contains(&kind)
                && !one_or_many(&old["modules"]).is_empty();
            if modules_see_name && item["name"].is_string() && names(&item["name"]) != item["name"]
            {
                notes.access(
                    &location,
                    "modules now see its name in lower case: update any module that compares the name",
                );
            }
            let other = spellings
                .entry(name(&location))
                .or_insert_with(|| location.clone());
            if *other != location && kind != "document" {
                let reason = format!(
                    "names are now in lower case, so it collides with {other}: rename one of them"
                );
                notes.add(&location, &reason);
            }
            list.extend(resource(kind, item, version, notes)?);
        }
        list.retain(|item| {
            let has_no_handler = kind == "route" && item["service"].is_null() && item["modules"].is_null();
            if has_no_handler {
                notes.access(&label(kind, item), "left out: it has no service and no module, so other routes may get its requests");
            }
            !has_no_handler
        });
        if kind == "route" {
            routes::rename_parts(&mut list);
            if version == OldVersion::Two {
                routes::keep_order(&mut list, notes);
            }
        }
        if !list.is_empty() {
            new[plural] = list.into();
        }
    }
    let unordered = one_or_many(&new["routes"])
        .iter()
        .filter(|route| route["priority"].is_null());
    if version == OldVersion::Two && unordered.count() > 1 {
        notes.access("routes", "the most specific route wins instead of the first match: set `priority` where paths overlap");
    }
    restrict_hosts(&mut new, hosts, notes);
    Ok(new)
}

/// Limits a translated bundle to the `hosts` that the old gateway accepted, with a domain or on
/// each route.
fn restrict_hosts(new: &mut Value, hosts: &[Value], notes: &mut TranslationWarnings) {
    let is_in_default_namespace =
        |item: &Value| item["namespace"].is_null() || item["namespace"] == "default";
    if one_or_many(&new["domains"])
        .iter()
        .any(is_in_default_namespace)
    {
        notes.access(
            "namespace default",
            "it now also receives requests for hosts that match no domain: set `hosts` on its routes",
        );
    }
    let mut are_hosts_enforced = hosts.is_empty();
    if let ([only_namespace], []) = (
        one_or_many(&new["namespaces"]),
        one_or_many(&new["domains"]),
    ) {
        let patterns = if hosts.is_empty() {
            json!(["*"])
        } else {
            json!(hosts)
        };
        let domain =
            json!({"namespace": only_namespace["name"], "name": "hosts", "patterns": patterns});
        are_hosts_enforced |= !is_in_default_namespace(&domain)
            && !one_or_many(&new["routes"])
                .iter()
                .any(is_in_default_namespace);
        new["domains"] = json!([domain]);
    }
    if !are_hosts_enforced {
        let routes = new.get_mut("routes").and_then(Value::as_array_mut);
        for route in routes.into_iter().flatten() {
            route["hosts"] = json!(hosts);
        }
        notes.access(
            "proxy.allowed_domains",
            "converted to `hosts` on each route: set `hosts` on new routes too",
        );
    }
}

/// Formats a resource's kind and key for notes.
pub fn label(kind: &str, resource: &Value) -> String {
    let parts = ["namespace", "collection", "name", "id"].map(|field| resource[field].as_str());
    format!(
        "{kind} {}",
        parts.into_iter().flatten().collect::<Vec<_>>().join("/")
    )
}

fn finish_service(new: &mut Value, location: &str, notes: &mut TranslationWarnings) {
    match take(new, "_http2") {
        Some(Value::Bool(_)) => {
            let is_cleartext = one_or_many(&new["urls"])
                .iter()
                .all(|url| text(url).starts_with("http://"));
            new["protocol"] = if is_cleartext { "h2c" } else { "http2" }.into();
        }
        Some(_) => notes.add(
            location,
            "`http2Only` is left out: it is not a boolean; set `protocol`",
        ),
        None => {}
    }
    // DGate 1 ignored `tlsSkipVerify` for these URLs.
    let urls = one_or_many(&new["urls"]);
    let cleartext = urls.iter().filter(|url| text(url).starts_with("http://"));
    let cleartext_count = cleartext.count();
    let is_mixed = cleartext_count < urls.len();
    if cleartext_count > 0 && take(new, "tls").is_some() && is_mixed {
        notes.add(
            location,
            "`tlsSkipVerify` is left out, so certificates are verified: `tls` needs `https://` in all URLs",
        );
    }
    // Raise `max`, because its default would cap a base delay above one second.
    let base = new["retry"]["backoff"]["base"].clone();
    if serde_json::from_value::<Duration>(base.clone())
        .is_ok_and(|base| base.get().as_millis() > 1000)
    {
        set_at_path(new, "retry.backoff.max", base);
    }
}

/// Converts a name to lower case, leaving `${VARIABLE}` references unchanged.
pub fn name(old: &str) -> String {
    let part = |part: &str| match part.split_once("${") {
        Some((before, variable)) => format!("{}${{{variable}", before.to_lowercase()),
        None => part.to_lowercase(),
    };
    old.split_inclusive('}').map(part).collect()
}

/// Converts a name, or each name in a list, to lower case.
pub fn names(old: &Value) -> Value {
    match old {
        Value::Array(all) => all.iter().map(names).collect(),
        item => name(&text(item)).into(),
    }
}

/// Converts a boolean that may be written as a string. `false` becomes null, so the field is
/// omitted.
pub fn unless_false(old: &Value) -> Value {
    match old.as_str() {
        Some("true") => true.into(),
        _ if *old == false || *old == "false" => Value::Null,
        _ => old.clone(),
    }
}

fn convert_number(old: &Value) -> Value {
    text(old)
        .parse::<i64>()
        .map_or_else(|_| old.clone(), Value::from)
}

fn convert_methods(old: &Value) -> Value {
    let upper = |method: String| {
        if method.contains("${") {
            method
        } else {
            method.to_uppercase()
        }
    };
    if one_or_many(old).iter().any(|method| method == "*") {
        Value::Null
    } else {
        one_or_many(old).iter().map(text).map(upper).collect()
    }
}

/// Decodes a base64 module payload. Version 1 files contain plain source, which is returned
/// unchanged.
fn decode_payload(old: &Value) -> Value {
    let decoded = base64::decode(text(old).replace(['\r', '\n'], ""));
    let decoded = decoded.and_then(|bytes| String::from_utf8(bytes).ok());
    decoded.map_or_else(|| old.clone(), Value::from)
}

/// Converts a duration given with a unit or as nanoseconds. 0 selects the default.
fn convert_nanos(old: &Value) -> Value {
    let units = [(1_000_000_000, "s"), (1_000_000, "ms"), (1_000, "us")];
    match text(old).parse::<u64>() {
        Ok(0) => Value::Null,
        Ok(nanos) => {
            let (size, unit) = units
                .into_iter()
                .find(|(size, _)| nanos.is_multiple_of(*size))
                .unwrap_or((1, "ns"));
            format!("{}{unit}", nanos / size).into()
        }
        Err(_) => old.clone(),
    }
}

fn convert_millis(old: &Value) -> Value {
    if *old == 0 {
        Value::Null
    } else {
        format!("{}ms", text(old)).into()
    }
}
