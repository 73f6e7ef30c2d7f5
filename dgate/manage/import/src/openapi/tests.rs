//! Unit tests for the OpenAPI import. `tests/it/client/import_openapi.rs` tests the output with
//! real requests.

use super::Options;
use dgate_model::config::{Format, parse};
use serde_json::{Value, json};
use std::path::Path;

const HEAD: &str = "openapi: 3.0.3\nservers: [{url: 'http://app'}]\n";

fn translate(text: &str, upstream: Option<&str>) -> Result<String, String> {
    let tree = parse(text, Format::Yaml).unwrap();
    let options = Options {
        upstream,
        validate: false,
        validate_bodies: true,
    };
    Ok(super::translate(Path::new("api.yaml"), tree, &options)?.to_yaml())
}

fn resources(output: &str) -> Value {
    parse(output, Format::Yaml).unwrap().to_json()["resources"].take()
}

#[test]
fn parameter_names_are_sanitized() {
    let long = "/{organization_subscription_identifier_of_the_tenant}";
    let cases = [
        ("/a/{user-id}", "/a/{user-id}"),
        ("/a/{user.id}/{user id}", "/a/{user_id}/{user_id2}"),
        (long, long),
        ("/a/{name}{suffix}", "/a/{name}"),
        ("/a/{proxy+}", "/a/{*proxy}"),
        ("/a#create", "/a"),
    ];
    for (written, pattern) in cases {
        let output = translate(
            &format!("{HEAD}paths: {{'{written}': {{get: {{}}}}}}"),
            None,
        )
        .unwrap();
        assert_eq!(resources(&output)["routes"][0]["paths"], json!([pattern]));
    }
}

#[test]
fn the_first_of_two_equivalent_paths_wins() {
    let paths = "paths:\n  /a/{id}: {get: {operationId: showPet}}\n  /a/{name}: {get: {}, put: {}}";
    let output = translate(&format!("{HEAD}{paths}"), None).unwrap();
    let routes = resources(&output)["routes"].take();
    let names = Vec::from_iter(
        routes
            .as_array()
            .unwrap()
            .iter()
            .map(|route| &route["name"]),
    );
    assert_eq!(names, ["show-pet", "put-a-name", "preflights-app"]);
    assert!(
        output.contains("api.yaml:5: `GET /a/{name}` is omitted"),
        "{output}"
    );
}

#[test]
fn servers_have_variables_and_can_belong_to_paths_and_operations() {
    let file = "openapi: 3.1.0
servers: [{url: 'https://{region}.example.com:{port}/v1/', variables: {region: {default: eu}, port: {default: 8443}}}]
paths:
  /a: {get: {}}
  /b: {servers: [{url: /v2}], get: {}, put: {servers: [{url: 'http://files'}]}}";
    let urls = |upstream| {
        let services = resources(&translate(file, upstream).unwrap())["services"].take();
        Vec::from_iter(
            services
                .as_array()
                .unwrap()
                .iter()
                .map(|service| service["urls"][0].clone()),
        )
    };
    assert_eq!(
        urls(None),
        [
            "https://eu.example.com:8443/v1",
            "https://eu.example.com:8443/v2",
            "http://files"
        ]
    );
    assert_eq!(
        urls(Some("http://app")),
        ["http://app/v1", "http://app/v2", "http://files"]
    );
    assert_eq!(urls(Some("http://app/x"))[0], "http://app/x");
}

#[test]
fn a_relative_or_missing_server_needs_the_option() {
    for servers in [
        "servers: [{url: /v1}]",
        "servers: [{url: app.example.com/v1}]",
        "",
    ] {
        let file = format!("openapi: 3.0.0\n{servers}\npaths: {{/a: {{get: {{}}}}}}");
        assert!(translate(&file, None).unwrap_err().contains("--upstream"));
        let url = if servers.is_empty() {
            "http://app"
        } else {
            "http://app/v1"
        };
        let output = translate(&file, Some("http://app")).unwrap();
        assert_eq!(resources(&output)["services"][0]["urls"], json!([url]));
    }
}

#[test]
fn security_closes_a_route_only_if_another_gateway_has_checked_it() {
    let rest = "security: [{key: []}]
paths: {/a: {get: {}, put: {security: [{lambda: []}]}, post: {x-kong-plugin-acl: {}}}}
components: {securitySchemes: {key: {type: apiKey}, lambda: {x-amazon-apigateway-authorizer: {}}}}";
    let output = translate(&format!("{HEAD}{rest}"), None).unwrap();
    assert!(output.contains("api.yaml:3: `security` is left to the upstream"));
    let routes = resources(&output)["routes"].take();
    let closed = [0, 1, 2].map(|index| routes[index]["plugins"][0]["name"] == "mock");
    assert_eq!(closed, [false, true, true]);
}

#[test]
fn operations_protected_by_another_gateway_fail_closed() {
    let cases = [
        (
            "security: [{key: []}], x-amazon-apigateway-integration: {}",
            true,
        ),
        ("security: [{key: []}], x-google-backend: {}", true),
        ("security: [{key: []}, {}], x-google-backend: {}", false),
        ("security: [], x-google-backend: {}", false),
        ("x-kong-route-defaults: {plugins: [{name: acl}]}", true),
        ("x-kong-route-defaults: {preserve_host: true}", false),
    ];
    for (fields, fails_closed) in cases {
        let rest = format!("paths: {{/a: {{get: {{{fields}}}}}}}");
        let output = translate(&format!("{HEAD}{rest}"), None).unwrap();
        assert_eq!(output.contains("returns 500"), fails_closed, "{fields}");
    }
}

#[test]
fn operations_for_other_methods_become_routes() {
    let rest =
        "paths: {/a: {additionalOperations: {COPY: {}}, x-amazon-apigateway-any-method: {}}}";
    let output = translate(&format!("{HEAD}{rest}"), None).unwrap();
    let routes = resources(&output)["routes"].take();
    assert_eq!(routes[0]["methods"], json!(["COPY"]));
    assert_eq!(routes[1]["name"], "any-a");
    assert!(routes[1]["methods"].is_null());
}

#[test]
fn a_bound_beyond_64_bits_is_rounded() {
    let text = "{minimum: -9223372036854776000, maximum: 7}";
    let tree = dgate_model::config::openapi::parse(text).unwrap();
    assert_eq!(
        tree.to_json(),
        json!({"minimum": -9.223372036854776e18, "maximum": 7})
    );
}

#[test]
fn errors_include_the_line_number() {
    let cases = [
        (
            "\nswagger: '2.0'".to_owned(),
            "api.yaml:2: this is Swagger 2",
        ),
        ("openapi: 4.0.0".to_owned(), "api.yaml:1: `openapi` must be"),
        (
            format!("{HEAD}paths: {{}}"),
            "api.yaml:3: `paths` has no operation",
        ),
        (
            format!("{HEAD}paths: {{/a: {{$ref: '#/none'}}}}"),
            "api.yaml:3: `#/none` is not in this file",
        ),
        (
            format!("{HEAD}paths: {{/a: {{$ref: '#/paths/~1a'}}}}"),
            "api.yaml:3: this `$ref` forms a cycle",
        ),
    ];
    for (file, start) in cases {
        let error = translate(&file, None).unwrap_err();
        assert!(error.starts_with(start), "{error}");
    }
}

#[test]
fn preflights_reach_the_upstream_unless_a_route_is_closed() {
    let file = format!("{HEAD}paths: {{/a: {{get: {{}}}}, /b: {{options: {{}}}}}}\n");
    let route = resources(&translate(&file, None).unwrap())["routes"][2].take();
    assert_eq!(route["paths"], json!(["/a"]));
    assert_eq!(route["methods"], json!(["OPTIONS"]));
    assert_eq!(
        route["headers"],
        json!({"Access-Control-Request-Method": "//", "Origin": "//"})
    );
    let closed = translate(&format!("{file}x-kong-plugin-acl: {{}}"), None).unwrap();
    assert!(resources(&closed)["routes"][2].is_null());
    assert!(closed.contains("`cors`"), "{closed}");
}
