//! Tests `--print` against a mock API server that rejects requests.

use crate::{Command, CommandLine};
use clap::Parser;
use dgate_tests::upstream::{RawUpstream, TestUpstream};
use http::Response;
use serde_json::{Value, json};
use std::collections::HashMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

const SECRET: &str = "/api/v1/namespaces/shop/secrets/certificate";

/// Starts a mock API server with one Ingress that references a Secret. `status` receives the path
/// and the number of earlier requests for it.
fn api_server(status: impl Fn(&str, usize) -> u16 + Send + Sync + 'static) -> TestUpstream {
    let counts = Mutex::new(HashMap::new());
    TestUpstream::with(move |request| {
        let mut counts = counts.lock().unwrap();
        let count = counts.entry(request.path().to_owned()).or_default();
        let code = status(request.path(), *count);
        *count += 1;
        let body = match code {
            200 => content(request.path()),
            _ => json!({"kind": "Status", "code": code, "message": "not now"}),
        };
        std::future::ready(
            Response::builder()
                .status(code)
                .body(body.to_string())
                .unwrap(),
        )
    })
}

fn content(path: &str) -> Value {
    if path == SECRET {
        return json!({"metadata": {"namespace": "shop", "name": "certificate"}});
    }
    let ingress = path.contains("/ingresses?").then(|| json!({
        "metadata": {"namespace": "shop", "name": "site"},
        "spec": {"ingressClassName": "dgate", "tls": [{"hosts": ["site.test"], "secretName": "certificate"}]},
    }));
    json!({"metadata": {"resourceVersion": "1"}, "items": Vec::from_iter(ingress)})
}

async fn print(server: &TestUpstream) -> Result<(), String> {
    print_with(json!({"server": server.url()}), &[]).await
}

async fn print_with(cluster: Value, flags: &[&str]) -> Result<(), String> {
    let kubeconfig = json!({
        "clusters": [{"name": "test", "cluster": cluster}],
        "contexts": [{"name": "test", "context": {"cluster": "test"}}],
        "current-context": "test",
    });
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, kubeconfig.to_string()).unwrap();
    let words = "dgate-controller kubernetes --print --ingress-nginx --classes=dgate --kubeconfig";
    let words = words.split(' ').chain(file.path().to_str());
    let command_line = CommandLine::parse_from(words.chain(flags.iter().copied()));
    let Command::Kubernetes(arguments) = command_line.command else {
        unreachable!()
    };
    crate::kubernetes::run(*arguments).await
}

fn count_requests(server: &TestUpstream, part: &str) -> usize {
    let requests = server.requests();
    requests
        .iter()
        .filter(|request| request.path().contains(part))
        .count()
}

#[tokio::test]
async fn retries_lists_and_reads_when_the_server_is_busy() {
    let runs = [429, 503, 504].map(async |status| {
        let server = api_server(move |_, earlier| if earlier == 0 { status } else { 200 });
        assert_eq!(print(&server).await, Ok(()));
        assert_eq!(count_requests(&server, SECRET), 2);
        assert_eq!(count_requests(&server, "labelSelector"), 2);
    });
    futures_util::future::join_all(runs).await;
}

#[tokio::test]
async fn needs_no_watch_after_a_list() {
    // The list of Ingresses is late, so the watches of other kinds fail before it.
    let server = api_server(|path, earlier| match earlier {
        _ if path.contains("watch=true") => 403,
        0 if path.contains("/ingresses?") => 429,
        _ => 200,
    });
    assert_eq!(print(&server).await, Ok(()));
}

#[tokio::test]
async fn reports_the_server_message_if_listing_keeps_failing() {
    for (status, attempts) in [(403, 1), (429, 4)] {
        let server = api_server(move |path, _| {
            if path.contains("/ingresses?") {
                status
            } else {
                200
            }
        });
        let message = format!("cannot watch ingresses: not now (status {status})");
        assert_eq!(print(&server).await, Err(message));
        assert_eq!(count_requests(&server, "/ingresses?"), attempts);
    }
}

#[tokio::test]
async fn an_error_for_a_secret_does_not_mean_that_it_is_missing() {
    // This 404 lacks the reason `NotFound`, like the response of a proxy.
    for status in [403, 404, 500] {
        let server = api_server(move |path, _| if path == SECRET { status } else { 200 });
        let message = format!("cannot read Secret shop/certificate: not now (status {status})");
        assert_eq!(print(&server).await, Err(message));
    }
}

#[tokio::test]
async fn honors_retry_after() {
    let is_first = AtomicBool::new(true);
    let server = TestUpstream::with(move |request| {
        let mut response = Response::builder();
        if request.path().contains("watch=true") {
            response = response.status(403);
        } else if request.path() == SECRET && is_first.swap(false, Ordering::Relaxed) {
            response = response.status(429).header("retry-after", "3");
        }
        std::future::ready(response.body(content(request.path()).to_string()).unwrap())
    });
    let started = Instant::now();
    assert_eq!(print(&server).await, Ok(()));
    assert!(started.elapsed() >= Duration::from_secs(3));
}

#[tokio::test]
async fn connects_through_the_proxy_in_the_kubeconfig() {
    let proxy = RawUpstream::with_response("HTTP/1.1 403 Forbidden\r\n\r\n");
    let cluster = json!({"server": "http://api.test:6443", "proxy-url": proxy.addr().to_string()});
    assert!(print_with(cluster, &[]).await.is_err());
    assert!(
        (0..proxy.connections())
            .any(|index| proxy.received(index).starts_with(b"CONNECT api.test:6443 "))
    );
}

#[tokio::test]
async fn fails_until_each_global_restriction_is_moved() {
    let server = TestUpstream::with(|request| {
        let mut body = content(request.path());
        if request.path().contains("rke2-ingress-nginx") {
            let data = json!({"whitelist-source-range": "192.0.2.0/24", "block-cidrs": "192.0.2.1", "hsts": "false"});
            body["items"] =
                json!([{"metadata": {"namespace": "nginx", "name": "settings"}, "data": data}]);
        }
        std::future::ready(Response::new(body.to_string()))
    });
    let cluster = json!({"server": server.url()});
    let partly = print_with(cluster.clone(), &["--nginx-moved=block-cidrs"]).await;
    assert!(partly.unwrap_err().ends_with("whitelist-source-range"));
    let all = ["--nginx-moved=block-cidrs,whitelist-source-range"];
    assert_eq!(print_with(cluster, &all).await, Ok(()));
}

#[tokio::test]
async fn fails_if_the_global_restrictions_cannot_be_read() {
    let server = api_server(|path, _| {
        if path.contains("rke2-ingress-nginx") {
            403
        } else {
            200
        }
    });
    let error = print(&server).await.unwrap_err();
    assert!(error.contains("cannot read the ConfigMap"), "{error}");
}
