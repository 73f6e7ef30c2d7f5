//! Snapshots on their way to another node: a head, a frame for each line, and an empty frame at the end. The lines are in
//! clear text inside the encrypted connection.

use super::machine::{Lines, Machine};
use super::types::{Ballot, Position, SnapshotFile, Types};
use super::wire::{self, Body, SnapshotHead};
use super::{Cluster, host};
use bytes::{Bytes, BytesMut};
use futures_util::{TryStreamExt, stream};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use openraft::Snapshot;
use std::io;
use std::sync::Arc;
use std::time::Duration;

/// The number of bytes that are read from the file at once.
const PART: usize = 256 << 10;

/// The longest pause of the sender.
const IDLE: Duration = Duration::from_secs(30);

type Unread = Box<dyn Iterator<Item = io::Result<String>> + Send>;

/// The message with a snapshot, which is read while it is sent.
pub(super) async fn body(
    machine: Machine,
    vote: Ballot,
    snapshot: Snapshot<Types>,
) -> io::Result<Body> {
    let open = move || -> io::Result<Unread> {
        machine.prepare(snapshot.meta.last_log_id)?;
        let head = serde_json::to_string(&SnapshotHead { vote })?;
        let lines = std::iter::once(Ok(head)).chain(machine.reader(&snapshot.snapshot)?);
        Ok(Box::new(lines.chain([Ok(String::new())])))
    };
    let lines = host::blocking(move || open().map(Outgoing))
        .await?
        .inspect_err(|error| {
            tracing::error!(%error, "cannot write a snapshot for another node");
        })?;
    Ok(lines.into_body())
}

/// The rest of a snapshot that is being sent.
struct Outgoing(Unread);

impl Outgoing {
    fn into_body(self) -> Body {
        let parts = stream::try_unfold(self, |rest: Self| async move {
            host::blocking(move || rest.read()).await?
        });
        StreamBody::new(parts.map_ok(Frame::data)).boxed_unsync()
    }

    /// Reads the next part. Blocks.
    fn read(mut self) -> io::Result<Option<(Bytes, Self)>> {
        let mut part = BytesMut::new();
        while part.len() < PART
            && let Some(line) = self.0.next()
        {
            wire::frame(&mut part, line?.as_bytes());
        }
        Ok((!part.is_empty()).then(|| (part.freeze(), self)))
    }
}

/// Receives a snapshot into a file, and installs it.
pub(super) async fn receive(cluster: &Arc<Cluster>, mut body: Body) -> io::Result<Bytes> {
    let _only_one = cluster
        .receiving
        .try_lock()
        .map_err(|_| io::Error::other("this node is receiving another snapshot"))?;
    let machine = cluster.machine.clone();
    let mut incoming = host::blocking(move || Incoming::new(&machine)).await??;
    while let Some(part) = tokio::time::timeout(IDLE, body.frame()).await? {
        let data = part?.into_data().unwrap_or_default();
        incoming = host::blocking(move || incoming.write(&data)).await??;
    }
    let (vote, snapshot) = host::blocking(move || incoming.finish()).await??;
    let installed = cluster
        .raft
        .install_full_snapshot(vote.into(), snapshot)
        .await;
    let vote = installed.map_err(io::Error::other)?.vote.into();
    Ok(wire::message(&SnapshotHead { vote }))
}

/// Writes the parts of a message to a file. All its functions block.
pub(super) struct Incoming {
    lines: Lines,
    file: SnapshotFile,
    rest: BytesMut,
    vote: Option<Ballot>,
    position: Option<Position>,
    ended: bool,
}

impl Incoming {
    pub(super) fn new(machine: &Machine) -> io::Result<Self> {
        let file = machine.new_file();
        Ok(Self {
            lines: machine.writer(&file)?,
            file,
            rest: BytesMut::new(),
            vote: None,
            position: None,
            ended: false,
        })
    }

    pub(super) fn write(mut self, part: &[u8]) -> io::Result<Self> {
        self.rest.extend_from_slice(part);
        while !self.ended
            && let Some(frame) = wire::next(&mut self.rest)?
        {
            let line = std::str::from_utf8(&frame).map_err(io::Error::other)?;
            match (self.vote, &self.position) {
                (None, _) => self.vote = Some(serde_json::from_str::<SnapshotHead>(line)?.vote),
                (Some(_), None) => {
                    self.position = Some(serde_json::from_str(line)?);
                    self.lines.write(line)?;
                }
                _ if line.is_empty() => self.ended = true,
                _ => self.lines.write(line)?,
            }
        }
        Ok(self)
    }

    pub(super) fn finish(self) -> io::Result<(Ballot, Snapshot<Types>)> {
        // A cancelled request can look like a complete one, and a failed installation would stop this node.
        let (Some(vote), Some(position), true) = (self.vote, self.position, self.ended) else {
            return Err(io::ErrorKind::UnexpectedEof.into());
        };
        self.lines.finish()?;
        let (meta, snapshot) = (position.meta(), Box::new(self.file));
        Ok((vote, Snapshot { meta, snapshot }))
    }
}
