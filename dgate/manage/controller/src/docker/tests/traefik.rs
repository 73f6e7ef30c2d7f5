//! Tests the translation of Traefik labels. The gateway trusts `X-Forwarded-Proto`, which the tests
//! use to simulate HTTPS.

use super::Fixture;

impl Fixture {
    /// Starts a Traefik-enabled container. Each line is a label without the `traefik.http.` prefix.
    pub(super) fn traefik(&mut self, name: &str, labels: &str) {
        let lines: String = labels
            .lines()
            .map(|line| format!("traefik.http.{}\n", line.trim()))
            .collect();
        self.run(name, &format!("traefik.enable=true\n{lines}"));
    }
}

#[tokio::test]
async fn supports_traefik_2_and_3_rule_syntax() {
    let mut fixture = Fixture::new();
    let cases = [
        ("Host(`a.test`, `App.Test.`)", "/", "other.test/"),
        (
            "host(\"app.test\") && (Path(`/a`) || PathPrefix(`/b`))",
            "/bb",
            "/a/",
        ),
        (
            "Host(`x.test`) || Host(`app.test`) && Path(`/a.*`)",
            "/a.*",
            "/ab",
        ),
        (
            "PathPrefix(`/a`) && PathPrefix(`/ab`)",
            "any.test/abc",
            "/ac",
        ),
        ("Host(`*.app.test`)", "a.app.test/", "b.a.app.test/"),
        ("Host(`/.*/`, `app.test`, `other*`)", "/", "other.test/"),
        (r"HostRegexp(`^[a-z]{2}\.test$`)", "ab.test/", "/"),
        (r#"HostRegexp("^ab\\.test$")"#, "ab.test/", "/"),
        (
            "HostRegexp(`{name:[a-z]{2}}.test`)",
            "ab.test/",
            "ab.test.org/",
        ),
        (
            "HostRegexp(`test$`) && !Host(`app.test`)",
            "apps.test/",
            "APP.test/",
        ),
        ("Path(`/users/{id:[0-9]+}`)", "/users/7", "/users/7a"),
        ("Path(`/{client.ip}`)", "/%7Bclient.ip%7D", "/127.0.0.1"),
        (
            r"PathPrefix(`/a`) && PathRegexp(`\.(css|js)$`)",
            "/a/b.js",
            "/b.js",
        ),
        (
            r"!PathRegexp(`(?i)\.(css|js|png|jpe?g|gif|svg|ico|woff2?)$`)",
            "/b.json",
            "/a.b.JS",
        ),
        ("!PathPrefix(`/admin`, `/metrics`)", "/admi", "//%61dmin/x"),
        (
            "!PathPrefix(`/.well-known/acme-challenge/and/a/much/longer/path`)",
            "/%C3%A4",
            "/.well-known/acme-challenge/and/a/much/longer/path",
        ),
        ("!(Path(`/a`) || !Host(`app.test`))", "/a/", "/a"),
        ("!(Path(`/a`) && Method(`DELETE`))", "/a", "DELETE /a"),
        ("Method(`get`, `PUT`)", "PUT /", "DELETE /"),
        (
            "Header(`X-Plan`, `/a/`)",
            "/ | X-Plan: b | X-Plan: /a/",
            "/ | X-Plan: a",
        ),
    ];
    for (rule, matching, other) in cases {
        fixture.traefik("web", &format!("routers.web.rule={rule}"));
        fixture.expect(&[(matching, "web"), (other, "404")]).await;
    }
    fixture.traefik("My_Blog", "");
    fixture.expect(&[("my-blog/", "My_Blog")]).await;
}

#[tokio::test]
async fn containers_can_use_the_same_names_and_the_middlewares_of_a_stopped_one() {
    let mut fixture = Fixture::new();
    fixture.traefik("edge", "middlewares.Office.ipWhiteList.sourceRange=10.0.0.0/8\nmiddlewares.all.chain.middlewares=Office@docker");
    fixture.container("edge").is_running = false;
    fixture.traefik(
        "one",
        "routers.web.rule=Host(`app.test`) && PathPrefix(`/one`)",
    );
    fixture.traefik(
        "two",
        "routers.web.rule=Host(`app.test`) && PathPrefix(`/two`)",
    );
    fixture.traefik(
        "shut",
        "routers.web.rule=Host(`shut.test`)\nrouters.web.middlewares=all",
    );
    fixture
        .expect(&[("/one", "one"), ("/two", "two"), ("shut.test/", "403")])
        .await;
    assert_eq!(fixture.problems, "");
}

#[tokio::test]
async fn stripprefix_removes_the_first_matching_prefix() {
    let mut fixture = Fixture::new();
    let cases = [
        (
            "PathPrefix(`/api`)",
            "/api",
            [
                ("/api", "web /"),
                ("/api/a?b=1", "web /a?b=1"),
                ("/apix", "web /x"),
            ],
        ),
        (
            "PathPrefix(`/api/v1`)",
            "/api",
            [
                ("/api/v1", "web /v1"),
                ("/api/v12/a", "web /v12/a"),
                ("/api", "404"),
            ],
        ),
        (
            "PathPrefix(`/`)",
            "/a/, /a",
            [("/a/b", "web /b"), ("/a", "web /"), ("/c", "web /c")],
        ),
        (
            "Path(`/a/b`)",
            "/x, /a",
            [("/a/b", "web /b"), ("/a/b/", "404"), ("/x", "404")],
        ),
    ];
    for (rule, prefixes, table) in cases {
        let strip = format!(
            "routers.web.middlewares=strip\nmiddlewares.strip.stripprefix.prefixes={prefixes}"
        );
        fixture.traefik("web", &format!("routers.web.rule={rule}\n{strip}"));
        fixture.expect(&table).await;
    }
}

#[tokio::test]
async fn one_router_redirects_plain_http_and_serves_https() {
    let mut fixture = Fixture::new();
    fixture.traefik(
        "web",
        "routers.web.rule=Host(`app.test`)
         routers.web.middlewares=secure,extra
         middlewares.secure.redirectscheme.scheme=https
         middlewares.extra.headers.customrequestheaders.X-Text=${secret:key}
         middlewares.extra.headers.customRequestHeaders.X-Gone=
         middlewares.extra.headers.frameDeny=true",
    );
    let secure = "/ | X-Forwarded-Proto: https | X-Gone: 1";
    fixture
        .expect(&[("/a?b=1", "307 https://app.test/a?b=1"), (secure, "web")])
        .await;
    assert_eq!(
        fixture.gateway.forwarded(secure, "x-text").await,
        ["${secret:key}"]
    );
    assert_eq!(fixture.gateway.forwarded(secure, "x-gone").await, [""; 0]);
    assert_eq!(
        fixture.gateway.send(secure).await.header("x-frame-options"),
        Some("DENY")
    );
}

#[tokio::test]
async fn basicauth_forwards_credentials_and_sets_the_user_header() {
    let mut fixture = Fixture::new();
    fixture.traefik(
        "web",
        "routers.web.rule=Host(`app.test`)
         routers.web.middlewares=staff
         middlewares.staff.basicauth.users=ann:{SHA}4JlqN8E9RMOwYHSTnUP6N1m9MsE=
         middlewares.staff.basicauth.headerfield=X-User",
    );
    let authenticated = "/ | Authorization: Basic YW5uOmZpcnN0 | X-User: forged";
    fixture
        .expect(&[("/", "401"), (authenticated, "web")])
        .await;
    assert_eq!(
        fixture.gateway.forwarded(authenticated, "x-user").await,
        ["ann"]
    );
    assert_eq!(
        fixture
            .gateway
            .forwarded(authenticated, "authorization")
            .await
            .len(),
        1
    );
}

#[tokio::test]
async fn forwardauth_runs_before_proxying() {
    let mut fixture = Fixture::new();
    let auth = dgate_tests::upstream::RawUpstream::with_response(
        "HTTP/1.1 302 Found\r\nLocation: /login\r\nContent-Length: 0\r\nConnection: close\r\n\r\n",
    );
    let options = format!(
        "middlewares.sso.forwardauth.address={}\nmiddlewares.sso.forwardauth.trustForwardHeader=true",
        auth.url()
    );
    fixture.traefik(
        "web",
        &format!("routers.web.rule=Host(`app.test`)\nrouters.web.middlewares=sso\n{options}"),
    );
    fixture.expect(&[("/", "302 /login")]).await;
}

#[tokio::test]
async fn a_router_with_unsupported_restrictions_fails_closed() {
    let mut fixture = Fixture::new();
    fixture.traefik("other", "routers.web.rule=Host(`other.test`)");
    let rule = "routers.admin.rule=Host(`app.test`) && PathPrefix(`/admin`)";
    let with = |middleware: &str| {
        format!("{rule}\nrouters.admin.middlewares=m\nmiddlewares.m.{middleware}")
    };
    let cases = [
        (format!("{rule} && ClientIP(`10.0.0.0/8`)"), "ClientIP"),
        (format!("{rule} && !Header(`a`, `b`)"), "`!Header`"),
        (format!("{rule} &&"), "expected a matcher"),
        (
            with("ipallowlist.sourcerange=10.0.0.1\nrouters.admin.rule=PathRegexp(`^/(admin`)"),
            "unclosed group",
        ),
        (
            format!("{rule}\nrouters.admin.entrypoints=internal"),
            "internal",
        ),
        (
            format!("{rule}\nrouters.admin.middleware=m"),
            "`middleware`",
        ),
        (
            format!("{rule}\nrouter.admin.middlewares=m"),
            "traefik.http.router.admin",
        ),
        (
            format!("{rule}\nrouters.admin.tls.options=mtls@file"),
            "tls.options",
        ),
        (
            format!("{rule}\nrouters.admin.service=api@internal"),
            "its dashboard: remove the router",
        ),
        (with("ratelimit.average=many"), "average"),
        (with("chain.middlewares=m"), "contains itself"),
        (with("basicauth.usersfile=/users"), "usersfile"),
        (with("headers.allowedhosts=a.test"), "allowedhosts"),
        (with("ipallowlist.sourcerange=office"), "office"),
        (
            with("ipallowlist.sourcerange=10.0.0.1\nmiddlewares.m.ipallowlist.ipstrategy.depth=2"),
            "ipstrategy",
        ),
    ];
    for (labels, cause) in cases {
        fixture.traefik(
            "web",
            &format!("routers.open.rule=Host(`app.test`)\n{labels}"),
        );
        fixture
            .expect(&[("/admin/y", "500"), ("other.test/", "other")])
            .await;
        fixture.assert_problem(cause);
    }
}

#[tokio::test]
async fn an_unsupported_rule_without_a_host_does_not_block_other_containers() {
    let mut fixture = Fixture::new();
    fixture.traefik("web", "routers.web.rule=Host(`app.test`)");
    fixture.traefik(
        "edge",
        "routers.all.rule=HostRegexp(`{host:.+}`) && ClientIP(`::1`)",
    );
    fixture.expect(&[("/", "web")]).await;
    fixture.assert_problem("ClientIP");
}

#[tokio::test]
async fn ignored_access_control_labels_fail_closed() {
    let mut fixture = Fixture::new();
    for label in [
        "traefik.frontend.auth.basic",
        "traefik.frontend.whiteList.sourceRange",
        "dgate.route.plugins",
    ] {
        fixture.traefik("web", "routers.web.rule=Host(`app.test`)");
        fixture
            .container("web")
            .labels
            .insert(label.to_owned(), "any".to_owned());
        fixture.expect(&[("/", "500")]).await;
        fixture.assert_problem(label);
    }
}

#[tokio::test]
async fn the_headers_middleware_redirects_to_https() {
    let mut fixture = Fixture::new();
    fixture.traefik(
        "web",
        "routers.web.rule=Host(`app.test`)
         routers.web.middlewares=secure
         middlewares.secure.headers.SSLRedirect=true
         middlewares.secure.headers.SSLHost=app.test",
    );
    fixture
        .expect(&[
            ("/", "308 https://app.test/"),
            ("/ | X-Forwarded-Proto: https", "web"),
        ])
        .await;
}

#[tokio::test]
async fn unknown_methods_and_other_routers_cannot_bypass_a_restriction() {
    let mut fixture = Fixture::new();
    let routers = "routers.open.rule=Host(`app.test`)
        middlewares.office.ipallowlist.sourcerange=10.0.0.1
        routers.shut.middlewares=office
        routers.shut.rule=Host(`app.test`)";
    fixture.traefik("web", &format!("{routers} && !Method(`GET`)"));
    fixture
        .expect(&[("/", "web"), ("DELETE /", "403"), ("ERASE /", "404")])
        .await;
    fixture.traefik("web", &format!("{routers}\nrouters.shut.tls=true"));
    fixture
        .expect(&[("/ | X-Forwarded-Proto: https", "403")])
        .await;
}

#[tokio::test]
async fn related_containers_share_a_service_and_a_url_replaces_the_address() {
    let mut fixture = Fixture::new();
    for (name, host) in [("blue", "app"), ("green", "app"), ("unrelated", "other")] {
        fixture.traefik(name, &format!("routers.{host}.rule=Host(`{host}.test`)\nservices.web.loadbalancer.server.scheme=http"));
        for label in ["com.docker.compose.project", "com.docker.compose.service"] {
            fixture
                .container(name)
                .labels
                .insert(label.to_owned(), name.to_owned());
        }
    }
    fixture.expect(&[("other.test/", "unrelated"); 3]).await;
    let mut outcomes = std::collections::BTreeSet::new();
    for _ in 0..6 {
        outcomes.insert(fixture.gateway.response_summary("/").await);
    }
    assert_eq!(Vec::from_iter(outcomes), ["blue /", "green /"]);
    fixture.container("blue").is_running = false;
    fixture.expect(&[("/", "green"); 2]).await;

    let url = format!("http://{}/base", fixture.upstreams[0].addr());
    let with_path = format!("{url}\nservices.nas.loadbalancer.server.preservePath=true");
    for (url, outcome) in [
        (&*url, "blue /a"),
        (&*with_path, "blue /base/a"),
        ("unix:/missing.sock", "500"),
    ] {
        fixture.traefik(
            "nas",
            &format!("services.nas.loadbalancer.server.url={url}"),
        );
        fixture.expect(&[("nas/a", outcome)]).await;
    }
}

#[tokio::test]
async fn excessive_label_expansion_affects_only_its_container() {
    let mut fixture = Fixture::new();
    fixture.traefik("other", "routers.web.rule=Host(`other.test`)");
    let hosts: String = (0..200).map(|at| format!(",`{at}.test`")).collect();
    let prefixes: String = (0..200).map(|at| format!("/{at}/,")).collect();
    for (rule, cause) in [
        (
            format!(
                "Host(`a`{hosts})\nrouters.b.middlewares=m\nmiddlewares.m.stripprefix.prefixes={prefixes}"
            ),
            "16 MiB",
        ),
        ("!PathRegexp(`a.{20}$`)".to_owned(), "too complex"),
        (["Path(`/a`, `/b`)"; 40].join("&&"), "256 combinations"),
    ] {
        fixture.traefik(
            "web",
            &format!("routers.a.rule=Host(`app.test`)\nrouters.b.rule={rule}"),
        );
        fixture
            .expect(&[("/", "500"), ("other.test/", "other")])
            .await;
        fixture.assert_problem(cause);
    }
}

#[tokio::test]
async fn another_container_cannot_bypass_a_restriction() {
    let mut fixture = Fixture::new();
    let service = "services.app.loadbalancer.server.scheme=http";
    fixture.traefik(
        "open",
        &format!("{service}\nrouters.open.rule=Host(`app.test`)"),
    );
    let labels = format!(
        "{service}
         routers.shut.rule=Host(`app.test`) && Path(`/admin`) && !Method(`GET`)
         routers.shut.middlewares=m
         middlewares.m.ipallowlist.sourcerange=10.0.0.1"
    );
    fixture.traefik("shut", &labels);
    fixture
        .expect(&[
            ("/", "open"),
            ("/", "open"),
            ("PUT /admin", "403"),
            ("PURGE /admin", "404"),
        ])
        .await;
    fixture.traefik("shut", &(labels + &",10.0.0.2".repeat(30_000)));
    fixture
        .expect(&[("/", "open"), ("PUT /admin", "500")])
        .await;
}
