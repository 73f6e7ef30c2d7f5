//! Fuzzes request path normalization and upstream URL parsing.

use super::interpretation::{
    alternatives, interpret, is_ambiguous, normalize_keeping_dots, traverses_above_root,
    with_normalized_prefix,
};
use super::path::{decode, decode_query, has_dot_segments, is_plain, normalize};
use dgate_core::Target;
use dgate_core::fuzz::FuzzTarget;
use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

pub const TARGET: FuzzTarget = FuzzTarget {
    name: "paths",
    check,
    seeds: &[
        b"/users/7",
        b"/%75sers/./m%c3%bcnchen/%2e%2E/a+b/",
        b"/a%2Fb//../c;v=1/..;/d%5Ce\\f",
        b"/%2561/%%32e/%zz/\xc3\xbc",
        b"*",
        b"http://example.test:8080/base/",
        b"h2c://[::1]",
        b"https://[::1]:1",
    ],
    words: &[
        b"/",
        b".",
        b"/..",
        b"%",
        b"%2e",
        b"%2F",
        b"%25",
        b"%3b",
        b"%5c",
        b";",
        b"\\",
        b":",
        b"@",
        b"[",
        b"]",
        b"https://",
    ],
};

fn check(input: &[u8]) {
    let text = String::from_utf8_lossy(input);
    check_decoding(&text);
    check_url(&text);
    let normal = normalize(&text);
    assert_eq!(normalize(&normal), normal);
    let path = format!("/{}", text.strip_prefix('/').unwrap_or(&text));
    check_normal(&path);
    check_interpretations(&path);
}

fn check_decoding(text: &str) {
    assert_eq!(decode(text), percent_decode_str(text).decode_utf8_lossy());
    assert_eq!(decode_query(text), decode(&text.replace('+', " ")));
    let encoded = utf8_percent_encode(text, NON_ALPHANUMERIC).to_string();
    assert_eq!(decode(&encoded), text);
}

fn segments(path: &str) -> Vec<Vec<u8>> {
    let all = path.split('/').skip(1);
    all.map(|segment| percent_decode_str(segment).collect())
        .collect()
}

/// The reference implementation: decodes the segments, and then removes dot segments as in RFC 3986
/// §5.2.4.
fn resolved(path: &str) -> Vec<Vec<u8>> {
    let all = segments(path);
    let mut output = Vec::new();
    for segment in &all {
        match &segment[..] {
            b"." => {}
            b".." => drop(output.pop()),
            _ => output.push(segment.clone()),
        }
    }
    if all.last().is_some_and(|last| last == b"." || last == b"..") {
        output.push(Vec::new());
    }
    output
}

fn check_normal(path: &str) {
    let normal = normalize(path);
    assert_eq!(segments(&normal), resolved(path));
    assert_eq!(has_dot_segments(path), segments(path) != resolved(path));
    assert!(normal.starts_with('/') && normal.len() <= 3 * path.len());
    assert!(
        normal
            .bytes()
            .all(|b| b.is_ascii_graphic() && !b"?#\\".contains(&b))
    );
    if is_plain(path) {
        assert!(normal == path && alternatives(path).count() == 0 && !is_ambiguous(path));
    }
    // A path that stays within the root also stays within an upstream's base path.
    if !traverses_above_root(path) {
        assert_eq!(normalize(&format!("/base{path}")), format!("/base{normal}"));
    }
}

fn check_interpretations(path: &str) {
    for flags in alternatives(path).chain([0]) {
        let interpreted = interpret(path, flags);
        assert_eq!(normalize(&interpreted.path), interpreted.path);
        assert!(!interpreted.path.contains("//") && interpreted.path.len() <= 3 * path.len());
        assert!(interpreted.had_dot_segments || !interpreted.is_unresolvable);
    }
    if !is_ambiguous(path) && !path.contains("//") {
        assert_eq!(interpret(path, 0).path, normalize(path));
    }
    let names = normalize_keeping_dots(path);
    assert_eq!(normalize_keeping_dots(&names), names);
    let count = path.split('/').filter(|name| !name.is_empty()).count();
    for first in [count / 2, count] {
        let changed = with_normalized_prefix(path, first);
        assert_eq!(normalize_keeping_dots(&changed), names);
        assert_eq!(with_normalized_prefix(&changed, first), changed);
    }
}

fn check_url(text: &str) {
    let Ok(target) = text.parse::<Target>() else {
        return;
    };
    // Skip hosts with text outside the IPv6 brackets, which are accepted with a warning for
    // compatibility.
    let has_text_outside_brackets = |(before, after): (&str, &str)| {
        !before.starts_with('[')
            || before[1..].contains('[')
            || !(after.is_empty() || after.starts_with(':'))
    };
    if target
        .authority()
        .split_once(']')
        .is_some_and(has_text_outside_brackets)
    {
        return;
    }
    let reparsed: Target = target.to_string().parse().expect("a target's own text");
    assert_eq!(reparsed.to_string(), target.to_string());
    assert_eq!(
        (reparsed.host(), reparsed.port()),
        (target.host(), target.port())
    );
    let base = target.base_path();
    assert!(base.is_empty() || (base.starts_with('/') && !base.ends_with('/')));
    // The `Host` header names the host and the port of the connection, and nothing else.
    let host = target.host();
    let authority = target.authority();
    let rest = authority
        .strip_prefix(&format!("[{host}]"))
        .or_else(|| authority.strip_prefix(host));
    let port = match rest.expect("the authority starts with the host") {
        "" => Some(if target.https() { 443 } else { 80 }),
        rest => rest.strip_prefix(':').and_then(|port| port.parse().ok()),
    };
    assert_eq!(port, Some(target.port()));
}

#[test]
fn properties_hold_for_mutations() {
    TARGET.check_mutations(3000);
}
