//! Counts a namespace's routes with access checks, so that most requests can skip the search for
//! [another letter case](crate::ambiguity) of a protected path.

use super::CompiledRoute;
use super::order::Checks;
use dgate_pattern::path::may_have_uppercase;

#[derive(Clone, Copy, Default)]
pub(super) struct CheckedRoutes {
    all: isize,
    /// The routes that a lowercase path may miss because of its case.
    with_uppercase: isize,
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
        if !route.has_access_check() {
            return;
        }
        self.all += change;
        if route.info.paths.iter().any(|text| may_have_uppercase(text)) {
            self.with_uppercase += change;
        }
    }

    #[inline]
    pub(super) fn is_empty(self) -> bool {
        self.all == 0
    }

    /// Returns `false` if `path` cannot miss a route with an access check because of its case.
    pub(super) fn may_differ_in_case_from(self, path: &str) -> bool {
        self.with_uppercase > 0 || may_have_uppercase(path)
    }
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
