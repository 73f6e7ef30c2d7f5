//! Keeps the access audit from comparing all pairs of routes that only their conditions tell apart,
//! such as one route for each value of a tenant header.
//!
//! Different values do not rule out a bypass, because a client can repeat a header or a parameter.
//! Instead, every cause of a bypass needs a difference in the routes' [`Shape`], so the routes of
//! one shape share the search for their competitors.

use super::conditions;
use super::paths;
use super::route_version::{Region, RouteVersion};
use crate::CompiledRoute;
use crate::destination::Destination;
use crate::router::Pattern;
use std::collections::{BTreeMap, HashMap};

/// Maximum number of competitors that are cached for one search, which keeps the memory linear.
const MAX_CACHED_COMPETITORS: usize = 64;

/// The part that a route has in a bypass. A route with a conditional check can have either.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Side {
    Public,
    Protected,
}

/// All properties of a route that [`may_bypass`] depends on.
#[derive(PartialEq, Eq, Hash)]
struct Shape<'a> {
    priority: i32,
    hosts: &'a [String],
    paths: &'a [String],
    /// Whether regular expressions, rewrites, assets or scripts can connect unrelated paths.
    has_indirect_paths: bool,
    /// Whether a wider route can get requests that are meant for this one.
    leaves_gaps: bool,
}

impl<'a> Shape<'a> {
    fn new(route: &RouteVersion<'a>) -> Self {
        let spec = route.spec;
        let texts = &route.route.info.paths;
        let has_script = texts.iter().any(|text| text.contains('.')) && {
            let mut samples = route.samples().iter().flat_map(|path| &path.paths);
            samples.any(|path| paths::is_script(path))
        };
        Self {
            priority: spec.priority,
            hosts: &spec.hosts,
            paths: texts,
            has_indirect_paths: has_script
                || route.has_regex_path()
                || route.route.changes_paths()
                || route.route.destinations.iter().any(Destination::has_assets),
            leaves_gaps: (spec.methods.is_empty() && conditions::count(spec) == 0)
                || !spec.clients.is_empty()
                || route.has_only_foreign_hosts()
                || route.has_only_closed_ports(),
        }
    }
}

/// Returns `false` only if none of the causes in `bypasses.rs` can apply.
pub(super) fn may_bypass(public: &RouteVersion<'_>, protected: &RouteVersion<'_>) -> bool {
    let public_shape = Shape::new(public);
    let protected_shape = Shape::new(protected);
    let may_win_by_host = public_shape.priority == protected_shape.priority
        && !public_shape.hosts.is_empty()
        && public_shape.hosts != protected_shape.hosts;
    let is_wider = |path: &Pattern| {
        protected.paths().iter().any(|other| {
            let is_shorter_prefix =
                path.rest.is_some() && path.segments.len() < other.segments.len();
            is_shorter_prefix || paths::compare(path, other).is_gt()
        })
    };
    public_shape.has_indirect_paths
        || protected_shape.has_indirect_paths
        || public_shape.priority > protected_shape.priority
        || may_win_by_host
        || (protected_shape.leaves_gaps && public.paths().iter().any(is_wider))
}

/// Returns whether `first` gets every request that matches both routes, because they differ only in
/// the values of their conditions, and the router then prefers the lower name.
pub(super) fn wins_by_name(first: &RouteVersion<'_>, second: &RouteVersion<'_>) -> bool {
    let one = first.spec;
    let other = second.spec;
    one.name < other.name
        && one.priority == other.priority
        && one.hosts == other.hosts
        && one.paths == other.paths
        && one.trailing_slash == other.trailing_slash
        && one.methods == other.methods
        && one.exact_methods == other.exact_methods
        && one.ports.is_empty() == other.ports.is_empty()
        && one.clients.is_empty()
        && other.clients.is_empty()
        && conditions::count(one) == conditions::count(other)
}

#[derive(PartialEq, Eq, Hash)]
struct Search<'a> {
    side: Side,
    shape: Shape<'a>,
    /// The hosts and then the paths of the region.
    region: [Vec<String>; 2],
}

/// Caches the routes that can be on the other side of a bypass, within one namespace version.
#[derive(Default)]
pub(super) struct Competitors<'a>(HashMap<Search<'a>, Vec<&'a CompiledRoute>>);

impl<'a> Competitors<'a> {
    /// Returns the routes in `region` that satisfy `predicate`. It may omit those that cannot form
    /// a bypass with `route`.
    pub(super) fn find(
        &mut self,
        side: Side,
        route: &RouteVersion<'a>,
        region: Region<'_>,
        predicate: &dyn Fn(&RouteVersion<'a>) -> bool,
    ) -> BTreeMap<&'a str, RouteVersion<'a>> {
        let version = route.version;
        let spec = route.spec;
        // Few routes can have the same shape without conditions.
        if conditions::count(spec) == 0 && spec.ports.is_empty() && spec.clients.is_empty() {
            return version.routes_in(region, predicate);
        }
        let shape = Shape::new(route);
        if shape.has_indirect_paths {
            return version.routes_in(region, predicate);
        }
        let hosts = region.hosts.iter().map(|host| host.as_str().to_owned());
        let paths = region.paths.iter().map(|path| path.as_str().to_owned());
        let search = Search {
            side,
            shape,
            region: [hosts.collect(), paths.collect()],
        };
        if let Some(known) = self.0.get(&search) {
            return known
                .iter()
                .copied()
                .filter_map(|other| version.route_version_for(other))
                .filter(predicate)
                .map(|other| (other.name(), other))
                .collect();
        }
        let mut found = version.routes_in(region, &|other| match side {
            Side::Protected => !other.level.is_protected() && may_bypass(other, route),
            Side::Public => other.protects_some() && may_bypass(route, other),
        });
        if found.len() <= MAX_CACHED_COMPETITORS {
            let routes = found.values().map(|other| other.route);
            self.0.insert(search, routes.collect());
        }
        found.retain(|_, other| predicate(other));
        found
    }
}
