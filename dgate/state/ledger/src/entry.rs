//! An entry of the ledger: a command with everything that determines its result.
//!
//! Entries are serialized so that a cluster can log and replicate them. The format starts with a
//! version, because nodes from adjacent releases run together during an upgrade.

use super::change::{ChangeSet, Op, Options};
use super::clock::now;
use super::command::{Command, RolloutCommand};
use super::file::FileDeclarations;
use super::layout::encode_key;
use super::migration::{Migration, MigrationStep};
use super::queue_command::QueueCommand;
use super::{Unreadable, layout};
use dgate_model::config::Node;
use dgate_model::resource::{FileDigest, Increment, Key, Kind, Ownership, Spec};
use serde::{Deserialize, Serialize};
use serde_json::Value as Json;
use serde_json::value::{RawValue, to_raw_value};
use std::collections::BTreeMap;
use std::sync::Arc;
use time::OffsetDateTime;

/// The version of the serialization format.
const VERSION: u32 = 1;

/// A command with its time and number. Applying it needs neither a clock nor random numbers, so
/// every copy of the ledger gets the same result.
#[derive(Clone, Debug)]
pub struct Entry {
    /// The changeset's sequence number. An unreplicated ledger uses `None` to mean the next number.
    pub index: Option<u64>,
    pub at: OffsetDateTime,
    pub command: Command,
    pub change: ChangeSet,
    pub options: Options,
    /// The entry's position in the cluster log, which is stored atomically with the result.
    pub position: Option<Vec<u8>>,
    /// The cutoff for deleting expired documents, as a Unix timestamp in milliseconds.
    pub sweep_until: Option<u64>,
    /// Whether documents must be written as in release 3.4. Each node sets this with
    /// [`Self::select_rules`] when it applies the entry.
    pub has_3_4_replicas: bool,
    /// Whether files must be applied as in release 3.5. Also set by [`Self::select_rules`].
    pub has_3_5_replicas: bool,
}

/// The serialized form of an entry.
#[derive(Serialize, Deserialize)]
struct SerializedEntry {
    version: u32,
    #[serde(with = "time::serde::rfc3339")]
    at: OffsetDateTime,
    author: String,
    message: String,
    ops: Vec<SerializedOp>,
    options: SerializedOptions,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    file: Option<SerializedFile>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    increment: Option<(String, Increment)>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    queue: Option<Box<QueueCommand>>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pieces: Vec<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    sweep_until: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "handler_order")]
    migration: Option<Arc<Migration>>,
}

#[derive(Serialize, Deserialize)]
struct SerializedOptions {
    #[serde(flatten)]
    options: Options,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    rollout: Option<Box<RolloutCommand>>,
}

/// A serialized operation. Resources are kept as strings, because parsed trees would take ten times
/// the memory.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum SerializedOp {
    Put {
        kind: String,
        spec: Box<RawValue>,
        pointer: String,
    },
    Restore {
        kind: String,
        spec: Box<RawValue>,
    },
    Write(Box<RawValue>),
    Delete(String),
}

/// Resource keys use the store's encoding, because JSON object keys must be strings.
#[derive(Serialize, Deserialize)]
struct SerializedFile {
    declares: BTreeMap<String, FileDigest>,
    dropped: Vec<String>,
}

impl Entry {
    /// The one-letter tags of all entry kinds, including those that only stored logs contain. The
    /// cluster itself uses `r`, `n` and `d`.
    pub const KINDS: &str = "ciopuhwgfkbsatvxyzej";

    /// The tag of an ordinary entry.
    const CHANGE: char = 'y';

    /// The tag of a restore or of an entry in pieces.
    const RESTORE: char = 'z';

    /// Like `CHANGE`, but a node before release 5.0 halts on it, instead of applying the entry
    /// differently.
    const EXCLUSIVE_CHANGE: char = 'e';

    /// The same for `RESTORE`.
    const EXCLUSIVE_RESTORE: char = 'j';

    /// The tags that no node before release 5.0 applies, so that no [older rules](Self::select_rules)
    /// are needed.
    pub const EXCLUSIVE_KINDS: [char; 2] = [Self::EXCLUSIVE_CHANGE, Self::EXCLUSIVE_RESTORE];

    /// The tags that give an entry the longer timeout of a restore.
    pub const RESTORE_KINDS: [char; 2] = [Self::RESTORE, Self::EXCLUSIVE_RESTORE];

    /// Returns whether the entry restores a backup, or a part of one.
    pub fn is_restore(&self) -> bool {
        self.options.restore_rules.is_some() || self.options.identity.is_some()
    }

    /// Returns whether the entry restores a backup for an author without restrictions.
    pub fn is_admins_restore(&self) -> bool {
        self.is_restore() && self.options.scope.is_none()
    }

    /// Records whether the entry [is new input](Self::is_new_input), for the node that checks it.
    pub fn mark_new_input(&mut self) {
        let is_from_history = self
            .change
            .ops
            .iter()
            .any(|op| matches!(op, Op::Restore(_)));
        self.options.strict = !is_from_history && !self.is_restore();
    }

    /// Returns whether the resources are new input, and do not come from a backup or the history.
    /// Everything from an author with restrictions is new input, because an old value may exceed
    /// the author's permissions.
    pub fn is_new_input(&self) -> bool {
        match &self.command {
            Command::Rollout(command) => matches!(
                **command,
                RolloutCommand::Start(_) | RolloutCommand::Replace { .. }
            ),
            Command::Migrate(_) => false,
            _ => self.options.strict || self.options.scope.is_some(),
        }
    }

    /// Returns the owner that is applying this change, or `None` for a manual change.
    pub fn applying_owner(&self) -> Option<&str> {
        let file = self.command.file().map(|_| Ownership::FILE);
        self.options.owner.as_deref().or(file)
    }

    /// Returns whether declared credentials, suspensions, secrets and documents are compared with
    /// their last declarations, and whether `prune` spares what others manage.
    pub(super) fn tracks_declarations(&self) -> bool {
        !self.has_3_5_replicas && !self.is_restore()
    }

    /// Returns the entry's one-letter kind tag. An entry needs a new tag if the previous release
    /// would apply it differently.
    pub fn kind(&self) -> char {
        if self.is_restore() || matches!(self.command, Command::Assemble(_)) {
            Self::RESTORE
        } else if self
            .command
            .is_migration_step(MigrationStep::EntryPositions)
        {
            Self::EXCLUSIVE_CHANGE
        } else {
            Self::CHANGE
        }
    }

    /// Returns the entry's tag among the [`Self::EXCLUSIVE_KINDS`].
    pub fn exclusive_kind(&self) -> char {
        if self.kind() == Self::RESTORE {
            Self::EXCLUSIVE_RESTORE
        } else {
            Self::EXCLUSIVE_CHANGE
        }
    }

    /// An entry that applies a changeset at the current time.
    pub fn now(change: ChangeSet, options: Options) -> Self {
        Self::with_command(Command::CHANGE, change, options)
    }

    /// An entry with any command and the current time.
    pub fn with_command(command: Command, change: ChangeSet, options: Options) -> Self {
        Self {
            index: None,
            at: now(),
            command,
            change,
            options,
            position: None,
            sweep_until: None,
            has_3_4_replicas: false,
            has_3_5_replicas: false,
        }
    }

    pub(super) fn completes_rollouts(&self) -> bool {
        matches!(self.command, Command::Change { completes_rollouts, .. } if completes_rollouts)
    }

    /// Adds the restored gateway's deletions to this node's list of file declarations, so that they
    /// stay deleted if the file is loaded after the restore.
    pub(super) fn with_deleted_declarations(
        &self,
        listed: &BTreeMap<Key, FileDigest>,
    ) -> Option<Arc<BTreeMap<Key, FileDigest>>> {
        let identity = self.options.identity.as_ref()?;
        let mut all = listed.clone();
        for (text, digest) in &identity.past.deleted_declarations {
            all.entry(decode_key(text).ok()?)
                .or_insert_with(|| digest.clone());
        }
        Some(Arc::new(all))
    }

    /// Sets the current time.
    pub fn stamp(&mut self) {
        self.at = now();
    }

    /// Returns whether the entry only changes documents, and so needs no compilation.
    pub fn changes_only_documents(&self) -> bool {
        matches!(
            self.command,
            Command::Change { file: None, .. } | Command::Increment(_) | Command::Queue(_)
        ) && !self.options.prune
            && self.options.pruning_owner().is_none()
            && self.change.changes_only_documents()
    }

    /// Serializes the entry, including sensitive fields but excluding what each node sets itself.
    pub fn to_bytes(&self) -> Vec<u8> {
        let ops = self.change.ops.iter().map(SerializedOp::encode);
        let file = self.command.file().map(|file| SerializedFile {
            declares: file
                .declares
                .iter()
                .map(|(key, digest)| (encode_key(key), digest.clone()))
                .collect(),
            dropped: file.dropped.iter().map(encode_key).collect(),
        });
        let rollout = match &self.command {
            Command::Rollout(command) => Some(command.clone()),
            _ if self.completes_rollouts() => Some(Box::new(RolloutCommand::Overtake)),
            _ => None,
        };
        let increment = match &self.command {
            Command::Increment(increment) => Some(&**increment),
            Command::Change { .. }
            | Command::Queue(_)
            | Command::Rollout(_)
            | Command::Assemble(_)
            | Command::Migrate(_) => None,
        };
        let options = self.options.clone();
        super::to_bytes(&SerializedEntry {
            version: VERSION,
            at: self.at,
            author: self.change.author.clone(),
            message: self.change.message.clone(),
            ops: ops.collect(),
            options: SerializedOptions { options, rollout },
            file,
            increment: increment.map(|(key, increment)| (encode_key(key), increment.clone())),
            queue: match &self.command {
                Command::Queue(command) => Some(command.clone()),
                _ => None,
            },
            pieces: match &self.command {
                Command::Assemble(ids) => ids.clone(),
                _ => Vec::new(),
            },
            sweep_until: self.sweep_until,
            migration: match &self.command {
                Command::Migrate(migration) => Some(migration.clone()),
                _ => None,
            },
        })
    }

    /// Deserializes an entry.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, Unreadable> {
        let serialized: SerializedEntry =
            serde_json::from_slice(bytes).map_err(|e| unreadable(e.to_string()))?;
        if serialized.version != VERSION {
            return Err(unreadable(format!(
                "it has version {}, and this release reads version {VERSION}",
                serialized.version
            )));
        }
        let SerializedOptions { options, rollout } = serialized.options;
        let command = match (serialized.increment, rollout) {
            _ if !serialized.pieces.is_empty() => Command::Assemble(serialized.pieces),
            _ if let Some(command) = serialized.queue => Command::Queue(command),
            (Some((text, increment)), _) => {
                Command::Increment(Box::new((decode_key(&text)?, increment)))
            }
            (None, Some(command)) if !matches!(*command, RolloutCommand::Overtake) => {
                Command::Rollout(command)
            }
            (None, overtake) => Command::Change {
                file: serialized.file.map(SerializedFile::decode).transpose()?,
                completes_rollouts: overtake.is_some(),
            },
        };
        Ok(Self {
            index: None,
            at: serialized.at,
            command: serialized.migration.map_or(command, Command::Migrate),
            change: ChangeSet {
                ops: serialized
                    .ops
                    .into_iter()
                    .map(SerializedOp::decode)
                    .collect::<Result<_, Unreadable>>()?,
                author: serialized.author,
                message: serialized.message,
            },
            options,
            position: None,
            sweep_until: serialized.sweep_until,
            has_3_4_replicas: false,
            has_3_5_replicas: false,
        })
    }
}

impl SerializedOp {
    pub(super) fn encode(op: &Op) -> Self {
        let kind = |spec: &Spec| spec.key().kind.singular().to_owned();
        match op {
            Op::Put(spec, pointer) => Self::Put {
                kind: kind(spec),
                spec: to_raw_json(&spec.to_replicated_json()),
                pointer: pointer.clone(),
            },
            Op::Restore(spec) => Self::Restore {
                kind: kind(spec),
                spec: to_raw_json(&spec.to_replicated_json()),
            },
            Op::Write(document) => {
                Self::Write(to_raw_json(&Spec::Document(document.clone()).to_json()))
            }
            Op::Delete(key) => Self::Delete(encode_key(key)),
        }
    }

    pub(super) fn decode(self) -> Result<Op, Unreadable> {
        match self {
            Self::Put {
                kind,
                spec,
                pointer,
            } => Ok(Op::Put(Box::new(decode_spec(&kind, &spec)?), pointer)),
            Self::Restore { kind, spec } => Ok(Op::Restore(Box::new(decode_spec(&kind, &spec)?))),
            Self::Write(json) => match decode_spec(Kind::Document.singular(), &json)? {
                Spec::Document(document) => Ok(Op::Write(document)),
                _ => Err(unreadable("it contains an invalid document".to_owned())),
            },
            Self::Delete(text) => Ok(Op::Delete(decode_key(&text)?)),
        }
    }
}

impl SerializedFile {
    fn decode(self) -> Result<FileDeclarations, Unreadable> {
        let declares = self
            .declares
            .into_iter()
            .map(|(text, digest)| Ok((decode_key(&text)?, digest)))
            .collect::<Result<_, Unreadable>>()?;
        let dropped = self
            .dropped
            .iter()
            .map(|text| decode_key(text))
            .collect::<Result<_, Unreadable>>()?;
        Ok(FileDeclarations {
            declares: Arc::new(declares),
            dropped,
        })
    }
}

fn to_raw_json(json: &Json) -> Box<RawValue> {
    to_raw_value(json).expect("a JSON value has only maps with string keys")
}

fn decode_spec(kind: &str, text: &RawValue) -> Result<Spec, Unreadable> {
    let json: Json = serde_json::from_str(text.get()).map_err(|e| unreadable(e.to_string()))?;
    let kind = Kind::parse(kind).ok_or_else(|| unreadable(format!("unknown kind `{kind}`")))?;
    Spec::stored(kind, &Node::from_json(&json))
        .map_err(|_| unreadable(format!("it contains an invalid {kind}")))
}

fn unreadable(reason: String) -> Unreadable {
    Unreadable::new("entry", reason)
}

pub(super) fn decode_key(text: &str) -> Result<Key, Unreadable> {
    let text = [layout::FILE, text].concat();
    layout::file_key(text.as_bytes()).ok_or_else(|| unreadable("invalid key".to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn commands_keep_their_written_form() {
        let file = Some(FileDeclarations {
            declares: Arc::default(),
            dropped: vec![Key::namespace("shop")],
        });
        let completing = Command::Change {
            file,
            completes_rollouts: true,
        };
        let counter = (Key::document("shop", "hits", "all"), Increment::default());
        let steer = RolloutCommand::Steer {
            id: 1,
            action: super::super::command::Action::Pause,
            figures: Json::Null,
        };
        let paused = json!({"steer": {"id": 1, "action": "pause", "figures": null}});
        for (command, rollout) in [
            (Command::CHANGE, Json::Null),
            (completing, json!("overtake")),
            (Command::Increment(Box::new(counter)), Json::Null),
            (steer.into(), paused),
        ] {
            let bytes =
                Entry::with_command(command, ChangeSet::default(), Options::default()).to_bytes();
            let json: Json = serde_json::from_slice(&bytes).unwrap();
            assert_eq!(json["options"]["rollout"], rollout);
            let read = Entry::from_bytes(&bytes).unwrap();
            assert_eq!(read.to_bytes(), bytes);
        }
    }

    #[test]
    fn migration_of_release_4_0_is_an_empty_change_while_a_member_cannot_read_it() {
        let change = Entry::now(ChangeSet::default(), Options::default());
        let mut json: Json = serde_json::from_slice(&change.to_bytes()).unwrap();
        json["handler_order"] = json!({"keys": [], "rollouts": []});
        let bytes = json.to_string().into_bytes();
        for (kinds, is_migration) in [("xyzd", true), ("xyz", false)] {
            let mut entry = Entry::from_bytes(&bytes).unwrap();
            entry.select_rules(|kind| kinds.contains(kind));
            assert_eq!(entry.command.is_migration(), is_migration);
            assert_eq!(entry.changes_only_documents(), !is_migration);
        }
    }

    #[test]
    fn only_a_restore_has_the_tag_of_a_restore() {
        let kind =
            |command, options| Entry::with_command(command, ChangeSet::default(), options).kind();
        let restore = Options {
            restore_rules: Some(Arc::default()),
            ..Options::default()
        };
        let pieces = Command::Assemble(vec!["piece".to_owned()]);
        assert_eq!(kind(Command::CHANGE, Options::default()), 'y');
        assert_eq!(kind(Command::CHANGE, restore), 'z');
        assert_eq!(kind(pieces, Options::default()), 'z');
    }
}
