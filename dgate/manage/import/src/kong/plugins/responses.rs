//! Translates the Kong plugins that respond instead of the upstream: `request-termination`,
//! `redirect` and `proxy-cache`.

use super::{PluginTranslator, message};
use crate::kong::set_list;
use crate::literals::literal;
use serde_json::json;

pub(super) fn termination(translator: &mut PluginTranslator) -> Result<(), String> {
    translator.check_fields("status_code message body content_type echo");
    let config = translator.config;
    let status = config.number("status_code")?.unwrap_or(503);
    if !(200..600).contains(&status) {
        translator.fail_closed("status_code", "`status_code` must be from 200 to 599");
        return Ok(());
    }
    if config.flag("echo", false)? {
        translator.note("echo", "the response does not echo the request");
    }
    let text = config.string("message")?.or(default_message(status));
    match (config.string("body")?, text) {
        _ if matches!(status, 204 | 205 | 304) => translator.add("mock", json!({"status": status})),
        (Some(body), _) => {
            let content_type = config
                .string("content_type")?
                .unwrap_or("application/json; charset=utf-8");
            translator.add(
                "mock",
                json!({"status": status, "body": body, "headers": {"Content-Type": content_type}}),
            );
        }
        (None, Some(text)) => translator.out.entries.push(message(status, text)),
        (None, None) => translator.add("mock", json!({"status": status})),
    }
    Ok(())
}

fn default_message(status: i64) -> Option<&'static str> {
    match status {
        401 => Some("Unauthorized"),
        404 => Some("Not found"),
        405 => Some("Method not allowed"),
        500 => Some("An unexpected error occurred"),
        502 => Some("Bad Gateway"),
        503 => Some("Service unavailable"),
        _ => None,
    }
}

pub(super) fn redirect(translator: &mut PluginTranslator) -> Result<(), String> {
    translator.check_fields("location status_code keep_incoming_path");
    let status = translator.config.number("status_code")?.unwrap_or(301);
    if !matches!(status, 301..=303 | 307 | 308) {
        translator.fail_closed("status_code", "`status_code` must be a redirect status");
        return Ok(());
    }
    let location = translator.config.required_string("location")?;
    let mut config = json!({"location": location, "status": status});
    if translator.config.flag("keep_incoming_path", false)? {
        let origin = Vec::from_iter(location.split(['/', '?']).take(3)).join("/");
        config["location"] = json!(literal(&origin) + "{request.uri}");
        config["placeholders"] = json!(true);
    }
    translator.add("redirect", config);
    Ok(())
}

/// The media types in `content_type`, without their parameters.
fn cached_types(listed: Vec<String>) -> Vec<String> {
    if listed.is_empty() {
        return vec!["text/plain".to_owned(), "application/json".to_owned()];
    }
    let mut types = Vec::new();
    for text in listed {
        let name = text.split(';').next().unwrap_or_default().trim().to_owned();
        // An empty list caches all types.
        if name == "*/*" {
            return Vec::new();
        }
        if !types.contains(&name) {
            types.push(name);
        }
    }
    types
}

pub(super) fn cache(translator: &mut PluginTranslator) -> Result<(), String> {
    translator.check_fields(
        "response_code request_method content_type cache_ttl cache_control strategy memory storage_ttl ignore_uri_case \
        vary_headers vary_query_params response_headers",
    );
    let source = translator.config;
    let methods = source.strings("request_method")?;
    if !methods.is_empty() && !methods.iter().any(|method| method == "GET") {
        translator.note(
            "request_method",
            "it is omitted, because only responses to GET can be stored",
        );
        return Ok(());
    }
    let mut statuses = source.numbers("response_code")?;
    if statuses.is_empty() {
        statuses = vec![200, 301, 404];
    }
    let ttl = source.with_unit("cache_ttl", "s")?.unwrap_or("300s".into());
    let mut config = json!({"ttl": ttl, "statuses": statuses});
    if !source.flag("cache_control", false)? {
        config["force_ttl"] = json!(true);
    }
    set_list(
        &mut config,
        "vary_headers",
        &source.strings("vary_headers")?,
    );
    config["content_types"] = json!(cached_types(source.strings("content_type")?));
    translator.add("cache", config);
    Ok(())
}
