//! Compares a request body with its signed digest. The upstream never gets the end of a body that
//! does not match.

use crate::signed::{Message, UnverifiedSignature};
use crate::standard::{as_byte_sequence, parse_dictionary};
use bytes::Bytes;
use dgate_core::base64;
use dgate_core::{Body, Error};
use http::HeaderMap;
use http_body::{Body as _, Frame, SizeHint};
use http_body_util::BodyExt;
use sha2::{Digest as _, Sha256, Sha512};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

/// Bodies up to this size are fully verified before the request is forwarded.
const MAX_BUFFERED: usize = 1024 * 1024;

/// The digest that a signature covers, and the state of its computation.
pub(crate) struct Digest {
    expected: Vec<u8>,
    hash: Hash,
}

enum Hash {
    Sha256(Sha256),
    Sha512(Sha512),
}

impl Digest {
    /// The signed `Content-Digest` (RFC 9530) or `Digest` (RFC 3230), if there is one.
    pub(crate) fn from_message(
        message: &Message<'_>,
        signed: &UnverifiedSignature,
    ) -> Result<Option<Self>, String> {
        if signed.covers("content-digest") {
            let digests =
                parse_dictionary("Content-Digest", &message.signed_header("content-digest")?)?;
            let supported = digests.iter().find_map(|(name, entry)| {
                Self::new(name.as_str(), as_byte_sequence(entry)?.into())
            });
            return Ok(Some(supported.ok_or(
                "`Content-Digest` needs `sha-256=:BASE64:` or `sha-512=:BASE64:`",
            )?));
        }
        if signed.covers("digest") {
            let digests = message.signed_header("digest")?;
            let supported = str::from_utf8(&digests)
                .unwrap_or_default()
                .split(',')
                .find_map(|entry| {
                    let (name, value) = entry.trim().split_once('=')?;
                    Self::new(&name.to_ascii_lowercase(), base64::decode(value)?)
                });
            return Ok(Some(
                supported.ok_or("`Digest` needs `SHA-256=BASE64` or `SHA-512=BASE64`")?,
            ));
        }
        Ok(None)
    }

    fn new(algorithm: &str, expected: Vec<u8>) -> Option<Self> {
        let hash = match algorithm {
            "sha-256" => Hash::Sha256(Sha256::new()),
            "sha-512" => Hash::Sha512(Sha512::new()),
            _ => return None,
        };
        Some(Self { expected, hash })
    }

    fn update(&mut self, data: &[u8]) {
        match &mut self.hash {
            Hash::Sha256(hash) => hash.update(data),
            Hash::Sha512(hash) => hash.update(data),
        }
    }

    fn finish(self) -> Result<(), Error> {
        let matches = match self.hash {
            Hash::Sha256(hash) => hash.finalize()[..] == self.expected[..],
            Hash::Sha512(hash) => hash.finalize()[..] == self.expected[..],
        };
        if matches {
            Ok(())
        } else {
            Err(crate::unauthorized("the body does not match its digest"))
        }
    }

    /// Verifies a small body immediately. A larger body is streamed, and fails at the end if the
    /// digest does not match.
    pub(crate) async fn verify(mut self, mut rest: Body) -> Result<Body, Error> {
        let mut buffer = Vec::new();
        let mut trailers = None;
        while buffer.len() <= MAX_BUFFERED {
            match next(&mut rest).await?.map(Frame::into_data) {
                Some(Ok(data)) => {
                    self.update(&data);
                    buffer.extend_from_slice(&data);
                    continue;
                }
                Some(Err(frame)) => trailers = frame.into_trailers().ok(),
                None => {}
            }
            self.finish()?;
            return Ok(Body::new(VerifyingBody {
                withheld_chunk: buffer.into(),
                unread: None,
                trailers,
            }));
        }
        Ok(Body::new(VerifyingBody {
            withheld_chunk: buffer.into(),
            unread: Some((rest, self)),
            trailers,
        }))
    }
}

/// Whether the body is empty. A body of unknown length is read until its first data or its end.
pub(crate) async fn is_empty(mut body: Body) -> Result<bool, Error> {
    while body.size_hint().lower() == 0 {
        match next(&mut body).await? {
            Some(frame) if frame.data_ref().is_none_or(Bytes::is_empty) => {}
            frame => return Ok(frame.is_none()),
        }
    }
    Ok(false)
}

async fn next(body: &mut Body) -> Result<Option<Frame<Bytes>>, Error> {
    body.frame()
        .await
        .transpose()
        .map_err(|error| Error::classify(error.into()))
}

/// A body that holds back its last chunk until the digest is verified.
struct VerifyingBody {
    withheld_chunk: Bytes,
    /// `None` after the digest has matched.
    unread: Option<(Body, Digest)>,
    trailers: Option<HeaderMap>,
}

impl VerifyingBody {
    /// Ends the body without the held chunk.
    fn fail(&mut self, error: Error) -> Poll<Option<Result<Frame<Bytes>, Error>>> {
        *self = Self {
            withheld_chunk: Bytes::new(),
            unread: None,
            trailers: None,
        };
        Poll::Ready(Some(Err(error)))
    }
}

impl http_body::Body for VerifyingBody {
    type Data = Bytes;
    type Error = Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Error>>> {
        let this = self.get_mut();
        while let Some((rest, digest)) = &mut this.unread {
            match ready!(Pin::new(rest).poll_frame(cx)).map(|frame| frame.map(Frame::into_data)) {
                // Skip empty chunks. They would release the withheld chunk, which may be the last,
                // before verification.
                Some(Ok(Ok(data))) if data.is_empty() => continue,
                Some(Ok(Ok(data))) => {
                    digest.update(&data);
                    let previous = std::mem::replace(&mut this.withheld_chunk, data);
                    return Poll::Ready(Some(Ok(Frame::data(previous))));
                }
                Some(Ok(Err(frame))) => this.trailers = frame.into_trailers().ok(),
                Some(Err(error)) => return this.fail(Error::classify(error.into())),
                None => {}
            }
            if let Some(Err(error)) = this.unread.take().map(|(_, digest)| digest.finish()) {
                return this.fail(error);
            }
        }
        let frame = if this.withheld_chunk.is_empty() {
            this.trailers.take().map(Frame::trailers)
        } else {
            Some(Frame::data(std::mem::take(&mut this.withheld_chunk)))
        };
        Poll::Ready(frame.map(Ok))
    }

    fn is_end_stream(&self) -> bool {
        self.withheld_chunk.is_empty() && self.unread.is_none() && self.trailers.is_none()
    }

    fn size_hint(&self) -> SizeHint {
        let rest = match (&self.unread, &self.trailers) {
            (Some((rest, _)), _) => rest.size_hint().exact(),
            // Over HTTP/1.1, trailers need a body without a length.
            (None, Some(_)) => None,
            (None, None) => Some(0),
        };
        rest.map_or_else(SizeHint::new, |rest| {
            SizeHint::with_exact(rest.saturating_add(self.withheld_chunk.len() as u64))
        })
    }
}
