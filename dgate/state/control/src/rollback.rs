//! Rolls back to an earlier revision, or undoes a single revision. Either creates a new revision.
//!
//! The operations are computed from the current state and the history. A precondition makes the
//! changeset fail on every node if a concurrent write conflicts, in which case the operations are
//! recomputed.

use super::paired_secrets::{self, PairedSecret, Restored};
use super::{Applied, ChangeSet, Control, Op, Options, Rejection};
use dgate_ledger::{MigrationStep, Ownership};
use dgate_model::problem::Warning;
use dgate_model::relay;
use dgate_model::resource::{Key, Kind, Spec, State, Stored};
use std::collections::BTreeSet;

/// Maximum number of attempts if other writers change the state at the same time.
const MAX_ATTEMPTS: usize = 8;

/// The changes to revert.
#[derive(Clone, Copy)]
enum Target {
    /// All changes after this revision.
    To(u64),
    /// The changes of this revision.
    Undo(u64),
}

impl Target {
    /// The first step of the migration that the restored versions predate.
    fn first_missing_step(self, current: &State) -> Option<MigrationStep> {
        let revision = match self {
            Self::To(revision) => revision,
            Self::Undo(id) => id.saturating_sub(1),
        };
        MigrationStep::first_missing(current, revision)
    }
}

impl Control {
    /// Rolls the configuration back to revision `to` by committing a new revision, unless nothing
    /// would change. Documents are unaffected. So are secrets, unless they were changed together with
    /// their destination, and consumers, except for the changes that files have made to fields other
    /// than `credentials` and `disabled`.
    ///
    /// Compilation takes time in proportion to the changes. Do not call this on a worker thread.
    ///
    /// # Errors
    /// [`Rejection::NoRevision`] if the revision is not stored, [`Rejection::Revision`] if other
    /// writers repeatedly change the state first, and the errors of [`Self::apply`].
    pub fn rollback(&self, to: u64, author: &str, message: &str) -> Result<Applied, Rejection> {
        self.rollback_with(to, author, message, &Options::default())
    }

    /// Like [`Self::rollback`], but supports preconditions and dry runs.
    pub fn rollback_with(
        &self,
        to: u64,
        author: &str,
        message: &str,
        options: &Options,
    ) -> Result<Applied, Rejection> {
        self.revert(Target::To(to), author, message, options)
    }

    /// Reverts the changes of revision `id`. Secrets and documents are treated as in
    /// [`Self::rollback`], and individually revoked credentials are not restored. Blocks.
    pub fn undo(
        &self,
        id: u64,
        author: &str,
        message: &str,
        options: &Options,
    ) -> Result<Applied, Rejection> {
        self.revert(Target::Undo(id), author, message, options)
    }

    fn revert(
        &self,
        target: Target,
        author: &str,
        message: &str,
        options: &Options,
    ) -> Result<Applied, Rejection> {
        let mut attempts = 1;
        loop {
            let current = self.committed();
            let mut options = options.clone();
            let base_revision = current.revision();
            let (mut restored, revoked) = match target {
                Target::To(to) => {
                    options.expected_revision = Some(base_revision);
                    options.is_rollback = true;
                    (self.resources_at(&current, to)?, BTreeSet::new())
                }
                Target::Undo(id) => {
                    options.is_undo = true;
                    // Unlike `expected_revision`, this allows concurrent changes to unrelated
                    // resources.
                    let expected = *options.unchanged_since.get_or_insert(base_revision);
                    if expected > base_revision {
                        return Err(Rejection::Revision {
                            current: base_revision,
                            expected,
                        });
                    }
                    self.resources_before(&current, id)?
                }
            };
            options.first_missing_step = target.first_missing_step(&current);
            let reverted = match target {
                Target::To(to) => self.ledger().revisions_after(to, usize::MAX)?,
                Target::Undo(id) => Vec::from_iter(self.ledger().revision(id)?),
            };
            let secrets =
                paired_secrets::find(self.ledger(), &current, &reverted, &restored, &|_, _| true)?;
            restored.retain(|key, _| !secrets.contains_key(key));
            let warnings = remove_sensitive(&mut restored, &revoked, &current);
            let mut ops = self.restoring_ops(&current, restored, &mut options);
            for (key, secret) in &secrets {
                ops.push(self.restore_secret(&current, key, secret, &mut options));
            }
            let change = ChangeSet {
                ops,
                author: author.to_owned(),
                message: message.to_owned(),
            };
            let is_outdated = || self.committed().revision() != base_revision;
            match self.apply(change, &options) {
                Err(Rejection::Revision { .. }) if attempts < MAX_ATTEMPTS => attempts += 1,
                Err(Rejection::Changed { .. } | Rejection::NotFound(_))
                    if attempts < MAX_ATTEMPTS && is_outdated() =>
                {
                    attempts += 1;
                }
                Ok(mut applied) => {
                    // Without the warnings, undoing a secret change or a key removal would appear
                    // to succeed.
                    if matches!(target, Target::Undo(_)) {
                        applied.warnings.extend(warnings);
                    }
                    applied.warnings.extend(secrets.into_iter().map(|(key, secret)| Warning {
                        key,
                        detail: format!(
                            "its earlier value is restored, because revision {} changed it together with the resources that send it: replace that value if it has leaked",
                            secret.revision
                        ),
                    }));
                    let rollouts = remaining_rollouts(applied.resulting_state(), &options);
                    applied.warnings.extend(rollouts);
                    return Ok(applied);
                }
                Err(rejection) => return Err(rejection),
            }
        }
    }

    /// Returns the versions that a rollback to revision `to` restores.
    fn resources_at(&self, current: &State, to: u64) -> Result<Restored, Rejection> {
        let earlier = self.ledger().resources_at(to)?;
        // Checked afterwards, because a commit may delete revisions at any time.
        if !self.ledger().can_roll_back_to(to)? {
            return Err(Rejection::NoRevision(to));
        }
        let mut restored = earlier.resources;
        // A newer namespace stays while it has consumers.
        restored.retain(|key, earlier| {
            let mut consumers = current.of_kind_in_namespace(Kind::Consumer, &key.name);
            key.kind != Kind::Namespace || earlier.is_some() || consumers.next().is_none()
        });
        for changed in earlier.consumer_changes {
            let Some(stored) = current.get(&changed.change.key) else {
                continue;
            };
            let consumer = restored
                .entry(changed.change.key)
                .or_insert_with(|| Some((stored.spec.clone(), stored.ownership())));
            if let Some((spec, _)) = consumer
                && let Some(before) = &changed.before
                && let Some(after) = &changed.after
            {
                spec.revert_consumer(before, after);
            }
        }
        Ok(restored)
    }

    /// Returns the previous versions of the resources that revision `id` changed, and the
    /// credentials revoked since.
    ///
    /// # Errors
    /// Fails if one of the resources has changed again. A resource that has returned to its state
    /// in revision `id` counts as unchanged, so that revisions can be undone one at a time, newest
    /// first.
    fn resources_before(
        &self,
        current: &State,
        id: u64,
    ) -> Result<(Restored, BTreeSet<String>), Rejection> {
        let history = self.ledger().undo_history(id)?;
        let history = history.ok_or(Rejection::NoRevision(id))?;
        let mut restored = Restored::new();
        let has_gaps = !self.ledger().has_history_after(id);
        let missing_step = Target::Undo(id).first_missing_step(current);
        for mut changed in history.changes {
            let key = changed.change.key;
            let (owner_before, owner_after) = changed.holders;
            let stored = current.get(&key);
            // A migration does not count as a later change.
            if let Some(step) = missing_step
                && let Some(stored) = stored
                && let Some(after) = &mut changed.after
            {
                if step == MigrationStep::HandlerOrder && !current.has_older_defaults() {
                    if stored.spec.request_handlers().is_some() {
                        after.default_to_handlers_last();
                    }
                    current.pin_older_defaults(after);
                }
                after.copy_marks_from(&stored.spec);
            }
            if let Some(after) = &mut changed.after {
                relay::conform_to_stored(after, current);
            }
            let has_same_owner = stored.is_none_or(|stored| stored.owner() == owner_after.name());
            let is_same =
                has_same_owner && stored.map(|stored| &stored.spec) == changed.after.as_ref();
            let mut later = history.later.get(&key).copied();
            if later.is_none() && has_gaps {
                // The later change may have left the history.
                let revision = stored.map_or(current.revision(), |stored| stored.revision);
                later = (revision > id).then_some(revision);
            }
            match later {
                // Only a secret's owner can be restored, and a newer owner takes precedence.
                Some(_) if key.kind == Kind::Secret && !has_same_owner => continue,
                Some(revision) if key.kind != Kind::Secret && !is_same => {
                    return Err(Rejection::Changed {
                        key,
                        revision,
                        since: id,
                    });
                }
                _ => {}
            }
            // A new gateway has this namespace before its first revision.
            let is_initial = id == 1 && key == Key::namespace("default");
            let before = changed
                .before
                .or_else(|| is_initial.then(|| Stored::placeholder("default").spec));
            restored.insert(key, before.map(|spec| (spec, owner_before)));
        }
        Ok((restored, history.revoked))
    }

    /// Returns the operation that restores a secret's value. The owner's record of the newer value
    /// is replaced too, or applying the newer files again would not write it.
    fn restore_secret(
        &self,
        current: &State,
        key: &Key,
        secret: &PairedSecret,
        options: &mut Options,
    ) -> Op {
        self.restore_owner(options, current, key, secret.ownership.clone());
        if let Ownership::Pipeline(_) = secret.ownership {
            let holders = &mut options.findings.holders;
            holders.insert(key.to_string(), secret.ownership.clone());
        }
        Op::Restore(Box::new(secret.spec.clone()))
    }

    /// Returns the operations that restore resources, and records their owners in `options`.
    fn restoring_ops(&self, current: &State, restored: Restored, options: &mut Options) -> Vec<Op> {
        let mut puts = Vec::new();
        let mut deletes = Vec::new();
        for (key, earlier) in restored {
            match (earlier, current.get(&key)) {
                (Some((earlier, holder)), stored) => {
                    let owner_differs = self.restore_owner(options, current, &key, holder);
                    // An older version may need a migration, even if it looks the same.
                    let may_need_order = options.first_missing_step.is_some()
                        && matches!(key.kind, Kind::Namespace | Kind::Service | Kind::Route);
                    let differs = stored.is_none_or(|stored| stored.spec != earlier);
                    if owner_differs || differs || may_need_order {
                        puts.push(Op::Restore(Box::new(earlier)));
                    }
                }
                (None, Some(_)) => deletes.push(Op::Delete(key)),
                (None, None) => {}
            }
        }
        // Keys sort dependencies first, starting with namespaces, so delete in reverse order.
        puts.extend(deletes.into_iter().rev());
        puts
    }
}

/// Warns about the active rollouts, because a rollback does not take their candidates out of
/// service.
fn remaining_rollouts(state: &State, options: &Options) -> Vec<Warning> {
    let mut warnings = Vec::new();
    for rollout in state.active_rollouts() {
        let scope = options.scope.as_ref();
        if scope.is_some_and(|scope| !rollout.keys().all(|key| scope.may_access(&key))) {
            continue;
        }
        let id = rollout.id;
        warnings.push(Warning {
            key: Key::namespace(&rollout.settings.namespace),
            detail: format!(
                "rollout {id} is still in progress, and its candidate keeps serving requests: `dgate rollout abort {id}` ends it"
            ),
        });
    }
    warnings
}

/// Removes old secret values and revoked credentials, which may have leaked. Returns a warning
/// for each affected resource.
fn remove_sensitive(
    restored: &mut Restored,
    revoked: &BTreeSet<String>,
    current: &State,
) -> Vec<Warning> {
    let mut warnings = Vec::new();
    restored.retain(|key, earlier| {
        let mut warn = |detail: &str| {
            let key = key.clone();
            let detail = detail.to_owned();
            warnings.push(Warning { key, detail });
        };
        if let Some((Spec::Consumer(consumer), _)) = earlier {
            let original = consumer.clone();
            consumer.remove_revoked(revoked, &|text| current.digest(text));
            if *consumer != original {
                warn("removed credentials are not restored, because they may have leaked: add new ones");
            }
        }
        if key.kind != Kind::Secret {
            return true;
        }
        warn("an undo does not change secrets: write or delete this one yourself");
        match (earlier, current.get(key)) {
            // Restore only the secret's owner.
            (Some((spec, _)), Some(stored)) => {
                spec.clone_from(&stored.spec);
                true
            }
            _ => false,
        }
    });
    warnings
}
