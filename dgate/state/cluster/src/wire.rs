//! The wire format between nodes. A message is an HTTP/2 body made of frames, each prefixed with a
//! four-byte length. The first frame is a JSON head, and the remaining frames contain payloads,
//! such as commands, in their stored form.

use super::types::{
    Ballot, ClusterOrigin, EntryHead, LogEntry, LogPosition, Member, Types, is_default,
};
use bytes::{BufMut, Bytes, BytesMut};
use dgate_model::input::DiagnosticKind;
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full};
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse, VoteRequest, VoteResponse};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::io;

/// The path prefix of all messages, which includes the protocol version.
pub(super) const PATH_PREFIX: &str = "/cluster/v1/";

/// The size limit for a frame, and for any message other than a snapshot.
const MAX_FRAME: usize = 128 << 20;

/// The size limit for a command. A command must fit into a frame and, once encrypted, into a store
/// value.
pub(super) const MAX_COMMAND_BYTES: usize = 90 << 20;

pub(super) type Body = UnsyncBoxBody<Bytes, io::Error>;

/// Reads a whole message.
pub(super) async fn collect(mut body: Body) -> io::Result<Bytes> {
    let mut message = BytesMut::new();
    while let Some(part) = body.frame().await {
        let data = part?.into_data().unwrap_or_default();
        if message.len() + data.len() > MAX_FRAME {
            return Err(io::Error::other("a message is too large"));
        }
        message.extend_from_slice(&data);
    }
    Ok(message.freeze())
}

/// Converts a hyper body to a message body.
pub(super) fn incoming(body: hyper::body::Incoming) -> Body {
    body.map_err(io::Error::other).boxed_unsync()
}

/// Creates a body from an in-memory message.
pub(super) fn full_body(message: Bytes) -> Body {
    Full::new(message)
        .map_err(|never| match never {})
        .boxed_unsync()
}

/// Encodes a string as a single frame.
pub(super) fn text(text: &str) -> Bytes {
    let mut bytes = BytesMut::new();
    push_frame(&mut bytes, text.as_bytes());
    bytes.freeze()
}

/// Appends a length-prefixed frame.
pub(super) fn push_frame(to: &mut BytesMut, bytes: &[u8]) {
    to.put_u32(u32::try_from(bytes.len()).unwrap_or(u32::MAX));
    to.put_slice(bytes);
}

/// Encodes a message that consists only of a JSON head.
pub(super) fn message<T: Serialize>(head: &T) -> Bytes {
    text(&serde_json::to_string(head).expect("numbers and strings are always serializable"))
}

/// Takes the next frame, if it is complete.
pub(super) fn next_frame(from: &mut BytesMut) -> io::Result<Option<Bytes>> {
    let Some(length) = from.first_chunk::<4>() else {
        return Ok(None);
    };
    let length = u32::from_be_bytes(*length) as usize;
    if length > MAX_FRAME {
        return Err(io::Error::other("a frame is too large"));
    }
    if from.len() < 4 + length {
        return Ok(None);
    }
    let _ = from.split_to(4);
    Ok(Some(from.split_to(length).freeze()))
}

/// Splits a complete message into frames.
pub(super) fn frames(bytes: Bytes) -> io::Result<Vec<Bytes>> {
    let mut rest = BytesMut::from(bytes);
    let mut frames = Vec::new();
    while let Some(frame) = next_frame(&mut rest)? {
        frames.push(frame);
    }
    if rest.is_empty() {
        Ok(frames)
    } else {
        Err(io::ErrorKind::UnexpectedEof.into())
    }
}

/// Deserializes the first frame as JSON.
pub(super) fn parse_head<T: DeserializeOwned>(frames: &[Bytes]) -> io::Result<T> {
    let first = frames.first().ok_or(io::ErrorKind::UnexpectedEof)?;
    Ok(serde_json::from_slice(first)?)
}

#[derive(Serialize, Deserialize)]
struct Append {
    vote: Ballot,
    before: Option<LogPosition>,
    committed: Option<LogPosition>,
    entries: Vec<EntryHead>,
}

pub(super) fn encode_append(request: &AppendEntriesRequest<Types>) -> Bytes {
    let entries: Vec<_> = request.entries.iter().map(EntryHead::from_entry).collect();
    let head = Append {
        vote: request.vote.into(),
        before: request.prev_log_id.map(Into::into),
        committed: request.leader_commit.map(Into::into),
        entries: entries.iter().map(|(head, _)| head.clone()).collect(),
    };
    let mut bytes = BytesMut::from(message(&head));
    for text in entries.iter().filter_map(|(_, text)| text.as_ref()) {
        push_frame(&mut bytes, text.as_bytes());
    }
    bytes.freeze()
}

pub(super) fn read_append(frames: &[Bytes]) -> io::Result<AppendEntriesRequest<Types>> {
    let head: Append = parse_head(frames)?;
    let index_after = |place: LogPosition| {
        let next = place.index.checked_add(1);
        next.ok_or_else(|| io::Error::other("the index of an entry is too large"))
    };
    let mut next = head.before.map_or(Ok(0), index_after)?;
    for entry in &head.entries {
        if entry.place.index != next {
            return Err(io::Error::other(format!("the entry {next} is missing")));
        }
        next = index_after(entry.place)?;
    }
    let mut texts = frames[1..].iter();
    let entry = |head: EntryHead| -> io::Result<LogEntry> {
        let text = if head.has_text() {
            let text = texts.next().ok_or(io::ErrorKind::UnexpectedEof)?;
            Some(String::from_utf8(text.to_vec()).map_err(io::Error::other)?)
        } else {
            None
        };
        Ok(head.entry(text))
    };
    Ok(AppendEntriesRequest {
        vote: head.vote.into(),
        prev_log_id: head.before.map(Into::into),
        leader_commit: head.committed.map(Into::into),
        entries: head
            .entries
            .into_iter()
            .map(entry)
            .collect::<io::Result<_>>()?,
    })
}

/// The response to an `append` message.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum AppendResponse {
    All,
    Until(Option<LogPosition>),
    Conflict,
    Outvoted(Ballot),
}

impl From<AppendEntriesResponse<u64>> for AppendResponse {
    fn from(response: AppendEntriesResponse<u64>) -> Self {
        match response {
            AppendEntriesResponse::Success => Self::All,
            AppendEntriesResponse::PartialSuccess(place) => Self::Until(place.map(Into::into)),
            AppendEntriesResponse::Conflict => Self::Conflict,
            AppendEntriesResponse::HigherVote(vote) => Self::Outvoted(vote.into()),
        }
    }
}

impl From<AppendResponse> for AppendEntriesResponse<u64> {
    fn from(response: AppendResponse) -> Self {
        match response {
            AppendResponse::All => Self::Success,
            AppendResponse::Until(place) => Self::PartialSuccess(place.map(Into::into)),
            AppendResponse::Conflict => Self::Conflict,
            AppendResponse::Outvoted(vote) => Self::HigherVote(vote.into()),
        }
    }
}

/// A vote request or response.
#[derive(Serialize, Deserialize)]
pub(super) struct VoteMessage {
    vote: Ballot,
    last: Option<LogPosition>,
    #[serde(default)]
    granted: bool,
}

impl From<VoteRequest<u64>> for VoteMessage {
    fn from(request: VoteRequest<u64>) -> Self {
        Self {
            vote: request.vote.into(),
            last: request.last_log_id.map(Into::into),
            granted: false,
        }
    }
}

impl From<VoteMessage> for VoteRequest<u64> {
    fn from(election: VoteMessage) -> Self {
        Self::new(election.vote.into(), election.last.map(Into::into))
    }
}

impl From<VoteResponse<u64>> for VoteMessage {
    fn from(response: VoteResponse<u64>) -> Self {
        Self {
            vote: response.vote.into(),
            last: response.last_log_id.map(Into::into),
            granted: response.vote_granted,
        }
    }
}

impl From<VoteMessage> for VoteResponse<u64> {
    fn from(election: VoteMessage) -> Self {
        Self {
            vote: election.vote.into(),
            vote_granted: election.granted,
            last_log_id: election.last.map(Into::into),
        }
    }
}

/// A node's response to the poll that precedes an election.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum ElectionStance {
    /// The node is the current leader.
    Leads,
    /// The node has no leader and would vote. `last` is its last log entry.
    Votes { last: Option<LogPosition> },
    /// The node still follows a leader, or has failed.
    Refuses,
}

/// The head of a snapshot; its lines follow.
#[derive(Serialize, Deserialize)]
pub(super) struct SnapshotHead {
    pub(super) vote: Ballot,
    /// The size of the sender's file in bytes. It is 0 in a response.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(super) size: u64,
}

/// A node's progress in receiving and installing snapshots.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub(super) struct SnapshotProgress {
    /// Whether a snapshot is being received or installed.
    pub(super) busy: bool,
    /// A counter that increases while the transfer or installation makes progress.
    pub(super) steps: u64,
}

/// The leader's response to a forwarded command.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum WriteOutcome {
    /// The command is committed. Each node obtains the result by applying it.
    Committed,
    /// The leader rejected the command, having applied the log up to `after`.
    Refused {
        after: Option<u64>,
        reason: String,
        /// The [code](DiagnosticKind::code) of the error's kind. Release 4.0 sends none.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        code: Option<String>,
    },
    /// The recipient is not the leader. `leader` is the current leader, if known.
    NotLeader {
        leader: Option<(u64, String)>,
    },
    NoQuorum,
    Unconfirmed,
}

impl WriteOutcome {
    pub(super) fn refused(after: Option<u64>, kind: &DiagnosticKind, reason: String) -> Self {
        Self::Refused {
            after,
            reason,
            code: kind.code().map(str::to_owned),
        }
    }
}

/// The leader's response with the index that must be applied before a consistent read.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum ReadIndexResponse {
    Index(Option<u64>),
    NotLeader { leader: Option<(u64, String)> },
    NoQuorum,
}

/// Identifies the sender of a status request, in the request's second frame. If present, the
/// response omits all other members from its lists.
#[derive(Serialize, Deserialize)]
pub(super) struct Requester {
    pub(super) id: u64,
    pub(super) storage: String,
    /// Whether the sender is discovering peers and needs their addresses.
    pub(super) searches: bool,
}

/// The status that a node reports to its peers.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct NodeStatus {
    pub(crate) id: u64,
    pub(crate) role: String,
    pub(crate) term: u64,
    pub(crate) applied_revision: u64,
    pub(crate) state_hash: String,
    /// The last applied entry of the log.
    pub(crate) applied: u64,
    pub(super) member: Member,
    /// The node's DGate version.
    pub(super) release: String,
    /// The ids of removed nodes.
    pub(super) removed: Vec<u64>,
    /// The node's uncorrected time in milliseconds since the Unix epoch.
    pub(super) time: i64,
    pub(super) problem: Option<String>,
    /// The cluster ID.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(super) cluster: String,
    #[serde(default, skip_serializing_if = "is_default")]
    pub(super) origin: ClusterOrigin,
    /// Each member's node ID and storage ID, as of index `applied`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(super) members: Vec<(u64, String)>,
    /// The addresses at which the node has reached peers.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(super) contacts: Vec<String>,
    /// The node's `cluster.expect` setting.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(super) expect: Option<u64>,
    /// The term of the entry `applied`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(super) applied_term: u64,
    /// The address of a cluster that takes precedence.
    #[serde(default, skip_serializing_if = "is_default")]
    #[serde(rename = "rival")]
    pub(super) other_cluster: Option<String>,
    /// The members that have been unreachable beyond the grace period, with their errors. Only a
    /// leader sends this list.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(super) unreached: Vec<(u64, String)>,
    /// Whether the node is unable to write its log.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(super) halted: bool,
    /// The node applies no changes although the leader does.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(super) stalled: bool,
    /// Why the node's own calls to the [`Requester`] have been failing.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(super) asker_error: Option<String>,
    /// A problem description, if the node has insufficient disk space for a snapshot.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(super) snapshot_space: Option<String>,
    /// Whether the node is shutting down.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(super) stopping: bool,
    /// Whether the node is unable to reach a quorum.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(super) no_majority: bool,
    #[serde(default, skip_serializing_if = "is_default")]
    pub(super) has_broken_resources: bool,
    /// Whether the node cannot compile a part of its newest revision's change.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(super) stale: bool,
    /// Whether the [`Requester`] is a member at `applied`. It replaces `members`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(super) has_asker: Option<bool>,
    /// The address of a leader with a majority. It replaces `contacts`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(super) leader: Option<String>,
    /// The offset from `time` to cluster time, in milliseconds.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(super) time_correction: i64,
    /// Whether `time_correction` is based on a majority of the clocks.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(super) has_cluster_time: bool,
    #[serde(default, skip_serializing_if = "is_default")]
    pub(super) admin: AdminAccess,
    /// The warning about open Admin APIs. Only a leader sends it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(super) admin_warning: Option<String>,
}

/// Whether a node's Admin API requires authentication.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AdminAccess {
    Open,
    Authenticated,
    /// The node has no Admin API.
    #[default]
    #[serde(other)]
    Unknown,
}

impl NodeStatus {
    pub(super) fn has_state(&self) -> bool {
        self.role != "new"
    }

    /// Returns whether the node is a leader with a quorum.
    pub(super) fn is_leader_with_quorum(&self) -> bool {
        self.role == "leader" && !self.no_majority
    }
}

/// A request to change the cluster membership.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MembershipChange {
    /// A node requests to join.
    Join {
        id: u64,
        member: Member,
        /// Whether the node should become a voter once it has caught up.
        vote: bool,
    },
    Add {
        id: u64,
        address: String,
    },
    Remove {
        id: u64,
    },
    Promote {
        id: u64,
    },
    Demote {
        id: u64,
    },
    Transfer {
        id: u64,
    },
    /// A node is shutting down gracefully.
    Stop {
        id: u64,
    },
}

/// The response to a membership change.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum MembershipOutcome {
    Done { voter: bool },
    Refused(String),
    NotLeader { leader: Option<(u64, String)> },
    NoQuorum,
    Unconfirmed,
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn rejects_entries_whose_indexes_are_not_consecutive() {
        let is_read = |before: u64, indexes: &[u64]| {
            let place = |index: &u64| json!({"term": 1, "node": 1, "index": index});
            let entry = |index| json!({"place": place(index), "content": "blank"});
            let head = json!({
                "vote": {"term": 1, "node": 1, "elected": true},
                "before": place(&before),
                "entries": indexes.iter().map(entry).collect::<Vec<_>>(),
            });
            read_append(&[head.to_string().into()]).is_ok()
        };
        assert!(is_read(3, &[4, 5]));
        assert!(!is_read(3, &[5]) && !is_read(3, &[4, 6]) && !is_read(3, &[4, 4]));
        assert!(!is_read(u64::MAX, &[]) && !is_read(u64::MAX - 1, &[u64::MAX]));
    }
}
