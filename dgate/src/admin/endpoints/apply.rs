//! Applies a bundle as one change, or shows what it or a reload would change.

use crate::admin::blocking::{change_by, commit};
use crate::admin::call::{Answer, Call};
use crate::admin::messages::ApplyQuery;
use crate::admin::problem::Refusal;
use crate::control::{ChangeSet, Options};
use crate::resource::{Bundle, EnvValue, Spec, State, read_bundle};
use axum::Json;
use axum::response::IntoResponse;
use http::StatusCode;

pub(super) async fn apply(call: Call<ApplyQuery>) -> Answer {
    let node = call.node()?;
    let Call { shared, query, .. } = call;
    if shared.policy.load().config.watch_only
        && let Ok(bundle) = read_bundle(&node)
    {
        keep_secrets(&bundle, &shared.gateway.control().state())?;
    }
    if query.reload {
        if !query.dry_run {
            let detail = "reload only shows the changes of a reload: add dry_run=true";
            return Err(Refusal::malformed(detail));
        }
        let applied = change_by(&shared, move |control| control.try_file(&node)).await?;
        return Ok(Json(applied.to_json()).into_response());
    }
    let bundle = read_bundle(&node).map_err(Refusal::invalid)?;
    let options = Options {
        dry_run: query.dry_run,
        prune: query.prune,
        bypass_document_validation: query.bypass_document_validation,
        expected_revision: query.expected_revision,
        ..Options::default()
    };
    let change = ChangeSet {
        message: query.message.unwrap_or_default(),
        ..ChangeSet::bundle(bundle)
    };
    let applied = commit(&shared, change, options).await?;
    Ok(Json(applied.to_json()).into_response())
}

/// A dry run executes the top level of a changed module with the secrets of its `env`, and returns its error. A reader
/// must choose neither that code nor those secrets.
fn keep_secrets(bundle: &Bundle, state: &State) -> Result<(), Refusal> {
    for (spec, _) in bundle {
        let Spec::Module(module) = spec else { continue };
        let key = spec.key();
        let is_stored = state.get(&key).is_some_and(|stored| {
            matches!(&stored.spec, Spec::Module(old) if old.source == module.source && old.env == module.env)
        });
        let is_secret = |value| matches!(value, &EnvValue::Secret(_));
        if !is_stored && module.env.values().any(is_secret) {
            let detail = format!(
                "this Admin API is read-only (admin.watch_only), and a dry run would run the changed {key} with its secrets: use `dgate check`"
            );
            return Err(Refusal::new(StatusCode::FORBIDDEN, "watch_only", detail));
        }
    }
    Ok(())
}
