//! `POST /api/v1/status/problems`: receives a controller's heartbeat and the errors for resources
//! that it could not apply. Reports are kept only in this node's memory.

use crate::audit::Heartbeat;
use crate::call::{ApiResult, Call};
use crate::conditions::{MAX_LISTED, truncate_detail};
use crate::endpoints::apply::check_owner;
use crate::problem::ApiError;
use crate::status::OwnerReport;
use axum::response::IntoResponse;
use dgate_api::messages::{NoQuery, OwnerProblems};
use http::StatusCode;
use std::time::{Duration, Instant};

const MAX_OWNERS: usize = 64;

pub(in crate::endpoints) async fn report(call: Call<NoQuery, OwnerProblems>) -> ApiResult {
    let OwnerProblems {
        owner,
        problems,
        lost_after_seconds,
    } = call.body()?;
    check_owner(&owner).map_err(ApiError::malformed)?;
    let mut reports = call.shared.status.owner_reports.lock();
    let earlier = reports.remove(&owner);
    reports.retain(|_, report| report.is_current());
    if problems.is_empty() && lost_after_seconds.is_none() {
        return Ok(StatusCode::NO_CONTENT.into_response());
    }
    if reports.len() >= MAX_OWNERS {
        let detail =
            format!("{MAX_OWNERS} other owners have reported problems: try again in five minutes");
        return Err(ApiError::conflict("conflict", detail));
    }
    let report = OwnerReport {
        at: Instant::now(),
        count: problems.len(),
        problems: problems
            .into_iter()
            .take(MAX_LISTED)
            .map(truncate_detail)
            .collect(),
        lost_after: lost_after_seconds.map(|seconds| Duration::from_secs(seconds.into())),
    };
    let mut response = StatusCode::NO_CONTENT.into_response();
    if earlier.is_some_and(|earlier| report.repeats(&earlier)) {
        response.extensions_mut().insert(Heartbeat);
    }
    reports.insert(owner, report);
    Ok(response)
}
