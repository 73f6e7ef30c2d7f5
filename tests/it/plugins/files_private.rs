//! Tests that no feature serves the gateway's own files, or a protected file under another path.

use std::fs;
use std::os::unix::fs::symlink;

use dgate_tests::gateway::{TestGateway, call};
use dgate_tests::process::{Process, TestDir};
use dgate_tests::tables::assert_responses;
use serde_json::{Value, json};

const USERS: &str = "ann:{SHA}W6ph5Mm5Pz8GgiULbPgzG37mj9g=\n";
const MODULE: &str = "export const requestHandler = () => new Response('', { status: 404 });";

fn files(config: Value) -> Value {
    json!({"name": "files", "config": config})
}

/// A gateway that serves its own directory: directly, through the link `current`, and as assets.
fn serve_own_directory() -> Process {
    let basic_auth = json!({"name": "basic-auth", "config": {"users_file": "users"}});
    let config = json!({
        "version": 1,
        "log": {"format": "json"},
        "admin": {"listen": "127.0.0.1:0"},
        "proxy": {"listen": "127.0.0.1:0"},
        "storage": {"path": "data"},
        "resources": {
            "modules": [{"name": "site", "source_file": "site.js", "assets": {"directory": "."}}],
            "secrets": [{"name": "token", "data": "${DGATE_TOKEN}"}],
            "routes": [
                {"name": "all", "paths": ["/**"], "plugins": [files(json!({"root": ".", "listing": true}))]},
                {"name": "linked", "paths": ["/linked/**"], "strip_path": true, "plugins": [files(json!({"root": "current"}))]},
                {"name": "dots", "paths": ["/dots/**"], "strip_path": true, "plugins": [files(json!({"root": "data/.."}))]},
                {"name": "assets", "paths": ["/**"], "headers": {"x-route": "assets"}, "modules": ["site"]},
                {"name": "staff", "paths": ["/staff"], "plugins": [basic_auth, "mock"]},
            ],
        },
    });
    let dir = TestDir::new()
        .file("gate.yaml", &config.to_string())
        .file("gate.yaml.gz", "a compressed copy")
        .file("gate.yaml.save", "an editor's copy")
        .file("#gate.yaml#", "an editor's unsaved changes")
        .file("token.txt", "hush")
        .file("users", USERS)
        .file("site.js", MODULE)
        .file("users.txt", "public")
        .file("data/www/page.txt", "public")
        .file(".assetsignore", "/current\n")
        .env("DGATE_TOKEN_FILE", "token.txt");
    symlink(".", dir.path().join("current")).unwrap();
    symlink("gate.yaml", dir.path().join("soft.txt")).unwrap();
    fs::hard_link(dir.path().join("gate.yaml"), dir.path().join("hard.txt")).unwrap();
    dir.serve(&["--config", "gate.yaml"])
}

async fn status(gateway: &Process, route: &str, path: &str) -> u16 {
    let reply = call(gateway.addr(), "GET", path, &[("x-route", route)], None).await;
    reply.status
}

#[tokio::test]
async fn serves_no_configuration_keys_or_storage() {
    let gateway = serve_own_directory();
    // An editor saves the file under a new inode.
    let config = gateway.dir().path().join("gate.yaml");
    gateway.dir().write("saved", "version: 1");
    fs::rename(gateway.dir().path().join("saved"), config).unwrap();

    let private = "gate.yaml gate.yaml.gz gate.yaml.save %23gate.yaml%23 soft.txt hard.txt token.txt users site.js data/secret.key data/state/db";
    for (route, prefix) in [
        ("all", ""),
        ("linked", "/linked"),
        ("dots", "/dots"),
        ("assets", ""),
    ] {
        for name in private.split(' ') {
            let path = format!("{prefix}/{name}");
            assert_eq!(status(&gateway, route, &path).await, 404, "{route} {path}");
        }
        for name in ["users.txt", "data/www/page.txt"] {
            let path = format!("{prefix}/{name}");
            assert_eq!(status(&gateway, route, &path).await, 200, "{route} {path}");
        }
    }
}

#[tokio::test]
async fn listings_omit_private_files() {
    let gateway = serve_own_directory();
    for (path, expected) in [("/", "current/ data/ users.txt"), ("/data/", "../ www/")] {
        let page = call(gateway.addr(), "GET", path, &[], None).await.text();
        let names: Vec<_> = page.split('"').skip(1).step_by(2).collect();
        assert_eq!(names.join(" "), expected);
    }
}

#[tokio::test]
async fn error_page_cannot_be_private_file() {
    let gateway = serve_own_directory();
    for file in ["gate.yaml", "soft.txt", "/proc/self/environ"] {
        let pages = json!({"name": "error-pages", "config": {"pages": {"404": {"file": file}}}});
        let plugins = json!([pages, files(json!({"root": "data/www"}))]);
        let route = json!({"name": "leak", "paths": ["/leak"], "plugins": plugins});
        let bundle = Some(json!({"routes": [route]}));
        let rejected = gateway.call_api("POST", "apply", bundle.clone()).await;
        assert_eq!(rejected.status, 422, "{}", rejected.text());

        let restored = gateway.call_api("POST", "apply?restore=true", bundle).await;
        assert_eq!(restored.status, 200, "{}", restored.text());
        let reply = call(gateway.addr(), "GET", "/leak", &[], None).await;
        assert!(reply.text().contains("no_file"), "{}", reply.text());
    }
}

#[tokio::test]
async fn serves_openapi_document_only_from_a_public_folder() {
    let openapi = json!({"name": "openapi", "config": {"document_file": "public/api.json"}});
    let pages =
        json!({"name": "error-pages", "config": {"pages": {"404": {"file": "public/404.htm"}}}});
    let route = |name: &str, root: &str| json!({"name": name, "paths": ["/**"], "headers": {"x-route": name}, "plugins": [files(json!({"root": root}))]});
    let config = json!({
        "version": 1,
        "log": {"format": "json"},
        "admin": {"listen": "127.0.0.1:0"},
        "proxy": {"listen": "127.0.0.1:0"},
        "resources": {
            "modules": [{"name": "site", "assets": {"directory": "."}}],
            "routes": [
                route("project", "."),
                route("public", "public"),
                {"name": "assets", "paths": ["/**"], "headers": {"x-route": "assets"}, "modules": ["site"]},
                {"name": "api", "paths": ["/v1"], "plugins": [pages, openapi, "mock"]},
            ],
        },
    });
    let document = json!({"openapi": "3.1.0", "info": {"title": "a", "version": "1"}, "paths": {}});
    let gateway = TestDir::new()
        .file("gate.yaml", &config.to_string())
        .file("public/api.json", &document.to_string())
        .file("public/404.htm", "not found")
        .serve(&["--config", "gate.yaml"]);
    for (route, path, expected) in [
        ("project", "/public/api.json", 404),
        ("assets", "/public/api.json", 404),
        ("public", "/api.json", 200),
        ("project", "/public/404.htm", 200),
        ("assets", "/public/404.htm", 200),
    ] {
        assert_eq!(
            status(&gateway, route, path).await,
            expected,
            "{route} {path}"
        );
    }
}

/// A gateway with a route for each name, list of paths and flag for `key-auth`, all for one folder.
fn serve_site(site: &TestDir, routes: &[(&str, &[&str], bool)]) -> TestGateway {
    let route = |(name, paths, is_protected): &(&str, &[&str], bool)| {
        let config =
            json!({"root": site.path(), "try_files": ["$uri.html"], "headers": {"x-route": name}});
        let mut plugins = vec![files(config)];
        if *is_protected {
            plugins.insert(0, json!("key-auth"));
        }
        json!({"name": name, "paths": paths, "plugins": plugins})
    };
    let routes: Vec<_> = routes.iter().map(route).collect();
    TestGateway::start(json!({"namespaces": [{"name": "default"}], "routes": routes}))
}

fn site_dir() -> TestDir {
    let names = "index.html about.html report.html report.html.gz plan.html docs/index.html team/index.html";
    names
        .split(' ')
        .fold(TestDir::new(), |dir, name| dir.file(name, name))
}

#[tokio::test]
async fn protected_file_has_no_public_alias() {
    let site = site_dir();
    let protected = ["/report.html", "/plan/**", "/docs/index.html", "~^/team/$"];
    let gateway = serve_site(
        &site,
        &[
            ("all", &["/**"], false),
            ("about", &["/about.html"], false),
            ("staff", &protected, true),
        ],
    );
    let rows = json!([
        ["GET /about", 200, {"body": "about.html"}],
        ["GET /", 200, {"body": "index.html"}],
        ["GET /report.html", 401, {}],
        ["GET /report", 404, {}],
        ["HEAD /report", 404, {}],
        ["GET /report.html.gz", 404, {}],
        ["GET /plan.html", 404, {}],
        ["GET /docs/", 404, {}],
        ["GET /team/index.html", 404, {}],
    ]);
    assert_responses(&gateway, rows).await;
}

#[tokio::test]
async fn listings_omit_what_another_route_protects() {
    let names = "a.txt plan.txt team/a.txt docs/a.txt docs/plan.txt";
    let site = names
        .split(' ')
        .fold(TestDir::new(), |dir, name| dir.file(name, name));
    let listing = files(json!({"root": site.path(), "listing": true}));
    let protected = ["/plan.txt", "/team/**", "/docs/plan.txt"];
    let routes = json!([
        {"name": "all", "paths": ["/**"], "plugins": [listing]},
        {"name": "staff", "paths": protected, "plugins": ["key-auth", listing]},
    ]);
    let gateway =
        TestGateway::start(json!({"namespaces": [{"name": "default"}], "routes": routes}));
    for (path, expected) in [("/", "docs/ a.txt"), ("/docs/", "../ a.txt")] {
        let page = call(gateway.addr(), "GET", path, &[], None).await.text();
        let names: Vec<_> = page.split('"').skip(1).step_by(2).collect();
        assert_eq!(names.join(" "), expected);
    }
}

#[tokio::test]
async fn public_exception_to_protected_route_keeps_its_files() {
    let site = site_dir();
    let gateway = serve_site(
        &site,
        &[("all", &["/**"], true), ("open", &["/", "/about"], false)],
    );
    let rows = json!([
        ["GET /", 200, {"body": "index.html"}],
        ["GET /about", 200, {"body": "about.html"}],
        ["GET /report", 401, {}],
    ]);
    assert_responses(&gateway, rows).await;
}
