//! Tests of `dgate/state`: paging, and conditional writes of a module outside a gateway.

use super::modules_bundle;
use dgate::js::JsModule;
use dgate_tests::client::get;
use dgate_tests::gateway::TestGateway;
use serde_json::json;

/// Runs four writes from a module. Returns `ok`, or the error's `code` and `outcome`, for each.
async fn write_outcomes() -> Vec<String> {
    let source = "import { collection } from 'dgate/state';
        const result = (call) => call.then(() => 'ok', (error) => error.code + ' ' + error.outcome);
        export const write = async (name, id) => [
            await result(collection(name).put(id, 1)),
            await result(collection(name).put(id, 2, { if_revision: 1 })),
            await result(collection(name).delete(id, { if_version: 1 })),
            await result(collection(name).delete(id, { if_version: 2 })),
        ];";
    let module = serde_json::from_value(json!({"name": "m", "source": source})).unwrap();
    let compiled = JsModule::compile("m", &[module]).unwrap();

    let arguments = ("items".to_owned(), "a".to_owned());
    compiled.call_json("write", arguments).await.unwrap()
}

#[tokio::test]
async fn memory_store_enforces_write_conditions() {
    assert_eq!(
        write_outcomes().await,
        // The two puts create version 2, so only the delete that expects version 1 conflicts.
        ["ok", "ok", "conflict not_applied", "ok"]
    );
}

#[tokio::test]
async fn returns_no_cursor_on_last_page() {
    let source = "import { collection } from 'dgate/state';
        export const requestHandler = async () => {
            const c = collection('c'), sizes = [];
            for (const id of ['a', 'b', 'c']) await c.put(id, { id });
            let cursor = null;
            do {
                const page = await c.list({ limit: 2, cursor });
                sizes.push(page.items.length);
                cursor = page.next;
            } while (cursor !== null && sizes.length < 5);
            return sizes;
        };";
    let mut resources = modules_bundle(&[("m", source, json!({}))], None);
    resources["collections"] = json!([{"name": "c"}]);
    let gateway = TestGateway::start(resources);
    let response = get(gateway.addr(), "/m/").await;
    // The page sizes. A cursor on the second page would add a third entry.
    assert_eq!(response.text(), "[2,1]");
}
