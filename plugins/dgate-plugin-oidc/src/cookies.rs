//! Reads, writes and strips the plugin's cookies, splitting large values across several cookies.
//! Their names contain [`PREFIX`].

use crate::site::Site;
use dgate_core::Exchange;
use dgate_core::authenticate::{hide as hide_header, original_header_values};
use dgate_core::cookie::{self, Cookie};
use http::{HeaderMap, HeaderValue, header};
use std::borrow::Cow;

pub(crate) const PREFIX: &str = "dgate_oidc_";
/// Browsers accept a cookie with this prefix only from its own host, so a subdomain cannot plant a
/// session.
const HOST_ONLY: &str = "__Host-";
/// Browsers accept a cookie with this prefix only over HTTPS. Unlike [`HOST_ONLY`], it can have a
/// domain.
const SECURE: &str = "__Secure-";

/// Maximum value length, which keeps a cookie with its name and attributes below 4096 bytes (RFC
/// 6265 §6.1).
pub(crate) const MAX_VALUE: usize = 3900;

/// The `Cookie` headers of a request, as the client has sent them.
pub(crate) struct CookieJar(Vec<HeaderValue>);

/// Returns the security prefix that precedes [`PREFIX`] in a site's cookie names.
fn browser_prefix(site: &Site) -> &'static str {
    match (site.https, &site.cookie_domain) {
        (false, _) => "",
        (true, None) => HOST_ONLY,
        (true, Some(_)) => SECURE,
    }
}

fn without_browser_prefix(name: &[u8]) -> &[u8] {
    let stripped = [HOST_ONLY, SECURE]
        .iter()
        .find_map(|prefix| name.strip_prefix(prefix.as_bytes()));
    stripped.unwrap_or(name)
}

/// The name of a cookie after [`PREFIX`]. `None` if the plugin cannot have set it.
fn short_name(name: &[u8]) -> Option<&str> {
    let name = name.strip_prefix(PREFIX.as_bytes())?;
    let is_allowed = |byte: &u8| byte.is_ascii_alphanumeric() || *byte == b'_';
    if !name.iter().all(is_allowed) {
        return None;
    }
    str::from_utf8(name).ok()
}

impl CookieJar {
    pub(crate) fn from_headers(ctx: &Exchange, headers: &HeaderMap) -> Self {
        Self(original_header_values(ctx, headers, &header::COOKIE).into_vec())
    }

    /// Returns the plugin's cookies, with their name prefixes removed.
    pub(crate) fn plugin_cookies(&self, site: &Site) -> impl Iterator<Item = (&str, &[u8])> {
        let cookies = self.0.iter().flat_map(cookie::in_line);
        let prefix = browser_prefix(site).as_bytes();
        cookies.filter_map(move |cookie| {
            let name = short_name(cookie.name.strip_prefix(prefix)?)?;
            Some((name, cookie.value?))
        })
    }

    /// Returns the names of the plugin's cookies, both host-only and domain-wide.
    pub(crate) fn names(&self) -> impl Iterator<Item = &str> {
        let cookies = self.0.iter().flat_map(cookie::in_line);
        cookies.filter_map(|cookie| short_name(without_browser_prefix(cookie.name)))
    }

    pub(crate) fn get(&self, site: &Site, name: &str) -> Option<&[u8]> {
        let (_, value) = self
            .plugin_cookies(site)
            .find(|(cookie_name, _)| *cookie_name == name)?;
        Some(value)
    }

    /// Reassembles values written by [`set_chunked`], ignoring chunks left over from a longer
    /// value. There can be several candidates, because another site can set a cookie with the same
    /// name.
    pub(crate) fn get_chunked<'a>(
        &'a self,
        site: &'a Site,
        name: &'a str,
    ) -> impl Iterator<Item = Cow<'a, [u8]>> {
        let first_parts = self
            .plugin_cookies(site)
            .filter(move |(cookie_name, _)| *cookie_name == name);
        first_parts
            .take(MAX_SAME_NAME)
            .filter_map(move |(_, value)| {
                let [count @ b'1'..=b'9', b'.', first @ ..] = value else {
                    return None;
                };
                let mut joined_value = Cow::Borrowed(first);
                for index in 1..usize::from(count - b'0') {
                    let part = self.get(site, &chunk_name(name, index))?;
                    joined_value.to_mut().extend_from_slice(part);
                }
                Some(joined_value)
            })
    }
}

/// The number of cookies with the same name that are tried.
const MAX_SAME_NAME: usize = 4;

/// The number of parts is written as one digit.
const MAX_CHUNKS: usize = 9;

/// Maximum value length for [`set_chunked`]. Leaves room for other headers within the typical 64
/// KiB limit.
pub(crate) const MAX_CHUNKED_VALUE: usize = MAX_CHUNKS * MAX_VALUE;

fn chunk_name(name: &str, index: usize) -> String {
    if index == 0 {
        name.to_owned()
    } else {
        format!("{name}_{index}")
    }
}

/// Returns `Set-Cookie` values that store `value` in chunks and delete unused chunks. The first
/// chunk starts with the chunk count.
pub(crate) fn set_chunked(
    site: &Site,
    jar: &CookieJar,
    name: &str,
    value: &str,
    max_age: u64,
) -> Vec<HeaderValue> {
    let count = value.len().div_ceil(MAX_VALUE);
    let mut headers = Vec::new();
    for (index, chunk) in value.as_bytes().chunks(MAX_VALUE).enumerate() {
        let mut part = String::from_utf8_lossy(chunk);
        if index == 0 {
            part = format!("{count}.{part}").into();
        }
        headers.extend(set(site, &chunk_name(name, index), &part, max_age));
    }
    for index in count..MAX_CHUNKS {
        let unused = chunk_name(name, index);
        if jar.get(site, &unused).is_some() {
            headers.extend(remove(site, &unused));
        }
    }
    headers
}

/// Builds a `Set-Cookie` value. `SameSite=Lax` lets the browser send the cookie when it returns
/// from the provider.
pub(crate) fn set(site: &Site, name: &str, value: &str, max_age: u64) -> Option<HeaderValue> {
    let prefix = browser_prefix(site);
    let domain = match &site.cookie_domain {
        Some(domain) => format!("; Domain={domain}"),
        None => String::new(),
    };
    let secure = if site.https { "; Secure" } else { "" };
    let text = format!(
        "{prefix}{PREFIX}{name}={value}{domain}; Path=/; Max-Age={max_age}; HttpOnly; SameSite=Lax{secure}"
    );
    let mut header = HeaderValue::from_bytes(text.as_bytes()).ok()?;
    header.set_sensitive(true);
    Some(header)
}

pub(crate) fn remove(site: &Site, name: &str) -> Option<HeaderValue> {
    set(site, name, "", 0)
}

/// Strips the plugin's cookies from the upstream request. Other plugin instances can still read
/// them.
pub(crate) fn strip_from_request(ctx: &Exchange, headers: &mut HeaderMap) {
    let is_plugin_cookie =
        |cookie: &Cookie<'_>| without_browser_prefix(cookie.name).starts_with(PREFIX.as_bytes());
    let others =
        cookie::join(cookie::in_headers(headers).filter(|cookie| !is_plugin_cookie(cookie)));
    hide_header(ctx, headers, &header::COOKIE);
    match others {
        Some(line) => headers.insert(header::COOKIE, line),
        None => headers.remove(header::COOKIE),
    };
}
