//! Tests of the compiled code that a gateway keeps in its storage directory.

use dgate_tests::client::get;
use dgate_tests::process::{Process, TestDir};
use serde_json::json;
use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;

const SOURCE: &str = "
    import { twice } from './library';
    const password: string = 'correct horse';
    export const requestHandler = (ctx) => `${twice(password.length)} ${ctx.env.TOKEN} ${new Error().stack.split('\\n')[1].trim()}`;";

async fn start() -> Process {
    let gateway = Process::start(json!({"storage": {"path": "data"}}));
    let bundle = json!({
        "secrets": [{"name": "token", "data": "one"}],
        "modules": [
            {"name": "fn", "source": SOURCE, "env": {"TOKEN": {"secret": "token"}}},
            {"name": "library", "source": "export const twice = (n: number) => 2 * n;"},
        ],
        "routes": [{"name": "all", "paths": ["/"], "plugins": ["module/fn"]}],
    });
    assert_eq!(
        gateway.call_api("POST", "apply", Some(bundle)).await.status,
        200
    );
    gateway
}

/// Encryption makes each write of a file differ, so equal files show that nothing was compiled.
fn compiled_files(dir: &TestDir) -> BTreeMap<PathBuf, Vec<u8>> {
    let files = fs::read_dir(dir.path().join("data/compiled")).unwrap();
    let paths = files.map(|file| file.unwrap().path());
    paths
        .map(|path| (path.clone(), fs::read(path).unwrap()))
        .collect()
}

#[tokio::test]
async fn new_secret_and_restart_compile_nothing() {
    let gateway = start().await;
    let first = get(gateway.addr(), "/").await.text().to_owned();
    assert!(
        first.starts_with("26 one at ") && first.contains("fn.ts:4:"),
        "{first}"
    );
    let files = compiled_files(gateway.dir());
    assert!(!files.is_empty());
    assert!(
        files
            .values()
            .all(|bytes| !String::from_utf8_lossy(bytes).contains("correct horse"))
    );

    gateway
        .call_api("PUT", "secret/default/token", Some(json!({"data": "two"})))
        .await;
    let gateway = gateway.kill().serve(&[]);
    assert_eq!(
        get(gateway.addr(), "/").await.text(),
        first.replace("one", "two")
    );
    assert_eq!(compiled_files(gateway.dir()), files);
}

#[tokio::test]
async fn damaged_and_exchanged_files_are_compiled_again() {
    let gateway = start().await;
    let expected = get(gateway.addr(), "/").await.text().to_owned();
    let dir = gateway.kill();
    let files = compiled_files(&dir);
    let mut contents: Vec<_> = files.values().cloned().collect();
    contents.rotate_left(1);
    contents[0].truncate(40);
    for (path, content) in files.keys().zip(&contents) {
        fs::write(path, content).unwrap();
    }

    let gateway = dir.serve(&[]);
    assert_eq!(get(gateway.addr(), "/").await.text(), expected);
    let rewritten = compiled_files(gateway.dir());
    assert!(rewritten.keys().eq(files.keys()));
    assert!(
        rewritten
            .values()
            .all(|content| !contents.contains(content))
    );
}
