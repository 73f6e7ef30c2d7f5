//! Replaces the segments of departed writers with a [fold](super::fold). In a cluster, the leader
//! does this.
//!
//! The [totals](super::totals) are the same after every step, so an interrupted run simply starts
//! again.

use super::LOG_TARGET;
use super::batches::{self, Batches};
use super::fold::{self, Fold};
use super::registration::{self, Departed};
use super::segment::{self, Position, Series};
use super::totals;
use dgate_core::internal::quota::{CalendarPeriod, PARTITIONS};
use dgate_ledger::{Ledger, LedgerError, Op, Rejection};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

/// The time between two checks for departed writers.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

const RETRY_DELAY: Duration = Duration::from_secs(60);

/// A fold with this many writers is not extended, so that its manifest fits in one record.
const MAX_FOLD_WRITERS: usize = 10_000;

/// The maximum number of writers that one run folds.
const MAX_RUN_WRITERS: usize = 256;

/// Folds on a temporary thread, so that a large fold does not delay the saving of new usage.
pub(super) struct BackgroundFolding {
    next_check: Instant,
    running: Option<JoinHandle<Result<(), Rejection>>>,
}

impl BackgroundFolding {
    pub(super) fn new() -> Self {
        Self {
            next_check: Instant::now(),
            running: None,
        }
    }

    /// Starts to fold if writers have departed.
    pub(super) fn poll(&mut self, ledger: &Arc<Ledger>) {
        if let Err(error) = self.try_poll(ledger) {
            tracing::warn!(target: LOG_TARGET, %error, "cannot compact the usage of stopped gateways: retrying in a minute");
            self.next_check = Instant::now() + RETRY_DELAY;
        }
    }

    fn try_poll(&mut self, ledger: &Arc<Ledger>) -> Result<(), dgate_core::BoxError> {
        if let Some(finished) = self.running.take_if(|thread| thread.is_finished()) {
            finished.join().map_err(|_| "the thread has panicked")??;
        }
        if self.running.is_some() || Instant::now() < self.next_check {
            return Ok(());
        }
        self.next_check = Instant::now() + CHECK_INTERVAL;
        if !may_fold(ledger) || find_departed(ledger)?.is_empty() {
            return Ok(());
        }
        let ledger = ledger.clone();
        let builder = thread::Builder::new().name("dgate-fold".to_owned());
        self.running = Some(builder.spawn(move || fold_departed(&ledger))?);
        Ok(())
    }
}

fn may_fold(ledger: &Ledger) -> bool {
    ledger
        .log()
        .is_none_or(|log| log.leadership() == Some(true))
}

fn find_departed(ledger: &Ledger) -> Result<Departed, LedgerError> {
    Departed::find(ledger, |node| match ledger.log() {
        Some(log) => log.is_member(node),
        None => node == 0,
    })
}

pub(super) fn fold_departed(ledger: &Ledger) -> Result<(), Rejection> {
    if let Some(log) = ledger.log() {
        log.catch_up()?;
    }
    let departed = find_departed(ledger)?;
    let mut writers = departed.closed;
    for registration in departed.to_close {
        registration.close(ledger)?;
        writers.push(registration.writer);
    }
    writers.truncate(MAX_RUN_WRITERS);
    for period in segment::stored_periods(ledger)? {
        // The segments of minutes and hours expire soon anyway.
        if period.is_reported()
            && let Some(plan) = FoldPlan::new(ledger, period, &writers)?
        {
            plan.commit(ledger)?;
        }
    }
    let forgotten = writers.into_iter().map(registration::forget_writer);
    batches::commit(ledger, forgotten.collect())
}

/// A new fold, and the folds that it replaces.
pub(super) struct FoldPlan {
    fold: Fold,
    replaced: Vec<Fold>,
}

impl FoldPlan {
    /// Returns `None` if the writers have left nothing to fold in this period.
    pub(super) fn new(
        ledger: &Ledger,
        period: CalendarPeriod,
        writers: &[u64],
    ) -> Result<Option<Self>, LedgerError> {
        // Segments are read before manifests, in case a former leader is still folding them.
        let mut last_positions = last_positions(ledger, period, writers)?;
        let mut replaced = Vec::new();
        for group in fold::group_overlapping(fold::in_period(ledger, period)?) {
            if replaced.is_empty() && may_extend(ledger, &group)? {
                replaced = group;
            } else {
                last_positions
                    .retain(|writer, _| !group.iter().any(|fold| fold.has_writer(*writer)));
            }
        }
        if last_positions.is_empty() {
            return Ok(None);
        }
        let fold = Fold::new(period, &replaced, last_positions);
        Ok(Some(Self { fold, replaced }))
    }

    /// A small fold takes one entry. A large one is committed while it is read, to bound memory.
    fn commit(&self, ledger: &Ledger) -> Result<(), Rejection> {
        let mut batches = self.begin();
        let mut position = Position::FOLD_START;
        for partition in 0..PARTITIONS {
            self.push_partition(ledger, partition, &mut position, &mut batches)?;
            if batches.entry_count() > 1 {
                batches.commit(ledger, &[])?;
            }
        }
        for fold in &self.replaced {
            batches.push(fold.delete(), 1);
            if let Some(key) = registration::find_fold(ledger, fold)? {
                batches.push(Op::Delete(key), 1);
            }
        }
        batches.commit(ledger, &[])
    }

    /// Returns the first operations, which write the manifest.
    pub(super) fn begin(&self) -> Batches {
        let mut batches = Batches::default();
        batches.push(self.fold.write(), 1);
        batches.push(registration::register_fold(&self.fold), 1);
        batches
    }

    /// Adds the fold's segments after `position`, and then the deletion of those that they replace.
    pub(super) fn push_partition(
        &self,
        ledger: &Ledger,
        partition: usize,
        position: &mut Position,
        batches: &mut Batches,
    ) -> Result<(), LedgerError> {
        let fold = &self.fold;
        let totals = totals::read(
            ledger,
            fold.period,
            partition,
            |writer| fold.has_writer(writer),
            |other| fold.includes(other),
        )?;
        let series = Series {
            period: fold.period,
            partition,
            writer: fold.id,
        };
        batches.push_rows(series, position, &totals.rows);
        for id in totals.segments {
            if fold.has_segment(id) || self.replaced.iter().any(|old| old.id == id.series.writer) {
                batches.push(Op::Delete(id.key()), 1);
            }
        }
        Ok(())
    }
}

/// Returns the position of each writer's last segment in a period.
fn last_positions(
    ledger: &Ledger,
    period: CalendarPeriod,
    writers: &[u64],
) -> Result<BTreeMap<u64, Position>, LedgerError> {
    let mut positions = BTreeMap::new();
    for &writer in writers {
        let mut last = None;
        for partition in 0..PARTITIONS {
            let series = Series {
                period,
                partition,
                writer,
            };
            let segments = segment::list(ledger, &series.prefix())?;
            last = last.max(segments.last().map(|id| id.position));
        }
        positions.extend(last.map(|position| (writer, position)));
    }
    Ok(positions)
}

/// A restored fold is not extended, because the gateway that created it may extend it too.
fn may_extend(ledger: &Ledger, group: &[Fold]) -> Result<bool, LedgerError> {
    let mut is_own = false;
    for fold in group {
        if fold.writer_count() >= MAX_FOLD_WRITERS {
            return Ok(false);
        }
        is_own |= registration::find_fold(ledger, fold)?.is_some();
    }
    Ok(is_own)
}
