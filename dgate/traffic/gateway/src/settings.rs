//! The settings from the configuration file that apply to every request. They can change at run
//! time.

use super::geoip::Geoip;
use super::origin::FOR;
use dgate_core::internal::exchange::ConsumerCount;
use dgate_core::internal::placeholder::set_locator;
use dgate_core::layer::headers;
use dgate_core::placeholder::{Escape, Template};
use dgate_core::upstream::{HeaderCase, Via};
use dgate_core::{Exchange, Request, reply};
use dgate_model::config::{Config, ConfigError, LimitsConfig, Size, TraceContextFrom};
use dgate_server::ConnLimits;
use dgate_snapshot::Globals;
use http::{HeaderMap, HeaderName, HeaderValue};
use ipnet::IpNet;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// The settings that apply to every request.
#[non_exhaustive]
#[derive(Clone, Debug)]
pub struct Settings {
    /// Peers whose `X-Forwarded-*` headers are trusted.
    pub trusted_proxies: Vec<IpNet>,
    /// Headers for every response.
    pub response_headers: HeaderMap,
    /// Maximum size of a request body for routes without their own limit.
    pub max_body: Option<u64>,
    /// The maximum size of a request body that hooks may buffer. `None` falls back to the route's
    /// limit, and then to 10 MiB.
    pub max_buffered_body: Option<u64>,
    /// The letter case of header names in HTTP/1 responses.
    pub header_case: HeaderCase,
    /// Whether error responses include exceptions thrown by modules.
    pub expose_module_errors: bool,
    /// Limits for connections and request heads.
    pub limits: ConnLimits,
    /// Maximum number of connections.
    pub max_connections: Option<usize>,
    /// The maximum number of connections per client IP address.
    pub max_connections_per_ip: Option<u32>,
    /// Maximum number of concurrent requests on an HTTP/2 connection.
    pub max_http2_streams: u32,
    /// Number of worker threads. 0 means one per core. Read when a server starts.
    pub workers: usize,
    /// Time limit for a graceful shutdown.
    pub shutdown_timeout: Duration,
    /// The load balancers that may report client addresses with the PROXY protocol.
    pub(super) proxy_protocol: Vec<IpNet>,
    /// The headers that contain the client's IP address, or `None` to use only `X-Forwarded-For`.
    pub(super) client_ip_headers: Option<std::sync::Arc<[HeaderName]>>,
    /// The port for redirects to HTTPS, if the configuration names one.
    pub(super) public_https_port: Option<u16>,
    /// Whether the port in a PROXY protocol header may differ from the port that the client used.
    pub(super) has_port_mapping: bool,
    /// Whether `proxy.strict_requests` is set.
    pub(super) is_strict: bool,
    /// Whether `proxy.tls.min_version` is 1.3.
    #[cfg(feature = "tls")]
    pub(super) requires_tls13: bool,
    /// The reason why `dgate dev` cannot serve requests yet. While set, every request receives 503
    /// with this message.
    pub not_ready: Option<Arc<str>>,
    /// The global response headers that contain placeholders, which are not in `response_headers`.
    header_templates: Vec<(HeaderName, Template)>,
    geoip: Option<Arc<Geoip>>,
    counts_consumers: bool,
    trace_context_from: TraceContextFrom,
}

impl Default for Settings {
    fn default() -> Self {
        Self::new(&Config::default())
    }
}

impl Settings {
    /// Creates the settings from a validated configuration. It reads no files, so `geoip_file` has
    /// no effect.
    pub fn new(config: &Config) -> Self {
        let proxy = &config.proxy;
        let limits = &config.proxy.limits;
        let mut response_headers = HeaderMap::new();
        let mut header_templates = Vec::new();
        for (name, text) in &proxy.response_headers {
            let Ok(name) = name.parse::<HeaderName>() else {
                continue;
            };
            let literal = match Template::parse(text, Escape::of_header(&name)) {
                Ok(template) if proxy.placeholders => {
                    let Some(literal) = template.literal() else {
                        header_templates.push((name, template));
                        continue;
                    };
                    literal
                }
                _ => text.clone(),
            };
            if let Ok(value) = HeaderValue::from_bytes(literal.trim_ascii().as_bytes()) {
                response_headers.append(name, value);
            }
        }
        let client_ip_headers: Vec<_> = proxy
            .client_ip_headers
            .iter()
            .filter_map(|name| name.parse().ok())
            .collect();
        Self {
            trusted_proxies: proxy.trusted_proxies.clone(),
            response_headers,
            max_body: limits.max_body.get().map(|s| s.bytes()),
            max_buffered_body: limits
                .max_buffered_body
                .map(|limit| limit.get().map_or(u64::MAX, Size::bytes)),
            header_case: proxy.header_case,
            expose_module_errors: proxy.expose_module_errors,
            limits: ConnLimits {
                max_header_bytes: limits.max_header_bytes.as_usize(),
                max_headers: limits.max_headers as usize,
                max_uri: limits.max_uri.as_usize(),
                header_timeout: limits.header_timeout.get().map(Into::into),
                idle_timeout: limits.idle_timeout.get().map(Into::into),
                extended_connect: true,
            },
            max_connections: limits.max_connections.get().map(|n| n as usize),
            max_connections_per_ip: limits.max_connections_per_ip.get(),
            max_http2_streams: limits.max_http2_streams,
            workers: proxy.workers,
            shutdown_timeout: proxy.shutdown_timeout.into(),
            proxy_protocol: proxy.proxy_protocol.clone(),
            client_ip_headers: Some(client_ip_headers)
                .filter(|names| *names != [FOR])
                .map(Into::into),
            public_https_port: proxy.tls.as_ref().and_then(|tls| tls.public_port),
            has_port_mapping: proxy.port_mapping,
            is_strict: proxy.strict_requests,
            #[cfg(feature = "tls")]
            requires_tls13: proxy
                .tls
                .as_ref()
                .is_some_and(|tls| tls.min_version.as_deref() == Some("1.3")),
            not_ready: None,
            header_templates,
            geoip: None,
            counts_consumers: config.metrics.consumers,
            trace_context_from: proxy.trace_context_from,
        }
    }

    /// Returns whether `ip` belongs to a trusted proxy.
    #[inline]
    pub(super) fn trusts(&self, ip: IpAddr) -> bool {
        self.trusted_proxies.iter().any(|net| net.contains(&ip))
    }

    /// Returns whether to accept trace context headers from this peer.
    #[inline]
    pub(super) fn accepts_trace_context(&self, peer: Option<&SocketAddr>) -> bool {
        match self.trace_context_from {
            TraceContextFrom::All => true,
            TraceContextFrom::TrustedProxies => peer.is_some_and(|peer| self.trusts(peer.ip())),
            TraceContextFrom::None => false,
        }
    }

    /// Like [`Self::new`], but also loads the GeoIP databases. `source` is the configuration file,
    /// for error messages.
    pub fn read(config: &Config, base: &Path, source: Option<&Path>) -> Result<Self, ConfigError> {
        config.keep_files_private(base);
        let geoip = Geoip::read(config, base, source)?.map(Arc::new);
        Ok(Self {
            geoip,
            ..Self::new(config)
        })
    }

    /// Stores the data that placeholders, error responses and metrics need in the exchange.
    #[inline]
    pub(super) fn prepare(&self, ctx: &Exchange, req: &Request) {
        if let Some(geoip) = &self.geoip {
            set_locator(ctx, geoip.clone());
        }
        for (_, template) in &self.header_templates {
            template.keep(ctx, req);
        }
        if self.expose_module_errors {
            reply::expose_module_errors(ctx);
        }
        if self.counts_consumers {
            ConsumerCount::enable(ctx);
        }
    }

    /// Returns whether any global response headers are configured.
    pub(super) fn has_response_headers(&self) -> bool {
        !self.response_headers.is_empty() || !self.header_templates.is_empty()
    }

    /// Sets the headers for every response.
    pub(super) fn set_response_headers<B>(&self, ctx: &Exchange, response: &mut http::Response<B>) {
        headers::set_on(response, &self.response_headers);
        if !self.header_templates.is_empty() {
            let rendered = self
                .header_templates
                .iter()
                .filter_map(|(name, template)| Some((name.clone(), template.header_value(ctx)?)));
            headers::set_on(response, &rendered.collect());
        }
    }

    /// Sets how much of the request body hooks may buffer.
    pub(super) fn limit_buffering(&self, ctx: &Exchange) {
        let default = LimitsConfig::MAX_BUFFERED_BODY.bytes();
        let set = self.max_buffered_body;
        ctx.set_max_buffered_body(set.unwrap_or(default), set.is_some());
    }

    /// Extracts the global settings that are compiled into every route.
    pub fn globals(config: &Config) -> Globals {
        Globals {
            plugins: config.proxy.plugins.clone(),
            via: config.proxy.via.as_deref().and_then(Via::new),
        }
    }
}
