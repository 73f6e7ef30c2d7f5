//! Tests the Traefik middlewares that redirect, rewrite paths or enforce limits.

use super::Fixture;
use dgate_tests::client::{Conn, poll_until};
use dgate_tests::upstream::RawUpstream;
use std::time::Duration;

impl Fixture {
    /// Starts `web` with two hosts. The middlewares are separated by ` > `, and each is
    /// `KIND OPTION=VALUE…`.
    fn with_middlewares(&mut self, middlewares: &str) {
        let mut labels = "routers.web.rule=Host(`app.test`, `www.app.test`)\n".to_owned();
        let mut names = Vec::new();
        for (at, middleware) in middlewares.split(" > ").enumerate() {
            let (kind, options) = middleware.split_once(' ').unwrap();
            labels.extend(
                options
                    .split(' ')
                    .map(|option| format!("middlewares.m{at}.{kind}.{option}\n")),
            );
            names.push(format!("m{at}"));
        }
        self.traefik(
            "web",
            &format!("{labels}routers.web.middlewares={}", names.join(",")),
        );
    }
}

#[tokio::test]
async fn redirects_and_rewrites_follow_go_regex_semantics() {
    let mut fixture = Fixture::new();
    let dav = "redirectregex regex=http://(.*)/.well-known/(?:card|cal)dav replacement=https://${1}/dav permanent=true";
    let auth = "redirectregex regex=^http://(.*) replacement=https://$1 > basicauth users=ann:{SHA}4JlqN8E9RMOwYHSTnUP6N1m9MsE=";
    for (middlewares, request, outcome) in [
        (
            dav,
            "/.well-known/caldav?a=1",
            "301 https://app.test/dav?a=1",
        ),
        (
            dav,
            "PROPFIND app.test:81/.well-known/carddav",
            "308 https://app.test:81/dav",
        ),
        (dav, "/a%2Fb//c", "web /a%2Fb//c"),
        (
            r"redirectregex regex=//([\w-.[]+)/\Qa+\E(?:{x})?$ replacement=//$1/€",
            "/a+",
            "302 http://app.test/%E2%82%AC",
        ),
        ("stripprefixregex regex=/b,/v[0-9]+", "/v12/b", "web /b"),
        (
            "headers customRequestHeaders.Connection=Upgrade customResponseHeaders.Keep-Alive=1",
            "/",
            "web",
        ),
        (
            "headers accessControlAllowOriginList=a.test,https://b.test/ accessControlMaxAge=-1",
            "/",
            "web",
        ),
        (auth, "/a", "302 https://app.test/a"),
        (auth, "/a | X-Forwarded-Proto: https", "401"),
        (
            r"redirectregex regex=//(www\.)?(.*) replacement=//$2",
            "/",
            "web /",
        ),
        (
            "redirectregex regex=.* replacement=/{client.ip}/${secret:x}/$$",
            "/",
            "302 /{client.ip}/${secret:x}/$",
        ),
        (
            "addprefix prefix=/v1",
            "/a%2Fb?c=%20",
            "web /v1/a%2Fb?c=%20",
        ),
        ("addprefix prefix=/v1", "/../a", "web /v1/a"),
        ("addprefix prefix=/v1", "/..%2Fa", "400"),
        (
            "replacepath path=/{client.ip}",
            "/a?b",
            "web /%7Bclient.ip%7D?b",
        ),
        (
            "stripprefix prefixes=/a > stripprefix prefixes=/b > addprefix prefix=/c",
            "/a/b/d",
            "web /c/d",
        ),
        (
            r"replacepathregex regex=(?i)^/A/(?P<id>[[:digit:]]+)\z replacement=/b/${id}$1x",
            "/a/7",
            "web /b/7",
        ),
        (
            "replacepathregex regex=^/a(.*) replacement=/b/$1",
            "/a../c",
            "400",
        ),
        (
            "replacepathregex regex=_ replacement=-",
            "/a_b_c?d_e",
            "web /a-b-c?d_e",
        ),
    ] {
        fixture.with_middlewares(middlewares);
        fixture.expect(&[(request, outcome)]).await;
        assert_eq!(fixture.problems, "", "{middlewares}");
    }
    assert_eq!(
        fixture.gateway.forwarded("/a_b", "x-replaced-path").await,
        ["/a_b"]
    );
    assert_eq!(
        fixture.gateway.forwarded("/a_b", "host").await,
        ["app.test"]
    );
}

#[tokio::test]
async fn limits_are_shared_across_a_router() {
    let mut fixture = Fixture::new();
    fixture.with_middlewares("ratelimit average=1 period=1h30m burst=2");
    fixture
        .expect(&[("/", "web"), ("www.app.test/", "web"), ("/", "429")])
        .await;
    fixture.with_middlewares("ratelimit average=0 > buffering maxRequestBodyBytes=10 > retry attempts=4 initialInterval=100ms > errors status=500");
    fixture
        .expect(&[
            ("/", "web"),
            ("/", "web"),
            ("PUT / | Content-Length: 11", "413"),
        ])
        .await;
    fixture.assert_problem("`errors` is not supported");

    let silent = RawUpstream::silent();
    fixture.with_middlewares("inflightreq amount=1 > stripprefix prefixes=/a");
    fixture.container("web").ports = [silent.addr().port()].into();
    fixture.expect(&[]).await;
    let mut waiting = Conn::open(fixture.gateway.process.addr()).await;
    waiting
        .send("GET /a HTTP/1.1\r\nHost: app.test\r\n\r\n")
        .await;
    poll_until(Duration::from_secs(30), "a request", async || {
        silent.connections() == 1
    })
    .await;
    fixture.expect(&[("/b", "503")]).await;
}

#[tokio::test]
async fn retry_counts_the_first_attempt() {
    let mut fixture = Fixture::new();
    let broken = RawUpstream::start(|mut conn| async move {
        conn.read_head().await?;
        conn.reset().await
    });
    fixture.with_middlewares("retry attempts=4");
    fixture.container("web").ports = [broken.addr().port()].into();
    fixture.expect(&[("/", "502")]).await;
    assert_eq!(broken.connections(), 4);
}

#[tokio::test]
async fn a_wildcard_origin_allows_no_credentials_and_responses_have_no_timeout() {
    let mut fixture = Fixture::new();
    fixture.with_middlewares(
        "headers accessControlAllowOriginList=* accessControlAllowCredentials=true",
    );
    let policy = "traefik.http.middlewares.m0.headers.contentSecurityPolicy";
    fixture
        .container("web")
        .labels
        .insert(policy.to_owned(), "a;\n{client.ip}".to_owned());
    fixture.expect(&[("/", "web")]).await;
    let reply = fixture.gateway.send("/ | Origin: https://other.test").await;
    assert_eq!(reply.header("access-control-allow-origin"), Some("*"));
    assert_eq!(
        reply.header("content-security-policy"),
        Some("a; {client.ip}")
    );
    assert!(fixture.applier.to_yaml().contains("request: none"));
}
