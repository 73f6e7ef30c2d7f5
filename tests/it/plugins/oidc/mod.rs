//! Tests of `oidc` with a mock provider. The tests with a real provider are in `tests/node`.

mod access;
mod bearer;
mod calls;
mod cluster;
mod failures;
mod internal;
mod logins;
mod logouts;
mod provider;
mod providers;
mod public_providers;
mod sessions;
mod settings;
mod stateless;
mod subdomains;

use dgate_tests::fixtures::proxy_with_plugins;
use dgate_tests::gateway::TestGateway;
use dgate_tests::upstream::{RecordedRequest, TestUpstream};
use provider::{Browser, Provider, SECRET};
use serde_json::{Value, json};

/// A gateway with `oidc`, between a mock provider and an echo upstream.
struct Shop {
    gateway: TestGateway,
    provider: Provider,
    upstream: TestUpstream,
}

/// An `oidc` plugin for the provider's client `shop`, with these settings.
fn oidc(provider: &Provider, mut config: Value) -> Value {
    if config["issuer"].is_null() {
        config["issuer"] = provider.url().into();
    }
    config["client_id"] = "shop".into();
    config["client_secret"] = SECRET.into();
    json!({"name": "oidc", "config": config})
}

/// A bundle with one route that has the plugin.
fn oidc_proxy(upstream: String, provider: &Provider, config: Value) -> Value {
    proxy_with_plugins(upstream, json!([oidc(provider, config)]))
}

/// Adds a route for a path, with other plugins.
fn add_route(bundle: &mut Value, name: &str, plugins: Value) {
    let route =
        json!({"name": name, "paths": [format!("/{name}")], "service": "svc", "plugins": plugins});
    bundle["routes"].as_array_mut().unwrap().push(route);
}

impl Shop {
    /// Changes the resources of the gateway.
    async fn apply(&self, config: Value, change: impl FnOnce(&mut Value)) {
        let mut bundle = oidc_proxy(self.upstream.url(), &self.provider, config);
        change(&mut bundle);
        self.gateway.apply(bundle).await;
    }

    fn start(config: Value) -> Self {
        let provider = Provider::start();
        let upstream = TestUpstream::echo();
        let gateway = TestGateway::start(oidc_proxy(upstream.url(), &provider, config));
        Self {
            gateway,
            provider,
            upstream,
        }
    }

    /// A browser without cookies.
    fn browser(&self) -> Browser {
        Browser::new(self.gateway.addr())
    }

    /// A browser that has completed a login.
    async fn logged_in(&self) -> Browser {
        let mut browser = self.browser();
        let reply = browser.log_in(&self.provider, "/").await;
        assert_eq!(reply.status, 302, "{}", reply.text());
        browser
    }

    /// Returns the last request that the upstream received.
    fn last_forwarded(&self) -> RecordedRequest {
        self.upstream.requests().pop().unwrap()
    }
}
