//! `/api/v1/rollout`: starts, lists and controls rollouts (canary releases).
//!
//! A rollout serves a candidate (a changed configuration) alongside the live configuration, and
//! increases the candidate's share of traffic in steps.

use super::deletions;
use crate::auth::{Caller, author, caller};
use crate::blocking::{catch_up_if_consistent, commit, redacted, run_blocking, run_change};
use crate::bundle_tree::in_namespace;
use crate::call::{ApiResult, Call, dry_run_response, json_response, raw_page};
use crate::problem::ApiError;
use axum::Json;
use axum::response::IntoResponse;
use dgate_api::messages::{
    Applied, ApplyQuery, Change, ChangeWarning, RolledOut, RolloutApplyQuery, RolloutChanges,
    RolloutsQuery, StepQuery, WriteQuery, page_size,
};
use dgate_control::pipeline::{Files, Outcome};
use dgate_control::{ChangeSet, Control, Op, Options, Rejection, RolloutStatsMap};
use dgate_ledger::rollouts::Action;
use dgate_model::config::{Diagnostic, Node, Span, Value, typed};
use dgate_model::resource::rollout::{Rollout, Settings};
use dgate_model::resource::{Bundle, Key, read_bundle};
use http::{StatusCode, header};
use std::sync::Arc;

pub(super) async fn start(call: Call<WriteQuery>) -> ApiResult {
    let mut body = call.body_tree()?;
    let to_delete = take_field(&mut body, "delete");
    let (mut settings, bundle) = parse_rollout_body(body).map_err(ApiError::invalid)?;
    let deleted = match to_delete {
        Some(list) => deletions::read_list(&list, "/delete", &bundle)?,
        None => Vec::new(),
    };
    if settings.message.is_empty() {
        settings.message = call.message(call.query.message.as_deref())?;
    }
    let namespace = Key::namespace(&settings.namespace);
    caller().require_visible(&namespace)?;
    let bundle = authorize_bundle(&call, bundle).await?;
    let mut change = ChangeSet {
        author: author(),
        ..ChangeSet::bundle(bundle)
    };
    change.ops.extend(deletion_ops(&call, deleted).await?);
    let options = Options {
        dry_run: call.query.dry_run,
        scope: caller().scope(),
        ..Options::default()
    };
    let dry_run = options.dry_run.then(|| (change.clone(), options.clone()));
    let applied = run_change(&call.shared, |control| {
        control.start_rollout(change, settings, options)
    })
    .await?;
    // Starting a rollout changes no resources, so the dry run previews the completed rollout
    // instead.
    if let Some((change, options)) = dry_run {
        let completed = commit(&call.shared, change, options).await?;
        return Ok(dry_run_response(&completed));
    }
    let started = applied.state.rollouts().last_key_value();
    let (id, rollout) = started.ok_or(Rejection::Unconfirmed)?;
    let mut json = RolloutStatsMap::default().report(rollout);
    applied.add_warnings(&mut json);
    let location = [(header::LOCATION, format!("/api/v1/rollout/{id}"))];
    Ok((StatusCode::CREATED, location, Json(json)).into_response())
}

/// Converts `delete` into operations. Missing resources are rejected here, because starting the
/// rollout would silently skip them.
async fn deletion_ops(call: &Call<WriteQuery>, mut keys: Vec<Key>) -> ApiResult<Vec<Op>> {
    catch_up_if_consistent(&call.shared, !keys.is_empty()).await?;
    let state = call.control().committed();
    for (index, key) in keys.iter().enumerate() {
        caller().require_visible(key)?;
        if state.get(key).is_none() {
            return Err(ApiError::invalid_at(
                format!("/delete/{index}"),
                format!("there is no {key}"),
            ));
        }
    }
    // A dry run deletes one by one, so routes must go before the services and modules that they
    // use.
    keys.sort_by_key(|key| (std::cmp::Reverse(key.kind), key.path()));
    keys.dedup();
    Ok(keys.into_iter().map(Op::Delete).collect())
}

/// Applies a bundle, starting, continuing or aborting rollouts as its changes require.
pub(super) async fn apply(call: Call<RolloutApplyQuery>) -> ApiResult {
    let query = ApplyQuery {
        prune: call.query.prune,
        owner: call.query.owner.clone(),
        take: call.query.take,
        ..ApplyQuery::default()
    };
    super::apply::validate_query(&query).map_err(ApiError::malformed)?;
    let body = call.body_tree()?;
    let (settings, bundle) = parse_rollout_body(body.clone()).map_err(ApiError::invalid)?;
    let deleted = match body.get("changes") {
        Some(changes) if query.owner.is_none() && !query.prune => {
            deletions::read_routes(changes, "/changes", &bundle)?
        }
        Some(changes) => deletions::read(changes, None, &bundle)?,
        None => Vec::new(),
    };
    drop(body);
    let bundle = authorize_bundle(&call, bundle).await?;
    let files = Files {
        bundle,
        deleted,
        settings,
        prune: query.prune,
        owner: query.owner,
        take: query.take,
        unchanged_since: call.query.unchanged_since,
        scope: caller().scope(),
        author: author(),
    };
    let control = call.control();
    let work = move || {
        let mut outcome = Outcome::default();
        let result = control.roll_out(&files, &mut outcome);
        Ok::<_, ApiError>((result, outcome, control.figures()))
    };
    let (result, outcome, stats) = run_blocking(work).await?;
    let applied = redacted(&caller(), result.map(|()| outcome.applied.clone()));
    let applied = applied.map_err(|error| ApiError::from(error).with_effects(outcome.effects()))?;
    let report = |rollout: &Arc<Rollout>| stats.report(rollout);
    Ok(json_response(&RolledOut {
        applied: applied_message(&applied),
        rollouts: outcome.rollouts.values().map(report).collect(),
        started: outcome.started.clone(),
        aborted: outcome.aborted.iter().map(report).collect(),
    }))
}

/// Converts a committed change into its API representation.
fn applied_message(applied: &dgate_control::Applied) -> Applied {
    let changes = applied.changes.iter().map(|change| Change {
        op: change.op.to_owned(),
        kind: change.key.kind.singular().to_owned(),
        key: change.key.path(),
        before: None,
        after: None,
        reverts: Vec::new(),
    });
    let warnings = applied.warnings.iter().map(|warning| {
        let finding = applied.access_finding_for(warning);
        finding.map_or_else(|| ChangeWarning::from(warning), ChangeWarning::from)
    });
    Applied {
        settings: None,
        revision: applied.revision,
        changes: changes.collect(),
        warnings: warnings.collect(),
    }
}

/// Rejects a bundle with resources outside the caller's namespaces, or a dry run that could reveal
/// a secret to a read-only caller.
async fn authorize_bundle<Q>(call: &Call<Q>, bundle: Bundle) -> ApiResult<Bundle> {
    let caller = caller();
    let control = call.control();
    run_blocking(move || {
        let state = control.state();
        let mut specs = bundle.iter().map(|(spec, _)| spec);
        caller.reject_secret_access(specs.clone(), &state, control.routes_in_code())?;
        specs.try_for_each(|spec| caller.require_visible(&spec.key()))?;
        ApiResult::Ok(bundle)
    })
    .await
}

fn take_field(node: &mut Node, name: &str) -> Option<Node> {
    let Value::Map(fields) = &mut node.value else {
        return None;
    };
    let at = fields.iter().position(|(key, _)| key.text == name)?;
    Some(fields.remove(at).1)
}

/// Reads the body of a new rollout, and reports all its errors.
fn parse_rollout_body(mut node: Node) -> Result<(Settings, Bundle), Vec<Diagnostic>> {
    let changes = take_field(&mut node, "changes");
    let (settings, mut errors) = match typed::<Settings>(&node) {
        Ok(settings) => (settings.clone(), settings.check()),
        Err(errors) => (Settings::default(), errors),
    };
    let missing = || {
        vec![Diagnostic::new(
            "",
            Span::NONE,
            "missing field `changes`: the resources to roll out, as for apply",
        )]
    };
    let changes = changes.ok_or_else(missing);
    match changes.and_then(|changes| read_bundle(&in_namespace(changes, &settings.namespace))) {
        Ok(mut bundle) if errors.is_empty() => {
            for (_, pointer) in &mut bundle {
                pointer.insert_str(0, "/changes");
            }
            return Ok((settings, bundle));
        }
        Ok(_) => {}
        Err(found) => errors.extend(found.into_iter().map(|error| error.below("/changes"))),
    }
    Err(errors)
}

pub(super) async fn list(call: Call<RolloutsQuery>) -> ApiResult {
    let control = call.control();
    let query = call.query;
    let (stats, state) =
        run_blocking(move || Ok::<_, ApiError>((control.figures(), control.state()))).await?;
    let older = state
        .rollouts()
        .range(..query.cursor.unwrap_or(u64::MAX))
        .rev();
    let namespace = query.namespace.as_ref();
    let caller = caller();
    let older = older.filter(|(_, r)| caller.can_read_namespace(&r.settings.namespace));
    let mut all = older.filter(|(_, r)| namespace.is_none_or(|name| *name == r.settings.namespace));
    let page: Vec<_> = all.by_ref().take(page_size(query.limit)).collect();
    let next = all.next().and(page.last()).map(|(id, _)| id.to_string());
    let items: Vec<_> = page
        .iter()
        .map(|(_, r)| stats.report(r).to_string())
        .collect();
    Ok(raw_page(&items, next, state.revision()))
}

pub(super) async fn get(call: Call) -> ApiResult {
    let control = call.control();
    let id = id(&call)?;
    let caller = caller();
    let read = move || {
        let stats = control.figures();
        find(&control, &caller, id).map(|rollout| stats.report(&rollout))
    };
    Ok(Json(run_blocking(read).await?).into_response())
}

/// Returns the live and candidate versions of a rollout's resources, without sensitive fields.
pub(super) async fn changes(call: Call) -> ApiResult {
    let control = call.control();
    let id = id(&call)?;
    let caller = caller();
    let read = move || -> ApiResult<RolloutChanges> {
        let rollout = find(&control, &caller, id)?;
        let changes = control.rollout_changes(&rollout);
        if changes.is_empty() && !rollout.is_active() {
            let detail = format!("rollout {id} has ended, and its candidate is no longer stored");
            return Err(ApiError::conflict("rollout_ended", detail));
        }
        Ok(RolloutChanges { changes })
    };
    Ok(json_response(&run_blocking(read).await?))
}

pub(super) async fn next(call: Call<StepQuery>) -> ApiResult {
    // Concurrent requests resolve to the same step, so only one of them advances the rollout.
    catch_up_if_consistent(&call.shared, call.query.step.is_none()).await?;
    let state = call.control().state();
    let current = state.rollouts().get(&id(&call)?).map_or(0, |r| r.step);
    let action = Action::Next {
        step: call.query.step.unwrap_or(current),
        baseline: None,
    };
    let query = WriteQuery {
        dry_run: call.query.dry_run,
        message: call.query.message.clone(),
    };
    apply_action(&call, &query, action).await
}

pub(super) async fn pause(call: Call<WriteQuery>) -> ApiResult {
    apply_action(&call, &call.query, Action::Pause).await
}

pub(super) async fn resume(call: Call<WriteQuery>) -> ApiResult {
    apply_action(&call, &call.query, Action::Resume).await
}

pub(super) async fn promote(call: Call<WriteQuery>) -> ApiResult {
    apply_action(&call, &call.query, Action::Promote).await
}

pub(super) async fn abort(call: Call<WriteQuery>) -> ApiResult {
    apply_action(&call, &call.query, Action::Abort).await
}

pub(super) async fn unknown_action(_: Call) -> ApiResult {
    let detail = "unknown action: use pause, resume, next, promote or abort";
    Err(ApiError::not_found(detail))
}

/// Applies an action and responds with the updated rollout.
async fn apply_action<Q>(call: &Call<Q>, query: &WriteQuery, action: Action) -> ApiResult {
    let control = call.control();
    let id = id(call)?;
    let caller = caller();
    let change = ChangeSet {
        author: author(),
        message: call.message(query.message.as_deref())?,
        ..ChangeSet::default()
    };
    let dry_run = query.dry_run;
    let work = move || {
        find(&control, &caller, id)?;
        let stats = control.figures();
        let state = control.state();
        let last = state
            .rollouts()
            .get(&id)
            .map(|rollout| stats.for_rollout(rollout));
        let options = Options {
            dry_run,
            ..Options::default()
        };
        let last = last.unwrap_or_default();
        let applied = redacted(
            &caller,
            control.steer_rollout_with(id, action, change, &last, options),
        )?;
        if dry_run {
            return Ok(dry_run_response(&applied));
        }
        let rollout = applied.state.rollouts().get(&id);
        let rollout = rollout.ok_or(Rejection::NoRollout(id))?;
        let mut json = stats.report(rollout);
        applied.add_warnings(&mut json);
        ApiResult::Ok(Json(json).into_response())
    };
    run_blocking(work).await
}

/// Parses the rollout ID from the request path.
pub(super) fn id<Q>(call: &Call<Q>) -> ApiResult<u64> {
    let id = call.parameter("id");
    id.parse()
        .map_err(|_| ApiError::not_found(format!("invalid rollout id `{id}`: expected a number")))
}

/// Finds a rollout and checks that the caller may access it. This may block while the node catches
/// up with the cluster.
pub(super) fn find(control: &Control, caller: &Caller, id: u64) -> ApiResult<Arc<Rollout>> {
    let is_known = control.state().rollouts().contains_key(&id);
    if !is_known && let Some(log) = control.ledger().log() {
        // Another node may have started it a moment ago.
        log.catch_up()?;
    }
    let found = control.state().rollouts().get(&id).cloned();
    let found = found.ok_or(Rejection::NoRollout(id))?;
    caller.require_namespace(&found.settings.namespace, format_args!("rollout {id}"))?;
    Ok(found)
}
