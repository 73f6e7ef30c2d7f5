//! Tests of manual changes to owned resources. `ops` makes the changes, and the `shop` team's
//! pipeline `web` is the owner.

use super::*;
use crate::client::{assert_exit_code, assert_succeeds, client, json_output};
use dgate_tests::fixtures::{route, with_fields};
use dgate_tests::process::TestDir;

const RUN: [&str; 4] = ["-f", "web.json", "--owner", "web"];
const FIX: [&str; 5] = ["plugin", "add", "route", "shop/export", "key-auth"];

fn export_route(fields: Value) -> Value {
    let defaults = route("export", json!({"namespace": "shop", "modules": ["app"]}));
    with_fields(defaults, &fields)
}

fn files(route_fields: Value, key: &str) -> Value {
    let consumer = json!({"namespace": "shop", "name": "ann", "credentials": [{"key": key}]});
    json!({"routes": [export_route(route_fields)], "consumers": [consumer]})
}

fn first_files() -> Value {
    files(json!({}), "the-first-key-0123456789")
}

impl Teams {
    /// A gateway after the first run, which is revision 2.
    fn after_a_run(storage: Value) -> Self {
        let mut config = config(keys());
        config["storage"] = storage;
        let teams = Self(Process::start(config));
        teams.run("apply", &first_files());
        teams
    }

    fn terminal(&self, who: &str) -> TestDir {
        client(&self.0).env("DGATE_ADMIN_KEY", &key(who))
    }

    /// Returns the warnings of a command of `ops`.
    fn by_hand(&self, args: &[&str]) -> String {
        assert_exit_code(self.terminal("ops").run(args), 0).stderr
    }

    fn run(&self, verb: &str, files: &Value) -> String {
        let dir = self.terminal("shop").file("web.json", &files.to_string());
        assert_succeeds(&dir, &[&[verb][..], &RUN].concat())
    }
}

#[test]
fn the_author_of_a_fix_is_warned_and_the_run_names_the_fix() {
    let teams = Teams::after_a_run(json!({}));
    let message = teams.by_hand(&FIX);
    assert!(
        message.contains("belongs to `web`, so the next apply will revert"),
        "{message}"
    );
    let line =
        "~ route shop/export\n    ! reverts revision 3, in which ops changed plugins by hand\n";
    for verb in ["diff", "apply"] {
        let printed = teams.run(verb, &first_files());
        assert!(printed.contains(line), "{printed}");
    }
    teams.0.wait_for_line("has reverted a change by hand");
    let tagged = files(
        json!({"plugins": ["request-id"]}),
        "the-first-key-0123456789",
    );
    assert!(!teams.run("diff", &tagged).contains("reverts"));
}

#[test]
fn a_viewer_reads_the_reverts_as_json_without_changing_anything() {
    let teams = Teams::after_a_run(json!({}));
    teams.by_hand(&FIX);
    let dir = teams
        .terminal("intern")
        .file("web.json", &first_files().to_string());
    for _ in 0..2 {
        let diff = json_output(&dir, &[&["diff"][..], &RUN].concat());
        let fix = json!({"revision": 3, "author": "ops", "fields": ["plugins"]});
        assert_eq!(diff["changes"][0]["reverts"], json!([fix]));
    }
}

#[test]
fn each_fix_is_named_among_other_changes_after_a_restart_and_without_its_revision() {
    let teams = Teams::after_a_run(json!({"history": 2}));
    teams.by_hand(&FIX);
    teams.by_hand(&["patch", "route", "shop/export", "tags=urgent"]);
    for name in ["blog/a", "blog/b", "blog/c"] {
        teams.by_hand(&["put", "consumer", name]);
    }
    let teams = Teams(teams.0.kill().serve(&[]));
    let moved = files(json!({"paths": ["/moved"]}), "the-first-key-0123456789");
    let printed = teams.run("diff", &moved);
    assert!(
        printed.contains("revision 3, in which ops changed plugins"),
        "{printed}"
    );
    assert!(
        printed.contains("revision 4, in which ops changed tags"),
        "{printed}"
    );
    assert!(!printed.contains("blog"), "{printed}");
}

#[tokio::test]
async fn an_unchanged_resource_and_an_adopted_fix_are_not_reported() {
    let teams = Teams::after_a_run(json!({}));
    let saved = teams
        .assert_allowed("ops", "PUT route/shop/export", export_route(json!({})))
        .await;
    assert!(!saved.contains("warnings"), "{saved}");
    teams.by_hand(&FIX);
    for plugins in [json!([{"name": "key-auth"}]), json!([])] {
        let next = files(json!({"plugins": plugins}), "the-first-key-0123456789");
        let printed = teams.run("apply", &next);
        assert!(!printed.contains("reverts"), "{printed}");
    }
}

#[test]
fn a_generated_key_outlasts_runs_and_the_run_that_replaces_it_says_so() {
    let teams = Teams::after_a_run(json!({}));
    teams.by_hand(&["credential", "add", "shop/ann"]);
    assert!(
        teams
            .run("apply", &first_files())
            .starts_with("nothing to change")
    );
    let printed = teams.run("diff", &files(json!({}), "the-second-key-0123456789"));
    assert!(
        printed.contains("revision 3, in which ops changed credentials"),
        "{printed}"
    );
}

#[test]
fn a_deletion_by_hand_is_warned_of_and_named_but_not_one_of_the_owner() {
    let teams = Teams::after_a_run(json!({}));
    let message = teams.by_hand(&["delete", "route", "shop/export"]);
    assert!(
        message.contains("warning: route shop/export: belongs to `web`"),
        "{message}"
    );
    for verb in ["diff", "apply"] {
        let printed = teams.run(verb, &first_files());
        assert!(
            printed.contains("revision 3, in which ops deleted it"),
            "{printed}"
        );
    }
    teams.run("apply", &json!({"consumers": first_files()["consumers"]}));
    assert_eq!(
        teams.run("apply", &first_files()),
        "+ route shop/export\nrevision 6\n"
    );
}

#[tokio::test]
async fn each_way_to_write_warns_of_the_owner() {
    let teams = Teams::after_a_run(json!({}));
    let tagged = |tag: &str| export_route(json!({"tags": [tag]}));
    for (request, body) in [
        ("PUT route/shop/export", tagged("put")),
        ("PATCH route/shop/export", json!({"tags": ["patch"]})),
        ("POST apply", json!({"routes": [tagged("apply")]})),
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
    teams
        .assert_allowed("ops", "POST rollout/1/promote", Value::Null)
        .await;
    let printed = teams.run("diff", &first_files());
    assert!(
        printed.contains("revision 8, in which ops changed tags"),
        "{printed}"
    );
}

#[tokio::test]
async fn the_configuration_file_and_a_controller_are_owners_like_others() {
    let teams = Teams::after_a_run(json!({}));
    let message = teams.by_hand(&["patch", "route", "shop/app", "tags=urgent"]);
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

    teams.by_hand(&FIX);
    let part = json!({"routes": [export_route(json!({}))]});
    let run = teams
        .assert_allowed("shop", "POST apply?owner=web&part=changes", part)
        .await;
    assert!(run.contains(r#""fields":["plugins"]"#), "{run}");
}
