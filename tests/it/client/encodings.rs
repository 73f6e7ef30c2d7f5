//! Tests of files as editors and shells save them: with byte order marks, in UTF-16, and with other
//! line ends.

use super::*;
use dgate_tests::client::{get, send_raw};

const BUNDLE: &str = "routes:\n  - name: hello\n    paths: [/hello/:id]\n    plugins:\n      - name: mock\n        \
                      config:\n          body: |\n            grüß\n            dich\n";

fn utf16(text: &str, to_bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
    text.encode_utf16().flat_map(to_bytes).collect()
}

/// Returns `text` in UTF-8 with and without a byte order mark (BOM), and in UTF-16 with one.
fn encodings(text: &str) -> Vec<Vec<u8>> {
    let with_bom = format!("\u{feff}{text}");
    vec![
        text.into(),
        with_bom.clone().into(),
        utf16(&with_bom, u16::to_le_bytes),
        utf16(&with_bom, u16::to_be_bytes),
    ]
}

/// Returns `text` in each supported encoding, with each kind of line ending.
fn all_representations(text: &str) -> Vec<Vec<u8>> {
    let with_line_ending = |end| encodings(&text.replace('\n', end));
    ["\n", "\r\n", "\r"]
        .into_iter()
        .flat_map(with_line_ending)
        .collect()
}

fn write_bytes(dir: &TestDir, name: &str, bytes: &[u8]) {
    std::fs::write(dir.path().join(name), bytes).unwrap();
}

#[test]
fn reads_bundle_in_every_encoding() {
    let gateway = gateway();
    let dir = client(&gateway).file("a.yaml", BUNDLE);
    assert_succeeds(&dir, &["apply", "-f", "a.yaml"]);
    // The warning about `:id` and the `diff` must be the same for every encoding.
    let utf8_warnings = assert_exit_code(dir.run(&["check", "a.yaml"]), 0).stderr;
    assert!(
        utf8_warnings.contains("did you mean `{id}`"),
        "{utf8_warnings}"
    );
    for bytes in all_representations(BUNDLE) {
        write_bytes(&dir, "a.yaml", &bytes);
        assert_eq!(
            assert_exit_code(dir.run(&["check", "a.yaml"]), 0).stderr,
            utf8_warnings,
            "{bytes:x?}"
        );
        assert_succeeds(&dir, &["diff", "-f", "a.yaml", "--exit-code"]);
    }
}

#[test]
fn module_run_reads_config_in_every_encoding() {
    let module = "export const requestHandler = (ctx) => new Response(ctx.config.word);";
    let dir = TestDir::new().file("m.js", module);
    for bytes in encodings("word: grüß\r\n") {
        write_bytes(&dir, "c.yaml", &bytes);
        let response = assert_succeeds(&dir, &["module", "run", "m.js", "--config", "@c.yaml"]);
        assert!(response.contains("grüß"), "{bytes:x?}: {response}");
    }
}

#[test]
fn reports_same_error_position_in_every_encoding() {
    for (name, text, position) in [
        ("a.yaml", "version: 1\nproxy:\n  listne: 1\n", "a.yaml:3:3"),
        ("a.toml", "version = 1\n[proxy]\nlistne = 1\n", "a.toml:3:1"),
        ("a.json", "{\"version\": 1,\n\"proxi\": 1}\n", "a.json:2:1"),
    ] {
        let dir = TestDir::new();
        for bytes in all_representations(text) {
            write_bytes(&dir, name, &bytes);
            let message = assert_exit_code(dir.run(&["check", name]), 78).stderr;
            assert!(message.starts_with(position), "{bytes:x?}: {message}");
        }
    }
}

#[test]
fn names_unsupported_encodings() {
    let gateway = gateway();
    let dir = client(&gateway);

    // Latin-1, UTF-32, UTF-16 with an odd number of bytes, and UTF-16 without a mark.
    for (bytes, cause) in [
        (&b"a: 1\nb: gr\xfc\xdf\n"[..], "not UTF-8"),
        (&b"\xff\xfe\0\0a\0\0\0"[..], "is UTF-32"),
        (&b"\xff\xfea\0:\0 "[..], "starts as UTF-16"),
        (&b"a\0:\0 \0b\0"[..], "UTF-16 without a byte order mark"),
        (&b"\0a\0:\0 \0b"[..], "UTF-16 without a byte order mark"),
    ] {
        write_bytes(&dir, "a.yaml", bytes);
        let expected = ["a.yaml", cause, "save the file as UTF-8"];
        // For `apply`, the file is an invalid configuration (78). For `put`, it is a value that
        // cannot be read, which is an ordinary failure (1).
        assert_fails(&dir, &["apply", "-f", "a.yaml"], 78, &expected);
        assert_fails(&dir, &["put", "secret", "s", "data=@a.yaml"], 1, &expected);
    }
}

#[test]
fn rejects_byte_order_mark_inside_file() {
    for (text, expected) in [
        (
            "version: 1\r\n\u{feff}log: {}\r\n",
            "a.yaml:2:1: the line starts with a byte order mark",
        ),
        (
            "\u{feff}\u{feff}version: 1\n",
            "a.yaml:1:1: the text has two byte order marks",
        ),
    ] {
        let dir = TestDir::new().file("a.yaml", text);
        let message = assert_exit_code(dir.run(&["check", "a.yaml"]), 78).stderr;
        assert!(message.starts_with(expected), "{message}");
    }
}

#[test]
fn parse_error_explains_copy_paste_artifacts() {
    for (name, text, cause) in [
        (
            "a.yaml",
            "version:\u{a0}1\nlog:\n  level: info\n",
            "line 1 has a no-break space",
        ),
        (
            "a.toml",
            "version =\u{a0}1\n",
            "line 1 has a no-break space",
        ),
        ("a.yaml", "```yaml\nversion: 1\n```\n", "Markdown"),
        (
            "a.json",
            "// Production\n{\"version\": 1}\n",
            "JSON has no comments",
        ),
        // UTF-16 text appended to a UTF-8 file.
        ("a.yaml", "version: 1\nl\0o\0g\0:\0", "UTF-16"),
    ] {
        let message =
            assert_exit_code(TestDir::new().file(name, text).run(&["check", name]), 78).stderr;
        assert!(message.contains(cause), "{message}");
    }
}

#[tokio::test]
async fn admin_api_decodes_bodies_like_files() {
    let gateway = gateway();
    for bytes in all_representations("{\"tags\":\n[\"grüß\"]}\n") {
        let head = format!(
            "PUT /api/v1/namespace/shop HTTP/1.1\r\nHost: localhost\r\nContent-Length: {}\r\n\r\n",
            bytes.len()
        );
        let response = send_raw(gateway.admin_addr(), [head.as_bytes(), &bytes[..]].concat()).await;
        assert_eq!(
            response.json()["tags"],
            json!(["grüß"]),
            "{}",
            response.text()
        );
    }
}

#[tokio::test]
async fn reads_key_files_in_every_encoding() {
    let gateway = Process::start(json!({"resources": {
        "consumers": [{"name": "ann"}],
        "routes": [{"name": "all", "paths": ["/**"], "plugins": [{"name": "key-auth"}, {"name": "mock"}]}],
    }}));
    let dir = client(&gateway);
    for (index, line_ending) in ["", "\n", "\r\n"].into_iter().enumerate() {
        for encoding in 0..encodings("").len() {
            // Each round has its own key, so that an earlier round cannot authenticate the request.
            let key = format!("a-key-that-is-long-enough-{index}-{encoding}");
            write_bytes(
                &dir,
                "key",
                &encodings(&format!("{key}{line_ending}"))[encoding],
            );
            assert_succeeds(&dir, &["credential", "add", "ann", "key=@key"]);
            let request = format!("GET / HTTP/1.1\r\nHost: h\r\napikey: {key}\r\n\r\n");
            assert_eq!(send_raw(gateway.addr(), request).await.status, 200, "{key}");
        }
    }
}

const PUT_SECRET: [&str; 4] = ["put", "secret", "s", "data=@s"];

/// Stores `token` and a line break as the secret. That is probably a mistake, so a warning follows.
fn put_token_with_line_break(dir: &TestDir, token: &str) {
    dir.write("s", &format!("{token}\r\n"));
    let message = assert_exit_code(dir.run(&PUT_SECRET), 0).stderr;
    assert!(message.contains("ends with a line break"), "{message}");
}

#[tokio::test]
async fn secret_file_loses_bom_but_keeps_line_breaks() {
    let mock = json!({"name": "mock", "config": {"body": "${secret:s}"}});
    let gateway = Process::start(json!({"storage": {}, "resources": {
        "secrets": [{"name": "s", "data": "old"}],
        "routes": [{"name": "all", "paths": ["/**"], "plugins": [mock]}],
    }}));
    let dir = client(&gateway);
    for (index, bytes) in encodings("one\r\ntwo\r\n").iter().enumerate() {
        // Another value first, so that the response cannot come from the previous round.
        put_token_with_line_break(&dir, &format!("token{index}"));
        write_bytes(&dir, "s", bytes);
        // Values with several lines, such as PEM, normally end with a line break, so this one
        // causes no warning.
        assert_eq!(assert_exit_code(dir.run(&PUT_SECRET), 0).stderr, "");
        assert_eq!(get(gateway.addr(), "/").await.text(), "one\r\ntwo\r\n");
    }
}

#[test]
fn reads_backup_and_passphrase_in_utf16() {
    let gateway = gateway();
    let dir = client(&gateway).file("phrase", "a long passphrase\n");
    let phrase = ["--passphrase-file", "phrase"];
    let export = [&["export", "--with-secrets", "-"][..], &phrase[..]].concat();
    let diff = [&["diff", "-f", "backup", "--exit-code"][..], &phrase[..]].concat();

    let backup = format!("\u{feff}{}\r\n", assert_succeeds(&dir, &export).trim());
    write_bytes(&dir, "backup", &utf16(&backup, u16::to_le_bytes));
    let passphrase_with_bom = "\u{feff}a long passphrase\r\n";
    write_bytes(
        &dir,
        "phrase",
        &utf16(passphrase_with_bom, u16::to_le_bytes),
    );

    // `diff` succeeds only if it decrypts the backup and finds it equal to the gateway's state.
    assert_succeeds(&dir, &diff);
}

/// Older releases treated the byte order mark as part of the passphrase.
#[test]
fn accepts_backup_encrypted_with_bom_in_passphrase() {
    let gateway = gateway();
    let dir = client(&gateway);
    let passphrase_with_bom = "\u{feff}a long passphrase\r\n";
    let diff = [
        "diff",
        "-f",
        "backup",
        "--exit-code",
        "--passphrase-file",
        "phrase",
    ];
    // The variable keeps the byte order mark, so this backup is like one of an older release.
    let older = client(&gateway).env("DGATE_BACKUP_PASSPHRASE", passphrase_with_bom.trim_end());
    dir.write(
        "backup",
        &assert_succeeds(&older, &["export", "--with-secrets", "-"]),
    );
    dir.write("phrase", passphrase_with_bom);
    assert_succeeds(&dir, &diff);
}

#[test]
fn keeps_line_endings_in_toml_strings() {
    let text = "data = \"\"\"a\r\nb\"\"\"\r\n";
    let node = dgate::config::parse(text, dgate::config::Format::Toml).unwrap();
    assert_eq!(node.to_json()["data"], "a\r\nb");
}
