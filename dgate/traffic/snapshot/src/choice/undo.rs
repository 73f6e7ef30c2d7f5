//! Reverts the headers and query parameters that a route's own service plugins set, such as an API
//! key, when a module selects a different service.
//!
//! Those plugins are part of the route's chain, whichever service is selected. Each plugin is
//! therefore wrapped in a pair of layers (`AuthenticationObserver`) that copy the request head before and after
//! it runs. `undo_changes` later reverts the differences in reverse order. Removals are not
//! reverted, because a later plugin or module may rely on them.

use crate::on_request::on_request;
use dgate_core::authenticate::{hide_again, retain_values};
use dgate_core::exchange::ServiceChoice;
use dgate_core::internal::ExchangeInternals;
use dgate_core::plugin::AuthenticationObserver;
use dgate_core::{Exchange, Request, query};
use http::uri::PathAndQuery;
use http::{HeaderMap, Uri};

/// The parts of a request that can be restored.
#[derive(Clone)]
struct Head {
    headers: HeaderMap,
    query: String,
}

/// The request head before a plugin ran. Stored in the exchange's locals while the plugin runs.
#[derive(Clone)]
struct BeforePlugin(Head);

#[derive(Clone)]
struct Change {
    before: Head,
    after: Head,
}

/// The recorded changes in plugin order. Stored in the exchange's locals.
#[derive(Clone, Default)]
struct Changes(Vec<Change>);

impl From<&Request> for Head {
    fn from(req: &Request) -> Self {
        Self {
            headers: req.headers().clone(),
            query: req.uri().query().unwrap_or_default().to_owned(),
        }
    }
}

/// Returns layers that record the changes made by the plugin that they wrap.
pub(crate) fn record_changes() -> AuthenticationObserver {
    let before = on_request(|ctx, req| {
        ctx.locals().insert(BeforePlugin(Head::from(&*req)));
    });
    let after = on_request(|ctx, req| {
        let mut locals = ctx.locals();
        if let Some(BeforePlugin(before)) = locals.remove() {
            let after = Head::from(&*req);
            let Changes(changes) = locals.get_or_insert_default();
            changes.push(Change { before, after });
        }
    });
    AuthenticationObserver::new(before, after)
}

/// The request state before a module's handler ran. Stored as a request extension, which the
/// handler's `ctx.next` calls inherit.
#[derive(Clone)]
struct BeforeHandler {
    head: Head,
    has_choice: bool,
}

/// Like [`record_changes`], for the request handler of a module.
pub(crate) fn record_handler_changes() -> AuthenticationObserver {
    let before = on_request(|_, req| {
        let head = Head::from(&*req);
        let has_choice = req.extensions().get::<ServiceChoice>().is_some();
        req.extensions_mut()
            .insert(BeforeHandler { head, has_choice });
    });
    let after = on_request(|ctx, req| {
        let Some(before) = req.extensions_mut().remove::<BeforeHandler>() else {
            return;
        };
        // If this handler has chosen the service itself, its changes are meant for that service.
        if !before.has_choice && req.extensions().get::<ServiceChoice>().is_some() {
            return;
        }
        let mut locals = ctx.locals();
        let Changes(changes) = locals.get_or_insert_default();
        changes.push(Change {
            before: before.head,
            after: Head::from(&*req),
        });
    });
    AuthenticationObserver::new(before, after)
}

/// Whether a plugin whose changes are recorded has run.
pub(super) fn has_changes(ctx: &Exchange) -> bool {
    ctx.locals().get::<Changes>().is_some()
}

/// Reverts the recorded changes, preserving values that a module set. Hidden credentials stay
/// hidden, even if a plugin had replaced them.
pub(super) fn undo_changes(ctx: &Exchange, req: &mut Request) {
    let recorded = ctx.locals().get::<Changes>().cloned();
    if let Some(Changes(changes)) = recorded {
        for change in changes.iter().rev() {
            change.undo_headers(req.headers_mut());
            change.undo_query(req.uri_mut());
        }
    }
    hide_again(ctx, req.headers_mut());
}

impl Change {
    fn undo_headers(&self, headers: &mut HeaderMap) {
        for name in self.after.headers.keys() {
            let before = self.before.headers.get_all(name);
            let after = self.after.headers.get_all(name);
            if before == after {
                continue;
            }
            if headers.get_all(name) == after {
                headers.remove(name);
                for value in before {
                    headers.append(name, value.clone());
                }
                continue;
            }
            // The header changed again after the plugin ran. A module that appends to a header
            // joins all values into one, so search for the plugin's values as substrings.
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

    fn undo_query(&self, uri: &mut Uri) {
        if self.before.query == self.after.query {
            return;
        }
        // Compare decoded values, because a module may have re-encoded the query.
        let has_parameter = |query: &str, expected: &query::Parameter<'_>| {
            query::parameters(query)
                .any(|other| other.name() == expected.name() && other.value() == expected.value())
        };
        let mut restored_parameters = Vec::new();
        for parameter in query::parameters(uri.query().unwrap_or_default()) {
            if !has_parameter(&self.after.query, &parameter)
                || has_parameter(&self.before.query, &parameter)
            {
                restored_parameters.push(parameter.raw);
                continue;
            }
            let replaced = query::parameters(&self.before.query).find(|old| {
                old.name() == parameter.name() && !has_parameter(&self.after.query, old)
            });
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
}

fn contains(text: &[u8], part: &[u8]) -> bool {
    !part.is_empty() && text.windows(part.len()).any(|window| window == part)
}
