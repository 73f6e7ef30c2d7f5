//! Renders URL templates. Each placeholder value is encoded for the component that it appears in:
//! host, path or query.
//!
//! | Template | Request | Result |
//! | --- | --- | --- |
//! | `https://b.test{request.uri}` | `/a%20b?x=1` | `https://b.test/a%20b?x=1` |
//! | `/login?next={request.uri}` | `/a?x=1` | `/login?next=%2Fa%3Fx%3D1` |
//! | `/u/{request.query.name}` | `?name=a/b` | `/u/a%2Fb` |
//! | `{request.query.next}` | `?next=//evil.test/` | `/evil.test/` |

use super::escape::RESERVED;
use super::name::Name;
use super::values::Values;
use crate::error::{Error, ErrorKind};
use percent_encoding::{AsciiSet, CONTROLS, percent_decode, percent_encode};

/// Characters that are percent-encoded in every URL component. Includes the backslash, which
/// browsers treat as a slash.
pub(crate) const INVALID_IN_URL: &AsciiSet = &CONTROLS
    .add(b' ')
    .add(b'"')
    .add(b'<')
    .add(b'>')
    .add(b'`')
    .add(b'\\');

/// The form of a URL. It is determined by the template's literal text, so placeholder values cannot
/// change it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum UrlForm {
    /// `https://host/…` or `//host/…`.
    WithHost,
    /// A scheme without a host, such as `mailto:`.
    Opaque,
    Relative,
}

impl UrlForm {
    pub(super) fn detect(text: &str) -> Self {
        let (scheme, rest) = text.split_at(text.find(['/', '?', '#']).unwrap_or(text.len()));
        if rest.starts_with("//") && (scheme.is_empty() || scheme.ends_with(':')) {
            Self::WithHost
        } else if scheme.contains(':') {
            Self::Opaque
        } else {
            Self::Relative
        }
    }
}

/// Builds a URL from literal text and placeholder values.
pub(super) struct Url {
    pub(super) out: Vec<u8>,
    form: UrlForm,
    /// Whether the URL is sent to a client, as in `Location`, rather than used as an upstream path.
    is_location: bool,
    /// Whether the last value was an empty query, which leaves a dangling `?` or `&`.
    has_dangling_separator: bool,
}

fn is_delimiter(byte: &u8) -> bool {
    matches!(byte, b'/' | b'?' | b'#')
}

impl Url {
    pub(super) fn new(form: UrlForm, is_location: bool) -> Self {
        Self {
            out: Vec::with_capacity(64),
            form,
            is_location,
            has_dangling_separator: false,
        }
    }

    pub(super) fn push_text(&mut self, text: &str) {
        self.has_dangling_separator = false;
        match text.strip_prefix('?') {
            // An earlier value already started the query, so append to it.
            Some(more) if self.out.contains(&b'?') => {
                self.out.extend(["&", more].concat().as_bytes())
            }
            _ => self.out.extend(text.as_bytes()),
        }
    }

    /// Appends a placeholder's value. `next` is the literal text that follows the placeholder.
    pub(super) fn push_value(
        &mut self,
        name: &Name,
        values: &Values<'_>,
        next: Option<&str>,
    ) -> Result<(), Error> {
        let value = values.get(name);
        if self.is_in_query() {
            let is_query = *name == Name::Query && matches!(self.out.last(), Some(b'?' | b'&'));
            self.has_dangling_separator = is_query && value.is_empty();
            self.push(&value, if is_query { INVALID_IN_URL } else { RESERVED });
            return Ok(());
        }
        let is_path = matches!(name, Name::Path | Name::Uri | Name::SentUri);
        let mut begins_path =
            self.is_location && self.form == UrlForm::Relative && self.out.is_empty();
        // The text after `//` tells whether the value is in the scheme, the host or the path.
        match self.after_slashes() {
            None if self.form == UrlForm::WithHost => {
                self.push(&value, RESERVED);
                return Ok(());
            }
            Some(host) if !host.iter().any(is_delimiter) => {
                if *name == Name::PortSuffix {
                    self.out.extend(value.iter());
                    return Ok(());
                }
                // In `https://example.com{rest}`, the value must not extend the host name.
                let host_may_be_complete = host
                    .last()
                    .is_some_and(|last| last.is_ascii_alphanumeric() || *last == b']');
                // A suffix such as `.html` belongs to the path, but in `https://shard{n}.internal`
                // and `https://api.eu{n}.example.com` the value is part of the host.
                let after = next
                    .unwrap_or("")
                    .split(['/', '?', '#'])
                    .next()
                    .unwrap_or("");
                let is_at_host_end =
                    after.is_empty() || host.contains(&b'.') && after.matches('.').count() < 2;
                let is_port = matches!(name, Name::Port | Name::DirectPort);
                let ends_host =
                    host_may_be_complete && is_at_host_end && !name.is_host() && !is_port;
                if !is_path && !ends_host {
                    return self.push_host(name, &value);
                }
                if value.first().is_some_and(|first| *first != b'/') {
                    self.out.push(b'/');
                }
                begins_path = true;
            }
            _ => {}
        }
        if self.is_location && matches!(&*value, b"." | b"..") {
            return Err(Error::new(ErrorKind::BadRequest)
                .with_detail("a request value is not valid in the path of a URL"));
        }
        // Decoding is safe here, because the host has already been terminated by a slash.
        let should_decode =
            self.is_location && self.form == UrlForm::WithHost && values.has_normalized_path();
        match name.parameter().and_then(|name| values.raw_parameter(name)) {
            Some(raw_value) if should_decode => self.push_normalized(raw_value.as_bytes()),
            None if should_decode && matches!(name, Name::Path | Name::Uri) => {
                self.push_normalized(&value)
            }
            Some(raw_value) => self.push(raw_value.as_bytes(), INVALID_IN_URL),
            None if is_path || begins_path && value.starts_with(b"/") => {
                self.push(&value, INVALID_IN_URL)
            }
            None => self.push(&value, RESERVED),
        }
        Ok(())
    }

    /// Whether the query or the fragment has begun, so that no value can change the host or the
    /// path.
    pub(super) fn is_in_query(&self) -> bool {
        self.out.iter().any(|byte| matches!(byte, b'?' | b'#'))
    }

    /// Appends a value to the query in its original encoding. The value can add parameters, but not
    /// a fragment.
    pub(super) fn push_raw(&mut self, name: &Name, values: &Values<'_>) {
        const INVALID_IN_QUERY: &AsciiSet = &INVALID_IN_URL.add(b'#');
        // A literal `+` from the path would be decoded as a space in the query.
        const INVALID_FROM_PATH: &AsciiSet = &INVALID_IN_QUERY.add(b'+');
        self.has_dangling_separator = false;
        match name.parameter().and_then(|name| values.raw_parameter(name)) {
            Some(raw_value) => self.push(raw_value.as_bytes(), INVALID_FROM_PATH),
            None => self.push(&values.get(name), INVALID_IN_QUERY),
        }
    }

    pub(super) fn finish(mut self) -> Result<Vec<u8>, Error> {
        if self.has_dangling_separator {
            self.out.pop();
        }
        match self.form {
            // If the host is empty, browsers would treat the first path segment as the host.
            UrlForm::WithHost
                if self.after_slashes().is_some_and(|host| {
                    host.first()
                        .is_none_or(|first| is_delimiter(first) || *first == b'.')
                }) =>
            {
                return Err(invalid_host());
            }
            UrlForm::Relative if self.is_location => {
                let slashes = self.out.iter().take_while(|byte| **byte == b'/').count();
                self.out.drain(..slashes.saturating_sub(1));
                let first = self.out.split(is_delimiter).next().unwrap_or_default();
                // A colon would make the first segment a scheme (RFC 3986 §4.2).
                if first.contains(&b':') || self.out.is_empty() {
                    self.out.insert(0, b'/');
                }
            }
            _ => {}
        }
        Ok(self.out)
    }

    /// Returns the output from the host onwards, or `None` if the URL has no host or `//` has not
    /// been written yet.
    fn after_slashes(&self) -> Option<&[u8]> {
        if self.form != UrlForm::WithHost {
            return None;
        }
        let at = self.out.iter().position(is_delimiter)?;
        self.out.get(at + 2..)
    }

    /// Appends a value to the host, rejecting characters that could end the host or introduce user
    /// info.
    fn push_host(&mut self, name: &Name, value: &[u8]) -> Result<(), Error> {
        // A redirect may keep the port that the client has used.
        let is_host_header = matches!(name, Name::Header(header) if header == http::header::HOST);
        let allows_colon = name.is_host() || self.is_location && is_host_header;
        let valid = |byte: &u8| {
            byte.is_ascii_alphanumeric()
                || b"-._".contains(byte)
                || allows_colon && b"[:]".contains(byte)
        };
        if !value.iter().all(valid) {
            return Err(invalid_host());
        }
        self.out.extend(value);
        Ok(())
    }

    /// Appends a normalized path, encoded as in an nginx `rewrite` redirect. Any query keeps its
    /// original encoding.
    fn push_normalized(&mut self, target: &[u8]) {
        const STAYS_ENCODED: &AsciiSet = &CONTROLS.add(b' ').add(b'"').add(b'#').add(b'%');
        let path_length = target.iter().take_while(|byte| **byte != b'?').count();
        let (path, query) = target.split_at(path_length);
        let decoded = Vec::from_iter(percent_decode(path));
        self.push(&decoded, STAYS_ENCODED);
        self.push(query, INVALID_IN_URL);
    }

    fn push(&mut self, value: &[u8], set: &'static AsciiSet) {
        self.out
            .extend(percent_encode(value, set).flat_map(str::bytes));
    }
}

fn invalid_host() -> Error {
    Error::new(ErrorKind::BadRequest)
        .with_detail("a request value is not valid in the host of a URL")
}
