//! Tests of `dgate reload --replace`, in which a new process takes over only if it can serve.

#![cfg(target_os = "linux")]

use super::systemd::{dir_with_notify_socket, next_notification};
use dgate_tests::cli::{assert_exit_code, assert_succeeds, client};
use dgate_tests::client::get;
use dgate_tests::process::{
    CommandOutput, PROCESS_TIMEOUT, Process, ReservedPort, TestDir, binary,
};
use serde_json::{Value, json};
use std::fs;
use std::net::TcpListener;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::os::unix::net::{UnixDatagram, UnixListener};

const EXIT_INVALID_CONFIG: i32 = 78;

/// A gateway with `Type=notify` and storage.
struct Service {
    old: Process,
    manager: UnixDatagram,
    port: ReservedPort,
    admin_port: ReservedPort,
    /// The file at startup, whose route responds with "old".
    config: Value,
    /// The process that has taken over, which the test did not start.
    new_pid: Option<String>,
}

impl Service {
    fn start(changes: Value) -> Self {
        Self::start_in(changes, |dir| dir)
    }

    fn start_in(changes: Value, set_up: impl FnOnce(TestDir) -> TestDir) -> Self {
        let is_abstract = true;
        let (dir, manager) = dir_with_notify_socket(is_abstract);
        let port = ReservedPort::any();
        let admin_port = ReservedPort::any();
        let config = json!({
            "version": 1, "log": {"format": "json"}, "storage": {"path": "data"},
            "proxy": {"listen": [port.addr(), "unix:own.sock"]}, "admin": {"listen": admin_port.addr()},
        });
        let config = merged(&merged(&config, &with_body("old")), &changes);
        let dir = set_up(dir).file("dgate.yaml", &config.to_string());
        let old = dir.serve(&[]);
        assert_eq!(next_notification(&manager), "READY=1\n");
        Self {
            old,
            manager,
            port,
            admin_port,
            config,
            new_pid: None,
        }
    }

    /// Runs the command with a file that differs from the first one by `changes`.
    fn replace(&self, changes: &Value) -> CommandOutput {
        let config = merged(&self.config, changes);
        self.old.dir().write("dgate.yaml", &config.to_string());
        TestDir::new().run(&["reload", "--replace", &self.old.id().to_string()])
    }

    async fn assert_rejects(&self, changes: Value, cause: &str) {
        let message = assert_exit_code(self.replace(&changes), EXIT_INVALID_CONFIG).stderr;
        assert!(message.contains(cause), "{changes}: {message}");
        assert_eq!(self.body("/").await, "old", "{changes}");
    }

    fn assert_takes_over(&mut self, changes: Value) -> String {
        assert_exit_code(self.replace(&changes), 0);
        let message = next_notification(&self.manager);
        let pid = message.strip_prefix("MAINPID=").unwrap().trim();
        self.new_pid = Some(pid.to_owned());
        assert_eq!(self.old.wait(PROCESS_TIMEOUT), Some(0));
        // The old process has not reported that the service stops.
        assert_eq!(next_notification(&self.manager), "READY=1\n");
        pid.to_owned()
    }

    async fn body(&self, path: &str) -> String {
        get(self.port.addr(), path).await.text().to_owned()
    }
}

impl Drop for Service {
    fn drop(&mut self) {
        if let Some(pid) = &self.new_pid {
            let mut kill = std::process::Command::new("/bin/sh");
            let _ = kill.args(["-c", "kill $0", pid]).status();
        }
    }
}

fn merged(base: &Value, changes: &Value) -> Value {
    let Some(fields) = changes.as_object().filter(|_| base.is_object()) else {
        return changes.clone();
    };
    let mut result = base.clone();
    for (name, value) in fields {
        result[name] = merged(&base[name], value);
    }
    let all = result.as_object_mut().unwrap();
    all.retain(|_, value| !value.is_null());
    result
}

fn with_route(fields: Value) -> Value {
    let route = merged(&json!({"name": "all", "paths": ["/**"]}), &fields);
    json!({"resources": {"routes": [route]}})
}

fn with_body(body: &str) -> Value {
    with_route(json!({"plugins": [{"name": "mock", "config": {"body": body}}]}))
}

#[tokio::test]
async fn old_process_continues_if_the_file_is_invalid() {
    let mut service = Service::start(json!({}));
    let key = service.old.dir().path().join("other.key");
    fs::write(&key, "ab".repeat(32)).unwrap();
    fs::set_permissions(&key, fs::Permissions::from_mode(0o600)).unwrap();
    let files = json!({"cert_file": "absent.pem", "key_file": "absent.key"});
    let tls = merged(&files, &json!({"listen": "127.0.0.1:0"}));
    let misspelt = json!({"plugins": [{"name": "mock", "config": {"bdy": ""}}]});
    let module = json!({"name": "broken", "source": "export const a = ;"});
    let cluster = json!({"listen": "127.0.0.1:1", "secret": "a secret of some length"});
    let cluster_tls =
        json!({"listen": "127.0.0.1:1", "tls": merged(&files, &json!({"ca_cert_file": "ca.pem"}))});
    let mut to_admin = with_route(json!({"service": "admin"}));
    let admin_url = format!("http://{}", service.admin_port.addr());
    to_admin["resources"]["services"] = json!([{"name": "admin", "urls": [admin_url]}]);
    for (changes, cause) in [
        (json!({"nonsense": 1}), "nonsense"),
        (to_admin, "Admin API"),
        (with_route(json!({"service": "nowhere"})), "nowhere"),
        (with_route(misspelt), "bdy"),
        (with_body("${secret:absent}"), "absent"),
        (
            json!({"resources": {"modules": [module]}}),
            "expression expected",
        ),
        (json!({"proxy": {"plugins": ["unheard"]}}), "unheard"),
        (json!({"proxy": {"tls": tls}}), "absent.pem"),
        (json!({"admin": {"tls": files}}), "absent.pem"),
        (json!({"storage": {"secret_key_file": "other.key"}}), "key"),
        (
            json!({"storage": {"secret_key_file": "lost.key"}}),
            "lost.key",
        ),
        (json!({"storage": {"path": "other"}}), "another storage"),
        (json!({"cluster": cluster_tls}), "ca.pem"),
        (json!({"cluster": cluster}), "has its own data"),
    ] {
        service.assert_rejects(changes, cause).await;
    }
    assert!(!service.old.dir().path().join("other").exists());

    service.assert_takes_over(with_body("new"));
    assert_eq!(service.body("/").await, "new");
}

#[tokio::test]
async fn file_may_refer_to_stored_resources() {
    let mut service = Service::start(json!({}));
    let dir = client(&service.old);
    assert_succeeds(&dir, &["put", "secret", "s", "data=stored"]);
    let mut changes = with_body("${secret:s}");
    // The old process needs longer to release the storage.
    changes["storage"] = json!({"lock_timeout": "1ms"});
    service.assert_takes_over(changes);
    assert_eq!(service.body("/").await, "stored");
}

#[tokio::test]
async fn resource_that_is_already_broken_does_not_prevent_a_replacement() {
    let mut service = Service::start(json!({}));
    let backup = json!({
        "modules": [{"name": "m", "source": "throw new Error('no'); export const requestHandler = () => '';"}],
        "routes": [{"name": "broken", "paths": ["/broken"], "modules": ["m"]}],
    });
    let restored = service
        .old
        .call_api("POST", "apply?restore=true", Some(backup));
    assert_eq!(restored.await.status, 200);

    service.assert_takes_over(with_body("new"));
    assert_eq!(service.body("/").await, "new");
    assert_eq!(get(service.port.addr(), "/broken").await.status, 503);
}

#[tokio::test]
async fn admin_auth_stays_while_a_stored_route_leads_to_the_admin_api() {
    const KEY: &str = "0123456789abcdef0123456789abcdef";
    let auth = json!({"type": "key", "keys": [{"name": "ann", "key": KEY}]});
    let service = Service::start(json!({"admin": {"auth": auth}}));
    let admin = service.admin_port.addr();
    let bundle = json!({
        "services": [{"name": "admin", "urls": [format!("http://{admin}")]}],
        "routes": [{"name": "admin", "paths": ["/api/**"], "service": "admin"}],
    });
    let headers = [("x-dgate-key", KEY)];
    let applied =
        dgate_tests::gateway::call(admin, "POST", "/api/v1/apply", &headers, Some(bundle)).await;
    assert_eq!(applied.status, 200, "{}", applied.text());
    let without_auth = json!({"admin": {"auth": null}});
    service
        .assert_rejects(without_auth, "route `default/admin` works now")
        .await;
}

#[tokio::test]
async fn addresses_must_be_free_or_held_by_the_old_process() {
    let mut service = Service::start(json!({}));
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let taken = listener.local_addr().unwrap().to_string();
    let _socket = UnixListener::bind(service.old.dir().path().join("taken.sock")).unwrap();
    let own = service.port.addr();
    let everywhere = format!("0.0.0.0:{}", own.port());
    for (changes, cause) in [
        (json!({"proxy": {"listen": [own, taken]}}), &*taken),
        (json!({"admin": {"listen": taken}}), &taken),
        (json!({"admin": {"status_listen": taken}}), &taken),
        (json!({"proxy": {"listen": [own, everywhere]}}), "also has"),
        (
            json!({"proxy": {"listen": [own, "unix:taken.sock"]}}),
            "taken.sock",
        ),
    ] {
        service.assert_rejects(changes, cause).await;
    }

    let added = ReservedPort::any();
    let listen = json!([own, "unix:own.sock", added.addr(), "unix:new.sock"]);
    service.assert_takes_over(json!({"proxy": {"listen": listen}}));
    assert_eq!(get(added.addr(), "/").await.text(), "old");
}

#[tokio::test]
async fn modules_are_loaded_before_the_handover_and_use_the_real_storage() {
    let source = r#"
        import { collection } from "dgate/state";
        const loadedAt = new Date().toISOString();
        export default { fetch: async () => Response.json([loadedAt, (await collection("notes").get("a")).data]) };"#;
    let mut service = Service::start(json!({"proxy": {"workers": 1}}));
    let dir = client(&service.old);
    let bundle = json!({
        "collections": [{"name": "notes"}],
        "modules": [{"name": "m", "source": source, "permissions": {"state": ["notes"]}}],
        "routes": [{"name": "m", "paths": ["/m"], "modules": ["m"]}],
    });
    dir.write("bundle.json", &bundle.to_string());
    assert_succeeds(&dir, &["apply", "-f", "bundle.json"]);
    service.assert_takes_over(json!({}));
    let document = json!({"documents": [{"collection": "notes", "id": "a", "data": {"n": 1}}]});
    dir.write("document.json", &document.to_string());
    assert_succeeds(&dir, &["apply", "-f", "document.json"]);

    let body: Value = serde_json::from_str(&service.body("/m").await).unwrap();
    assert_eq!(body[1], json!({"n": 1}));
    let record = service.old.wait_for_line("a new process takes over");
    let record: Value = serde_json::from_str(&record).unwrap();
    let loaded_at = body[0].as_str().unwrap().trim_end_matches('Z');
    assert!(
        loaded_at <= record["timestamp"].as_str().unwrap(),
        "{body} {record}"
    );
}

#[tokio::test]
async fn cluster_node_keeps_its_identity() {
    let port = ReservedPort::any();
    let cluster =
        json!({"listen": port.addr(), "secret": "a secret of some length", "bootstrap": true});
    let mut service = Service::start(json!({"node": {"id": 1}, "cluster": cluster}));
    service.old.wait_for_line("configuration changed");
    service
        .assert_rejects(json!({"node": {"id": 2}}), "belongs to node 1")
        .await;
    service
        .assert_rejects(with_route(json!({"service": "nowhere"})), "nowhere")
        .await;
    service.assert_takes_over(json!({}));
    assert_eq!(service.body("/").await, "old");
}

#[test]
fn starts_the_release_that_a_symbolic_link_now_names() {
    let releases = TestDir::new();
    let link = releases.path().join("current");
    symlink(binary().parent().unwrap(), &link).unwrap();
    let program = link.join(binary().file_name().unwrap());
    let mut service = Service::start_in(json!({}), |dir| dir.program(program.to_str().unwrap()));

    // The next release is a script, so that the test need not copy the binary.
    let next = releases.path().join("next");
    fs::create_dir(&next).unwrap();
    fs::remove_file(&link).unwrap();
    symlink(&next, &link).unwrap();
    let script = format!(
        "#!/bin/sh\nRELEASE=next exec '{}' \"$@\"\n",
        binary().display()
    );
    fs::write(&program, script).unwrap();
    fs::set_permissions(&program, fs::Permissions::from_mode(0o755)).unwrap();

    let pid = service.assert_takes_over(json!({}));
    let environment = fs::read(format!("/proc/{pid}/environ")).unwrap();
    assert!(String::from_utf8_lossy(&environment).contains("RELEASE=next"));
}

#[test]
fn needs_service_manager() {
    let mut gateway = Process::start(json!({"storage": {"path": "data"}}));
    let output = TestDir::new().run(&["reload", "--replace", &gateway.id().to_string()]);
    let message = assert_exit_code(output, 1).stderr;
    assert!(message.contains("not a systemd service"), "{message}");
    assert!(gateway.is_running());
}
