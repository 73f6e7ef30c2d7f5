//! `dgate rollout` and `dgate apply --rollout`.

use super::pipeline::words;
use super::*;
use crate::client::{client, does, ends, fails, json_of};
use dgate_tests::process::Place;
use std::io::{BufRead, BufReader};
use std::process::Stdio;

fn place(site: &Site) -> Place {
    client(&site.0).file("next.json", &responds(200, "next").to_string())
}

#[tokio::test]
async fn starts_shows_and_controls_the_only_rollout() {
    let site = Site::new().await;
    let place = place(&site);
    let run = |line: &str| does(&place, &words(line));
    let id = run(
        "rollout start -f next.json --steps 0%,50% --interval 1h --sticky cookie:sid --preview x-preview=blue \
         --guard min_requests=5,error_ratio=2% --guard latency_p99=none --on-failure pause -m why",
    );
    let id: u64 = id.trim().parse().unwrap();
    let rollout = json_of(&place, &["rollout", "status"]);
    let wanted = json!({"id": id, "steps": ["0%", "50%"], "interval": "1h", "sticky": "cookie:sid", "on_failure": "pause",
        "message": "why", "guard": {"min_requests": 5, "error_ratio": "2%", "latency_p99": "none", "module_limits": 0}});
    assert_eq!(rollout, with_fields(rollout.clone(), &wanted));
    let status = run("rollout status");
    for part in ["~ route default/all\n", "] 0%, ", "\ncandidate  0 "] {
        assert!(status.contains(part), "{status}");
    }
    assert!(run("rollout list").contains("running  0% "));
    site.previews(1).await;
    let row = format!("default/all (rollout {id})  1 ");
    poll_until(DEADLINE, &row, async || run("stats").contains(&row)).await;
    fails(
        &place,
        &words("rollout start -f next.json"),
        1,
        &["rollout list"],
    );
    for (action, status) in [
        ("pause", "paused"),
        ("resume", "running"),
        ("abort", "aborted"),
    ] {
        let line = run(&format!("rollout {action}"));
        assert!(
            line.starts_with(&format!("rollout {id} {status} at 0% (step 1 of 2)")),
            "{line}"
        );
    }
    fails(
        &place,
        &["rollout", "promote"],
        1,
        &["no rollout is in progress", "dgate undo REVISION"],
    );
    assert!(
        ends(place.run(&["rollout", "watch"]), 1)
            .stdout
            .contains("aborted")
    );
}

#[tokio::test]
async fn apply_uses_the_namespace_of_the_files_and_several_rollouts_need_an_id() {
    let site = Site::new().await;
    let namespaces = json!({"namespaces": [{"name": "shop"}]});
    site.apply(namespaces.clone()).await;
    let mut shop = with_fields(named_route_bundle("cart"), &namespaces);
    shop["routes"][0]["namespace"] = "shop".into();
    let place = place(&site).file("shop.json", &shop.to_string());
    let text = does(&place, &words("apply --rollout -f next.json"));
    assert!(text.starts_with("~ route default/all\nrollout "), "{text}");
    assert!(text.ends_with(" running at 1% (step 1 of 3)\n"), "{text}");
    let rollout = json_of(&place, &words("apply --rollout -f shop.json -m why"));
    assert_eq!(
        [&rollout["namespace"], &rollout["message"]],
        ["shop", "why"]
    );
    fails(&place, &["rollout", "abort"], 1, &["(shop)", "(default)"]);
    let id = rollout["id"].to_string();
    let done = ends(place.run(&["rollout", "promote", &id]), 0);
    let (_, revision) = done.stdout.split_once("completed: revision ").unwrap();
    let revision = revision.split([':', '\n']).next().unwrap();
    assert!(
        done.stderr.contains(&format!("`dgate undo {revision}`")),
        "{done:?}"
    );
    fails(&place, &["rollout", "abort", &id], 1, &["dgate undo"]);
    ends(
        place.run(&words("apply --rollout -f next.json --dry-run")),
        2,
    );
}

#[tokio::test]
async fn errors_name_the_line_or_the_option() {
    let site = Site::new().await;
    let place = place(&site)
        .file(
            "bad.yaml",
            "routes:\n  - name: bad\n    paths: [/bad]\n    service: ghost\n",
        )
        .file("module.yaml", "modules: [{name: m, source_file: m.ts}]")
        .file("m.ts", "\nexport const = 1");
    for (line, says) in [
        ("rollout start -f next.json bad.yaml", "bad.yaml:4:14: "),
        ("apply --rollout -f next.json module.yaml", "m.ts:2:14: "),
        ("rollout start -f next.json --steps 5%,1%", "\n--steps: "),
        (
            "rollout start -f next.json --guard error_ratio=x",
            "\n--guard error_ratio: ",
        ),
    ] {
        fails(&place, &words(line), 78, &[says]);
    }
    ends(
        place.run(&words("rollout start -f next.json --preview x")),
        2,
    );
}

#[tokio::test]
async fn watch_prints_each_change_and_survives_a_restart() {
    let port = Reserved::any();
    let site = Site::configured(
        json!({"storage": {"path": "data"}, "admin": {"listen": port.addr().to_string()}}),
    )
    .await;
    let place = place(&site);
    let mut child = place.spawn(&words("rollout start -f next.json --watch"), Stdio::piped());
    let stdout = BufReader::new(child.stdout.take().unwrap())
        .lines()
        .map(Result::unwrap);
    let mut stdout = stdout.filter(|line| !line.contains(" waits for "));
    let mut stderr = BufReader::new(child.stderr.take().unwrap())
        .lines()
        .map(Result::unwrap);
    let id: u64 = stdout.next().unwrap().parse().unwrap();
    assert_eq!(
        stdout.next().unwrap(),
        format!("rollout {id} running at 1% (step 1 of 3)")
    );
    let stopped = site.0.kill();
    assert!(stderr.any(|line| line.contains("is unavailable")));
    let site = Site(stopped.serve(&[]));
    let revision = &site.act(id, "promote").await["revision"];
    assert_eq!(
        stdout.collect::<Vec<_>>(),
        [format!("rollout {id} completed: revision {revision}")]
    );
    assert_eq!(child.wait().unwrap().code(), Some(0));
}

#[tokio::test]
async fn watch_reports_a_failure_even_if_its_output_is_closed() {
    let site = Site::new().await;
    let id = site.start(json!({})).await;
    let place = place(&site);
    let mut child = place.spawn(&words("rollout watch -o json"), Stdio::piped());
    let line = BufReader::new(child.stdout.take().unwrap()).lines().next();
    let first: Value = serde_json::from_str(&line.unwrap().unwrap()).unwrap();
    assert_eq!(first["id"], id);
    site.act(id, "abort").await;
    assert_eq!(child.wait().unwrap().code(), Some(1));
}

#[tokio::test]
async fn status_lists_the_worst_routes_first() {
    let site = Site::new().await;
    let names: Vec<_> = (10..22).map(|n| format!("r{n}")).collect();
    let mut routes: Vec<_> = names
        .iter()
        .map(|n| named_route_bundle(n)["routes"][0].clone())
        .collect();
    routes[11]["plugins"][0]["config"]["status"] = 500.into();
    let id = site
        .start(json!({"changes": {"routes": routes}, "preview": preview()}))
        .await;
    for name in &names {
        site.get(&format!("/{name}"), &[PREVIEW]).await;
    }
    site.reaches(id, "/figures/candidate/requests", 12).await;
    let status = does(&place(&site), &words("rollout status"));
    let rows: Vec<_> = status
        .lines()
        .skip_while(|l| !l.starts_with("ROUTE"))
        .collect();
    assert!(
        rows[1].starts_with("r21 (new)") && rows[1].contains("1 (100.0%)"),
        "{status}"
    );
    assert!(rows[11].starts_with("and 2 more"), "{status}");
}

#[tokio::test]
async fn watch_says_once_what_it_waits_for() {
    let site = Site::new().await;
    let id = site
        .start(json!({"interval": "1s", "preview": preview()}))
        .await;
    site.reaches(id, "/waiting_for/code", "requests").await;
    let place = place(&site);
    let mut job = super::pipeline::Job::start(&place, "rollout watch");
    job.prints("waits for 20 more requests");
    site.previews(20).await;
    let between = job.prints("completed");
    assert!(
        !between.iter().any(|line| line.contains("more request")),
        "{between:?}"
    );
}

#[tokio::test]
async fn a_repeated_start_with_watch_finds_nothing_to_do() {
    let site = Site::new().await;
    site.apply(json!({"namespaces": [{"name": "shop"}]})).await;
    let unused = json!({"services": [{"name": "unused", "urls": ["http://127.0.0.1:9"]}]});
    let place = place(&site)
        .file("unused.json", &unused.to_string())
        .file("cart.json", &named_route_bundle("cart").to_string())
        .file("empty.yaml", "");
    for files in ["next.json", "cart.json --namespace shop"] {
        does(&place, &words(&format!("rollout start -f {files}")));
        does(&place, &["rollout", "promote"]);
        let start = format!("rollout start -f {files} --watch");
        let revision = site.revision().await;
        let repeated = does(&place, &words(&start));
        assert_eq!(
            repeated,
            format!("nothing to change, revision {revision}\n")
        );
        assert_eq!(json_of(&place, &words(&start))["changes"], json!([]));
        assert_eq!(does(&place, &words(&format!("{start} --quiet"))), "");
        assert_eq!(site.revision().await, revision);
    }
    assert_eq!(
        site.read("rollout").await["items"]
            .as_array()
            .unwrap()
            .len(),
        2
    );
    for (rest, says) in [
        ("next.json", "affect no route"),
        ("unused.json --watch", "affect no route"),
        ("empty.yaml --watch", "affect no route"),
        ("next.json --watch --steps 5%,1%", "--steps: "),
    ] {
        fails(
            &place,
            &words(&format!("rollout start -f {rest}")),
            78,
            &[says],
        );
    }
}
