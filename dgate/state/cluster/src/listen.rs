//! The listener for the other nodes. Only nodes with a certificate of the authority, or with the secret, are heard.

use super::disk_reset::LogDefect;
use super::peers::{
    BROKEN_STREAMS, CLUSTER_HEADER, CONNECTION_WINDOW, RECIPIENT_HEADER, STREAM_WINDOW,
};
use super::tls::PeerCredentials;
use super::types::Command;
use super::wire::{self, AppendAnswer, Body, MembershipChange, PATH_PREFIX, VoteMessage};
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

/// The shortest limit for a handshake.
const MIN_HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// The interval of pings, which end the connections of nodes that have disappeared.
const PING_INTERVAL: Duration = Duration::from_secs(20);

/// How long a ping may stay unanswered. A node that was paused for longer connects again.
const PING_TIMEOUT: Duration = Duration::from_secs(20);

/// Concurrent messages on a connection. Each forwarded change is one, and with hyper's own 200, a burst of them would
/// delay the votes and reads behind it.
const MAX_STREAMS: u32 = 4096;

/// Connections that are accepted at the same time. A voter has one from each node, and those of lost nodes stay until a
/// ping fails.
const MAX_CONNECTIONS: usize = 2048;

/// Why a message is rejected.
type Refused = (StatusCode, String);

pub(super) async fn serve(listener: Listener, node: Arc<Node>) {
    let on_accept = move |accepted| connection(accepted, node.clone());
    listener
        .serve(
            ConnectionLimiter::new(Some(MAX_CONNECTIONS), None),
            on_accept,
        )
        .await;
}

/// Serves a connection until it ends, or the runtime of the node does.
async fn connection(accepted: Accepted, node: Arc<Node>) {
    let tls = match &*node.cluster().peers.trust() {
        PeerCredentials::Secret(_) => None,
        PeerCredentials::Certificates { server, .. } => Some(server.clone()),
    };
    let time_limit = MIN_HANDSHAKE_TIMEOUT.max(node.cluster().timeouts.answer_timeout);
    let Some(stream) = secure(accepted.stream, &accepted.peer, tls, time_limit).await else {
        return;
    };
    let service = service_fn(move |request: Request<Incoming>| {
        let cluster = node.cluster();
        async move {
            let (status, body) = match answer(&cluster, request.map(wire::incoming)).await {
                Ok(body) => (StatusCode::OK, body),
                Err((status, text)) => (status, Bytes::from(text)),
            };
            let mut response = Response::new(Full::new(body));
            *response.status_mut() = status;
            Ok::<_, Infallible>(response)
        }
    });
    // hyper's other values fit: heads are far below 16 KiB, frames of 16 KiB let a heartbeat pass a snapshot, and a send
    // buffer of 400 KiB keeps a line busy.
    let served = http2::Builder::new(TokioExecutor::new())
        .timer(TokioTimer::new())
        .keep_alive_interval(PING_INTERVAL)
        .keep_alive_timeout(PING_TIMEOUT)
        .max_concurrent_streams(MAX_STREAMS)
        // A node that was paused finds many messages whose senders have given up. hyper's own limit is 20.
        .max_pending_accept_reset_streams(MAX_STREAMS as usize)
        .max_local_error_reset_streams(BROKEN_STREAMS)
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        // Nodes compare their clocks in messages.
        .auto_date_header(false)
        .serve_connection(TokioIo::new(stream), service);
    if let Err(error) = served.await {
        tracing::debug!(target: LOG_TARGET, peer = %accepted.peer, %error, "a connection of the cluster ended");
    }
}

/// Checks that a message comes from this cluster, and is meant for this node.
fn authorize(cluster: &Cluster, request: &Request<Body>) -> Result<(), Refused> {
    let text = |name: &str| {
        let value = request
            .headers()
            .get(name)
            .and_then(|value| value.to_str().ok());
        value.unwrap_or_default().to_owned()
    };
    if let PeerCredentials::Secret(secret) = &*cluster.peers.trust() {
        let given = text(header::AUTHORIZATION.as_str());
        if aws_lc_rs::constant_time::verify_slices_are_equal(given.as_bytes(), secret.as_bytes())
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
    // A node at the address of a lost one must not vote or acknowledge in its name.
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

fn malformed(error: impl std::fmt::Display) -> Refused {
    (StatusCode::BAD_REQUEST, error.to_string())
}

fn command(frames: &[Bytes]) -> Result<Command, Refused> {
    let frame = frames
        .first()
        .ok_or_else(|| malformed("the command is missing"))?;
    Ok(Command(
        std::str::from_utf8(frame).map_err(malformed)?.into(),
    ))
}

/// Answers a message of another node.
pub(super) async fn answer(
    cluster: &Arc<Cluster>,
    request: Request<Body>,
) -> Result<Bytes, Refused> {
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
    // These would pile up in the queue of openraft, which waits for the disk.
    if is_for_raft && let Some(refusal) = cluster.machine.disk().refusal() {
        return Err((StatusCode::INSUFFICIENT_STORAGE, refusal.error.clone()));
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
    Ok(match &*name {
        "append" => {
            let request = wire::read_append(&frames).map_err(malformed)?;
            let checked = cluster.check_leader(&request).await;
            checked.map_err(|reason| failed(&reason))?;
            cluster
                .statuses
                .note_commit_index(request.leader_commit.map_or(0, |id| id.index));
            let leader = request.vote;
            let expected = request.prev_log_id;
            let response = cluster.raft.append_entries(request).await;
            let response = response.map_err(|e| failed(&e))?;
            if let Some(expected) = expected {
                cluster.note_append(leader, expected, &response);
            }
            wire::message(&AppendAnswer::from(response))
        }
        // A founding voter votes before it has the state. It has forgotten nothing, because its storage is the one that
        // the candidate has named.
        "vote" | "lost" if !has_recipient => {
            return Err(malformed("the message names no recipient"));
        }
        "vote" => {
            let request: VoteMessage = wire::parse_head(&frames).map_err(malformed)?;
            let request = cluster.peers.known_commit().screen(request.into()).await;
            let response = cluster.raft.vote(request).await;
            wire::message(&VoteMessage::from(response.map_err(|e| failed(&e))?))
        }
        "lost" => {
            cluster.defect.set(LogDefect::LostEntries);
            wire::message(&())
        }
        "write" => wire::message(&cluster.propose_as_leader(command(&frames)?).await),
        "parse" => wire::message(&command(&frames)?.read().err()),
        "vocabulary" => wire::message(cluster.vocabularies.own()),
        "read" => wire::message(&cluster.read_index().await),
        "status" => {
            if let Ok(Some(sender)) = wire::parse_head::<Option<String>>(&frames) {
                cluster.contact_addresses.lock().add(&sender);
            }
            match wire::parse_head(frames.get(1..).unwrap_or_default()) {
                Ok(asker) => wire::message(&cluster.status_for(&asker)),
                Err(_) => wire::message(&cluster.full_status()),
            }
        }
        "found" => {
            let proposal = wire::parse_head(&frames).map_err(malformed)?;
            wire::message(&cluster.agree_to_founding(proposal).await)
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
            wire::message(&cluster.poll_trace(&subscription).map_err(|e| failed(&e))?)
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
            let changes = wire::parse_head(&frames).map_err(malformed)?;
            cluster.buckets.lock().merge(changes);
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
