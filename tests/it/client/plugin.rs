//! Tests of `dgate plugin`, and of how plugins are shown.

use super::*;

/// The plugins of route `all` with their configuration.
fn plugins(place: &Place) -> Value {
    json_of(place, &["get", "route", "all"])["plugins"].clone()
}

#[test]
fn lists_plugins_and_shows_their_fields() {
    let gateway = gateway();
    let place = client(&gateway);
    let table = does(&place, &["list", "plugins"]);
    assert!(
        table.starts_with("NAME ") && table.contains("\nrate-limit "),
        "{table}"
    );
    let all = json_of(&place, &["list", "plugin"]);
    let one = json_of(&place, &["get", "plugin", "rate-limit"]);
    assert!(all.as_array().unwrap().contains(&one), "{one}");
    assert_eq!(one["schema"]["required"], json!(["limit"]));
    let text = does(&place, &["get", "plugins", "rate-limit"]);
    assert!(text.contains("\nlimit (number, required)\n"), "{text}");
    fails(
        &place,
        &["get", "plugin", "rate-limt"],
        1,
        &["did you mean `rate-limit`?"],
    );
}

#[test]
fn adds_changes_and_removes_a_plugin_without_changing_others() {
    let gateway = gateway();
    let place = client(&gateway);
    let add = |more: &[&str]| does(&place, &[&["plugin", "add", "route", "all"], more].concat());
    let added = "added plugin rate-limit to route default/all, revision 2\n";
    assert_eq!(add(&["rate-limit", "limit=100", "window=1s"]), added);
    assert_eq!(
        add(&["rate-limit", "limit=100", "window=1s"]),
        "nothing to change: route default/all\n"
    );
    add(&[
        "cors",
        "allow_origins=https://a.test,https://b.test",
        "--before",
        "rate-limit",
    ]);
    let cors =
        json!({"name": "cors", "config": {"allow_origins": ["https://a.test", "https://b.test"]}});
    let limit = |config: Value| json!({"name": "rate-limit", "config": config});
    assert_eq!(
        plugins(&place),
        json!([cors, limit(json!({"limit": 100, "window": "1s"}))])
    );

    let again = ["plugin", "add", "route", "all", "rate-limit", "limit=5"];
    fails(&place, &again, 1, &["already exists", "`dgate plugin set`"]);
    does(
        &place,
        &[
            "plugin",
            "set",
            "route",
            "all",
            "rate-limit",
            "limit=5",
            "window:=null",
        ],
    );
    assert_eq!(plugins(&place), json!([cors, limit(json!({"limit": 5}))]));
    does(&place, &["plugin", "remove", "route", "all", "cors"]);
    assert_eq!(plugins(&place), json!([limit(json!({"limit": 5}))]));
    fails(
        &place,
        &["plugin", "remove", "route", "all", "cors"],
        1,
        &["has no plugin `cors`"],
    );

    does(
        &place,
        &[
            "plugin",
            "add",
            "service",
            "svc",
            "request-timeout",
            "timeout=1s",
        ],
    );
    does(&place, &["plugin", "add", "ns", "default", "request-id"]);
    for (args, code, says) in [
        (
            ["route", "all", "mock", "staus=200"],
            78,
            "unknown field `staus`, did you mean `status`?",
        ),
        (
            ["route", "all", "mokc", "status=200"],
            1,
            "did you mean `mock`?",
        ),
        (
            ["route", "ghost", "mock", "status=200"],
            1,
            "does not exist",
        ),
        (
            ["secret", "x", "mock", "status=200"],
            2,
            "secrets have no plugins",
        ),
    ] {
        fails(
            &place,
            &[&["plugin", "add"][..], &args].concat(),
            code,
            &[says],
        );
    }
}

#[test]
fn keeps_all_concurrently_added_plugins() {
    let gateway = gateway();
    let place = client(&gateway);
    let names = [
        "request-id",
        "request-timeout",
        "request-size-limit",
        "concurrency-limit",
    ];
    let configs = [
        &[][..],
        &["timeout=5s"],
        &["max_body_bytes=1MiB"],
        &["max_inflight=9"],
    ];
    std::thread::scope(|scope| {
        for (name, config) in names.iter().zip(configs) {
            let place = &place;
            scope.spawn(move || {
                does(
                    place,
                    &[&["plugin", "add", "route", "all", name], config].concat(),
                )
            });
        }
    });
    let plugins = plugins(&place);
    let mut found: Vec<_> = plugins
        .as_array()
        .unwrap()
        .iter()
        .map(|p| p["name"].as_str().unwrap())
        .collect();
    found.sort_unstable();
    let mut wanted = names;
    wanted.sort_unstable();
    assert_eq!(found, wanted);
}
