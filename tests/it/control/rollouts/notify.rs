//! Tests of how a rollout reports its state: webhook notifications, and gauges in `/metrics`.

use super::nodes::{post_with_retry, start_cluster};
use super::pipeline::{EXIT_INVALID_CONFIG, repository};
use super::restart::find_leader;
use super::*;
use data_encoding::{BASE64, BASE64URL_NOPAD};
use dgate_tests::cli::{assert_fails, assert_succeeds};
use dgate_tests::upstream::{ClosedPort, RecordedRequest, TestUpstream};
use jsonwebtoken::{Algorithm, EncodingKey};
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, AtomicUsize, Ordering::SeqCst};

/// The signing key of the webhook.
const KEY: &str = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw";
/// A secret part of the webhook's URL, which no output may contain.
const TOKEN: &str = "hush4711";

/// A pseudo status that makes a [`Receiver`] never respond.
const SILENT: u16 = 0;

/// A webhook that responds with `status`, which a test can change. A 429 asks for a retry after
/// three seconds.
struct Receiver {
    upstream: TestUpstream,
    status: Arc<AtomicU16>,
    /// How many requests have read `status`. The upstream records a request before that happens.
    status_reads: Arc<AtomicUsize>,
}

impl Receiver {
    fn new(status: u16) -> Self {
        let status = Arc::new(AtomicU16::new(status));
        let status_reads = Arc::new(AtomicUsize::new(0));
        let current = status.clone();
        let count = status_reads.clone();
        let upstream = TestUpstream::with(move |_| {
            let status = current.load(SeqCst);
            count.fetch_add(1, SeqCst);
            async move {
                if status == SILENT {
                    std::future::pending::<()>().await;
                }
                let response = http::Response::builder().status(status);
                let retry_after = if status == 429 { "3" } else { "0" };
                response
                    .header("retry-after", retry_after)
                    .body("")
                    .unwrap()
            }
        });
        Self {
            upstream,
            status,
            status_reads,
        }
    }

    fn url(&self) -> String {
        format!("{}/hooks/{TOKEN}?token={TOKEN}", self.upstream.url())
    }

    /// The field `notify` of a rollout that posts to this receiver.
    fn notify(&self) -> Value {
        json!({"url": self.url(), "secret": KEY})
    }

    /// Waits for this number of requests. A later change of `status` does not affect them.
    async fn wait_for_requests(&self, count: usize) -> Vec<RecordedRequest> {
        poll_until(2 * DEADLINE, "the notifications", async || {
            self.status_reads.load(SeqCst) >= count
        })
        .await;
        self.upstream.requests()
    }

    /// The bodies of all requests, whose signatures must be valid.
    fn events(&self) -> Vec<Value> {
        self.upstream
            .requests()
            .iter()
            .map(verified_event)
            .collect()
    }

    /// The types of the events, without `rollout.`.
    fn event_types(&self) -> Vec<String> {
        let short = |event: &Value| event["type"].as_str().unwrap().replace("rollout.", "");
        self.events().iter().map(short).collect()
    }
}

/// Asserts the signature, the content type and the URL of a notification, and returns its body.
fn verified_event(request: &RecordedRequest) -> Value {
    let header = |name| request.header(name).unwrap();
    let body = std::str::from_utf8(&request.body).unwrap();
    let signed = format!(
        "{}.{}.{body}",
        header("webhook-id"),
        header("webhook-timestamp")
    );
    let key = EncodingKey::from_secret(&BASE64.decode(&KEY.as_bytes()["whsec_".len()..]).unwrap())
        .unwrap();
    // `jsonwebtoken` computes the HMAC-SHA256, but the header needs standard Base64.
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
async fn wait_for_delivery(site: &Site, id: u64, count: u64) {
    let expected = json!({"delivered": count, "pending": 0, "failed": 0});
    site.wait_for_value(id, "/notifications", expected).await;
}

async fn metrics(site: &Site) -> String {
    call(site.process.admin_addr(), "GET", "/metrics", &[], None)
        .await
        .text()
}

/// A rollout's message with Slack markup, characters that JSON escapes, and a second line.
const MESSAGE: &str = "a < b & <!channel> \"\\\" 🎉\nmore";

/// Starts a rollout of four steps, and waits for its events `started`, `advanced` and `held`.
async fn run_until_held(site: &Site, receiver: &Receiver) -> u64 {
    let fields = json!({"notify": receiver.notify(), "steps": ["0%", "1%", "hold", "50%"], "interval": "1s",
        "message": MESSAGE, "preview": preview(), "guard": {"min_requests": 0, "latency_p99": "none"}});
    let id = site.start(fields).await;
    wait_for_delivery(site, id, 3).await;
    id
}

#[tokio::test]
async fn posts_each_state_change_once() {
    let receiver = Receiver::new(200);
    let site = Site::configured(json!({"storage": {"path": "data"}})).await;
    let id = run_until_held(&site, &receiver).await;

    // A restart repeats no event, and neither does a repeated action.
    let site = site.kill_and_restart();
    for action in ["pause", "pause", "resume", "promote"] {
        site.control(id, action).await;
    }
    wait_for_delivery(&site, id, 6).await;
    assert_eq!(
        receiver.event_types(),
        [
            "started",
            "advanced",
            "held",
            "paused",
            "resumed",
            "completed"
        ]
    );

    // The numbering continues after the restart.
    assert_eq!(receiver.events()[5]["data"]["sequence"], 6);
}

#[tokio::test]
async fn events_describe_rollout() {
    let receiver = Receiver::new(200);
    let site = Site::new().await;
    let id = run_until_held(&site, &receiver).await;
    site.control(id, "promote").await;
    wait_for_delivery(&site, id, 4).await;
    let [_started, advanced, held, completed]: [Value; 4] = receiver.events().try_into().unwrap();

    // The text has the first line of the message, escaped for Slack.
    let revision = site.revision().await;
    let title = "Rollout 1 in namespace default (a &lt; b &amp; &lt;!channel&gt; \"\\\" 🎉)";
    assert_eq!(
        advanced["text"],
        format!("{title} advanced to 1% (step 2 of 4)")
    );
    assert_eq!(
        held["text"],
        format!("{title} held at 1% (step 3 of 4): waits for `dgate rollout next 1 --step 3`")
    );
    assert_eq!(
        completed["text"],
        format!("{title} completed: revision {revision}")
    );

    // The data has the whole message, unchanged.
    let expected = json!({"id": id, "status": "completed", "revision": revision, "share": "100%", "message": MESSAGE});
    for (field, value) in expected.as_object().unwrap() {
        assert_eq!(&completed["data"][field], value, "{field}");
    }
}

#[tokio::test]
async fn event_does_not_disclose_preview_header() {
    let receiver = Receiver::new(200);
    let site = Site::new().await;
    let fields = json!({"notify": receiver.notify(), "preview": preview()});
    let id = site.start(fields).await;
    wait_for_delivery(&site, id, 1).await;
    let (_name, secret_value) = PREVIEW;
    assert!(!receiver.events()[0].to_string().contains(secret_value));
}

#[tokio::test]
async fn posts_every_outcome() {
    let receiver = Receiver::new(200);
    let site = Site::new().await;

    // The guard pauses the first rollout, and a conflicting change ends it.
    let failing = json!({"notify": receiver.notify(), "changes": mock_bundle(500, "next"), "on_failure": "pause"});
    let id = site.start(failing).await;
    assert_eq!(
        site.send_traffic_until_decided(id).await["status"],
        "paused"
    );
    // Further requests to the paused rollout cause no second event.
    for _ in 0..5 {
        site.versions("/").await;
    }
    site.apply(mock_bundle(200, "other")).await;

    // The second reaches its deadline, and the third completes.
    let id = site
        .start(json!({"notify": receiver.notify(), "deadline": "1s"}))
        .await;
    wait_for_delivery(&site, id, 2).await;
    let id = site
        .start(
            json!({"notify": receiver.notify(), "steps": ["1%"], "interval": "1s",
        "guard": {"min_requests": 0}}),
        )
        .await;
    wait_for_delivery(&site, id, 2).await;
    assert_eq!(
        receiver.event_types(),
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
    // The event `paused` names the limit that was exceeded.
    assert!(
        receiver.events()[1]["text"]
            .as_str()
            .unwrap()
            .contains("error_ratio")
    );
}

#[tokio::test]
async fn retries_event_after_429_before_sending_later_events() {
    let receiver = Receiver::new(429);
    let site = Site::new().await;
    let id = site.start(json!({"notify": receiver.notify()})).await;
    receiver.wait_for_requests(1).await;
    receiver.status.store(200, SeqCst);
    for action in ["pause", "resume", "abort"] {
        site.control(id, action).await;
    }
    wait_for_delivery(&site, id, 4).await;
    assert_eq!(
        receiver.event_types(),
        ["started", "started", "paused", "resumed", "aborted"]
    );
    let requests = receiver.wait_for_requests(5).await;
    assert_retry_repeats_event(&requests);
    assert_retry_honours_retry_after(&requests);
    assert_metrics_count_one_retry(&site).await;
}

/// The second request is the retry of the first one, and the third is the next event.
fn assert_retry_repeats_event(requests: &[RecordedRequest]) {
    let id_of = |index: usize| requests[index].header("webhook-id");
    assert_eq!(id_of(0), id_of(1));
    assert_eq!(requests[0].body, requests[1].body);
    assert_ne!(id_of(1), id_of(2));
}

/// The receiver has asked for a delay of three seconds.
fn assert_retry_honours_retry_after(requests: &[RecordedRequest]) {
    let timestamp_of = |index: usize| -> u64 {
        let header = requests[index].header("webhook-timestamp");
        header.unwrap().parse().unwrap()
    };
    assert!(timestamp_of(1) >= timestamp_of(0) + 3);
}

async fn assert_metrics_count_one_retry(site: &Site) {
    let metrics = metrics(site).await;
    for line in ["\"delivered\"} 4\n", "\"retried\"} 1\n", "\"failed\"} 0\n"] {
        let line = format!("dgate_rollout_notifications_total{{result={line}");
        assert!(metrics.contains(&line), "{metrics}");
    }
}

#[tokio::test]
async fn gives_up_on_event_after_three_rejections() {
    let receiver = Receiver::new(404);
    let site = Site::configured(json!({"log": {"format": "json"}})).await;
    let id = site.start(json!({"notify": receiver.notify()})).await;
    site.control(id, "abort").await;

    // Each of the two events is attempted three times.
    let expected = json!({"delivered": 0, "pending": 0, "failed": 2});
    receiver.wait_for_requests(6).await;
    site.wait_for_value(id, "/notifications", expected).await;
    assert_eq!(
        receiver.event_types(),
        [["started"; 3], ["aborted"; 3]].concat()
    );
    let line = site.process.wait_for_line("notification given up");
    for part in ["\"rollout\":1", "rollout.started", "\"status\":404"] {
        assert!(line.contains(part), "{line}");
    }
}

#[tokio::test]
async fn status_reports_failing_webhook_until_a_notification_arrives() {
    let receiver = Receiver::new(404);
    let site = Site::configured(json!({})).await;
    let is_reported = async || {
        let status = site.process.call_api("GET", "status", None).await.text();
        assert!(!status.contains(TOKEN), "{status}");
        status.contains("notifications_failing")
    };
    let id = site.start(json!({"notify": receiver.notify()})).await;
    site.wait_for_value(id, "/notifications/failed", json!(1))
        .await;
    assert!(is_reported().await);

    receiver.status.store(200, SeqCst);
    site.control(id, "abort").await;
    site.wait_for_value(id, "/notifications/delivered", json!(1))
        .await;
    assert!(!is_reported().await);
}

#[tokio::test]
async fn failed_deliveries_do_not_disclose_webhook() {
    let receiver = Receiver::new(404);
    let closed = ClosedPort::new();
    let site = Site::configured(
        json!({"storage": {"path": "data"}, "log": {"format": "json", "level": "debug"}}),
    )
    .await;

    // One webhook is unreachable, and another rejects its events.
    let url = format!("http://{}/{TOKEN}", closed.addr());
    let unreachable = site.start(json!({"notify": {"url": url}})).await;
    site.control(unreachable, "abort").await;
    site.process.wait_for_line("upstream_connect_failed");
    let id = site.start(json!({"notify": receiver.notify()})).await;
    site.control(id, "abort").await;
    let expected = json!({"delivered": 0, "pending": 0, "failed": 2});
    receiver.wait_for_requests(6).await;
    site.wait_for_value(id, "/notifications", expected).await;
    site.process.wait_for_line("notification given up");

    // The URL and the key appear in no output and in no stored file.
    let mut texts = vec![
        site.process.output(),
        site.read("rollout").await.to_string(),
        metrics(&site).await,
    ];
    let dir = site.process.kill();
    texts.extend(read_files_recursively(dir.path().join("data")));
    for text in texts {
        assert!(!text.contains(TOKEN) && !text.contains(KEY));
    }
}

fn read_files_recursively(path: std::path::PathBuf) -> Vec<String> {
    match std::fs::read_dir(&path) {
        Ok(entries) => entries
            .flat_map(|entry| read_files_recursively(entry.unwrap().path()))
            .collect(),
        Err(_) => vec![String::from_utf8_lossy(&std::fs::read(path).unwrap()).into_owned()],
    }
}

#[tokio::test]
async fn redelivers_to_silent_receiver_after_restart() {
    let receiver = Receiver::new(SILENT);
    let mut site = Site::configured(json!({"storage": {"path": "data"}})).await;
    let id = site
        .start(json!({"notify": receiver.notify(), "changes": mock_bundle(500, "next")}))
        .await;
    receiver.wait_for_requests(1).await;

    // The hanging delivery blocks neither the rollback nor the shutdown.
    assert_eq!(
        site.send_traffic_until_decided(id).await["status"],
        "rolled_back"
    );
    site.process.signal("TERM");
    assert_eq!(site.process.wait(DEADLINE), Some(0));

    // After the restart, `started` is sent again with the same id.
    receiver.status.store(200, SeqCst);
    let site = site.kill_and_restart();
    wait_for_delivery(&site, id, 2).await;
    let mut types = receiver.event_types();
    types.dedup();
    assert_eq!(types, ["started", "rolled_back"]);
    let requests = receiver.wait_for_requests(3).await;
    assert_eq!(
        requests[0].header("webhook-id"),
        requests[1].header("webhook-id")
    );
}

#[tokio::test]
async fn full_outbox_counts_dropped_events_as_failed() {
    let receiver = Receiver::new(SILENT);
    let site = Site::new().await;
    let id = site.start(json!({"notify": receiver.notify()})).await;
    for _ in 0..20 {
        site.control(id, "pause").await;
        site.control(id, "resume").await;
    }

    // The start, 40 actions and the abort are 42 events, of which the outbox holds 32.
    let counts = json!({"delivered": 0, "pending": 32, "failed": 10});
    assert_eq!(site.control(id, "abort").await["notifications"], counts);
}

#[tokio::test]
async fn new_leader_takes_over_delivery() {
    let receiver = Receiver::new(200);
    let (mut nodes, _ports) = start_cluster().await;
    post_with_retry(&nodes[2], "apply", mock_bundle(200, "live")).await;
    let fields = json!({"changes": mock_bundle(200, "next"), "notify": receiver.notify()});
    post_with_retry(&nodes[2], "rollout", fields).await;
    post_with_retry(&nodes[1], "rollout/1/pause", json!({})).await;
    wait_for_delivery(&nodes[2], 1, 2).await;
    assert_eq!(receiver.event_types(), ["started", "paused"]);

    // The leader dies while the receiver is not responding.
    receiver.status.store(SILENT, SeqCst);
    post_with_retry(&nodes[1], "rollout/1/promote", json!({})).await;
    receiver.wait_for_requests(3).await;
    let mut leader_index = None;
    poll_until(DEADLINE, "a leader", async || {
        leader_index = find_leader(&nodes[2]).await;
        leader_index.is_some()
    })
    .await;
    drop(nodes.remove(leader_index.unwrap()));

    // The new leader repeats the event with the same id.
    receiver.status.store(200, SeqCst);
    wait_for_delivery(&nodes[0], 1, 3).await;
    assert_eq!(
        receiver.event_types(),
        ["started", "paused", "completed", "completed"]
    );
    let requests = receiver.wait_for_requests(4).await;
    assert_eq!(
        requests[2].header("webhook-id"),
        requests[3].header("webhook-id")
    );
}

#[tokio::test]
async fn rejects_invalid_webhook_without_echoing_its_url() {
    let site = Site::new().await;
    let url = format!("http://127.0.0.1:1/{TOKEN}");

    // Each case has an invalid `notify` field and the JSON Pointer of its error.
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
        // A secret must be the whole URL, not a part of it.
        (
            json!({"url": format!("{url}/${{secret:part}}")}),
            "/notify/url",
        ),
        (json!({"url": "${secret:missing}"}), "/notify/url"),
        (json!({"url": url, "secret": TOKEN}), "/notify/secret"),
    ];
    for (notify, pointer) in cases {
        let problem = body_of(&site.post_rollout(json!({"notify": notify})).await, 422);
        assert_eq!(problem["errors"][0]["pointer"], pointer, "{problem}");
        assert!(!problem.to_string().contains(TOKEN), "{problem}");
    }
}

#[tokio::test]
async fn cli_reads_webhook_from_environment_without_printing_it() {
    let receiver = Receiver::new(200);
    let site = Site::new().await;
    let with_env = repository(&site)
        .env("DGATE_NOTIFY_URL", &receiver.url())
        .env("DGATE_NOTIFY_SECRET", KEY);
    let printed = assert_succeeds(&with_env, &["apply", "--rollout", "-f", "next.json"])
        + &assert_succeeds(&with_env, &["rollout", "status"])
        + &assert_succeeds(&with_env, &["rollout", "start", "--help"])
        + &assert_succeeds(&with_env, &["rollout", "abort"]);
    assert!(
        !printed.contains(TOKEN) && !printed.contains(KEY),
        "{printed}"
    );
    wait_for_delivery(&site, 1, 2).await;
    assert_eq!(receiver.event_types(), ["started", "aborted"]);
}

#[tokio::test]
async fn apply_without_rollout_tolerates_webhook_in_environment() {
    let receiver = Receiver::new(200);
    let site = Site::new().await;
    let with_env = repository(&site)
        .env("DGATE_NOTIFY_URL", &receiver.url())
        .env("DGATE_NOTIFY_SECRET", KEY);
    assert_succeeds(&with_env, &["apply", "-f", "third.json"]);
}

#[tokio::test]
async fn cli_reads_webhook_from_secrets() {
    let receiver = Receiver::new(200);
    let site = Site::new().await;
    let dir = repository(&site);

    // The URL ends with a newline, as it does when a secret is read from a file.
    let secrets = json!({"secrets": [{"name": "url", "data": receiver.url() + "\n"}, {"name": "key", "data": KEY}]});
    site.apply(secrets).await;

    // The value of `--notify-secret` follows: first an invalid key, then the secret.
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
        &dir,
        &[&start[..], &["short"]].concat(),
        EXIT_INVALID_CONFIG,
        &["--notify-secret: invalid signing key"],
    );
    assert_succeeds(&dir, &[&start[..], &["${secret:key}"]].concat());
    wait_for_delivery(&site, 1, 1).await;
    assert_eq!(receiver.event_types(), ["started"]);
}

#[tokio::test]
async fn gauges_track_newest_rollout() {
    let site = Site::new().await;
    assert!(!metrics(&site).await.contains("dgate_rollout_state"));

    // Compares the share gauge and the one state gauge that is 1.
    let assert_gauges = async |state: &str, share: &str| {
        let metrics = metrics(&site).await;
        let lines = metrics
            .lines()
            .filter(|line| line.starts_with("dgate_rollout_s"));
        let active_gauges: Vec<_> = lines
            .filter(|line| line.contains("share") || line.ends_with(" 1"))
            .collect();
        let expected = [
            format!("dgate_rollout_share_ratio{{namespace=\"default\"}} {share}"),
            format!("dgate_rollout_state{{namespace=\"default\",state=\"{state}\"}} 1"),
        ];
        assert_eq!(active_gauges, expected);
    };
    let id = site.start(json!({})).await;
    assert_gauges("running", "0.5").await;
    site.control(id, "pause").await;
    assert_gauges("paused", "0.5").await;
    site.control(id, "abort").await;
    assert_gauges("aborted", "0").await;
    site.start(json!({"steps": ["hold", "50%"]})).await;
    assert_gauges("held", "0").await;
}
