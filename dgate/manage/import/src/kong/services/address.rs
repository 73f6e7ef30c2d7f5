//! Parses a Kong service's address from `url`, or from `protocol`, `host`, `port` and `path`.

use crate::kong::entity::{Entity, has_word};
use crate::literals::VARIABLE_START;

const PROTOCOLS: &str = "http https grpc grpcs ws wss tcp tls tls_passthrough udp";

pub(super) struct Address {
    /// Empty if the whole URL is a variable, which is then stored in `host`.
    pub(super) protocol: String,
    pub(super) host: String,
    port: Option<String>,
    pub(super) path: String,
}

impl Address {
    pub(super) fn read(service: &Entity) -> Result<Self, String> {
        let address = match service.string("url")? {
            Some(url) if url.starts_with(VARIABLE_START) => return Ok(Self::from_variable(url)),
            Some(url) => Self::from_url(url)
                .ok_or_else(|| service.error("url", "must be a URL such as `http://app:3000`"))?,
            None => Self {
                protocol: service.string("protocol")?.unwrap_or("http").to_owned(),
                host: service.required_string("host")?.to_owned(),
                // Kong defaults to port 80 for all protocols.
                port: service.with_unit("port", "")?.or(Some("80".into())),
                path: service.string("path")?.unwrap_or("/").to_owned(),
            },
        };
        if !has_word(PROTOCOLS, &address.protocol) {
            let field = if service.has("url") {
                "url"
            } else {
                "protocol"
            };
            return Err(service.error(field, "has an unknown protocol"));
        }
        if !address.path.starts_with('/') {
            return Err(service.error("path", "must begin with `/`"));
        }
        Ok(address)
    }

    pub(super) fn scheme(&self) -> &'static str {
        match self.protocol.as_str() {
            "http" | "ws" | "" => "http",
            "https" | "wss" | "grpcs" => "https",
            "grpc" => "h2c",
            _ => "tcp",
        }
    }

    pub(super) fn is_for_streams(&self) -> bool {
        self.scheme() == "tcp"
    }

    /// The URL without its path.
    pub(super) fn origin(&self) -> String {
        if self.protocol.is_empty() {
            return self.host.clone();
        }
        let scheme = self.scheme();
        match (scheme, self.port.as_deref()) {
            (_, None) | ("http", Some("80")) | ("https", Some("443")) => {
                format!("{scheme}://{}", self.host)
            }
            (_, Some(port)) => format!("{scheme}://{}:{port}", self.host),
        }
    }

    fn from_variable(url: &str) -> Self {
        Self {
            protocol: String::new(),
            host: url.to_owned(),
            port: None,
            path: "/".into(),
        }
    }

    /// Parses a URL, ignoring user info, query and fragment as Kong does.
    fn from_url(url: &str) -> Option<Self> {
        let (protocol, rest) = url.trim().split(['?', '#']).next()?.split_once("://")?;
        let (authority, path) = rest.split_once('/').unwrap_or((rest, ""));
        let (host, port) = split_port(authority.rsplit('@').next()?);
        (!host.is_empty()).then(|| Self {
            protocol: protocol.to_ascii_lowercase(),
            host: host.to_owned(),
            port: port.map(str::to_owned),
            path: format!("/{path}"),
        })
    }
}

/// Splits off the port, ignoring colons in IPv6 addresses and in a variable's `:-` default.
pub(super) fn split_port(authority: &str) -> (&str, Option<&str>) {
    match authority.rsplit_once(':') {
        Some((host, port)) if !port.ends_with(']') && !port.starts_with('-') => (host, Some(port)),
        _ => (authority, None),
    }
}
