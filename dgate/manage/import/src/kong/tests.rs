//! Unit tests for the Kong import. `tests/it/client/import_kong.rs` tests the output with real
//! requests.

use dgate_model::config::{Format, parse};
use serde_json::{Value, json};
use std::path::Path;

fn translate(text: &str) -> Result<String, String> {
    let draft = super::translate(Path::new("kong.yml"), text.as_bytes())?;
    Ok(draft.to_yaml())
}

struct Output {
    text: String,
    json: Value,
}

impl Output {
    #[track_caller]
    fn new(version: &str, entities: &str) -> Self {
        let text = translate(&format!("_format_version: '{version}'\n{entities}")).unwrap();
        let json = parse(&text, Format::Yaml).unwrap().to_json();
        Self { text, json }
    }

    /// Translates a file with one service and the given routes.
    #[track_caller]
    fn from_routes(version: &str, routes: &str) -> Self {
        Self::new(
            version,
            &format!("services: [{{name: app, url: 'http://app', routes: [{routes}]}}]"),
        )
    }

    /// Translates a file with one route and the given plugin.
    #[track_caller]
    fn from_plugin(plugin: &str) -> Self {
        Self::from_routes(
            "3.0",
            &format!("{{name: r, paths: [/], plugins: [{plugin}]}}"),
        )
    }

    #[track_caller]
    fn resource(&self, list: &str, name: &str) -> &Value {
        let mut all = self.json["resources"][list]
            .as_array()
            .into_iter()
            .flatten();
        all.find(|resource| resource["name"] == name)
            .expect(&self.text)
    }

    #[track_caller]
    fn route(&self, name: &str) -> &Value {
        self.resource("routes", name)
    }

    #[track_caller]
    fn fails_closed(&self, route: &str) -> bool {
        self.route(route)["plugins"][0]["config"]["status"] == 500
    }
}

#[test]
fn a_simple_file_produces_minimal_output() {
    let output = Output::new(
        "3.0",
        "services:
  - name: orders
    host: 10.0.0.1
    port: 3000
    path: /v1/
    retries: 5
    read_timeout: 60000
    routes: [{name: orders, paths: [/orders, /carts], protocols: [http, https], regex_priority: 0}]
    plugins: [{name: key-auth, config: {hide_credentials: true, anonymous: null}}]",
    );
    let removal = json!({"name": "request-transform", "config": {"remove": {"headers": ["X-Anonymous-Consumer"]}}});
    let resources = json!({
        "services": [{"name": "orders", "urls": ["http://10.0.0.1:3000/v1"], "plugins": [{"name": "key-auth"}, removal]}],
        "routes": [{"name": "orders", "paths": ["/orders/**", "/carts/**"], "strip_path": true, "service": "orders"}],
    });
    assert_eq!(output.json["resources"], resources);
}

#[test]
fn a_resource_begins_with_its_name_and_ends_with_its_plugins() {
    let output = Output::from_routes(
        "3.0",
        "{name: r, paths: [/a], hosts: [a.test], plugins: [{name: key-auth, config: {hide_credentials: true}}]}",
    );
    let route = "
    - name: r
      hosts: [a.test]
      paths: [\"/a/**\"]
      service: app
      strip_path: true
      plugins:
        - { name: key-auth }
        - { name: request-transform, config: { remove: { headers: [X-Anonymous-Consumer] } } }
";
    assert!(output.text.ends_with(route), "{}", output.text);
}

#[test]
fn global_authentication_goes_on_the_namespace() {
    let output = Output::new(
        "3.0",
        "plugins: [{name: key-auth}]\nservices: [{url: 'http://app', routes: [{paths: [/]}]}]",
    );
    let namespace = output.resource("namespaces", "default");
    assert_eq!(namespace["plugins"][0]["name"], "key-auth");
    assert_eq!(output.json["proxy"]["plugins"], Value::Null);
}

#[test]
fn before_format_3_a_regular_expression_has_no_tilde() {
    let routes = "{name: r, paths: ['/files/.+'], strip_path: false}";
    assert_eq!(
        Output::from_routes("1.1", routes).route("r")["paths"],
        json!(["~^/files/.+"])
    );
    assert_eq!(
        Output::from_routes("2.1", routes).route("r")["paths"],
        json!(["~^/files/.+"])
    );
    assert_eq!(
        Output::from_routes("3.0", routes).route("r")["paths"][0],
        "/files/.+/**"
    );
}

#[test]
fn a_regular_expression_without_its_tilde_gets_a_note_in_format_3() {
    let output = Output::from_routes("3.0", "{name: r, paths: ['/api/[0-9]*/((v0)|(v1))']}");
    assert!(
        output.text.contains("is matched literally"),
        "{}",
        output.text
    );
}

#[test]
fn a_needless_escape_in_a_regular_expression_is_accepted() {
    let output = Output::from_routes(
        "2.1",
        r"{name: r, paths: ['/sheets/([^\/]+)'], strip_path: false}",
    );
    assert!(!output.fails_closed("r"));
    assert_eq!(output.route("r")["paths"], json!([r"~^/sheets/([^\/]+)"]));
}

#[test]
fn regex_priority_does_not_order_prefixes() {
    let routes = "{name: all, hosts: [a.test], paths: [/], regex_priority: 1}, {name: v1, hosts: [a.test], paths: [/v1/]},
        {name: other, hosts: [b.test], paths: ['~/.*']}";
    let output = Output::from_routes("3.0", routes);
    assert!(!output.text.contains("priority"), "{}", output.text);
}

#[test]
fn a_route_with_more_conditions_wins_over_a_longer_path() {
    let output = Output::from_routes(
        "3.0",
        "{name: admin, paths: [/admin/]}, {name: reads, paths: [/], methods: [GET]}",
    );
    assert_eq!(output.route("reads")["priority"], 1);
    assert_eq!(output.route("admin")["priority"], Value::Null);
}

#[test]
fn path_handling_v1_puts_no_slash_after_the_path_of_the_service() {
    let file = "services: [{name: app, url: 'http://app/prefix', routes: [{name: r, paths: [/some], path_handling: v1}]}]";
    let output = Output::new("2.1", file);
    assert_eq!(output.route("r")["upstream_path"], "/prefix{rest}");
    assert_eq!(
        output.resource("services", "app-root")["urls"],
        json!(["http://app"])
    );
}

#[test]
fn entities_at_the_top_refer_to_others_by_name_or_id() {
    let output = Output::new(
        "2.1",
        "_info: {defaults: {route: {strip_path: false}, service: {retries: 0}}}
_plugin_configs: {office: {allow: [10.0.0.0/8]}}
services: [{id: s1, name: app, url: 'http://app'}, {name: old, url: 'http://old', enabled: false, routes: [{paths: [/old]}]}]
routes: [{name: r, service: {id: s1}, paths: [/a/]}]
consumers: [{id: c1, username: Ann}, {username: ann}]
keyauth_credentials: [{consumer: c1, key: k}]
acls: [{consumer: {username: Ann}, group: staff}]
plugins: [{name: ip-restriction, route: r, _config: office}, {name: oauth2, enabled: no}]",
    );
    let plugins = json!([{"name": "ip-restriction", "config": {"allow": ["10.0.0.0/8"]}}]);
    let route =
        json!({"name": "r", "service": "app", "paths": ["/a/", "/a/{*rest}"], "plugins": plugins});
    assert_eq!(output.json["resources"]["routes"], json!([route]));
    assert_eq!(
        output.resource("services", "app")["retry"],
        json!({"attempts": 0})
    );
    let consumer = json!({"name": "ann-2", "credentials": [{"key": "k"}], "groups": ["staff"], "metadata": {"id": "c1"}});
    assert_eq!(output.resource("consumers", "ann-2"), &consumer);
}

#[test]
fn variables_stay_variables() {
    let output = Output::new(
        "3.0",
        r#"services: [{name: app, host: "${{ env "DECK_HOST" }}", port: ${{ env "DECK_PORT" | toInt }}}]
consumers:
  - username: ann
    keyauth_credentials: [{key: "{vault://env/ann-key}"}, {key: $ANON_KEY}, {key: "pa$WORD"}, {key: "${not a name}"}]"#,
    );
    assert_eq!(
        output.resource("services", "app")["urls"][0],
        "http://${DECK_HOST}:${DECK_PORT}"
    );
    let keys = json!([{"key": "${ANN_KEY}"}, {"key": "${ANON_KEY}"}, {"key": "pa$WORD"}, {"key": "$${not a name}"}]);
    assert_eq!(output.resource("consumers", "ann")["credentials"], keys);
}

#[test]
fn unsupported_credentials_are_omitted_without_leaking() {
    let output = Output::new(
        "3.0",
        "_transform: false
consumers:
  - username: ann
    jwt_secrets: [{key: issuer, secret: hunter2}]
    basicauth_credentials: [{username: ann, password: hunter2}]
    keyauth_credentials: [{key: hunter2, ttl: 60}, {key: '{vault://aws/hunter2}'}]",
    );
    assert_eq!(output.resource("consumers", "ann"), &json!({"name": "ann"}));
    assert_eq!(output.text.matches("use it get 401").count(), 4);
    assert!(!output.text.contains("hunter2"));
}

#[test]
fn an_upstream_gives_endpoints_balancing_and_checks() {
    let output = Output::new(
        "3.0",
        "services: [{name: app, host: pool, read_timeout: 150000}]
upstreams:
  - name: pool
    hash_on: header
    hash_on_header: X-User
    targets: [{target: 'a:80', weight: 50}]
    healthchecks: {active: {http_path: /up, healthy: {interval: 3}, unhealthy: {http_failures: 2}}, passive: {unhealthy: {timeouts: 0}}}
targets: [{upstream: pool, target: b, failover: true}]",
    );
    let service = json!({
        "name": "app",
        "urls": [{"url": "http://a:80", "weight": 50}, {"url": "http://b:8000", "weight": 100, "backup": true}],
        "load_balancer": {"policy": "hash", "on": "header:X-User"},
        "health_check": {"active": {"path": "/up", "interval": "3s", "unhealthy": 2}},
        "timeouts": {"attempt": "150s", "request": "5m", "idle": "150s"},
    });
    assert_eq!(output.resource("services", "app"), &service);
}

#[test]
fn only_an_internal_upstream_keeps_an_unverified_certificate() {
    let output = Output::new(
        "3.0",
        "services: [{name: a, url: 'https://app:8443'}, {name: b, url: 'https://api.example.com'}]",
    );
    assert_eq!(
        output.resource("services", "a")["tls"],
        json!({"skip_verify": true})
    );
    assert_eq!(output.resource("services", "b")["tls"], Value::Null);
}

#[test]
fn untranslated_access_control_fails_closed() {
    let plugins = [
        "{name: my-own-plugin}",
        "{name: pre-function, config: {access: ['return']}}",
        "{name: key-auth, config: {newer_field: 1}}",
        "{name: key-auth, ordering: {before: {access: [acl]}}}",
        "{name: jwt, config: {maximum_expiration: 60}}",
        "{name: jwt, config: {header_names: [x-token]}}",
        "{name: request-termination, config: {trigger: x-stop}}",
        "{name: request-transformer, config: {http_method: GET}}",
        "{name: request-transformer, config: {add: {headers: ['X-A:$(headers.a or 1)']}}}",
        "{name: rate-limiting, config: {minute: 1, limit_by: path}}",
        "{name: request-transformer, config: {remove: {body: [role]}}}",
        "{name: request-transformer, config: {replace: {body: ['role:user']}}}",
        "{name: request-transformer, config: {rename: {headers: ['X-Consumer-ID:X-User']}}}",
        "{name: request-transformer, config: {add: {headers: ['X-A:$(headers.x_anonymous_consumer)']}}}",
        "{name: post-function, config: {log: ['return']}}, {name: post-function, config: {access: ['return']}}",
    ];
    for plugin in plugins {
        assert!(Output::from_plugin(plugin).fails_closed("r"), "{plugin}");
    }
    for plugin in [
        "{name: http-log}",
        "{name: request-transformer, config: {add: {body: ['source:edge']}}}",
        "{name: post-function, config: {log: ['return']}}",
    ] {
        assert!(!Output::from_plugin(plugin).fails_closed("r"), "{plugin}");
    }
}

#[test]
fn a_consumer_plugin_blocks_only_authenticated_routes() {
    let output = Output::new(
        "3.0",
        "routes: [{name: open, paths: [/a]}, {name: members, paths: [/b], plugins: [{name: key-auth}]}]
consumers: [{username: ann, plugins: [{name: ip-restriction, config: {allow: [10.0.0.1]}}]}]",
    );
    assert!(output.fails_closed("members"));
    assert!(!output.fails_closed("open"));
}

#[test]
fn expressions_become_conditions() {
    let expression = r#"(http.method == "GET" || http.method == "PUT") && http.path == "/a" && http.headers.x_v == "2""#;
    let output = Output::from_routes(
        "3.0",
        &format!("{{name: r, strip_path: false, expression: '{expression}'}}"),
    );
    let route = json!({"name": "r", "service": "app", "paths": ["/a"], "methods": ["GET", "PUT"], "exact_methods": true, "headers": {"x-v": "2"}});
    assert_eq!(output.route("r"), &route);
}

#[test]
fn an_untranslatable_match_is_widened_and_fails_closed() {
    let cases = [
        (
            r#"expression: 'http.path ^= "/a/" && !(http.method == "GET")'"#,
            "/a/",
        ),
        ("expression: 'http.path ^= '", "/**"),
        ("paths: ['~/a/(?!open)']", "/a/"),
    ];
    for (fields, path) in cases {
        let output = Output::from_routes("3.0", &format!("{{name: r, {fields}}}"));
        assert!(output.fails_closed("r"), "{fields}");
        assert_eq!(output.route("r")["paths"][0], path);
    }
}

#[test]
fn an_untranslatable_stream_omits_all_streams_on_its_port() {
    let output = Output::new(
        "3.0",
        "services:
  - name: db
    url: tcp://db:5432
    routes:
      - {name: db, protocols: [tcp], destinations: [{port: 5432}], plugins: [{name: ip-restriction, config: {allow: [10.0.0.0/8]}}]}
      - {name: guarded, protocols: [tls_passthrough], snis: [a.test], destinations: [{port: 9}], plugins: [{name: own}]}
      - {name: wider, protocols: [tcp], destinations: [{port: 9}]}",
    );
    let stream = json!({"name": "db", "service": "db", "ports": [5432], "clients": ["10.0.0.0/8"]});
    assert_eq!(output.json["resources"]["streams"], json!([stream]));
    assert_eq!(
        output.json["proxy"]["streams"],
        json!({"listen": [":5432"]})
    );
}

#[test]
fn errors_include_the_line_number() {
    let cases = [
        "services:\n  - {name: a}",
        "services:\n  - a",
        "services:\n  - {url: 'app:80'}",
        "routes:\n  - {paths: /a}",
        "routes:\n  - {paths: [a]}",
        "routes:\n  - {paths: [/a], service: none}",
        "plugins:\n  - {name: acl}",
        "plugins:\n  - {name: rate-limiting, config: {minute: often}}",
        "plugins:\n  - a: b: c",
    ];
    for entities in cases {
        let error = translate(&format!("_format_version: '3.0'\n{entities}")).unwrap_err();
        assert!(error.starts_with("kong.yml:3:"), "{error}");
    }
}

#[test]
fn mutated_files_do_not_panic() {
    let file = r##"_format_version: "2.1"
services:
  - url: "https://a:1/b"
    routes:
      - {paths: ['/a/(\d+)|[b]$', /é%20], hosts: ["*.a:80"], headers: {a: ["~*b"]}, path_handling: v1}
      - expression: '(http.path ~ r#"^/a"# || lower(http.host) == "\"") && net.src.ip in 10.0.0.0/8'
    plugins:
      - {name: request-transformer, config: {replace: {uri: "/$(uri_captures[1])", headers: ["a:${B}"]}}}
      - {name: cors, config: {origins: ["http://a:80", ".*"]}}
      - {name: rate-limiting, config: {second: 9223372036854775807}}"##;
    let chars = Vec::from_iter(file.chars());
    let mut random = fastrand::Rng::with_seed(1);
    let mut translated = 0;
    for _ in 0..500 {
        let mut changed = chars.clone();
        changed[random.usize(..chars.len())] = chars[random.usize(..chars.len())];
        changed.remove(random.usize(..chars.len()));
        if let Ok(output) = translate(&String::from_iter(changed)) {
            assert!(parse(&output, Format::Yaml).is_ok(), "{output}");
            translated += 1;
        }
    }
    assert!(translated > 50);
}

#[test]
fn literals_next_to_templates_are_escaped() {
    let output = Output::from_plugin(
        "{name: request-transformer, config: {add: {headers: ['a:{client.ip} ${id}', 'b:$(headers.c)']}}}",
    );
    let expected = json!({"a": "{{client.ip}} $${id}", "b": "{request.header.c}"});
    assert_eq!(
        output.route("r")["plugins"][0]["config"]["add"]["headers"],
        expected
    );
}

#[test]
fn routes_with_different_paths_stay_below_the_limit_of_comparisons() {
    let routes = String::from_iter((0..3300).map(|n| format!("{{paths: [/a{n}x]}},")));
    assert_eq!(
        Output::from_routes("3.0", &routes).route("app-3300")["paths"],
        json!(["/a3299x/**"])
    );
}

#[test]
fn jwt_reads_tokens_from_the_same_locations() {
    for (config, field, expected) in [
        ("{}", "query_names", json!(["jwt"])),
        ("{uri_param_names: []}", "query_names", Value::Null),
        ("{uri_param_names: [t]}", "query_names", json!(["t"])),
        ("{cookie_names: [a, b]}", "cookie_names", json!(["a", "b"])),
    ] {
        let output = Output::from_plugin(&format!("{{name: jwt, config: {config}}}"));
        let plugin = &output.resource("routes", "r")["plugins"][0];
        assert_eq!(plugin["config"][field], expected, "{config}");
    }
}
