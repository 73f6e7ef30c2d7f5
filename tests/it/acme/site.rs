//! `dgate serve --domain … --upstream …`.

use super::{AcmeFixture, dgate};
use crate::server::tls::client::{Client, trusting};
use dgate_tests::client::{DEADLINE, send_raw};
use dgate_tests::gateway::call;
use dgate_tests::process::{Process, ReservedPort, TestDir};
use dgate_tests::upstream::TestUpstream;
use serde_json::{Value, json};
use std::net::{Ipv6Addr, TcpListener};

fn prepare_dir() -> TestDir {
    TestDir::new()
        .env("DGATE_ADMIN__LISTEN", "127.0.0.1:0")
        .env("DGATE_LOG__FORMAT", "json")
}

/// Starts a site with only an HTTPS listener.
fn local(dir: TestDir, upstream: &TestUpstream) -> Process {
    dir.serve(&[
        "--domain",
        "localhost:0",
        "--upstream",
        &upstream.addr().port().to_string(),
    ])
}

async fn connect(process: &Process, name: &str) -> Client {
    let pem = dgate(process, &["certificate", "show", "localhost"]).stdout;
    Client::open(process.addr(), &trusting(&pem), name)
        .await
        .unwrap()
}

#[tokio::test]
async fn a_public_name_gets_https_a_redirect_and_its_host() {
    let mut fixture = AcmeFixture::new(json!([])).await;
    let upstream = TestUpstream::echo();
    let [http, tls] = [0, 1].map(|at| fixture.ports[at].addr());
    let dir = prepare_dir()
        .env("DGATE_PROXY__LISTEN", &http.to_string())
        .env("DGATE_PROXY__TLS__LISTEN", &tls.to_string())
        .env(
            "DGATE_PROXY__TLS__ACME__DIRECTORY",
            &fixture.pebble.directory,
        )
        .env(
            "DGATE_PROXY__TLS__ACME__CA_CERT_FILE",
            &fixture.pebble.ca_file,
        );
    fixture.process = Some(dir.serve(&["--domain", "app.test", "--upstream", &upstream.url()]));
    fixture.wait_for_certificate("app.test").await;
    let mut client = Client::open(tls, &trusting(&fixture.pebble.root), "app.test")
        .await
        .unwrap();
    assert_eq!(client.get("app.test").await.unwrap().0, 200);
    let seen = upstream.requests().pop().unwrap();
    assert_eq!(
        (seen.header("host"), seen.header("x-forwarded-proto")),
        (Some("app.test"), Some("https"))
    );
    let plain = send_raw(http, "GET /a?b HTTP/1.1\r\nHost: app.test\r\n\r\n").await;
    assert_eq!(plain.header("location"), Some("https://app.test/a?b"));
    assert_eq!(
        send_raw(http, "GET / HTTP/1.1\r\nHost: other.test\r\n\r\n")
            .await
            .status,
        404
    );
}

#[tokio::test]
async fn localhost_gets_a_local_certificate_that_stays_and_so_do_later_changes() {
    let first = TestUpstream::echo();
    let second = TestUpstream::echo();
    let process = local(prepare_dir(), &first);
    process.wait_for_line("it has a local certificate");
    assert_eq!(process.output().matches("proxy listens").count(), 1);
    // Clients send no SNI when they connect to an IP address.
    let mut client = connect(&process, "127.0.0.1").await;
    assert_eq!(client.get("127.0.0.1").await.unwrap().0, 200);
    dgate(&process, &["plugin", "add", "route", "app/app", "key-auth"]);

    let without_flags = process
        .kill()
        .env("DGATE_PROXY__LISTEN", "127.0.0.1:0")
        .serve(&[]);
    without_flags.wait_for_line("no HTTPS listener for `redirect_https`");
    let explained = dgate(&without_flags, &["explain", "http://localhost/"]).stdout;
    assert!(explained.contains("no HTTPS listener"), "{explained}");
    let status = dgate(&without_flags, &["status"]).stdout;
    assert!(status.contains("1 domain redirects to HTTPS"), "{status}");
    let process = local(without_flags.kill().env("DGATE_PROXY__LISTEN", ""), &second);
    let mut again = connect(&process, "localhost").await;
    assert_eq!(
        (again.get("localhost").await.unwrap().0, again.shown),
        (401, client.shown)
    );
    assert!(
        dgate(&process, &["get", "service", "app/app"])
            .stdout
            .contains(&second.url())
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn explain_sends_to_a_local_name_with_its_certificate() {
    let upstream = TestUpstream::echo();
    let process = prepare_dir().serve(&[
        "--domain",
        "blog.localhost:0",
        "--upstream",
        &upstream.url(),
    ]);
    let pem = dgate(&process, &["certificate", "show", "blog.localhost"]).stdout;
    process.dir().write("blog.pem", &pem);
    let url = format!("https://blog.localhost:{}/", process.addr().port());
    let sent = dgate(
        &process,
        &["explain", "--send", "--ca-cert", "blog.pem", &url],
    )
    .stdout;
    assert!(sent.contains("Sent: status 200"), "{sent}");
    assert!(
        dgate(&process, &["status"])
            .stdout
            .starts_with("All is well")
    );
}

#[tokio::test]
async fn a_wildcard_below_a_top_level_name_gets_a_warning() {
    let process = local(prepare_dir(), &TestUpstream::echo());
    for (patterns, warns) in [
        ("patterns=*.localhost", true),
        ("patterns=*.dev.localhost", false),
    ] {
        let message = dgate(&process, &["put", "domain", "app/all", patterns]).stderr;
        assert_eq!(message.contains("most clients reject"), warns, "{message}");
    }
}

#[tokio::test]
async fn an_expired_local_certificate_is_replaced_before_the_first_client() {
    let upstream = TestUpstream::echo();
    let process = local(prepare_dir(), &upstream);
    let expired = crate::server::tls::client::Authority::new("old").expired("localhost");
    let record = json!({"data": {"chain": expired.cert, "key": expired.key, "directory": "local", "obtained": "2001-01-01T00:00:00Z"}});
    let path = "/api/v1/document/plugins.dgate.internal/acme.certificates.sealed/localhost";
    let stopped = process
        .kill()
        .env("DGATE_PROXY__LISTEN", "127.0.0.1:0")
        .serve(&[]);
    assert_eq!(
        call(stopped.admin_addr(), "PUT", path, &[], Some(record))
            .await
            .status,
        200
    );
    let process = local(stopped.kill().env("DGATE_PROXY__LISTEN", ""), &upstream);
    assert_ne!(connect(&process, "localhost").await.shown, expired.der);
}

#[tokio::test]
async fn a_site_serves_ipv4_and_ipv6() {
    let upstream = TestUpstream::echo();
    let reserved = ReservedPort::any();
    let port = reserved.addr().port();
    let process = prepare_dir().serve(&[
        "--domain",
        &format!("localhost:{port}"),
        "--upstream",
        &upstream.url(),
    ]);
    let pem = dgate(&process, &["certificate", "show", "localhost"]).stdout;
    let mut addresses = vec![reserved.addr()];
    if TcpListener::bind((Ipv6Addr::LOCALHOST, 0)).is_ok() {
        addresses.push((Ipv6Addr::LOCALHOST, port).into());
    }
    for address in addresses {
        let mut client = Client::open(address, &trusting(&pem), "localhost")
            .await
            .unwrap();
        assert_eq!(client.get("localhost").await.unwrap().0, 200);
    }
}

/// Whether `dgate explain` chooses this route for a path of the site.
fn is_routed(process: &Process, path: &str, route: &str) -> bool {
    let explained = dgate(process, &["explain", &format!("https://localhost{path}")]).stdout;
    let (namespace, name) = route.split_once('/').unwrap();
    explained.contains(&format!("namespace {namespace}\n├─ route {name}: "))
}

#[tokio::test]
async fn a_new_site_takes_further_routes() {
    let upstream = TestUpstream::echo();
    let process = local(prepare_dir(), &upstream);
    for command in [
        "put route api hosts=localhost paths=/api/** service=app",
        "put route docs paths=/docs/** service=app",
    ] {
        let message = dgate(&process, &command.split(' ').collect::<Vec<_>>()).stderr;
        assert!(
            !message.contains("namespace") && !message.contains("warning"),
            "{message}"
        );
    }
    let process = local(process.kill(), &upstream);
    assert!(is_routed(&process, "/api/a", "default/api"));
    assert!(is_routed(&process, "/docs/a", "default/docs"));
    assert!(is_routed(&process, "/a", "default/app"));
}

#[tokio::test]
async fn commands_for_the_namespace_app_reach_a_new_site() {
    let upstream = TestUpstream::echo();
    let process = local(prepare_dir(), &upstream);
    for command in [
        "put secret app/login data=word",
        "put consumer app/ann",
        "credential add app/ann",
        "plugin add route app/app key-auth",
        "plugin add route app/app cache",
        "cache purge app/app",
        "patch service app/app timeouts.request=5s",
        "get secret login",
        "get consumer ann",
        "delete domain app/app",
        "get route app/app",
    ] {
        dgate(&process, &command.split(' ').collect::<Vec<_>>());
    }
    let revisions = dgate(&process, &["revisions", "route", "app/app"]).stdout;
    assert!(revisions.contains("key-auth"), "{revisions}");
    let admin = format!("http://{}", process.admin_addr());
    let run = |args: &[&str]| {
        process
            .dir()
            .run(&[args, &["--admin", &admin]].concat())
            .code
    };
    assert_eq!(run(&["delete", "namespace", "app"]), Some(1));
    dgate(&process, &["delete", "namespace", "app", "--cascade"]);
    assert_eq!(run(&["get", "route", "app"]), Some(1));
    assert_eq!(run(&["get", "consumer", "ann"]), Some(0));
}

/// The status of the site for a client without a credential.
async fn unauthenticated_status(process: &Process) -> u16 {
    let mut client = connect(process, "localhost").await;
    client.get("localhost").await.unwrap().0
}

#[tokio::test]
async fn each_way_to_add_a_login_to_the_namespace_app_protects_a_new_site() {
    let upstream = TestUpstream::echo();
    let login = json!({"plugins": ["key-auth"]});
    let route = json!({"namespace": "app", "name": "app", "paths": ["/**"], "service": "app", "plugins": ["key-auth"]});
    let guarded = json!({"name": "app", "plugins": ["key-auth"]});
    let rollout = json!({"namespace": "app", "changes": {"routes": [route]}});
    for (method, path, body) in [
        ("PATCH", "route/app/app", login.clone()),
        ("PATCH", "route/default/app", login.clone()),
        ("PATCH", "service/app/app", login.clone()),
        ("PATCH", "namespace/app", login.clone()),
        ("PUT", "namespace/app", guarded.clone()),
        ("PUT", "route/app/app", route.clone()),
        ("POST", "apply", json!({"routes": [route]})),
        (
            "POST",
            "apply",
            json!({"namespaces": [{"name": "app"}], "routes": [route]}),
        ),
        (
            "POST",
            "apply",
            json!({"namespaces": [{"name": "default"}, guarded]}),
        ),
        ("POST", "apply", earlier_site("localhost")),
        ("POST", "apply?prune=true", earlier_site("localhost")),
        ("POST", "rollout", rollout),
    ] {
        let process = local(prepare_dir(), &upstream);
        let case = format!("{method} {path} {body}");
        let blog = "put route blog hosts=blog.test plugins.mock.status=200";
        dgate(&process, &blog.split(' ').collect::<Vec<_>>());
        let url = format!("/api/v1/{path}");
        let reply = call(process.admin_addr(), method, &url, &[], Some(body)).await;
        assert!(reply.status < 300, "{case}: {}", reply.text());
        if path == "rollout" {
            dgate(&process, &["rollout", "promote", "1"]);
        }
        assert_eq!(unauthenticated_status(&process).await, 401, "{case}");
        let process = local(process.kill(), &upstream);
        assert_eq!(
            unauthenticated_status(&process).await,
            401,
            "after a restart: {case}"
        );
        dgate(&process, &["get", "route", "blog"]);
    }
}

#[tokio::test]
async fn a_replaced_route_of_a_new_site_keeps_its_hosts_and_its_further_routes() {
    let process = local(prepare_dir(), &TestUpstream::echo());
    for command in [
        "put route app/admin paths=/admin/** service=app",
        "put route app/app paths=/** service=app",
    ] {
        dgate(&process, &command.split(' ').collect::<Vec<_>>());
    }
    assert!(is_routed(&process, "/admin/a", "default/admin"));
    let path = "/api/v1/route?namespace=app&tag=serve-domain";
    let listed = call(process.admin_addr(), "GET", path, &[], None).await;
    let hosts = json!(["127.0.0.1", "::1", "localhost"]);
    assert_eq!(listed.json()["items"][0]["hosts"], hosts);
}

#[tokio::test]
async fn a_configuration_file_for_the_namespace_app_protects_the_site() {
    let upstream = TestUpstream::echo();
    let file = "{version: 1, resources: {namespaces: [{name: app, plugins: [key-auth]}]}}";
    let from_the_start = local(prepare_dir().file("dgate.yaml", file), &upstream);
    assert_eq!(unauthenticated_status(&from_the_start).await, 401);
    let stopped = local(prepare_dir(), &upstream).kill();
    let added_later = local(stopped.file("dgate.yaml", file), &upstream);
    assert_eq!(unauthenticated_status(&added_later).await, 401);
}

/// Calls the Admin API at a path below `/api/v1`. A `body` of null is not sent.
async fn admin(process: &Process, method: &str, path: &str, body: Value) -> (u16, String) {
    let url = format!("/api/v1/{path}");
    let body = Some(body).filter(|body| !body.is_null());
    let reply = call(process.admin_addr(), method, &url, &[], body).await;
    (reply.status, reply.text())
}

/// Like [`admin`] for a call that must succeed. Returns the body.
async fn accepted(process: &Process, method: &str, path: &str, body: Value) -> String {
    let (status, text) = admin(process, method, path, body).await;
    assert!(status < 300, "{method} {path}: {status} {text}");
    text
}

#[tokio::test]
async fn a_namespace_app_of_its_own_is_created_with_a_warning() {
    let upstream = TestUpstream::echo();
    let route = json!({"namespace": "app", "name": "x", "paths": ["/y"], "plugins": ["mock"]});
    for bundle in [
        earlier_site("other.localhost"),
        json!({"namespaces": [{"name": "app"}], "routes": [route]}),
    ] {
        let process = local(prepare_dir(), &upstream);
        let guarded = json!({"paths": ["/x"], "service": "app", "plugins": ["key-auth"]});
        accepted(&process, "PUT", "route/default/x", guarded).await;
        let message = accepted(&process, "POST", "apply", bundle).await;
        assert!(message.contains("no longer means the site"), "{message}");
        accepted(
            &process,
            "DELETE",
            "namespace/app?cascade=true",
            json!(null),
        )
        .await;
        assert!(is_routed(&process, "/", "default/app"));
        assert!(is_routed(&process, "/x", "default/x"));
        assert_eq!(unauthenticated_status(&process).await, 200);
    }
}

#[tokio::test]
async fn the_namespace_app_replaces_and_deletes_only_what_was_written_there() {
    let process = local(prepare_dir(), &TestUpstream::echo());
    let guarded = json!({"paths": ["/x"], "service": "app", "plugins": ["key-auth"]});
    accepted(&process, "PUT", "route/default/x", guarded).await;
    let route = |name| json!({"namespace": "app", "name": name, "paths": ["/y"], "service": "app"});
    for (method, path, body) in [
        ("PUT", "route/app/x", route("x")),
        ("POST", "apply", json!({"routes": [route("x")]})),
    ] {
        let (status, message) = admin(&process, method, path, body).await;
        assert!(
            status >= 400 && message.contains("already has a route `x`"),
            "{message}"
        );
    }
    assert_eq!(
        admin(&process, "DELETE", "route/app/x", json!(null))
            .await
            .0,
        404
    );
    assert!(is_routed(&process, "/x", "default/x"));

    for _ in 0..2 {
        accepted(&process, "PUT", "route/app/y", route("y")).await;
        accepted(&process, "POST", "apply", json!({"routes": [route("y")]})).await;
    }
    accepted(&process, "DELETE", "route/app/y", json!(null)).await;
    let cascade = "namespace/app?cascade=true&dry_run=true";
    let message = accepted(&process, "DELETE", cascade, json!(null)).await;
    assert!(message.contains("this deletes the site"), "{message}");
}

#[tokio::test]
async fn an_empty_namespace_app_still_stands_for_the_site() {
    let upstream = TestUpstream::echo();
    for (method, path) in [("PUT", "namespace/app"), ("PATCH", "route/app/app")] {
        let process = local(prepare_dir(), &upstream);
        for _ in 0..2 {
            accepted(&process, "PUT", "namespace/app", json!({})).await;
            accepted(&process, method, path, json!({"plugins": ["key-auth"]})).await;
            accepted(&process, "PUT", "consumer/app/ann", json!({})).await;
            assert_eq!(unauthenticated_status(&process).await, 401, "{path}");
        }
        accepted(&process, "GET", "consumer/default/ann", json!(null)).await;
    }
}

#[tokio::test]
async fn a_namespace_app_that_is_filled_step_by_step_leaves_the_site_alone() {
    let upstream = TestUpstream::echo();
    let process = local(prepare_dir(), &upstream);
    accepted(&process, "PUT", "namespace/app", json!({})).await;
    for (path, body) in [
        ("service/app/app", json!({"urls": ["http://127.0.0.1:1"]})),
        ("namespace/app", json!({"plugins": ["key-auth"]})),
    ] {
        let message = accepted(&process, "PUT", path, body).await;
        assert!(message.contains("do not protect the site"), "{message}");
    }
    accepted(
        &process,
        "DELETE",
        "namespace/app?cascade=true",
        json!(null),
    )
    .await;
    assert_eq!(unauthenticated_status(&process).await, 200);
}

#[tokio::test]
async fn plugins_for_the_namespace_app_keep_the_login_of_default() {
    let upstream = TestUpstream::echo();
    let process = local(prepare_dir(), &upstream);
    let login = json!({"plugins": ["key-auth"]});
    accepted(&process, "PUT", "namespace/default", login).await;
    let namespace = json!({"name": "app", "plugins": ["request-id"]});
    for (method, path, body) in [
        ("POST", "apply", json!({"namespaces": [namespace]})),
        ("PUT", "namespace/app", namespace.clone()),
        ("PATCH", "namespace/app", namespace.clone()),
    ] {
        accepted(&process, method, path, body).await;
        assert_eq!(unauthenticated_status(&process).await, 401, "{method}");
        let stored = accepted(&process, "GET", "namespace/default", json!(null)).await;
        assert_eq!(stored.matches("request-id").count(), 1, "{stored}");
    }
    dgate(
        &process,
        &["plugin", "remove", "namespace", "app", "key-auth"],
    );
    assert_eq!(unauthenticated_status(&process).await, 200);
}

#[tokio::test]
async fn a_configuration_file_uses_the_site_at_the_first_start() {
    let upstream = TestUpstream::echo();
    let routes = "routes: [{name: x, namespace: app, paths: [/x], service: app}]";
    for namespaces in ["[]", "[{name: app}]"] {
        let file = format!("{{version: 1, resources: {{namespaces: {namespaces}, {routes}}}}}");
        let process = local(prepare_dir().file("dgate.yaml", &file), &upstream);
        assert!(is_routed(&process, "/x", "default/x"));
        let process = local(process.kill(), &upstream);
        assert!(is_routed(&process, "/x", "default/x"));
        assert!(is_routed(&process, "/", "default/app"));
    }
}

#[tokio::test]
async fn a_change_of_a_bare_app_warns_that_the_site_is_elsewhere() {
    let earlier = json!({"routes": [{"name": "app", "paths": ["/app/**"], "plugins": ["mock"]}]});
    let process = site_after(earlier, &TestUpstream::echo()).await;
    for (command, warns) in [
        ("plugin add route app key-auth", true),
        ("plugin add route app/app key-auth", false),
        ("delete route app", true),
    ] {
        let message = dgate(&process, &command.split(' ').collect::<Vec<_>>()).stderr;
        assert_eq!(message.contains("this is not the site"), warns, "{message}");
    }
}

/// A site that starts on a storage with these resources.
async fn site_after(resources: Value, upstream: &TestUpstream) -> Process {
    let place = prepare_dir().file("dgate.yaml", "{version: 1, storage: {}}");
    let before = place.env("DGATE_PROXY__LISTEN", "127.0.0.1:0").serve(&[]);
    let applied = call(
        before.admin_addr(),
        "POST",
        "/api/v1/apply",
        &[],
        Some(resources),
    )
    .await;
    assert_eq!(applied.status, 200, "{}", applied.text());
    local(before.kill().env("DGATE_PROXY__LISTEN", ""), upstream)
}

/// A site with authentication, as earlier releases store it.
fn earlier_site(host: &str) -> Value {
    json!({
        "namespaces": [{"name": "app"}],
        "domains": [{"namespace": "app", "name": "app", "patterns": [host], "redirect_https": true}],
        "services": [{"namespace": "app", "name": "app", "urls": ["http://127.0.0.1:1"]}],
        "routes": [{"namespace": "app", "name": "app", "paths": ["/**"], "service": "app", "plugins": ["key-auth"]}],
    })
}

#[tokio::test]
async fn the_backup_of_an_earlier_site_replaces_a_new_one() {
    let upstream = TestUpstream::echo();
    let earlier = site_after(earlier_site("localhost"), &upstream).await;
    let phrase = ["--passphrase-file", "phrase"];
    earlier.dir().write("phrase", "open sesame, please");
    dgate(
        &earlier,
        &[&["export", "--with-secrets", "backup"][..], &phrase].concat(),
    );
    let mut process = earlier;
    for (storage, has_further_route) in [("second", false), ("third", true)] {
        process = local(
            process.kill().env("DGATE_STORAGE__PATH", storage),
            &upstream,
        );
        if has_further_route {
            dgate(
                &process,
                &["put", "route", "docs", "paths=/docs/**", "service=app"],
            );
        }
        let prune = ["apply", "-f", "backup", "--prune", "--dry-run"];
        let pruned = dgate(&process, &[&prune[..], &phrase].concat()).stdout;
        assert_eq!(
            pruned.matches("- domain default/app").count(),
            1,
            "{pruned}"
        );
        let restored = dgate(
            &process,
            &[&["apply", "-f", "backup"][..], &phrase].concat(),
        );
        assert!(is_routed(&process, "/", "app/app"), "{restored:?}");
        for (kind, stays) in [
            ("domain", false),
            ("route", false),
            ("service", has_further_route),
        ] {
            let path = format!("/api/v1/{kind}/default/app");
            let reply = call(process.admin_addr(), "GET", &path, &[], None).await;
            assert_eq!(reply.status == 200, stays, "{kind}");
        }
        process = local(process.kill(), &upstream);
        let mut client = connect(&process, "localhost").await;
        assert_eq!(client.get("localhost").await.unwrap().0, 401);
    }
}

#[tokio::test]
async fn the_backup_of_a_site_with_other_hosts_leaves_a_new_one_alone() {
    let process = local(prepare_dir(), &TestUpstream::echo());
    let path = "/api/v1/apply?bypass_document_validation=true";
    let backup = earlier_site("other.localhost");
    let restored = call(process.admin_addr(), "POST", path, &[], Some(backup)).await;
    assert_eq!(restored.status, 200, "{}", restored.text());
    assert!(is_routed(&process, "/", "default/app"));
}

#[tokio::test]
async fn a_stored_site_stays_in_its_namespace_with_its_login() {
    let upstream = TestUpstream::echo();
    let process = site_after(earlier_site("localhost"), &upstream).await;
    let mut client = connect(&process, "localhost").await;
    assert_eq!(client.get("localhost").await.unwrap().0, 401);
    dgate(
        &process,
        &["plugin", "remove", "route", "app/app", "key-auth"],
    );
    assert_eq!(client.get("localhost").await.unwrap().0, 200);
}

#[tokio::test]
async fn a_new_site_leaves_earlier_resources_alone() {
    let upstream = TestUpstream::echo();
    for (name, route) in [("app", "app/app"), ("all", "default/app")] {
        let earlier = json!({
            "services": [{"name": name, "urls": ["http://127.0.0.1:1"]}],
            "routes": [{"name": name, "paths": ["/**"], "service": name}],
        });
        let process = site_after(earlier, &upstream).await;
        assert!(is_routed(&process, "/", route));
        assert!(
            dgate(&process, &["get", "service", name])
                .stdout
                .contains("127.0.0.1:1\n")
        );
    }
}

#[tokio::test]
async fn a_site_that_is_restored_without_https_gets_a_command_that_serves_it() {
    const COMMAND: &str = "`dgate serve --domain NAME[:PORT] --upstream URL`";
    let upstream = TestUpstream::echo();
    let old = local(
        prepare_dir().file("phrase", "open sesame, please"),
        &upstream,
    );
    dgate(&old, &["plugin", "add", "route", "app", "key-auth"]);
    dgate(&old, &["backup", "backup", "--passphrase-file", "phrase"]);
    let new = old
        .kill()
        .env("DGATE_STORAGE__PATH", "new")
        .env("DGATE_PROXY__LISTEN", "127.0.0.1:0")
        .serve(&[]);
    for advice in [
        dgate(&new, &["restore", "backup", "--passphrase-file", "phrase"]).stderr,
        dgate(&new, &["status"]).stdout,
        dgate(&new, &["explain", "http://localhost/"]).stdout,
    ] {
        assert!(advice.contains(COMMAND), "{advice}");
    }
    let restarted = local(new.kill().env("DGATE_PROXY__LISTEN", ""), &upstream);
    restarted.wait_for_line("serving https://localhost");
    let mut client = connect(&restarted, "localhost").await;
    assert_eq!(client.get("localhost").await.unwrap().0, 401);
}

#[test]
fn a_start_that_cannot_work_says_why() {
    let flags = |domain| ["--domain", domain, "--upstream", "3000"];
    for (place, args, code, message) in [
        (
            prepare_dir(),
            &flags("a.test/shop")[..],
            78,
            "--domain a.test/shop: expected a host name",
        ),
        (prepare_dir(), &["--domain", "localhost:0"], 2, "--upstream"),
        (
            prepare_dir().file(".dgate", "not a folder"),
            &flags("localhost:0"),
            1,
            ".dgate",
        ),
    ] {
        let mut process = place.spawn_serve(args);
        assert_eq!(process.wait(DEADLINE), Some(code), "{args:?}");
        process.wait_for_line(message);
    }
}

#[tokio::test]
async fn a_restart_after_a_prune_keeps_the_routes_that_replaced_the_site_protected() {
    let upstream = TestUpstream::echo();
    let module = "export const requestModifier = () => new Response(null, { status: 401 });";
    for mut route in [
        json!({"name": "app", "service": "svc", "hosts": ["localhost"], "plugins": ["key-auth"]}),
        json!({"name": "app", "service": "app", "plugins": ["key-auth"]}),
        json!({"name": "web", "service": "app", "hosts": ["localhost"], "plugins": ["key-auth"]}),
        json!({"name": "web", "service": "svc", "modules": ["auth"]}),
    ] {
        route["paths"] = json!(["/**"]);
        let process = local(prepare_dir(), &upstream);
        let bundle = json!({
            "modules": [{"name": "auth", "source": module}],
            "services": [{"name": route["service"], "urls": [upstream.url()]}],
            "routes": [route],
        });
        accepted(&process, "POST", "apply?prune=true", bundle.clone()).await;
        let process = local(process.kill(), &upstream);
        assert_eq!(unauthenticated_status(&process).await, 401, "{bundle}");
    }
}

#[tokio::test]
async fn a_site_moves_with_one_start_and_one_restore() {
    let upstream = TestUpstream::echo();
    let start = || {
        local(
            prepare_dir().env("DGATE_BACKUP_PASSPHRASE", "a long passphrase"),
            &upstream,
        )
    };
    let old = start();
    dgate(&old, &["plugin", "add", "route", "app", "key-auth"]);
    let trusted = dgate(&old, &["certificate", "show", "localhost"]).stdout;
    let settings = dgate(&old, &["settings", "proxy.tls.listen"]).stdout;
    assert!(
        settings.contains("--domain localhost:0") && settings.contains(" flag "),
        "{settings}"
    );
    let backup = old.dir().path().join("a.backup").display().to_string();
    dgate(&old, &["backup", &backup]);

    let new = start();
    let message = dgate(&new, &["restore", &backup, "--fail-on-open"]).stderr;
    assert!(
        !message.contains("not restored") && !message.contains("restart"),
        "{message}"
    );
    let connect_with_old_root = async {
        loop {
            if let Ok(client) = Client::open(new.addr(), &trusting(&trusted), "localhost").await {
                break client;
            }
            tokio::time::sleep(std::time::Duration::from_millis(50)).await;
        }
    };
    let mut client = tokio::time::timeout(DEADLINE, connect_with_old_root)
        .await
        .unwrap();
    assert_eq!(client.get("localhost").await.unwrap().0, 401);
}

#[tokio::test]
async fn a_site_that_awaits_a_restore_stays_closed_until_then() {
    let upstream = TestUpstream::echo();
    let place = || prepare_dir().env("DGATE_BACKUP_PASSPHRASE", "a long passphrase");
    let old = local(place(), &upstream);
    let backup = old.dir().path().join("a.backup").display().to_string();
    dgate(&old, &["backup", &backup]);

    let url = upstream.url();
    let flags = [
        "--domain",
        "localhost:0",
        "--upstream",
        &url,
        "--await-restore",
    ];
    let new = place().serve(&flags);
    assert_eq!(unauthenticated_status(&new).await, 403);
    let new = local(new.kill(), &upstream);
    assert_eq!(unauthenticated_status(&new).await, 403);
    dgate(&new, &["restore", &backup, "--fail-on-open"]);
    let new = new.kill().serve(&flags);
    assert_eq!(unauthenticated_status(&new).await, 200);
}
