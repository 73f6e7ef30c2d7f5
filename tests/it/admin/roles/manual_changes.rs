//! Tests of manual changes to owned resources. `ops` makes the changes, and the `shop` team's
//! pipeline `web` is the owner.

use super::*;
use dgate_tests::cli::{assert_exit_code, assert_succeeds, client, json_output};
use dgate_tests::fixtures::{route, with_fields};
use dgate_tests::process::TestDir;

const FIRST_KEY: &str = "the-first-key-0123456789";
const OWNER_ARGS: [&str; 4] = ["-f", "web.json", "--owner", "web"];
const ADD_AUTH_COMMAND: [&str; 5] = ["plugin", "add", "route", "shop/export", "key-auth"];

fn export_route(fields: Value) -> Value {
    let defaults = route("export", json!({"namespace": "shop", "modules": ["app"]}));
    with_fields(defaults, &fields)
}

/// The owner's bundle: the route `export` with these fields, and a consumer with this key.
fn pipeline_files(route_fields: Value, key: &str) -> Value {
    let consumer = json!({"namespace": "shop", "name": "ann", "credentials": [{"key": key}]});
    json!({"routes": [export_route(route_fields)], "consumers": [consumer]})
}

fn first_files() -> Value {
    pipeline_files(json!({}), FIRST_KEY)
}

impl Teams {
    /// Starts a gateway with these `storage` settings, and applies [`first_files`] as revision 2.
    fn after_first_apply(storage: Value) -> Self {
        let mut config = config(keys());
        config["storage"] = storage;
        let teams = Self(Process::start(config));
        teams.run_pipeline("apply", &first_files());
        teams
    }

    fn cli_as(&self, who: &str) -> TestDir {
        client(&self.0).env("DGATE_ADMIN_KEY", &key(who))
    }

    /// Runs a `dgate` command as `ops`, and returns its warnings.
    fn change_manually(&self, args: &[&str]) -> String {
        assert_exit_code(self.cli_as("ops").run(args), 0).stderr
    }

    /// Runs `apply` or `diff` with these files as the owner `web`, and returns the output.
    fn run_pipeline(&self, verb: &str, files: &Value) -> String {
        let dir = self.cli_as("shop").file("web.json", &files.to_string());
        assert_succeeds(&dir, &[&[verb][..], &OWNER_ARGS].concat())
    }
}

#[test]
fn reports_revert_of_manual_change() {
    let teams = Teams::after_first_apply(json!({}));
    let message = teams.change_manually(&ADD_AUTH_COMMAND);
    assert!(
        message.contains("belongs to `web`, so the next apply will revert"),
        "{message}"
    );
    let expected =
        "~ route shop/export\n    ! reverts revision 3, in which ops changed plugins by hand\n";
    for verb in ["diff", "apply"] {
        let printed = teams.run_pipeline(verb, &first_files());
        assert!(printed.contains(expected), "{printed}");
    }
    teams.0.wait_for_line("has reverted a change by hand");

    // The change is reported only until it has been reverted.
    let with_other_plugin = pipeline_files(json!({"plugins": ["request-id"]}), FIRST_KEY);
    assert!(
        !teams
            .run_pipeline("diff", &with_other_plugin)
            .contains("reverts")
    );
}

#[test]
fn viewer_can_diff_reverts_as_json() {
    let teams = Teams::after_first_apply(json!({}));
    teams.change_manually(&ADD_AUTH_COMMAND);
    let dir = teams
        .cli_as("intern")
        .file("web.json", &first_files().to_string());
    // A diff does not forget the change that it has reported.
    for _ in 0..2 {
        let diff = json_output(&dir, &[&["diff"][..], &OWNER_ARGS].concat());
        let manual_change = json!({"revision": 3, "author": "ops", "fields": ["plugins"]});
        assert_eq!(diff["changes"][0]["reverts"], json!([manual_change]));
    }
}

#[test]
fn remembers_manual_changes_beyond_history() {
    let teams = Teams::after_first_apply(json!({"history": 2}));
    teams.change_manually(&ADD_AUTH_COMMAND);
    teams.change_manually(&["patch", "route", "shop/export", "tags=urgent"]);
    // Unrelated revisions push both changes out of the history, and the gateway restarts.
    for name in ["blog/a", "blog/b", "blog/c"] {
        teams.change_manually(&["put", "collection", name]);
    }
    let teams = Teams(teams.0.kill().serve(&[]));
    let moved = pipeline_files(json!({"paths": ["/moved"]}), FIRST_KEY);
    let printed = teams.run_pipeline("diff", &moved);
    assert!(
        printed.contains("revision 3, in which ops changed plugins"),
        "{printed}"
    );
    assert!(
        printed.contains("revision 4, in which ops changed tags"),
        "{printed}"
    );
    // The unrelated revisions are not reported.
    assert!(!printed.contains("blog"), "{printed}");
}

#[tokio::test]
async fn does_not_report_adopted_change() {
    let teams = Teams::after_first_apply(json!({}));
    // A write that changes nothing is not a manual change.
    let saved = teams
        .assert_allowed("ops", "PUT route/shop/export", export_route(json!({})))
        .await;
    assert!(!saved.contains("warnings"), "{saved}");
    // The files adopt the manually added plugin, so removing it later reverts nothing.
    teams.change_manually(&ADD_AUTH_COMMAND);
    for plugins in [json!([{"name": "key-auth"}]), json!([])] {
        let next = pipeline_files(json!({"plugins": plugins}), FIRST_KEY);
        let printed = teams.run_pipeline("apply", &next);
        assert!(!printed.contains("reverts"), "{printed}");
    }
}

#[test]
fn keeps_generated_key_until_files_replace_it() {
    let teams = Teams::after_first_apply(json!({}));
    teams.change_manually(&["credential", "add", "shop/ann"]);
    let printed = teams.run_pipeline("apply", &first_files());
    assert!(printed.starts_with("nothing to change"), "{printed}");

    // Files with another key would replace the credentials, including the generated key.
    let printed = teams.run_pipeline(
        "diff",
        &pipeline_files(json!({}), "the-second-key-0123456789"),
    );
    assert!(
        printed.contains("revision 3, in which ops changed credentials"),
        "{printed}"
    );
}

#[test]
fn reports_only_manual_deletions() {
    let teams = Teams::after_first_apply(json!({}));
    let message = teams.change_manually(&["delete", "route", "shop/export"]);
    assert!(
        message.contains("warning: route shop/export: belongs to `web`"),
        "{message}"
    );
    for verb in ["diff", "apply"] {
        let printed = teams.run_pipeline(verb, &first_files());
        assert!(
            printed.contains("revision 3, in which ops deleted it"),
            "{printed}"
        );
    }

    // The owner's own deletion is not a manual change.
    teams.run_pipeline("apply", &json!({"consumers": first_files()["consumers"]}));
    assert_eq!(
        teams.run_pipeline("apply", &first_files()),
        "+ route shop/export\nrevision 6\n"
    );
}

#[tokio::test]
async fn every_write_counts_as_manual_change() {
    let teams = Teams::after_first_apply(json!({}));
    let tagged = |tag: &str| export_route(json!({"tags": [tag]}));
    for (request, body) in [
        ("PUT route/shop/export", tagged("put")),
        ("PATCH route/shop/export", json!({"tags": ["patch"]})),
        ("POST apply", json!({"routes": [tagged("apply")]})),
        // The three writes above are revisions 3 to 5.
        ("POST rollback", json!({"undo": 5})),
        ("POST rollback", json!({"to": 3})),
        ("DELETE route/shop/export?dry_run=true", Value::Null),
        (
            "POST rollout",
            json!({"namespace": "shop", "changes": {"routes": [tagged("rollout")]}}),
        ),
    ] {
        let response = teams.assert_allowed("ops", request, body).await;
        assert!(
            response.contains("belongs to `web`"),
            "{request}: {response}"
        );
    }

    // Promoting the rollout is a manual change too. It follows five writes, as revision 8.
    teams
        .assert_allowed("ops", "POST rollout/1/promote", Value::Null)
        .await;
    let printed = teams.run_pipeline("diff", &first_files());
    assert!(
        printed.contains("revision 8, in which ops changed tags"),
        "{printed}"
    );
}

#[tokio::test]
async fn reports_reverts_for_every_kind_of_owner() {
    let teams = Teams::after_first_apply(json!({}));
    // The configuration file owns `shop/app`.
    let message = teams.change_manually(&["patch", "route", "shop/app", "tags=urgent"]);
    assert!(
        message.contains("belongs to the configuration file"),
        "{message}"
    );
    let mut resources = config(keys())["resources"].take();
    resources["routes"][0]["paths"] = json!(["/moved"]);
    let reload = teams
        .assert_allowed("ops", "POST apply?reload=true&dry_run=true", resources)
        .await;
    assert!(reload.contains(r#""author":"ops""#), "{reload}");

    // An owner that sends only its changes.
    teams.change_manually(&ADD_AUTH_COMMAND);
    let part = json!({"routes": [export_route(json!({}))]});
    let response = teams
        .assert_allowed("shop", "POST apply?owner=web&part=changes", part)
        .await;
    assert!(response.contains(r#""fields":["plugins"]"#), "{response}");
}
