//! Tests of the rules in `_redirects` and `_headers`: how they are parsed and applied, and which
//! cause a warning.

use super::*;
use dgate_tests::gateway::call;

#[tokio::test]
async fn applies_first_matching_redirect() {
    let rules = "
        # Old addresses
        /old /new 301 # moved
        /a.txt https://other.test/a?x=1#top 308
        /blog/:year/:slug /posts/:slug?year=:year
        /blog/2020/first /never
        /files/* /static/:splat 200
        /café /coffee";
    let gateway = serve(
        PATH_ECHO_WORKER,
        json!({"redirects": rules}),
        &["/a.txt", "/static/b.txt"],
    );
    let expected = [
        ("/old?page=2", "301 /new?page=2"),
        ("/a.txt?y=2", "308 https://other.test/a?x=1#top"),
        ("/blog/2020/first", "302 /posts/first?year=2020"),
        ("/blog/2020", "200 worker /blog/2020"),
        ("/files/b.txt", "200 /static/b.txt"),
        ("/files/absent", "404"),
        ("/caf%C3%A9", "302 /coffee"),
    ];
    assert_outcomes(gateway.addr(), &expected).await;
}

#[tokio::test]
async fn does_not_let_splat_redirect_to_another_host() {
    let gateway = serve(
        PATH_ECHO_WORKER,
        json!({"redirects": "/go/* /:splat"}),
        &["/a.txt"],
    );
    assert_outcomes(gateway.addr(), &[("/go//other.test", "302 /other.test")]).await;

    // Browsers read `/\other.test` as `//other.test`.
    let reply = get(gateway.addr(), "/go/\\other.test").await;
    assert!(!reply.header("location").unwrap_or("").contains('\\'));
}

#[tokio::test]
async fn serves_404_page_for_rewrite_to_missing_file() {
    let assets = json!({"not_found_handling": "404-page", "redirects": "/a /absent 200"});
    let gateway = serve(PATH_ECHO_WORKER, assets, &["/404.html"]);
    assert_outcomes(gateway.addr(), &[("/a", "404 /404.html")]).await;
}

#[tokio::test]
async fn serves_index_at_root_without_html_handling() {
    let assets = json!({"html_handling": "none", "redirects": "/ /index.html 200"});
    let gateway = serve("", assets, &["/index.html"]);
    assert_outcomes(gateway.addr(), &[("/", "200 /index.html")]).await;
}

#[tokio::test]
async fn skips_invalid_rules_with_warning() {
    let gateway = TestGateway::start(json!({}));

    // Only `/ok` is valid. The others have a loop, an unsupported status and two splats.
    let redirects = "/* /index.html 200\n/a /b 404\n/x/*/* /y\n/ok /fine";
    // A rule cannot set `Content-Length`, and `http://a/*` is not a valid pattern.
    let headers = "/*\n  Content-Length: 1\nhttp://a/*\n  X-Lost: 1";
    let assets = with_files(
        json!({"redirects": redirects, "headers": headers}),
        &["/index.html"],
    );
    let warnings = gateway.apply(site("", assets)).await["warnings"].to_string();
    for expected_warning in [
        "line 1 of `_redirects` is ignored: it would cause a redirect loop",
        "line 2 of `_redirects`",
        "line 3 of `_redirects`",
        "line 2 of `_headers`",
        "line 3 of `_headers`",
    ] {
        assert!(
            warnings.contains(expected_warning),
            "{expected_warning}: {warnings}"
        );
    }

    assert_outcomes(
        gateway.addr(),
        &[("/", "200 /index.html"), ("/ok", "302 /fine")],
    )
    .await;
    assert_eq!(get(gateway.addr(), "/").await.header("x-lost"), None);
}

#[tokio::test]
async fn applies_header_rules_to_files() {
    let rules = "
/*
  X-Robots-Tag: nosnippet
  X-Frame-Options: DENY
/static/:name
  Cache-Control: max-age=31536000, immutable
  X-Robots-Tag: noindex
  X-Name: :name at https://other.test
  ! X-Frame-Options
https://:first.0.0.1/*
  X-First: :first";
    let gateway = serve(
        PATH_ECHO_WORKER,
        json!({"headers": rules}),
        &["/static/a.js"],
    );
    // Unlike `get`, `call` sends the gateway's IP address as the host.
    let file = call(gateway.addr(), "GET", "/static/a.js", &[], None).await;
    for (name, value) in [
        ("cache-control", Some("max-age=31536000, immutable")),
        ("x-robots-tag", Some("nosnippet, noindex")),
        ("x-name", Some("a.js at https://other.test")),
        ("x-frame-options", None),
        // The placeholder matches the first part of the host, `127.0.0.1`.
        ("x-first", Some("127")),
    ] {
        assert_eq!(file.header(name), value, "{name}");
    }
}

#[tokio::test]
async fn skips_header_rules_for_handler() {
    let rules = "/*\n  X-Robots-Tag: nosnippet";
    let gateway = serve(
        PATH_ECHO_WORKER,
        json!({"headers": rules}),
        &["/static/a.js"],
    );
    assert_eq!(
        get(gateway.addr(), "/api").await.header("x-robots-tag"),
        None
    );
}

#[tokio::test]
async fn warns_about_rule_that_bypasses_auth() {
    let gateway = TestGateway::start(json!({}));
    let redirects = "/report /private/report 200\n/open/* /:splat 200\n/moved /private/report 302\n\
        /private/latest /private/report 200\n/logo /logo.png 200";
    let files = ["/private/report.html", "/logo.png"];
    let mut bundle = site("", with_files(json!({"redirects": redirects}), &files));
    let private = json!({"name": "private", "paths": ["/private/**"], "modules": ["site"], "plugins": ["cache"]});
    bundle["routes"].as_array_mut().unwrap().push(private);

    // Without authentication on `private`, there is nothing to bypass.
    let warnings = gateway.apply(bundle.clone()).await["warnings"].to_string();
    assert!(!warnings.contains("_redirects"), "{warnings}");

    // Adding authentication to the route causes the warnings, although the module is unchanged.
    bundle["routes"][1]["plugins"] = json!(["key-auth"]);
    let warnings = gateway.restore(bundle.clone()).await["warnings"].to_string();
    for expected_warning in [
        "`/report /private/report 200` of `_redirects` serves /private/report at /report on route `site`",
        "`/open/* /:splat 200` of `_redirects` serves /private/report at /open/private/report",
        "without plugin `key-auth` of route `private`",
    ] {
        assert!(
            warnings.contains(expected_warning),
            "{expected_warning}: {warnings}"
        );
    }
    // Only these two rules are reported, under one `side_door` (authentication bypass) code.
    assert_eq!(warnings.matches("without plugin").count(), 2, "{warnings}");
    assert_eq!(warnings.matches("side_door").count(), 1, "{warnings}");
    // The rule still applies despite the warning.
    assert_eq!(get(gateway.addr(), "/report").await.status, 200);

    // No bypass remains when both routes require a key.
    bundle["routes"][0]["plugins"] = json!(["key-auth"]);
    let warnings = gateway.apply(bundle).await["warnings"].to_string();
    assert!(!warnings.contains("_redirects"), "{warnings}");
}

#[tokio::test]
async fn rejects_rule_that_skips_a_restriction_unless_restored() {
    let acl = json!({"name": "acl", "config": {"allow": ["admins"]}});
    let allowlist = json!({"name": "ip-restriction", "config": {"allow": ["10.0.0.0/8"]}});
    for restriction in [acl, allowlist] {
        let gateway = TestGateway::start(json!({}));
        let assets = json!({"redirects": "/open /admin/data.txt 200"});
        let mut bundle = site("", with_files(assets, &["/admin/data.txt"]));
        bundle["routes"][0]["plugins"] = json!(["key-auth"]);
        gateway.apply(bundle.clone()).await;

        // The module is unchanged.
        let admin = json!({"name": "admin", "paths": ["/admin/**"], "modules": ["site"], "plugins": ["key-auth", restriction]});
        bundle["routes"].as_array_mut().unwrap().push(admin);
        let rejected = dgate_tests::gateway::call_api(
            gateway.admin_addr(),
            "POST",
            "apply",
            Some(bundle.clone()),
        )
        .await;
        let detail = rejected.text();
        assert_eq!(rejected.status, 422, "{detail}");
        assert!(
            detail.contains("serves /admin/data.txt at /open"),
            "{detail}"
        );

        let warnings = gateway.restore(bundle).await["warnings"].to_string();
        assert!(warnings.contains("of route `admin`"), "{warnings}");
    }
}

#[tokio::test]
async fn parses_rules_with_any_line_ending() {
    // Lines end with CR, LF, CRLF or a byte order mark (U+FEFF).
    let assets = json!({
        "redirects": "/a /1\r/b /2\r\n\u{feff}/c /3\n# the end\u{feff}/d /4\u{feff}/e /5",
        "headers": "/other\r  X-Other: 1\r\n\u{feff}/page.txt # a comment\r  X-Page: 1\r",
    });
    let gateway = serve("", assets, &["/page.txt", "/other"]);
    for (from, to) in [("/a", 1), ("/b", 2), ("/c", 3), ("/d", 4), ("/e", 5)] {
        assert_outcomes(gateway.addr(), &[(from, &format!("302 /{to}"))]).await;
    }
    let page = get(gateway.addr(), "/page.txt").await;
    assert_eq!(page.header("x-page"), Some("1"));
    assert_eq!(get(gateway.addr(), "/other").await.header("x-page"), None);
}

#[tokio::test]
async fn ignores_headers_after_invalid_pattern() {
    let too_long = format!("/{}", "a".repeat(2000));
    let patterns = [
        "static/*",
        "*.js",
        "admin",
        ":page",
        "\\admin\\*",
        "\"/admin\"",
        "example.com/:id",
        "https:/example.com/*",
        "localhost:3000/*",
        &too_long,
    ];

    // `X-Valid` belongs to a valid rule, and `X-Lost` to the invalid pattern that follows it.
    let mut rules = String::new();
    for indentation in ["  ", ""] {
        for pattern in patterns {
            rules += &format!("/*\n{indentation}X-Valid: 1\n{pattern}\n{indentation}X-Lost: 1\n");
        }
        // A mistyped header does not end its rule.
        rules += &format!("/*\n{indentation}X-Frame-Options DENY\n{indentation}X-Kept: 1\n");
    }
    let gateway = serve("", json!({"headers": rules}), &["/a.txt"]);
    let file = get(gateway.addr(), "/a.txt").await;
    assert_eq!(file.header("x-lost"), None);
    // A pattern with a colon is not mistaken for a header.
    assert_eq!(file.header("https"), None);
    assert_eq!(file.header("localhost"), None);

    // One value for each of the ten patterns, with both indentations.
    assert_eq!(file.header("x-valid"), Some(&*["1"; 20].join(", ")));
    assert_eq!(file.header("x-kept"), Some("1, 1"));
}

#[tokio::test]
async fn summarizes_many_ignored_lines() {
    let gateway = TestGateway::start(json!({}));
    let ignored = "/old/*/* /new/:splat 200\r".repeat(500);
    let assets = json!({"redirects": ignored + "/last/* /:splat", "headers": "X-Early: 1"});
    let warnings = gateway.apply(site("", assets)).await["warnings"].to_string();

    // Each file gets up to 20 warnings for single lines, and then one with the total.
    for expected_warning in [
        "line 20 of `_redirects`",
        "500 lines of `_redirects`",
        "line 1 of `_headers`",
    ] {
        assert!(
            warnings.contains(expected_warning),
            "{expected_warning}: {warnings}"
        );
    }

    // The valid rule after the ignored lines still applies.
    assert_outcomes(gateway.addr(), &[("/last/a", "302 /a")]).await;
}
