//! Proposes and applies replicated changes in a cluster. The leader compiles a change before
//! proposing it, and every node applies the committed log entries.

use super::writer::{CompileOutcome, Writer};
use super::{Applied, ChangeSet, Control, Globals, Options, Rejection, exposure, log};
use dgate_ledger::{Command, Entry, Log, PlannedChange, pieces};
use std::sync::Arc;

impl Control {
    /// Proposes a change to the cluster, then replaces the global settings, which are local to this
    /// node.
    pub(super) fn propose(
        &self,
        log: &Arc<dyn Log>,
        entry: Entry,
        globals: Option<Globals>,
    ) -> Result<Applied, Rejection> {
        let applied = if self.changes_nothing(&entry) {
            Applied::unchanged(self.committed())
        } else {
            // This node then applies the entry without loading its modules again.
            let modules = self.preload_in_cluster(&**log, &entry);
            // Check locally, because the leader would take just as long to reject a slow module.
            if self.may_expose_admin(&entry) || modules.is_out_of_time() {
                log.catch_up()?;
                self.check(entry.clone())?;
            }
            self.ledger.admit(&entry)?;
            if entry.is_admins_restore() {
                pieces::propose(&self.ledger, &**log, entry)?
            } else {
                super::assets::propose(&**log, entry, &self.committed())?
            }
        };
        if let Some(globals) = globals {
            self.compile_with(globals)?;
        }
        Ok(applied)
    }

    /// Returns whether an entry leaves the replicated state unchanged, and therefore needs no
    /// quorum.
    fn changes_nothing(&self, entry: &Entry) -> bool {
        if !entry.change.ops.is_empty() || entry.options.owner.is_some() {
            return false;
        }
        let Command::Change {
            file,
            completes_rollouts: false,
        } = &entry.command
        else {
            return false;
        };
        let Some(file) = file else {
            return true;
        };
        let needs_no_new_digest = |(key, digest)| {
            self.committed()
                .get(key)
                .is_none_or(|stored| stored.file.as_ref() == Some(digest) || stored.owner.is_some())
        };
        file.dropped.is_empty() && file.declares.iter().all(needs_no_new_digest)
    }

    /// Returns the host services available to plugins, or `None` while a change is being compiled.
    pub fn plugin_host(&self) -> Option<dgate_core::internal::plugin::PluginHost> {
        Some(self.writer.try_lock()?.compiler.plugin_host.clone())
    }

    /// Returns whether modules may have background work, such as `waitUntil`. Does not block on a
    /// change in progress.
    #[cfg(feature = "js")]
    pub fn has_background_work(&self) -> bool {
        let writer = self.writer.try_lock();
        writer.is_none_or(|writer| writer.compiler.engine().has_background_work())
    }

    /// A build without the module runtime runs no modules.
    #[cfg(not(feature = "js"))]
    pub fn has_background_work(&self) -> bool {
        false
    }

    /// The registry of this gateway's conditions, which `dgate status` reports.
    pub fn conditions(&self) -> &dgate_core::condition::ConditionRegistry {
        &self.conditions
    }

    /// Returns the broadcast channels of modules.
    pub fn broadcasts(&self) -> &Arc<dgate_model::broadcast::Hub> {
        &self.broadcasts
    }

    /// Returns the token buckets shared by plugins.
    pub fn quota(&self) -> dgate_core::quota::Quota {
        self.quota.clone()
    }

    /// Returns the outbound proxy for `fetch` in modules.
    #[cfg(feature = "js")]
    pub fn fetch_proxy(&self) -> Option<Arc<dgate_core::internal::upstream::HttpsProxy>> {
        self.writer.lock().compiler.engine().fetch_proxy()
    }

    /// Sets the outbound proxy for `fetch` in modules.
    #[cfg(feature = "js")]
    pub fn set_fetch_proxy(&self, proxy: Option<Arc<dgate_core::internal::upstream::HttpsProxy>>) {
        self.writer.lock().compiler.engine().set_fetch_proxy(proxy);
    }

    /// Returns the DNS resolvers used by services.
    pub fn resolvers(&self) -> Arc<dgate_core::internal::upstream::Resolvers> {
        self.writer.lock().compiler.resolvers.clone()
    }

    /// Recompiles the committed state with new global settings, and activates the result.
    pub(super) fn compile_with(&self, globals: Globals) -> Result<(), Rejection> {
        let mut writer = self.writer.lock();
        if globals != *writer.compiler.globals() {
            let mut entry = Entry::now(ChangeSet::default(), Options::default());
            entry.mark_new_input();
            let mut planned = self.ledger.plan(entry)?;
            let outcome = self.compile_change(&writer, &mut planned, Some(globals), None)?;
            self.activate(writer.advance(self.committed(), outcome));
        }
        Ok(())
    }

    /// Checks whether an entry compiles, without applying it. Planning errors are deterministic, so
    /// every node reports them when it applies the entry.
    pub fn check(&self, entry: Entry) -> Result<(), Rejection> {
        let entry = pieces::assemble(&self.ledger, entry)?;
        let deletes = entry.change.single_deleted_key();
        let _modules = self.preload_with_retries(&entry, &[]);
        let writer = self.writer.lock();
        let Ok(mut planned) = self.ledger.plan(entry) else {
            return Ok(());
        };
        self.compile_change(&writer, &mut planned, None, deletes)
            .map(drop)
    }

    /// Applies an entry of the cluster's log. It is durable after
    /// [`Ledger::sync`](super::Ledger::sync).
    ///
    /// # Errors
    /// Returns a storage error, or a [`Rejection`] that is identical on every node.
    pub fn apply_log_entry(&self, mut entry: Entry) -> Result<Applied, Rejection> {
        let index = self.ledger.last_applied() + 1;
        entry.index = Some(index);
        let position = entry.position.clone();
        let author = entry.change.author.clone();
        let mut writer = self.writer.lock();
        let planned =
            pieces::assemble(&self.ledger, entry).and_then(|entry| self.ledger.plan(entry));
        let committed = planned.and_then(|mut planned| {
            let outcome = self.compile_committed(&writer, &mut planned);
            exposure::warn(&writer, &mut planned, &outcome);
            super::budgets::warn(&writer, &mut planned, &outcome);
            self.warn_of_stream_ports(&mut planned);
            self.warn_of_trace_samples(&mut planned);
            Ok((self.ledger.commit(planned)?, outcome))
        });
        let (applied, outcome) = committed
            .map_err(|rejection| self.ledger.record_rejection(index, position, rejection))?;
        if let CompileOutcome::Compiled(snapshot, _) = &outcome
            && !snapshot.errors().is_empty()
        {
            let before = &writer.compiled;
            if !snapshot
                .unavailable_routes()
                .is_subset(before.unavailable_routes())
                || !snapshot.errors_since(before).is_empty()
            {
                *self.failed_revision.lock() = Some(applied.state.revision());
            }
        }
        self.activate(writer.advance(applied.state.clone(), outcome));
        drop(writer);
        log::applied(&applied, &author);
        Ok(applied)
    }

    /// Whether this replicated revision has added something that does not work on this node.
    pub fn has_failed_to_compile(&self, revision: u64) -> bool {
        *self.failed_revision.lock() == Some(revision) && !self.snapshot.load().errors().is_empty()
    }

    /// Compiles a change that the cluster has committed. It cannot be rejected any more, so a
    /// resource that this node cannot compile is served as broken.
    fn compile_committed(&self, writer: &Writer, planned: &mut PlannedChange) -> CompileOutcome {
        let Some(next) = planned.configuration() else {
            return CompileOutcome::Unchanged;
        };
        let current = self.committed();
        let snapshot = writer.compile_stored(next);
        writer.add_warnings(planned, &current, &snapshot);
        super::site::warn_if_site_unaffected(planned, &current, None);
        self.warn_of_admin_routes(writer, planned, &current, &snapshot);
        CompileOutcome::Compiled(snapshot, None)
    }

    /// Replaces the entire state with another node's state.
    pub fn replace(
        &self,
        lines: &mut dyn Iterator<Item = std::io::Result<String>>,
        position: Vec<u8>,
    ) -> Result<(), Rejection> {
        let mut writer = self.writer.lock();
        let state = self.ledger.replace(lines, position)?;
        let snapshot = writer.compile_stored(&state);
        self.activate(writer.advance(state, CompileOutcome::Compiled(snapshot, None)));
        Ok(self.ledger.announce_all_records()?)
    }

    /// Activates the committed state although the global plugins lack a secret that has yet to
    /// arrive from the cluster. Until it does, every route responds with 503.
    pub fn await_global_secrets(&self) {
        let mut writer = self.writer.lock();
        let state = self.committed();
        let snapshot = writer.compile_stored(&state);
        self.activate(writer.advance(state, CompileOutcome::Compiled(snapshot, None)));
    }
}
