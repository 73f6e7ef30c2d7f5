//! Tests of following revisions as they are committed, as server-sent events and with
//! `dgate revisions --follow`.

use std::io::{BufRead, BufReader};
use std::process::{Child, ChildStdout, Stdio};
use std::time::{SystemTime, UNIX_EPOCH};

use dgate_tests::process::ReservedPort;
use jsonwebtoken::{EncodingKey, Header, encode};

use super::*;

/// A gateway whose history has lost the revisions before 4.
async fn with_revisions_4_to_6() -> HistoryFixture {
    let mut config = config();
    config["storage"] = json!({"history": 3});
    let fixture = HistoryFixture(Process::start(config));
    for n in 2..=6_u64 {
        fixture.tag_service("shop", &n.to_string()).await;
    }
    fixture
}

/// A `lost` event comes first. Its id is 3, because revision 4 is the oldest stored one.
#[tokio::test]
async fn reports_lost_revisions() {
    let fixture = with_revisions_4_to_6().await;
    for (last_event_id, lost) in [
        // Revisions 2 and 3 have left the history.
        ("1", json!(2)),
        // An id above the newest revision means a lost state, so the count is unknown.
        ("7", Value::Null),
        (&*u64::MAX.to_string(), Value::Null),
    ] {
        let mut stream = fixture.follow(OPS_KEY, "", last_event_id);
        assert_eq!(stream.next(), Some((3, json!({"lost": lost}))));
        assert_eq!(stream.ids(3), [4, 5, 6]);
    }
}

#[tokio::test]
async fn rejects_invalid_last_event_id_and_cursor_parameter() {
    let fixture = with_revisions_4_to_6().await;
    for (query, last_event_id) in [("", "newest"), ("?cursor=5", "")] {
        let (status, _) = fixture.try_follow(OPS_KEY, query, last_event_id);
        assert_eq!(status, 400, "{query}{last_event_id}");
    }
}

#[tokio::test]
async fn limit_starts_with_newest_revisions() {
    let fixture = with_revisions_4_to_6().await;
    assert_eq!(fixture.follow(OPS_KEY, "?limit=2", "").ids(2), [5, 6]);
    // A `Last-Event-ID` takes precedence over `limit`.
    assert_eq!(fixture.follow(OPS_KEY, "?limit=2", "5").ids(1), [6]);
}

#[tokio::test]
async fn delivers_each_revision_as_it_is_committed() {
    let mut config = config();
    config["storage"] = json!({"history": 3});
    let fixture = HistoryFixture(Process::start(config));
    let mut live = fixture.follow_from_now(OPS_KEY);
    for n in 2..=6 {
        fixture.tag_service("shop", &n.to_string()).await;
        let (id, revision) = live.next().unwrap();
        assert_eq!(
            (id, &revision["changes"][0]["key"]),
            (n, &json!("shop/api"))
        );
    }
}

#[tokio::test]
async fn resumes_after_last_event_id() {
    let fixture = with_revisions_4_to_6().await;
    // The oldest stored revision follows this id without a gap.
    assert_eq!(fixture.follow(OPS_KEY, "", "3").ids(3), [4, 5, 6]);
}

#[tokio::test]
async fn delivers_large_revisions_in_order_to_slow_reader() {
    let fixture = HistoryFixture::start();
    let filter = "?kind=module&key=shop/large";
    let mut slow_reader = fixture.follow(OPS_KEY, filter, "");
    // Together, the events are larger than what a follower reads at a time.
    for n in 0..4 {
        let source = format!(
            "// {}\nexport function requestModifier() {{}}",
            n.to_string().repeat(100_000)
        );
        let module = json!({"source": source, "type": "javascript"});
        json_of_success(
            fixture
                .call_as(OPS_KEY, "PUT", "module/shop/large", Some(module))
                .await,
        );
    }
    assert_eq!(slow_reader.ids(4), [2, 3, 4, 5]);
    // A new follower that starts at the beginning receives the same events.
    assert_eq!(fixture.follow(OPS_KEY, filter, "0").ids(4), [2, 3, 4, 5]);
}

#[tokio::test]
async fn followers_are_limited_but_do_not_delay_shutdown() {
    let mut fixture = HistoryFixture::start();

    // The limit is 64 followers.
    let mut streams: Vec<_> = (0..64).map(|_| fixture.follow_from_now(OPS_KEY)).collect();
    assert_eq!(fixture.try_follow(OPS_KEY, "", "").0, 503);
    streams.pop();
    let is_accepted = async || fixture.try_follow(OPS_KEY, "", "").0 == 200;
    dgate_tests::client::poll_until(DEADLINE, "a free follower slot", is_accepted).await;

    // Open streams do not delay the shutdown.
    fixture.0.signal("TERM");
    assert_eq!(streams[0].next(), None);
    assert_eq!(fixture.0.wait(PROCESS_TIMEOUT), Some(0));
}

#[tokio::test]
async fn ends_when_key_permissions_change() {
    let fixture = HistoryFixture::start();
    let [mut ops, mut shop, mut guest] =
        [OPS_KEY, SHOP_KEY, GUEST_KEY].map(|key| fixture.follow_from_now(key));

    // The reload keeps `ops`, removes `shop`, and limits `guest` to a namespace.
    let mut config = config();
    config["admin"]["auth"]["keys"] = json!([
        {"name": "ops", "key": OPS_KEY},
        {"name": "guest", "key": GUEST_KEY, "role": "viewer", "namespaces": ["blog"]},
    ]);
    fixture.0.reload(config);
    let is_removed = async || {
        fixture
            .call_as(SHOP_KEY, "GET", "revision", None)
            .await
            .status
            == 401
    };
    dgate_tests::client::poll_until(DEADLINE, "the reload", is_removed).await;

    // Only the stream of the unchanged key is still open.
    let id = fixture.tag_service("shop", "later").await;
    assert_eq!(ops.ids(1), [id]);
    assert_eq!(shop.next(), None);
    assert_eq!(guest.next(), None);
}

#[test]
fn ends_when_token_expires() {
    let secret = "a-shared-secret-of-at-least-32-bytes";
    let mut config = config();
    config["admin"]["auth"] = json!({"type": "jwt", "algorithm": "HS256", "secret": secret});
    let fixture = HistoryFixture(Process::start(config));
    // A token is valid until 30 s after `exp`, so this token has `seconds_left` to live. If it
    // expires before the stream opens, as on a busy machine, the next attempt allows more time.
    let opened = [2, 8, 30].into_iter().find_map(|seconds_left| {
        let now = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .unwrap()
            .as_secs();
        let key = EncodingKey::from_secret(secret.as_bytes()).unwrap();
        let token = encode(
            &Header::default(),
            &json!({"exp": now + seconds_left - 30}),
            &key,
        );
        let (status, stream) = fixture.try_follow(&token.unwrap(), "", "");
        (status == 200).then_some(stream)
    });
    assert_eq!(opened.unwrap().next(), None);
}

/// `dgate revisions --follow`. It is killed on drop.
struct FollowCommand {
    child: Child,
    stdout: BufReader<ChildStdout>,
}

impl FollowCommand {
    fn next(&mut self) -> Value {
        let mut line = String::new();
        self.stdout.read_line(&mut line).unwrap();
        serde_json::from_str(&line).unwrap()
    }
}

impl Drop for FollowCommand {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[tokio::test]
async fn cli_follows_across_restarts_until_key_is_removed() {
    let mut config = config();
    config["storage"] = json!({"path": "data"});
    let port = ReservedPort::any();
    config["admin"]["listen"] = json!(port.addr());
    let fixture = HistoryFixture(Process::start(config.clone()));
    let address = fixture.0.admin_addr().to_string();
    let cli = fixture.cli_as(GUEST_KEY);
    let restart =
        |dir: TestDir| HistoryFixture(dir.env("DGATE_ADMIN__LISTEN", &address).serve(&[]));
    let args = ["revisions", "--follow", "-n", "1", "-o", "json"];
    let mut child = cli.spawn(&args, Stdio::piped());
    let stdout = BufReader::new(child.stdout.take().unwrap());
    let mut following = FollowCommand { child, stdout };
    assert_eq!(following.next()["id"], 1);

    // The command continues after a restart, although its stream has had no event with an id yet:
    // it has read revision 1 from the list of revisions, before opening the stream.
    let fixture = restart(fixture.0.kill());
    fixture.tag_service("shop", "a").await;
    assert_eq!(following.next()["message"], "for-a");

    // The gateway loses its state. On another port, where the command cannot connect, it reaches
    // revision 2 again. The command must detect the new history, and print it from the beginning.
    let dir = fixture.0.kill();
    std::fs::remove_dir_all(dir.path().join("data")).unwrap();
    let on_other_port = HistoryFixture(dir.env("DGATE_ADMIN__LISTEN", "127.0.0.1:0").serve(&[]));
    on_other_port.tag_service("shop", "anew").await;
    let fixture = restart(on_other_port.0.kill());
    assert_eq!(following.next()["id"], 1);
    assert_eq!(following.next()["message"], "for-anew");

    // The command exits when its key is removed.
    config["admin"]["auth"]["keys"] = json!([{"name": "ops", "key": OPS_KEY}]);
    fixture.0.reload(config);
    assert_eq!(following.next()["code"], "unauthorized");
    assert_eq!(following.child.wait().unwrap().code(), Some(1));
}
