//! Tests of the errors and warnings about a module that exports no hook.

use super::gateway;
use dgate_tests::client::get;
use dgate_tests::upstream::TestUpstream;
use serde_json::{Value, json};

/// Exports no hook, because `requestModifer` lacks an `i`.
const MISSPELT: &str = "export default { requestModifer() {} };";

/// A change that stores a module whose only export is the constant `a`.
fn module_without_hooks(name: &str) -> Value {
    json!({"modules": [{"name": name, "source": "export const a = 1;"}]})
}

#[tokio::test]
async fn serves_stored_module_without_hooks_but_rejects_new_uses() {
    let upstream = TestUpstream::echo();
    let good = "export const requestModifier = () => {};";
    let modules = ["old", "good"].map(|name| (name, good, json!({})));
    let gateway = gateway(&modules, Some(&upstream.url()));

    // Such a module keeps working if it comes from a backup.
    let backup = json!({"modules": [{"name": "old", "source": MISSPELT}]});
    let restored = gateway
        .admin("POST", "/api/v1/apply?restore=true", Some(backup))
        .await;
    assert!(
        restored.text().contains("exports no hook"),
        "{}",
        restored.text()
    );
    assert_eq!(get(gateway.addr(), "/old/").await.status, 200);

    // The Admin API rejects a new route with that module, and removing the hooks of a used module.
    let route = json!({"name": "new", "paths": ["/new"], "service": "svc", "modules": ["old"]});
    for (change, hint) in [
        (
            json!({"routes": [route]}),
            "did you mean `requestModifier`?",
        ),
        (
            module_without_hooks("good"),
            "export one of `requestModifier`",
        ),
    ] {
        let rejection = gateway.admin("POST", "/api/v1/apply", Some(change)).await;
        assert_eq!(rejection.status, 422, "{}", rejection.text());
        assert!(rejection.text().contains(hint), "{}", rejection.text());
    }
}

/// A route may list a module without hooks if another of its modules imports it, so this change is
/// not rejected.
#[tokio::test]
async fn warns_about_library_listed_beside_module_with_hooks() {
    let gateway = gateway(&[], None);
    gateway.apply(module_without_hooks("library")).await;
    let importer = json!({"name": "importer", "source": "import { a } from './library'; export const requestHandler = () => a;"});
    let route = json!({"name": "both", "paths": ["/both"], "modules": ["importer", "library"]});
    let applied = gateway
        .apply(json!({"modules": [importer], "routes": [route]}))
        .await;
    assert!(applied.to_string().contains("exports no hook"), "{applied}");
}
