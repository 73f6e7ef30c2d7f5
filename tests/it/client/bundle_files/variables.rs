//! Tests of the `${…}` syntax of variables, and of their conversion to numbers and booleans.

use super::*;
use dgate::config::Node;
use dgate::{BoxError, DGate, Exchange, Flow, Plugin, Request, Setup, plugin};
use dgate_model::config::{Environment, check};
use dgate_tests::gateway::TestGateway;

/// Expands variables with `A`, `B`, `EMPTY` and `i` set. `NO` is not set.
fn expand(text: &str) -> Result<String, String> {
    let environment =
        Environment::from_iter([("A", "a"), ("EMPTY", ""), ("B", "${A}"), ("i", "1")]);
    let mut node = Node::from_json(&json!(text));
    match environment.substitute(&mut node).pop() {
        None => Ok(node.as_str().unwrap().to_owned()),
        Some(error) => Err(error.detail),
    }
}

#[test]
fn expands_docker_compose_syntax() {
    for (text, value) in [
        // With a colon, an operator treats an empty variable as unset.
        ("${NO-x} ${EMPTY-x} ${EMPTY:-x} ${A-x}", "x  x a"),
        ("${NO+x} ${EMPTY+x} ${EMPTY:+x} ${A:+x}", " x  x"),
        ("${A:?why} ${EMPTY?why}.", "a ."),
        // A default ends at its own brace.
        ("{{ ${NO:-x} ${NO:-y} }}", "{{ x y }}"),
        (
            "${A:-${B}} ${NO:-${A}/bin} ${NO:-${EMPTY:-${NO-deep}}}",
            "a a/bin deep",
        ),
        // What is not used need not be set.
        ("${NO:+${NO},}b ${A:-${NO:?unused}}", "b a"),
        // Operators in a default are text, and a value is not expanded again.
        ("${NO:-a-b?c+d:-e} ${B}", "a-b?c+d:-e ${A}"),
        // A default can contain an escape or a secret reference.
        (
            "${NO:-$${A}} ${NO:-${secret:s}} ${A:-${secret:s}}",
            "${A} ${secret:s} a",
        ),
        // JavaScript template expressions are left unchanged.
        (
            "${i+1} ${user?.name} ${a-b} ${a.b}",
            "${i+1} ${user?.name} ${a-b} ${a.b}",
        ),
    ] {
        assert_eq!(expand(text).as_deref(), Ok(value), "{text}");
    }
}

#[test]
fn reports_required_variables() {
    for (text, error) in [
        ("${NO:?ask ${A}}", "`NO` is not set: ask a"),
        ("${EMPTY:?}", "`EMPTY` is empty"),
        ("${NO?}", "`NO` is not set"),
        ("${EMPTY:-${NO}}", "`NO` is not set"),
    ] {
        assert!(expand(text).unwrap_err().contains(error), "{text}");
    }
}

#[test]
fn survives_deeply_nested_defaults() {
    let deep = "${NO:-".repeat(5000) + &"}".repeat(5000);
    assert!(expand(&deep).is_ok());
}

fn assert_export_escapes_unknown_syntax(dir: &TestDir) {
    dir.write("export.yaml", &assert_succeeds(dir, &["export"]));
    let output = assert_exit_code(dir.run(&["diff", "--exit-code", "-f", "export.yaml"]), 0);
    assert!(!output.stderr.contains("is not a variable"), "{output:?}");
}

#[test]
fn warns_about_unknown_variable_syntax_except_in_export() {
    // Only `${KEY:=…}` causes a warning. The escaped tag, the module source and the secret
    // reference do not.
    let resources = json!({
        "namespaces": [{"name": "default", "tags": ["$${QUIET:=x}"]}],
        "secrets": [{"name": "s", "data": "${KEY:=hunter2}"}],
        "modules": [{"name": "m", "source": "export function requestHandler(ctx) { return `${ctx.id}` }"}],
        "routes": [{"name": "r", "paths": ["/"], "plugins": [{"name": "mock", "config": {"body": "${secret:s}"}}]}],
    });
    let gateway = Process::start(json!({"resources": resources}));
    let dir = client(&gateway)
        .file("a.json", &resources.to_string())
        .file(
            "c.json",
            &json!({"version": 1, "resources": resources}).to_string(),
        );
    let mut outputs = vec![gateway.output()];
    for args in [
        &["check", "a.json"][..],
        &["check", "c.json"],
        &["apply", "-f", "a.json"],
    ] {
        outputs.push(assert_exit_code(dir.run(args), 0).stderr);
    }
    for text in outputs {
        assert_eq!(text.matches("is not a variable").count(), 1, "{text}");
        assert!(
            text.contains(":1:") && text.contains("`${KEY:=…`") && !text.contains("hunter2"),
            "{text}"
        );
    }
    assert_export_escapes_unknown_syntax(&dir);
}

#[test]
fn warns_about_ambiguous_variables() {
    // Each of these could be an expression or a header name instead of an unset variable.
    let ambiguous = ["${MAX-USED}", "${COUNT+1}", "${N-1}", "${X-Request-Id}"];
    let unambiguous = [
        "${NO_PORT-8080}",
        "${LEVEL-info}",
        "${MAX:-USED}",
        "${SET-USED}",
        "$${MAX-USED}",
    ];
    let tags = [&ambiguous[..], &unambiguous].concat();
    let bundle = json!({"namespaces": [{"name": "default", "tags": tags}]});
    let dir = TestDir::new()
        .env("SET", "1")
        .file("a.json", &bundle.to_string());
    let message = assert_exit_code(dir.run(&["check", "a.json"]), 0).stderr;
    assert_eq!(
        message.matches("is read as the variable").count(),
        ambiguous.len(),
        "{message}"
    );
    assert!(
        // The warning suggests the explicit form, and omits the default, which could be a password.
        message.contains("`${MAX:-…}`") && !message.contains("USED"),
        "{message}"
    );
}

/// Resources that use the same variables as numbers, booleans and strings.
fn typed_resources() -> Value {
    json!({
        "namespaces": [{"name": "default"}],
        "services": [{"name": "s", "urls": [{"url": "http://127.0.0.1:9", "weight": "${NUMBER}"}], "tags": ["${NUMBER}", "${ON}"]}],
        "routes": [{"name": "r", "paths": ["/"], "service": "s", "priority": "${NO:-${NO:--2}}", "plugins": [
            {"name": "rate-limit", "config": {"limit": "${NUMBER}", "legacy_headers": "${ON}"}},
            {"name": "mock", "config": {"body": "${NUMBER}", "headers": {"x-on": "${ON}"}}},
        ]}],
    })
}

/// Sets the variables of [`typed_resources`]. The zeros of `007` remain only in a string.
fn with_typed_variables(dir: TestDir) -> TestDir {
    dir.env("NUMBER", "007").env("ON", "true")
}

/// Asserts that each variable of [`typed_resources`] is stored with the type of its field.
#[track_caller]
fn assert_variables_have_field_types(dir: &TestDir) {
    let service = stored(dir, "service", "s");
    let route = stored(dir, "route", "r");
    assert_eq!(
        (&service["urls"][0]["weight"], &service["tags"]),
        (&json!(7), &json!(["007", "true"]))
    );
    assert_eq!(route["priority"], -2);
    assert_eq!(
        route["plugins"][0]["config"],
        json!({"limit": 7, "legacy_headers": true})
    );
    assert_eq!(
        route["plugins"][1]["config"],
        json!({"body": "007", "headers": {"x-on": "true"}})
    );
}

#[test]
fn converts_variables_to_field_type() {
    let gateway = gateway();
    let dir = with_typed_variables(client(&gateway)).file("a.json", &typed_resources().to_string());
    assert_succeeds(&dir, &["check", "a.json"]);
    assert_succeeds(&dir, &["apply", "-f", "a.json"]);
    assert_variables_have_field_types(&dir);

    // `put` converts them too.
    assert_succeeds(&dir, &["delete", "route", "r"]);
    dir.write("r.json", &typed_resources()["routes"][0].to_string());
    assert_succeeds(&dir, &["put", "route", "r", "-f", "r.json"]);
    assert_variables_have_field_types(&dir);
}

/// A quoted literal is not converted, and a variable must fit the type.
#[test]
fn rejects_values_of_wrong_type() {
    let gateway = gateway();
    let dir = with_typed_variables(client(&gateway));
    for (weight, expected_text) in [
        ("'7'", "the string `7`"),
        ("${ON}", "the string `true`"),
        ("${NO:--1}", "at least"),
        ("${NO:-}", "expected"),
    ] {
        dir.write(
            "a.yaml",
            &format!(
                "services:\n- name: s\n  urls:\n  - url: http://127.0.0.1:9\n    weight: {weight}"
            ),
        );
        assert_all_reject(&dir, &["a.yaml"], &["a.yaml:5:13: ", expected_text]);
    }
}

#[test]
fn converts_variables_in_config_file() {
    let mut config = json!({
        "version": 1, "log": {"format": "json"}, "admin": {"listen": "127.0.0.1:0"}, "metrics": {"consumers": "${ON}"},
        "proxy": {"listen": "127.0.0.1:0", "limits": {"max_connections": "${NO:-100}"},
            "plugins": [{"name": "rate-limit", "config": {"limit": "${NUMBER}"}}]},
        "resources": typed_resources(),
    });
    let dir = with_typed_variables(TestDir::new()).file("dgate.yaml", &config.to_string());
    assert_succeeds(&dir, &["check", "dgate.yaml"]);
    let gateway = dir.serve(&[]);

    // `diff -c` converts them too, so only the edited route differs.
    config["resources"]["routes"][0]["tags"] = json!(["new"]);
    let dir = with_typed_variables(client(&gateway)).file("next.yaml", &config.to_string());
    assert_variables_have_field_types(&dir);
    assert_eq!(
        changed_keys(&dir, &["diff", "-c", "next.yaml"]),
        ["default/r"]
    );

    // A reload converts them too.
    gateway.dir().write("dgate.yaml", &config.to_string());
    assert_succeeds(&dir, &["reload", &gateway.id().to_string()]);
    assert_eq!(stored(&dir, "route", "r")["tags"], json!(["new"]));
    assert_variables_have_field_types(&dir);
}

#[derive(serde::Deserialize, schemars::JsonSchema)]
struct CustomPluginConfig {
    #[expect(dead_code, reason = "only its type matters")]
    share: f64,
}

/// A plugin that the command line does not know.
struct CustomPlugin;

#[plugin]
impl Plugin for CustomPlugin {
    const NAME: &'static str = "own";
    type Config = CustomPluginConfig;
    fn new(_: CustomPluginConfig, _: &Setup) -> Result<Self, BoxError> {
        Ok(Self)
    }
    async fn request_modifier(&self, _: &Exchange, req: Request) -> Flow<Request> {
        Ok(req)
    }
}

#[test]
fn converts_variables_for_custom_plugins() {
    let bundle = json!({"namespaces": [{"name": "default", "plugins": [{"name": "own", "config": {"share": "${SHARE:-0.5}"}}]}]});
    let file = Node::from_json(&json!({"version": 1, "storage": "none", "resources": bundle}));
    let loaded = check("test".as_ref(), file, &Environment::default()).unwrap();
    let gateway = TestGateway::serving(DGate::builder().loaded(loaded).plugin::<CustomPlugin>());
    let dir = TestDir::new()
        .env(
            "DGATE_ADMIN_API",
            &format!("http://{}", gateway.admin_addr()),
        )
        .env("SHARE", "0.25")
        .file("a.json", &bundle.to_string());
    let share = || stored(&dir, "namespace", "default")["plugins"][0]["config"]["share"].clone();
    assert_eq!(share(), 0.5);
    assert_succeeds(&dir, &["apply", "-f", "a.json"]);
    assert_eq!(share(), 0.25);
}

#[test]
fn warns_about_braces_in_default() {
    // The braces of a nested variable, and those around a variable, cause no warning.
    for (tag, warning_count) in [("${A:-{x}}", 1), ("{${A:-${B:-x}}}", 0)] {
        let text = format!("namespaces: [{{name: n, tags: ['{tag}']}}]");
        let message = assert_exit_code(
            TestDir::new()
                .file("a.yaml", &text)
                .run(&["check", "a.yaml"]),
            0,
        )
        .stderr;
        assert_eq!(
            message.matches("ends at its first `}`").count(),
            warning_count,
            "{message}"
        );
    }
}

#[test]
fn default_ends_at_first_closing_brace() {
    // The default is `{x`, and the second `}` is literal text, as in earlier releases.
    assert_eq!(expand("${A:-{x}} ${NO:-{x}}").as_deref(), Ok("a} {x}"));
}
