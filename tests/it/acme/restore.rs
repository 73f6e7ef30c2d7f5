//! Certificates in a restore.

use super::*;

fn with_passphrase(world: &World, args: &[&str]) -> CommandOutput {
    world
        .process()
        .place()
        .write("phrase", "open sesame, please");
    dgate(
        world.process(),
        &[args, &["--passphrase-file", "phrase"]].concat(),
    )
}

#[tokio::test]
async fn a_restore_in_place_keeps_a_renewed_certificate() {
    let mut world = World::new(json!(["shop.test"])).await;
    world.start();
    let first = world.served("shop.test").await;
    with_passphrase(&world, &["export", "--with-secrets", "backup"]);
    world.renew("shop.test").await;
    let renewed = world.replaced("shop.test", &first).await;
    let restored = with_passphrase(&world, &["apply", "-f", "backup"]);
    assert!(
        restored.stdout.starts_with("nothing to change"),
        "{restored:?}"
    );
    assert_eq!(world.served("shop.test").await, renewed);
}

#[tokio::test]
async fn a_restore_in_parts_has_the_certificates_before_their_domains() {
    let names = ["a.shop.test", "b.shop.test"];
    let mut world = World::new(json!(names)).await;
    world.start();
    let document =
        |id: usize| json!({"collection": "c", "id": id.to_string(), "data": "x".repeat(1000)});
    let bundle = json!({"collections": [{"name": "c"}], "documents": (0..500).map(document).collect::<Vec<_>>()});
    assert_eq!(world.admin("POST", "apply", Some(bundle)).await.status, 200);
    let before = [world.served(names[0]).await, world.served(names[1]).await];
    with_passphrase(&world, &["export", "--with-secrets", "backup"]);
    let orders = world.pebble.ordered();

    world.config["storage"]["path"] = "other".into();
    world.config["admin"]["max_body"] = "16KiB".into();
    world.config["resources"] = json!({});
    world.start();
    with_passphrase(&world, &["apply", "-f", "backup"]);
    let changeset = async |path: &str| {
        let document = world.admin("GET", &format!("document/{path}"), None).await;
        document.json()["revision"].as_u64().unwrap()
    };
    for (name, certificate) in names.iter().zip(before) {
        assert_eq!(world.served(name).await, certificate);
        let record = format!("plugins.dgate.internal/acme.certificates.sealed/{name}");
        assert!(changeset(&record).await < changeset("default/c/0").await);
    }
    assert_eq!(world.pebble.ordered(), orders);
}

#[tokio::test]
async fn a_gateway_in_use_keeps_its_local_root_and_signs_the_restored_names() {
    let root = |world: &World| {
        world.process().wait_for_line("made a local certificate");
        dgate(world.process(), &["certificate", "root"]).stdout
    };
    let mut world = World::new(json!(["lab.localhost"])).await;
    world.start();
    let of_lab = root(&world);
    with_passphrase(&world, &["backup", "backup"]);
    world.config["storage"]["path"] = "office".into();
    world.config["resources"] =
        json!({"domains": [{"name": "office", "patterns": ["office.localhost"]}]});
    world.start();
    let trusted = root(&world);
    let restored = with_passphrase(&world, &["restore", "backup"]);
    assert!(
        restored.stderr.contains("local root: not restored"),
        "{restored:?}"
    );
    for name in ["lab.localhost", "office.localhost"] {
        served(world.ports[1].addr(), &trusted, name, None).await;
    }

    // The manual has these steps for taking the other root.
    let record = "plugins.dgate.internal/acme.certificates.sealed/local authority";
    dgate(world.process(), &["delete", "document", record]);
    with_passphrase(&world, &["restore", "backup"]);
    served(world.ports[1].addr(), &of_lab, "office.localhost", None).await;
}
