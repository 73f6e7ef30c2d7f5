//! Tests of changed configuration files, which are applied by SIGHUP or at the next startup.

use dgate_tests::client::{Conn, DEADLINE, Reply, get, poll_until};
use dgate_tests::gateway::{call, proxy_to};
use dgate_tests::process::Process;
use dgate_tests::upstream::TestUpstream;
use serde_json::{Value, json};

/// A file with a route for `path`, whose responses have `generation` in `X-Gen`.
fn generation_file(upstream: &TestUpstream, generation: &str, path: &str) -> Value {
    let mut bundle = proxy_to(upstream.url());
    bundle["routes"][0]["paths"] = json!([path]);
    json!({"proxy": {"response_headers": {"X-Gen": generation}, "limits": {"max_uri": "100"}}, "resources": bundle})
}

async fn get_on(conn: &mut Conn, path: &str) -> Reply {
    conn.send(format!("GET {path} HTTP/1.1\r\nHost: h\r\n\r\n"))
        .await;
    conn.read_response().await
}

#[tokio::test]
async fn sighup_applies_valid_file_to_open_connection() {
    let upstream = TestUpstream::echo();
    let process = Process::start(generation_file(&upstream, "1", "/one"));
    let mut conn = Conn::open(process.addr()).await;
    let reply = get_on(&mut conn, "/one").await;
    assert_eq!((reply.status, reply.header("x-gen")), (200, Some("1")));

    process.reload(generation_file(&upstream, "2", "/two"));
    process.wait_for_line("configuration file reloaded");
    let reply = get_on(&mut conn, "/two").await;
    assert_eq!((reply.status, reply.header("x-gen")), (200, Some("2")));
    let reply = get_on(&mut conn, "/one").await;
    assert_eq!((reply.status, reply.header("x-gen")), (404, Some("2")));
}

#[tokio::test]
async fn sighup_with_invalid_file_keeps_serving_and_reports_rejection() {
    let upstream = TestUpstream::echo();
    let process = Process::start(generation_file(&upstream, "1", "/one"));
    let mut conn = Conn::open(process.addr()).await;
    // The last valid file differs from the one at startup.
    process.reload(generation_file(&upstream, "2", "/two"));
    process.wait_for_line("configuration file reloaded");

    let mut unknown_field = generation_file(&upstream, "3", "/three");
    unknown_field["proxy"]["listne"] = json!([]);
    let mut missing_service = generation_file(&upstream, "4", "/four");
    missing_service["resources"]["routes"][0]["service"] = json!("ghost");
    let mut unknown_plugin = generation_file(&upstream, "5", "/five");
    unknown_plugin["proxy"]["plugins"] = json!([{"name": "no-such-plugin"}]);
    for (invalid_config, expected_text) in [
        (unknown_field, "listne"),
        (missing_service, "ghost"),
        (unknown_plugin, "no-such-plugin"),
    ] {
        process.reload(invalid_config);
        process.wait_for_line(expected_text);
        let reply = get_on(&mut conn, "/two").await;
        assert_eq!(
            (reply.status, reply.header("x-gen")),
            (200, Some("2")),
            "{expected_text}"
        );
        let ready = call(process.admin_addr(), "GET", "/readyz", &[], None).await;
        assert_eq!(ready.status, 200, "{expected_text}");
    }

    // `/readyz` reports the last rejection.
    poll_until(DEADLINE, "the rejection in /readyz", async || {
        let ready = call(process.admin_addr(), "GET", "/readyz", &[], None).await;
        let check = ready.json()["checks"]["configuration"].clone();
        check
            .as_str()
            .is_some_and(|text| text.contains("no-such-plugin"))
    })
    .await;
}

#[tokio::test]
async fn sighup_keeps_admin_api_changes() {
    let upstream = TestUpstream::echo();
    let mut bundle = proxy_to(upstream.url());
    bundle["routes"][0]["paths"] = json!(["/file"]);
    let process = Process::start(json!({"resources": bundle}));
    let route = json!({"paths": ["/added"], "service": "svc"});
    let path = "/api/v1/route/default/added";
    let put = call(process.admin_addr(), "PUT", path, &[], Some(route)).await;
    assert_eq!(put.status, 201, "{}", put.text());

    process.signal("HUP");
    process.wait_for_line("configuration file reloaded");
    let stored = call(process.admin_addr(), "GET", path, &[], None).await;
    assert_eq!(stored.status, 200, "{}", stored.text());
    for path in ["/file", "/added"] {
        assert_eq!(get(process.addr(), path).await.status, 200, "{path}");
    }
}

#[tokio::test]
async fn sighup_deletes_namespaces_removed_from_file() {
    let upstream = TestUpstream::echo();
    let bundle = proxy_to(upstream.url());
    let mut with_old_namespace = bundle.clone();
    for (kind, item) in [
        ("namespaces", json!({"name": "old"})),
        (
            "services",
            json!({"namespace": "old", "name": "svc", "urls": [upstream.url()]}),
        ),
        (
            "routes",
            json!({"namespace": "old", "name": "r", "paths": ["/old"], "service": "svc"}),
        ),
    ] {
        with_old_namespace[kind].as_array_mut().unwrap().push(item);
    }
    let process = Process::start(json!({"resources": with_old_namespace}));
    let admin = process.admin_addr();
    // This namespace was never in the file, so it stays.
    let manual_namespace = "/api/v1/namespace/made";
    assert_eq!(
        call(admin, "PUT", manual_namespace, &[], Some(json!({})))
            .await
            .status,
        201
    );
    let status = async |path: &str| call(admin, "GET", path, &[], None).await.status;
    assert_eq!(status("/api/v1/route/old/r").await, 200);

    process.reload(json!({"resources": bundle}));
    process.wait_for_line("configuration file reloaded");
    for path in ["namespace/old", "service/old/svc", "route/old/r"] {
        assert_eq!(status(&format!("/api/v1/{path}")).await, 404, "{path}");
    }
    for path in [manual_namespace, "/api/v1/route/default/all"] {
        assert_eq!(status(path).await, 200, "{path}");
    }
}

/// A file with storage, and without resources.
fn file_without_resources() -> Value {
    json!({"version": 1, "storage": {"path": "data"}, "log": {"format": "json"},
        "proxy": {"listen": "127.0.0.1:0"}, "admin": {"listen": "127.0.0.1:0"}})
}

/// A file with a secret and a document. A reload keeps both, so it cannot delete the namespaces and
/// the collection that contain them.
fn file_with_undeletable_resources() -> Value {
    let mut file = file_without_resources();
    file["resources"] = json!({
        "namespaces": [{"name": "default"}, {"name": "cfg"}, {"name": "doc"}],
        "secrets": [{"namespace": "cfg", "name": "k", "data": "hush"}],
        "services": [{"namespace": "cfg", "name": "svc", "urls": ["http://127.0.0.1:9"]}],
        "collections": [{"namespace": "doc", "name": "col"}, {"namespace": "doc", "name": "empty"}],
        "documents": [{"namespace": "doc", "collection": "col", "id": "a", "data": 1}],
    });
    file
}

fn assert_warns_about_undeletable_resources(process: &Process) {
    for (kind, name, blocked_by) in [
        ("namespace", "cfg", "secret `cfg/k`"),
        ("collection", "col", "documents"),
        ("namespace", "doc", "collection `doc/col`"),
    ] {
        let found = process.output().lines().any(|line| {
            let line: Value = serde_json::from_str(line).unwrap_or_default();
            line["level"] == "WARN"
                && line["kind"] == kind
                && line["name"] == name
                && line["detail"].as_str().unwrap().contains(blocked_by)
        });
        assert!(found, "{kind} {name}: {}", process.output());
    }
}

async fn assert_only_undeletable_resources_remain(process: &Process) {
    for (path, status) in [
        ("namespace/cfg", 200),
        ("secret/cfg/k", 200),
        ("service/cfg/svc", 404),
        ("document/doc/col/a", 200),
        ("collection/doc/empty", 404),
        ("namespace/default", 404),
    ] {
        let path = format!("/api/v1/{path}");
        let response = call(process.admin_addr(), "GET", &path, &[], None).await;
        assert_eq!(response.status, status, "{path}");
    }
}

#[tokio::test]
async fn undeletable_resources_do_not_prevent_startup() {
    let dir = Process::start(file_with_undeletable_resources()).kill();
    dir.write("dgate.yaml", &file_without_resources().to_string());
    let process = dir.serve(&[]);
    assert_warns_about_undeletable_resources(&process);
    assert_only_undeletable_resources_remain(&process).await;
}

#[tokio::test]
async fn sighup_keeps_undeletable_resources_with_one_warning() {
    let process = Process::start(file_with_undeletable_resources());
    process.reload(file_without_resources());
    process.wait_for_line("configuration file reloaded");
    assert_warns_about_undeletable_resources(&process);
    assert_only_undeletable_resources_remain(&process).await;

    // The next startup does not repeat the warning.
    let process = process.kill().serve(&[]);
    assert!(
        !process.output().contains("was not deleted"),
        "{}",
        process.output()
    );
}

#[tokio::test]
async fn applies_global_plugins_atomically_with_resources() {
    let upstream = TestUpstream::echo();
    let config = |plugins: Value, secret: Option<(&str, &str)>| {
        let mut bundle = proxy_to(upstream.url());
        if let Some((name, data)) = secret {
            bundle["secrets"] = json!([{"name": name, "data": data}]);
        }
        json!({"version": 1, "storage": {"path": "data"}, "log": {"format": "json"}, "admin": {"listen": "127.0.0.1:0"},
            "proxy": {"listen": "127.0.0.1:0", "workers": 1, "plugins": plugins}, "resources": bundle})
    };
    // `X-Stamp` shows which version of the global plugins and the secret is active.
    let stamp_plugins = |text: &str| json!([{"name": "response-transform", "config": {"add": {"headers": {"X-Stamp": text}}}}]);
    let served_stamp = async |process: &Process| {
        let response = get(process.addr(), "/").await;
        assert_eq!(response.status, 200, "{}", response.text());
        response.header("x-stamp").map(str::to_owned)
    };
    let process = Process::start(config(json!([]), None));
    assert_eq!(served_stamp(&process).await, None);

    // One edit adds a plugin and the secret that it needs.
    process.reload(config(stamp_plugins("${secret:g}"), Some(("g", "one"))));
    process.wait_for_line("configuration file reloaded");
    assert_eq!(served_stamp(&process).await.as_deref(), Some("one"));

    // Invalid resources hold back valid plugins.
    let mut invalid = config(stamp_plugins("plain"), None);
    invalid["resources"]["routes"][0]["service"] = json!("ghost");
    process.reload(invalid);
    process.wait_for_line("ghost");
    assert_eq!(served_stamp(&process).await.as_deref(), Some("one"));

    // Invalid plugins hold back valid resources.
    process.reload(config(stamp_plugins("${secret:h}"), Some(("g", "two"))));
    let line = process.wait_for_line("secret `h` does not exist");
    assert!(line.contains("proxy.plugins"), "{line}");
    assert_eq!(served_stamp(&process).await.as_deref(), Some("one"));

    // Startup also applies plugins and resources together, so it needs no older revision.
    let dir = process.kill();
    let last = config(stamp_plugins("${secret:h}"), Some(("h", "three")));
    dir.write("dgate.yaml", &last.to_string());
    let process = dir.serve(&[]);
    assert_eq!(served_stamp(&process).await.as_deref(), Some("three"));
    assert!(
        !process.output().contains("older revision"),
        "{}",
        process.output()
    );
}

#[tokio::test]
async fn sighup_applies_admin_settings() {
    let config = |watch_only: bool, max_body: &str| json!({"admin": {"watch_only": watch_only, "max_body": max_body}});
    let process = Process::start(config(false, "8MiB"));
    let put_namespace = async || {
        let body = json!({"tags": ["x".repeat(2000)]});
        call(
            process.admin_addr(),
            "PUT",
            "/api/v1/namespace/n",
            &[],
            Some(body),
        )
        .await
        .status
    };
    assert_eq!(put_namespace().await, 201);
    for (watch_only, max_body, status) in [
        // The Admin API is read-only.
        (true, "8MiB", 403),
        // The tag of 2,000 bytes exceeds the limit.
        (false, "1KiB", 413),
        // The existing namespace is updated.
        (false, "1MiB", 200),
    ] {
        process.reload(config(watch_only, max_body));
        poll_until(DEADLINE, "the new settings", async || {
            put_namespace().await == status
        })
        .await;
    }
}

#[tokio::test]
async fn sighup_warns_about_changes_that_need_restart() {
    let process = Process::start(json!({"storage": "none"}));
    process.reload(
        json!({"log": {"format": "text"}, "storage": {"path": "data", "lock_timeout": "1s"},
        "admin": {"listen": "127.0.0.1:9"}, "proxy": {"workers": 1}}),
    );
    for setting in ["log.format", "storage", "admin.listen", "proxy.workers"] {
        process.wait_for_line(&format!("{setting} has changed: restart"));
    }
    process.wait_for_line("configuration file reloaded");

    // An unchanged setting causes no warning.
    assert!(
        !process.output().contains("admin.tls has changed"),
        "{}",
        process.output()
    );
}
