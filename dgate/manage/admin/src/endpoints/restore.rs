//! The additional steps that `POST /api/v1/apply` performs when the bundle is a backup.
//!
//! Besides resources, a backup contains the gateway's identity: its secret keys, and each
//! resource's owner and author.

use super::older_backups;
use crate::auth::Caller;
use crate::blocking::run_blocking;
use crate::call::{ApiResult, Call};
use crate::problem::ApiError;
use dgate_api::messages::{ApplyQuery, ChangeWarning};
use dgate_control::{Ledger, has_own_writes, is_long_expired_usage};
use dgate_ledger::{OnNewer, Rejection, RestoreRules, is_in_use};
use dgate_model::config::{Format, parse};
use dgate_model::resource::{Bundle, Identity, Key, Kind, Spec, is_sealed_record};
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
    /// The stored resources that must be deleted, because the backup has them under other keys.
    pub(super) replaced: Vec<Key>,
    /// The revisions at which consumers and secrets were compared with the backup.
    pub(super) compared_revisions: BTreeMap<String, u64>,
    /// Warnings about the parts of the backup that are skipped.
    pub(super) warnings: Vec<ChangeWarning>,
}

impl Restore {
    /// Removes the parts of a backup that must not be restored to this gateway. Blocks the thread.
    pub(super) fn prepare(
        ledger: &Ledger,
        mut bundle: Bundle,
        mut identity: Option<Identity>,
        overwrite: Option<String>,
        on_newer: OnNewer,
        prunes: bool,
        caller: &Caller,
    ) -> Result<(Self, Bundle), Rejection> {
        let may_read = |key: &Key| caller.can_read(key);
        if on_newer == OnNewer::Keep {
            dgate_control::check_kept_secrets(ledger, &bundle, identity.as_ref(), &may_read)?;
        }
        let compared = ledger.compare_with_backup(
            &mut bundle,
            identity.as_mut(),
            on_newer,
            prunes,
            &may_read,
        )?;
        let replaced = older_backups::bring_up_to_date(&mut bundle, &ledger.committed());
        let has_resources = bundle
            .iter()
            .any(|(spec, _)| !matches!(spec, Spec::Document(_)));
        let has_certificates = bundle.iter().any(|(spec, _)| is_sealed_record(&spec.key()));
        let mut restore = Self {
            rules: Some(
                RestoreRules::new(&bundle, identity.as_ref(), overwrite).on_newer(on_newer),
            ),
            replaced,
            compared_revisions: compared.revisions,
            warnings: compared.warnings.iter().map(ChangeWarning::from).collect(),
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
