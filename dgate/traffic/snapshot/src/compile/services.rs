//! Compiles services to upstreams. An upstream keeps its connections while its service is
//! unchanged.

use super::super::destination::{AuthRule, Destination, Endpoint};
use super::super::upstream::{client_builder, outbound_proxy};
use super::lineage::Lineage;
use super::{Compilation, Warning, secrets, tcp_services};
use dgate_core::Upstream;
use dgate_core::internal::exchange::ServiceDetails;
use dgate_core::internal::upstream::CookieRules;
use dgate_core::upstream::{Balancing, TlsConfig, UpstreamBuilder};
use dgate_model::config::join;
use dgate_model::resource::{self, Key, Kind, MissingResource, Spec, Stored};
use serde_json::Value as Json;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

/// Retires an upstream when the last snapshot that contains it is dropped. In-flight requests do
/// not hold a lease.
pub(super) struct UpstreamLease {
    upstream: Upstream,
    has_exported_routes: Arc<AtomicBool>,
}

impl std::ops::Deref for UpstreamLease {
    type Target = Upstream;

    fn deref(&self) -> &Upstream {
        &self.upstream
    }
}

impl Drop for UpstreamLease {
    fn drop(&mut self) {
        if !self.has_exported_routes.load(Relaxed) {
            self.upstream.retire();
        }
    }
}

/// A service with its upstream.
#[derive(Clone)]
pub(super) struct ServiceArtifact {
    pub(super) stored: Arc<Stored>,
    /// The service that takes over when its circuit is open.
    pub(super) fallback: Option<Arc<Stored>>,
    pub(super) upstream: Arc<UpstreamLease>,
    pub(super) lineage: Lineage,
    /// The secrets that the service's TLS key and proxy password reference.
    pub(super) secrets: Vec<Arc<Stored>>,
    /// The secrets that the service's plugins reference.
    pub(super) plugin_secrets: Vec<Arc<Stored>>,
    /// The parsed URLs, for comparison with other services.
    pub(super) endpoints: Arc<[Endpoint]>,
    require_auth: Option<Arc<AuthRule>>,
    pub(super) warnings: Vec<Warning>,
}

impl ServiceArtifact {
    /// Returns whether the service has an endpoint at this local address.
    pub(super) fn is_at(&self, address: SocketAddr) -> bool {
        self.endpoints
            .iter()
            .any(|endpoint| endpoint.is_at(address))
    }

    pub(super) fn requires_auth(&self) -> bool {
        self.require_auth.is_some()
    }

    pub(super) fn destination(&self, name: Option<Arc<str>>) -> Destination {
        Destination::service(name, self.endpoints.clone(), self.require_auth.clone())
    }

    /// The lineage of the next version of this service.
    fn next_lineage(&self, stored: &Arc<Stored>, secrets: &[Arc<Stored>]) -> Lineage {
        if !secrets::are_same_versions(&self.secrets, secrets) {
            return Lineage::new();
        }
        if Arc::ptr_eq(&self.stored, stored) {
            return self.lineage.clone();
        }
        match (&self.stored.spec, &stored.spec) {
            (Spec::Service(old), Spec::Service(new)) => self.lineage.after_change(old, new),
            _ => Lineage::new(),
        }
    }

    /// Whether both were compiled from the same resources.
    pub(super) fn is_same(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.stored, &other.stored)
            && secrets::are_same_versions(&self.secrets, &other.secrets)
    }
}

impl super::Artifacts {
    pub(crate) fn destination_of(&self, service: &Key) -> Option<Destination> {
        let (name, service) = self
            .services
            .get(&service.namespace)?
            .get_key_value(&*service.name)?;
        Some(service.destination(Some(name.clone())))
    }

    /// The services with `require_auth`, sorted.
    pub(crate) fn services_requiring_auth(&self) -> Vec<(&Key, Destination)> {
        let keys = self.requiring_auth.iter().map(|(key, ())| key);
        let services = keys.filter_map(|key| Some((key, self.destination_of(key)?)));
        services
            .filter(|(_, service)| service.require_auth.is_some())
            .collect()
    }

    /// Returns a service's upstream, or `None` if the service does not exist or failed to compile.
    pub(crate) fn upstream(&self, namespace: &str, service: &str) -> Option<&Upstream> {
        let service = self.services.get(namespace)?.get(service)?;
        Some(&service.upstream)
    }
}

/// The URLs that a service lists without `backup`.
fn primary_urls(spec: &resource::Service) -> std::collections::HashSet<&str> {
    let primaries = spec.urls.iter().filter(|endpoint| !endpoint.is_backup());
    primaries.map(resource::Endpoint::url).collect()
}

/// Returns what modules read in `ctx.service`.
pub(super) fn service_details(service: &resource::Service) -> ServiceDetails {
    ServiceDetails {
        tags: service.tags.clone(),
        urls: service.urls.iter().map(|e| e.url().to_owned()).collect(),
        backups: backup_urls(service),
    }
}

/// The URLs that serve only as backups. Without a primary, `backup` has no effect.
fn backup_urls(service: &resource::Service) -> Vec<String> {
    if !service.urls.iter().any(resource::Endpoint::is_backup) {
        return Vec::new();
    }
    let primaries = primary_urls(service);
    if primaries.is_empty() {
        return Vec::new();
    }
    let urls = service.urls.iter().map(resource::Endpoint::url);
    urls.filter(|url| !primaries.contains(url))
        .map(str::to_owned)
        .collect()
}

/// Returns warnings about settings that other settings make ineffective.
fn no_effect_warnings(key: &Key, spec: &resource::Service) -> Vec<Warning> {
    let urls = spec
        .urls
        .iter()
        .filter_map(|url| dgate_core::Target::service_endpoint(url.url()).ok());
    let mut details: Vec<_> = urls
        .filter(|url| url.has_srv_name() && !url.is_srv())
        .map(|url| {
            format!(
                "`{}` has a port, so it is an ordinary host name: remove the port to use its SRV records",
                url.authority()
            )
        })
        .collect();
    let balancing = &spec.load_balancer;
    if balancing.policy == Balancing::Hash && balancing.slow_start.get().is_some() {
        let detail = "`slow_start` has no effect with `policy: hash`: remove it, or use `sticky` with another policy";
        details.push(detail.to_owned());
    }
    if !spec.urls.is_empty() && spec.urls.iter().all(resource::Endpoint::is_backup) {
        let detail = "`backup` has no effect, because it is set on all endpoints: remove it from the primary endpoints";
        details.push(detail.to_owned());
    }
    if !spec.urls.is_empty() && spec.urls.iter().all(|endpoint| endpoint.weight() == 0) {
        let detail = "all endpoints have weight 0, so none is drained and they receive requests again: give one a weight above 0, or add the `mock` plugin to stop the traffic";
        details.push(detail.to_owned());
    }
    let primaries = primary_urls(spec);
    let is_listed_twice =
        |endpoint: &resource::Endpoint| endpoint.is_backup() && primaries.contains(endpoint.url());
    if let Some(at) = spec.urls.iter().position(is_listed_twice) {
        details.push(format!(
            "`backup` has no effect in item {} of `urls`, because its URL is also listed without it: remove one of the two",
            at + 1
        ));
    }
    let is_socket = |endpoint: &resource::Endpoint| endpoint.url().starts_with("unix:");
    if spec.outbound_proxy.is_some() && !spec.urls.is_empty() && spec.urls.iter().all(is_socket) {
        details.push("`outbound_proxy` has no effect with `unix:` URLs: remove it".to_owned());
    }
    details.extend(tcp_services::ineffective_settings(spec));
    let warning = |detail| Warning {
        key: key.clone(),
        detail,
    };
    details.into_iter().map(warning).collect()
}

impl Compilation<'_> {
    pub(super) fn compile_service(
        &mut self,
        key: &Key,
        stored: &Arc<Stored>,
        spec: &resource::Service,
    ) {
        self.check_fallback(key, spec);
        let same_generation = self
            .old
            .filter(|o| o.generation == self.artifacts.generation);
        let previous = self
            .old
            .and_then(|o| o.services.get(&key.namespace)?.get(&*key.name));
        let secrets = self.find_secrets(&key.namespace, secrets::names_in_resource(stored));
        let upstream = match previous {
            Some(previous)
                if Arc::ptr_eq(&previous.stored, stored)
                    && secrets::are_same_versions(&previous.secrets, &secrets)
                    && same_generation.is_some() =>
            {
                Some(previous.upstream.clone())
            }
            _ => self
                .build_upstream(key, spec, previous.map(|previous| &**previous.upstream))
                .map(|upstream| {
                    Arc::new(UpstreamLease {
                        upstream,
                        has_exported_routes: self.compiler.has_exported_routes.clone(),
                    })
                }),
        };
        if let Some(upstream) = upstream {
            let artifact = ServiceArtifact {
                stored: stored.clone(),
                fallback: self.fallback_of(key, stored),
                lineage: previous.map_or_else(Lineage::new, |previous| {
                    previous.next_lineage(stored, &secrets)
                }),
                upstream,
                secrets,
                plugin_secrets: self
                    .find_secrets(&key.namespace, secrets::names_in_plugins(&spec.plugins)),
                endpoints: Endpoint::all_of(spec),
                require_auth: AuthRule::from_service(spec),
                warnings: no_effect_warnings(key, spec),
            };
            if artifact.requires_auth() {
                self.artifacts.requiring_auth.insert(key.clone(), ());
            }
            let name = key.name.as_str().into();
            self.artifacts
                .services
                .update(&key.namespace, |all| all.insert(name, artifact));
        }
    }

    /// Returns a service's TLS settings with the secrets in `client_key` resolved.
    fn tls(&mut self, key: &Key, spec: &resource::Service) -> Option<TlsConfig> {
        let mut tls = spec.tls.clone().unwrap_or_default();
        if let Some(text) = tls.client_key.take() {
            let resolved =
                self.resolve_secrets(&key.namespace, &Json::String(text), "/tls/client_key");
            let is_valid = resolved.problems.is_empty();
            for error in resolved.problems {
                self.report(key, error);
            }
            if !is_valid {
                return None;
            }
            tls.client_key = resolved.config.as_str().map(str::to_owned);
        }
        Some(tls)
    }

    /// Checks the fallback of a service. This also runs for an unchanged service, because the
    /// fallback service may have been deleted.
    fn check_fallback(&mut self, key: &Key, spec: &resource::Service) {
        let breaker = spec.circuit_breaker.as_ref();
        let Some(fallback) = breaker.and_then(|b| b.fallback.as_ref()) else {
            return;
        };
        let has_response = fallback.status.is_some() || fallback.body.is_some();
        let at = "/circuit_breaker/fallback";
        let Some(name) = &fallback.service else {
            if !has_response {
                let detail = "a fallback needs `status`, `body` or both, or `service`";
                self.invalid(key, at, detail);
            }
            return;
        };
        if has_response {
            let detail =
                "a fallback is a fixed response (`status`, `body`) or a `service`, not both";
            self.invalid(key, at, detail);
        }
        let at = format!("{at}/service");
        if *name == spec.name {
            self.invalid(key, at, "a service cannot be its own fallback");
            return;
        }
        let Some(other) = self
            .state
            .get(&Key::new(Kind::Service, &*key.namespace, &**name))
        else {
            let missing = MissingResource::new(Kind::Service, &key.namespace, name);
            self.report(key, missing.at(at));
            return;
        };
        if other.spec.is_tcp_service() && !tcp_services::is_tcp(spec) {
            let detail = format!(
                "service `{name}` has tcp:// URLs, so it cannot handle HTTP requests: use an HTTP service"
            );
            self.invalid(key, at, detail);
        }
    }

    /// Reports all invalid service fields except the TLS settings. Returns whether the service is
    /// valid.
    fn validate_service(&mut self, key: &Key, spec: &resource::Service) -> bool {
        let mut is_valid = true;
        for (at, endpoint) in spec.urls.iter().enumerate() {
            if let Err(error) = dgate_core::Target::service_endpoint(endpoint.url()) {
                self.invalid(key, format!("/urls/{at}"), error.to_string());
                is_valid = false;
            }
        }
        let urls = spec.urls.iter().map(|endpoint| endpoint.url());
        if let Err(detail) = UpstreamBuilder::check_one_kind(urls) {
            self.invalid(key, "/urls", detail);
            return false;
        }
        let unsupported = tcp_services::unsupported_settings(spec);
        if !unsupported.is_empty() {
            for (pointer, detail) in unsupported {
                self.invalid(key, pointer, detail);
            }
            return false;
        }
        let urls = spec.urls.iter().map(|endpoint| endpoint.url());
        if let Some(detail) = resource::protocol(spec.protocol, urls) {
            self.invalid(key, "/protocol", detail);
            is_valid = false;
        }
        if spec.load_balancer.on.is_some() && spec.load_balancer.policy != Balancing::Hash {
            let detail = "`on` is only valid with `policy: hash`";
            self.invalid(key, "/load_balancer/on", detail);
            is_valid = false;
        }
        if let Err(detail) = spec.load_balancer.check_sticky() {
            self.invalid(key, "/load_balancer/sticky", detail);
            is_valid = false;
        }
        if let Err(detail) = spec.load_balancer.check_sticky_key() {
            self.invalid(key, "/load_balancer/sticky_key", detail);
            is_valid = false;
        }
        let urls = spec.urls.iter().map(|endpoint| endpoint.url());
        if spec.grpc_web
            && let Err(detail) = UpstreamBuilder::check_grpc_web(spec.protocol, urls)
        {
            self.invalid(key, "/grpc_web", detail);
            is_valid = false;
        }
        let urls = spec.urls.iter().map(|endpoint| endpoint.url());
        let health = spec.health_check.as_ref();
        if let Err(detail) = UpstreamBuilder::check_grpc_health(health, spec.protocol, urls) {
            self.invalid(key, "/health_check/active/grpc", detail);
            is_valid = false;
        }
        if spec.hide_client
            && let Err(detail) = UpstreamBuilder::check_hide_client(spec.proxy_protocol)
        {
            self.invalid(key, "/hide_client", detail);
            is_valid = false;
        }
        let connections = spec.connections.clone().unwrap_or_default();
        if let Err(detail) = connections.check_header_limit() {
            self.invalid(key, "/connections/max_response_header_bytes", detail);
            is_valid = false;
        }
        let retry = spec.retry.clone().unwrap_or_default();
        for (at, method) in retry.methods.iter().enumerate() {
            is_valid &= self
                .method(key, &format!("/retry/methods/{at}"), method)
                .is_some();
        }
        for (from, to) in &spec.cookie_path {
            if let Err(error) = CookieRules::default().path(from, to) {
                self.invalid(key, join("/cookie_path", from), error.to_string());
                is_valid = false;
            }
        }
        for (from, to) in &spec.cookie_domain {
            if let Err(error) = CookieRules::default().domain(from, to) {
                self.invalid(key, join("/cookie_domain", from), error.to_string());
                is_valid = false;
            }
        }
        if spec.inflight_zone.is_some() && spec.max_inflight.is_none() {
            let detail = "`inflight_zone` needs `max_inflight`: set a limit, or remove the zone";
            self.invalid(key, "/inflight_zone", detail.to_owned());
            is_valid = false;
        }
        if spec.request_buffer.is_some_and(|size| size.bytes() == 0) {
            let detail = "`request_buffer` must be larger than 0: remove it to disable buffering";
            self.invalid(key, "/request_buffer", detail.to_owned());
            is_valid = false;
        }
        is_valid
    }

    /// Validates a service and builds its upstream. `older` is the same service's upstream in the
    /// previous snapshot.
    fn build_upstream(
        &mut self,
        key: &Key,
        spec: &resource::Service,
        older: Option<&Upstream>,
    ) -> Option<Upstream> {
        if !self.validate_service(key, spec) {
            return None;
        }
        let tls = self.tls(key, spec)?;
        if let Some(name) = spec
            .outbound_proxy
            .as_ref()
            .and_then(|proxy| proxy.password_secret())
            && self
                .state
                .get(&Key::new(Kind::Secret, &*key.namespace, name))
                .is_none()
        {
            let missing = MissingResource::new(Kind::Secret, &key.namespace, name);
            self.report(key, missing.at("/outbound_proxy/password"));
            return None;
        }
        let proxy = match outbound_proxy(spec, self.state) {
            Ok(proxy) => proxy,
            Err(error) => {
                self.invalid(
                    key,
                    format!("/outbound_proxy{}", error.pointer),
                    error.detail,
                );
                return None;
            }
        };
        let mut builder = client_builder(spec)
            .outbound_proxy(proxy)
            .allow_tcp()
            .named(&*key.namespace, &*key.name)
            .load_balancer(spec.load_balancer.clone())
            .resolver(self.compiler.resolvers.clone())
            .retry(spec.retry.clone().unwrap_or_default())
            .connections(spec.connections.clone().unwrap_or_default())
            .grpc_web(spec.grpc_web)
            .tls(tls);
        if spec.load_balancer.sticky.is_some() {
            // The derived key cannot become stale: when the state's key changes, as when a node
            // joins a cluster, no service is reused.
            let purpose: [&[u8]; 3] = [b"sticky", key.namespace.as_bytes(), key.name.as_bytes()];
            builder = builder.sticky_key(self.state.derive_key(&purpose));
        }
        match spec.require_auth.layer() {
            Ok(Some(policy)) => builder = builder.require_auth(policy),
            Ok(None) => {}
            Err(error) => {
                self.invalid(key, "/require_auth", format!("`require_auth`: {error}"));
                return None;
            }
        }
        if let Some(breaker) = &spec.circuit_breaker {
            builder = builder.breaker(breaker.clone());
        }
        if let Some(health) = &spec.health_check {
            builder = builder.health_check(health.clone());
        }
        if let Some(limit) = &spec.max_inflight {
            builder = builder.max_inflight(limit.clone());
        }
        if let Some(zone) = &spec.inflight_zone {
            builder = builder.inflight_zone(format!("{}/{zone}", key.namespace));
        }
        for layer in &self.compiler.upstream_layers {
            builder = builder.layer(layer.clone());
        }
        if let Some(via) = &self.compiler.globals.via {
            builder = builder.via(via.clone());
        }
        if let Some(older) = older {
            builder = builder.inherit(older);
        }
        let live = self.live.and_then(|live| live.services.get(&key.namespace));
        if let Some(live) = live.and_then(|services| services.get(&*key.name)) {
            builder = builder.candidate_of(&live.upstream);
        }
        // URLs were checked above, so this is a TLS error.
        builder
            .build()
            .map_err(|error| self.invalid(key, "/tls", error.to_string()))
            .ok()
    }
}
