//! Reads a consumer's quota usage for `dgate/usage`, from the same views as `GET /api/v1/budgets`.

use dgate_core::consumer::IdentitySource;
use dgate_core::exchange::Identity;
use dgate_core::internal::quota::CalendarPeriod;
use dgate_core::plugin::BudgetAccount;
use dgate_core::quota::UNLIMITED;
use dgate_js::{QuotaUsage, StoreError};
use dgate_model::resource::{Kind, MissingResource};
use dgate_snapshot::Snapshot;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Returns the usage of the namespace's quotas and the global ones, sorted by their location.
pub(crate) async fn read(
    snapshot: &Snapshot,
    namespace: &str,
    consumer: Identity,
) -> Result<Vec<QuotaUsage>, StoreError> {
    let account =
        BudgetAccount::Consumer(namespace.into(), resolve(snapshot, namespace, consumer)?);
    // The map removes duplicates, because several plugin entries can share a zone.
    let mut quotas = BTreeMap::new();
    for (owner, view) in snapshot.budgets() {
        if owner.is_some_and(|owner| owner != namespace) {
            continue;
        }
        let terms = view.terms();
        if let (Some(period), "consumer") = (view.period(), terms.by) {
            let budget = match &*terms.place {
                "" if owner.is_some() => "namespace",
                "" => "global",
                place => place,
            };
            quotas.insert((budget.to_owned(), period, terms.id), view);
        }
    }
    let now = u64::try_from(dgate_ledger::clock::now().unix_timestamp()).unwrap_or_default();
    let mut usage = Vec::new();
    for ((budget, period, _), view) in quotas {
        let balance = view.clone().balance(account.clone()).await;
        usage.push(QuotaUsage {
            budget,
            count: view.terms().count,
            period: period.as_str(),
            used: balance.spent,
            limit: (balance.limit < UNLIMITED).then_some(balance.limit),
            limit_from: view.limit_field().map(str::to_owned),
            has_plans: view.has_plans(),
            plan: view.plan(&account),
            enforced: view.is_enforced(),
            resets_at: CalendarPeriod::containing(period, now).end * 1000,
        });
    }
    Ok(usage)
}

/// Looks up a declared consumer, whose account also depends on when it was created.
fn resolve(
    snapshot: &Snapshot,
    namespace: &str,
    consumer: Identity,
) -> Result<Arc<Identity>, StoreError> {
    if consumer.source != IdentitySource::Declared {
        return Ok(Arc::new(consumer));
    }
    let consumers = snapshot.consumers(namespace);
    let declared = consumers.and_then(|all| all.by_name(&consumer.name));
    declared.cloned().ok_or_else(|| {
        let missing = MissingResource::new(Kind::Consumer, namespace, &consumer.name);
        StoreError::new("not_found", missing.to_string())
    })
}
