//! The control plane: the only crate that changes the state.
//!
//! This is an inner crate of `dgate`, and no public API guarantees apply to it. It may depend on
//! `dgate-ledger`, `dgate-snapshot` and the crates below them. It accesses a cluster only through
//! `Log`.
//!
//! [`Control::apply`] takes every change through the same steps:
//!
//! 1. **Plan**: the [`Ledger`] computes the new state from the [`ChangeSet`]. This is a pure
//!    function.
//! 2. **Compile**: the new state is compiled to a snapshot. A new error rejects the change with no
//!    effect.
//! 3. **Commit**: the ledger writes the change and its sequence number as one batch.
//! 4. **Sync**: the change is flushed to disk.
//! 5. **Activate**: the new snapshot starts serving requests. Startup and replicated changes use
//!    the same function.
//!
//! The modules `file`, `outdated`, `withheld`, `pipeline`, `rollback` and `rollout` only create the
//! changeset.
//!
//! - **Concurrent writers.** One writer at a time plans, compiles and commits. It then releases the
//!   lock and waits for the disk, so several writers share one sync. An older snapshot never
//!   replaces a newer one. Document writes need no compilation and skip this lock.
//! - **Modules** (`preload.rs`). Top-level module code runs before the lock is taken, because it
//!   may take seconds.
//! - **Broken resources.** The newest revision is always served. If one of its resources does not
//!   compile, the routes that need it respond with 503, and `retry.rs` compiles it again from time
//!   to time. `checks.rs` rejects only the errors that a change adds.
//! - **The configuration file** (`file.rs`). The ledger stores a digest of each resource that the
//!   file declares. A reload compares the digests and writes only the resources that have changed
//!   in the file.
//! - **An undo** (`rollback.rs`) is a changeset with `unchanged_since`.
//! - **Rollouts** (`rollout`). A thread passes the snapshot's statistics to the guard and writes
//!   the guard's decisions as entries. The guard itself reads no clock and does no I/O.
//! - **Queues** (`queues`). The leader delivers batches of messages to the modules that consume them.
//! - **Scheduled runs** (`schedule.rs`). In a cluster, a node first claims a run with a record that
//!   can be created only once.

#![allow(
    missing_docs,
    reason = "the API check requires them for what `dgate` exports"
)]

mod assets;
mod budgets;
mod checks;
mod deferred_reads;
mod deferred_writes;
mod drift;
mod exposure;
mod file;
mod file_resource;
mod findings;
mod former_file;
mod global_secrets;
mod imports;
mod log;
mod masks;
mod migration;
#[cfg(feature = "js")]
mod module_quotas;
#[cfg(feature = "js")]
mod modules;
mod open_admin;
mod outdated;
mod overlap;
mod ownership_transfer;
mod paired_secrets;
#[cfg(feature = "seal")]
pub(crate) mod passwords;
mod pending_reply;
pub mod pipeline;
mod plugins;
mod preload;
mod queues;
mod relay;
mod replication;
mod retry;
mod rollback;
mod rollout;
#[cfg(feature = "js")]
mod schedule;
mod service_load;
mod shipped;
mod site;
mod stream_ports;
#[cfg(test)]
mod tests;
mod trace_samples;
mod unsaved;
mod usage;
mod withheld;
mod write_queue;
mod writer;

pub use dgate_ledger::clock;
pub use dgate_ledger::{
    Applied, Change, ChangeSet, Changed, Codec, Ledger, LedgerError, Op, Options, Rejection,
    Revision, Unreadable,
};
pub use dgate_ledger::{DocumentPage, DocumentQuery, PAGE_BYTES, StoredDocument};
pub use drift::Drift;
pub use findings::has_own_writes;
pub use imports::references_among;
#[cfg(feature = "js")]
pub use modules::ModuleStores;
pub use paired_secrets::check_kept_secrets;
pub use plugins::PluginRecords;
pub use queues::{Activity, QueueStatus};
pub use rollout::RolloutStatsMap;
pub use service_load::ServiceLoad;
pub use stream_ports::StreamPorts;
pub use usage::{is_long_expired_usage, is_usage_incomplete, stored_usage};

use arc_swap::ArcSwap;
use dgate_core::Registry;
use dgate_core::internal::gateway::GatewayContext;
use dgate_core::internal::plugin::LayerHost;
use dgate_core::internal::timeline::live::Traces;
use dgate_ledger::{Command, Entry};
use dgate_model::resource::{State, Stored};
use dgate_snapshot::{Compiler, Globals, Snapshot};
use parking_lot::Mutex;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use tokio::sync::watch;
use writer::{Activation, CompileOutcome, Writer};

/// The control plane, which owns the configuration state and the active snapshot. Writes are
/// serialized, and readers never block.
pub struct Control {
    ledger: Arc<Ledger>,
    context: GatewayContext,
    layer_host: Arc<LayerHost>,
    registry: Arc<Registry>,
    routes_in_code: Vec<Arc<Stored>>,
    quota: dgate_core::quota::Quota,
    broadcasts: Arc<dgate_model::broadcast::Hub>,
    traces: Traces,
    conditions: dgate_core::condition::ConditionRegistry,
    writer: Mutex<Writer>,
    /// The Admin API's document writes. Modules have their own queue, so they cannot fill this one.
    document_writes: write_queue::WriteQueue,
    deliveries: queues::Deliveries,
    usage_spool: Arc<usage::spool::Spool>,
    snapshot: Arc<ArcSwap<Snapshot>>,
    /// The `sequence` of the current snapshot.
    active_sequence: Mutex<u64>,
    /// The revision of the current state.
    revisions: watch::Sender<u64>,
    /// The last replicated revision that made a route unavailable on this node, or added an error.
    failed_revision: Mutex<Option<u64>>,
    /// The reason that the configuration file was not applied at startup.
    conflict: OnceLock<String>,
    declarations: Mutex<drift::Declarations>,
    /// The address of the Admin API, if it has no authentication.
    open_admin: Mutex<Option<SocketAddr>>,
    /// Empty if the listeners are unknown, as in an application that only builds a gateway.
    stream_ports: OnceLock<StreamPorts>,
    /// Whether this node is known to export no traces.
    lacks_trace_export: std::sync::atomic::AtomicBool,
    supervision: Mutex<rollout::OnDemandThread>,
    notifying: Mutex<rollout::OnDemandThread>,
    retrying: Mutex<rollout::OnDemandThread>,
    /// The condition of each webhook for rollout notifications, by its URL.
    webhook_outages:
        Mutex<std::collections::BTreeMap<String, dgate_core::condition::ConditionFlag>>,
    #[cfg(feature = "js")]
    scheduler: schedule::Scheduler,
    #[cfg(feature = "seal")]
    passwords: passwords::Hasher,
}

impl Control {
    /// Validates a changeset, and commits it unless it is a dry run. A changeset without effect
    /// creates no revision.
    ///
    /// Do not call this on a worker thread. It blocks on the disk, and on compilation, whose
    /// duration grows with the size of the change.
    ///
    /// # Errors
    /// Returns a [`Rejection`] and leaves the state unchanged.
    pub fn apply(&self, change: ChangeSet, options: &Options) -> Result<Applied, Rejection> {
        self.apply_and_inspect(change, options, &mut |_| {})
    }

    /// Runs an entry through all steps. Global settings are replaced in the same operation, because
    /// the settings and the entry may depend on each other.
    fn apply_entry(&self, entry: Entry, globals: Option<Globals>) -> Result<Applied, Rejection> {
        self.apply_entry_and_inspect(entry, globals, &mut |_| {})
    }

    fn apply_entry_and_inspect(
        &self,
        entry: Entry,
        globals: Option<Globals>,
        inspect: &mut dyn FnMut(&Snapshot),
    ) -> Result<Applied, Rejection> {
        let dry_run = entry.options.dry_run;
        let is_rollout = matches!(entry.command, Command::Rollout(_));
        let applied = self.with_shipped_plugins(entry, |mut entry| {
            self.conform_to_relays(&mut entry)?;
            self.apply_expanded(entry, globals, inspect)
        })?;
        // A change without effect needs no quorum, so it must not wait for one here.
        if !dry_run && (!applied.changes.is_empty() || is_rollout) {
            self.migrate_relays();
        }
        Ok(applied)
    }

    fn apply_expanded(
        &self,
        mut entry: Entry,
        globals: Option<Globals>,
        inspect: &mut dyn FnMut(&Snapshot),
    ) -> Result<Applied, Rejection> {
        let is_owner_apply = entry.applying_owner().is_some();
        let dry_run = entry.options.dry_run;
        self.fill_masks(&mut entry)?;
        let schemas_before = self.plugin_schemas();
        let marks = masks::marks_in_dry_run(&entry);
        let current_schemas = || self.plugin_schemas_with(marks.clone());
        let mut schemas: Option<dgate_snapshot::PluginSchemas> = None;
        let mut applied = self.commit_entry(entry, globals, &mut |snapshot: &Snapshot| {
            schemas.insert(current_schemas()).add(snapshot);
            inspect(snapshot);
        })?;
        if !dry_run {
            self.record_changed_marks(&applied, schemas_before);
        }
        applied.mask_plugins(Box::new(schemas.unwrap_or_else(current_schemas)));
        applied.warnings.append(&mut applied.owner_warnings);
        // The change is already committed, so an unreadable history must not fail it.
        if is_owner_apply && let Err(error) = self.ledger.find_manual_deletions(&mut applied) {
            log::unreadable_history(&error);
        }
        if !dry_run {
            log::reverted(&applied);
        }
        Ok(applied)
    }

    fn commit_entry(
        &self,
        mut entry: Entry,
        globals: Option<Globals>,
        inspect: &mut dyn FnMut(&Snapshot),
    ) -> Result<Applied, Rejection> {
        entry.mark_new_input();
        self.record_credential_digests(&mut entry);
        self.protect_global_secrets(&mut entry)?;
        self.record_unimported_modules(&mut entry);
        self.record_user_data_presence(&mut entry);
        self.record_absent_resources(&mut entry)?;
        // Hash passwords before locking, because hashing is slow. It must also precede recording
        // the changeset, so that all replicas get the same random salts.
        #[cfg(feature = "seal")]
        self.passwords.hash(&mut entry.change, &self.committed())?;
        let _older_modules = self.migrate_older_input(&mut entry)?;
        self.record_rollout_endings(&mut entry);
        entry.stamp();
        self.enable_rollout_completion(&mut entry);
        let author = entry.change.author.clone();
        let deletes = entry.change.single_deleted_key();
        let dry_run = entry.options.dry_run;
        let advance = rollout::Advance::from_entry(&entry);
        let confirm_advance = || {
            advance
                .as_ref()
                .map_or(Ok(()), |advance| advance.confirm(self))
        };
        if let Some(log) = self.ledger.log() {
            log.check_fields(&entry)?;
            if !dry_run {
                confirm_advance()?;
                return self.propose(log, entry, globals);
            }
        }

        self.ledger.admit(&entry)?;
        let _modules = self.preload(&entry);
        let mut writer = self.writer.lock();
        let mut planned = self.ledger.plan(entry)?;
        let outcome = self.compile_change(&writer, &mut planned, globals, deletes)?;
        budgets::warn(&writer, &mut planned, &outcome);
        self.warn_of_stream_ports(&mut planned);
        self.warn_of_trace_samples(&mut planned);
        confirm_advance()?;
        let applied = self.ledger.commit(planned)?;
        if dry_run {
            match &outcome {
                CompileOutcome::Compiled(snapshot, _) => inspect(snapshot),
                _ => inspect(&writer.compiled),
            }
            return Ok(applied);
        }
        let next = writer.advance(applied.state.clone(), outcome);
        // Release the lock before syncing, so that the next writer can proceed and share the sync.
        drop(writer);

        self.ledger.sync()?;
        self.activate(next);
        log::applied(&applied, &author);
        Ok(applied)
    }

    /// Activates a state and its snapshot, unless a newer one is already active. No other code
    /// swaps them.
    fn activate(&self, next: Activation) {
        let mut active_sequence = self.active_sequence.lock();
        if next.sequence < *active_sequence {
            return;
        }
        *active_sequence = next.sequence;
        let before = self.state();
        // A document write changes neither the state nor the snapshot.
        if Arc::ptr_eq(&before, &next.state) && Arc::ptr_eq(&*self.snapshot.load(), &next.snapshot)
        {
            return;
        }
        self.snapshot.load().retain_secrets();
        self.snapshot.store(next.snapshot);
        rollout::log(&before, &next.state);
        let revision = next.state.revision();
        let has_rollout_changes = !std::ptr::eq(before.rollouts(), next.state.rollouts());
        self.ledger.publish(next.state);
        if has_rollout_changes {
            self.settle_candidate_reports();
        }
        self.revisions
            .send_if_modified(|known| std::mem::replace(known, revision) != revision);
        self.wake_supervisor();
        self.wake_notifier();
        self.wake_retries();
        #[cfg(feature = "js")]
        {
            self.wake_scheduler();
            self.wake_dispatcher();
        }
    }

    /// Recompiles the current state with new global settings.
    ///
    /// # Errors
    /// A [`Rejection`] if the state does not compile with them. The old settings are kept.
    pub fn set_globals(&self, globals: Globals) -> Result<(), Rejection> {
        let empty = Entry::now(ChangeSet::default(), Options::default());
        self.apply_entry(empty, Some(globals)).map(drop)
    }

    /// Creates a control plane with an empty, in-memory state at revision 0.
    ///
    /// # Errors
    /// Fails if routes defined in code conflict with each other.
    pub fn new(compiler: Compiler) -> Result<Self, Rejection> {
        Self::open(compiler, Arc::new(Ledger::in_memory()?))
    }

    /// Creates a control plane from a ledger's stored state. If a stored resource does not compile,
    /// the routes that need it respond with 503 until a change repairs it.
    ///
    /// # Errors
    /// Fails if routes defined in code conflict with each other, or the global plugins are invalid
    /// or incompatible with the stored state.
    pub fn open(compiler: Compiler, ledger: Arc<Ledger>) -> Result<Self, Rejection> {
        ledger.seal_plugin_configs(compiler.registry().clone());
        let control = Self::open_inactive(compiler, ledger);
        control.serve_stored()?;
        control.migrate();
        control.record_stored_marks();
        Ok(control)
    }

    /// The state after the last durable commit.
    pub fn state(&self) -> Arc<State> {
        self.ledger.published()
    }

    /// Returns the ledger, which stores the configuration, documents and revision history.
    pub fn ledger(&self) -> &Arc<Ledger> {
        &self.ledger
    }

    /// The registered plugins.
    pub fn registry(&self) -> &Arc<Registry> {
        &self.registry
    }

    /// The routes that the application defines in code, which [`Self::state`] does not contain.
    pub fn routes_in_code(&self) -> &[Arc<Stored>] {
        &self.routes_in_code
    }

    /// The current snapshot.
    pub fn snapshot(&self) -> &Arc<ArcSwap<Snapshot>> {
        &self.snapshot
    }

    /// The live traces of this node.
    #[inline]
    pub fn traces(&self) -> &Traces {
        &self.traces
    }
}

impl Control {
    /// Like [`Self::apply`], but a successful dry run passes its snapshot to `inspect`, unless the
    /// change contains only documents.
    pub fn apply_and_inspect(
        &self,
        change: ChangeSet,
        options: &Options,
        inspect: &mut dyn FnMut(&Snapshot),
    ) -> Result<Applied, Rejection> {
        // An application may use a control plane without a gateway, which would start the sweep.
        if !options.dry_run {
            self.ledger.start_sweeping();
            for pause in self.ledger.pauses_for_sweep(&change) {
                std::thread::sleep(pause);
            }
        }
        let mut entry = Entry::now(change, options.clone());
        if entry.changes_only_documents() {
            self.conform_documents_to_relays(&mut entry);
            return write_documents(&self.ledger, entry);
        }
        let input_keys = self.keys_if_rollout_active(&entry.change);
        let mut applied = self.apply_entry_and_inspect(entry, None, inspect)?;
        overlap::warn_of_rollouts(&mut applied, &input_keys, options.prune);
        Ok(applied)
    }

    /// Applies an entry that changes only documents, and occupies no thread while it waits. Returns
    /// `None` if the write was interrupted, so that its outcome is unknown.
    pub async fn write_documents(&self, mut entry: Entry) -> Option<Result<Applied, Rejection>> {
        self.conform_documents_to_relays(&mut entry);
        if !entry.options.dry_run {
            for pause in self.ledger.pauses_for_sweep(&entry.change) {
                tokio::time::sleep(pause).await;
            }
        }
        self.document_writes.write(entry).await
    }

    /// Opens a ledger without serving its state. The configuration file can then repair the state
    /// before [`Self::serve_stored`] is called.
    pub fn open_inactive(mut compiler: Compiler, ledger: Arc<Ledger>) -> Self {
        compiler.plugin_host.records = Some(Arc::new(PluginRecords(ledger.clone())));
        let usage_spool = usage::connect(compiler.quota.metering(), &ledger);
        let empty = Arc::new(Snapshot::default());
        Self {
            context: compiler.context.clone(),
            layer_host: compiler.create_layer_host(),
            registry: compiler.registry().clone(),
            routes_in_code: compiler.app_route_resources(),
            quota: compiler.quota.clone(),
            broadcasts: compiler.broadcasts().clone(),
            traces: Traces::default(),
            conditions: compiler.plugin_host.conditions.clone(),
            revisions: watch::Sender::new(ledger.published().revision()),
            usage_spool,
            deliveries: queues::Deliveries::default(),
            document_writes: write_queue::WriteQueue::new(ledger.clone()),
            ledger,
            writer: Mutex::new(Writer::new(compiler, empty.clone())),
            snapshot: Arc::new(ArcSwap::new(empty)),
            active_sequence: Mutex::new(0),
            retrying: Mutex::default(),
            failed_revision: Mutex::default(),
            conflict: OnceLock::new(),
            declarations: Mutex::default(),
            open_admin: Mutex::default(),
            stream_ports: OnceLock::new(),
            lacks_trace_export: false.into(),
            supervision: Mutex::default(),
            #[cfg(feature = "js")]
            scheduler: schedule::Scheduler::default(),
            notifying: Mutex::default(),
            webhook_outages: Mutex::default(),
            #[cfg(feature = "seal")]
            passwords: passwords::Hasher::default(),
        }
    }

    /// Returns the context that holds this gateway's metrics and statistics.
    pub fn context(&self) -> &GatewayContext {
        &self.context
    }

    /// Returns what this gateway provides to the application's layers.
    pub fn layer_host(&self) -> &Arc<LayerHost> {
        &self.layer_host
    }

    /// Serves the state of the ledger like [`Self::open`], unless a change was already compiled.
    ///
    /// # Errors
    /// As for [`Self::open`].
    pub fn serve_stored(&self) -> Result<(), Rejection> {
        let mut writer = self.writer.lock();
        let state = self.committed();
        if writer.has_compiled {
            return writer::check_routes_in_code(&state, &writer.compiled);
        }
        let snapshot = writer.compile_stored(&state);
        writer.check_settings(&state, &snapshot)?;
        self.activate(writer.advance(state, CompileOutcome::Compiled(snapshot, None)));
        Ok(())
    }

    /// Logs authentication bypasses, and warnings about the resources stored at this revision. The
    /// warnings may depend on settings that changed after the resources were written.
    pub fn warn_of_stored(&self, revision: u64) {
        let snapshot = self.snapshot().load_full();
        log::stored(&snapshot, &self.state(), revision);
        log::possible_errors(&self.admin_route_warnings());
        exposure::log_auth_bypasses(&snapshot);
    }

    /// The state after the last commit, which may not be durable yet. Read-modify-write operations
    /// start from it. Their own write becomes durable together with it.
    pub fn committed(&self) -> Arc<State> {
        self.ledger.committed()
    }

    /// Returns a watch channel for the revision of [`Self::state`].
    pub fn revisions(&self) -> watch::Receiver<u64> {
        self.revisions.subscribe()
    }

    /// Returns the reason that the configuration file was not applied at startup, if any.
    pub fn file_conflict(&self) -> Option<&String> {
        self.conflict.get()
    }

    pub fn set_file_conflict(&self, reason: String) {
        let _ = self.conflict.set(reason);
    }
}

/// Writes documents. They need no compilation, so they may be written at any time.
fn write_documents(ledger: &Ledger, entry: Entry) -> Result<Applied, Rejection> {
    let needs_sync = !entry.options.dry_run && ledger.log().is_none();
    let applied = commit_documents(ledger, entry)?;
    if needs_sync {
        ledger.sync()?;
    }
    Ok(applied)
}

/// Like [`write_documents`], but outside a cluster the entry is durable only after the next sync.
fn commit_documents(ledger: &Ledger, entry: Entry) -> Result<Applied, Rejection> {
    ledger.admit(&entry)?;
    match ledger.log() {
        Some(log) if !entry.options.dry_run => log.propose(entry),
        _ => ledger.commit(ledger.plan(entry)?),
    }
}
