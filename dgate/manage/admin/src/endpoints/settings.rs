//! Lists the server settings of this node, and previews or performs a reload of its configuration
//! file.

use super::deletions;
use super::warning_headers::warning_headers;
use crate::auth::{Caller, caller};
use crate::blocking::{run_blocking, run_change};
use crate::call::{ApiResult, Call, json_response, raw_json};
use crate::problem::ApiError;
use crate::reload::ReloadOutcome;
use axum::response::IntoResponse;
use dgate_api::messages::{ApplyQuery, Reloaded, ServerSettings, SettingChange};
use dgate_gateway::Settings;
use dgate_model::config::settings::Setting;
use dgate_model::config::{Diagnostic, Node, Span, Value};
use dgate_model::resource::read_bundle;
use serde_json::{Value as Json, json};
use tokio::sync::oneshot;

pub(super) async fn get(call: Call) -> ApiResult<ServerSettings> {
    Ok(ServerSettings::clone(
        &call.shared.gateway.server_settings(),
    ))
}

pub(super) async fn reload(call: Call) -> ApiResult {
    let Some(reloader) = &call.shared.status.reloader else {
        let detail =
            "only a gateway that was started with `dgate serve` or `Builder::run` can reload";
        return Err(ApiError::conflict("reload_failed", detail));
    };
    let before = call.shared.gateway.control().snapshot().load_full();
    let (request, outcome) = oneshot::channel();
    // A failed send drops the request, which closes `outcome`.
    let _ = reloader.send(request).await;
    match outcome.await {
        Ok(ReloadOutcome::Applied(pending_restart)) => {
            let after = call.shared.gateway.control().snapshot().load_full();
            let findings =
                run_blocking(move || Ok::<_, ApiError>(after.exposures_since(&before).all)).await?;
            let warnings: Vec<_> = findings
                .into_iter()
                .map(|finding| finding.warning)
                .collect();
            let body = json_response(&Reloaded { pending_restart });
            Ok((warning_headers(&warnings), body).into_response())
        }
        Ok(ReloadOutcome::Invalid(errors)) => {
            let errors = errors
                .lines()
                .map(|line| Diagnostic::new("", Span::NONE, line));
            Err(ApiError::invalid(errors.collect()))
        }
        Ok(ReloadOutcome::Failed(cause)) => Err(ApiError::conflict("reload_failed", cause)),
        Err(_) => Err(ApiError::unavailable(
            "reload_failed",
            "the gateway is shutting down",
        )),
    }
}

/// Responds with the changes that a reload of the file in the request would make.
pub(super) async fn preview_reload(call: Call<ApplyQuery>) -> ApiResult {
    let caller = caller();
    caller.require_all_namespaces("a dry run of a reload")?;
    let mut bundle = call.body_tree()?;
    let control = call.control();
    let current = call.shared.gateway.server_settings();
    let config = take_settings(&mut bundle).map(|file| current.preview(file));
    let config = config.transpose().map_err(ApiError::invalid)?;
    let globals = config.as_ref().map(Settings::globals);
    let next = config.map(|config| ServerSettings::new(&config, control.registry()));
    let changes = next.map(|next| setting_changes(&current, &next, &caller));
    let resources = read_bundle(&bundle).unwrap_or_default();
    deletions::read(&bundle, None, &resources)?;
    run_blocking(move || {
        let specs = resources.iter().map(|(spec, _)| spec);
        caller.reject_secret_access(specs, &control.state(), control.routes_in_code())
    })
    .await?;
    let applied = run_change(&call.shared, move |control| {
        control.try_file(&bundle, globals)
    })
    .await?;
    let mut text = run_blocking(move || Ok::<_, ApiError>(applied.to_text())).await?;
    if let Some(changes) = changes {
        // The field is added to the serialized object, because parsing a large preview would double
        // its memory.
        text.insert_str(
            text.len() - 1,
            &format!(r#","settings":{}"#, json!(changes)),
        );
    }
    Ok(raw_json(text))
}

fn take_settings(body: &mut Node) -> Option<Node> {
    let Value::Map(fields) = &mut body.value else {
        return None;
    };
    let index = fields
        .iter()
        .position(|(key, _)| key.text == ServerSettings::FIELD)?;
    Some(fields.remove(index).1)
}

fn setting_changes(
    current: &ServerSettings,
    next: &ServerSettings,
    caller: &Caller,
) -> Vec<SettingChange> {
    let is_admin = caller.require_admin("reading settings").is_ok();
    let value = |setting: Option<&Setting>| match setting {
        Some(setting) if is_admin => setting.value.clone(),
        _ => Json::Null,
    };
    current
        .differences(next)
        .into_iter()
        // Other roles could use the comparison to test guesses of a secret.
        .filter(|difference| is_admin || difference.is_visible())
        .map(|difference| SettingChange {
            name: difference.name.to_owned(),
            before: value(difference.before),
            after: value(difference.after),
            needs_restart: current.restart_reason(difference.name).is_some(),
            affects_access: difference.affects_access(),
            loosens_access: current.is_loosened_by(next, difference.name),
        })
        .collect()
}
