//! Tests of a gateway in a container: settings from environment variables and files, the health
//! check, and startup errors.

use dgate_tests::client::get;
use dgate_tests::gateway::call;
use dgate_tests::process::{Process, ReservedPort, TestDir};
use serde_json::{Value, json};

const KEY: &str = "1234567890123456789";

fn with(variables: &[(&str, &str)]) -> TestDir {
    let usual = [
        ("DGATE_LOG__FORMAT", "json"),
        ("DGATE_PROXY__LISTEN", "127.0.0.1:0"),
        ("DGATE_PROXY__WORKERS", "1"),
        ("DGATE_ADMIN__LISTEN", "127.0.0.1:0"),
    ];
    let all = usual.iter().chain(variables);
    all.fold(TestDir::new(), |place, (name, value)| {
        place.env(name, value)
    })
}

fn client(process: &Process, dir: TestDir) -> dgate_tests::process::CommandOutput {
    let admin = process.admin_addr().to_string();
    dir.run(&["list", "routes", "--admin", &admin])
}

#[tokio::test]
async fn variables_alone_configure_a_gateway_that_writes_nothing() {
    let resources = "routes:\n  - name: all\n    paths: ['/**']\n    plugins: [{name: mock, config: {body: hi}}]";
    let variables = [
        ("DGATE_STORAGE", "none"),
        ("DGATE_STORAGE__PATH", "data"),
        ("DGATE_METRICS__CONSUMERS", "true"),
        ("DGATE_RELOAD", "signal"),
        ("DGATE_RESOURCES", resources),
    ];
    for place in [
        with(&variables),
        with(&variables).file("dgate.yaml", "version: 1\nstorage: {path: '${UNSET}'}"),
    ] {
        let files = place.path().read_dir().unwrap().count();
        let process = place.serve(&[]);
        assert_eq!(get(process.addr(), "/").await.text(), "hi");
        assert_eq!(process.dir().path().read_dir().unwrap().count(), files);
        let log = process.output();
        assert!(!log.contains("is ignored"), "{log}");
    }
}

#[tokio::test]
async fn files_give_values_without_their_line_break() {
    let auth = "version: 1\nadmin: {auth: {type: key, keys: [{name: a, key: '${DGATE_CI_KEY}'}]}}";
    let process = with(&[
        ("DGATE_CI_KEY_FILE", "first"),
        ("DGATE_ADMIN__AUTH__KEYS__1__NAME", "b"),
        ("DGATE_ADMIN__AUTH__KEYS__1__KEY_FILE", "second"),
        ("DGATE_STORAGE__PATH", "data"),
        ("DGATE_SECRET_KEY_FILE", "sealing"),
    ])
    .file("dgate.yaml", auth)
    .env("DGATE_ADMIN__AUTH__KEYS__2__NAME", "c")
    .env("DGATE_ADMIN__AUTH__KEYS__2__KEY_FILE", "third")
    .file("third", "\"the-key-with-quotes\"")
    .file("first", "the-key-of-the-first\r\n")
    .file("second", &format!("{KEY}\n"))
    .file("sealing", &format!("{}\n", "ab".repeat(32)))
    .serve(&[]);
    for key in ["the-key-of-the-first", KEY, "\"the-key-with-quotes\""] {
        let headers = [("X-DGate-Key", key)];
        let reply = call(process.admin_addr(), "GET", "/api/v1/route", &headers, None).await;
        assert_eq!(reply.status, 200);
    }
    assert!(!process.dir().path().join("data/secret.key").exists());
    assert!(!process.output().contains("is ignored"));

    let of_file = || {
        let dir = TestDir::new().file("key", &format!("{KEY}\n"));
        dir.env("DGATE_ADMIN_KEY_FILE", "key")
    };
    assert_eq!(client(&process, of_file()).code, Some(0));
    let both = client(&process, of_file().env("DGATE_ADMIN_KEY", KEY));
    assert_eq!(both.code, Some(2));
    assert!(both.stderr.contains("both set") && !both.stderr.contains(KEY));
}

#[test]
fn settings_that_end_in_file_stay_paths() {
    let process = with(&[("DGATE_STORAGE__SECRET_KEY_FILE", "my.key")]).serve(&[]);
    assert!(process.dir().path().join("my.key").exists());
}

#[test]
fn errors_name_the_variable_of_a_file_and_never_its_value() {
    let exposed = [
        ("DGATE_ADMIN__LISTEN", ""),
        ("DGATE_ADMIN__LISTEN_FILE", "address"),
    ];
    for (variables, says) in [
        (&[("DGATE_PROXY__LISTEN_FILE", "value")][..], "both set"),
        (&[("DGATE_PROXY__VIA_FILE", "hunter2")], "cannot read"),
        (&[("DGATE_PROXY__VIA_FILE", "empty")], "is empty"),
        (&[("DGATE_ADMIN__TLS__KEY_FILE_FILE", "blank")], "is empty"),
        (&[("DGATE_LOG__LEVEL_FILE", "value")], "LEVEL_FILE"),
        (&[("DGATE_ADMIN__AUTH_FILE", "value")], "AUTH_FILE"),
        (&[("DGATE_ADMIN__ALLOW_FILE", "value")], "ALLOW_FILE"),
        (&[("DGATE_SIZE_FILE", "value")], "dgate.yaml"),
        (&[("DGATE_PROXY__GEOPI_FILE", "value")], "`geoip_file`"),
        (&[("DGATE_PROXY__LISTEN__2", "127.0.0.1:0")], "LISTEN__2"),
        (&exposed, "needs authentication"),
    ] {
        let file = "version: 1\nadmin: {max_body: '${DGATE_SIZE:-1MiB}'}";
        let dir = with(variables).file("dgate.yaml", file);
        let dir = dir.file("value", "hunter2\n").file("empty", "\n");
        let dir = dir.file("blank", " \n");
        let output = dir.file("address", "192.0.2.7:1").run(&["serve"]);
        assert_eq!(output.code, Some(78), "{output:?}");
        assert!(output.stderr.contains(says), "{output:?}");
        for value in ["hunter2", "192.0.2.7"] {
            assert!(!output.stderr.contains(value), "{output:?}");
        }
    }
}

#[tokio::test]
async fn lists_and_their_items_can_be_yaml() {
    let process = with(&[
        ("DGATE_PROXY__CLIENT_IP_HEADERS", "[A, B]"),
        ("DGATE_PROXY__TRUSTED_PROXIES", "::1,::2"),
        ("DGATE_PROXY__PLUGINS__0", "name: mock\nconfig: {body: hi}"),
        ("DGATE_RESOURCES", "routes: [{name: all, paths: ['/**']}]"),
    ])
    .serve(&[]);
    assert_eq!(get(process.addr(), "/").await.text(), "hi");

    // Only the missing secret is an error.
    for seeds in [
        "[127.0.0.1:1, 127.0.0.1:2]",
        "- 127.0.0.1:1",
        "[::1]:1,[::1]:2",
    ] {
        let listen = ("DGATE_CLUSTER__LISTEN", "127.0.0.1:3");
        let output = with(&[listen, ("DGATE_CLUSTER__SEEDS", seeds)]).run(&["serve"]);
        assert!(
            output.code == Some(78) && !output.stderr.contains("SEEDS"),
            "{output:?}"
        );
    }
}

#[test]
fn errors_in_yaml_do_not_show_its_secrets() {
    for (name, value, says) in [
        (
            "DGATE_PROXY",
            "plugins: [{name: a, config: {key: hunter2}}]\nworkrs: 1",
            "`workers`",
        ),
        (
            "DGATE_PROXY__PLUGINS",
            "- name: a\n  confg: {key: hunter2}",
            "confg",
        ),
        (
            "DGATE_PROXY__PLUGINS",
            "- name: a\n  config: {key: hunter2",
            "expected a list",
        ),
        (
            "DGATE_PROXY__PLUGINS__0",
            r#"{"config": {"key": "hunter2""#,
            "JSON or YAML",
        ),
    ] {
        let output = with(&[(name, value)]).run(&["serve"]);
        assert!(
            output.code == Some(78) && output.stderr.contains(says),
            "{output:?}"
        );
        assert!(!output.stderr.contains("hunter2"), "{output:?}");
    }
}

#[test]
fn misspelt_variables_get_a_suggestion() {
    let meant = [
        ("DGATE_PROXY_LISTEN", "DGATE_PROXY__LISTEN"),
        ("DGATE_PORXY__VIA", "DGATE_PROXY__VIA"),
        ("DGATE_WORKERS", "DGATE_PROXY__WORKERS"),
        ("DGATE_CLUSTER_SECRET_FILE", "DGATE_CLUSTER__SECRET_FILE"),
        ("DGATE_CONFIG_FILE", "DGATE_CONFIG"),
        ("dgate_log__level", "DGATE_LOG__LEVEL"),
    ];
    let process = with(&meant.map(|(name, _)| (name, "hunter2"))).serve(&[]);
    for (name, meant) in meant {
        let line = process.wait_for_line(&format!("`{name}` is ignored"));
        assert!(line.contains(&format!("`{meant}`?")), "{line}");
        assert_eq!(
            serde_json::from_str::<Value>(&line).unwrap()["level"],
            "WARN"
        );
    }
    assert!(!process.output().contains("hunter2"));
}

#[test]
fn variables_of_services_and_of_the_file_get_no_warning() {
    let link = "tcp://192.0.2.1:80";
    let variables = [
        ("DGATE_PORT", link),
        ("DGATE_ADMIN_PORT", link),
        ("DGATE_PROXY__A_PORT", link),
        ("DGATE_SERVICE_HOST", "192.0.2.1"),
        ("DGATE_CLUSTER_SERVICE_PORT_HTTP", "80"),
        ("DGATE_ADMIN_PORT_80_TCP_ADDR", "192.0.2.1"),
        ("DGATE_PROXY_VIA", "edge"),
        ("DGATE_NOTIFY_SECRET", "x"),
    ];
    let file = "version: 1\nproxy: {via: '${DGATE_PROXY_VIA}'}";
    let process = with(&variables).file("dgate.yaml", file).serve(&[]);
    let log = process.output();
    assert!(!log.contains("is ignored"), "{log}");
    assert_eq!(client(&process, with(&variables)).code, Some(0));
}

#[test]
fn healthcheck_asks_at_the_configured_address() {
    let process = with(&[]).serve(&[]);
    let address = process.admin_addr().to_string();
    let port = process.admin_addr().port();
    let closed = ReservedPort::any();
    let proxy = format!("http://{}", closed.addr());
    let broken = format!("admin: {{listen: ':{port}', auth: '${{UNSET}}'}}\nresources: 7");
    let place = || {
        let place = TestDir::new().env("HTTP_PROXY", &proxy);
        let place = place.env("http_proxy", &proxy);
        let place = place.env("DGATE_ADMIN_KEY_FILE", "missing");
        place.env("DGATE_CLUSTER__SECRET_FILE", "missing")
    };
    let status = place().env("DGATE_ADMIN__LISTEN", "none");
    // The file of a running gateway has got a syntax error, or a status listener that opens after a
    // restart.
    let unreadable = format!("admin:\n  listen: {address}\nlog: [");
    let unreadable_json = format!(r#"{{"admin":{{"listen":"{address}"}}"#);
    let later = format!(
        "admin: {{listen: '{address}', status_listen: '{}'}}",
        closed.addr()
    );
    for (place, args) in [
        (place().file("a.yaml", &unreadable), &["-c", "a.yaml"][..]),
        (place().file("a.json", &unreadable_json), &["-c", "a.json"]),
        (place().file("dgate.yaml", &later), &[]),
        (place().env("DGATE_ADMIN__LISTEN", &address), &[][..]),
        (status.env("DGATE_ADMIN__STATUS_LISTEN", &address), &[]),
        (place().file("dgate.yaml", &broken), &[]),
        (place().file("a.yaml", &broken), &["-c", "a.yaml"]),
    ] {
        let output = place.run(&[&["healthcheck"], args].concat());
        assert_eq!(output.code, Some(0), "{output:?}");
    }
    let off = place().env("DGATE_ADMIN__LISTEN", "none");
    let output = off.run(&["healthcheck"]);
    assert!(output.code == Some(1) && output.stderr.contains("admin.status_listen"));
    assert_eq!(off.run(&["healthcheck", "--admin", &address]).code, Some(0));
}

#[test]
fn healthcheck_speaks_https_to_its_own_gateway() {
    let made = rcgen::generate_simple_self_signed(["admin.test".to_owned()]).unwrap();
    let tls = [
        ("DGATE_ADMIN__TLS__CERT_FILE", "cert.pem"),
        ("DGATE_ADMIN__TLS__KEY_FILE", "key.pem"),
    ];
    let dir = with(&tls).file("cert.pem", &made.cert.pem());
    let dir = dir.file("key.pem", &made.signing_key.serialize_pem());
    let process = dir.serve(&[]);
    let address = process.admin_addr().to_string();
    let probe = with(&tls).env("DGATE_ADMIN__LISTEN", &address);
    let output = probe.run(&["healthcheck"]);
    assert_eq!(output.code, Some(0), "{output:?}");
    let url = format!("https://{address}");
    assert_eq!(probe.run(&["healthcheck", "--admin", &url]).code, Some(1));
}

#[test]
fn errors_of_the_start_are_records_of_the_log() {
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let listen = taken.local_addr().unwrap().to_string();
    for format in ["json", "ecs"] {
        let file = |text: &str| {
            let dir = with(&[("DGATE_LOG__FORMAT", "")]);
            dir.file("dgate.yaml", &format!("log: {{format: {format}}}\n{text}"))
        };
        let variables = [
            ("DGATE_LOG__FORMAT", format),
            ("DGATE_PROXY__LISTEN", &*listen),
        ];
        for (dir, code, says) in [
            (with(&variables), 1, &*listen),
            (file("version: 1\nprxy: {}\nnod: {}"), 78, "prxy"),
            (file("proxy: ["), 78, "dgate.yaml"),
        ] {
            let output = dir.env("DGATE_LOG_LEVEL", "info").run(&["serve"]);
            assert_eq!(output.code, Some(code), "{output:?}");
            let records = output.stderr.lines().map(serde_json::from_str::<Value>);
            let records: Vec<_> = records.collect::<Result<_, _>>().expect(&output.stderr);
            let last = json!(records.last()).to_string();
            assert!(last.contains(says), "{last}");
            assert!(last.to_lowercase().contains("level\":\"error"), "{last}");
        }
    }
}
