//! Resolves placeholder values. Request values come from a copy of the request head, which is made
//! only on routes that use placeholders.

use super::name::Name;
use crate::body::{BoxError, BoxFuture, Request, Response};
use crate::exchange::Exchange;
use crate::pipeline::{Answer, Pipeline};
use crate::{clock, cookie, query};
use http::{HeaderMap, HeaderValue, Method, Uri, header};
use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, utf8_percent_encode};
use serde_json::Value as Json;
use std::borrow::Cow;
use std::net::IpAddr;
use std::sync::{Arc, LazyLock};
use time::OffsetDateTime;

static MACHINE: LazyLock<String> = LazyLock::new(|| {
    let system = rustix::system::uname();
    system.nodename().to_string_lossy().to_ascii_lowercase()
});

/// How much of a request placeholders read. Each level includes those before it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reads {
    /// Only what the exchange has anyway.
    #[default]
    Nothing,
    /// The method, the target and the host.
    Target,
    /// All headers.
    Headers,
}

/// The head of a request before plugins and modules have changed it.
struct Head {
    method: Method,
    uri: Uri,
    host: Option<HeaderValue>,
    headers: Option<HeaderMap>,
}

impl Reads {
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
    pub fn keep<B>(self, ctx: &Exchange, req: &http::Request<B>) {
        if self == Self::Nothing {
            return;
        }
        let mut locals = ctx.locals();
        let known = locals.get::<Head>();
        if known.is_some_and(|head| self == Self::Target || head.headers.is_some()) {
            return;
        }
        let head = Head {
            method: known.map_or(req.method(), |head| &head.method).clone(),
            uri: known.map_or(req.uri(), |head| &head.uri).clone(),
            host: req.headers().get(header::HOST).cloned(),
            headers: (self == Self::Headers).then(|| req.headers().clone()),
        };
        locals.insert(head);
    }

    /// Wraps `inner` in a stack that first copies the required parts of each request.
    pub fn around(self, inner: Pipeline) -> Pipeline {
        match self {
            Self::Nothing => inner,
            reads => Pipeline::of(KeepHead { reads, inner }),
        }
    }
}

/// Passes the target and the headers, as the client sent them, to `read`. `None` without [`Reads::Headers`].
pub fn read_sent_head<T>(ctx: &Exchange, read: impl FnOnce(&Uri, &HeaderMap) -> T) -> Option<T> {
    let head = ctx.call_var::<Head>()?;
    Some(read(&head.uri, head.headers.as_ref()?))
}

struct KeepHead {
    reads: Reads,
    inner: Pipeline,
}

impl Answer for KeepHead {
    fn answer(&self, mut req: Request) -> BoxFuture<Result<Response, BoxError>> {
        self.answer_in(Exchange::ensure(&mut req), req)
    }

    fn answer_in(&self, ctx: Exchange, req: Request) -> BoxFuture<Result<Response, BoxError>> {
        self.reads.keep(&ctx, &req);
        self.inner.answer_in(ctx, req)
    }
}

/// Finds the country and the network of an address.
pub trait Locate: Send + Sync {
    /// The code of ISO 3166-1, such as `NL`.
    fn country(&self, ip: IpAddr) -> Option<String>;
    /// The number of the autonomous system.
    fn asn(&self, ip: IpAddr) -> Option<u32>;
    /// Returns additional geolocation values for modules, keyed by their names in `request.cf`.
    fn details(&self, _: IpAddr) -> Vec<(&'static str, String)> {
        Vec::new()
    }
}

/// Sets the source of `{client.country}` and `{client.asn}`.
pub fn set_locator(ctx: &Exchange, locator: Arc<dyn Locate>) {
    ctx.request_locals().insert(locator);
}

/// The names and raw values of percent-encoded path parameters. During a rollout, this covers both
/// versions.
#[derive(Clone, Default)]
struct Spellings(Vec<(String, String)>);

/// Records how the client has written a path parameter. The exchange has only its decoded value.
pub fn spell_parameter(ctx: &Exchange, name: &str, sent: &str) {
    let mut locals = ctx.locals();
    locals
        .get_or_insert_default::<Spellings>()
        .0
        .push((name.to_owned(), sent.to_owned()));
}

/// The target of a request whose path the router has changed.
#[derive(Clone)]
struct SentTarget(Uri);

/// Records the target for `{request.sent_uri}`, before the router changes it.
pub fn keep_sent_uri(ctx: &Exchange, uri: &Uri) {
    ctx.locals().insert(SentTarget(uri.clone()));
}

/// Returns the original request URI if the router has rewritten it.
pub fn replaced_uri(ctx: &Exchange) -> Option<Uri> {
    let locals = ctx.locals();
    locals.get::<SentTarget>().map(|sent| sent.0.clone())
}

/// The values of one exchange.
pub(super) struct Values<'a> {
    ctx: &'a Exchange,
    head: Option<Arc<Head>>,
}

impl<'a> Values<'a> {
    pub(super) fn new(ctx: &'a Exchange, reads: Reads) -> Self {
        let head = if reads == Reads::Nothing {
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
            || route_parameters.iter().any(|known| known == name)
    }

    pub(super) fn has_normalized_path(&self) -> bool {
        self.ctx
            .route()
            .is_some_and(|route| route.internals.normalizes_path)
    }

    /// A path parameter as the client has sent it.
    pub(super) fn spelling(&self, name: &str) -> Option<Cow<'a, str>> {
        /// A value without a known spelling must not end the path or begin an escape.
        const SPECIAL: &AsciiSet = &CONTROLS.add(b'%').add(b'?').add(b'#');
        let value = self.ctx.unchecked_param(name)?;
        let locals = self.ctx.locals();
        let mut known = locals.get::<Spellings>().into_iter().flat_map(|all| &all.0);
        let spells_value = |(known, sent): &&(String, String)| {
            known == name && percent_decode_str(sent).decode_utf8_lossy() == value
        };
        Some(match known.find(spells_value) {
            Some((_, sent)) => sent.clone().into(),
            None => utf8_percent_encode(value, SPECIAL).into(),
        })
    }

    /// The value of a placeholder. It is empty if there is none.
    pub(super) fn get(&self, name: &Name) -> Cow<'_, [u8]> {
        self.find(name).unwrap_or_default()
    }

    fn find(&self, name: &Name) -> Option<Cow<'_, [u8]>> {
        let ctx = self.ctx;
        let head = self.head.as_deref();
        let owned = |text: String| Some(text.into_bytes().into());
        let locator = || ctx.request_locals().get::<Arc<dyn Locate>>().cloned();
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
            Name::Machine => MACHINE.as_str(),
            Name::ClaimedUser => return claimed_user(head?.headers.as_ref()?).map(Into::into),
            Name::EncodedQueryValue(name) => {
                let mut parameters = query::parameters(head?.uri.query()?);
                parameters
                    .find(|parameter| parameter.raw_name == name)?
                    .raw_value
            }
            Name::DirectHost => {
                let (host, _) = split_host(self.own_host()?);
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
            Name::Metadata(key) => return owned(text_of(field(&ctx.identity()?.metadata, key)?)),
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

    /// The host and the port that the client asked for. Behind a trusted proxy, they are those that the proxy reports.
    fn host_and_port(&self) -> Option<(&str, Option<&str>)> {
        let whole = match &self.ctx.client().address {
            Some(address) => address.host.to_str().ok()?,
            None => self.own_host()?,
        };
        Some(split_host(whole))
    }

    /// The host of the request itself, with its port.
    fn own_host(&self) -> Option<&str> {
        let head = self.head.as_ref()?;
        match &head.host {
            Some(host) => host.to_str().ok(),
            None => Some(head.uri.authority()?.as_str()),
        }
    }
}

/// `X-Forwarded-For` with the client address in place of its last entry, which the gateway has added for the peer.
fn chain(headers: &HeaderMap, client: IpAddr) -> String {
    let list = headers.get("x-forwarded-for");
    let list = list.and_then(|list| list.to_str().ok()).unwrap_or_default();
    match list.rsplit_once(',') {
        Some((earlier, _peer)) => format!("{earlier}, {client}"),
        None => client.to_string(),
    }
}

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

/// The name without a final dot, and the port.
fn split_host(whole: &str) -> (&str, Option<&str>) {
    let (host, port) = match whole.rsplit_once(':') {
        Some((host, "")) => (host, None),
        Some((host, port)) if !port.ends_with(']') => (host, Some(port)),
        _ => (whole, None),
    };
    (host.strip_suffix('.').unwrap_or(host), port)
}

/// A field by its name. If there is none, the dots in the name lead to nested fields.
fn field<'j>(metadata: &'j Json, key: &str) -> Option<&'j Json> {
    metadata.get(key).or_else(|| {
        key.split('.')
            .try_fold(metadata, |object, step| object.get(step))
    })
}

fn text_of(value: &Json) -> String {
    match value {
        Json::Null => String::new(),
        Json::String(text) => text.clone(),
        Json::Array(items) => items.iter().map(text_of).collect::<Vec<_>>().join(","),
        other => other.to_string(),
    }
}
