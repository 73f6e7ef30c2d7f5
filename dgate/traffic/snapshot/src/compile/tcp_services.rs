//! Checks for HTTP-only settings on a service with `tcp://` URLs. A setting that affects security
//! or endpoint selection is an error. Other settings produce a warning.

use dgate_core::Target;
use dgate_core::layer::breaker::BreakerConfig;
use dgate_core::layer::retry::RetryConfig;
use dgate_core::upstream::HashKey;
use dgate_model::resource::{Service, Spec, is_default};

/// Returns whether the service has `tcp://` URLs.
pub(super) fn is_tcp(service: &Service) -> bool {
    service
        .urls
        .iter()
        .any(|endpoint| Target::is_tcp_url(endpoint.url()))
}

/// Returns the JSON pointer and error message for each unsupported setting.
pub(super) fn unsupported_settings(service: &Service) -> Vec<(&'static str, String)> {
    const NO_HTTP: &str = "a stream forwards bytes unchanged, so remove it";
    if !is_tcp(service) {
        return Vec::new();
    }
    let mut messages = Vec::new();
    let mut reject = |is_set: bool, pointer: &'static str, reason: &str| {
        if is_set {
            let field = pointer[1..].replace('/', ".");
            messages.push((
                pointer,
                format!("`{field}` cannot work with tcp:// URLs: {reason}"),
            ));
        }
    };
    reject(
        service.tls.is_some(),
        "/tls",
        "the gateway does not open TLS connections to such an endpoint, so remove it, and use TLS passthrough on the stream",
    );
    reject(!is_default(&service.protocol), "/protocol", NO_HTTP);
    reject(service.grpc_web, "/grpc_web", NO_HTTP);
    reject(
        service.require_auth.is_enabled(),
        "/require_auth",
        "it applies only to requests, so remove it, and limit access with the stream's `clients`",
    );
    reject(
        !service.plugins.is_empty(),
        "/plugins",
        "plugins run only for requests, so remove them, and limit access with the stream's `clients`",
    );
    let balancing = &service.load_balancer;
    reject(
        balancing
            .on
            .as_ref()
            .is_some_and(|key| *key != HashKey::ClientIp),
        "/load_balancer/on",
        "a connection can be hashed only by its IP address, so use `client_ip`",
    );
    reject(
        balancing.sticky.is_some(),
        "/load_balancer/sticky",
        "a connection has no cookies, so use `policy: hash`",
    );
    reject(
        service
            .circuit_breaker
            .as_ref()
            .is_some_and(|breaker| breaker.fallback.is_some()),
        "/circuit_breaker/fallback",
        "an open circuit closes new connections, so remove it",
    );
    if let Some(health) = &service.health_check
        && let Some(active) = &health.active
    {
        reject(
            active.grpc.is_some(),
            "/health_check/active/grpc",
            "only TCP connect and HTTP `GET` health checks are supported, so remove it",
        );
    }
    messages
}

/// Returns a warning for each setting that has no effect.
pub(super) fn ineffective_settings(service: &Service) -> Vec<String> {
    const ONLY_HTTP: &str = "it applies only to HTTP, so remove it";
    const USE_CONNECT: &str = "each attempt only opens a connection, so use `timeouts.connect`";
    const USE_IDLE: &str = "use the stream's `idle_timeout`";
    if !is_tcp(service) {
        return Vec::new();
    }
    let mut messages = Vec::new();
    let mut warn = |is_set: bool, field: &str, reason: &str| {
        if is_set {
            messages.push(format!(
                "`{field}` has no effect with tcp:// URLs: {reason}"
            ));
        }
    };
    warn(
        service.timeouts.attempt.is_some(),
        "timeouts.attempt",
        USE_CONNECT,
    );
    warn(service.timeouts.idle.is_some(), "timeouts.idle", USE_IDLE);
    warn(service.timeouts.ping.is_some(), "timeouts.ping", ONLY_HTTP);
    warn(
        service.connections.is_some(),
        "connections",
        "each client has its own connection, so use the stream's `idle_timeout` and `max_connections`",
    );
    if let Some(retry) = &service.retry {
        let default = RetryConfig::default();
        warn(
            retry.per_try_timeout.is_some(),
            "retry.per_try_timeout",
            USE_CONNECT,
        );
        warn(retry.methods != default.methods, "retry.methods", ONLY_HTTP);
        warn(
            retry.max_body != default.max_body,
            "retry.max_body",
            ONLY_HTTP,
        );
    }
    if let Some(breaker) = &service.circuit_breaker {
        let has_statuses = breaker.failure_statuses != BreakerConfig::default().failure_statuses;
        warn(has_statuses, "circuit_breaker.failure_statuses", ONLY_HTTP);
    }
    if let Some(health) = &service.health_check
        && let Some(active) = &health.active
    {
        // `/` is the default path, so setting it does not enable an HTTP check.
        let service_json = Spec::Service(Box::new(service.clone())).to_json();
        let has_path = service_json.pointer("/health_check/active/path").is_some();
        warn(
            !active.describes_request() && has_path,
            "health_check.active.path: /",
            "the check only connects; to send `GET /`, add `statuses: [200]`",
        );
    }
    warn(
        service.request_buffer.is_some(),
        "request_buffer",
        ONLY_HTTP,
    );
    warn(service.preserve_host, "preserve_host", ONLY_HTTP);
    warn(
        service.rewrite_location.is_some(),
        "rewrite_location",
        ONLY_HTTP,
    );
    warn(!service.cookie_path.is_empty(), "cookie_path", ONLY_HTTP);
    warn(
        !service.cookie_domain.is_empty(),
        "cookie_domain",
        ONLY_HTTP,
    );
    warn(!is_default(&service.header_case), "header_case", ONLY_HTTP);
    warn(service.hide_dgate_headers, "hide_dgate_headers", ONLY_HTTP);
    warn(service.hide_client, "hide_client", ONLY_HTTP);
    warn(
        service.disable_query_params,
        "disable_query_params",
        ONLY_HTTP,
    );
    messages
}
