//! Counts a namespace's routes with access checks, so that most requests can skip the search for
//! [another spelling](crate::ambiguity) of a protected path.

use super::CompiledRoute;
use super::order::Checks;
use dgate_pattern::path::may_have_uppercase;

#[derive(Clone, Copy, Default)]
pub(super) struct CheckedRoutes {
    all: isize,
    /// The routes that a lowercase path without a trailing slash may miss because of its spelling.
    with_uppercase_or_slash: isize,
    /// The routes that a path may miss because of its trailing slash.
    without_catch_all: isize,
}

impl CheckedRoutes {
    pub(super) fn new<'r>(routes: impl Iterator<Item = &'r CompiledRoute>) -> Self {
        let mut counts = Self::default();
        for route in routes {
            counts.add(route, 1);
        }
        counts
    }

    /// Replaces a version of a route.
    pub(super) fn update(&mut self, old: Option<&CompiledRoute>, new: Option<&CompiledRoute>) {
        if let Some(old) = old {
            self.add(old, -1);
        }
        if let Some(new) = new {
            self.add(new, 1);
        }
    }

    fn add(&mut self, route: &CompiledRoute, change: isize) {
        if !route.has_access_check() && !route.order.checks().blocks_cross_site {
            return;
        }
        self.all += change;
        let paths = &route.info.paths;
        if paths
            .iter()
            .any(|text| may_have_uppercase(text) || has_trailing_slash(text))
        {
            self.with_uppercase_or_slash += change;
        }
        if paths.iter().any(|text| !text.ends_with("/**")) {
            self.without_catch_all += change;
        }
    }

    #[inline]
    pub(super) fn is_empty(self) -> bool {
        self.all == 0
    }

    /// Returns `false` if `path` cannot miss a route with an access check because of its spelling.
    pub(super) fn may_be_missed_by(self, path: &str, is_plain: bool) -> bool {
        // Some servers read `/a%2F` and `/a/;x` as `/a/`.
        let may_end_in_slash = !is_plain || has_trailing_slash(path);
        self.with_uppercase_or_slash > 0
            || self.without_catch_all > 0 && may_end_in_slash
            || may_have_uppercase(path)
    }
}

fn has_trailing_slash(path: &str) -> bool {
    path != "/" && path.ends_with('/')
}

impl CompiledRoute {
    pub(super) fn has_access_check(&self) -> bool {
        self.has_check_missing_from(&Checks::default())
    }

    /// A route that does not compile counts, because its checks are unknown.
    pub(super) fn has_check_missing_from(&self, other: &Checks) -> bool {
        let has_service = self.info.service.is_some();
        let checks = self.order.checks();
        self.is_unavailable || checks.has_check_missing_from(other, has_service)
    }
}
