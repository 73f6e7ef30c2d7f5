//! Tests the configuration that Traefik labels reference: entry points, dynamic configuration files
//! and htpasswd files.

use super::Fixture;
use crate::docker::traefik::{EntryPoints, Files};
use dgate_tests::process::ReservedPort;
use serde_json::json;
use std::fs;

const ANN: &str = "ann:{SHA}4JlqN8E9RMOwYHSTnUP6N1m9MsE=";
const AUTHENTICATED: &str = "/ | Authorization: Basic YW5uOmZpcnN0";
const ROUTER: &str = "routers.web.rule=Host(`app.test`)\nrouters.web";

#[tokio::test]
async fn the_listener_selects_the_router_and_http_redirects_to_https() {
    let ports = [ReservedPort::any(), ReservedPort::any()];
    let [public, internal] = ports.each_ref().map(ReservedPort::addr);
    let mut fixture =
        Fixture::with_proxy(json!({"tls": {"listen": [public, internal], "self_signed": true}}));
    let gateway_status = fixture.applier.admin.gateway_status().await.unwrap();
    fixture.setup.entry_points = EntryPoints::new(vec![("lan".to_owned(), internal.port())], false);
    fixture
        .setup
        .entry_points
        .set_listeners(&gateway_status.listeners);
    let tunnel = "/ | X-Forwarded-Proto: https";

    fixture.traefik("private", &format!("{ROUTER}.entrypoints=lan"));
    fixture.expect(&[("/", "404"), (tunnel, "404")]).await;
    assert!(
        fixture
            .applier
            .to_yaml()
            .contains(&internal.port().to_string())
    );
    fixture.traefik("secure", &format!("{ROUTER}.entrypoints=websecure"));
    fixture
        .expect(&[("/a?b", "308 https://app.test/a?b"), (tunnel, "secure")])
        .await;
    fixture.traefik("plain", &format!("{ROUTER}.entrypoints=web"));
    fixture.expect(&[("/", "plain"), (tunnel, "plain")]).await;
    let redirect = "routers.web.middlewares=m\nmiddlewares.m.redirectscheme.scheme=https";
    fixture.traefik("plain", &format!("{ROUTER}.entrypoints=web\n{redirect}"));
    fixture.expect(&[("/", "307"), (tunnel, "secure")]).await;
    assert_eq!(fixture.problems, "");

    // Mapping the only TLS listener to a custom name does not make that entry point `websecure`.
    let mut listeners = gateway_status.listeners;
    listeners.retain(|listener| listener.address != public.to_string());
    fixture.setup.entry_points.set_listeners(&listeners);
    fixture
        .containers
        .retain(|container| container.name == "private");
    fixture.expect(&[("/", "308"), (tunnel, "404")]).await;
}

#[tokio::test]
async fn the_redirect_of_the_entry_point_comes_before_its_routers() {
    let port = ReservedPort::any();
    let mut fixture =
        Fixture::with_proxy(json!({"tls": {"listen": [port.addr()], "self_signed": true}}));
    let gateway_status = fixture.applier.admin.gateway_status().await.unwrap();
    fixture.setup.entry_points = EntryPoints::new(Vec::new(), true);
    fixture
        .setup
        .entry_points
        .set_listeners(&gateway_status.listeners);
    for option in [
        "entrypoints=http",
        "entrypoints=web,websecure",
        "priority=9999",
        "tls=true",
    ] {
        fixture.traefik("web", &format!("{ROUTER}.{option}"));
        fixture
            .expect(&[
                ("/a?b", "308 https://app.test/a?b"),
                ("/ | X-Forwarded-Proto: https", "web"),
            ])
            .await;
        assert_eq!(fixture.problems, "");
    }
}

#[tokio::test]
async fn file_middlewares_reload_on_valid_changes() {
    let folder = tempfile::tempdir().unwrap();
    let write = |name: &str, text: &str| fs::write(folder.path().join(name), text).unwrap();
    let mut fixture = Fixture::new();
    fixture.setup.files = Files::new(vec![folder.path().to_owned()], Vec::new());
    // A chain defined in a file resolves `login` to the file's middleware, not the container's.
    fixture.traefik(
        "web",
        &format!("{ROUTER}.middlewares=all@file\nmiddlewares.login.compress=true"),
    );
    write(
        "a.yml",
        "http: {middlewares: {all: {chain: {middlewares: [small, login]}}, small: {compress: {}}}}",
    );
    fixture.expect(&[(AUTHENTICATED, "500")]).await;
    fixture.assert_problem("`login@file`");
    write(
        "b.toml",
        &format!("[http.middlewares.login.basicAuth]\nusers = ['{ANN}']"),
    );
    fixture
        .expect(&[("/", "401"), (AUTHENTICATED, "web")])
        .await;
    write("b.toml", "[http");
    fixture
        .expect(&[("/", "401"), (AUTHENTICATED, "web")])
        .await;
    fixture.assert_problem("b.toml: line 1");
    write(
        "b.toml",
        "[http.middlewares.login.basicAuth]\nusers = ['{{ env \"USERS\" }}']",
    );
    fixture.expect(&[(AUTHENTICATED, "500")]).await;
    fixture.assert_problem("template");

    fixture.traefik("web", &format!("{ROUTER}.tls=true"));
    write("c.yml", "tls: {options: {default: {clientAuth:");
    fixture
        .expect(&[("/ | X-Forwarded-Proto: https", "500")])
        .await;
    write("c.yml", "");

    fixture.traefik("web", &format!("{ROUTER}.tls.options=own@file"));
    for (options, outcome) in [
        ("minVersion: VersionTLS12", "web"),
        ("clientAuth: {caFiles: [ca.pem]}", "500"),
    ] {
        write("a.yml", &format!("tls:\n options:\n  own:\n   {options}"));
        fixture
            .expect(&[("/ | X-Forwarded-Proto: https", outcome)])
            .await;
    }
}

#[tokio::test]
async fn usersfile_is_restricted_to_allowed_folders() {
    let root = tempfile::tempdir().unwrap();
    let folder = root.path().join("users");
    let inside = folder.join("staff");
    let outside = root.path().join("other");
    fs::create_dir(&folder).unwrap();
    fs::write(
        &inside,
        format!("\u{feff}# Staff\r\nann:old\r\n\r\n{ANN} \r\n"),
    )
    .unwrap();
    fs::write(&outside, ANN).unwrap();
    std::os::unix::fs::symlink(&outside, folder.join("link")).unwrap();
    let mut fixture = Fixture::new();
    fixture.setup.files = Files::new(Vec::new(), vec![folder]);
    for (path, outcome) in [
        (outside.to_str().unwrap(), "500"),
        ("../other", "500"),
        ("link", "500"),
        ("staff", "web"),
        (inside.to_str().unwrap(), "web"),
    ] {
        fixture.traefik(
            "web",
            &format!("{ROUTER}.middlewares=m\nmiddlewares.m.basicauth.usersFile={path}"),
        );
        fixture.expect(&[(AUTHENTICATED, outcome)]).await;
    }
    fs::write(&inside, ANN.replace("ann", "bob")).unwrap();
    fixture.expect(&[(AUTHENTICATED, "401")]).await;
}
