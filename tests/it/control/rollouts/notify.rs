//! Notifications and gauges. The receiver is a test upstream.

use super::nodes::{cluster, post_with_retry};
use super::restart::leader;
use super::*;
use crate::client::{assert_fails, assert_succeeds, client};
use data_encoding::{BASE64, BASE64URL_NOPAD};
use dgate_tests::upstream::{ClosedPort, RecordedRequest, TestUpstream};
use jsonwebtoken::{Algorithm, EncodingKey};
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, AtomicUsize, Ordering::SeqCst};

const KEY: &str = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw";
const TOKEN: &str = "hush4711";

/// A webhook that responds with `status`. With 0, it does not respond.
struct Receiver {
    upstream: TestUpstream,
    status: Arc<AtomicU16>,
    /// The number of requests whose status is chosen. The upstream lists a request before that.
    decided: Arc<AtomicUsize>,
}

impl Receiver {
    fn new(status: u16) -> Self {
        let status = Arc::new(AtomicU16::new(status));
        let decided = Arc::new(AtomicUsize::new(0));
        let current = status.clone();
        let count = decided.clone();
        let upstream = TestUpstream::with(move |_| {
            let status = current.load(SeqCst);
            count.fetch_add(1, SeqCst);
            async move {
                if status == 0 {
                    std::future::pending::<()>().await;
                }
                let response = http::Response::builder().status(status);
                let wait = if status == 429 { "3" } else { "0" };
                response.header("retry-after", wait).body("").unwrap()
            }
        });
        Self {
            upstream,
            status,
            decided,
        }
    }

    fn url(&self) -> String {
        format!("{}/hooks/{TOKEN}?token={TOKEN}", self.upstream.url())
    }

    fn notify(&self) -> Value {
        json!({"url": self.url(), "secret": KEY})
    }

    /// Waits for this number of requests. A later change of `status` does not affect them.
    async fn got(&self, count: usize) -> Vec<RecordedRequest> {
        poll_until(2 * DEADLINE, "the notifications", async || {
            self.decided.load(SeqCst) >= count
        })
        .await;
        self.upstream.requests()
    }

    /// The bodies of all requests, whose signatures must be valid.
    fn events(&self) -> Vec<Value> {
        self.upstream.requests().iter().map(verified).collect()
    }

    /// The types of the events, without `rollout.`.
    fn types(&self) -> Vec<String> {
        let short = |event: &Value| event["type"].as_str().unwrap().replace("rollout.", "");
        self.events().iter().map(short).collect()
    }
}

fn verified(request: &RecordedRequest) -> Value {
    let header = |name| request.header(name).unwrap();
    let body = std::str::from_utf8(&request.body).unwrap();
    let signed = format!(
        "{}.{}.{body}",
        header("webhook-id"),
        header("webhook-timestamp")
    );
    let key = EncodingKey::from_secret(&BASE64.decode(&KEY.as_bytes()["whsec_".len()..]).unwrap());
    let mac = jsonwebtoken::crypto::sign(signed.as_bytes(), &key, Algorithm::HS256).unwrap();
    let mac = BASE64.encode(&BASE64URL_NOPAD.decode(mac.as_bytes()).unwrap());
    assert_eq!(header("webhook-signature"), format!("v1,{mac}"));
    assert_eq!(header("content-type"), "application/json");
    assert_eq!(
        request.uri.to_string(),
        format!("/hooks/{TOKEN}?token={TOKEN}")
    );
    serde_json::from_str(body).unwrap()
}

/// Waits until a rollout has no pending notifications and `count` delivered ones.
async fn delivered(site: &Site, id: u64, count: u64) {
    let wanted = json!({"delivered": count, "pending": 0, "failed": 0});
    site.wait_for_value(id, "/notifications", wanted).await;
}

async fn metrics(site: &Site) -> String {
    call(site.0.admin_addr(), "GET", "/metrics", &[], None)
        .await
        .text()
}

#[tokio::test]
async fn each_change_of_state_is_posted_once_with_a_signature() {
    let receiver = Receiver::new(200);
    let site = Site::configured(json!({"storage": {"path": "data"}})).await;
    let message = "a < b & <!channel> \"\\\" 🎉\nmore";
    let fields = json!({"notify": receiver.notify(), "steps": ["0%", "1%", "hold", "50%"], "interval": "1s",
        "message": message, "preview": preview(), "guard": {"min_requests": 0, "latency_p99": "none"}});
    let id = site.start(fields).await;
    delivered(&site, id, 3).await;
    let site = Site(site.0.kill().serve(&[]));
    for action in ["pause", "pause", "resume", "promote"] {
        site.act(id, action).await;
    }
    delivered(&site, id, 6).await;
    assert_eq!(
        receiver.types(),
        [
            "started",
            "advanced",
            "held",
            "paused",
            "resumed",
            "completed"
        ]
    );

    let events = receiver.events();
    let revision = site.revision().await;
    let title = "Rollout 1 in namespace default (a &lt; b &amp; &lt;!channel&gt; \"\\\" 🎉)";
    assert_eq!(
        events[1]["text"],
        format!("{title} advanced to 1% (step 2 of 4)")
    );
    assert_eq!(
        events[2]["text"],
        format!("{title} held at 1% (step 3 of 4): waits for `dgate rollout next 1 --step 3`")
    );
    assert_eq!(
        events[5]["text"],
        format!("{title} completed: revision {revision}")
    );
    let wanted = json!({"id": id, "sequence": 6, "status": "completed", "revision": revision, "share": "100%", "message": message});
    assert_eq!(
        events[5]["data"],
        with_fields(events[5]["data"].clone(), &wanted)
    );
    assert!(!events[0].to_string().contains(PREVIEW.1));
}

#[tokio::test]
async fn every_way_to_end_or_pause_a_rollout_is_posted() {
    let receiver = Receiver::new(200);
    let site = Site::new().await;
    let failing = json!({"notify": receiver.notify(), "changes": mock_bundle(500, "next"), "on_failure": "pause"});
    let id = site.start(failing).await;
    assert_eq!(site.drive(id).await["status"], "paused");
    for _ in 0..5 {
        site.versions("/").await;
    }
    site.apply(mock_bundle(200, "other")).await;
    let id = site
        .start(json!({"notify": receiver.notify(), "deadline": "1s"}))
        .await;
    delivered(&site, id, 2).await;
    let id = site
        .start(
            json!({"notify": receiver.notify(), "steps": ["1%"], "interval": "1s",
        "guard": {"min_requests": 0}}),
        )
        .await;
    delivered(&site, id, 2).await;
    assert_eq!(
        receiver.types(),
        [
            "started",
            "paused",
            "rolled_back",
            "started",
            "aborted",
            "started",
            "completed"
        ]
    );
    assert!(
        receiver.events()[1]["text"]
            .as_str()
            .unwrap()
            .contains("error_ratio")
    );
}

#[tokio::test]
async fn a_busy_receiver_gets_the_events_later_and_in_order() {
    let receiver = Receiver::new(429);
    let site = Site::new().await;
    let id = site.start(json!({"notify": receiver.notify()})).await;
    receiver.got(1).await;
    receiver.status.store(200, SeqCst);
    for action in ["pause", "resume", "abort"] {
        site.act(id, action).await;
    }
    delivered(&site, id, 4).await;
    assert_eq!(
        receiver.types(),
        ["started", "started", "paused", "resumed", "aborted"]
    );
    let requests = receiver.got(5).await;
    let id_of = |at: usize| requests[at].header("webhook-id");
    assert_eq!((id_of(0), &requests[0].body), (id_of(1), &requests[1].body));
    assert_ne!(id_of(1), id_of(2));
    let time = |at: usize| {
        requests[at]
            .header("webhook-timestamp")
            .unwrap()
            .parse::<u64>()
            .unwrap()
    };
    assert!(time(1) >= time(0) + 3);
    let metrics = metrics(&site).await;
    for line in ["\"delivered\"} 4\n", "\"retried\"} 1\n", "\"failed\"} 0\n"] {
        let line = format!("dgate_rollout_notifications_total{{result={line}");
        assert!(metrics.contains(&line), "{metrics}");
    }
}

#[tokio::test]
async fn a_refused_event_is_given_up_and_logged_without_the_url() {
    let receiver = Receiver::new(404);
    let closed = ClosedPort::new();
    let site = Site::configured(
        json!({"storage": {"path": "data"}, "log": {"format": "json", "level": "debug"}}),
    )
    .await;
    let url = format!("http://{}/{TOKEN}", closed.addr());
    let unreachable = site.start(json!({"notify": {"url": url}})).await;
    site.act(unreachable, "abort").await;
    site.0.wait_for_line("upstream_connect_failed");

    let id = site.start(json!({"notify": receiver.notify()})).await;
    site.act(id, "abort").await;
    let wanted = json!({"delivered": 0, "pending": 0, "failed": 2});
    receiver.got(6).await;
    site.wait_for_value(id, "/notifications", wanted).await;
    assert_eq!(receiver.types(), [["started"; 3], ["aborted"; 3]].concat());
    let line = site.0.wait_for_line("notification given up");
    for part in ["\"rollout\":2", "rollout.started", "\"status\":404"] {
        assert!(line.contains(part), "{line}");
    }

    let mut texts = vec![
        site.0.output(),
        site.read("rollout").await.to_string(),
        metrics(&site).await,
    ];
    let dir = site.0.kill();
    let mut paths = vec![dir.path().join("data")];
    while let Some(path) = paths.pop() {
        match std::fs::read_dir(&path) {
            Ok(entries) => paths.extend(entries.map(|entry| entry.unwrap().path())),
            Err(_) => {
                texts.push(String::from_utf8_lossy(&std::fs::read(path).unwrap()).into_owned())
            }
        }
    }
    for text in texts {
        assert!(!text.contains(TOKEN) && !text.contains(KEY));
    }
}

#[tokio::test]
async fn a_silent_receiver_holds_up_nothing_and_gets_the_last_event_after_a_restart() {
    let receiver = Receiver::new(0);
    let mut site = Site::configured(json!({"storage": {"path": "data"}})).await;
    let id = site
        .start(json!({"notify": receiver.notify(), "changes": mock_bundle(500, "next")}))
        .await;
    receiver.got(1).await;
    assert_eq!(site.drive(id).await["status"], "rolled_back");
    site.0.signal("TERM");
    assert_eq!(site.0.wait(DEADLINE), Some(0));

    receiver.status.store(200, SeqCst);
    let site = Site(site.0.kill().serve(&[]));
    delivered(&site, id, 2).await;
    let mut types = receiver.types();
    types.dedup();
    assert_eq!(types, ["started", "rolled_back"]);
    let requests = receiver.got(3).await;
    assert_eq!(
        requests[0].header("webhook-id"),
        requests[1].header("webhook-id")
    );
}

#[tokio::test]
async fn a_full_outbox_keeps_the_newest_events() {
    let receiver = Receiver::new(0);
    let site = Site::new().await;
    let id = site.start(json!({"notify": receiver.notify()})).await;
    for _ in 0..20 {
        site.act(id, "pause").await;
        site.act(id, "resume").await;
    }
    let counts = json!({"delivered": 0, "pending": 32, "failed": 10});
    assert_eq!(site.act(id, "abort").await["notifications"], counts);
}

#[tokio::test]
async fn a_cluster_posts_once_and_a_new_leader_takes_over() {
    let receiver = Receiver::new(200);
    let (mut nodes, _ports) = cluster().await;
    post_with_retry(&nodes[2], "apply", mock_bundle(200, "live")).await;
    let fields = json!({"changes": mock_bundle(200, "next"), "notify": receiver.notify()});
    post_with_retry(&nodes[2], "rollout", fields).await;
    post_with_retry(&nodes[1], "rollout/1/pause", json!({})).await;
    delivered(&nodes[2], 1, 2).await;
    assert_eq!(receiver.types(), ["started", "paused"]);

    receiver.status.store(0, SeqCst);
    post_with_retry(&nodes[1], "rollout/1/promote", json!({})).await;
    receiver.got(3).await;
    let mut leading = None;
    poll_until(DEADLINE, "a leader", async || {
        leading = leader(&nodes[2]).await;
        leading.is_some()
    })
    .await;
    drop(nodes.remove(leading.unwrap()));
    receiver.status.store(200, SeqCst);
    delivered(&nodes[0], 1, 3).await;
    assert_eq!(
        receiver.types(),
        ["started", "paused", "completed", "completed"]
    );
    let requests = receiver.got(4).await;
    assert_eq!(
        requests[2].header("webhook-id"),
        requests[3].header("webhook-id")
    );
}

#[tokio::test]
async fn errors_in_the_setting_do_not_repeat_it() {
    let site = Site::new().await;
    let url = format!("http://127.0.0.1:1/{TOKEN}");
    let cases = [
        (json!(url), "/notify"),
        (json!({"url": [url]}), "/notify/url"),
        (
            json!({"url": format!("ftp://127.0.0.1/{TOKEN}")}),
            "/notify/url",
        ),
        (
            json!({"url": format!("http://ann:{TOKEN}@127.0.0.1/")}),
            "/notify/url",
        ),
        (
            json!({"url": format!("{url}/${{secret:part}}")}),
            "/notify/url",
        ),
        (json!({"url": "${secret:missing}"}), "/notify/url"),
        (json!({"url": url, "secret": TOKEN}), "/notify/secret"),
    ];
    for (notify, pointer) in cases {
        let problem = body_of(&site.post(json!({"notify": notify})).await, 422);
        assert_eq!(problem["errors"][0]["pointer"], pointer, "{problem}");
        assert!(!problem.to_string().contains(TOKEN), "{problem}");
    }
}

#[tokio::test]
async fn the_command_line_takes_the_webhook_from_the_environment_or_from_secrets() {
    let receiver = Receiver::new(200);
    let site = Site::new().await;
    let place = || client(&site.0).file("next.json", &mock_bundle(200, "next").to_string());
    let set = place()
        .env("DGATE_NOTIFY_URL", &receiver.url())
        .env("DGATE_NOTIFY_SECRET", KEY);
    let printed = assert_succeeds(&set, &["apply", "--rollout", "-f", "next.json"])
        + &assert_succeeds(&set, &["rollout", "status"])
        + &assert_succeeds(&set, &["rollout", "start", "--help"])
        + &assert_succeeds(&set, &["rollout", "abort"]);
    assert!(
        !printed.contains(TOKEN) && !printed.contains(KEY),
        "{printed}"
    );
    delivered(&site, 1, 2).await;
    // The variables do not disturb a command without a rollout.
    let secrets = json!({"secrets": [{"name": "url", "data": receiver.url() + "\n"}, {"name": "key", "data": KEY}]});
    set.write("secrets.json", &secrets.to_string());
    assert_succeeds(&set, &["apply", "-f", "secrets.json"]);

    let start = [
        "rollout",
        "start",
        "-f",
        "next.json",
        "--notify",
        "${secret:url}",
        "--notify-secret",
    ];
    assert_fails(
        &place(),
        &[&start[..], &["short"]].concat(),
        78,
        &["--notify-secret: invalid signing key"],
    );
    assert_succeeds(&place(), &[&start[..], &["${secret:key}"]].concat());
    delivered(&site, 2, 1).await;
    assert_eq!(receiver.types(), ["started", "aborted", "started"]);
}

#[tokio::test]
async fn gauges_show_the_state_and_the_share_of_the_newest_rollout() {
    let site = Site::new().await;
    assert!(!metrics(&site).await.contains("dgate_rollout_state"));
    let shows = async |state: &str, share: &str| {
        let metrics = metrics(&site).await;
        let lines = metrics
            .lines()
            .filter(|line| line.starts_with("dgate_rollout_s"));
        let set: Vec<_> = lines
            .filter(|line| line.contains("share") || line.ends_with(" 1"))
            .collect();
        let wanted = [
            format!("dgate_rollout_share_ratio{{namespace=\"default\"}} {share}"),
            format!("dgate_rollout_state{{namespace=\"default\",state=\"{state}\"}} 1"),
        ];
        assert_eq!(set, wanted);
    };
    let id = site.start(json!({})).await;
    shows("running", "0.5").await;
    site.act(id, "pause").await;
    shows("paused", "0.5").await;
    site.act(id, "abort").await;
    shows("aborted", "0").await;
    site.start(json!({"steps": ["hold", "50%"]})).await;
    shows("held", "0").await;
}
