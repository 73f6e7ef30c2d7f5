//! The service that checks each request against a [`Budget`] and charges its usage.
//!
//! It locates the client's account, reloads it from Redis if necessary, and compares its usage with
//! the client's limit (the `Allowance`). A request limit then reserves one request (a
//! `BudgetReservation`), which can be released if a later plugin rejects the request. A token or
//! cost limit reserves an estimate (a `CallReservation`) until the response reports its usage.

use super::Budget;
use super::accounts::AccountRef;
use super::allowance::Allowance;
use super::hold::BudgetReservation;
use super::lookup::AccountLocator;
use super::running::CallReservation;
use crate::config::{Count, MAX_AMOUNT};
use crate::gcra::Verdict;
use dgate_core::consumer::IdentitySource;
use dgate_core::exchange::{TokenUsage, UsagePayer, is_free_of_tokens};
use dgate_core::pipeline::Answer;
use dgate_core::quota::AccountOwner;
use dgate_core::reply::is_relayed_error;
use dgate_core::{BoxError, BoxFuture, Error, ErrorKind, Exchange, Pipeline, Request, Response};
use http::Method;
use parking_lot::Mutex;
use std::sync::{Arc, Weak};

type ResponseFuture = BoxFuture<Result<Response, BoxError>>;

/// Enforces a [`Budget`] in front of an inner pipeline.
#[derive(Clone)]
pub(crate) struct BudgetService {
    pub(crate) budget: Arc<Budget>,
    pub(crate) inner: Pipeline,
}

impl Answer for BudgetService {
    fn answer(&self, mut req: Request) -> ResponseFuture {
        self.answer_in(Exchange::ensure(&mut req), req)
    }

    fn answer_in(&self, ctx: Exchange, req: Request) -> ResponseFuture {
        // A request that the gateway repeats internally counts only once, but consumes LLM tokens
        // each time.
        let is_counted =
            self.budget.config.count == Count::Requests && dgate_core::hook::is_repeated(&req);
        if ctx.is_shadow() || is_counted {
            return self.inner.answer_in(ctx, req);
        }
        let stale = self.budget.refresh_former(&ctx, req.headers());
        if stale.is_empty() {
            return self.locate(ctx, req);
        }
        let this = self.clone();
        Box::pin(async move {
            for refresh in stale {
                refresh.await;
            }
            this.locate(ctx, req).await
        })
    }
}

impl BudgetService {
    /// Finds the request's account, and counts the request in it.
    fn locate(&self, ctx: Exchange, req: Request) -> ResponseFuture {
        let budget = &self.budget;
        let accounts = &budget.accounts;
        let allowance = budget.allowance(&ctx);
        let locator = budget.locator(allowance, &ctx, req.headers());
        // Remember the client for the Admin API, unless it is a consumer that can be listed from
        // the configuration.
        if accounts
            .consumer(&ctx)
            .is_none_or(|consumer| consumer.source != IdentitySource::Declared)
        {
            budget.holders.record(
                budget.id,
                &budget.config,
                locator.original.key,
                allowance,
                &ctx,
                req.headers(),
            );
        }
        let account = accounts.account(locator);
        let Some(refresh) = accounts.refresh(locator, account) else {
            return self.count(locator, account, allowance, ctx, req);
        };
        let this = self.clone();
        Box::pin(async move {
            refresh.await;
            let account = this.budget.accounts.account(locator);
            this.count(locator, account, allowance, ctx, req).await
        })
    }

    /// Counts the request in its account, and enforces the verdict.
    fn count(
        &self,
        locator: AccountLocator,
        account: AccountRef,
        mut allowance: Allowance,
        ctx: Exchange,
        req: Request,
    ) -> ResponseFuture {
        let budget = &self.budget;
        if let Some(meter) = &budget.accounts.meter
            && !meter.has_capacity_for(account.key)
            && budget.accounts.consumer(&ctx).is_some()
        {
            if !budget.config.enforce {
                return self.inner.answer_in(ctx, req);
            }
            let detail = "the gateway has reached its limit of quota accounts: try again later";
            return reject(Error::new(ErrorKind::Overloaded).with_detail(detail));
        }
        // Preserve the usage from before a configuration change.
        let carryover =
            budget
                .accounts
                .carryover(locator, account, allowance.burst, &ctx, req.headers());
        let account = budget.accounts.apply_carryover(account, &carryover);
        allowance.excess_rate = carryover.excess_rate;
        if budget.config.count != Count::Requests {
            return self.count_tokens(locator, account, allowance, ctx, req);
        }
        let (verdict, hold) = BudgetReservation::reserve(budget, account, allowance, &ctx);
        let Some(mut hold) = hold else {
            return self.enforce(allowance, verdict, None, ctx, req);
        };
        // Account replication lags, so a cluster-wide window also takes a token from a shared
        // bucket.
        let tiers = budget.tiers.as_ref();
        let Some(leases) = tiers.and_then(|tiers| tiers.leases(&budget.config, allowance)) else {
            return self.enforce(allowance, verdict, Some(hold), ctx, req);
        };
        // A reset changes some bits of the account key. Apply the same change to the lease key, so
        // that the consumer also gets a fresh cluster-wide bucket.
        let reset_bits = locator.original.key ^ account.key;
        let lease_key = budget
            .accounts
            .keys
            .shared(&leases.name, &ctx, req.headers())
            ^ reset_bits;
        let this = self.clone();
        Box::pin(async move {
            // Use the stricter of the local and cluster verdicts.
            let verdict = match hold.take_lease(leases, lease_key).await {
                Some(leased) if !leased.allowed() || leased.remaining < verdict.remaining => leased,
                _ => verdict,
            };
            this.enforce(allowance, verdict, Some(hold), ctx, req).await
        })
    }

    /// Checks a token or cost budget, and arranges to charge it when the response reports its
    /// usage.
    fn count_tokens(
        &self,
        locator: AccountLocator,
        account: AccountRef,
        allowance: Allowance,
        ctx: Exchange,
        req: Request,
    ) -> ResponseFuture {
        let budget = &self.budget;
        let passed_budgets = ctx.vars().get_or_insert_default::<PassedBudgets>().clone();
        passed_budgets.add(account, budget.clone());
        let mut payer = Payer {
            budget: budget.clone(),
            account,
            allowance,
            plan: budget.config.plan(&ctx).map(|plan| plan.name.clone()),
            owner: budget.accounts.owner(&ctx),
            reservation: Weak::new(),
            passed_budgets,
        };
        let is_free = !ctx.may_use_tokens(&req) || is_free_of_tokens(&req);
        // A WebSocket is never charged, so it needs no reservation.
        if !is_free && req.method() == Method::POST && budget.config.enforce {
            let this = self.clone();
            return Box::pin(async move {
                let (verdict, reservation) =
                    CallReservation::acquire(&this.budget, locator, account, allowance, &ctx)
                        .await?;
                payer.reservation = Arc::downgrade(&reservation);
                ctx.add_usage_payer(Arc::new(payer));
                let mut response = this.forward(allowance, verdict, None, ctx, req).await?;
                dgate_core::body::hold(&mut response, reservation);
                Ok(response)
            });
        }
        let verdict = allowance.check_usage(budget.accounts.spent(account), 0.0);
        if !is_free && let Some(error) = self.rejection(allowance, verdict, &ctx) {
            return reject(error);
        }
        // Register the payer even for a free request, because a module may call a model for it.
        ctx.add_usage_payer(Arc::new(payer));
        self.forward(allowance, verdict, None, ctx, req)
    }

    fn enforce(
        &self,
        allowance: Allowance,
        verdict: Verdict,
        hold: Option<BudgetReservation>,
        ctx: Exchange,
        req: Request,
    ) -> ResponseFuture {
        match self.rejection(allowance, verdict, &ctx) {
            Some(error) => reject(error),
            None => self.forward(allowance, verdict, hold, ctx, req),
        }
    }

    /// The error for a request above the limit. With `enforce: false`, the request is only
    /// reported.
    fn rejection(&self, allowance: Allowance, verdict: Verdict, ctx: &Exchange) -> Option<Error> {
        if verdict.allowed() {
            return None;
        }
        if let Some(overage) = &self.budget.overage {
            overage.record(ctx);
            return None;
        }
        Some(self.budget.limit_error(allowance, verdict))
    }

    fn forward(
        &self,
        allowance: Allowance,
        verdict: Verdict,
        hold: Option<BudgetReservation>,
        ctx: Exchange,
        req: Request,
    ) -> ResponseFuture {
        let budget = self.budget.clone();
        let pending = self.inner.answer_in(ctx, req);
        Box::pin(async move {
            let mut response = match hold {
                Some(hold) => hold.await_and_charge(pending).await?,
                None => pending.await?,
            };
            if !is_relayed_error(&response) {
                budget.add_headers(allowance, verdict, &mut response);
            }
            Ok(response)
        })
    }
}

fn reject(error: Error) -> ResponseFuture {
    Box::pin(std::future::ready(Err(error.into())))
}

/// An exchange variable with the budgets that a request has passed. The exchange charges only one
/// payer for each account, so that payer must also cover the other services of a `zone`.
#[derive(Clone, Default)]
struct PassedBudgets(Arc<Mutex<Vec<PassedBudget>>>);

struct PassedBudget {
    account_key: u128,
    budget: Arc<Budget>,
}

impl PassedBudgets {
    fn add(&self, account: AccountRef, budget: Arc<Budget>) {
        self.0.lock().push(PassedBudget {
            account_key: account.key,
            budget,
        });
    }

    /// Whether any of the budgets charges `account` for calls to `service`.
    fn charges(&self, account: AccountRef, service: Option<&str>) -> bool {
        self.0.lock().iter().any(|passed| {
            passed.account_key == account.key && passed.budget.applies_to_service(service)
        })
    }
}

/// Charges one request's tokens or cost to its account.
struct Payer {
    budget: Arc<Budget>,
    account: AccountRef,
    allowance: Allowance,
    plan: Option<Arc<str>>,
    owner: AccountOwner,
    /// Weak, because the exchange can outlive its calls.
    reservation: Weak<CallReservation>,
    passed_budgets: PassedBudgets,
}

impl UsagePayer for Payer {
    fn account(&self) -> u128 {
        self.account.key
    }

    fn charge(&self, usage: TokenUsage, service: Option<&str>) {
        let amount = match self.budget.config.count {
            Count::Cost => usage.cost,
            _ => usage.tokens() as f64,
        };
        if !self.passed_budgets.charges(self.account, service) {
            return;
        }
        if let Some(reservation) = self.reservation.upgrade() {
            reservation.record_charge(amount);
        }
        if amount > 0.0 {
            let accounts = &self.budget.accounts;
            accounts.charge(
                self.account,
                amount.min(MAX_AMOUNT),
                self.allowance.limit,
                self.plan.as_ref(),
                &|| self.owner.clone(),
            );
        }
    }

    fn reservation(&self) -> Option<Arc<dyn Send + Sync>> {
        Some(self.reservation.upgrade()?)
    }

    fn limits(&self, service: Option<&str>) -> bool {
        self.budget.config.enforce
            && self.budget.applies_to_service(service)
            && !self.allowance.is_unlimited()
    }

    fn refusal(&self, service: Option<&str>) -> Option<Error> {
        if !self.budget.config.enforce || !self.budget.applies_to_service(service) {
            return None;
        }
        // Earlier calls of this request may have spent the budget.
        let verdict = self
            .allowance
            .check_usage(self.budget.accounts.spent(self.account), 0.0);
        if verdict.allowed() {
            return None;
        }
        Some(self.budget.limit_error(self.allowance, verdict))
    }
}
