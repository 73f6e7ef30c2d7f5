//! A rollout's `notify` setting: the webhook that receives its state changes. The URL and the
//! signing key are both sensitive.

use crate::input::{Diagnostic, Span};
use data_encoding::BASE64;
use dgate_core::{Target, target::TargetError};
use hmac::{Hmac, KeyInit, Mac};
use http::Uri;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use sha2::Sha256;
use std::fmt;

const MAX_URL: usize = 4096;

type Check = fn(&str) -> Result<(), String>;

/// A webhook that receives a POST whenever the rollout changes state. It cannot be read back.
#[derive(Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(extend("writeOnly" = true))]
pub struct Notify {
    /// The webhook URL, or `${secret:NAME}` to read it from a secret in the namespace.
    #[schemars(extend("writeOnly" = true))]
    pub url: String,
    /// The Standard Webhooks signing key (`whsec_` followed by 24 to 64 bytes in base64), or
    /// `${secret:NAME}`. Without a key, requests are unsigned.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(extend("writeOnly" = true))]
    pub(in crate::resource) secret: Option<String>,
}

impl Notify {
    /// Validates the fields that are not secret references. Error messages never include the
    /// values.
    pub(in crate::resource) fn check(&self) -> Vec<Diagnostic> {
        let fields: [(&str, Option<&String>, Check); 2] = [
            ("/notify/url", Some(&self.url), |url| {
                parse_url(url).map(drop)
            }),
            ("/notify/secret", self.secret.as_ref(), |text| {
                decode_signing_key(text).map(drop)
            }),
        ];
        let error = |(pointer, text, check): (&str, Option<&String>, Check)| {
            let text = text.filter(|text| secret_name(text).is_none())?;
            Some(Diagnostic::new(
                pointer,
                Span::NONE,
                check(text.trim()).err()?,
            ))
        };
        fields.into_iter().filter_map(error).collect()
    }

    /// Splits the URL into its origin and its path and query.
    pub fn address(&self) -> Option<(Target, Uri)> {
        parse_url(&self.url).ok()
    }

    /// Computes the `webhook-signature` header, if a signing key is configured.
    pub fn signature(&self, id: &str, timestamp: i64, body: &str) -> Option<String> {
        let key = decode_signing_key(self.secret.as_deref()?).ok()?;
        let mut mac = Hmac::<Sha256>::new_from_slice(&key).ok()?;
        mac.update(format!("{id}.{timestamp}.{body}").as_bytes());
        let signature = BASE64.encode(&mac.finalize().into_bytes());
        Some(format!("v1,{signature}"))
    }
}

impl fmt::Debug for Notify {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Notify").finish_non_exhaustive()
    }
}

/// The name in `${secret:NAME}`.
pub(in crate::resource) fn secret_name(text: &str) -> Option<&str> {
    let name = text.trim().strip_prefix("${secret:")?.strip_suffix('}')?;
    (!name.contains(['}', '/'])).then_some(name)
}

fn parse_url(url: &str) -> Result<(Target, Uri), String> {
    let invalid = |reason: &str| format!("invalid webhook URL: {reason}");
    if url.len() > MAX_URL {
        return Err(invalid(&format!("it is longer than {MAX_URL} bytes")));
    }
    if url.contains("${") {
        return Err(invalid("`${secret:NAME}` must be the whole value"));
    }
    let expected = || invalid("expected https://HOST/PATH, or `${secret:NAME}`");
    let uri: Uri = url.parse().map_err(|_| expected())?;
    let Some(scheme @ ("http" | "https")) = uri.scheme_str() else {
        return Err(expected());
    };
    let host = uri.authority().ok_or_else(expected)?;
    let target = format!("{scheme}://{host}").parse();
    let target = target.map_err(|error: TargetError| invalid(error.reason()))?;
    let query = uri.query().map(|query| format!("?{query}"));
    let path = uri.path().to_owned() + &query.unwrap_or_default();
    Ok((target, path.parse().map_err(|_| expected())?))
}

fn decode_signing_key(text: &str) -> Result<Vec<u8>, String> {
    let key = dgate_core::base64::decode(text.strip_prefix("whsec_").unwrap_or(text));
    let key = key.filter(|key| (24..=64).contains(&key.len()));
    key.ok_or_else(|| {
        "invalid signing key: expected `whsec_` and 24 to 64 bytes in base64, such as \
         `whsec_$(openssl rand -base64 32)`"
            .to_owned()
    })
}
