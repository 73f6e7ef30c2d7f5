//! Parses and validates a state snapshot from another cluster node before it is installed.

use super::{EMBEDDED_VALUES, Line, SHARED_VALUES, Section};
use crate::record::DocumentRecord;
use crate::{Ledger, LedgerError, Unreadable, layout};
use dgate_model::config::Node;
use dgate_model::resource::{KeyRing, Kind, Spec};
use serde_json::Value as Json;

pub(super) fn unreadable(why: impl ToString) -> Unreadable {
    Unreadable::new("copy of the state", why)
}

/// Parses snapshot lines and validates their order and count.
#[derive(Default)]
pub(super) struct LineParser {
    count: u64,
    last: Option<(Section, Vec<u8>)>,
    /// Whether the last line was read.
    pub(super) complete: bool,
}

impl LineParser {
    pub(super) fn read(&mut self, text: &str) -> Result<Line, Unreadable> {
        let line: Line = serde_json::from_str(text).map_err(unreadable)?;
        let in_order = match (&line, line.key()) {
            _ if self.complete => false,
            (Line::State { version, .. }, _)
                if ![EMBEDDED_VALUES, SHARED_VALUES].contains(version) =>
            {
                return Err(unreadable("unsupported format version"));
            }
            (Line::State { .. }, _) => self.count == 0,
            _ if self.count == 0 => false,
            (Line::End { lines }, _) => {
                self.complete = true;
                *lines == self.count
            }
            (_, None) => true,
            (_, key) => std::mem::replace(&mut self.last, key) < self.last,
        };
        self.count += 1;
        if in_order {
            Ok(line)
        } else {
            Err(unreadable("lines are missing or in the wrong order"))
        }
    }
}

/// Deserializes the resource in a snapshot line.
pub(super) fn parse_spec(kind: &str, spec: &Json) -> Result<Spec, Unreadable> {
    let kind = Kind::parse(kind).ok_or_else(|| unreadable(format!("unknown kind `{kind}`")))?;
    Spec::stored(kind, &Node::from_json(spec))
        .map_err(|_| unreadable(format!("a {kind} is not valid in this release")))
}

/// Returns a document's keys in the expiry, owner and due indexes.
pub(super) fn index_keys(key: &[u8], record: &[u8]) -> Result<Vec<Vec<u8>>, LedgerError> {
    let key = layout::document_key(key).ok_or_else(|| unreadable("invalid key of a document"))?;
    let head = DocumentRecord::read_head(&key, record)?.head;
    Ok(head.indexes(&key).collect())
}

impl Ledger {
    /// Returns a function that validates each snapshot line after the log position, and returns
    /// `true` for the last one. [`Self::replace`] accepts any snapshot that passes.
    pub fn snapshot_validator() -> impl FnMut(&str) -> Result<bool, LedgerError> + Send + 'static {
        let mut parser = LineParser::default();
        move |text: &str| {
            match parser.read(text)? {
                Line::State { digest_key, .. }
                    if KeyRing::try_from(digest_key.clone()).is_err() =>
                {
                    return Err(unreadable("invalid digest key").into());
                }
                Line::Resource { kind, spec, .. } => drop(parse_spec(&kind, &spec)?),
                Line::Document { key, record } => {
                    index_keys(key.as_bytes(), record.as_bytes())?;
                }
                _ => {}
            }
            Ok(parser.complete)
        }
    }
}
