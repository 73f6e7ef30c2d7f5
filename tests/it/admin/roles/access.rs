//! Tests of which parts of the access audit a team can see.

use super::{Teams, config, keys};
use dgate_tests::process::Process;
use serde_json::{Value, json};

/// The endpoints that show a part of the access audit.
const AUDIT_PATHS: [&str; 4] = [
    "access",
    "status",
    "search",
    "references/route?key=shop/app",
];

#[tokio::test]
async fn denies_report_of_other_namespace() {
    let teams = Teams::start();
    teams
        .assert_forbidden("shop", "GET access?namespace=blog", Value::Null)
        .await;
}

#[tokio::test]
async fn hides_global_plugin_settings_from_teams() {
    let mut config = config(keys());
    let lists = json!({"allow": ["10.1.0.0/16"], "deny": ["10.1.2.0/24"]});
    config["proxy"] = json!({"plugins": [{"name": "ip-restriction", "config": lists}]});
    let teams = Teams(Process::start(config));

    // A viewer of all namespaces sees the networks. A team sees only the plugin's name.
    assert!(teams.read("guest", "access").await.contains("10.1.0.0/16"));
    assert!(
        teams
            .read("shop", "access")
            .await
            .contains("ip-restriction")
    );
    for path in AUDIT_PATHS {
        let text = teams.read("shop", path).await;
        assert!(!text.contains("10.1."), "{path}: {text}");
    }
}

#[tokio::test]
async fn hides_cross_team_bypass_from_both_teams() {
    let teams = Teams::start();
    // The stream of `shop` reaches the upstream of the protected route of `blog` without
    // authentication. The audit reports such a bypass as `side_door`.
    let route = json!({"namespace": "blog", "name": "payroll", "paths": ["/payroll/**"], "service": "web", "plugins": ["key-auth"]});
    let bundle = json!({
        "services": [
            {"namespace": "blog", "name": "web", "urls": ["http://127.0.0.1:9"]},
            {"namespace": "shop", "name": "raw", "urls": ["tcp://127.0.0.1:9"]},
        ],
        "routes": [route],
        "streams": [{"namespace": "shop", "name": "tunnel", "ports": [5432], "service": "raw"}],
    });
    teams
        .assert_allowed("ops", "POST apply?restore=true", bundle)
        .await;

    // An admin sees the bypass, but neither team sees the other's resource.
    let payroll_references = "references/route?key=blog/payroll";
    for path in ["access", "status", payroll_references] {
        let text = teams.read("ops", path).await;
        assert!(text.contains("side_door"), "{path}: {text}");
        let text = teams.read("blog", path).await;
        assert!(!text.contains("tunnel"), "{path}: {text}");
    }
    for path in AUDIT_PATHS {
        let text = teams.read("shop", path).await;
        assert!(!text.contains("side_door"), "{path}: {text}");
        assert!(!text.contains("payroll"), "{path}: {text}");
    }
}
