//! Tests of the TypeScript plugins in the binary: enabling them with a command or a file, what they
//! declare, and the notices about copies of their templates.

use super::*;
use dgate_tests::client::get;
use std::path::Path;

fn shipped_plugins(dir: &TestDir) -> Vec<Value> {
    let Value::Array(mut plugins) = json_output(dir, &["list", "plugins"]) else {
        panic!("not a list");
    };
    plugins.retain(|plugin| plugin["module"].is_object());
    plugins
}

fn module_names(dir: &TestDir) -> Vec<Value> {
    let modules = json_output(dir, &["list", "modules"]);
    let modules = modules.as_array().unwrap().iter();
    modules.map(|module| module["name"].clone()).collect()
}

fn interface(plugin: &Value) -> Value {
    let fields = ["hooks", "position", "schema"].into_iter();
    fields
        .filter_map(|field| Some((field, plugin.get(field)?.clone())))
        .collect()
}

/// `UPDATE_DOCS=1` rewrites the file.
#[test]
fn the_catalogue_matches_the_running_plugins() {
    let gateway = gateway();
    let dir = client(&gateway);
    let plugins = shipped_plugins(&dir);
    let mut running = json!({});
    for plugin in &plugins {
        let module = &plugin["module"];
        let name = module["name"].as_str().unwrap();
        for field in ["net", "state"] {
            assert!(module["permissions"][field].is_array(), "{name}: {field}");
        }
        let bundle = json!({"modules": [{"name": name, "package": plugin["name"]}]});
        std::fs::write(dir.path().join("plugin.json"), bundle.to_string()).unwrap();
        let applied = assert_exit_code(dir.run(&["apply", "-f", "plugin.json"]), 0);
        assert!(!applied.stderr.contains("warning: module"), "{applied:?}");
        let found = json_output(&dir, &["get", "plugin", &format!("module/{name}")]);
        running[name] = interface(&found);
    }
    if std::env::var_os("UPDATE_DOCS").is_some() {
        let path = "../dgate/types/model/shipped/interfaces.json";
        let text = serde_json::to_string_pretty(&running).unwrap() + "\n";
        return std::fs::write(Path::new(env!("CARGO_MANIFEST_DIR")).join(path), text).unwrap();
    }
    for plugin in &plugins {
        let name = plugin["module"]["name"].as_str().unwrap();
        assert_eq!(
            interface(plugin),
            running[name],
            "interfaces.json is outdated: UPDATE_DOCS=1 just it client::shipped_plugins"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn one_command_enables_a_plugin_in_one_revision() {
    let gateway = gateway();
    let dir = client(&gateway);
    assert_succeeds(&dir, &["plugin", "add", "route", "all", "key-auth"]);
    let add = ["plugin", "add", "route", "all", "ip-ban"];
    let add_with = |fields: &[&'static str]| [&add, fields].concat();

    assert_fails(&dir, &add_with(&["max_failures=0"]), 78, &["max_failures"]);
    assert_succeeds(&dir, &add_with(&["--dry-run"]));
    assert!(module_names(&dir).is_empty());

    let command = add_with(&["max_failures=1"]);
    let added = assert_exit_code(dir.run(&command), 0);
    assert!(added.stdout.ends_with("revision 3\n"), "{added:?}");
    assert!(added.stderr.contains("network: none"), "{added:?}");
    assert!(assert_succeeds(&dir, &command).starts_with("nothing to change"));
    let module = json_output(&dir, &["get", "module", "ip-ban"]);
    assert_eq!(module["source"], "");
    assert_eq!(
        module["permissions"],
        json!({"net": [], "state": ["ip-ban-list"]})
    );
    assert!(assert_succeeds(&dir, &["list", "modules"]).contains("dgate/ip-ban"));

    // A failure is counted after its response has ended.
    let mut status = 401;
    for _ in 0..1000 {
        status = get(gateway.addr(), "/?apikey=wrong").await.status;
        if status != 401 {
            break;
        }
    }
    assert_eq!(status, 429);

    let set = ["plugin", "set", "route", "all", "ip-ban", "max_failures=9"];
    assert_succeeds(&dir, &set);
    assert_succeeds(&dir, &["plugin", "remove", "route", "all", "ip-ban"]);
    assert_succeeds(&dir, &["rollback", "2"]);
    assert!(module_names(&dir).is_empty());
}

#[test]
fn only_bans_without_an_expiry_are_exported_and_prevent_a_rollback() {
    let gateway = gateway();
    let bans = "documents:
  - { collection: ip-ban-list, id: 192.0.2.1, data: {}, expires_at: 2100-01-01T00:00:00Z }
  - { collection: ip-ban-list, id: 192.0.2.2, data: {} }
";
    let dir = client(&gateway).file("bans.yaml", bans);
    assert_succeeds(&dir, &["plugin", "add", "route", "all", "ip-ban"]);
    assert_succeeds(&dir, &["apply", "-f", "bans.yaml"]);
    let exported = assert_succeeds(&dir, &["export", "--with-documents"]);
    assert!(!exported.contains("192.0.2.1"), "{exported}");
    assert!(exported.contains("192.0.2.2"), "{exported}");

    assert_fails(&dir, &["rollback", "1"], 1, &["192.0.2.2"]);
    assert_succeeds(&dir, &["delete", "document", "ip-ban-list/192.0.2.2"]);
    assert_succeeds(&dir, &["rollback", "1"]);
    assert_exit_code(dir.run(&["get", "collection", "ip-ban-list"]), 1);
}

#[test]
fn one_entry_in_a_file_declares_the_module_and_its_collections() {
    let gateway = gateway();
    let bundle = "
namespaces: [{ name: shop, plugins: [{ name: dgate/ip-ban, config: { max_failures: '${MAX}' } }] }]
modules: [{ namespace: shop, name: hooks, package: dgate/webhook-relay, limits: { cpu: 2s } }]
";
    let dir = client(&gateway).env("MAX", "3").file("shop.yaml", bundle);
    assert_succeeds(&dir, &["apply", "-f", "shop.yaml"]);
    assert_succeeds(&dir, &["diff", "-f", "shop.yaml", "--exit-code"]);

    let entry = json!({"name": "module/ip-ban", "config": {"max_failures": 3}});
    let namespace = json_output(&dir, &["get", "namespace", "shop"]);
    assert_eq!(namespace["plugins"], json!([entry]));
    let relay = json_output(&dir, &["get", "module", "shop/hooks"]);
    assert_eq!(relay["limits"]["cpu"], "2s");
    assert_eq!(relay["limits"]["wall"], "1m");
    let deleted = dir.run(&["delete", "collection", "shop/webhook-relay-queue"]);
    assert!(deleted.stderr.contains("shop/hooks"), "{deleted:?}");
    assert_ne!(deleted.code, Some(0));

    // An export contains the modules, and applies to another gateway.
    let exported = assert_succeeds(&dir, &["export"]);
    let other = Process::start(json!({}));
    let other_dir = client(&other).file("all.yaml", &exported);
    assert_succeeds(&other_dir, &["apply", "-f", "all.yaml"]);
    let module = json_output(&other_dir, &["get", "module", "shop/ip-ban"]);
    assert_eq!(module["package"], "dgate/ip-ban");
}

#[test]
fn put_creates_a_resource_with_its_shipped_plugins_in_one_revision() {
    let gateway = gateway();
    let dir = client(&gateway);
    let patch = ["patch", "route", "all", "plugins=dgate/ip-ban"];
    let put = [
        "put",
        "namespace",
        "shop",
        "plugins=dgate/ip-ban,dgate/ip-ban",
    ];
    assert_succeeds(&dir, &[&put[..], &["--dry-run"]].concat());
    assert!(module_names(&dir).is_empty());

    let put = [
        "put",
        "route",
        "relay",
        "paths=/hooks",
        "plugins=dgate/ip-ban",
        "plugins.ip-ban.max_failures=3",
        "plugins.crowdsec.url=https://crowdsec.invalid",
        "plugins.crowdsec.api_key=key",
        "plugins.mock.status=204",
    ];
    assert!(assert_succeeds(&dir, &put).contains("revision 2"));
    assert_succeeds(&dir, &put);
    assert_succeeds(&dir, &["get", "collection", "crowdsec-decisions"]);
    let entry = json!({"name": "module/ip-ban", "config": {"max_failures": 3}});
    assert_eq!(
        json_output(&dir, &["get", "route", "relay"])["plugins"][0],
        entry
    );
    assert_eq!(
        json_output(&dir, &patch)["plugins"][0]["name"],
        "module/ip-ban"
    );
}

#[test]
fn a_rollout_commits_the_collections_of_a_plugin_and_tries_its_module() {
    let bundle = "routes: [{ name: all, paths: ['/**'], service: svc, plugins: [dgate/ip-ban] }]";
    let add = ["plugin", "add", "route", "all", "ip-ban", "--rollout"];
    let apply = ["apply", "-f", "all.yaml", "--rollout"];
    for command in [&add[..], &apply] {
        let gateway = gateway();
        let dir = client(&gateway).file("all.yaml", bundle);
        let collection = ["get", "collection", "ip-ban-list"];
        let invalid = [&add[..], &["max_failures=0"]].concat();
        assert_fails(&dir, &invalid, 78, &["max_failures"]);
        assert_succeeds(&dir, &[&add[..], &["--dry-run"]].concat());
        assert_exit_code(dir.run(&collection), 1);

        assert_succeeds(&dir, command);
        assert_succeeds(&dir, &["rollout", "abort", "1"]);
        assert_exit_code(dir.run(&collection), 1);

        let started = assert_exit_code(dir.run(command), 0);
        assert!(!started.stderr.contains("dgate/cache"), "{started:?}");
        assert_succeeds(&dir, &collection);
        assert!(module_names(&dir).is_empty());
        assert_succeeds(&dir, &["rollout", "promote", "2"]);
        assert_eq!(module_names(&dir), ["ip-ban"]);
    }
}

#[test]
fn a_module_test_can_list_a_shipped_plugin() {
    let test = r#"
import { expect, gateway, mockFetch, test, upstream } from "dgate/test";

test("bans", async () => {
  const decision = { id: 1, value: "192.0.2.1", duration: "1h", scenario: "test" };
  const url = "https://crowdsec.example.com";
  mockFetch(`${url}/v1/decisions/stream?startup=true&dedup=false`, () => Response.json({ new: [decision] }));
  mockFetch(`${url}/v1/decisions?scopes=ip,range`, () => Response.json([decision]));
  const gw = gateway({
    namespace: "shop",
    plugins: ["dgate/ip-ban", { name: "dgate/crowdsec", config: { url, api_key: "key", fail_open: false } }],
    collections: ["crowdsec-decisions"],
    limits: { cpu: "10s" },
    service: upstream(),
  });
  const status = async (ip: string) => (await gw.fetch("/", { client: { ip } })).status;
  while ((await status("192.0.2.1")) === 503);
  expect([await status("192.0.2.1"), await status("192.0.2.2")]).toEqual([403, 200]);
}, { timeout: "60s" });
"#;
    let gateway = gateway();
    let dir = client(&gateway).file("bans.test.ts", test);
    assert!(assert_succeeds(&dir, &["module", "test"]).contains("1 passed"));
}

#[test]
fn the_hint_for_a_template_names_the_release_file_of_its_package() {
    let gateway = gateway();
    let new = ["module", "new", "prices", "--template", "model-prices"];
    let created = assert_exit_code(client(&gateway).run(&new), 0);
    assert!(
        created.stderr.contains("npm install ./dgate-model-prices-"),
        "{created:?}"
    );
}

#[test]
fn the_configuration_file_enables_a_plugin() {
    let namespace = json!({"name": "default", "plugins": ["dgate/ip-ban"]});
    let gateway = Process::start(json!({"resources": {"namespaces": [namespace]}}));
    assert_eq!(module_names(&client(&gateway)), ["ip-ban"]);
}

#[test]
fn mistakes_lead_to_the_shipped_plugin() {
    let gateway = gateway();
    let dir = client(&gateway);
    let misspelt = ["plugin", "add", "route", "all", "ip-bann"];
    assert_fails(&dir, &misspelt, 1, &["did you mean `ip-ban`?"]);
    for plugins in [
        "plugins=key-auth,dgate/ip-ban",
        r#"plugins:=[{"name": "dgate/ip-ban", "config": {"max_failures": 0}}]"#,
    ] {
        let patch = ["patch", "route", "all", plugins];
        assert_fails(&dir, &patch, 78, &["plugin `dgate/ip-ban`: "]);
    }
    for plugins in ["plugins=ip-ban", "plugins=module/ip-ban", "plugins=ipban"] {
        let patch = ["patch", "route", "all", plugins];
        assert_fails(&dir, &patch, 78, &["`dgate/ip-ban`"]);
    }
    for (fields, message) in [
        (
            &["package=dgate/ip-bann"][..],
            "did you mean `dgate/ip-ban`?",
        ),
        (&["package=dgate/ip-ban", "source=1"], "from the binary"),
        (&["package=ip-ban"], "write `dgate/ip-ban`"),
        (&["package=@acme/absent"], "npm install @acme/absent"),
        (&["package=@dgate/ip-ban"], "write `dgate/ip-ban`"),
        (&["package=@dgate/absent"], "DGate has no such package"),
        (
            &["package=model-prices"],
            "npm install ./dgate-model-prices-",
        ),
        (
            &["package=@dgate/model-prices"],
            "npm install ./dgate-model-prices-",
        ),
        (
            &["package=@dgate/developer-portal/site"],
            "npm install ./dgate-developer-portal-",
        ),
        (&["package=../up"], "not the name of an npm package"),
    ] {
        let put = [&["put", "module", "m"], fields].concat();
        assert_fails(&dir, &put, 78, &[message]);
    }
}

#[test]
fn a_module_of_the_same_name_is_replaced_only_on_request() {
    let gateway = gateway();
    let dir = client(&gateway);
    let source = "source=export function requestModifier() {}";
    assert_succeeds(&dir, &["put", "module", "ip-ban", source]);
    let add = ["plugin", "add", "route", "all", "ip-ban"];
    assert_fails(&dir, &add, 78, &["package=dgate/ip-ban"]);

    let ship = ["patch", "module", "ip-ban", "package=dgate/ip-ban"];
    let shipped = json_output(&dir, &ship);
    assert_eq!(shipped["source"], "");
    assert_eq!(shipped["permissions"]["net"], json!([]));
    assert_succeeds(&dir, &add);

    let forked = json_output(&dir, &["patch", "module", "ip-ban", source]);
    assert!(forked["package"].is_null(), "{forked}");
}

#[test]
fn only_an_unedited_copy_from_an_earlier_release_gets_a_notice() {
    let gateway = gateway();
    let dir = client(&gateway);
    assert_succeeds(&dir, &["module", "new", "bans", "--template", "ip-ban"]);
    let current = std::fs::read_to_string(dir.path().join("bans.ts")).unwrap();
    let version = format!("DGate {}", env!("CARGO_PKG_VERSION"));
    assert!(current.lines().next().unwrap().contains(&version));
    let earlier = current.replacen(&version, "DGate 3.0.1", 1);
    for (source, is_outdated) in [
        (current, false),
        (earlier.replace('\n', "\r\n"), true),
        (earlier + "// Edited.\n", false),
    ] {
        std::fs::write(dir.path().join("bans.ts"), source).unwrap();
        let put = assert_exit_code(dir.run(&["put", "module", "bans", "source=@bans.ts"]), 0);
        assert_eq!(put.stderr.contains("dgate/ip-ban"), is_outdated, "{put:?}");
        let checked = assert_exit_code(dir.run(&["check", "bans.ts"]), 0);
        assert_eq!(checked.stderr.contains("dgate/ip-ban"), is_outdated);
        let status = json_output(&dir, &["status"]).to_string();
        assert_eq!(
            status.contains("outdated_template"),
            is_outdated,
            "{status}"
        );
    }
}
