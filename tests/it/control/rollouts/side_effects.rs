//! Tests of what a candidate leaves behind.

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
async fn cached_values_of_a_candidate_reach_the_live_version_only_with_the_commit() {
    let source = "import * as cache from 'dgate/cache'; import { suffix } from './library';
        export const configSchema = { type: 'object' };
        export function requestHandler(ctx) {
            if (!cache.getSync('value')) cache.setSync('value', `${ctx.config.text}${suffix} for ${ctx.query.get('by')}`);
            return `${cache.getSync('value')}, call ${cache.incrementSync('calls')}`;
        }";
    let bundle = |text: &str, suffix: &str| {
        json!({"modules": [{"name": "app", "source": source},
                {"name": "library", "source": format!("export const suffix = '{suffix}';")}],
            "routes": [{"name": "all", "paths": ["/**"], "plugins": [{"name": "module/app", "config": {"text": text}}]}]})
    };
    // The first candidate changes an import, and the second one the plugin's configuration.
    for (changes, written, action, kept) in [
        (bundle("a", "2"), "a2 for tester", "abort", "a1 for client"),
        (
            bundle("b", "1"),
            "b1 for tester",
            "promote",
            "b1 for tester",
        ),
    ] {
        let site = Site::new().await;
        site.apply(bundle("a", "1")).await;
        let fields = json!({"changes": changes, "steps": ["0%"], "preview": preview()});
        let id = site.start(fields).await;
        let previewed = site.get("/?by=tester", &[PREVIEW]).await.text();
        assert_eq!(previewed, format!("{written}, call 1"));
        assert_eq!(
            site.get("/?by=client", &[]).await.text(),
            "a1 for client, call 2"
        );
        site.control(id, action).await;
        assert_eq!(
            site.get("/?by=later", &[]).await.text(),
            format!("{kept}, call 3")
        );
    }
}

#[tokio::test]
async fn unchanged_module_does_not_cache_the_response_of_a_changed_service_for_the_live_version() {
    let site = Site::new().await;
    let source = "export async function requestHandler(ctx) {
        const cached = await caches.default.match(ctx.request.url);
        if (cached) return cached;
        const text = String((await ctx.next()).status);
        await caches.default.put(ctx.request.url, new Response(text, { headers: { 'cache-control': 'max-age=3600' } }));
        return text;
    }";
    let [old, new] = [200, 201].map(evidence::upstream_with_status);
    let bundle = |url: String| {
        json!({"modules": [{"name": "app", "source": source}], "services": [{"name": "api", "urls": [url]}],
            "routes": [{"name": "all", "paths": ["/**"], "service": "api", "plugins": ["module/app"]}]})
    };
    site.apply(bundle(old.url())).await;
    let fields = json!({"changes": bundle(new.url()), "steps": ["0%"], "preview": preview()});
    site.start(fields).await;
    for (headers, expected) in [(&[PREVIEW][..], "201"), (&[], "200"), (&[PREVIEW], "201")] {
        assert_eq!(site.get("/", headers).await.text(), expected);
    }
    assert_eq!(new.requests().len(), 1);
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
