//! Reverts the headers and query parameters that a service's plugins set, such as an API key, when
//! the request goes to a different service.
//!
//! Those plugins have run before the other service is selected. Each plugin is therefore wrapped in
//! a pair of layers (`AuthenticationObserver`) that copy the request head before and after it runs.
//! The differences are later reverted in reverse order. Removals are not reverted, because a later
//! plugin or module may rely on them.

use crate::on_request::on_request;
use crate::order::{ChainMember, PluginOrder};
use dgate_core::authenticate::{claims_identity, hide_again, retain_values};
use dgate_core::hook::HookSet;
use dgate_core::internal::ExchangeInternals;
use dgate_core::internal::exchange::{RequestFields, ServiceChange, ServiceHistory};
use dgate_core::internal::pipeline::service_of_call;
use dgate_core::internal::secrets::is_credential_name;
use dgate_core::plugin::{AuthenticationObserver, Behavior};
use dgate_core::{Exchange, Request, query};
use dgate_model::resource::Kind;
use http::header::COOKIE;
use http::uri::PathAndQuery;
use http::{HeaderMap, HeaderName, HeaderValue, Uri};
use std::sync::Arc;

/// Prefixes of the headers that describe the message itself, or that only the gateway sets.
const ALWAYS_RESTORED: [&str; 10] = [
    "accept",
    "content-",
    "host",
    "if-",
    "range",
    "user-agent",
    "x-consumer-",
    "x-forwarded-for",
    "x-forwarded-host",
    "x-forwarded-proto",
];

/// What happens to the values that a plugin has replaced.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ReplacedValues {
    Restore,
    /// A canary or a standby runs the same application, which may trust a value such as `X-Tenant`
    /// because the gateway replaces it. Credentials are restored, since their recipient checks them.
    Withhold,
}

/// The request head before a plugin ran. Stored in the exchange's locals while the plugin runs.
#[derive(Clone)]
struct BeforePlugin(RequestFields);

/// The request state before a handler ran. Stored as a request extension, which the handler's
/// `ctx.next` calls inherit.
#[derive(Clone)]
struct BeforeHandler {
    fields: RequestFields,
    service: Option<Arc<str>>,
}

fn fields_of(req: &Request) -> RequestFields {
    RequestFields {
        headers: req.headers().clone(),
        query: req.uri().query().unwrap_or_default().to_owned(),
    }
}

fn selected_service(ctx: &Exchange) -> Option<Arc<str>> {
    Some(service_of_call(ctx)?.name)
}

fn record(ctx: &Exchange, change: ServiceChange) {
    let mut locals = ctx.locals();
    let history = locals.get_or_insert_default::<ServiceHistory>();
    history.changes.push(Arc::new(change));
}

/// Adds layers that record what the plugins of `service` set. That includes request handlers, which
/// may add the service's token, but those of modules only `with_module_handlers`.
pub(crate) fn record_changes_of_service(
    order: &mut PluginOrder,
    members: &[ChainMember<'_>],
    service: &str,
    with_module_handlers: bool,
) {
    let is_own = |member: &ChainMember<'_>| member.listing.owner == Some(Kind::Service);
    let may_write = |member: &ChainMember<'_>| member.may_transform() || member.transforms_body();
    order.wrap_plugins(members, |member| {
        let is_writer = may_write(member) || member.authenticates_and_modifies();
        (is_own(member) && is_writer).then(|| record_changes(service.into(), member))
    });
    order.wrap_handlers(members, |member| {
        let is_writer = if member.is_module() {
            with_module_handlers
        } else {
            // What a forwarding plugin sets is meant for the service that it chooses.
            may_write(member) && !member.declares(&Behavior::ForwardsRequests)
        };
        let is_handler = member
            .plugged
            .hooks
            .points()
            .contains(HookSet::REQUEST_HANDLER);
        let is_recorded = is_own(member) && is_handler && is_writer;
        is_recorded.then(|| record_handler_changes(service.into(), member.transforms_body()))
    });
}

/// Returns layers that record the changes made by the plugin that they wrap.
fn record_changes(service: Arc<str>, member: &ChainMember<'_>) -> AuthenticationObserver {
    let changes_body = member.transforms_body();
    let authenticates = member.authenticates_and_modifies();
    let before = on_request(|ctx, req| {
        ctx.locals().insert(BeforePlugin(fields_of(req)));
    });
    let after = on_request(move |ctx, req| {
        let saved = ctx.locals().remove::<BeforePlugin>();
        let Some(BeforePlugin(before)) = saved else {
            return;
        };
        let change = ServiceChange {
            service: service.clone(),
            before,
            after: fields_of(req),
            changes_body,
            authenticates,
        };
        record(ctx, change);
    });
    AuthenticationObserver::new(before, after)
}

/// Like [`record_changes`], for a request handler.
fn record_handler_changes(service: Arc<str>, changes_body: bool) -> AuthenticationObserver {
    let before = on_request(|ctx, req| {
        let before = BeforeHandler {
            fields: fields_of(req),
            service: selected_service(ctx),
        };
        req.extensions_mut().insert(before);
    });
    let after = on_request(move |ctx, req| {
        let Some(before) = req.extensions_mut().remove::<BeforeHandler>() else {
            return;
        };
        // If this handler has chosen a service itself, its changes are meant for that service.
        let chosen = selected_service(ctx).filter(|name| before.service.as_ref() != Some(name));
        let change = ServiceChange {
            service: chosen.unwrap_or_else(|| service.clone()),
            before: before.fields,
            after: fields_of(req),
            changes_body,
            authenticates: false,
        };
        record(ctx, change);
    });
    AuthenticationObserver::new(before, after)
}

/// Returns a service that satisfies `is_other`, and whose plugin has changed the body.
pub(super) fn body_changed_by(ctx: &Exchange, is_other: impl Fn(&str) -> bool) -> Option<Arc<str>> {
    let history = ctx.call_var::<ServiceHistory>()?;
    let mut changes = history.changes.iter();
    let change = changes.find(|change| change.changes_body && is_other(&change.service))?;
    Some(change.service.clone())
}

/// Reverts the call's changes that are not meant for `service`, and forgets them.
pub(super) fn undo_for(service: &str, ctx: &Exchange, req: &mut Request, replaced: ReplacedValues) {
    let mut changes = Vec::<Arc<ServiceChange>>::new();
    if let Some(history) = ctx.locals().get_mut::<ServiceHistory>() {
        let all = &mut history.changes;
        changes.extend(all.extract_if(.., |change| *change.service != *service));
    }
    undo(&changes, ctx, req, replaced);
}

/// Reverts all changes of `caller` in the request of its side call.
pub(super) fn undo_all(caller: &Exchange, req: &mut Request) {
    let history = caller.call_var::<ServiceHistory>().unwrap_or_default();
    undo(&history.changes, caller, req, ReplacedValues::Restore);
}

/// Reverts changes, preserving values that a module set. Hidden credentials stay hidden, even if a
/// plugin had replaced them.
fn undo(
    changes: &[Arc<ServiceChange>],
    ctx: &Exchange,
    req: &mut Request,
    replaced: ReplacedValues,
) {
    let namespace = ctx.route().map_or("", |route| &route.namespace);
    for change in changes.iter().rev() {
        // The client must not choose a value that authentication has replaced, such as `X-User`.
        let restores_all = replaced == ReplacedValues::Restore && !change.authenticates;
        let is_restored = |name: &str| restores_all || is_credential_name(namespace, name);
        undo_headers(change, req.headers_mut(), |name| {
            is_restored(name) || ALWAYS_RESTORED.iter().any(|start| name.starts_with(start))
        });
        undo_query(change, req.uri_mut(), is_restored);
    }
    hide_again(ctx, req.headers_mut());
}

fn undo_headers(
    change: &ServiceChange,
    headers: &mut HeaderMap,
    is_restored: impl Fn(&str) -> bool,
) {
    for name in change.after.headers.keys() {
        let before = change.before.headers.get_all(name);
        let after = change.after.headers.get_all(name);
        if !is_changed(change, name) || change.authenticates && claims_identity(name) {
            continue;
        }
        if headers.get_all(name) == after {
            headers.remove(name);
            for value in before {
                if after.iter().any(|kept| kept == value) || is_restored(name.as_str()) {
                    headers.append(name, value.clone());
                }
            }
            continue;
        }
        // The header changed again after the plugin ran. A module that appends to a header joins
        // all values into one, so search for the plugin's values as substrings.
        let added: Vec<_> = after
            .iter()
            .filter(|value| !before.iter().any(|old| old == *value))
            .collect();
        retain_values(headers, name, |value| {
            !added
                .iter()
                .any(|added| contains(value.as_bytes(), added.as_bytes()))
        });
    }
}

/// A module that copies a repeated header joins its lines, which does not change its value.
fn is_changed(change: &ServiceChange, name: &HeaderName) -> bool {
    let before = &change.before.headers;
    let after = &change.after.headers;
    let separator: &[u8] = if name == COOKIE { b"; " } else { b", " };
    let joined = |headers: &HeaderMap| {
        Vec::from_iter(headers.get_all(name).iter().map(HeaderValue::as_bytes)).join(separator)
    };
    before.get_all(name) != after.get_all(name)
        && (!before.contains_key(name) || joined(before) != joined(after))
}

fn undo_query(change: &ServiceChange, uri: &mut Uri, is_restored: impl Fn(&str) -> bool) {
    let before = &change.before.query;
    let after = &change.after.query;
    if before == after {
        return;
    }
    // Compare decoded values, because a module may have re-encoded the query.
    let has_parameter = |query: &str, expected: &query::Parameter<'_>| {
        query::parameters(query)
            .any(|other| other.name() == expected.name() && other.value() == expected.value())
    };
    let mut restored_parameters = Vec::new();
    for parameter in query::parameters(uri.query().unwrap_or_default()) {
        if !has_parameter(after, &parameter) || has_parameter(before, &parameter) {
            restored_parameters.push(parameter.raw);
            continue;
        }
        if !is_restored(&parameter.name()) {
            continue;
        }
        let replaced = query::parameters(before)
            .find(|old| old.name() == parameter.name() && !has_parameter(after, old));
        restored_parameters.extend(replaced.map(|old| old.raw));
    }
    let target = match restored_parameters.join("&").as_str() {
        "" => uri.path().to_owned(),
        query => format!("{}?{query}", uri.path()),
    };
    let mut parts = std::mem::take(uri).into_parts();
    parts.path_and_query = PathAndQuery::try_from(target).ok();
    *uri = Uri::from_parts(parts).unwrap_or_default();
}

fn contains(text: &[u8], part: &[u8]) -> bool {
    !part.is_empty() && text.windows(part.len()).any(|window| window == part)
}
