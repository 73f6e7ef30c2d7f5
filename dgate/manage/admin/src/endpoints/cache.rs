//! `DELETE /api/v1/cache/…`: checks that the namespace or route exists, and forwards the purge to
//! the `cache` plugin.

use super::plugins;
use crate::call::{ApiResult, Call};
use crate::problem::ApiError;
use dgate_api::messages::PurgeQuery;
use dgate_control::Rejection;
use dgate_model::resource::{Key, Kind};
use http::{Method, Request, Uri};

pub(super) async fn purge_namespace(call: Call<PurgeQuery>) -> ApiResult {
    let key = Key::namespace(call.parameter("namespace"));
    purge(call, key).await
}

pub(super) async fn purge_route(call: Call<PurgeQuery>) -> ApiResult {
    let key = Key::new(
        Kind::Route,
        call.parameter("namespace"),
        call.parameter("name"),
    );
    purge(call, key).await
}

async fn purge(call: Call<PurgeQuery>, key: Key) -> ApiResult {
    let control = call.shared.gateway.control();
    if control.state().get(&key).is_none() {
        return Err(Rejection::NotFound(key).into());
    }
    let handler = control.snapshot().load().admin_handler("cache");
    let handler = handler.ok_or_else(|| ApiError::not_found("no route uses the plugin `cache`"))?;
    let namespace = call.parameter("namespace");
    let route = (key.kind == Kind::Route).then_some(&key.name);
    let purge = serde_json::json!({"namespace": namespace, "route": route, "path": call.query.path, "tag": call.query.tag});
    let mut req = Request::new(purge.to_string().into());
    let path = if call.query.dry_run {
        "/count"
    } else {
        "/purge"
    };
    *req.method_mut() = Method::POST;
    *req.uri_mut() = Uri::from_static(path);
    plugins::run_handler("cache", handler, req).await
}
