//! Tests of what all writes have in common. This file has the shared fixture, and tests dry runs
//! and revision messages.

mod etags;
mod expiry;
mod list_filters;
mod round_trips;

use dgate_tests::cli::{assert_exit_code, assert_fails, assert_succeeds, client, json_output};
use dgate_tests::client::Reply;
use dgate_tests::gateway::{TestGateway, call};
use dgate_tests::process::{Process, TestDir};
use serde_json::{Value, json};

const URL: &str = "http://127.0.0.1:9";
const SERVICE: &str = "/api/v1/service/shop/cart";
const DOCUMENT: &str = "/api/v1/document/shop/hits/all";
const MAX_MESSAGE_LENGTH: usize = 4096;

/// The namespace `shop` with six items. Secret values start with `hush`, so that a leak is easy to
/// detect.
fn shop_resources() -> Value {
    json!({
        "namespaces": [{"name": "shop"}],
        "services": [{"namespace": "shop", "name": "cart", "urls": [URL]}],
        "routes": [{"namespace": "shop", "name": "cart", "paths": ["/cart"], "service": "cart"}],
        "secrets": [{"namespace": "shop", "name": "token", "data": "hush-old"}],
        "consumers": [{"namespace": "shop", "name": "ann", "credentials": [{"basic": {
            "username": "ann", "password_hash": "$apr1$mzQ1x8.a$4oCD3efxdmgnp6n9jrGqQ0"}}]}],
        "collections": [{"namespace": "shop", "name": "hits"}],
        "documents": [{"namespace": "shop", "collection": "hits", "id": "all", "data": 1}],
    })
}

/// A method, a path below `/api/v1`, and a body.
type Write = (&'static str, &'static str, Option<Value>);

/// One write for each endpoint that changes a resource or a document, in an order in which all
/// succeed.
fn write_of_each_endpoint() -> Vec<Write> {
    vec![
        ("PUT", "service/shop/new", Some(json!({"urls": [URL]}))),
        ("PATCH", "service/shop/cart", Some(json!({"tags": ["a"]}))),
        (
            "PUT",
            "secret/shop/token",
            Some(json!({"data": "hush-new"})),
        ),
        (
            "POST",
            "consumer/shop/ann/credential",
            Some(json!({"generate": "key"})),
        ),
        ("DELETE", "consumer/shop/ann/credential/ann", None),
        ("DELETE", "route/shop/cart", None),
        ("PUT", "document/shop/hits/new", Some(json!({"data": 2}))),
        ("PATCH", "document/shop/hits/all", Some(json!({"data": 3}))),
        ("POST", "document/shop/hits/all/increment", None),
        ("DELETE", "document/shop/hits/all", None),
    ]
}

async fn get_json(gateway: &TestGateway, path: &str) -> Value {
    let response = gateway.admin("GET", &format!("/api/v1/{path}"), None).await;
    assert_eq!(response.status, 200, "{path}: {}", response.text());
    response.json()
}

/// Everything that a write could change, with its counters.
async fn full_state(gateway: &TestGateway) -> Vec<Value> {
    let mut all = Vec::new();
    for path in ["export", "revision", "document", "rollout"] {
        all.push(get_json(gateway, path).await);
    }
    all
}

/// Sends a write with a query.
async fn send_write(gateway: &TestGateway, write: &Write, query: &str) -> Reply {
    let (method, path, body) = write;
    let path = format!("/api/v1/{path}?{query}");
    gateway.admin(method, &path, body.clone()).await
}

/// Asserts that the dry run of a write shows one change and no secret, and returns the change.
async fn assert_previews_one_change(gateway: &TestGateway, write: &Write) -> Value {
    let (method, path, _) = write;
    let preview = send_write(gateway, write, "dry_run=true&message=no").await;
    assert_eq!(preview.status, 200, "{method} {path}: {}", preview.text());
    assert!(!preview.text().contains("hush"), "{method} {path}");
    // A dry run returns neither a generated API key nor an entity tag.
    assert_eq!(preview.json().get("key"), None, "{method} {path}");
    assert_eq!(preview.header("etag"), None, "{method} {path}");
    let mut changes = preview.json()["changes"].take();
    assert_eq!(changes.as_array().unwrap().len(), 1, "{method} {path}");
    let change = changes[0].take();
    // Secret values and credentials are hidden, so their previews show no difference.
    let is_hidden = path.starts_with("secret") || path.starts_with("consumer");
    assert_eq!(
        change["before"] == change["after"],
        is_hidden,
        "{method} {path}: {change}"
    );
    change
}

async fn assert_commits_change_with_message(gateway: &TestGateway, write: &Write, change: &Value) {
    let (method, path, _) = write;
    let query = "dry_run=false&message=f%C3%BCr+Ann%20%26%20Bo";
    let written = send_write(gateway, write, query).await;
    assert!(written.status < 300, "{method} {path}: {}", written.text());
    // Document writes create no revision that could record the message.
    if !path.starts_with("document") {
        let newest = &get_json(gateway, "revision").await["items"][0];
        assert_eq!(newest["message"], "für Ann & Bo", "{method} {path}");
        assert_eq!(newest["changes"][0]["key"], change["key"]);
    }
}

#[tokio::test]
async fn every_write_previews_change_then_records_message() {
    let gateway = TestGateway::start(shop_resources());
    for write in write_of_each_endpoint() {
        let before = full_state(&gateway).await;
        let change = assert_previews_one_change(&gateway, &write).await;

        assert_eq!(full_state(&gateway).await, before, "{write:?}");

        assert_commits_change_with_message(&gateway, &write, &change).await;
        assert_ne!(full_state(&gateway).await, before, "{write:?}");
    }
}

#[tokio::test]
async fn every_write_rejects_misspelt_dry_run() {
    let gateway = TestGateway::start(shop_resources());
    let before = full_state(&gateway).await;
    for write in write_of_each_endpoint() {
        let (method, path, _) = &write;
        for misspelt in ["dryrun", "dry-run", "dryRun", "--dry-run", "amp;dry_run"] {
            let rejected = send_write(&gateway, &write, &format!("{misspelt}=true")).await;
            assert_eq!(rejected.status, 400, "{method} {path}?{misspelt}");
        }
        assert_eq!(full_state(&gateway).await, before, "{write:?}");
    }
}

#[tokio::test]
async fn dry_run_fails_like_real_write() {
    let gateway = TestGateway::start(shop_resources());
    let dangling_route = json!({"paths": ["/a"], "service": "none"});
    let stale = [("If-Match", "\"9\"")];
    // The 409 cases delete a service that a route uses, and a collection that has a document.
    for (method, path, headers, body, status) in [
        ("PUT", "route/shop/a", &[][..], Some(dangling_route), 422),
        ("PATCH", "route/shop/none", &[], Some(json!({})), 404),
        ("PATCH", "route/shop/cart", &stale, Some(json!({})), 412),
        ("DELETE", "service/shop/cart", &[], None, 409),
        ("DELETE", "collection/shop/hits", &[], None, 409),
        ("DELETE", "consumer/shop/ann/credential/bo", &[], None, 404),
        (
            "POST",
            "document/shop/hits/all/increment",
            &stale,
            None,
            412,
        ),
        ("POST", "document/shop/none/all/increment", &[], None, 422),
    ] {
        for dry_run in [true, false] {
            let path = format!("/api/v1/{path}?dry_run={dry_run}");
            let response = call(gateway.admin_addr(), method, &path, headers, body.clone()).await;
            assert_eq!(
                response.status,
                status,
                "{method} {path}: {}",
                response.text()
            );
        }
    }
}

#[tokio::test]
async fn dry_run_of_cascading_delete_lists_contents() {
    let gateway = TestGateway::start(shop_resources());
    let before = full_state(&gateway).await;
    let path = "/api/v1/namespace/shop?cascade=true&dry_run=true";
    let preview = gateway.admin("DELETE", path, None).await.json();
    // The namespace, and its six items.
    assert_eq!(preview["changes"].as_array().unwrap().len(), 7, "{preview}");
    assert_eq!(full_state(&gateway).await, before);
}

#[tokio::test]
async fn validates_query_of_write() {
    let gateway = TestGateway::start(shop_resources());
    for (query, status) in [
        (
            format!("message={}", "a".repeat(MAX_MESSAGE_LENGTH + 1)),
            400,
        ),
        ("message=a&message=b".to_owned(), 400),
        // A misspelt parameter, another endpoint's, and an unknown one.
        ("Message=a".to_owned(), 400),
        ("cascade=true".to_owned(), 400),
        ("trace=7".to_owned(), 400),
        (format!("message={}", "a".repeat(MAX_MESSAGE_LENGTH)), 200),
    ] {
        let path = format!("{SERVICE}?{query}");
        let response = gateway.admin("PATCH", &path, Some(json!({}))).await;
        assert_eq!(response.status, status, "{query:.20}");
    }
}

/// Creates, changes or deletes a service with the header `X-DGate-Message`, and returns the status.
async fn write_with_message(gateway: &TestGateway, method: &str, message: &str) -> u16 {
    let body = (method != "DELETE").then(|| json!({"urls": [format!("{URL}/{method}")]}));
    let headers = [("X-DGate-Message", message)];
    let path = "/api/v1/service/shop/new";
    call(gateway.admin_addr(), method, path, &headers, body)
        .await
        .status
}

#[tokio::test]
async fn records_percent_encoded_message_header() {
    let gateway = TestGateway::start(shop_resources());
    for (method, expected_status) in [("PUT", 201), ("PATCH", 200), ("DELETE", 204)] {
        let status = write_with_message(&gateway, method, "f%C3%BCr 100%25").await;
        assert_eq!(status, expected_status, "{method}");
        let revisions = get_json(&gateway, "revision").await;
        assert_eq!(revisions["items"][0]["message"], "für 100%", "{method}");
    }
}

#[tokio::test]
async fn rejects_invalid_message_header() {
    let gateway = TestGateway::start(shop_resources());
    let not_utf8 = "%ff";
    assert_eq!(write_with_message(&gateway, "PUT", not_utf8).await, 400);
    let too_long = "a".repeat(MAX_MESSAGE_LENGTH + 1);
    assert_eq!(write_with_message(&gateway, "PUT", &too_long).await, 400);
}

#[tokio::test]
async fn rollout_actions_preview_change_then_record_message() {
    let gateway = TestGateway::start(shop_resources());
    let changes = json!({"services": [{"name": "cart", "urls": [URL], "preserve_host": true}]});
    let body =
        json!({"namespace": "shop", "steps": ["10%", "50%"], "interval": "1h", "changes": changes});
    let post = async |path: &str, body: Option<&Value>| {
        let path = format!("/api/v1/rollout{path}");
        let response = gateway.admin("POST", &path, body.cloned()).await;
        assert!(response.status < 300, "{path}: {}", response.text());
        response.json()
    };
    let preview = post("?dry_run=true", Some(&body)).await;
    assert_eq!(preview["changes"][0]["after"]["preserve_host"], true);
    assert_eq!(get_json(&gateway, "rollout").await["items"], json!([]));

    assert_eq!(post("?message=why", Some(&body)).await["message"], "why");

    // Only `promote` would change resources, and no dry run affects the rollout.
    for action in ["pause", "resume", "next", "abort", "promote"] {
        let changes = post(&format!("/1/{action}?dry_run=true"), None).await["changes"].take();
        let expected = if action == "promote" {
            &preview["changes"]
        } else {
            &json!([])
        };
        assert_eq!(&changes, expected, "{action}");
        let rollout = get_json(&gateway, "rollout/1").await;
        let state = (&rollout["status"], &rollout["step"]);
        assert_eq!(state, (&json!("running"), &json!(0)), "{action}");
    }
    assert_eq!(get_json(&gateway, "revision").await["revision"], 1);

    // The real promotion records its message in the revision.
    post("/1/promote?message=looks+good", None).await;
    assert_eq!(
        get_json(&gateway, "revision/2").await["message"],
        "looks good"
    );
}

/// The endpoints come from the OpenAPI document, so that a new endpoint is covered too.
#[tokio::test]
async fn rejects_dry_run_where_unsupported() {
    let gateway = TestGateway::start(shop_resources());
    let openapi = gateway.admin("GET", "/openapi.json", None).await.json();
    let mut rejected = Vec::new();
    // Plugin endpoints are not in the document, so one is added by hand.
    let plugin_operation = json!({"post": {"parameters": []}});
    let undocumented_path = "/api/v1/plugin/cache/purge".to_owned();
    let paths = openapi["paths"].as_object().unwrap().iter();
    for (path, methods) in paths.chain([(&undocumented_path, &plugin_operation)]) {
        // These endpoints use `POST`, but change nothing.
        let is_read = ["/api/v1/check", "/api/v1/explain"]
            .iter()
            .any(|read| path.starts_with(read));
        for method in ["put", "patch", "post", "delete"] {
            let Some(parameters) = methods[method]["parameters"].as_array() else {
                continue;
            };
            if is_read
                || parameters
                    .iter()
                    .any(|parameter| parameter["name"] == "dry_run")
            {
                continue;
            }
            let target = path.replace(['{', '}'], "") + "?dry_run=true";
            let response = gateway.admin(&method.to_uppercase(), &target, None).await;
            assert_eq!(response.status, 400, "{path}");
            assert!(response.text().contains("has no dry_run"), "{path}");
            rejected.push(path.rsplit('/').next().unwrap());
        }
    }

    // The last path segment of each endpoint that has no dry run.
    rejected.sort_unstable();
    let expected = [
        "apply",
        "backup",
        "problems",
        "profile",
        "purge",
        "reload",
        "renew",
        "reset-budgets",
        "run",
        "trace",
        "try",
        "{change}",
    ];
    assert_eq!(rejected, expected);
}

#[test]
fn every_command_previews_change_then_records_message() {
    let gateway = Process::start(json!({"resources": shop_resources()}));
    let dir = client(&gateway);
    for (index, (command, expected_line)) in [
        ("put service shop/new urls=http://a", "+ service shop/new"),
        ("patch service shop/cart tags=new", "+   - new"),
        (
            "plugin add route shop/cart rate-limit limit=5 window=1m",
            "limit: 5",
        ),
        ("plugin set route shop/cart rate-limit limit=6", "limit: 6"),
        ("plugin remove route shop/cart rate-limit", "- plugins:"),
        ("credential add shop/ann", "~ consumer shop/ann"),
        ("credential remove shop/ann ann", "~ consumer shop/ann"),
        ("delete route shop/cart", "- route shop/cart"),
    ]
    .into_iter()
    .enumerate()
    {
        let command_with =
            |flags: &[&'static str]| [&command.split(' ').collect::<Vec<_>>(), flags].concat();
        let preview = assert_succeeds(&dir, &command_with(&["--dry-run", "-q"]));
        // The gateway starts at revision 1, and each earlier command has added one.
        let last_line = format!("this is a dry run, at revision {}\n", index + 1);
        assert!(
            preview.contains(expected_line) && preview.ends_with(&last_line),
            "{preview}"
        );

        // The leading `-` of the message must not be parsed as a flag.
        assert_succeeds(&dir, &command_with(&["-m", "- because"]));
        let newest = &json_output(&dir, &["revisions"])[0];
        assert_eq!(newest["id"], index + 2, "{command}");
        assert_eq!(newest["message"], "- because", "{command}");
    }
}
