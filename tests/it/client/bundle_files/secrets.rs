//! Tests of how `diff` hides variables, and of sensitive fields whose variables are not set.

use super::*;

/// All output of a diff that hides variables, as a table and as JSON.
fn masked_diff_output(dir: &TestDir, exit_code: i32) -> [String; 2] {
    ["table", "json"].map(|format| {
        let args = ["diff", "--prune", "-f", "a.yaml", "-o", format];
        let output = assert_exit_code(dir.run(&args), exit_code);
        output.stdout + &output.stderr
    })
}

#[test]
fn diff_hides_both_sides_of_changed_value() {
    let gateway = gateway();
    let service_yaml = |urls: &str| format!("services: [{{name: s, urls: {urls}}}]\n");
    let route_yaml = "routes: [{name: gone, paths: ['/${TOKEN}'], service: s}]";
    let old = client(&gateway).env("TOKEN", "old-token").file(
        "a.yaml",
        &(service_yaml("['http://127.0.0.1:9/${TOKEN}']") + route_yaml),
    );
    assert_succeeds(&old, &["apply", "-f", "a.yaml"]);
    let dir = client(&gateway).env("TOKEN", "new-token");

    // The URL keeps its position, moves in the list, or changes to the `{url, weight}` form.
    // The route `gone` is pruned, so its old value is part of the diff too.
    for urls in [
        "['http://127.0.0.1:9/${TOKEN}']",
        "['http://127.0.0.1:8', 'http://127.0.0.1:9/${TOKEN}']",
        "[{url: 'http://127.0.0.1:9/${TOKEN}', weight: 2}]",
    ] {
        dir.write("a.yaml", &service_yaml(urls));
        for output in masked_diff_output(&dir, 0) {
            assert!(
                output.contains("${TOKEN} (old value)") && output.contains("default/gone"),
                "{output}"
            );
            assert!(!output.contains("-token"), "{output}");
        }
    }

    for command in [&["apply"][..], &["rollout", "start"]] {
        let dry_run = [command, &["--dry-run", "-o", "json", "-f", "a.yaml"]].concat();
        let output = assert_succeeds(&dir, &dry_run);
        assert!(!output.contains("-token"), "{output}");
    }
    let shown = assert_succeeds(&dir, &["diff", "--show-variables", "-f", "a.yaml"]);
    assert!(shown.contains("new-token"));
}

#[test]
fn diff_hides_a_secret_whose_variable_has_left_the_files() {
    let gateway = gateway();
    let files = |value: &str| {
        format!(
            "modules: [{{name: m, source: 'export const requestHandler = () => 1;', env: {{PAY: '{value}'}}}}]
routes: [{{name: r, paths: [/], plugins: [{{name: mock, config: {{headers: {{x-api-key: '{value}'}}}}}}]}}]"
        )
    };
    let dir = client(&gateway).env("TOKEN", "old-token");
    dir.write("a.yaml", &files("${TOKEN}"));
    assert_succeeds(&dir, &["apply", "-f", "a.yaml"]);
    dir.write("a.yaml", &files("literal"));
    for output in masked_diff_output(&dir, 0) {
        assert!(output.contains("(old value)"), "{output}");
        assert!(!output.contains("old-token"), "{output}");
    }
}

#[test]
fn hides_a_removed_variable_that_is_still_set() {
    let gateway = gateway();
    let dir = client(&gateway).env("HOOK", "old-token");
    let bundle =
        |path: &str| format!("services: [{{name: s, urls: ['http://127.0.0.1:9/{path}']}}]");
    dir.write("a.yaml", &bundle("${HOOK}"));
    assert_succeeds(&dir, &["apply", "-f", "a.yaml"]);
    dir.write("a.yaml", &bundle("literal"));
    dir.write("s.yaml", "urls: ['http://127.0.0.1:9/literal']");
    for (line, expected) in [
        ("diff -f a.yaml", ":9/${HOOK}"),
        ("apply -f a.yaml --dry-run -o json", ":9/${HOOK}"),
        ("put service s -f s.yaml --dry-run", ":9/${HOOK}"),
        ("patch service s -f s.yaml", "`urls`: 1 of its items"),
    ] {
        let args: Vec<_> = line.split(' ').collect();
        let output = assert_exit_code(dir.run(&args), 0);
        let output = output.stdout + &output.stderr;
        assert!(
            output.contains(expected) && !output.contains("old-token"),
            "{line}: {output}"
        );
    }
}

#[test]
fn diff_hides_only_fields_with_variables() {
    let gateway = gateway();
    let service_yaml = |tag: &str| {
        format!(
            "services: [{{name: 'x-${{X}}', urls: [{{url: 'http://127.0.0.1:1', weight: '${{ONE}}'}}], tags: [{tag}]}}]"
        )
    };
    // The values `a` and `1` also occur in the tags and the URL, where they must not be hidden.
    let dir = client(&gateway)
        .env("X", "a")
        .env("ONE", "1")
        .file("a.yaml", &service_yaml("a1"));
    assert_succeeds(&dir, &["apply", "-f", "a.yaml"]);
    dir.write("a.yaml", &service_yaml("banana1"));
    let change = &json_output(&dir, &["diff", "--hide-variables", "-f", "a.yaml"])["changes"][0];
    assert_eq!(change["key"], "default/x-${X}");
    for (side, tag) in [("before", "a1"), ("after", "banana1")] {
        assert_eq!(
            change[side]["urls"],
            json!([{"url": "http://127.0.0.1:1", "weight": "${ONE}"}])
        );
        assert_eq!(change[side]["tags"], json!([tag]));
    }
}

#[test]
fn diff_hides_values_in_all_output() {
    let gateway = gateway();
    // A long value with line breaks is hidden even if the output escapes or shortens it.
    let token = "s3cr3t\n".repeat(40);
    let documents =
        "collections: [{name: c}]\ndocuments: [{collection: c, id: a, data: {key: '${TOKEN}'}}]";
    let dir = client(&gateway).env("TOKEN", &token).env("PIN", "k9z");
    // The value appears in a valid change, and in two validation errors.
    for (text, exit_code, placeholder) in [
        (documents, 0, "${TOKEN}"),
        (
            "services: [{name: s, urls: ['http://127.0.0.1:9'], protocol: '${TOKEN}'}]",
            78,
            "${TOKEN}",
        ),
        (
            "routes: [{name: r, paths: [/], service: '${PIN}'}]",
            78,
            "${PIN}",
        ),
    ] {
        dir.write("a.yaml", text);
        for output in masked_diff_output(&dir, exit_code) {
            assert!(
                output.contains(placeholder)
                    && !output.contains("s3cr3t")
                    && !output.contains("k9z"),
                "{output}"
            );
        }
    }
}

fn assert_read_only_commands_warn_about_unset_variables(dir: &TestDir) {
    for args in [&["check", "a.yaml"][..], &["diff", "-f", "a.yaml"]] {
        let message = assert_exit_code(dir.run(args), 0).stderr;
        let warnings = ["a.yaml:2:27: warning: `data`", "`DATA`", "`ANN`", "`TLS`"];
        assert!(
            warnings.iter().all(|word| message.contains(word)),
            "{message}"
        );
    }
}

fn assert_diff_lists_resources_with_unset_variables(dir: &TestDir) {
    assert_eq!(
        changed_keys(dir, &["diff", "-f", "a.yaml"]),
        ["default/ann", "default/d", "default/r", "default/s"]
    );
}

fn assert_apply_rejects_unset_variables(dir: &TestDir) {
    assert_fails(
        dir,
        &["apply", "-f", "a.yaml"],
        78,
        &["`DATA` is not set: ask ops", "`TLS`"],
    );
}

#[test]
fn only_apply_requires_variables_of_sensitive_fields() {
    let gateway = gateway();
    let certificate = rcgen::generate_simple_self_signed(["shop.test".to_owned()]).unwrap();
    let text = "namespaces: [{name: default}]\nsecrets: [{name: s, data: '${DATA:?ask ops}'}]\n\
        consumers: [{name: ann, credentials: [{key: 'literal-0123456789'}, {key: '${ANN}'}]}]\n\
        domains: [{name: d, patterns: [shop.test], cert_file: cert.pem, key: '${TLS}'}]\n\
        routes: [{name: r, paths: [/], plugins: [{name: mock, config: {body: '${secret:s}'}}]}]\n";
    let dir_with_files = || {
        client(&gateway)
            .file("a.yaml", text)
            .file("cert.pem", &certificate.cert.pem())
    };
    // GitHub passes an empty string for a secret that it withholds.
    let without_secrets = dir_with_files().env("ANN", "");
    assert_read_only_commands_warn_about_unset_variables(&without_secrets);
    assert_diff_lists_resources_with_unset_variables(&without_secrets);
    assert_apply_rejects_unset_variables(&without_secrets);

    // Once the real values are stored, a diff without them finds no change.
    let with_secrets = dir_with_files()
        .env("DATA", "data")
        .env("ANN", "0123456789abcdef")
        .env("TLS", &certificate.signing_key.serialize_pem());
    assert_succeeds(&with_secrets, &["apply", "-f", "a.yaml"]);
    assert!(changed_keys(&without_secrets, &["diff", "-f", "a.yaml"]).is_empty());

    // The skipped credentials do not count as removed from an owner's files.
    assert_succeeds(&with_secrets, &["apply", "--owner=git", "-f", "a.yaml"]);
    assert!(changed_keys(&without_secrets, &["diff", "--owner=git", "-f", "a.yaml"]).is_empty());
}

#[test]
fn every_command_requires_variables_of_non_sensitive_fields() {
    let gateway = gateway();
    let dir = client(&gateway);
    dir.write(
        "a.yaml",
        "secrets: [{name: s, data: '${DATA}', tags: ['${TAG}']}]",
    );
    assert_all_reject(&dir, &["a.yaml"], &["`TAG` is not set"]);
}

#[test]
fn diff_hides_values_in_local_errors() {
    let gateway = gateway();
    let dir = client(&gateway)
        .env("TOKEN", "s3cr3t-token")
        .env("PIN", "k9z")
        .file("empty.yaml", "{}");
    // Each file is invalid, and its error would quote the value of a variable.
    let file_args = &["-f", "a.yaml"][..];
    for (text, args) in [
        (
            "services: [{name: s, urls: ['http://127.0.0.1:9'], protocol: '${TOKEN}'}]\nroutes: {}",
            file_args,
        ),
        ("modules: [{name: m, source_file: '${TOKEN}'}]", file_args),
        (
            "routes: [{name: 'r${PIN}', paths: [/], service: 'x${PIN}'}]",
            file_args,
        ),
        (
            "services: [{name: '${TOKEN}'}]",
            &["-f", "empty.yaml", "--overlay", "a.yaml"][..],
        ),
        (
            "version: 1\nlog: {level: '${TOKEN}'}",
            &["-c", "a.yaml"][..],
        ),
    ] {
        dir.write("a.yaml", text);
        let output = assert_exit_code(
            dir.run(&[&["diff", "--hide-variables", "-o", "json"], args].concat()),
            78,
        );
        let message = output.stdout + &output.stderr;
        assert!(
            message.contains("${") && !message.contains("s3cr3t") && !message.contains("k9z"),
            "{message}"
        );
    }
}

#[test]
fn hides_private_key_given_as_path() {
    let dir = TestDir::new()
        .env(
            "KEY",
            "-----BEGIN PRIVATE KEY-----\ns3cr3t\n-----END PRIVATE KEY-----",
        )
        .file(
            "a.yaml",
            "domains: [{name: d, patterns: [a.test], key_file: '${KEY}'}]",
        );
    let message = assert_exit_code(dir.run(&["check", "a.yaml"]), 78).stderr;
    assert!(
        message.contains("use `key`") && !message.contains("s3cr3t"),
        "{message}"
    );
}

#[test]
fn dry_run_of_one_resource_hides_variables() {
    let gateway = gateway();
    let file = "urls: ['http://127.0.0.1:9/${TOKEN}']";
    let old = client(&gateway)
        .env("TOKEN", "old-token")
        .file("s.yaml", file);
    assert_succeeds(&old, &["put", "service", "s", "-f", "s.yaml"]);
    assert_succeeds(&old, &["put", "route", "r", "paths=/", "service=s"]);

    let dir = client(&gateway)
        .env("TOKEN", "new-token")
        .file("s.yaml", file);
    let dry_run = |command: &str, code: i32| {
        let line = format!("{command} -f s.yaml --dry-run");
        let args: Vec<_> = line.split(' ').collect();
        let output = assert_exit_code(dir.run(&args), code);
        output.stdout + &output.stderr
    };
    for command in [
        "put service s",
        "patch service s",
        "put service s --rollout",
        "patch service s --rollout",
    ] {
        let output = dry_run(command, 0);
        assert!(
            output.contains("${TOKEN} (old value)") && !output.contains("-token"),
            "{command}: {output}"
        );
    }

    dir.write(
        "s.yaml",
        "urls: ['http://127.0.0.1:9']\nprotocol: '${TOKEN}'",
    );
    let output = dry_run("put service s", 78);
    assert!(!output.contains("-token"), "{output}");
    let output = dry_run("put service s protocol=h2c", 0);
    assert!(output.contains("protocol: h2c"), "{output}");
}

#[test]
fn diff_hides_old_value_of_renamed_or_removed_field() {
    let gateway = gateway();
    let route_yaml = |fields: &str| {
        format!(
            "services: [{{name: s, urls: ['http://127.0.0.1:9'], tags: ['${{TAG}}']}}]\nroutes: [{{name: r, paths: [/], service: s, {fields}}}]"
        )
    };
    let before = route_yaml("headers: {x-old: '${TOKEN}'}, plugins: [compress]");
    let old = client(&gateway)
        .env("TAG", "t")
        .env("TOKEN", "old-token")
        .file("a.yaml", &before);
    assert_succeeds(&old, &["apply", "-f", "a.yaml"]);

    let dir = client(&gateway).env("TAG", "t").env("TOKEN", "new-token");
    for fields in ["headers: {x-new: '${TOKEN}'}", "priority: 1"] {
        dir.write("a.yaml", &route_yaml(fields));
        for output in masked_diff_output(&dir, 0) {
            assert!(!output.contains("-token"), "{output}");
            assert!(
                output.contains("x-old") && output.contains("compress"),
                "{output}"
            );
        }
    }
}
