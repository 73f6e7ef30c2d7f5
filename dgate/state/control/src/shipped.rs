//! Expands the `dgate/NAME` entries of a change: each becomes `module/NAME`, and the change gains
//! the modules and collections that the plugins need.
//!
//! The node that receives the change does this before the change is recorded. The additions are
//! ordinary operations, so the planner authorizes them, and replicas need not have the same
//! manifests. `file.rs` expands the configuration file itself, because it compares the file's text.

use super::{Applied, ChangeSet, Control, Op, Options, Rejection};
use dgate_ledger::Entry;
use dgate_model::config::{Node, PluginUse};
use dgate_model::resource::rollout::Rollout;
use dgate_model::resource::{Bundle, Key, Kind, Spec, State};
use dgate_model::shipped::{self, ShippedPlugin};
use serde_json::Value as Json;
use std::collections::BTreeMap;
use std::sync::Arc;

impl Control {
    /// Calls `apply` with the expanded entry.
    pub(super) fn with_shipped_plugins(
        &self,
        mut entry: Entry,
        apply: impl FnOnce(Entry) -> Result<Applied, Rejection>,
    ) -> Result<Applied, Rejection> {
        if entry.is_restore() || entry.command.file().is_some() {
            return apply(entry);
        }
        let additions = self.expand_shipped(puts(&mut entry.change), &entry.options)?;
        let options = &mut entry.options;
        let has_precondition =
            options.if_match.is_some() || options.if_exists || options.if_none_match;
        if additions.is_empty() || !has_precondition {
            entry.change.ops.extend(ChangeSet::bundle(additions).ops);
            return apply(entry);
        }
        // The planner would apply the precondition to the additions too. It is checked here instead,
        // and the planner checks that nothing has changed since.
        let state = self.committed();
        for op in &entry.change.ops {
            options.check_preconditions(&state, &op.key())?;
        }
        options.if_match = None;
        options.if_exists = false;
        options.if_none_match = false;
        options.unchanged_since.get_or_insert(state.revision());
        entry.change.ops.extend(ChangeSet::bundle(additions).ops);
        apply(entry).map_err(|rejection| match rejection {
            Rejection::Changed { .. } => Rejection::Precondition(rejection.to_string()),
            other => other,
        })
    }

    /// Renames the `dgate/NAME` entries of resources, each with its JSON pointer in the input.
    /// Returns the modules and collections to write together with them.
    pub(super) fn expand_shipped<'a>(
        &self,
        resources: impl Iterator<Item = (&'a mut Spec, &'a str)>,
        options: &Options,
    ) -> Result<Bundle, Rejection> {
        let mut resources: Vec<_> = resources.collect();
        if !resources.iter().any(|(spec, _)| needs_expansion(spec)) {
            return Ok(Bundle::new());
        }
        // The planner rejects other teams without revealing what is stored.
        if let Some(scope) = &options.scope
            && resources
                .iter()
                .any(|(spec, _)| !scope.may_access(&spec.key()))
        {
            return Ok(Bundle::new());
        }
        let mut expansion = Expansion {
            state: self.current_for_write(options)?,
            options,
            written: resources
                .iter()
                .filter(|(spec, _)| matches!(spec, Spec::Module(_) | Spec::Collection(_)))
                .map(|(spec, _)| (spec.key(), package_of(spec).map(str::to_owned)))
                .collect(),
            additions: Bundle::new(),
        };
        for (spec, pointer) in &mut resources {
            expansion.add_collections(spec, pointer)?;
            expansion.expand_entries(spec, pointer)?;
        }
        Ok(expansion.additions)
    }

    /// Deletes the collections that were committed for the shipped plugins of a discarded candidate.
    /// Those of an owner stay until the owner applies files without the plugin.
    pub(super) fn delete_collections_created_for(&self, rollout: &Rollout, author: &str) {
        let state = self.committed();
        let was_created_for_rollout = |key: &Key, declared: Json| {
            state.get(key).is_some_and(|stored| {
                stored.revision == rollout.base_revision
                    && stored.file.is_none()
                    && stored.owner.is_none()
                    && read(key, declared).is_ok_and(|spec| spec == stored.spec)
            })
        };
        let mut ops = Vec::new();
        for spec in rollout.candidate.0.iter() {
            let Spec::Module(module) = spec else {
                continue;
            };
            let Some(plugin) = package_of(spec).and_then(shipped::find) else {
                continue;
            };
            for declared in plugin.collections() {
                let name = declared["name"].as_str().unwrap_or_default();
                let key = Key::new(Kind::Collection, &*module.namespace, name);
                if was_created_for_rollout(&key, declared) {
                    ops.push(Op::Delete(key));
                }
            }
        }
        if ops.is_empty() {
            return;
        }
        let change = ChangeSet {
            ops,
            author: author.to_owned(),
            message: format!("delete the collections of rollout {}", rollout.id),
        };
        // The planner rejects this if a collection has come into use, and all of them then stay.
        let _ = self.apply(change, &Options::default());
    }

    /// Catches up first, because a lagging node could replace a module that was just created.
    pub(super) fn current_for_write(&self, options: &Options) -> Result<Arc<State>, Rejection> {
        if let Some(log) = self.ledger.log()
            && log.has_state()
            && !options.dry_run
        {
            log.catch_up()?;
        }
        Ok(self.committed())
    }
}

/// Returns the resources that a changeset creates or replaces, with their JSON pointers.
pub(super) fn puts(change: &mut ChangeSet) -> impl Iterator<Item = (&mut Spec, &str)> {
    change.ops.iter_mut().filter_map(|op| match op {
        Op::Put(spec, pointer) => Some((&mut **spec, pointer.as_str())),
        _ => None,
    })
}

fn needs_expansion(spec: &Spec) -> bool {
    match spec {
        Spec::Module(module) => !module.required_collections().is_empty(),
        _ => has_shipped_entry(spec),
    }
}

fn has_shipped_entry(spec: &Spec) -> bool {
    let mut entries = spec.plugins().iter();
    entries.any(|entry| shipped::find(&entry.name).is_some())
}

fn package_of(spec: &Spec) -> Option<&str> {
    match spec {
        Spec::Module(module) => module.package.as_deref(),
        _ => None,
    }
}

/// Collects the additions to one change.
struct Expansion<'a> {
    state: Arc<State>,
    options: &'a Options,
    /// The modules and collections that the change writes, with the package of each module.
    written: BTreeMap<Key, Option<String>>,
    additions: Bundle,
}

impl Expansion<'_> {
    fn expand_entries(&mut self, spec: &mut Spec, pointer: &str) -> Result<(), Rejection> {
        if !has_shipped_entry(spec) {
            return Ok(());
        }
        let key = spec.key();
        // Editing the JSON preserves the notation in which the user wrote the other fields.
        let mut json = spec.to_replicated_json();
        for (index, entry) in spec.plugins().iter().enumerate() {
            if let Some(plugin) = shipped::find(&entry.name) {
                let entry_pointer = format!("{pointer}/plugins/{index}");
                self.add_module(plugin, &key.namespace, &entry_pointer)?;
                let name = format!("{}{}", PluginUse::MODULE_PREFIX, plugin.name);
                json["plugins"][index]["name"] = name.into();
            }
        }
        *spec = Spec::stored(key.kind, &Node::from_json(&json)).map_err(Rejection::Invalid)?;
        Ok(())
    }

    fn add_module(
        &mut self,
        plugin: &ShippedPlugin,
        namespace: &str,
        pointer: &str,
    ) -> Result<(), Rejection> {
        let key = Key::new(Kind::Module, namespace, plugin.name);
        let require_package = |package: Option<&str>| {
            if package == Some(plugin.package().as_str()) {
                return Ok(());
            }
            let detail = plugin.name_conflict_error(namespace);
            Err(Rejection::invalid(pointer, detail))
        };
        if let Some(package) = self.written.get(&key) {
            return require_package(package.as_deref());
        }
        let module = match self.state.get(&key) {
            Some(stored) if !self.replaces_all_of(stored.owner()) => {
                require_package(package_of(&stored.spec))?;
                if !self.options.prune {
                    return Ok(());
                }
                stored.spec.clone()
            }
            // The module is new, or its owner's files no longer customize it.
            _ => read(&key, plugin.module())?,
        };
        self.add_collections(&module, pointer)?;
        self.add(module, pointer);
        Ok(())
    }

    /// Adds the collections of a shipped module, except those that its `permissions.state` omits.
    fn add_collections(&mut self, spec: &Spec, pointer: &str) -> Result<(), Rejection> {
        let Spec::Module(module) = spec else {
            return Ok(());
        };
        let Some(plugin) = module.package.as_deref().and_then(shipped::find) else {
            return Ok(());
        };
        for declared in plugin.collections() {
            let name = declared["name"].as_str().unwrap_or_default().to_owned();
            let key = Key::new(Kind::Collection, &*module.namespace, &*name);
            if !module.required_collections().contains(&name) || self.written.contains_key(&key) {
                continue;
            }
            let collection = match self.state.get(&key) {
                None => read(&key, declared)?,
                // Otherwise the change would delete the collection as undeclared.
                Some(stored) if self.options.prune || self.replaces_all_of(stored.owner()) => {
                    stored.spec.clone()
                }
                Some(_) => continue,
            };
            self.add(collection, pointer);
        }
        Ok(())
    }

    /// Whether the change replaces all resources of `owner`.
    fn replaces_all_of(&self, owner: Option<&str>) -> bool {
        owner.is_some() && owner == self.options.pruning_owner()
    }

    fn add(&mut self, spec: Spec, pointer: &str) {
        let package = package_of(&spec).map(str::to_owned);
        self.written.insert(spec.key(), package);
        self.additions.push((spec, pointer.to_owned()));
    }
}

/// Reads a resource of a manifest, which has no namespace.
fn read(key: &Key, mut resource: Json) -> Result<Spec, Rejection> {
    resource["namespace"] = key.namespace.as_str().into();
    Spec::read(key.kind, &Node::from_json(&resource), "").map_err(Rejection::Invalid)
}
