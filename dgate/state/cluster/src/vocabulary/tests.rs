//! Tests that resources are rejected when another member does not support their plugins or fields.

use super::Vocabularies;
use super::terms::Vocabulary;
use crate::types::Member;
use dgate_core::Registry;
use dgate_model::config::Node;
use dgate_model::resource::{Kind, Spec};
use dgate_plugin_rate_limit::RateLimitLayer;
use serde_json::{Value, json};

fn with_custom_plugin() -> Registry {
    let mut plugins = Registry::default();
    plugins.add::<RateLimitLayer>();
    plugins
}

fn limit(config: Value) -> Value {
    json!({"plugins": [{"name": "rate-limit", "config": config}]})
}

fn rejection(own: &Vocabularies, commands: &str, mut service: Value) -> Option<String> {
    service["name"] = "a".into();
    if service["urls"].is_null() {
        service["urls"] = json!([]);
    }
    let spec = Spec::stored(Kind::Service, &Node::from_json(&service)).unwrap();
    let member = Member {
        commands: commands.to_owned(),
        ..Member::default()
    };
    own.check((2, &member), [&spec].into_iter(), None).err()
}

#[test]
fn advertises_the_terms_that_release_4_0_looks_for() {
    let own = Vocabulary::new(&with_custom_plugin());
    for term in [
        "plugin:dgate/ip-ban.exempt[]=::ffff:",
        "plugin:jwt.issuer=*",
    ] {
        assert!(own.0.contains(term), "{term}");
    }
}

#[test]
fn a_custom_plugin_is_checked_against_reported_vocabularies() {
    let own = Vocabularies::new(&with_custom_plugin());
    let service = limit(json!({"zone": "a", "scope": "cluster"}));
    assert_eq!(rejection(&own, &own.own_commands(), service.clone()), None);
    for (missing, named) in [
        ("plugin:rate-limit", Some("know plugin `rate-limit` in")),
        ("plugin:rate-limit.zone", Some("`zone` of plugin")),
        ("plugin:rate-limit.scope=cluster", Some("`scope: cluster`")),
        ("plugin:rate-limit.reserve", None),
    ] {
        let mut theirs = own.own().clone();
        assert!(theirs.0.remove(missing), "{missing}");
        let commands = format!("c-{}", theirs.digest());
        let unasked = rejection(&own, &commands, service.clone()).unwrap();
        assert!(unasked.contains("does not respond"), "{unasked}");
        // The controller retries such a change instead of closing the route.
        // A node of release 4.0 matches these words.
        assert!(unasked.starts_with("the release of node "), "{unasked}");
        own.remember(theirs);
        let found = rejection(&own, &commands, service.clone());
        assert_eq!(found.is_some(), named.is_some(), "{missing}");
        assert!(
            found
                .zip(named)
                .is_none_or(|(text, named)| text.contains(named))
        );
    }
}

#[test]
fn a_position_is_rejected_beside_a_member_that_would_ignore_it() {
    let own = Vocabularies::new(&with_custom_plugin());
    let mut service = limit(json!({}));
    service["plugins"][0]["position"] = json!("before-auth");
    let mut theirs = own.own().clone();
    assert!(theirs.0.remove("service.plugins[].position"));
    let commands = format!("c-{}", theirs.digest());
    own.remember(theirs);
    let found = rejection(&own, &commands, service).unwrap();
    assert!(found.contains("position"), "{found}");
}

#[test]
fn a_shipped_plugin_and_its_settings_are_checked_like_a_native_plugin() {
    let own = Vocabularies::new(&Registry::default());
    let module = json!({"name": "bans", "package": "dgate/ip-ban"});
    let module = Spec::read(Kind::Module, &Node::from_json(&module), "").unwrap();
    let config = json!({"max_failures": 3});
    let entry = json!({"name": "module/bans", "config": config});
    let namespace = json!({"name": "default", "plugins": [entry]});
    let namespace = Spec::stored(Kind::Namespace, &Node::from_json(&namespace)).unwrap();
    for (missing, named) in [
        ("module.package", Some("`package`")),
        ("module.package=dgate/ip-ban", Some("dgate/ip-ban")),
        ("plugin:dgate/ip-ban.max_failures", Some("`max_failures`")),
        ("plugin:dgate/ip-ban.group", None),
    ] {
        let mut theirs = own.own().clone();
        assert!(theirs.0.remove(missing), "{missing}");
        let member = Member {
            commands: format!("c-{}", theirs.digest()),
            ..Member::default()
        };
        own.remember(theirs);
        let result = own.check((2, &member), [&module, &namespace].into_iter(), None);
        match named {
            Some(named) => assert!(result.unwrap_err().contains(named), "{missing}"),
            None => assert_eq!(result, Ok(())),
        }
    }
}

#[test]
fn maps_lists_choices_and_recursion_give_terms() {
    let rule =
        json!({"properties": {"mode": {"enum": ["on", null]}, "not": {"$ref": "#/$defs/Rule"}}});
    let rules = json!({"additionalProperties": {"items": {"$ref": "#/$defs/Rule"}}});
    let mut found = Vocabulary::default();
    found.add_plugin(
        "a",
        &json!({"properties": {"rules": rules}, "$defs": {"Rule": rule}}),
    );
    let expected = [
        "",
        ".rules",
        ".rules.*",
        ".rules.*[]",
        ".rules.*[].mode",
        ".rules.*[].mode=on",
        ".rules.*[].not",
    ];
    assert_eq!(
        found.0,
        expected.map(|path| format!("plugin:a{path}")).into()
    );
}

#[test]
fn other_command_kinds_mean_another_release_but_other_plugins_do_not() {
    let has_same_kinds = |commands: &str| {
        Vocabularies::has_same_kinds(&Member {
            commands: commands.to_owned(),
            ..Member::default()
        })
    };
    let custom_build = Vocabularies::new(&with_custom_plugin()).own_commands();
    assert!(has_same_kinds(&custom_build));
    let release_4_0 = "ciopuhwgfkbsatvxyzrnd-1";
    let newer = format!("A{custom_build}");
    for commands in [release_4_0, &newer] {
        assert!(!has_same_kinds(commands), "{commands}");
    }
}
