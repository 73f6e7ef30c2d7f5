//! Tests of commands and files that look for the site in the wrong namespace. They must not appear
//! to protect the site while it stays public.

use super::*;

const MISPLACED: &str = "is in the namespace `default`, so this would not protect it";

fn file_with(resources: &Value) -> String {
    json!({"version": 1, "resources": resources}).to_string()
}

/// Bundles that add `key-auth` to a site in `app`, or would take the site's host from its route.
fn bundles_for_app() -> [Value; 6] {
    let namespaces = json!([{"name": "app"}]);
    let site = legacy_site("localhost");
    let mut services = site["services"].clone();
    services[0]["plugins"] = json!(["key-auth"]);
    [
        json!({"namespaces": [{"name": "app", "plugins": ["key-auth"]}]}),
        json!({"routes": site["routes"]}),
        json!({"namespaces": namespaces, "services": services}),
        json!({"namespaces": namespaces, "domains": site["domains"]}),
        json!({
            "namespaces": namespaces,
            "domains": [{"name": "www", "namespace": "app", "patterns": ["www.localhost"]}],
            "routes": [{"name": "app", "namespace": "app", "hosts": ["localhost"], "paths": ["/**"], "plugins": ["key-auth", "mock"]}],
        }),
        site,
    ]
}

#[tokio::test]
async fn rejects_writes_that_look_for_the_site_in_app() {
    let upstream = TestUpstream::echo();
    let process = serve_local_site(site_dir(), &upstream);
    for bundle in bundles_for_app() {
        for path in ["apply", "apply?prune=true"] {
            let reply = process.call_api("POST", path, Some(bundle.clone())).await;
            let error = &reply.json()["errors"][0];
            assert_eq!(error["code"], "misplaced_site", "{path} {bundle}: {error}");
        }
    }
    let auth = Some(json!({"plugins": ["key-auth"]}));
    for (method, path, status) in [
        ("PATCH", "route/app/app", 404),
        ("PATCH", "namespace/app", 404),
        ("PUT", "namespace/app", 422),
    ] {
        let reply = process.call_api(method, path, auth.clone()).await;
        assert_eq!(reply.status, status, "{method} {path}: {}", reply.text());
    }
}

#[tokio::test]
async fn rejects_a_consumer_of_app_that_release_3_5_stored_in_default() {
    let process = serve_local_site(site_dir(), &TestUpstream::echo());
    let stored = json!({"consumers": [{"name": "ann", "tags": ["namespace-app"]}]});
    admin_ok(&process, "POST", "apply", stored).await;
    let consumers = json!([{"name": "ann", "namespace": "app"}]);
    let bundle = json!({"namespaces": [{"name": "app"}], "consumers": consumers});
    let reply = process.call_api("POST", "apply", Some(bundle)).await;
    assert_eq!(reply.json()["errors"][0]["code"], "misplaced_site");
}

#[tokio::test]
async fn file_that_looks_for_the_site_in_app_prevents_startup() {
    let upstream = TestUpstream::echo();
    let mut dir = serve_local_site(site_dir(), &upstream).kill();
    let url = upstream.url();
    for bundle in bundles_for_app() {
        dir = dir.file("dgate.yaml", &file_with(&bundle));
        let output = dir.run(&["serve", "--domain", "localhost:0", "--upstream", &url]);
        assert_eq!(output.code, Some(78), "{bundle}: {output:?}");
        assert!(format!("{output:?}").contains(MISPLACED), "{output:?}");
    }
    let corrected = json!({"namespaces": [{"name": "default", "plugins": ["key-auth"]}]});
    let process = serve_local_site(dir.file("dgate.yaml", &file_with(&corrected)), &upstream);
    assert_eq!(unauthenticated_status(&process).await, 401);
}

#[tokio::test]
async fn new_site_joins_a_namespace_app_that_the_file_declares() {
    let upstream = TestUpstream::echo();
    let file = file_with(&json!({"namespaces": [{"name": "app", "plugins": ["key-auth"]}]}));
    let process = serve_local_site(site_dir().file("dgate.yaml", &file), &upstream);
    assert_eq!(unauthenticated_status(&process).await, 401);
    let process = serve_local_site(process.kill(), &upstream);
    assert_eq!(unauthenticated_status(&process).await, 401);
}

#[tokio::test]
async fn namespace_app_for_other_hosts_is_separate_from_the_site() {
    let upstream = TestUpstream::echo();
    let process = serve_local_site(site_dir(), &upstream);
    admin_ok(&process, "POST", "apply", legacy_site("other.localhost")).await;
    admin_ok(
        &process,
        "PATCH",
        "namespace/app",
        json!({"plugins": ["request-id"]}),
    )
    .await;
    admin_ok(
        &process,
        "DELETE",
        "namespace/app?cascade=true",
        json!(null),
    )
    .await;
    assert_eq!(unauthenticated_status(&process).await, 200);
}

#[tokio::test]
async fn config_file_can_use_the_site_service_at_first_start() {
    let upstream = TestUpstream::echo();
    let file = file_with(
        &json!({"routes": [{"name": "x", "hosts": ["localhost"], "paths": ["/x"], "service": "app"}]}),
    );
    let process = serve_local_site(site_dir().file("dgate.yaml", &file), &upstream);
    assert!(is_routed(&process, "/x", "default/x"));
    assert!(is_routed(&process, "/", "default/app"));
}

#[tokio::test]
async fn warns_when_deleting_the_site() {
    let process = serve_local_site(site_dir(), &TestUpstream::echo());
    let message = run_command_line(&process, "delete route app").stderr;
    assert!(message.contains("this deletes the site"), "{message}");
}

#[tokio::test]
async fn warns_when_changing_unrelated_app_route() {
    // The name `default/app` is already taken, so the site gets the real namespace `app`.
    let existing_resources =
        json!({"routes": [{"name": "app", "paths": ["/app/**"], "plugins": ["mock"]}]});
    let process = site_on_existing_storage(existing_resources, &TestUpstream::echo()).await;
    // A bare `app` names the unrelated route in `default`, and `app/app` names the site.
    for (command, expects_warning) in [
        ("plugin add route app key-auth", true),
        ("plugin add route app/app key-auth", false),
        ("delete route app", true),
    ] {
        let message = run_command_line(&process, command).stderr;
        let has_warning = message.contains("this is not the site");
        assert_eq!(has_warning, expects_warning, "{command}: {message}");
    }
}
