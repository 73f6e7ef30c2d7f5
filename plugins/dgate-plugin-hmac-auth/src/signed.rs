//! Code shared by both signature formats: access to the request's components, and checks of a
//! signature's coverage and age.

use dgate_core::Exchange;
use dgate_core::authenticate::{original_header_values, original_path, original_uri};
use http::request::Parts;
use http::{HeaderName, Uri, header};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// Maximum number of components in a signature. Each is copied into the signature base.
pub(crate) const MAX_COMPONENTS: usize = 64;

/// A request as the client has sent it.
pub(crate) struct Message<'a> {
    ctx: &'a Exchange,
    head: &'a Parts,
    pub(crate) uri: Uri,
}

impl<'a> Message<'a> {
    pub(crate) fn new(ctx: &'a Exchange, head: &'a Parts) -> Self {
        let uri = original_uri(ctx).unwrap_or_else(|| head.uri.clone());
        Self { ctx, head, uri }
    }

    pub(crate) fn method(&self) -> &str {
        self.head.method.as_str()
    }

    pub(crate) fn path(&self) -> &str {
        original_path(self.ctx, self.uri.path())
    }

    /// The path with the query.
    pub(crate) fn target(&self) -> String {
        match self.uri.query() {
            Some(query) => format!("{}?{query}", self.path()),
            None => self.path().to_owned(),
        }
    }

    pub(crate) fn scheme(&self) -> &'static str {
        let client = self.ctx.client();
        if client.is_https() { "https" } else { "http" }
    }

    /// The host in lower case, without the default port (RFC 9421 §2.2.3).
    pub(crate) fn authority(&self) -> Option<Vec<u8>> {
        let host = self.header(&header::HOST)?.to_ascii_lowercase();
        let default: &[u8] = if self.scheme() == "https" {
            b":443"
        } else {
            b":80"
        };
        Some(host.strip_suffix(default).unwrap_or(&host).to_vec())
    }

    /// All values of a header, separated by commas.
    pub(crate) fn header(&self, name: &HeaderName) -> Option<Vec<u8>> {
        let values = original_header_values(self.ctx, &self.head.headers, name);
        if values.is_empty() {
            if name != header::HOST {
                return None;
            }
            let authority = self.uri.authority()?;
            return Some(authority.as_str().into());
        }
        let trimmed: Vec<_> = values
            .iter()
            .map(|value| value.as_bytes().trim_ascii())
            .collect();
        Some(trimmed.join(&b", "[..]))
    }

    /// Like [`Self::header`], for a name in a signature.
    pub(crate) fn signed_header(&self, name: &str) -> Result<Vec<u8>, String> {
        let value = name.parse().ok().and_then(|name| self.header(&name));
        value.ok_or_else(|| {
            format!("the signature covers `{name}`, which the request does not have")
        })
    }
}

/// A signature that is parsed, but not verified.
pub(crate) struct UnverifiedSignature {
    pub(crate) key_id: String,
    pub(crate) signature: Vec<u8>,
    /// The signature base, which is the data that the client signed.
    pub(crate) base: Vec<u8>,
    /// The names of the covered components.
    pub(crate) components: Vec<String>,
    /// A Unix timestamp in seconds.
    pub(crate) created: i64,
    pub(crate) expires: Option<i64>,
}

impl UnverifiedSignature {
    pub(crate) fn covers(&self, name: &str) -> bool {
        self.components.iter().any(|component| component == name)
    }

    /// Checks that the signature covers at least one name from each list. The error reports the
    /// first name of each uncovered list.
    pub(crate) fn require(&self, lists: &[&[&str]]) -> Result<(), String> {
        let missing = lists
            .iter()
            .filter(|names| !names.iter().any(|name| self.covers(name)));
        let missing: Vec<_> = missing.filter_map(|names| names.first().copied()).collect();
        if missing.is_empty() {
            Ok(())
        } else {
            Err(format!(
                "the signature must also cover `{}`",
                missing.join("`, `")
            ))
        }
    }

    pub(crate) fn check_time(&self, max_age: Duration) -> Result<(), String> {
        let now = unix_seconds(dgate_core::clock::system_time());
        if now.abs_diff(self.created) > max_age.as_secs() {
            let limit = max_age.as_secs();
            return Err(format!(
                "the signature's timestamp must be within {limit} s of the gateway's clock (Unix time {now})"
            ));
        }
        match self.expires {
            Some(expires) if expires < now => Err("the signature has expired".into()),
            _ => Ok(()),
        }
    }
}

pub(crate) fn unix_seconds(time: SystemTime) -> i64 {
    let since = time.duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_secs()).unwrap_or(i64::MAX)
}

/// Rejects too many or repeated components.
pub(crate) fn check_components(components: &[String]) -> Result<(), String> {
    if components.len() > MAX_COMPONENTS {
        return Err(format!(
            "a signature can cover at most {MAX_COMPONENTS} components"
        ));
    }
    for (index, component) in components.iter().enumerate() {
        if components[..index].contains(component) {
            return Err(format!("the signature covers `{component}` twice"));
        }
    }
    Ok(())
}
