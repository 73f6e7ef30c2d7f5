//! Translates Kong's `cors` plugin, which allows all origins, methods and headers by default.

use super::PluginTranslator;
use crate::kong::set_list;
use crate::kong::variables::has_variable;
use crate::regex;
use dgate_pattern::matcher::Matcher;
use serde_json::json;

const ALL_METHODS: [&str; 9] = [
    "GET", "HEAD", "PUT", "PATCH", "POST", "DELETE", "OPTIONS", "TRACE", "CONNECT",
];

/// An origin that no browser sends.
const NO_ORIGIN: &str = "https://none.invalid";

pub(super) fn translate(translator: &mut PluginTranslator) -> Result<(), String> {
    translator.check_fields("origins methods headers exposed_headers credentials max_age preflight_continue private_network allow_origin_absent");
    let source = translator.config;
    let has_credentials = source.flag("credentials", false)?;
    let mut config = json!({"allow_origins": origins(translator, has_credentials)?});
    if has_credentials {
        config["allow_credentials"] = json!(true);
    }
    let methods = source.strings("methods")?;
    // With credentials, browsers do not read `*` as a wildcard.
    let needs_default = methods.is_empty() || methods == ["*"] && has_credentials;
    config["allow_methods"] = if needs_default {
        json!(ALL_METHODS)
    } else {
        json!(methods)
    };
    let headers = names(&source.strings("headers")?);
    if headers.is_empty() || headers.iter().any(|name| name == "*") {
        config["allow_any_header"] = json!(true);
    } else {
        config["allow_headers"] = json!(headers);
    }
    let mut exposed = names(&source.strings("exposed_headers")?);
    if exposed.iter().any(|name| name == "*") {
        // With credentials, browsers do not read `*` as a wildcard.
        exposed.retain(|name| (name == "*") != has_credentials);
    }
    set_list(&mut config, "expose_headers", &exposed);
    if let Some(age) = source
        .with_unit("max_age", "s")?
        .filter(|age| !age.starts_with('-'))
    {
        config["max_age"] = json!(age);
    }
    if source.flag("preflight_continue", false)? {
        translator.note(
            "preflight_continue",
            "the gateway responds to preflight requests itself",
        );
    }
    if source.flag("private_network", false)? {
        config["allow_private_network"] = json!(true);
    }
    translator.add("cors", config);
    Ok(())
}

/// Splits header names at commas. Kong joins the items with commas, so one item may contain several
/// names.
fn names(items: &[String]) -> Vec<String> {
    let names = items.iter().flat_map(|item| item.split(',')).map(str::trim);
    names
        .filter(|name| !name.is_empty())
        .map(str::to_owned)
        .collect()
}

fn origins(
    translator: &mut PluginTranslator,
    has_credentials: bool,
) -> Result<Vec<String>, String> {
    let configured_origins = translator.config.strings("origins")?;
    if configured_origins.is_empty() || configured_origins.iter().any(|origin| origin == "*") {
        // With credentials, Kong echoes the request's origin.
        let all = if has_credentials { "/.*/" } else { "*" };
        return Ok(vec![all.to_owned()]);
    }
    let mut origins = Vec::new();
    for text in &configured_origins {
        match origin(text) {
            Some(origin) if origins.contains(&origin) => {}
            Some(origin) => origins.push(origin),
            None => translator.note(
                "origins",
                &format!(
                    "`{text}` is omitted: it is neither an origin nor a valid regular expression"
                ),
            ),
        }
    }
    if origins.is_empty() {
        origins.push(NO_ORIGIN.to_owned());
    }
    Ok(origins)
}

fn origin(text: &str) -> Option<String> {
    if has_variable(text) {
        return Some(text.to_owned());
    }
    if text == "null" {
        return Some("/null/".to_owned());
    }
    let is_literal_char = |ch: char| ch.is_ascii_alphanumeric() || ".:/-".contains(ch);
    if text.chars().all(is_literal_char) {
        return normalize_origin(text);
    }
    let inner = regex::enclosed(text.trim_start_matches('^').trim_end_matches('$'));
    // Without a colon, Kong compares only the host.
    let pattern = if text.contains(':') {
        format!("/{inner}/")
    } else {
        format!(r"/[a-z]+://{inner}(:\d+)?/")
    };
    Matcher::parse(&pattern).is_ok().then_some(pattern)
}

fn normalize_origin(text: &str) -> Option<String> {
    let (scheme, rest) = text.split_once("://")?;
    let authority = rest.split('/').next()?;
    let default_port = if scheme == "https" { ":443" } else { ":80" };
    let authority = authority.strip_suffix(default_port).unwrap_or(authority);
    Some(format!("{scheme}://{authority}").to_ascii_lowercase())
}
