//! Splits operations on usage records into ledger entries of bounded size.

use super::segment::{MAX_ROWS, Position, SEGMENT_OVERHEAD, Series};
use crate::write_documents;
use dgate_core::internal::quota::UsageRow;
use dgate_ledger::{ChangeSet, Entry, Ledger, Op, Options, Rejection};
use std::collections::VecDeque;

/// The target size of one ledger entry, in rows.
const BATCH_SIZE: usize = 4096;

/// Commits operations atomically.
pub(super) fn commit(ledger: &Ledger, ops: Vec<Op>) -> Result<(), Rejection> {
    let change = ChangeSet {
        ops,
        ..ChangeSet::default()
    };
    write_documents(ledger, Entry::now(change, Options::default()))?;
    Ok(())
}

/// Operations in the order of their commit.
#[derive(Default)]
pub(super) struct Batches {
    entries: VecDeque<Vec<Op>>,
    last_size: usize,
}

impl Batches {
    pub(super) fn entry_count(&self) -> usize {
        self.entries.len()
    }

    /// Adds an operation with its size in rows.
    pub(super) fn push(&mut self, op: Op, size: usize) {
        match self.entries.back_mut() {
            Some(last) if self.last_size < BATCH_SIZE => last.push(op),
            _ => {
                self.entries.push_back(vec![op]);
                self.last_size = 0;
            }
        }
        self.last_size += size;
    }

    /// Adds `rows` as new segments after `position`.
    pub(super) fn push_rows(&mut self, series: Series, position: &mut Position, rows: &[UsageRow]) {
        for rows in rows.chunks(MAX_ROWS) {
            let id = position.advance(series);
            self.push(id.write(rows), rows.len() + SEGMENT_OVERHEAD);
        }
    }

    /// Commits the entries in order, each starting with the operations in `guard`. On failure, the
    /// remaining entries stay queued.
    pub(super) fn commit(&mut self, ledger: &Ledger, guard: &[Op]) -> Result<(), Rejection> {
        while let Some(ops) = self.entries.front() {
            commit(ledger, [guard, ops].concat())?;
            self.entries.pop_front();
        }
        Ok(())
    }
}
