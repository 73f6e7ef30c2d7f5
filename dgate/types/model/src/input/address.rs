//! Addresses in the configuration: listen addresses and networks in CIDR notation.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::ops::Deref;
use std::path::Path;
use std::str::FromStr;

use dgate_core::target::MAX_SOCKET_PATH;
use ipnet::IpNet;
use parking_lot::Mutex;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::de::{self, DeserializeOwned, Deserializer};
use serde::{Deserialize, Serialize, Serializer};

/// The `format` keyword of a [`ListenAddr`] in JSON Schemas.
pub const LISTEN_FORMAT: &str = "dgate-listen";

/// The `format` keyword of a [`ListenAddr`] that may be a unix socket.
pub(crate) const SOCKET_FORMAT: &str = "dgate-listen-or-socket";

/// The `format` keyword of a network in JSON Schemas.
pub const NETWORK_FORMAT: &str = "dgate-network";

/// The `format` keyword of a DNS server in JSON Schemas.
pub(crate) const NAME_SERVER_FORMAT: &str = "dgate-name-server";

/// An invalid address. The message includes a valid example.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct AddressError(String);

/// The address of a listener: `127.0.0.1:8080`, `[::1]:8080`, `localhost:8080` (IPv4), or `:8080`
/// for all IPv4 addresses of the machine. Port 0 lets the system choose.
///
/// Other host names are rejected, because a listener should not depend on DNS. `proxy.listen` also
/// takes a [unix socket](Self::unix).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct ListenAddr(SocketAddr, Option<&'static Path>);

impl ListenAddr {
    /// Creates an address for the given port on 127.0.0.1.
    pub const fn loopback(port: u16) -> Self {
        Self(SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), port), None)
    }

    /// Creates a Unix socket address for `proxy.listen`. Methods that return an IP address report
    /// it as `127.0.0.1:0`.
    pub fn unix(path: impl AsRef<Path>) -> Self {
        // Intern the path so that this type can be `Copy`. Each distinct path is leaked once.
        static PATHS: Mutex<BTreeSet<&'static Path>> = Mutex::new(BTreeSet::new());
        let mut paths = PATHS.lock();
        let path = paths
            .get(path.as_ref())
            .copied()
            .unwrap_or_else(|| Box::leak(path.as_ref().into()));
        paths.insert(path);
        Self(Self::loopback(0).0, Some(path))
    }

    /// Returns the socket's path if this is a Unix socket address.
    pub const fn path(self) -> Option<&'static Path> {
        self.1
    }

    /// Parses an address, or `unix:PATH`.
    pub fn with_sockets(text: &str) -> Result<Self, AddressError> {
        match socket_path(text)? {
            Some(path) => Ok(Self::unix(path)),
            None => text.parse(),
        }
    }

    /// The address to bind.
    pub const fn get(self) -> SocketAddr {
        self.0
    }

    /// Returns whether this is a loopback address, reachable only from this machine.
    pub fn is_loopback(self) -> bool {
        self.0.ip().to_canonical().is_loopback()
    }
}

impl Deref for ListenAddr {
    type Target = SocketAddr;

    fn deref(&self) -> &SocketAddr {
        &self.0
    }
}

impl From<SocketAddr> for ListenAddr {
    fn from(address: SocketAddr) -> Self {
        Self(address, None)
    }
}

impl fmt::Display for ListenAddr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.1 {
            Some(path) => write!(f, "unix:{}", path.display()),
            None => self.0.fmt(f),
        }
    }
}

impl FromStr for ListenAddr {
    type Err = AddressError;

    fn from_str(text: &str) -> Result<Self, AddressError> {
        let address = text.parse().ok().or_else(|| parse_shorthand(text));
        address.map(Self::from).ok_or_else(|| {
            AddressError(format!(
                "invalid listen address `{text}`: write an IP address and a port, for example \
                 `127.0.0.1:8080`, or `:8080` for every address"
            ))
        })
    }
}

/// Parses `:8080` or `localhost:8080`.
fn parse_shorthand(text: &str) -> Option<SocketAddr> {
    let (host, port) = text.split_once(':')?;
    let ip = match host {
        "" => Ipv4Addr::UNSPECIFIED,
        "localhost" => Ipv4Addr::LOCALHOST,
        _ => return None,
    };
    // `parse` would accept a sign.
    if !port.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    Some(SocketAddr::new(ip.into(), port.parse().ok()?))
}

impl Serialize for ListenAddr {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for ListenAddr {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?
            .parse()
            .map_err(de::Error::custom)
    }
}

impl JsonSchema for ListenAddr {
    fn schema_name() -> Cow<'static, str> {
        "ListenAddr".into()
    }

    fn schema_id() -> Cow<'static, str> {
        concat!(module_path!(), "::ListenAddr").into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({
            "description": "An IP address and a port to listen on, such as `127.0.0.1:8080`; `:8080` for every IPv4 address.",
            "type": "string",
            "format": LISTEN_FORMAT,
        })
    }
}

/// Extracts the path from `unix:PATH`, or returns `None` for other addresses.
pub(crate) fn socket_path(text: &str) -> Result<Option<&str>, AddressError> {
    let Some(path) = text.strip_prefix("unix:") else {
        return Ok(None);
    };
    if path.is_empty()
        || path.len() > MAX_SOCKET_PATH
        || path.starts_with('@')
        || path.contains(char::is_control)
    {
        return Err(AddressError(format!(
            "invalid unix socket `{text}`: expected a file path of at most {MAX_SOCKET_PATH} bytes, for example `unix:/run/dgate/proxy.sock`"
        )));
    }
    Ok(Some(path))
}

/// Deserializes a single value or a list.
pub(crate) fn one_or_many<'de, D: Deserializer<'de>, T: DeserializeOwned>(
    deserializer: D,
) -> Result<Vec<T>, D::Error> {
    let list = match serde_json::Value::deserialize(deserializer)? {
        serde_json::Value::Array(list) => list,
        one => vec![one],
    };
    list.into_iter()
        .map(|one| T::deserialize(one).map_err(de::Error::custom))
        .collect()
}

/// The schema of [`one_or_many`].
pub(crate) fn one_or_many_schema<T: JsonSchema>(generator: &mut SchemaGenerator) -> Schema {
    or_list(generator.subschema_for::<T>())
}

fn or_list(one: Schema) -> Schema {
    json_schema!({ "anyOf": [{ "type": "array", "items": one, "uniqueItems": true }, one] })
}

/// Deserializes `proxy.listen`.
pub(crate) fn with_sockets<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Vec<ListenAddr>, D::Error> {
    let strings: Vec<String> = one_or_many(deserializer)?;
    strings
        .iter()
        .map(|text| ListenAddr::with_sockets(text).map_err(de::Error::custom))
        .collect()
}

/// The schema of [`with_sockets`].
pub(crate) fn with_sockets_schema(_: &mut SchemaGenerator) -> Schema {
    or_list(json_schema!({ "type": "string", "format": SOCKET_FORMAT }))
}

/// Parses a network: `10.0.0.0/8`, `2001:db8::/32`, or a single address.
///
/// # Errors
/// Fails if the string is neither a CIDR range nor an IP address.
pub fn parse_network(text: &str) -> Result<IpNet, AddressError> {
    dgate_core::networks::parse_network(text).map_err(AddressError)
}

/// Deserializes a list of networks with [`parse_network`].
pub(crate) fn networks<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<IpNet>, D::Error> {
    let strings = Vec::<Cow<'_, str>>::deserialize(deserializer)?;
    strings
        .iter()
        .map(|text| parse_network(text).map_err(de::Error::custom))
        .collect()
}

/// The schema of [`networks`].
pub(crate) fn networks_schema(_: &mut SchemaGenerator) -> Schema {
    json_schema!({ "type": "array", "items": { "type": "string", "format": NETWORK_FORMAT } })
}

/// Parses the address of a DNS server, whose port is optional.
pub(crate) fn parse_name_server(text: &str) -> Result<SocketAddr, AddressError> {
    let address = match text.parse::<IpAddr>() {
        Ok(address) => Some(SocketAddr::new(address, 53)),
        Err(_) => text.parse::<SocketAddr>().ok().filter(|a| a.port() != 0),
    };
    address.ok_or_else(|| {
        AddressError(format!(
            "invalid DNS server `{text}`: write an IP address with an optional port, for example `10.0.0.2` or `127.0.0.1:8600`"
        ))
    })
}

/// Deserializes one DNS server or a list, with [`parse_name_server`].
pub(crate) fn name_servers<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Vec<SocketAddr>, D::Error> {
    let strings: Vec<String> = one_or_many(deserializer)?;
    strings
        .iter()
        .map(|text| parse_name_server(text).map_err(de::Error::custom))
        .collect()
}

/// The schema of [`name_servers`].
pub(crate) fn name_servers_schema(_: &mut SchemaGenerator) -> Schema {
    or_list(json_schema!({ "type": "string", "format": NAME_SERVER_FORMAT }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn listens_on_addresses_and_ports() {
        for (text, address) in [
            ("127.0.0.1:8080", Some("127.0.0.1:8080")),
            ("[::1]:80", Some("[::1]:80")),
            (":8080", Some("0.0.0.0:8080")),
            ("localhost:0", Some("127.0.0.1:0")),
            ("8080", None),
            (":", None),
            (":+80", None),
            (":65536", None),
            ("127.0.0.1", None),
            ("example.com:80", None),
            ("", None),
        ] {
            let parsed = text.parse::<ListenAddr>().ok().map(|a| a.to_string());
            assert_eq!(parsed.as_deref(), address, "{text}");
        }
    }

    #[test]
    fn recognises_loopback_addresses() {
        for (text, loopback) in [
            ("127.9.9.9:1", true),
            ("[::1]:1", true),
            ("[::ffff:127.0.0.1]:1", true),
            (":1", false),
            ("[::]:1", false),
            ("10.0.0.1:1", false),
        ] {
            assert_eq!(
                text.parse::<ListenAddr>().unwrap().is_loopback(),
                loopback,
                "{text}"
            );
        }
    }

    #[test]
    fn parses_networks_and_single_addresses() {
        for (text, network) in [
            ("10.0.0.0/8", Some("10.0.0.0/8")),
            ("10.0.0.1", Some("10.0.0.1/32")),
            ("::1", Some("::1/128")),
            ("10.0.0.0/99", None),
            ("x", None),
        ] {
            let parsed = parse_network(text).ok().map(|n| n.to_string());
            assert_eq!(parsed.as_deref(), network, "{text}");
        }
    }
}
