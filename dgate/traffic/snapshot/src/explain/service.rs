//! Explains a route's service: the state of its endpoints, the request that each would receive, and
//! the timeout and retry settings.

use super::super::compile::Artifacts;
use super::super::endpoint_states::EndpointStates;
use super::super::{CompiledRoute, stack, upstream};
use super::{clone_head, source_from_tags};
use dgate_api::explanation::{
    ExplainedEndpoint, ExplainedRetries, ExplainedService, ExplainedTimeouts, Explanation, Outcome,
};
use dgate_api::messages::EndpointState;
use dgate_core::layer::retry::Condition;
use dgate_core::layer::{RequireAuthLayer, UpstreamPathLayer};
use dgate_core::metrics::{Names, Seen, watched};
use dgate_core::pipeline::Answer;
use dgate_core::upstream::Via;
use dgate_core::{Body, BoxError, BoxFuture, Error, Exchange, Request, Response};
use dgate_core::{Pipeline, Target, Upstream, units};
use dgate_model::resource::{Route, Service};
use futures_util::FutureExt;
use http::{Method, header};
use serde::Serialize;
use std::collections::BTreeMap;
use std::time::Duration;
use tower_layer::layer_fn;

/// Maximum number of listed endpoints.
const MAX_ENDPOINTS: usize = 50;

/// Adds the route's service to the report, including a rejection if the request cannot be
/// forwarded.
pub(super) fn explain(
    route: &CompiledRoute,
    artifacts: &Artifacts,
    via: Option<&Via>,
    ctx: &Exchange,
    req: &Request,
    report: &mut Explanation,
) {
    let Some(resources) = &route.resources else {
        return;
    };
    let Some(spec) = resources.route_spec() else {
        return;
    };
    let Some(service) = resources.service_spec() else {
        return;
    };
    let Some(shared) = artifacts.upstream(&route.info.namespace, &service.name) else {
        return;
    };
    let upstream = upstream::for_route(shared, spec, &route.info.internals.prefixes);
    let forwarding = Forwarding {
        route,
        spec,
        service,
        via,
    };
    let states = endpoint_states(service);
    let (endpoints, omitted) = explain_endpoints(&forwarding, &states, ctx, req, report);
    let slow_start = service.load_balancer.slow_start_time();
    let breaker = service.circuit_breaker.as_ref();
    let explained = ExplainedService {
        name: service.name.clone(),
        source: source_from_tags(&service.tags),
        load_balancer: format_config_value(&service.load_balancer.policy),
        sticky: service.load_balancer.sticky.clone(),
        slow_start: slow_start.map(|time| units::Duration::from(time).to_string()),
        active_check: active_check(service),
        breaker: states.get("").and_then(|s| s.breaker).map(str::to_owned),
        fallback: breaker.and_then(|b| b.fallback.as_ref()?.service.clone()),
        endpoints,
        endpoints_omitted: omitted,
        timeouts: timeouts(route, &upstream),
        retries: retries(&upstream, req.method()),
    };
    let note = availability_note(&explained, service).or_else(|| failover_note(&explained));
    report.notes.extend(note);
    report.notes.extend(proxy_note(service, &upstream));
    let template = spec.upstream_path.as_deref().unwrap_or_default();
    if template.contains("{consumer.") {
        let note =
            "`upstream_path` contains consumer placeholders, which are empty in this explanation";
        report.notes.push(note.to_owned());
    }
    report.service = Some(explained);
}

/// Describes up to [`MAX_ENDPOINTS`] endpoints, and returns the number omitted.
fn explain_endpoints(
    forwarding: &Forwarding<'_>,
    states: &BTreeMap<String, Seen>,
    ctx: &Exchange,
    req: &Request,
    report: &mut Explanation,
) -> (Vec<ExplainedEndpoint>, usize) {
    let mut endpoints = Vec::new();
    let mut omitted = 0;
    let mut requires_auth = false;
    for declared in &forwarding.service.urls {
        let Ok(target) = Target::endpoint(declared.url()) else {
            continue;
        };
        let mut addresses = addresses(&target, states);
        let remaining = MAX_ENDPOINTS - endpoints.len();
        omitted += addresses.len().saturating_sub(remaining);
        addresses.truncate(remaining);
        if addresses.is_empty() {
            continue;
        }
        let upstream_request = forwarding.request_for(&target, declared.url(), ctx, req);
        if let Some(Err(error)) = &upstream_request
            && report.outcome == Outcome::Proxy
        {
            report.reject(error);
        }
        let upstream_request = upstream_request.and_then(Result::ok);
        requires_auth |= upstream_request
            .as_ref()
            .is_some_and(|upstream_request| upstream_request.requires_auth);
        for (url, state) in addresses {
            let mut upstream_request = upstream_request.clone();
            if state.srv.is_some()
                && let Some(srv_target) = parse_target(&url)
            {
                let result = forwarding.request_for(&srv_target, declared.url(), ctx, req);
                upstream_request = result.and_then(Result::ok);
            }
            // A weight of 0 disables all records of an SRV name.
            let weight = match &state.srv {
                Some(record) if declared.weight() > 0 => record.weight.into(),
                _ => declared.weight(),
            };
            endpoints.push(ExplainedEndpoint {
                url,
                weight,
                backup: declared.is_backup().then_some(true),
                priority: state.srv.as_ref().map(|record| record.priority),
                slow_start_percent: state.slow_start,
                health: state.health.map(str::to_owned),
                reason: state.reason,
                breaker: state.breaker.map(str::to_owned),
                upstream_url: upstream_request
                    .as_ref()
                    .map(|upstream_request| upstream_request.url.clone()),
                host: upstream_request.map(|upstream_request| upstream_request.host),
            });
        }
    }
    if requires_auth {
        explain_require_auth(forwarding, ctx, report);
    }
    (endpoints, omitted)
}

/// Explains how `require_auth` treats a request for a protected path.
fn explain_require_auth(forwarding: &Forwarding<'_>, ctx: &Exchange, report: &mut Explanation) {
    let result = if ctx.is_verified() {
        "the client's certificate or IP address satisfies it"
    } else if forwarding.route.order.checks().can_satisfy_require_auth() {
        "the request gets 403 unless a plugin authenticates it or allowlists its IP address"
    } else {
        if report.outcome == Outcome::Proxy {
            report.reject(&RequireAuthLayer::error());
        }
        "the route has no authentication, so the service rejects the request with 403"
    };
    let name = &forwarding.service.name;
    report.notes.push(format!(
        "`require_auth` of service `{name}` covers this path: {result}"
    ));
}

/// Returns a service's health and circuit breaker states, keyed by endpoint or host name. The empty
/// key holds the service's own state.
fn endpoint_states(service: &Service) -> BTreeMap<String, Seen> {
    // `Names` is `[namespace, service, endpoint]`.
    let is_relevant = |names: &Names| *names[0] == *service.namespace && *names[1] == *service.name;
    let service_states = watched()
        .into_iter()
        .filter(|(names, _)| is_relevant(names));
    let mut states: BTreeMap<_, _> = service_states
        .map(|(names, state)| (names[2].to_string(), state))
        .collect();
    let current = EndpointStates::read();
    for (names, verdict) in current.down() {
        if is_relevant(&names) {
            let state = states.entry(names[2].to_string()).or_default();
            state.health = Some(verdict.state.as_str());
            state.reason = verdict.reason;
        }
    }
    for names in current.unresolved().keys() {
        if is_relevant(names) {
            let state = states.entry(names[2].to_string()).or_default();
            state.health = Some(EndpointState::Unresolved.as_str());
        }
    }
    states
}

/// Parses the URL from an endpoint name of the form `URL (address)`.
fn parse_target(name: &str) -> Option<Target> {
    name.split(' ').next()?.parse().ok()
}

/// Expands a URL into its SRV records sorted by priority, or into its monitored IP addresses. Falls
/// back to the URL itself.
fn addresses(target: &Target, states: &BTreeMap<String, Seen>) -> Vec<(String, Seen)> {
    let is_relevant = |state: &Seen| {
        state
            .srv
            .as_ref()
            .is_some_and(|r| *r.name == *target.host())
    };
    let records = states
        .iter()
        .filter(|(_, state)| target.is_srv() && is_relevant(state));
    let mut records: Vec<_> = records
        .map(|(name, state)| (name.clone(), state.clone()))
        .collect();
    if !records.is_empty() {
        records.sort_by_key(|(_, state)| state.srv.as_ref().map(|record| record.priority));
        return records;
    }
    let url = target.to_string();
    let prefix = format!("{target} (");
    let resolved = states.range(prefix.clone()..);
    let resolved = resolved.take_while(|(name, _)| name.starts_with(&prefix));
    let resolved: Vec<_> = resolved
        .map(|(name, state)| (name.clone(), state.clone()))
        .collect();
    if !resolved.is_empty() {
        return resolved;
    }
    let mut state = states.get(&url).cloned().unwrap_or_default();
    state.health = states
        .get(target.host())
        .and_then(|host| host.health)
        .or(state.health);
    vec![(url, state)]
}

/// Returns a note if the service has no endpoints, an open circuit or no healthy endpoint.
fn availability_note(explained: &ExplainedService, service: &Service) -> Option<String> {
    let name = &explained.name;
    let endpoints = &explained.endpoints;
    if endpoints.is_empty() {
        return Some(format!(
            "service `{name}` has no endpoints, so the request gets 503 unless a hook chooses the upstream"
        ));
    }
    let all = |test: fn(&ExplainedEndpoint) -> bool| {
        explained.endpoints_omitted == 0 && endpoints.iter().all(test)
    };
    let is_open = explained.breaker.as_deref() == Some("open");
    if is_open || all(|endpoint| endpoint.breaker.as_deref() == Some("open")) {
        let breaker = service.circuit_breaker.as_ref();
        let result = match &explained.fallback {
            Some(other) => format!("goes to service `{other}`"),
            None if breaker.is_some_and(|b| b.fallback.is_some()) => "gets the fallback".to_owned(),
            None => "gets 503".to_owned(),
        };
        return Some(format!(
            "the circuit of service `{name}` is open now, so the request {result}"
        ));
    }
    all(|endpoint| endpoint.health.as_deref().is_some_and(|h| h != "healthy")).then(|| {
        format!("no endpoint of service `{name}` is healthy now, so all of them are tried")
    })
}

/// Returns a note on the URLs that use the service's outbound proxy, if it has one.
fn proxy_note(service: &Service, upstream: &Upstream) -> Option<String> {
    service.outbound_proxy.as_ref()?;
    let name = &service.name;
    let urls = service.urls.iter().take(MAX_ENDPOINTS);
    let targets = urls.filter_map(|endpoint| Target::endpoint(endpoint.url()).ok());
    let (proxied, direct): (Vec<_>, Vec<_>) =
        targets.partition(|target| upstream.outbound_proxy_for(target).is_some());
    let Some(first) = proxied.first() else {
        direct.first()?;
        return Some(format!(
            "service `{name}` connects directly, because HTTPS_PROXY is unset or its URLs bypass the outbound proxy"
        ));
    };
    let proxy = upstream.outbound_proxy_for(first)?;
    let mut note = format!("service `{name}` connects through {proxy}");
    if !direct.is_empty() {
        let origins: Vec<_> = direct.iter().map(Target::origin).collect();
        note += &format!(", but directly to {}", origins.join(", "));
    }
    Some(note)
}

/// Returns a note if the service has failed over to its backup endpoints.
fn failover_note(explained: &ExplainedService) -> Option<String> {
    let is_available = |endpoint: &&ExplainedEndpoint| {
        endpoint.weight > 0
            && endpoint.health.as_deref().is_none_or(|h| h == "healthy")
            && endpoint.breaker.as_deref() != Some("open")
    };
    let (backups, primaries): (Vec<_>, Vec<_>) = explained
        .endpoints
        .iter()
        .partition(|endpoint| endpoint.backup.is_some());
    let is_down = !primaries.is_empty() && !primaries.iter().any(is_available);
    let name = &explained.name;
    (explained.endpoints_omitted == 0 && is_down && backups.iter().any(is_available)).then(|| {
        format!("only the backups of service `{name}` are available now, so one of them gets the request")
    })
}

fn active_check(service: &Service) -> Option<String> {
    let active = service.health_check.as_ref()?.active.as_ref()?;
    let request = match &active.grpc {
        Some(grpc) if grpc.service.is_empty() => "gRPC for the whole server".to_owned(),
        Some(grpc) => format!("gRPC for {}", grpc.service),
        None => format!("GET {}", active.path),
    };
    Some(format!("{request} every {}", active.interval))
}

fn timeouts(route: &CompiledRoute, upstream: &Upstream) -> ExplainedTimeouts {
    let text = |limit: Option<Duration>| {
        limit.map_or("none".to_owned(), |time| {
            units::Duration::from(time).to_string()
        })
    };
    ExplainedTimeouts {
        connect: text(upstream.connect_timeout()),
        request: text(route.info.body_timeout),
        attempt: text(upstream.attempt_timeout()),
        idle: text(route.info.idle_timeout),
    }
}

fn retries(upstream: &Upstream, method: &Method) -> ExplainedRetries {
    let never = |detail| ExplainedRetries {
        attempts: 0,
        detail,
    };
    let retry = match upstream.retry_policy() {
        Some(policy) if !policy.config().on.is_empty() => policy.config(),
        _ => return never("retries are disabled".to_owned()),
    };
    let unlisted = format!("because {method} is not in `retry.methods`");
    let detail = if upstream.retries_method(method) {
        let conditions: Vec<_> = retry.on.iter().map(format_config_value).collect();
        format!("after {}", conditions.join(", "))
    } else if retry.on.contains(&Condition::ConnectFailure) {
        format!("only after connect_failure, {unlisted}")
    } else {
        return never(format!("never, {unlisted}"));
    };
    ExplainedRetries {
        attempts: retry.attempts,
        detail,
    }
}

/// Formats a value as it appears in the configuration.
fn format_config_value(value: &impl Serialize) -> String {
    let json = serde_json::to_string(value).unwrap_or_default();
    json.trim_matches('"').to_owned()
}

/// The settings that determine the request for an endpoint.
struct Forwarding<'a> {
    route: &'a CompiledRoute,
    spec: &'a Route,
    service: &'a Service,
    via: Option<&'a Via>,
}

/// The request that an endpoint would receive.
#[derive(Clone)]
struct UpstreamRequest {
    url: String,
    host: String,
    requires_auth: bool,
}

impl Forwarding<'_> {
    /// Runs a request through the real forwarding rules without side effects. The temporary
    /// upstream records no metrics, its IP address needs no DNS lookup, and [`Capture`] replaces
    /// its HTTP client.
    fn request_for(
        &self,
        target: &Target,
        declared: &str,
        ctx: &Exchange,
        req: &Request,
    ) -> Option<Result<UpstreamRequest, Error>> {
        let slash = if declared.ends_with('/') { "/" } else { "" };
        let mut builder = upstream::forwarding_builder(self.service)
            .endpoint(format!("http://127.0.0.1{}{slash}", target.base_path()))
            .layer(layer_fn(|_: Pipeline| Pipeline::of(Capture)));
        if let Some(via) = self.via {
            builder = builder.via(via.clone());
        }
        let upstream = builder.build().ok()?;
        let upstream =
            upstream::for_route(&upstream, self.spec, &self.route.info.internals.prefixes);
        let preserve_host = upstream.preserves_host();
        let path = match &self.spec.upstream_path {
            Some(template) => Some(UpstreamPathLayer::new(template).ok()?),
            None => None,
        };
        let stack = stack::service_call(&Default::default(), path.as_ref(), Some(upstream));
        let response = match stack
            .answer_in(ctx.clone(), clone_head(req))
            .now_or_never()?
        {
            Ok(response) => response,
            Err(error) => return Some(Err(Error::classify(error))),
        };
        let UpstreamRequest { url, host, .. } =
            response.extensions().get::<UpstreamRequest>()?.clone();
        let base_path = target.base_path();
        let path = url.split('?').next()?.strip_prefix(base_path)?;
        let policy = self.service.require_auth.layer().ok()?;
        let origin = target.origin();
        let colon = if origin.starts_with("unix:") { ":" } else { "" };
        Some(Ok(UpstreamRequest {
            requires_auth: policy.is_some_and(|policy| policy.covers_path(base_path, path)),
            url: format!("{origin}{colon}{url}"),
            host: if preserve_host {
                host
            } else {
                target.authority().to_owned()
            },
        }))
    }
}

/// A stub client that returns the request's target and host in a response extension.
struct Capture;

impl Answer for Capture {
    fn answer(&self, req: Request) -> BoxFuture<Result<Response, BoxError>> {
        let target = req.uri().path_and_query().map_or("/", |t| t.as_str());
        let host = req.headers().get(header::HOST);
        let host = host.and_then(|host| host.to_str().ok());
        let mut response = Response::new(Body::empty());
        response.extensions_mut().insert(UpstreamRequest {
            url: target.to_owned(),
            requires_auth: false,
            host: host.unwrap_or_default().to_owned(),
        });
        Box::pin(std::future::ready(Ok(response)))
    }
}
