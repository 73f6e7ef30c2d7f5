//! Tests that a prefix in `require_auth` covers every spelling of its paths, and no other paths.
//! `ACCESS_SEEDS=100` runs more random configurations.

use super::super::random::pick;
use super::*;
use dgate::layer::RequireAuthLayer;
use dgate::{Body, Exchange, Pipeline};
use dgate_pattern::path::decode;
use fastrand::Rng;

const PREFIXES: [&str; 3] = ["/admin", "/api/private/**", "/login.php"];

/// Request targets that some server interprets as lying below one of [`PREFIXES`].
const COVERED_TARGETS: &str = r"/admin /Admin/users /admin.json /admin;x/ /%61dmin /%2561dmin //admin /admin%2Fx /admin\x /admin%20 /admin%00
    /adm%C4%B1n /x/../admin /admin/../x /x/%2e%2e/admin /./admin /;x/admin //host/admin /index.php/admin /api//private
    /api;a%2Fb/private /a%2Fb/../admin /login.php/ /login%2Ephp /login http://localhost/admin /admin?x=/../y";

/// Request targets that only resemble them.
const PUBLIC_TARGETS: &str = "/ /administrator /admin-help /x/admin /api /api/privateer /login.css /x/y/../admin /x?next=/admin
    /test/https%3A%2F%2Fa.test%2Fadmin/ /x//y /100%25 /index.php";

async fn start_with_protected_prefixes() -> AccessFixture {
    let fixture = AccessFixture::new();
    fixture
        .set(fixture.with_require_auth(json!(PREFIXES), json!([site()])))
        .await;
    fixture
}

#[tokio::test]
async fn rejects_every_spelling_of_protected_path() {
    let fixture = start_with_protected_prefixes().await;
    for target in COVERED_TARGETS.split_whitespace() {
        assert_eq!(fixture.status_of(target).await, 403, "{target}");
    }
}

#[tokio::test]
async fn forwards_similar_public_paths_unchanged() {
    let fixture = start_with_protected_prefixes().await;
    for target in PUBLIC_TARGETS.split_whitespace() {
        assert_eq!(fixture.status_of(target).await, 200, "{target}");
        assert_eq!(fixture.upstream.requests().last().unwrap().uri, target);
    }
}

#[tokio::test]
async fn require_auth_layer_rejects_only_unverified_requests_for_covered_paths() {
    let stack = Pipeline::builder()
        .layer(RequireAuthLayer::for_prefixes(PREFIXES).unwrap())
        .service(Pipeline::handler(|_: Exchange| async { "ok" }));
    let request = |target: &str| http::Request::get(target).body(Body::empty()).unwrap();
    for target in COVERED_TARGETS.split_whitespace() {
        assert!(stack.answer(request(target)).await.is_err(), "{target}");
        let mut verified = request(target);
        Exchange::ensure(&mut verified).set_verified();
        assert!(stack.answer(verified).await.is_ok(), "{target}");
    }
    for target in PUBLIC_TARGETS.split_whitespace() {
        assert!(stack.answer(request(target)).await.is_ok(), "{target}");
    }
}

/// A route that may rewrite the path, and may have authentication. Here and in other lists,
/// repeating an entry makes it more likely.
fn random_route(rng: &mut Rng, priority: usize) -> Value {
    let (path, mut fields) = pick(
        rng,
        &[
            ("/**", json!({})),
            ("/**", json!({"normalize_path": true})),
            ("/**", json!({"upstream_path": "/api{request.path}"})),
            ("/admin/**", json!({})),
            ("/x/**", json!({"strip_path": true})),
            ("/api/**", json!({"strip_path": true})),
            ("/x/{*rest}", json!({"upstream_path": "/{rest}"})),
            ("/{a}/{b}", json!({"upstream_path": "/{b}/{a}"})),
            (r"~\.json$", json!({})),
        ],
    );
    fields["plugins"] = pick(
        rng,
        &[
            json!([]),
            json!([]),
            json!([optional_auth()]),
            json!(["key-auth"]),
        ],
    );
    fields["priority"] = priority.into();
    public_route(&format!("r{priority}"), path, fields)
}

/// A path of likely segments, with random separators, escapes and case.
fn random_path(rng: &mut Rng) -> String {
    let mut path = "/".to_owned();
    for index in 0..rng.usize(1..5) {
        if index > 0 {
            path += pick(
                rng,
                &["/", "/", "/", "/", "//", "\\", "%2F", "%5c", "%252F"],
            );
        }
        let name = pick(
            rng,
            &[
                "admin",
                "api",
                "api",
                "private",
                "login.php",
                "x",
                "x",
                "..",
                ".",
            ],
        );
        for byte in name.bytes() {
            // Occasionally percent-encode the byte once or twice, or change its case.
            match rng.u8(..16) {
                0 => path += &format!("%{byte:02x}"),
                1 => path += &format!("%25{byte:02X}"),
                2 => path.push(byte.to_ascii_uppercase().into()),
                _ => path.push(byte.into()),
            }
        }
        path += pick(rng, &["", "", "", "", "", ";v=1", ".json"]);
    }
    path
}

/// Each path that a server can arrive at by normalizing in any order.
fn interpretations(path: &str) -> Vec<String> {
    fn without_parameters(path: &str) -> String {
        let names = path
            .split('/')
            .map(|segment| segment.split(';').next().unwrap());
        names.collect::<Vec<_>>().join("/")
    }
    fn without_dots(path: &str) -> String {
        let mut names = Vec::new();
        for segment in path.split('/').skip(1) {
            match segment {
                "." => {}
                ".." => _ = names.pop(),
                name => names.push(name),
            }
        }
        format!("/{}", names.join("/"))
    }
    let mut all = Vec::new();
    let mut pending = vec![path.to_lowercase()];
    while let Some(path) = pending.pop() {
        if !all.contains(&path) {
            pending.extend([
                decode(&path).to_lowercase(),
                path.replace('\\', "/"),
                path.replace("//", "/"),
                without_parameters(&path),
                without_dots(&path),
            ]);
            all.push(path);
        }
    }
    all
}

/// Whether any interpretation of the path lies below one of [`PREFIXES`].
fn is_protected(path: &str) -> bool {
    interpretations(path).iter().any(|interpretation| {
        let mut suffixes = PREFIXES
            .iter()
            .filter_map(|prefix| interpretation.strip_prefix(prefix.trim_end_matches("/**")));
        // A dot starts an extension, as in `/admin.json`.
        suffixes.any(|rest| rest.is_empty() || rest.starts_with(['/', '.']))
    })
}

#[tokio::test]
async fn random_requests_never_reach_protected_prefix() {
    let seeds: u64 = std::env::var("ACCESS_SEEDS").map_or(20, |count| count.parse().unwrap());
    let fixture = AccessFixture::new();
    let mut forwarded = 0;
    let mut rejected = 0;
    for seed in 0..seeds {
        let mut rng = Rng::with_seed(seed);
        let mut routes: Vec<_> = (1..4)
            .map(|priority| random_route(&mut rng, priority))
            .collect();
        routes.push(site());
        let base_path = pick(&mut rng, &["", "", "/api", "/base"]);
        let mut bundle = fixture.with_require_auth(json!(PREFIXES), json!(routes));
        bundle["services"][0]["urls"] = json!([fixture.upstream.url() + base_path]);
        fixture.set(bundle.clone()).await;

        for _ in 0..40 {
            rejected += usize::from(fixture.status_of(&random_path(&mut rng)).await == 403);
        }

        // No request had credentials, so no path that the upstream got for this seed may be
        // protected, with or without the base path.
        let requests = fixture.upstream.requests();
        for request in &requests[forwarded..] {
            let path = request.path();
            assert!(
                !is_protected(path) && !is_protected(&path[base_path.len()..]),
                "seed {seed}: {path} with {bundle}"
            );
        }
        forwarded = requests.len();
    }
    assert!(
        forwarded > 0 && rejected > 0,
        "the seeds have tested nothing"
    );
}
