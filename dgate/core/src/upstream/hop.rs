//! Handles hop-by-hop headers ([RFC 9110 §7.6](https://www.rfc-editor.org/rfc/rfc9110#section-7.6))
//! and the `Via` header that each proxy adds.

use crate::authenticate::is_of_family;
use crate::body::{Body, Response};
use crate::error::{Error, ErrorKind};
use crate::hop_by_hop::{KEEP_ALIVE, PROXY_CONNECTION};
use crate::sharing::gateway_local::{GatewayLocal, Owner};
use crate::sharing::lease::{Lease, Leases};
use crate::trailers::CleanTrailers;
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode, Version, header};
use parking_lot::Mutex;
use smallvec::SmallVec;
use std::collections::BTreeMap;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

static DROPS_ALT_SVC: GatewayLocal<AtomicBool> = GatewayLocal::new(AtomicBool::default);

/// Enables the removal of `Alt-Svc` from upstream responses, because the current gateway advertises
/// its own ports.
///
/// It is not a setting of an upstream, because responses also reach clients through caches, module
/// subrequests and upstreams built by the application.
pub fn drop_alt_svc() {
    DROPS_ALT_SVC.get().store(true, Relaxed);
}

/// The name with which an upstream forwards requests.
#[derive(Clone, Debug)]
pub(super) enum ViaName {
    Fixed(Via),
    /// For an upstream that the application has built, which may serve any gateway.
    OfCallingGateway,
}

impl ViaName {
    #[inline]
    pub(super) fn get(&self) -> &Via {
        match self {
            Self::Fixed(via) => via,
            Self::OfCallingGateway => Via::current(),
        }
    }
}

/// The name of this gateway in `Via` and `CDN-Loop`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Via {
    pub(super) name: HeaderValue,
    h1: HeaderValue,
    h2: HeaderValue,
    h3: HeaderValue,
}

impl Via {
    /// Creates a custom gateway name for the `Via` header. Returns `None` if the name is not a
    /// valid token (RFC 9110 §5.6.2).
    pub fn new(name: &str) -> Option<Self> {
        let token = |b: u8| b.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~:[]".contains(&b);
        if name.is_empty() || !name.bytes().all(token) {
            return None;
        }
        Some(Self {
            name: name.parse().ok()?,
            h1: format!("1.1 {name}").parse().ok()?,
            h2: format!("2.0 {name}").parse().ok()?,
            h3: format!("3.0 {name}").parse().ok()?,
        })
    }

    /// Returns the default name of this process's first gateway: `dgate-` followed by 8 random hex
    /// digits. Upstreams also use it outside a gateway. Further gateways have names of their own.
    pub fn process() -> &'static Self {
        static FIRST: LazyLock<&Via> = LazyLock::new(|| Via::numbered(0));
        *FIRST
    }

    /// Returns the default name of the gateway that runs the calling code, or [`Self::process`]
    /// outside a gateway. The names differ so that one gateway can forward to another.
    pub(super) fn current() -> &'static Self {
        /// Process-wide: the numbers of the names that gateways use.
        static NUMBERS: Leases = Leases::new();
        static NAME: GatewayLocal<(&Via, Option<Lease>)> = GatewayLocal::new(|| {
            if Owner::current().is_application() {
                return (Via::process(), None);
            }
            let lease = NUMBERS.take();
            (Via::numbered(lease.number), Some(lease))
        });
        NAME.read(|(via, _)| *via)
    }

    fn numbered(number: usize) -> &'static Self {
        /// Process-wide: the names are never freed, so later gateways reuse them.
        static NAMES: Mutex<BTreeMap<usize, &'static Via>> = Mutex::new(BTreeMap::new());
        NAMES.lock().entry(number).or_insert_with(|| {
            let name = format!("dgate-{:08x}", fastrand::u32(..));
            // Static values have no reference count, which all workers would write for each
            // message.
            let value = |version| HeaderValue::from_static(format!("{version}{name}").leak());
            Box::leak(Box::new(Via {
                name: value(""),
                h1: value("1.1 "),
                h2: value("2.0 "),
                h3: value("3.0 "),
            }))
        })
    }

    pub(super) fn value(&self, version: Version) -> &HeaderValue {
        match version {
            Version::HTTP_2 => &self.h2,
            Version::HTTP_3 => &self.h3,
            _ => &self.h1,
        }
    }

    /// Whether a `CDN-Loop` header (RFC 8586) lists this gateway.
    pub(super) fn is_in_cdn_loop(&self, value: &HeaderValue) -> bool {
        let mut names = options(value).filter_map(|hop| hop.split(|b| *b == b';').next());
        names.any(|name| name.trim_ascii() == self.name.as_bytes())
    }

    /// Whether a `Via` header lists this gateway.
    pub(super) fn is_in_via(&self, value: &HeaderValue) -> bool {
        let text = value.as_bytes();
        text.split(|b| *b == b',')
            .any(|hop| hop.trim_ascii().split(|b| *b == b' ').nth(1) == Some(self.name.as_bytes()))
    }
}

/// Merges multiple HTTP/2 `Cookie` headers into one, as HTTP/1.1 requires (RFC 9113 §8.2.3). This
/// is also useful before reading the cookies.
pub fn join_cookies(headers: &mut HeaderMap) {
    // Fast path: no header is repeated.
    if headers.len() == headers.keys_len() {
        return;
    }
    let lines = headers.get_all(header::COOKIE).iter();
    let lines: Vec<_> = lines.map(HeaderValue::as_bytes).collect();
    if lines.len() < 2 {
        return;
    }
    if let Ok(joined_cookies) = HeaderValue::from_bytes(&lines.join(&b"; "[..])) {
        headers.insert(header::COOKIE, joined_cookies);
    }
}

/// The items of a comma-separated list.
pub(super) fn options(value: &HeaderValue) -> impl Iterator<Item = &[u8]> {
    value
        .as_bytes()
        .split(|b| *b == b',')
        .map(<[u8]>::trim_ascii)
}

/// The headers listed in `Connection`, which apply to that connection only. Headers that identify
/// the client are excluded, because in stacks outside a gateway, earlier layers may have set them,
/// and a client must not remove them.
pub(super) fn connection_options(value: &HeaderValue) -> SmallVec<HeaderName, 2> {
    let known: [&[u8]; 3] = [b"keep-alive", b"close", b"upgrade"];
    if known[..2].contains(&value.as_bytes()) {
        return SmallVec::new();
    }
    let listed = options(value).filter(|o| !known.iter().any(|k| o.eq_ignore_ascii_case(k)));
    listed
        .filter_map(|option| HeaderName::from_bytes(option).ok())
        .filter(|name| !identifies_client(name))
        .collect()
}

fn identifies_client(name: &HeaderName) -> bool {
    const NAMES: [&str; 10] = [
        "authorization",
        "cdn-loop",
        "cookie",
        "host",
        "te",
        "traceparent",
        "tracestate",
        "via",
        "x-real-ip",
        "x-request-id",
    ];
    NAMES.contains(&name.as_str()) || is_of_family(name, &["forwarded", "consumer", "credential"])
}

/// Removes hop-by-hop headers from a response and adds `Via`. Returns whether any header contains a
/// URL that may need rewriting, so that callers can skip a second pass.
///
/// # Errors
/// Fails on a transfer coding other than `chunked`, because clients would mistake the encoded data
/// for the content.
pub(super) fn process_response(res: &mut Response, via: Option<&Via>) -> Result<bool, Error> {
    let switching = res.status() == StatusCode::SWITCHING_PROTOCOLS;
    let bodiless = res.status() == StatusCode::NO_CONTENT;
    let version = res.version();
    let headers = res.headers_mut();
    let mut hop_headers: SmallVec<HeaderName, 4> = SmallVec::new();
    let mut lengths = 0;
    let mut has_urls = false;
    let mut is_chunked = false;
    let mut listed = Vec::new();
    for (name, value) in &*headers {
        match *name {
            header::CONNECTION => {
                listed.extend(connection_options(value));
                if !switching {
                    hop_headers.push(name.clone());
                }
            }
            header::UPGRADE if !switching => hop_headers.push(name.clone()),
            header::TRANSFER_ENCODING => {
                if !value
                    .as_bytes()
                    .trim_ascii()
                    .eq_ignore_ascii_case(b"chunked")
                {
                    return Err(Error::new(ErrorKind::UpstreamProtocol)
                        .with_cause(format!("transfer coding {value:?}")));
                }
                is_chunked = true;
                hop_headers.push(name.clone());
                // The chunks define the end of the body (RFC 9112 §6.3). A wrong `Content-Length`
                // would truncate it for the client.
                hop_headers.push(header::CONTENT_LENGTH);
            }
            // HTTP/2 clients reject `Content-Length` in a 204 response (RFC 9110 §8.6).
            header::CONTENT_LENGTH if bodiless => hop_headers.push(name.clone()),
            header::CONTENT_LENGTH => lengths += 1 + usize::from(value.as_bytes().contains(&b',')),
            header::TE => hop_headers.push(name.clone()),
            header::ALT_SVC if DROPS_ALT_SVC.read(|drops| drops.load(Relaxed)) => {
                hop_headers.push(name.clone())
            }
            header::LOCATION | header::CONTENT_LOCATION | header::REFRESH => has_urls = true,
            _ if *name == KEEP_ALIVE || *name == PROXY_CONNECTION => hop_headers.push(name.clone()),
            _ => {}
        }
    }
    for name in hop_headers.iter().chain(&listed) {
        headers.remove(name);
    }
    if lengths > 1 {
        deduplicate_content_length(headers);
    }
    if let Some(via) = via {
        headers.append(header::VIA, via.value(version).clone());
    }
    // The listener removes the standard hop-by-hop fields from trailers, but never sees the names
    // listed in `Connection`.
    if is_chunked && !listed.is_empty() {
        let body = std::mem::take(res.body_mut());
        *res.body_mut() = Body::new(CleanTrailers::new(body, listed));
    }
    // The client's connection may have another HTTP version.
    *res.version_mut() = Version::default();
    Ok(has_urls)
}

/// Forwards a repeated `Content-Length` once (RFC 9110 §8.6). Responses with different values were
/// already rejected.
#[cold]
fn deduplicate_content_length(headers: &mut HeaderMap) {
    let length = headers.get(header::CONTENT_LENGTH);
    let first = length.and_then(|l| l.as_bytes().split(|b| *b == b',').next());
    if let Some(Ok(first)) = first.map(|l| HeaderValue::from_bytes(l.trim_ascii())) {
        headers.insert(header::CONTENT_LENGTH, first);
    }
}
