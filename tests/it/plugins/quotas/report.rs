//! Tests of usage reports: `/api/v1/usage`, `dgate usage`, and the metrics and logs of limits that
//! are not enforced.

use super::*;
use dgate_core::consumer::IdentitySource;
use dgate_tests::upstream::TestUpstream;
use jsonwebtoken::jwk::Jwk;
use jsonwebtoken::{Algorithm, DecodingKey, EncodingKey, Header, encode};
use std::collections::BTreeSet;

#[tokio::test]
async fn lists_usage_of_deleted_quota_by_page_or_filter() {
    let names: BTreeSet<String> = (0..30).map(|number| format!("c{number}")).collect();
    let mut bundle = paid_api(monthly(5));
    bundle["consumers"] = names.iter().map(|name| consumer(name)).collect();
    let gateway = TestGateway::start(bundle);
    let admin = gateway.admin_addr();
    for name in &names {
        get_as_consumer(gateway.addr(), name).await;
    }

    // Delete the quota.
    gateway.apply(with_plugins(json!(["mock"]))).await;
    expect_usage(admin, "", 30).await;
    assert_eq!(names_on_all_pages(admin).await, Vec::from_iter(names));
    // Filters select the rows of one consumer or namespace.
    expect_usage(admin, "consumer=c7", 1).await;
    expect_usage(admin, "namespace=other", 0).await;
}

/// The sorted names in the usage list, read in pages of four.
async fn names_on_all_pages(admin: SocketAddr) -> Vec<String> {
    let mut names = Vec::new();
    let mut cursor_parameter = Some(String::new());
    while let Some(parameter) = cursor_parameter {
        let path = format!("/api/v1/usage?limit=4{parameter}");
        let page = get(admin, &path).await.json();
        for row in page["items"].as_array().unwrap() {
            names.push(row["name"].as_str().unwrap().to_owned());
        }
        cursor_parameter = page["next"].as_str().map(|next| format!("&cursor={next}"));
    }
    names.sort();
    names
}

#[tokio::test]
async fn rejects_invalid_usage_query() {
    let gateway = TestGateway::start(paid_api(monthly(5)));
    let admin = gateway.admin_addr();
    for query in ["period=january", "cursor=x"] {
        assert_eq!(
            get(admin, &format!("/api/v1/usage?{query}")).await.status,
            400
        );
    }
}

/// A signing key, and an issuer that publishes its public part.
fn start_issuer() -> (EncodingKey, TestUpstream) {
    let pair = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let signing_key = EncodingKey::from_ec_pem(pair.serialize_pem().as_bytes()).unwrap();
    let public_key = DecodingKey::from_ec_pem(pair.public_key_pem().as_bytes()).unwrap();
    let jwk = Jwk::from_decoding_key(&public_key, Some(Algorithm::ES256)).unwrap();
    let keys = json!({"keys": [jwk]}).to_string();
    let issuer = TestUpstream::with(move |_| std::future::ready(http::Response::new(keys.clone())));
    (signing_key, issuer)
}

/// Requests `/sso` with a token for this subject, and returns the status.
async fn status_as_subject(gateway: &Process, signing_key: &EncodingKey, subject: &str) -> u16 {
    let claims =
        json!({"iss": "https://id.test", "sub": subject, "aud": "api", "exp": 4_000_000_000_u64});
    let token = encode(&Header::new(Algorithm::ES256), &claims, signing_key).unwrap();
    let bearer = format!("Bearer {token}");
    let headers = [("authorization", bearer.as_str())];
    call(gateway.addr(), "GET", "/sso", &headers, None)
        .await
        .status
}

#[tokio::test]
async fn separates_jwt_subjects_from_consumers_in_quota_reset_and_report() {
    let (signing_key, issuer) = start_issuer();
    // Both routes count in one zone, so only the source of a name separates their accounts.
    let quota = limit(json!({"limit": 1, "period": "month", "zone": "plan"}));
    let jwt = json!({"name": "jwt", "config": {"jwks_uri": issuer.url(), "issuer": "https://id.test", "audiences": ["api"]}});
    let mut bundle = paid_api(quota.clone());
    let sso_route = json!({"name": "sso", "paths": ["/sso"], "plugins": [jwt, quota, "mock"]});
    bundle["routes"].as_array_mut().unwrap().push(sso_route);
    let gateway = Process::start(json!({"resources": bundle}));

    let long_name = "n".repeat(400);
    // A consumer's name, an ordinary name, one that CSV must escape, and a very long one.
    for subject in ["ann", "cy", "=A1,\"x\";@B", long_name.as_str()] {
        for expected in [200, 429] {
            let status = status_as_subject(&gateway, &signing_key, subject).await;
            assert_eq!(status, expected, "{subject}");
        }
    }
    // The consumer `ann` does not share the account of the subject `ann`.
    expect_statuses(gateway.addr(), &[200, 429]).await;

    assert_reset_prefers_consumer_to_subject(&gateway, &signing_key).await;
    // The report counts admitted requests, even after a reset: one for each of the four subjects,
    // one for the consumer, and a second one for `cy`.
    expect_usage(gateway.admin_addr(), "", 6).await;
    expect_usage(gateway.admin_addr(), &format!("consumer={long_name}"), 1).await;
    assert_csv_has_escaped_name_with_source(&gateway);
}

/// Resetting `ann` selects the consumer, so the subject `ann` stays exhausted. `cy` is only a
/// subject.
async fn assert_reset_prefers_consumer_to_subject(gateway: &Process, signing_key: &EncodingKey) {
    for (name, expected) in [("ann", 429), ("cy", 200)] {
        assert_eq!(reset(gateway.admin_addr(), name).await.status, 200);
        let status = status_as_subject(gateway, signing_key, name).await;
        assert_eq!(status, expected, "{name}");
    }
}

fn assert_csv_has_escaped_name_with_source(gateway: &Process) {
    let csv = command(gateway, &["usage", "-o", "csv"]);
    // The source of a consumer is `declared`, and that of a subject is its issuer. The `'` keeps
    // spreadsheets from reading a name as a formula.
    for row in [
        "ann,declared,",
        "ann,https://id.test,",
        r#""'=A1,""x"";'@B","#,
    ] {
        assert!(csv.contains(&format!("\ndefault,zone/plan,{row}")), "{csv}");
    }
}

/// Reports show a source as text, in which an issuer named `declared` must not be mistaken for the
/// source of declared consumers.
#[test]
fn issuer_named_like_other_identity_source_round_trips() {
    for name in [
        "declared",
        "external",
        "module/auth",
        "issuer/declared",
        "https://id.test",
    ] {
        let source = IdentitySource::Issuer(name.to_owned());
        assert_eq!(IdentitySource::from(source.to_string().as_str()), source);
    }
}

#[tokio::test]
async fn reports_requests_over_unenforced_limit_in_metrics_and_logs() {
    for (field, value) in [("period", "month"), ("window", "30d"), ("window", "30m")] {
        let unenforced = limit(json!({"limit": 1, field: value, "enforce": false}));
        let gateway = Process::start(json!({"resources": paid_api(unenforced)}));
        expect_statuses(gateway.addr(), &[200; 3]).await;

        // The metrics count the two requests that exceed the limit of 1.
        let metrics = get(gateway.admin_addr(), "/metrics").await.text();
        assert!(
            metrics.contains(
                r#"dgate_over_limit_requests_total{namespace="default",place="route/api"} 2"#
            ),
            "{metrics}"
        );

        // `dgate logs` marks the same two requests.
        poll_until(DEADLINE, "two access records", async || {
            command(&gateway, &["logs", "--min-latency", "0s"])
                .matches("over_limit")
                .count()
                == 2
        })
        .await;

        // `--min-latency` applies to the marked records too, and no request has taken an hour.
        assert_eq!(command(&gateway, &["logs", "--min-latency", "1h"]), "");
    }
}

#[test]
fn usage_command_rejects_invalid_period_before_connecting() {
    let unreachable_admin = dgate_tests::process::ReservedPort::any();
    let dir = TestDir::new().env(
        "DGATE_ADMIN_API",
        &format!("http://{}", unreachable_admin.addr()),
    );
    for period in ["2027-13", "2027-02-30"] {
        let output = dir.run(&["usage", "--period", period]);
        assert_eq!(output.code, Some(2));
        assert!(
            output.stderr.contains("hint: use a month such as"),
            "{}",
            output.stderr
        );
    }
}
