//! The HTTP/2 server for messages from other nodes. Peers authenticate with a certificate from the
//! cluster's CA or with the shared secret.

use super::disk_reset::LogDefect;
use super::peers::{
    CLUSTER_HEADER, CONNECTION_WINDOW, MAX_ERROR_RESET_STREAMS, RECIPIENT_HEADER, STREAM_WINDOW,
};
use super::tls::PeerCredentials;
use super::types::Command;
use super::wire::{self, AppendResponse, Body, MembershipChange, PATH_PREFIX, VoteMessage};
use super::{Cluster, Node};
use bytes::Bytes;
use dgate_server::acceptor::{Accepted, ConnectionLimiter, Listener, secure};
use http::{Request, Response, StatusCode, header};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

const LOG_TARGET: &str = "dgate::cluster::listen";

/// The minimum TLS handshake timeout.
const MIN_HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// The interval of keep-alive pings, which detect dead peers.
const PING_INTERVAL: Duration = Duration::from_secs(20);

/// The timeout for a ping response. A node that was suspended for longer reconnects.
const PING_TIMEOUT: Duration = Duration::from_secs(20);

/// The maximum number of concurrent messages per connection. Each forwarded change uses a stream,
/// so with hyper's default of 200, a burst of changes would delay votes and reads.
const MAX_STREAMS: u32 = 4096;

/// The maximum number of concurrent connections. A voter has one from every node, and connections
/// from dead nodes stay open until a ping fails.
const MAX_CONNECTIONS: usize = 2048;

/// The status and body with which a message is rejected.
type ErrorResponse = (StatusCode, String);

pub(super) async fn serve(listener: Listener, node: Arc<Node>) {
    let on_accept = move |accepted| connection(accepted, node.clone());
    listener
        .serve(
            ConnectionLimiter::new(Some(MAX_CONNECTIONS), None),
            on_accept,
        )
        .await;
}

/// Serves a connection until it closes or the node's runtime shuts down.
async fn connection(accepted: Accepted, node: Arc<Node>) {
    let tls = match &*node.cluster().peers.credentials() {
        PeerCredentials::Secret(_) => None,
        PeerCredentials::Certificates { server, .. } => Some(server.clone()),
    };
    let time_limit = MIN_HANDSHAKE_TIMEOUT.max(node.cluster().timeouts.response_timeout);
    let Some(stream) = secure(accepted.stream, &accepted.peer, tls, time_limit).await else {
        return;
    };
    let service = service_fn(move |request: Request<Incoming>| {
        let cluster = node.cluster();
        async move {
            let (status, body) = match handle_message(&cluster, request.map(wire::incoming)).await {
                Ok(body) => (StatusCode::OK, body),
                Err((status, text)) => (status, Bytes::from(text)),
            };
            let mut response = Response::new(Full::new(body));
            *response.status_mut() = status;
            Ok::<_, Infallible>(response)
        }
    });
    // hyper's other defaults are suitable: headers are far below 16 KiB, 16 KiB frames let
    // heartbeats interleave with a snapshot, and a 400 KiB send buffer saturates the link.
    let served = http2::Builder::new(TokioExecutor::new())
        .timer(TokioTimer::new())
        .keep_alive_interval(PING_INTERVAL)
        .keep_alive_timeout(PING_TIMEOUT)
        .max_concurrent_streams(MAX_STREAMS)
        // A node that resumes after being suspended finds many cancelled streams. hyper's default
        // limit is 20.
        .max_pending_accept_reset_streams(MAX_STREAMS as usize)
        .max_local_error_reset_streams(MAX_ERROR_RESET_STREAMS)
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        // Status messages already carry the time.
        .auto_date_header(false)
        .serve_connection(TokioIo::new(stream), service);
    if let Err(error) = served.await {
        tracing::debug!(target: LOG_TARGET, peer = %accepted.peer, %error, "a connection of the cluster ended");
    }
}

/// Checks that a message comes from this cluster, and is meant for this node.
fn authorize(cluster: &Cluster, request: &Request<Body>) -> Result<(), ErrorResponse> {
    let text = |name: &str| {
        let value = request
            .headers()
            .get(name)
            .and_then(|value| value.to_str().ok());
        value.unwrap_or_default().to_owned()
    };
    if let PeerCredentials::Secret(secret) = &*cluster.peers.credentials() {
        let provided = text(header::AUTHORIZATION.as_str());
        if aws_lc_rs::constant_time::verify_slices_are_equal(provided.as_bytes(), secret.as_bytes())
            .is_err()
        {
            return Err((StatusCode::UNAUTHORIZED, "wrong cluster.secret".to_owned()));
        }
    }
    if cluster.is_stopped() {
        return Err((
            StatusCode::SERVICE_UNAVAILABLE,
            "this node stops".to_owned(),
        ));
    }
    let theirs = text(CLUSTER_HEADER);
    let ours = cluster.machine.cluster_id();
    if !theirs.is_empty() && !ours.is_empty() && theirs != ours {
        let detail = "the two nodes have the data of different clusters: correct the address, or join with an empty storage.path";
        return Err((StatusCode::CONFLICT, detail.to_owned()));
    }
    // A node that reuses a lost node's address must not vote or acknowledge entries on its behalf.
    if let Some((id, storage)) = text(RECIPIENT_HEADER).split_once('/')
        && storage != cluster.me.storage_id
    {
        let detail = if id == cluster.id.to_string() {
            super::membership::changes::lost_storage_message(cluster.id, &cluster.me.address)
        } else {
            format!("this is node {}, not node {id}", cluster.id)
        };
        return Err((StatusCode::CONFLICT, detail));
    }
    Ok(())
}

fn malformed(error: impl std::fmt::Display) -> ErrorResponse {
    (StatusCode::BAD_REQUEST, error.to_string())
}

fn command(frames: &[Bytes]) -> Result<Command, ErrorResponse> {
    let frame = frames
        .first()
        .ok_or_else(|| malformed("the command is missing"))?;
    Ok(Command(
        std::str::from_utf8(frame).map_err(malformed)?.into(),
    ))
}

/// Authorizes a message from another node and dispatches it by name.
pub(super) async fn handle_message(
    cluster: &Arc<Cluster>,
    request: Request<Body>,
) -> Result<Bytes, ErrorResponse> {
    authorize(cluster, &request)?;
    let name = request
        .uri()
        .path()
        .strip_prefix(PATH_PREFIX)
        .unwrap_or_default()
        .to_owned();
    let has_recipient = request
        .headers()
        .get(RECIPIENT_HEADER)
        .is_some_and(|to| !to.is_empty());
    let is_for_raft = matches!(&*name, "append" | "vote" | "snapshot" | "standing");
    if is_for_raft && let Some(problem) = cluster.defect_problem() {
        return Err((StatusCode::CONFLICT, problem));
    }
    // Raft messages would accumulate in openraft's queue while it is blocked on the disk.
    if is_for_raft && let Some(disk_error) = cluster.machine.disk().write_error() {
        return Err((StatusCode::INSUFFICIENT_STORAGE, disk_error.error.clone()));
    }
    if name == "snapshot" {
        return super::snapshot::receive(cluster, request.into_body())
            .await
            .map_err(malformed);
    }
    let body = wire::collect(request.into_body())
        .await
        .map_err(malformed)?;
    let frames = wire::frames(body).map_err(malformed)?;
    let failed =
        |error: &dyn std::fmt::Display| (StatusCode::SERVICE_UNAVAILABLE, error.to_string());
    // The message names are fixed by the wire protocol. The less obvious ones are:
    // - `lost`: the leader reports that this node has lost acknowledged entries
    // - `vocabulary`: requests the plugins and fields that this build supports
    // - `found`: proposes the initial members of a new cluster
    // - `figures`: requests rollout statistics
    // - `standing`: asks whether this node would vote in an election
    // - `claim`, `buckets`: request and replicate rate limit tokens
    Ok(match &*name {
        "append" => {
            let request = wire::read_append(&frames).map_err(malformed)?;
            let checked = cluster.check_leader(&request).await;
            checked.map_err(|reason| failed(&reason))?;
            cluster
                .statuses
                .record_commit_index(request.leader_commit.map_or(0, |id| id.index));
            let leader = request.vote;
            let expected = request.prev_log_id;
            let response = cluster.raft.append_entries(request).await;
            let response = response.map_err(|e| failed(&e))?;
            if let Some(expected) = expected {
                cluster.defect.record_append(leader, expected, &response);
            }
            wire::message(&AppendResponse::from(response))
        }
        // An initial voter must vote before it has cluster state. This is safe only if the
        // candidate names the voter's storage ID, which proves that no data was lost.
        "vote" | "lost" if !has_recipient => {
            return Err(malformed("the message names no recipient"));
        }
        "vote" => {
            let request: VoteMessage = wire::parse_head(&frames).map_err(malformed)?;
            let request = cluster
                .peers
                .known_commit()
                .filter_vote_request(request.into())
                .await;
            let response = cluster.raft.vote(request).await;
            wire::message(&VoteMessage::from(response.map_err(|e| failed(&e))?))
        }
        "lost" => {
            cluster.defect.set(LogDefect::LostEntries);
            wire::message(&())
        }
        "write" => wire::message(&cluster.propose_as_leader(command(&frames)?).await),
        "parse" => wire::message(&command(&frames)?.read().err()),
        "precompile" => {
            cluster.precompile(command(&frames)?).await;
            wire::message(&())
        }
        "vocabulary" => wire::message(cluster.vocabularies.own()),
        "read" => wire::message(&cluster.read_index().await),
        "status" => {
            if let Ok(Some(sender)) = wire::parse_head::<Option<String>>(&frames) {
                cluster.contact_addresses.add(&sender);
            }
            match wire::parse_head(frames.get(1..).unwrap_or_default()) {
                Ok(requester) => wire::message(&cluster.status_for(&requester)),
                Err(_) => wire::message(&cluster.full_status()),
            }
        }
        "found" => {
            let proposal = wire::parse_head(&frames).map_err(malformed)?;
            let ledger = cluster.control.ledger();
            let agreed = cluster.founding.agree(proposal, &cluster.machine, ledger);
            wire::message(&agreed.await)
        }
        "figures" => wire::message(&cluster.control.own_figures()),
        "in-flight" => {
            let (namespace, service): (String, String) =
                wire::parse_head(&frames).map_err(malformed)?;
            wire::message(&cluster.control.service_load(&namespace, &service))
        }
        "diff" => {
            let id = wire::parse_head(&frames).map_err(malformed)?;
            wire::message(&cluster.control.snapshot().load().shadows.diff(id))
        }
        "trace" => {
            let subscription = wire::parse_head(&frames).map_err(malformed)?;
            let batch = cluster.trace_relay().respond_to_poll(&subscription);
            wire::message(&batch.map_err(|e| failed(&e))?)
        }
        "trace-end" => {
            let id = wire::parse_head(&frames).map_err(malformed)?;
            cluster.control.traces().unsubscribe(id);
            wire::message(&())
        }
        "standing" => wire::message(&cluster.election_stance().await),
        "claim" => {
            let claims: Vec<_> = wire::parse_head(&frames).map_err(malformed)?;
            wire::message(&cluster.grant(&claims))
        }
        "buckets" => {
            cluster.buckets.merge(&frames).map_err(malformed)?;
            wire::message(&())
        }
        "broadcast" => {
            let batch = frames.first().map(|frame| &**frame).unwrap_or_default();
            let hub = cluster.control.broadcasts();
            hub.receive(batch).map_err(malformed)?;
            wire::message(&())
        }
        "change" => {
            let change: MembershipChange = wire::parse_head(&frames).map_err(malformed)?;
            wire::message(&cluster.change_as_leader(change).await)
        }
        "elect" => {
            cluster
                .raft
                .trigger()
                .elect()
                .await
                .map_err(|e| failed(&e))?;
            wire::message(&())
        }
        _ => {
            return Err((
                StatusCode::NOT_FOUND,
                "this release does not support the message".to_owned(),
            ));
        }
    })
}
