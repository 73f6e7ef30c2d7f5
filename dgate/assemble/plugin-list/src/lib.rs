//! Registers the native plugins of the default binary.
//!
//! This is an inner crate of `dgate`, and no public API guarantees apply to it. It may depend on
//! `dgate-core` and the plugins. It is optimized for speed because the generic code around the
//! plugins' hooks is compiled here.

use dgate_core::Registry;
use dgate_plugin_acl::Acl;
use dgate_plugin_basic_auth::BasicAuth;
use dgate_plugin_body_validation::BodyValidation;
use dgate_plugin_cache::Cache;
use dgate_plugin_compress::CompressLayer;
use dgate_plugin_concurrency_limit::ConcurrencyLimitLayer;
use dgate_plugin_cors::CorsLayer;
use dgate_plugin_csrf::Csrf;
use dgate_plugin_error_pages::ErrorPagesLayer;
use dgate_plugin_fault_injection::FaultInjection;
use dgate_plugin_files::Files;
use dgate_plugin_forward_auth::ForwardAuth;
use dgate_plugin_hmac_auth::HmacAuth;
use dgate_plugin_ip_restriction::IpRestriction;
use dgate_plugin_jwt::Jwt;
use dgate_plugin_key_auth::KeyAuth;
use dgate_plugin_mirror::Mirror;
use dgate_plugin_mock::Mock;
use dgate_plugin_oidc::Oidc;
use dgate_plugin_openapi::OpenApi;
use dgate_plugin_rate_limit::RateLimitLayer;
use dgate_plugin_redirect::Redirect;
use dgate_plugin_request_id::RequestId;
use dgate_plugin_request_size_limit::RequestSizeLimit;
use dgate_plugin_request_timeout::RequestTimeoutLayer;
use dgate_plugin_request_transform::RequestTransform;
use dgate_plugin_response_transform::ResponseTransform;
use dgate_plugin_token_usage::TokenUsage;
use dgate_plugin_traffic_split::TrafficSplit;

/// Returns a registry of all native plugins. Routes share instances of stateless plugins, so a
/// plugin that holds a counter, a cache or a connection must be registered with `add`.
pub fn built_in() -> Registry {
    let mut registry = Registry::default();
    registry
        .add_stateless::<RequestId>()
        // Access control.
        .add_stateless::<IpRestriction>()
        .add_stateless::<KeyAuth>()
        .add::<BasicAuth>()
        .add::<Jwt>()
        .add_stateless::<HmacAuth>()
        .add::<Oidc>()
        .add::<ForwardAuth>()
        .add_stateless::<Acl>()
        .add_stateless::<Csrf>()
        .add_stateless::<CorsLayer>()
        // Limits.
        .add::<RateLimitLayer>()
        .add::<ConcurrencyLimitLayer>()
        .add_stateless::<RequestSizeLimit>()
        .add_stateless::<RequestTimeoutLayer>()
        .add_stateless::<BodyValidation>()
        .add::<OpenApi>()
        // Changes to requests and responses.
        .add::<CompressLayer>()
        .add_stateless::<RequestTransform>()
        .add_stateless::<ResponseTransform>()
        .add::<ErrorPagesLayer>()
        // Upstream traffic.
        .add::<TrafficSplit>()
        .add::<Mirror>()
        .add::<FaultInjection>()
        .add::<TokenUsage>()
        // Responses without an upstream.
        .add::<Cache>()
        .add::<Files>()
        .add_stateless::<Redirect>()
        .add_stateless::<Mock>();
    registry
}
