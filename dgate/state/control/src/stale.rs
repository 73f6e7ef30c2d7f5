//! Finds a fallback when the stored state does not compile: the newest revision that does, combined
//! with the current credentials.
//!
//! If the configuration file's global plugins cause the error, startup fails instead, because the
//! file can be corrected and an older revision would bring back deleted resources.

use super::{Ledger, Rejection};
use dgate_model::config::{Diagnostic, Span};
use dgate_model::problem::Problem;
use dgate_model::resource::{Key, Kind, Spec, State};
use dgate_snapshot::{Compiler, Globals, Snapshot};
use time::OffsetDateTime;

const LOG_TARGET: &str = "dgate::control::stale";

/// Maximum number of earlier revisions to try before the empty state.
const MAX_REVISIONS: u64 = 50;

/// Describes a fallback to an older revision, which happens when the latest revision does not
/// compile.
#[derive(Clone, Debug, thiserror::Error)]
#[error("revision {serving} serves requests because revision {newest} does not compile: {reason}")]
#[non_exhaustive]
pub struct Stale {
    /// The latest revision, which failed to compile.
    pub newest: u64,
    /// The revision that is serving requests.
    pub serving: u64,
    /// The reason that the latest revision failed to compile.
    pub reason: String,
}

/// Searches the history for a revision that compiles. The last resort is the empty state, so that
/// the configuration can be repaired through the Admin API.
///
/// # Errors
/// Fails if the global plugins cause the error, or if even the empty state does not compile.
pub(super) fn last_good(
    compiler: &Compiler,
    ledger: &Ledger,
    state: &State,
    problems: Vec<Problem>,
) -> Result<(Stale, Snapshot), Rejection> {
    // Compile without the global plugins to determine whether they cause the error.
    let without_plugins = compiler.with_globals(Globals {
        plugins: Vec::new(),
        ..compiler.globals().clone()
    });
    if without_plugins.compile(state, None).is_ok() {
        return Err(plugin_conflict(problems));
    }
    let reason = Rejection::from_problems(problems, &|_| None);
    let mut older = state.clone();
    let newest = state.revision();
    // The fallback state is only compiled and never shown to users, so its timestamps do not
    // matter.
    let timestamp = OffsetDateTime::UNIX_EPOCH;
    let mut found = None;
    for id in (newest.saturating_sub(MAX_REVISIONS).max(1)..=newest).rev() {
        let changes = ledger.changes(id, id)?;
        if changes.is_empty() {
            // This revision and all earlier ones are no longer stored.
            break;
        }
        for changed in changes.into_iter().rev() {
            match changed.before {
                Some(spec) => older.insert(spec, id - 1, timestamp, timestamp),
                None => {
                    older.delete(&changed.change.key);
                }
            }
        }
        older.set_revision(id - 1);
        let fallback = with_credentials_of(state, &older);
        if without_plugins.compile(&fallback, None).is_ok() {
            let snapshot = compiler.compile(&fallback, None).map_err(plugin_conflict)?;
            found = Some((id - 1, snapshot));
            break;
        }
    }
    let (serving, snapshot) = match found {
        Some(found) => found,
        // If not even the empty state compiles, the error is not in the state.
        None => match compiler.compile(&State::default(), None) {
            Ok(snapshot) => (0, snapshot),
            Err(_) => return Err(reason),
        },
    };
    let stale = Stale {
        newest,
        serving,
        reason: reason.to_string(),
    };
    tracing::error!(
        target: LOG_TARGET,
        newest,
        serving,
        reason = stale.reason,
        "the stored configuration does not compile: using an older revision"
    );
    Ok((stale, snapshot))
}

/// Combines an older state with the current credentials and secrets, so that revoked access is not
/// restored. Deleted consumers are kept without credentials, because plugins may refer to them.
fn with_credentials_of(current: &State, older: &State) -> State {
    let mut state = older.clone();
    for (key, stored) in older.of_kind(Kind::Consumer) {
        if current.get(key).is_none()
            && let Spec::Consumer(deleted) = &stored.spec
        {
            let mut deleted = deleted.clone();
            deleted.credentials = None;
            let spec = Spec::Consumer(deleted);
            state.insert(spec, stored.revision, stored.created_at, stored.updated_at);
        }
    }
    for (key, _) in older.of_kind(Kind::Secret) {
        state.delete(key);
    }
    for kind in [Kind::Consumer, Kind::Secret] {
        for (key, stored) in current.of_kind(kind) {
            if older.get(&Key::namespace(&key.namespace)).is_some() {
                let spec = stored.spec.clone();
                state.insert(spec, stored.revision, stored.created_at, stored.updated_at);
            }
        }
    }
    state
}

/// Returns the error for global plugins that conflict with the stored state, pointing at
/// `proxy.plugins`.
fn plugin_conflict(problems: Vec<Problem>) -> Rejection {
    let at_plugins = |found: Diagnostic| {
        let detail = format!(
            "`proxy.plugins` conflicts with the stored resources: {}",
            found.detail
        );
        Diagnostic::new("/proxy/plugins", Span::NONE, detail)
    };
    let found = Rejection::from_problems(problems, &|_| None).into_diagnostics();
    Rejection::Invalid(found.into_iter().map(at_plugins).collect())
}
