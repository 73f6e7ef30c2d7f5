//! Cookie-based sticky sessions (session affinity).
//!
//! The cookie value lists keyed digests of endpoints, newest first: `index=5f0c…e1.9a41…07`. A
//! service uses the first digest that it recognizes and preserves unknown ones, so services on the
//! same host, and both versions of a rollout, can share a cookie name. Digests are computed when
//! the endpoints are built, so requests only compare them.

use super::balance::{LoadBalancerConfig, StickyCookieConfig};
use crate::context::own_cookies::{CookieClaim, OwnCookie, STICKY_DIGITS as DIGITS};
use crate::cookie::{self, Cookie};
use crate::exchange::Exchange;
use hmac::{Hmac, KeyInit, Mac};
use http::header::{COOKIE, SET_COOKIE};
use http::{HeaderMap, HeaderValue};
use sha2::Sha256;
use smallvec::SmallVec;
use std::hash::{BuildHasher, RandomState};
use std::sync::{Arc, LazyLock};

/// Maximum number of digests in a cookie.
const MAX_DIGESTS: usize = 8;

type Digests = SmallVec<u64, MAX_DIGESTS>;

/// Reads and writes a service's sticky session cookie.
pub(super) struct StickySessions {
    name: Arc<str>,
    config: Box<StickyCookieConfig>,
    /// One digest per endpoint, in endpoint order.
    digests: Box<[u64]>,
    /// Withholds the cookie from the other services on the host.
    _claim: CookieClaim,
}

/// The digests that the client sent, by cookie name. They are stored for retries because the first
/// attempt removes the cookie from the headers.
#[derive(Clone, Default)]
struct ClientDigests(SmallVec<(Arc<str>, Digests), 1>);

/// Withholds sticky session cookies from responses, so that the responses can be cached.
#[derive(Clone, Copy)]
pub struct SuppressStickyCookies;

/// The cookies withheld until [`SuppressStickyCookies::release`], by name.
#[derive(Clone, Default)]
struct WithheldCookies(Vec<(Arc<str>, HeaderValue)>);

impl SuppressStickyCookies {
    /// Starts withholding sticky session cookies from this call's responses, including
    /// responses to background requests.
    pub fn begin(ctx: &Exchange) {
        ctx.locals().insert(Self);
    }

    /// Adds the withheld sticky session cookies to the client's response headers.
    pub fn release(ctx: &Exchange, headers: &mut HeaderMap) {
        let withheld_cookies = ctx.request_locals().remove::<WithheldCookies>();
        for (_, cookie) in withheld_cookies.unwrap_or_default().0 {
            add_cookie(headers, cookie);
        }
    }
}

impl StickySessions {
    /// Computes a digest for each endpoint from its entry in `labels`, which must be the same on
    /// all nodes. Without a `key`, the digests are valid only in this process. Returns `None` if
    /// the service does not set `sticky`.
    pub(super) fn new(
        balancing: &LoadBalancerConfig,
        key: Option<&[u8]>,
        labels: &[String],
    ) -> Option<Self> {
        // `RandomState` is seeded by the operating system.
        static PROCESS_KEY: LazyLock<[u8; 8]> =
            LazyLock::new(|| RandomState::new().hash_one(0u8).to_be_bytes());
        let name = balancing.sticky.as_deref()?;
        let config = balancing.sticky_cookie.clone().unwrap_or_default();
        let keyed_mac = <Hmac<Sha256>>::new_from_slice(key.unwrap_or(&PROCESS_KEY[..]))
            .expect("HMAC takes keys of any length");
        let digest = |label: &String| {
            let mut mac = keyed_mac.clone();
            mac.update(label.as_bytes());
            let all: [u8; 32] = mac.finalize().into_bytes().into();
            config.prefixed(u64::from_be_bytes(std::array::from_fn(|index| all[index])))
        };
        Some(Self {
            name: name.into(),
            digests: labels.iter().map(digest).collect(),
            config,
            _claim: OwnCookie::Sticky(name.into()).claim(),
        })
    }

    /// Removes the cookie from the request headers and stores its digests in the exchange. A
    /// browser may send several cookies with the same name.
    pub(super) fn take(&self, ctx: &Exchange, headers: &mut HeaderMap) {
        let mut digests = Digests::new();
        let mut other_cookies: SmallVec<Cookie<'_>, 16> = SmallVec::new();
        let mut has_cookie = false;
        for cookie in cookie::in_headers(headers) {
            let value = match cookie.value {
                Some(value) if cookie.name == self.name.as_bytes() => value,
                _ => {
                    other_cookies.push(cookie);
                    continue;
                }
            };
            has_cookie = true;
            for digest in value.split(|b| *b == b'.').filter_map(parse_digest) {
                if digests.len() < MAX_DIGESTS && !digests.contains(&digest) {
                    digests.push(digest);
                }
            }
        }
        if !has_cookie {
            return;
        }
        match cookie::join(other_cookies.into_iter()) {
            Some(line) => headers.insert(COOKIE, line),
            None => headers.remove(COOKIE),
        };
        let mut locals = ctx.locals();
        let ClientDigests(client_digests) = locals.get_or_insert_default::<ClientDigests>();
        client_digests.retain(|(name, _)| *name != self.name);
        client_digests.push((self.name.clone(), digests));
    }

    /// Returns the index of the endpoint named by the client's cookie, if it still exists.
    pub(super) fn endpoint(&self, ctx: &Exchange) -> Option<usize> {
        let position = |digest: u64| self.digests.iter().position(|entry| *entry == digest);
        self.client_digests(ctx).into_iter().find_map(position)
    }

    /// Sets the cookie for the endpoint with this index.
    pub(super) fn set(&self, ctx: &Exchange, index: usize, headers: &mut HeaderMap) {
        let client_digests = self.client_digests(ctx).into_iter();
        let unknown_digests = client_digests.filter(|digest| !self.digests.contains(digest));
        let all = std::iter::once(self.digests[index])
            .chain(unknown_digests)
            .take(MAX_DIGESTS);
        let all: Vec<_> = all.map(|digest| format!("{digest:0DIGITS$x}")).collect();
        let attributes = self.config.attributes(ctx.client().is_https());
        let name = &self.name;
        let value = all.join(".");
        let text = format!("{name}={value}{attributes}");
        let Ok(cookie) = HeaderValue::from_bytes(text.as_bytes()) else {
            return;
        };
        if ctx.locals().get::<SuppressStickyCookies>().is_none() {
            add_cookie(headers, cookie);
            return;
        }
        let mut locals = ctx.request_locals();
        let WithheldCookies(withheld_cookies) = locals.get_or_insert_default::<WithheldCookies>();
        withheld_cookies.retain(|(other, _)| other != name);
        withheld_cookies.push((name.clone(), cookie));
    }

    fn client_digests(&self, ctx: &Exchange) -> Digests {
        let locals = ctx.locals();
        let all = locals
            .get::<ClientDigests>()
            .map_or(&[][..], |client_digests| &client_digests.0[..]);
        let entry = all.iter().find(|(name, _)| *name == self.name);
        entry
            .map(|(_, digests)| digests.clone())
            .unwrap_or_default()
    }
}

/// Adds the cookie and marks the response private, because a CDN that cached the cookie would pin
/// all its clients to one endpoint.
fn add_cookie(headers: &mut HeaderMap, cookie: HeaderValue) {
    crate::content::make_private(headers);
    headers.append(SET_COOKIE, cookie);
}

fn parse_digest(text: &[u8]) -> Option<u64> {
    if text.len() != DIGITS {
        return None;
    }
    let text = std::str::from_utf8(text).ok()?;
    u64::from_str_radix(text, 16).ok()
}
