//! Fuzz target for cookie joining and cookie hash keys. The first input line is a cookie name, and
//! the remaining lines are `Cookie` headers.

use super::HashKey;
use crate::exchange::{Client, Exchange};
use crate::fuzz::FuzzTarget;
use crate::upstream::hop::join_cookies;
use http::header::COOKIE;
use http::{HeaderMap, HeaderValue, Uri};

pub(crate) const TARGET: FuzzTarget = FuzzTarget {
    name: "cookies",
    check,
    seeds: &[
        b"user\na=b; user=bob",
        b"id\nxid=1;id\n\tid=a=b ; id=2\n",
        b"a\nA=1\n\nb=\"x;a=\"; c=\xff",
    ],
    words: &[
        b";", b"; ", b"=", b"\n", b" ", b"\t", b"\"", b"id", b"user=",
    ],
};

fn check(input: &[u8]) {
    let mut lines = input.split(|b| *b == b'\n');
    let name = String::from_utf8_lossy(lines.next().unwrap_or_default());
    let Ok(key) = format!("cookie:{name}").parse::<HashKey>() else {
        return assert!(name.is_empty());
    };
    assert_eq!(key.to_string().parse().ok().as_ref(), Some(&key));
    let values = lines.filter_map(|line| HeaderValue::from_bytes(line).ok());
    let separate: HeaderMap = values.map(|value| (COOKIE, value)).collect();

    let mut joined = separate.clone();
    join_cookies(&mut joined);
    assert_eq!(joined.len(), separate.len().min(1));
    assert_eq!(pairs(&joined), pairs(&separate));
    let mut twice = joined.clone();
    join_cookies(&mut twice);
    assert_eq!(twice, joined);

    // A cookie has the same hash as a header with its value.
    let ctx = Exchange::new(Client::default());
    let uri = Uri::default();
    let first = pairs(&separate)
        .into_iter()
        .find(|(found, _)| found == name.as_bytes());
    let expected = first.and_then(|(_, value)| {
        let value = HeaderValue::from_bytes(&value).expect("a part of a header value");
        HashKey::Header(COOKIE).hash_of(&ctx, &HeaderMap::from_iter([(COOKIE, value)]), &uri)
    });
    assert_eq!(key.hash_of(&ctx, &separate, &uri), expected);
    assert_eq!(key.hash_of(&ctx, &joined, &uri), expected);
}

/// A reference parser that extracts all name-value pairs byte by byte.
fn pairs(headers: &HeaderMap) -> Vec<(Vec<u8>, Vec<u8>)> {
    let mut all = Vec::new();
    for line in headers.values() {
        let mut name = None;
        let mut text = Vec::new();
        for &byte in line.as_bytes().iter().chain(b";") {
            match byte {
                b';' => {
                    all.extend(
                        name.take()
                            .map(|name| (name, text.trim_ascii_end().to_vec())),
                    );
                    text.clear();
                }
                b'=' if name.is_none() => name = Some(std::mem::take(&mut text)),
                b' ' | b'\t' if name.is_none() && text.is_empty() => {}
                _ => text.push(byte),
            }
        }
    }
    all
}

#[test]
fn properties_hold_for_mutations() {
    TARGET.check_mutations(10_000);
}
