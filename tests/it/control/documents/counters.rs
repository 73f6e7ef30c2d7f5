//! Tests of `increment` in the Admin API, in modules, and in the tests of modules.

use dgate_tests::client::get;
use dgate_tests::process::TestDir;
use futures_util::future::join_all;

use super::*;

const INCREMENT: &str = "document/default/col/d/increment";
/// The largest integer that JavaScript represents exactly.
const MAX_COUNT: i64 = (1 << 53) - 1;

/// Increments the document [`DOC`], and returns the response.
async fn increment(admin: SocketAddr, body: Value) -> Value {
    expect_status(admin, "POST", INCREMENT, Some(body), 200).await
}

#[tokio::test]
async fn counter_starts_at_zero_and_accepts_negative_increments() {
    let gateway = gateway_with_collection(json!({}));
    let admin = gateway.admin_addr();
    assert_eq!(
        expect_status(admin, "POST", INCREMENT, None, 200).await["value"],
        1
    );
    let second = increment(admin, json!({"by": -5})).await;
    assert_eq!(second["value"], -4);
    assert_eq!(second["data"], -4);
    assert_eq!(second["version"], 2);
}

#[tokio::test]
async fn increments_field_of_object() {
    let gateway = gateway_with_collection(json!({}));
    let admin = gateway.admin_addr();
    assert_eq!(
        increment(admin, json!({"field": "a"})).await["data"],
        json!({"a": 1})
    );

    // `2.0` counts as an integer, and other fields are preserved.
    expect_status(
        admin,
        "PUT",
        DOC,
        Some(json!({"data": {"a": 2.0, "url": "x"}})),
        200,
    )
    .await;
    assert_eq!(
        increment(admin, json!({"field": "a", "by": 3})).await["value"],
        5
    );

    // A dot is part of the field name, not a path.
    let last = increment(admin, json!({"field": "b.c"})).await;
    assert_eq!(last["data"], json!({"a": 5, "b.c": 1, "url": "x"}));
}

#[tokio::test]
async fn if_match_prevents_repeated_increment() {
    let gateway = gateway_with_collection(json!({}));
    let admin = gateway.admin_addr();
    let counter = increment(admin, json!({"field": "a", "by": 5})).await;
    let path = format!("/api/v1/{INCREMENT}");
    let etag = tag_of(&counter);

    // The same request is sent twice. The first one changes the revision, so only it counts.
    for status in [200, 412] {
        let body = Some(json!({"field": "a"}));
        let response = call(admin, "POST", &path, &[("If-Match", &etag)], body).await;
        assert_eq!(response.status, status);
    }
    assert_eq!(
        expect_status(admin, "GET", DOC, None, 200).await["data"]["a"],
        6
    );
}

#[tokio::test]
async fn rejects_invalid_increments() {
    let gateway =
        gateway_with_collection(json!({"schema": {"properties": {"stock": {"minimum": 0}}}}));
    let admin = gateway.admin_addr();

    // The columns are the stored data, the increment request, and the error's pointer and text.
    for (data, body, pointer, expected_text) in [
        (json!("7"), json!({}), "/data", "is a string"),
        (json!(1.5), json!({}), "/data", "is 1.5"),
        (json!(null), json!({}), "/data", "is null"),
        (json!({"n": 1}), json!({}), "/data", "`field`"),
        (json!(1), json!({"field": "n"}), "/data", "omit `field`"),
        (
            json!({"n": []}),
            json!({"field": "n"}),
            "/data/n",
            "an array",
        ),
        (json!(MAX_COUNT), json!({}), "/data", "overflows"),
        (json!(-MAX_COUNT), json!({"by": -1}), "/data", "overflows"),
        // The stored value is out of range, although the result would not be.
        (
            json!(MAX_COUNT + 2),
            json!({"by": -9}),
            "/data",
            "must be an integer between",
        ),
        (json!(1), json!({"by": i64::MAX}), "/by", "between"),
        (json!(1), json!({"by": 0.5}), "/by", "integer"),
        (json!(1), json!({"ttl": "0s"}), "/ttl", "1ms"),
        (json!(1), json!({"amount": 2}), "/amount", "unknown field"),
        (
            json!({"stock": 1}),
            json!({"field": "stock", "by": -2}),
            "/data/stock",
            "schema",
        ),
    ] {
        let written = call_api(admin, "PUT", DOC, Some(json!({"data": data}))).await;
        let before = written.json();
        let rejected = expect_status(admin, "POST", INCREMENT, Some(body), 422).await;
        assert_eq!(pointers(&rejected), [pointer], "{rejected}");
        assert!(rejected.to_string().contains(expected_text), "{rejected}");
        assert_eq!(expect_status(admin, "GET", DOC, None, 200).await, before);
    }
}

#[tokio::test]
async fn rejects_increment_with_invalid_path() {
    let gateway = gateway_with_collection(json!({}));
    let admin = gateway.admin_addr();

    // The first path has an unknown collection, and the second has a NUL byte in its id.
    for (path, pointer) in [("none/d", "/collection"), ("col/a%00b", "/id")] {
        let path = format!("document/default/{path}/increment");
        assert_eq!(
            pointers(&expect_status(admin, "POST", &path, None, 422).await),
            [pointer]
        );
    }
}

#[tokio::test]
async fn only_first_increment_sets_expiry() {
    let gateway = gateway_with_collection(json!({"ttl": "1h"}));
    let admin = gateway.admin_addr();
    let first = increment(admin, json!({})).await;
    assert!(first["expires_at"].is_string(), "{first}");
    for body in [json!({}), json!({"ttl": "2h"}), json!({"ttl": "1ms"})] {
        assert_eq!(
            increment(admin, body).await["expires_at"],
            first["expires_at"]
        );
    }
}

#[tokio::test]
async fn expired_counter_restarts_with_new_expiry() {
    let gateway = gateway_with_collection(json!({}));
    let admin = gateway.admin_addr();
    increment(admin, json!({"by": 7, "ttl": "20ms"})).await;
    wait_for_status(admin, DOC, 404).await;
    let next = increment(admin, json!({"ttl": "1h"})).await;
    assert_eq!(next["value"], 1);
    assert_eq!(next["version"], 1);
    assert!(next["expires_at"].is_string(), "{next}");
}

const COUNTER_MODULE: &str = "import { collection } from 'dgate/state';
export const requestHandler = async () => Response.json(await collection('col').increment('d'));";

#[tokio::test]
async fn concurrent_increments_count_once_and_survive_kill() {
    let process = start_persistent(
        json!({"collections": [{"name": "col"}], "modules": [{"name": "m", "source": COUNTER_MODULE}],
        "routes": [{"name": "r", "paths": ["/**"], "modules": ["m"]}]}),
    );

    // Alternate between the module and the Admin API.
    let increment_once = async |n: i64| match n % 2 {
        0 => get(process.addr(), "/").await.json(),
        _ => increment(process.admin_addr(), json!({})).await["value"].take(),
    };

    // Each increment returns a different value, so none was lost or counted twice.
    let values = join_all((0..40).map(increment_once)).await;
    let mut values: Vec<_> = values.iter().map(|v| v.as_i64().unwrap()).collect();
    values.sort_unstable();
    assert_eq!(values, Vec::from_iter(1..=40));

    // After a kill, the counter continues from 40.
    let restarted = crate::control::serve_again(process.kill());
    let next = increment(restarted.admin_addr(), json!({})).await;
    assert_eq!(next["value"], 41);
}

#[test]
fn module_tests_support_counters() {
    let test = r#"import { expect, gateway, test } from "dgate/test";
test("counts", async () => {
  const gw = gateway({ modules: ["./counter"], collections: [{ name: "col", schema: { maximum: 10 } }] });
  const col = gw.collection("col");
  expect(await (await gw.fetch("/")).json()).toBe(1);
  expect(await col.increment("d", { by: 9 })).toBe(10);
  // `{}` would exceed the schema's maximum. The other options are invalid for this counter.
  for (const options of [{}, { by: NaN }, { by: -0.5 }, -1, { field: "n" }]) {
    expect(await col.increment("d", options).catch((error) => error.code)).toBe("invalid");
  }
  expect(await col.get("d")).toEqual({ id: "d", data: 10, version: 2 });
  expect(await col.increment("e", { field: "n", by: -2, ttl: "1h" })).toBe(-2);
});
"#;
    let dir = TestDir::new().file("counter.ts", COUNTER_MODULE);
    let output = dir.file("counter.test.ts", test).run(&["module", "test"]);
    assert_eq!(output.code, Some(0), "{output:?}");
}
