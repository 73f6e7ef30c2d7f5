//! Translates nginx's `set_real_ip_from` and `real_ip_header` into trusted proxy settings.

use super::networks;
use super::scope::Scope;
use super::servers::Server;
use super::syntax::Directive;
use ipnet::IpNet;
use serde_json::{Value, json};

/// How nginx determines the client IP address behind other proxies.
#[derive(Default, PartialEq)]
pub(super) struct RealIp {
    pub(super) proxies: Vec<IpNet>,
    header: String,
    /// Whether a proxy is specified by host name, which `trusted_proxies` does not support.
    pub(super) has_names: bool,
}

impl RealIp {
    pub(super) fn from_scope(scope: &Scope<'_>) -> Self {
        let sources = scope.all("set_real_ip_from");
        let network = |source: &&Directive| networks::parse(source.arg(0));
        let proxies = Vec::from_iter(sources.iter().filter_map(network));
        let is_name = |source: &&Directive| network(source).is_none() && source.arg(0) != "unix:";
        let has_names = sources.iter().any(is_name);
        if proxies.is_empty() && !has_names {
            return Self::default();
        }
        let header = scope
            .value("real_ip_header")
            .unwrap_or("X-Real-IP")
            .to_owned();
        Self {
            proxies,
            header,
            has_names,
        }
    }

    /// Takes the settings of the first server that lists proxies, because DGate has one setting for
    /// all servers.
    pub(super) fn from_servers(servers: &[Server<'_>]) -> Self {
        let mut all = servers.iter().map(|server| Self::from_scope(&server.scope));
        all.find(|found| !found.proxies.is_empty())
            .unwrap_or_default()
    }

    pub(super) fn reads_forwarded_for(&self) -> bool {
        self.needs_trusted_proxies() && self.reads_header("x-forwarded-for")
    }

    pub(super) fn needs_trusted_proxies(&self) -> bool {
        !self.proxies.is_empty() && self.header != "proxy_protocol"
    }

    pub(super) fn reads_header(&self, name: &str) -> bool {
        self.header.eq_ignore_ascii_case(name)
    }

    /// Whether the header holds a list of addresses. Proxies append to headers like
    /// `X-Forwarded-For`, and replace others.
    pub(super) fn reads_list(&self) -> bool {
        self.header.to_ascii_lowercase().contains("forwarded")
    }

    pub(super) fn write_to(&self, proxy: &mut Value) {
        if self.proxies.is_empty() {
            return;
        }
        let proxies = json!(networks::to_strings(&self.proxies));
        if self.header == "proxy_protocol" {
            proxy["proxy_protocol"] = proxies;
            return;
        }
        proxy["trusted_proxies"] = proxies;
        if !self.header.eq_ignore_ascii_case("X-Forwarded-For") {
            proxy["client_ip_headers"] = json!([self.header]);
        }
    }
}
