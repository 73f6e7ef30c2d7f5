//! Warns about operations that have no effect, or that let a client-supplied value override a
//! trusted one.

use crate::keep::ALWAYS_ALLOWED;
use crate::{RequestTransformConfig, Values};
use dgate_core::authenticate::claims_identity;
use dgate_core::placeholder::{Escape, Template};
use dgate_core::plugin::Fact;
use dgate_core::transform::entry_pointer;
use dgate_core::{Setup, transform_operations, wildcard};
use http::HeaderName;

/// The headers that every request has when it reaches a plugin.
const ALWAYS_PRESENT: [&str; 4] = [
    "host",
    "x-forwarded-for",
    "x-forwarded-host",
    "x-forwarded-proto",
];

/// Name suffixes that indicate a credential header.
const CREDENTIAL_SUFFIXES: [&str; 4] = ["api-key", "apikey", "token", "secret"];

pub(crate) fn warn(config: &RequestTransformConfig, setup: &Setup) {
    warn_about_ineffective_settings(config, setup);
    warn_about_client_values("add", &config.add, config, setup);
    warn_about_client_values("append", &config.append, config, setup);
}

fn warn_about_ineffective_settings(config: &RequestTransformConfig, setup: &Setup) {
    transform_operations!(config.headers).warn("headers", setup);
    transform_operations!(config.query).warn("query", setup);
    transform_operations!(config.json).warn("json", setup);
    transform_operations!(config.json).check_written_fields(
        &config.set.json,
        config.placeholders,
        setup,
    );
    for name in config.add.headers.keys() {
        if is_always_present(name) && !changes_header(config, name) {
            let detail = format!(
                "every request has `{name}` already, so `add` has no effect: use `replace` or `set`"
            );
            setup.warn(format!("/add/headers/{name}"), detail);
        }
    }
    for (index, name) in config.keep.query.iter().flatten().enumerate() {
        if name.contains('*') {
            let detail =
                format!("`*` in `{name}` is a wildcard only in `remove`: list each name in `keep`");
            setup.warn_outdated(&format!("/keep/query/{index}"), &detail);
        }
    }
}

/// Warns about secrets, credentials and identities in an operation that leaves the client's value
/// in the request.
fn warn_about_client_values(
    operation: &str,
    values: &Values,
    config: &RequestTransformConfig,
    setup: &Setup,
) {
    let check = |part: &str, name: &str, fact: Fact, text: &str| {
        let pointer = entry_pointer(operation, part, name);
        let is_identity = config.placeholders && uses_identity(text);
        let value = if is_identity {
            "an authenticated value"
        } else if setup.is_secret(&pointer) {
            "your secret"
        } else if part == "headers" && is_credential(name) && is_constant(config, text) {
            "your credential"
        } else {
            return;
        };
        let detail = format!(
            "`{operation}` keeps a `{name}` that the client sends, and the upstream treats it as {value}: use `set`"
        );
        if is_identity {
            setup.reject_unless_removed(pointer, fact, detail);
        } else {
            setup.warn_unless_removed(pointer, fact, detail);
        }
    };
    for (name, text) in &values.headers {
        // An appended cookie is meant to coexist with the client's cookies.
        let is_appended_cookie = operation == "append" && name.eq_ignore_ascii_case("cookie");
        if !is_appended_cookie && client_can_send_header(config, name) {
            check("headers", name, Fact::header(name), text);
        }
    }
    for (name, text) in &values.query {
        if client_can_send_parameter(config, name) {
            check("query", name, Fact::query(name), text);
        }
    }
    for name in values.json.keys() {
        if client_can_send_field(config, name) {
            check("json", name, Fact::Body, "");
        }
    }
}

fn uses_identity(text: &str) -> bool {
    Template::parse(text, Escape::None).is_ok_and(|template| template.reads_identity())
}

/// Whether a header's name suggests that it carries a credential.
fn is_credential(name: &str) -> bool {
    let name = name.to_ascii_lowercase().replace('_', "-");
    name == "authorization" || CREDENTIAL_SUFFIXES.iter().any(|end| name.ends_with(end))
}

/// Whether a value is the same for all requests. Templated credentials, such as a token copied from
/// a cookie, need no warning because the client already controls them.
fn is_constant(config: &RequestTransformConfig, text: &str) -> bool {
    !(config.placeholders
        && Template::parse(text, Escape::None)
            .is_ok_and(|template| template.placeholders().next().is_some()))
}

fn is_always_present(name: &str) -> bool {
    ALWAYS_PRESENT.contains(&name.to_ascii_lowercase().as_str())
}

/// Whether an operation that runs before `add` removes or overwrites the header.
pub(crate) fn changes_header(config: &RequestTransformConfig, name: &str) -> bool {
    let is_same = |other: &String| other.eq_ignore_ascii_case(name);
    let lowercase = name.to_ascii_lowercase();
    let covers = |pattern: &String| wildcard::matches(&pattern.to_ascii_lowercase(), &lowercase);
    config.remove.headers.iter().any(covers)
        || config.rename.headers.keys().any(is_same)
        || config.replace.headers.keys().any(is_same)
        || config.set.headers.keys().any(is_same)
}

fn client_can_send_header(config: &RequestTransformConfig, name: &str) -> bool {
    let is_reserved = HeaderName::try_from(name).is_ok_and(|name| claims_identity(&name));
    let is_allowed = config.keep.headers.as_ref().is_none_or(|allowlist| {
        let mut allowed_names = allowlist.iter().map(String::as_str).chain(ALWAYS_ALLOWED);
        allowed_names.any(|other| other.eq_ignore_ascii_case(name))
    });
    is_allowed && !is_reserved && !is_always_present(name) && !changes_header(config, name)
}

fn client_can_send_parameter(config: &RequestTransformConfig, name: &String) -> bool {
    let allowlist = config.keep.query.as_ref();
    allowlist.is_none_or(|allowlist| allowlist.contains(name))
        && !config
            .query_string
            .as_deref()
            .is_some_and(discards_client_query)
        && !config
            .remove
            .query
            .iter()
            .any(|pattern| wildcard::matches(pattern, name))
        && !config.rename.query.contains_key(name)
        && !config.replace.query.contains_key(name)
        && !config.set.query.contains_key(name)
}

/// Whether a `query_string` discards the client's query instead of embedding it.
fn discards_client_query(text: &str) -> bool {
    !text.contains("request.query}")
}

fn client_can_send_field(config: &RequestTransformConfig, pointer: &str) -> bool {
    let is_inside = |outer: &String| {
        let rest = pointer.strip_prefix(outer.as_str());
        rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    };
    let covers = |pattern: &String| {
        let mut segments = pointer.split('/');
        pattern.split('/').all(|part| {
            let segment = segments.next();
            segment.is_some_and(|segment| wildcard::matches(part, segment))
        })
    };
    // A pointer ending in `/-` appends to an array, so it cannot conflict with a client's value.
    !(pointer.ends_with("/-")
        || config.remove.json.iter().any(covers)
        || config.rename.json.keys().any(is_inside)
        || config.replace.json.keys().any(is_inside)
        || config.set.json.keys().any(is_inside))
}
