//! Implements `dgate apply --rollout`, which deploys files through rollouts. The operation is
//! idempotent, and newer files supersede the rollouts of older ones.
//!
//! A dry run computes the changes. Resources that cannot be rolled out gradually are committed
//! first, because a candidate may depend on them. Then one rollout starts per namespace with
//! remaining changes. All rollouts are validated before the first write. This node makes the
//! decisions, and the entries contain only the results.
//!
//! With an owner, the direct change is an ordinary `apply --owner` that skips the resources of the
//! rollouts, which the owner gets or deletes when each rollout completes.

mod outcome;
mod secrets;

pub use outcome::Outcome;

use super::{Applied, ChangeSet, Control, Op, Options, Rejection};
use dgate_ledger::rollouts::{Action, ending_notice};
use dgate_ledger::{Command, Entry, Part, RolloutCommand, Scope};
use dgate_model::problem::Warning;
use dgate_model::resource::rollout::{Rollout, Settings, supports_rollout};
use dgate_model::resource::{Bundle, Key, Kind, Spec, State};
use serde_json::Value as Json;
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of attempts if other writers change the state at the same time.
const MAX_ATTEMPTS: usize = 8;

/// The resources to deploy, with the rollout options.
#[derive(Clone)]
pub struct Files {
    pub bundle: Bundle,
    /// The routes to delete, if there is neither an owner nor `prune`.
    pub deleted: Vec<Key>,
    /// The rollout settings. `namespace` is overridden for each rollout.
    pub settings: Settings,
    pub prune: bool,
    /// See [`Options::owner`].
    pub owner: Option<String>,
    /// See [`Options::take`].
    pub take: bool,
    /// See [`Options::unchanged_since`].
    pub unchanged_since: Option<u64>,
    pub author: String,
    /// The author's permissions, or `None` if they are unrestricted.
    pub scope: Option<Scope>,
}

/// The changes to routes, services, modules and their secrets in one namespace.
#[derive(Default)]
struct NamespaceChanges {
    puts: Bundle,
    deletes: BTreeSet<Key>,
    /// The collections that the owner no longer declares, and that the live version may still use.
    dropped_collections: BTreeSet<Key>,
}

/// A rollout that is about to start.
struct PlannedRollout<'a> {
    namespace: String,
    ops: Vec<Op>,
    dropped_collections: BTreeSet<Key>,
    command: RolloutCommand,
    /// The active rollout to replace.
    older: Option<&'a Rollout>,
}

/// One attempt to deploy the files.
struct Attempt<'a> {
    control: &'a Control,
    files: &'a Files,
    outcome: &'a mut Outcome,
    /// Whether the attempt fails if another writer commits a revision concurrently.
    checks_revision: bool,
    /// The resources that the rollouts write or delete.
    postponed: BTreeSet<Key>,
}

impl Control {
    /// Rolls out the differences between `files` and the live configuration. Blocks the thread.
    ///
    /// # Errors
    /// Returns a [`Rejection`]. Invalid files change nothing. After other errors, `outcome`
    /// describes the partial progress, and a retry completes the rest.
    pub fn roll_out(&self, files: &Files, outcome: &mut Outcome) -> Result<(), Rejection> {
        let mut attempts = 1;
        loop {
            if let Some(log) = self.ledger.log() {
                log.catch_up()?;
            }
            let expanded = self.expand_files(files)?;
            let mut attempt = Attempt {
                control: self,
                files: &expanded,
                outcome: &mut *outcome,
                // The last attempt drops the precondition, so that concurrent writers cannot starve
                // it.
                checks_revision: attempts < MAX_ATTEMPTS,
                postponed: BTreeSet::new(),
            };
            match attempt.run() {
                Err(
                    Rejection::Revision { .. }
                    | Rejection::RolloutInProgress { .. }
                    | Rejection::RolloutEnded(_),
                ) if attempts < MAX_ATTEMPTS => attempts += 1,
                result => return result,
            }
        }
    }

    /// Returns the files with the modules and collections of their shipped plugins.
    fn expand_files(&self, files: &Files) -> Result<Files, Rejection> {
        let options = Options {
            prune: files.prune,
            owner: files.owner.clone(),
            take: files.take,
            scope: files.scope.clone(),
            ..Options::default()
        };
        let mut expanded = files.clone();
        let resources = expanded.bundle.iter_mut();
        let resources = resources.map(|(spec, pointer)| (spec, pointer.as_str()));
        let additions = self.expand_shipped(resources, &options)?;
        expanded.bundle.extend(additions);
        Ok(expanded)
    }
}

/// Returns the bundle's TCP services and the services that its streams reference.
fn services_for_streams(bundle: &Bundle) -> BTreeSet<Key> {
    let service = |spec: &Spec| match spec {
        Spec::Stream(stream) => Some(Key::new(
            Kind::Service,
            &*stream.namespace,
            &*stream.service,
        )),
        _ => spec.is_tcp_service().then(|| spec.key()),
    };
    bundle
        .iter()
        .filter_map(|(spec, _)| service(spec))
        .collect()
}

impl Attempt<'_> {
    /// Computes the changes, commits the direct ones, starts the new rollouts and aborts the
    /// superseded ones.
    fn run(&mut self) -> Result<(), Rejection> {
        let files = self.files;
        let options = Options {
            dry_run: true,
            unchanged_since: files.unchanged_since,
            prune: files.prune,
            owner: files.owner.clone(),
            take: files.take,
            scope: files.scope.clone(),
            ..Options::default()
        };
        let mut all = ChangeSet::bundle(files.bundle.clone());
        all.ops
            .extend(files.deleted.iter().cloned().map(Op::Delete));
        let dry_run = self.control.apply_entry(Entry::now(all, options), None)?;
        let current = &dry_run.state;
        self.outcome.applied.revision = dry_run.revision;
        self.outcome.applied.warnings.clone_from(&dry_run.warnings);
        self.outcome.applied.openings.clone_from(&dry_run.openings);

        let (direct, edits) = self.partition_changes(&dry_run)?;
        self.postponed = edits.values().flat_map(NamespaceChanges::keys).collect();
        let has_direct_changes = !direct.is_empty() || files.owner.is_some();
        let mut running: BTreeMap<_, _> = current
            .active_rollouts()
            .map(|rollout| (&rollout.settings.namespace, &**rollout))
            .collect();
        let mut planned_rollouts = Vec::new();
        let mut matching_rollouts = Vec::new();
        for (namespace, edit) in edits {
            match running.remove(&namespace) {
                Some(other) if self.is_of_another_owner(other) => {
                    let id = other.id;
                    return Err(Rejection::RolloutInProgress { namespace, id });
                }
                Some(matching_rollout) if edit.is_candidate_of(matching_rollout, files) => {
                    matching_rollouts.push(matching_rollout)
                }
                older => planned_rollouts.push(self.plan_rollout(namespace, edit, older)),
            }
        }
        // The dry run has warned of ending these rollouts, but the files replace them.
        for older in planned_rollouts.iter().filter_map(|start| start.older) {
            let outdated = ending_notice(older.id);
            let warnings = &mut self.outcome.applied.warnings;
            warnings.retain(|warning| warning.detail != outdated);
        }
        self.check(current, &direct, &planned_rollouts)?;

        if has_direct_changes {
            self.commit(direct, false)?;
        }
        for matching_rollout in matching_rollouts {
            self.add_to_outcome(current, matching_rollout.id);
            self.warn_if_webhook_differs(matching_rollout);
        }
        planned_rollouts
            .into_iter()
            .try_for_each(|start| self.start(start))?;
        running.values().try_for_each(|older| self.abort(older))
    }

    /// Checks that every rollout can start once the direct changes are committed. The dry run does
    /// not cover this.
    fn check(
        &self,
        current: &State,
        direct: &[Op],
        planned_rollouts: &[PlannedRollout<'_>],
    ) -> Result<(), Rejection> {
        if planned_rollouts.is_empty() {
            return Ok(());
        }
        let ledger = &self.control.ledger;
        let unconditional = |mut entry: Entry| {
            entry.options.expected_revision = None;
            entry
        };
        let direct = unconditional(self.direct_entry(direct.to_vec(), false));
        let after_direct = ledger.plan_on(current, direct)?;
        for start in planned_rollouts {
            let entry = unconditional(self.start_entry(start));
            if let Some(log) = ledger.log() {
                log.accepts(&entry)?;
            }
            ledger.plan_on(after_direct.configuration().unwrap_or(current), entry)?;
        }
        Ok(())
    }

    /// Splits a dry run's changes into direct changes, which take effect immediately, and
    /// per-namespace rollouts.
    fn partition_changes(
        &mut self,
        dry_run: &Applied,
    ) -> Result<(Vec<Op>, BTreeMap<String, NamespaceChanges>), Rejection> {
        let current = &dry_run.state;
        let next = dry_run.resulting_state();
        let stream_services = services_for_streams(&self.files.bundle);
        let in_code = self.control.routes_in_code().iter();
        let served: BTreeSet<String> = current
            .of_kind(Kind::Route)
            .map(|(route, _)| route.namespace.clone())
            .chain(in_code.map(|route| route.spec.key().namespace))
            .collect();
        // An owner's first deployment has no live routes, so clients outside the rollout would get 404.
        let has_owner = self.files.owner.is_some();
        let is_first_deployment = |key: &Key| has_owner && !served.contains(&key.namespace);
        let can_roll_out = |key: &Key| {
            let serves_streams = current.serves_streams(key) || stream_services.contains(key);
            supports_rollout(key.kind)
                && has_two_versions(dry_run, &key.namespace)
                && !serves_streams
                && !is_first_deployment(key)
        };
        let mut secrets = secrets::for_candidates(self.control, dry_run, &can_roll_out)?;
        secrets.retain(|key| !is_first_deployment(key));
        let changed: BTreeSet<_> = dry_run.changes.iter().map(|change| &change.key).collect();
        let mut direct = Vec::new();
        let mut edits = BTreeMap::<_, NamespaceChanges>::new();
        for (spec, pointer) in &self.files.bundle {
            let key = spec.key();
            // A new declaration must be recorded even if it changes no value. The dry run does not
            // show that for documents.
            let records = |state: &State| state.get(&key)?.declarations.clone();
            let is_redeclared = key.kind == Kind::Document || records(current) != records(next);
            if !changed.contains(&key) && !is_redeclared {
                continue;
            }
            let filled = self.control.without_masks(spec, pointer, current)?;
            let mut spec = filled.unwrap_or_else(|| spec.clone());
            reject_namespace_plugin_change(current, &served, &spec, pointer)?;
            if (can_roll_out(&key) && is_edited(dry_run, &key)) || secrets.contains(&key) {
                if let Some(stored) = current.get(&key) {
                    spec.retain_omitted_sensitive(&stored.spec);
                }
                current.retain_migrated_settings(&mut spec);
                let edit = edits.entry(key.namespace).or_default();
                edit.puts.push((spec, pointer.clone()));
            } else {
                direct.push(Op::Put(Box::new(spec), pointer.clone()));
            }
        }
        // An owner that no longer declares the namespace `default` resets it.
        if let Some(default) = next.get(&Key::namespace("default")) {
            reject_namespace_plugin_change(current, &served, &default.spec, "/changes")?;
        }
        let deleted = dry_run
            .changes
            .iter()
            .filter(|change| change.op == "delete");
        let (rollout_deletes, immediate_deletes): (Vec<_>, Vec<_>) = deleted
            .map(|change| change.key.clone())
            .partition(can_roll_out);
        for key in rollout_deletes {
            let edit = edits.entry(key.namespace.clone()).or_default();
            edit.deletes.insert(key);
        }
        for key in immediate_deletes {
            let edit = edits.get_mut(&key.namespace);
            match edit.filter(|_| key.kind == Kind::Collection) {
                Some(edit) if self.files.owner.is_some() => {
                    edit.dropped_collections.insert(key);
                }
                Some(_) => {
                    let detail = "not pruned yet, because the live version may use it: apply the files again after the rollout";
                    self.warn(key, detail.to_owned());
                }
                None => direct.push(Op::Delete(key)),
            }
        }
        Ok((direct, edits))
    }

    fn plan_rollout<'r>(
        &self,
        namespace: String,
        edit: NamespaceChanges,
        older: Option<&'r Rollout>,
    ) -> PlannedRollout<'r> {
        let settings = Settings {
            namespace: namespace.clone(),
            ..self.files.settings.clone()
        };
        let command = match older {
            None if edit.deletes.is_empty() => RolloutCommand::Start(settings),
            _ => RolloutCommand::Replace {
                settings,
                older: older.map(|older| (older.id, self.figures(older))),
            },
        };
        let mut ops = ChangeSet::bundle(edit.puts).ops;
        ops.extend(edit.deletes.into_iter().map(Op::Delete));
        PlannedRollout {
            namespace,
            ops,
            dropped_collections: edit.dropped_collections,
            command,
            older,
        }
    }

    /// Starts a rollout, replacing any older one. Changes that affect no route are committed
    /// directly instead.
    fn start(&mut self, start: PlannedRollout<'_>) -> Result<(), Rejection> {
        let entry = self.start_entry(&start);
        let namespace = start.namespace;
        let older = start.older;
        match self.control.apply_entry(entry, None) {
            Ok(Applied { state, .. }) => {
                let rollouts = state.rollouts();
                let replaced = older.and_then(|older| rollouts.get(&older.id));
                self.outcome.aborted.extend(replaced.cloned());
                if let Some(id) = rollouts.keys().next_back() {
                    self.outcome.started.push(*id);
                    self.add_to_outcome(&state, *id);
                }
                Ok(())
            }
            Err(Rejection::NoAffectedRoute) => {
                if let Some(older) = older {
                    self.abort(older)?;
                }
                self.postponed.retain(|key| key.namespace != namespace);
                let mut namespace_bundle = self.files.bundle.clone();
                namespace_bundle.retain(|(spec, _)| spec.key().namespace == namespace);
                let mut ops = ChangeSet::bundle(namespace_bundle).ops;
                let deleted = self.files.deleted.iter();
                let deleted = deleted.filter(|key| key.namespace == namespace);
                ops.extend(deleted.cloned().map(Op::Delete));
                self.commit(ops, self.files.prune)
            }
            Err(error) => Err(error),
        }
    }

    /// Adds a rollout to the outcome, so that the client follows its progress.
    fn add_to_outcome(&mut self, state: &State, id: u64) {
        if let Some(rollout) = state.rollouts().get(&id) {
            self.outcome.rollouts.insert(id, rollout.clone());
        }
    }

    /// Warns if a rollout in progress does not notify the given webhook. Clients cannot read that
    /// setting.
    fn warn_if_webhook_differs(&mut self, rollout: &Rollout) {
        let Some(notify) = &self.files.settings.notify else {
            return;
        };
        let id = rollout.id;
        let namespace = &rollout.settings.namespace;
        let requested_webhook = notify.resolved(&self.control.committed(), namespace).ok();
        let current_webhook = rollout.outbox.as_ref().and_then(|o| o.webhook.as_ref());
        if current_webhook.is_none() || current_webhook != requested_webhook.as_ref() {
            let detail = format!(
                "rollout {id} is already deploying this change and keeps its notify setting: abort it and apply again to use a different webhook"
            );
            self.warn(Key::namespace(namespace), detail);
        }
    }

    fn is_of_another_owner(&self, rollout: &Rollout) -> bool {
        self.files.owner.is_some() && rollout.owner.is_some() && rollout.owner != self.files.owner
    }

    /// Aborts a rollout if the files declare its resources, or if their owner has started it.
    fn abort(&mut self, older: &Rollout) -> Result<(), Rejection> {
        let files = self.files;
        let declared_keys: BTreeSet<_> = files.bundle.iter().map(|(spec, _)| spec.key()).collect();
        let id = older.id;
        let namespace = &older.settings.namespace;
        if let Some(scope) = &files.scope
            && older.keys().any(|key| !scope.may_access(&key))
        {
            return Ok(());
        }
        if self.is_of_another_owner(older) {
            return Ok(());
        }
        let is_own = files.owner.is_some() && older.owner == files.owner;
        if !is_own
            && older
                .first_affected_key(&declared_keys, files.prune)
                .is_none()
        {
            if declared_keys.iter().any(|key| key.namespace == *namespace) {
                let detail = format!(
                    "rollout {id} is still running, because the files declare none of its resources: `dgate rollout abort {id}` ends it"
                );
                self.warn(Key::namespace(namespace), detail);
            }
            return Ok(());
        }
        let command = RolloutCommand::Steer {
            id,
            action: Action::Abort,
            figures: self.figures(older),
        };
        let change = ChangeSet {
            // The reason becomes `aborted by AUTHOR`.
            author: format!("{}, whose files do not have this change", files.author),
            ..ChangeSet::default()
        };
        let entry = new_entry(Some(command), change, self.options(false));
        let state = self.control.apply_entry(entry, None)?.state;
        let aborted = state.rollouts().get(&id).cloned();
        self.outcome.aborted.extend(aborted);
        Ok(())
    }

    /// Commits changes directly, without a rollout.
    fn commit(&mut self, ops: Vec<Op>, prune: bool) -> Result<(), Rejection> {
        let applied = self
            .control
            .apply_entry(self.direct_entry(ops, prune), None)?;
        self.outcome.applied.revision = applied.revision;
        self.outcome.applied.changes.extend(applied.changes);
        Ok(())
    }

    /// Creates the entry for direct changes. An owner declares everything except the postponed
    /// resources instead of `ops`, because the planner must find what the owner has dropped.
    fn direct_entry(&self, ops: Vec<Op>, prune: bool) -> Entry {
        if self.files.owner.is_none() {
            return new_entry(None, self.change(ops), self.options(prune));
        }
        let mut bundle = self.files.bundle.clone();
        bundle.retain(|(spec, _)| !self.postponed.contains(&spec.key()));
        let change = self.change(ChangeSet::bundle(bundle).ops);
        new_entry(None, change, self.options_with_owner(&self.postponed))
    }

    fn start_entry(&self, start: &PlannedRollout<'_>) -> Entry {
        let mut options = self.options_with_owner(&start.dropped_collections);
        options.part = self.files.owner.as_ref().map(|_| Part::Rollout);
        let change = self.change(start.ops.clone());
        new_entry(Some(start.command.clone()), change, options)
    }

    fn options_with_owner(&self, postponed: &BTreeSet<Key>) -> Options {
        let mut options = self.options(false);
        options.owner.clone_from(&self.files.owner);
        options.take = self.files.take;
        options.findings.postponed = postponed.iter().map(Key::to_string).collect();
        options
    }

    fn change(&self, ops: Vec<Op>) -> ChangeSet {
        ChangeSet {
            ops,
            author: self.files.author.clone(),
            message: self.files.settings.message.clone(),
        }
    }

    fn options(&self, prune: bool) -> Options {
        Options {
            prune,
            expected_revision: self
                .checks_revision
                .then_some(self.outcome.applied.revision),
            scope: self.files.scope.clone(),
            ..Options::default()
        }
    }

    fn figures(&self, rollout: &Rollout) -> Json {
        self.control.figures().report(rollout)["figures"].take()
    }

    fn warn(&mut self, key: Key, detail: String) {
        self.outcome.applied.warnings.push(Warning { key, detail });
    }
}

/// Creates an entry for a rollout command, or for a direct change if `command` is `None`.
fn new_entry(command: Option<RolloutCommand>, change: ChangeSet, options: Options) -> Entry {
    Entry::with_command(
        command.map_or(Command::CHANGE, Command::from),
        change,
        options,
    )
}

impl NamespaceChanges {
    fn keys(&self) -> impl Iterator<Item = Key> {
        let deleted = self.deletes.iter().chain(&self.dropped_collections);
        let written = self.puts.iter().map(|(spec, _)| spec.key());
        written.chain(deleted.cloned())
    }

    fn is_candidate_of(&self, rollout: &Rollout, files: &Files) -> bool {
        let collections = self.dropped_collections.iter().map(|key| &key.name);
        if files.owner.is_some()
            && (rollout.owner != files.owner || !collections.eq(&rollout.dropped_collections))
        {
            return false;
        }
        let in_files = self.puts.iter().map(|(spec, _)| (spec.key(), spec));
        let in_rollout = rollout.candidate.0.iter().map(|spec| (spec.key(), spec));
        in_files.collect::<BTreeMap<_, _>>() == in_rollout.collect::<BTreeMap<_, _>>()
            && self.deletes == rollout.deletes().collect::<BTreeSet<_>>()
    }
}

/// Whether a namespace exists before and after a dry run. Otherwise it has no version to compare
/// with.
fn has_two_versions(dry_run: &Applied, namespace: &str) -> bool {
    let key = Key::namespace(namespace);
    dry_run.state.get(&key).is_some() && dry_run.resulting_state().get(&key).is_some()
}

/// Whether a dry run changes more of a resource than its owner.
fn is_edited(dry_run: &Applied, key: &Key) -> bool {
    let before = dry_run.state.get(key).map(|stored| &stored.spec);
    before
        != dry_run
            .resulting_state()
            .get(key)
            .map(|stored| &stored.spec)
}

/// Rejects plugin changes on a namespace that has routes, because they would affect all traffic
/// immediately and without a guard.
fn reject_namespace_plugin_change(
    current: &State,
    served: &BTreeSet<String>,
    spec: &Spec,
    pointer: &str,
) -> Result<(), Rejection> {
    let key = spec.key();
    let stored = current.get(&key).map(|stored| &stored.spec);
    if let Spec::Namespace(new) = spec
        && let Some(Spec::Namespace(old)) = stored
        && new.plugins != old.plugins
        && served.contains(&key.namespace)
    {
        let detail = format!(
            "{key}: the plugins of a namespace cannot have two versions at once: apply them without a rollout, or \
             move them to its services or routes"
        );
        return Err(Rejection::invalid(pointer, detail));
    }
    Ok(())
}
