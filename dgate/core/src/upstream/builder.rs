//! `UpstreamBuilder`, which validates settings and builds an `Upstream` for a configured service or
//! for your application.

use super::Upstream;
use super::client::is_worker;
use super::client::{Client, HttpsProxy, Resolve, Tls, connection_filter};
use super::config::{
    ConnectionLimits, ConnectionsConfig, HeaderCase, Protocol, ProxyProtocol, Timeouts,
    TimeoutsConfig, TlsConfig, TlsFields,
};
use super::custom::CustomLayers;
use super::discovery::{self, DiscoveryRules, EndpointLists};
use super::endpoint::{
    ActiveConfig, CustomPolicy, EndpointStatus, EndpointUrl, Endpoints, EndpointsConfig,
    HealthConfig, LoadBalancerConfig, SystemResolver,
};
use super::forward::{CookieRules, ForwardLayer, PreserveHostHint};
use super::hop::Via;
use super::hop::ViaName;
use super::protection::Protection;
use super::request_buffer::RequestBuffer;
use super::require_auth::AuthRequirement;
use super::rewrite_location::RewriteLocation;
use super::stack::UpstreamParts;
use crate::body::BoxError;
use crate::exchange::Exchange;
use crate::layer::RequireAuthLayer;
use crate::layer::breaker::{BreakerConfig, FallbackLayer, Scope};
use crate::layer::inflight::MaxInflightConfig;
use crate::layer::retry::{RetryConfig, RetryPolicy};
use crate::layer::rewrite::StripRule;
use crate::pipeline::{CompatibleService, Pipeline, PipelineLayer};
use crate::sharing::gateway_local::Owner;
use crate::target::Target;
use futures_util::{Stream, StreamExt};
use http::request::Parts;
use parking_lot::Mutex;
use std::sync::Arc;
use tower_layer::Layer;

/// An endpoint whose URL is not parsed yet.
struct UnparsedEndpoint {
    text: String,
    weight: u32,
    is_backup: bool,
}

/// Builds an [`Upstream`].
#[must_use = "a builder does nothing until `.build()`"]
#[derive(Default)]
pub struct UpstreamBuilder {
    urls: Vec<UnparsedEndpoint>,
    /// The mutex only makes the builder `Sync`.
    discovery: Option<Mutex<EndpointLists>>,
    custom_policy: Option<Arc<CustomPolicy>>,
    balancing: LoadBalancerConfig,
    sticky_key: Option<Vec<u8>>,
    retry: Option<RetryConfig>,
    breaker: Option<BreakerConfig>,
    health: Option<HealthConfig>,
    inflight: Option<MaxInflightConfig>,
    inflight_zone: Option<String>,
    require_auth: Option<RequireAuthLayer>,
    request_buffer: Option<u64>,
    timeouts: Timeouts,
    connections: ConnectionsConfig,
    protocol: Protocol,
    grpc_web: bool,
    proxy_protocol: ProxyProtocol,
    tls: TlsConfig,
    tls_fields: TlsFields,
    via: Option<Via>,
    preserve_host: bool,
    drop_query: bool,
    hide: bool,
    hide_client: bool,
    rewrite_location: RewriteLocation,
    cookie_paths: Vec<(String, String)>,
    cookie_domains: Vec<(String, String)>,
    header_case: HeaderCase,
    /// The upstream that this one replaces, whose connections and state may be reused.
    previous: Option<Upstream>,
    /// The upstream that keeps serving alongside this one during a rollout.
    live: Option<Upstream>,
    name: Option<(String, String)>,
    is_unmonitored: bool,
    resolver: Option<Arc<dyn Resolve>>,
    https_proxy: Option<Arc<HttpsProxy>>,
    allows_tcp: bool,
    layers: Vec<PipelineLayer>,
}

impl UpstreamBuilder {
    /// Adds an endpoint: an `http://`, `https://` or `h2c://` URL with an optional base path, or a
    /// unix socket such as `unix:/run/app.sock` or `unix:/run/app.sock:/base`. A host such as
    /// `_web._tcp.shop.internal` is looked up as SRV.
    pub fn endpoint(self, url: impl Into<String>) -> Self {
        self.weighted(url, 1)
    }
    /// Adds an endpoint with a weight. Weight 2 gets twice as many requests as weight 1.
    pub fn weighted(mut self, url: impl Into<String>, weight: u32) -> Self {
        self.urls.push(UnparsedEndpoint {
            text: url.into(),
            weight,
            is_backup: false,
        });
        self
    }
    /// Adds a backup endpoint. It receives requests when no primary endpoint is available, and
    /// [retries](Self::retry) after all primary endpoints have failed. The weight is relative to
    /// the other backups.
    pub fn backup(mut self, url: impl Into<String>, weight: u32) -> Self {
        self.urls.push(UnparsedEndpoint {
            text: url.into(),
            weight,
            is_backup: true,
        });
        self
    }
    /// Enables service discovery. Each item of the stream is the complete list of URLs and weights,
    /// which is applied as by [`Upstream::set_endpoints`].
    ///
    /// A background task polls the stream until the upstream is dropped, so call [`Self::build`]
    /// inside a Tokio runtime. After an error, an invalid list or the end of the stream, the last
    /// endpoints stay. A failure is logged, and `dgate status` shows it until a valid list arrives.
    /// Endpoints that you add to this builder serve until the first list arrives. Without any,
    /// requests wait up to 20 s for that list, and a gateway that routes to the upstream responds
    /// to `/readyz` with 503.
    ///
    /// ```
    /// use dgate_core::{BoxError, Upstream};
    /// use futures_util::{StreamExt, stream};
    /// use std::time::Duration;
    ///
    /// async fn ask_registry() -> Result<Vec<(String, u32)>, BoxError> {
    ///     Ok(vec![("http://10.0.0.1:8080".to_owned(), 1)])
    /// }
    ///
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), BoxError> {
    /// let timer = tokio::time::interval(Duration::from_secs(5));
    /// let lists = stream::unfold(timer, |mut timer| async move {
    ///     timer.tick().await;
    ///     Some((ask_registry().await, timer))
    /// });
    /// let upstream = Upstream::builder().named("default", "orders").discover(lists).build()?;
    ///
    /// // A source that cannot fail has to name an error type.
    /// let lists = stream::iter([vec![("http://10.0.0.2:8080", 1)]]).map(Ok::<_, BoxError>);
    /// let upstream = Upstream::builder().discover(lists).build()?;
    /// # Ok(()) }
    /// ```
    pub fn discover<L, U, E>(
        mut self,
        lists: impl Stream<Item = Result<L, E>> + Send + 'static,
    ) -> Self
    where
        L: IntoIterator<Item = (U, u32)>,
        U: Into<String>,
        E: Into<BoxError>,
    {
        let lists = lists.map(|list| list.map(discovery::collect).map_err(Into::into));
        self.discovery = Some(Mutex::new(lists.boxed()));
        self
    }
    /// Sets a custom load balancing policy, which selects the endpoint of each attempt. It must not
    /// block.
    ///
    /// The policy receives the available endpoints, and never an empty list. The list omits
    /// endpoints that are unhealthy, paused or have weight 0, but includes one that is due for a
    /// trial request. Backups replace the primaries once no untried primary is available.
    ///
    /// The [built-in policy](Self::load_balancer) decides if yours returns `None`, or if no
    /// endpoint is available. A sticky cookie takes precedence, and slow start does not apply.
    /// Caches treat all endpoints as replicas, so select a tenant's own backend with a
    /// [`FetchUpstreamLayer`](crate::hook::FetchUpstreamLayer) instead.
    ///
    /// ```
    /// use dgate_core::{Upstream, layer::RetryConfig};
    /// # fn main() -> Result<(), dgate_core::BoxError> {
    /// let upstream = Upstream::builder()
    ///     .endpoint("http://10.0.0.1:8080")
    ///     .endpoint("http://10.0.0.2:8080")
    ///     .retry(RetryConfig::default())
    ///     .balance_with(|_ctx, _head, endpoints| {
    ///         endpoints.iter().filter(|e| !e.was_tried()).min_by_key(|e| e.in_flight())
    ///     })
    ///     .build()?;
    /// # Ok(()) }
    /// ```
    pub fn balance_with<F>(mut self, policy: F) -> Self
    where
        F: for<'a> Fn(&Exchange, &Parts, &'a [EndpointStatus]) -> Option<&'a EndpointStatus>
            + Send
            + Sync
            + 'static,
    {
        self.custom_policy = Some(Arc::new(policy));
        self
    }
    /// Enables retries. They are disabled by default in this builder, unlike in a gateway's
    /// configured services.
    pub fn retry(mut self, config: RetryConfig) -> Self {
        self.retry = (config.attempts > 0).then_some(config);
        self
    }
    /// Sets how requests are distributed over the endpoints.
    pub fn load_balancer(mut self, config: LoadBalancerConfig) -> Self {
        self.balancing = config;
        self
    }
    /// Sets the secret for the [`LoadBalancerConfig::sticky`] cookie. Processes that share the
    /// secret accept each other's cookies. The default is a random secret per process, and
    /// [`LoadBalancerConfig::sticky_key`] takes precedence over both.
    pub fn sticky_key(mut self, key: impl Into<Vec<u8>>) -> Self {
        self.sticky_key = Some(key.into());
        self
    }
    /// Adds a circuit breaker for each endpoint or for the whole upstream, depending on its
    /// `scope`.
    pub fn breaker(mut self, config: BreakerConfig) -> Self {
        self.breaker = Some(config);
        self
    }
    /// Enables endpoint health checks. Active checks run in a background task until the upstream is
    /// dropped.
    pub fn health_check(mut self, config: HealthConfig) -> Self {
        self.health = Some(config);
        self
    }
    /// Limits the number of concurrent requests.
    pub fn max_inflight(mut self, config: MaxInflightConfig) -> Self {
        self.inflight = Some(config);
        self
    }
    /// Adds a layer around each attempt, inside any previously added layers. The layer sees the
    /// final URL and headers, so it is suitable for request signing. It may change anything except
    /// the endpoint, and must preserve the request's extensions.
    ///
    /// If the layer reads the request body, failover works for bodies up to [`RetryConfig`]'s
    /// `max_body`.
    pub fn layer<L>(mut self, layer: L) -> Self
    where
        L: Layer<Pipeline> + Send + Sync + 'static,
        L::Service: CompatibleService,
    {
        self.layers.push(PipelineLayer::new(layer));
        self
    }
    /// Sets the upstream timeouts.
    pub fn timeouts(mut self, config: &TimeoutsConfig) -> Self {
        self.timeouts = self.timeouts.overridden_by(config);
        self
    }
    /// Sets the limits for idle connections and for response headers.
    pub fn connections(mut self, config: ConnectionsConfig) -> Self {
        self.connections = config;
        self
    }
    /// Sets the HTTP version.
    pub fn protocol(mut self, protocol: Protocol) -> Self {
        self.protocol = protocol;
        self
    }
    /// Translates gRPC-Web to gRPC. The endpoints must speak HTTP/2.
    pub fn grpc_web(mut self, translate: bool) -> Self {
        self.grpc_web = translate;
        self
    }
    /// Sends a PROXY protocol header at the start of each connection. Connections are then not
    /// shared between different client addresses.
    pub fn proxy_protocol(mut self, version: ProxyProtocol) -> Self {
        self.proxy_protocol = version;
        self
    }
    /// Sets TLS for `https://` endpoints.
    pub fn tls(self, config: TlsConfig) -> Self {
        self.tls_from(config, TlsFields::Service)
    }
    /// Sets the gateway's name in the `Via` header. The default is a random name per process.
    pub fn via(mut self, via: Via) -> Self {
        self.via = Some(via);
        self
    }
    /// Sends the client's `Host` instead of the endpoint's.
    pub fn preserve_host(mut self, preserve: bool) -> Self {
        self.preserve_host = preserve;
        self
    }
    /// Buffers request bodies of unknown length in memory, and sends them with `Content-Length`.
    /// Such a body gets 413 if it exceeds `max_bytes`. Other bodies and gRPC calls still stream.
    pub fn request_buffer(mut self, max_bytes: u64) -> Self {
        self.request_buffer = Some(max_bytes);
        self
    }
    /// Removes the query string from requests.
    pub fn disable_query_params(mut self, disable: bool) -> Self {
        self.drop_query = disable;
        self
    }
    /// Sets whether to rewrite the `Location` header of redirects: `true` (the default), `false` or
    /// a [`RewriteLocation`].
    ///
    /// Redirects to the endpoint's own address are rewritten to the address that the client
    /// requested, and redirects to the requested host stay on HTTPS. This requires
    /// [`Client::address`](crate::exchange::Client::address), which a gateway sets.
    pub fn rewrite_location(mut self, rewrite: impl Into<RewriteLocation>) -> Self {
        self.rewrite_location = rewrite.into();
        self
    }
    /// Rewrites the `Path` attribute of response cookies whose path is `from` or below it. The
    /// longest matching prefix wins.
    pub fn cookie_path(mut self, from: impl Into<String>, to: impl Into<String>) -> Self {
        self.cookie_paths.push((from.into(), to.into()));
        self
    }
    /// Changes the `Domain` of cookies in responses. An empty `to` removes it.
    pub fn cookie_domain(mut self, from: impl Into<String>, to: impl Into<String>) -> Self {
        self.cookie_domains.push((from.into(), to.into()));
        self
    }
    /// Sets the letter case of header names in HTTP/1 requests.
    pub fn header_case(mut self, case: HeaderCase) -> Self {
        self.header_case = case;
        self
    }
    /// Omits the `Via` header from requests and responses. `CDN-Loop` is added to requests instead.
    pub fn hide_dgate_headers(mut self, hide: bool) -> Self {
        self.hide = hide;
        self
    }
    /// Removes request headers that reveal the client's IP address, consumer, cookies or referring
    /// page, along with the request ID, `Via` and trace headers. `CDN-Loop` is added for loop
    /// detection. A [layer](Self::layer) can set the removed headers again.
    pub fn hide_client(mut self, hide: bool) -> Self {
        self.hide_client = hide;
        self
    }
    /// Sets the resolver for host names. The default uses the system's DNS servers and
    /// `/etc/hosts`.
    pub fn resolver(mut self, resolver: Arc<dyn Resolve>) -> Self {
        self.resolver = Some(resolver);
        self
    }
    /// Sets the namespace and the name for logs, metrics and `dgate status`.
    ///
    /// The default is the namespace `default` and the first primary endpoint's host and port, or
    /// the name `discovered` without one. Upstreams with the same name share their statistics.
    pub fn named(mut self, namespace: impl Into<String>, name: impl Into<String>) -> Self {
        self.name = Some((namespace.into(), name.into()));
        self
    }
    /// Omits the [default name](Self::named), so that the upstream has no endpoint metrics and does
    /// not affect `dgate status`. Use it for a plugin's private client, or for an upstream that
    /// serves only one request.
    pub fn unmonitored(mut self) -> Self {
        self.is_unmonitored = true;
        self
    }
    /// Reuses an older upstream's idle connections and its circuit breaker, health check and limit
    /// state, wherever the settings are unchanged.
    pub fn inherit(mut self, previous: &Upstream) -> Self {
        self.previous = Some(previous.clone());
        self
    }

    /// The namespace and name under which the upstream is monitored.
    fn monitored_name(&self, urls: &[EndpointUrl]) -> Option<(String, String)> {
        if self.name.is_some() || self.is_unmonitored {
            return self.name.clone();
        }
        let first_primary = self.urls.iter().position(|url| !url.is_backup);
        let name = match first_primary.and_then(|index| urls.get(index)) {
            Some(url) if url.target.is_unix() => url.target.origin(),
            Some(url) => format!("{}:{}", url.target.host(), url.target.port()),
            None => "discovered".to_owned(),
        };
        Some(("default".to_owned(), name))
    }

    /// Returns the settings for later endpoint list updates, or `None` if updates are not allowed.
    /// `urls` are the parsed forms of `self.urls`.
    fn discovery_rules(&self, urls: &[EndpointUrl]) -> Option<Arc<DiscoveryRules>> {
        // Only configured services have these settings.
        if self.allows_tcp || self.require_auth.is_some() {
            return None;
        }
        let active = self
            .health
            .as_ref()
            .and_then(|health| health.active.as_ref());
        let uses_grpc = self.grpc_web || active.is_some_and(|active| active.grpc.is_some());
        let backups = urls
            .iter()
            .zip(&self.urls)
            .filter(|(_, added)| added.is_backup);
        let backups = backups.map(|(url, _)| EndpointUrl {
            is_backup: true,
            ..url.clone()
        });
        Some(Arc::new(DiscoveryRules {
            first_list: (self.discovery.is_some() && urls.is_empty()).then(Default::default),
            backups: backups.collect(),
            runtime: tokio::runtime::Handle::try_current().ok(),
            needs_http2_urls: uses_grpc && self.protocol == Protocol::Auto,
        }))
    }

    fn cookie_rules(&self) -> Result<CookieRules, BoxError> {
        let mut rules = CookieRules::default();
        for (from, to) in &self.cookie_paths {
            rules.path(from, to)?;
        }
        for (from, to) in &self.cookie_domains {
            rules.domain(from, to)?;
        }
        Ok(rules)
    }

    /// Returns whether an older client's connections and health checks can be reused. The header
    /// case must match too, because running health checks keep using the older client.
    fn can_reuse(&self, client: &Client) -> bool {
        client.header_case == self.header_case
            && client.protocol == self.protocol
            && client.proxy_protocol == self.proxy_protocol
            && client.https_proxy == self.https_proxy
            && client.tls.has_settings(&self.tls)
    }

    /// Builds the upstream. It does not connect yet.
    ///
    /// # Errors
    /// An invalid URL, or invalid settings for TLS, connections, health checks or cookies.
    pub fn build(self) -> Result<Upstream, BoxError> {
        self.connections.check_header_limit()?;
        self.balancing.check_sticky()?;
        self.balancing.check_sticky_key()?;
        let mut hide_client_from = None;
        if self.hide_client {
            Self::check_hide_client(self.proxy_protocol)?;
            let name = self.name.as_ref().map_or("", |(_, name)| name);
            hide_client_from = Some(name.into());
        }
        if self.grpc_web {
            Self::check_grpc_web(self.protocol, self.urls.iter().map(|url| url.text.as_str()))?;
        }
        let texts = self.urls.iter().map(|url| url.text.as_str());
        Self::check_grpc_health(self.health.as_ref(), self.protocol, texts)?;
        let mut urls = Vec::with_capacity(self.urls.len());
        let has_primary = self.urls.iter().any(|url| !url.is_backup);
        for url in &self.urls {
            let target = if self.allows_tcp {
                Target::service_endpoint(&url.text)?
            } else {
                Target::endpoint(&url.text)?
            };
            urls.push(EndpointUrl {
                target,
                weight: url.weight,
                is_backup: url.is_backup && (has_primary || self.discovery.is_some()),
            });
        }
        Self::check_one_kind(self.urls.iter().map(|url| url.text.as_str()))?;
        let cookies = self.cookie_rules()?;
        let previous = self.previous.as_ref().map(Upstream::parts);
        let monitored_name = self.monitored_name(&urls);
        let discovery_rules = self.discovery_rules(&urls);
        if let Some(previous) = previous
            && self.discovery.is_some()
            && !has_primary
        {
            urls.extend(previous.endpoints.primary_urls());
        }
        let host_advice = match previous {
            Some(previous) => previous.forward.host_advice.clone(),
            None => Arc::new(PreserveHostHint::new(self.name.clone())),
        };
        let previous = previous.filter(|previous| self.can_reuse(previous.endpoints.client()));
        let client = Client {
            protocol: self.protocol,
            proxy_protocol: self.proxy_protocol,
            header_case: self.header_case,
            limits: ConnectionLimits::from_config(&self.connections),
            tls: match previous {
                Some(previous) => previous.endpoints.client().tls.clone(),
                None => Arc::new(Tls::new(self.tls, self.tls_fields)?),
            },
            resolver: self.resolver.unwrap_or_else(SystemResolver::shared),
            https_proxy: self.https_proxy,
            filter: connection_filter(),
        };
        let breaker = |scope: Scope| {
            let config = self.breaker.clone().filter(|config| config.scope == scope);
            config.map(|config| BreakerConfig {
                fallback: None,
                ..config
            })
        };
        // Scope the key to the service, so that services with the same `sticky_key`, cookie name
        // and endpoints do not overwrite each other's sessions.
        let configured_key = self.balancing.sticky_key.as_ref().map(|text| {
            let (namespace, name) = self.name.clone().unwrap_or_default();
            format!("{namespace}/{name}/{text}").into_bytes()
        });
        let require_auth = self.require_auth.map(|policy| {
            let service = self.name.as_ref().map(|(_, name)| name.clone());
            let targets = urls.iter().map(|url| &url.target);
            Arc::new(AuthRequirement::new(policy, service, targets))
        });
        // Only application code builds an upstream on a worker, and it may keep it for the next
        // gateway.
        let owner = if is_worker() {
            Owner::default()
        } else {
            Owner::current()
        };
        let via = match self.via {
            Some(via) => ViaName::Fixed(via),
            None if owner.is_application() => ViaName::OfCallingGateway,
            None => ViaName::Fixed(Via::current().clone()),
        };
        let config = EndpointsConfig {
            // An unnamed upstream without endpoints is a general HTTP client.
            records_hook_targets: self.name.is_some() || !urls.is_empty(),
            has_custom_policy: self.custom_policy.is_some(),
            balancing: self.balancing,
            sticky_key: configured_key.or(self.sticky_key),
            breaker: breaker(Scope::Endpoint),
            health: self.health,
            name: monitored_name,
            client: Arc::new(client),
            owner,
        };
        let live = self.live.as_ref().map(Upstream::parts);
        let retry = self
            .retry
            .map(|config| retry_policy(config, previous, live));
        let protection = config.owner.run(|| {
            Protection::new(
                breaker(Scope::Service),
                self.inflight,
                self.inflight_zone,
                previous.map(|previous| &*previous.protection),
                live.map(|live| &*live.protection),
                config.names(""),
            )
        });
        let endpoints =
            Endpoints::new(config, urls, previous.map(|previous| &*previous.endpoints))?;
        if let Some(lists) = self.discovery
            && let Some(rules) = discovery_rules.clone()
        {
            let task = discovery::follow(lists.into_inner(), rules, Arc::downgrade(&endpoints));
            endpoints.start_discovery(task)?;
        }
        Ok(Upstream::new(UpstreamParts {
            discovery: discovery_rules,
            custom_policy: self.custom_policy,
            forward: ForwardLayer {
                via,
                keep_query: !self.drop_query,
                preserve_host: self.preserve_host,
                hide_via: self.hide,
                hide_client_from,
                rewrite_location: self.rewrite_location,
                cookies: (!cookies.is_empty()).then(|| Arc::new(cookies)),
                keeps_headers: endpoints.reads_headers(),
                host_advice,
            },
            endpoints,
            protection,
            require_auth,
            request_buffer: self.request_buffer.map(RequestBuffer::new).map(Arc::new),
            retry,
            fallback: self
                .breaker
                .and_then(|config| FallbackLayer::fixed(&config.fallback?)),
            custom: CustomLayers::new(&self.layers),
            grpc_web: self.grpc_web,
            strip_rule: StripRule::Segments(0),
            timeouts: self.timeouts,
        }))
    }
}

// For inner crates only.
#[doc(hidden)]
impl UpstreamBuilder {
    /// Like [`Self::tls`], but error messages refer to the settings given by `fields` instead of a
    /// service's.
    pub fn tls_from(mut self, config: TlsConfig, fields: TlsFields) -> Self {
        self.tls = config;
        self.tls_fields = fields;
        self
    }

    /// Connects through an outbound proxy, or directly with `None`.
    pub fn outbound_proxy(mut self, proxy: Option<Arc<HttpsProxy>>) -> Self {
        self.https_proxy = proxy;
        self
    }

    /// Enforces a service's `require_auth`. Request handlers run before it, so a route needs
    /// `RouteInfo::may_require_auth`.
    pub fn require_auth(mut self, policy: RequireAuthLayer) -> Self {
        self.require_auth = Some(policy);
        self
    }

    /// Shares the `max_inflight` slots with the gateway's other upstreams that have the same zone
    /// and limit.
    pub fn inflight_zone(mut self, zone: String) -> Self {
        self.inflight_zone = Some(zone);
        self
    }

    /// Makes this upstream a rollout candidate for `live`. They share the `max_inflight` slots and
    /// the retry budget, even if their settings differ.
    pub fn candidate_of(mut self, live: &Upstream) -> Self {
        self.live = Some(live.clone());
        self
    }

    /// Checks that all URLs support HTTP/2, which [`Self::grpc_web`] requires.
    ///
    /// # Errors
    /// Returns the validation message for `grpc_web`.
    pub fn check_grpc_web<'a>(
        protocol: Protocol,
        urls: impl Iterator<Item = &'a str>,
    ) -> Result<(), &'static str> {
        if !can_speak_http2(protocol, urls) {
            return Err(
                "`grpc_web` needs a service that speaks HTTP/2: use h2c:// URLs or `protocol: h2c` without TLS, or https:// URLs without `protocol: http1`",
            );
        }
        Ok(())
    }

    /// Checks that the other settings allow a gRPC health check, if there is one.
    ///
    /// # Errors
    /// Returns the validation message for `health_check.active.grpc`.
    pub fn check_grpc_health<'a>(
        health: Option<&HealthConfig>,
        protocol: Protocol,
        urls: impl Iterator<Item = &'a str>,
    ) -> Result<(), &'static str> {
        let active = health.and_then(|health| health.active.as_ref());
        let Some(active) = active.filter(|active| active.grpc.is_some()) else {
            return Ok(());
        };
        let default = ActiveConfig::default();
        if active.path != default.path {
            return Err(
                "a gRPC health check does not support `path`: remove it, and name the service in `grpc.service`",
            );
        }
        if active.statuses != default.statuses {
            return Err("a gRPC health check expects `SERVING`: remove `statuses`");
        }
        if !can_speak_http2(protocol, urls) {
            return Err(
                "a gRPC health check needs a service that speaks HTTP/2: use h2c:// URLs or `protocol: h2c` without TLS, or https:// URLs without `protocol: http1`",
            );
        }
        Ok(())
    }

    /// Checks that the other settings allow [`Self::hide_client`].
    ///
    /// # Errors
    /// Returns the validation message for `hide_client`.
    pub fn check_hide_client(proxy_protocol: ProxyProtocol) -> Result<(), &'static str> {
        if proxy_protocol != ProxyProtocol::default() {
            return Err(
                "`proxy_protocol` sends the client's address, which `hide_client` hides: remove one of them",
            );
        }
        Ok(())
    }

    /// Allows `tcp://` URLs. An upstream with such URLs supports only [`Upstream::connect_tcp`] and
    /// rejects HTTP requests.
    pub fn allow_tcp(mut self) -> Self {
        self.allows_tcp = true;
        self
    }

    /// Checks that either all URLs or none have the scheme `tcp`.
    ///
    /// # Errors
    /// Returns the validation message for the URL list.
    pub fn check_one_kind<'a>(urls: impl Iterator<Item = &'a str>) -> Result<(), &'static str> {
        let mut kinds = urls.map(Target::is_tcp_url);
        let first = kinds.next();
        if kinds.all(|is_tcp| Some(is_tcp) == first) {
            return Ok(());
        }
        Err(
            "a service cannot mix tcp:// URLs (for streams) with HTTP URLs (for routes): use two services",
        )
    }
}

/// Whether the settings allow HTTP/2 for all URLs.
fn can_speak_http2<'a>(protocol: Protocol, urls: impl Iterator<Item = &'a str>) -> bool {
    let mut targets = urls.filter_map(|url| Target::endpoint(url).ok());
    match protocol {
        Protocol::Http1 => false,
        Protocol::Auto => targets.all(|target| target.https() || target.h2c()),
        Protocol::Http2 | Protocol::H2c => true,
    }
}

/// Reuses the retry policy of `previous` if it is unchanged. Otherwise creates a policy that shares
/// `live`'s retry budget.
fn retry_policy(
    config: RetryConfig,
    previous: Option<&UpstreamParts>,
    live: Option<&UpstreamParts>,
) -> Arc<RetryPolicy> {
    if let Some(previous) = previous
        && let Some(policy) = &previous.retry
        && *policy.config() == config
    {
        return policy.clone();
    }
    let mut policy = RetryPolicy::new(config);
    if let Some(live) = live
        && let Some(live_policy) = &live.retry
    {
        policy = policy.sharing_with(live_policy);
    }
    Arc::new(policy)
}
