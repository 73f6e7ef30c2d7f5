//! The name, match conditions and plugins of a route defined in code.

use dgate_core::Pipeline;
use dgate_model::config::{PluginUse, is_name};
use dgate_model::resource::TrailingSlash;
use dgate_snapshot::domain::DomainPattern;
use dgate_snapshot::router::{Audience, Pattern};
use dgate_snapshot::{AppRoute, Matching};
use http::Method;
use serde::Deserialize;
use serde_json::Value;
use std::sync::Arc;

/// A path pattern, with additional match conditions, a name and plugins, for
/// [`Builder::route_matching`](crate::Builder::route_matching). They behave like the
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
    name: Option<String>,
    plugins: Vec<Value>,
    has_global_plugins: Option<bool>,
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
            name: None,
            plugins: Vec::new(),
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

    /// Sets the route's name in logs, metrics and `dgate access`. The stored counts of the route's
    /// [plugins](Self::plugin) belong to this name.
    pub fn name(mut self, name: impl Into<String>) -> Self {
        self.name = Some(name.into());
        self
    }

    /// Adds an entry to the route's `plugins`, written as in a configuration: a plugin's name, or
    /// a JSON object with `name`, `config`, `when` and `unless`. The entries run before the route's
    /// own layers. A route with entries needs a [name](Self::name).
    ///
    /// ```
    /// # use dgate_program::RouteMatch;
    /// let quota = serde_json::json!({ "limit": 1000, "period": "month", "by": "consumer" });
    /// let orders = RouteMatch::path("/orders/**")
    ///     .name("orders")
    ///     .plugin("key-auth")
    ///     .plugin(serde_json::json!({ "name": "rate-limit", "config": quota }));
    /// ```
    pub fn plugin(mut self, entry: impl Into<Value>) -> Self {
        self.plugins.push(entry.into());
        self
    }

    /// Overrides [`Builder::global_plugins`](crate::Builder::global_plugins) for this route. For
    /// example, pass `false` to exempt a health check from global authentication.
    pub fn global_plugins(mut self, apply: bool) -> Self {
        self.has_global_plugins = Some(apply);
        self
    }

    /// `has_global_plugins` is the builder's setting.
    pub(super) fn to_route(
        &self,
        stack: Pipeline,
        has_global_plugins: Option<bool>,
    ) -> Result<AppRoute, String> {
        let matching = self.parse()?;
        let name = match &self.name {
            Some(name) if is_name(name) => name.clone(),
            Some(name) => {
                return Err(format!(
                    "invalid name `{name}`: use up to 64 lowercase letters and digits, with `-`, `_` or `.` between them"
                ));
            }
            None if self.plugins.is_empty() => matching.name(),
            None => {
                return Err("a route with plugins needs a name, which identifies their stored counts: call `RouteMatch::name`".to_owned());
            }
        };
        let mut plugins = Vec::new();
        for (at, entry) in self.plugins.iter().enumerate() {
            let usage = PluginUse::deserialize(entry);
            plugins.push(usage.map_err(|error| format!("plugins[{at}]: {error}"))?);
        }
        Ok(AppRoute {
            name,
            matching,
            plugins,
            inherits_plugins: self
                .has_global_plugins
                .or(has_global_plugins)
                .unwrap_or(true),
            stack,
        })
    }

    fn parse(&self) -> Result<Matching, String> {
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
