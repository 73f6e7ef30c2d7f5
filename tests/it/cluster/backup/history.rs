//! Several users make random changes to every kind of stored data. The Admin API must report the
//! same state after a restore.

use super::*;
use data_encoding::{BASE64, HEXLOWER};
use dgate::resource::Kind;
use dgate_tests::fixtures::mock_route;
use fastrand::Rng;
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;

const AUTHORS: [&str; 3] = ["ann", "bob", "eve"];
const RESTORER: &str = "ops";
const ROUNDS: usize = 3;

/// Fields that differ after a restore, because the new gateway numbers its own history.
const RENUMBERED_FIELDS: [&str; 3] = ["revision", "base_revision", "version"];

fn key_of(user: &str) -> String {
    format!("the-admin-key-of-{user}")
}

/// Starts a gateway with an admin key for each user, alone or as a cluster of one node.
async fn start_gateway(max_body: &str, is_cluster: bool) -> Process {
    let users = AUTHORS.into_iter().chain([RESTORER]);
    let keys: Vec<_> = users
        .map(|name| json!({"name": name, "key": key_of(name)}))
        .collect();
    let mut config = json!({"storage": {"path": "data"}, "admin": {"max_body": max_body, "auth": {"type": "key", "keys": keys}}});
    if is_cluster {
        config["node"] = json!({"id": 1});
        config["cluster"] = json!({"listen": free_address(), "secret": SECRET, "bootstrap": true});
    }
    let process = Process::start(config);
    wait_until_ready(&process).await;
    process
}

/// Calls the Admin API as `user`. `request_line` has the method and the path.
async fn call_as_user(process: &Process, user: &str, request_line: &str, body: Value) -> Reply {
    let (method, path) = request_line.split_once(' ').unwrap();
    let body = Some(body).filter(|body| !body.is_null());
    let path = format!("/api/v1/{path}");
    call(
        process.admin_addr(),
        method,
        &path,
        &[("x-dgate-key", &key_of(user))],
        body,
    )
    .await
}

/// The bundle that the owner `shop` applies.
fn bundle_of_owner() -> Value {
    json!({
        "namespaces": [{"name": "default"}, {"name": "shop"}],
        "collections": [{"name": "c"}, {"namespace": "shop", "name": "c"}],
        "documents": [{"collection": "c", "id": "hits", "data": 0}],
        "secrets": [{"name": "token", "data": "first"}],
        "consumers": [{"name": "app", "credentials": [{"key": "the-first-key-of-the-app"}]}],
        "services": [{"name": "db", "urls": ["tcp://127.0.0.1:9"]}],
        "routes": [mock_route("owned", 0), mock_route("rolled", 0)],
    })
}

/// One request for each kind of write. Some are rejected in some states.
fn random_writes(random: &mut Rng, round: usize) -> Vec<(String, Value)> {
    let number = random.u32(..);
    // With only three IDs, writes often hit an existing resource.
    let id = random.u8(..3);
    // A backup must preserve variable syntax, quotes, non-ASCII characters and line breaks.
    let text = format!("${{HOME}} \"ü\"\n{number}");
    let hash = HEXLOWER.encode(&Sha256::digest(&text));
    let assets =
        json!({"files": {"/a.txt": hash}, "contents": {&hash: BASE64.encode(text.as_bytes())}});
    let source = format!("export const requestHandler = () => new Response('{number}');");
    let rollout_action = if random.bool() { "promote" } else { "abort" };
    vec![
        (
            "PUT namespace/shop".into(),
            json!({"tags": [number.to_string()], "plugins": ["key-auth"]}),
        ),
        (
            format!("PUT domain/shop/d{id}"),
            json!({"patterns": [format!("h{number}.test")]}),
        ),
        (
            format!("PUT service/shop/s{id}"),
            json!({"urls": [format!("http://127.0.0.1:9/{number}")]}),
        ),
        (
            format!("PUT stream/default/t{id}"),
            json!({"ports": [5000 + u16::from(id)], "service": "db"}),
        ),
        (
            format!("PUT module/shop/m{id}"),
            json!({"source": source, "assets": assets}),
        ),
        (
            format!("PUT route/shop/r{id}"),
            mock_route(&format!("r{id}"), number),
        ),
        (
            format!("DELETE route/shop/r{}", random.u8(..3)),
            Value::Null,
        ),
        (
            "PUT route/default/owned".into(),
            mock_route("owned", number),
        ),
        ("PUT secret/default/token".into(), json!({"data": text})),
        (
            "POST consumer/default/app/credential".into(),
            json!({"key": format!("another-key-of-the-app-{number}")}),
        ),
        (
            "PUT collection/shop/c".into(),
            json!({"ttl": (round > 0).then_some("30d")}),
        ),
        (
            format!("PUT document/shop/c/{number}"),
            json!({"data": text}),
        ),
        (
            format!("PUT document/default/c/{id}"),
            json!({"data": number, "expires_at": "2099-01-01T00:00:00Z"}),
        ),
        (
            format!("DELETE document/default/c/{}", random.u8(..3)),
            Value::Null,
        ),
        (
            "POST document/default/c/hits/increment".into(),
            json!({"by": number}),
        ),
        (
            format!("PUT document/plugins.dgate.internal/oidc/{id}"),
            json!({"data": number}),
        ),
        (
            format!("PUT document/plugins.dgate.internal/acme.certificates.sealed/{id}"),
            json!({"data": number}),
        ),
        (
            "POST rollout".into(),
            json!({"changes": {"routes": [mock_route("rolled", number)]}, "steps": ["50%", "hold"], "sticky": "none"}),
        ),
        (
            format!("POST rollout/{}/{rollout_action}", round.max(1)),
            Value::Null,
        ),
    ]
}

/// Applies the owner's bundle, and then [`ROUNDS`] rounds of writes in random order.
async fn make_history(process: &Process, seed: u64) {
    let mut random = Rng::with_seed(seed);
    let first = call_as_user(process, "ann", "POST apply?owner=shop", bundle_of_owner()).await;
    assert_eq!(first.status, 200, "{}", first.text());
    for round in 0..ROUNDS {
        let mut requests = random_writes(&mut random, round);
        // One rollback, once there are revisions to return to.
        if round == 1 {
            requests.push(("POST rollback".into(), json!({"to": random.u8(1..8)})));
        }
        random.shuffle(&mut requests);
        for (request_line, body) in requests {
            let response = call_as_user(
                process,
                random.choice(AUTHORS).unwrap(),
                &request_line,
                body,
            )
            .await;
            // A write may refer to something that does not exist, or conflict with the state.
            let is_expected = response.status < 300 || [404, 409].contains(&response.status);
            assert!(
                is_expected,
                "seed {seed}: {request_line}: {}",
                response.text()
            );
        }
    }
    // A restore ends a rollout in progress, which `client::backup::rollouts` tests.
    for id in 1..=ROUNDS {
        call_as_user(
            process,
            "bob",
            &format!("POST rollout/{id}/abort"),
            Value::Null,
        )
        .await;
    }
}

/// Removes the values that a restore legitimately changes.
fn make_comparable(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(make_comparable),
        Value::Object(fields) => {
            fields.retain(|name, _| !RENUMBERED_FIELDS.contains(&name.as_str()));
            fields.values_mut().for_each(make_comparable);
        }
        // `inventory.rs` and the tests of certificates compare the content.
        Value::String(text) if text.starts_with("sealed:") => text.clear(),
        _ => {}
    }
}

/// The Admin API's responses about all stored data, keyed by request line.
async fn stored_state(process: &Process) -> BTreeMap<String, Value> {
    let other_paths = [
        "document?namespace=plugins.dgate.internal",
        "consumer/default/app/credential",
        "rollout",
        "export",
        "access",
    ];
    let paths = Kind::all().map(Kind::singular).chain(other_paths);
    let reads = paths.map(|path| (format!("GET {path}"), Value::Null));
    // A dry run reveals the manual changes, and which initial values the owner would preserve.
    let owner_dry_run = (
        "POST apply?owner=shop&dry_run=true".to_owned(),
        bundle_of_owner(),
    );
    let mut responses = BTreeMap::new();
    for (request_line, body) in reads.chain([owner_dry_run]) {
        let response = call_as_user(process, RESTORER, &request_line, body).await;
        assert_eq!(response.status, 200, "{request_line}: {}", response.text());
        let mut json = response.json();
        assert_ne!(
            json["items"],
            json!([]),
            "nothing is stored for {request_line}"
        );
        if let Some(items) = json.get_mut("items").and_then(Value::as_array_mut) {
            // Backups omit the deletion records.
            items.retain(|item| item["collection"] != "dgate.deletions");
        }
        make_comparable(&mut json);
        responses.insert(request_line, json);
    }
    let revisions = call_as_user(process, RESTORER, "GET revision", Value::Null).await;
    let hash = revisions.json()["items"][0]["state_hash"].take();
    assert!(hash.is_string());
    responses.insert("the hash, which covers the secrets".to_owned(), hash);
    responses
}

#[tokio::test]
async fn random_history_survives_restore() {
    let first_seed = std::env::var("DGATE_SEED").map_or(0, |text| text.parse().unwrap());
    // With the small `max_body`, the restore is split into several requests.
    let cases = [("64MiB", false), ("1KiB", true)];
    for (seed, (max_body, is_cluster)) in (first_seed..).zip(cases) {
        let old = start_gateway(max_body, false).await;
        make_history(&old, seed).await;
        let restorer_cli =
            |process| cli_with_passphrase(process).env("DGATE_ADMIN_KEY", &key_of(RESTORER));
        let backup = assert_succeeds(&restorer_cli(&old), &["backup", "-"]);
        let new = start_gateway(max_body, is_cluster).await;
        let dir = restorer_cli(&new).file("backup", &backup);
        assert_succeeds(&dir, &["restore", "backup"]);

        assert_second_restore_changes_nothing(&dir, seed);

        // After a restart, the Admin API reports the same state as the old gateway.
        let new = new.kill().serve(&[]);
        wait_until_ready(&new).await;
        let restored = stored_state(&new).await;
        for (request_line, before) in stored_state(&old).await {
            assert_eq!(
                restored[&request_line].to_string(),
                before.to_string(),
                "seed {seed}: {request_line}"
            );
        }
    }
}

fn assert_second_restore_changes_nothing(dir: &TestDir, seed: u64) {
    let dry_run = assert_succeeds(dir, &["restore", "backup", "--dry-run"]);
    // Sealed records that were restored before their key would be encrypted again.
    let changed = dry_run
        .lines()
        .filter(|line| !line.starts_with("nothing") && !line.contains(".sealed/"));
    assert_eq!(changed.count(), 0, "seed {seed}: {dry_run}");
}
