//! Certificates in a restore.

use super::*;

fn with_passphrase(fixture: &AcmeFixture, args: &[&str]) -> CommandOutput {
    fixture
        .process()
        .dir()
        .write("phrase", "open sesame, please");
    dgate(
        fixture.process(),
        &[args, &["--passphrase-file", "phrase"]].concat(),
    )
}

#[tokio::test]
async fn a_restore_in_place_keeps_a_renewed_certificate() {
    let mut fixture = AcmeFixture::new(json!(["shop.test"])).await;
    fixture.start();
    let first = fixture.wait_for_certificate("shop.test").await;
    with_passphrase(&fixture, &["export", "--with-secrets", "backup"]);
    fixture.renew("shop.test").await;
    let renewed = fixture.wait_for_replacement("shop.test", &first).await;
    let restored = with_passphrase(&fixture, &["apply", "-f", "backup"]);
    assert!(
        restored.stdout.starts_with("nothing to change"),
        "{restored:?}"
    );
    assert_eq!(fixture.wait_for_certificate("shop.test").await, renewed);
}

#[tokio::test]
async fn a_restore_in_parts_has_the_certificates_before_their_domains() {
    let names = ["a.shop.test", "b.shop.test"];
    let mut fixture = AcmeFixture::new(json!(names)).await;
    fixture.start();
    let document =
        |id: usize| json!({"collection": "c", "id": id.to_string(), "data": "x".repeat(1000)});
    let bundle = json!({"collections": [{"name": "c"}], "documents": (0..500).map(document).collect::<Vec<_>>()});
    assert_eq!(
        fixture.admin("POST", "apply", Some(bundle)).await.status,
        200
    );
    let before = [
        fixture.wait_for_certificate(names[0]).await,
        fixture.wait_for_certificate(names[1]).await,
    ];
    with_passphrase(&fixture, &["export", "--with-secrets", "backup"]);
    let orders = fixture.pebble.ordered();

    fixture.config["storage"]["path"] = "other".into();
    fixture.config["admin"]["max_body"] = "16KiB".into();
    fixture.config["resources"] = json!({});
    fixture.start();
    with_passphrase(&fixture, &["apply", "-f", "backup"]);
    let changeset = async |path: &str| {
        let document = fixture
            .admin("GET", &format!("document/{path}"), None)
            .await;
        document.json()["revision"].as_u64().unwrap()
    };
    for (name, certificate) in names.iter().zip(before) {
        assert_eq!(fixture.wait_for_certificate(name).await, certificate);
        let record = format!("plugins.dgate.internal/acme.certificates.sealed/{name}");
        assert!(changeset(&record).await < changeset("default/c/0").await);
    }
    assert_eq!(fixture.pebble.ordered(), orders);
}

#[tokio::test]
async fn a_gateway_in_use_keeps_its_local_root_and_signs_the_restored_names() {
    let root = |fixture: &AcmeFixture| {
        fixture.process().wait_for_line("made a local certificate");
        dgate(fixture.process(), &["certificate", "root"]).stdout
    };
    let mut fixture = AcmeFixture::new(json!(["lab.localhost"])).await;
    fixture.start();
    let of_lab = root(&fixture);
    with_passphrase(&fixture, &["backup", "backup"]);
    fixture.config["storage"]["path"] = "office".into();
    fixture.config["resources"] =
        json!({"domains": [{"name": "office", "patterns": ["office.localhost"]}]});
    fixture.start();
    let trusted = root(&fixture);
    let restored = with_passphrase(&fixture, &["restore", "backup"]);
    assert!(
        restored.stderr.contains("local root: not restored"),
        "{restored:?}"
    );
    for name in ["lab.localhost", "office.localhost"] {
        wait_for_certificate(fixture.ports[1].addr(), &trusted, name, None).await;
    }

    // The manual has these steps for taking the other root.
    let record = "plugins.dgate.internal/acme.certificates.sealed/local authority";
    dgate(fixture.process(), &["delete", "document", record]);
    with_passphrase(&fixture, &["restore", "backup"]);
    wait_for_certificate(fixture.ports[1].addr(), &of_lab, "office.localhost", None).await;
}
