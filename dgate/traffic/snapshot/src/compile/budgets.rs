//! Warns about two quota mistakes: a per-consumer limit that is not a number, and a configuration
//! change that resets recorded usage.
//!
//! A *budget* is one configured quota. It tracks each client's usage in an *account*. If a change
//! gives the budget a new `accounts_id`, the old accounts are *abandoned*: nothing reads them any
//! more, so every client gets its full allowance again.

use super::plugins::PluginArtifact;
use super::{Artifacts, Compilation, Snapshot};
use dgate_core::plugin::BudgetView;
use dgate_core::quota::parse_limit;
use dgate_model::problem::Warning;
use dgate_model::resource::{Key, Kind, SharedMap, Spec};
use std::collections::{BTreeSet, HashSet};

/// The maximum number of warnings of each kind for one change.
const MAX_WARNINGS: usize = 20;

/// The maximum number of budgets that are checked for recorded usage, because each check may scan
/// all accounts. Further budgets are assumed to have usage.
const MAX_USAGE_CHECKS: usize = 50;

/// The result of checking the limits in the consumers' metadata.
#[derive(Clone, Default)]
pub(super) struct ConsumerLimits {
    /// The `(namespace, field)` pairs of the metadata that quotas read. The namespace is `None` for
    /// a global plugin.
    fields: BTreeSet<(Option<String>, String)>,
    pub(super) warnings: SharedMap<Key, Vec<Warning>>,
}

impl ConsumerLimits {
    fn check(&mut self, key: &Key, spec: &Spec) {
        let Spec::Consumer(consumer) = spec else {
            return;
        };
        let mut warnings = Vec::new();
        for (name, value) in &consumer.metadata {
            if value.is_null()
                || parse_limit(value).is_some()
                || !self.is_limit(&key.namespace, name)
            {
                continue;
            }
            let detail = format!(
                "`metadata.{name}` is not a number, so `limit_from` ignores it and the consumer's plan or the default `limit` applies: write it without separators or units, such as 50000"
            );
            warnings.push(Warning {
                key: key.clone(),
                detail,
            });
        }
        if !warnings.is_empty() {
            self.warnings.insert(key.clone(), warnings);
        }
    }

    fn is_limit(&self, namespace: &str, name: &str) -> bool {
        self.fields.iter().any(|(owner, field)| {
            field == name && owner.as_deref().is_none_or(|owner| owner == namespace)
        })
    }
}

impl Compilation<'_> {
    /// Checks the changed consumers, or all consumers if budgets now read other fields. All plugins
    /// must exist by now.
    pub(super) fn check_consumer_limits(&mut self) {
        // Rollouts cannot change consumers.
        if self.live.is_some() {
            return;
        }
        let mut fields = BTreeSet::new();
        for ((owner, _), plugin) in self.artifacts.plugins.needing_checks() {
            if let Some(field) = plugin.limit_field() {
                fields.insert((
                    owner.as_ref().map(|key| key.namespace.clone()),
                    field.to_owned(),
                ));
            }
        }
        let limits = &mut self.artifacts.consumer_limits;
        if fields != limits.fields {
            *limits = ConsumerLimits {
                fields,
                ..ConsumerLimits::default()
            };
            for (key, stored) in self.state.of_kind(Kind::Consumer) {
                limits.check(key, &stored.spec);
            }
            return;
        }
        for key in self.changes.keys_of_kind(Kind::Consumer) {
            limits.warnings.remove(key);
            if let Some(stored) = self.state.get(key) {
                limits.check(key, &stored.spec);
            }
        }
    }
}

impl Snapshot {
    /// The warnings about the effects of a change on quotas and budgets, including new rollouts.
    pub fn budget_warnings_since(&self, before: &Self) -> Vec<Warning> {
        let old = &before.artifacts;
        let mut warnings = abandoned_accounts(old, &self.artifacts, |_| true);
        for (id, candidate) in &self.candidate_artifacts {
            if !before.candidate_artifacts.contains_key(id) {
                warnings.extend(abandoned_accounts(old, candidate, |key| {
                    is_in_rollout_namespace(candidate, key)
                }));
            }
        }
        // A new `limit_from` affects consumers that the change does not name.
        let current = &self.artifacts.consumer_limits.warnings;
        let changed = old
            .consumer_limits
            .warnings
            .differences(current, |a, b| a == b);
        let added = changed.into_iter().filter_map(|(_, _, new)| new).flatten();
        warnings.extend(added.take(MAX_WARNINGS).cloned());
        warnings
    }
}

/// Returns whether `key` is in the namespace that a rollout changes. Every candidate may contain
/// `default` for its secrets, so `default` counts only if it is the candidate's sole namespace.
fn is_in_rollout_namespace(candidate: &Artifacts, key: &Key) -> bool {
    let state = &candidate.state;
    state.get(&Key::namespace(&key.namespace)).is_some()
        && (key.namespace != "default" || state.of_kind(Kind::Namespace).count() == 1)
}

fn abandoned_accounts(
    old: &Artifacts,
    new: &Artifacts,
    is_in_scope: impl Fn(&Key) -> bool,
) -> Vec<Warning> {
    let mut warnings: Vec<Warning> = Vec::new();
    // The account IDs that are still in use or were already checked. Built lazily, because most
    // changes affect no budget.
    let mut skipped_ids: Option<HashSet<u64>> = None;
    let mut checks = 0;
    for (owner, plugin) in old.plugins.changed_in(&new.plugins) {
        let Some(budget) = &plugin.declared.budget else {
            continue;
        };
        let Some(id) = budget.accounts_id() else {
            continue;
        };
        let key = owner.cloned().unwrap_or_else(Key::globals);
        if !is_in_scope(&key) || is_still_listed(new, owner, plugin) {
            continue;
        }
        let skipped_ids = skipped_ids.get_or_insert_with(|| {
            new.plugins
                .budgets()
                .filter_map(|(_, budget)| budget.accounts_id())
                .collect()
        });
        if !skipped_ids.insert(id) {
            continue;
        }
        checks += 1;
        if checks > MAX_USAGE_CHECKS || budget.may_be_used() {
            warnings.push(Warning {
                key,
                detail: describe_abandoned(&**budget),
            });
        }
    }
    let omitted = warnings.len().saturating_sub(MAX_WARNINGS);
    warnings.truncate(MAX_WARNINGS);
    if omitted > 0
        && let Some(last) = warnings.last_mut()
    {
        last.detail += &format!(" (and {omitted} more limits)");
    }
    warnings
}

/// Returns whether the owner still lists the plugin with the same configuration. Moving a plugin
/// within its list preserves its usage.
fn is_still_listed(new: &Artifacts, owner: Option<&Key>, plugin: &PluginArtifact) -> bool {
    new.plugins
        .all_of(owner)
        .any(|(_, listed)| listed.usage == plugin.usage)
}

fn describe_abandoned(budget: &dyn BudgetView) -> String {
    let terms = budget.terms();
    let span = match budget.period() {
        Some(period) => period.as_str().to_owned(),
        None => terms.window.to_string(),
    };
    format!(
        "this change abandons the accounts of `{}` ({} per {span}), so a limit that replaces it starts with a full allowance: to keep the counts, keep or restore its previous location and settings",
        terms.place, terms.count
    )
}
