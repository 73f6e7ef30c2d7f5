//! Lists all routes that match a path, for explanations. It is the router's own search, in which no route is admitted.

use super::{Matchers, Methods, Route, Router};
use http::Method;
use std::cell::RefCell;

/// One path of a route, with one of its hosts.
pub(in crate::snapshot) struct Candidate<'r, T> {
    pub(in crate::snapshot) value: &'r T,
    /// The pattern as written.
    pub(in crate::snapshot) path: &'r str,
    /// Whether `trailing_slash` has added it.
    pub(in crate::snapshot) is_twin: bool,
    pub(in crate::snapshot) priority: i32,
    pub(in crate::snapshot) methods: &'r Methods,
    pub(in crate::snapshot) matchers: &'r Matchers,
    /// The host pattern, and whether it matches the request.
    pub(in crate::snapshot) host: Option<(&'r str, bool)>,
}

impl<T> Router<T> {
    /// The routes that match a path, whatever their other conditions are. They all get `host`.
    pub(super) fn candidates<'r>(
        &'r self,
        path: &str,
        host: Option<(&'r str, bool)>,
    ) -> Vec<Candidate<'r, T>> {
        let address = |value: &T| std::ptr::from_ref(value).addr();
        let asked = RefCell::new(Vec::new());
        let _ = self.search(&Method::GET, path, |_, value| {
            asked.borrow_mut().push(address(value));
            false
        });
        // The routes are in one vector, so their addresses ascend.
        let of_route = |route: &Route<T>| address(&route.value);
        (asked.into_inner().iter())
            .filter_map(|value| self.routes.binary_search_by_key(value, of_route).ok())
            .map(|at| &self.routes[at])
            .map(|route| Candidate {
                value: &route.value,
                path: &route.path,
                is_twin: route.is_twin,
                priority: route.priority,
                methods: &route.methods,
                matchers: &route.matchers,
                host,
            })
            .collect()
    }

    /// The patterns of all routes, as written.
    pub(super) fn paths(&self) -> impl Iterator<Item = &str> {
        self.routes.iter().map(|route| &*route.path)
    }
}
