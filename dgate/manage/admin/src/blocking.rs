//! Runs control plane operations on blocking threads, because they do disk I/O and compile the
//! configuration.

use super::Shared;
use super::auth::{Caller, caller};
use super::draining::outage_warnings;
use super::problem::ApiError;
use dgate_control::{Applied, ChangeSet, Control, Op, Options, Rejection};
use dgate_ledger::Entry;

/// If `is_consistent` is set, waits until this node has applied every change that the cluster has
/// acknowledged.
pub(super) async fn catch_up_if_consistent(
    shared: &Shared,
    is_consistent: bool,
) -> Result<(), ApiError> {
    match shared.gateway.control().ledger().log().cloned() {
        Some(log) if is_consistent => Ok(log.start_catch_up().await?),
        _ => Ok(()),
    }
}

/// Applies a change on behalf of the caller.
pub(super) async fn commit(
    shared: &Shared,
    change: ChangeSet,
    options: Options,
) -> Result<Applied, ApiError> {
    let caller = caller();
    let change = ChangeSet {
        author: caller.name().to_owned(),
        ..change
    };
    let options = Options {
        scope: caller.scope(),
        ..options
    };
    let entry = Entry::now(change, options);
    if entry.changes_only_documents() {
        return write_documents(shared, entry).await;
    }
    let Entry {
        change, options, ..
    } = entry;
    let control = shared.gateway.control().clone();
    run_blocking(move || {
        let state = control.state();
        let specs = change.ops.iter().filter_map(|op| match op {
            Op::Put(spec, _) => Some(&**spec),
            _ => None,
        });
        caller.reject_secret_access(specs.clone(), &state, control.routes_in_code())?;
        let outages = outage_warnings(specs, &state);
        drop(state);
        let result = control.apply(change, &options).map(|mut applied| {
            applied.warnings.extend(outages);
            applied
        });
        redacted(&caller, result).map_err(ApiError::from)
    })
    .await
}

/// Applies an entry that changes only documents. It waits in a queue, not on a thread of its own.
pub(super) async fn write_documents(shared: &Shared, entry: Entry) -> Result<Applied, ApiError> {
    let result = shared.gateway.control().write_documents(entry).await;
    Ok(redacted(&caller(), result.ok_or_else(interrupted)?)?)
}

/// Changes the state on a blocking thread, because compilation takes time.
pub(super) async fn run_change(
    shared: &Shared,
    change: impl FnOnce(&Control) -> Result<Applied, Rejection> + Send + 'static,
) -> Result<Applied, ApiError> {
    let control = shared.gateway.control().clone();
    let caller = caller();
    run_blocking(move || redacted(&caller, change(&control))).await
}

/// Removes the names of resources that the caller cannot read from a change's warnings and errors.
pub(super) fn redacted(
    caller: &Caller,
    mut result: Result<Applied, Rejection>,
) -> Result<Applied, Rejection> {
    match &mut result {
        Ok(applied) => {
            applied
                .warnings
                .retain(|warning| caller.can_read(&warning.key));
            for finding in &applied.openings {
                let other = finding.other_namespace();
                if other.is_some_and(|namespace| !caller.can_read_namespace(namespace)) {
                    applied
                        .warnings
                        .retain(|warning| *warning != finding.warning);
                }
            }
            for warning in &mut applied.warnings {
                caller.hide_other_namespaces(&mut warning.detail);
            }
        }
        Err(Rejection::Invalid(errors) | Rejection::Conflict(errors)) => {
            for error in errors.iter_mut() {
                error.redact(|detail| caller.hide_other_namespaces(detail));
            }
        }
        Err(_) => {}
    }
    result
}

/// Runs work that uses the disk or the compiler on a blocking thread, so that other requests do not
/// wait for it.
pub(super) async fn run_blocking<T: Send + 'static, E: Send + 'static>(
    work: impl FnOnce() -> Result<T, E> + Send + 'static,
) -> Result<T, ApiError>
where
    ApiError: From<E>,
{
    match dgate_model::blocking::spawn_blocking(work).await {
        Ok(result) => result.map_err(ApiError::from),
        Err(_) => Err(interrupted()),
    }
}

fn interrupted() -> ApiError {
    ApiError::internal("the call failed: see the log")
}
