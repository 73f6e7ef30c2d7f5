//! Implements openraft's network traits, which send log entries, vote requests and snapshots to a
//! peer.

mod link;

use super::{Acknowledged, CallError, Peers, Recipient};
use crate::tasks::{self, Task};
use crate::types::{Ballot, LogPosition, Member, Types};
use crate::wire::{self, AppendResponse, SnapshotHead, VoteMessage};
use bytes::Bytes;
use futures_util::future::join;
use link::Link;
use openraft::error::{Fatal, RPCError, RaftError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{Backoff, RPCOption, RaftNetwork, RaftNetworkFactory};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, VoteRequest, VoteResponse,
};
use openraft::{AnyError, Snapshot, Vote};
use std::io;
use std::time::Duration;

/// openraft's client for one peer.
pub(crate) struct Peer {
    link: Link,
    pending: Option<PendingAppend>,
}

/// An in-flight append. openraft times out after one heartbeat interval and retries. A large change
/// takes longer, so the original request keeps running and the retry waits for its response.
struct PendingAppend {
    vote: Ballot,
    /// The entry before the first one in the message.
    previous: Option<LogPosition>,
    last: LogPosition,
    task: Task<Result<Vec<Bytes>, CallError>>,
}

impl Peer {
    /// Sends entries in a background task, with heartbeats until the peer responds.
    fn send(
        &self,
        request: AppendEntriesRequest<Types>,
        last: u64,
    ) -> Task<Result<Vec<Bytes>, CallError>> {
        let link = self.link.clone();
        let vote = request.vote;
        let message = wire::encode_append(&request);
        tasks::spawn_owned(async move {
            let peers = &link.peers;
            let transfer = peers.with_heartbeats(&link.to, vote, link.append(message));
            let (response, flushed) = join(transfer, peers.flushed(last)).await;
            flushed.and(response)
        })
    }

    /// The last entry that the node has acknowledged to this leader.
    fn acknowledged(&self, vote: Ballot) -> Option<u64> {
        let by_member = self.link.peers.0.acknowledged.lock();
        let last = by_member.get(&self.link.to.identity)?;
        (last.leader == vote).then_some(last.index)
    }

    fn acknowledge(&self, vote: Ballot, index: Option<u64>) {
        if let Some(reached) = index {
            self.link
                .hold_log_after(reached, index > self.acknowledged(vote));
        }
        if let Some(index) = index.filter(|_| index >= self.acknowledged(vote)) {
            let last = Acknowledged {
                leader: vote,
                index,
                is_lost: false,
            };
            let mut by_member = self.link.peers.0.acknowledged.lock();
            by_member.insert(self.link.to.identity.clone(), last);
        }
    }

    /// Records that the peer has lost acknowledged entries, and notifies it.
    async fn report_loss(&self, time_limit: Duration) {
        let link = &self.link;
        if let Some(last) = link.peers.0.acknowledged.lock().get_mut(&link.to.identity) {
            last.is_lost = true;
        }
        let _ = link.call("lost", wire::message(&()), time_limit).await;
    }

    async fn append(
        &mut self,
        request: AppendEntriesRequest<Types>,
    ) -> Result<AppendEntriesResponse<u64>, Failure> {
        let last = request
            .entries
            .last()
            .map(|entry| LogPosition::from(entry.log_id));
        let Some(last) = last else {
            let flushed = self
                .link
                .peers
                .flushed(request.prev_log_id.map_or(0, |id| id.index));
            flushed.await.map_err(unreachable)?;
            let message = wire::encode_append(&request);
            // openraft times out after one heartbeat interval. Use a longer timeout here, so that
            // the connection to a distant peer stays open.
            let time_limit = self.link.peers.timeouts().response_timeout;
            let response = self.link.call("append", message, time_limit);
            let frames = response.await.map_err(unreachable)?;
            return to_raft_response(wire::parse_head(&frames));
        };
        let vote = request.vote.into();
        let previous = request.prev_log_id.map(LogPosition::from);
        let is_same_append = |pending: &PendingAppend| {
            pending.vote == vote && pending.previous == previous && pending.last.index <= last.index
        };
        let pending = match self.pending.take().filter(is_same_append) {
            Some(pending) => pending,
            None => PendingAppend {
                vote,
                previous,
                last,
                task: self.send(request, last.index),
            },
        };
        let last_sent = pending.last;
        let pending = self.pending.insert(pending);
        let response = (&mut pending.task).await;
        self.pending = None;
        let response = response.unwrap_or_else(|e| Err(self.link.lost_error(io::Error::other(e))));
        let frames = response.map_err(unreachable)?;
        match wire::parse_head(&frames) {
            Ok(AppendResponse::All) if last_sent != last => {
                to_raft_response(Ok(AppendResponse::Until(Some(last_sent))))
            }
            response => to_raft_response(response),
        }
    }
}

fn to_raft_response(
    response: io::Result<AppendResponse>,
) -> Result<AppendEntriesResponse<u64>, Failure> {
    response.map(Into::into).map_err(unreachable)
}

type Failure = RPCError<u64, Member, RaftError<u64>>;

fn unreachable(error: impl std::error::Error + 'static) -> Failure {
    RPCError::Unreachable(Unreachable::new(&error))
}

impl RaftNetworkFactory<Types> for Peers {
    type Network = Peer;

    async fn new_client(&mut self, id: u64, node: &Member) -> Peer {
        Peer {
            link: Link::new(self.clone(), id, Recipient::member(id, node)),
            pending: None,
        }
    }
}

impl RaftNetwork<Types> for Peer {
    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        option: RPCOption,
    ) -> Result<AppendEntriesResponse<u64>, Failure> {
        let vote = request.vote.into();
        let previous = request.prev_log_id.map(|id| id.index);
        let last = request
            .entries
            .last()
            .map(|entry| entry.log_id.index)
            .or(previous);
        let acknowledged = self.acknowledged(vote);
        let time_limit = option.hard_ttl();
        let response = self.append(request).await?;
        match &response {
            AppendEntriesResponse::Success => self.acknowledge(vote, last),
            AppendEntriesResponse::PartialSuccess(last) => {
                self.acknowledge(vote, last.map(|id| id.index))
            }
            // openraft assumes that acknowledged entries are never lost, so this response would
            // break the leader.
            AppendEntriesResponse::Conflict if previous <= acknowledged => {
                self.report_loss(time_limit).await;
                return to_raft_response(Err(io::Error::other("the node has lost entries")));
            }
            _ => {}
        }
        Ok(response)
    }

    /// The first delays are short, so that one slow response does not cost the leader its quorum.
    fn backoff(&self) -> Backoff {
        let delays = [20, 50, 100, 200].into_iter().chain(std::iter::repeat(500));
        Backoff::new(delays.map(Duration::from_millis))
    }

    async fn vote(
        &mut self,
        request: VoteRequest<u64>,
        option: RPCOption,
    ) -> Result<VoteResponse<u64>, Failure> {
        let request = self
            .link
            .peers
            .known_commit()
            .filter_vote_request(request)
            .await;
        let message = wire::message(&VoteMessage::from(request));
        let response = self.link.call("vote", message, option.hard_ttl()).await;
        let frames = response.map_err(unreachable)?;
        let response: io::Result<VoteMessage> = wire::parse_head(&frames);
        response.map(Into::into).map_err(unreachable)
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote<u64>,
        snapshot: Snapshot<Types>,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<u64>, StreamingError<Types, Fatal<u64>>> {
        let transfer = self.link.snapshot(vote.into(), snapshot.meta.last_log_id);
        let transfer = self
            .link
            .peers
            .with_heartbeats(&self.link.to, vote, transfer);
        let response = tokio::select! {
            biased;
            response = transfer => response,
            closed = cancel => return Err(closed.into()),
        };
        let failed = |error: &(dyn std::error::Error + 'static)| {
            StreamingError::Unreachable(Unreachable::from(AnyError::error(error.to_string())))
        };
        let frames = response.map_err(|error| failed(&error))?;
        let vote: SnapshotHead = wire::parse_head(&frames).map_err(|error| failed(&error))?;
        Ok(SnapshotResponse {
            vote: vote.vote.into(),
        })
    }
}
