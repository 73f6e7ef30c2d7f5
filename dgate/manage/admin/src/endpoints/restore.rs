//! The additional steps that `POST /api/v1/apply` performs when the bundle is a backup.
//!
//! Besides resources, a backup contains the gateway's identity: its secret keys, and each
//! resource's owner and author. It may also contain a site: the domain, route and service that
//! `dgate serve --domain` creates.

use crate::auth::Caller;
use crate::blocking::run_blocking;
use crate::call::{ApiResult, Call};
use crate::problem::ApiError;
use dgate_api::messages::{ApplyQuery, ChangeWarning};
use dgate_control::{Ledger, LedgerError, has_own_writes, is_long_expired_usage};
use dgate_ledger::inventory::is_excluded_from_backups;
use dgate_ledger::{RestoreRules, is_in_use};
use dgate_model::config::{Format, Node, parse};
use dgate_model::resource::{Bundle, Identity, Key, Kind, Spec, State, is_sealed_record};
use dgate_model::site;
use serde::Deserialize;
use serde_json::value::RawValue;
use std::collections::{BTreeMap, HashSet};

/// Parses a backup item by item, because a syntax tree of the entire body would use more memory
/// than the running gateway. Returns `None` unless the body is a valid backup, so that the general
/// parser can report errors with their positions.
pub(super) async fn read_by_item(
    call: &Call<ApplyQuery>,
    is_backup: bool,
) -> ApiResult<Option<Bundle>> {
    if !is_backup {
        return Ok(None);
    }
    let body = call.bytes.clone();
    run_blocking(move || Ok::<_, ApiError>(read_valid_bundle(&body))).await
}

fn read_valid_bundle(body: &[u8]) -> Option<Bundle> {
    let mut lists: BTreeMap<&str, &RawValue> = serde_json::from_slice(body).ok()?;
    lists.remove(Identity::FIELD);
    let mut bundle = Bundle::new();
    for kind in Kind::all() {
        let Some(list) = lists.remove(kind.plural()) else {
            continue;
        };
        let items: Vec<&RawValue> = serde_json::from_str(list.get()).ok()?;
        let mut seen = HashSet::new();
        for (index, item) in items.iter().enumerate() {
            let spec = Spec::read(kind, &parse(item.get(), Format::Json).ok()?, "").ok()?;
            if !seen.insert(spec.key().path()) {
                return None;
            }
            bundle.push((spec, format!("/{}/{index}", kind.plural())));
        }
    }
    lists.is_empty().then_some(bundle)
}

/// Parses the backup's keys and ownership metadata from the body's `x-identity` field.
pub(super) fn read_identity(body: &[u8]) -> ApiResult<Option<Identity>> {
    #[derive(Deserialize)]
    struct Body {
        #[serde(rename = "x-identity")]
        identity: Option<Identity>,
    }
    // Discard the parser's message, because it could quote a secret key.
    let body: Body = serde_json::from_slice(body).map_err(|_| {
        ApiError::malformed(
            "restore needs a JSON body, and its `x-identity` must be valid: restore the backup with `dgate restore`",
        )
    })?;
    Ok(body.identity)
}

/// The metadata to restore in addition to the bundle.
#[derive(Default)]
pub(super) struct Restore {
    pub(super) identity: Option<Identity>,
    pub(super) rules: Option<RestoreRules>,
    /// Warnings about the parts of the backup that are skipped.
    pub(super) warnings: Vec<ChangeWarning>,
}

impl Restore {
    /// Removes the parts of a backup that must not be restored to this gateway. Blocks the thread.
    pub(super) fn prepare(
        ledger: &Ledger,
        mut bundle: Bundle,
        identity: Option<Identity>,
        overwrite: Option<String>,
        caller: &Caller,
    ) -> Result<(Self, Bundle), LedgerError> {
        // Backups from earlier releases include temporary records.
        bundle.retain(|(spec, _)| !is_excluded_from_backups(&spec.key()));
        let has_resources = bundle
            .iter()
            .any(|(spec, _)| !matches!(spec, Spec::Document(_)));
        let has_certificates = bundle.iter().any(|(spec, _)| is_sealed_record(&spec.key()));
        let mut restore = Self {
            rules: Some(RestoreRules::new(&bundle, identity.as_ref(), overwrite)),
            ..Self::default()
        };
        let mut keeps_current_keys = false;
        restore.warn_of_expired_usage(&bundle);
        if has_resources || has_certificates {
            let state = ledger.committed();
            let key = identity.as_ref().map(|identity| identity.keys.current());
            let is_from_this_gateway = key == Some(state.keys().current());
            keeps_current_keys = !is_from_this_gateway
                && is_in_use(&state, has_own_writes(ledger), identity.as_ref());
            #[cfg(feature = "run")]
            {
                use dgate_acme::RestoreTarget;
                let target = match (is_from_this_gateway, keeps_current_keys) {
                    (true, _) => RestoreTarget::Same,
                    (false, true) => RestoreTarget::InUse,
                    (false, false) => RestoreTarget::New,
                };
                if let Some(detail) = target.root_warning(ledger, &bundle)? {
                    restore.warn("local root", detail);
                }
                bundle = target.remove_protected_records(ledger, bundle)?;
            }
        }
        if let Some(identity) = identity {
            let is_admin = caller.require_admin("a restore").is_ok();
            restore.accept_identity(identity, is_admin);
        }
        if keeps_current_keys && restore.identity.is_some() {
            let detail = "not restored, because this gateway is in use and keeps its own key: login sessions and sticky cookies from the \
                 backed-up gateway are not valid here";
            restore.warn("key", detail);
        }
        Ok((restore, bundle))
    }

    /// A restore skips expired documents, so a clock that is ahead would drop totals unnoticed.
    fn warn_of_expired_usage(&mut self, bundle: &Bundle) {
        for (spec, _) in bundle {
            if let Spec::Document(document) = spec
                && is_long_expired_usage(document)
            {
                let today = dgate_control::clock::now().date();
                let detail = format!(
                    "expired totals are not restored: if today is not {today}, correct the gateway's clock and restore the backup again"
                );
                self.warn("usage", &detail);
                return;
            }
        }
    }

    /// Accepts the identity if the caller may set it.
    fn accept_identity(&mut self, identity: Identity, is_admin: bool) {
        // Anyone who sets the key can forge login sessions in every namespace.
        if !is_admin {
            self.warn(
                "key and owners",
                "not restored, because that needs the role `admin`: to recover the owners, restore the backup as an \
                 admin before a pipeline runs",
            );
            return;
        }
        self.identity = Some(identity);
    }

    fn warn(&mut self, part: &str, detail: &str) {
        self.warnings.push(ChangeWarning {
            kind: "backup".to_owned(),
            key: part.to_owned(),
            detail: detail.to_owned(),
            ..ChangeWarning::default()
        });
    }
}

/// Returns the resources created by `dgate serve --domain` that must be deleted to restore the
/// backup's site. An earlier release stored the site in the `app` namespace, and two domains cannot
/// share a host.
pub(super) fn conflicting_site_resources(state: &State, bundle: &Bundle) -> Vec<Key> {
    let find_in_backup = |key: Key| {
        let mut specs = bundle.iter().map(|(spec, _)| spec);
        specs.find(|spec| spec.key() == key)
    };
    let Some(Spec::Domain(current_domain)) = site::find_in_default_namespace(state, Kind::Domain)
    else {
        return Vec::new();
    };
    let Some(Spec::Domain(domain)) = find_in_backup(Key::new(Kind::Domain, site::NAME, site::NAME))
    else {
        return Vec::new();
    };
    if !domain
        .patterns
        .iter()
        .any(|pattern| current_domain.patterns.contains(pattern))
    {
        return Vec::new();
    }
    // Deleting only the domain would leave the old route serving its hosts without the restored
    // route's authentication.
    let mut keys = site::removable(state);
    keys.retain(|key| find_in_backup(key.clone()).is_none());
    keys
}

/// Like [`conflicting_site_resources`], for a bundle applied with `prune`. Such a bundle defines
/// the entire `app` namespace, so `app` is created as a real namespace instead of being an alias.
pub(super) fn prepare_site_for_prune(state: &State, bundle: &mut Bundle) -> Vec<Key> {
    let replaced = conflicting_site_resources(state, bundle);
    if replaced.is_empty() {
        return replaced;
    }
    let keys: Vec<_> = bundle.iter().map(|(spec, _)| spec.key()).collect();
    let namespace = Key::namespace(site::NAME);
    let no_fields = Node::from_json(&serde_json::json!({}));
    if !keys.contains(&namespace)
        && state.get(&namespace).is_none()
        && let Ok(spec) = Spec::read_at(&namespace, &no_fields)
    {
        bundle.insert(0, (spec, String::new()));
    }
    // `prune` already deletes the replaced resources.
    if keys.iter().any(|key| key.namespace == site::DEFAULT) {
        return Vec::new();
    }
    replaced
}
