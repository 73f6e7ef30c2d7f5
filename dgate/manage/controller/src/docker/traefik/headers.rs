//! Translates Traefik's `headers` middleware into the `cors`, `request-transform` and
//! `response-transform` plugins.

use super::options::Options;
use crate::cors::Cors;
use crate::resource::plugin;
use dgate_core::transform::is_framing;
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// Boolean options that enable a fixed header, as (option, header, value).
const FLAG_OPTIONS: [(&str, &str, &str); 3] = [
    ("framedeny", "x-frame-options", "DENY"),
    ("contenttypenosniff", "x-content-type-options", "nosniff"),
    ("browserxssfilter", "x-xss-protection", "1; mode=block"),
];

/// Options that specify a header's value, as (option, header).
const VALUE_OPTIONS: [(&str, &str); 8] = [
    ("customframeoptionsvalue", "x-frame-options"),
    ("custombrowserxssvalue", "x-xss-protection"),
    ("contentsecuritypolicy", "content-security-policy"),
    (
        "contentsecuritypolicyreportonly",
        "content-security-policy-report-only",
    ),
    ("featurepolicy", "feature-policy"),
    ("publickey", "public-key-pins"),
    ("referrerpolicy", "referrer-policy"),
    ("permissionspolicy", "permissions-policy"),
];

/// Options that need no translation: `Vary` is always set, and browsers ignore HSTS over plain
/// HTTP.
const REDUNDANT_OPTIONS: [&str; 3] = ["addvaryheader", "forcestsheader", "hostsproxyheaders"];

/// Consumes the supported options and returns the equivalent plugins.
pub(super) fn translate(options: &mut Options) -> Result<Vec<Value>, String> {
    let mut plugins = Vec::from_iter(cors(options)?);
    let request = options.take_nested("customrequestheaders").into_map();
    let mut response = options.take_nested("customresponseheaders").into_map();
    for (option, header, value) in FLAG_OPTIONS {
        if options.take_flag(option)? == Some(true) {
            response.insert(header.to_owned(), value.to_owned());
        }
    }
    for (option, header) in VALUE_OPTIONS {
        response.extend(options.take(option).map(|value| (header.to_owned(), value)));
    }
    response.extend(
        strict_transport(options)?.map(|value| ("strict-transport-security".to_owned(), value)),
    );
    for option in REDUNDANT_OPTIONS {
        options.take(option);
    }
    options.take_nested("sslproxyheaders");
    plugins.extend(replacement(request).map(|config| plugin("request-transform", config)));
    plugins.extend(replacement(response).map(|config| plugin("response-transform", config)));
    Ok(plugins)
}

/// Builds a transform configuration that replaces headers. An empty value removes the header.
fn replacement(mut headers: BTreeMap<String, String>) -> Option<Value> {
    // Labels often set `Connection` and `Upgrade` for WebSockets, which the gateway handles itself.
    headers.retain(|name, _| !name.parse().is_ok_and(|name| is_framing(&name)));
    for value in headers.values_mut() {
        // Like Go, fold a multi-line value such as a security policy into one line.
        *value = value.replace(['\r', '\n'], " ");
    }
    if headers.is_empty() {
        return None;
    }
    let names: Vec<_> = headers.keys().cloned().collect();
    headers.retain(|_, value| !value.is_empty());
    Some(json!({"remove": {"headers": names}, "add": {"headers": headers}}))
}

fn strict_transport(options: &mut Options) -> Result<Option<String>, String> {
    let seconds: u64 = options.take_number("stsseconds")?.unwrap_or_default();
    let mut value = format!("max-age={seconds}");
    for (option, directive) in [
        ("stsincludesubdomains", "; includeSubDomains"),
        ("stspreload", "; preload"),
    ] {
        if options.take_flag(option)? == Some(true) {
            value += directive;
        }
    }
    let is_development = options.take_flag("isdevelopment")? == Some(true);
    Ok((seconds > 0 && !is_development).then_some(value))
}

fn cors(options: &mut Options) -> Result<Option<Value>, String> {
    let mut origins = options.take_list("accesscontrolalloworiginlist");
    origins.extend(options.take("accesscontrolalloworigin"));
    // Traefik compares origins literally, so a pattern or a bare host matches nothing.
    origins.retain(|origin| origin == "*" || is_origin(origin));
    let expressions = options.take_list("accesscontrolalloworiginlistregex");
    // Traefik's match is unanchored, whereas the plugin matches the whole origin.
    origins.extend(expressions.iter().map(|regex| format!("/.*(?:{regex}).*/")));
    // Traefik sends a literal `*`, which makes browsers reject credentialed requests.
    let allow_credentials = options.take_flag("accesscontrolallowcredentials")? == Some(true)
        && !origins.iter().any(|origin| origin == "*");
    let max_age: Option<i64> = options.take_number("accesscontrolmaxage")?;
    let settings = Cors {
        allow_origins: origins,
        allow_methods: options.take_list("accesscontrolallowmethods"),
        allow_headers: options.take_list("accesscontrolallowheaders"),
        expose_headers: options.take_list("accesscontrolexposeheaders"),
        allow_credentials,
        max_age: max_age.and_then(|seconds| seconds.try_into().ok()),
    };
    Ok((!settings.allow_origins.is_empty()).then(|| plugin("cors", settings.to_config())))
}

fn is_origin(text: &str) -> bool {
    text.split_once("://").is_some_and(|(scheme, host)| {
        !scheme.contains(['/', '*']) && !host.is_empty() && !host.contains(['/', '*'])
    })
}
