//! Tests that what a read returns can be written back, through the Admin API and with commands.

use super::*;

/// Writing back an export, a list or one of its items changes nothing.
async fn assert_writing_back_changes_nothing(gateway: &TestGateway) {
    let before = full_state(gateway).await;
    let export = get_json(gateway, "export").await;
    // An export omits the read-only fields.
    assert!(!export.to_string().contains("owner") && !export.to_string().contains("updated_by"));
    assert_eq!(gateway.apply(export).await["changes"], json!([]));
    for kind in [
        "services",
        "routes",
        "secrets",
        "consumers",
        "collections",
        "documents",
    ] {
        let items = get_json(gateway, kind).await["items"].take();
        assert_eq!(
            gateway.apply(json!({kind: items})).await["changes"],
            json!([])
        );
        // Each resource is also written on its own. Documents are skipped, because they have no
        // `name`.
        for item in items
            .as_array()
            .unwrap()
            .iter()
            .filter(|_| kind != "documents")
        {
            let path = format!("/api/v1/{kind}/shop/{}", item["name"].as_str().unwrap());
            assert_eq!(
                &gateway.admin("PUT", &path, Some(item.clone())).await.json(),
                item
            );
        }
    }
    assert_eq!(full_state(gateway).await, before);
}

#[tokio::test]
async fn resources_round_trip_unchanged() {
    let gateway = TestGateway::start(shop_resources());
    let mock = json!([{"name": "mock", "config": {"body": "${HOME} $${HOME}"}}]);

    // Each field is read as it was written: units, default values and `${…}` are not normalized.
    for (path, fields) in [
        (
            "service/shop/a",
            json!({"urls": [URL], "timeouts": {"request": "60s"}, "retry": {"attempts": 1}, "tags": []}),
        ),
        (
            "route/shop/a",
            json!({"paths": ["/a"], "max_body": "1024KiB", "strip_path": false, "plugins": mock}),
        ),
        ("collection/shop/a", json!({"ttl": "168h"})),
    ] {
        let full = format!("/api/v1/{path}");
        let written = gateway.admin("PUT", &full, Some(fields.clone())).await;
        assert_eq!(written.status, 201, "{}", written.text());
        let stored = get_json(&gateway, path).await;
        for (name, value) in fields.as_object().unwrap() {
            assert_eq!(&stored[name], value, "{path}");
        }
    }

    assert_writing_back_changes_nothing(&gateway).await;
}

#[tokio::test]
async fn response_to_increment_can_be_written_back() {
    let gateway = TestGateway::start(shop_resources());

    let incremented = gateway
        .admin("POST", &format!("{DOCUMENT}/increment"), None)
        .await;
    let written = gateway
        .admin("PUT", DOCUMENT, Some(incremented.json()))
        .await;
    assert_eq!((written.status, &written.json()["data"]), (200, &json!(2)));
}

#[tokio::test]
async fn ignores_read_only_fields() {
    let gateway = TestGateway::start(shop_resources());
    let body = json!({"urls": [URL], "namespace": null, "owner": "me", "updated_by": "boss", "revision": 9});
    let stored = gateway
        .admin("PUT", "/api/v1/service/shop/a", Some(body))
        .await
        .json();

    // The gateway sets these fields itself, whatever the body contains.
    let fields = ["owner", "updated_by", "revision"].map(|name| &stored[name]);
    assert_eq!(fields, [&Value::Null, &json!("admin"), &json!(2)]);
}

fn assert_edited_list_changes_only_edited_resource(dir: &TestDir, listed: &str) {
    let put = ["put", "routes", "-f", "all.yaml"];
    dir.write("all.yaml", &listed.replace("/help", "/faq"));
    assert_eq!(
        assert_succeeds(dir, &put),
        "~ route shop/help\nrevision 3\n"
    );
}

#[test]
fn put_reads_list_output_with_or_without_edits() {
    let gateway = Process::start(json!({"resources": shop_resources()}));
    let dir = client(&gateway).env("HOME", "/root");
    // The stored text looks like variables, which must not be expanded when it is written back.
    let mock = r#"plugins:=[{"name": "mock", "config": {"body": "${HOME} $${HOME} ${UNSET}"}}]"#;
    assert_succeeds(&dir, &["put", "route", "shop/help", "paths=/help", mock]);
    for (kind, format) in [
        ("routes", "yaml"),
        ("routes", "json"),
        ("documents", "yaml"),
        // An empty list.
        ("domains", "yaml"),
    ] {
        dir.write("all", &assert_succeeds(&dir, &["list", kind, "-o", format]));
        let output = assert_succeeds(&dir, &["put", kind, "-f", "all"]);
        assert_eq!(output, "nothing to change, revision 2\n", "{kind} {format}");
    }

    // An export can be written back too.
    dir.write(
        "all.yaml",
        &assert_succeeds(&dir, &["export", "--with-documents"]),
    );
    let output = assert_succeeds(&dir, &["apply", "-f", "all.yaml"]);
    assert_eq!(output, "nothing to change, revision 2\n");

    let listed = assert_succeeds(&dir, &["list", "routes", "-o", "yaml"]);
    assert_edited_list_changes_only_edited_resource(&dir, &listed);
}

#[test]
fn put_reports_line_of_error_in_edited_list() {
    let gateway = Process::start(json!({"resources": shop_resources()}));
    let dir = client(&gateway);
    let listed = assert_succeeds(&dir, &["list", "routes", "-o", "yaml"]);
    let put = ["put", "routes", "-f", "all.yaml"];
    dir.write(
        "all.yaml",
        &listed.replace("service: cart", "service: none"),
    );
    let line = listed
        .lines()
        .position(|line| line.ends_with("service: cart"))
        .unwrap()
        + 1;
    assert_fails(&dir, &put, 78, &[&format!("all.yaml:{line}:"), "`none`"]);
}

#[test]
fn writing_unnamed_resource_requires_key() {
    let gateway = Process::start(json!({"resources": shop_resources()}));
    let dir = client(&gateway);
    let put = ["put", "routes", "-f", "all.yaml"];
    dir.write("all.yaml", "paths: [/a]\n");
    assert_fails(&dir, &put, 2, &["KEY is missing"]);
    assert_fails(
        &dir,
        &["patch", "route", "-f", "all.yaml"],
        2,
        &["KEY is missing"],
    );
    // Without a file, the missing key is a usage error too.
    assert_exit_code(dir.run(&["put", "route"]), 2);
}
