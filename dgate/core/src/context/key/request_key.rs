//! Selects the part of a request that identifies a client. Load balancing, rollouts, traffic
//! splits and limits all read requests through [`HashKey`]. They use different hash functions,
//! because endpoint placement and stored quota accounts must stay the same across releases.

use crate::exchange::authentication::HiddenHeaders;
use crate::exchange::{Exchange, Identity};
use crate::{cookie, query};
use http::header::COOKIE;
use http::{HeaderMap, HeaderName, HeaderValue, Uri};
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};
use std::borrow::Cow;
use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

/// The part of a request that identifies a client, for load balancing, traffic splits and rollouts.
#[non_exhaustive]
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum HashKey {
    /// The client's IP address.
    #[default]
    ClientIp,
    /// `header:NAME`: the value of a header.
    Header(HeaderName),
    /// `cookie:NAME`: the value of a cookie.
    Cookie(String),
    /// The request path, without percent-decoding.
    Path,
    /// `query:NAME`: the first value of a query parameter, decoded.
    Query(String),
    /// The authenticated consumer's name.
    Consumer,
}

/// The error returned when a string is not a valid [`HashKey`].
#[derive(Debug, thiserror::Error)]
#[error(
    "invalid hash key `{0}`: expected client_ip, path, consumer, header:NAME, cookie:NAME or query:NAME"
)]
pub struct HashKeyError(String);

impl FromStr for HashKey {
    type Err = HashKeyError;

    fn from_str(text: &str) -> Result<Self, HashKeyError> {
        let invalid = || HashKeyError(text.to_owned());
        Ok(match (text, text.split_once(':')) {
            ("client_ip", _) => Self::ClientIp,
            ("path", _) => Self::Path,
            ("consumer", _) => Self::Consumer,
            (_, Some(("header", name))) => Self::Header(name.parse().map_err(|_| invalid())?),
            (_, Some(("cookie", name))) if !name.is_empty() => Self::Cookie(name.to_owned()),
            (_, Some(("query", name))) if !name.is_empty() => Self::Query(name.to_owned()),
            _ => return Err(invalid()),
        })
    }
}

impl fmt::Display for HashKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::ClientIp => f.write_str("client_ip"),
            Self::Path => f.write_str("path"),
            Self::Consumer => f.write_str("consumer"),
            Self::Header(name) => write!(f, "header:{name}"),
            Self::Cookie(name) => write!(f, "cookie:{name}"),
            Self::Query(name) => write!(f, "query:{name}"),
        }
    }
}

impl Serialize for HashKey {
    fn serialize<S: serde::Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for HashKey {
    fn deserialize<D: serde::Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let text = String::deserialize(from)?;
        text.parse().map_err(serde::de::Error::custom)
    }
}

impl JsonSchema for HashKey {
    fn schema_name() -> Cow<'static, str> {
        "HashKey".into()
    }

    fn schema_id() -> Cow<'static, str> {
        concat!(module_path!(), "::HashKey").into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({
            "description": "`client_ip`, `path`, `consumer`, `header:NAME`, `cookie:NAME` or `query:NAME`.",
            "type": "string",
            "pattern": "^(client_ip|path|consumer|header:[!#$%&'*+.^_`|~0-9A-Za-z-]+|(cookie|query):.+)$",
            "x-expect": "`client_ip`, `path`, `consumer`, `header:NAME`, `cookie:NAME` or `query:NAME`",
        })
    }
}

/// A request's value for a [`HashKey`].
pub(crate) enum KeyValue<'a> {
    Ip(IpAddr),
    /// The consumer, which may be anonymous.
    Consumer(&'a Identity),
    Bytes(Cow<'a, [u8]>),
}

impl HashKey {
    /// Reads the key from a request. Only `path` and `query:NAME` need `uri`.
    #[inline]
    pub(crate) fn value<'a>(
        &self,
        ctx: &'a Exchange,
        headers: &'a HeaderMap,
        uri: Option<&'a Uri>,
    ) -> Option<KeyValue<'a>> {
        match self {
            Self::ClientIp => ctx.client_ip().map(KeyValue::Ip),
            Self::Consumer => ctx.identity().map(KeyValue::Consumer),
            Self::Header(name) => self
                .value_in_lines(headers.get(name))
                .or_else(|| hidden_header(ctx, name)),
            Self::Cookie(_) => self.value_in_lines(headers.get_all(COOKIE)),
            Self::Path => Some(KeyValue::Bytes(uri?.path().as_bytes().into())),
            Self::Query(name) => query::first_value(uri?.query()?, name).map(KeyValue::Bytes),
        }
    }

    /// Reads a header or cookie key from the lines of its header.
    pub(crate) fn value_in_lines<'a>(
        &self,
        lines: impl IntoIterator<Item = &'a HeaderValue>,
    ) -> Option<KeyValue<'a>> {
        let bytes = match self {
            Self::Cookie(name) => cookie::first_value(lines, name)?,
            _ => lines.into_iter().next()?.as_bytes(),
        };
        Some(KeyValue::Bytes(bytes.into()))
    }
}

/// The value of a header that authentication has removed.
#[inline(never)]
fn hidden_header<'a>(ctx: &Exchange, name: &HeaderName) -> Option<KeyValue<'a>> {
    let locals = ctx.locals();
    let HiddenHeaders(all) = locals.get()?;
    let (_, value) = all.iter().find(|(hidden, _)| hidden == name)?;
    Some(KeyValue::Bytes(Cow::Owned(value.as_bytes().to_vec())))
}
