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
async fn global_holds_the_value_that_its_version_gives_to_the_module() {
    let source = "export const configSchema = { type: 'object' };
        let token;
        export const requestHandler = (ctx) => token ??= ctx.env.TOKEN ?? ctx.config.token;";
    let uses: [fn(&str) -> Value; 4] = [
        |_| json!({"plugins": [{"name": "module/m", "config": {"token": "${secret:token}"}}]}),
        |_| json!({"modules": [{"name": "m", "env": {"TOKEN": {"secret": "token"}}}]}),
        |token| json!({"plugins": [{"name": "module/m", "config": {"token": token}}]}),
        |token| json!({"modules": [{"name": "m", "env": {"TOKEN": token}}]}),
    ];
    for fields in uses {
        let files = |token: &str| {
            json!({
                "secrets": [{"name": "token", "data": token}],
                "modules": [{"name": "m", "source": source, "limits": {"cpu": "1s"}}],
                "routes": [with_fields(json!({"name": "all", "paths": ["/**"]}), &fields(token))],
            })
        };
        let site = Site::new().await;
        site.apply(files("old-token")).await;
        site.deploy("", files("new-token")).await;
        assert_eq!(site.get("/", &[PREVIEW]).await.text(), "new-token");
        assert_eq!(responses(&site).await, ["old-token", "new-token"]);
        site.control(1, "promote").await;
        assert_eq!(responses(&site).await, ["new-token"; 2]);
    }
}

#[tokio::test]
async fn global_does_not_outlive_a_secret_from_the_route() {
    let source = "let token; export const requestHandler = (ctx) => token ??= ctx.env.TOKEN;";
    let site = Site::new().await;
    for token in ["old-token", "new-token"] {
        site.apply(json!({
            "secrets": [{"name": "token", "data": token}],
            "modules": [{"name": "m", "source": source, "limits": {"cpu": "1s"}}],
            "routes": [{"name": "all", "paths": ["/**"], "modules": [{"name": "m", "env": {"TOKEN": {"secret": "token"}}}]}],
        })).await;
        assert_eq!(site.versions("/").await, [token; USERS]);
    }
}

#[tokio::test]
async fn request_in_flight_at_the_commit_reads_the_secret_of_its_version() {
    let source = "import { get } from 'dgate/secrets';
        import { getSync, incrementSync } from 'dgate/cache';
        export async function requestHandler(ctx) {
          const path = new URL(ctx.request.url).pathname;
          if (path === '/waiting') return String(getSync('waiting'));
          if (path === '/release') return String(incrementSync('released'));
          incrementSync('waiting');
          while (!getSync('released')) await new Promise((resolve) => setTimeout(resolve, 10));
          return `${ctx.env.PROVIDER} ${await get('token')}`;
        }";
    let files = |name: &str| {
        let resources = json!({
            "modules": [{"name": "m", "source": source, "limits": {"cpu": "10s", "wall": "1m"}, "permissions": {"secrets": ["token"]}}],
            "routes": [{"name": "all", "paths": ["/**"], "modules": [{"name": "m", "env": {"PROVIDER": name}}]}],
        });
        with_fields(provider(name), &resources)
    };
    let site = Site::new().await;
    site.apply(files("old")).await;
    site.deploy("", files("new")).await;
    let commit = async {
        poll_until(DEADLINE, "the request", async || {
            site.get("/waiting", &[]).await.text() == "1"
        })
        .await;
        site.control(1, "promote").await;
        site.get("/release", &[]).await;
    };
    let (in_flight, ()) = tokio::join!(site.get("/", &[]), commit);
    assert_eq!(in_flight.text(), OLD);
    assert_eq!(site.get("/", &[]).await.text(), NEW);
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
