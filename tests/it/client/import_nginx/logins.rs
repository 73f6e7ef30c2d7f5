//! Tests of importing `auth_request` and other access checks.

use super::Imported;
use super::serving::assert_outcomes;
use dgate_tests::client::send_raw;
use dgate_tests::process::TestDir;
use dgate_tests::upstream::TestUpstream;
use http::Response;

/// Allows only `a.test/in`, according to `Host` and `X-Original-URL`. Every response has an
/// `X-Error`, and a `Location` unless the URL is `/nowhere`.
fn auth_service() -> TestUpstream {
    TestUpstream::with(async |req| {
        let is_allowed =
            req.header("host") == Some("a.test") && req.header("x-original-url") == Some("/in");
        let mut response = Response::builder().status(if is_allowed { 200 } else { 401 });
        if req.header("x-original-url") != Some("/nowhere") {
            response = response.header("location", "https://login.test/?rd=1");
        }
        response.header("x-error", "a&b").body("").unwrap()
    })
}

#[tokio::test]
async fn translates_auth_request_with_login_redirect() {
    let auth_server = auth_service();
    let site = "server {
        location = /check {
            internal;
            proxy_pass AUTH_SERVER;
            proxy_set_header Host $host;
            proxy_set_header X-Original-URL $request_uri;
            auth_request_set $never $upstream_http_x_error;
        }
        location / {
            auth_request /check;
            auth_request_set $login $upstream_http_location;
            error_page 401 =302 $login;
            proxy_pass http://UPSTREAM;
        }
        location /own {
            auth_request /check;
            auth_request_set $error $upstream_http_x_error;
            error_page 401 = @login;
            proxy_pass http://UPSTREAM;
        }
        location @login { return 302 https://login.test/?error=$error&never=$never&from=$host; }
    }";
    let cases = [
        ("GET a.test/in", "/in"),
        // The client cannot forge `X-Original-URL`.
        (
            "GET a.test/out X-Original-URL: /in",
            "302 https://login.test/?rd=1",
        ),
        // Without a `Location` from the authentication server, there is no redirect.
        ("GET a.test/nowhere", "401"),
        // `$error` is URL-encoded. `$never` is empty, because it is set in the subrequest only.
        (
            "GET a.test/own",
            "302 https://login.test/?error=a%26b&never=&from=a.test",
        ),
    ];
    assert_outcomes(
        TestDir::new(),
        &site.replace("AUTH_SERVER", &auth_server.url()),
        &cases,
    )
    .await;
}

#[test]
fn translates_subrequest_without_body_to_get() {
    let imported = Imported::from_text(
        "server {
            location / { auth_request /check; proxy_pass http://app; }
            location = /check { proxy_pass http://auth; proxy_pass_request_body off; }
        }",
    );
    assert_eq!(imported.last_plugin_config("check")["method"], "GET");
}

#[test]
fn notes_unverified_remote_user() {
    let imported = Imported::from_text(
        "server { location / { proxy_set_header X-User $remote_user; proxy_pass http://app; } }",
    );
    assert!(imported.notes.contains("any name that the client claims"));
}

#[tokio::test]
async fn stub_status_keeps_address_rules() {
    let site = "server {
        location /near { stub_status; allow 127.0.0.1; deny all; }
        location /far { stub_status; allow 10.0.0.1; deny all; }
    }";
    assert!(Imported::from_text(site).notes.contains("/metrics"));
    // `stub_status` is not translated, so an allowed client gets 501.
    let cases = [("GET a.test/near", "501"), ("GET a.test/far", "403")];
    assert_outcomes(TestDir::new(), site, &cases).await;
}

#[tokio::test]
async fn login_redirect_has_auth_cookie_only_with_add_header() {
    let auth_server = TestUpstream::with(async |_| {
        let response = Response::builder().status(401);
        response.header("set-cookie", "a=1").body("").unwrap()
    });
    let site = "server {
        auth_request_set $cookie $upstream_http_set_cookie;
        location = /check { internal; proxy_pass AUTH_SERVER; }
        location /with { auth_request /check; error_page 401 = @with; proxy_pass AUTH_SERVER; }
        location /bare { auth_request /check; error_page 401 = @bare; proxy_pass AUTH_SERVER; }
        location @with { add_header Set-Cookie $cookie; return 302 /in?rd=$request_uri; }
        location @bare { return 302 /in?rd=$request_uri; }
    }";
    let imported = Imported::from_text(&site.replace("AUTH_SERVER", &auth_server.url()));
    let gateway = imported.serve(TestDir::new());
    for (target, cookie) in [("/with?a=1&b=2", Some("a=1")), ("/bare", None)] {
        let request = format!("GET {target} HTTP/1.1\r\nHost: a.test\r\n\r\n");
        let reply = send_raw(gateway.addr(), request).await;
        let location = format!("/in?rd={target}");
        assert_eq!(reply.header("location"), Some(location.as_str()));
        assert_eq!(reply.header("set-cookie"), cookie);
    }
}

/// nginx evaluates `if` before `auth_request`, so `$session` is still empty in the condition.
#[test]
fn auth_request_variables_start_empty() {
    let site = "server {
        location / {
            auth_request /check;
            auth_request_set $session $upstream_http_set_cookie;
            if ($session ~ long) { add_header X-Long 1; }
            proxy_pass http://app;
        }
        location /open { add_header X-Session $session; proxy_pass http://app; }
        location = /check { internal; proxy_pass http://auth; }
    }";
    let imported = Imported::from_text(site);
    assert!(
        !imported.notes.contains("cannot be translated"),
        "{}",
        imported.notes
    );
    assert!(!imported.text.contains("X-Long"), "{}", imported.text);
}

#[test]
fn passes_auth_cookies_only_with_add_header() {
    // An empty `client_headers` passes no header of the authentication server to the client.
    for (header, is_withheld) in [("", true), ("add_header Set-Cookie $cookies;", false)] {
        let imported = Imported::from_text(&format!(
            "server {{
                location = /auth {{ internal; proxy_pass http://auth; }}
                location / {{
                    auth_request /auth;
                    auth_request_set $cookies $upstream_http_set_cookie;
                    {header}
                    proxy_pass http://app;
                }}
            }}"
        ));
        let text = &imported.text;
        assert_eq!(text.contains("client_headers: []"), is_withheld, "{text}");
    }
}

#[test]
fn tags_and_reports_a_bypass_in_the_source() {
    let site = "server {
        location /admin/ { allow 10.0.0.0/8; deny all; proxy_pass http://127.0.0.1:3000; }
        location /v1/ { proxy_pass http://127.0.0.1:3000/; }
    }";
    let imported = Imported::from_text(site);
    assert_eq!(imported.route("v1")["tags"][0], "opens:admin");
    let notes = &imported.notes;
    assert!(notes.contains("clients bypass `admin`"), "{notes}");
    let dir = TestDir::new().file("dgate.yaml", &imported.text);
    let output = dir.run(&["check", "dgate.yaml"]);
    assert_eq!(output.code, Some(0), "{output:?}");
}
