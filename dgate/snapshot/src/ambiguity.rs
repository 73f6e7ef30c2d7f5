//! Rejects requests with an ambiguous path: an upstream might interpret it as a path that another route protects.
//!
//! Example with a protected route `/admin/**` and a public route `/**`:
//!
//! | the client sends | result | reason |
//! | --- | --- | --- |
//! | `/admin%2Fx`, `/admin;v=1/x`, `/x/..;/admin` | 400 | some servers read `/admin/x` or `/admin` |
//! | `/admin/../x` | 400 | in S3 keys, dots are normal names |
//! | `/a%2Fb`, `/a;v=1`, `/a/../b` | forwarded unchanged | the same route matches all interpretations |
//!
//! Most paths are [plain](path::is_plain) and need no check.

use super::CompiledRoute;
use super::router::Match;
use super::table::{Lookup, Table};
use dgate_core::{Error, ErrorKind};
use dgate_model::resource::{Spec, Stored};
use dgate_pattern::path;
use dgate_pattern::reading::{self, SLASH};
use std::sync::Arc;

/// The resources whose plugins and modules protect a route: the route and its service. Those of the namespace apply to
/// all its routes.
#[derive(Clone)]
pub(super) struct Guards {
    pub(super) route: Arc<Stored>,
    pub(super) service: Option<Arc<Stored>>,
}

impl Guards {
    /// Whether it passes every request that `other` passes.
    fn add_nothing_to(&self, other: &Self) -> bool {
        let (Spec::Route(route), Spec::Route(others)) = (&self.route.spec, &other.route.spec)
        else {
            return false;
        };
        let known = |name| {
            others.modules.contains(name)
                && others.module_env.get(name) == route.module_env.get(name)
        };
        self.plugins().all(|p| other.plugins().any(|q| p == q)) && route.modules.iter().all(known)
    }

    fn plugins(&self) -> impl Iterator<Item = &dgate_model::config::PluginUse> {
        let both = [Some(&self.route), self.service.as_ref()];
        both.into_iter().flatten().flat_map(|s| match &s.spec {
            Spec::Route(route) => &*route.plugins,
            Spec::Service(service) => &*service.plugins,
            _ => &[],
        })
    }
}

/// How to forward a path with dot segments.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Dots {
    /// A route matches the path with dots as normal names, so the upstream may get it unchanged.
    Named,
    /// No route matches it in this form, so the upstream gets the resolved path.
    Resolved,
}

/// The error for a path with two meanings. `detail` tells the client what to do, and `reason` is for the log.
pub(super) fn refused(detail: &str, reason: String) -> Error {
    let detail = format!("the path can be read in two ways: {detail}");
    Error::new(ErrorKind::BadRequest)
        .with_detail(detail)
        .with_cause(reason)
}

/// The reason when another reading of the path leads to another route.
fn leads_to(other: &CompiledRoute, read: &str) -> String {
    let info = &other.info;
    format!(
        "some servers read `{read}`, which goes to route `{}` in namespace `{}`",
        info.name, info.namespace
    )
}

/// Finds the routes for all other interpretations of a path. Returns how to forward its dot segments, if it has any.
///
/// # Errors
/// An interpretation leads to a route with protection that the `found` route does not have.
pub(super) fn judge(
    table: &Table,
    sent: &str,
    lookup: &Lookup<'_>,
    found: &Match<'_, '_, Arc<CompiledRoute>>,
) -> Result<Option<Dots>, Error> {
    let own = |other: &Arc<CompiledRoute>| Arc::ptr_eq(other, found.value);
    // A wider route that also matches the original path does not protect more, because the found route was intended to
    // be more specific. This does not apply to dot segments and `;`, which can remove the specific part.
    let wider = |other: &Arc<CompiledRoute>| table.matches(other, lookup);
    let taker = |path: &str| table.find(lookup, path).ok().map(|found| found.value);
    let mut dots = None;
    if path::has_dot_segments(sent) {
        let literal = reading::literal(sent);
        dots = Some(match taker(&literal) {
            None => Dots::Resolved,
            Some(other) if own(other) || other.adds_nothing_to(found.value) => Dots::Named,
            Some(other) => {
                let reason = leads_to(other, &literal);
                return Err(refused("send it without `.` and `..` segments", reason));
            }
        });
    }
    for other in reading::others(lookup.path) {
        let read = reading::read(lookup.path, other);
        let leaves = |rest: &str| reading::read(&format!("/{rest}"), other).lost;
        if read.dots && (read.lost || found.rest.is_some_and(leaves)) {
            let reason = "some servers read dot segments in it that lead out of the route's path";
            let detail = "send it without encoded dot segments";
            return Err(refused(detail, reason.to_owned()));
        }
        let reason = match taker(&read.path) {
            None if read.dots => {
                format!("some servers read `{}`, which matches no route", read.path)
            }
            None => continue,
            Some(taker) if own(taker) => continue,
            Some(taker) if !read.dots && other & reading::PARAMETERS == 0 && wider(taker) => {
                continue;
            }
            Some(taker) if other == SLASH && found.rest.is_some() => leads_to(taker, &read.path),
            Some(taker) if taker.adds_nothing_to(found.value) => continue,
            Some(taker) => leads_to(taker, &read.path),
        };
        let detail = match other {
            reading::RESERVED => {
                "send `@`, `:`, `+` and similar characters without percent-encoding"
            }
            _ => "servers interpret `%2F`, `%5C`, `\\`, `%25` and `;` in different ways",
        };
        return Err(refused(detail, reason));
    }
    Ok(dots)
}

impl CompiledRoute {
    fn adds_nothing_to(&self, other: &Self) -> bool {
        match (&self.guards, &other.guards) {
            (Some(own), Some(others)) => own.add_nothing_to(others),
            // The protection of a program's own stack is unknown.
            _ => false,
        }
    }
}
