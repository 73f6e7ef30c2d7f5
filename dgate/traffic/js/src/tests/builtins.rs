//! Checks that the table of built-in modules matches their actual exports.

use super::{call_handler, compiled, module};
use crate::{JsModule, builtins};

#[tokio::test]
async fn public_modules_export_the_listed_names() {
    for name in builtins::public().chain(builtins::node_modules()) {
        let source = format!(
            "import * as all from '{name}'; export const requestHandler = () => Object.keys(all).sort().join();"
        );
        let listed = Vec::from_iter(builtins::exports(name, false).unwrap().iter().cloned());
        let found = call_handler(&compiled(&module(source))).await.unwrap();
        assert_eq!(found, listed.join(","), "{name}");
    }
}

#[test]
fn an_internal_module_is_an_unknown_import_and_the_error_lists_the_public_ones() {
    let error = JsModule::from_resources("test", &[module("import 'dgate:native';")]).unwrap_err();
    let public = "dgate, dgate/cache, dgate/conditions, dgate/crypto, dgate/events, dgate/metrics, dgate/secrets, dgate/state, dgate/usage or dgate/values";
    assert!(error.to_string().ends_with(public), "{error}");
}
