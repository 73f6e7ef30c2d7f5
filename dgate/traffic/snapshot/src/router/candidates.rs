//! Lists every route that matches a path, for request explanations. It runs the normal router
//! search with a filter that records and rejects each route, so the search visits all of them.

use super::trie::{Route, Trie};
use super::{Conditions, Methods};
use http::Method;
use std::cell::RefCell;

/// A router entry: one path and one host of a route.
pub(crate) struct Candidate<'r, T> {
    pub(crate) value: &'r T,
    /// The pattern as written.
    pub(crate) path: &'r str,
    /// Whether this is a variant added by `trailing_slash`.
    pub(crate) is_slash_variant: bool,
    pub(crate) priority: i32,
    pub(crate) methods: &'r Methods,
    pub(crate) conditions: &'r Conditions,
    /// The host pattern, and whether it matches the request.
    pub(crate) host: Option<(&'r str, bool)>,
}

impl<'r, T> Candidate<'r, T> {
    pub(super) fn new(route: &'r Route<T>, host: Option<(&'r str, bool)>) -> Self {
        Self {
            value: &route.value,
            path: &route.path,
            is_slash_variant: route.is_slash_variant,
            priority: route.priority,
            methods: &route.methods,
            conditions: route.conditions(),
            host,
        }
    }
}

impl<T> Trie<T> {
    /// Returns the routes that match `path`, ignoring methods and conditions. `host` is copied into
    /// each result.
    pub(super) fn candidates<'r>(
        &'r self,
        path: &str,
        host: Option<(&'r str, bool)>,
    ) -> Vec<Candidate<'r, T>> {
        let visited = RefCell::new(Vec::new());
        let _ = self.search(&Method::GET, path, None, |route| {
            visited.borrow_mut().push(route);
            false
        });
        visited
            .into_inner()
            .into_iter()
            .map(|route| Candidate::new(route, host))
            .collect()
    }
}
