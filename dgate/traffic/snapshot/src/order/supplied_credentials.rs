//! Keeps a credential that a transform or a module supplies from satisfying `require_auth`.
//!
//! A credential is the client's own if the client sent the same value in any header, cookie or parameter. A transform may
//! therefore move a token from a cookie to `Authorization`, but a default key for all clients does not count.
//!
//! An authentication service, or a module that does not export `credentials`, may take any header
//! or query parameter for the credential, so all of them count.

use super::plugin_problems::PluginProblem;
use super::{Member, Order};
use crate::on_request::on_request;
use dgate_core::authenticate::{claims_identity, shown, shown_target};
use dgate_core::internal::ExchangeInternals;
use dgate_core::internal::exchange::SuppliedCredential;
use dgate_core::internal::placeholder::read_sent_head;
use dgate_core::plugin::{Behavior, Effect, Fact, LoginWatch, Recognition};
use dgate_core::{Exchange, Request, cookie, query};
use http::{HeaderMap, HeaderName, HeaderValue, Uri, header};
use std::collections::HashSet;
use std::sync::Arc;

/// Headers that describe the message or its path through proxies. They are credentials only if a plugin declares them.
const NEUTRAL_HEADERS: [&str; 22] = [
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

/// In the extensions of a request, while an authentication plugin checks a supplied credential.
#[derive(Clone)]
struct Suspended;

impl Order {
    /// Watches the authentication plugins whose credential an earlier plugin may supply. `follows_modules`: a handler has
    /// made the request, so any credential may be supplied. Returns whether the route has to keep the client's headers.
    pub(crate) fn watch_supplied_credentials(
        &mut self,
        all: &[Member<'_>],
        follows_modules: bool,
    ) -> bool {
        let members = self.arrange(all);
        let mut is_watching = false;
        for (position, member) in members.iter().enumerate() {
            let mut places = credential_places(member);
            places.retain(|place| {
                let mut earlier = members[..position].iter();
                follows_modules || earlier.any(|writer| may_supply(writer, place, member))
            });
            if !places.is_empty() {
                self.watches.push((position, watch(member, places)));
                is_watching = true;
            }
        }
        is_watching
    }
}

/// Where a plugin may find a credential. Empty unless it authenticates.
fn credential_places(member: &Member<'_>) -> Vec<Fact> {
    let Some(login) = member.login else {
        return Vec::new();
    };
    let mut places = login.credentials.clone();
    if has_unknown_credential(member) {
        places.push(Fact::query("*"));
        if !login.withholds_other_headers {
            places.push(Fact::header("*"));
        }
    }
    places
}

fn has_unknown_credential(member: &Member<'_>) -> bool {
    member
        .login
        .is_some_and(|login| login.is_delegated || member.role.login.is_none())
}

fn is_neutral(header: &str) -> bool {
    NEUTRAL_HEADERS
        .iter()
        .any(|name| header.eq_ignore_ascii_case(name))
}

/// Finds the plugins that may make `require_auth` reject valid clients, because they set a value
/// before an authentication plugin whose credential is unknown.
pub(crate) fn find_supplied_values(members: &[Member<'_>]) -> Vec<PluginProblem> {
    let verifies_every_request = |member: &Member<'_>| {
        let rule = member.role.address_rule.as_ref();
        member.requires_login() && !has_unknown_credential(member)
            || rule.is_some_and(|rule| rule.keeps_strangers_out)
    };
    if members.iter().any(verifies_every_request) {
        return Vec::new();
    }
    let Some(position) = members.iter().position(has_unknown_credential) else {
        return Vec::new();
    };
    let reader = &members[position];
    let places = credential_places(reader);
    let reads_all_headers = places.contains(&Fact::header("*"));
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
        let may_set_anything =
            writer.settings.modifier_sets_fields || writer.is_unknown && !writer.is_module();
        let problem = if sets_own_value(writer, &places) {
            format!(
                "it sets a value that `{name}` might accept as a credential, so `require_auth` rejects these requests with 403"
            )
        } else if may_set_anything && reads_all_headers {
            format!(
                "if it sets a header or query parameter, which `{name}` might accept as a credential, `require_auth` rejects the request with 403"
            )
        } else {
            continue;
        };
        let detail = format!("{problem}: list it after `{name}`{alternative}");
        problems.push(PluginProblem::new(writer, "", &detail));
    }
    problems
}

/// Whether a plugin declares that it puts a value that the client did not send in one of the places.
fn sets_own_value(writer: &Member<'_>, places: &[Fact]) -> bool {
    writer.role.outputs.iter().any(|output| {
        let computes = match &output.fact {
            Fact::Header(name) if !is_neutral(name) => Behavior::ComputesHeader(name.clone()),
            Fact::Query(name) => Behavior::ComputesQuery(name.clone()),
            _ => return false,
        };
        let is_own = output.constant.is_some()
            || writer.declares(&computes)
            || !writer.is_built_in && output.effect == Effect::Provides;
        is_own && places.iter().any(|place| output.affects(place))
    })
}

fn may_supply(writer: &Member<'_>, place: &Fact, reader: &Member<'_>) -> bool {
    let is_ignored = |fact: &Fact, value: &str| {
        let recognizer = reader.role.recognizer.as_ref();
        recognizer.is_some_and(|judge| judge(fact, value, reader.consumers) == Recognition::Ignored)
    };
    let is_transform = writer.declares(&Behavior::WritesForUpstream) || !writer.is_built_in;
    let mut outputs = writer.role.outputs.iter();
    let writes_credential = outputs.any(|output| {
        let constant = output.constant.as_deref();
        output.affects(place) && !constant.is_some_and(|value| is_ignored(&output.fact, value))
    });
    // A module's `authenticate` can change any header too.
    let is_authenticating_module = writer.is_module() && writer.login.is_some();
    writer.is_unknown || is_authenticating_module || is_transform && writes_credential
}

fn watch(member: &Member<'_>, places: Vec<Fact>) -> LoginWatch {
    let plugin = member.name().to_owned();
    let reads_all_headers = member
        .login
        .is_some_and(|login| !login.withholds_other_headers)
        && has_unknown_credential(member);
    let before = on_request(move |ctx, req| {
        let sent = read_sent_head(ctx, sent_values).unwrap_or_default();
        let is_own = |value: &str| {
            // The request ID and the client's address describe the request, and cannot be a default credential.
            sent.contains(value)
                || ctx.client_ip().is_some_and(|ip| value.parse() == Ok(ip))
                || value == ctx.id()
                || ctx.unchecked_params().iter().any(|(_, own)| own == value)
        };
        let mut supplied = places
            .iter()
            .flat_map(|place| values_at(place, ctx, req))
            .find(|found| !is_own(&found.value))
            .map(|found| {
                Arc::new(SuppliedCredential {
                    plugin: plugin.clone(),
                    field: found.field,
                })
            });
        // An earlier plugin may have hidden a supplied credential, but this one still sees its consumer.
        if supplied.is_none() && reads_all_headers {
            supplied = ctx.supplied_credential().cloned();
        }
        if let Some(supplied) = supplied {
            ctx.suspend_verification(supplied);
            req.extensions_mut().insert(Suspended);
        }
    });
    let after = on_request(|ctx, req| {
        if req.extensions_mut().remove::<Suspended>().is_some() {
            ctx.resume_verification();
        }
    });
    LoginWatch::new(before, after)
}

/// All values that a transform can move. Only whole values count, because a short key may occur within another by chance.
fn sent_values(target: &Uri, headers: &HeaderMap) -> HashSet<String> {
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

/// The values that an authentication plugin finds in one place, including those that an earlier one has hidden.
fn values_at(place: &Fact, ctx: &Exchange, req: &Request) -> Vec<FieldValue> {
    if let Fact::Cookie(name) = place {
        let lines = shown(ctx, req.headers(), &header::COOKIE);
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
    let Fact::Header(pattern) = place else {
        let target = shown_target(ctx).unwrap_or_else(|| req.uri().clone());
        let parameters = query::parameters(target.query().unwrap_or_default());
        return parameters
            .filter(|parameter| place.includes(&Fact::query(parameter.name())))
            .map(|parameter| FieldValue {
                field: parameter.name().into_owned(),
                value: parameter.value().into_owned(),
            })
            .collect();
    };
    let names: Vec<HeaderName> = if pattern.ends_with('*') {
        let all = req.headers().keys();
        all.filter(|name| place.includes(&Fact::header(name)) && !is_neutral(name.as_str()))
            // An earlier plugin has set these for the anonymous consumer.
            .filter(|name| ctx.identity().is_none() || !claims_identity(name))
            .cloned()
            .collect()
    } else {
        pattern.parse::<HeaderName>().into_iter().collect()
    };
    let mut values = Vec::new();
    for name in &names {
        for value in shown(ctx, req.headers(), name) {
            let parts = secret_parts(name, &value).into_iter();
            values.extend(parts.map(|part| FieldValue {
                field: name.to_string(),
                value: String::from_utf8_lossy(part).into_owned(),
            }));
        }
    }
    values
}

/// A header value without what a transform adds when it moves a credential: the scheme, or the names of cookies.
fn secret_parts<'a>(name: &HeaderName, value: &'a HeaderValue) -> Vec<&'a [u8]> {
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
