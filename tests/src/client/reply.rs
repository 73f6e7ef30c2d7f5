//! A strict HTTP/1.1 response parser (RFC 9112). It produces a [`Reply`], or a [`ResponseError`]
//! for a malformed or incomplete response.

use std::fmt;

/// A complete response.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Reply {
    /// The status code.
    pub status: u16,
    /// The reason phrase, which may be empty.
    pub reason: String,
    /// The headers in their original order and spelling.
    pub headers: Vec<(String, String)>,
    /// The body without its framing.
    pub body: Vec<u8>,
    /// The trailers of a chunked body.
    pub trailers: Vec<(String, String)>,
    /// The statuses of the preceding interim responses (100, 103).
    pub interim: Vec<u16>,
    /// The original bytes, including interim responses.
    pub raw: Vec<u8>,
}

impl Reply {
    /// The first value of a header. The name is case-insensitive.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers_named(name).next()
    }

    /// All values of a header, one per line. The name is case-insensitive.
    pub fn headers_named(&self, name: &str) -> impl Iterator<Item = &str> {
        let same = move |(n, _): &&(String, String)| n.eq_ignore_ascii_case(name);
        self.headers.iter().filter(same).map(|(_, v)| v.as_str())
    }

    /// The body as text. Invalid UTF-8 is replaced.
    pub fn text(&self) -> String {
        lossy(&self.body)
    }

    /// The body as JSON.
    ///
    /// # Panics
    /// With the body, if it is not valid JSON.
    pub fn json(&self) -> serde_json::Value {
        match serde_json::from_slice(&self.body) {
            Ok(value) => value,
            Err(error) => panic!("{} is not JSON ({error}): {}", self.status, self.text()),
        }
    }
}

/// A malformed or incomplete response.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ResponseError {
    /// The reason.
    pub cause: Cause,
    /// The received bytes.
    pub raw: Vec<u8>,
}

impl ResponseError {
    /// Returns the first response head if it was received completely. It may belong to an interim
    /// response.
    pub fn head(&self) -> Option<Reply> {
        head(&self.raw).ok().flatten().map(|(reply, _)| reply)
    }
}

impl fmt::Display for ResponseError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let shown = &self.raw[..self.raw.len().min(2000)];
        write!(
            f,
            "invalid response ({:?}) of {} bytes: {:?}",
            self.cause,
            self.raw.len(),
            lossy(shown)
        )
    }
}

/// The cause of a [`ResponseError`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Cause {
    /// The peer closed the connection before the end of the message.
    Closed,
    /// The peer reset the connection.
    Reset,
    /// The timeout was exceeded.
    Deadline,
    /// The bytes are not valid HTTP/1.1. The message describes the problem.
    Malformed(String),
}

/// A parsed value and the number of bytes consumed, or `None` if more data is needed.
pub(super) type Parsed<T> = Result<Option<(T, usize)>, String>;

/// Parses a complete response at the start of `bytes`, and returns its length. `None` if more data
/// is needed.
pub(super) fn response(bytes: &[u8], method: &str, ended: bool) -> Parsed<Reply> {
    let mut interim = Vec::new();
    let mut start = 0;
    loop {
        let Some((mut reply, length)) = head(&bytes[start..])? else {
            return Ok(None);
        };
        start += length;
        if reply.status < 200 && reply.status != 101 {
            interim.push(reply.status);
            continue;
        }
        let Some((body, trailers, length)) = body(&reply, &bytes[start..], method, ended)? else {
            return Ok(None);
        };
        let end = start + length;
        reply.body = body;
        reply.trailers = trailers;
        reply.interim = interim;
        reply.raw = bytes[..end].to_vec();
        return Ok(Some((reply, end)));
    }
}

pub(super) fn head(bytes: &[u8]) -> Parsed<Reply> {
    let Some(end) = find(bytes, b"\r\n\r\n") else {
        return Ok(None);
    };
    let text = lossy(&bytes[..end]);
    let mut lines = text.split("\r\n");
    let first = lines.next().unwrap_or_default();
    let status_line = || format!("status line {first:?}");
    let rest = first.strip_prefix("HTTP/1.1 ").ok_or_else(status_line)?;
    let (status, reason) = rest.split_once(' ').unwrap_or((rest, ""));
    let digits = status.len() == 3 && status.bytes().all(|b| b.is_ascii_digit());
    let status = status
        .parse()
        .ok()
        .filter(|s| digits && *s >= 100)
        .ok_or_else(status_line)?;
    let reply = Reply {
        status,
        reason: reason.to_owned(),
        headers: fields(lines)?,
        raw: bytes[..end + 4].to_vec(),
        ..Reply::default()
    };
    Ok(Some((reply, end + 4)))
}

fn fields<'a>(lines: impl Iterator<Item = &'a str>) -> Result<Vec<(String, String)>, String> {
    let field = |line: &'a str| {
        let (name, value) = line.split_once(':')?;
        let token = !name.is_empty() && name.bytes().all(|b| b.is_ascii_graphic());
        let clean = !value.contains(['\r', '\n', '\0']);
        (token && clean).then(|| (name.to_owned(), value.trim_matches([' ', '\t']).to_owned()))
    };
    lines
        .map(|line| field(line).ok_or_else(|| format!("field line {line:?}")))
        .collect()
}

type BodyParts = (Vec<u8>, Vec<(String, String)>, usize);

/// Parses the body according to RFC 9112 §6.3. Returns it with its trailers and its length in
/// bytes.
fn body(
    reply: &Reply,
    bytes: &[u8],
    method: &str,
    ended: bool,
) -> Result<Option<BodyParts>, String> {
    let bodiless = matches!(reply.status, 101 | 204 | 304) || method == "HEAD";
    if bodiless || (method == "CONNECT" && reply.status < 300) {
        return Ok(Some((Vec::new(), Vec::new(), 0)));
    }
    let lengths: Vec<&str> = reply.headers_named("content-length").collect();
    let codings: Vec<&str> = reply.headers_named("transfer-encoding").collect();
    match (&lengths[..], &codings[..]) {
        ([], []) if ended => Ok(Some((bytes.to_vec(), Vec::new(), bytes.len()))),
        ([], []) => Ok(None),
        ([], [coding]) if coding.eq_ignore_ascii_case("chunked") => chunked(bytes),
        ([length], []) if length.bytes().all(|b| b.is_ascii_digit()) => {
            let length: usize = length.parse().map_err(|_| format!("length {length:?}"))?;
            Ok(bytes
                .get(..length)
                .map(|body| (body.to_vec(), Vec::new(), length)))
        }
        _ => Err(format!("framing: length {lengths:?}, coding {codings:?}")),
    }
}

fn chunked(bytes: &[u8]) -> Result<Option<BodyParts>, String> {
    let mut body = Vec::new();
    let mut at = 0;
    loop {
        let Some(line) = find(&bytes[at..], b"\r\n") else {
            return Ok(None);
        };
        let text = lossy(&bytes[at..at + line]);
        let size = text.split(';').next().unwrap_or_default().trim_end();
        let hex = !size.is_empty() && size.bytes().all(|b| b.is_ascii_hexdigit());
        let size = usize::from_str_radix(size, 16).ok().filter(|_| hex);
        let size = size.ok_or_else(|| format!("chunk size {text:?}"))?;
        at += line + 2;
        if size == 0 {
            break;
        }
        // Split instead of indexed, because a wrong chunk size may cause an overflow.
        let Some((data, rest)) = bytes[at..].split_at_checked(size) else {
            return Ok(None);
        };
        if rest.len() < 2 {
            return Ok(None);
        }
        if !rest.starts_with(b"\r\n") {
            return Err(format!("chunk of {size} bytes is not followed by CRLF"));
        }
        body.extend_from_slice(data);
        at += size + 2;
    }
    if bytes[at..].starts_with(b"\r\n") {
        return Ok(Some((body, Vec::new(), at + 2)));
    }
    let Some(end) = find(&bytes[at..], b"\r\n\r\n") else {
        return Ok(None);
    };
    let trailers = fields(lossy(&bytes[at..at + end]).split("\r\n"))?;
    Ok(Some((body, trailers, at + end + 4)))
}

fn find(bytes: &[u8], what: &[u8]) -> Option<usize> {
    bytes.windows(what.len()).position(|w| w == what)
}

pub(super) fn lossy(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(text: &str, method: &str) -> Reply {
        let (reply, used) = response(text.as_bytes(), method, true).unwrap().unwrap();
        assert_eq!(used, reply.raw.len());
        reply
    }

    #[test]
    fn reads_the_body_by_its_framing() {
        for (raw_response, method, body) in [
            (
                "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nhixx",
                "GET",
                "hi",
            ),
            (
                "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1;x=y\r\nh\r\n1\r\ni\r\n0\r\n\r\n",
                "GET",
                "hi",
            ),
            ("HTTP/1.1 200 OK\r\n\r\nhi", "GET", "hi"),
            ("HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n", "HEAD", ""),
            ("HTTP/1.1 204 No Content\r\n\r\n", "GET", ""),
            ("HTTP/1.1 304 \r\nContent-Length: 2\r\n\r\n", "GET", ""),
            ("HTTP/1.1 101 Switching Protocols\r\n\r\nraw", "GET", ""),
            ("HTTP/1.1 200 OK\r\n\r\nraw", "CONNECT", ""),
        ] {
            assert_eq!(
                parsed(raw_response, method).text(),
                body,
                "{raw_response:?}"
            );
        }
    }

    #[test]
    fn keeps_interim_responses_headers_and_trailers() {
        let reply = parsed(
            "HTTP/1.1 103 Early Hints\r\nLink: x\r\n\r\nHTTP/1.1 200 OK\r\nX-A: 1\r\nx-a:\t2 \r\nTransfer-Encoding: chunked\r\n\r\n0\r\nDigest: z\r\n\r\n",
            "GET",
        );
        assert_eq!(reply.interim, [103]);
        assert_eq!(reply.headers_named("x-A").collect::<Vec<_>>(), ["1", "2"]);
        assert_eq!(reply.trailers, [("Digest".to_owned(), "z".to_owned())]);
    }

    #[test]
    fn rejects_malformed_responses() {
        for raw_response in [
            "HTTP/1.0 200 OK\r\n\r\n",
            "HTTP/1.1 2000 OK\r\n\r\n",
            "HTTP/1.1 20x OK\r\n\r\n",
            "HTTP/1.1 200 OK\r\nno colon\r\n\r\n",
            "HTTP/1.1 200 OK\r\nname : v\r\n\r\n",
            "HTTP/1.1 200 OK\r\n folded: v\r\n\r\n",
            "HTTP/1.1 200 OK\r\nContent-Length: +2\r\n\r\nhi",
            "HTTP/1.1 200 OK\r\nContent-Length: 2\r\nContent-Length: 2\r\n\r\nhi",
            "HTTP/1.1 200 OK\r\nContent-Length: 2\r\nTransfer-Encoding: chunked\r\n\r\nhi",
            "HTTP/1.1 200 OK\r\nTransfer-Encoding: gzip\r\n\r\nhi",
            "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n0x2\r\nhi\r\n0\r\n\r\n",
            "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\nhi\r\n0\r\n\r\n",
        ] {
            assert!(
                response(raw_response.as_bytes(), "GET", true).is_err(),
                "{raw_response:?}"
            );
        }
    }

    #[test]
    fn incomplete_responses_need_more_data() {
        let whole =
            "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nhi\r\n0\r\nT: x\r\n\r\n";
        for end in 0..whole.len() {
            let part = response(&whole.as_bytes()[..end], "GET", true).unwrap();
            assert!(part.is_none(), "{:?}", &whole[..end]);
        }
    }
}
