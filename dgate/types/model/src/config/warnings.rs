//! Warnings about valid settings that are probably a mistake or a risk. The log and `dgate check`
//! show them.

use super::{AdminConfig, Config, LimitsConfig, ProxyConfig};
use dgate_core::internal::placeholder::foreign_variable;
use dgate_core::placeholder::Escape;

/// A warning about a setting.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfigWarning {
    /// JSON pointer into the configuration file.
    pub pointer: &'static str,
    /// The message, with a suggestion.
    pub detail: &'static str,
}

impl Config {
    /// Returns all warnings about the configuration.
    pub fn warnings(&self) -> Vec<ConfigWarning> {
        let mut warnings = match self.admin.listen.get() {
            Some(address) => self.admin.warnings(!address.is_loopback()),
            None => Vec::new(),
        };
        warnings.extend(
            self.cluster
                .as_ref()
                .and_then(|cluster| cluster.warning(self.node.id)),
        );
        warnings.extend(self.proxy.warnings());
        warnings
    }
}

impl ProxyConfig {
    /// Warnings about the proxy.
    pub fn warnings(&self) -> impl Iterator<Item = ConfigWarning> {
        let mut warnings = Vec::from_iter(self.limits.warning());
        let mut values = self.response_headers.values();
        if self.placeholders && values.any(|text| foreign_variable(text, Escape::Header).is_some())
        {
            warnings.push(ConfigWarning {
                pointer: "/proxy/response_headers",
                detail: "a variable such as `$host` in `proxy.response_headers` is sent as it is written: write a placeholder such as \
                         `{request.host}`",
            });
        }
        let is_custom = self.client_ip_headers != Self::default().client_ip_headers
            && !self.client_ip_headers.is_empty();
        if is_custom && self.trusted_proxies.is_empty() {
            warnings.push(ConfigWarning {
                pointer: "/proxy/client_ip_headers",
                detail: "`proxy.client_ip_headers` has no effect without `proxy.trusted_proxies`: list the CIDR ranges of your load balancers",
            });
        }
        let needs_proxies = self.trace_context_from == super::TraceContextFrom::TrustedProxies;
        if needs_proxies && self.trusted_proxies.is_empty() {
            warnings.push(ConfigWarning {
                pointer: "/proxy/trace_context_from",
                detail: "`proxy.trace_context_from` accepts no trace context without `proxy.trusted_proxies`: list the networks of \
                         the proxies in front, or write `none`",
            });
        }
        warnings.into_iter()
    }
}

impl LimitsConfig {
    /// Warns if `max_uri` exceeds the longest URI that the `http` crate supports.
    fn warning(&self) -> Option<ConfigWarning> {
        (self.max_uri.bytes() > 65_534).then_some(ConfigWarning {
            pointer: "/proxy/limits/max_uri",
            detail: "request targets above 65,534 bytes are rejected, whatever `proxy.limits.max_uri` is: set it to \
                     65534 or less, and send longer data in the body",
        })
    }
}

impl AdminConfig {
    /// Returns warnings about the Admin API. `exposed` is whether it listens on a non-loopback
    /// address.
    pub fn warnings(&self, exposed: bool) -> Vec<ConfigWarning> {
        let mut warnings = Vec::new();
        if exposed && self.tls.is_none() {
            warnings.push(ConfigWarning {
                pointer: "/admin/tls",
                detail: "the Admin API is open beyond loopback without `admin.tls`: anybody on the network can read keys, \
                         passwords and secrets, unless a reverse proxy terminates HTTPS",
            });
        }
        warnings
    }
}
