//! `scopes` of `jwt`, and the challenges from which an MCP client learns which scopes to request.

use dgate_tests::client::Reply;
use dgate_tests::gateway::{TestGateway, call, proxy_to};
use jsonwebtoken::{EncodingKey, Header, encode};
use serde_json::{Value, json};

const SECRET: &str = "a-shared-secret-of-at-least-32-bytes";
const METADATA: &str = "https://mcp.test/.well-known/oauth-protected-resource";

/// A bundle with a mock route behind `jwt` with these settings. The upstream is never called.
fn resources(config: Value) -> Value {
    let mut bundle = proxy_to("http://127.0.0.1:9");
    let credentials = json!([{"jwt": {"key": "ann-1", "secret": SECRET}}]);
    bundle["consumers"] = json!([{"name": "ann", "credentials": credentials}]);
    bundle["routes"][0]["plugins"] = json!([
        {"name": "jwt", "config": config},
        {"name": "mock", "config": {"body": "ok"}},
    ]);
    bundle
}

/// A gateway that requires the scopes `files:read` and `files:write`.
fn start() -> TestGateway {
    let config = json!({"scopes": ["files:read", "files:write"], "resource_metadata": METADATA});
    TestGateway::start(resources(config))
}

/// Sends a token with these claims, which expires in the year 2100 by default.
async fn send_claims(gateway: &TestGateway, mut claims: Value) -> Reply {
    claims["iss"] = json!("ann-1");
    if claims["exp"].is_null() {
        claims["exp"] = json!(4_102_444_800_u64);
    }
    let key = EncodingKey::from_secret(SECRET.as_bytes()).unwrap();
    let token = encode(&Header::default(), &claims, &key).unwrap();
    let authorization = format!("Bearer {token}");
    let headers = [("authorization", &*authorization)];
    call(gateway.addr(), "GET", "/", &headers, None).await
}

#[tokio::test]
async fn reads_scopes_as_string_or_list() {
    let gateway = start();
    for claims in [
        json!({"scope": "openid files:write files:read"}),
        json!({"scope": ["files:read", "files:write"]}),
        json!({"scp": "files:read files:write"}),
        json!({"scp": ["files:read", "files:write"]}),
    ] {
        let reply = send_claims(&gateway, claims.clone()).await;
        assert_eq!(reply.status, 200, "{claims}");
    }
}

#[tokio::test]
async fn lists_required_scopes_in_403_when_one_is_missing() {
    let gateway = start();
    let expected = format!(
        r#"Bearer realm="dgate", resource_metadata="{METADATA}", scope="files:read files:write", error="insufficient_scope""#
    );
    for claims in [
        json!({}),
        json!({"scope": "files:read"}),
        json!({"scope": "files:read files:writer"}),
        json!({"scope": "files:read FILES:WRITE"}),
        json!({"scope": {"files:read": true, "files:write": true}}),
    ] {
        let reply = send_claims(&gateway, claims).await;
        assert_eq!(reply.status, 403);
        assert_eq!(reply.header("www-authenticate"), Some(&*expected));
    }
}

#[tokio::test]
async fn lists_required_scopes_in_401() {
    let gateway = start();
    let without_token = call(gateway.addr(), "GET", "/", &[], None).await;
    let expired = send_claims(&gateway, json!({"exp": 1})).await;
    for reply in [without_token, expired] {
        assert_eq!(reply.status, 401);
        let challenge = reply.header("www-authenticate").unwrap();
        assert!(challenge.contains(r#"scope="files:read files:write""#));
    }
}

#[tokio::test]
async fn rejects_scope_with_space_and_missing_audiences() {
    let gateway = start();
    let any_audience = json!({"jwks_uri": "http://127.0.0.1:9/keys", "issuer": "them", "resource_metadata": METADATA});
    for (config, status, expected) in [
        (
            json!({"scopes": ["read write"]}),
            422,
            "one scope in each item",
        ),
        (any_audience, 422, "has no `audiences`"),
    ] {
        let bundle = Some(resources(config));
        let reply = gateway.admin("POST", "/api/v1/apply", bundle).await;
        assert_eq!(reply.status, status);
        assert!(reply.text().contains(expected), "{}", reply.text());
    }
}
