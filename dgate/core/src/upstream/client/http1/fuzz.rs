//! Fuzz target for HTTP/1.1 response parsing: heads, body framing and chunked decoding.

use super::chunks::ChunkedDecoder;
use super::head::{Framing, HeadReader, framing};
use crate::fuzz::{FuzzTarget, cuts, find};
use bytes::Bytes;
use http::{HeaderMap, Method, Response, StatusCode, Version, header};
use hyper::ext::ReasonPhrase;

pub(crate) const TARGET: FuzzTarget = FuzzTarget {
    name: "responses",
    check,
    seeds: &[
        b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\nA:\r\nA: 2\r\n\r\nhi",
        b"HTTP/1.1 103 Early Hints\r\nLink: </a>\r\n\r\nHTTP/1.1 204 Fine\nB : 1\n\n",
        b"HTTP/1.0 200\r\nConnection: keep-alive\r\nContent-Length: 1, 1\r\nA: b\r\n c\r\n\r\n!",
        b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nhi\r\n0\r\n\r\n",
        b"3\r\none\r\n0A ;a=\"b\"\r\n0123456789\r\n00\r\nA: 1\r\nB: 2\r\n\r\nmore",
    ],
    words: &[
        b"\r\n",
        b"\n",
        b"\r",
        b" ",
        b"\t",
        b";",
        b",",
        b"0\r\n\r\n",
        b"ffffffffffffffff",
        b"304",
        b"\r\nContent-Length: 3",
        b"\r\nTransfer-Encoding: chunked",
        b"\r\nConnection: close",
    ],
};

fn check(input: &[u8]) {
    let [single_read, split_reads @ ..] = cuts(input);
    let (parsed, rest) = parse_heads(&single_read);
    for reads in &split_reads {
        let (other, other_rest) = parse_heads(reads);
        assert_eq!(comparable_parts(&other), comparable_parts(&parsed));
        assert_eq!(other_rest, rest);
    }
    parsed.iter().for_each(check_framing);
    check_chunks(&rest.unwrap_or_else(|| input.to_vec()));
    check_round_trip(&split_reads[1]);
}

/// Parses heads up to and including the final response, and returns them with the remaining bytes.
fn parse_heads(reads: &[&[u8]]) -> (Vec<Response<()>>, Option<Vec<u8>>) {
    let mut reader = HeadReader::default();
    let mut parsed = Vec::new();
    for (at, read) in reads.iter().enumerate() {
        let mut input = Bytes::copy_from_slice(read);
        while !input.is_empty() {
            let Ok(head) = reader.read(&mut input) else {
                return (parsed, None);
            };
            parsed.extend(head);
            if parsed
                .last()
                .is_some_and(|head| !head.status().is_informational())
            {
                return (
                    parsed,
                    Some([&input[..], &reads[at + 1..].concat()].concat()),
                );
            }
        }
    }
    (parsed, None)
}

fn comparable_parts(
    heads: &[Response<()>],
) -> Vec<(StatusCode, Version, Option<&ReasonPhrase>, &HeaderMap)> {
    let all = heads.iter();
    all.map(|head| {
        (
            head.status(),
            head.version(),
            head.extensions().get(),
            head.headers(),
        )
    })
    .collect()
}

/// Checks that the framing follows RFC 9112 §6.3 and that a connection is reused only if the body
/// length is unambiguous.
fn check_framing(head: &Response<()>) {
    let list = |name| -> Vec<String> {
        let values = head.headers().get_all(name).iter();
        let items = values.flat_map(|value| value.as_bytes().split(|b| *b == b','));
        items
            .map(|item| String::from_utf8_lossy(item.trim_ascii()).to_ascii_lowercase())
            .collect()
    };
    let lengths = list(header::CONTENT_LENGTH);
    let has_transfer_encoding = head.headers().contains_key(header::TRANSFER_ENCODING);
    let closes = list(header::CONNECTION).iter().any(|item| item == "close");
    assert!(matches!(
        framing(head, &Method::HEAD),
        Ok((Framing::Length(0), _))
    ));
    let Ok((parsed, is_reusable)) = framing(head, &Method::GET) else {
        assert!(has_transfer_encoding || !lengths.is_empty());
        return;
    };
    assert!(!(is_reusable && closes));
    match parsed {
        _ if matches!(head.status().as_u16(), 204 | 304) => assert_eq!(parsed, Framing::Length(0)),
        Framing::Length(length) => {
            let is_same = |text: &String| !text.starts_with('+') && text.parse() == Ok(length);
            assert!(!has_transfer_encoding && !lengths.is_empty() && lengths.iter().all(is_same));
        }
        Framing::Chunked => {
            assert!(has_transfer_encoding && head.version() == Version::HTTP_11);
            assert!(!is_reusable || lengths.is_empty());
        }
        Framing::Close => assert!(!has_transfer_encoding && lengths.is_empty() && !is_reusable),
    }
}

type Trailers = Result<Option<HeaderMap>, String>;

/// The result of reading a chunked body.
#[derive(Debug, PartialEq)]
struct Decoded {
    data: Vec<u8>,
    ended: Result<bool, &'static str>,
    /// The trailers and the bytes that follow them, if the body has ended.
    end: Option<(Trailers, Vec<u8>)>,
}

fn decode(reads: &[&[u8]]) -> Decoded {
    let mut chunks = ChunkedDecoder::default();
    let mut data = Vec::new();
    let mut rest = Vec::new();
    for read in reads {
        let mut input = Bytes::copy_from_slice(read);
        data.extend_from_slice(&chunks.decode(&mut input));
        assert!(input.is_empty() || chunks.has_ended() != Ok(false));
        rest.extend_from_slice(&input);
    }
    let ended = chunks.has_ended();
    let end = (ended == Ok(true)).then(|| (chunks.trailers().map_err(|e| e.to_string()), rest));
    Decoded { data, ended, end }
}

fn check_chunks(body: &[u8]) {
    let [single_read, split_reads @ ..] = cuts(body).map(|reads| decode(&reads));
    for other in split_reads {
        assert_eq!(other, single_read);
    }
    let mut data = Vec::new();
    let rest = reference_decode(body, &mut data);
    assert_eq!(single_read.data, data);
    assert_eq!(single_read.end.as_ref().map(|(_, rest)| &rest[..]), rest);
}

/// A reference decoder for RFC 9112 §7.1. Returns the bytes that follow a valid, complete body.
fn reference_decode<'a>(mut body: &'a [u8], data: &mut Vec<u8>) -> Option<&'a [u8]> {
    let line = |body: &mut &'a [u8]| {
        let (line, rest) = body.split_at(find(body, b"\n")? + 1);
        *body = rest;
        line.strip_suffix(b"\r\n")
    };
    loop {
        let text = line(&mut body)?;
        let digits = text.iter().take_while(|b| b.is_ascii_hexdigit()).count();
        let next = text[digits..].iter().find(|b| !matches!(b, b' ' | b'\t'));
        if digits > 16 || next.is_some_and(|b| *b != b';') || text.contains(&b'\r') {
            return None;
        }
        let size = usize::from_str_radix(str::from_utf8(&text[..digits]).ok()?, 16).ok()?;
        if size == 0 {
            while !line(&mut body)?.is_empty() {}
            return Some(body);
        }
        let (chunk, rest) = body.split_at(size.min(body.len()));
        data.extend_from_slice(chunk);
        body = rest.strip_prefix(b"\r\n")?;
    }
}

/// Checks that arbitrary data survives chunked encoding and decoding.
fn check_round_trip(chunks: &[&[u8]]) {
    let mut body = Vec::new();
    for chunk in chunks.iter().chain([&&b""[..]]) {
        body.extend([format!("{:x}\r\n", chunk.len()).as_bytes(), chunk, b"\r\n"].concat());
    }
    let decoded = decode(&[&body]);
    assert_eq!(decoded.data, chunks.concat());
    assert_eq!(decoded.end, Some((Ok(None), Vec::new())));
}

#[test]
fn properties_hold_for_mutations() {
    TARGET.check_mutations(5000);
}
