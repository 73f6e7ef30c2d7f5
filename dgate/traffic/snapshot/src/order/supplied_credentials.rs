//! Prevents a credential injected by a transform or module from satisfying a service's
//! `require_auth` setting.
//!
//! `require_auth` admits only requests that were marked as verified. Without this check, a
//! transform that adds a default key would make every request pass. Authentication plugins are
//! therefore wrapped in two layers (`AuthenticationObserver`) that suspend the marking if the credential is
//! *supplied*, meaning that the client did not send that value in any header, cookie or parameter.
//! A transform may still move a token from a cookie to `Authorization`.
//!
//! `forward-auth`, and modules that do not export `credentials`, may read a credential from any
//! header or query parameter. For those plugins, a field is also checked if it has the name of a
//! credential, such as `X-Token`, or if a transform fills it with a default or a secret. Other fields,
//! such as a constant `X-Environment`, only describe the request.

use super::problem::PluginProblem;
use super::{ChainMember, PluginOrder};
use crate::on_request::on_request;
use dgate_core::authenticate::{claims_identity, original_header_values, original_uri};
use dgate_core::internal::ExchangeInternals;
use dgate_core::internal::exchange::SuppliedCredential;
use dgate_core::internal::placeholder::read_original_head;
use dgate_core::internal::plugin::Output;
use dgate_core::internal::secrets::is_credential_header;
use dgate_core::plugin::{AuthenticationObserver, Behavior, CredentialMatch, Effect, Fact};
use dgate_core::{Exchange, Request, cookie, query};
use http::{HeaderMap, HeaderName, HeaderValue, Uri, header};
use std::collections::HashSet;
use std::sync::Arc;

/// Headers that describe the message or its path through proxies. They are credentials only if a
/// plugin declares them.
const NON_CREDENTIAL_HEADERS: [&str; 22] = [
    "accept",
    "accept-encoding",
    "accept-language",
    "cache-control",
    "connection",
    "content-encoding",
    "content-length",
    "content-type",
    "host",
    "if-match",
    "if-modified-since",
    "if-none-match",
    "if-range",
    "range",
    "traceparent",
    "tracestate",
    "user-agent",
    "x-forwarded-host",
    "x-forwarded-port",
    "x-forwarded-prefix",
    "x-forwarded-proto",
    "x-request-id",
];

/// A request extension that is present while an authentication plugin checks a supplied credential.
#[derive(Clone)]
struct VerificationSuspended;

impl PluginOrder {
    /// Wraps each authentication plugin whose credential an earlier plugin may supply.
    /// `follows_modules` means that a handler created the request, so any credential may be
    /// supplied. Returns whether the route must retain the client's original headers.
    pub(crate) fn watch_supplied_credentials(
        &mut self,
        all: &[ChainMember<'_>],
        follows_modules: bool,
    ) -> bool {
        let members = self.arrange(all);
        let mut needs_original_headers = false;
        for (position, member) in members.iter().enumerate() {
            let mut locations = credential_locations(member, &members[..position]);
            locations.retain(|location| {
                let mut earlier = members[..position].iter();
                follows_modules || earlier.any(|writer| may_supply(writer, location, member))
            });
            if !locations.is_empty() {
                self.wrappers
                    .push((position, verification_wrapper(member, locations)));
                needs_original_headers = true;
            }
        }
        needs_original_headers
    }
}

/// Returns the locations from which a plugin may read a credential. Empty unless the plugin
/// authenticates. A wildcard stands for the fields that [have a credential's name](is_location_of).
fn credential_locations(member: &ChainMember<'_>, earlier: &[ChainMember<'_>]) -> Vec<Fact> {
    let Some(auth) = member.auth else {
        return Vec::new();
    };
    let mut locations = auth.credentials.clone();
    if has_unknown_credential(member) {
        locations.push(Fact::query("*"));
        if !auth.withholds_other_headers {
            locations.push(Fact::header("*"));
        }
        let mut fields = defaults_and_secrets(earlier);
        fields.retain(|field| locations.iter().any(|location| location.includes(field)));
        locations.extend(fields);
    }
    locations
}

/// Returns the fields that may contain a credential under any name: those with a default for clients
/// that send none, those that a plugin with secrets sets, and their copies.
fn defaults_and_secrets(writers: &[ChainMember<'_>]) -> Vec<Fact> {
    let mut fields = Vec::<Fact>::new();
    for writer in writers {
        for (_, behavior) in &writer.role.behaviors {
            if let Behavior::CopiesHeader { from, to } = behavior
                && fields
                    .iter()
                    .any(|field| field.includes(&Fact::header(from)))
            {
                fields.push(Fact::header(to));
            }
        }
        for output in generated_outputs(writer) {
            if output.effect == Effect::SetsDefault || writer.settings.has_secrets {
                fields.push(output.fact.clone());
            }
        }
    }
    fields
}

/// Returns whether one of the [`credential_locations`] stands for this header or query parameter.
fn is_location_of(location: &Fact, field: &Fact) -> bool {
    match (location, field) {
        (Fact::Header(pattern), Fact::Header(name)) | (Fact::Query(pattern), Fact::Query(name))
            if pattern.ends_with('*') =>
        {
            location.includes(field) && is_credential_header(&name.to_ascii_lowercase())
        }
        _ => location.overlaps(field),
    }
}

/// Returns whether the plugin authenticates without declaring every location from which it reads
/// credentials.
fn has_unknown_credential(member: &ChainMember<'_>) -> bool {
    member
        .auth
        .is_some_and(|auth| auth.is_delegated || member.role.login.is_none())
}

fn is_non_credential_header(header: &str) -> bool {
    NON_CREDENTIAL_HEADERS
        .iter()
        .any(|name| header.eq_ignore_ascii_case(name))
}

/// Finds the plugins that make `require_auth` reject valid clients, because they set a possible
/// credential before an authentication plugin whose credential is unknown. That is an error in new
/// input if the setting `covers_route`, because the value then admits nobody.
pub(crate) fn find_supplied_credentials(
    members: &[ChainMember<'_>],
    covers_route: bool,
) -> Vec<PluginProblem> {
    let verifies_every_request = |member: &ChainMember<'_>| {
        let rule = member.role.address_rule.as_ref();
        member.requires_credential() && !has_unknown_credential(member)
            || rule.is_some_and(|rule| rule.is_effective_allowlist)
    };
    if members.iter().any(verifies_every_request) {
        return Vec::new();
    }
    let Some(position) = members.iter().position(has_unknown_credential) else {
        return Vec::new();
    };
    let reader = &members[position];
    let locations = credential_locations(reader, &members[..position]);
    let reads_all_headers = locations.contains(&Fact::header("*"));
    let name = reader.name();
    let alternative = if reader.is_module() {
        ", or export `credentials` from that module"
    } else if reader.is_built_in && reads_all_headers {
        ", or limit that plugin's `request_headers`"
    } else {
        ""
    };
    let mut problems = Vec::new();
    for writer in &members[..position] {
        let is_credential = |output: &&Output| {
            let mut all = locations.iter();
            all.any(|location| is_location_of(location, &output.fact))
        };
        let Some(output) = generated_outputs(writer).find(is_credential) else {
            continue;
        };
        let field = match &output.fact {
            Fact::Header(field) | Fact::Query(field) if !writer.settings.has_secrets => {
                format!("`{field}`")
            }
            _ => "a value".to_owned(),
        };
        let detail = format!(
            "it sets {field}, which `{name}` might accept as a credential, so `require_auth` rejects these requests with 403: set `position: after-auth` on the entry{alternative}"
        );
        // A default for a plugin that declares this credential is deliberate, and clients that send
        // their own still pass.
        let is_default_credential = output.effect == Effect::SetsDefault
            && members
                .iter()
                .any(|member| member.checks_credential(&output.fact));
        let is_error = covers_route && !is_default_credential;
        problems.push(PluginProblem::new(writer, "", &detail).defeating_protection(is_error));
    }
    problems
}

/// Returns the headers and query parameters that `writer` declares to set to a value that the client
/// did not send.
fn generated_outputs<'a>(writer: &'a ChainMember<'_>) -> impl Iterator<Item = &'a Output> {
    writer.role.outputs.iter().filter(move |output| {
        let computes = match &output.fact {
            Fact::Header(name) if !is_non_credential_header(name) => {
                Behavior::ComputesHeader(name.clone())
            }
            Fact::Query(name) => Behavior::ComputesQuery(name.clone()),
            _ => return false,
        };
        output.constant.is_some()
            || writer.declares(&computes)
            || !writer.is_built_in && output.effect == Effect::Provides
    })
}

/// Returns whether `writer` may put a value at `location` that the authentication plugin `reader`
/// treats as a credential.
fn may_supply(writer: &ChainMember<'_>, location: &Fact, reader: &ChainMember<'_>) -> bool {
    let is_ignored = |fact: &Fact, value: &str| {
        let recognizer = reader.role.recognizer.as_ref();
        recognizer.is_some_and(|recognize| {
            recognize(fact, value, reader.consumers) == CredentialMatch::Ignored
        })
    };
    let is_transform = writer.declares(&Behavior::WritesForUpstream) || !writer.is_built_in;
    let mut outputs = writer.role.outputs.iter();
    let writes_credential = outputs.any(|output| {
        let constant = output.constant.as_deref();
        output.affects(location) && !constant.is_some_and(|value| is_ignored(&output.fact, value))
    });
    // A module's `authenticate` can change any header too.
    let is_authenticating_module = writer.is_module() && writer.auth.is_some();
    writer.is_opaque || is_authenticating_module || is_transform && writes_credential
}

/// Returns layers that stop `member` from marking a request as verified if one of `locations`
/// contains a supplied value.
fn verification_wrapper(member: &ChainMember<'_>, locations: Vec<Fact>) -> AuthenticationObserver {
    let plugin = member.name().to_owned();
    let reads_all_headers = member
        .auth
        .is_some_and(|auth| !auth.withholds_other_headers)
        && has_unknown_credential(member);
    let before = on_request(move |ctx, req| {
        let original_values = read_original_head(ctx, client_values).unwrap_or_default();
        let is_from_client = |value: &str| {
            // The request ID and the client's address describe the request, and cannot be a default
            // credential.
            original_values.contains(value)
                || ctx.client_ip().is_some_and(|ip| value.parse() == Ok(ip))
                || value == ctx.id()
                || ctx
                    .unchecked_params()
                    .iter()
                    .any(|(_, param)| param == value)
        };
        let mut supplied = locations
            .iter()
            .flat_map(|location| values_at(location, ctx, req))
            .find(|found| !is_from_client(&found.value))
            .map(|found| {
                Arc::new(SuppliedCredential {
                    plugin: plugin.clone(),
                    field: found.field,
                })
            });
        // An earlier authentication plugin may have accepted a supplied credential and removed it
        // from the request. This plugin can read the resulting consumer headers, so its decision
        // may depend on that credential too.
        if supplied.is_none() && reads_all_headers {
            supplied = ctx.supplied_credential().cloned();
        }
        if let Some(supplied) = supplied {
            ctx.suspend_verification(supplied);
            req.extensions_mut().insert(VerificationSuspended);
        }
    });
    let after = on_request(|ctx, req| {
        if req
            .extensions_mut()
            .remove::<VerificationSuspended>()
            .is_some()
        {
            ctx.resume_verification();
        }
    });
    AuthenticationObserver::new(before, after)
}

/// Collects the client-sent values that a transform can move. Only whole values count, because a
/// short key may occur within another by chance.
fn client_values(target: &Uri, headers: &HeaderMap) -> HashSet<String> {
    // Copying a field that the client did not send gives an empty value.
    let mut values = HashSet::from([String::new()]);
    let mut add = |value: &str| {
        // The credential may include its scheme.
        values.extend(value.split_once(' ').map(|(_, rest)| rest.to_owned()));
        values.insert(value.to_owned());
    };
    for parameter in query::parameters(target.query().unwrap_or_default()) {
        add(&parameter.value());
    }
    add(target.path());
    add(target.query().unwrap_or_default());
    add(target.path_and_query().map_or("", |whole| whole.as_str()));
    for name in headers.keys() {
        let lines: Vec<_> = headers
            .get_all(name)
            .iter()
            .map(|value| String::from_utf8_lossy(value.as_bytes().trim_ascii()))
            .collect();
        for line in &lines {
            add(line);
        }
        // A module or a placeholder that copies a repeated header joins its lines.
        if lines.len() > 1 {
            add(&lines.join(", "));
        }
    }
    for cookie in cookie::in_headers(headers) {
        let value = String::from_utf8_lossy(cookie.value.unwrap_or(cookie.raw));
        add(&value);
        add(&query::decode(value.trim_matches('"')));
    }
    values
}

/// A possible credential, with the name of its header or query parameter.
struct FieldValue {
    field: String,
    value: String,
}

/// Returns the values that an authentication plugin sees at `location`, including values that an
/// earlier plugin has hidden.
fn values_at(location: &Fact, ctx: &Exchange, req: &Request) -> Vec<FieldValue> {
    if let Fact::Cookie(name) = location {
        let lines = original_header_values(ctx, req.headers(), &header::COOKIE);
        return lines
            .iter()
            .flat_map(cookie::in_line)
            .filter(|cookie| cookie.name == name.as_bytes())
            .map(|cookie| FieldValue {
                field: name.clone(),
                value: String::from_utf8_lossy(cookie.value.unwrap_or_default()).into_owned(),
            })
            .collect();
    }
    let Fact::Header(pattern) = location else {
        let target = original_uri(ctx).unwrap_or_else(|| req.uri().clone());
        let parameters = query::parameters(target.query().unwrap_or_default());
        return parameters
            .filter(|parameter| is_location_of(location, &Fact::query(parameter.name())))
            .map(|parameter| FieldValue {
                field: parameter.name().into_owned(),
                value: parameter.value().into_owned(),
            })
            .collect();
    };
    let names: Vec<HeaderName> = if pattern.ends_with('*') {
        let all = req.headers().keys();
        all.filter(|name| is_location_of(location, &Fact::header(name)))
            // An earlier plugin has set these for the anonymous consumer.
            .filter(|name| ctx.identity().is_none() || !claims_identity(name))
            .cloned()
            .collect()
    } else {
        pattern.parse::<HeaderName>().into_iter().collect()
    };
    let mut values = Vec::new();
    for name in &names {
        for value in original_header_values(ctx, req.headers(), name) {
            let parts = extract_credential_values(name, &value).into_iter();
            values.extend(parts.map(|part| FieldValue {
                field: name.to_string(),
                value: String::from_utf8_lossy(part).into_owned(),
            }));
        }
    }
    values
}

/// Strips the parts that a transform adds when it moves a credential into a header: the
/// authentication scheme or cookie names.
fn extract_credential_values<'a>(name: &HeaderName, value: &'a HeaderValue) -> Vec<&'a [u8]> {
    if name == header::COOKIE {
        return cookie::in_line(value)
            .map(|cookie| cookie.value.unwrap_or(cookie.raw))
            .collect();
    }
    let bytes = value.as_bytes().trim_ascii();
    let has_scheme = name == header::AUTHORIZATION || name == header::PROXY_AUTHORIZATION;
    match bytes.iter().position(|byte| *byte == b' ') {
        Some(end) if has_scheme => vec![&bytes[end + 1..]],
        _ => vec![bytes],
    }
}
