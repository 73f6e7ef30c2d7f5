//! Reserves quota for a request that a later plugin may still reject. A [`BudgetReservation`]
//! immediately lowers the remaining allowance on this node, and is later either charged or
//! released.
//!
//! A *quota* is a limit per calendar `period`, and a *window* is a continuously refilling limit. An
//! *entry* is one configured `rate-limit` plugin. A request can reach an entry several times if a
//! module makes several upstream calls.

use super::Budget;
use super::accounts::AccountRef;
use super::allowance::Allowance;
use crate::gcra::{SHARDS, Verdict};
use crate::lease::{Decision, Leases};
use dgate_core::reply::{CallOutcome, EndedBy};
use dgate_core::{BoxError, BoxFuture, ErrorKind, Exchange, Response};
use http::StatusCode;
use parking_lot::{Mutex, MutexGuard};
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::future::poll_fn;
use std::sync::Arc;

type Outcome = Result<Response, BoxError>;

/// The number of open holds per account, for all budgets of a node. Its locks make admission exact
/// across workers.
#[derive(Debug)]
pub(super) struct OpenHolds(Box<[Mutex<BTreeMap<u128, u32>>]>);

impl OpenHolds {
    pub(super) fn new() -> Self {
        Self((0..SHARDS).map(|_| Mutex::default()).collect())
    }

    fn shard(&self, key: u128) -> MutexGuard<'_, BTreeMap<u128, u32>> {
        self.0[key as usize % SHARDS].lock()
    }
}

/// An exchange variable that lists the accounts in which the request was already counted, and by
/// which plugin entries.
#[derive(Clone, Default)]
struct CountedAccounts(Vec<CountedAccount>);

#[derive(Clone)]
struct CountedAccount {
    key: u128,
    budget: Arc<Budget>,
    is_charged: bool,
}

impl CountedAccount {
    fn belongs_to(&self, key: u128, budget: &Arc<Budget>) -> bool {
        self.key == key && Arc::ptr_eq(&self.budget, budget)
    }
}

impl CountedAccounts {
    /// Whether the request was already counted in this account. Entries that share an account count
    /// a request once. If a module repeats a call through the same entry, a window counts it again,
    /// but a quota does not.
    fn is_already_counted(&self, key: u128, budget: &Arc<Budget>) -> bool {
        let is_quota = budget.config.period.is_some();
        self.0.iter().any(|counted| {
            // Layers that were created outside a gateway have the same keys, but separate accounts.
            let is_same_account =
                counted.key == key && Arc::ptr_eq(&counted.budget.holds, &budget.holds);
            is_same_account && (is_quota || !Arc::ptr_eq(&counted.budget, budget))
        })
    }

    /// The number of this entry's holds that concurrent calls still have open.
    fn open_holds(&self, key: u128, budget: &Arc<Budget>) -> usize {
        self.0
            .iter()
            .filter(|counted| counted.belongs_to(key, budget) && !counted.is_charged)
            .count()
    }

    /// Closes one of the entry's holds, and returns whether another one was charged before.
    fn close(&mut self, key: u128, budget: &Arc<Budget>, is_charged: bool) -> bool {
        let was_charged = self
            .0
            .iter()
            .any(|counted| counted.belongs_to(key, budget) && counted.is_charged);
        let open = self
            .0
            .iter()
            .position(|counted| counted.belongs_to(key, budget) && !counted.is_charged);
        match open {
            Some(position) if is_charged => self.0[position].is_charged = true,
            Some(position) => drop(self.0.remove(position)),
            None => {}
        }
        was_charged
    }
}

/// A reservation of one request in an account.
pub(super) struct BudgetReservation {
    budget: Arc<Budget>,
    ctx: Exchange,
    account: AccountRef,
    limit: f64,
    /// The leases and key from which the request took a cluster-wide token.
    lease: Option<(Arc<Leases>, u128)>,
    is_open: bool,
}

impl BudgetReservation {
    /// Checks the limit and places a hold, unless the request is rejected or was already counted.
    pub(super) fn reserve(
        budget: &Arc<Budget>,
        account: AccountRef,
        allowance: Allowance,
        ctx: &Exchange,
    ) -> (Verdict, Option<Self>) {
        let mut vars = ctx.vars();
        let counted = vars.get_or_insert_default::<CountedAccounts>();
        let mut holds = budget.holds.shard(account.key);
        let entry = holds.entry(account.key);
        let mut spent = budget.accounts.spent(account);
        if let Entry::Occupied(open) = &entry {
            spent += f64::from(*open.get());
        }
        if counted.is_already_counted(account.key, budget) {
            // The request is already included in `spent`, so exclude it before checking the limit.
            let open_holds = counted.open_holds(account.key, budget);
            if open_holds == 0 {
                return (allowance.check_usage((spent - 1.0).max(0.0), 1.0), None);
            }
            // The concurrent calls may be rejected, so this one needs a hold too. Only one is
            // charged.
            spent = (spent - open_holds as f64).max(0.0);
        }
        let verdict = allowance.check_usage(spent, 1.0);
        let bills_overage = budget.config.period.is_some() && !budget.config.enforce;
        if !verdict.allowed() && !bills_overage {
            return (verdict, None);
        }
        *entry.or_default() += 1;
        drop(holds);
        counted.0.push(CountedAccount {
            key: account.key,
            budget: budget.clone(),
            is_charged: false,
        });
        let hold = Self {
            budget: budget.clone(),
            ctx: ctx.clone(),
            account,
            limit: allowance.limit,
            lease: None,
            is_open: true,
        };
        (verdict, Some(hold))
    }

    /// Takes a cluster-wide token, or releases the hold if none is available. Returns `None` if the
    /// cluster has stopped.
    pub(super) async fn take_lease(&mut self, leases: Arc<Leases>, key: u128) -> Option<Verdict> {
        let verdict = match leases.take(|_| key) {
            Decision::Now(verdict) => verdict,
            Decision::Later(pending) => pending.await.ok()?,
        };
        if verdict.allowed() {
            self.lease = Some((leases, key));
        } else {
            self.close(false);
        }
        Some(verdict)
    }

    /// Awaits the response. The request is charged as soon as it is forwarded, so that other nodes
    /// see slow requests promptly.
    pub(super) async fn await_and_charge(mut self, mut response: BoxFuture<Outcome>) -> Outcome {
        // Only quotas and long per-consumer windows release holds. Other limits charge immediately.
        if !self.is_quota() && !self.is_long_consumer_window() {
            self.close(true);
        }
        let outcome = poll_fn(|cx| {
            let progress = response.as_mut().poll(cx);
            if self.ctx.has_reached_upstream() {
                self.close(true);
            }
            progress
        })
        .await;
        if self.is_open {
            let is_charged = self.is_chargeable(&outcome);
            self.close(is_charged);
        }
        outcome
    }

    fn is_quota(&self) -> bool {
        self.budget.config.period.is_some()
    }

    fn is_long_consumer_window(&self) -> bool {
        self.budget.config.has_long_window() && self.budget.accounts.consumer(&self.ctx).is_some()
    }

    /// Whether a request counts although no upstream has received it.
    fn is_chargeable(&self, outcome: &Outcome) -> bool {
        let accounts = &self.budget.accounts;
        match Rejection::from_outcome(outcome, &self.ctx) {
            None => true,
            Some(Rejection::Limit) => false,
            // A window may be meant to throttle brute-force attacks, so it counts all other
            // failures.
            Some(_) if !self.is_quota() => true,
            // Charge failed authentication only to per-client accounts, so that it cannot drain a
            // consumer's quota or a shared one.
            Some(Rejection::Authentication) => {
                accounts.consumer(&self.ctx).is_none() && !accounts.is_shared_by_clients()
            }
            Some(Rejection::Other) => false,
        }
    }

    /// Charges or releases the hold. Only the first call takes effect.
    fn close(&mut self, is_charged: bool) {
        if !std::mem::take(&mut self.is_open) {
            return;
        }
        let key = self.account.key;
        let accounts = &self.budget.accounts;
        let was_charged = self
            .ctx
            .vars()
            .get_or_insert_default::<CountedAccounts>()
            .close(key, &self.budget, is_charged);
        let is_charged = is_charged && !(was_charged && self.is_quota());
        let plan = self.budget.config.plan(&self.ctx).map(|plan| plan.name);
        let mut holds = self.budget.holds.shard(key);
        if is_charged {
            accounts.charge(self.account, 1.0, self.limit, plan, &|| {
                accounts.owner(&self.ctx)
            });
        }
        if let Entry::Occupied(mut open) = holds.entry(key) {
            *open.get_mut() -= 1;
            if *open.get() == 0 {
                open.remove();
            }
        }
        drop(holds);
        if is_charged {
            return;
        }
        if let Some((leases, lease_key)) = &self.lease {
            leases.release(*lease_key);
        }
    }
}

/// A client that disconnects still pays for work that has started.
impl Drop for BudgetReservation {
    fn drop(&mut self) {
        if self.is_open {
            let has_started = self.ctx.has_reached_handler() || self.ctx.has_reached_upstream();
            let is_charged = has_started || !self.is_quota();
            self.close(is_charged);
        }
    }
}

/// Why the gateway itself has rejected a request.
enum Rejection {
    Limit,
    Authentication,
    Other,
}

impl Rejection {
    /// `None` if the request was served, even if that failed.
    fn from_outcome(outcome: &Outcome, ctx: &Exchange) -> Option<Self> {
        let ending = CallOutcome::from_result(ctx, outcome);
        let status = outcome.as_ref().ok().map(Response::status);
        if matches!(ending.by, EndedBy::Upstream | EndedBy::Handler)
            || status.is_some_and(|status| status.is_success())
        {
            return None;
        }
        // A plugin that sends its own response gives no reason other than the status.
        Some(match (ending.error, status) {
            (Some(ErrorKind::RateLimited | ErrorKind::Overloaded), _)
            | (None, Some(StatusCode::TOO_MANY_REQUESTS)) => Self::Limit,
            (Some(ErrorKind::Unauthorized), _) | (None, Some(StatusCode::UNAUTHORIZED)) => {
                Self::Authentication
            }
            // The work was done if a module fails while it processes a handler's response.
            (Some(ErrorKind::Module | ErrorKind::ModuleLimit), _) if ctx.has_reached_handler() => {
                return None;
            }
            _ => Self::Other,
        })
    }
}
