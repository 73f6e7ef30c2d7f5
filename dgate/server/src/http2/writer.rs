//! Passes the frames of h2 to the socket, and replaces its placeholders with the heads of `reply.rs`.
//!
//! No block of h2's encoder reaches the client, so the dynamic table of the client is that of `hpack.rs` alone.

use super::hpack::Encoder;
use super::reply::HeadQueue;
use crate::resets::ResetReporter;
use http::{HeaderMap, StatusCode};
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// The length of a frame header.
const HEADER_LENGTH: usize = 9;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const CONTINUATION: u8 = 9;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;
/// Every client accepts frames of this size.
const MAX_PAYLOAD: usize = 16 * 1024;
/// A larger buffer is freed when it has been sent.
const MAX_KEPT_BUFFER: usize = 8 * 1024;

#[derive(Clone, Copy)]
struct FrameHeader {
    length: usize,
    kind: u8,
    flags: u8,
    stream: u32,
}

impl FrameHeader {
    fn parse(bytes: [u8; HEADER_LENGTH]) -> Self {
        let [high, middle, low, kind, flags, stream @ ..] = bytes;
        Self {
            length: u32::from_be_bytes([0, high, middle, low]) as usize,
            kind,
            flags,
            stream: u32::from_be_bytes(stream),
        }
    }

    fn to_bytes(self) -> [u8; HEADER_LENGTH] {
        let [.., high, middle, low] = self.length.to_be_bytes();
        let [a, b, c, d] = self.stream.to_be_bytes();
        [high, middle, low, self.kind, self.flags, a, b, c, d]
    }
}

/// The stream below an HTTP/2 connection.
pub(super) struct FrameWriter<S> {
    stream: S,
    heads: Arc<HeadQueue>,
    encoder: Encoder,
    resets: ResetReporter,
    /// The frames that h2 has written. They leave with its next write or flush.
    out: Vec<u8>,
    /// Number of bytes of `out` that the socket has taken.
    sent: usize,
    /// Number of bytes of the last frame that h2 has not written yet.
    missing: usize,
}

impl<S> FrameWriter<S> {
    pub(super) fn new(stream: S, heads: Arc<HeadQueue>, resets: ResetReporter) -> Self {
        Self {
            stream,
            heads,
            encoder: Encoder::new(),
            resets,
            out: Vec::new(),
            sent: 0,
            missing: 0,
        }
    }

    /// Takes the buffer of h2. It has whole frames, except for the payload of a large DATA frame at its end.
    fn take_frames(&mut self, bytes: &[u8]) -> io::Result<()> {
        let mut copied = 0;
        let mut at = self.missing;
        while at < bytes.len() {
            let (header, after) = bytes[at..].split_first_chunk().ok_or_else(cut_frame)?;
            let header = FrameHeader::parse(*header);
            let end = at + HEADER_LENGTH + header.length;
            if header.kind == HEADERS {
                self.out.extend_from_slice(&bytes[copied..at]);
                copied = end;
                self.put_head(header, after.get(..header.length).ok_or_else(cut_frame)?)?;
            } else if header.kind == RST_STREAM {
                let code = u32::from_be_bytes(*after.first_chunk().ok_or_else(cut_frame)?);
                self.resets.note_reset(header.stream, code.into());
            }
            at = end;
        }
        self.out.extend_from_slice(&bytes[copied..]);
        self.missing = at - bytes.len();
        Ok(())
    }

    /// Appends the head for a placeholder.
    fn put_head(&mut self, mut header: FrameHeader, placeholder: &[u8]) -> io::Result<()> {
        let start = self.out.len();
        self.out.extend_from_slice(&[0; HEADER_LENGTH]);
        // h2 knows the settings of the client.
        let placeholder = self.encoder.copy_size_updates(placeholder, &mut self.out);
        if let Some(head) = self.heads.take(header.stream) {
            self.encoder
                .encode(head.status, &head.fields, &mut self.out);
        } else if is_own_response(header, placeholder) {
            self.resets.note_oversized_head(header.stream);
            let status = Some(StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE);
            self.encoder
                .encode(status, &HeaderMap::new(), &mut self.out);
        } else {
            return Err(io::Error::other("the head of a response is missing"));
        }
        header.length = self.out.len() - start - HEADER_LENGTH;
        if header.length > MAX_PAYLOAD {
            self.split_block(start, header);
        } else {
            self.out[start..][..HEADER_LENGTH].copy_from_slice(&header.to_bytes());
        }
        Ok(())
    }

    /// Replaces the frame at `start` with several smaller ones.
    #[cold]
    fn split_block(&mut self, start: usize, mut header: FrameHeader) {
        let frame = self.out.split_off(start);
        let mut parts = frame[HEADER_LENGTH..].chunks(MAX_PAYLOAD).peekable();
        header.flags &= END_STREAM;
        while let Some(part) = parts.next() {
            header.length = part.len();
            if parts.peek().is_none() {
                header.flags |= END_HEADERS;
            }
            self.out.extend_from_slice(&header.to_bytes());
            self.out.extend_from_slice(part);
            header.kind = CONTINUATION;
            header.flags = 0;
        }
    }
}

/// Whether a block is none of the placeholders. The only response of h2's own is 431.
fn is_own_response(header: FrameHeader, block: &[u8]) -> bool {
    const STATUS_200: u8 = 0x88;
    header.flags & END_STREAM != 0 && !matches!(block, [] | [STATUS_200])
}

#[cold]
fn cut_frame() -> io::Error {
    io::Error::other("h2 has written a part of a frame")
}

impl<S: AsyncWrite + Unpin> FrameWriter<S> {
    /// Ready when the socket has taken all frames.
    fn poll_send(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.sent < self.out.len() {
            match ready!(Pin::new(&mut self.stream).poll_write(cx, &self.out[self.sent..]))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => self.sent += written,
            }
        }
        self.sent = 0;
        self.out.clear();
        if self.out.capacity() > MAX_KEPT_BUFFER {
            self.out = Vec::new();
        }
        Poll::Ready(Ok(()))
    }

    /// Offers the frames to the socket together with the rest of their last payload, which is not copied. Returns how
    /// much of that payload it has taken.
    fn send_with_payload(&mut self, cx: &mut Context<'_>, payload: &[u8]) -> io::Result<usize> {
        let both = [IoSlice::new(&self.out), IoSlice::new(payload)];
        let Poll::Ready(written) = Pin::new(&mut self.stream).poll_write_vectored(cx, &both)?
        else {
            return Ok(0);
        };
        self.sent = written.min(self.out.len());
        let of_payload = written - self.sent;
        self.missing -= of_payload;
        Ok(of_payload)
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for FrameWriter<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for FrameWriter<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(buf)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        ready!(this.poll_send(cx))?;
        let mut bufs = bufs.iter().filter(|buf| !buf.is_empty());
        let Some(first) = bufs.next() else {
            return Poll::Ready(Ok(0));
        };
        if first.len() <= this.missing {
            let written = ready!(Pin::new(&mut this.stream).poll_write(cx, first))?;
            this.missing -= written;
            return Poll::Ready(Ok(written));
        }
        this.take_frames(first)?;
        let mut taken = first.len();
        if let Some(payload) = bufs.next().filter(|buf| buf.len() <= this.missing) {
            taken += this.send_with_payload(cx, payload)?;
        }
        Poll::Ready(Ok(taken))
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_send(cx))?;
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_send(cx))?;
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::super::reply::Reply;
    use super::*;
    use crate::info::ConnInfo;
    use bytes::Bytes;
    use http::{HeaderName, HeaderValue, Request};

    /// Fields that repeat, fields that fill the table, each possible byte, and at times more than one frame.
    fn fields(number: u32) -> HeaderMap {
        let mut fields = HeaderMap::new();
        let mut add = |name: &str, value: &[u8]| {
            let name = HeaderName::try_from(name).unwrap();
            fields.append(name, HeaderValue::from_bytes(value).unwrap());
        };
        add("content-type", b"text/plain");
        add("set-cookie", b"a=1");
        add("set-cookie", b"b=2");
        add("x-number", (number % 90).to_string().as_bytes());
        let byte = 0x21 + (number % 0xdf) as u8;
        if byte != 0x7f {
            add("x-byte", &[b"aaaaaaaaaaaa", &[byte][..]].concat());
        }
        if number.is_multiple_of(50) {
            add("x-large", &[b'X'; 40_000]);
        }
        fields
    }

    #[tokio::test]
    async fn a_client_decodes_what_was_sent() {
        for table_size in [0, 200, 4096] {
            // The small pipe takes only a part of most writes.
            let (near, far) = tokio::io::duplex(700);
            let peer = "127.0.0.1:1".parse().unwrap();
            let resets = ResetReporter::new(Arc::new(ConnInfo::new(peer, peer, None, None)));
            let heads = Arc::new(HeadQueue::new(1));
            let writer = FrameWriter::new(near, heads.clone(), resets);
            tokio::spawn(async move {
                let mut server = h2::server::handshake(writer).await.unwrap();
                while let Some(Ok((_, stream))) = server.accept().await {
                    let mut reply = Reply::new(stream, heads.clone());
                    let number = reply.id / 2;
                    let head = reply.send_head(StatusCode::CREATED, fields(number), false);
                    let mut body = head.unwrap();
                    body.send_data(vec![7; 2000].into(), false).unwrap();
                    reply.send_trailers(&mut body, fields(number + 1)).unwrap();
                }
            });
            let mut builder = h2::client::Builder::new();
            builder.header_table_size(table_size);
            let (mut client, connection) = builder.handshake::<_, Bytes>(far).await.unwrap();
            tokio::spawn(connection);
            for number in 0..230 {
                let request = Request::get("http://h/").body(()).unwrap();
                let (response, _) = client.send_request(request, true).unwrap();
                let (head, mut body) = response.await.unwrap().into_parts();
                assert_eq!(head.status, StatusCode::CREATED);
                assert_eq!(head.headers, fields(number));
                let mut received = Vec::new();
                while let Some(data) = body.data().await {
                    received.extend_from_slice(&data.unwrap());
                }
                assert_eq!(received, [7; 2000]);
                let _ = body.flow_control().release_capacity(received.len());
                assert_eq!(body.trailers().await.unwrap(), Some(fields(number + 1)));
            }
        }
    }
}
