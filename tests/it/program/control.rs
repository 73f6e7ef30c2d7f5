//! An application reads and changes its gateway's resources through the public `Control`.

use dgate::DGate;
use dgate::config::{Format, parse};
use dgate::control::{ChangeSet, Control, Options, Rejection};
use dgate::resource::{Key, Kind, read_bundle};

const SHOP: &str = "
namespaces: [{ name: default }]
services: [{ name: shop, urls: ['http://127.0.0.1:9'] }]
routes: [{ name: sale, paths: [/sale], service: shop }]
secrets: [{ name: token, data: hunter2 }]
collections: [{ name: items }]
documents: [{ collection: items, id: a, data: { price: 3 } }]
";

fn change(yaml: &str) -> ChangeSet {
    ChangeSet::bundle(read_bundle(&parse(yaml, Format::Yaml).unwrap()).unwrap())
}

fn route(name: &str) -> Key {
    Key::new(Kind::Route, "default", name)
}

async fn shop() -> (DGate, Control) {
    let gateway = DGate::builder().build().await.unwrap();
    let control = gateway.control();
    control.apply(change(SHOP), &Options::default()).unwrap();
    (gateway, control)
}

#[tokio::test]
async fn reads_resources_and_documents_but_no_secret_data() {
    let (_gateway, control) = shop().await;
    let get = |key| control.get(&key).unwrap();
    assert_eq!(get(route("sale")).unwrap()["paths"][0], "/sale");
    assert_eq!(get(route("other")), None);
    let document = get(Key::document("default", "items", "a")).unwrap();
    assert_eq!(document["data"]["price"], 3);
    let secret = get(Key::new(Kind::Secret, "default", "token")).unwrap();
    assert!(!secret.to_string().contains("hunter2"), "{secret}");
    assert_eq!(control.keys().len(), 5);
}

#[tokio::test]
async fn replaces_a_route_in_one_revision_and_rolls_back() {
    let (_gateway, control) = shop().await;
    let before = control.revision();
    let renamed = change("routes: [{ name: outlet, paths: [/sale], service: shop }]");
    let renamed = renamed.and_delete(route("sale"));

    let dry_run = Options {
        dry_run: true,
        ..Options::default()
    };
    let preview = control.apply(renamed.clone(), &dry_run).unwrap();
    assert_eq!(preview.changes.len(), 2);
    assert_eq!(control.revision(), before);

    let unchanged = Options {
        expected_revision: Some(before),
        ..Options::default()
    };
    let applied = control.apply(renamed.clone(), &unchanged).unwrap();
    assert_eq!(applied.revision, before + 1);
    assert!(!control.keys().contains(&route("sale")));
    let stale = control.apply(renamed, &unchanged).unwrap_err();
    assert!(matches!(stale, Rejection::Revision { .. }), "{stale}");

    control.rollback(before, "test", "").unwrap();
    assert!(control.keys().contains(&route("sale")));
    assert!(!control.keys().contains(&route("outlet")));
}
