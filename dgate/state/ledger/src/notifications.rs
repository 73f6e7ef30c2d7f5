//! Maintains each rollout's queue of webhook notifications. An entry that changes a rollout's state
//! adds an event to its outbox, and a later entry removes the event after delivery.

use super::command::DeliveryReceipt;
use super::plan::{self, Deletions, HasDocuments};
use super::{Entry, PlannedChange, Rejection};
use dgate_model::resource::State;
use dgate_model::resource::rollout::{Outbox, Rollout};

/// Queues an event for each rollout whose state the plan changes. A new rollout's webhook is moved
/// to its outbox, because the Admin API exposes the settings.
pub(super) fn queue_events(
    current: &State,
    mut planned: PlannedChange,
) -> Result<PlannedChange, Rejection> {
    let Some(next) = &mut planned.next_state else {
        return Ok(planned);
    };
    let before = |rollout: &Rollout| current.rollouts().get(&rollout.id).map(|old| &**old);
    let changed: Vec<Rollout> = next
        .rollouts()
        .values()
        .filter(|rollout| rollout.outbox.is_some() || rollout.settings.notify.is_some())
        .filter(|rollout| before(rollout).is_none_or(|old| !old.has_same_state(rollout)))
        .map(|rollout| Rollout::clone(rollout))
        .collect();
    for mut rollout in changed {
        let mut outbox = match rollout.settings.notify.take() {
            Some(notify) => {
                let webhook = notify.resolved(current, &rollout.settings.namespace);
                Outbox::new(webhook.map_err(Rejection::Invalid)?)
            }
            None => rollout.outbox.take().unwrap_or_default(),
        };
        outbox.add(before(&rollout), &rollout);
        rollout.outbox = Some(outbox);
        next.put_rollout(rollout);
    }
    Ok(planned)
}

/// Plans the removal of a delivered or abandoned event. This needs no compilation, so it works even
/// if the state does not compile.
pub(super) fn settle(
    current: &State,
    entry: Entry,
    receipt: DeliveryReceipt,
    has_documents: HasDocuments<'_>,
) -> Result<PlannedChange, Rejection> {
    let id = receipt.rollout;
    let rollout = current.rollouts().get(&id);
    let mut rollout = Rollout::clone(rollout.ok_or(Rejection::NoRollout(id))?);
    let mut outbox = rollout.outbox.take().unwrap_or_default();
    if !outbox.settle(receipt.sequence, receipt.delivered) {
        let reason = format!("the notification of rollout {id} is no longer pending");
        return Err(Rejection::Precondition(reason));
    }
    if !rollout.is_active() && outbox.pending.is_empty() {
        outbox.webhook = None;
    }
    rollout.outbox = Some(outbox);
    let mut planned = plan::plan(current, entry, Deletions::Checked, has_documents)?;
    let next = planned.next_state.get_or_insert_with(|| current.clone());
    next.put_rollout(rollout);
    Ok(planned)
}
