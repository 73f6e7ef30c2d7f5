//! Tests of outdated values, which are errors in new input but keep working where they are stored.

use dgate_ledger::Options;
use dgate_tests::fixtures::{bundle, mock_route, route, route_bundle};
use dgate_tests::gateway::{TestGateway, loaded};
use serde_json::{Value, json};

use super::{Storage, change_set, condition, expect_status};

fn socket_auth() -> Value {
    json!({"name": "forward-auth", "config": {"address": "unix://missing.sock/check"}})
}

/// Bundles with an outdated value, each with a part of its message.
fn cases() -> [(&'static str, Value); 7] {
    let with_module = |source: &str| {
        let listing = route("r", json!({"modules": ["m"], "plugins": ["mock"]}));
        bundle(json!({"modules": [{"name": "m", "source": source}], "routes": [listing]}))
    };
    let library = json!({"name": "m", "source": "export const a = 1;"});
    let with_library = route("r", json!({"modules": ["m"], "plugins": ["mock"]}));
    let with_socket = route("r", json!({"plugins": [socket_auth(), "mock"]}));
    let mut definitions = serde_json::Map::new();
    for index in 0..1100 {
        let next = format!("#/$defs/d{}", index + 1);
        definitions.insert(format!("d{index}"), json!({"$ref": next}));
    }
    definitions.insert("d1100".to_owned(), json!({}));
    let schema = json!({"$ref": "#/$defs/d0", "$defs": definitions});
    let reserved = "plugins.dgate.internal";
    [
        (
            "exports no hook",
            bundle(json!({"modules": [library], "routes": [with_library]})),
        ),
        (
            "exports `authenticate`",
            with_module("export default { authenticate() {}, responseModifier() {} };"),
        ),
        (
            "`fetch` is not called",
            with_module("export default { fetch() {}, responseModifier() {} };"),
        ),
        (
            "position is misspelled",
            with_module("export default { position: 'Last', requestHandler: () => '' };"),
        ),
        (
            "names a Unix socket",
            bundle(json!({"routes": [with_socket]})),
        ),
        (
            "schema",
            bundle(json!({"collections": [{"name": "c", "schema": schema}]})),
        ),
        ("is reserved", json!({"namespaces": [{"name": reserved}]})),
    ]
}

#[tokio::test]
async fn every_kind_of_new_input_is_rejected() {
    for (message, resources) in cases() {
        let file = dgate::DGate::builder().loaded(loaded(resources.clone(), json!({})));
        let error = file.build().await.err().unwrap();
        assert!(error.to_string().contains(message), "{error}");

        let gateway = TestGateway::start(json!({}));
        for path in ["apply", "apply?bypass_document_validation=true"] {
            let rejected = expect_status(
                gateway.admin_addr(),
                "POST",
                path,
                Some(resources.clone()),
                422,
            )
            .await;
            assert!(rejected.to_string().contains(message), "{rejected}");
        }
        let control = gateway.control();
        let error = control
            .apply(change_set(resources), &Options::default())
            .unwrap_err();
        assert!(error.to_string().contains(message), "{error}");
    }
}

#[tokio::test]
async fn stored_value_has_a_condition_and_may_be_repeated() {
    for (message, mut resources) in cases() {
        let storage = Storage::with(resources.clone());
        // The file edits each resource, but not its outdated value.
        for list in resources.as_object_mut().unwrap().values_mut() {
            list[0]["tags"] = json!(["file"]);
        }
        let gateway = TestGateway::serving(storage.builder(resources.clone()));
        assert_eq!(gateway.control().file_conflict(), None);
        let problem = condition(&gateway, "outdated_values").await;
        assert!(
            problem["detail"].as_str().unwrap().contains(message),
            "{problem}"
        );

        gateway
            .apply(route_bundle(mock_route("other", "other")))
            .await;
        for list in resources.as_object_mut().unwrap().values_mut() {
            list[0]["tags"] = json!(["api"]);
        }
        gateway.apply(resources).await;
    }
}

#[tokio::test]
async fn value_may_move_in_its_list_but_not_be_copied() {
    let with_plugins =
        |name: &str, plugins: Value| route_bundle(route(name, json!({"plugins": plugins})));
    let storage = Storage::with(with_plugins("r", json!([socket_auth(), "mock"])));
    let gateway = storage.serve();
    let admin = gateway.admin_addr();
    gateway
        .apply(with_plugins(
            "r",
            json!(["request-id", socket_auth(), "mock"]),
        ))
        .await;
    for change in [
        with_plugins("r", json!([socket_auth(), socket_auth(), "mock"])),
        with_plugins("copy", json!([socket_auth(), "mock"])),
    ] {
        expect_status(admin, "POST", "apply", Some(change), 422).await;
    }
}

#[tokio::test]
async fn restore_and_rollback_bring_a_value_back() {
    for (message, resources) in cases() {
        let gateway = TestGateway::start(json!({}));
        let admin = gateway.admin_addr();
        let restored =
            expect_status(admin, "POST", "apply?restore=true", Some(resources), 200).await;
        assert!(restored.to_string().contains(message), "{restored}");
        let revision = restored["revision"].as_u64().unwrap();

        for (undone, is_reported) in [(revision, false), (revision + 1, true)] {
            expect_status(
                admin,
                "POST",
                "rollback",
                Some(json!({"undo": undone})),
                200,
            )
            .await;
            let problem = condition(&gateway, "outdated_values").await;
            assert_eq!(!problem.is_null(), is_reported, "{message}: {problem}");
        }
    }
}

#[tokio::test]
async fn global_plugin_is_always_new_input() {
    let config = json!({"proxy": {"plugins": [socket_auth()]}});
    for resources in [json!({}), route_bundle(mock_route("r", "r"))] {
        let file = dgate::DGate::builder().loaded(loaded(resources, config.clone()));
        let error = file.build().await.err().unwrap();
        assert!(error.to_string().contains("names a Unix socket"), "{error}");
    }
}
