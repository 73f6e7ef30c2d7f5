//! The endpoints for rollouts: start, apply, list, read and steer.

use crate::admin::auth::author;
use crate::admin::blocking::{caught_up, change_by, off_the_runtime};
use crate::admin::call::{Answer, Call, raw_page};
use crate::admin::messages::{PruneQuery, RolloutsQuery, StepQuery, page_size};
use crate::admin::problem::Refusal;
use crate::config::{Diagnostic, Node, Span, Value, typed};
use crate::control::pipeline::{Files, Outcome};
use crate::control::{AllFigures, ChangeSet, Control, Rejection};
use crate::ledger::rollouts::Action;
use crate::resource::rollout::{Rollout, Settings};
use crate::resource::{Bundle, Key, Kind, read_bundle};
use axum::Json;
use axum::response::IntoResponse;
use http::{StatusCode, header};
use serde_json::json;
use std::collections::BTreeMap;
use std::sync::Arc;

pub(super) async fn start(call: Call) -> Answer {
    let (settings, bundle) = read(call.node()?).map_err(Refusal::invalid)?;
    let change = ChangeSet {
        author: author(),
        ..ChangeSet::bundle(bundle)
    };
    let applied = change_by(&call.shared, |control| {
        control.start_rollout(change, settings)
    })
    .await?;
    let started = applied.state.rollouts().last_key_value();
    let (id, rollout) = started.ok_or(Rejection::Unconfirmed)?;
    let mut json = AllFigures::default().report(rollout);
    applied.add_warnings(&mut json);
    let location = [(header::LOCATION, format!("/api/v1/rollout/{id}"))];
    Ok((StatusCode::CREATED, location, Json(json)).into_response())
}

pub(super) async fn apply(call: Call<PruneQuery>) -> Answer {
    let (settings, bundle) = read(call.node()?).map_err(Refusal::invalid)?;
    let files = Files {
        bundle,
        settings,
        prune: call.query.prune,
        author: author(),
    };
    let control = call.control();
    let work = move || {
        let mut outcome = Outcome::default();
        let result = control.roll_out(&files, &mut outcome);
        Ok::<_, Refusal>((result, outcome, control.figures()))
    };
    let (result, outcome, figures) = off_the_runtime(work).await?;
    result.map_err(|error| Refusal::from(error).after(outcome.effects()))?;
    let report = |rollout: &Arc<Rollout>| figures.report(rollout);
    let mut json = outcome.applied.to_json();
    json["rollouts"] = outcome.rollouts.values().map(report).collect();
    json["started"] = json!(outcome.started);
    json["aborted"] = outcome.aborted.iter().map(report).collect();
    Ok(Json(json).into_response())
}

/// Reads the body of a new rollout, and reports all its errors.
fn read(mut node: Node) -> Result<(Settings, Bundle), Vec<Diagnostic>> {
    let mut changes = None;
    if let Value::Map(fields) = &mut node.value {
        let at = fields.iter().position(|(key, _)| key.text == "changes");
        changes = at.map(|at| fields.remove(at).1);
    }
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

/// Sets the namespace of the resources that have none.
fn in_namespace(mut bundle: Node, namespace: &str) -> Node {
    if let Value::Map(lists) = &mut bundle.value {
        for (_, list) in lists
            .iter_mut()
            .filter(|(kind, _)| kind.text != Kind::Namespace.plural())
        {
            let Value::List(items) = &mut list.value else {
                continue;
            };
            for item in items {
                if matches!(item.value, Value::Map(_)) && item.get("namespace").is_none() {
                    item.set(
                        &["namespace"],
                        Node::new(Value::String(namespace.to_owned())),
                    );
                }
            }
        }
    }
    bundle
}

pub(super) async fn list(call: Call<RolloutsQuery>) -> Answer {
    let (control, query) = (call.control(), call.query);
    let (figures, state) =
        off_the_runtime(move || Ok::<_, Refusal>((control.figures(), control.state()))).await?;
    let older = state
        .rollouts()
        .range(..query.cursor.unwrap_or(u64::MAX))
        .rev();
    let namespace = query.namespace.as_ref();
    let mut all = older.filter(|(_, r)| namespace.is_none_or(|name| *name == r.settings.namespace));
    let page: Vec<_> = all.by_ref().take(page_size(query.limit)).collect();
    let next = all.next().and(page.last()).map(|(id, _)| id.to_string());
    let items: Vec<_> = (page.iter())
        .map(|(_, r)| figures.report(r).to_string())
        .collect();
    Ok(raw_page(&items, next, state.revision()))
}

pub(super) async fn get(call: Call) -> Answer {
    let (control, id) = (call.control(), id(&call)?);
    let read = move || {
        let figures = control.figures();
        find(&control, id).map(|rollout| figures.report(&rollout))
    };
    Ok(Json(off_the_runtime(read).await?).into_response())
}

/// The resources of a rollout in both versions, without sensitive fields.
pub(super) async fn changes(call: Call) -> Answer {
    let (control, id) = (call.control(), id(&call)?);
    let read = move || -> Answer<serde_json::Value> {
        let (rollout, live) = (find(&control, id)?, control.state());
        if !rollout.is_active() {
            let detail = format!("rollout {id} has ended, and its candidate is no longer stored");
            return Err(Refusal::conflict("rollout_ended", detail));
        }
        let candidate = rollout.candidate.0.iter();
        let candidate: BTreeMap<_, _> = candidate.map(|spec| (spec.key(), spec)).collect();
        let both = |key: Key| {
            let before = live.get(&key).map(|stored| stored.spec.to_json());
            let after = candidate.get(&key).map(|spec| spec.to_json());
            json!({"kind": key.kind.singular(), "key": key.path(), "before": before, "after": after})
        };
        Ok(json!({"changes": rollout.keys().map(both).collect::<Vec<_>>()}))
    };
    Ok(Json(off_the_runtime(read).await?).into_response())
}

pub(super) async fn next(call: Call<StepQuery>) -> Answer {
    // Requests that arrive at the same time name the same step, so only one of them ends it.
    caught_up(&call.shared, call.query.step.is_none()).await?;
    let state = call.control().state();
    let current = state.rollouts().get(&id(&call)?).map_or(0, |r| r.step);
    let action = Action::Next {
        step: call.query.step.unwrap_or(current),
        baseline: None,
    };
    steer(call, action).await
}

pub(super) async fn pause(call: Call) -> Answer {
    steer(call, Action::Pause).await
}

pub(super) async fn resume(call: Call) -> Answer {
    steer(call, Action::Resume).await
}

pub(super) async fn promote(call: Call) -> Answer {
    steer(call, Action::Promote).await
}

pub(super) async fn abort(call: Call) -> Answer {
    steer(call, Action::Abort).await
}

pub(super) async fn unknown_action(_: Call) -> Answer {
    let detail = "unknown action: use pause, resume, next, promote or abort";
    Err(Refusal::not_found(detail))
}

/// Responds with the rollout after an action.
async fn steer<Q>(call: Call<Q>, action: Action) -> Answer {
    let (control, id, author) = (call.control(), id(&call)?, author());
    let work = move || {
        let (figures, state) = (control.figures(), control.state());
        let last = state.rollouts().get(&id).map(|rollout| figures.of(rollout));
        let applied = control.steer_rollout(id, action, &author, &last.unwrap_or_default())?;
        let rollout = applied.state.rollouts().get(&id);
        Ok::<_, Rejection>(figures.report(rollout.ok_or(Rejection::NoRollout(id))?))
    };
    Ok(Json(off_the_runtime(work).await?).into_response())
}

/// The id in the path.
pub(super) fn id<Q>(call: &Call<Q>) -> Answer<u64> {
    let id = call.parameter("id");
    let invalid = |_| Refusal::not_found(format!("invalid rollout id `{id}`: expected a number"));
    id.parse().map_err(invalid)
}

/// Finds a rollout. This may wait for the cluster.
pub(super) fn find(control: &Control, id: u64) -> Result<Arc<Rollout>, Rejection> {
    let is_known = control.state().rollouts().contains_key(&id);
    if let Some(log) = control.ledger().log().filter(|_| !is_known) {
        // Another node may have started it a moment ago.
        log.catch_up()?;
    }
    let found = control.state().rollouts().get(&id).cloned();
    found.ok_or(Rejection::NoRollout(id))
}
