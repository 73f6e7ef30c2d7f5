//! Tests of the YAML parser.

use super::*;
use serde_json::{Value as Json, json};

fn read(text: &str) -> Json {
    parse(text)
        .unwrap_or_else(|errors| panic!("{text}: {errors:?}"))
        .to_json()
}

#[test]
fn parses_scalars_with_the_core_schema() {
    for (text, value) in [
        ("null", json!(null)),
        ("~", json!(null)),
        ("", json!(null)),
        ("true", json!(true)),
        ("FALSE", json!(false)),
        ("yes", json!("yes")),
        ("off", json!("off")),
        ("12", json!(12)),
        ("-7", json!(-7)),
        ("+7", json!(7)),
        ("007", json!(7)),
        ("0o17", json!(15)),
        ("0xff", json!(255)),
        ("0x+f", json!("0x+f")),
        ("0xg", json!("0xg")),
        ("18446744073709551615", json!(u64::MAX)),
        ("1.5", json!(1.5)),
        (".5", json!(0.5)),
        ("1.", json!(1.0)),
        ("-1e3", json!(-1000.0)),
        ("1e", json!("1e")),
        (".", json!(".")),
        ("1_000", json!("1_000")),
        ("'12'", json!("12")),
        ("\"a\\tb\"", json!("a\tb")),
        ("!!str 12", json!("12")),
        ("! 12", json!("12")),
        ("!!int 12", json!(12)),
        ("!!float 12", json!(12)),
        ("10s", json!("10s")),
        ("127.0.0.1:80", json!("127.0.0.1:80")),
        ("inf", json!("inf")),
        ("nan", json!("nan")),
        ("|\n  a\n  b\n", json!("a\nb\n")),
    ] {
        assert_eq!(read(&format!("x: {text}"))["x"], value, "{text}");
    }
    assert_eq!(read(""), json!(null));
    assert_eq!(read("# only a comment\n"), json!(null));
    assert_eq!(read("---\na: 1\n...\n"), json!({"a": 1}));
    assert_eq!(read("1: a\ntrue: b\n"), json!({"1": "a", "true": "b"}));
}

#[test]
fn records_positions() {
    let tree = parse("version: 1\nproxy:\n  listen: [a, é, \"b\"]\n  tls:\n    x: |\n      text\nlog: { level: info }\nlist:\n- a: 1\n-\n  - 2\n").unwrap();
    for (pointer, value, key) in [
        ("/version", (1, 10), (1, 1)),
        ("/proxy", (3, 3), (2, 1)),
        ("/proxy/listen", (3, 11), (3, 3)),
        ("/proxy/tls/x", (5, 8), (5, 5)),
        ("/log", (7, 6), (7, 1)),
        ("/log/level", (7, 15), (7, 8)),
        ("/list", (9, 3), (8, 1)),
        ("/list/0/a", (9, 6), (9, 3)),
    ] {
        assert_eq!(
            tree.at(pointer).unwrap().span,
            Span::new(value.0, value.1),
            "{pointer}"
        );
        let (above, name) = pointer.rsplit_once('/').unwrap();
        let (found, _) = tree.at(above).unwrap().entry(name).unwrap();
        assert_eq!(found.span, Span::new(key.0, key.1), "key of {pointer}");
    }
    assert_eq!(tree.at("/proxy/listen/2").unwrap().span, Span::new(3, 18));
    assert_eq!(tree.at("/list/0").unwrap().span, Span::new(9, 3));
    assert_eq!(tree.at("/list/1/0").unwrap().span, Span::new(11, 5));
}

#[test]
fn expands_aliases_and_merge_keys() {
    for (text, value) in [
        ("a: &x [1]\nb: *x\n", json!({"a": [1], "b": [1]})),
        ("a: &x s\nb: { *x : 1 }\n", json!({"a": "s", "b": {"s": 1}})),
        ("&k a: 1\nb: *k\n", json!({"a": 1, "b": "a"})),
        (
            "a: &x { p: 1, q: 2 }\nb: { <<: *x, q: 3 }\n",
            json!({"a": {"p": 1, "q": 2}, "b": {"p": 1, "q": 3}}),
        ),
        (
            "b:\n  q: 3\n  <<: [{ q: 4, r: 5 }, { r: 6, s: 7 }]\n",
            json!({"b": {"q": 3, "r": 5, "s": 7}}),
        ),
        ("b: { '<<': 1 }\n", json!({"b": {"<<": 1}})),
        ("a: &x 1\nb: &x 2\nc: *x\n", json!({"a": 1, "b": 2, "c": 2})),
        ("a: &x\nb: *x\n", json!({"a": null, "b": null})),
    ] {
        assert_eq!(read(text), value, "{text}");
    }
}

#[test]
fn errors_have_positions() {
    let deep = format!("{}{}", "[".repeat(65), "]".repeat(65));
    for (text, position, part) in [
        (
            "a: 1\nb: 2\na: 3\n",
            (3, 1),
            "duplicate key `a`, first given at 1:1",
        ),
        ("a: { b: 1, b: 2 }\n", (1, 12), "duplicate key `b`"),
        ("a: 1\n---\nb: 2\n", (2, 1), "more than one YAML document"),
        ("a: .nan\n", (1, 4), "finite"),
        ("a: 1e999\n", (1, 4), "finite"),
        ("a: !env X\n", (1, 4), "unknown tag `!env`"),
        (
            "a: !!int x\n",
            (1, 4),
            "invalid value `x` for the tag `!!int`",
        ),
        ("a: &x [*x]\n", (1, 8), "an alias inside"),
        ("a: *nope\n", (1, 4), "unknown anchor"),
        ("? [1]\n: 2\n", (1, 3), "a key must be text"),
        ("a: { <<: 1 }\n", (1, 10), "a map or a list of maps"),
        (deep.as_str(), (1, 65), "nested deeper than 64"),
        ("a: \"x\n", (1, 4), "invalid YAML"),
    ] {
        let errors = parse(text).expect_err(text);
        assert!(errors[0].detail.contains(part), "{text} {errors:?}");
        if !text.starts_with("a: !") && part != "invalid YAML" {
            assert_eq!(
                errors[0].span,
                Some(Span::new(position.0, position.1)),
                "{text} {errors:?}"
            );
        }
    }
    let errors = parse("a: 1\na: 2\nb: { c: .inf }\nb: 1\n").unwrap_err();
    let pointers: Vec<_> = errors.iter().map(|e| e.pointer.as_str()).collect();
    assert_eq!(pointers, ["/a", "/b/c", "/b"]);
}

#[test]
fn common_mistakes_get_a_hint() {
    for (text, hint) in [
        ("a: [*.example.com]\n", "in quotes"),
        ("a: [*]\n", "in quotes"),
        ("a: @file\n", "in quotes"),
        ("a: [/users/{id}]\n", "brackets in quotes"),
        ("a: {b: ${X}}\n", "brackets in quotes"),
        ("a: \"\\d\"\n", "single quotes"),
        ("a = 1\nb: 2\n", "line above"),
        ("a: 1\nb:2\nc: 3\n", "space after the colon"),
        ("a:\n\tb: 1\n", "with spaces"),
        (" a: 1\n\nb: 2\n", "first key"),
        ("a:\n  b: 1\n c: 2\n", "check the indentation"),
        ("a:\n  - 1\n  b: 2\n", "check the indentation"),
    ] {
        let errors = parse(text).expect_err(text);
        assert!(errors[0].detail.contains(hint), "{text} {errors:?}");
    }
}

#[test]
fn malicious_input_is_rejected_quickly() {
    let mut billion_laughs = "a0: &a0 [x,x,x,x,x,x,x,x,x,x]\n".to_owned();
    for i in 1..12 {
        let alias = format!("*a{}", i - 1);
        billion_laughs += &format!("a{i}: &a{i} [{}]\n", vec![alias; 10].join(","));
    }
    let errors = parse(&billion_laughs).unwrap_err();
    assert!(
        errors[0].detail.contains(&format!(
            "aliases expand to more than {} KiB",
            billion_laughs.len()
        )),
        "{errors:?}"
    );

    let text = format!(
        "a: &a {}\nb: [{}]\n",
        "x".repeat(1 << 20),
        vec!["*a"; 100].join(",")
    );
    assert!(parse(&text).is_err());

    // Nesting through aliases also counts.
    let mut nested = "a0: &a0 [x]\n".to_owned();
    for i in 1..40 {
        nested += &format!("a{i}: &a{i} [[*a{}]]\n", i - 1);
    }
    assert!(
        parse(&nested).unwrap_err()[0]
            .detail
            .contains("nested deeper")
    );

    assert!(parse(&"[".repeat(200_000)).is_err());
    assert!(parse(&"- ".repeat(200_000)).is_err());
    assert!(parse(&"{a: ".repeat(200_000)).is_err());
    let many = (0..20_000)
        .map(|i| format!("k{i}: 1\n"))
        .collect::<String>();
    assert!(parse(&many).is_ok());
}

#[test]
fn nested_anchors_and_errors_have_limits() {
    let list = format!("[{}]", ["1"; 2000].join(","));
    let nested = format!("{}{list}{}", "&a [".repeat(60), "]".repeat(60));
    assert!(
        parse(&nested).unwrap_err()[0]
            .detail
            .starts_with("anchors hold more")
    );
    assert_eq!(parse(&"a: 1\n".repeat(1000)).unwrap_err().len(), 100);
}

#[test]
fn hundreds_of_routes_can_share_a_long_list() {
    let networks = ["10.0.0.0/8"; 300].join(", ");
    let routes = "- { name: route, clients: *office }\n".repeat(300);
    assert!(parse(&format!("- &office [{networks}]\n{routes}")).is_ok());
}

#[test]
fn reads_text_that_is_common_in_openapi_documents() {
    assert_eq!(read("a: \"it\u{92}s\""), json!({"a": "it\u{92}s"}));
    assert_eq!(read("a:\n- \"one\ntwo\""), json!({"a": ["one two"]}));
}
