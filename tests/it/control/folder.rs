//! Tests of the permissions and owners in the storage folder, and of its exclusion from git.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::path::Path;
use std::process::Command;

use dgate_tests::process::{PROCESS_TIMEOUT, Place, Process};
use serde_json::json;

use super::{again, ask, stored};

fn mode(path: &Path) -> u32 {
    fs::metadata(path).unwrap().mode() & 0o7777
}

fn place() -> Place {
    let config = json!({
        "version": 1, "log": {"format": "json"}, "storage": {"path": "data"},
        "proxy": {"listen": "127.0.0.1:0", "workers": 1}, "admin": {"listen": "127.0.0.1:0"},
    });
    Place::new().file("dgate.json", &config.to_string())
}

fn ended(mut process: Process) -> Place {
    process.signal("TERM");
    assert_eq!(
        process.wait(PROCESS_TIMEOUT),
        Some(0),
        "{}",
        process.output()
    );
    process.kill()
}

#[test]
fn removes_permissions_of_others_but_not_of_the_group() {
    let place = place();
    let data = place.path().join("data");
    fs::create_dir(&data).unwrap();
    fs::set_permissions(&data, Permissions::from_mode(0o2775)).unwrap();
    let process = place.serve(&[]);
    let data = process.place().path().join("data");
    assert_eq!(mode(&data), 0o2770);
    assert_eq!(mode(&data.join("state")) & 0o007, 0);
}

#[test]
fn allows_access_of_a_group_as_in_kubernetes() {
    let place = ended(place().serve(&[]));
    let mut paths = vec![place.path().join("data")];
    while let Some(path) = paths.pop() {
        let folder = path.is_dir();
        let group = if folder { 0o2070 } else { 0o060 };
        fs::set_permissions(&path, Permissions::from_mode(mode(&path) | group)).unwrap();
        if folder {
            paths.extend(fs::read_dir(&path).unwrap().map(|e| e.unwrap().path()));
        }
    }
    let process = again(place);
    let key = process.place().path().join("data/secret.key");
    assert_eq!(mode(&key), 0o660);
    // The new key has the same permissions as the old one.
    let done = process.place().run(&["storage", "rotate-key"]);
    assert_eq!(done.code, Some(0), "{done:?}");
    assert_eq!(mode(&key), 0o660);
}

#[tokio::test]
async fn excludes_all_files_from_git() {
    let process = stored(json!({"namespaces": [{"name": "default"}]}));
    let secret = Some(json!({"data": "pk-live"}));
    ask(process.admin_addr(), "PUT", "secret/default/s", secret, 201).await;
    let git = |args: &[&str]| {
        let folder = process.place().path();
        let done = Command::new("git").args(args).current_dir(folder).output();
        let done = done.expect("git is installed");
        assert!(done.status.success(), "{done:?}");
        String::from_utf8(done.stdout).unwrap()
    };
    // The file of a cluster.
    process.place().write("data/snapshot", "");
    git(&["init", "-q"]);
    git(&["add", "."]);
    assert_eq!(git(&["ls-files", "data"]), "");
}

#[test]
#[ignore = "needs root to change the owner of files"]
fn files_created_by_root_belong_to_the_owner_of_the_folder() {
    let place = place();
    let data = place.path().join("data");
    fs::create_dir(&data).unwrap();
    chown(&data, Some(65534), Some(65534)).unwrap();
    let place = ended(place.serve(&[]));
    for args in [
        &["storage", "rotate-key"][..],
        &["storage", "rotate-key", "--finish"],
    ] {
        let done = place.run(args);
        assert_eq!(done.code, Some(0), "{done:?}");
    }
    let mut paths = vec![place.path().join("data")];
    while let Some(path) = paths.pop() {
        assert_eq!(
            fs::metadata(&path).unwrap().uid(),
            65534,
            "{}",
            path.display()
        );
        if path.is_dir() {
            paths.extend(fs::read_dir(&path).unwrap().map(|e| e.unwrap().path()));
        }
    }
}

#[test]
#[ignore = "needs root to change the owner of files"]
fn root_leaves_the_files_in_a_shared_volume_to_their_owner() {
    let place = ended(place().serve(&[]));
    let data = place.path().join("data");
    let given = Command::new("chown")
        .args(["-R", "65534:65534"])
        .arg(&data)
        .output();
    assert!(given.unwrap().status.success());
    chown(&data, Some(0), Some(0)).unwrap();
    fs::set_permissions(&data, Permissions::from_mode(0o777)).unwrap();
    for args in [
        &["storage", "rotate-key"][..],
        &["storage", "rotate-key", "--finish"],
    ] {
        let done = place.run(args);
        assert_eq!(done.code, Some(0), "{done:?}");
    }
    assert_eq!(mode(&data), 0o777);
    for name in ["lock", "secret.key", "state", "state/db"] {
        assert_eq!(
            fs::metadata(data.join(name)).unwrap().uid(),
            65534,
            "{name}"
        );
    }
}
