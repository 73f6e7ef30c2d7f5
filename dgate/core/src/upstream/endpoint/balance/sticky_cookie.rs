//! Configuration and validation of the sticky session cookie's attributes.

use crate::units::Duration;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

const MAX_ATTRIBUTE_BYTES: usize = 1024;
/// Leaves eight of a digest's 16 digits to distinguish the endpoints.
const MAX_PREFIX_DIGITS: usize = 8;

/// Attributes of the session cookie that `sticky` enables.
#[non_exhaustive]
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct StickyCookieConfig {
    /// Path below which browsers send the cookie. Default `/`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub path: Option<String>,
    /// Domain whose hosts share the cookie. Default: only the host of the request.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub domain: Option<String>,
    /// Lifetime of the cookie. Default: until the browser closes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_age: Option<Duration>,
    /// The `SameSite` attribute, which controls whether cross-site requests include the cookie.
    /// Default `lax`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub same_site: Option<StickySameSite>,
    /// Whether to set the cookie's `Secure` attribute. Default: only over HTTPS.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub secure: Option<bool>,
    /// Up to 8 hexadecimal digits that prefix this service's part of the cookie value, so that
    /// `traffic-split` can recognize the service's clients.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value_prefix: Option<String>,
}

/// The `SameSite` attribute of a sticky session cookie.
#[non_exhaustive]
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(inline)]
pub enum StickySameSite {
    /// Cross-site requests never include the cookie.
    Strict,
    /// Cross-site requests include the cookie only when the user follows a link.
    Lax,
    /// All requests include the cookie. Browsers then require the `Secure` attribute.
    None,
}

impl StickyCookieConfig {
    pub(super) fn check(&self) -> Result<(), &'static str> {
        if let Some(path) = &self.path
            && !(path.starts_with('/') && is_attribute(path))
        {
            return Err(
                "`sticky_cookie.path` is invalid: expected an ASCII path such as `/shop`, without spaces or `;`",
            );
        }
        if self
            .domain
            .as_deref()
            .is_some_and(|domain| !is_attribute(domain))
        {
            return Err(
                "`sticky_cookie.domain` is invalid: expected a domain such as `example.com`",
            );
        }
        if self.max_age.is_some_and(|age| age.get().as_secs() == 0) {
            return Err(
                "`sticky_cookie.max_age` would delete the cookie immediately: set it to at least `1s`, or remove it",
            );
        }
        if self
            .value_prefix
            .as_deref()
            .is_some_and(|prefix| !is_prefix(prefix))
        {
            return Err(
                "`sticky_cookie.value_prefix` is invalid: expected 1 to 8 hex digits (0-9, a-f)",
            );
        }
        Ok(())
    }

    /// Formats the attributes that follow the value in `Set-Cookie`.
    pub(crate) fn attributes(&self, is_https: bool) -> String {
        let path = self.path.as_deref().unwrap_or("/");
        let same_site = match self.same_site {
            Some(StickySameSite::Strict) => "Strict",
            Some(StickySameSite::Lax) | None => "Lax",
            Some(StickySameSite::None) => "None",
        };
        let mut text = format!("; Path={path}; HttpOnly; SameSite={same_site}");
        if let Some(domain) = &self.domain {
            text += &format!("; Domain={domain}");
        }
        if let Some(age) = self.max_age {
            text += &format!("; Max-Age={}", age.get().as_secs());
        }
        if self.secure.unwrap_or(is_https) {
            text += "; Secure";
        }
        text
    }

    /// Shifts the digest right and puts `value_prefix` in its leading hexadecimal digits.
    pub(crate) fn prefixed(&self, digest: u64) -> u64 {
        let prefix = self.value_prefix.as_deref().unwrap_or_default();
        let digits = prefix.chars().rev().filter_map(|digit| digit.to_digit(16));
        digits.fold(digest, |rest, digit| (u64::from(digit) << 60) | (rest >> 4))
    }
}

fn is_attribute(text: &str) -> bool {
    (1..=MAX_ATTRIBUTE_BYTES).contains(&text.len())
        && text
            .bytes()
            .all(|byte| byte.is_ascii_graphic() && byte != b';')
}

fn is_prefix(text: &str) -> bool {
    (1..=MAX_PREFIX_DIGITS).contains(&text.len())
        && text
            .bytes()
            .all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}
