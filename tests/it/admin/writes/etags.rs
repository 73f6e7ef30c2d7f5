//! Tests of entity tags, and of conditional reads and writes on every endpoint.

use super::*;

/// A precondition with a revision that no resource in these tests has.
const IF_STALE: (&str, &str) = ("If-Match", "\"9\"");
const IF_ABSENT: (&str, &str) = ("If-None-Match", "*");
const CREDENTIALS: &str = "consumer/shop/ann/credential";

fn etag(response: &Reply) -> String {
    response.header("etag").unwrap().to_owned()
}

#[tokio::test]
async fn returns_304_only_for_current_etag() {
    let gateway = TestGateway::start(shop_resources());
    for (path, patch) in [
        (SERVICE, json!({"tags": ["a"]})),
        (DOCUMENT, json!({"data": 2})),
    ] {
        let get = async |if_none_match: &str| {
            let headers = [("If-None-Match", if_none_match)];
            call(gateway.admin_addr(), "GET", path, &headers, None).await
        };
        let tag = etag(&gateway.admin("GET", path, None).await);

        // The tag matches as it is, in its weak form, in a list, and through the wildcard.
        for if_none_match in [&tag, &format!("W/{tag}"), &format!("\"9\", {tag}"), "*"] {
            let response = get(if_none_match).await;
            assert_eq!(
                (response.status, etag(&response)),
                (304, tag.clone()),
                "{if_none_match}"
            );
        }
        for other in ["\"9\"", "nonsense"] {
            assert_eq!(get(other).await.status, 200, "{other}");
        }

        // After a change, only the new tag matches.
        let changed = gateway.admin("PATCH", path, Some(patch)).await;
        assert_eq!(get(&tag).await.status, 200);
        assert_eq!(get(&etag(&changed)).await.status, 304);
    }
}

#[tokio::test]
async fn returns_404_for_conditional_read_of_missing_resource() {
    let gateway = TestGateway::start(shop_resources());

    let response = call(
        gateway.admin_addr(),
        "GET",
        "/api/v1/namespace/a",
        &[IF_ABSENT],
        None,
    )
    .await;
    assert_eq!(response.status, 404);
}

/// Without storage, each run starts at revision 1 again, so the revision alone does not identify
/// the content.
#[tokio::test]
async fn etags_differ_between_runs_without_storage() {
    let earlier_run = TestGateway::start(shop_resources());
    let gateway = TestGateway::start(shop_resources());
    for path in [SERVICE, DOCUMENT] {
        let send = async |method: &str, header: &str, tag: &str| {
            let body = (method == "PATCH").then(|| json!({}));
            let response = call(gateway.admin_addr(), method, path, &[(header, tag)], body).await;
            response.status
        };
        let old = etag(&earlier_run.admin("GET", path, None).await);
        assert_eq!(send("GET", "If-None-Match", &old).await, 200);
        assert_eq!(send("GET", "If-None-Match", "\"1\"").await, 200);
        assert_eq!(send("PATCH", "If-Match", &old).await, 412);

        // A write still accepts the bare number, which API clients take from `revision`.
        assert_eq!(send("PATCH", "If-Match", "\"1\"").await, 200);
        let current = etag(&gateway.admin("GET", path, None).await);
        assert_eq!(send("PATCH", "If-Match", &current).await, 200);
    }
}

#[tokio::test]
async fn etag_is_revision_with_storage() {
    let gateway = Process::start(json!({"storage": {}, "resources": shop_resources()}));
    for path in [SERVICE, DOCUMENT] {
        let known = [("If-None-Match", "\"1\"")];
        let response = call(gateway.admin_addr(), "GET", path, &known, None).await;
        assert_eq!((response.status, &*etag(&response)), (304, "\"1\""));
    }
}

/// Sends a request to a path below `/api/v1`, and returns the status.
async fn status_with_header(
    gateway: &TestGateway,
    method: &str,
    path: &str,
    header: (&str, &str),
    body: Option<Value>,
) -> u16 {
    let path = format!("/api/v1/{path}");
    call(gateway.admin_addr(), method, &path, &[header], body)
        .await
        .status
}

#[tokio::test]
async fn every_write_checks_preconditions() {
    let gateway = TestGateway::start(shop_resources());
    let before = full_state(&gateway).await;
    for (method, path, body) in write_of_each_endpoint() {
        assert_eq!(
            status_with_header(&gateway, method, path, IF_STALE, body).await,
            412,
            "{path}"
        );
    }

    // The precondition of a new credential refers to its consumer, which exists.
    assert_eq!(
        status_with_header(
            &gateway,
            "POST",
            CREDENTIALS,
            IF_ABSENT,
            Some(json!({"generate": "key"}))
        )
        .await,
        412
    );
    assert_eq!(full_state(&gateway).await, before);
}

#[tokio::test]
async fn endpoints_without_etag_reject_preconditions() {
    let gateway = TestGateway::start(shop_resources());
    let before = full_state(&gateway).await;
    for (method, path, body) in [
        (
            "POST",
            "apply",
            Some(json!({"namespaces": [{"name": "new"}]})),
        ),
        ("POST", "rollback", Some(json!({"undo": 1}))),
        ("POST", "rollout/1/abort", None),
        ("DELETE", "cache/shop", None),
    ] {
        for header in [IF_STALE, IF_ABSENT] {
            assert_eq!(
                status_with_header(&gateway, method, path, header, body.clone()).await,
                400,
                "{path}"
            );
        }
    }
    assert_eq!(full_state(&gateway).await, before);
}

#[tokio::test]
async fn accepts_matching_preconditions() {
    let gateway = TestGateway::start(shop_resources());

    let current = etag(
        &gateway
            .admin("GET", "/api/v1/consumer/shop/ann", None)
            .await,
    );
    assert_eq!(
        status_with_header(
            &gateway,
            "POST",
            CREDENTIALS,
            ("If-Match", &current),
            Some(json!({"generate": "key"}))
        )
        .await,
        201
    );

    // `If-Match: *` is accepted even by an endpoint that has no entity tag.
    assert_eq!(
        status_with_header(
            &gateway,
            "POST",
            "apply",
            ("If-Match", "*"),
            Some(json!({}))
        )
        .await,
        200
    );
}
