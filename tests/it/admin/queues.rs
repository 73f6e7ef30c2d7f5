//! Tests of what operators see of queues: the backlog, the `state` filter, the status and the metrics.

use super::*;
use dgate_tests::client::{DEADLINE, poll_until};

const QUEUE_PATH: &str = "/api/v1/collection/default/jobs";

/// The queue `jobs` has no consumer, and is full with one message in each state.
async fn gateway_with_full_queue() -> TestGateway {
    let gateway = gateway();
    let queue = json!({"name": "jobs", "queue": true, "durable": false, "max_messages": 3});
    let collections = json!({"collections": [queue, {"name": "notes"}]});
    gateway.apply(collections).await;
    for (id, delivery) in [
        ("ready", json!({"due": "2020-01-01T00:00:00Z"})),
        ("delayed", json!({"due": "2999-01-01T00:00:00Z"})),
        ("dead", json!({"dead": true})),
    ] {
        assert_eq!(send(&gateway, id, delivery).await.status, 201);
    }
    gateway
}

async fn send(gateway: &TestGateway, id: &str, delivery: Value) -> Reply {
    let path = format!("/api/v1/document/default/jobs/{id}");
    let message = json!({"data": id, "delivery": delivery});
    gateway.admin("PUT", &path, Some(message)).await
}

async fn delete_message(gateway: &TestGateway, id: &str) {
    let path = format!("/api/v1/document/default/jobs/{id}");
    assert_eq!(gateway.admin("DELETE", &path, None).await.status, 204);
}

async fn list_documents(gateway: &TestGateway, query: &str) -> Reply {
    let path = format!("/api/v1/document?namespace=default&{query}");
    gateway.admin("GET", &path, None).await
}

async fn problem_codes(gateway: &TestGateway) -> Vec<String> {
    let status = gateway.admin("GET", "/api/v1/status", None).await.json();
    let problems = status["problems"].as_array().unwrap().iter();
    let mut codes: Vec<_> = problems
        .filter(|problem| problem["subject"] == "queues")
        .map(|problem| problem["code"].as_str().unwrap().to_owned())
        .collect();
    codes.sort();
    codes
}

#[tokio::test]
async fn filters_messages_by_state() {
    let gateway = gateway_with_full_queue().await;
    for state in ["ready", "delayed", "dead"] {
        let query = format!("collection=jobs&state={state}");
        let page = list_documents(&gateway, &query).await.json();
        assert_eq!(page["items"].as_array().unwrap().len(), 1, "{page}");
        assert_eq!(page["items"][0]["id"], state);
    }
}

#[tokio::test]
async fn rejects_state_filter_without_a_queue() {
    let gateway = gateway_with_full_queue().await;
    for (query, status, code, detail) in [
        (
            "collection=notes&state=ready",
            400,
            "malformed",
            "is not a queue",
        ),
        ("state=dead", 400, "malformed", "requires `collection`"),
        ("collection=jobs&state=lost", 400, "malformed", "state"),
        (
            "collection=typo&state=dead",
            404,
            "not_found",
            "default/typo",
        ),
    ] {
        let problem = assert_problem(&list_documents(&gateway, query).await, status, code);
        assert!(
            problem["detail"].as_str().unwrap().contains(detail),
            "{problem}"
        );
    }
}

#[tokio::test]
async fn reads_show_a_backlog_that_is_no_part_of_the_resource() {
    let gateway = gateway_with_full_queue().await;
    let before = gateway.admin("GET", QUEUE_PATH, None).await;
    assert!(before.json()["backlog"]["age_seconds"].as_f64().unwrap() > 3600.0);

    delete_message(&gateway, "ready").await;
    let after = gateway.admin("GET", QUEUE_PATH, None).await;
    let backlog = json!({"ready": 0, "delayed": 1, "dead": 1, "age_seconds": 0.0});
    assert_eq!(after.json()["backlog"], backlog);
    assert_eq!(after.header("etag"), before.header("etag"));
    let list = gateway
        .admin("GET", "/api/v1/collection", None)
        .await
        .json();
    assert_eq!(list["items"][0]["backlog"], backlog);
    assert_eq!(list["items"][1].get("backlog"), None);

    for method in ["PUT", "PATCH"] {
        let written = gateway.admin(method, QUEUE_PATH, Some(before.json())).await;
        assert_eq!(written.header("etag"), before.header("etag"), "{method}");
    }
    let export = gateway.admin("GET", "/api/v1/export", None).await;
    assert!(!export.text().contains("backlog"));
}

#[tokio::test]
async fn reports_problems_until_their_messages_are_gone() {
    let gateway = gateway_with_full_queue().await;
    assert_problem(
        &send(&gateway, "more", Value::Null).await,
        503,
        "queue_full",
    );
    let all = ["queue_dead_letters", "queue_full", "queue_stalled"];
    assert_eq!(problem_codes(&gateway).await, all);

    delete_message(&gateway, "dead").await;
    assert_eq!(problem_codes(&gateway).await, ["queue_stalled"]);
    delete_message(&gateway, "ready").await;
    assert!(problem_codes(&gateway).await.is_empty());
}

#[tokio::test]
async fn metrics_count_attempts_and_end_with_their_queue() {
    let source = "export function queue(batch) { for (const m of batch.messages) if (m.body === 'bad') m.retry(); }";
    let consumes = json!([{"queue": "jobs", "max_retries": 2, "retry_delay": "0s"}]);
    let process = Process::start(json!({"resources": {
        "collections": [{"name": "jobs", "queue": true, "durable": false}],
        "modules": [{"name": "worker", "source": source, "consumes": consumes}],
    }}));
    let admin = process.admin_addr();
    for body in ["good", "bad"] {
        let path = format!("/api/v1/document/default/jobs/{body}");
        call(admin, "PUT", &path, &[], Some(json!({"data": body}))).await;
    }
    let labels = r#"namespace="default",queue="jobs""#;
    let expected = [
        format!(r#"dgate_queue_attempts_total{{{labels},result="acknowledged"}} 1"#),
        format!(r#"dgate_queue_attempts_total{{{labels},result="retried"}} 2"#),
        format!(r#"dgate_queue_attempts_total{{{labels},result="exhausted"}} 1"#),
        format!(r#"dgate_queue_messages{{{labels},state="ready"}} 0"#),
        format!(r#"dgate_queue_messages{{{labels},state="dead"}} 1"#),
        format!("dgate_queue_messages_limit{{{labels}}} 100000"),
        format!("dgate_queue_age_seconds{{{labels}}} 0"),
        format!("dgate_queue_expired_total{{{labels}}} 0"),
    ];
    poll_until(DEADLINE, "the metrics of all attempts", async || {
        let metrics = get(admin, "/metrics").await.text();
        expected
            .iter()
            .all(|wanted| metrics.lines().any(|line| line == wanted))
    })
    .await;

    for path in [
        "module/default/worker",
        "collection/default/jobs?cascade=true",
    ] {
        let deleted = call(admin, "DELETE", &format!("/api/v1/{path}"), &[], None).await;
        assert_eq!(deleted.status, 204, "{}", deleted.text());
    }
    let metrics = get(admin, "/metrics").await.text();
    assert!(!metrics.contains("dgate_queue_"), "{metrics}");
}
