//! Tests of the `check` endpoint, which validates a resource without storing it.

use super::*;

/// Validates a resource without storing it, and returns the report. `kind` may end with a query.
async fn check_resource(gateway: &TestGateway, kind: &str, yaml: &str) -> Value {
    let admin = gateway.admin_addr();
    let length = yaml.len();
    let request = format!(
        "POST /api/v1/check/{kind} HTTP/1.1\r\nHost: {admin}\r\nContent-Type: application/yaml\r\n\
         Content-Length: {length}\r\n\r\n{yaml}"
    );
    json_of_success(send_raw(admin, request).await)
}

async fn check_module(gateway: &TestGateway, module: Value) -> Value {
    check_resource(gateway, "module", &module.to_string()).await
}

#[tokio::test]
async fn check_reports_line_of_each_error_without_storing_resource() {
    let gateway = shop_gateway();
    for (yaml, line, expected_detail) in [
        // For a syntax error, only the line is checked.
        ("name: a\npaths: [/a\nservice: users\n", 3, ""),
        ("name: a\npaths: [/a]\nservce: users\n", 3, "service"),
        (
            "name: a\npaths: [/a]\n\n# a comment\nservice: nobody\n",
            5,
            "`nobody` does not exist",
        ),
        // The stored route `plain` has the same path.
        ("name: a\nservice: users\npaths: [/plain]\n", 3, "plain"),
        // A duplicate key.
        ("name: a\npaths: [/a]\nname: b\n", 3, "name"),
        (
            "name: a\npaths: [/a]\nservice: users\nplugins:\n  - name: request-id\n  - name: rate-limt\n",
            6,
            "rate-limt",
        ),
    ] {
        let checked = check_resource(&gateway, "route", yaml).await;
        let error = &checked["errors"][0];
        assert_eq!(error["position"]["line"], line, "{yaml}{checked}");
        assert!(
            error["detail"].as_str().unwrap().contains(expected_detail),
            "{checked}"
        );
    }
    assert_eq!(get_json(&gateway, "route").await["revision"], 1);
}

#[tokio::test]
async fn check_rejects_empty_input() {
    let gateway = shop_gateway();
    let checked = check_resource(&gateway, "route", "").await;
    assert!(checked["errors"][0].is_object(), "{checked}");
}

#[tokio::test]
async fn check_does_not_store_valid_resource() {
    let gateway = shop_gateway();
    let valid = check_resource(&gateway, "route", "name: a\npaths: [/a]\nservice: users\n").await;
    assert_eq!(
        (&valid["errors"], &valid["key"]),
        (&json!([]), &json!("default/a"))
    );
    assert_eq!(valid["resource"]["paths"], json!(["/a"]));
    assert_eq!(get_json(&gateway, "route").await["revision"], 1);
}

#[tokio::test]
async fn check_hides_secret_value() {
    let gateway = shop_gateway();
    let secret = check_resource(&gateway, "secret", "name: token\ndata: another-value\n").await;
    // `sensitive` is the JSON pointer of the hidden field.
    assert_eq!(secret["sensitive"], "/data");
    assert!(!secret.to_string().contains("another-value"));
}

#[tokio::test]
async fn check_returns_parsed_values_only_on_request() {
    let gateway = shop_gateway();
    // `parsed` has the values as written, even if they are not a valid route.
    let yaml = "name: a\npahts: [/a]\npriority: 0\n";
    let by_default = check_resource(&gateway, "route", yaml).await;
    assert!(by_default.get("parsed").is_none());

    let checked = check_resource(&gateway, "route?parsed=true", yaml).await;
    let values = json!({"name": "a", "pahts": ["/a"], "priority": 0});
    assert_eq!(checked["parsed"], values);
    assert_eq!(checked["errors"][0]["pointer"], "/pahts");

    // Invalid YAML has no values.
    let broken = check_resource(&gateway, "route?parsed=true", "name: [a").await;
    assert!(broken.get("parsed").is_none(), "{broken}");
}

#[tokio::test]
async fn check_returns_plugin_order() {
    let gateway = shop_gateway();
    let cors = json!({"name": "cors", "config": {"allow_origins": ["*"]}});
    let service =
        json!({"name": "users", "urls": ["http://users.invalid"], "plugins": [cors, "request-id"]});
    gateway.apply(json!({"services": [service]})).await;
    let acl = json!({"name": "acl", "config": {"allow": ["staff"]}});
    let route = json!({"name": "new", "paths": ["/new"], "service": "users", "plugins": [acl, "key-auth", cors]});

    let plugins = &check_resource(&gateway, "route", &route.to_string()).await["plugins"];
    // `acl` is moved after `key-auth`. The service's `cors` is listed last and does not run,
    // because the route has its own.
    let names = ["cors", "request-id", "key-auth", "acl", "cors"];
    assert_eq!(field_values(plugins, "name"), names);
    let origins = ["route", "service", "route", "route", "service"];
    assert_eq!(field_values(plugins, "origin"), origins);
    assert!(plugins[3]["moved"].is_string(), "{plugins}");
    assert_eq!(plugins[4]["runs"], false);

    // A route without plugins has only those of its service.
    let unchanged = get_json(&gateway, "route/default/plain").await.to_string();
    let plugins = &check_resource(&gateway, "route", &unchanged).await["plugins"];
    assert_eq!(field_values(plugins, "name"), ["cors", "request-id"]);
}

#[tokio::test]
async fn check_reports_source_positions_only_in_checked_module() {
    let gateway = shop_gateway();
    let broken = check_module(
        &gateway,
        json!({"name": "new", "source": "const a = 1;\n\nconst 'é' = ;\n"}),
    )
    .await;
    assert_eq!(
        broken["errors"][0]["source_position"]["line"], 3,
        "{broken}"
    );

    let misspelt = check_module(
        &gateway,
        json!({"name": "new", "source": "\nexport function requestHandlr() {}"}),
    )
    .await;
    assert_eq!(
        misspelt["warnings"][0]["source_position"]["line"], 2,
        "{misspelt}"
    );

    // Without the export `word`, the error is in the importing module `tag`, so it has no position.
    let library = check_module(
        &gateway,
        json!({"name": "words", "source": "export const other = 1;"}),
    )
    .await;
    let error = &library["errors"][0];
    assert!(error["source_position"].is_null(), "{library}");
    assert!(
        error["detail"].as_str().unwrap().contains("default/tag"),
        "{library}"
    );
}

#[tokio::test]
async fn check_hides_secrets_in_exception_of_module() {
    let gateway = shop_gateway();
    let source = "throw new Error('invalid: ' + process.env.KEY);";
    let thrown = check_module(
        &gateway,
        json!({"name": "new", "source": source, "env": {"KEY": {"secret": "token"}}}),
    )
    .await;
    let text = thrown["errors"].to_string();
    assert!(
        text.contains("invalid: <hidden>") && !text.contains(SECRET),
        "{text}"
    );
}
