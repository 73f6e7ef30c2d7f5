//! Translates nginx's `proxy_cache` directives into the `cache` plugin.

use super::action::Action;
use super::scope::Scope;
use super::symbolic_request::{SymbolicRequest, single_variable, variables_in};
use super::syntax::{Directive, directives_named};
use super::units;
use crate::draft::ImportWarning;
use serde_json::{Value, json};

/// Variables that the `cache` plugin's key already covers.
const KEY_VARIABLES: &str = "scheme host http_host proxy_host proxy_port server_name request_method request_uri uri \
    document_uri is_args args query_string";

/// nginx's default `inactive` time, after which an unused response is evicted.
const DEFAULT_INACTIVE_MS: u64 = 600_000;

pub(super) fn add(request: &SymbolicRequest<'_>, action: &mut Action) {
    let Some(cache) = request.scope.active("proxy_cache") else {
        return;
    };
    let mut exceptions = request.scope.all("proxy_cache_bypass");
    exceptions.extend(request.scope.all("proxy_no_cache"));
    let mut variables = Vec::new();
    for exception in exceptions {
        for text in &exception.args {
            match request.constant(exception, text).as_deref() {
                Ok("" | "0") => {}
                // The exception applies to every request.
                Ok(_) => return,
                Err(_) => variables.push(text.as_str()),
            }
        }
    }
    let Some(mut config) = config(&request.scope, &variables) else {
        let text =
            "`proxy_cache` is omitted, because its key or its exceptions cannot be translated";
        action
            .warnings
            .push(ImportWarning::note(&cache.source_pos, text));
        return;
    };
    set_stale_times(request, cache, &mut config);
    action.add_plugin("cache", config);
    action.warnings.extend(differences(&request.scope));
}

fn config(scope: &Scope<'_>, exceptions: &[&str]) -> Option<Value> {
    let mut config = json!({});
    let headers = headers_in_key(scope)?;
    if !headers.is_empty() {
        config["vary_headers"] = json!(headers);
    }
    for exception in exceptions {
        add_bypass(&single_variable(exception)?, &mut config)?;
    }
    for valid in scope.all("proxy_cache_valid").iter().rev() {
        set_lifetime(valid, &mut config)?;
    }
    if config.get("ttl_by_status").is_some() && ignores_header(scope, "cache-control") {
        config["force_ttl"] = json!(true);
    }
    Some(config)
}

/// Returns the request headers in `proxy_cache_key`, or `None` if the key uses an unsupported
/// variable.
fn headers_in_key(scope: &Scope<'_>) -> Option<Vec<String>> {
    let mut headers = Vec::new();
    for name in variables_in(scope.value("proxy_cache_key").unwrap_or_default()) {
        if KEY_VARIABLES.split(' ').any(|known| known == name) {
            continue;
        }
        let header = match name.split_once('_')? {
            ("arg", _) => continue,
            ("cookie", _) => "cookie".to_owned(),
            ("http", header) => header.replace('_', "-"),
            _ => return None,
        };
        if !headers.contains(&header) {
            headers.push(header);
        }
    }
    Some(headers)
}

fn add_bypass(variable: &str, config: &mut Value) -> Option<()> {
    let (list, name) = match variable.split_once('_')? {
        // The plugin stores neither upgrades nor responses with cookies.
        ("http", "upgrade") | ("upstream", "http_set_cookie") => return Some(()),
        ("http", name) => ("headers", name.replace('_', "-")),
        ("cookie", name) => ("cookies", name.to_owned()),
        _ => return None,
    };
    let names = &mut config["bypass"][list];
    let mut all = names.as_array().cloned().unwrap_or_default();
    if !all.contains(&json!(name)) {
        all.push(json!(name));
    }
    *names = json!(all);
    Some(())
}

fn set_lifetime(valid: &Directive, config: &mut Value) -> Option<()> {
    let (time, statuses) = valid.args.split_last()?;
    let time = units::milliseconds(time)?;
    let mut statuses = Vec::from_iter(statuses.iter().map(String::as_str));
    if statuses.is_empty() || statuses == ["any"] {
        statuses = vec!["200", "301", "302"];
    }
    statuses.retain(|status| time > 0 && !matches!(*status, "206" | "304" | "any"));
    for status in statuses {
        config["ttl_by_status"][status] = json!(units::duration(time));
    }
    Some(())
}

fn ignores_header(scope: &Scope<'_>, name: &str) -> bool {
    let directives = scope.all("proxy_ignore_headers");
    let mut ignored = directives.iter().flat_map(|directive| &directive.args);
    ignored.any(|header| header.eq_ignore_ascii_case(name))
}

/// Translates `proxy_cache_use_stale`. nginx serves a stale response until the zone's `inactive`
/// time evicts it.
fn set_stale_times(request: &SymbolicRequest<'_>, cache: &Directive, config: &mut Value) {
    let Some(cases) = request.scope.active("proxy_cache_use_stale") else {
        return;
    };
    let is_zone = |path: &&Directive| {
        let zone = path.option("keys_zone").unwrap_or_default();
        zone.split(':').next() == Some(cache.arg(0))
    };
    let zone = directives_named(request.http.directives, "proxy_cache_path").find(is_zone);
    let inactive = zone.and_then(|zone| units::milliseconds(zone.option("inactive")?));
    let time = json!(units::duration(inactive.unwrap_or(DEFAULT_INACTIVE_MS)));
    if cases.has_arg("updating") && request.scope.is_on("proxy_cache_background_update") {
        config["stale_while_revalidate"] = time.clone();
    }
    if cases.args.iter().any(|case| case != "updating") {
        config["stale_if_error"] = time;
    }
}

fn differences(scope: &Scope<'_>) -> Vec<ImportWarning> {
    let mut notes = Vec::new();
    let mut note = |name: &str, differs: fn(&Directive) -> bool, result: &str| {
        if let Some(directive) = scope.all(name).into_iter().find(|found| differs(found)) {
            let text = format!("`{name}` has no exact translation: {result}");
            notes.push(ImportWarning::note(&directive.source_pos, text));
        }
    };
    note(
        "proxy_cache_key",
        lacks_part_of_uri,
        "the `cache` key always includes the host, the path and the query",
    );
    note(
        "proxy_cache_methods",
        |methods| methods.has_arg("POST"),
        "`cache` does not store responses to POST requests",
    );
    note(
        "proxy_cache_valid",
        |valid| valid.has_arg("any"),
        "`any` stands for 200, 301 and 302, so add other statuses to `ttl_by_status`",
    );
    note("proxy_cache_purge", |_| true, "use `dgate cache purge`");
    note(
        "proxy_ignore_headers",
        |ignored| ignored.has_arg("Set-Cookie") || ignored.has_arg("Vary"),
        "`cache` honors `Vary` and does not store responses with `Set-Cookie`",
    );
    notes
}

fn lacks_part_of_uri(key: &Directive) -> bool {
    let variables = variables_in(key.arg(0));
    let has = |names: &[&str]| variables.iter().any(|name| names.contains(&name.as_str()));
    let has_both = has(&["uri", "document_uri"]) && has(&["args", "query_string"]);
    !has_both && !has(&["request_uri"])
}
