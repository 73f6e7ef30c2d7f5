//! Prevents a reload or restart from deploying the changes of a rollout (a canary release) to all
//! traffic.
//!
//! If a user edits the configuration file and rolls it out, the next reload would normally apply
//! the same edit directly. Instead, the rollout's resources are treated as unchanged in the file.
//! They are withheld together, because a partial change may not work. Every reload repeats the
//! check until the file matches the live configuration.

use super::file_resource::{AUTHOR, FileResource};
use super::{Control, LedgerError};
use crate::imports::references_among;
use dgate_model::problem::Warning;
use dgate_model::resource::rollout::{Rollout, Status, supports_rollout};
use dgate_model::resource::{HandlerOrder, Key, Kind, State};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

const LOG_TARGET: &str = "dgate::control::withheld";

/// Each rollout and the resources withheld because of it, keyed by rollout ID.
#[derive(Default)]
pub(super) struct WithheldEdits(BTreeMap<u64, (Arc<Rollout>, BTreeSet<Key>)>);

/// A file's pending edits: each resource's new declaration, or `None` for a deletion.
type Edits<'a> = BTreeMap<&'a Key, Option<&'a FileResource>>;

impl Control {
    /// Removes the edits that belong to rollouts from `items`, and returns them.
    pub(super) fn withhold_rollout_edits(
        &self,
        current: &State,
        items: &mut Vec<FileResource>,
    ) -> Result<WithheldEdits, LedgerError> {
        if current.rollouts().is_empty() {
            return Ok(WithheldEdits::default());
        }
        let previous_digests = self.ledger.file();
        let mut edits: Edits<'_> = previous_digests
            .keys()
            .filter(|key| current.get(key).is_some())
            .map(|key| (key, None))
            .collect();
        for item in items.iter() {
            let is_live = current.get(&item.key).is_some_and(|stored| {
                stored.file.as_ref() == Some(&item.digest)
                    || stored.spec == item.with_stored_credentials(current)
            });
            if is_live || previous_digests.get(&item.key) == Some(&item.digest) {
                edits.remove(&item.key);
            } else {
                edits.insert(&item.key, Some(item));
            };
        }
        edits.retain(|key, _| {
            (supports_rollout(key.kind) || key.kind == Kind::Secret)
                && !current.has_named_owner(key)
        });

        let mut withheld = WithheldEdits::default();
        for rollout in self.rollouts_with_edits(current, &edits)? {
            let keys = keys_to_withhold(current, &rollout, &edits);
            withheld.0.insert(rollout.id, (rollout, keys));
        }
        let keys: BTreeSet<_> = withheld.0.values().flat_map(|(_, keys)| keys).collect();
        items.retain(|item| !keys.contains(&item.key));
        // Keep the previous declaration, so that the file still owns the resource.
        items.extend(keys.into_iter().filter_map(|key| {
            let stored = current.get(key)?;
            Some(FileResource {
                key: key.clone(),
                spec: stored.spec.clone(),
                pointer: String::new(),
                digest: previous_digests.get(key).or(stored.file.as_ref())?.clone(),
            })
        }));
        Ok(withheld)
    }

    /// Returns the current or past rollouts that contain any of the edits.
    fn rollouts_with_edits(
        &self,
        current: &State,
        edits: &Edits<'_>,
    ) -> Result<Vec<Arc<Rollout>>, LedgerError> {
        if edits.is_empty() {
            return Ok(Vec::new());
        }
        // Index the rollouts by the digests of the resource versions that they deploy, and by the
        // keys that they delete. If several rollouts match, the newest one wins.
        let mut versions = BTreeMap::new();
        let mut deletions = BTreeMap::new();
        for rollout in current.rollouts().values() {
            versions.extend(rollout.digests(current).into_iter().map(|d| (d, rollout)));
            if rollout.revision.is_some() {
                for key in rollout.keys() {
                    deletions.remove(&key);
                }
            }
            deletions.extend(rollout.deletes().map(|key| (key, rollout)));
        }
        let mut rollouts = Vec::new();
        let mut matching_writes = Vec::new();
        let mut matching_deletions = Vec::new();
        for (key, item) in edits {
            match item {
                Some(item) => {
                    // Try the digests under all known keys, because a rollout restored from a
                    // backup was digested with the backup's key.
                    let retained = item.with_stored_credentials(current);
                    // The candidate has the marks and the `request_handlers` of its time.
                    let has_marks = retained.marked_entries().next().is_some();
                    let mut specs = vec![retained];
                    if has_marks {
                        let mut unmarked = item.spec.clone();
                        if let Some(stored) = current.get(&item.key) {
                            unmarked.retain_omitted_sensitive(&stored.spec);
                        }
                        specs.push(unmarked);
                    }
                    let orders = match item.spec.request_handlers() {
                        None => &[None, Some(HandlerOrder::Last), Some(HandlerOrder::Listed)][..],
                        declared => &[declared],
                    };
                    let found = specs.into_iter().find_map(|mut spec| {
                        orders.iter().find_map(|order| {
                            spec.set_request_handlers(*order);
                            let pinned = current.with_older_defaults(&spec);
                            let forms = [&spec].into_iter().chain(&pinned);
                            let mut digests = forms.flat_map(|form| current.keys().versions(form));
                            digests.find_map(|version| versions.get(&version))
                        })
                    });
                    matching_writes.extend(found.map(|rollout| (*item, *rollout)));
                }
                None => {
                    matching_deletions.extend(deletions.get(*key).map(|rollout| (*key, *rollout)))
                }
            }
        }
        if let Some(since) = matching_deletions
            .iter()
            .map(|(_, rollout)| last_revision(rollout))
            .min()
        {
            let last_writes = self.last_writes_by_files(since)?;
            for (key, rollout) in matching_deletions {
                // If a file wrote the resource after the rollout, this deletion is unrelated to the
                // rollout's.
                if last_writes
                    .get(key)
                    .is_none_or(|at| *at <= last_revision(rollout))
                {
                    rollouts.push(rollout.clone());
                }
            }
        }
        let keys = matching_writes.iter().map(|(item, _)| &item.key).collect();
        let histories = self.ledger.declarations(&keys)?;
        for (item, rollout) in matching_writes {
            // A declaration that was in effect after the rollout is no longer withheld.
            let mut history = histories
                .get(&item.key)
                .into_iter()
                .flat_map(|h| &h.digests);
            if !history.any(|(revision, digest)| {
                *digest == item.digest && *revision > last_revision(rollout)
            }) {
                rollouts.push(rollout.clone());
            }
        }
        rollouts.sort_by_key(|rollout| rollout.id);
        rollouts.dedup_by_key(|rollout| rollout.id);
        Ok(rollouts)
    }

    /// Returns the last revision in which a configuration file changed each resource. Revisions up
    /// to `since` may be omitted.
    fn last_writes_by_files(&self, since: u64) -> Result<BTreeMap<Key, u64>, LedgerError> {
        let mut last_writes = BTreeMap::new();
        let mut before = None;
        loop {
            let (page, more) = self.ledger.revisions(before, 100)?;
            before = page.last().map(|revision| revision.id);
            for revision in page.into_iter().filter(|r| r.author == AUTHOR) {
                for change in revision.changes {
                    last_writes.entry(change.key).or_insert(revision.id);
                }
            }
            if !more || before.is_none_or(|id| id <= since) {
                return Ok(last_writes);
            }
        }
    }
}

/// Returns the revision that a rollout created, or its base revision if it created none.
fn last_revision(rollout: &Rollout) -> u64 {
    rollout.revision.unwrap_or(rollout.base_revision)
}

/// Returns the rollout's edited resources, plus any deleted resources that their live versions
/// depend on.
fn keys_to_withhold(current: &State, rollout: &Rollout, edits: &Edits<'_>) -> BTreeSet<Key> {
    let mut pending: Vec<_> = rollout.keys().filter(|k| edits.contains_key(k)).collect();
    let mut withheld_keys = BTreeSet::new();
    while let Some(key) = pending.pop() {
        let stored = current.get(&key);
        if withheld_keys.insert(key)
            && let Some(stored) = stored
        {
            let is_deleted = |key: &Key| edits.get(key).is_some_and(Option::is_none);
            pending.extend(references_among(&stored.spec, is_deleted));
        }
    }
    withheld_keys
}

impl WithheldEdits {
    /// One warning for each resource that was not changed.
    pub(super) fn warnings(&self) -> impl Iterator<Item = Warning> {
        self.0.values().flat_map(|(rollout, keys)| {
            keys.iter().map(move |key| Warning {
                key: key.clone(),
                detail: format!("not changed, because {}", reason(rollout)),
            })
        })
    }

    pub(super) fn log(&self) {
        for (id, (rollout, keys)) in &self.0 {
            tracing::warn!(
                target: LOG_TARGET,
                rollout = id,
                resources = keys.len(),
                named = super::file_resource::list_for_log(keys),
                "these resources of the configuration file were not applied, because {}",
                reason(rollout)
            );
        }
    }
}

fn reason(rollout: &Rollout) -> String {
    let retry_advice =
        "correct the file, or roll it out again with `dgate apply --rollout -f FILE`";
    let (state, advice) = match rollout.status {
        Status::Running | Status::Paused => ("is in progress", "wait until it ends"),
        Status::Completed => ("a later change has undone", retry_advice),
        Status::RolledBack => ("was rolled back", retry_advice),
        Status::Aborted => ("was aborted", retry_advice),
    };
    let has_deletions = rollout.deletes().next().is_some();
    let prune = if has_deletions { " --prune" } else { "" };
    format!(
        "the file has a change of rollout {}, which {state}: {advice}; `dgate apply{prune} -f FILE` deploys it to \
         all traffic immediately",
        rollout.id
    )
}
