//! `/api/v1/cluster`: reports node status and changes cluster membership.

use crate::auth::caller;
use crate::call::{ApiResult, Call};
use crate::problem::ApiError;
use axum::Json;
use axum::response::IntoResponse;
use dgate_api::messages::{ClusterNode, NoQuery};
use dgate_cluster::{MembershipChange, MembershipError};

fn no_cluster() -> ApiError {
    ApiError::not_found(
        "this gateway is not part of a cluster: set `cluster` in the configuration file to enable clustering",
    )
}

pub(super) async fn status(call: Call) -> ApiResult {
    let cluster = call.shared.status.cluster().ok_or_else(no_cluster)?;
    let mut status = cluster.status().await;
    let caller = caller();
    // Redact node problems, because compilation errors can name resources in other namespaces.
    let nodes = status["nodes"].as_array_mut().into_iter().flatten();
    for node in
        nodes.filter(|node| !caller.can_read_all_namespaces() && node["problem"].is_string())
    {
        node["problem"] = "the node is degraded: ask an admin".into();
    }
    if !caller.can_read_all_namespaces() && status["warning"].is_string() {
        status["warning"] = "a node has unsafe settings: ask an admin".into();
    }
    Ok(Json(status).into_response())
}

pub(super) async fn change(call: Call<NoQuery, ClusterNode>) -> ApiResult {
    let cluster = call.shared.status.cluster().ok_or_else(no_cluster)?;
    let ClusterNode { id, address } = call.body()?;
    let change = match (call.parameter("change"), address) {
        ("add", Some(address)) => MembershipChange::Add { id, address },
        ("add", None) => {
            return Err(ApiError::malformed(
                "`add` needs the address of the node, as host:port",
            ));
        }
        ("remove", _) => MembershipChange::Remove { id },
        ("promote", _) => MembershipChange::Promote { id },
        ("demote", _) => MembershipChange::Demote { id },
        ("transfer-leader", _) => MembershipChange::Transfer { id },
        _ => return Err(ApiError::not_found("unknown endpoint")),
    };
    cluster
        .change_members(change)
        .await
        .map_err(|error| match error {
            MembershipError::Unconfirmed => ApiError::unavailable("unconfirmed", error.to_string()),
            MembershipError::Refused(reason) => ApiError::conflict("conflict", reason),
            MembershipError::NoQuorum => ApiError::unavailable("no_quorum", error.to_string()),
        })?;
    Ok(Json(cluster.status().await).into_response())
}
