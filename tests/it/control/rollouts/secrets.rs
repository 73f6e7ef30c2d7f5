//! Tests that a secret stays paired with the resources that were deployed with it. Each route
//! responds with its provider and the token that it would send there.

use super::*;

const OLD: &str = "old token-for-old";
const NEW: &str = "new token-for-new";

fn provider(name: &str) -> Value {
    let secrets = json!({"secrets": [{"name": "token", "data": format!("token-for-{name}")}]});
    with_fields(
        mock_bundle(200, &format!("{name} ${{secret:token}}")),
        &secrets,
    )
}

/// The responses of the live version and of the candidate.
async fn responses(site: &Site) -> [String; 2] {
    [
        site.get("/", &[]).await.text(),
        site.get("/", &[PREVIEW]).await.text(),
    ]
}

async fn revert(site: &Site, target: Value) {
    body_of(&site.admin("POST", "rollback", Some(target)).await, 200);
}

#[tokio::test]
async fn only_the_candidate_has_a_changed_secret_until_the_commit() {
    for query in ["", "owner=git"] {
        let site = Site::configured(json!({"storage": {"path": "data"}})).await;
        let first = site
            .admin("POST", &format!("apply?{query}"), Some(provider("old")))
            .await;
        body_of(&first, 200);
        site.deploy(query, provider("new")).await;
        assert_eq!(responses(&site).await, [OLD, NEW]);
        site.control(1, "abort").await;
        assert_eq!(responses(&site).await, [OLD, OLD]);

        let started = site.deploy(query, provider("new")).await;
        let changes = site.read("rollout/2/changes").await;
        assert!(!format!("{started}{changes}").contains("token-for"));
        let site = site.kill_and_restart();
        assert_eq!(responses(&site).await, [OLD, NEW]);
        assert_eq!(
            site.deploy(query, provider("new")).await["started"],
            json!([])
        );
        site.control(2, "promote").await;
        assert_eq!(responses(&site).await, [NEW, NEW]);

        // After an undo, the same files are a change again, including their secret.
        revert(&site, json!({"undo": site.revision().await})).await;
        assert_eq!(responses(&site).await, [OLD, OLD]);
        site.deploy(query, provider("new")).await;
        assert_eq!(responses(&site).await, [OLD, NEW]);

        // The commit records the declaration, so a later rotation survives the same files.
        site.control(3, "promote").await;
        let rotated = json!({"data": "rotated"});
        body_of(
            &site
                .admin("PUT", "secret/default/token", Some(rotated))
                .await,
            200,
        );
        site.deploy(query, provider("new")).await;
        assert_eq!(responses(&site).await, ["new rotated"; 2]);
    }
}

#[tokio::test]
async fn newer_files_replace_the_candidate_and_its_secret_without_a_warning() {
    let site = Site::new().await;
    site.apply(provider("old")).await;
    site.deploy("", provider("other")).await;
    let replaced = site.deploy("", provider("new")).await;
    assert!(!replaced.to_string().contains("ends rollout"), "{replaced}");
    assert_eq!(responses(&site).await, [OLD, NEW]);
}

#[tokio::test]
async fn module_reads_the_secret_of_its_version() {
    let files = |name: &str| {
        let source = format!(
            "import {{ get }} from 'dgate/secrets';
            export const requestHandler = async () => '{name} ' + await get('token');"
        );
        let resources = json!({
            "modules": [{"name": "m", "source": source, "limits": {"cpu": "1s"}, "permissions": {"secrets": ["token"]}}],
            "routes": [{"name": "all", "paths": ["/**"], "plugins": ["module/m"]}],
        });
        with_fields(provider(name), &resources)
    };
    let site = Site::new().await;
    site.apply(files("old")).await;
    site.deploy("", files("new")).await;
    assert_eq!(responses(&site).await, [OLD, NEW]);
}

#[tokio::test]
async fn unchanged_module_does_not_cache_the_new_secret_for_the_live_version() {
    let source = "import { get } from 'dgate/secrets';
        import { getSync, setSync } from 'dgate/cache';
        export async function requestHandler() {
          if (!getSync('token')) setSync('token', await get('token'), { ttl: '1h' });
          return getSync('token');
        }";
    let files = |name: &str| {
        let resources = json!({
            "modules": [{"name": "m", "source": source, "limits": {"cpu": "1s"}, "permissions": {"secrets": ["token"]}}],
            "routes": [{"name": "all", "paths": ["/**", format!("/{name}")], "plugins": ["module/m"]}],
        });
        with_fields(provider(name), &resources)
    };
    let site = Site::new().await;
    site.apply(files("old")).await;
    site.deploy("", files("new")).await;
    assert_eq!(site.get("/", &[PREVIEW]).await.text(), "token-for-new");
    assert_eq!(site.get("/", &[]).await.text(), "token-for-old");
}

#[tokio::test]
async fn global_of_an_unchanged_module_holds_the_secret_of_its_version() {
    let source = "import { get } from 'dgate/secrets';
        let token;
        export const requestHandler = async (ctx) => `${ctx.env.PROVIDER} ${token ??= await get('token')}`;";
    let files = |name: &str| {
        let resources = json!({
            "modules": [{"name": "m", "source": source, "limits": {"cpu": "1s"}, "permissions": {"secrets": ["token"]}}],
            "routes": [{"name": "all", "paths": ["/**"], "modules": [{"name": "m", "env": {"PROVIDER": name}}]}],
        });
        with_fields(provider(name), &resources)
    };
    let site = Site::new().await;
    site.apply(files("old")).await;
    site.deploy("", files("new")).await;
    assert_eq!(site.get("/", &[PREVIEW]).await.text(), NEW);
    assert_eq!(responses(&site).await, [OLD, NEW]);
    site.control(1, "promote").await;
    assert_eq!(responses(&site).await, [NEW, NEW]);
    revert(&site, json!({"undo": site.revision().await})).await;
    assert_eq!(responses(&site).await, [OLD, OLD]);
}

#[tokio::test]
async fn module_does_not_cache_a_new_secret_from_its_route_for_the_live_version() {
    let source = "import { getSync, setSync } from 'dgate/cache';
        export const configSchema = { type: 'object' };
        export function requestHandler(ctx) {
          if (!getSync('token')) setSync('token', ctx.env.TOKEN ?? ctx.config.token);
          return getSync('token');
        }";
    for fields in [
        json!({"plugins": [{"name": "module/m", "config": {"token": "${secret:token}"}}]}),
        json!({"modules": [{"name": "m", "env": {"TOKEN": {"secret": "token"}}}]}),
    ] {
        let resources = json!({
            "modules": [{"name": "m", "source": source, "limits": {"cpu": "1s"}}],
            "routes": [with_fields(json!({"name": "all", "paths": ["/**"]}), &fields)],
        });
        let site = Site::new().await;
        site.apply(with_fields(provider("old"), &resources)).await;
        site.deploy("", with_fields(provider("new"), &resources))
            .await;
        assert_eq!(site.get("/", &[PREVIEW]).await.text(), "token-for-new");
        assert_eq!(site.get("/", &[]).await.text(), "token-for-old");
    }
}

#[tokio::test]
async fn undo_of_an_edit_that_moves_no_secret_keeps_its_rotation() {
    let site = Site::new().await;
    site.apply(provider("old")).await;
    let mut edited = provider("old");
    edited["secrets"][0]["data"] = json!("rotated");
    let plugins = edited["routes"][0]["plugins"].as_array_mut().unwrap();
    plugins.insert(0, json!("request-id"));
    site.apply(edited).await;

    revert(&site, json!({"undo": site.revision().await})).await;
    assert_eq!(site.get("/", &[]).await.text(), "old rotated");
}

#[tokio::test]
async fn rollback_restores_a_paired_secret_but_reverts_no_rotation() {
    let site = Site::new().await;
    let leaked = json!({"secrets": [{"name": "token", "data": "leaked"}]});
    site.apply(with_fields(provider("old"), &leaked)).await;
    let target = site.revision().await;
    site.apply(with_fields(
        provider("old"),
        &json!({"services": [{"name": "unrelated", "urls": []}]}),
    ))
    .await;
    site.apply(provider("new")).await;

    revert(&site, json!({"to": target})).await;
    assert_eq!(site.get("/", &[]).await.text(), OLD);
}
