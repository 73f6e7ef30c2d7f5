//! Tests of the commands that show, replay and delete the messages of a queue.

use super::*;

const BUNDLE: &str = "
namespaces: [{name: shop}]
collections:
  - {namespace: shop, name: jobs, queue: true, durable: false}
  - {namespace: shop, name: notes}
";

/// Runs a command whose arguments contain no spaces.
fn run(dir: &TestDir, command: &str) -> String {
    assert_succeeds(dir, &Vec::from_iter(command.split(' ')))
}

/// The queue `shop/jobs` has the dead letters `a` and `b/c`, and the ready message `d`.
fn client_with_queue(gateway: &Process) -> TestDir {
    let dir = client(gateway).file("queue.yaml", BUNDLE);
    run(&dir, "apply -f queue.yaml --owner git");
    for id in ["a", "b/c"] {
        let delivery = r#"{"dead":true,"attempts":17,"error":"refused"}"#;
        run(
            &dir,
            &format!("put document shop/jobs/{id} data:=1 delivery:={delivery}"),
        );
    }
    run(&dir, "put document shop/jobs/d data:=1");
    dir
}

fn ids(dir: &TestDir, state: &str) -> Vec<Value> {
    let command = format!("list documents --namespace shop --collection jobs --state {state}");
    let messages = json_output(dir, &Vec::from_iter(command.split(' ')));
    let messages = messages.as_array().unwrap().iter();
    messages.map(|message| message["id"].clone()).collect()
}

#[test]
fn shows_the_backlog_and_why_messages_have_failed() {
    let gateway = gateway();
    let dir = client_with_queue(&gateway);
    let table = run(
        &dir,
        "list documents --namespace shop --collection jobs --state dead",
    );
    for text in ["ATTEMPTS", "ERROR", " 17 ", " refused "] {
        assert!(table.contains(text), "{table}");
    }
    assert!(run(&dir, "get collection shop/jobs").contains("  dead: 2\n"));
    assert!(run(&dir, "list collections").contains("1 ready, 0 delayed, 2 dead"));
}

#[test]
fn messages_and_the_backlog_are_no_drift() {
    let gateway = gateway();
    let dir = client_with_queue(&gateway);
    dir.write("printed.yaml", &run(&dir, "get collection shop/jobs"));
    run(&dir, "diff -f queue.yaml --owner git --exit-code");
    run(&dir, "diff -f printed.yaml --exit-code");
    run(&dir, "apply -f queue.yaml --owner git");
    assert_eq!(ids(&dir, "dead"), ["a", "b/c"]);

    let put = dir.run(&[
        "put",
        "collection",
        "shop/jobs",
        "queue=true",
        "durable=false",
    ]);
    assert!(put.stdout.starts_with("nothing to change"), "{put:?}");
    assert!(!put.stderr.contains("removed"), "{put:?}");
}

#[test]
fn replays_and_deletes_only_the_selected_messages() {
    let gateway = gateway();
    let dir = client_with_queue(&gateway);
    let delete = "delete documents --namespace shop --collection jobs --state";
    let replay = "patch documents --namespace shop --collection jobs --state dead delivery:=null";
    for command in [&format!("{delete} dead"), replay] {
        let preview = run(&dir, &format!("{command} --dry-run"));
        assert!(preview.contains("2 dead messages in shop/jobs\nnothing was changed"));
        assert_eq!(ids(&dir, "dead"), ["a", "b/c"]);
    }

    let deleted = run(&dir, &format!("{delete} ready"));
    assert_eq!(deleted, "deleted 1 ready message in shop/jobs\n");
    assert_eq!(run(&dir, replay), "updated 2 dead messages in shop/jobs\n");
    assert_eq!(ids(&dir, "ready"), ["a", "b/c"]);
}

#[test]
fn replays_each_message_once_even_if_it_dies_again() {
    let gateway = gateway();
    let dir = client_with_queue(&gateway);
    run(&dir, "delete document shop/jobs/d");
    dir.write(
        "fail.js",
        "export function queue() { throw new Error('again'); }",
    );
    let consumes = r#"[{"queue":"jobs","max_retries":0}]"#;
    run(
        &dir,
        &format!("put module shop/worker source=@fail.js consumes:={consumes}"),
    );
    let replay = "patch documents --namespace shop --collection jobs --state dead delivery:=null";
    assert_eq!(run(&dir, replay), "updated 2 dead messages in shop/jobs\n");
}

#[test]
fn rejects_an_incomplete_or_ambiguous_selection() {
    let gateway = gateway();
    let dir = client_with_queue(&gateway);
    let selection = "--namespace shop --collection jobs --state dead";
    for (command, code, message) in [
        ("delete documents".to_owned(), 2, "KEY"),
        (
            "delete documents --state dead".to_owned(),
            2,
            "--collection",
        ),
        (
            "delete documents --collection jobs".to_owned(),
            2,
            "--state",
        ),
        (
            "patch documents --state dead data:=2".to_owned(),
            2,
            "--collection",
        ),
        (
            format!("delete document shop/jobs/a {selection}"),
            2,
            "cannot be used with",
        ),
        (
            format!("patch document shop/jobs/a data:=2 {selection}"),
            2,
            "no KEY",
        ),
        (
            format!("patch documents {selection}"),
            2,
            "expected FIELD=VALUE",
        ),
        (
            format!("delete collections {selection}"),
            2,
            "do not belong",
        ),
        (
            format!("delete documents {selection} --rollout"),
            2,
            "not documents",
        ),
        (
            format!("patch documents {selection} delivery.attempts:=-1"),
            78,
            "shop/jobs/a",
        ),
        (
            "delete documents --namespace shop --collection notes --state ready".to_owned(),
            78,
            "not a queue",
        ),
    ] {
        let output = assert_exit_code(dir.run(&Vec::from_iter(command.split(' '))), code);
        assert!(output.stderr.contains(message), "{command}: {output:?}");
    }
    assert_eq!(ids(&dir, "dead"), ["a", "b/c"]);
}
