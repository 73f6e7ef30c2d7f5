//! Warnings of `dgate check` about valid settings.

use dgate_tests::process::TestDir;
use serde_json::json;

#[test]
fn check_warns_about_settings_unsafe_in_public() {
    let open_config = r#"version: 1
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
    // Together, the two /1 networks cover all IPv4 addresses.
    let self_signed_config = "version: 1\nproxy:\n  trusted_proxies: [0.0.0.0/1, 128.0.0.0/1]\n  tls: { listen: ':1', self_signed: true }\n";
    let dir = TestDir::new()
        .file("open.yaml", open_config)
        .file("signed.yaml", self_signed_config)
        .file(
            "safe.yaml",
            "version: 1\nproxy:\n  trusted_proxies: [10.0.0.0/8]\n",
        );
    let output = dir.run(&["check", "open.yaml", "signed.yaml", "safe.yaml"]);
    assert_eq!(output.code, Some(0), "{output:?}");
    let lines: Vec<_> = output.stderr.lines().collect();
    for (position, expected_text) in [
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
        let is_expected = |line: &&&str| line.starts_with(position) && line.contains(expected_text);
        assert_eq!(
            lines.iter().filter(is_expected).count(),
            1,
            "{position} {expected_text}: {output:?}"
        );
    }
    // The total shows that `safe.yaml` causes no warning.
    let warnings = lines.iter().filter(|line| line.contains(": warning: "));
    assert_eq!(warnings.count(), 12, "{output:?}");
}

#[test]
fn check_warns_about_insecure_admin_api() {
    let auth = json!({"type": "key", "keys": [{"name": "ops", "key": "a-key-of-16-characters"}]});
    let tls = json!({"cert_file": "c.pem", "key_file": "k.pem"});
    // A public listener should have TLS.
    for (admin, warning) in [
        (json!({"auth": auth}), None),
        (
            json!({"auth": auth, "listen": "0.0.0.0:9080"}),
            Some("admin.tls"),
        ),
        (
            json!({"auth": auth, "listen": "0.0.0.0:9080", "tls": tls}),
            None,
        ),
    ] {
        let key = rcgen::KeyPair::generate().unwrap();
        let params = rcgen::CertificateParams::new(["localhost".to_owned()]).unwrap();
        let text = json!({"version": 1, "admin": admin}).to_string();
        let dir = TestDir::new()
            .file("c.pem", &params.self_signed(&key).unwrap().pem())
            .file("k.pem", &key.serialize_pem())
            .file("dgate.json", &text);
        let output = dir.run(&["check", "dgate.json"]);
        assert_eq!(output.code, Some(0), "{output:?}");
        if let Some(expected_text) = warning {
            assert!(output.stderr.contains("warning"), "{output:?}");
            assert!(output.stderr.contains(expected_text), "{output:?}");
        } else {
            assert!(!output.stderr.contains("warning"), "{output:?}");
            assert!(output.stderr.contains("dgate.json: ok"), "{output:?}");
        }
    }
}

#[test]
fn warns_about_ineffective_max_uri() {
    // Request targets above 65,534 bytes are always rejected, so a higher limit has no effect.
    for (limit, warns) in [("65534", false), ("1MiB", true)] {
        let text = format!("version: 1\nproxy: {{ limits: {{ max_uri: {limit} }} }}\n");
        let output = TestDir::new()
            .file("dgate.yaml", &text)
            .run(&["check", "dgate.yaml"]);
        assert_eq!(
            (output.code, output.stderr.contains("65,534")),
            (Some(0), warns),
            "{output:?}"
        );
    }
}
