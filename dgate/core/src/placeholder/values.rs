//! Resolves placeholder values. Request values come from a copy of the request head, which is made
//! only on routes that use placeholders.

use super::name::Name;
use crate::body::{BoxError, BoxFuture, Request, Response};
use crate::exchange::{Exchange, split_host};
use crate::pipeline::{Answer, Pipeline};
use crate::{clock, cookie, query};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Uri, header};
use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, utf8_percent_encode};
use serde_json::Value as Json;
use std::borrow::Cow;
use std::net::IpAddr;
use std::sync::{Arc, LazyLock};
use time::OffsetDateTime;

static HOSTNAME: LazyLock<String> = LazyLock::new(|| {
    let system = rustix::system::uname();
    system.nodename().to_string_lossy().to_ascii_lowercase()
});

/// The parts of a request that placeholders need. Each level includes the previous levels.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum RequestParts {
    /// Only values that the exchange already stores.
    #[default]
    Nothing,
    /// The method, the target and the host.
    Target,
    /// All headers.
    Headers,
}

/// A copy of the request head from before plugins and modules modified it.
struct OriginalHead {
    method: Method,
    uri: Uri,
    host: Option<HeaderValue>,
    headers: Option<HeaderMap>,
}

impl RequestParts {
    pub(super) fn needed_for(name: &Name) -> Self {
        use Name::*;
        match name {
            Header(_) | Cookie(_) | Chain | ClaimedUser | ForwardedHost => Self::Headers,
            EncodedQueryValue(_) | SentUri => Self::Target,
            Method | Scheme | Host | DirectHost | Port | Path | Query | Uri | QueryValue(_) => {
                Self::Target
            }
            _ => Self::Nothing,
        }
    }

    /// Copies the required parts of the request into the exchange, unless they are already there.
    #[doc(alias = "capture")]
    pub fn keep<B>(self, ctx: &Exchange, req: &http::Request<B>) {
        if self == Self::Nothing {
            return;
        }
        let mut locals = ctx.locals();
        let recorded = locals.get::<OriginalHead>();
        if recorded.is_some_and(|head| self == Self::Target || head.headers.is_some()) {
            return;
        }
        let head = OriginalHead {
            method: recorded.map_or(req.method(), |head| &head.method).clone(),
            uri: recorded.map_or(req.uri(), |head| &head.uri).clone(),
            host: req.headers().get(header::HOST).cloned(),
            headers: (self == Self::Headers).then(|| req.headers().clone()),
        };
        locals.insert(head);
    }

    /// Wraps `inner` in a stack that first copies the required parts of each request.
    pub fn around(self, inner: Pipeline) -> Pipeline {
        match self {
            Self::Nothing => inner,
            reads => Pipeline::of(CaptureHead { reads, inner }),
        }
    }
}

/// Calls `read` with the client's original URI and headers. Returns `None` unless they were
/// captured with [`RequestParts::Headers`].
pub fn read_original_head<T>(
    ctx: &Exchange,
    read: impl FnOnce(&Uri, &HeaderMap) -> T,
) -> Option<T> {
    let head = ctx.call_var::<OriginalHead>()?;
    Some(read(&head.uri, head.headers.as_ref()?))
}

/// Gives placeholders the current values of some headers, in place of the client's.
pub fn replace_original_headers(
    ctx: &Exchange,
    current: &HeaderMap,
    is_replaced: impl Fn(&HeaderName) -> bool,
) {
    let Some(head) = ctx.call_var::<OriginalHead>() else {
        return;
    };
    let Some(original) = &head.headers else {
        return;
    };
    let unchanged = original.iter().filter(|&(name, _)| !is_replaced(name));
    let replaced = current.iter().filter(|&(name, _)| is_replaced(name));
    let mut headers = HeaderMap::new();
    for (name, value) in unchanged.chain(replaced) {
        headers.append(name, value.clone());
    }
    ctx.locals().insert(OriginalHead {
        method: head.method.clone(),
        uri: head.uri.clone(),
        host: head.host.clone(),
        headers: Some(headers),
    });
}

struct CaptureHead {
    reads: RequestParts,
    inner: Pipeline,
}

impl Answer for CaptureHead {
    fn answer(&self, mut req: Request) -> BoxFuture<Result<Response, BoxError>> {
        self.answer_in(Exchange::ensure(&mut req), req)
    }

    fn answer_in(&self, ctx: Exchange, req: Request) -> BoxFuture<Result<Response, BoxError>> {
        self.reads.keep(&ctx, &req);
        self.inner.answer_in(ctx, req)
    }
}

/// Looks up geolocation data for an IP address.
pub trait GeoLocator: Send + Sync {
    /// Returns the ISO 3166-1 country code, such as `NL`.
    fn country(&self, ip: IpAddr) -> Option<String>;
    /// Returns the autonomous system number.
    fn asn(&self, ip: IpAddr) -> Option<u32>;
    /// Returns additional geolocation values for modules, keyed by their names in `request.cf`.
    fn details(&self, _: IpAddr) -> Vec<(&'static str, String)> {
        Vec::new()
    }
}

/// Sets the source of `{client.country}` and `{client.asn}`.
pub fn set_locator(ctx: &Exchange, locator: Arc<dyn GeoLocator>) {
    ctx.request_locals().insert(locator);
}

/// The names and raw values of percent-encoded path parameters. During a rollout, this covers both
/// versions.
#[derive(Clone, Default)]
struct RawParameters(Vec<(String, String)>);

/// Records a path parameter's original percent-encoded form, because the exchange stores only the
/// decoded value.
pub fn record_raw_parameter(ctx: &Exchange, name: &str, original: &str) {
    let mut locals = ctx.locals();
    locals
        .get_or_insert_default::<RawParameters>()
        .0
        .push((name.to_owned(), original.to_owned()));
}

/// The original URI of a request that the router has rewritten.
#[derive(Clone)]
struct OriginalUri(Uri);

/// Records the target for `{request.sent_uri}`, before the router changes it.
pub fn record_original_uri(ctx: &Exchange, uri: &Uri) {
    ctx.locals().insert(OriginalUri(uri.clone()));
}

/// Returns the original request URI if the router has rewritten it.
pub fn replaced_uri(ctx: &Exchange) -> Option<Uri> {
    let locals = ctx.locals();
    locals
        .get::<OriginalUri>()
        .map(|original| original.0.clone())
}

/// Gives a side call the client's original request and location.
pub(crate) fn share_placeholder_values(from: &Exchange, to: &Exchange) {
    to.share_local::<OriginalHead>(from);
    to.share_local::<OriginalUri>(from);
    to.share_local::<RawParameters>(from);
    to.share_request_local::<Arc<dyn GeoLocator>>(from);
}

/// Resolves placeholder values for one exchange.
pub(super) struct Values<'a> {
    ctx: &'a Exchange,
    head: Option<Arc<OriginalHead>>,
}

impl<'a> Values<'a> {
    pub(super) fn new(ctx: &'a Exchange, reads: RequestParts) -> Self {
        let head = if reads == RequestParts::Nothing {
            None
        } else {
            ctx.call_var()
        };
        Self { ctx, head }
    }

    /// Whether any path of the route has this parameter.
    pub(super) fn is_parameter(&self, name: &str) -> bool {
        let route_parameters = self
            .ctx
            .route()
            .map_or(&[][..], |route| &route.internals.parameters);
        self.ctx.unchecked_param(name).is_some()
            || route_parameters.iter().any(|recorded| recorded == name)
    }

    pub(super) fn has_normalized_path(&self) -> bool {
        self.ctx
            .route()
            .is_some_and(|route| route.internals.normalizes_path)
    }

    /// Returns a path parameter in its original percent-encoded form.
    pub(super) fn raw_parameter(&self, name: &str) -> Option<Cow<'a, str>> {
        /// Encoded when the original form is unknown, so that the value cannot end the path or
        /// start an escape sequence.
        const SPECIAL: &AsciiSet = &CONTROLS.add(b'%').add(b'?').add(b'#');
        let value = self.ctx.unchecked_param(name)?;
        let locals = self.ctx.locals();
        let mut recorded = locals
            .get::<RawParameters>()
            .into_iter()
            .flat_map(|all| &all.0);
        let decodes_to_value = |(recorded, original): &&(String, String)| {
            recorded == name && percent_decode_str(original).decode_utf8_lossy() == value
        };
        Some(match recorded.find(decodes_to_value) {
            Some((_, original)) => original.clone().into(),
            None => utf8_percent_encode(value, SPECIAL).into(),
        })
    }

    /// Returns a placeholder's value, which is empty if it is unavailable.
    pub(super) fn get(&self, name: &Name) -> Cow<'_, [u8]> {
        self.find(name).unwrap_or_default()
    }

    fn find(&self, name: &Name) -> Option<Cow<'_, [u8]>> {
        let ctx = self.ctx;
        let head = self.head.as_deref();
        let owned = |text: String| Some(text.into_bytes().into());
        let locator = || ctx.request_locals().get::<Arc<dyn GeoLocator>>().cloned();
        let text = match name {
            Name::ClientIp => return owned(ctx.client_ip()?.to_string()),
            Name::ClientNode => match ctx.client_ip()? {
                IpAddr::V4(ip) => return owned(ip.to_string()),
                IpAddr::V6(ip) => return owned(format!("\"[{ip}]\"")),
            },
            Name::ClientPort => {
                let peer = ctx.client().peer?;
                // Behind a proxy, the port of the connection is not the client's.
                if ctx.client_ip()?.to_canonical() != peer.ip().to_canonical() {
                    return None;
                }
                return owned(peer.port().to_string());
            }
            Name::Peer => return owned(ctx.client().peer?.ip().to_canonical().to_string()),
            Name::Chain => return owned(chain(head?.headers.as_ref()?, ctx.client_ip()?)),
            Name::Tls(field) => return owned(field.value(ctx.client().tls.as_ref()?)?),
            Name::Protocol => {
                return owned(format!("{:?}", ctx.client().connection.as_ref()?.version()));
            }
            Name::UnixTime => {
                let now = OffsetDateTime::from(clock::now());
                return owned(format!("{}.{:03}", now.unix_timestamp(), now.millisecond()));
            }
            Name::IsoTime => {
                let now = OffsetDateTime::from(clock::now());
                let (hour, minute, second) = now.to_hms();
                return owned(format!(
                    "{}T{hour:02}:{minute:02}:{second:02}+00:00",
                    now.date()
                ));
            }
            Name::Machine => HOSTNAME.as_str(),
            Name::ClaimedUser => return claimed_user(head?.headers.as_ref()?).map(Into::into),
            Name::EncodedQueryValue(name) => {
                let mut parameters = query::parameters(head?.uri.query()?);
                parameters
                    .find(|parameter| parameter.raw_name == name)?
                    .raw_value
            }
            Name::DirectHost => {
                let (host, _) = split_host(self.direct_authority()?);
                return owned(host.to_ascii_lowercase());
            }
            Name::DirectPort => return owned(ctx.client().listener_port.to_string()),
            Name::PortSuffix => {
                let client = ctx.client();
                let default_port = if client.tls.is_some() { 443 } else { 80 };
                let port = client.listener_port;
                // A unix socket has no port.
                if port == default_port || port == 0 {
                    return None;
                }
                return owned(format!(":{port}"));
            }
            Name::SentUri => {
                let Some(uri) = replaced_uri(ctx) else {
                    return self.find(&Name::Uri);
                };
                return owned(uri.path_and_query()?.as_str().to_owned());
            }
            Name::DirectIp => {
                let address = ctx.client().connection.as_ref()?.destination()?;
                return owned(address.ip().to_canonical().to_string());
            }
            Name::DirectScheme if ctx.client().tls.is_some() => "https",
            Name::DirectScheme => "http",
            Name::Country => return owned(locator()?.country(ctx.client_ip()?)?),
            Name::Asn => return owned(locator()?.asn(ctx.client_ip()?)?.to_string()),
            Name::ForwardedHost if self.has_reported_host() => {
                let host = head?.headers.as_ref()?.get("x-forwarded-host")?;
                return Some(host.as_bytes().into());
            }
            Name::ForwardedHost => return self.find(&Name::DirectHost),
            Name::Host => {
                let (host, _) = self.host_and_port()?;
                return owned(host.to_ascii_lowercase());
            }
            Name::Groups => {
                return owned(crate::authenticate::join_groups(&ctx.identity()?.groups));
            }
            Name::Metadata(key) => {
                return owned(json_to_string(field(&ctx.identity()?.metadata, key)?));
            }
            Name::Header(name) => {
                return Some(head?.headers.as_ref()?.get(name)?.as_bytes().into());
            }
            Name::Cookie(name) => {
                let lines = head?.headers.as_ref()?.get_all(header::COOKIE);
                return cookie::first_value(lines, name).map(Into::into);
            }
            Name::QueryValue(name) => return query::first_value(head?.uri.query()?, name),
            Name::Method => head?.method.as_str(),
            Name::Scheme if self.is_https() => "https",
            Name::Scheme => "http",
            Name::Port => {
                let (_, port) = self.host_and_port()?;
                let default_port = if self.is_https() { "443" } else { "80" };
                port.unwrap_or(default_port)
            }
            Name::Id => ctx.id(),
            Name::Path => head?.uri.path(),
            Name::Query => head?.uri.query()?,
            Name::Uri => head?.uri.path_and_query()?.as_str(),
            Name::Consumer => &ctx.identity()?.name,
            Name::Parameter(name) | Name::Bare(name) => ctx.unchecked_param(name)?,
        };
        Some(text.as_bytes().into())
    }

    fn has_reported_host(&self) -> bool {
        let address = self.ctx.client().address.as_ref();
        address.is_some_and(|address| address.has_reported_host)
    }

    fn is_https(&self) -> bool {
        self.ctx.client().is_https()
    }

    /// Returns the host and port that the client requested, as reported by a trusted proxy if there
    /// is one.
    fn host_and_port(&self) -> Option<(&str, Option<&str>)> {
        let authority = match &self.ctx.client().address {
            Some(address) => address.host.to_str().ok()?,
            None => self.direct_authority()?,
        };
        Some(split_host(authority))
    }

    /// Returns the host and port from the request itself, ignoring proxy headers.
    fn direct_authority(&self) -> Option<&str> {
        let head = self.head.as_ref()?;
        match &head.host {
            Some(host) => host.to_str().ok(),
            None => Some(head.uri.authority()?.as_str()),
        }
    }
}

/// Returns `X-Forwarded-For` with its last entry, which the gateway added for the peer, replaced by
/// the client's IP address.
fn chain(headers: &HeaderMap, client: IpAddr) -> String {
    let list = headers.get("x-forwarded-for");
    let list = list.and_then(|list| list.to_str().ok()).unwrap_or_default();
    match list.rsplit_once(',') {
        Some((earlier, _peer)) => format!("{earlier}, {client}"),
        None => client.to_string(),
    }
}

/// Extracts the user name from `Authorization: Basic`, without verifying the password.
fn claimed_user(headers: &HeaderMap) -> Option<Vec<u8>> {
    let value = headers.get(header::AUTHORIZATION)?.to_str().ok()?;
    let (scheme, encoded) = value.split_once(' ')?;
    if !scheme.eq_ignore_ascii_case("basic") {
        return None;
    }
    let mut decoded = data_encoding::BASE64
        .decode(encoded.trim().as_bytes())
        .ok()?;
    let colon = decoded.iter().position(|byte| *byte == b':')?;
    decoded.truncate(colon);
    Some(decoded)
}

/// Looks up a metadata field by its exact name, falling back to treating the name as a dotted path.
fn field<'j>(metadata: &'j Json, key: &str) -> Option<&'j Json> {
    metadata.get(key).or_else(|| {
        key.split('.')
            .try_fold(metadata, |object, step| object.get(step))
    })
}

fn json_to_string(value: &Json) -> String {
    match value {
        Json::Null => String::new(),
        Json::String(text) => text.clone(),
        Json::Array(items) => items
            .iter()
            .map(json_to_string)
            .collect::<Vec<_>>()
            .join(","),
        other => other.to_string(),
    }
}
