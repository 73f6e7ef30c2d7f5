//! Streams as resources: in the commands, the history, backups and rollouts. No test here opens a
//! connection to one.

use super::*;
use dgate_tests::process::ReservedPort;

const BUNDLE: &str = "
services: [{ name: db, urls: ['tcp://127.0.0.1:9'] }]
streams: [{ name: db, ports: [5432], service: db, idle_timeout: 60m }]
";

/// A gateway with the stream and the service `db`, and a folder with their file.
fn with_stream() -> (Process, TestDir) {
    let gateway = gateway();
    let dir = client(&gateway).file("db.yaml", BUNDLE);
    assert_succeeds(&dir, &["apply", "-f", "db.yaml"]);
    (gateway, dir)
}

fn streams(dir: &TestDir) -> Vec<Value> {
    let exported = json_output(dir, &["export"]);
    exported["streams"].as_array().cloned().unwrap_or_default()
}

#[test]
fn a_stream_is_listed_compared_deleted_and_brought_back() {
    let (_gateway, place) = with_stream();
    assert!(assert_succeeds(&place, &["list", "streams"]).contains("5432"));
    let stored = json_output(&place, &["get", "stream", "db"]);
    assert_eq!(stored["idle_timeout"], "60m");
    assert_succeeds(&place, &["diff", "-f", "db.yaml", "--exit-code"]);
    place.write("db.yaml", &BUNDLE.replace("5432", "5433"));
    assert!(assert_succeeds(&place, &["diff", "-f", "db.yaml"]).contains("5433"));

    assert_fails(
        &place,
        &["delete", "service", "db"],
        1,
        &["stream", "default/db"],
    );
    assert_succeeds(&place, &["delete", "stream", "db"]);
    assert_succeeds(&place, &["delete", "service", "db"]);
    assert_succeeds(&place, &["rollback", &stored["revision"].to_string()]);
    assert_eq!(streams(&place)[0]["ports"], json!([5432]));
}

#[test]
fn an_owner_prunes_a_stream_together_with_its_service() {
    let gateway = gateway();
    let kept = "collections: [{ name: kept }]";
    let dir = client(&gateway).file("db.yaml", &format!("{BUNDLE}{kept}"));
    let apply = ["apply", "-f", "db.yaml", "--owner", "data"];
    assert_succeeds(&dir, &apply);
    assert_eq!(json_output(&dir, &["get", "stream", "db"])["owner"], "data");
    dir.write("db.yaml", kept);
    assert_succeeds(&dir, &apply);
    assert_eq!(streams(&dir), [Value::Null; 0]);
}

#[test]
fn a_backup_restores_streams() {
    let (_gateway, dir) = with_stream();
    let passphrase = "six words that nobody would guess";
    let dir = dir.env("DGATE_BACKUP_PASSPHRASE", passphrase);
    let backup = assert_succeeds(&dir, &["export", "--with-secrets", "-"]);
    let other = Process::start(json!({}));
    let restored = client(&other)
        .file("backup", &backup)
        .env("DGATE_BACKUP_PASSPHRASE", passphrase);
    assert_succeeds(&restored, &["apply", "-f", "backup"]);
    assert_eq!(streams(&restored).len(), 1);
    assert_eq!(streams(&restored), streams(&dir));
}

#[test]
fn a_stream_that_cannot_work_is_refused() {
    let (_gateway, place) = with_stream();
    for (fields, says) in [
        (&[][..], "`ports`, `hosts` or both"),
        (
            &["ports:=[1]", "tls=terminate"],
            "`terminate` needs `hosts`",
        ),
        (&["ports:=[0]"], "ports"),
        (&["ports:=[65536]"], "ports"),
        (&["ports:=[1]", "max_connections=0"], "max_connections"),
        (&["ports:=[1]", "idle_timeout=0s"], "`none`"),
    ] {
        let put = [&["put", "stream", "bad", "service=db"], fields].concat();
        let output = place.run(&put);
        assert!(
            output.code != Some(0) && output.stderr.contains(says),
            "{output:?}"
        );
    }
    assert_eq!(streams(&place).len(), 1);
}

#[test]
fn a_rollout_changes_neither_a_stream_nor_its_service() {
    let (_gateway, place) = with_stream();
    let added = BUNDLE.replace("name: db, urls", "name: new, urls");
    for (file, named) in [
        (BUNDLE.replace("5432", "5433"), "stream `default/db`"),
        (BUNDLE.replace(":9'", ":10'"), "service `default/db`"),
        (added, "service `default/new`"),
    ] {
        place.write("next.yaml", &file);
        let start = ["rollout", "start", "-f", "next.yaml"];
        assert_fails(&place, &start, 78, &[named, "two versions"]);
    }

    // The files of a pipeline have everything, so these changes are for everyone at once.
    let changed = BUNDLE.replace("5432", "5433").replace(":9'", ":10'");
    place.write("next.yaml", &changed);
    assert_succeeds(&place, &["apply", "-f", "next.yaml", "--rollout"]);
    assert_succeeds(&place, &["diff", "-f", "next.yaml", "--exit-code"]);
}

#[test]
fn a_port_without_a_listener_gets_a_warning_with_the_real_ones() {
    let reserved = ReservedPort::any();
    let open = reserved.addr().port();
    let mut config = json!({"version": 1, "proxy": {"streams": {"listen": reserved.addr()}}});
    let gateway = Process::start(config.clone());
    let dir = client(&gateway).file("db.yaml", BUNDLE);
    let warning = format!("on port 5432, only on {open}");
    let applied = assert_exit_code(dir.run(&["apply", "-f", "db.yaml"]), 0);
    assert!(applied.stderr.contains(&warning), "{applied:?}");
    let status = json_output(&dir, &["status"]);
    assert!(
        status["problems"].to_string().contains(&warning),
        "{status}"
    );
    let listener =
        json!({"role": "stream", "address": reserved.addr(), "tls": false, "protocols": ["tcp"]});
    assert_eq!(status["listeners"][1], listener);

    dir.write("db.yaml", &BUNDLE.replace("5432", &open.to_string()));
    let applied = assert_exit_code(dir.run(&["apply", "-f", "db.yaml"]), 0);
    assert!(!applied.stderr.contains("listener"), "{applied:?}");

    config["resources"] = json!({
        "services": [{"name": "db", "urls": ["tcp://127.0.0.1:9"]}],
        "streams": [{"name": "db", "ports": [5432], "service": "db"}],
    });
    dir.write("dgate.yaml", &config.to_string());
    let checked = assert_exit_code(dir.run(&["check", "dgate.yaml"]), 0);
    assert!(checked.stderr.contains(&warning), "{checked:?}");
}

#[test]
fn a_stream_listener_needs_an_address_of_its_own_and_a_restart() {
    let clash = "{version: 1, proxy: {listen: '127.0.0.1:81', streams: {listen: '127.0.0.1:81'}}}";
    let checked = TestDir::new()
        .file("dgate.yaml", clash)
        .run(&["check", "dgate.yaml"]);
    assert!(
        checked.stderr.contains("is already in `proxy.listen`"),
        "{checked:?}"
    );

    let gateway = Process::start(json!({}));
    gateway.reload(json!({"proxy": {"streams": {"listen": "127.0.0.1:0"}}}));
    let line = gateway.wait_for_line("proxy.streams.listen");
    assert!(line.contains("restart"), "{line}");
}
