//! Reads `Cache-Control` (RFC 9111 §5.2), `CDN-Cache-Control` (RFC 9213), `Age` and dates.

use dgate_core::content::list_items;
use http::{HeaderMap, HeaderName, HeaderValue, header};
use std::time::{Duration, SystemTime};

pub(crate) const CDN_CACHE_CONTROL: HeaderName = HeaderName::from_static("cdn-cache-control");
/// The cap for delta-seconds values (RFC 9111 §1.2.2).
pub(crate) const MAX_LIFETIME: Duration = Duration::from_secs(1 << 31);

/// The cache directives of a request or response. `private` and `no-cache` apply to the whole
/// response, even if they list fields.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Directives {
    pub(crate) max_age: Option<Duration>,
    pub(crate) s_maxage: Option<Duration>,
    pub(crate) stale_while_revalidate: Option<Duration>,
    pub(crate) stale_if_error: Option<Duration>,
    pub(crate) max_stale: Option<Duration>,
    pub(crate) min_fresh: Option<Duration>,
    pub(crate) no_cache: bool,
    /// Whether `no-cache` lists headers, which marks them as client-specific.
    pub(crate) no_cache_has_fields: bool,
    pub(crate) no_store: bool,
    pub(crate) private: bool,
    pub(crate) public: bool,
    pub(crate) must_revalidate: bool,
    pub(crate) proxy_revalidate: bool,
    pub(crate) must_understand: bool,
    pub(crate) only_if_cached: bool,
}

impl Directives {
    /// Parses `Cache-Control`.
    pub(crate) fn from_headers(headers: &HeaderMap) -> Self {
        let mut directives = Self::default();
        for item in headers
            .get_all(header::CACHE_CONTROL)
            .iter()
            .flat_map(|line| split_list(line.as_bytes()))
        {
            let (name, value) = match item.iter().position(|byte| *byte == b'=') {
                Some(at) => (&item[..at], Some(item[at + 1..].trim_ascii())),
                None => (item, None),
            };
            // An invalid lifetime makes a response stale (RFC 9111 §4.2.1).
            let value = value.map(|text| seconds(unquoted(text)).unwrap_or_default());
            directives.set(&name.trim_ascii().to_ascii_lowercase(), value);
        }
        directives
    }

    /// Returns the freshness lifetime for a shared cache.
    pub(crate) fn lifetime(&self) -> Option<Duration> {
        if self.no_cache {
            return Some(Duration::ZERO);
        }
        self.s_maxage.or(self.max_age)
    }

    /// Parses `CDN-Cache-Control`, which overrides `Cache-Control` and `Expires` if it is valid.
    pub(crate) fn targeted(headers: &HeaderMap) -> Option<Self> {
        let lines: Vec<_> = headers
            .get_all(CDN_CACHE_CONTROL)
            .iter()
            .map(HeaderValue::as_bytes)
            .collect();
        let dictionary: sfv::Dictionary = sfv::Parser::new(&lines.join(&b", "[..])).parse().ok()?;
        if dictionary.is_empty() {
            return None;
        }
        let mut directives = Self::default();
        for (name, entry) in &dictionary {
            let name = name.as_str().as_bytes();
            // Used only to check whether the directive requires a duration. If so, a non-integer
            // value invalidates the whole header.
            let mut scratch = Self::default();
            let value = match entry {
                sfv::ListEntry::Item(item) => Some(&item.bare_item),
                _ => None,
            };
            let number = value
                .and_then(sfv::BareItem::as_integer)
                .and_then(|number| u64::try_from(i64::from(number)).ok());
            if number.is_none() && scratch.duration_field(name).is_some() {
                return None;
            }
            if value.and_then(sfv::BareItem::as_boolean) != Some(false) {
                directives.set(
                    name,
                    number.map(|number| Duration::from_secs(number).min(MAX_LIFETIME)),
                );
            }
        }
        Some(directives)
    }

    fn duration_field(&mut self, name: &[u8]) -> Option<&mut Option<Duration>> {
        Some(match name {
            b"max-age" => &mut self.max_age,
            b"s-maxage" => &mut self.s_maxage,
            b"stale-while-revalidate" => &mut self.stale_while_revalidate,
            b"stale-if-error" => &mut self.stale_if_error,
            b"min-fresh" => &mut self.min_fresh,
            _ => return None,
        })
    }

    /// Records a directive. If a lifetime is repeated, the first value wins.
    fn set(&mut self, name: &[u8], value: Option<Duration>) {
        if let Some(lifetime) = self.duration_field(name) {
            lifetime.get_or_insert(value.unwrap_or_default());
        }
        match name {
            b"max-stale" => self.max_stale = value.or(Some(MAX_LIFETIME)),
            b"no-cache" => {
                self.no_cache = true;
                self.no_cache_has_fields |= value.is_some();
            }
            b"no-store" => self.no_store = true,
            b"private" => self.private = true,
            b"public" => self.public = true,
            b"must-revalidate" => self.must_revalidate = true,
            b"proxy-revalidate" => self.proxy_revalidate = true,
            b"must-understand" => self.must_understand = true,
            b"only-if-cached" => self.only_if_cached = true,
            _ => {}
        }
    }
}

/// Splits at commas and semicolons outside quotes. Semicolons are invalid here, but some servers
/// send `max-age=60; private`, and missing `private` would leak the response.
pub(crate) fn split_list(line: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut is_quoted = false;
    let mut is_escaped = false;
    let separates = move |byte: &u8| {
        let was_escaped = std::mem::replace(&mut is_escaped, false);
        match byte {
            _ if was_escaped => {}
            b'\\' => is_escaped = is_quoted,
            b'"' => is_quoted = !is_quoted,
            _ => return !is_quoted && matches!(byte, b',' | b';'),
        }
        false
    };
    line.split(separates).map(<[u8]>::trim_ascii)
}

/// Parses a decimal number, saturating at `u64::MAX`.
pub(crate) fn number(text: &[u8]) -> Option<u64> {
    if text.is_empty() {
        return None;
    }
    let mut value: u64 = 0;
    for byte in text {
        let digit = char::from(*byte).to_digit(10)?;
        value = value.saturating_mul(10).saturating_add(digit.into());
    }
    Some(value)
}

fn unquoted(text: &[u8]) -> &[u8] {
    match text {
        [b'"', inner @ .., b'"'] => inner,
        _ => text,
    }
}

fn seconds(text: &[u8]) -> Option<Duration> {
    Some(Duration::from_secs(number(text)?).min(MAX_LIFETIME))
}

/// The first value of `Age` (RFC 9111 §5.1).
pub(crate) fn age(headers: &HeaderMap) -> Duration {
    list_items(headers, header::AGE)
        .next()
        .and_then(seconds)
        .unwrap_or_default()
}

/// Parses a date header case-insensitively (RFC 9111 §4.2). Returns `None` if the header is
/// repeated.
pub(crate) fn date(headers: &HeaderMap, name: HeaderName) -> Option<SystemTime> {
    let mut lines = headers.get_all(name).iter();
    let text = lines.next()?.to_str().ok()?;
    if lines.next().is_some() {
        return None;
    }
    if let Ok(date) = httpdate::parse_http_date(text) {
        return Some(date);
    }
    let mut starts_word = true;
    let capitalize = |c: char| {
        if std::mem::replace(&mut starts_word, !c.is_ascii_alphabetic()) {
            c.to_ascii_uppercase()
        } else {
            c.to_ascii_lowercase()
        }
    };
    let capitalized: String = text.chars().map(capitalize).collect();
    httpdate::parse_http_date(&capitalized.replace("Gmt", "GMT")).ok()
}
