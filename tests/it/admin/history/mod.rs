//! Tests of the history: undo, the conditions of rollbacks, filters, the stream and the commands
//! for them.

mod streams;

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use dgate_tests::client::{DEADLINE, Reply};
use dgate_tests::fixtures::route;
use dgate_tests::gateway::call;
use dgate_tests::process::{PROCESS_TIMEOUT, Process, TestDir};
use serde_json::{Value, json};

use crate::client::{assert_exit_code, assert_fails, assert_succeeds, client, json_output};

const OPS: &str = "the-key-of-ops-1234567890";
const SHOP: &str = "the-key-of-shop-1234567890";
const GUEST: &str = "the-key-of-guest-1234567890";

/// Revision 1 has the namespaces `shop` and `blog`, with a service `api` each.
fn config() -> Value {
    let api = |namespace| json!({"namespace": namespace, "name": "api", "urls": ["http://a"]});
    json!({
        "proxy": {"workers": 1},
        "admin": {"auth": {"type": "key", "keys": [
            {"name": "ops", "key": OPS},
            {"name": "shop", "key": SHOP, "namespaces": ["shop"]},
            {"name": "guest", "key": GUEST, "role": "viewer"},
        ]}},
        "resources": {"namespaces": [{"name": "shop"}, {"name": "blog"}], "services": [api("shop"), api("blog")]},
    })
}

struct Site(Process);

impl Site {
    fn start() -> Self {
        Self(Process::start(config()))
    }

    async fn call_as(&self, key: &str, method: &str, path: &str, body: Option<Value>) -> Reply {
        let path = format!("/api/v1/{path}");
        call(
            self.0.admin_addr(),
            method,
            &path,
            &[("X-DGate-Key", key)],
            body,
        )
        .await
    }

    async fn read(&self, key: &str, path: &str) -> Value {
        ok(self.call_as(key, "GET", path, None).await)
    }

    async fn post(&self, path: &str, body: Value) -> Value {
        ok(self.call_as(OPS, "POST", path, Some(body)).await)
    }

    async fn roll_back(&self, key: &str, query: &str, body: Value) -> Reply {
        self.call_as(key, "POST", &format!("rollback{query}"), Some(body))
            .await
    }

    async fn undo(&self, id: u64) -> Reply {
        self.roll_back(OPS, "", json!({"undo": id})).await
    }

    async fn head(&self) -> u64 {
        self.read(OPS, "revision").await["revision"]
            .as_u64()
            .unwrap()
    }

    /// Changes the service of a namespace, and returns the revision.
    async fn tag(&self, namespace: &str, tag: &str) -> u64 {
        let path = format!("service/{namespace}/api?message=for-{tag}");
        let changed = ok(self
            .call_as(OPS, "PATCH", &path, Some(json!({"tags": [tag]})))
            .await);
        changed["revision"].as_u64().unwrap()
    }

    async fn tags(&self, namespace: &str) -> Value {
        self.read(OPS, &format!("service/{namespace}/api")).await["tags"].take()
    }

    fn commands(&self, key: &str) -> TestDir {
        client(&self.0).env("DGATE_ADMIN_KEY", key)
    }

    /// Opens a stream, and returns the status too. With HTTP/1.0, the body has no chunks.
    fn try_follow(&self, key: &str, query: &str, last: &str) -> (u16, Stream) {
        let mut socket = TcpStream::connect(self.0.admin_addr()).unwrap();
        socket.set_read_timeout(Some(DEADLINE)).unwrap();
        let head = format!(
            "GET /api/v1/revision{query} HTTP/1.0\r\nAuthorization: Bearer {key}\r\nAccept: text/event-stream\r\nLast-Event-ID: {last}\r\n\r\n"
        );
        socket.write_all(head.as_bytes()).unwrap();
        let mut stream = Stream(BufReader::new(socket));
        let head = stream.block();
        (head[0][9..12].parse().unwrap(), stream)
    }

    fn follow(&self, key: &str, query: &str, last: &str) -> Stream {
        let (status, stream) = self.try_follow(key, query, last);
        assert_eq!(status, 200);
        stream
    }
}

struct Stream(BufReader<TcpStream>);

impl Stream {
    /// Reads the lines up to the next empty line. Returns no lines at the end of the stream.
    fn block(&mut self) -> Vec<String> {
        let lines = (&mut self.0).lines().map(Result::unwrap);
        lines.take_while(|line| !line.is_empty()).collect()
    }

    /// The id and the data of the next event.
    fn next(&mut self) -> Option<(u64, Value)> {
        loop {
            let lines = self.block();
            lines.first()?;
            let field = |name| lines.iter().find_map(|line| line.strip_prefix(name));
            if let Some(data) = field("data: ") {
                let data: Value = serde_json::from_str(data).unwrap();
                assert_eq!(field("event: "), data.get("lost").map(|_| "lost"));
                return Some((field("id: ").unwrap().parse().unwrap(), data));
            }
        }
    }

    fn ids(&mut self, count: usize) -> Vec<u64> {
        (0..count).map(|_| self.next().unwrap().0).collect()
    }
}

#[track_caller]
fn ok(reply: Reply) -> Value {
    assert!((200..300).contains(&reply.status), "{}", reply.text());
    serde_json::from_slice(&reply.body).unwrap_or_default()
}

/// Asserts the status and error code, and returns the response body.
#[track_caller]
fn assert_rejected(reply: Reply, status: u16, code: &str) -> String {
    assert_eq!(
        (reply.status, &reply.json()["code"]),
        (status, &json!(code)),
        "{}",
        reply.text()
    );
    reply.text()
}

fn ids(page: &Value) -> Vec<u64> {
    let items = page["items"].as_array().unwrap().iter();
    items.map(|item| item["id"].as_u64().unwrap()).collect()
}

fn service(namespace: &str, name: &str, tag: &str) -> Value {
    json!({"namespace": namespace, "name": name, "urls": ["http://a"], "tags": [tag]})
}

#[tokio::test]
async fn undo_reverts_creations_updates_and_deletions_and_keeps_later_changes() {
    let site = Site::start();
    site.post(
        "apply",
        json!({"routes": [route("old", json!({"namespace": "shop", "service": "api"}))]}),
    )
    .await;
    let before = site.read(OPS, "export?namespace=shop").await;
    let services = [service("shop", "api", "bad"), service("shop", "new", "bad")];
    let bad = json!({"services": services, "routes": [route("new", json!({"namespace": "shop", "service": "new"}))]});
    site.post("apply?prune=true", bad).await;
    site.tag("blog", "theirs").await;

    let undone = ok(site.undo(3).await);
    assert_eq!(undone["changes"].as_array().unwrap().len(), 4, "{undone}");
    assert_eq!(site.read(OPS, "export?namespace=shop").await, before);
    assert_eq!(site.tags("blog").await, json!(["theirs"]));
    let noted = site.read(OPS, "revision/5").await;
    assert_eq!(
        [&noted["author"], &noted["message"]],
        ["ops", "Undo revision 3"]
    );
    // A pipeline that repeats its request does not undo the undo.
    assert!(assert_rejected(site.undo(3).await, 409, "revision_mismatch").contains("revision 5"));
    ok(site.undo(5).await);
    assert_eq!(site.tags("shop").await, json!(["bad"]));
}

#[tokio::test]
async fn undo_names_the_newer_revision_and_works_after_that_is_undone() {
    let site = Site::start();
    let first = site.tag("shop", "a").await;
    let second = site.tag("shop", "b").await;
    let text = assert_rejected(site.undo(first).await, 409, "revision_mismatch");
    assert!(
        text.contains("shop/api") && text.contains("revision 3"),
        "{text}"
    );
    ok(site.undo(second).await);
    ok(site.undo(first).await);
    assert!(site.tags("shop").await.as_array().is_none_or(Vec::is_empty));

    let changed = site.tag("shop", "c").await;
    ok(site.call_as(OPS, "DELETE", "service/shop/api", None).await);
    assert_rejected(site.undo(changed).await, 409, "revision_mismatch");
}

#[tokio::test]
async fn undo_breaks_no_references_and_deletes_no_documents() {
    let site = Site::start();
    site.post("apply", json!({"services": [service("shop", "new", "a")]}))
        .await;
    site.post(
        "apply",
        json!({"collections": [{"namespace": "shop", "name": "carts"}]}),
    )
    .await;
    site.post(
        "apply",
        json!({"routes": [route("later", json!({"namespace": "shop", "service": "new"}))]}),
    )
    .await;
    ok(site
        .call_as(
            OPS,
            "PUT",
            "document/shop/carts/1",
            Some(json!({"data": 1})),
        )
        .await);
    assert!(assert_rejected(site.undo(2).await, 409, "referenced").contains("shop/later"));
    assert_rejected(site.undo(3).await, 409, "referenced");
    for absent in [0, 9, u64::MAX] {
        assert_rejected(site.undo(absent).await, 404, "not_found");
    }
    assert_rejected(
        site.roll_back(OPS, "", json!({"to": 1, "undo": 2})).await,
        422,
        "invalid",
    );
    assert_eq!(site.head().await, 4);
}

#[tokio::test]
async fn undo_warns_about_secrets_and_removed_credentials_that_stay_as_they_are() {
    let site = Site::start();
    let secret = |data| json!({"secrets": [{"namespace": "shop", "name": "token", "data": data}]});
    site.post("apply", secret("old")).await;
    site.post("apply", secret("new")).await;
    let ann = json!({"namespace": "shop", "name": "ann", "credentials": [{"key": "a-key-that-has-leaked"}]});
    site.post("apply", json!({"consumers": [ann]})).await;
    let path = "consumer/shop/ann/credential";
    let id = site.read(OPS, path).await["items"][0]["id"].take();
    ok(site
        .call_as(
            OPS,
            "DELETE",
            &format!("{path}/{}", id.as_str().unwrap()),
            None,
        )
        .await);
    for (id, key) in [(2, "shop/token"), (3, "shop/token"), (5, "shop/ann")] {
        let undone = ok(site.undo(id).await);
        assert_eq!(
            (&undone["changes"], &undone["warnings"][0]["key"]),
            (&json!([]), &json!(key))
        );
    }
    let output = assert_exit_code(site.commands(OPS).run(&["undo", "3"]), 0);
    assert!(
        output.stderr.contains("does not change secrets"),
        "{output:?}"
    );
}

#[tokio::test]
async fn undo_and_rollback_restore_owners() {
    let site = Site::start();
    let owner = async || site.read(OPS, "service/shop/own").await["owner"].take();
    let own = service("shop", "own", "a");
    let other = service("shop", "other", "a");
    site.post("apply?owner=orders", json!({"services": [own, other]}))
        .await;
    site.post("apply?owner=orders", json!({"services": [other]}))
        .await;
    ok(site.undo(3).await);
    assert_eq!(owner().await, "orders");

    site.post("apply?owner=carts&take=true", json!({"services": [own]}))
        .await;
    let taken = site.read(OPS, "revision/5").await["changes"][0].take();
    assert_eq!(
        [&taken["before"]["owner"], &taken["after"]["owner"]],
        ["orders", "carts"]
    );
    // The resource has changed since revision 4.
    assert_rejected(site.undo(4).await, 409, "revision_mismatch");
    ok(site.undo(5).await);
    assert_eq!(owner().await, "orders");
    ok(site.roll_back(OPS, "", json!({"to": 5})).await);
    assert_eq!(owner().await, "carts");
}

#[tokio::test(flavor = "multi_thread")]
async fn undo_overwrites_no_concurrent_write_and_is_not_starved_by_others() {
    let site = Arc::new(Site::start());
    let done = Arc::new(AtomicBool::new(false));
    let busy = tokio::spawn({
        let site = site.clone();
        let done = done.clone();
        async move {
            for n in (0..).take_while(|_| !done.load(Relaxed)) {
                site.tag("blog", &n.to_string()).await;
            }
        }
    });
    for round in 0..10 {
        let bad = site.tag("shop", &format!("bad{round}")).await;
        ok(site.undo(bad).await);
        let bad = site.tag("shop", &format!("bad{round}")).await;
        let newer = service("shop", "api", &format!("newer{round}"));
        let write = site.post("apply", json!({"services": [newer]}));
        let (undone, _) = tokio::join!(site.undo(bad), write);
        assert!([200, 409].contains(&undone.status), "{}", undone.text());
        assert_eq!(site.tags("shop").await, newer["tags"]);
    }
    done.store(true, Relaxed);
    busy.await.unwrap();
}

#[tokio::test]
async fn a_team_undoes_only_revisions_within_its_namespaces() {
    let site = Site::start();
    let theirs = site.tag("blog", "a").await;
    let own = site.tag("shop", "a").await;
    let both = [service("shop", "x", "a"), service("blog", "x", "a")];
    site.post("apply", json!({"services": both})).await;
    // A conflict must not reveal the resource either.
    site.tag("blog", "b").await;
    for (query, body) in [
        ("", json!({"undo": theirs})),
        ("?dry_run=true", json!({"undo": 4})),
        ("", json!({"to": 4})),
        ("?dry_run=true", json!({"to": 1})),
    ] {
        let text = assert_rejected(site.roll_back(SHOP, query, body).await, 403, "forbidden");
        assert!(!text.contains("blog"), "{text}");
    }
    for body in [json!({"undo": own}), json!({"to": 1})] {
        assert_rejected(
            site.roll_back(GUEST, "", body.clone()).await,
            403,
            "forbidden",
        );
        ok(site.roll_back(GUEST, "?dry_run=true", body).await);
    }
    assert_eq!(
        ok(site.roll_back(SHOP, "", json!({"undo": own})).await)["revision"],
        6
    );

    let namespace = json!({"namespaces": [{"name": "shop", "tags": ["by ops"]}]});
    site.post("apply", namespace).await;
    assert_rejected(
        site.roll_back(SHOP, "", json!({"undo": 7})).await,
        403,
        "forbidden",
    );
}

#[tokio::test]
async fn rollback_takes_a_dry_run_a_message_and_a_condition() {
    let site = Site::start();
    site.tag("shop", "a").await;
    let tried = ok(site.roll_back(OPS, "?dry_run=true", json!({"to": 1})).await);
    assert_eq!(tried["changes"][0]["before"]["tags"], json!(["a"]));
    site.tag("blog", "after-the-review").await;
    let late = site
        .roll_back(OPS, "?unchanged_since=2", json!({"to": 1}))
        .await;
    assert!(assert_rejected(late, 409, "revision_mismatch").contains("blog/api"));
    let twice = site
        .roll_back(OPS, "?message=a", json!({"to": 1, "message": "b"}))
        .await;
    assert_rejected(twice, 422, "invalid");
    let unknown = site.roll_back(OPS, "?unchanged_since=9", json!({"undo": 2}));
    assert_rejected(unknown.await, 409, "revision_mismatch");
    let commands = site.commands(OPS);
    assert_fails(
        &commands,
        &["rollback", "1", "--expect", "2"],
        1,
        &["blog/api"],
    );
    assert_fails(&commands, &["undo", "3", "--expect", "2"], 1, &["blog/api"]);
    assert!(assert_succeeds(&commands, &["undo", "2", "--dry-run"]).contains("dry run"));
    assert_eq!(site.head().await, 3);

    assert_succeeds(
        &commands,
        &["undo", "2", "--expect", "2", "-m", "-1 from ann"],
    );
    ok(site
        .roll_back(OPS, "?unchanged_since=3&message=why", json!({"to": 1}))
        .await);
    let page = site.read(OPS, "revision").await;
    assert_eq!(
        [&page["items"][0]["message"], &page["items"][1]["message"]],
        ["why", "-1 from ann"]
    );
}

#[tokio::test]
async fn filtered_pages_are_full_and_have_each_revision_once() {
    let site = Site::start();
    for n in 0..12 {
        site.tag(if n % 4 == 0 { "shop" } else { "blog" }, &n.to_string())
            .await;
    }
    for (key, filter) in [
        (OPS, "namespace=shop&"),
        (OPS, "kind=svc&key=shop/api&"),
        (SHOP, "kind=service&"),
        (SHOP, ""),
    ] {
        let first = site.read(key, &format!("revision?{filter}limit=2")).await;
        let cursor = first["next"].as_str().unwrap();
        let last = site
            .read(key, &format!("revision?{filter}limit=2&cursor={cursor}"))
            .await;
        assert_eq!(
            (ids(&first), ids(&last), &last["next"]),
            (vec![10, 6], vec![2, 1], &Value::Null)
        );
    }
    assert_eq!(
        ids(&site.read(OPS, "revision?kind=namespace&key=shop").await),
        [1]
    );
    for wrong in [
        "key=shop/api",
        "kind=rout",
        "kind=route&key=api",
        "kind=route&key=shop/",
        "kind=document",
    ] {
        assert_rejected(
            site.call_as(OPS, "GET", &format!("revision?{wrong}"), None)
                .await,
            400,
            "malformed",
        );
    }
}

#[tokio::test]
async fn a_team_sees_nothing_of_others_in_revisions() {
    let site = Site::start();
    let mut stream = site.follow(SHOP, "", "");
    site.tag("blog", "a").await;
    let both = [service("shop", "x", "a"), service("blog", "x", "a")];
    site.post("apply?message=blog-moves", json!({"services": both}))
        .await;
    site.tag("shop", "own").await;
    let list = site.read(SHOP, "revision").await;
    let one = site.read(SHOP, "revision/3").await;
    let (id, event) = stream.next().unwrap();
    assert_eq!((ids(&list), id), (vec![4, 3, 1], 3));
    assert_eq!(
        (&one["change_count"], &list["items"][0]["message"]),
        (&json!(1), &json!("for-own"))
    );
    for text in [list, one, event].map(|shown| shown.to_string()) {
        assert!(
            !text.contains("blog") && !text.contains("state_hash"),
            "{text}"
        );
    }
    for path in [
        "revision/2",
        "revision?namespace=blog",
        "revision?kind=service&key=blog/api",
    ] {
        assert_rejected(
            site.call_as(SHOP, "GET", path, None).await,
            403,
            "forbidden",
        );
    }
}

#[tokio::test]
async fn the_history_of_a_resource_shows_its_lines_and_outlasts_it() {
    let site = Site::start();
    site.tag("shop", "first").await;
    site.tag("blog", "noise").await;
    site.tag("shop", "second").await;
    ok(site.call_as(SHOP, "DELETE", "service/shop/api", None).await);
    let commands = site.commands(GUEST);
    let text = assert_succeeds(&commands, &["revisions", "service", "shop/api"]);
    for line in [
        "author: shop",
        "- service shop/api",
        "message: for-second",
        "-   - first",
        "see `dgate revisions 1`",
    ] {
        assert!(
            text.replace("  ", "").contains(&line.replace("  ", "")),
            "{line}: {text}"
        );
    }
    assert!(!text.contains("noise") && !text.contains("blog"), "{text}");
    let found = json_output(&commands, &["revisions", "--namespace", "blog", "-n", "1"]);
    assert_eq!((found[0]["id"].as_u64(), found.get(1)), (Some(3), None));
    assert_fails(
        &commands,
        &["revisions", "2", "--follow"],
        2,
        &["cannot be combined"],
    );
    assert!(
        assert_exit_code(commands.run(&["revisions", "rout", "a"]), 2)
            .stderr
            .contains("route")
    );
}
