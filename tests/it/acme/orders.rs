//! Tests of which names get certificates, and of how certificates are renewed and stored.

use super::pebble::{EAB_KEY, EAB_KID, NEW_ACCOUNT_PATH, NEW_ORDER_PATH, Pebble, problem};
use super::{AcmeFixture, CaReaches, dgate, wait_for_certificate};
use dgate_tests::client::{get, send_raw};
use dgate_tests::process::TestDir;
use dgate_tests::tls::Authority;
use http::Response;
use serde_json::{Value, json};

#[tokio::test]
async fn obtains_certificates_from_unreliable_ca() {
    let names: Vec<_> = (0..6).map(|n| format!("shop{n}.test")).collect();
    // Pebble rejects 20 % of valid nonces, reuses every authorization, and delays validations.
    let faults = json!({"PEBBLE_WFE_NONCEREJECT": "20", "PEBBLE_AUTHZREUSE": "100", "PEBBLE_VA_NOSLEEP": "0", "PEBBLE_VA_SLEEPTIME": "2"});
    let mut fixture = AcmeFixture::with_pebble_settings(json!(names), faults).await;
    fixture.start();
    for name in &names {
        fixture.wait_for_certificate(name).await;
    }
    // This order reuses the existing authorization.
    let first = fixture.wait_for_certificate("shop0.test").await;
    fixture.renew("shop0.test").await;
    fixture.wait_for_replacement("shop0.test", &first).await;
}

#[tokio::test]
async fn certificate_source_determines_orders_listing_renewal_and_metrics() {
    // One host in two spellings, a pattern that cannot be ordered, and two IP addresses.
    let mut fixture = AcmeFixture::new(json!([
        "Shop.Test",
        "shop.test.",
        "api.*",
        "192.0.2.7",
        "2001:db8::1"
    ]))
    .await;
    let own = Authority::new("own").issue(&["*.own.test"]);
    let resources = &mut fixture.config["resources"];
    resources["domains"].as_array_mut().unwrap().extend([
        json!({"name": "own", "patterns": ["*.own.test"], "cert": own.cert, "key": own.key}),
        json!({"name": "below", "patterns": ["www.own.test"]}),
        json!({"name": "inside", "patterns": ["*.inside.test"], "acme": false}),
    ]);
    // A wildcard covers only one label, so the uploaded certificate does not cover `a.b.own.test`.
    let hosts = [
        "blog.test",
        "shop.test",
        "a.inside.test",
        "a.own.test",
        "a.b.own.test",
    ];
    resources["routes"]
        .as_array_mut()
        .unwrap()
        .push(json!({"name": "blog", "hosts": hosts, "service": "svc"}));

    // Only host names without an uploaded certificate or `acme: false` are ordered.
    fixture.start();
    for name in ["SHOP.test", "blog.test", "a.b.own.test"] {
        fixture.wait_for_certificate(name).await;
    }
    assert_eq!(
        fixture.pebble.ordered_names(),
        ["a.b.own.test", "blog.test", "shop.test"]
    );

    // A pattern that cannot be ordered causes a warning.
    fixture
        .process()
        .wait_for_line("`api.*` gets no automatic certificate");

    assert_lists_source_of_each_certificate(&fixture).await;
    assert_cannot_renew_uploaded_or_unknown_certificate(&fixture).await;
    assert_shows_uploaded_certificate(&fixture, &own.cert);
    assert_reports_expiry_of_uploaded_and_ordered_certificates(&fixture).await;
}

/// `own` means uploaded. IP addresses are not ordered, and get a `local` certificate instead.
async fn assert_lists_source_of_each_certificate(fixture: &AcmeFixture) {
    let list = fixture.admin("GET", "certificate", None).await.json();
    let sources: Vec<_> = list["items"]
        .as_array()
        .unwrap()
        .iter()
        .map(|item| json!([item["name"], item["source"]]))
        .collect();
    let expected = json!([
        ["*.own.test", "own"],
        ["192.0.2.7", "local"],
        ["2001:db8::1", "local"],
        ["a.b.own.test", "acme"],
        ["blog.test", "acme"],
        ["shop.test", "acme"]
    ]);
    assert_eq!(json!(sources), expected);
}

async fn assert_cannot_renew_uploaded_or_unknown_certificate(fixture: &AcmeFixture) {
    assert_eq!(
        fixture
            .admin_status("POST", "certificate/*.own.test/renew")
            .await,
        409
    );
    assert_eq!(
        fixture
            .admin_status("POST", "certificate/other.test/renew")
            .await,
        404
    );
}

fn assert_shows_uploaded_certificate(fixture: &AcmeFixture, uploaded_pem: &str) {
    assert_eq!(
        dgate(fixture.process(), &["certificate", "show", "*.own.test"])
            .stdout
            .replace('\n', ""),
        uploaded_pem.replace('\n', "")
    );
}

async fn assert_reports_expiry_of_uploaded_and_ordered_certificates(fixture: &AcmeFixture) {
    let metrics = get(fixture.process().admin_addr(), "/metrics").await.text();
    for labels in [
        r#"domain="own",name="""#,
        r#"domain="shop",name="shop.test""#,
        // This name comes from a route's `hosts`, so it has no domain.
        r#"domain="",name="blog.test""#,
    ] {
        let series = format!(
            "dgate_certificate_expiry_timestamp_seconds{{namespace=\"default\",{labels}}} "
        );
        assert!(metrics.contains(&series), "{series} in {metrics}");
    }
}

#[tokio::test]
async fn exempts_only_challenges_from_https_redirect_and_mtls() {
    // HTTP-01 is tried first. If the HTTP port is unreachable, that order fails, and a second one
    // uses TLS-ALPN-01.
    for (ca_reaches, orders) in [(CaReaches::BothPorts, 1), (CaReaches::HttpsOnly, 2)] {
        let mut fixture = AcmeFixture::with_reachable_ports(json!(["shop.test"]), ca_reaches).await;
        let domain = &mut fixture.config["resources"]["domains"][0];
        domain["redirect_https"] = true.into();
        domain["mtls"] = json!({"ca_cert": Authority::new("clients").pem()});
        fixture.start();
        fixture.wait_for_certificate("shop.test").await;
        assert_eq!(
            fixture.pebble.ordered_names().len(),
            orders,
            "{ca_reaches:?}"
        );

        assert_other_requests_stay_protected(&fixture).await;
    }
}

/// Other requests still need a client certificate, or are redirected.
async fn assert_other_requests_stay_protected(fixture: &AcmeFixture) {
    let mut client = fixture
        .handshake(&fixture.pebble.root, "shop.test")
        .await
        .unwrap();
    assert!(client.get("shop.test").await.is_err());

    // An unknown token is not redirected, so that an upstream can run its own ACME client. `mtls`
    // still applies, and rejects the plain connection.
    let request = "GET /.well-known/acme-challenge/a HTTP/1.1\r\nHost: shop.test\r\n\r\n";
    assert_eq!(
        send_raw(fixture.process().addr(), request).await.status,
        421
    );
    // This path only starts like that of a challenge, so it is redirected before `mtls` applies.
    let other = request.replace("/a ", "/../../a ");
    assert_eq!(send_raw(fixture.process().addr(), other).await.status, 308);
}

#[tokio::test]
async fn forwards_unknown_challenge_path_to_upstream() {
    let mut fixture = AcmeFixture::new(json!(["shop.test"])).await;
    fixture.start();
    fixture.wait_for_certificate("shop.test").await;
    let path = "/.well-known/acme-challenge/of-the-upstream";
    assert_eq!(
        get(fixture.process().addr(), path).await.json()["path"],
        path
    );
}

#[tokio::test]
async fn renews_on_existing_account_without_disrupting_connections() {
    let mut fixture = AcmeFixture::new(json!(["shop.test"])).await;
    fixture.start();
    let first = fixture.wait_for_certificate("shop.test").await;

    // A new email address updates the account instead of creating another one.
    fixture.acme_config()["email"] = "ops@shop.test".into();
    fixture.restart();
    let mut open_client = fixture
        .handshake(&fixture.pebble.root, "shop.test")
        .await
        .unwrap();
    assert_eq!(open_client.shown, first);
    dgate(fixture.process(), &["certificate", "renew", "shop.test"]);
    fixture.wait_for_replacement("shop.test", &first).await;
    assert_eq!(open_client.get("shop.test").await.unwrap().0, 200);

    // One account, with the new contact, has placed both orders.
    assert_eq!(fixture.pebble.payloads(NEW_ACCOUNT_PATH).len(), 1);
    assert_eq!(fixture.pebble.ordered_names().len(), 2);
    assert_eq!(
        fixture.pebble.payloads("/my-account"),
        [json!({"contact": ["mailto:ops@shop.test"]})]
    );
}

#[tokio::test]
async fn renews_short_lived_certificates_until_name_is_removed() {
    // Certificates are valid for 12 seconds, so they are renewed during the test.
    let settings = json!({"certificateValidityPeriod": 12});
    let mut fixture = AcmeFixture::with_pebble_settings(json!(["shop.test"]), settings).await;
    fixture.start();
    let old = json!({"patterns": ["old.test"]});
    let created = fixture.admin("PUT", "domain/default/old", Some(old)).await;
    assert_eq!(created.status, 201);
    fixture.wait_for_certificate("old.test").await;
    assert_eq!(
        fixture.admin_status("DELETE", "domain/default/old").await,
        204
    );

    // While `shop.test` is renewed twice, the removed name is not ordered.
    let mut certificate = fixture.wait_for_certificate("shop.test").await;
    let count_orders_of_removed_name = |fixture: &AcmeFixture| {
        fixture
            .pebble
            .ordered_names()
            .iter()
            .filter(|name| *name == "old.test")
            .count()
    };
    let before = count_orders_of_removed_name(&fixture);
    for _ in 0..2 {
        certificate = fixture
            .wait_for_replacement("shop.test", &certificate)
            .await;
    }
    assert_eq!(count_orders_of_removed_name(&fixture), before);
    assert_eq!(
        fixture.admin_status("GET", "certificate/old.test").await,
        404
    );
}

#[tokio::test]
async fn renews_early_on_ca_request() {
    // `expected_replaces` says whether each order has the field `replaces`: the first order, the
    // renewal and, after a rejection, its retry.
    for (rejects_replacement, expected_replaces) in
        [(false, vec![false, true]), (true, vec![false, true, false])]
    {
        let mut fixture = AcmeFixture::new(json!(["shop.test"])).await;
        fixture.start();
        let first = fixture.wait_for_certificate("shop.test").await;

        advise_immediate_renewal(&fixture, rejects_replacement);
        fixture.restart();
        fixture.wait_for_replacement("shop.test", &first).await;

        // The renewal names its predecessor, and is repeated without it if the CA rejects that.
        let replaces: Vec<_> = fixture
            .pebble
            .payloads(NEW_ORDER_PATH)
            .iter()
            .map(|order| order["replaces"].is_string())
            .collect();
        assert_eq!(
            replaces, expected_replaces,
            "rejects_replacement: {rejects_replacement}"
        );
    }
}

/// Makes the CA suggest a renewal window in the past. With `rejects_replacement`, it also rejects
/// orders that name the certificate which they replace.
fn advise_immediate_renewal(fixture: &AcmeFixture, rejects_replacement: bool) {
    let advice = fixture.pebble.directory.replace("/dir", "/advice");
    fixture.pebble.edit_responses(move |path, json| {
        if path == "/dir" {
            json["renewalInfo"] = advice.clone().into();
        }
    });
    fixture.pebble.intercept_requests(move |path, payload| {
        if path.starts_with("/advice/") {
            let window = json!({"start": "2020-01-01T00:00:00Z", "end": "2020-01-02T00:00:00Z"});
            return Some(Response::new(
                json!({"suggestedWindow": window}).to_string(),
            ));
        }
        let is_rejected = rejects_replacement && payload["replaces"].is_string();
        is_rejected.then(|| problem(403, "unauthorized", "another account has ordered it"))
    });
}

#[tokio::test]
async fn switches_ca_on_reload_without_downtime() {
    let mut fixture = AcmeFixture::new(json!(["shop.test"])).await;
    fixture.start();
    let first = fixture.wait_for_certificate("shop.test").await;
    let [http, tls] = [fixture.http_addr(), fixture.https_addr()];
    let second_ca = Pebble::start(
        http.port(),
        tls.port(),
        json!({"externalAccountBindingRequired": true}),
    )
    .await;

    // The second CA rejects the account, so the first certificate stays in use.
    *fixture.acme_config() =
        json!({"directory": second_ca.directory, "ca_cert_file": second_ca.ca_file});
    fixture.process().reload(fixture.config.clone());
    let status = fixture.wait_for_failure("shop.test").await;
    let error = status["error"].as_str().unwrap();
    assert!(error.contains("externalAccountRequired"), "{error}");
    assert_eq!(fixture.wait_for_certificate("shop.test").await, first);

    // With an external account, the second CA issues a certificate. The key may have padding.
    fixture.acme_config()["eab"] = json!({"kid": EAB_KID, "hmac_key": format!("{EAB_KEY}=")});
    fixture.process().reload(fixture.config.clone());
    wait_for_certificate(tls, &second_ca.root, "shop.test", None).await;
    let log = fixture.process().output();
    assert!(
        !log.contains(EAB_KEY),
        "the log has the key of the external account"
    );
}

/// Returns the contents of all storage files, which must include a certificate.
fn storage_files_as_text(fixture: &AcmeFixture) -> String {
    let storage = fixture.process().dir().path().join(".dgate");
    let files = std::fs::read_dir(storage.join("state"))
        .unwrap()
        .filter_map(|entry| std::fs::read(entry.unwrap().path()).ok());
    let stored: String = files
        .map(|bytes| String::from_utf8_lossy(&bytes).into_owned())
        .collect();
    assert!(stored.contains("acme.certificates.sealed"));
    stored
}

#[tokio::test]
async fn exposes_private_keys_only_in_backups() {
    let mut fixture = AcmeFixture::new(json!(["shop.test"])).await;
    fixture.start();
    let first = fixture.wait_for_certificate("shop.test").await;

    fixture.dgate_with_passphrase(&["export", "--with-secrets", "gate.backup"]);

    // Collect everything that must not contain a key, including the storage files.
    let mut outputs = vec![
        dgate(fixture.process(), &["export"]).stdout,
        fixture
            .admin("GET", "document?namespace=plugins.dgate.internal", None)
            .await
            .text(),
        fixture
            .admin("GET", "certificate/shop.test", None)
            .await
            .text(),
        fixture.process().output(),
    ];
    outputs.push(storage_files_as_text(&fixture));

    // Restore into an empty storage while the CA is down.
    fixture.pebble.simulate_outage();
    fixture.config["storage"]["path"] = "other".into();
    fixture.restart();
    fixture.wait_for_failure("shop.test").await;
    outputs.push(
        fixture
            .dgate_with_passphrase(&["diff", "-f", "gate.backup"])
            .stdout,
    );
    fixture.dgate_with_passphrase(&["apply", "-f", "gate.backup"]);

    // The certificate is served again, so the backup contains its key.
    assert_eq!(fixture.wait_for_certificate("shop.test").await, first);
    let status = fixture.admin("GET", "certificate/shop.test", None).await;
    assert_eq!(status.json()["error"], Value::Null);

    for text in outputs {
        assert!(
            !text.contains("PRIVATE KEY") && !text.contains("key_pkcs8"),
            "{text}"
        );
    }
}

#[test]
fn check_reports_invalid_acme_fields_without_printing_keys() {
    for (storage, acme, message) in [
        ("storage: none", "{}", "`proxy.tls.acme` needs `storage`"),
        // `acme:` has no value.
        ("storage: {}", "", "write `acme: {}`"),
        (
            "storage: {}",
            "{directory: 'http://ca.test/dir'}",
            "an https:// URL",
        ),
        (
            "storage: {}",
            "{email: 'a@b.test, c@d.test'}",
            "one e-mail address",
        ),
        (
            "storage: {}",
            "{eab: {kid: a, hmac_key: 'hush!'}}",
            "`hmac_key` is not Base64",
        ),
        ("storage: {}", "{ca_cert_file: missing.pem}", "missing.pem"),
        // The file exists, but contains no certificate.
        ("storage: {}", "{ca_cert_file: dgate.yaml}", "ca_cert"),
        (
            "storage: {}",
            "{on_demand: {}}",
            "either `collection` or `module`",
        ),
        (
            "storage: {}",
            "{on_demand: {module: a, collection: a}}",
            "either `collection` or `module`",
        ),
        (
            "storage: {}",
            "{on_demand: {module: a, timeout: 2m}}",
            "at most 55s",
        ),
        ("storage: {}", "{dns_hook: {modul: a}}", "`module`"),
    ] {
        let text = format!(
            "version: 1\nproxy:\n  tls:\n    listen: ':8443'\n    acme: {acme}\n{storage}\n"
        );
        let output = TestDir::new()
            .file("dgate.yaml", &text)
            .run(&["check", "dgate.yaml"]);
        let printed = output.stdout + &output.stderr;
        // 78 is `EX_CONFIG`, and `acme` is on line 5.
        assert_eq!(output.code, Some(78), "{acme}: {printed}");
        assert!(printed.contains(message), "{acme}: {printed}");
        assert!(printed.contains("dgate.yaml:5:"), "{acme}: {printed}");
        assert!(!printed.contains("hush"), "a key is printed: {printed}");
    }
}
