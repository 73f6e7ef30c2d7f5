//! Buffers and decodes JSON bodies for the transform and validation plugins.

use super::charset::{Charset, decode_latin_1, escape_non_ascii};
use super::is_encoded;
use crate::body::{Body, with_read_timeout};
use crate::error::{Error, ErrorKind};
use crate::exchange::Exchange;
use bytes::Bytes;
use http::{HeaderMap, HeaderValue, header};
use http_body::Body as _;
use http_body_util::{BodyExt, LengthLimitError, Limited};
use serde::de::{self, DeserializeSeed, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_json::map::Entry;
use serde_json::{Map, Value};
use std::borrow::Cow;
use std::fmt;

/// A buffered JSON body. Clones share the buffer.
///
/// ```
/// use dgate_core::{Body, Exchange, content::JsonBody};
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), dgate_core::Error> {
/// let ctx = Exchange::new(Default::default());
/// let mut headers = http::HeaderMap::new();
/// let json = JsonBody::read_request(&ctx, &mut headers, Body::from(r#"{"id": 7}"#)).await?;
/// assert_eq!(json.parse()?["id"], 7);
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
pub struct JsonBody {
    bytes: Bytes,
    charset: Charset,
}

impl JsonBody {
    /// Buffers a request body that will be inspected and then forwarded unchanged, and sets its
    /// `Content-Length`. The caller checks the [media type](super::media_type).
    ///
    /// # Errors
    /// Fails if the body exceeds [`Exchange::max_buffered_body`] or the route's body timeout. Fails
    /// with 415 if the body is compressed or declares a charset other than UTF-8, because the
    /// upstream must read the same values as the caller.
    pub async fn read_request(
        ctx: &Exchange,
        headers: &mut HeaderMap,
        body: Body,
    ) -> Result<Self, Error> {
        let has_declared_content = body.size_hint().lower() > 0;
        if has_declared_content {
            require_plain_utf_8(headers)?;
        }
        let body = with_read_timeout(body, ctx.route().and_then(|route| route.body_timeout));
        let json = Self::read(headers, body, ctx.max_buffered_body()).await?;
        let json = json.ok_or_else(|| {
            let reason = "the request body is too large to be read into memory";
            Error::from_setting(
                ErrorKind::BodyTooLarge,
                "`max_buffered_body` of the route or `proxy.limits.max_buffered_body`",
                reason,
            )
        })?;
        if !json.is_empty() {
            if !has_declared_content {
                require_plain_utf_8(headers)?;
            }
            headers.insert(header::CONTENT_LENGTH, json.len().into());
        }
        headers.remove(header::TRANSFER_ENCODING);
        Ok(json)
    }

    /// Checks the encoding and charset as [`Self::read_request`] does, for a request body that is
    /// buffered in another way.
    ///
    /// # Errors
    /// Fails with 415 if the body is compressed or declares a charset other than UTF-8.
    pub fn check_request_headers(headers: &HeaderMap) -> Result<(), Error> {
        require_plain_utf_8(headers)
    }

    /// Buffers an uncompressed body. Returns `None` if it exceeds `limit` bytes.
    pub(crate) async fn read(
        headers: &HeaderMap,
        body: Body,
        limit: u64,
    ) -> Result<Option<Self>, Error> {
        if body.size_hint().lower() > limit {
            return Ok(None);
        }
        let limit = usize::try_from(limit).unwrap_or(usize::MAX);
        match Limited::new(body, limit).collect().await {
            Ok(whole) => Ok(Some(Self::new(headers, whole.to_bytes()))),
            Err(error) if error.is::<LengthLimitError>() => Ok(None),
            Err(error) => Err(Error::classify(error)),
        }
    }

    /// Wraps an uncompressed body that is already buffered. `headers` provide its charset.
    pub fn new(headers: &HeaderMap, bytes: Bytes) -> Self {
        Self {
            bytes,
            charset: Charset::from_headers(headers),
        }
    }

    /// The body's size in bytes.
    pub fn len(&self) -> usize {
        self.bytes.len()
    }

    /// Whether the body is empty. With chunked encoding, this is known only after reading.
    pub fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    /// The body as it was received.
    pub fn as_bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Parses the body, ignoring a byte order mark.
    ///
    /// # Errors
    /// [`ErrorKind::BadRequest`] if the body is not valid JSON, or if an object repeats a key.
    pub fn parse(&self) -> Result<Value, Error> {
        let invalid = |reason: &dyn fmt::Display| {
            Error::new(ErrorKind::BadRequest)
                .with_detail(format!("the body is not valid JSON: {reason}"))
        };
        let text = self.text().ok_or_else(|| invalid(&"invalid UTF-8"))?;
        let mut parser = serde_json::Deserializer::from_str(&text);
        let value = StrictValueVisitor
            .deserialize(&mut parser)
            .map_err(|error| invalid(&error))?;
        parser.end().map_err(|error| invalid(&error))?;
        Ok(value)
    }

    /// Returns the original bytes as a body.
    pub fn into_body(self) -> Body {
        Body::from(self.bytes)
    }

    /// Decodes the body, or returns `None` if that would lose data. Valid UTF-8 takes precedence
    /// over the declared charset, because servlet containers label UTF-8 as Latin-1 by default.
    pub(crate) fn text(&self) -> Option<Cow<'_, str>> {
        let bytes = self.without_byte_order_mark();
        match std::str::from_utf8(bytes) {
            Ok(text) => Some(Cow::Borrowed(text)),
            Err(_) if self.charset == Charset::Latin1 => Some(decode_latin_1(bytes)),
            Err(_) => None,
        }
    }

    /// Like [`Self::text`], but replaces invalid bytes in a UTF-8 body with U+FFFD, as browsers do.
    pub(crate) fn lossy_text(&self) -> Option<Cow<'_, str>> {
        if self.charset == Charset::Utf8 {
            return Some(String::from_utf8_lossy(self.without_byte_order_mark()));
        }
        self.text()
    }

    /// Encodes a UTF-8 document that replaces this body. A Latin-1 body becomes ASCII, which is
    /// correct whether or not the recipient respects the declared charset.
    pub(crate) fn encode_replacement(&self, document: Vec<u8>) -> Vec<u8> {
        // A body in another charset may only look like UTF-8, so its bytes must not change.
        let needs_escapes = match self.charset {
            Charset::Utf8 => false,
            Charset::Latin1 => true,
            Charset::Other | Charset::Utf7 => self.bytes.is_ascii(),
        };
        if needs_escapes {
            return escape_non_ascii(&String::from_utf8_lossy(&document));
        }
        document
    }

    pub(crate) fn is_utf_7(&self) -> bool {
        self.charset == Charset::Utf7
    }

    fn without_byte_order_mark(&self) -> &[u8] {
        self.bytes
            .strip_prefix(b"\xef\xbb\xbf")
            .unwrap_or(&self.bytes)
    }
}

fn require_plain_utf_8(headers: &HeaderMap) -> Result<(), Error> {
    if is_encoded(headers) {
        return Err(Error::new(ErrorKind::UnsupportedMediaType)
            .with_detail("send the body without Content-Encoding")
            .with_header(
                header::ACCEPT_ENCODING,
                HeaderValue::from_static("identity"),
            ));
    }
    if Charset::from_headers(headers) != Charset::Utf8 {
        return Err(
            Error::new(ErrorKind::UnsupportedMediaType).with_detail("send the body in UTF-8")
        );
    }
    Ok(())
}

/// Builds a JSON value, rejecting duplicate keys. Parsers disagree on which duplicate wins, so the
/// upstream could otherwise use a value that the gateway did not validate.
struct StrictValueVisitor;

impl<'de> DeserializeSeed<'de> for StrictValueVisitor {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, from: D) -> Result<Value, D::Error> {
        from.deserialize_any(self)
    }
}

macro_rules! accept {
    ($($method:ident($kind:ty))*) => {$(
        fn $method<E>(self, value: $kind) -> Result<Value, E> {
            Ok(value.into())
        }
    )*};
}

impl<'de> Visitor<'de> for StrictValueVisitor {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JSON")
    }

    accept!(visit_bool(bool) visit_i64(i64) visit_u64(u64) visit_f64(f64) visit_str(&str));

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Value, A::Error> {
        let mut list = Vec::new();
        while let Some(item) = items.next_element_seed(Self)? {
            list.push(item);
        }
        Ok(Value::Array(list))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Value, A::Error> {
        let mut object = Map::new();
        while let Some(key) = entries.next_key::<String>()? {
            match object.entry(key) {
                // serde_json treats `$serde_json::` keys specially: it would parse their string
                // value as a replacement for the whole object.
                Entry::Vacant(entry) if !entry.key().starts_with("$serde_json::") => {
                    entry.insert(entries.next_value_seed(Self)?);
                }
                _ => return Err(de::Error::custom("repeated or reserved key")),
            }
        }
        Ok(Value::Object(object))
    }
}
