//! Rejects requests with an ambiguous path: an upstream might interpret it as a path that another
//! route protects.
//!
//! Example with a protected route `/admin/**` and a public route `/**`:
//!
//! | the client sends | result | reason |
//! | --- | --- | --- |
//! | `/admin%2Fx`, `/admin;v=1/x`, `/x/..;/admin` | 400 | some servers read `/admin/x` or `/admin` |
//! | `/Admin/x` | 400 | Express and ASP.NET ignore letter case |
//! | `/admin/../x` | 400 | in S3 keys, dots are normal names |
//! | `/a%2Fb`, `/a;v=1`, `/a/../b` | forwarded unchanged | the same route matches all interpretations |
//!
//! `check` routes each alternative interpretation of the path. It rejects the request if one leads
//! to a different route with plugins or modules that the selected route lacks.
//!
//! Most paths contain none of these sequences (see [`path::is_plain`]) and skip this check.
//!
//! Uppercase letters and trailing slashes are common, so `check_letter_case` is narrower: the other
//! route must have an access check that the selected route lacks. A namespace without access checks
//! skips it.

use super::CompiledRoute;
use super::router::Match;
use super::table::{Lookup, Table};
use dgate_core::{Error, ErrorKind};
use dgate_model::resource::{Route, Service, Spec, Stored, TrailingSlash};
use dgate_pattern::interpretation::{self, SLASH};
use dgate_pattern::path;
use std::sync::Arc;

/// The route and service resources, whose plugins and modules protect a route. The namespace is
/// omitted, because its plugins apply to all routes alike.
#[derive(Clone)]
pub(super) struct RouteResources {
    pub(super) route: Arc<Stored>,
    pub(super) service: Option<Arc<Stored>>,
}

impl RouteResources {
    pub(super) fn route_spec(&self) -> Option<&Route> {
        match &self.route.spec {
            Spec::Route(route) => Some(route),
            _ => None,
        }
    }

    pub(super) fn service_spec(&self) -> Option<&Service> {
        match &self.service.as_ref()?.spec {
            Spec::Service(service) => Some(service),
            _ => None,
        }
    }

    /// Returns whether these plugins and modules admit every request that `other` admits.
    fn is_no_stricter_than(&self, other: &Self) -> bool {
        let Some(route) = self.route_spec() else {
            return false;
        };
        let Some(others) = other.route_spec() else {
            return false;
        };
        let is_shared = |name| {
            others.modules.contains(name)
                && others.module_env.get(name) == route.module_env.get(name)
        };
        self.plugins().all(|p| other.plugins().any(|q| p == q))
            && route.modules.iter().all(is_shared)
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
pub(super) enum DotSegments {
    /// A route matches when dot segments are treated literally, so the path can be forwarded
    /// unchanged.
    Literal,
    /// No route matches the literal form, so the upstream receives the resolved path.
    Resolved,
}

/// Creates the error for an ambiguous path. `detail` is sent to the client, and `reason` is logged.
pub(super) fn ambiguous_path_error(detail: &str, reason: String) -> Error {
    let detail = format!("the path can be read in two ways: {detail}");
    Error::new(ErrorKind::BadRequest)
        .with_detail(detail)
        .with_cause(reason)
}

/// Builds the log message for an interpretation that matches a different route.
fn other_route_reason(other: &CompiledRoute, interpreted: &str) -> String {
    let info = &other.info;
    format!(
        "some servers read `{interpreted}`, which goes to route `{}` in namespace `{}`",
        info.name, info.namespace
    )
}

/// Finds the routes for all other interpretations of a path. Returns how to forward its dot
/// segments, if it has any.
///
/// # Errors
/// An interpretation leads to a route with protection that the `selected` route does not have.
pub(super) fn check(
    table: &Table,
    raw_path: &str,
    lookup: &Lookup<'_>,
    selected: &Match<'_, '_, Arc<CompiledRoute>>,
) -> Result<Option<DotSegments>, Error> {
    let is_selected = |other: &Arc<CompiledRoute>| Arc::ptr_eq(other, selected.value());
    // If the other route also matches the path as sent, the selected route is a deliberate
    // exception to it, like a public `/api/docs/**` within a protected `/api/**`. That is not a
    // bypass. The exemption does not cover dot segments and `;`, which can remove the `docs` part
    // of the path.
    let matches_original_path = |other: &Arc<CompiledRoute>| table.matches(other, lookup);
    let route_for = |path: &str| {
        table
            .find(lookup, path)
            .ok()
            .map(|selected| selected.value())
    };
    let mut dots = None;
    if path::has_dot_segments(raw_path) {
        let literal = interpretation::normalize_keeping_dots(raw_path);
        dots = Some(match route_for(&literal) {
            None => DotSegments::Resolved,
            Some(other) if is_selected(other) || other.is_no_stricter_than(selected.value()) => {
                DotSegments::Literal
            }
            Some(other) => {
                let reason = other_route_reason(other, &literal);
                return Err(ambiguous_path_error(
                    "send it without `.` and `..` segments",
                    reason,
                ));
            }
        });
    }
    // Each `other` is a set of flags for one way in which a server may parse the path, such as
    // decoding `%2F` (`SLASH`) or removing `;` parameters (`PARAMETERS`).
    for other in interpretation::alternatives(lookup.path) {
        let interpreted = interpretation::interpret(lookup.path, other);
        let escapes_route =
            |rest: &str| interpretation::interpret(&format!("/{rest}"), other).is_unresolvable;
        if interpreted.had_dot_segments
            && (interpreted.is_unresolvable || selected.rest.is_some_and(escapes_route))
        {
            let reason = "some servers read dot segments in it that lead out of the route's path";
            let detail = "send it without encoded dot segments";
            return Err(ambiguous_path_error(detail, reason.to_owned()));
        }
        let reason = match route_for(&interpreted.path) {
            None if interpreted.had_dot_segments => {
                format!(
                    "some servers read `{}`, which matches no route",
                    interpreted.path
                )
            }
            None => continue,
            Some(route) if is_selected(route) => continue,
            Some(route)
                if !interpreted.had_dot_segments
                    && other & interpretation::PARAMETERS == 0
                    && matches_original_path(route) =>
            {
                continue;
            }
            Some(route) if other == SLASH && selected.rest.is_some() => {
                other_route_reason(route, &interpreted.path)
            }
            Some(route) if route.is_no_stricter_than(selected.value()) => continue,
            Some(route) => other_route_reason(route, &interpreted.path),
        };
        let detail = match other {
            interpretation::RESERVED => {
                "send `@`, `:`, `+` and similar characters without percent-encoding"
            }
            _ => "servers interpret `%2F`, `%5C`, `\\`, `%25` and `;` in different ways",
        };
        return Err(ambiguous_path_error(detail, reason));
    }
    Ok(dots)
}

/// Checks each interpretation of a path against the routes that it misses only by letter case or
/// a trailing slash.
///
/// # Errors
/// Such a route would take precedence, and has an access check that the `selected` route lacks.
#[inline(never)]
pub(super) fn check_letter_case<'t>(
    table: &'t Table,
    raw_path: &str,
    is_plain: bool,
    lookup: &Lookup<'_>,
    selected: &Match<'t, '_, Arc<CompiledRoute>>,
) -> Result<(), Error> {
    if !table.checked_routes.may_be_missed_by(raw_path, is_plain) {
        return Ok(());
    }
    let is_stricter = |other: &Arc<CompiledRoute>| table.is_stricter(other, selected.value());
    let mut other = table.find_ignoring_case(lookup, lookup.path, Some(selected), &is_stricter);
    if !is_plain {
        let alternatives = interpretation::alternatives(lookup.path);
        let paths = alternatives.map(|flags| interpretation::interpret(lookup.path, flags).path);
        let literal = path::has_dot_segments(raw_path)
            .then(|| interpretation::normalize_keeping_dots(raw_path));
        // `check` judges the route that an interpretation matches as it is spelled.
        other = other.or_else(|| {
            paths.chain(literal).find_map(|path| {
                let exact = table.find(lookup, &path).ok();
                table.find_ignoring_case(lookup, &path, exact.as_ref(), &is_stricter)
            })
        });
    }
    let Some(other) = other else {
        return Ok(());
    };
    let reason = format!(
        "some servers ignore letter case and a trailing slash, and the path then goes to route `{}` in namespace `{}`",
        other.info.name, other.info.namespace
    );
    Err(ambiguous_path_error(
        "check its letter case and trailing slash",
        reason,
    ))
}

impl Table {
    /// Returns whether `route` has an access check that a request avoids by going to `selected`. A
    /// route that rejects every request, such as a 404 fallback, avoids none.
    pub(super) fn is_stricter(&self, route: &CompiledRoute, selected: &CompiledRoute) -> bool {
        let selected = self.redirect_target(selected);
        self.redirect_target(route).is_stricter_than(selected)
            && !selected.order.checks().reject_all()
    }

    /// Returns the route to which a `trailing_slash` redirect leads, or else `route` itself.
    fn redirect_target<'t>(&'t self, route: &'t CompiledRoute) -> &'t CompiledRoute {
        let is_redirect = route.redirect.is_none()
            && route
                .spec()
                .is_some_and(|spec| spec.trailing_slash == TrailingSlash::Redirect);
        if !is_redirect {
            return route;
        }
        self.declared
            .get(&*route.info.name)
            .map_or(route, Arc::as_ref)
    }
}

impl CompiledRoute {
    /// Returns whether this route has an access check that `other` lacks.
    fn is_stricter_than(&self, other: &Self) -> bool {
        // The variables of a module may name the role that it requires.
        let has_other_variables = || {
            let variables = self.spec().map(|spec| &spec.module_env);
            variables.is_some_and(|variables| !variables.is_empty())
                && variables != other.spec().map(|spec| &spec.module_env)
                && self.has_access_check()
        };
        let other_checks = other.order.checks();
        self.has_check_missing_from(other_checks)
            || self.order.checks().blocks_cross_site && !other_checks.blocks_cross_site
            || has_other_variables()
    }

    fn is_no_stricter_than(&self, other: &Self) -> bool {
        if self.is_unavailable {
            return false;
        }
        match (&self.resources, &other.resources) {
            (Some(resources), Some(others)) => resources.is_no_stricter_than(others),
            // The protection of a route defined in code is unknown.
            _ => false,
        }
    }
}
