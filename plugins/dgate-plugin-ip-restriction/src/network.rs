//! Parses and serializes the IP addresses and CIDR ranges in `allow` and `deny`.

use dgate_core::networks::parse_network;
use ipnet::IpNet;
use schemars::JsonSchema;
use serde::de::{self, Deserializer};
use serde::{Deserialize, Serialize, Serializer};
use std::borrow::Cow;
use std::str::FromStr;

/// A CIDR range such as `10.0.0.0/8` or `2001:db8::/32`, or a single IP address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, JsonSchema)]
// The gateway's validator knows this format.
#[schemars(inline, with = "String", description = "", extend("format" = "dgate-network"))]
pub struct Network(pub IpNet);

/// The error returned when a string is not a valid [`Network`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct NetworkError(String);

impl FromStr for Network {
    type Err = NetworkError;

    fn from_str(text: &str) -> Result<Self, NetworkError> {
        parse_network(text).map(Self).map_err(NetworkError)
    }
}

impl Serialize for Network {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&self.0)
    }
}

impl<'de> Deserialize<'de> for Network {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = Cow::<'de, str>::deserialize(deserializer)?;
        text.parse().map_err(de::Error::custom)
    }
}
