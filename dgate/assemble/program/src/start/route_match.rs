//! Match conditions, such as paths and hosts, for routes defined in code.

use dgate_model::resource::TrailingSlash;
use dgate_snapshot::Matching;
use dgate_snapshot::domain::DomainPattern;
use dgate_snapshot::router::{Audience, Pattern};
use http::Method;
use std::sync::Arc;

/// A path pattern and additional match conditions for
/// [`Builder::route_matching`](crate::Builder::route_matching). The conditions behave like the
/// corresponding fields of a configured route.
///
/// ```
/// # mod dgate { pub use dgate_core::{BoxError, Upstream}; pub use dgate_program::*; }
/// use dgate::{DGate, RouteMatch, Upstream};
/// # fn main() -> Result<(), dgate::BoxError> {
/// let blog = Upstream::builder().endpoint("http://127.0.0.1:2368").preserve_host(true).build()?;
/// let builder = DGate::builder().route_matching(RouteMatch::path("/**").host("blog.example.com"), blog);
/// # Ok(()) }
/// ```
#[must_use = "it does nothing until `.route_matching(…)`"]
#[derive(Clone, Debug)]
pub struct RouteMatch {
    pub(super) path: String,
    hosts: Vec<String>,
    methods: Vec<Method>,
    ports: Vec<u16>,
    clients: Vec<String>,
    priority: i32,
    trailing_slash: TrailingSlash,
    pub(super) has_global_plugins: Option<bool>,
}

impl RouteMatch {
    /// Matches requests by path pattern, such as `/users/{id}` or `/**`.
    pub fn path(pattern: impl Into<String>) -> Self {
        Self {
            path: pattern.into(),
            hosts: Vec::new(),
            methods: Vec::new(),
            ports: Vec::new(),
            clients: Vec::new(),
            priority: 0,
            trailing_slash: TrailingSlash::Strict,
            has_global_plugins: None,
        }
    }

    /// Adds a host pattern to match, such as `*.example.com`. By default, all hosts match.
    pub fn host(mut self, pattern: impl Into<String>) -> Self {
        self.hosts.push(pattern.into());
        self
    }

    /// Adds an HTTP method to match. By default, all methods match.
    pub fn method(mut self, method: Method) -> Self {
        self.methods.push(method);
        self
    }

    /// Adds a listener port to match. By default, all requests match. Requests that your
    /// application passes directly to the gateway service have no port.
    pub fn port(mut self, port: u16) -> Self {
        self.ports.push(port);
        self
    }

    /// Adds a client IP address or CIDR range to match, such as `10.0.0.0/8`. By default, all
    /// clients match.
    pub fn client(mut self, network: impl Into<String>) -> Self {
        self.clients.push(network.into());
        self
    }

    /// Sets the priority, which takes precedence over hosts and paths. The default is 0.
    pub fn priority(mut self, priority: i32) -> Self {
        self.priority = priority;
        self
    }

    /// Sets how to handle a request that differs from the path only by a trailing slash, such as
    /// `/app` and `/app/`.
    pub fn trailing_slash(mut self, trailing_slash: TrailingSlash) -> Self {
        self.trailing_slash = trailing_slash;
        self
    }

    /// Overrides [`Builder::global_plugins`](crate::Builder::global_plugins) for this route. For
    /// example, pass `false` to exempt a health check from global authentication without a warning.
    pub fn global_plugins(mut self, apply: bool) -> Self {
        self.has_global_plugins = Some(apply);
        self
    }

    pub(super) fn parse(&self) -> Result<Matching, String> {
        let mut matching =
            Matching::for_path(Pattern::parse(&self.path).map_err(|error| error.to_string())?);
        for host in &self.hosts {
            matching.hosts.push(
                DomainPattern::parse(host).map_err(|error| format!("host `{host}`: {error}"))?,
            );
        }
        if !self.methods.is_empty() {
            matching.methods = self.methods.iter().cloned().collect();
        }
        let audience = Audience::parse(&self.ports, &self.clients);
        matching.audience = Arc::new(audience.map_err(|(_, message)| message)?);
        matching.priority = self.priority;
        matching.trailing_slash = self.trailing_slash;
        Ok(matching)
    }
}
