//! Tests ingress-nginx compatibility for path and port selection, tuning directives and response
//! rewriting.

use super::fixture::{Fixture, key};
use dgate_tests::upstream::TestUpstream;
use http::Response;
use serde_json::json;

#[tokio::test]
async fn restrictions_cover_what_nginx_matches_on_a_host_with_regular_expressions() {
    let mut fixture = Fixture::new().await;
    fixture.nginx("site", "{use-regex: 'true'}", &["Prefix / a"]);
    let paths = [
        "Prefix /v[0-9]+/admin b",
        "Exact /(keys|logs) b",
        "Exact /metrics b",
        "Prefix /staff b",
    ];
    fixture.nginx("staff", "{allowlist-source-range: 192.0.2.0/24}", &paths);
    fixture.nginx(
        "public",
        "{}",
        &[
            "Exact /staff/health c",
            "Exact /v2/admin/x c",
            "Exact /staff c",
            "Prefix /img[0-9] c",
        ],
    );
    fixture
        .expect(&[
            ("/v1/admin", "403"),
            ("/logs", "403"),
            ("/v2/admin/x", "403"),
            ("/staff", "c"),
            ("/metrics/", "403"),
            ("/staff.php", "403"),
            ("/staff/health", "c"),
            ("/staff/health-records", "403"),
            ("/img1/a", "c"),
            ("/other", "a"),
        ])
        .await;
}

#[tokio::test]
async fn rules_and_hosts_without_a_route_count_as_dropped() {
    let mut fixture = Fixture::new().await;
    fixture.nginx(
        "lookahead",
        "{use-regex: 'true'}",
        &["Other /(?!metrics).* a"],
    );
    fixture.nginx("alias", "{server-alias: '~^www'}", &["Prefix /alias a"]);
    fixture.nginx("tuned", "{proxy-buffer-size: 8k}", &["Prefix /tuned a"]);
    fixture.attach("b", "name: edge, sectionName: missing");
    fixture.sync().await;
    for (name, is_dropped) in [
        ("Ingress lookahead", true),
        ("Ingress alias", true),
        ("HTTPRoute b", true),
        ("Ingress tuned", false),
    ] {
        assert_eq!(
            fixture
                .translator
                .translation(&key(name))
                .unwrap()
                .has_dropped_rule,
            is_dropped,
            "{name}"
        );
    }
}

#[tokio::test]
async fn tuning_snippets_keep_a_route_open_and_cannot_hide_a_restriction() {
    let mut fixture = Fixture::new().await;
    for (name, snippet) in [
        (
            "tuned",
            "proxy_read_timeout 2h; proxy_buffers 4 8k; gzip on; client_max_body_size 1k;",
        ),
        ("mixed", "gzip on; deny all;"),
        ("block", "types { } deny all;"),
    ] {
        let annotations = json!({"configuration-snippet": snippet}).to_string();
        fixture.nginx(name, &annotations, &[&format!("Prefix /{name} a")]);
    }
    fixture
        .expect(&[
            ("/tuned", "a"),
            ("POST /tuned | Content-Length: 2000", "413"),
            ("/mixed", "500"),
            ("/block", "500"),
        ])
        .await;
    fixture.assert_warning("Ingress tuned", "`proxy_buffers` in a snippet is ignored");
    let bundle = fixture.applier.to_yaml();
    assert!(
        bundle.contains("7200000ms") && bundle.contains("compress"),
        "{bundle}"
    );
}

#[tokio::test]
async fn read_timeout_limits_each_attempt() {
    for annotations in [
        "{proxy-read-timeout: '1'}",
        "{configuration-snippet: 'proxy_read_timeout 1s;'}",
    ] {
        let mut fixture = Fixture::new().await;
        let hanging = TestUpstream::with(|_| std::future::pending::<Response<&'static str>>());
        fixture.endpoint("a", "hanging", hanging, "{}");
        fixture.nginx("web", annotations, &["Prefix / a"]);
        // The endpoints take turns, so one of the requests starts with the hanging one.
        fixture.expect(&[("/", "a"), ("/", "a")]).await;
        let bundle = fixture.applier.to_yaml();
        assert!(bundle.contains("3000ms"), "{bundle}");
    }
}

#[tokio::test]
async fn next_upstream_decides_whether_a_timeout_is_retried() {
    for (annotation, retries_timeout, is_off) in [
        ("proxy-next-upstream: 'error timeout'", true, false),
        ("proxy-next-upstream: error", false, false),
        ("proxy-next-upstream: 'off'", false, true),
        ("proxy-next-upstream-tries: '1'", false, true),
    ] {
        let mut fixture = Fixture::new().await;
        let annotations = format!("{{proxy-read-timeout: '30', {annotation}}}");
        fixture.nginx("web", &annotations, &["Prefix / a"]);
        fixture.expect(&[("/", "a")]).await;
        let bundle = fixture.applier.to_yaml();
        assert_eq!(bundle.contains("- timeout"), retries_timeout, "{bundle}");
        assert_eq!(bundle.contains("attempts"), is_off, "{bundle}");
        assert!(!fixture.warnings("Ingress web").contains("next-upstream"));
    }
}

#[tokio::test]
async fn a_backend_can_use_the_target_port_and_the_cluster_ip() {
    let mut fixture = Fixture::new().await;
    let mesh = TestUpstream::named("mesh");
    let port = mesh.addr().port();
    fixture.put(
        "Service a",
        &format!("{{clusterIP: 127.0.0.1, ports: [{{name: web, port: {port}, targetPort: 80}}]}}"),
    );
    fixture.put(
        "Service b",
        "{clusterIP: None, ports: [{name: web, port: 80}]}",
    );
    fixture.nginx("pods", "{}", &["Prefix /pods a"]);
    fixture.nginx(
        "mesh",
        "{service-upstream: 'true'}",
        &["Prefix /mesh a", "Prefix /headless b"],
    );
    fixture
        .expect(&[("/pods", "a"), ("/mesh", "mesh"), ("/headless", "b")])
        .await;
}

#[tokio::test]
async fn an_external_name_is_reached_on_its_target_port() {
    let mut fixture = Fixture::new().await;
    fixture.put(
        "Service c",
        "{externalName: shop.test, ports: [{port: 80, targetPort: 8080}]}",
    );
    fixture.nginx("web", "{}", &["Prefix / c"]);
    assert_eq!(
        fixture.service_urls(),
        [serde_json::json!(["http://shop.test:8080"])]
    );
}

#[tokio::test]
async fn redirects_cookies_and_the_forwarded_prefix_follow_the_public_path() {
    let mut fixture = Fixture::new().await;
    let wiki = TestUpstream::with(|_| {
        let response = Response::builder()
            .status(302)
            .header("location", "/login")
            .header("set-cookie", "a=1; Path=/; Domain=inner");
        std::future::ready(response.body(String::new()).unwrap())
    });
    fixture.endpoint("b", "b", wiki, "{}");
    for (from, to, expected) in [
        ("/", "/$1/", "302 /wiki/login"),
        ("~*^/LOG(.*)", "https://$host/$1", "302 https://app.test/in"),
        ("~^/(?<page>.*)", "/x/$page", "302 /x/login"),
        ("default", "/other/", "302 /login"),
        ("/", "", "302 /login"),
        ("~(?!a)", "/other/", "302 /login"),
    ] {
        let annotations = json!({
            "rewrite-target": "/$2",
            "x-forwarded-prefix": "/$1",
            "proxy-redirect-from": from,
            "proxy-redirect-to": to,
            "proxy-cookie-path": "/ /wiki",
            "proxy-cookie-domain": "inner app.test",
        });
        fixture.nginx(
            "web",
            &annotations.to_string(),
            &["Other /(wiki)/(.*) b", "Other /(echo/v1)/(.*) a"],
        );
        fixture.expect(&[("/wiki/start", expected)]).await;
    }
    fixture.assert_warning("Ingress web", "proxy-redirect-from");
    let reply = fixture.gateway.send("/wiki/start").await;
    assert_eq!(
        reply.header("set-cookie"),
        Some("a=1; Path=/wiki; Domain=app.test")
    );
    assert_eq!(
        fixture
            .gateway
            .forwarded("/echo/v1/a", "x-forwarded-prefix")
            .await,
        ["/echo/v1"]
    );
}

#[tokio::test]
async fn request_buffering_gives_a_chunked_body_its_length() {
    let mut fixture = Fixture::new().await;
    fixture.nginx("web", "{proxy-request-buffering: 'on'}", &["Prefix / a"]);
    fixture.nginx(
        "large",
        "{proxy-request-buffering: 'on', proxy-body-size: '0'}",
        &["Prefix /large a"],
    );
    fixture.sync().await;
    let request = "POST / | Transfer-Encoding: chunked\r\n\r\n2\r\nhi\r\n0";
    assert_eq!(
        fixture.gateway.forwarded(request, "content-length").await,
        ["2"]
    );
    fixture.assert_warning("Ingress large", "requests are streamed");
}
