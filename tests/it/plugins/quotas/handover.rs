//! Tests of what a process charges, reads and writes after it has handed its storage to the next one.

use super::*;
use dgate_tests::client::Conn;
use dgate_tests::process::PROCESS_TIMEOUT;
use dgate_tests::upstream::RawUpstream;
use std::sync::Arc;
use tokio::sync::Semaphore;

/// Each write depends on the outcome of the previous one.
const COMPLETION_HOOK: &str = "
    import { collection } from 'dgate/state';
    const notes = collection('notes');
    export async function requestComplete() {
        const count = await notes.increment('calls');
        const conflict = await notes.put('calls', 0, { ifVersion: 0 }).catch((error) => error.code);
        const read = await notes.get('calls', { consistent: true, revision: true });
        const missing = await notes.get('missing');
        const { items } = await notes.list({ prefix: 'c' });
        const reads = [read.data >= count, read.revision > 0, missing, items.map((item) => item.id)];
        await notes.put(`reads-${count}`, reads);
        await notes.put('last', { count, conflict });
    }";

/// A provider whose streams of 1,000 tokens each end when `finish` has a permit.
fn slow_provider(finish: Arc<Semaphore>) -> RawUpstream {
    RawUpstream::start(move |mut conn| {
        let finish = finish.clone();
        async move {
            conn.read_head().await?;
            conn.write(
                "HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\nConnection: close\r\n\r\n",
            )
            .await?;
            finish.acquire().await.unwrap().forget();
            let usage = json!({"model": "m", "choices": [], "usage": {"prompt_tokens": 100, "completion_tokens": 900}});
            conn.write(format!("data: {usage}\n\ndata: [DONE]\n\n"))
                .await?;
            conn.close().await
        }
    })
}

async fn start_stream(gateway: &Process) -> Conn {
    let body = json!({"model": "m", "stream": true, "messages": []}).to_string();
    let mut client = Conn::open(gateway.addr()).await;
    client
        .send(format!(
            "POST /v1/chat/completions HTTP/1.1\r\nHost: h\r\nApikey: {}\r\nConnection: close\r\n\
             Content-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}",
            key("ann"),
            body.len()
        ))
        .await;
    assert_eq!(client.read_head().await.status, 200);
    client
}

/// Ends one stream in each process after the handover. Returns the new process and its storage.
async fn upgrade_during_stream(plugin: Value) -> (Process, TestDir) {
    let finish = Arc::new(Semaphore::new(0));
    let provider = slow_provider(finish.clone());
    let storage = TestDir::new();
    let config = json!({"storage": {"path": storage.path()}, "resources": {
        "consumers": [consumer("ann")],
        "collections": [{"name": "notes"}],
        "modules": [{"name": "hook", "source": COMPLETION_HOOK}],
        "services": [{"name": "model", "urls": [provider.url()]}],
        "routes": [{"name": "api", "paths": ["/**"], "service": "model", "plugins": ["key-auth", "token-usage", plugin]}],
    }});
    let mut old = Process::start(config.clone());
    let mut client = start_stream(&old).await;
    old.signal("TERM");
    let new = Process::start(config);
    let mut other = start_stream(&new).await;
    finish.add_permits(2);
    other.read_to_close().await;
    client.read_to_close().await;
    drop(client);
    assert_eq!(old.wait(PROCESS_TIMEOUT), Some(0));
    (new, storage)
}

#[tokio::test]
async fn charges_quota_for_stream_that_outlives_the_handover() {
    let quota = limit(json!({"count": "tokens", "limit": 100_000, "period": "month"}));
    let (new, _storage) = upgrade_during_stream(quota).await;
    expect_usage(new.admin_addr(), "", 2000).await;
    expect_remaining(new.admin_addr(), 98_000.0).await;
    let restarted = restart(new);
    expect_usage(restarted.admin_addr(), "", 2000).await;
}

#[tokio::test]
async fn charges_budget_for_stream_that_outlives_the_handover() {
    let budget = limit(json!({"count": "tokens", "limit": 100_000, "window": "365d"}));
    let (new, _storage) = upgrade_during_stream(budget).await;
    poll_until(DEADLINE, "both charges", async || {
        let page = get(new.admin_addr(), "/api/v1/budgets?consumer=ann")
            .await
            .json();
        let remaining = page["items"][0]["remaining"].as_f64();
        remaining.is_some_and(|remaining| (98_000.0..98_100.0).contains(&remaining))
    })
    .await;
}

#[tokio::test]
async fn serves_reads_and_writes_of_completion_hook_after_the_handover() {
    let (new, _storage) = upgrade_during_stream(json!("module/hook")).await;
    let read = async |id: &str| {
        let path = format!("document/default/notes/{id}");
        new.call_api("GET", &path, None).await.json()
    };
    poll_until(DEADLINE, "both hooks", async || {
        read("last").await["version"] == 2
    })
    .await;
    assert_eq!(read("calls").await["data"], 2);
    assert_eq!(read("last").await["data"]["conflict"], "conflict");
    for id in ["reads-1", "reads-2"] {
        assert_eq!(read(id).await["data"], json!([true, true, null, ["calls"]]));
    }
}
