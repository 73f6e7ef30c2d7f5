//! Computes the difference between the desired resources and the gateway's current resources. This
//! module performs no I/O.
//!
//! The gateway rejects a change as a whole, and only the gateway can validate modules and plugin
//! settings. The plan therefore records rejected resources and omits them until they change. A
//! rejected route fails closed with status 500 instead, because omitting it would send its requests
//! to a broader route that may lack authentication.

use super::change::{Change, Item, Put, ResourceForm};
use super::consumers::{self, ConsumerLimits};
use super::hold::{FrozenSources, StoredResource};
use crate::resource::{DesiredResource, KINDS, ResourceKey, SourceId, fingerprint};
use ahash::HashMap;
use dgate_api::messages::{ChangeWarning, InputError};
use dgate_model::input::release_4_0::REVOKED_CREDENTIALS;
use dgate_model::problem::AccessFinding;
use dgate_model::resource::Kind;
use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;

/// Why the gateway rejected a resource, remembered until the resource changes.
struct Rejection {
    /// The result of [`Plan::version`] when the resource was rejected.
    version: u64,
    reason: String,
    /// The last form that the gateway rejected.
    form: ResourceForm,
}

/// A consumer that the gateway has refused to delete, and that is disabled instead.
struct Revocation {
    /// The object that declared the consumer.
    source: SourceId,
    stand_in: Put,
    /// Set if the gateway has rejected the stand-in too.
    failure: Option<String>,
}

/// The desired and stored resources, and the gateway's feedback about them.
#[derive(Default)]
pub(super) struct Plan {
    desired: HashMap<ResourceKey, DesiredResource>,
    /// The resources that the gateway is known to contain.
    stored: HashMap<ResourceKey, StoredResource>,
    /// The objects whose resources must not change, because their inputs cannot be read.
    frozen: FrozenSources,
    rejections: HashMap<ResourceKey, Rejection>,
    revocations: HashMap<ResourceKey, Revocation>,
    warnings: HashMap<ResourceKey, Vec<String>>,
    /// The authentication bypasses, under the keys of both the public and the protected side.
    bypasses: HashMap<ResourceKey, BTreeSet<String>>,
    /// Whether a desired route must not be an authentication bypass.
    forbids_bypasses: bool,
    /// The only resources that can differ, unless `needs_full_diff` is set.
    dirty: HashSet<ResourceKey>,
    needs_full_diff: bool,
    /// The resources whose rejection reason or warnings have changed.
    status_changes: HashSet<ResourceKey>,
}

impl Plan {
    pub(super) fn set_desired(&mut self, all: Vec<DesiredResource>) {
        let mut earlier = std::mem::take(&mut self.desired);
        self.desired.reserve(all.len());
        self.forbids_bypasses = all.iter().any(|desired| desired.resource.must_not_bypass);
        for desired in all {
            let key = desired.resource.key.clone();
            let before = earlier.remove(&key);
            if !before.is_some_and(|before| before.is_same(&desired)) {
                self.dirty.insert(key.clone());
                if self.revocations.remove(&key).is_some() {
                    self.status_changes.insert(key.clone());
                }
            }
            self.desired.insert(key, desired);
        }
        self.dirty.extend(earlier.into_keys());
        self.clear_stale_rejections();
    }

    /// Replaces one desired resource. Unlike [`Self::set_desired`], the cost does not depend on the
    /// total number of resources.
    pub(super) fn update_desired(&mut self, desired: DesiredResource) {
        let key = desired.resource.key.clone();
        self.desired.insert(key.clone(), desired);
        self.dirty.insert(key);
        self.clear_stale_rejections();
    }

    pub(super) fn set_frozen_sources(&mut self, frozen: FrozenSources) {
        self.needs_full_diff |= frozen != self.frozen;
        self.frozen = frozen;
    }

    pub(super) fn len(&self) -> usize {
        self.desired.len()
    }

    pub(super) fn has_desired_route(&self) -> bool {
        self.desired.keys().any(|key| key.kind == Kind::Route)
    }

    pub(super) fn has_resource_named(&self, name: &str) -> bool {
        let name = Arc::<str>::from(name);
        KINDS.into_iter().any(|kind| {
            let name = name.clone();
            self.desired.contains_key(&ResourceKey { kind, name })
        })
    }

    /// Schedules a full comparison and discards the tracked edits, which would otherwise accumulate
    /// while nothing is applied.
    pub(super) fn schedule_full_diff(&mut self) {
        self.dirty.clear();
        self.needs_full_diff = true;
    }

    /// Resets the cached gateway state to the listed resources, with unknown contents.
    pub(super) fn reset_stored(&mut self, resources: Vec<(ResourceKey, StoredResource)>) {
        self.stored = resources.into_iter().collect();
        // Retry rejected resources, because a conflict may have been resolved. Modules are excluded
        // because they would fail again, which can take seconds.
        let cleared = self
            .rejections
            .extract_if(|key, _| key.kind != Kind::Module);
        self.status_changes.extend(cleared.map(|(key, _)| key));
        self.retry_deletions();
        self.needs_full_diff = true;
    }

    /// Returns the writes and deletions that would bring the gateway up to date.
    pub(super) fn next_change(&self) -> Change {
        let mut change = Change::default();
        if self.needs_full_diff {
            let obsolete = self
                .stored
                .keys()
                .filter(|key| !self.desired.contains_key(key));
            change.deletions.extend(obsolete.cloned());
            for desired in self.desired.values() {
                self.add_difference(desired, &mut change);
            }
        } else {
            for key in &self.dirty {
                match self.desired.get(key) {
                    Some(desired) => self.add_difference(desired, &mut change),
                    None => change
                        .deletions
                        .extend(self.stored.get(key).map(|_| key.clone())),
                }
            }
        }
        self.frozen.filter_change(&mut change, &self.stored);
        self.replace_refused_deletions(&mut change);
        change.puts.sort_unstable_by(|a, b| a.key().cmp(b.key()));
        change.deletions.sort_unstable_by(|a, b| b.cmp(a));
        change
    }

    fn replace_refused_deletions(&self, change: &mut Change) {
        change.deletions.retain(|key| {
            let Some(revocation) = self.revocations.get(key) else {
                return true;
            };
            let stored = self.stored.get(key).and_then(|stored| stored.fingerprint);
            if revocation.failure.is_none() && stored != Some(revocation.stand_in.fingerprint()) {
                change.puts.push(revocation.stand_in.clone());
            }
            false
        });
    }

    /// Makes the next change disable a consumer that the gateway has not deleted.
    pub(super) fn revoke(&mut self, key: &ResourceKey) {
        let Some(stored) = self.stored.get(key) else {
            return;
        };
        let revocation = Revocation {
            source: stored.source,
            stand_in: Put {
                desired: consumers::revoked(key, stored.limits.as_deref()).into(),
                form: ResourceForm::Full,
            },
            failure: None,
        };
        self.revocations.insert(key.clone(), revocation);
        self.needs_full_diff = true;
    }

    fn is_stand_in(&self, put: &Put) -> bool {
        let revocation = self.revocations.get(put.key());
        revocation.is_some_and(|revocation| revocation.stand_in.fingerprint() == put.fingerprint())
    }

    fn retry_deletions(&mut self) {
        let keys = self.revocations.drain().map(|(key, _)| key);
        self.status_changes.extend(keys);
    }

    /// Returns a message for each consumer whose removed credentials are still valid, with the
    /// object that declared it.
    pub(super) fn failed_revocations(&self) -> impl Iterator<Item = (SourceId, &str)> {
        let all = self.revocations.values();
        all.filter_map(|revocation| Some((revocation.source, revocation.failure.as_deref()?)))
    }

    /// Returns the change that would populate an empty gateway.
    pub(super) fn full_change(&self) -> Change {
        let mut puts: Vec<_> = self
            .desired
            .values()
            .filter_map(|desired| self.build_put(desired))
            .collect();
        puts.sort_unstable_by(|a, b| a.key().cmp(b.key()));
        Change {
            puts,
            ..Change::default()
        }
    }

    fn add_difference(&self, desired: &DesiredResource, change: &mut Change) {
        let key = &desired.resource.key;
        let stored = self.stored.get(key);
        let Some(put) = self.build_put(desired) else {
            change.deletions.extend(stored.map(|_| key.clone()));
            return;
        };
        if stored.and_then(|stored| stored.fingerprint) != Some(put.fingerprint()) {
            change.puts.push(put);
        }
    }

    /// Returns the write for a resource, or `None` if it must be omitted. Each rejection of a route
    /// selects a simpler fallback form.
    fn build_put(&self, desired: &DesiredResource) -> Option<Put> {
        let key = &desired.resource.key;
        let form = match self.rejections.get(key).map(|rejection| rejection.form) {
            _ if self.problem(key).is_none() => ResourceForm::Full,
            _ if key.kind != Kind::Route => return None,
            None | Some(ResourceForm::Full) => ResourceForm::FailClosed,
            Some(ResourceForm::FailClosed) => ResourceForm::Minimal,
            Some(ResourceForm::Minimal) => return None,
        };
        let desired = desired.clone();
        Some(Put { desired, form })
    }

    /// Records that the gateway applied a change.
    pub(super) fn accept(&mut self, change: Change, warnings: Vec<ChangeWarning>) {
        for key in &change.deletions {
            self.stored.remove(key);
            self.warnings.remove(key);
        }
        for put in change.puts {
            if !self.is_stand_in(&put) && self.revocations.remove(put.key()).is_some() {
                self.status_changes.insert(put.key().clone());
            }
            let stored = StoredResource {
                fingerprint: Some(put.fingerprint()),
                source: put.desired.resource.source,
                input_tags: put.desired.resource.input_tags.clone(),
                has_mtls: put.desired.resource.has_mtls,
                limits: ConsumerLimits::from_resource(&put.desired.resource),
            };
            self.stored.insert(put.key().clone(), stored);
            self.status_changes
                .extend(self.warnings.remove_entry(put.key()).map(|(key, _)| key));
        }
        for warning in warnings {
            self.record_warning(warning);
        }
        self.dirty.clear();
        self.needs_full_diff = false;
    }

    fn record_warning(&mut self, warning: ChangeWarning) {
        let Some(key) = ResourceKey::parse(&warning.kind, &warning.key) else {
            return;
        };
        if warning.code.as_deref() == Some(AccessFinding::AUTH_BYPASS) {
            for side in sides(&warning) {
                let known = self.bypasses.entry(side.clone()).or_default();
                known.insert(warning.detail.clone());
                self.status_changes.insert(side);
            }
            return;
        }
        // The controller's source lists all credentials, so a removal is intended.
        if warning.detail.starts_with(REVOKED_CREDENTIALS) {
            return;
        }
        // The warning that a route became public describes a one-time event, so it is logged
        // instead of stored with the resource.
        let became_public = warning.code.as_deref() == Some(AccessFinding::OPENED);
        if became_public || !self.stored.contains_key(&key) {
            return tracing::warn!(
                "the gateway warns about the {} `{}`: {}",
                warning.kind,
                key.name,
                warning.detail
            );
        }
        let existing = self.warnings.entry(key.clone()).or_default();
        if !existing.contains(&warning.detail) {
            existing.push(warning.detail);
            self.status_changes.insert(key);
        }
    }

    /// Records the errors of a rejected change. Returns whether any error identifies an item.
    pub(super) fn reject(&mut self, change: &Change, errors: &[InputError]) -> bool {
        let mut has_item = false;
        // Iterate in reverse so that each item keeps its first error.
        for error in errors.iter().rev() {
            if let Some(item) = change.item_at(&error.pointer) {
                self.reject_item(item, &error.detail);
                has_item = true;
            }
        }
        has_item
    }

    pub(super) fn forbids_bypasses(&self) -> bool {
        self.forbids_bypasses
    }

    /// Makes the routes fail closed that a dry run reports as forbidden bypasses. Returns whether
    /// there are any.
    pub(super) fn reject_bypasses(&mut self, warnings: &[ChangeWarning]) -> bool {
        let mut has_rejected = false;
        for warning in warnings {
            let key = ResourceKey::parse(&warning.kind, &warning.key);
            let Some(desired) = key.and_then(|key| self.desired.get(&key)) else {
                continue;
            };
            let is_forbidden = desired.resource.must_not_bypass
                && warning.code.as_deref() == Some(AccessFinding::AUTH_BYPASS);
            if is_forbidden && self.problem(&desired.resource.key).is_none() {
                let put = Put {
                    desired: desired.clone(),
                    form: ResourceForm::Full,
                };
                self.reject_item(Item::Put(&put), &warning.detail);
                has_rejected = true;
            }
        }
        has_rejected
    }

    pub(super) fn reject_item(&mut self, item: Item<'_>, reason: &str) {
        let put = match item {
            Item::Put(put) => put,
            Item::Deletion(key) => {
                tracing::warn!(
                    "cannot delete the {} `{}` from the gateway: {reason}",
                    key.kind.singular(),
                    key.name
                );
                if key.kind == Kind::Consumer {
                    return self.revoke(key);
                }
                // The next full resync rediscovers the resource and retries the deletion.
                self.stored.remove(key);
                return;
            }
        };
        if self.is_stand_in(put) {
            return self.record_failed_revocation(put.key(), reason);
        }
        let first_reason = self
            .problem(put.key())
            .filter(|_| put.form != ResourceForm::Full);
        let rejection = Rejection {
            version: self.version(self.desired.get(put.key()).unwrap_or(&put.desired)),
            reason: first_reason.unwrap_or(reason).to_owned(),
            form: put.form,
        };
        self.rejections.insert(put.key().clone(), rejection);
        self.status_changes.insert(put.key().clone());
        self.needs_full_diff = true;
    }

    fn record_failed_revocation(&mut self, key: &ResourceKey, reason: &str) {
        // The reason may name another object's resources, so only the log has it.
        let name = &key.name;
        tracing::warn!("cannot disable the consumer `{name}` in the gateway: {reason}");
        if let Some(revocation) = self.revocations.get_mut(key) {
            revocation.failure = Some(format!(
                "the old credentials of `{name}` are still valid, because the gateway has refused to delete or disable the consumer: see the controller's log"
            ));
        }
        self.status_changes.insert(key.clone());
    }

    pub(super) fn has_rejections(&self) -> bool {
        !self.rejections.is_empty() || !self.revocations.is_empty()
    }

    /// Makes the next change retry all rejected resources. This includes modules, because their
    /// top-level code may have failed transiently.
    pub(super) fn clear_rejections(&mut self) {
        self.status_changes
            .extend(self.rejections.drain().map(|(key, _)| key));
        self.retry_deletions();
        self.needs_full_diff = true;
    }

    /// Returns why the gateway rejected a resource or one of its dependencies.
    pub(super) fn problem(&self, key: &ResourceKey) -> Option<&str> {
        if self.rejections.is_empty() {
            return None;
        }
        let resource = &self.desired.get(key)?.resource;
        let inherited = resource
            .dependencies
            .iter()
            .find_map(|dependency| self.dependency_problem(dependency));
        inherited.or_else(|| Some(&self.rejections.get(key)?.reason))
    }

    /// Returns the rejection reason for a dependency. A route that fails closed still intercepts
    /// its requests, so it counts only if all its forms were rejected.
    fn dependency_problem(&self, dependency: &ResourceKey) -> Option<&str> {
        if dependency.kind != Kind::Route {
            return self.problem(dependency);
        }
        let rejection = self.rejections.get(dependency)?;
        (rejection.form == ResourceForm::Minimal).then_some(&rejection.reason)
    }

    pub(super) fn warnings(&self, key: &ResourceKey) -> &[String] {
        self.warnings.get(key).map_or(&[], Vec::as_slice)
    }

    pub(super) fn bypasses(&self, key: &ResourceKey) -> impl Iterator<Item = &String> + use<'_> {
        self.bypasses.get(key).into_iter().flatten()
    }

    pub(super) fn has_bypasses(&self) -> bool {
        !self.bypasses.is_empty()
    }

    /// Replaces the known bypasses with the result of the gateway's audit.
    pub(super) fn set_bypasses(&mut self, all: &[ChangeWarning]) {
        let earlier = std::mem::take(&mut self.bypasses);
        for bypass in all {
            for side in sides(bypass) {
                let known = self.bypasses.entry(side).or_default();
                known.insert(bypass.detail.clone());
            }
        }
        let keys = earlier.keys().chain(self.bypasses.keys());
        let changed = keys.filter(|key| earlier.get(*key) != self.bypasses.get(*key));
        self.status_changes.extend(changed.cloned());
    }

    pub(super) fn take_status_changes(&mut self) -> HashSet<ResourceKey> {
        std::mem::take(&mut self.status_changes)
    }

    /// Fingerprints everything that can cause a rejection. A route's service counts only for
    /// authentication bypasses, which its plugins and `require_auth` can prevent.
    fn version(&self, desired: &DesiredResource) -> u64 {
        let dependencies = desired
            .resource
            .dependencies
            .iter()
            .filter_map(|dependency| self.desired.get(dependency));
        let versions = dependencies.filter_map(|dependency| match dependency.resource.key.kind {
            Kind::Service if desired.resource.must_not_bypass => {
                Some(dependency.resource.fingerprint)
            }
            Kind::Service => None,
            // Do not recurse, because routes can depend on each other.
            Kind::Route => Some(dependency.resource.fingerprint),
            _ => Some(self.version(dependency)),
        });
        fingerprint((
            desired.resource.fingerprint,
            desired.priority,
            versions.collect::<Vec<_>>(),
        ))
    }

    /// Clears the rejections of resources that have since changed or are no longer desired.
    fn clear_stale_rejections(&mut self) {
        let mut outdated = Vec::new();
        for (key, rejection) in &self.rejections {
            let version = self.desired.get(key).map(|desired| self.version(desired));
            if version != Some(rejection.version) {
                outdated.push(key.clone());
            }
        }
        for key in outdated {
            self.rejections.remove(&key);
            self.status_changes.insert(key);
            self.needs_full_diff = true;
        }
    }
}

/// Returns the public route or stream of a bypass, and the route that it bypasses.
fn sides(bypass: &ChangeWarning) -> impl Iterator<Item = ResourceKey> + use<> {
    let public = ResourceKey::parse(&bypass.kind, &bypass.key);
    let protected = bypass.around.as_deref().map(|name| ResourceKey {
        kind: Kind::Route,
        name: name.into(),
    });
    public.into_iter().chain(protected)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resource::Resource;
    use serde_json::{Value, json};

    fn key(kind: Kind, name: &str) -> ResourceKey {
        ResourceKey {
            kind,
            name: name.into(),
        }
    }

    fn module(source: &str) -> DesiredResource {
        Resource::new(
            key(Kind::Module, "m"),
            "Filter/a/m",
            json!({"source": source}),
            vec![],
        )
        .into()
    }

    fn route(name: &str, dependencies: &[&DesiredResource]) -> DesiredResource {
        let dependencies = dependencies
            .iter()
            .map(|dependency| dependency.resource.key.clone())
            .collect();
        let fields = json!({"paths": [format!("/{name}")], "service": "s"});
        Resource::new(key(Kind::Route, name), "Ingress/a/b", fields, dependencies).into()
    }

    fn apply(plan: &mut Plan) -> Value {
        let change = plan.next_change();
        let bundle = serde_json::from_str(&change.to_json_text()).unwrap();
        plan.accept(change, Vec::new());
        bundle
    }

    fn reject(plan: &mut Plan, pointer: &str) -> bool {
        let error = InputError {
            pointer: pointer.to_owned(),
            detail: format!("wrong at {pointer}"),
            ..InputError::default()
        };
        plan.reject(&plan.next_change(), &[error])
    }

    #[test]
    fn sends_only_what_differs() {
        let mut plan = Plan::default();
        plan.reset_stored(vec![(
            key(Kind::Secret, "old"),
            StoredResource::new(Vec::new(), false),
        )]);
        plan.set_desired(vec![route("a", &[]), route("b", &[])]);
        assert_eq!(
            apply(&mut plan)["x-delete"],
            json!([{"kind": "secret", "key": "default/old"}])
        );

        plan.set_desired(vec![route("a", &[]), route("c", &[])]);
        let bundle = apply(&mut plan);
        assert_eq!(bundle["routes"].as_array().unwrap().len(), 1);
        assert_eq!(
            bundle["x-delete"],
            json!([{"kind": "route", "key": "default/b"}])
        );

        plan.update_desired(route("a", &[]));
        assert!(plan.next_change().is_empty());
    }

    #[test]
    fn a_route_fails_closed_until_its_rejected_module_changes() {
        let mut plan = Plan::default();
        let broken = module("{");
        plan.set_desired(vec![route("a", &[&broken]), route("b", &[]), broken]);
        assert!(reject(&mut plan, "/modules/0/source"));
        let bundle = apply(&mut plan);
        assert_eq!(bundle.get("modules"), None);
        assert_eq!(bundle["routes"][0]["plugins"][0]["config"]["status"], 500);
        assert_eq!(bundle["routes"][0].get("service"), None);
        assert_eq!(bundle["routes"][1]["service"], "s");
        assert_eq!(
            plan.problem(&key(Kind::Route, "a")),
            Some("wrong at /modules/0/source")
        );

        plan.update_desired(module("export {}"));
        assert_eq!(apply(&mut plan)["routes"][0]["service"], "s");
        assert_eq!(plan.problem(&key(Kind::Route, "a")), None);
    }

    #[test]
    fn a_rejected_route_is_retried_when_its_module_changes() {
        let mut plan = Plan::default();
        let without_handler = module("export {}");
        plan.set_desired(vec![route("a", &[&without_handler]), without_handler]);
        assert!(reject(&mut plan, "/routes/0"));
        assert_eq!(apply(&mut plan)["routes"][0].get("service"), None);
        plan.update_desired(module("export const requestHandler = () => 'hello';"));
        assert_eq!(apply(&mut plan)["routes"][0]["service"], "s");
    }

    #[test]
    fn a_route_rejected_in_every_form_is_omitted() {
        let mut plan = Plan::default();
        plan.set_desired(vec![route("a", &[])]);
        for _form in 0..3 {
            assert!(reject(&mut plan, "/routes/0/paths/0"));
        }
        assert!(plan.next_change().is_empty());
    }

    #[test]
    fn an_error_that_identifies_no_resource_rejects_nothing() {
        let mut plan = Plan::default();
        plan.set_desired(vec![route("a", &[])]);
        for pointer in ["", "/routes", "/routes/1", "/services/0"] {
            assert!(!reject(&mut plan, pointer), "{pointer}");
        }
    }

    fn consumer(name: &str, secret: &str) -> DesiredResource {
        let fields = json!({"scopes": ["shop"], "credentials": [{"key": secret}]});
        Resource::new(key(Kind::Consumer, name), "Filter/a/f", fields, vec![]).into()
    }

    #[test]
    fn a_revocation_fails_only_if_the_consumer_can_be_neither_deleted_nor_disabled() {
        let mut plan = Plan::default();
        plan.set_desired(vec![consumer("ann", "k")]);
        apply(&mut plan);
        plan.set_desired(Vec::new());
        assert!(reject(&mut plan, "/x-delete/0"));
        assert_eq!(plan.failed_revocations().count(), 0);
        assert!(reject(&mut plan, "/consumers/0"));
        let (source, message) = plan.failed_revocations().next().unwrap();
        assert_eq!(source, SourceId::new("Filter/a/f"));
        assert!(message.contains("`ann` are still valid"), "{message}");
        assert!(plan.next_change().is_empty());

        plan.clear_rejections();
        assert!(reject(&mut plan, "/x-delete/0"));
        let stand_in = apply(&mut plan)["consumers"][0].take();
        assert_eq!(stand_in["credentials"], json!([]));
        assert_eq!(stand_in["scopes"], json!(["shop"]));
        assert_eq!(plan.failed_revocations().count(), 0);
    }

    #[test]
    fn declaring_a_consumer_again_ends_its_failed_revocation() {
        let mut plan = Plan::default();
        plan.set_desired(vec![consumer("ann", "k")]);
        apply(&mut plan);
        plan.set_desired(Vec::new());
        assert!(reject(&mut plan, "/x-delete/0") && reject(&mut plan, "/consumers/0"));
        assert_eq!(plan.failed_revocations().count(), 1);
        plan.set_desired(vec![consumer("ann", "k")]);
        assert_eq!(plan.failed_revocations().count(), 0);
    }
}
