//! The cookies that belong to the gateway, such as the session of `oidc`. Browsers send them to all
//! routes of a host, so every request to an upstream is cleared of them.
//!
//! A gateway removes only the cookies that its own plugins and services claim, because its upstream
//! may be another gateway that needs them.

use crate::cookie::{self, Cookie};
use crate::sharing::gateway_local::GatewayLocal;
use arc_swap::ArcSwap;
use http::HeaderMap;
use http::header::COOKIE;
use std::sync::{Arc, Weak};

/// The number of hexadecimal digits in each endpoint digest of a sticky cookie.
pub(crate) const STICKY_DIGITS: usize = 16;

static CLAIMS: GatewayLocal<ArcSwap<Vec<Entry>>> = GatewayLocal::new(ArcSwap::default);

#[derive(Clone, PartialEq)]
pub(crate) enum OwnCookie {
    /// The start of a name, which may follow `__Host-` or `__Secure-`.
    Prefix(Arc<str>),
    /// The name of a sticky cookie. Another application may use the same name, so the value must
    /// match too.
    Sticky(Arc<str>),
}

/// Withholds a cookie from upstreams while this value exists.
pub(crate) struct CookieClaim {
    _alive: Arc<()>,
}

#[derive(Clone)]
struct Entry {
    cookie: OwnCookie,
    claim: Weak<()>,
}

impl Entry {
    fn is_claimed(&self) -> bool {
        self.claim.strong_count() > 0
    }
}

impl OwnCookie {
    pub(crate) fn claim(self) -> CookieClaim {
        let mut alive = Arc::new(());
        CLAIMS.get().rcu(|entries| {
            let mut entries = entries.to_vec();
            entries.retain(Entry::is_claimed);
            let same = entries.iter().find(|entry| entry.cookie == self);
            let existing = same.and_then(|entry| entry.claim.upgrade());
            match existing {
                Some(existing) => alive = existing,
                None => entries.push(Entry {
                    cookie: self.clone(),
                    claim: Arc::downgrade(&alive),
                }),
            }
            entries
        });
        CookieClaim { _alive: alive }
    }

    fn matches(&self, cookie: &Cookie<'_>) -> bool {
        match self {
            Self::Prefix(prefix) => ["", "__Host-", "__Secure-"].iter().any(|browser_prefix| {
                let name = cookie.name.strip_prefix(browser_prefix.as_bytes());
                name.is_some_and(|name| name.starts_with(prefix.as_bytes()))
            }),
            Self::Sticky(name) => {
                cookie.name == name.as_bytes() && cookie.value.is_some_and(is_digest_list)
            }
        }
    }
}

fn is_digest_list(value: &[u8]) -> bool {
    let mut digests = value.split(|byte| *byte == b'.');
    digests.all(|digest| digest.len() == STICKY_DIGITS && digest.iter().all(u8::is_ascii_hexdigit))
}

/// Removes the claimed cookies. Without any, the headers stay as they are.
#[inline(never)]
pub(crate) fn remove(headers: &mut HeaderMap) {
    let entries = CLAIMS.read(|claims| claims.load());
    let is_own = |cookie: &Cookie<'_>| {
        let mut all = entries.iter();
        all.any(|entry| entry.cookie.matches(cookie) && entry.is_claimed())
    };
    if entries.is_empty() || !cookie::in_headers(headers).any(|cookie| is_own(&cookie)) {
        return;
    }
    let others = cookie::join(cookie::in_headers(headers).filter(|cookie| !is_own(cookie)));
    match others {
        Some(line) => headers.insert(COOKIE, line),
        None => headers.remove(COOKIE),
    };
}
