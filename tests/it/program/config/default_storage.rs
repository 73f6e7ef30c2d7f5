//! Storage is on for a configuration file that does not mention it.

use dgate::DGate;
use dgate_tests::cli::assert_exit_code;
use dgate_tests::process::TestDir;
use serde_json::json;

fn config() -> String {
    let config = json!({
        "version": 1,
        "log": {"format": "json"},
        "proxy": {"listen": "127.0.0.1:0"},
        "admin": {"listen": "127.0.0.1:0"},
        "resources": {"consumers": [{"name": "ann"}]},
    });
    config.to_string()
}

/// The empty variable keeps [`TestDir`] from turning storage off.
fn dir_with(name: &str, text: &str) -> TestDir {
    TestDir::new().env("DGATE_STORAGE", "").file(name, text)
}

#[tokio::test]
async fn changes_survive_a_restart() {
    for (name, args, folder) in [
        ("dgate.yaml", &[][..], ".dgate"),
        ("etc/a.yaml", &["-c", "etc/a.yaml"][..], "etc/.dgate"),
    ] {
        let first = dir_with(name, &config()).serve(args);
        let created = first
            .call_api("PUT", "consumer/default/bob", Some(json!({})))
            .await;
        assert_eq!(created.status, 201);
        let deleted = first.call_api("DELETE", "consumer/default/ann", None).await;
        assert_eq!(deleted.status, 204);

        let second = first.kill().serve(args);
        assert!(second.dir().path().join(folder).is_dir());
        for (path, status) in [("consumer/default/ann", 404), ("consumer/default/bob", 200)] {
            assert_eq!(second.call_api("GET", path, None).await.status, status);
        }
    }
}

#[test]
fn storage_none_creates_no_files_even_in_the_image() {
    let text = config().replacen('{', r#"{"storage": "none", "#, 1);
    let dir = dir_with("dgate.yaml", &text).env("DGATE_STORAGE__PATH", "volume");
    let gateway = dir.serve(&[]);
    assert_eq!(gateway.dir().path().read_dir().unwrap().count(), 1);
}

#[test]
fn check_and_dev_create_no_storage() {
    let dir = dir_with("dgate.yaml", &config());
    for path in ["dgate.yaml", "."] {
        assert_exit_code(dir.run(&["check", path]), 0);
    }
    let gateway = dir.dev(&[]);
    assert!(!gateway.dir().path().join(".dgate").exists());
}

#[tokio::test]
async fn rust_application_creates_no_storage() {
    let dir = dir_with(
        "dgate.yaml",
        "{ version: 1, resources: { consumers: [{ name: ann }] } }",
    );
    let builder = DGate::builder().config_file(dir.path().join("dgate.yaml"));
    let _gateway = builder.build().await.unwrap();
    assert!(!dir.path().join(".dgate").exists());
}
