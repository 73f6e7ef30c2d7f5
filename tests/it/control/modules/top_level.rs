//! Tests of slow or endless code at the top level of a module, which runs when the module is
//! loaded. Such code must delay or fail only the change that contains the module.

use super::{HANDLER, apply, handler_bundle, validation_errors};
use crate::control::change_set;
use dgate_control::Control;
use dgate_ledger::{Ledger, Options};
use dgate_snapshot::{Compiler, Globals};
use dgate_tests::client::{Conn, get};
use dgate_tests::gateway::{TestGateway, call};
use dgate_tests::process::Process;
use serde_json::{Value, json};
use std::sync::Arc;
use tracing_subscriber::util::SubscriberInitExt;

/// A module that logs `LABEL has begun`, and then loops until its CPU limit of one minute.
fn endless_module(name: &str, label: &str) -> Value {
    let source = format!("console.log('{label} has begun'); for (;;); {HANDLER}");
    json!({"name": name, "source": source, "limits": {"cpu": "1m"}})
}

/// Sends a request to the Admin API without waiting for its response.
async fn send_without_waiting(process: &Process, method: &str, path: &str, body: Value) -> Conn {
    let body = body.to_string();
    let length = body.len();
    let mut conn = Conn::open(process.admin_addr()).await;
    let head =
        format!("{method} /api/v1/{path} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {length}");
    conn.send(format!("{head}\r\n\r\n{body}")).await;
    conn
}

// `wait_for_line` blocks the test's thread, so the runtime needs other threads.
#[tokio::test(flavor = "multi_thread")]
async fn top_level_code_does_not_block_other_changes() {
    let mut resources = handler_bundle();

    // This module loads quickly until its secret changes to `endless`.
    let reads_secret = "import { env } from 'cloudflare:workers';
        if (env.MODE === 'endless') { console.log('the secret has begun'); for (;;); }";
    let reader = json!({"name": "reader", "source": reads_secret, "env": {"MODE": {"secret": "mode"}}, "limits": {"cpu": "1m"}});
    resources["modules"].as_array_mut().unwrap().push(reader);
    resources["secrets"] = json!([{"name": "mode", "data": "quick"}]);
    let process = Process::start(json!({"resources": resources}));

    // Start endless top-level code in each way that loads a module.
    let candidate = json!({"changes": {"modules": [endless_module("fn", "the rollout")]}});
    let _pending = [
        send_without_waiting(
            &process,
            "PUT",
            "module/default/a",
            endless_module("a", "the write"),
        )
        .await,
        send_without_waiting(
            &process,
            "PUT",
            "module/default/b?dry_run=true",
            endless_module("b", "the dry run"),
        )
        .await,
        send_without_waiting(
            &process,
            "PUT",
            "secret/default/mode",
            json!({"data": "endless"}),
        )
        .await,
        send_without_waiting(&process, "POST", "rollout", candidate).await,
    ];
    resources["modules"]
        .as_array_mut()
        .unwrap()
        .push(endless_module("c", "the reload"));
    process.reload(json!({"resources": resources}));
    for label in ["write", "dry run", "secret", "rollout", "reload"] {
        process.wait_for_line(&format!("the {label} has begun"));
    }

    // Another change succeeds meanwhile.
    let source = "export const requestHandler = () => 'new';";
    let change = json!({
        "modules": [{"name": "new", "source": source}],
        "routes": [{"name": "new", "paths": ["/new"], "modules": ["new"]}],
    });
    let applied = call(
        process.admin_addr(),
        "POST",
        "/api/v1/apply",
        &[],
        Some(change),
    )
    .await;
    assert_eq!(applied.status, 200, "{}", applied.text());
    assert_eq!(get(process.addr(), "/new").await.text(), "new");
}

#[tokio::test]
async fn change_fails_at_first_endless_module() {
    let gateway = TestGateway::start(handler_bundle());
    let module = |namespace: &str, name: &str| json!({"namespace": namespace, "name": name, "source": "for (;;) await 0;", "limits": {"cpu": "50ms"}});
    let modules = [
        module("default", "a"),
        module("default", "b"),
        module("other", "c"),
    ];
    let change = json!({"namespaces": [{"name": "other"}], "modules": modules});

    // All three modules are endless, but only the first one is reported.
    let reported = validation_errors(&apply(&gateway, change).await);
    assert_eq!(reported.len(), 1, "{reported:?}");
    assert_eq!(reported[0].pointer, "/modules/0/source");
    assert!(
        reported[0]
            .detail
            .contains("exceeded the limit `cpu` while loading"),
        "{reported:?}"
    );
}

#[tokio::test]
async fn rejects_top_level_await_that_never_resolves() {
    let gateway = TestGateway::start(handler_bundle());
    let never_resolves =
        json!({"modules": [{"name": "a", "source": "await new Promise(() => {});"}]});
    let reported = validation_errors(&apply(&gateway, never_resolves).await);
    assert!(
        reported[0].detail.contains("top-level await"),
        "{reported:?}"
    );
}

#[tokio::test]
async fn loads_each_version_of_stored_module_only_once() {
    let mut module = endless_module("a", "it");
    module["limits"]["cpu"] = "50ms".into();
    let service = |name: &str| json!({"services": [{"name": name, "urls": ["http://a"]}]});

    // Store four revisions directly in the ledger, which compiles nothing. Revision 2 adds a module
    // that exceeds its CPU limit here, as if a faster machine had accepted it.
    let ledger = Ledger::in_memory().unwrap();
    let options = Options::default();
    for resources in [
        handler_bundle(),
        json!({"modules": [module]}),
        service("one"),
        service("two"),
    ] {
        let index = ledger.last_applied() + 1;
        ledger
            .apply(
                index,
                dgate_ledger::clock::now(),
                change_set(resources),
                &options,
            )
            .unwrap();
    }
    // The module logs a line each time it is loaded.
    let log = tempfile::NamedTempFile::new().unwrap();
    let subscriber = tracing_subscriber::fmt().with_writer(Arc::new(log.reopen().unwrap()));
    let _logging = subscriber.finish().set_default();
    let load_count = || {
        std::fs::read_to_string(log.path())
            .unwrap()
            .matches("it has begun")
            .count()
    };

    // The gateway serves the newest revision, and does not load the module again for other changes.
    let compiler = Compiler::new(Arc::default(), Globals::default());
    let control = Control::open(compiler, Arc::new(ledger)).unwrap();
    assert_eq!(control.snapshot().load().revision(), 4);
    assert_eq!(control.snapshot().load().errors().len(), 1);
    let other = json!({"modules": [{"name": "other", "source": HANDLER}]});
    for change in [service("three"), other] {
        control.apply(change_set(change), &options).unwrap();
    }
    assert_eq!(load_count(), 1);

    // A corrected module ends the error.
    module["source"] = format!("console.log('it has begun'); {HANDLER}").into();
    control
        .apply(change_set(json!({"modules": [module]})), &options)
        .unwrap();
    assert!(control.snapshot().load().errors().is_empty());
    // The corrected version has run once too, although it was first checked and then compiled.
    assert_eq!(load_count(), 2);
}
