//! `POST /api/v1/apply`: applies a bundle of resources atomically, or previews the changes from a
//! bundle or a reload.
//!
//! A bundle is a set of resources, grouped by kind. With `owner`, it replaces all resources that
//! this owner, such as a deployment pipeline, applied earlier. `part` marks a request that contains
//! only some of the owner's resources.

use super::deletions;
use super::newer_documents;
use super::restore::{self, Restore};
use crate::auth::caller;
use crate::blocking::{commit, run_blocking};
use crate::call::{ApiResult, Call, raw_json};
use crate::problem::ApiError;
use dgate_api::messages::{ApplyQuery, ChangeWarning, Deletion, NewerData, Part};
use dgate_control::{Applied, ChangeSet, Options};
use dgate_ledger::{self as ledger, MigrationStep, OnNewer};
use dgate_model::config::Format;
use dgate_model::resource::{Bundle, Identity, Key, read_bundle, read_json_bundle};
use std::sync::Arc;

const MAX_OWNER_LENGTH: usize = 128;

pub(super) async fn apply(call: Call<ApplyQuery>) -> ApiResult {
    validate_query(&call.query).map_err(ApiError::malformed)?;
    if call.query.reload {
        return super::settings::preview_reload(call).await;
    }
    let is_backup = call.query.restore;
    let ledger = call.control().ledger().clone();
    let shared = call.shared.clone();
    let mut query = call.query.clone();
    let (mut bundle, mut deleted) = match restore::read_by_item(&call, is_backup).await? {
        Some(bundle) => (bundle, Vec::new()),
        None => parse_bundle(&call)?,
    };
    let identity = read_identity(&call)?;
    drop(call);
    let first_missing_step = first_missing_step(&query, identity.as_ref());
    let mut restore = Restore::default();
    if is_backup {
        // This node may have missed a certificate renewal or a newer document during the upload.
        if let Some(log) = ledger.log() {
            let caught_up = log.catch_up_for_write().await;
            // A dry run changes nothing, so it also works without a quorum.
            if !query.dry_run {
                caught_up?;
            }
        }
        // The entries would be taken for older ones, and could move in front of access control.
        if first_missing_step.is_none() && !ledger.committed().has_entry_positions() {
            return Err(ApiError::precondition(
                "a backup of release 5.0 or later cannot be restored until the stored resources are migrated: finish the \
                 upgrade of all nodes, or restore into an empty storage",
            ));
        }
        let caller = caller();
        let overwrite = query.overwrite.clone();
        if let Some(path) = &overwrite {
            newer_documents::check_overwrite(&ledger.committed(), &bundle, path, &caller)?;
        }
        let on_newer = match query.newer {
            Some(NewerData::Overwrite) => OnNewer::Overwrite,
            Some(NewerData::Keep) => OnNewer::Keep,
            None => OnNewer::Refuse,
        };
        let prunes = query.prune;
        if prunes && on_newer != OnNewer::Overwrite && !query.dry_run {
            // A consumer that signs up after the comparison must not be pruned either.
            query.unchanged_since = query
                .unchanged_since
                .or(Some(ledger.committed().revision()));
        }
        let prepare = move || {
            Restore::prepare(
                &ledger, bundle, identity, overwrite, on_newer, prunes, &caller,
            )
        };
        (restore, bundle) = run_blocking(prepare).await?;
        // `prune` already deletes the replaced resources.
        if !query.prune {
            deleted = restore.replaced;
        }
    }
    let mut options = Options {
        dry_run: query.dry_run,
        prune: query.prune,
        bypass_document_validation: query.bypass_document_validation,
        expected_revision: query.expected_revision,
        unchanged_since: query.unchanged_since,
        owner: query.owner,
        take: query.take,
        identity: restore.identity.map(Arc::new),
        restore_rules: restore.rules.map(Arc::new),
        first_missing_step: first_missing_step.filter(|_| is_backup),
        part: query.part.map(|part| match part {
            Part::Resources => ledger::Part::Resources,
            Part::Documents => ledger::Part::Documents,
            Part::Changes => ledger::Part::Changes,
        }),
        ..Options::default()
    };
    if !options.dry_run {
        options.findings.checked_consumers = restore.compared_revisions;
    }
    let mut change = ChangeSet {
        message: query.message.unwrap_or_default(),
        ..ChangeSet::bundle(bundle)
    };
    change
        .ops
        .extend(deleted.into_iter().map(ledger::Op::Delete));
    let mut applied = commit(&shared, change, options).await;
    if query.part != Some(Part::Changes) {
        applied = applied.map_err(ApiError::without_ownership_errors);
    }
    let applied = applied?;
    let newer = newer_documents::warnings(&applied.newer_changes);
    let warnings = newer.chain(restore.warnings).collect();
    respond(applied, warnings).await
}

/// Returns the first step of the migration that a backup lacks.
fn first_missing_step(query: &ApplyQuery, identity: Option<&Identity>) -> Option<MigrationStep> {
    if query.entry_positions || identity.is_some_and(|identity| identity.has_entry_positions) {
        None
    } else if query.listed_order || identity.is_some_and(|identity| identity.has_listed_order) {
        Some(MigrationStep::EntryPositions)
    } else {
        Some(MigrationStep::HandlerOrder)
    }
}

/// Reads the keys and ownership metadata from the backup, if the request is a restore.
fn read_identity(call: &Call<ApplyQuery>) -> ApiResult<Option<Identity>> {
    if !call.query.restore {
        return Ok(None);
    }
    let Some(mut identity) = restore::read_identity(&call.bytes)? else {
        return Ok(None);
    };
    if call.query.owner.is_some() {
        let detail = "owner cannot be combined with `x-identity`, which contains the owners: remove one of them";
        return Err(ApiError::malformed(detail));
    }
    // Clusters do not support `--domain`, and all nodes must plan the restore identically,
    // regardless of their release.
    if call.control().ledger().log().is_some() {
        identity.site_hosts.clear();
    }
    let ownerships = identity.resources.values();
    for ownership in ownerships.chain(identity.documents.values()) {
        if let ledger::Ownership::Pipeline(owner) = ownership {
            check_owner(&owner.name).map_err(ApiError::malformed)?;
        }
    }
    Ok(Some(identity))
}

/// Reads the bundle and the keys that it deletes.
fn parse_bundle(call: &Call<ApplyQuery>) -> ApiResult<(Bundle, Vec<Key>)> {
    // Avoid building a syntax tree for all documents, which would be as large as the bundle. Other
    // formats and invalid syntax fall back to the general parser.
    if call.format() == Format::Json
        && call.query.part != Some(Part::Changes)
        && let Ok(text) = std::str::from_utf8(&call.bytes)
        && !text.contains(Deletion::FIELD)
        && let Some(bundle) = read_json_bundle(text)
    {
        return Ok((bundle.map_err(ApiError::invalid)?, Vec::new()));
    }
    let tree = call.body_tree()?;
    let bundle = read_bundle(&tree).map_err(ApiError::invalid)?;
    let query = &call.query;
    let deleted = if query.owner.is_none() && !query.prune && !query.restore {
        deletions::read_routes(&tree, "", &bundle)?
    } else {
        deletions::read(&tree, query.part, &bundle)?
    };
    Ok((bundle, deleted))
}

/// Serializes the result on a blocking thread, because that is slow for a large dry run.
async fn respond(applied: Applied, warnings: Vec<ChangeWarning>) -> ApiResult {
    let warnings = warnings
        .iter()
        .map(|warning| serde_json::json!(warning))
        .collect();
    let text = run_blocking(move || Ok::<_, ApiError>(applied.to_text_with(warnings))).await?;
    Ok(raw_json(text))
}

/// Rejects incompatible combinations of query parameters.
pub(super) fn validate_query(query: &ApplyQuery) -> Result<(), String> {
    let has_owner = query.owner.is_some();
    let error = if query.reload && !query.dry_run {
        "reload only shows the changes of a reload: add dry_run=true"
    } else if query.reload && (has_owner || query.unchanged_since.is_some()) {
        "reload cannot be combined with owner or unchanged_since: remove them"
    } else if query.restore && query.reload {
        "restore cannot be combined with reload: remove one of them"
    } else if query.overwrite.is_some() && !query.restore {
        "overwrite is only for backups: add restore=true, or remove it"
    } else if query.newer.is_some() && !query.restore {
        "newer is only for backups: add restore=true, or remove it"
    } else if has_owner && query.prune {
        "owner cannot be combined with prune: remove prune, because owner already deletes resources that are missing from the bundle"
    } else if query.restore && query.part == Some(Part::Changes) {
        "part=changes cannot be combined with restore: remove one of them"
    } else if !has_owner && (query.take || query.part.is_some()) {
        "take and part need an owner: add owner=NAME"
    } else {
        return query.owner.as_deref().map_or(Ok(()), check_owner);
    };
    Err(error.to_owned())
}

pub(super) fn check_owner(name: &str) -> Result<(), String> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "._-/:@".contains(c);
    if name.is_empty() || name.len() > MAX_OWNER_LENGTH || !name.chars().all(is_allowed) {
        return Err(format!(
            "invalid owner: use 1 to {MAX_OWNER_LENGTH} letters, digits and `._-/:@`, such as `shop-orders`"
        ));
    }
    match name {
        "none" => Err(
            "invalid owner: `none` selects resources without an owner, so choose another name"
                .to_owned(),
        ),
        _ => Ok(()),
    }
}
