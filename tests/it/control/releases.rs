//! Tests that the binary opens the storage, backups and clusters of every earlier release.
//! `tests/data/README.md` describes the archives, and `upgrade.rs` tests the oldest one.

use dgate_tests::client::{self, DEADLINE, poll_until};
use dgate_tests::gateway::call;
use dgate_tests::process::{Process, TestDir};
use dgate_tests::upstream::TestUpstream;
use serde_json::{Value, json};
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use tempfile::TempDir;
use tokio::net::TcpSocket;

use super::webhook_relay as relay;

/// An archive that an earlier release has written, and what to expect from it.
struct Release {
    archive: &'static str,
    /// The storage directories in the archive's folder `single`. All contain the same state.
    storages: &'static [&'static str],
    /// The number of nodes in the archive's folder `cluster`.
    nodes: usize,
    /// The export that matches the backup.
    backup_export: &'static str,
    /// How many of that export's documents the backup contains, if not all.
    backup_documents: Option<usize>,
    /// A request that succeeds only if the gateway can decrypt the stored secrets or credentials,
    /// which the Admin API does not show.
    request: &'static str,
    /// Text that the body of the response to `request` must contain.
    response: &'static str,
}

const RELEASES: [Release; 9] = [
    Release {
        archive: "format-2",
        storages: &["data"],
        nodes: 3,
        backup_export: "export.json",
        backup_documents: None,
        request: "GET /who HTTP/1.1\r\nHost: shop.test\r\napikey: ann-key-0123456789\r\n\r\n",
        response: "s3cret-after-rotation",
    },
    Release {
        archive: "format-3",
        storages: &["data"],
        nodes: 3,
        backup_export: "export.json",
        backup_documents: None,
        request: "GET /env HTTP/1.1\r\nHost: www.shop.test\r\n\r\n",
        response: r#""token":"rotated""#,
    },
    Release {
        archive: "format-4",
        storages: &["data"],
        nodes: 3,
        backup_export: "export.json",
        backup_documents: None,
        request: "GET /api HTTP/1.1\r\nHost: site.test\r\n\r\n",
        response: r#""token":"deployed-secret""#,
    },
    Release {
        archive: "format-5",
        storages: &["data", "torn"],
        nodes: 4,
        backup_export: "export.json",
        backup_documents: Some(10),
        request: "GET /set HTTP/1.1\r\nHost: x.test\r\n\r\n",
        response: "x-token: made-up-token",
    },
    Release {
        archive: "format-6",
        storages: &["data", "clean"],
        nodes: 3,
        backup_export: "backup.json",
        backup_documents: None,
        request: "GET /partner HTTP/1.1\r\nHost: x.test\r\nx-token: a-made-up-token\r\n\r\n",
        response: "x-consumer-username: acme",
    },
    Release {
        archive: "format-7",
        storages: &["data", "clean"],
        nodes: 3,
        backup_export: "export.json",
        backup_documents: None,
        request: "GET /v1/teas?limit=2 HTTP/1.1\r\nHost: x.test\r\nx-api-key: ann-portal-key\r\n\r\n",
        response: "x-consumer-username: ann",
    },
    Release {
        archive: "format-8",
        storages: &["data", "clean"],
        nodes: 3,
        backup_export: "export.json",
        backup_documents: None,
        request: "GET /overage HTTP/1.1\r\nHost: x.test\r\napikey: ann-key-0123456789\r\n\r\n",
        response: "x-consumer-username: ann",
    },
    FORMAT_9,
    FORMAT_10,
];

const FORMAT_9: Release = Release {
    archive: "format-9",
    storages: &["data", "clean"],
    nodes: 3,
    backup_export: "export.json",
    backup_documents: None,
    request: "GET /shop HTTP/1.1\r\nHost: x.test\r\napikey: shared-key-0123456789\r\n\r\n",
    response: "x-consumer-username: shop-admin",
};

const FORMAT_10: Release = Release {
    archive: "format-10",
    storages: &["data", "clean"],
    nodes: 3,
    backup_export: "export.json",
    backup_documents: None,
    request: "GET /token HTTP/1.1\r\nHost: x.test\r\napikey: ann-key-0123456789\r\n\r\n",
    response: "x-token: token-2",
};

/// The key of the Admin API in every archive.
const ADMIN_KEY: &str = "ops-key-0123456789";

/// The upstream that the requests in [`RELEASES`] reach.
const UPSTREAM: &str = "127.0.5.1:19091";

/// Other upstreams, webhooks and certificate authorities that the stored resources name.
const CLOSED_PORTS: [&str; 10] = [
    "127.0.0.1:19092",
    "127.0.0.1:25900",
    "127.0.0.1:25901",
    "127.0.0.1:25902",
    "127.0.0.1:25903",
    "127.0.0.1:25904",
    "127.0.3.1:19091",
    "127.0.4.1:19091",
    "127.0.5.1:19092",
    "127.0.5.1:19093",
];

#[tokio::test]
async fn opens_storage_of_each_release() {
    let _addresses = StoredAddresses::reserve();
    for release in &RELEASES {
        let unpacked = release.unpack();
        let folder = unpacked.path().join("single");
        for storage in release.storages {
            let gateway = serve(&folder, storage);
            assert_recorded_state(&gateway, &folder).await;
            release.assert_serves_encrypted_values(&gateway).await;
            assert!(accepts_a_write(&gateway).await);
        }
    }
}

#[tokio::test]
async fn restores_backup_of_each_release() {
    let _addresses = StoredAddresses::reserve();
    for release in &RELEASES {
        let unpacked = release.unpack();
        let folder = unpacked.path().join("single");
        // The storage directory `restored` is new, so the stored state is not used.
        let gateway = serve(&folder, "restored");
        // The configuration file creates a route that was deleted before the backup.
        restore(&gateway, &folder, &["--prune"]);

        let mut export = read_json(folder.join(release.backup_export));
        if let Some(count) = release.backup_documents {
            export["documents"].as_array_mut().unwrap().truncate(count);
        }
        assert_contains(
            &stable_export(&gateway).await,
            &without_relay(export),
            "export",
        );
        release.assert_serves_encrypted_values(&gateway).await;
    }
}

#[tokio::test]
async fn resumes_cluster_of_each_release() {
    let _addresses = StoredAddresses::reserve();
    for release in &RELEASES {
        let unpacked = release.unpack();
        let folder = unpacked.path().join("cluster");
        let nodes: Vec<Process> = (1..=release.nodes)
            .map(|number| serve(&folder.join(format!("node{number}")), "data"))
            .collect();
        // Node 3 was stopped first, so it needs entries from the old logs of the other nodes.
        let lagging = &nodes[2];
        poll_until(DEADLINE, "the same state on all nodes", async || {
            tokio::time::sleep(Duration::from_millis(100)).await;
            has_converged(&admin_get(lagging, "/api/v1/cluster").await, release.nodes)
        })
        .await;
        poll_until(DEADLINE, "a consistent read", async || {
            admin_get(lagging, "/api/v1/namespace?consistent=true").await["items"].is_array()
        })
        .await;
        assert_recorded_state(lagging, &folder).await;
        poll_until(DEADLINE, "a write", async || accepts_a_write(lagging).await).await;
    }
}

#[tokio::test]
async fn applies_the_write_that_release_3_5_left_after_a_handover() {
    let _addresses = StoredAddresses::reserve();
    let unpacked = FORMAT_9.unpack();
    let gateway = serve(&unpacked.path().join("single"), "data");
    poll_until(DEADLINE, "the second increment", async || {
        admin_get(&gateway, "/api/v1/document/default/counters/calls").await["data"] == 2
    })
    .await;
}

#[tokio::test]
async fn keeps_protections_beside_values_that_only_release_3_5_accepts() {
    let _addresses = StoredAddresses::reserve();
    let unpacked = FORMAT_9.unpack();
    let gateway = serve(&unpacked.path().join("outdated"), "data");
    for path in ["/newest", "/admin/users"] {
        for (header, status) in [("", 401), ("apikey: old-key-0123456789\r\n", 200)] {
            let request = format!("GET {path} HTTP/1.1\r\nHost: old.test\r\n{header}\r\n");
            let reply = client::send_raw(gateway.addr(), request.as_str()).await;
            assert_eq!(reply.status, status, "{request}");
        }
    }
    assert!(accepts_a_write(&gateway).await);
}

/// Asserts that the handlers in the outdated values of release 3.5 still follow the later checks.
async fn assert_handlers_are_protected(gateway: &Process) {
    let path = "/api/v1/route/old/function";
    poll_until(DEADLINE, "the setting", async || {
        admin_get(gateway, path).await["request_handlers"] == "last"
    })
    .await;
    for host in ["old.test", "function.test"] {
        for (header, status) in [("", 403), ("x-member: yes\r\n", 200)] {
            let request = format!("GET /function HTTP/1.1\r\nHost: {host}\r\n{header}\r\n");
            let reply = client::send_raw(gateway.addr(), request.as_str()).await;
            assert_eq!(reply.status, status, "{request}");
        }
    }
}

#[tokio::test]
async fn keeps_the_handler_order_of_release_3_5() {
    let _addresses = StoredAddresses::reserve();
    let unpacked = FORMAT_9.unpack();
    for folder in ["outdated", "outdated/declared"] {
        assert_handlers_are_protected(&serve(&unpacked.path().join(folder), "data")).await;
    }

    let folder = unpacked.path().join("outdated");
    let restored = serve(&folder, "restored");
    restore(&restored, &folder, &[]);
    assert_handlers_are_protected(&restored).await;

    let nodes = [1, 2, 3].map(|number| {
        serve(
            &unpacked.path().join(format!("cluster/node{number}")),
            "data",
        )
    });
    for node in &nodes {
        assert_handlers_are_protected(node).await;
    }
}

const ANN: &str = "apikey: ann-key-0123456789\r\n";
const EVE: &str = "apikey: eve-key-0123456789\r\n";
const MEMBER: &str = "x-member: yes\r\n";

/// Requests to the routes of release 4.0 whose lists have another order in new input, or are
/// rejected there: the path, the headers and the status. Each limit allows two requests.
const CHECKS_OF_RELEASE_4_0: [(&str, &str, u16); 20] = [
    // `[function, rate-limit, key-auth]`
    ("/limited", "", 401),
    ("/limited", ANN, 200),
    ("/limited", ANN, 429),
    // The service's modifier rejects a key that the route's `key-auth` hides.
    ("/modifier", "", 401),
    ("/modifier", ANN, 200),
    ("/modifier", EVE, 403),
    // The same, after the service's function.
    ("/function-modifier", "", 401),
    ("/function-modifier", ANN, 200),
    ("/function-modifier", EVE, 403),
    // The service's conditional `mock` stays public.
    ("/inherited-mock", "", 401),
    ("/inherited-mock/health", "", 200),
    // `[function, conditional mock, key-auth]`. Release 4.0 served the function for this header.
    ("/preview", "x-preview: 1\r\n", 401),
    ("/preview", "", 401),
    ("/preview", ANN, 200),
    // `[guard, rate-limit]`
    ("/guarded", "", 403),
    ("/guarded", MEMBER, 200),
    ("/guarded", MEMBER, 200),
    ("/guarded", MEMBER, 429),
    // `[function, check]` with `request_handlers: last`
    ("/last", "", 403),
    ("/last", MEMBER, 200),
];

async fn assert_checks_of_release_4_0(gateway: &Process) {
    for (path, headers, status) in CHECKS_OF_RELEASE_4_0 {
        let reply = proxy_get(gateway, path, headers).await;
        assert_eq!(reply.status, status, "{path} {headers}");
    }
    // `[function, response-transform, key-auth]`
    let redacted = proxy_get(gateway, "/redacted", ANN).await;
    assert_eq!(redacted.json(), json!({"page": "private"}));
}

/// The candidate of the paused rollout adds a route with `[function, rate-limit, key-auth]`.
async fn assert_checks_of_the_candidate(gateway: &Process) {
    for (key, status) in [("", 401), (ANN, 200), (ANN, 429)] {
        let headers = format!("x-candidate: yes\r\n{key}");
        let reply = proxy_get(gateway, "/candidate", &headers).await;
        assert_eq!(reply.status, status, "{headers}");
    }
}

#[tokio::test]
async fn keeps_the_checks_of_release_4_0() {
    let _addresses = StoredAddresses::reserve();
    let unpacked = FORMAT_10.unpack();
    let single = unpacked.path().join("single");
    // The second startup reads what the migration has written.
    for storage in ["data", "clean", "clean"] {
        let gateway = serve(&single, storage);
        assert_checks_of_release_4_0(&gateway).await;
        assert_checks_of_the_candidate(&gateway).await;
    }

    // The unchanged configuration file declares the routes.
    assert_checks_of_release_4_0(&serve(&unpacked.path().join("declared"), "data")).await;

    let restored = serve(&single, "restored");
    restore(&restored, &single, &[]);
    assert_checks_of_release_4_0(&restored).await;

    let cluster = unpacked.path().join("cluster");
    let nodes = [1, 2, 3].map(|number| serve(&cluster.join(format!("node{number}")), "data"));
    for node in &nodes {
        poll_until(DEADLINE, "the migration", async || {
            let route = admin_get(node, "/api/v1/route/default/limited").await;
            route["plugins"][1]["position"] == "migrated"
        })
        .await;
        assert_checks_of_release_4_0(node).await;
        assert_checks_of_the_candidate(node).await;
    }
}

#[tokio::test]
async fn relay_of_release_3_5_keeps_its_waiting_event() {
    let _addresses = StoredAddresses::reserve();
    let unpacked = FORMAT_9.unpack();
    let folder = unpacked.path().join("single");
    for storage in ["data", "restored"] {
        let gateway = serve(&folder, storage);
        if storage == "restored" {
            restore(&gateway, &folder, &[]);
        }
        let module = admin_get(&gateway, &format!("/api/v1/{}", relay::MODULE)).await;
        assert_eq!(module["consumes"][0]["max_retries"], 35);
        let messages = admin_get(&gateway, &format!("/api/v1/{}", relay::MESSAGES)).await;
        let message = &messages["items"][0];
        assert_eq!(message["data"]["id"], "first");
        assert!(
            message["delivery"]["attempts"].as_u64() >= Some(1),
            "{message}"
        );
    }
}

#[tokio::test]
async fn relay_keeps_its_schedule_until_the_last_member_is_upgraded() {
    let _addresses = StoredAddresses::reserve();
    // The archive of release 4.0 has no relay, and its stopped member would block a new one.
    let unpacked = FORMAT_9.unpack();
    let start = |number: u8| {
        serve(
            &unpacked.path().join(format!("cluster/node{number}")),
            "data",
        )
    };
    // Node 3 is stopped, so the member list still has its older release.
    let nodes = [1, 2].map(start);
    poll_until(2 * DEADLINE, "a write", async || {
        accepts_a_write(&nodes[0]).await
    })
    .await;

    let apply = async |file: Value| {
        let headers = [("x-dgate-key", ADMIN_KEY)];
        let applied = call(
            nodes[0].admin_addr(),
            "POST",
            "/api/v1/apply",
            &headers,
            Some(file),
        )
        .await;
        assert_eq!(applied.status, 200, "{}", applied.text());
    };
    let messages = format!("/api/v1/{}&consistent=true", relay::MESSAGES);
    let wait_for_messages = async |count: usize| {
        poll_until(4 * DEADLINE, "the job", async || {
            admin_get(&nodes[0], &messages).await["items"]
                .as_array()
                .map(Vec::len)
                == Some(count)
        })
        .await;
    };
    // The archive has one event, whose service is down.
    let repaired = TestUpstream::echo();
    apply(relay::short_file(&repaired)).await;
    wait_for_messages(0).await;
    assert_eq!(
        repaired.requests()[0].header("x-relay-event-id"),
        Some("first")
    );

    let service = TestUpstream::echo();
    let later = relay::in_half_an_hour();
    apply(relay::short_file(&service)).await;
    apply(json!({"documents": relay::events(later)})).await;
    let module = format!("/api/v1/{}?consistent=true", relay::MODULE);
    for (node, status) in nodes.iter().zip([202, 200]) {
        assert_eq!(
            admin_get(node, &module).await["schedule"],
            json!(["*/5 * * * * *"])
        );
        assert_eq!(relay::post_event(node.addr(), "before").await, status);
    }
    relay::assert_delivered(&service, &["before 1", "due 3"]).await;
    wait_for_messages(1).await;

    let last = start(3);
    for node in nodes.iter().chain([&last]) {
        poll_until(2 * DEADLINE, "the migration", async || {
            admin_get(node, &module).await["consumes"].is_array()
        })
        .await;
        relay::assert_kept_events(&admin_get(node, &messages).await, later);
    }
    assert_eq!(relay::post_event(last.addr(), "before").await, 200);
    assert_eq!(relay::post_event(last.addr(), "after").await, 202);
    relay::assert_delivered(&service, &["after 1", "before 1", "due 3"]).await;
}

impl Release {
    /// Extracts the archive into a temporary folder.
    fn unpack(&self) -> TempDir {
        let folder = TempDir::with_prefix(self.archive).unwrap();
        let archive = format!(
            "{}/data/{}.tar.gz",
            env!("CARGO_MANIFEST_DIR"),
            self.archive
        );
        let tar = Command::new("tar")
            .args(["-xzf", &archive, "-C"])
            .arg(folder.path())
            .status();
        assert!(tar.unwrap().success());
        folder
    }

    async fn assert_serves_encrypted_values(&self, gateway: &Process) {
        let body = client::send_raw(gateway.addr(), self.request).await.text();
        assert!(body.contains(self.response), "{}: {body}", self.archive);
    }
}

/// Exclusive use of the fixed addresses in the archives, so that a gateway reaches neither another
/// test's cluster nor an unrelated server.
struct StoredAddresses {
    _closed_ports: [TcpSocket; 10],
}

impl StoredAddresses {
    fn reserve() -> Self {
        // A file lock excludes other test processes. The upstream listens until this process exits,
        // so the lock is never released.
        let lock = File::open(concat!(env!("CARGO_MANIFEST_DIR"), "/data/README.md")).unwrap();
        lock.lock().unwrap();
        std::mem::forget(lock);

        let listener = bind(UPSTREAM).listen(64).unwrap();
        let upstream = axum::Router::new().fallback(echo_headers);
        tokio::spawn(async move { axum::serve(listener, upstream).await });
        Self {
            _closed_ports: CLOSED_PORTS.map(bind),
        }
    }
}

/// Binds a port without listening, so that it refuses connections.
fn bind(address: &str) -> TcpSocket {
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_reuseaddr(true).unwrap();
    if let Err(error) = socket.bind(address.parse().unwrap()) {
        panic!("the stored resources need {address}: {error}");
    }
    socket
}

async fn echo_headers(headers: http::HeaderMap) -> String {
    let lines = headers
        .iter()
        .map(|(name, value)| format!("{name}: {}\n", value.as_bytes().escape_ascii()));
    lines.collect()
}

/// Starts a gateway with the release's configuration file, on free ports.
fn serve(folder: &Path, storage: &str) -> Process {
    let config = folder.join("dgate.yaml");
    let storage = folder.join(storage);
    println!("opening {}", storage.display());
    TestDir::new()
        .env("DGATE_PROXY__LISTEN", "127.0.0.1:0")
        .env("DGATE_PROXY__TLS__LISTEN", "127.0.0.1:0")
        .env("DGATE_PROXY__WORKERS", "1")
        .env("DGATE_ADMIN__LISTEN", "127.0.0.1:0")
        .env("DGATE_LOG__LEVEL", "info")
        .env("DGATE_LOG__FORMAT", "json")
        .env("DGATE_STORAGE__PATH", storage.to_str().unwrap())
        .serve(&["-c", config.to_str().unwrap()])
}

/// Restores the backup in `folder`.
fn restore(gateway: &Process, folder: &Path, options: &[&str]) {
    let backup = folder.join("gate.backup");
    let passphrase = folder.join("passphrase.txt");
    let mut words = vec!["restore", backup.to_str().unwrap()];
    words.extend(["--passphrase-file", passphrase.to_str().unwrap()]);
    words.extend(options);
    let admin_url = format!("http://{}", gateway.admin_addr());
    let output = TestDir::new()
        .env("DGATE_ADMIN_API", &admin_url)
        .env("DGATE_ADMIN_KEY", ADMIN_KEY)
        .run(&words);
    assert_eq!(output.code, Some(0), "{output:?}");
}

/// Each of the `headers` ends with a line break.
async fn proxy_get(gateway: &Process, path: &str, headers: &str) -> client::Reply {
    let request = format!("GET {path} HTTP/1.1\r\nHost: x.test\r\n{headers}\r\n");
    client::send_raw(gateway.addr(), request.as_str()).await
}

async fn admin_get(gateway: &Process, path: &str) -> Value {
    let headers = [("x-dgate-key", ADMIN_KEY)];
    call(gateway.admin_addr(), "GET", path, &headers, None)
        .await
        .json()
}

/// The export without the documents of a webhook relay, which changes them as soon as it runs.
async fn stable_export(gateway: &Process) -> Value {
    let mut export = admin_get(gateway, "/api/v1/export").await;
    if let Some(Value::Array(documents)) = export.get_mut("documents") {
        documents.retain(|document| {
            let collection = document["collection"].as_str().unwrap();
            !collection.starts_with("webhook-relay")
        });
    }
    without_relay(export)
}

/// Removes the module and the collections that the migration of the shipped webhook relay changes.
fn without_relay(mut response: Value) -> Value {
    let collections = ["queue", "dead", "replay"].map(|name| format!("webhook-relay-{name}"));
    for list in ["modules", "collections", "items"] {
        if let Some(Value::Array(items)) = response.get_mut(list) {
            items.retain(|item| {
                item["package"] != "dgate/webhook-relay"
                    && !collections.iter().any(|name| item["name"] == *name)
            });
        }
    }
    response
}

async fn accepts_a_write(gateway: &Process) -> bool {
    let headers = [("x-dgate-key", ADMIN_KEY)];
    let path = "/api/v1/namespace/upgraded";
    let response = call(gateway.admin_addr(), "PUT", path, &headers, Some(json!({}))).await;
    response.status == 200 || response.status == 201
}

/// Whether all nodes are reachable and have the same state hash.
fn has_converged(status: &Value, node_count: usize) -> bool {
    let Some(nodes) = status["nodes"].as_array() else {
        return false;
    };
    nodes.len() == node_count
        && nodes
            .iter()
            .all(|node| node["reachable"] == true && node["state_hash"] == nodes[0]["state_hash"])
}

/// Compares the Admin API's responses with the responses that the release gave.
async fn assert_recorded_state(gateway: &Process, folder: &Path) {
    let export = without_relay(read_json(folder.join("export.json")));
    assert_contains(&stable_export(gateway).await, &export, "export");

    // `answers.json` contains groups of responses, each of which maps a path to its response.
    let groups = read_json(folder.join("answers.json"));
    for responses in groups.as_object().unwrap().values() {
        for (path, recorded) in responses.as_object().unwrap() {
            let actual = without_relay(admin_get(gateway, path).await);
            assert_contains(&actual, &without_relay(recorded.clone()), path);
        }
    }
}

/// Asserts equality, except that a later release may add fields to objects.
fn assert_contains(actual: &Value, recorded: &Value, path: &str) {
    match (actual, recorded) {
        (Value::Object(actual), Value::Object(recorded)) => {
            for (name, value) in recorded {
                assert!(actual.contains_key(name), "{path} lacks `{name}`");
                assert_contains(&actual[name], value, &format!("{path}/{name}"));
            }
        }
        (Value::Array(actual), Value::Array(recorded)) => {
            assert_eq!(actual.len(), recorded.len(), "the length of {path}");
            for (index, value) in recorded.iter().enumerate() {
                assert_contains(&actual[index], value, &format!("{path}/{index}"));
            }
        }
        _ => assert_eq!(actual, recorded, "{path}"),
    }
}

fn read_json(path: PathBuf) -> Value {
    serde_json::from_slice(&fs::read(path).unwrap()).unwrap()
}
