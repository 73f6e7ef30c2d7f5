//! Declares which request fields the plugin's operations read and modify, so that the gateway can
//! check their order relative to a route's authentication plugins.
//!
//! A `Fact` identifies a request field, such as a header or query parameter, and an `Effect`
//! describes how the plugin changes it.

use crate::RequestTransformConfig;
use crate::keep::ALWAYS_ALLOWED;
use dgate_core::exchange::CredentialSource;
use dgate_core::placeholder::{Escape, Template};
use dgate_core::plugin::{Behavior, Effect, Fact};
use dgate_core::transform::Operations;
use dgate_core::{Setup, transform_operations};
use std::collections::BTreeMap;

pub(crate) fn declare(config: &RequestTransformConfig, setup: &Setup) {
    setup.declare("", Behavior::WritesForUpstream);
    if let Some(method) = config.method {
        setup.declare("/method", Behavior::SetsMethod(method.to_method()));
    }
    if let Some(allowlist) = &config.keep.headers {
        let listed = allowlist.iter().chain(config.rename.headers.keys());
        let mut except: Vec<_> = listed.map(Fact::header).collect();
        except.extend(ALWAYS_ALLOWED.map(Fact::header));
        except.extend(["x-consumer-*", "x-credential-*"].map(Fact::header));
        setup.changes(Fact::header("*"), except, Effect::Overwrites);
    }
    if config.query_string.is_some() {
        setup.changes(Fact::query("*"), Vec::new(), Effect::Overwrites);
    }
    if let Some(allowlist) = &config.keep.query {
        let listed = allowlist.iter().chain(config.rename.query.keys());
        setup.changes(
            Fact::query("*"),
            listed.map(Fact::query).collect(),
            Effect::Overwrites,
        );
    }
    declare_operations(
        transform_operations!(config.headers),
        &config.set.headers,
        Fact::Header,
        config.placeholders,
        setup,
    );
    declare_operations(
        transform_operations!(config.query),
        &config.set.query,
        Fact::Query,
        config.placeholders,
        setup,
    );
    declare_identity_headers(config, setup);
}

/// Declares the headers that contain the client's identity, or may contain a copy of it.
fn declare_identity_headers(config: &RequestTransformConfig, setup: &Setup) {
    let declare_copy = |from: &str, to: &str| {
        let from = from.to_owned();
        let to = to.to_owned();
        setup.declare("", Behavior::CopiesHeader { from, to });
    };
    for (old, new) in &config.rename.headers {
        declare_copy(old, new);
    }
    if !config.placeholders {
        return;
    }
    let written_headers = [&config.replace, &config.set, &config.add, &config.append]
        .into_iter()
        .flat_map(|values| &values.headers);
    for (name, text) in written_headers {
        let Ok(template) = Template::parse(text, Escape::None) else {
            continue;
        };
        if template.reads_identity() {
            setup.declare("", Behavior::ReservesHeader(name.clone()));
        }
        for (written, _) in template.placeholders() {
            if let Some((_, source)) = written.trim_end_matches('}').split_once("request.header.") {
                declare_copy(source, name);
            }
        }
    }
}

/// Declares the operations on either headers or query parameters. `to_fact` converts a field name
/// to the corresponding `Fact`.
fn declare_operations(
    operations: Operations<'_, String>,
    set_values: &BTreeMap<String, String>,
    to_fact: fn(String) -> Fact,
    has_placeholders: bool,
    setup: &Setup,
) {
    let declare_write = |name: &String, text: &str, literal_effect: Effect| {
        let effect = if has_placeholders {
            template_effect(text)
        } else {
            None
        };
        if effect.is_some() && !copies_client_value(name, text) {
            let behavior = if matches!(to_fact(name.clone()), Fact::Header(_)) {
                Behavior::ComputesHeader(name.clone())
            } else {
                Behavior::ComputesQuery(name.clone())
            };
            setup.declare("", behavior);
        }
        match effect {
            Some(effect) => setup.changes(to_fact(name.clone()), Vec::new(), effect),
            None => setup.sets_constant(to_fact(name.clone()), text, literal_effect),
        }
    };
    for name in operations.remove {
        setup.overwrites(to_fact(name.clone()));
    }
    for (old, new) in operations.rename {
        setup.reads("/rename", to_fact(old.clone()));
        setup.overwrites(to_fact(old.clone()));
        setup.provides(to_fact(new.clone()));
    }
    for (name, text) in operations.replace {
        // `replace` depends on the field being present, unless `add` supplies it otherwise.
        if !operations
            .add
            .keys()
            .any(|added| added.eq_ignore_ascii_case(name))
        {
            setup.reads("/replace", to_fact(name.clone()));
        }
        declare_write(name, text, Effect::SetsConstant);
    }
    for (name, text) in set_values {
        setup.overwrites(to_fact(name.clone()));
        declare_write(name, text, Effect::SetsConstant);
    }
    for (name, text) in operations.add {
        declare_write(name, text, Effect::SetsDefault);
    }
    for (name, text) in operations.append {
        // Authentication plugins reject duplicate credentials, but allow additional cookies.
        let is_cookie = name.eq_ignore_ascii_case("cookie");
        declare_write(
            name,
            text,
            if is_cookie {
                Effect::SetsDefault
            } else {
                Effect::SetsConstant
            },
        );
    }
}

/// Returns the source of the credential headers that the plugin writes, or `None` if it writes
/// none.
pub(crate) fn credential_source(config: &RequestTransformConfig) -> Option<CredentialSource> {
    if config
        .rename
        .headers
        .values()
        .any(|name| is_credential(name))
    {
        return Some(CredentialSource::Request);
    }
    let written_headers = [&config.replace, &config.set, &config.add, &config.append]
        .into_iter()
        .flat_map(|values| &values.headers);
    let mut source = None;
    for (_, text) in written_headers.filter(|(name, _)| is_credential(name)) {
        if config.placeholders && template_effect(text).is_some() {
            return Some(CredentialSource::Request);
        }
        source = Some(CredentialSource::Configuration);
    }
    source
}

fn is_credential(header: &str) -> bool {
    ["authorization", "proxy-authorization", "cookie"]
        .iter()
        .any(|name| header.eq_ignore_ascii_case(name))
}

/// Whether a template merely copies one client-supplied value, as in
/// `Bearer {request.cookie.token}`. `require_auth` treats such a value as coming from the client.
/// An authentication scheme or a cookie's name may precede the placeholder.
fn copies_client_value(field: &str, template: &str) -> bool {
    const CLIENT_PLACEHOLDERS: [&str; 5] = [
        "client.ip",
        "request.id",
        "request.path",
        "request.query",
        "request.uri",
    ];
    const CLIENT_PLACEHOLDER_PREFIXES: [&str; 4] = [
        "params.",
        "request.cookie.",
        "request.header.",
        "request.query.",
    ];
    let mut value = template;
    if is_credential(field)
        && let Some((_, rest)) = template.split_once([' ', '='])
    {
        value = rest;
    }
    let Some(name) = value
        .strip_prefix('{')
        .and_then(|rest| rest.strip_suffix('}'))
    else {
        return false;
    };
    let is_path_parameter = !name.contains('.');
    let is_from_client = is_path_parameter
        || CLIENT_PLACEHOLDERS.contains(&name)
        || CLIENT_PLACEHOLDER_PREFIXES
            .iter()
            .any(|prefix| name.starts_with(prefix));
    is_from_client && !name.contains('{')
}

/// Returns the effect of writing a templated value, or `None` if it has no placeholders.
fn template_effect(text: &str) -> Option<Effect> {
    let template = Template::parse(text, Escape::None).ok()?;
    template.placeholders().next()?;
    // A value derived from the consumer cannot be an input to the plugin that authenticates the
    // consumer.
    if template.reads_consumer() {
        return Some(Effect::Overwrites);
    }
    Some(Effect::Provides)
}
