//! `dgate apply --wait`: waits until the gateway accepts changes, and then until every cluster node
//! has applied the change.
//!
//! Both phases poll the cluster status endpoint, which returns 404 on a standalone gateway.
//! `/readyz` is unsuitable, because a gateway may not become ready until it receives this change.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use http::{Method, StatusCode};

use super::failure::Failure;
use super::http::{Api, Connection};
use super::output::{Output, OutputFormat};
use super::progress;
use super::received::parse;
use dgate_api::API;
use dgate_api::line::RequestLine;
use dgate_api::messages::{ClusterStatus, NodeStatus};
use dgate_model::config::{self, Diagnostic};

const OPERATION: &str = "apply";

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The minimum timeout for each status request, because a hung node delays the response.
const MIN_RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);

/// Tracks a timeout shared by both phases. The time spent applying the change is excluded, because
/// a large change can take minutes.
pub(super) struct Wait {
    api: Api,
    limit: config::Duration,
    /// The time spent in the first phase.
    spent: Duration,
}

/// The result of one status request.
enum Status {
    Standalone,
    Cluster(ClusterStatus),
    /// Why the gateway has not responded yet.
    Unavailable(String),
}

impl Wait {
    /// Waits until the gateway accepts changes.
    pub(super) fn for_gateway(
        connection: &Connection,
        limit: config::Duration,
    ) -> Result<Self, Failure> {
        let api = connection.open_within(MIN_RESPONSE_TIMEOUT.max(*limit))?;
        let spent = Duration::ZERO;
        let started = Instant::now();
        let mut wait = Self { api, limit, spent };
        wait.until_available(started)?;
        wait.spent = started.elapsed();
        Ok(wait)
    }

    fn until_available(&self, started: Instant) -> Result<(), Failure> {
        let base = self.api.base_url();
        progress::during(OPERATION, &format!("waiting for {base}"), || {
            loop {
                let reason = match self.status()? {
                    Status::Standalone => return Ok(()),
                    Status::Cluster(status) => match status.problem() {
                        Some(problem) => problem.to_owned(),
                        None => return Ok(()),
                    },
                    Status::Unavailable(reason) => reason,
                };
                if !self.sleep_until_next_poll(started) {
                    let cause = format!("{base} is not available after {}: {reason}", self.limit);
                    let hint = "nothing was changed; --admin or DGATE_ADMIN_API sets the address of the Admin API";
                    return Err(Failure::new(OPERATION, cause, hint).with_code("timeout"));
                }
            }
        })
    }

    /// Waits until every node has applied `revision`, and prints the change with `show`. JSON is
    /// printed only after the wait, so that stdout contains either the response or the failure.
    /// Other formats are printed immediately.
    pub(super) fn for_nodes(
        &self,
        revision: u64,
        output: &Output,
        show: impl FnOnce() -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        match output.form {
            OutputFormat::Json => self.for_revision(revision).and_then(|()| show()),
            _ => show().and_then(|()| self.for_revision(revision)),
        }
    }

    fn for_revision(&self, revision: u64) -> Result<(), Failure> {
        let applied = format!("revision {revision} is applied and will not be rolled back");
        // Document writes create no revision, so the Raft log index is compared too.
        let mut index = None;
        let mut lagging_nodes = BTreeMap::new();
        let started = Instant::now();
        progress::during(OPERATION, "waiting for the nodes", || {
            loop {
                let reason = match self
                    .status()
                    .map_err(|failure| failure.with_hint(&applied))?
                {
                    Status::Standalone => return Ok(()),
                    Status::Unavailable(reason) => {
                        format!("cannot get the cluster status: {reason}")
                    }
                    Status::Cluster(status) => {
                        let nodes = &status.nodes;
                        let index = *index.get_or_insert_with(|| highest_index(nodes));
                        let lag =
                            |node: &NodeStatus| Some((node.id, lag_reason(node, revision, index)?));
                        lagging_nodes = nodes.iter().filter_map(lag).collect();
                        let ids: Vec<_> = lagging_nodes.keys().map(u64::to_string).collect();
                        match ids.as_slice() {
                            [] => return Ok(()),
                            [id] => format!("node {id} does not have the change"),
                            ids => format!("nodes {} do not have the change", ids.join(", ")),
                        }
                    }
                };
                progress::report(&reason);
                if !self.sleep_until_next_poll(started) {
                    let cause = format!("timeout after {}: {reason}", self.limit);
                    let hint = format!("{applied}; `dgate cluster status` shows the nodes");
                    let lines = lagging_nodes
                        .iter()
                        .map(|(id, reason)| format!("  node {id}: {reason}"));
                    return Err(Failure::new(OPERATION, cause, hint)
                        .with_code("timeout")
                        .with_details(lines.collect())
                        .with_field("revision", revision.into())
                        .with_field("nodes", lagging_nodes.keys().copied().collect()));
                }
            }
        })
    }

    /// Fetches the cluster status. Fails only on permanent errors, such as invalid credentials.
    fn status(&self) -> Result<Status, Failure> {
        // The endpoint constant requires the `cluster` feature, which this build may lack even if
        // the gateway has it.
        let line = RequestLine {
            method: Method::GET,
            path: format!("{API}/cluster"),
        };
        let problem = match self.api.call(&line, None).map(|response| response.json()) {
            Ok(Ok(status)) => return Ok(Status::Cluster(parse(&status)?)),
            Ok(Err(problem)) => problem,
            Err(failure) => return Ok(Status::Unavailable(failure.summary().to_owned())),
        };
        let is_denied = matches!(
            problem.status,
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN
        );
        if is_denied || problem.is_from_other_server {
            return Err(problem.into_failure(OPERATION, "", Diagnostic::to_string));
        }
        // A load balancer without a backend may also respond with 404.
        Ok(match problem.status {
            StatusCode::NOT_FOUND if problem.is_from_gateway => Status::Standalone,
            status => Status::Unavailable(format!("the response is {status}")),
        })
    }

    /// Sleeps until the next poll. Returns `false` if the timeout has expired.
    fn sleep_until_next_poll(&self, started: Instant) -> bool {
        let left = self.limit.saturating_sub(self.spent + started.elapsed());
        std::thread::sleep(POLL_INTERVAL.min(left));
        !left.is_zero()
    }
}

fn highest_index(nodes: &[NodeStatus]) -> u64 {
    let all = nodes.iter().filter_map(|node| node.applied_index);
    all.max().unwrap_or_default()
}

/// Returns the reason a node is not serving the change yet, if any.
fn lag_reason(node: &NodeStatus, revision: u64, index: u64) -> Option<String> {
    let applied = node.applied_revision;
    let has_change =
        applied >= Some(revision) && node.applied_index.is_none_or(|at| at >= index) && !node.stale;
    if has_change && !node.is_unreachable() {
        return None;
    }
    Some(match (&node.problem, applied) {
        (Some(problem), _) => problem.to_owned(),
        (None, Some(applied)) => format!("it is catching up, at revision {applied}"),
        (None, None) => "it has not responded".to_owned(),
    })
}
