//! The liveness (`/healthz`) and readiness (`/readyz`) probes for load balancers and container
//! orchestrators.

use crate::call::{ApiResult, Call, json_response};
use axum::response::IntoResponse;
use dgate_api::messages::{AnyQuery, Ready};
use http::StatusCode;
use std::collections::BTreeMap;

pub(super) async fn alive(_: Call<AnyQuery>) -> ApiResult {
    Ok("ok\n".into_response())
}

pub(super) async fn ready(Call { shared, .. }: Call<AnyQuery>) -> ApiResult {
    let draining = shared.status.readiness.is_draining();
    let awaiting_config = shared.status.readiness.awaits_config();
    let awaits_discovery = shared.gateway.awaits_discovery();
    let control = shared.gateway.control();
    // This endpoint is public, so it returns details only if the entire Admin API is
    // unauthenticated.
    let shows_details = !shared.is_public && shared.policy.load().auth.is_none();
    let redact = |reason: String| {
        if shows_details {
            reason
        } else {
            "degraded: see the log".to_owned()
        }
    };
    let proxy = if draining {
        "draining"
    } else if awaiting_config {
        "waits for a valid configuration"
    } else if awaits_discovery {
        "waits for service discovery"
    } else {
        "ok"
    };
    // The gateway stays ready after a failed reload or with a broken resource, because removing it
    // from service would make things worse.
    let snapshot = control.snapshot().load();
    let error = snapshot.errors().first();
    let error = error.map(|error| format!("{} does not compile: {}", error.key, error.detail));
    let problem = error.or(shared.status.reload_error());
    let configuration = problem.map_or_else(|| "ok".to_owned(), redact);
    let mut checks = BTreeMap::from([
        ("proxy".to_owned(), proxy.to_owned()),
        ("configuration".to_owned(), configuration),
    ]);
    // Proxying does not need the disk, so storage errors do not affect readiness.
    let disk = control.ledger().storage().0.disk();
    if let Some(refusal) = disk.and_then(|disk| disk.refusal) {
        checks.insert("storage".to_owned(), redact(refusal.to_string()));
    }
    let not_ready: Option<String> = None;
    let warning = None;
    let cluster = None;
    #[cfg(feature = "cluster")]
    let (not_ready, warning, cluster) = match shared.status.cluster() {
        Some(node) => (
            node.not_ready_reason(),
            node.warning(),
            Some(node.summary()),
        ),
        None => (not_ready, warning, cluster),
    };
    let ready = !draining && !awaiting_config && !awaits_discovery && not_ready.is_none();
    let problem = not_ready.or(warning);
    checks.extend(problem.map(|problem| ("cluster".to_owned(), redact(problem))));
    let body = Ready {
        ready,
        revision: control.state().revision(),
        cluster,
        checks,
    };
    let status = if ready {
        StatusCode::OK
    } else {
        StatusCode::SERVICE_UNAVAILABLE
    };
    Ok((status, json_response(&body)).into_response())
}
