//! Tests of what a service manager sees: the messages on `NOTIFY_SOCKET`, and the result of
//! `dgate reload`.

#![cfg(target_os = "linux")]

use dgate_tests::cli::{assert_exit_code, assert_succeeds, client};
use dgate_tests::client::get;
use dgate_tests::process::{PROCESS_TIMEOUT, Process, TestDir};
use serde_json::{Value, json};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};

const EXIT_INVALID_CONFIG: i32 = 78;

/// A file whose route responds with `body`. `proxy` is the file's `proxy` section.
fn config_text(body: &str, mut proxy: Value) -> String {
    if proxy["listen"].is_null() {
        proxy["listen"] = "127.0.0.1:0".into();
    }
    let route = json!({"name": "all", "paths": ["/**"], "plugins": [{"name": "mock", "config": {"body": body}}]});
    let file = json!({
        "version": 1, "proxy": proxy, "admin": {"listen": "127.0.0.1:0"}, "log": {"format": "json"},
        "resources": {"routes": [route]},
    });
    file.to_string()
}

/// Proxy settings whose certificate files do not exist.
fn unreadable_certificate() -> Value {
    json!({"tls": {"listen": "127.0.0.1:0", "cert_file": "absent.pem", "key_file": "absent.key"}})
}

/// A directory whose processes report to the returned socket, which has either a name in Linux's
/// abstract namespace or a path.
pub(super) fn dir_with_notify_socket(is_abstract: bool) -> (TestDir, UnixDatagram) {
    let dir = TestDir::new();
    let path = dir.path().join("notify").display().to_string();
    let (address, name) = if is_abstract {
        (SocketAddr::from_abstract_name(&path), format!("@{path}"))
    } else {
        (SocketAddr::from_pathname(&path), path)
    };
    let socket = UnixDatagram::bind_addr(&address.unwrap()).unwrap();
    socket.set_read_timeout(Some(PROCESS_TIMEOUT)).unwrap();
    (dir.env("NOTIFY_SOCKET", &name), socket)
}

pub(super) fn next_notification(socket: &UnixDatagram) -> String {
    let mut message = [0; 256];
    let length = socket.recv(&mut message).unwrap();
    String::from_utf8_lossy(&message[..length]).into_owned()
}

#[test]
fn notifies_manager_of_lifecycle() {
    for is_abstract in [false, true] {
        let (dir, manager) = dir_with_notify_socket(is_abstract);
        let gateway = dir
            .file("dgate.yaml", &config_text("", json!({})))
            .serve(&[]);
        assert_eq!(next_notification(&manager), "READY=1\n");
        // A rejected reload and a successful one send the same messages.
        for proxy in [unreadable_certificate(), json!({})] {
            gateway.dir().write("dgate.yaml", &config_text("", proxy));
            gateway.signal("HUP");
            assert!(next_notification(&manager).starts_with("RELOADING=1\nMONOTONIC_USEC="));
            assert_eq!(next_notification(&manager), "READY=1\n");
        }
        gateway.signal("TERM");
        assert_eq!(next_notification(&manager), "STOPPING=1\n");
    }
}

#[test]
fn failed_startup_never_reports_ready() {
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let with_taken_port = json!({"listen": taken.local_addr().unwrap().to_string()});
    for (proxy, code) in [
        (unreadable_certificate(), EXIT_INVALID_CONFIG),
        (with_taken_port, 1),
    ] {
        let is_abstract = true;
        let (dir, manager) = dir_with_notify_socket(is_abstract);
        dir.write("dgate.yaml", &config_text("", proxy));
        assert_exit_code(dir.run(&["serve"]), code);

        // The process has exited, so any notification would already be waiting.
        manager.set_nonblocking(true).unwrap();
        assert!(manager.recv(&mut [0; 256]).is_err());
    }
}

#[test]
fn unit_file_uses_reload_command() {
    let unit = include_str!("../../../../dgate/dist/dgate.service");
    assert!(unit.contains("\nExecReload=/usr/bin/dgate reload $MAINPID\n"));
}

#[tokio::test]
async fn reload_command_returns_reload_result() {
    let gateway = Process::start(json!({}));
    let pid = gateway.id().to_string();
    let dir = client(&gateway);
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let with_taken_port = json!({"listen": taken.local_addr().unwrap().to_string()});
    // Only the running gateway knows this secret, so `dgate check` would reject the file.
    assert_succeeds(&dir, &["put", "secret", "s", "data=one"]);

    // A rejected file (exit code 78) leaves the old body in use. A new address is only a warning.
    for (body, proxy, exit_code, expected_stderr, served_body) in [
        ("${secret:s}", json!({}), 0, "", "one"),
        ("two", unreadable_certificate(), 78, "absent.pem", "one"),
        ("two", json!({"listne": 1}), 78, "dgate.yaml:1:", "one"),
        ("two", with_taken_port, 0, "proxy.listen has changed", "two"),
        ("three", json!({}), 0, "", "three"),
    ] {
        gateway.dir().write("dgate.yaml", &config_text(body, proxy));
        let message = assert_exit_code(dir.run(&["reload", &pid]), exit_code).stderr;
        match expected_stderr {
            "" => assert_eq!(message, ""),
            part => assert!(message.contains(part), "{message}"),
        }
        assert_eq!(get(gateway.addr(), "/").await.text(), served_body);
    }
}

#[test]
fn reload_command_fails_after_process_has_ended() {
    let gateway = Process::start(json!({}));
    let pid = gateway.id().to_string();
    let dir = client(&gateway);
    drop(gateway);
    let message = assert_exit_code(dir.run(&["reload", &pid]), 1).stderr;
    assert!(message.contains("no result from process"), "{message}");
}
