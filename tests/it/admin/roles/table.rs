//! Tests role-based access control on every endpoint. A new endpoint fails until [`case`] defines
//! its behaviour for a team.

use super::{Teams, module, rollout};
use dgate::resource::Kind;
use serde_json::{Value, json};

/// The expected response when the team `shop` calls an endpoint. If the endpoint takes a namespace
/// or a resource, the request names one of `blog`.
enum Expected {
    /// 403.
    Forbidden,
    /// 403, and also for an editor of all namespaces.
    AdminOnly,
    /// 200 or 404, with a body that does not mention `blog`.
    Filtered,
}

/// The operation id, method and path of each endpoint that the OpenAPI document omits. A unit test
/// in `dgate/manage/admin/src/endpoints/mod.rs` keeps this list complete.
const UNDOCUMENTED: [(&str, &str, &str); 3] = [
    ("plugin_endpoints", "GET", "/api/v1/plugin/cache/purge"),
    ("plugin_endpoints", "POST", "/api/v1/plugin/cache/purge"),
    ("unknown_rollout_action", "POST", "/api/v1/rollout/1/other"),
];

/// Returns the expected response of an operation, and the query string and body to send to it.
fn case(id: &str, path: &str) -> (Expected, &'static str, Value) {
    use Expected::{AdminOnly, Filtered, Forbidden};
    let is_list = |kind: &Kind| path == format!("/api/v1/{kind}");
    let bundle = json!({"modules": [module("blog", "two")]});
    match id {
        _ if path.contains("{namespace}") || path.starts_with("/api/v1/namespace/") => {
            (Forbidden, "", json!({}))
        }
        _ if Kind::EVERY.iter().any(is_list) => (Filtered, "", Value::Null),
        _ if path.starts_with("/api/v1/schema/") => (Filtered, "", Value::Null),
        "backup" | "change_cluster" => (AdminOnly, "", json!({})),
        "get_settings" | "reload" => (AdminOnly, "", Value::Null),
        "rollback" => (AdminOnly, "", json!({"to": 1})),
        "apply" => (Forbidden, "", bundle),
        "start_rollout" | "apply_with_rollouts" => (Forbidden, "", rollout("blog")),
        "check" => (Forbidden, "", module("blog", "two")),
        "in_flight" | "stats_history" => (Forbidden, "?namespace=blog&service=app", Value::Null),
        "place_plugin" => (Forbidden, "?namespace=blog&plugin=cors", Value::Null),
        "references" => (Forbidden, "?key=blog/app", Value::Null),
        "trace" => (Forbidden, "", json!({"route": "blog/app"})),
        "profile" => (Forbidden, "", json!({"module": "blog/app"})),
        "explain" => (Forbidden, "", json!({"url": "http://blog.test/blog"})),
        "get_rollout"
        | "get_rollout_changes"
        | "get_rollout_diff"
        | "pause_rollout"
        | "resume_rollout"
        | "end_rollout_step"
        | "promote_rollout"
        | "abort_rollout"
        | "get_certificate"
        | "renew_certificate"
        | "report_problems"
        | "metrics"
        | "plugin_endpoints" => (Forbidden, "", Value::Null),
        "search"
        | "list_access"
        | "list_budgets"
        | "list_usage"
        | "export"
        | "list_revisions"
        | "get_revision"
        | "list_rollouts"
        | "list_certificates"
        | "get_local_root"
        | "cluster_status"
        | "list_plugins"
        | "status"
        | "stats"
        | "stats_figures"
        | "logs"
        | "debug_token"
        | "healthz"
        | "readyz"
        | "openapi"
        | "unknown_rollout_action" => (Filtered, "", Value::Null),
        _ => panic!(
            "what does `{id}` ({path}) do for a team? Add it here, and to docs/changes/roles.md"
        ),
    }
}

/// The operation id, the method and the path of each endpoint.
fn endpoints() -> Vec<[String; 3]> {
    let mut all =
        Vec::from(UNDOCUMENTED.map(|(id, method, path)| [id, method, path].map(str::to_owned)));
    for (path, item) in dgate::admin::openapi()["paths"].as_object().unwrap() {
        for (method, operation) in item.as_object().unwrap() {
            if let Some(id) = operation["operationId"].as_str() {
                all.push([id.to_owned(), method.to_uppercase(), path.clone()]);
            }
        }
    }
    all
}

/// Fills the parameters of an OpenAPI path with names from the namespace `blog`.
fn blog_path(path: &str) -> String {
    let values = [
        ("/namespace/{name}", "/namespace/blog"),
        ("/certificate/{name}", "/certificate/blog.test"),
        ("{collection}/{id}", "app/app"),
        ("{namespace}", "blog"),
        ("{name}", "app"),
        ("{kind}", "module"),
        ("{change}", "remove"),
        ("{id}", "1"),
    ];
    values
        .iter()
        .fold(path.to_owned(), |path, (from, to)| path.replace(from, to))
}

/// Gives `blog` a certificate, a rollout and traffic.
async fn teams_with_activity() -> Teams {
    let teams = Teams::start();
    let certificate = rcgen::generate_simple_self_signed(["blog.test".to_owned()]).unwrap();
    let tls =
        json!({"cert": certificate.cert.pem(), "key": certificate.signing_key.serialize_pem()});
    teams
        .assert_allowed("ops", "PATCH domain/blog/app", tls)
        .await;
    teams.roll_out("blog", "blog").await;
    teams.visit("blog").await;
    teams
}

async fn assert_response_omits_blog(teams: &Teams, id: &str, request: &str, body: Value) {
    let reply = teams.call_as("shop", request, body).await;
    let text = reply.text();
    assert!([200, 404].contains(&reply.status), "{request}: {text}");
    // The documentation of some fields uses the word "blog" in an example.
    let is_documentation = ["openapi", "list_plugins", "get_schema"].contains(&id);
    assert!(
        is_documentation || !text.contains("blog"),
        "{request}: {text}"
    );
}

async fn assert_forbidden_even_as_dry_run(teams: &Teams, request: &str, body: Value) {
    teams.assert_forbidden("shop", request, body.clone()).await;
    let separator = if request.contains('?') { '&' } else { '?' };
    let dry_run = format!("{request}{separator}dry_run=true");
    for who in ["shop", "intern"] {
        let reply = teams.call_as(who, &dry_run, body.clone()).await;
        let lacks_dry_run = reply.status == 400 && reply.text().contains("dry_run");
        assert!(
            reply.status == 403 || lacks_dry_run,
            "{dry_run}: {}",
            reply.text()
        );
    }
}

#[tokio::test]
async fn no_endpoint_exposes_other_team() {
    let teams = teams_with_activity().await;
    let before = teams.read("ops", "export").await;
    for [id, method, path] in endpoints() {
        let (expected, query, body) = case(&id, &path);
        let request = format!("{method} {}{query}", blog_path(&path));
        match expected {
            Expected::Filtered => assert_response_omits_blog(&teams, &id, &request, body).await,
            Expected::Forbidden => assert_forbidden_even_as_dry_run(&teams, &request, body).await,
            Expected::AdminOnly => {
                teams.assert_forbidden("dev", &request, body.clone()).await;
                assert_forbidden_even_as_dry_run(&teams, &request, body).await;
            }
        }
    }
    assert_eq!(teams.read("ops", "export").await, before);
}

#[tokio::test]
async fn viewer_is_read_only_on_every_endpoint() {
    let teams = teams_with_activity().await;
    let state = async || teams.read("ops", "export").await + &teams.read("ops", "revision").await;
    let before = state().await;
    for [id, method, path] in endpoints() {
        let (expected, query, body) = case(&id, &path);
        let request = format!("{method} {}{query}", blog_path(&path));
        let is_for_admins = matches!(expected, Expected::AdminOnly);
        // These operations use `POST`, but change nothing.
        let is_read_by_post = ["check", "explain", "debug_token"].contains(&id.as_str());
        if (method == "GET" && !is_for_admins) || is_read_by_post {
            let reply = teams.call_as("guest", &request, body).await;
            assert!(
                [200, 404].contains(&reply.status),
                "{request}: {}",
                reply.text()
            );
            // The values of all secrets start with `hush-`.
            assert!(!reply.text().contains("hush-"), "{request}");
        } else {
            let detail = teams
                .assert_forbidden("guest", &request, body.clone())
                .await;
            assert!(detail.contains("`viewer`"), "{detail}");
            // Whether or not the endpoint has a dry run, the state must stay unchanged.
            let dry_run_request = format!("{request}?dry_run=true");
            teams.call_as("guest", &dry_run_request, body).await;
        }
    }
    assert_eq!(state().await, before);

    // The rollout of `blog` was neither paused, advanced nor ended.
    let rollout: Value = serde_json::from_str(&teams.read("ops", "rollout/1").await).unwrap();
    assert_eq!(
        (&rollout["status"], &rollout["step"]),
        (&json!("running"), &json!(0))
    );
}

/// A new endpoint is closed to the role `data` unless this test lists it.
#[tokio::test]
async fn data_role_reaches_only_its_endpoints() {
    let teams = teams_with_activity().await;
    let state = async || teams.read("ops", "export").await + &teams.read("ops", "revision").await;
    let before = state().await;
    let open = [
        "search",
        "list_usage",
        "status",
        "healthz",
        "readyz",
        "openapi",
    ];
    for [id, method, path] in endpoints() {
        let segment = path.split('/').nth(3).unwrap_or_default();
        if ["consumer", "document", "schema"].contains(&segment) || open.contains(&id.as_str()) {
            continue;
        }
        let (_, query, body) = case(&id, &path);
        let request = format!("{method} {}{query}", blog_path(&path));
        let separator = if query.is_empty() { '?' } else { '&' };
        for request in [format!("{request}{separator}dry_run=true"), request] {
            teams
                .assert_forbidden("billing", &request, body.clone())
                .await;
        }
    }
    assert_eq!(state().await, before);
}
