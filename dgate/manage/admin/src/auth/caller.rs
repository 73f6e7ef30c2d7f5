//! The identity and permissions of an authenticated Admin API client. The router checks the
//! [role](crate::endpoint::RoleRule) that an endpoint requires, and handlers use [`Caller`] to
//! authorize access to individual resources.

use super::{redact, secrets};
use crate::problem::ApiError;
use dgate_ledger::{Grant, Scope};
use dgate_model::config::AdminRole;
use dgate_model::resource::{Key, Kind, Spec, State, Stored};
use http::StatusCode;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The kinds that the role `data` can read and write.
pub(crate) const DATA_KINDS: [Kind; 2] = [Kind::Consumer, Kind::Document];

/// An authenticated caller. Clones are cheap.
#[derive(Clone, Debug)]
pub(crate) struct Caller {
    name: Arc<str>,
    grants: Arc<[Grant]>,
    /// Whether the request is a read or a dry run, for which a `viewer` grant is sufficient.
    is_read_only: bool,
    /// Whether `admin.watch_only` makes the API read-only.
    is_watch_only: bool,
    /// Whether `data` grants apply to the request. Otherwise, every check ignores them.
    uses_data_grants: bool,
}

/// Compares the name and grants, and ignores the per-request flags.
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
            is_read_only: false,
            is_watch_only: false,
            uses_data_grants: false,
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

    /// Creates an anonymous viewer of these namespaces, or of all namespaces for `None`.
    pub(crate) fn viewer(namespaces: Option<&BTreeSet<String>>) -> Self {
        let grant = Grant {
            role: AdminRole::Viewer,
            namespaces: namespaces.cloned(),
            hosts: Vec::new(),
        };
        Self::new("", vec![grant])
    }

    /// Sets the per-request flags.
    pub(crate) fn for_request(self, is_read_only: bool, is_watch_only: bool) -> Self {
        Self {
            is_read_only,
            is_watch_only,
            ..self
        }
    }

    /// Sets whether `data` grants apply.
    pub(crate) fn with_data_grants(self, uses_data_grants: bool) -> Self {
        Self {
            uses_data_grants,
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

    /// The grants that allow reads in this request.
    fn read_grants(&self) -> impl Iterator<Item = &Grant> {
        self.grants
            .iter()
            .filter(|grant| self.uses_data_grants || grant.role != AdminRole::Data)
    }

    pub(crate) fn can_read_all_namespaces(&self) -> bool {
        self.read_grants().any(|grant| grant.namespaces.is_none())
    }

    pub(crate) fn can_read_namespace(&self, namespace: &str) -> bool {
        self.read_grants().any(|grant| grant.covers(namespace))
    }

    pub(crate) fn can_read(&self, key: &Key) -> bool {
        self.read_grants()
            .filter(|grant| grant.role != AdminRole::Data || DATA_KINDS.contains(&key.kind))
            .any(|grant| grant.covers(&key.namespace))
    }

    /// The namespaces that the caller can read, or `None` for all namespaces.
    pub(crate) fn visible_namespaces(&self) -> Option<BTreeSet<String>> {
        let lists = self.read_grants().map(|grant| grant.namespaces.clone());
        let lists: Vec<_> = lists.collect::<Option<_>>()?;
        Some(lists.into_iter().flatten().collect())
    }

    /// The grants that apply to this request. `viewer` grants do not apply to writes.
    fn active_grants(&self) -> impl Iterator<Item = &Grant> {
        self.read_grants()
            .filter(|grant| self.is_read_only || grant.role > AdminRole::Viewer)
    }

    /// The namespaces of the grants that apply to this request, or `None` for all namespaces.
    pub(crate) fn permitted_namespaces(&self) -> Option<BTreeSet<String>> {
        let lists = self.active_grants().map(|grant| grant.namespaces.clone());
        let lists: Vec<_> = lists.collect::<Option<_>>()?;
        Some(lists.into_iter().flatten().collect())
    }

    /// The scope that restricts this request's changes. `None` for an admin, who is unrestricted.
    pub(crate) fn scope(&self) -> Option<Scope> {
        if self.role() == Some(AdminRole::Admin) {
            return None;
        }
        // Earlier releases in a cluster cannot read the role `data`. It applies only to requests
        // that change one consumer or document, and for those it equals `editor`.
        let grants = self.active_grants().cloned().map(|mut grant| {
            if grant.role == AdminRole::Data {
                grant.role = AdminRole::Editor;
            }
            grant
        });
        Some(Scope(grants.collect()))
    }

    /// Requires any grant that applies to this request.
    pub(crate) fn require_grant(&self) -> Result<(), ApiError> {
        match self.active_grants().next() {
            Some(_) => Ok(()),
            None if self.grants.is_empty() => Err(ApiError::forbidden(
                "the token is valid, but none of its claims matches admin.auth.grants".to_owned(),
            )),
            None if self.role() == Some(AdminRole::Data) => Err(ApiError::forbidden(format!(
                "`{}` has the role `data`, which covers only consumers, credentials, documents and usage (admin.auth)",
                self.name
            ))),
            None => Err(ApiError::forbidden(format!(
                "`{}` has the role `viewer`, which allows only reads and dry runs: writes need `editor` (admin.auth)",
                self.name
            ))),
        }
    }

    /// Requires read access to the namespace, or write access if the request is a write. `target`
    /// names the target in the error message.
    pub(crate) fn require_namespace(
        &self,
        namespace: &str,
        target: impl std::fmt::Display,
    ) -> Result<(), ApiError> {
        if self.active_grants().any(|grant| grant.covers(namespace)) {
            return Ok(());
        }
        let allowed = self
            .active_grants()
            .flat_map(|grant| grant.namespaces.iter());
        let allowed: BTreeSet<_> = allowed.flatten().map(String::as_str).collect();
        Err(ApiError::forbidden(format!(
            "{target} is outside the namespaces that `{}` may {} (admin.auth): {}",
            self.name,
            if self.is_read_only { "read" } else { "change" },
            Vec::from_iter(allowed).join(", ")
        )))
    }

    /// Like [`Self::require_namespace`] for a resource.
    pub(crate) fn require_visible(&self, key: &Key) -> Result<(), ApiError> {
        self.require_namespace(&key.namespace, key)
    }

    /// Requires a grant that is not restricted to specific namespaces.
    pub(crate) fn require_all_namespaces(&self, target: &str) -> Result<(), ApiError> {
        if self.active_grants().any(|grant| grant.namespaces.is_none()) {
            Ok(())
        } else {
            Err(ApiError::forbidden(format!(
                "{target} requires access to all namespaces, which `{}` does not have (admin.auth)",
                self.name
            )))
        }
    }

    pub(crate) fn require_admin(&self, target: &str) -> Result<(), ApiError> {
        if self.role() == Some(AdminRole::Admin) {
            Ok(())
        } else if self.role() == Some(AdminRole::Viewer) {
            Err(ApiError::forbidden(format!(
                "{target} needs the role `admin`, and `{}` has the role `viewer` (admin.auth)",
                self.name
            )))
        } else {
            Err(ApiError::forbidden(format!(
                "{target} needs the role `admin`, which `{}` does not have (admin.auth)",
                self.name
            )))
        }
    }

    /// Rejects a dry run that would let a read-only caller execute its own code with access to
    /// secrets, or send a secret to its own proxy. This check can be slow.
    pub(crate) fn reject_secret_access<'a>(
        &self,
        specs: impl IntoIterator<Item = &'a Spec>,
        state: &'a State,
        routes_in_code: &'a [Arc<Stored>],
    ) -> Result<(), ApiError> {
        let may_write = |namespace: &str| {
            let is_editor =
                |grant: &Grant| grant.role >= AdminRole::Editor && grant.covers(namespace);
            !self.is_watch_only && self.grants.iter().any(is_editor)
        };
        // Skip modules in hidden namespaces. The scope check rejects them later, and the response
        // must not depend on their secrets.
        let specs: Vec<_> = specs.into_iter().collect();
        let modules = specs.iter().copied().filter_map(|spec| match spec {
            Spec::Module(module) => Some(&**module),
            _ => None,
        });
        let modules =
            modules.filter(|m| self.can_read_namespace(&m.namespace) && !may_write(&m.namespace));
        let services = specs.iter().copied().filter_map(|spec| match spec {
            Spec::Service(service) => Some(&**service),
            _ => None,
        });
        let services =
            services.filter(|s| self.can_read_namespace(&s.namespace) && !may_write(&s.namespace));
        let in_code = routes_in_code.iter().map(|route| &route.spec);
        let unstored: Vec<_> = specs.iter().copied().chain(in_code).collect();
        let exposing = secrets::first_exposing_service(services, state)
            .or_else(|| secrets::first_exposing_module(modules, &unstored, state));
        let Some(key) = exposing else {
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
        if !self.can_read_all_namespaces() {
            *text = redact::redact_hidden_namespaces(text, |namespace| {
                self.can_read_namespace(namespace)
            });
        }
    }
}
