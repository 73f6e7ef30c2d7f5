//! The authenticated sender of an Admin API request, and what its roles allow. The router checks the
//! [role](crate::endpoint::RoleRule) that an endpoint needs. Handlers ask the [`Caller`] about single resources.

use super::{redact, secrets};
use crate::problem::ApiError;
use dgate_ledger::{Grant, Scope};
use dgate_model::config::AdminRole;
use dgate_model::resource::{Key, Spec, State};
use http::StatusCode;
use std::collections::BTreeSet;
use std::sync::Arc;

/// An authenticated caller. Clones are cheap.
#[derive(Clone, Debug)]
pub(crate) struct Caller {
    name: Arc<str>,
    grants: Arc<[Grant]>,
    /// Whether the request changes nothing, so that the grants of a viewer apply to its changes.
    changes_nothing: bool,
    /// `admin.watch_only`.
    is_watch_only: bool,
}

/// Callers are equal if they have the same name and grants, whatever they ask for.
impl PartialEq for Caller {
    fn eq(&self, other: &Self) -> bool {
        (&self.name, &self.grants) == (&other.name, &other.grants)
    }
}

impl Caller {
    pub(super) fn new(name: &str, grants: Vec<Grant>) -> Self {
        Self {
            name: name.into(),
            grants: grants.into(),
            changes_nothing: false,
            is_watch_only: false,
        }
    }

    pub(super) fn admin(name: &str) -> Self {
        let all = Grant {
            role: AdminRole::Admin,
            namespaces: None,
            hosts: Vec::new(),
        };
        Self::new(name, vec![all])
    }

    /// An unnamed reader of these namespaces. `None` stands for all.
    pub(crate) fn viewer(namespaces: Option<&BTreeSet<String>>) -> Self {
        let grant = Grant {
            role: AdminRole::Viewer,
            namespaces: namespaces.cloned(),
            hosts: Vec::new(),
        };
        Self::new("", vec![grant])
    }

    /// The caller within one request.
    pub(crate) fn for_request(self, changes_nothing: bool, is_watch_only: bool) -> Self {
        Self {
            changes_nothing,
            is_watch_only,
            ..self
        }
    }

    /// The name of a user or key, or the `sub` of a token.
    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    pub(crate) fn grants(&self) -> &[Grant] {
        &self.grants
    }

    /// The highest role in any namespace. `None` for a token that matches no grant.
    pub(crate) fn role(&self) -> Option<AdminRole> {
        self.grants.iter().map(|grant| grant.role).max()
    }

    pub(crate) fn sees_all_namespaces(&self) -> bool {
        self.grants.iter().any(|grant| grant.namespaces.is_none())
    }

    pub(crate) fn sees_namespace(&self, namespace: &str) -> bool {
        self.grants.iter().any(|grant| grant.covers(namespace))
    }

    pub(crate) fn sees(&self, key: &Key) -> bool {
        self.sees_namespace(&key.namespace)
    }

    /// The namespaces that the caller can read. `None` stands for all.
    pub(crate) fn visible_namespaces(&self) -> Option<BTreeSet<String>> {
        let lists = self.grants.iter().map(|grant| grant.namespaces.clone());
        let lists: Vec<_> = lists.collect::<Option<_>>()?;
        Some(lists.into_iter().flatten().collect())
    }

    /// The grants that apply to this request. Those of a viewer do not apply to a write.
    fn active_grants(&self) -> impl Iterator<Item = &Grant> {
        self.grants
            .iter()
            .filter(|grant| self.changes_nothing || grant.role > AdminRole::Viewer)
    }

    /// The namespaces of the grants that apply to this request, or `None` for all namespaces.
    pub(crate) fn permitted_namespaces(&self) -> Option<BTreeSet<String>> {
        let lists = self.active_grants().map(|grant| grant.namespaces.clone());
        let lists: Vec<_> = lists.collect::<Option<_>>()?;
        Some(lists.into_iter().flatten().collect())
    }

    /// What the changes of this request may touch. `None` for an admin.
    pub(crate) fn scope(&self) -> Option<Scope> {
        if self.role() == Some(AdminRole::Admin) {
            return None;
        }
        Some(Scope(self.active_grants().cloned().collect()))
    }

    /// Requires any grant that applies to this request.
    pub(crate) fn require_grant(&self) -> Result<(), ApiError> {
        match self.active_grants().next() {
            Some(_) => Ok(()),
            None if self.grants.is_empty() => Err(ApiError::forbidden(
                "the token is valid, but none of its claims matches admin.auth.grants".to_owned(),
            )),
            None => Err(ApiError::forbidden(format!(
                "`{}` has the role `viewer`, which only reads and makes dry runs: writes need `editor` (admin.auth)",
                self.name
            ))),
        }
    }

    /// Requires a grant for the namespace of `what`: to read it, or in a write to change it.
    pub(crate) fn require_namespace(
        &self,
        namespace: &str,
        what: impl std::fmt::Display,
    ) -> Result<(), ApiError> {
        if self.active_grants().any(|grant| grant.covers(namespace)) {
            return Ok(());
        }
        let allowed = self
            .active_grants()
            .flat_map(|grant| grant.namespaces.iter());
        let allowed: BTreeSet<_> = allowed.flatten().map(String::as_str).collect();
        Err(ApiError::forbidden(format!(
            "{what} is outside the namespaces that `{}` may {} (admin.auth): {}",
            self.name,
            if self.changes_nothing {
                "read"
            } else {
                "change"
            },
            Vec::from_iter(allowed).join(", ")
        )))
    }

    /// Like [`Self::require_namespace`] for a resource.
    pub(crate) fn require_visible(&self, key: &Key) -> Result<(), ApiError> {
        self.require_namespace(&key.namespace, key)
    }

    /// Requires a grant without `namespaces`.
    pub(crate) fn require_all_namespaces(&self, what: &str) -> Result<(), ApiError> {
        if self.active_grants().any(|grant| grant.namespaces.is_none()) {
            Ok(())
        } else {
            Err(ApiError::forbidden(format!(
                "{what} concerns all namespaces, and `{}` is limited to some (admin.auth)",
                self.name
            )))
        }
    }

    pub(crate) fn require_admin(&self, what: &str) -> Result<(), ApiError> {
        if self.role() == Some(AdminRole::Admin) {
            Ok(())
        } else if self.role() == Some(AdminRole::Viewer) {
            Err(ApiError::forbidden(format!(
                "{what} needs the role `admin`, and `{}` has the role `viewer` (admin.auth)",
                self.name
            )))
        } else {
            Err(ApiError::forbidden(format!(
                "{what} needs the role `admin`, which `{}` does not have (admin.auth)",
                self.name
            )))
        }
    }

    /// Refuses the dry run of a reader if it would run code of the reader's choice with secrets. This may take long.
    pub(crate) fn refuse_secret_access<'a>(
        &self,
        specs: impl IntoIterator<Item = &'a Spec>,
        state: &'a State,
    ) -> Result<(), ApiError> {
        let may_write = |namespace: &str| {
            let is_editor =
                |grant: &Grant| grant.role > AdminRole::Viewer && grant.covers(namespace);
            !self.is_watch_only && self.grants.iter().any(is_editor)
        };
        // The scope refuses those of other namespaces, and the answer must not depend on their secrets.
        let specs: Vec<_> = specs.into_iter().collect();
        let modules = specs.iter().copied().filter_map(|spec| match spec {
            Spec::Module(module) => Some(&**module),
            _ => None,
        });
        let modules =
            modules.filter(|m| self.sees_namespace(&m.namespace) && !may_write(&m.namespace));
        let Some(key) = secrets::first_exposing_module(modules, &specs, state) else {
            return Ok(());
        };
        let (code, reason) = if self.is_watch_only {
            (
                "watch_only",
                "this Admin API is read-only (admin.watch_only)",
            )
        } else {
            ("forbidden", "you have the role `viewer`")
        };
        let detail = format!(
            "{reason}, and a dry run would run the changed {key} with secrets: use `dgate check`"
        );
        Err(ApiError::new(StatusCode::FORBIDDEN, code, detail))
    }

    /// Removes the names of other namespaces and of their resources from an error or a warning.
    pub(crate) fn hide_other_namespaces(&self, text: &mut String) {
        if !self.sees_all_namespaces() {
            *text = redact::without_others(text, |namespace| self.sees_namespace(namespace));
        }
    }
}
