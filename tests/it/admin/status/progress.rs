//! Tests of the progress line of slow commands, on a pseudo-terminal that `script` from util-linux
//! provides. To make a command slow, a test suspends the gateway or delays a response until the
//! progress has appeared.

use super::{admin, status_by_path_upstream};
use dgate_tests::cli::client;
use dgate_tests::client::{DEADLINE, poll_until};
use dgate_tests::gateway::proxy_to;
use dgate_tests::process::{Process, TestDir, binary};
use dgate_tests::upstream::{RawUpstream, TestUpstream};
use http::Response;
use serde_json::json;
use std::io::Read;
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use tokio::sync::Notify;

const ERASE_LINE: &str = "\r\x1b[K";

/// A shell command running in a terminal. `$DGATE` is the path of the binary.
struct Terminal {
    child: Child,
    written: Arc<Mutex<Vec<u8>>>,
    reader: Option<JoinHandle<()>>,
}

impl Terminal {
    fn run(dir: &TestDir, admin: &str, line: &str) -> Self {
        let mut child = Command::new("script")
            .args([
                // Quiet, return the command's exit code, and run this command.
                "-qec",
                &format!("stty cols 100 rows 24; {line}"),
                "/dev/null",
            ])
            .current_dir(dir.path())
            .env_clear()
            .envs([
                ("PATH", "/usr/bin:/bin"),
                ("TERM", "xterm"),
                ("DGATE_ADMIN_API", admin),
            ])
            .env("DGATE", binary())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut output = child.stdout.take().unwrap();
        let written = Arc::<Mutex<Vec<u8>>>::default();
        let shared = written.clone();
        let reader = std::thread::spawn(move || {
            let mut buffer = [0; 4096];
            while let Ok(count @ 1..) = output.read(&mut buffer) {
                shared.lock().unwrap().extend(&buffer[..count]);
            }
        });
        Self {
            child,
            written,
            reader: Some(reader),
        }
    }

    fn text(&self) -> String {
        String::from_utf8_lossy(&self.written.lock().unwrap()).into_owned()
    }

    async fn wait_for(&self, part: &str) {
        poll_until(DEADLINE, part, async || self.text().contains(part)).await;
    }

    /// Waits for a progress line that shows one second or more. A busy machine can skip any given
    /// second.
    async fn wait_for_progress(&self, action: &str, detail: &str) {
        poll_until(DEADLINE, action, async || {
            let text = self.text();
            (1..DEADLINE.as_secs())
                .any(|seconds| text.contains(&format!("dgate: {action}, {seconds} s: {detail}")))
        })
        .await;
    }

    /// Waits for this exit code and returns all terminal output.
    async fn wait_for_exit(mut self, code: i32) -> String {
        poll_until(DEADLINE, "the end", async || {
            self.child.try_wait().unwrap().is_some()
        })
        .await;
        self.reader.take().unwrap().join().unwrap();
        assert_eq!(
            self.child.wait().unwrap().code(),
            Some(code),
            "{}",
            self.text()
        );
        self.text()
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// The non-empty lines that remain on the screen. A carriage return overwrites the current line.
fn visible_lines(written: &str) -> Vec<String> {
    let final_text = |line: &str| line.rsplit('\r').next().unwrap().replace("\x1b[K", "");
    written
        .split("\r\n")
        .map(final_text)
        .filter(|line| !line.is_empty())
        .collect()
}

fn read_file(dir: &TestDir, name: &str) -> String {
    std::fs::read_to_string(dir.path().join(name)).unwrap()
}

async fn assert_pipes_get_no_progress(piped: Terminal, dir: &TestDir) {
    assert_eq!(piped.wait_for_exit(0).await, "");
    assert_eq!(read_file(dir, "piped.err"), "");
    assert!(!read_file(dir, "piped.out").contains(['\r', '\x1b']));
}

async fn assert_progress_fits_24_columns(narrow: Terminal) {
    for line in narrow.wait_for_exit(0).await.split('\r') {
        assert!(line.replace("\x1b[K", "").chars().count() < 24, "{line:?}");
    }
}

async fn assert_apply_leaves_only_its_result(apply: Terminal) {
    let written = apply.wait_for_exit(0).await;
    assert_eq!(visible_lines(&written), ["+ namespace shop", "revision 1"]);
    // No terminal mode, such as a hidden cursor, is set, because Ctrl-C would leave it enabled.
    assert!(!written.contains("\x1b[?"), "{written:?}");
}

#[tokio::test]
async fn shows_transient_progress_only_on_terminal() {
    let process = Process::start(json!({"storage": {}}));
    let dir = client(&process).file("a.yaml", "namespaces: [{ name: shop }]\n");
    let address = process.admin_addr().to_string();
    let run = |line: &str| Terminal::run(&dir, &address, line);

    // The commands wait while the gateway is stopped.
    process.signal("STOP");
    let piped = run("$DGATE export >piped.out 2>piped.err");
    let dumb = run("TERM=dumb $DGATE export >/dev/null");
    let narrow = run("stty cols 24; $DGATE export >/dev/null");
    let export = run("$DGATE export -o json >export.json");
    let apply = run("NO_COLOR=1 $DGATE apply -f a.yaml");
    narrow.wait_for_progress("export", "").await;
    export
        .wait_for_progress("export", "waiting for http://")
        .await;
    apply
        .wait_for_progress("apply", "1 resource to http://")
        .await;
    process.signal("CONT");
    assert_pipes_get_no_progress(piped, &dir).await;

    // A dumb terminal gets no progress either.
    assert_eq!(dumb.wait_for_exit(0).await, "");
    assert_progress_fits_24_columns(narrow).await;

    // The progress is erased, and does not get into the redirected output.
    assert!(export.wait_for_exit(0).await.ends_with(ERASE_LINE));
    serde_json::from_str::<serde_json::Value>(&read_file(&dir, "export.json")).unwrap();
    assert_apply_leaves_only_its_result(apply).await;
}

#[tokio::test]
async fn export_erases_progress_before_error() {
    let release = Arc::new(Notify::new());
    let released = release.clone();
    // The server sends 3 KiB of a longer body, and closes the connection when it is released.
    let server = RawUpstream::start(move |mut conn| {
        let released = released.clone();
        async move {
            conn.read_head().await?;
            conn.write("HTTP/1.1 200 OK\r\nX-DGate-Revision: 1\r\nContent-Length: 99999\r\n\r\n")
                .await?;
            conn.write([b' '; 3072]).await?;
            released.notified().await;
            conn.close().await
        }
    });
    let dir = TestDir::new();
    let export = Terminal::run(&dir, &server.url(), "$DGATE export");
    export.wait_for(" s: 3 KiB received").await;
    release.notify_one();
    let lines = visible_lines(&export.wait_for_exit(1).await);
    // Only the two lines of the error remain.
    assert_eq!(lines.len(), 2, "{lines:?}");
    assert!(lines[0].starts_with("dgate: GET "), "{lines:?}");
}

#[tokio::test]
async fn large_apply_shows_document_count() {
    let release = Arc::new(Notify::new());
    let released = release.clone();
    let server = TestUpstream::with(move |request| {
        let released = released.clone();
        async move {
            let response = Response::builder().header("x-dgate-revision", "1");
            if request.method == "GET" {
                return response.body(r#"{"version": "4.0.0"}"#.to_owned()).unwrap();
            }
            let bundle: serde_json::Value = serde_json::from_slice(&request.body).unwrap();
            let count = bundle["documents"].as_array().unwrap().len();
            // The 1,500 documents are too many for one request, so they arrive as 1,000 and 500.
            // The response to the last batch is held back.
            if count == 500 && request.uri.query().is_none() {
                released.notified().await;
            }
            let (status, body) = match count {
                1500 => (
                    413,
                    json!({"code": "body_too_large", "detail": "too large"}),
                ),
                _ => (200, json!({"revision": 1, "changes": []})),
            };
            response.status(status).body(body.to_string()).unwrap()
        }
    });
    let document = |id: u32| json!({"collection": "c", "id": id.to_string(), "data": id});
    let bundle = json!({"collections": [{"name": "c"}], "documents": (0..1500).map(document).collect::<Vec<_>>()});
    let dir = TestDir::new().file("a.json", &bundle.to_string());
    let apply = Terminal::run(&dir, &server.url(), "$DGATE apply -f a.json");
    apply
        .wait_for("[##############......] 1000 of 1500 documents applied")
        .await;
    release.notify_one();
    let lines = visible_lines(&apply.wait_for_exit(0).await);
    // Only the notice about batches and the result remain.
    assert!(
        lines.len() == 2 && lines[0].starts_with("dgate: the files are too large"),
        "{lines:?}"
    );
}

#[tokio::test]
async fn cluster_add_shows_replication_lag() {
    let release = Arc::new(Notify::new());
    let released = release.clone();
    let server = TestUpstream::with(move |request| {
        let released = released.clone();
        async move {
            // The request that adds the node is delayed, while the command polls the lag.
            if request.method == "POST" {
                released.notified().await;
            }
            let body =
                json!({"version": "4.0.0", "nodes": [{"id": 1, "lag": 0}, {"id": 2, "lag": 250}]});
            let response = Response::builder().header("x-dgate-revision", "1");
            response.body(body.to_string()).unwrap()
        }
    });
    let dir = TestDir::new();
    let line = format!("$DGATE cluster add 2 {} -q", server.addr());
    let add = Terminal::run(&dir, &server.url(), &line);
    add.wait_for("node 2 is catching up, with a lag of 250")
        .await;
    release.notify_one();
    assert!(visible_lines(&add.wait_for_exit(0).await).is_empty());
}

#[tokio::test]
async fn watch_shows_progress_line_only_with_json_output() {
    let live = status_by_path_upstream();
    let next = status_by_path_upstream();
    let process = Process::start(json!({"resources": proxy_to(live.url())}));
    let changes = json!({"services": [{"name": "svc", "urls": [next.url()]}]});
    let rollout = json!({"changes": changes, "steps": ["50%"], "interval": "1h"});
    admin(&process, "POST", "rollout", Some(rollout)).await;
    let dir = TestDir::new();
    let address = process.admin_addr().to_string();
    let panel = Terminal::run(&dir, &address, "$DGATE rollout watch 1");
    let records = Terminal::run(&dir, &address, "$DGATE rollout watch 1 -o json");
    records
        .wait_for_progress("rollout watch", "[##########..........] 50%")
        .await;
    panel.wait_for("[##########..........] 50%").await;
    admin(&process, "POST", "rollout/1/promote", None).await;

    // The default output has its own progress bar, so it gets no `dgate:` progress line.
    assert!(!panel.wait_for_exit(0).await.contains("dgate: "));

    // With JSON output, the progress line is erased and only the records remain.
    let status =
        |line: &String| serde_json::from_str::<serde_json::Value>(line).unwrap()["status"].take();
    let lines = visible_lines(&records.wait_for_exit(0).await);
    assert_eq!(
        lines.iter().map(status).collect::<Vec<_>>(),
        ["running", "completed"]
    );
}
