//! The serialized types of the Raft log, with conversions to and from openraft's types. Using
//! separate types lets openraft be upgraded without changing the wire or storage format.

use super::spool::SnapshotFile;
use dgate_ledger::Entry;
use openraft::{EntryPayload, LeaderId, LogId, Membership, SnapshotMeta, StoredMembership, Vote};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

openraft::declare_raft_types!(
    /// The type configuration for openraft.
    pub(crate) Types:
        D = Command,
        R = (),
        NodeId = u64,
        Node = Member,
        Entry = openraft::Entry<Types>,
        SnapshotData = SnapshotFile,
        AsyncRuntime = super::tasks::Runtime,
);

pub(super) type Raft = openraft::Raft<Types>;
pub(super) type Members = Membership<u64, Member>;
pub(super) type LogEntry = openraft::Entry<Types>;
pub(super) type StorageError = openraft::StorageError<u64>;

/// A node of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// Host and port.
    pub(crate) address: String,
    /// The random ID of the node's storage. A different ID means that the node has lost its votes
    /// and its log.
    #[serde(rename = "storage")]
    pub(super) storage_id: String,
    /// The node's [`known_command_kinds`] and a digest of the fields and plugins that it supports.
    pub(super) commands: String,
    /// The name of the node's machine or container.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(super) host: String,
    /// Whether the node sets `cluster.voter: false`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(super) never_votes: bool,
    /// Whether the node was shut down gracefully and has not rejoined.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(super) stopped: bool,
}

/// Returns the command kinds that this release supports, one letter each. A command needs a new
/// letter if the previous release would apply it differently. No letter may be dropped, because
/// other nodes would then apply entries by the rules of an older release.
pub(super) fn known_command_kinds() -> String {
    // `r` retires a node ID, and `n` renews one. No command has `d`, which tells release 4.0 from 3.5
    // in the member list.
    [Entry::KINDS, "rnd"].concat()
}

/// A serialized command: its ID, its kind letter and its payload, concatenated.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Command(pub(super) Arc<str>);

/// The parsed payload of a command.
pub(super) enum CommandAction {
    /// Changes resources or documents.
    Change(Box<Entry>),
    /// Retires or renews a node ID.
    Id(IdChange),
}

/// A change to the set of retired node IDs, which cannot join.
#[derive(Clone, Copy)]
pub(super) enum IdChange {
    /// Blocks the ID of a removed node.
    Retire(u64),
    /// Unblocks an ID for a node with new storage.
    Renew(u64),
}

/// The length of a command ID in hex digits.
const ID_LENGTH: usize = 32;

impl Command {
    pub(super) fn change(id: &str, entry: &Entry) -> Self {
        Self::change_of_kind(id, entry.kind(), entry)
    }

    pub(super) fn change_of_kind(id: &str, kind: char, entry: &Entry) -> Self {
        let text = entry.to_bytes();
        Self(format!("{id}{kind}{}", String::from_utf8_lossy(&text)).into())
    }

    pub(super) fn id_change(id: &str, change: IdChange) -> Self {
        Self(match change {
            IdChange::Retire(node) => format!("{id}r{node}").into(),
            IdChange::Renew(node) => format!("{id}n{node}").into(),
        })
    }

    /// Returns the letter that identifies the command's kind.
    pub(super) fn kind(&self) -> &str {
        self.0.get(ID_LENGTH..=ID_LENGTH).unwrap_or("?")
    }

    /// Parses the command into its ID and action.
    pub(super) fn read(&self) -> Result<(&str, CommandAction), String> {
        let (id, rest) = self
            .0
            .split_at_checked(ID_LENGTH)
            .ok_or("a command without an id")?;
        let node = |text: &str| text.parse().map_err(|_| "an invalid node id");
        let action = match rest.split_at_checked(1) {
            Some((kind, entry)) if Entry::KINDS.contains(kind) => {
                let entry = Entry::from_bytes(entry.as_bytes()).map_err(|e| e.to_string())?;
                CommandAction::Change(Box::new(entry))
            }
            Some(("r", text)) => CommandAction::Id(IdChange::Retire(node(text)?)),
            Some(("n", text)) => CommandAction::Id(IdChange::Renew(node(text)?)),
            _ => return Err("this command is from a later release: update this node".to_owned()),
        };
        Ok((id, action))
    }
}

impl fmt::Debug for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Command({} bytes)", self.0.len())
    }
}

/// A position in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct LogPosition {
    pub(super) term: u64,
    pub(super) node: u64,
    pub(super) index: u64,
}

impl LogPosition {
    /// The position of the initial entry, which is written before any leader exists.
    pub(super) const FIRST: Self = Self {
        term: 0,
        node: 0,
        index: 0,
    };
}

impl From<LogId<u64>> for LogPosition {
    fn from(id: LogId<u64>) -> Self {
        Self {
            term: id.leader_id.term,
            node: id.leader_id.node_id,
            index: id.index,
        }
    }
}

impl From<LogPosition> for LogId<u64> {
    fn from(place: LogPosition) -> Self {
        Self::new(LeaderId::new(place.term, place.node), place.index)
    }
}

/// The serialized form of a Raft vote. `elected` is set once a quorum has granted the vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Ballot {
    term: u64,
    node: u64,
    elected: bool,
}

impl From<Vote<u64>> for Ballot {
    fn from(vote: Vote<u64>) -> Self {
        Self {
            term: vote.leader_id().term,
            node: vote.leader_id().node_id,
            elected: vote.is_committed(),
        }
    }
}

impl From<Ballot> for Vote<u64> {
    fn from(ballot: Ballot) -> Self {
        if ballot.elected {
            Self::new_committed(ballot.term, ballot.node)
        } else {
            Self::new(ballot.term, ballot.node)
        }
    }
}

/// The serialized cluster membership. During joint consensus there are two voter groups, and each
/// needs a majority.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Roster {
    #[serde(default)]
    place: Option<LogPosition>,
    voters: Vec<BTreeSet<u64>>,
    members: Vec<(u64, Member)>,
}

impl Roster {
    pub(super) fn new(place: Option<LogPosition>, membership: &Membership<u64, Member>) -> Self {
        let members = membership.nodes().map(|(id, node)| (*id, node.clone()));
        Self {
            place,
            voters: membership.get_joint_config().clone(),
            members: members.collect(),
        }
    }

    pub(super) fn membership(&self) -> Membership<u64, Member> {
        let members = self.members.iter().cloned();
        Membership::new(self.voters.clone(), members.collect::<BTreeMap<_, _>>())
    }

    /// Whether a node with this storage is a member.
    pub(super) fn contains(&self, id: u64, storage: &str) -> bool {
        self.members
            .iter()
            .any(|(member, node)| *member == id && node.storage_id == storage)
    }

    /// Whether all members can apply entries of this kind.
    pub(super) fn all_support(&self, kind: char) -> bool {
        let mut members = self.members.iter();
        members.all(|(_, member)| member.commands.contains(kind))
    }

    /// Returns each member's node ID and storage ID.
    pub(super) fn identities(&self) -> Vec<(u64, String)> {
        let members = self.members.iter();
        members
            .map(|(id, node)| (*id, node.storage_id.clone()))
            .collect()
    }

    /// The groups of voters.
    pub(super) fn voter_groups(&self) -> &[BTreeSet<u64>] {
        &self.voters
    }

    pub(super) fn stored(&self) -> StoredMembership<u64, Member> {
        StoredMembership::new(self.place.map(Into::into), self.membership())
    }
}

/// The serialized metadata of a log entry. The command is stored and sent separately.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct EntryHead {
    pub(super) place: LogPosition,
    #[serde(flatten)]
    content: Content,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(tag = "content", rename_all = "snake_case")]
enum Content {
    /// Written by a new leader.
    Blank,
    Command,
    Roster {
        roster: Roster,
    },
}

impl EntryHead {
    pub(super) fn from_entry(entry: &LogEntry) -> (Self, Option<Arc<str>>) {
        let place = entry.log_id.into();
        let (content, text) = match &entry.payload {
            EntryPayload::Blank => (Content::Blank, None),
            EntryPayload::Normal(command) => (Content::Command, Some(command.0.clone())),
            EntryPayload::Membership(membership) => {
                let roster = Roster::new(None, membership);
                (Content::Roster { roster }, None)
            }
        };
        (Self { place, content }, text)
    }

    pub(super) fn entry(self, text: Option<String>) -> LogEntry {
        LogEntry {
            log_id: self.place.into(),
            payload: match self.content {
                Content::Blank => EntryPayload::Blank,
                Content::Command => EntryPayload::Normal(Command(text.unwrap_or_default().into())),
                Content::Roster { roster } => EntryPayload::Membership(roster.membership()),
            },
        }
    }

    pub(super) fn has_text(&self) -> bool {
        matches!(self.content, Content::Command)
    }
}

/// The state machine's log position and cluster metadata. It is written in the same batch as the
/// state that it describes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct AppliedState {
    /// The id of the cluster, so that nodes of different clusters never mix.
    pub(super) cluster: String,
    pub(super) applied: Option<LogPosition>,
    pub(super) roster: Roster,
    /// The number of changesets in the ledger. It differs if the ledger was changed outside the
    /// cluster.
    pub(super) changesets: u64,
    /// The ids of removed nodes.
    pub(super) retired: BTreeSet<u64>,
    #[serde(skip_serializing_if = "is_default")]
    pub(super) origin: ClusterOrigin,
}

/// The creation history that determines which of two conflicting clusters takes precedence.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct ClusterOrigin {
    /// The creation time in milliseconds since the Unix epoch, or 0 if unknown.
    pub(super) created: i64,
    /// Whether all changes so far came from configuration files.
    pub(super) unwritten: bool,
    /// The ids that the cluster had before its recoveries.
    pub(super) replaces: Vec<String>,
}

impl ClusterOrigin {
    pub(super) fn new(created: i64, unwritten: bool) -> Self {
        Self {
            created: created.max(1),
            unwritten,
            replaces: Vec::new(),
        }
    }
}

/// Used to omit new fields that have their default value, so that the previous release's formats
/// stay unchanged.
pub(super) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

impl AppliedState {
    pub(super) fn apply(&mut self, change: IdChange) {
        match change {
            IdChange::Retire(node) => self.retired.insert(node),
            IdChange::Renew(node) => self.retired.remove(&node),
        };
    }

    /// The nodes whose removal is complete.
    pub(super) fn removed(&self) -> Vec<u64> {
        let is_no_member = |id: &u64| self.roster.members.iter().all(|(member, _)| member != id);
        self.retired.iter().copied().filter(is_no_member).collect()
    }

    pub(super) fn to_bytes(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("numbers and strings are always serializable")
    }

    pub(super) fn snapshot_meta(&self) -> SnapshotMeta<u64, Member> {
        let applied = self.applied;
        SnapshotMeta {
            last_log_id: applied.map(Into::into),
            last_membership: self.roster.stored(),
            snapshot_id: applied.map_or_else(String::new, |at| {
                format!("{}-{}-{}", at.term, at.node, at.index)
            }),
        }
    }
}
