//! Plans ownership changes for `dgate apply --owner`. A deployment pipeline takes ownership of the
//! resources that it declares, and the resources that it stops declaring are deleted. Declaring
//! another owner's resource is a conflict unless the `take` option is set.

use super::Plan;
use super::undeclared::SecretPolicy;
use crate::Rejection;
use crate::change::{Change, Part};
use crate::rejection::{OwnershipConflict, names};
use dgate_model::problem::Warning;
use dgate_model::resource::{Key, Kind, Owner, Ownership, Spec, Stored};
use std::collections::BTreeSet;

/// Returns whether a resource is a namespace that specifies only its name.
pub fn is_reference(spec: &Spec) -> bool {
    matches!(spec, Spec::Namespace(_))
        && spec.to_json().as_object().is_some_and(|all| all.len() == 1)
}

impl Plan<'_> {
    /// Returns whether a namespace in a bundle (a list of resources) only refers to an existing
    /// namespace that the author cannot write or does not own. Such an item is skipped instead of
    /// being rejected.
    pub(super) fn is_namespace_reference(&self, spec: &Spec, pointer: &str) -> bool {
        let Spec::Namespace(namespace) = spec else {
            return false;
        };
        // Only bundle items can be references. An empty JSON pointer means that the resource is the
        // entire body of a `PUT` request.
        if pointer.is_empty() {
            return false;
        }
        let Some(stored) = self.current.get(&spec.key()) else {
            return false;
        };
        let has_only_name = is_reference(spec);
        if !self.writes_namespace(&namespace.name) {
            let mut written = spec.clone();
            self.current.retain_migrated_settings(&mut written);
            return has_only_name || stored.spec == written;
        }
        let Some(applying_owner) = self.options.owner.as_deref() else {
            return false;
        };
        has_only_name && stored.owner().is_some_and(|owner| owner != applying_owner)
    }

    fn writes_namespace(&self, name: &str) -> bool {
        let scope = self.options.scope.as_ref();
        scope.is_none_or(|scope| scope.writes_namespace(name))
    }

    /// Returns the new ownership of a declared resource, if the changeset has an owner.
    ///
    /// Removes `credentials` or `data` from `spec` if their declaration is unchanged, so that a
    /// manually rotated value is preserved.
    pub(super) fn claim_ownership(
        &mut self,
        key: &Key,
        spec: &mut Spec,
        pointer: &str,
    ) -> Option<Ownership> {
        let options = self.options;
        let name = options.owner.as_deref()?;
        let ownership = self.current.get(key).map(|stored| stored.ownership());
        let ownership = ownership.unwrap_or_default();
        if let Some(other) = ownership.name()
            && other != name
            && !options.take
        {
            self.ownership_conflicts
                .push(OwnershipConflict::new(key, other, pointer));
        }
        let previous_digest = ownership.declared(key.kind);
        let declared = options
            .findings
            .declared
            .get(&key.to_string())
            .map(|digest| &**digest);
        if declared.is_some() && declared == previous_digest {
            spec.omit_credentials();
        }
        // Omitting a secret's `data` keeps it, but omitting `credentials` revokes them.
        let is_revoked = key.kind == Kind::Consumer && self.tracks_declarations;
        let kept_digest = previous_digest.filter(|_| !is_revoked);
        Some(Ownership::Pipeline(Owner {
            name: name.into(),
            declared: declared.or(kept_digest).map(Box::from),
        }))
    }

    /// Records a secret's restored value as its last declaration, so that files with the newer value
    /// write that value again.
    pub(super) fn declare_restored_secret(&mut self, spec: &Spec) {
        let (Spec::Secret(_), Some((_, data))) = (spec, spec.sensitive()) else {
            return;
        };
        let key = spec.key();
        let stored = self.current.get(&key).filter(|_| self.tracks_declarations);
        if let Some(stored) = stored
            && stored.spec.sensitive() != spec.sensitive()
        {
            let mut records = stored.declarations.as_deref().cloned().unwrap_or_default();
            records.value = Some(self.current.declaration(&data, None));
            self.next.set_declarations(&key, records.into_stored());
        }
    }

    /// Records which `source:` tags do not come from a controller, because only a controller's routes
    /// and streams may cause an authentication bypass.
    pub(super) fn record_manual_sources(&mut self) {
        let options = self.options;
        if !self.tracks_declarations || options.is_undo || options.is_rollback {
            return;
        }
        let sources = |stored: &Stored| {
            let mut tags = stored.spec.tags().to_vec();
            tags.retain(|tag| tag.starts_with("source:"));
            tags
        };
        for Change { key, .. } in &self.changes {
            let written = self.next.get(key);
            let Some(written) = written.filter(|_| matches!(key.kind, Kind::Route | Kind::Stream))
            else {
                continue;
            };
            let tags = sources(written);
            let is_unchanged = self
                .current
                .get(key)
                .is_some_and(|stored| sources(stored) == tags);
            if is_unchanged && options.owner.is_none() {
                continue;
            }
            let mut records = written.declarations.as_deref().cloned().unwrap_or_default();
            records.has_manual_source = !tags.is_empty() && options.part != Some(Part::Changes);
            self.next.set_declarations(key, records.into_stored());
        }
    }

    /// Sets a resource's ownership. Returns whether the owner's name changed.
    pub(super) fn set_ownership(&mut self, key: &Key, ownership: Ownership) -> bool {
        if self
            .next
            .get(key)
            .is_none_or(|stored| stored.ownership() == ownership)
        {
            return false;
        }
        self.redeclared.push(key.clone());
        self.next.set_ownership(key, ownership, self.now)
    }

    /// Checks that the author may change all of the owner's resources.
    ///
    /// This applies even to a partial changeset that deletes nothing, because claiming resources
    /// under another team's owner name would block that team's deployments.
    fn check_owner_scope(&self) -> Result<(), Rejection> {
        let Some(name) = self.options.owner.as_deref() else {
            return Ok(());
        };
        let Some(scope) = &self.options.scope else {
            return Ok(());
        };
        let mut owned_resources = self
            .current
            .all()
            .filter(|(_, stored)| stored.owner() == Some(name));
        owned_resources.try_for_each(|(key, _)| {
            scope
                .check_owner_access(name, key)
                .map_err(Rejection::Forbidden)
        })
    }

    /// Deletes the resources that the owner no longer declares. A complete changeset implies them
    /// by omission, and a partial one lists them in `explicit_deletions`.
    pub(super) fn reconcile_owner(
        &mut self,
        explicit_deletions: Vec<Key>,
    ) -> Result<(), Rejection> {
        if !self.ownership_conflicts.is_empty() {
            return Err(Rejection::owned(&self.ownership_conflicts));
        }
        self.check_owner_scope()?;
        let options = self.options;
        let Some(name) = options.owner.as_deref() else {
            return Ok(());
        };
        if options.pruning_owner().is_some() {
            let dropped = self.omitted_resources(name)?;
            return self.delete_or_disown(name, dropped, SecretPolicy::Keep);
        }
        let mut dropped = Vec::new();
        for (index, key) in explicit_deletions.into_iter().enumerate() {
            let belongs_to_owner =
                self.current.get(&key).and_then(|stored| stored.owner()) == Some(name);
            if belongs_to_owner && !self.input_pointers.contains_key(&key) {
                self.input_pointers
                    .insert(key.clone(), format!("/x-delete/{index}"));
                dropped.push(key);
            }
        }
        self.delete_or_disown(name, dropped, SecretPolicy::Delete)
    }

    /// Returns the owner's resources that the changeset omits. Omitting all of them is rejected as
    /// a likely mistake.
    fn omitted_resources(&self, name: &str) -> Result<Vec<Key>, Rejection> {
        let owned_resources = self
            .current
            .all()
            .filter(|(_, stored)| stored.owner() == Some(name));
        let postponed = &self.options.findings.postponed;
        let (declared, missing): (Vec<_>, Vec<_>) = owned_resources
            .map(|(key, _)| key.clone())
            .partition(|key| {
                self.input_pointers.contains_key(key) || postponed.contains(&key.to_string())
            });
        if !declared.is_empty() || self.options.take {
            return Ok(missing);
        }
        let mut deletable = missing.clone();
        deletable.retain(|key| !self.is_protected_namespace(key));
        if deletable.is_empty() {
            return Ok(missing);
        }
        Err(Rejection::Owned(format!(
            "the files declare none of the resources that `{name}` owns ({}): check the folder and the name of the \
             owner, or replace these resources with `--take` (`take=true`)",
            names(&deletable)
        )))
    }

    fn is_protected_namespace(&self, key: &Key) -> bool {
        key.kind == Kind::Namespace && !self.writes_namespace(&key.name)
    }

    /// Deletes an owner's resources. Resources that are still needed become unowned instead.
    fn delete_or_disown(
        &mut self,
        name: &str,
        dropped: Vec<Key>,
        secrets: SecretPolicy,
    ) -> Result<(), Rejection> {
        let (protected_namespaces, dropped): (BTreeSet<_>, BTreeSet<_>) = dropped
            .into_iter()
            .partition(|key| self.is_protected_namespace(key));
        for key in protected_namespaces {
            let detail = format!(
                "no longer declared by `{name}`, but kept because only an admin can delete namespaces"
            );
            self.retention_warnings.push(Warning { key, detail });
        }
        for (key, reason) in self.drop_undeclared(&dropped, secrets)? {
            // Resetting the `default` namespace may already have recorded an update, which must not
            // be listed twice.
            let has_recorded_change = reason.is_none() && self.changes.iter().any(|c| c.key == key);
            if self.set_ownership(&key, Ownership::Nobody) && !has_recorded_change {
                let key = key.clone();
                self.changes.push(Change { op: "update", key });
            }
            if let Some(reason) = reason {
                let detail = format!(
                    "no longer declared by `{name}`, but kept because {reason}: it no longer has an owner"
                );
                self.retention_warnings.push(Warning { key, detail });
            }
        }
        Ok(())
    }
}
