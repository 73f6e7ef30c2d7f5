//! Loads a change's modules before the writer lock is taken, so that slow top-level code does not
//! delay other changes.
//!
//! The change is planned twice. The first plan only finds the modules, and checks that the author
//! may write them. If another change alters the same group of modules in between, the compilation
//! loads that group itself.

use super::checks::check_module_sizes;
use super::{ChangeSet, Control, Op};
use dgate_ledger::{Entry, Log};
use dgate_model::resource::{Key, Kind, State};
use dgate_snapshot::Preloaded;

impl Control {
    /// Whether an entry writes a module, or a secret that a module may have in its `env`.
    pub fn may_load_modules(&self, entry: &Entry) -> bool {
        let state = self.committed();
        let has_modules = |namespace: &str| {
            let mut rollouts = state.active_rollouts();
            state
                .of_kind_in_namespace(Kind::Module, namespace)
                .next()
                .is_some()
                || rollouts.any(|rollout| rollout.settings.namespace == namespace)
        };
        let mut keys = entry.change.ops.iter().map(Op::key);
        keys.any(|key| {
            key.kind == Kind::Module || key.kind == Kind::Secret && has_modules(&key.namespace)
        })
    }

    /// Loads an entry's modules, blocking the thread. Keep the result alive until the entry is
    /// applied or rejected.
    ///
    /// Modules that the entry writes are run even if they recently timed out, because the cause may
    /// have been fixed.
    pub fn preload(&self, entry: &Entry) -> Preloaded {
        let keys = entry.change.ops.iter().map(Op::key);
        let module_keys: Vec<_> = keys.filter(|key| key.kind == Kind::Module).collect();
        self.preload_with_retries(entry, &module_keys)
    }

    /// Like [`Self::preload`], while the other nodes compile the entry's new WebAssembly too.
    pub(super) fn preload_in_cluster(&self, log: &dyn Log, entry: &Entry) -> Preloaded {
        let bytes = new_wasm_bytes(entry, &self.committed());
        if bytes == 0 {
            return self.preload(entry);
        }
        std::thread::scope(|scope| {
            let precompile = || log.precompile(&without_documents(entry), bytes);
            // Without the thread, the other nodes compile when they apply the entry.
            let _ = std::thread::Builder::new().spawn_scoped(scope, precompile);
            self.preload(entry)
        })
    }

    /// Like [`Self::preload`], but reruns a module that previously timed out only if it is in
    /// `retried`.
    pub(super) fn preload_with_retries(&self, entry: &Entry, retried: &[Key]) -> Preloaded {
        if !self.may_load_modules(entry) {
            return Preloaded::default();
        }
        let writer = self.writer.lock().clone();
        let current = self.committed();
        // The second plan reports the rejection.
        let Ok(planned) = self.ledger.plan_on(&current, without_documents(entry)) else {
            return Preloaded::default();
        };
        match planned.configuration() {
            Some(next) if check_module_sizes(&planned, &current, next).is_ok() => {
                let reason = writer.reason_for(&planned, &current);
                writer
                    .compiler
                    .preload(reason, next, &writer.compiled, retried)
            }
            _ => Preloaded::default(),
        }
    }
}

/// The size of the entry's WebAssembly files that the stored versions of its modules lack.
fn new_wasm_bytes(entry: &Entry, state: &State) -> usize {
    let mut bytes = 0;
    for op in &entry.change.ops {
        if let Op::Put(spec, _) | Op::Restore(spec) = op
            && let Some(wasm) = spec.wasm()
        {
            let stored = state.get(&spec.key()).and_then(|stored| stored.spec.wasm());
            let is_new = |hash: &&String| stored.is_none_or(|old| old.contents.get(hash).is_none());
            let hashes = wasm.files.values().filter(is_new);
            let contents = hashes.filter_map(|hash| wasm.contents.get(hash));
            bytes += contents.map(|content| content.len()).sum::<usize>();
        }
    }
    bytes
}

/// A copy of an entry without its documents, which may be most of a backup.
pub(super) fn without_documents(entry: &Entry) -> Entry {
    let ops = entry.change.ops.iter();
    let resources = ops.filter(|op| op.key().kind != Kind::Document);
    Entry {
        index: entry.index,
        at: entry.at,
        command: entry.command.clone(),
        change: ChangeSet {
            ops: resources.cloned().collect(),
            author: entry.change.author.clone(),
            message: String::new(),
        },
        options: entry.options.clone(),
        position: None,
        sweep_until: None,
        has_3_4_replicas: false,
        has_3_5_replicas: entry.has_3_5_replicas,
    }
}
