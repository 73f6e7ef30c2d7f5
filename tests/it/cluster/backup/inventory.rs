//! `ledger/src/inventory.rs` lists every kind of stored data, and whether backups contain it. These
//! tests compare that list with real storage before and after a restore, and with the source code.

use super::*;
use dgate_ledger::inventory::{BackupPolicy, INVENTORY, Item};
use dgate_store::{SledStore, Store};
use std::collections::BTreeMap;

/// The internal namespace in which plugins store their records.
const RECORDS_NAMESPACE: &str = "plugins.dgate.internal";

/// The fields that are encrypted with the key of their storage. The state hash compares their
/// content.
const SEALED_FIELDS: [&str; 2] = ["sealed", "digest_key"];

/// Where a value is stored. `field` is empty for the part of a record that follows its JSON fields.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Location {
    key: String,
    field: String,
}

type StoredValues = BTreeMap<Location, StoredValue>;

/// One stored value: a whole record, or one of its fields.
struct StoredValue {
    item: Item,
    policy: BackupPolicy,
    value: Value,
}

impl StoredValue {
    fn new((item, policy): (Item, BackupPolicy), value: Value) -> Self {
        Self {
            item,
            policy,
            value,
        }
    }
}

/// Returns the first matching inventory entry. Panics with `name` if there is none.
fn inventory_entry(name: &str, matches: impl Fn(&Item) -> bool) -> (Item, BackupPolicy) {
    let row = INVENTORY.iter().find(|(item, _)| matches(item));
    *row.unwrap_or_else(|| {
        panic!("{name:?} is stored: back it up or declare it excluded, in ledger/src/inventory.rs")
    })
}

/// The inventory entry of a storage key. Panics if there is none.
fn expect_key_in_inventory(key: &str) -> (Item, BackupPolicy) {
    // An inventory key that ends with `/` is a prefix.
    let covers = |known: &str| key == known || known.ends_with('/') && key.starts_with(known);
    inventory_entry(
        key,
        |item| matches!(item, Item::Keys(known) if covers(known)),
    )
}

/// The inventory entry of a collection in [`RECORDS_NAMESPACE`]. Panics if there is none.
fn expect_collection_in_inventory(name: &str) -> (Item, BackupPolicy) {
    inventory_entry(
        name,
        |item| matches!(item, Item::Records(known) if *known == name),
    )
}

/// The inventory entry of a field of the record at `key`. Panics if there is none.
fn expect_field_in_inventory(key: &str, field: &str) -> (Item, BackupPolicy) {
    inventory_entry(field, |item| match item {
        Item::MetaField(known) => key == "meta" && *known == field,
        Item::Field(known) => key != "meta" && *known == field,
        Item::Keys(_) | Item::Records(_) => false,
    })
}

/// Kills a gateway, and returns the keys and records of its storage.
fn read_storage(process: Process) -> Vec<(String, String)> {
    let dir = process.kill();
    let store = SledStore::open(&dir.path().join("data"), DEADLINE).unwrap();
    let mut records = Vec::new();
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let mut visit = |key: &[u8], value: &[u8]| {
        records.push((text(key), text(value)));
        true
    };
    store.scan(b"", None, &mut visit).unwrap();
    records
}

/// Splits a record into the JSON fields of its first line, if it has any, and the remaining data.
fn split_record<'a>(key: &str, record: &'a str) -> (BTreeMap<String, Value>, &'a str) {
    let has_fields = ["meta", "resource/", "document/"]
        .iter()
        .any(|prefix| key.starts_with(prefix));
    if !has_fields {
        return (BTreeMap::new(), record);
    }
    let (head, data) = record.split_once('\n').unwrap_or((record, ""));
    (serde_json::from_str(head).unwrap(), data)
}

/// Kills a gateway, and returns its stored values with their backup policies.
fn stored_values(process: Process) -> StoredValues {
    let mut values = BTreeMap::new();
    for (key, record) in read_storage(process) {
        // A record's expiry has the same backup policy as the record.
        let record_entry = match key.split_once(&format!("document/{RECORDS_NAMESPACE}\0")) {
            Some((_, rest)) => expect_collection_in_inventory(rest.split('\0').next().unwrap()),
            None => expect_key_in_inventory(&key),
        };
        let (fields, data) = split_record(&key, &record);
        let (_, policy) = record_entry;
        if policy == BackupPolicy::BackedUp {
            for (field, value) in fields {
                let field_entry = expect_field_in_inventory(&key, &field);
                values.insert(
                    Location {
                        key: key.clone(),
                        field,
                    },
                    StoredValue::new(field_entry, value),
                );
            }
        }
        // These counts include references from the history, so they differ after a restore.
        let comparable_data = if key.starts_with("source_records/") {
            Value::Null
        } else {
            Value::from(data)
        };
        values.insert(
            Location {
                key,
                field: String::new(),
            },
            StoredValue::new(record_entry, comparable_data),
        );
    }
    values
}

/// Starts a cluster of one node whose configuration file declares `resources`.
async fn start_single_node(resources: &Value) -> Process {
    let dir = with_node_config(
        TestDir::new(),
        1,
        &free_address(),
        json!({"bootstrap": true}),
    );
    let text = std::fs::read_to_string(dir.path().join("dgate.yaml")).unwrap();
    let mut config: Value = serde_json::from_str(&text).unwrap();
    config["resources"] = resources.clone();
    let process = dir.file("dgate.yaml", &config.to_string()).serve(&[]);
    wait_until_ready(&process).await;
    process
}

#[tokio::test]
async fn restore_follows_inventory_for_all_stored_data() {
    let file = json!({"collections": [{"name": "c"}], "documents": [{"collection": "c", "id": "declared", "data": 1}]});
    let old = start_single_node(&file).await;

    store_one_item_of_every_kind(&old).await;

    // Restore into a new node, and compare both storages.
    let new = start_single_node(&json!({})).await;
    restore(&new, &back_up(&old).await);
    assert_eq!(state_hash(&new).await, state_hash(&old).await);

    let before = stored_values(old);
    let after = stored_values(new);
    assert_restored_according_to_policy(&before, &after);

    assert_test_covers_all_backed_up_items(&before);
}

fn assert_restored_according_to_policy(before: &StoredValues, after: &StoredValues) {
    for (location, original) in before {
        let restored = after.get(location).map(|restored| &restored.value);
        match (original.item, original.policy) {
            (Item::Records(_), BackupPolicy::Excluded(_)) => {
                assert_eq!(restored, None, "{location:?}")
            }
            (_, BackupPolicy::Excluded(_)) => {}
            // These contain revision numbers, which a restore changes. `history.rs` compares the
            // rest.
            (Item::Keys("rollout/" | "queue/") | Item::Field("manual_changes"), _) => {
                assert!(restored.is_some(), "{location:?}")
            }
            _ if SEALED_FIELDS.contains(&location.field.as_str()) => {
                assert!(restored.is_some(), "{location:?}")
            }
            _ => assert_eq!(restored, Some(&original.value), "{location:?}"),
        }
    }
}

fn assert_test_covers_all_backed_up_items(before: &StoredValues) {
    for (item, policy) in INVENTORY {
        let is_tested = before.values().any(|original| original.item == *item);
        assert!(
            is_tested || matches!(policy, BackupPolicy::Excluded(_)),
            "this test must store {item:?}"
        );
    }
}

async fn store_one_item_of_every_kind(node: &Process) {
    let route = |body| json!({"name": "r", "paths": ["/"], "plugins": [{"name": "cache"}, {"name": "mock", "config": {"body": body}}]});
    let large_mock = json!({"name": "mock", "config": {"body": "x".repeat(5000)}});
    let large_route = json!({"name": "large", "paths": ["/large"], "plugins": [large_mock]});
    let files = json!({
        "routes": [route("live"), large_route],
        "secrets": [{"name": "token", "data": "hush"}],
        "consumers": [{"name": "partner"}],
        "modules": [{"name": "m", "source": "export const requestHandler = () => new Response('');"}],
        "collections": [{"name": "q", "queue": true}],
        "documents": [{"collection": "c", "id": "owned", "data": 2, "expires_at": "2099-01-01T00:00:00Z"}],
    });
    admin_ok(node, "POST", "apply?owner=shop", Some(files)).await;
    let dead_letter =
        json!({"data": 3, "delivery": {"attempts": 2, "error": "down", "dead": true}});
    put_ok(node, "document/default/q/dead", dead_letter).await;
    let delayed = json!({"data": 4, "delivery": {"due": "2099-01-01T00:00:00Z"}});
    put_ok(node, "document/default/q/delayed", delayed).await;

    // A manual change to an owned resource, a rollout, a cache purge, and all plugin records.
    admin_ok(
        node,
        "PATCH",
        "module/default/m",
        Some(json!({"tags": ["by-hand"]})),
    )
    .await;
    let rollout =
        json!({"changes": {"routes": [route("new")]}, "steps": ["50%"], "sticky": "none"});
    admin_ok(node, "POST", "rollout", Some(rollout)).await;
    admin_ok(node, "DELETE", "cache/default", None).await;
    for (item, _) in INVENTORY {
        if let Item::Records(name) = item {
            put_ok(
                node,
                &format!("document/{RECORDS_NAMESPACE}/{name}/a"),
                json!({"data": {}}),
            )
            .await;
        }
    }
}

/// The first string literal of each line that contains `marker`, in a source file below `dgate/`.
fn string_literals(file: &str, marker: &str) -> Vec<String> {
    let path = format!("{}/../dgate/{file}", env!("CARGO_MANIFEST_DIR"));
    let source = std::fs::read_to_string(path).unwrap();
    let lines = source.lines().filter(|line| line.contains(marker));
    let found: Vec<_> = lines
        .filter_map(|line| line.split('"').nth(1))
        .map(str::to_owned)
        .collect();
    assert!(!found.is_empty(), "{file} has no {marker}");
    found
}

/// Some keys exist only briefly, so the test above would not find them in the storage.
#[test]
fn inventory_covers_all_keys_in_source_code() {
    for key in string_literals("state/ledger/src/layout.rs", "const ") {
        expect_key_in_inventory(&key);
    }
    let collections = [
        string_literals("state/acme/src/records.rs", "\"acme."),
        string_literals("state/ledger/src/pieces.rs", "const COLLECTION"),
        string_literals("state/control/src/schedule.rs", "const CLAIM_COLLECTION"),
    ];
    for name in collections.concat() {
        expect_collection_in_inventory(&name);
    }
}
