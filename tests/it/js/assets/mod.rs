//! Tests of a module's static assets. The expected responses match `wrangler dev`.

mod changes;
mod folders;
mod requests;
mod rules;

use dgate_model::resource::AssetContents;
use dgate_tests::client::get;
use dgate_tests::gateway::TestGateway;
use serde_json::{Value, json};
use std::net::SocketAddr;

const PATH_ECHO_WORKER: &str = r#"export default { fetch: (request) => new Response("worker " + new URL(request.url).pathname) };"#;

/// Adds files to an `assets` setting, as pairs of path and content.
fn with_texts(mut assets: Value, files: &[(&str, &str)]) -> Value {
    for (path, text) in files {
        let hash = AssetContents::default().insert(text.as_bytes());
        assets["contents"][&hash] = data_encoding::BASE64.encode(text.as_bytes()).into();
        assets["files"][path] = hash.into();
    }
    assets
}

/// Adds files that each contain their own path.
fn with_files(assets: Value, paths: &[&str]) -> Value {
    let files: Vec<_> = paths.iter().map(|path| (*path, *path)).collect();
    with_texts(assets, &files)
}

/// A bundle in which the module `site` gets all paths.
fn site(source: &str, assets: Value) -> Value {
    json!({
        "modules": [{"name": "site", "source": source, "assets": assets}],
        "routes": [{"name": "site", "paths": ["/**"], "modules": ["site"]}],
    })
}

/// Starts a site whose files each contain their own path.
fn serve(source: &str, assets: Value, paths: &[&str]) -> TestGateway {
    TestGateway::start(site(source, with_files(assets, paths)))
}

/// Asserts for each path the status, and then the target of a redirect or the body.
async fn assert_outcomes(gateway: SocketAddr, expected: &[(&str, &str)]) {
    for (path, outcome) in expected {
        let reply = get(gateway, path).await;
        let location_or_body = reply
            .header("location")
            .map_or_else(|| reply.text(), str::to_owned);
        assert_eq!(
            format!("{} {location_or_body}", reply.status).trim_end(),
            *outcome,
            "{path}"
        );
    }
}
