//! Template tests, mainly checking that client-supplied values cannot escape their context.

use super::*;
use crate::exchange::{Client, RouteInfo};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

/// Renders a template for a request in which query parameter `v` and path parameter `p` both equal
/// `value`.
fn rendered(text: &str, escape: Escape, value: &str) -> Result<String, u16> {
    let target = format!("/a%20b?v={}", utf8_percent_encode(value, NON_ALPHANUMERIC));
    let request = http::Request::get(target)
        .header("host", "Own.test.:8080")
        .header("cookie", "a=1; b=2");
    let ctx = Exchange::new(Client::default());
    ctx.set_route(
        RouteInfo::default().into(),
        vec![("p".into(), value.into())],
    );
    let template = Template::parse(text, escape).unwrap();
    template.keep(&ctx, &request.body(()).unwrap());
    let text = template
        .render(&ctx)
        .map_err(|error| error.status().as_u16())?;
    Ok(String::from_utf8(text).unwrap())
}

#[test]
fn preserves_braces_that_are_not_placeholders() {
    for (text, expected) in [
        (r#"{"a":{"v":"{p}"},"b":{p}}"#, r#"{"a":{"v":"7"},"b":7}"#),
        (
            "{} { p } {q} {{q}} {other.word} {",
            "{} { p } {q} {{q}} {other.word} {",
        ),
        (
            "{{p}} {{client.ip}} {{client.contry}} {{p}",
            "{p} {client.ip} {client.contry} {7",
        ),
        ("{*p} {params.p}<{params.q}>", "7 7<>"),
        (
            "{request.scheme}://{request.host}:{request.port}",
            "http://own.test:8080",
        ),
    ] {
        assert_eq!(rendered(text, Escape::None, "7").unwrap(), expected);
    }
}

#[test]
fn suggests_the_closest_placeholder() {
    for (wrong, meant) in [
        ("client.contry", "client.country"),
        ("request.cokie.a", "request.cookie.a"),
        (
            "request.headers.X-Some-Long-Name",
            "request.header.X-Some-Long-Name",
        ),
        ("request.header", "request.header.NAME"),
        ("request.header.a(b", "request.header.NAME"),
        ("params.", "params.NAME"),
    ] {
        let error = Template::parse(&format!("{{{wrong}}}"), Escape::None).unwrap_err();
        assert!(
            error.to_string().contains(&format!("mean `{{{meant}}}`")),
            "{error}"
        );
    }
}

#[test]
fn values_are_escaped_for_their_context() {
    for (text, escape, value, expected) in [
        ("{p}", Escape::Header, "a\r\nb: \"ü\"", "a%0D%0Ab: \"ü\""),
        (
            "a; name=\"{p}\"",
            Escape::Header,
            "x\"\\",
            "a; name=\"x\\\"\\\\\"",
        ),
        (
            "a={p}; Secure",
            Escape::Attributes,
            "1; Domain=b",
            "a=1%3B Domain=b; Secure",
        ),
        ("</{p}>", Escape::Attributes, ">,<x", "</%3E,%3Cx>"),
        (
            "{request.header.cookie}; c={p}",
            Escape::Attributes,
            ";",
            "a=1; b=2; c=%3B",
        ),
        ("`{p}`", Escape::Json, "${a}`", r"`\u0024{a}\u0060`"),
        (
            "<p>{p}",
            Escape::Html,
            "<a b='&\">",
            "<p>&lt;a b=&#39;&amp;&quot;&gt;",
        ),
        (
            "\"{p}\"",
            Escape::Json,
            "\"\\\n</",
            r#""\"\\\u000a\u003c/""#,
        ),
    ] {
        assert_eq!(rendered(text, escape, value).unwrap(), expected);
    }
}

#[test]
fn values_are_encoded_for_their_part_of_a_url() {
    for (text, value, expected) in [
        (
            "https://b.test{request.uri}",
            "1",
            Ok("https://b.test/a%20b?v=1"),
        ),
        (
            "https://b.test{request.uri}?w=2",
            "1",
            Ok("https://b.test/a%20b?v=1&w=2"),
        ),
        ("/x?{request.query}", "1", Ok("/x?v=1")),
        (
            "/x?q={request.query}&r={request.path}",
            "1",
            Ok("/x?q=v%3D1&r=%2Fa%2520b"),
        ),
        ("/u/{request.query.v}/{p}", "a/b?", Ok("/u/a%2Fb%3F/a/b%3F")),
        ("{request.query.v}", "/account?tab=1", Ok("/account?tab=1")),
        ("{request.query.v}", "", Ok("/")),
        ("https://{p}.b.test/", "shop", Ok("https://shop.b.test/")),
        ("https://{p}.b.test/", "evil.test/", Err(400)),
        (
            "https://api.eu{p}.b.test/",
            "1",
            Ok("https://api.eu1.b.test/"),
        ),
        (
            "https://b.test{p}.html",
            ".evil",
            Ok("https://b.test/.evil.html"),
        ),
        ("/u/{request.query.v}/profile", "..", Err(400)),
        ("https://{p}{request.path}", "", Err(400)),
        (
            "mailto:a@b.test?subject={p}",
            "a b",
            Ok("mailto:a@b.test?subject=a%20b"),
        ),
    ] {
        assert_eq!(
            rendered(text, Escape::Url, value),
            expected.map(str::to_owned),
            "{text}"
        );
    }
}

#[test]
fn values_cannot_change_the_host() {
    let pieces = [
        "/", "/", "\\", "\t", ":", "@", ".", "?", "#", "evil", "https", "%2f",
    ];
    let mut random = fastrand::Rng::with_seed(5);
    for _ in 0..3_000 {
        let value: String = (0..random.usize(..6))
            .map(|_| pieces[random.usize(..pieces.len())])
            .collect();
        if matches!(&*value, "." | "..") {
            continue;
        }
        for name in ["{p}", "{request.query.v}"] {
            for text in ["N", "/N", "N/N", "/N/N", "NN"] {
                let url = rendered(&text.replace('N', name), Escape::Url, &value).unwrap();
                let first = url.split(['/', '?', '#']).next().unwrap();
                let leaves =
                    url.starts_with("//") || first.contains(':') || url.contains(['\\', '\t']);
                assert!(!leaves, "{text} with {value:?}: {url}");
            }
            for text in ["https://b.testN", "https://b.testNN", "https://b.test/N"] {
                let url = rendered(&text.replace('N', name), Escape::Url, &value).unwrap();
                let rest = url.strip_prefix("https://b.test").unwrap();
                assert!(
                    rest.is_empty() || rest.starts_with('/'),
                    "{text} with {value:?}: {url}"
                );
            }
        }
    }
}
