//! `/api/v1/check/{kind}`: validates one resource with a dry run, and reports each error's line and
//! column for display in a text editor.

use super::resources::kind;
use crate::auth::{Caller, caller};
use crate::blocking::{redacted, run_blocking};
use crate::call::{ApiResult, Call};
use crate::problem::ApiError;
use dgate_api::messages::{CheckQuery, Checked, Finding, Position};
use dgate_control::{ChangeSet, Control, Options, Rejection};
use dgate_core::internal::gateway::GatewayLocal;
use dgate_model::config::{Diagnostic, Node, Span, parse, reportable, text};
use dgate_model::problem::Warning;
use dgate_model::resource::{Key, Kind, Spec, masks};
use dgate_snapshot::Snapshot;
use http::StatusCode;
use tokio::sync::Semaphore;

/// Allows one check at a time. Checks hold the write lock and run as users type, so writes could
/// otherwise queue behind many of them.
static CHECK_PERMIT: GatewayLocal<Semaphore> = GatewayLocal::new(|| Semaphore::new(1));

pub(super) async fn check(call: Call<CheckQuery>) -> ApiResult<Checked> {
    let kind = kind(call.parameter("kind"))?;
    // A module's top-level code runs with the secrets in its `env`, so read-only callers must not
    // supply that code.
    if kind == Kind::Module && call.shared.policy.load().config.watch_only {
        let detail = "this Admin API is read-only (admin.watch_only), and a check runs the module";
        return Err(ApiError::new(StatusCode::FORBIDDEN, "watch_only", detail));
    }
    let control = call.control();
    let format = call.format();
    let wants_parsed = call.query.parsed;
    let bytes = call.bytes;
    let caller = caller();
    let permit = CHECK_PERMIT.get().acquire_owned().await;
    run_blocking(move || {
        let _permit = permit;
        let text = text::decode(&bytes);
        let text =
            text.map_err(|error| ApiError::malformed(format!("cannot decode the body: {error}")))?;
        let node = match parse(&text, format) {
            Ok(node) => node,
            Err(errors) => return Ok(result_with_errors(&errors)),
        };
        let mut checked = validate_resource(&control, &caller, kind, &node)?;
        checked.parsed = wants_parsed.then(|| node.to_json());
        ApiResult::Ok(checked)
    })
    .await
}

fn result_with_errors(errors: &[Diagnostic]) -> Checked {
    Checked {
        errors: reportable(errors).iter().map(error_to_finding).collect(),
        ..Checked::default()
    }
}

fn validate_resource(
    control: &Control,
    caller: &Caller,
    kind: Kind,
    node: &Node,
) -> ApiResult<Checked> {
    let spec = match Spec::read(kind, node, "") {
        Ok(spec) => spec,
        Err(errors) => return Ok(result_with_errors(&errors)),
    };
    let key = spec.key();
    caller.require_visible(&key)?;
    caller.reject_secret_access([&spec], &control.state(), control.routes_in_code())?;
    let resource = spec.to_json();
    let schemas = control.plugin_schemas();
    let sensitive_field = spec.sensitive().map(|(pointer, _)| pointer.to_owned());
    let mut checked = Checked {
        key: Some(key.path()),
        sensitive: sensitive_field.or_else(|| masks::first_hidden(&resource, &schemas)),
        resource: Some(masks::hidden(resource, &schemas)),
        ..Checked::default()
    };
    let options = Options {
        dry_run: true,
        scope: caller.scope(),
        ..Options::default()
    };
    let mut source_warnings = Vec::new();
    let mut inspect = |snapshot: &Snapshot| {
        source_warnings = snapshot.source_warnings(&key);
        snapshot.describe_order(&key, control.registry(), &mut checked);
        #[cfg(feature = "js")]
        if kind == Kind::Module
            && let Some(module) = snapshot.module(&key)
            && let Ok(schema) = module.plugin_schema()
        {
            checked.config_schema = Some(schema.json().clone());
        }
    };
    let apply = || control.apply_and_inspect(ChangeSet::put(spec), &options, &mut inspect);
    // Suppress console output, because an unfinished module might log a secret from its `env` on
    // every check.
    #[cfg(feature = "js")]
    let apply = || dgate_js::quietly(apply);
    match redacted(caller, apply()) {
        Ok(applied) => {
            let warnings = applied.warnings.iter().map(|entry| Finding {
                code: applied
                    .access_finding_for(entry)
                    .map(|access_finding| access_finding.code),
                ..warning_to_finding(entry, &key, &source_warnings)
            });
            checked.warnings = warnings.collect();
        }
        Err(Rejection::Invalid(errors) | Rejection::Conflict(errors)) => {
            let errors = reportable(&errors).into_iter();
            checked.errors = errors
                .map(|e| error_to_finding(&with_position(e, node, &key)))
                .collect();
        }
        Err(other) => return Err(other.into()),
    }
    Ok(checked)
}

/// Adds a line and column to a compiler error, which carries only a JSON pointer.
fn with_position(mut error: Diagnostic, node: &Node, key: &Key) -> Diagnostic {
    if let Some(rest) = error.detail.strip_prefix(&format!("{key}: ")) {
        error.detail = rest.to_owned();
    }
    if !error.pointer.is_empty() {
        error.span = node.diagnose(&error.pointer, "").span;
    }
    error
}

fn error_to_finding(error: &Diagnostic) -> Finding {
    // For any other pointer, the position refers to a module that imports this module.
    let in_source = error.in_source().filter(|_| error.pointer == "/source");
    let detail = in_source.map_or(&*error.detail, |(_, message)| message);
    Finding {
        pointer: error.pointer.clone(),
        detail: detail.to_owned(),
        position: error.span.map(Position::from),
        source_position: in_source.map(|(position, _)| position.into()),
        code: None,
    }
}

/// Converts a warning. `in_source` contains the warnings that have a position in the source of the
/// checked module.
fn warning_to_finding(warning: &Warning, key: &Key, in_source: &[Diagnostic]) -> Finding {
    let mut detail = warning.detail.clone();
    if warning.key != *key {
        detail = format!("{}: {detail}", warning.key);
    } else if let Some(located) = in_source.iter().find(|located| located.detail == detail) {
        return error_to_finding(located);
    }
    error_to_finding(&Diagnostic::new("", Span::NONE, detail))
}
