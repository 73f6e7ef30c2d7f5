//! `/api/v1/profile`: records a CPU profile of this node's modules. Like a trace, it changes
//! nothing, but counts as a write because it adds work to other clients' requests.

mod report;

use crate::auth::caller;
use crate::blocking::run_blocking;
use crate::call::{ApiResult, Call};
use crate::problem::ApiError;
use dgate_api::messages::{CpuProfile, NoQuery, ProfileRequest};
use dgate_control::Control;
use dgate_js::{ProfileError, ProfileFilter, Profiler};
use dgate_model::resource::Kind;
use std::collections::BTreeSet;
use std::time::Duration;

const DEFAULT_DURATION: Duration = Duration::from_secs(10);
const MAX_DURATION: Duration = Duration::from_secs(5 * 60);

pub(super) async fn record(call: Call<NoQuery, ProfileRequest>) -> ApiResult<CpuProfile> {
    let mut request = call.body()?;
    request
        .split_names()
        .map_err(|error| ApiError::invalid_at("/namespace", error.to_string()))?;
    let duration = request.duration.map_or(DEFAULT_DURATION, Into::into);
    if duration.is_zero() || duration > MAX_DURATION {
        return Err(ApiError::invalid_at(
            "/duration",
            "expected a duration above 0s and up to 5m",
        ));
    }
    let filter = build_filter(&call.control(), &request)?;
    // If the client disconnects, dropping the profiler ends the profile.
    let profiler = run_blocking(move || Profiler::start(filter).map_err(start_error)).await?;
    tracing::info!(
        target: "dgate::audit",
        who = caller().name(),
        filter.namespace = request.namespace,
        filter.module = request.module,
        seconds = duration.as_secs(),
        "profile started"
    );

    // A shutdown ends the profile early.
    let mut closed = call.shared.closed.clone();
    let shutdown = async move { while closed.changed().await.is_ok() {} };
    let _ = tokio::time::timeout(duration, shutdown).await;
    let tree = profiler.finish();

    let policy = call.shared.policy.load_full();
    let current = policy.auth.check(&call.head.headers).await;
    if !current.is_ok_and(|current| current == caller()) {
        return Err(ApiError::forbidden(
            "your permissions have changed while the profile was being recorded",
        ));
    }
    run_blocking(move || Ok::<_, ApiError>(report::build(&tree))).await
}

/// Limits the request to the caller's namespaces, and checks that it selects something.
fn build_filter(control: &Control, request: &ProfileRequest) -> ApiResult<ProfileFilter> {
    let caller = caller();
    let state = control.state();
    let mut namespaces = caller.permitted_namespaces();
    if let Some(name) = &request.namespace {
        caller.require_namespace(name, format_args!("namespace `{name}`"))?;
        namespaces = Some(BTreeSet::from([name.clone()]));
    }
    let is_selected = |namespace: &str| namespaces.as_ref().is_none_or(|n| n.contains(namespace));
    let mut modules = state
        .of_kind(Kind::Module)
        .map(|(key, _)| key)
        .filter(|key| is_selected(&key.namespace));
    match (&request.module, &request.namespace) {
        (Some(name), _) if !modules.any(|key| key.name == *name) => {
            let detail = format!("module `{name}` does not exist");
            Err(ApiError::not_found(detail))
        }
        (None, Some(name)) if modules.next().is_none() => {
            let detail = format!("namespace `{name}` has no modules");
            Err(ApiError::not_found(detail))
        }
        _ => Ok(ProfileFilter {
            namespaces: namespaces.clone(),
            module: request.module.clone(),
        }),
    }
}

fn start_error(error: ProfileError) -> ApiError {
    let detail = error.to_string();
    match error {
        ProfileError::InProgress => ApiError::conflict("profile_in_progress", detail),
        ProfileError::Unsupported => ApiError::unavailable("profiler_unavailable", detail),
    }
}
