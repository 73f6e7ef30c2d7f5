//! Tests of the site that `dgate serve --domain … --upstream …` creates: its certificate, its
//! listeners, its routes and restarts.
//!
//! The site is a domain, a service and a route named `app`. They are in the namespace `default`, or
//! in `app` for sites of earlier releases.

mod namespace_app;
mod restore;

use super::{AcmeFixture, dgate};
use dgate_tests::client::{DEADLINE, send_raw};
use dgate_tests::gateway::call;
use dgate_tests::process::{CommandOutput, Process, ReservedPort, TestDir};
use dgate_tests::tls::{Client, trusting};
use dgate_tests::upstream::TestUpstream;
use serde_json::{Value, json};
use std::net::{Ipv6Addr, SocketAddr, TcpListener};

/// A directory whose gateway has an Admin API on any port and logs JSON.
fn site_dir() -> TestDir {
    TestDir::new()
        .env("DGATE_ADMIN__LISTEN", "127.0.0.1:0")
        .env("DGATE_LOG__FORMAT", "json")
}

/// Starts a site with only an HTTPS listener.
fn serve_local_site(dir: TestDir, upstream: &TestUpstream) -> Process {
    dir.serve(&[
        "--domain",
        "localhost:0",
        "--upstream",
        &upstream.addr().port().to_string(),
    ])
}

/// Kills a gateway that runs with `DGATE_PROXY__LISTEN`, and starts it as a site. The empty value
/// cancels that variable.
fn restart_as_local_site(process: Process, upstream: &TestUpstream) -> Process {
    serve_local_site(process.kill().env("DGATE_PROXY__LISTEN", ""), upstream)
}

/// Opens a TLS connection for `name` that trusts the site's local certificate.
async fn connect_trusting_site(process: &Process, name: &str) -> Client {
    let pem = dgate(process, &["certificate", "show", "localhost"]).stdout;
    Client::open(process.addr(), &trusting(&pem), name)
        .await
        .unwrap()
}

/// Runs a client command whose arguments are separated by spaces, and expects it to succeed.
fn run_command_line(process: &Process, line: &str) -> CommandOutput {
    dgate(process, &line.split(' ').collect::<Vec<_>>())
}

/// Whether `dgate explain` chooses this route for a path of the site.
fn is_routed(process: &Process, path: &str, route: &str) -> bool {
    let explained = dgate(process, &["explain", &format!("https://localhost{path}")]).stdout;
    let (namespace, name) = route.split_once('/').unwrap();
    explained.contains(&format!("namespace {namespace}\n├─ route {name}: "))
}

/// The status of the site for a client without a credential.
async fn unauthenticated_status(process: &Process) -> u16 {
    let mut client = connect_trusting_site(process, "localhost").await;
    client.get("localhost").await.unwrap().0
}

/// Calls the Admin API, asserts success, and returns the body. A `body` of null is not sent.
async fn admin_ok(process: &Process, method: &str, path: &str, body: Value) -> String {
    let body = Some(body).filter(|body| !body.is_null());
    let reply = process.call_api(method, path, body).await;
    let text = reply.text();
    assert!(
        reply.status < 300,
        "{method} {path}: {} {text}",
        reply.status
    );
    text
}

/// Stores `resources` in an ordinary gateway, and restarts that gateway as a site.
async fn site_on_existing_storage(resources: Value, upstream: &TestUpstream) -> Process {
    let dir = site_dir().file("dgate.yaml", "{version: 1, storage: {}}");
    let plain_gateway = dir.env("DGATE_PROXY__LISTEN", "127.0.0.1:0").serve(&[]);
    let applied = plain_gateway
        .call_api("POST", "apply", Some(resources))
        .await;
    assert_eq!(applied.status, 200, "{}", applied.text());
    restart_as_local_site(plain_gateway, upstream)
}

/// A site with authentication, as earlier releases store it.
fn legacy_site(host: &str) -> Value {
    json!({
        "namespaces": [{"name": "app"}],
        "domains": [{"namespace": "app", "name": "app", "patterns": [host], "redirect_https": true}],
        "services": [{"namespace": "app", "name": "app", "urls": ["http://127.0.0.1:1"]}],
        "routes": [{"namespace": "app", "name": "app", "paths": ["/**"], "service": "app", "plugins": ["key-auth"]}],
    })
}

#[tokio::test]
async fn serves_public_name_over_https_and_redirects_http() {
    let mut fixture = AcmeFixture::new(json!([])).await;
    let upstream = TestUpstream::echo();
    let [http, tls] = [fixture.http_addr(), fixture.https_addr()];
    let dir = site_dir()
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

    assert_upstream_sees_original_url(&upstream);

    assert_http_redirects_only_site_host(http).await;
}

fn assert_upstream_sees_original_url(upstream: &TestUpstream) {
    let forwarded = upstream.requests().pop().unwrap();
    assert_eq!(forwarded.header("host"), Some("app.test"));
    assert_eq!(forwarded.header("x-forwarded-proto"), Some("https"));
}

async fn assert_http_redirects_only_site_host(http: SocketAddr) {
    let plain = send_raw(http, "GET /a?b HTTP/1.1\r\nHost: app.test\r\n\r\n").await;
    assert_eq!(plain.header("location"), Some("https://app.test/a?b"));
    assert_eq!(
        send_raw(http, "GET / HTTP/1.1\r\nHost: other.test\r\n\r\n")
            .await
            .status,
        404
    );
}

fn assert_reports_missing_https_listener(process: &Process) {
    process.wait_for_line("no HTTPS listener for `redirect_https`");
    let explained = dgate(process, &["explain", "http://localhost/"]).stdout;
    assert!(explained.contains("no HTTPS listener"), "{explained}");
    let status = dgate(process, &["status"]).stdout;
    assert!(status.contains("1 domain redirects to HTTPS"), "{status}");
}

#[tokio::test]
async fn keeps_local_site_across_restarts() {
    let old_upstream = TestUpstream::echo();
    let new_upstream = TestUpstream::echo();
    let process = serve_local_site(site_dir(), &old_upstream);
    assert_starts_with_one_local_listener(&process);
    // Clients send no SNI when they connect to an IP address.
    let mut client = connect_trusting_site(&process, "127.0.0.1").await;
    assert_eq!(client.get("127.0.0.1").await.unwrap().0, 200);
    dgate(&process, &["plugin", "add", "route", "app", "key-auth"]);

    // A restart without the flags has no HTTPS listener, which several commands report.
    let without_flags = process
        .kill()
        .env("DGATE_PROXY__LISTEN", "127.0.0.1:0")
        .serve(&[]);
    assert_reports_missing_https_listener(&without_flags);

    // With the flags again, the certificate and the plugin remain, and the upstream is the new one.
    let process = restart_as_local_site(without_flags, &new_upstream);
    let mut second_client = connect_trusting_site(&process, "localhost").await;
    assert_eq!(
        second_client.get("localhost").await.unwrap().0,
        401,
        "the plugin is lost"
    );
    assert_eq!(
        second_client.shown, client.shown,
        "the certificate has changed"
    );
    assert!(
        dgate(&process, &["get", "service", "app"])
            .stdout
            .contains(&new_upstream.url())
    );
}

fn assert_starts_with_one_local_listener(process: &Process) {
    process.wait_for_line("it has a local certificate");
    assert_eq!(process.output().matches("proxy listens").count(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn diagnostic_commands_accept_local_certificate() {
    let upstream = TestUpstream::echo();
    let process = site_dir().serve(&[
        "--domain",
        "blog.localhost:0",
        "--upstream",
        &upstream.url(),
    ]);
    let pem = dgate(&process, &["certificate", "show", "blog.localhost"]).stdout;
    process.dir().write("blog.pem", &pem);
    let url = format!("https://blog.localhost:{}/", process.addr().port());
    let explanation = dgate(
        &process,
        &["explain", "--send", "--ca-cert", "blog.pem", &url],
    )
    .stdout;
    assert!(explanation.contains("Sent: status 200"), "{explanation}");
    assert_status_has_no_problem(&process);
}

fn assert_status_has_no_problem(process: &Process) {
    assert!(
        dgate(process, &["status"])
            .stdout
            .starts_with("All is well")
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn settings_command_attributes_listener_to_domain_flag() {
    let upstream = TestUpstream::echo();
    let process = serve_local_site(site_dir(), &upstream);
    let settings = dgate(&process, &["settings", "proxy.tls.listen"]).stdout;
    assert!(
        settings.contains("--domain localhost:0") && settings.contains(" flag "),
        "{settings}"
    );
}

#[tokio::test]
async fn warns_about_wildcard_directly_under_tld() {
    let process = serve_local_site(site_dir(), &TestUpstream::echo());
    for (patterns, expects_warning) in [
        ("patterns=*.localhost", true),
        ("patterns=*.dev.localhost", false),
    ] {
        let message = dgate(&process, &["put", "domain", "all", patterns]).stderr;
        let has_warning = message.contains("most clients reject");
        assert_eq!(has_warning, expects_warning, "{patterns}: {message}");
    }
}

#[tokio::test]
async fn replaces_expired_local_certificate_at_startup() {
    let upstream = TestUpstream::echo();
    let process = serve_local_site(site_dir(), &upstream);

    // Store the expired certificate while the gateway runs without HTTPS, so it is not replaced
    // yet.
    let expired = dgate_tests::tls::Authority::new("old").expired("localhost");
    let record = json!({"data": {"chain": expired.cert, "key": expired.key, "directory": "local", "obtained": "2001-01-01T00:00:00Z"}});
    let path = "/api/v1/document/plugins.dgate.internal/acme.certificates.sealed/localhost";
    let without_https = process
        .kill()
        .env("DGATE_PROXY__LISTEN", "127.0.0.1:0")
        .serve(&[]);
    assert_eq!(
        call(without_https.admin_addr(), "PUT", path, &[], Some(record))
            .await
            .status,
        200
    );

    let process = restart_as_local_site(without_https, &upstream);
    assert_ne!(
        connect_trusting_site(&process, "localhost").await.shown,
        expired.der
    );
}

#[tokio::test]
async fn listens_on_both_ip_versions() {
    let upstream = TestUpstream::echo();
    let reserved = ReservedPort::any();
    let port = reserved.addr().port();
    let process = site_dir().serve(&[
        "--domain",
        &format!("localhost:{port}"),
        "--upstream",
        &upstream.url(),
    ]);
    let pem = dgate(&process, &["certificate", "show", "localhost"]).stdout;
    let mut addresses = vec![reserved.addr()];
    // IPv6 is checked only if the machine supports it.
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

/// The site's route has `priority: -1`, so other routes win with or without `hosts`, also after a
/// restart has updated the site.
#[tokio::test]
async fn accepts_additional_routes() {
    let upstream = TestUpstream::echo();
    let process = serve_local_site(site_dir(), &upstream);
    for command in [
        "put route api hosts=localhost paths=/api/** service=app",
        "put route docs paths=/docs/** service=app",
    ] {
        // The service `app` is in `default`, so the command needs no hint about a namespace.
        let message = run_command_line(&process, command).stderr;
        assert!(
            !message.contains("namespace") && !message.contains("warning"),
            "{message}"
        );
    }
    let process = serve_local_site(process.kill(), &upstream);
    assert!(is_routed(&process, "/api/a", "default/api"));
    assert!(is_routed(&process, "/docs/a", "default/docs"));
    assert!(is_routed(&process, "/a", "default/app"));
}

#[tokio::test]
async fn legacy_site_keeps_its_namespace() {
    let upstream = TestUpstream::echo();
    let process = site_on_existing_storage(legacy_site("localhost"), &upstream).await;
    let mut client = connect_trusting_site(&process, "localhost").await;
    // `app/app` serves the site, so its `key-auth` plugin decides the status.
    assert_eq!(client.get("localhost").await.unwrap().0, 401);
    dgate(
        &process,
        &["plugin", "remove", "route", "app/app", "key-auth"],
    );
    assert_eq!(client.get("localhost").await.unwrap().0, 200);
}

#[tokio::test]
async fn new_site_keeps_existing_resources() {
    let upstream = TestUpstream::echo();
    // If the name `app` is taken in the default namespace, the site gets its own namespace.
    for (name, site_route) in [("app", "app/app"), ("all", "default/app")] {
        let existing_resources = json!({
            "services": [{"name": name, "urls": ["http://127.0.0.1:1"]}],
            "routes": [{"name": name, "paths": ["/**"], "service": name}],
        });
        let process = site_on_existing_storage(existing_resources, &upstream).await;
        assert!(is_routed(&process, "/", site_route), "{name}");
        // `--upstream` has not overwritten the URL of the existing service.
        assert!(
            dgate(&process, &["get", "service", name])
                .stdout
                .contains("127.0.0.1:1\n")
        );
    }
}

#[test]
fn explains_startup_errors() {
    let flags = |domain| ["--domain", domain, "--upstream", "3000"];
    // Exit code 78 is an invalid configuration, 2 a usage error, and 1 any other failure.
    for (dir, args, exit_code, message) in [
        (
            site_dir(),
            &flags("a.test/shop")[..],
            78,
            "--domain a.test/shop: expected a host name",
        ),
        (site_dir(), &["--domain", "localhost:0"], 2, "--upstream"),
        (
            // A file is in the way of the storage directory.
            site_dir().file(".dgate", "not a folder"),
            &flags("localhost:0"),
            1,
            ".dgate",
        ),
    ] {
        let mut process = dir.spawn_serve(args);
        assert_eq!(process.wait(DEADLINE), Some(exit_code), "{args:?}");
        process.wait_for_line(message);
    }
}

#[tokio::test]
async fn restart_after_prune_keeps_replacement_routes_protected() {
    let upstream = TestUpstream::echo();
    let module = "export const requestModifier = () => new Response(null, { status: 401 });";
    // Each route replaces the site's public route and requires authentication. The restart must not
    // add a public route in front of it. The cases differ in whether the route and the service keep
    // the site's name `app`, in `hosts`, and in the kind of authentication.
    for mut route in [
        json!({"name": "app", "service": "svc", "hosts": ["localhost"], "plugins": ["key-auth"]}),
        json!({"name": "app", "service": "app", "plugins": ["key-auth"]}),
        json!({"name": "web", "service": "app", "hosts": ["localhost"], "plugins": ["key-auth"]}),
        json!({"name": "web", "service": "svc", "modules": ["auth"]}),
    ] {
        route["paths"] = json!(["/**"]);
        let process = serve_local_site(site_dir(), &upstream);
        let bundle = json!({
            "modules": [{"name": "auth", "source": module}],
            "services": [{"name": route["service"], "urls": [upstream.url()]}],
            "routes": [route],
        });
        admin_ok(&process, "POST", "apply?prune=true", bundle.clone()).await;
        let process = serve_local_site(process.kill(), &upstream);
        assert_eq!(unauthenticated_status(&process).await, 401, "{bundle}");
    }
}
