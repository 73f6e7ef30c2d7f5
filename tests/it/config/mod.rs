//! Tests of the binary's command line and configuration: errors and exit codes.

#![allow(clippy::unwrap_used, reason = "in a test the panic is the report")]

use std::path::Path;

use dgate_tests::client::get;
use dgate_tests::gateway::{call, proxy_to};
use dgate_tests::process::{PATIENCE, Place, Process};
use dgate_tests::upstream::TestUpstream;
use serde_json::json;

mod owned;
mod reload;
mod systemd;

const LISTEN: &str = "version: 1\nproxy: { listen: '127.0.0.1:0' }\nadmin: { listen: '127.0.0.1:0' }\nlog: { format: json }\n";

#[test]
fn invalid_configurations_end_with_78_and_all_errors() {
    let text = "version: 1\nproxy:\n  listne: []\nadmin:\n  alow: []\nlog: { lvl: info }\n";
    let place = Place::new()
        .file("dgate.yaml", text)
        .variable("DGATE_PROXY__LIMITS__MAX_HEADERS", "many");
    for args in [
        &["serve"][..],
        &["serve", "-c", "dgate.yaml"],
        &["check", "dgate.yaml"],
    ] {
        let done = place.run(args);
        assert_eq!(
            (done.code, done.stdout.as_str()),
            (Some(78), ""),
            "{done:?}"
        );
        for part in [
            "dgate.yaml:3:3: ",
            "dgate.yaml:5:3: ",
            "dgate.yaml:6:8: ",
            "`listen`",
            "`allow`",
        ] {
            assert!(done.stderr.contains(part), "{part} in {}", done.stderr);
        }
        // Variables are not part of a file, so only `serve` reads them.
        assert_eq!(
            done.stderr.contains("DGATE_PROXY__LIMITS__MAX_HEADERS: "),
            args[0] == "serve"
        );
    }
}

#[test]
fn reports_the_first_hundred_errors() {
    let unknown: String = (0..300).map(|n| format!("field_{n}: 1\n")).collect();
    let long = format!("log: {{ level: {} }}\n", "x".repeat(5000));
    let place = Place::new().file("dgate.yaml", &format!("version: 1\n{long}{unknown}"));
    for args in [&["serve"][..], &["check", "dgate.yaml"]] {
        let done = place.run(args);
        assert_eq!(done.code, Some(78), "{done:?}");
        let told = done.stderr.matches("unknown field").count();
        assert_eq!(told, 99, "{done:?}");
        assert!(done.stderr.contains("and 201 more errors"), "{done:?}");
        assert!(!done.stderr.contains(&"x".repeat(1000)), "{done:?}");
    }
}

#[test]
fn invalid_resources_end_with_78_and_their_positions() {
    let text = format!(
        "{LISTEN}resources:\n  namespaces: [{{ name: default }}]\n  services:\n    - {{ name: s, urls: ['ftp://x'] }}\n  routes:\n    \
         - name: r\n      paths: [/x]\n      service: ghost\n"
    );
    let place = Place::new().file("dgate.yaml", &text);
    let done = place.run(&["serve"]);
    assert_eq!(done.code, Some(78), "{done:?}");
    for part in ["dgate.yaml:8:", "ftp", "dgate.yaml:12:", "ghost"] {
        assert!(done.stderr.contains(part), "{part} in {}", done.stderr);
    }
}

#[test]
fn rejects_incomplete_certificates_and_limits_of_zero() {
    let place = Place::new()
        .file(
            "tls.yaml",
            "version: 1\nproxy:\n  tls: { listen: '127.0.0.1:1', cert_file: a.crt }\n",
        )
        .file(
            "zero.yaml",
            "version: 1\nproxy:\n  limits:\n    max_connections: 0\n",
        );
    for (file, at, what) in [
        ("tls.yaml", "tls.yaml:3:", "key_file"),
        ("zero.yaml", "zero.yaml:4:", "max_connections"),
    ] {
        let done = place.run(&["check", file]);
        assert_eq!(
            (done.code, done.stdout.as_str()),
            (Some(78), ""),
            "{done:?}"
        );
        let line = done.stderr.lines().find_map(|l| l.split_once(at));
        let column = line.and_then(|(_, rest)| rest.split_once(": "));
        assert!(
            column.is_some_and(
                |(column, detail)| column.parse::<u32>().is_ok() && detail.contains(what)
            ),
            "{done:?}"
        );
    }
}

#[test]
fn reports_the_missing_file() {
    let place = Place::new();
    for args in [
        ["serve", "-c", "absent.yaml"].as_slice(),
        &["check", "absent.yaml"],
    ] {
        let done = place.run(args);
        assert!(matches!(done.code, Some(1 | 78)), "{done:?}");
        assert!(
            done.stderr.contains("absent.yaml") && !done.stderr.contains("panicked"),
            "{done:?}"
        );
    }
}

#[test]
fn check_accepts_files_and_bundles_and_reports_their_errors() {
    let bundle = "services:\n  - name: s\n    urls: [http://a]\nroutes:\n  - name: r\n    paths: [/x]\n    service: ghost\n";
    let place = Place::new()
        .file("ok.yaml", LISTEN)
        .file(
            "ok.json",
            r#"{"version": 1, "proxy": {"listen": ["127.0.0.1:1"]}}"#,
        )
        .file(
            "ok.toml",
            "version = 1\n[proxy]\nlisten = [\"127.0.0.1:1\"]\n",
        )
        .file("bundle.yaml", &proxy_to("http://a").to_string())
        .file("mixed.yaml", "version: 1\nservices: []\nroutes: []\n")
        .file("bad.json", "{\n  \"version\": 1,\n  \"proxi\": {}\n}")
        .file("bad.toml", "version = 1\n\n[proxi]\nlisten = []\n")
        .file(
            "syntax.yaml",
            "version: 1\nproxy:\n  listen: [1, 2\nadmin: {}\n",
        )
        .file(
            "ghost.yaml",
            &format!("namespaces: [{{ name: default }}]\n{bundle}"),
        );
    let done = place.run(&["check", "ok.yaml", "ok.json", "ok.toml", "bundle.yaml"]);
    assert_eq!(done.code, Some(0), "{done:?}");
    let bundle = "bundle.yaml: ok (a bundle, for dgate apply)\n";
    assert!(done.stderr.ends_with(bundle), "{done:?}");
    let done = place.run(&[
        "check",
        "ok.yaml",
        "bad.json",
        "bad.toml",
        "syntax.yaml",
        "ghost.yaml",
        "mixed.yaml",
    ]);
    assert_eq!(done.code, Some(78), "{done:?}");
    for part in [
        "bad.json:3:",
        "bad.toml:3:",
        "syntax.yaml:",
        "ghost.yaml:8:",
        "mixed.yaml:2:1: `services` belongs under `resources`",
        "mixed.yaml:3:1: `routes` belongs under `resources`",
    ] {
        assert!(done.stderr.contains(part), "{part} in {}", done.stderr);
    }
}

#[test]
fn check_warns_of_settings_that_are_dangerous_in_public() {
    let text = r#"version: 1
proxy:
  trusted_proxies: [10.0.0.0/8, "::/0"]
  expose_module_errors: true
  tls: { listen: ":8443" }
  limits:
    max_body: none
    header_timeout: none
    idle_timeout: none
    max_connections: none
    max_buffered_body: none
  plugins:
    - name: cors
      config: { allow_origins: ["https://app.test", "/https://.*/"], allow_credentials: true }
resources:
  namespaces: [{ name: default }]
  services:
    - name: app
      urls: ["https://app.test"]
      tls: { skip_verify: true }
"#;
    let signed = "version: 1\nproxy:\n  trusted_proxies: [0.0.0.0/1, 128.0.0.0/1]\n  tls: { listen: ':1', self_signed: true }\n";
    let place = Place::new()
        .file("open.yaml", text)
        .file("signed.yaml", signed)
        .file(
            "usual.yaml",
            "version: 1\nproxy:\n  trusted_proxies: [10.0.0.0/8]\n",
        );
    let done = place.run(&["check", "open.yaml", "signed.yaml", "usual.yaml"]);
    assert_eq!(done.code, Some(0), "{done:?}");
    let lines: Vec<_> = done.stderr.lines().collect();
    for (at, what) in [
        ("open.yaml:3:", "`trusted_proxies` contains all addresses"),
        ("open.yaml:4:", "`expose_module_errors`"),
        ("open.yaml:5:", "`proxy.tls` has no certificate"),
        ("open.yaml:7:", "without `max_body`"),
        ("open.yaml:8:", "without `header_timeout`"),
        ("open.yaml:9:", "without `idle_timeout`"),
        ("open.yaml:10:", "without `max_connections`"),
        ("open.yaml:11:", "without `max_buffered_body`"),
        ("open.yaml:14:", "`/https://.*/` with `allow_credentials`"),
        ("open.yaml:20:", "`skip_verify`"),
        ("signed.yaml:3:", "`trusted_proxies` contains all addresses"),
        ("signed.yaml:4:", "`self_signed`"),
    ] {
        let is = |line: &&&str| line.starts_with(at) && line.contains(what);
        assert_eq!(lines.iter().filter(is).count(), 1, "{at} {what}: {done:?}");
    }
    let warnings = lines.iter().filter(|line| line.contains(": warning: "));
    assert_eq!(warnings.count(), 12, "{done:?}");
}

#[tokio::test]
async fn replaces_variables_and_applies_overrides() {
    let upstream = TestUpstream::echo();
    let mut bundle = proxy_to("${UPSTREAM}");
    bundle["routes"][0]["paths"] = json!(["/${ABSENT:-fallback}/**"]);
    let config = json!({"version": 1, "log": {"format": "json"}, "proxy": {"listen": "127.0.0.1:1", "limits": {"max_uri": "8KiB"}}, "resources": bundle});
    let process = Place::new()
        .file("dgate.json", &config.to_string())
        .variable("UPSTREAM", &upstream.url())
        .variable("DGATE_PROXY__LISTEN", "[\"127.0.0.1:0\"]")
        .variable("DGATE_ADMIN__LISTEN", "127.0.0.1:0")
        .variable("DGATE_PROXY__LIMITS__MAX_URI", "64")
        .serve(&[]);
    assert_eq!(get(process.addr(), "/fallback/x").await.status, 200);
    assert_eq!(
        get(process.addr(), &format!("/fallback/{}", "x".repeat(64)))
            .await
            .status,
        414
    );
}

#[tokio::test]
async fn the_option_precedes_the_variable_and_the_directory() {
    let broken = "nonsense: true\n";
    let place = || {
        Place::new()
            .file("dgate.yaml", broken)
            .file("good.yaml", LISTEN)
            .file("bad.yaml", broken)
    };
    let by_option = place()
        .variable("DGATE_CONFIG", "bad.yaml")
        .serve(&["-c", "good.yaml"]);
    assert_eq!(get(by_option.addr(), "/").await.status, 404);
    let by_variable = place().variable("DGATE_CONFIG", "good.yaml").serve(&[]);
    assert_eq!(get(by_variable.addr(), "/").await.status, 404);
    for name in ["dgate.yaml", "dgate.yml"] {
        Place::new().file(name, LISTEN).serve(&[]);
    }
}

#[tokio::test]
async fn demo_adds_an_echo_upstream_in_a_separate_namespace() {
    let process = Place::new().file("dgate.yaml", LISTEN).serve(&["--demo"]);
    let answer = get(process.addr(), "/users/7").await;
    assert_eq!(
        (answer.status, &answer.json()["path"]),
        (200, &"/v2/users/7".into())
    );
    assert_eq!(
        call(
            process.admin_addr(),
            "GET",
            "/api/v1/namespace/demo",
            &[],
            None
        )
        .await
        .status,
        200
    );
}

#[tokio::test]
async fn used_ports_end_with_1_and_the_address() {
    let running = Place::new().file("dgate.yaml", LISTEN).serve(&[]);
    let (taken, free) = (running.addr().to_string(), "127.0.0.1:0".to_owned());
    for (proxy, admin) in [(&taken, &free), (&free, &taken)] {
        let config = json!({"version": 1, "proxy": {"listen": proxy}, "admin": {"listen": admin}});
        let done = Place::new()
            .file("dgate.yaml", &config.to_string())
            .run(&["serve"]);
        assert_eq!(done.code, Some(1), "{done:?}");
        assert!(
            done.stderr.contains(&taken) && !done.stderr.contains("panicked"),
            "{done:?}"
        );
    }
    assert_eq!(get(running.addr(), "/").await.status, 404);
}

#[tokio::test]
async fn writes_json_log_lines_and_one_per_request() {
    let upstream = TestUpstream::echo();
    let mut process = Process::start(json!({"resources": proxy_to(upstream.url())}));
    for path in ["/a?secret=1", "/b"] {
        assert_eq!(get(process.addr(), path).await.status, 200);
    }
    process.signal("TERM");
    assert_eq!(process.wait(PATIENCE), Some(0));
    process.wait_for_line("stopped");
    let lines: Vec<serde_json::Value> = process
        .output()
        .lines()
        .map(|l| serde_json::from_str(l).unwrap())
        .collect();
    let access: Vec<_> = lines
        .iter()
        .filter(|l| l["target"] == "dgate::access")
        .collect();
    assert_eq!(access.len(), 2, "{}", process.output());
    assert!(
        access
            .iter()
            .all(|l| l["status"] == 200 && l["route"] == "all"),
        "{access:?}"
    );
}

#[tokio::test]
async fn healthcheck_reports_readiness() {
    let process = Place::new().file("dgate.yaml", LISTEN).serve(&[]);
    let url = format!("http://{}", process.admin_addr());
    let place = Place::new();
    assert_eq!(place.run(&["healthcheck", "--admin", &url]).code, Some(0));
    let by_variable = Place::new().variable("DGATE_ADMIN_API", &url);
    assert_eq!(by_variable.run(&["healthcheck"]).code, Some(0));
    drop(process);
    let done = place.run(&["healthcheck", "--admin", &url]);
    assert_eq!(done.code, Some(1), "{done:?}");
    assert!(
        done.stderr.starts_with("dgate: ") && done.stderr.contains("hint: "),
        "{done:?}"
    );
}

#[test]
fn help_matches_the_golden_file() {
    let place = Place::new();
    let mut help = String::new();
    for args in [
        &["--help"][..],
        &["serve", "--help"],
        &["check", "--help"],
        &["module", "--help"],
        &["module", "types", "--help"],
        &["module", "run", "--help"],
        &["module", "test", "--help"],
        &["dev", "--help"],
        &["list", "--help"],
        &["get", "--help"],
        &["put", "--help"],
        &["patch", "--help"],
        &["delete", "--help"],
        &["plugin", "--help"],
        &["plugin", "add", "--help"],
        &["plugin", "set", "--help"],
        &["plugin", "remove", "--help"],
        &["credential", "list", "--help"],
        &["credential", "add", "--help"],
        &["credential", "remove", "--help"],
        &["apply", "--help"],
        &["diff", "--help"],
        &["rollout", "--help"],
        &["rollout", "start", "--help"],
        &["rollout", "list", "--help"],
        &["rollout", "status", "--help"],
        &["rollout", "watch", "--help"],
        &["rollout", "pause", "--help"],
        &["rollout", "resume", "--help"],
        &["rollout", "promote", "--help"],
        &["rollout", "abort", "--help"],
        &["revisions", "--help"],
        &["rollback", "--help"],
        &["export", "--help"],
        &["logs", "--help"],
        &["status", "--help"],
        &["stats", "--help"],
        &["healthcheck", "--help"],
        &["completions", "--help"],
        &["man", "--help"],
    ] {
        let done = place.run(args);
        assert_eq!((done.code, done.stderr.as_str()), (Some(0), ""), "{done:?}");
        help += &format!("$ dgate {}\n{}\n", args.join(" "), done.stdout);
    }
    let golden = Path::new(env!("CARGO_MANIFEST_DIR")).join("golden/help.txt");
    if std::env::var_os("DGATE_BLESS").is_some() {
        std::fs::write(&golden, &help).unwrap();
    }
    let known = std::fs::read_to_string(&golden).unwrap_or_default();
    assert_eq!(
        help, known,
        "if it is meant so: DGATE_BLESS=1 cargo nextest run -p dgate-tests help"
    );
}

#[test]
fn version_completions_and_usage_errors_have_their_exit_codes() {
    let place = Place::new();
    let done = place.run(&["--version"]);
    assert_eq!(
        (done.code, done.stdout),
        (Some(0), format!("dgate {}\n", env!("CARGO_PKG_VERSION")))
    );
    for shell in ["bash", "zsh", "fish"] {
        let done = place.run(&["completions", shell]);
        assert!(
            done.code == Some(0) && done.stdout.contains("healthcheck"),
            "{done:?}"
        );
    }
    for args in [&["sevre"][..], &[], &["serve", "--nonsense"], &["check"]] {
        let done = place.run(args);
        assert_eq!((done.code, done.stdout.as_str()), (Some(2), ""), "{done:?}");
    }
}

#[test]
fn waiting_for_the_storage_is_logged_and_can_be_interrupted() {
    let file = |text: &str| format!("{LISTEN}storage: {{ path: {text} }}\n");
    let holder = Place::new()
        .file("dgate.yaml", &file("data, lock_timeout: 1s"))
        .serve(&[]);
    holder.wait_for_line("storage.lock_timeout (1s) is below proxy.shutdown_timeout");
    let path = holder.place().path().join("data").display().to_string();
    for signal in ["TERM", "INT"] {
        let mut waiting = Place::new().file("dgate.yaml", &file(&path)).begin(&[]);
        let line = waiting.wait_for_line("waiting for process");
        assert!(line.contains(&path), "{line}");
        waiting.signal(signal);
        // Much earlier than `storage.lock_timeout`.
        assert_eq!(waiting.wait(PATIENCE / 2), Some(0), "{}", waiting.output());
    }
}

#[test]
fn check_and_serve_reject_missing_and_mismatched_tls_files() {
    let key = || rcgen::KeyPair::generate().unwrap();
    let (one, other) = (key(), key());
    let params = rcgen::CertificateParams::new(["localhost".to_owned()]).unwrap();
    let place = Place::new()
        .file("c.pem", &params.self_signed(&one).unwrap().pem())
        .file("other.pem", &other.serialize_pem());
    for (key, line) in [
        ("absent.pem", "No such file"),
        ("other.pem", "certificate: "),
    ] {
        let tls = format!("cert_file: c.pem\n    key_file: {key}\n");
        let proxy = format!("version: 1\nproxy:\n  tls:\n    listen: '127.0.0.1:0'\n    {tls}");
        let admin =
            format!("version: 1\nproxy: {{ listen: '127.0.0.1:0' }}\nadmin:\n  tls:\n    {tls}");
        for (text, at) in [(proxy, "dgate.yaml:6:15: "), (admin, "dgate.yaml:6:15: ")] {
            place.write("dgate.yaml", &text);
            for args in [&["check", "dgate.yaml"][..], &["serve"]] {
                let done = place.run(args);
                assert_eq!(done.code, Some(78), "{done:?}");
                for part in [at, key, line] {
                    assert!(done.stderr.contains(part), "{part} in {}", done.stderr);
                }
            }
        }
    }
}

#[test]
fn check_recognises_misspelt_bundles() {
    let place = Place::new().file("b.yaml", "servces: []\n");
    let done = place.run(&["check", "b.yaml"]);
    assert_eq!(done.code, Some(78), "{done:?}");
    assert!(done.stderr.contains("did you mean `services`"), "{done:?}");
}

#[tokio::test]
async fn healthcheck_hides_responses_of_other_servers() {
    let upstream = TestUpstream::echo();
    let process = Process::start(json!({"resources": proxy_to(upstream.url())}));
    let other = format!("http://{}/nothing", process.admin_addr());
    let done = Place::new().run(&["healthcheck", "--admin", &other]);
    assert_eq!(done.code, Some(1), "{done:?}");
    assert!(
        done.stderr.contains("the response is 404") && done.stderr.contains("--admin"),
        "{done:?}"
    );
}

#[test]
fn reports_incomplete_json_in_variables_without_repeating_it() {
    let key = "k3y-of-the-gate-42";
    let auth = format!(r#"{{"type": "key", "keys": [{{"name": "ci", "key": "{key}"}}]"#);
    let plugins = format!(r#"[{{"name": "jwt", "config": {{"secret": "{key}"}}"#);
    let admin = format!(r#"{{"auth": {auth}"#);
    for (name, value) in [
        ("DGATE_ADMIN__AUTH", auth.as_str()),
        ("DGATE_ADMIN__AUTH", &auth[1..]),
        ("DGATE_ADMIN", &admin),
        ("DGATE_ADMIN__AUTH__KEYS", key),
        ("DGATE_PROXY__PLUGINS", &plugins),
        (
            "DGATE_RESOURCES",
            &format!(r#"{{"secrets": [{{"name": "s", "data": "{key}"}}"#),
        ),
    ] {
        let place = Place::new()
            .file("dgate.yaml", LISTEN)
            .variable(name, value);
        let done = place.run(&["serve"]);
        assert_eq!(done.code, Some(78), "{done:?}");
        assert!(done.stderr.contains(name), "{done:?}");
        assert!(!done.stderr.contains("k3y"), "{done:?}");
    }
}

#[test]
fn errors_do_not_repeat_addresses_with_passwords() {
    for address in [
        "http://ops:hunter2@127.0.0.1:9080",
        "ops:hunter2@gate",
        "http//hunter2",
    ] {
        let place = Place::new().variable("DGATE_ADMIN_API", address);
        for args in [
            &["list", "routes"][..],
            &["healthcheck"],
            &["list", "--help"],
        ] {
            let done = place.run(args);
            let said = done.stdout + &done.stderr;
            assert!(
                said.contains("--admin") && !said.contains("hunter2"),
                "{said}"
            );
        }
    }
}

#[test]
fn check_warns_about_an_insecure_admin_api() {
    let jwt = json!({"type": "jwt", "algorithm": "RS256", "jwks_url": "https://login.test/keys"});
    let mut whole = jwt.clone();
    whole["audience"] = json!("gate");
    let tls = json!({"cert_file": "c.pem", "key_file": "k.pem"});
    for (admin, warns) in [
        (json!({"auth": jwt}), Some("audience")),
        (json!({"auth": whole}), None),
        (
            json!({"auth": whole, "listen": "0.0.0.0:9080"}),
            Some("admin.tls"),
        ),
        (
            json!({"auth": whole, "listen": "0.0.0.0:9080", "tls": tls}),
            None,
        ),
    ] {
        let key = rcgen::KeyPair::generate().unwrap();
        let params = rcgen::CertificateParams::new(["localhost".to_owned()]).unwrap();
        let text = json!({"version": 1, "admin": admin}).to_string();
        let place = Place::new()
            .file("c.pem", &params.self_signed(&key).unwrap().pem())
            .file("k.pem", &key.serialize_pem())
            .file("dgate.json", &text);
        let done = place.run(&["check", "dgate.json"]);
        assert_eq!(done.code, Some(0), "{done:?}");
        assert_eq!(done.stderr.contains("warning"), warns.is_some(), "{done:?}");
        let warns = warns.unwrap_or("dgate.json: ok");
        assert!(done.stderr.contains(warns), "{done:?}");
    }
}

#[test]
fn warns_of_a_max_uri_without_effect() {
    for (limit, warns) in [("65534", false), ("1MiB", true)] {
        let text = format!("version: 1\nproxy: {{ limits: {{ max_uri: {limit} }} }}\n");
        let done = Place::new()
            .file("dgate.yaml", &text)
            .run(&["check", "dgate.yaml"]);
        assert_eq!(
            (done.code, done.stderr.contains("65,534")),
            (Some(0), warns),
            "{done:?}"
        );
    }
}

#[test]
fn names_a_nul_in_the_source_of_a_module() {
    let text = r#"version: 1
resources:
  namespaces: [{ name: default }]
  modules: [{ name: m, type: javascript, source: "export const requestHandler = () => 'a\0';" }]
"#;
    let done = Place::new()
        .file("dgate.yaml", text)
        .run(&["check", "dgate.yaml"]);
    assert!(done.stderr.contains("contains a NUL character"), "{done:?}");
}
