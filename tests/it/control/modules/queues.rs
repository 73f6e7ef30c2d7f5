//! Tests of queues in a running gateway: what modules may send, what consumers receive, and backups.

use super::validation_errors;
use crate::control::Storage;
use dgate_tests::client::{DEADLINE, get, poll_until};
use dgate_tests::fixtures::bundle;
use dgate_tests::process::Process;
use serde_json::{Value, json};

/// Starts a gateway with the queue `jobs` and the collections `orders` and `seen`.
async fn start() -> Process {
    let gateway = Process::start(json!({"storage": {"path": "data"}}));
    let collections =
        json!([{"name": "jobs", "queue": true}, {"name": "orders"}, {"name": "seen"}]);
    apply(&gateway, json!({"collections": collections})).await;
    gateway
}

async fn apply(gateway: &Process, bundle: Value) {
    let response = gateway.call_api("POST", "apply", Some(bundle)).await;
    assert_eq!(response.status, 200, "{}", response.text());
}

/// Runs `body` in a request handler, and returns its result. `codeOf(promise)` is `ok` or an error code.
async fn produce(gateway: &Process, permissions: Value, body: &str) -> Value {
    let source = format!(
        "import {{ collection }} from 'dgate/state';
         const codeOf = (promise) => promise.then(() => 'ok', (error) => error.code ?? String(error));
         export default {{ fetch: async (_, env) => Response.json(await (async () => {{ {body} }})() ?? null) }};"
    );
    let module = json!({"name": "api", "source": source, "env": {"JOBS": {"queue": "jobs"}}, "permissions": permissions, "limits": {"cpu": "30s"}});
    let route = json!({"name": "api", "paths": ["/"], "plugins": ["module/api"]});
    apply(gateway, json!({"modules": [module], "routes": [route]})).await;
    get(gateway.addr(), "/").await.json()
}

/// Deploys a consumer of `jobs` that runs `body` for each `message`. `see(id, data)` writes to `seen`.
async fn consume(gateway: &Process, body: &str) {
    let source = format!(
        "import {{ collection }} from 'dgate/state';
         const see = (id, data) => collection('seen').put(id, data);
         export async function queue(batch, env, ctx) {{ for (const message of batch.messages) {{ {body} }} }}"
    );
    let module = json!({
        "name": "worker",
        "source": source,
        "env": {"TOKEN": {"secret": "token"}},
        "limits": {"cpu": "5s"},
        "consumes": [{"queue": "jobs", "max_retries": 0, "max_batch_size": 1}],
    });
    let secret = json!({"name": "token", "data": "a-long-secret-token"});
    apply(gateway, json!({"secrets": [secret], "modules": [module]})).await;
}

async fn documents(gateway: &Process, collection: &str) -> Vec<Value> {
    let path = format!("document?namespace=default&collection={collection}");
    let page = gateway.call_api("GET", &path, None).await.json();
    page["items"].as_array().unwrap().clone()
}

async fn data(gateway: &Process, collection: &str) -> Value {
    let documents = documents(gateway, collection).await;
    documents
        .iter()
        .map(|document| document["data"].clone())
        .collect()
}

async fn wait_until_empty(gateway: &Process) {
    poll_until(DEADLINE, "an empty queue", async || {
        documents(gateway, "jobs").await.is_empty()
    })
    .await;
}

#[tokio::test]
async fn bodies_of_every_content_type_survive_a_restart() {
    let gateway = start().await;
    let send = r#"
        const cycle = { "\ud800": "\udfff ü", zero: -0, big: -(2n ** 70n), holes: [1, , 3], bytes: new Uint16Array([1, 2]), error: new RangeError("r") };
        cycle.map = new Map([["self", cycle]]);
        await env.JOBS.sendBatch([
            { body: { $queue: { contentType: "bytes" }, base64: "AA==" } },
            { body: null },
            { body: "text", contentType: "text" },
            { body: new Uint8Array([7, 8, 9]).subarray(1), contentType: "bytes" },
            { body: cycle, contentType: "v8" },
        ]);"#;
    produce(&gateway, json!({}), send).await;
    let gateway = gateway.kill().serve(&[]);
    let describe = r#"
        const { body } = message;
        await see(message.id, body instanceof Uint8Array ? [...body] : body?.map === undefined ? body : [
            body["\ud800"] === "\udfff ü", Object.is(body.zero, -0), `${body.big}`, Object.keys(body.holes), [...body.bytes],
            body.error instanceof RangeError, body.map.get("self") === body,
        ]);"#;
    consume(&gateway, describe).await;
    wait_until_empty(&gateway).await;
    let expected = json!([
        {"$queue": {"contentType": "bytes"}, "base64": "AA=="},
        null,
        "text",
        [8, 9],
        [true, true, "-1180591620717411303424", ["0", "2"], [1, 2], true, true],
    ]);
    assert_eq!(data(&gateway, "seen").await, expected);
}

#[tokio::test]
async fn acknowledgements_become_durable_without_another_write() {
    // A single slot needs a sync for each batch, whereas 30 slots are never all in use.
    for slots in [1, 30] {
        let storage = Storage(tempfile::tempdir().unwrap());
        let gateway = storage.serve();
        let consumes = json!([{"queue": "jobs", "max_batch_size": 1, "max_concurrency": slots}]);
        let messages =
            (0..3).map(|id| json!({"collection": "jobs", "id": id.to_string(), "data": id}));
        let resources = json!({
            "collections": [{"name": "jobs", "queue": true}],
            "modules": [{"name": "worker", "source": "export function queue() {}", "consumes": consumes}],
            "documents": Vec::from_iter(messages),
        });
        gateway.apply(bundle(resources)).await;
        let control = gateway.control();
        let ledger = control.ledger();
        poll_until(DEADLINE, "durable acknowledgements", async || {
            let queues = control.queue_statuses(|_| true).unwrap();
            queues[0].activity.acknowledged == 3
                && ledger.last_durable_queue_change() == ledger.last_queue_change()
        })
        .await;
    }
}

#[tokio::test]
async fn decodes_the_stored_form_of_a_v8_body() {
    let gateway = start().await;
    // `{ a: [1, "x"] }`, and the same without its last byte.
    for (id, base64) in [
        ("intact", "AQkNAWEKAwIFAXgODg=="),
        ("damaged", "AQkNAWEKAwIFAXgO"),
    ] {
        let data = json!({"$queue": {"contentType": "v8"}, "base64": base64});
        apply(
            &gateway,
            json!({"documents": [{"collection": "jobs", "id": id, "data": data}]}),
        )
        .await;
    }
    consume(&gateway, "await see(message.id, message.body);").await;
    poll_until(DEADLINE, "one dead letter", async || {
        matches!(&documents(&gateway, "jobs").await[..], [only] if only["delivery"]["dead"] == true)
    })
    .await;
    assert_eq!(data(&gateway, "seen").await, json!([{"a": [1, "x"]}]));
}

#[tokio::test]
async fn rejects_bad_messages_and_stores_nothing() {
    let gateway = start().await;
    let send = r#"
        const orders = collection("orders"), mebibyte = "x".repeat(1 << 20), good = { body: 1 };
        return await Promise.all([
            env.JOBS.send(undefined),
            env.JOBS.send(1, { delay: 5 }),
            env.JOBS.send(1, { delaySeconds: -1 }),
            env.JOBS.send(1, { delaySeconds: "5" }),
            env.JOBS.send(1, { contentType: "text" }),
            env.JOBS.send(1, { contentType: "xml" }),
            env.JOBS.send("text", { contentType: "bytes" }),
            env.JOBS.send(1n),
            env.JOBS.sendBatch([]),
            env.JOBS.sendBatch([good, { body: JSON.parse("[".repeat(200) + "]".repeat(200)) }]),
            orders.send(1),
            orders.put("a", 1, { send: [{ queue: "jobs", body: 1 }, { queue: "orders", body: 1 }] }),
            env.JOBS.send(mebibyte),
            env.JOBS.send(Array(1000).fill(mebibyte), { contentType: "v8" }),
            env.JOBS.sendBatch(Array(101).fill(good)),
            env.JOBS.sendBatch(Array(5).fill({ body: mebibyte.slice(2) })),
            orders.put("a", 1, { send: [{ queue: "missing", body: 1 }] }),
            orders.put("a", 1, { send: [{ queue: "other/jobs", body: 1 }] }),
            orders.delete("a", { if_version: 1, send: [{ queue: "jobs", body: 1 }] }),
        ].map(codeOf));"#;
    let expected = [
        ["invalid"; 12].as_slice(),
        &["too_large"; 4],
        &["not_found", "forbidden", "conflict"],
    ]
    .concat();
    assert_eq!(produce(&gateway, json!({}), send).await, json!(expected));
    assert_eq!(data(&gateway, "jobs").await, json!([]));
    assert_eq!(data(&gateway, "orders").await, json!([]));
}

#[tokio::test]
async fn write_with_messages_returns_its_own_document() {
    let gateway = start().await;
    let send = r#"
        const orders = collection("orders"), send = (body) => ({ send: [{ queue: "jobs", body }] });
        await orders.put("a", 1);
        const written = await orders.put("a", 2, { if_version: 1, ...send("put") });
        await orders.delete("missing", send("delete"));
        return [written, (await env.JOBS.metrics()).backlogCount];"#;
    let expected = json!([{"id": "a", "data": 2, "version": 2}, 2]);
    assert_eq!(produce(&gateway, json!({}), send).await, expected);
}

#[tokio::test]
async fn binding_allows_sending_but_not_reading() {
    let gateway = start().await;
    apply(
        &gateway,
        json!({"collections": [{"name": "mail", "queue": true}]}),
    )
    .await;
    let send = r#"
        const put = (queue) => collection("orders").put("a", 1, { send: [{ queue, body: 1 }] });
        const calls = [env.JOBS.send(1), put("jobs"), put("mail"), collection("mail").send(1), collection("jobs").list()];
        return await Promise.all(calls.map(codeOf));"#;
    let codes = produce(&gateway, json!({"state": ["orders"]}), send).await;
    assert_eq!(
        codes,
        json!(["ok", "ok", "forbidden", "forbidden", "forbidden"])
    );
}

#[tokio::test]
async fn rejected_background_work_fails_the_message_and_stores_no_secret() {
    let gateway = start().await;
    let fail = "ctx.waitUntil(new Promise((_, reject) => setTimeout(reject, 5, new Error(`bad token ${env.TOKEN}`))));";
    consume(&gateway, fail).await;
    produce(&gateway, json!({}), "await env.JOBS.send(1);").await;
    poll_until(DEADLINE, "a dead letter", async || {
        let messages = documents(&gateway, "jobs").await;
        messages
            .iter()
            .any(|message| message["delivery"]["dead"] == true)
    })
    .await;
    let error = documents(&gateway, "jobs").await[0]["delivery"]["error"].to_string();
    assert!(
        error.contains("bad token") && !error.contains("a-long-secret-token"),
        "{error}"
    );
}

#[tokio::test]
async fn rejects_consumers_and_bindings_that_cannot_work() {
    let gateway = start().await;
    apply(
        &gateway,
        json!({"collections": [{"name": "failed", "queue": true}]}),
    )
    .await;
    let handler = "export function queue() {}";
    for (fields, pointer, detail) in [
        (
            json!({"consumes": [{"queue": "missing"}]}),
            "/consumes/0/queue",
            "does not exist",
        ),
        (
            json!({"consumes": [{"queue": "orders"}]}),
            "/consumes/0/queue",
            "is not a queue",
        ),
        (
            json!({"env": {"Q": {"queue": "orders"}}}),
            "/env/Q",
            "is not a queue",
        ),
        (
            json!({"env": {"Q": {"queue": "jobs", "delay": "9000h"}}}),
            "/env/Q/delay",
            "at most",
        ),
        (
            json!({"consumes": [{"queue": "jobs"}, {"queue": "jobs"}]}),
            "/consumes/0/queue",
            "one consumer",
        ),
        (
            json!({"consumes": [{"queue": "jobs", "max_batch_timeout": "2m"}]}),
            "/consumes/0/max_batch_timeout",
            "at most",
        ),
        (
            json!({"consumes": [{"queue": "jobs", "dead_letter_queue": "failed"}, {"queue": "failed", "dead_letter_queue": "jobs"}]}),
            "/consumes/0/dead_letter_queue",
            "lead back",
        ),
        (
            json!({"consumes": [{"queue": "jobs"}], "source": "export const queue = [];"}),
            "/source",
            "no `queue` handler",
        ),
    ] {
        let mut module = fields;
        module["source"] = module
            .get("source")
            .cloned()
            .unwrap_or_else(|| handler.into());
        let response = gateway
            .call_api("PUT", "module/default/worker", Some(module))
            .await;
        let errors = validation_errors(&response);
        assert!(
            errors
                .iter()
                .any(|error| error.pointer == pointer && error.detail.contains(detail)),
            "{errors:?}"
        );
    }

    consume(&gateway, "").await;
    let without_queue = gateway
        .call_api("PUT", "collection/default/jobs", Some(json!({})))
        .await;
    assert!(
        without_queue.text().contains("is not a queue"),
        "{}",
        without_queue.text()
    );
    assert_eq!(
        gateway
            .call_api("DELETE", "collection/default/jobs", None)
            .await
            .status,
        409
    );
}

#[tokio::test]
async fn queue_without_storage_must_say_that_it_is_not_durable() {
    let gateway = Process::start(json!({"storage": "none"}));
    let put = async |queue: Value| {
        gateway
            .call_api("PUT", "collection/default/jobs", Some(queue))
            .await
    };
    let errors = validation_errors(&put(json!({"queue": true})).await);
    assert!(errors[0].detail.contains("durable: false"), "{errors:?}");
    assert_eq!(
        put(json!({"queue": true, "durable": false})).await.status,
        201
    );
}

fn run_with_backup(gateway: &Process, command: &str, backup: &Process, options: &[&str]) -> String {
    backup.dir().write("passphrase", "correct horse battery");
    let admin = format!("--admin=http://{}", gateway.admin_addr());
    let arguments = [
        &[
            command,
            "gate.backup",
            "--passphrase-file=passphrase",
            &admin,
        ],
        options,
    ]
    .concat();
    let output = backup.dir().run(&arguments);
    assert_eq!(output.code, Some(0), "{output:?}");
    output.stderr
}

#[tokio::test]
async fn restore_brings_only_the_messages_that_a_gateway_has_never_had() {
    let old = start().await;
    let dead = json!({"attempts": 3, "dead": true, "error": "down"});
    let messages = json!([
        {"collection": "jobs", "id": "dead", "data": "dead", "delivery": dead},
        {"collection": "jobs", "id": "ready", "data": "ready"},
    ]);
    apply(&old, json!({"documents": messages})).await;
    run_with_backup(&old, "backup", &old, &[]);
    let export = old.call_api("GET", "export", None).await.text();
    assert!(!export.contains("ready"), "{export}");

    // A replacement may declare the queue before it is restored.
    let new = start().await;
    run_with_backup(&new, "restore", &old, &[]);
    assert_eq!(data(&new, "jobs").await, json!(["dead", "ready"]));
    assert_eq!(documents(&new, "jobs").await[0]["delivery"], dead);

    for gateway in [&old, &new] {
        assert_eq!(
            gateway
                .call_api("DELETE", "document/default/jobs/ready", None)
                .await
                .status,
            204
        );
        let warnings = run_with_backup(gateway, "restore", &old, &[]);
        assert!(warnings.contains("default/jobs"), "{warnings}");
        assert_eq!(data(gateway, "jobs").await, json!(["dead"]));
        run_with_backup(gateway, "restore", &old, &["--overwrite", "default/jobs"]);
        assert_eq!(data(gateway, "jobs").await, json!(["dead", "ready"]));
    }
}
