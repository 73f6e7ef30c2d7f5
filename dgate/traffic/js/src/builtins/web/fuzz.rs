//! The fuzz target for the body parsers that modules use: multipart forms, JSON and gzip framing.
//! JSON and gzip results are compared with `serde_json` and `flate2`.

use super::deflate::{CodecState, Stage};
use super::multipart::PartReader;
use crate::engine::json_reader::{JsonReader, Token};
use dgate_core::fuzz::{FuzzTarget, cuts};
use serde_json::Value;
use std::io::Read;

pub const TARGET: FuzzTarget = FuzzTarget {
    name: "bodies",
    seeds: &[
        b"--cut\r\nContent-Disposition: form-data; name=\"a\"; filename=\"b%22\\\".txt\"\r\nContent-Type: a/b\r\n\r\n1\r\n--cutlet\r\n\
          --cut \r\ncontent-disposition: form-data; name=c; filename*=utf-8''d\r\n\r\n--cut--\r\n",
        b"\x1f\x8b\x08\0\0\0\0\0\x02\x03\x4b\x2f\x3a\xbc\x27\xb5\x2a\x13\0\xbd\x23\x24\xc3\x07\0\0\0",
        b"\x1f\x8b\x08\x1c\0\0\0\0\0\x03\x02\0xyname\0note\0\x03\0\0\0\0\0\0\0\0\0",
        br#"{"a": [0, -12, 1.5e-3, 1234567890123456789, true, false, null], "b\u00e4\n": {"c": "a longer text"}}"#,
        b"[10,[],{},\"\"]",
    ],
    words: &[b"\r\n--cut", b"\r\n\r\n", b"--", b"\"", b"\\", b";", b"name=", b"\0", b"\xff\xff"],
    check,
};

/// Inputs that decompress to more than this many bytes are not compared.
const MAX_OUTPUT_BYTES: usize = 1 << 20;

fn check(input: &[u8]) {
    if let Ok(text) = std::str::from_utf8(input) {
        check_json(text);
    }
    if let Ok(mut reader) = PartReader::new(input, "cut") {
        let mut end = 0;
        while let Ok(Some(part)) = reader.part() {
            assert!(end < part.content.start && part.content.start <= part.content.end);
            end = part.content.end;
            assert!(input[end..].starts_with(b"\r\n--cut"));
        }
    }
    let [first, others @ ..] = cuts(input).map(|chunks| gunzip(&chunks));
    assert!(others.iter().all(|other| *other == first));
    if let Some(plain) = first {
        let mut expected = Vec::new();
        assert!(
            flate2::read::GzDecoder::new(input)
                .read_to_end(&mut expected)
                .is_ok()
        );
        assert_eq!(plain, expected);
    }
}

fn check_json(text: &str) {
    let mut reader = JsonReader::new(text);
    let read = read_json(&mut reader, 0).filter(|_| reader.is_at_end());
    let expected = serde_json::from_str(text).ok().map(with_floats);
    assert_eq!(read, expected, "{text}");
}

/// Like serde_json, this rejects infinite numbers and a depth of 128.
fn read_json(reader: &mut JsonReader<'_>, depth: usize) -> Option<Value> {
    match reader.token()? {
        Token::Null => Some(Value::Null),
        Token::Bool(bool) => Some(bool.into()),
        Token::Number(number) => number.is_finite().then(|| number.into()),
        Token::String(text) => Some(text.into()),
        Token::Array | Token::Object if depth == 127 => None,
        Token::Array => {
            let mut items = Vec::new();
            while reader.has_item(items.is_empty())? {
                items.push(read_json(reader, depth + 1)?);
            }
            Some(Value::Array(items))
        }
        Token::Object => {
            let mut members = serde_json::Map::new();
            while reader.has_member(members.is_empty())? {
                let key = reader.key()?.into_owned();
                members.insert(key, read_json(reader, depth + 1)?);
            }
            Some(Value::Object(members))
        }
    }
}

/// Converts all numbers to floats, as JavaScript does.
fn with_floats(value: Value) -> Value {
    match value {
        Value::Number(number) => number.as_f64().into(),
        Value::Array(items) => items.into_iter().map(with_floats).collect(),
        Value::Object(members) => Value::Object(
            members
                .into_iter()
                .map(|(key, value)| (key, with_floats(value)))
                .collect(),
        ),
        other => other,
    }
}

/// Decompresses the chunks. Returns `None` unless they form exactly one valid gzip member.
fn gunzip(chunks: &[&[u8]]) -> Option<Vec<u8>> {
    let mut state = CodecState::new("gzip", false);
    let mut plain = Vec::new();
    for mut rest in chunks.iter().copied() {
        loop {
            let mut output = Vec::with_capacity(4096);
            let stage = state.stage;
            let read = state.step(rest, &mut output, false).ok()?;
            rest = &rest[read..];
            plain.extend(&output);
            if plain.len() > MAX_OUTPUT_BYTES {
                return None;
            }
            if read == 0 && output.is_empty() && stage == state.stage {
                break;
            }
        }
        assert!(rest.is_empty());
    }
    (state.stage == Stage::End).then_some(plain)
}

#[test]
fn properties_hold_for_mutations() {
    assert_eq!(
        gunzip(&[TARGET.seeds[1]]).as_deref(),
        Some("grüezi".as_bytes())
    );
    TARGET.check_mutations(3000);
}
