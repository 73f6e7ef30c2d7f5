//! Tests of what a candidate leaves behind, and of the warnings about it.

use super::*;

/// The route `all` with a module whose handler runs `code`.
fn module_bundle(code: &str) -> Value {
    let source = format!(
        "import {{ raise }} from 'dgate/conditions'; import {{ setGauge }} from 'dgate/metrics';
        export function requestHandler() {{ {code} }}"
    );
    json!({"modules": [{"name": "app", "source": source}],
        "routes": [{"name": "all", "paths": ["/**"], "plugins": ["module/app"]}]})
}

/// The module's gauges as `name value`, and whether `dgate status` shows its condition.
async fn reports(site: &Site) -> (Vec<String>, bool) {
    let metrics = call(site.process.admin_addr(), "GET", "/metrics", &[], None)
        .await
        .text();
    let gauges = metrics.lines().filter_map(|line| {
        let (name, rest) = line
            .strip_prefix("dgate_function_current_")?
            .split_once('{')?;
        Some(format!("{name} {}", rest.rsplit_once(' ')?.1))
    });
    let status = site.read("status").await.to_string();
    (gauges.collect(), status.contains("function_degraded"))
}

/// Ends a rollout with `action` after its candidate has set two gauges and raised a condition.
async fn site_after(action: &str) -> Site {
    let site = Site::new().await;
    site.apply(module_bundle("setGauge('depth', 1); return 'live';"))
        .await;
    site.get("/", &[]).await;
    let changes = module_bundle(
        "setGauge('depth', 9); setGauge('extra', 5); raise('degraded', { summary: 'degraded' }); return 'next';",
    );
    let fields = json!({"changes": changes, "steps": ["0%"], "preview": preview()});
    let id = site.start(fields).await;
    site.send_previews(1).await;
    wait_for_reports(&site, &["depth 9", "extra 5"], true).await;
    site.control(id, action).await;
    site
}

async fn wait_for_reports(site: &Site, gauges: &[&str], has_condition: bool) {
    poll_until(DEADLINE, &format!("{gauges:?}"), async || {
        let (found, is_raised) = reports(site).await;
        found == gauges && is_raised == has_condition
    })
    .await;
}

#[tokio::test]
async fn abort_reverts_gauges_and_conditions() {
    wait_for_reports(&site_after("abort").await, &["depth 1"], false).await;
}

#[tokio::test]
async fn commit_keeps_gauges_and_conditions() {
    wait_for_reports(&site_after("promote").await, &["depth 9", "extra 5"], true).await;
}

#[tokio::test]
async fn warns_that_changed_module_shares_its_cache() {
    for (library, is_warned) in [("export {};", false), ("import 'dgate/cache';", true)] {
        let site = Site::new().await;
        site.apply(json!({"modules": [{"name": "library", "source": library}]}))
            .await;
        let mut changes = module_bundle("return 'next';");
        changes["modules"][0]["source"] =
            "import './library'; export const requestHandler = () => 1;".into();
        let started = body_of(&site.post_rollout(json!({"changes": changes})).await, 201);
        let warnings = started["warnings"].to_string();
        assert_eq!(
            warnings.contains("share `dgate/cache`"),
            is_warned,
            "{started}"
        );
    }
}

#[tokio::test]
async fn rollback_names_running_rollout() {
    let site = Site::new().await;
    let revision = site.revision().await;
    site.apply(json!({"collections": [{"name": "later"}]}))
        .await;
    site.start(json!({})).await;

    let reply = site
        .admin("POST", "rollback", Some(json!({"to": revision})))
        .await;
    let warnings = body_of(&reply, 200)["warnings"].to_string();
    assert!(
        warnings.contains("rollout 1 is still in progress"),
        "{warnings}"
    );
}
