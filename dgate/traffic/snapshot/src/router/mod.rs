//! Finds the route for a request with a trie of path segments. Its leaves check the methods and the
//! conditions.
//!
//! Routes take precedence in this order:
//!
//! 1. Higher `priority`.
//! 2. The kind of path: literal paths, then `~regex` (longest first), then all others.
//! 3. Segment by segment: `users`, `{a}-{b}` (most literal characters first), `{id:regex}`, `{id}`,
//!    `*`, `{*rest:regex}`, `{*rest}`, `**`.
//! 4. For equal paths: more conditions, explicit methods (`HEAD` before `GET`), `{*rest}` before
//!    `**`, then the name.
//!
//! Repeated slashes count as one, except in the rest of a path, which is kept as sent.
//!
//! If the method or the conditions of a route do not match, the next wider route is checked. That
//! is why this does not use `matchit`, which returns only one candidate per path.
//!
//! # Complexity
//! A lookup is one traversal in the order of precedence. It visits each node at most once and skips
//! branches whose priority is too low. Static segments cost one hash each, so usually the time
//! depends on the number of segments and not on the number of routes. The time is linear only in
//! the number of mixed segments (`{a}-{b}`) below one node, and in the number of routes for the
//! same path that differ only in conditions or methods, unless a header or a query parameter
//! tells them apart. A CORS preflight lacks the header values, so its lookup tries these routes
//! one by one. All `~regex` paths share one automaton.

mod candidates;
mod conditions;
mod host_set;
mod hosts;
mod ignoring_case;
mod methods;
mod near;
mod search;
#[cfg(test)]
mod tests;
mod trie;

use http::{HeaderMap, Method};
use smallvec::SmallVec;
use std::sync::Arc;

pub(super) use self::candidates::Candidate;
pub use self::conditions::Audience;
pub(super) use self::conditions::{Conditions, port_list};
pub(super) use self::host_set::HostSet;
pub(super) use self::hosts::{HostRouter, ScopedEntry};
pub use self::methods::Methods;
use self::trie::{Edit, Trie};
use dgate_pattern::matcher::Matchers;
use dgate_pattern::path::decode;
pub use dgate_pattern::route::Pattern;

/// Maximum number of conflicts that [`Router::build`] reports. A thousand identical routes produce
/// half a million.
const MAX_CONFLICTS: usize = 1000;

/// The parts of a request that a route's `headers` and `query` conditions read.
#[derive(Clone, Copy)]
pub(crate) struct RequestFields<'a> {
    pub(crate) headers: &'a HeaderMap,
    pub(crate) query: Option<&'a str>,
}

/// Matches requests against a namespace's routes.
#[derive(Debug, Clone)]
pub struct Router<T> {
    /// Stores indexes into `values`, so that the router is `Send` whenever `T` is.
    trie: Trie<usize>,
    values: Vec<T>,
}

/// A router entry for one path pattern. A route with several paths has one entry per path, all with
/// the same value.
#[derive(Debug, Clone)]
pub struct Entry<T> {
    /// The route's name, used to report conflicts and as the final tiebreaker.
    pub name: String,
    /// The path pattern to match.
    pub pattern: Pattern,
    /// A higher priority takes precedence over all path rules.
    pub priority: i32,
    /// The HTTP methods that the route accepts.
    pub methods: Methods,
    /// Conditions on headers and query.
    pub matchers: Matchers,
    /// A condition on the whole query string.
    pub query_string: Option<dgate_pattern::matcher::Matcher>,
    /// The value to return when this entry matches.
    pub value: T,
}

/// The parts of a request that the router uses.
#[derive(Clone, Copy)]
pub struct Lookup<'p> {
    /// The request method.
    pub method: &'p Method,
    /// The path after [`normalize`](super::path::normalize).
    pub path: &'p str,
    /// The request headers.
    pub headers: &'p HeaderMap,
    /// The raw query, without `?`.
    pub query: Option<&'p str>,
}

/// The result of a lookup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Found<'r, 'p, T> {
    /// A route matches the request.
    Route {
        /// The entry's value.
        value: &'r T,
        /// The parameters of the path.
        params: Params<'r, 'p>,
    },
    /// Routes match the path, headers and query, but not the method. Contains the allowed methods.
    MethodNotAllowed(Methods),
    /// No route matches the path.
    NotFound,
}

/// Names and values of path parameters, in the order of the path. The values are still encoded; use
/// [`decode`].
pub type Params<'r, 'p> = SmallVec<(&'r str, &'p str), 4>;

/// The values of path parameters, in the order of the path.
type Values<'p> = SmallVec<&'p str, 4>;

/// A matching route. It is returned through several functions, so it stays small by storing only
/// per-request data.
#[derive(Debug)]
pub(super) struct Match<'r, 'p, T> {
    route: &'r trie::Route<T>,
    /// One value per parameter name. An unmatched `~regex` group has an empty value.
    values: Values<'p>,
    /// The rest of the path, if the route ends in `**` or a rest parameter.
    pub(super) rest: Option<&'p str>,
}

impl<'r, 'p, T> Match<'r, 'p, T> {
    pub(super) fn value(&self) -> &'r T {
        &self.route.value
    }

    /// The pattern as written.
    pub(super) fn pattern(&self) -> &'r str {
        &self.route.path
    }

    /// The names and the encoded values of the parameters.
    pub(super) fn params(&self) -> impl Iterator<Item = (&'r str, &'p str)> {
        let names = self.route.names.iter().map(String::as_str);
        let all = names.zip(self.values.iter().copied());
        all.filter(|(_, value)| !value.is_empty())
    }

    /// Returns the parameters with percent-decoded values.
    #[inline]
    pub(super) fn decoded_params(&self) -> Vec<(String, String)> {
        if self.values.is_empty() {
            return Vec::new();
        }
        let mut decoded = Vec::with_capacity(self.values.len());
        for (name, value) in self.params() {
            decoded.push((name.to_owned(), decode(value).into_owned()));
        }
        decoded
    }
}

/// Two routes that match the same requests with the same precedence.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "routes `{name}` ({path}) and `{other_name}` ({other_path}) match the same requests at the same priority"
)]
pub struct Conflict {
    /// The name of the conflicting route that sorts first.
    pub name: String,
    /// The first route's path pattern, as configured.
    pub path: String,
    /// The name of the other route. A route can conflict with itself if two of its paths differ
    /// only in parameter names.
    pub other_name: String,
    /// The path of the other route, as written.
    pub other_path: String,
}

impl<T> Router<T> {
    /// Builds a router from the given entries.
    ///
    /// # Errors
    /// Each pair of routes with equal precedence: the same path except for the names of parameters,
    /// the same priority and matchers, and a common method that either both or neither declare
    /// explicitly. At most 1,000 are reported. A route that repeats a path is not a conflict; the
    /// repetition is ignored. Paths that differ only in repeated slashes are not a conflict either,
    /// and the one with the repeated slashes comes last.
    pub fn build(entries: Vec<Entry<T>>) -> Result<Self, Vec<Conflict>> {
        let all_clients = Arc::new(Audience::default());
        let mut edits = Vec::new();
        let mut values = Vec::new();
        for entry in entries {
            let indexed = Entry {
                name: entry.name,
                pattern: entry.pattern,
                priority: entry.priority,
                methods: entry.methods,
                matchers: entry.matchers,
                query_string: entry.query_string,
                value: values.len(),
            };
            edits.push(Edit::add(indexed, all_clients.clone()));
            values.push(entry.value);
        }
        let (trie, conflicts) = Trie::default().with_changes(edits.iter().collect());
        if !conflicts.is_empty() {
            return Err(conflicts);
        }
        Ok(Self { trie, values })
    }

    /// Finds the route for a request.
    ///
    /// Does not allocate, except for more than four path parameters, for escapes in a query that a
    /// matcher reads, and for skipped routes with non-standard methods.
    pub fn find<'r, 'p>(&'r self, request: &Lookup<'p>) -> Found<'r, 'p, T> {
        let predicate = |route: &trie::Route<usize>| {
            route.conditions.as_ref().is_none_or(|conditions| {
                conditions.matchers.matches(request.headers, request.query)
            })
        };
        let fields = Some(RequestFields {
            headers: request.headers,
            query: request.query,
        });
        match self
            .trie
            .search(request.method, request.path, fields, predicate)
        {
            Ok(found) => Found::Route {
                value: &self.values[*found.value()],
                params: found.params().collect(),
            },
            Err(allow) if allow.is_empty() => Found::NotFound,
            Err(allow) => Found::MethodNotAllowed(allow),
        }
    }
}

/// FNV-1a, which is several times faster than the standard hash for path segments. It need not be
/// safe against attacks, because only administrators can fill the table.
#[inline]
fn hash(text: &str) -> u64 {
    text.bytes().fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
    })
}
