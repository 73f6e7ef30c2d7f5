//! Tests of the records that a plugin stores, and of their change events. Most tests use the
//! `blocklist` example, which has a record for each blocked IP address and responds to it with 403.

use super::blocklist::Blocklist;
use super::*;
use dgate::Guard;
use dgate_tests::client::{DEADLINE, poll_until};
use dgate_tests::gateway::call;
use dgate_tests::process::TestDir;
use std::net::SocketAddr;
use std::path::Path;

/// The Admin endpoint that lists the blocked addresses.
const ADDRESS_LIST: &str = "/api/v1/plugin/blocklist/address";
/// The Admin path of the record that blocks the test's own IP address.
const OWN_ADDRESS: &str = "/api/v1/plugin/blocklist/address/127.0.0.1";

fn blocklist_routes(names: &[&str]) -> Value {
    let guarded = |name: &&str| hello_route(name, vec![json!({"name": "blocklist"})]);
    json!({"routes": names.iter().map(guarded).collect::<Vec<_>>()})
}

#[tokio::test]
async fn applies_record_changes_to_all_instances() {
    let gateway = with_plugin::<Blocklist>(blocklist_routes(&["a", "b"]));
    let status = async |path: &str| get(gateway.addr(), path).await.status;
    assert_eq!(gateway.admin("PUT", OWN_ADDRESS, None).await.status, 204);
    assert_eq!([status("/a").await, status("/b").await], [403, 403]);

    assert_eq!(gateway.admin("DELETE", OWN_ADDRESS, None).await.status, 204);
    assert_eq!([status("/a").await, status("/b").await], [200, 200]);
}

#[tokio::test]
async fn keeps_records_when_all_instances_are_pruned() {
    let gateway = with_plugin::<Blocklist>(blocklist_routes(&["a", "b"]));
    let status = async |path: &str| get(gateway.addr(), path).await.status;
    gateway.admin("PUT", OWN_ADDRESS, None).await;
    let without_plugin = json!({"routes": [hello_route("a", vec![])]});
    let path = "/api/v1/apply?prune=true";
    assert_eq!(
        gateway
            .admin("POST", path, Some(without_plugin))
            .await
            .status,
        200
    );

    // `/a` has lost the plugin, and the new instance at `/c` finds the record.
    gateway.apply(blocklist_routes(&["c"])).await;
    assert_eq!([status("/a").await, status("/c").await], [200, 403]);
}

#[tokio::test]
async fn accepts_repeated_deletion_of_record() {
    let gateway = with_plugin::<Blocklist>(blocklist_routes(&["a"]));
    gateway.admin("PUT", OWN_ADDRESS, None).await;
    for _ in 0..2 {
        assert_eq!(gateway.admin("DELETE", OWN_ADDRESS, None).await.status, 204);
        assert_eq!(get(gateway.addr(), "/a").await.status, 200);
    }
}

#[tokio::test]
async fn writes_record_without_new_revision() {
    let gateway = with_plugin::<Blocklist>(blocklist_routes(&["a"]));
    let revision = gateway.control().state().revision();
    gateway.admin("PUT", OWN_ADDRESS, None).await;
    assert_eq!(gateway.control().state().revision(), revision);
}

#[tokio::test]
async fn hides_records_from_resource_api() {
    let gateway = with_plugin::<Blocklist>(blocklist_routes(&["a"]));
    gateway.admin("PUT", OWN_ADDRESS, None).await;
    // Records are stored in the namespace `plugins.dgate.internal`.
    for kind in ["document", "collection", "namespace", "export"] {
        let response = gateway.admin("GET", &format!("/api/v1/{kind}"), None).await;
        assert_eq!(response.status, 200);
        assert!(!response.text().contains("dgate.internal"), "{kind}");
    }
}

#[tokio::test]
async fn rejects_namespace_that_is_reserved_for_records() {
    let gateway = with_plugin::<Blocklist>(blocklist_routes(&["a"]));
    gateway.admin("PUT", OWN_ADDRESS, None).await;
    let reserved_namespace = "/api/v1/namespace/plugins.dgate.internal";
    assert_eq!(
        gateway
            .admin("PUT", reserved_namespace, Some(json!({})))
            .await
            .status,
        422
    );
}

#[tokio::test]
async fn does_not_count_records_in_document_pages() {
    let gateway = with_plugin::<Blocklist>(blocklist_routes(&["a"]));
    gateway.admin("PUT", OWN_ADDRESS, None).await;
    gateway
        .admin("PUT", &format!("{ADDRESS_LIST}/10.0.0.1"), None)
        .await;

    // If the two records counted as documents, a page of one would have a next page.
    let page = gateway.admin("GET", "/api/v1/document?limit=1", None).await;
    assert!(page.json()["next"].is_null(), "{}", page.text());
}

#[tokio::test]
async fn restores_records_from_backup() {
    let gateway = with_plugin::<Blocklist>(blocklist_routes(&["a"]));
    gateway.admin("PUT", OWN_ADDRESS, None).await;

    let restored = with_plugin::<Blocklist>(json!({}));
    let dir = TestDir::new().file("pass", "correct horse battery");
    let run_cli = |gateway: &TestGateway, args: &[&str]| {
        let url = format!("http://{}", gateway.admin_addr());
        let output = dir.run(&[args, &["--passphrase-file", "pass", "--admin", &url]].concat());
        assert_eq!(output.code, Some(0), "{}", output.stderr);
    };
    run_cli(&gateway, &["export", "--with-secrets", "backup"]);
    run_cli(&restored, &["apply", "-f", "backup"]);
    assert_eq!(get(restored.addr(), "/a").await.status, 403);
}

/// Panics at each event. Its Admin endpoint writes 7 to the record that the path names, and
/// responds with the stored value and whether it expires.
struct PanicsOnEvent {
    _events: dgate::plugin::Subscription,
}

#[plugin]
impl Plugin for PanicsOnEvent {
    const NAME: &'static str = "panicking";
    type Config = ();
    fn new((): (), setup: &Setup) -> Result<Self, BoxError> {
        let records = setup.records();
        let events = records.watch(|_| panic!("panicking"))?;
        setup.admin(move |req| {
            let records = records.clone();
            let id = req.uri().path()[1..].to_owned();
            async move {
                let day = std::time::Duration::from_secs(86_400);
                records.put(&id, 7, Some(day)).await?;
                let record = records.get(&id)?.unwrap();
                Ok(format!("{} {}", record.data, record.expires_at.is_some()))
            }
        });
        Ok(Self { _events: events })
    }
    fn guard(&self, _: &Exchange, _: &mut Request) -> Flow<Guard> {
        Ok(Guard::Passed)
    }
}

#[tokio::test]
async fn writes_records_after_event_callback_panics() {
    let routes = [hello_route("a", vec![json!({"name": "panicking"})])];
    let gateway = with_plugin::<PanicsOnEvent>(json!({"routes": routes}));
    let path = |id: &str| format!("/api/v1/plugin/panicking/{id}");
    // The first write causes a panic. The response is the stored value and whether it expires.
    for id in ["one", "two"] {
        assert_eq!(gateway.admin("PUT", &path(id), None).await.text(), "7 true");
    }
}

#[tokio::test]
async fn rejects_record_id_above_256_bytes() {
    let routes = [hello_route("a", vec![json!({"name": "panicking"})])];
    let gateway = with_plugin::<PanicsOnEvent>(json!({"routes": routes}));
    let too_long = format!("/api/v1/plugin/panicking/{}", "x".repeat(257));
    assert_eq!(gateway.admin("PUT", &too_long, None).await.status, 422);
}

/// A node of a cluster in this process. It ends on drop.
struct Node {
    proxy: SocketAddr,
    admin: SocketAddr,
    cluster: SocketAddr,
    task: tokio::task::JoinHandle<dgate::Result<()>>,
}

impl Node {
    /// Starts a node that joins `seed`, or bootstraps a new cluster without one.
    async fn start(folder: &Path, id: u8, seed: Option<&Self>) -> Self {
        // Other tests do not use these loopback addresses, so the ports stay free.
        let [proxy, admin, cluster] = [1, 2, 3].map(|last| {
            let any = SocketAddr::from(([127, 31, id, last], 0));
            std::net::TcpListener::bind(any)
                .unwrap()
                .local_addr()
                .unwrap()
        });
        let mut config = json!({
            "node": {"id": id}, "storage": {"path": folder.join(id.to_string())},
            "proxy": {"listen": proxy, "workers": 1, "plugins": [{"name": "blocklist"}]},
            "admin": {"listen": admin}, "log": {"level": "error", "access": false},
            "cluster": {"listen": cluster, "secret": "a secret of the test cluster"},
        });
        match seed {
            Some(seed) => config["cluster"]["seeds"] = json!([seed.cluster]),
            None => config["cluster"]["bootstrap"] = true.into(),
        }
        let program = DGate::builder().plugin::<Blocklist>();
        let task = tokio::spawn(program.loaded(loaded(json!({}), config)).run());
        poll_until(3 * DEADLINE, "readiness", async || {
            tokio::net::TcpStream::connect(admin).await.is_ok()
                && call(admin, "GET", "/readyz", &[], None).await.status == 200
        })
        .await;
        Self {
            proxy,
            admin,
            cluster,
            task,
        }
    }

    /// Retries a write until it succeeds, because writes can fail while the membership changes.
    async fn write(&self, method: &str, path: &str, body: Option<Value>) {
        poll_until(3 * DEADLINE, path, async || {
            call(self.admin, method, path, &[], body.clone())
                .await
                .status
                < 300
        })
        .await;
    }

    /// The blocked addresses, one per line.
    async fn list(&self) -> String {
        call(self.admin, "GET", ADDRESS_LIST, &[], None)
            .await
            .text()
            .to_string()
    }

    async fn wait_for_list(&self, expected: &str) {
        poll_until(3 * DEADLINE, expected, async || {
            self.list().await == expected
        })
        .await;
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.task.abort();
    }
}

#[tokio::test]
async fn delivers_events_to_every_node() {
    let folder = tempfile::tempdir().unwrap();
    let first = Node::start(folder.path(), 1, None).await;
    let routes = json!({"routes": [hello_route("a", vec![])]});
    first.write("POST", "/api/v1/apply", Some(routes)).await;
    first
        .write("PUT", &format!("{ADDRESS_LIST}/192.0.2.1"), None)
        .await;

    // A new node gets the earlier records with the state.
    let second = Node::start(folder.path(), 2, Some(&first)).await;
    second.wait_for_list("192.0.2.1\n").await;

    // A write on either node reaches the other one.
    second.write("PUT", OWN_ADDRESS, None).await;
    assert_eq!(second.list().await, "127.0.0.1\n192.0.2.1\n");
    first.wait_for_list("127.0.0.1\n192.0.2.1\n").await;
    assert_eq!(get(first.proxy, "/a").await.status, 403);

    first.write("DELETE", OWN_ADDRESS, None).await;
    second.wait_for_list("192.0.2.1\n").await;
    assert_eq!(get(second.proxy, "/a").await.status, 200);
}
