//! The path of a request through a [`Budget`].

use super::Budget;
use super::accounts::AccountRef;
use super::allowance::Allowance;
use super::book::AccountAddress;
use super::hold::Hold;
use crate::config::{Count, MAX_AMOUNT};
use crate::gcra::Verdict;
use dgate_core::consumer::IdentitySource;
use dgate_core::exchange::{TokenUsage, UsagePayer};
use dgate_core::pipeline::Answer;
use dgate_core::quota::AccountOwner;
use dgate_core::reply::is_relayed_error;
use dgate_core::{BoxError, BoxFuture, Error, ErrorKind, Exchange, Pipeline, Request, Response};
use std::sync::Arc;

type ResponseFuture = BoxFuture<Result<Response, BoxError>>;

/// A [`Budget`] in a stack.
#[derive(Clone)]
pub(crate) struct Budgeted {
    pub(crate) budget: Arc<Budget>,
    pub(crate) inner: Pipeline,
}

impl Answer for Budgeted {
    fn answer(&self, mut req: Request) -> ResponseFuture {
        self.answer_in(Exchange::ensure(&mut req), req)
    }

    fn answer_in(&self, ctx: Exchange, req: Request) -> ResponseFuture {
        // A repeated request spends tokens again.
        let is_counted =
            self.budget.config.count == Count::Requests && dgate_core::hook::is_repeated(&req);
        if ctx.is_shadow() || is_counted {
            return self.inner.answer_in(ctx, req);
        }
        let budget = &self.budget;
        let book = &budget.book;
        let allowance = budget.allowance(&ctx);
        let address = book.address(allowance, &ctx, req.headers());
        // The configuration already lists declared consumers.
        if book
            .consumer(&ctx)
            .is_none_or(|consumer| consumer.source != IdentitySource::Declared)
        {
            budget.holders.note(
                budget.id,
                &budget.config.by,
                address.original.key,
                allowance,
                &ctx,
                req.headers(),
            );
        }
        let account = book.account(address);
        let Some(refresh) = book.refresh(address, account) else {
            return self.count(address, account, allowance, ctx, req);
        };
        let this = self.clone();
        Box::pin(async move {
            refresh.await;
            let account = this.budget.book.account(address);
            this.count(address, account, allowance, ctx, req).await
        })
    }
}

impl Budgeted {
    /// Counts the request in its account, and enforces the verdict.
    fn count(
        &self,
        address: AccountAddress,
        account: AccountRef,
        mut allowance: Allowance,
        ctx: Exchange,
        req: Request,
    ) -> ResponseFuture {
        let budget = &self.budget;
        if let Some(meter) = &budget.book.meter
            && !meter.has_room_for(account.key)
            && budget.book.consumer(&ctx).is_some()
        {
            if !budget.config.enforce {
                return self.inner.answer_in(ctx, req);
            }
            let detail = "the gateway has reached its limit of quota accounts: try again later";
            return reject(Error::new(ErrorKind::Overloaded).with_detail(detail));
        }
        let carryover =
            budget
                .book
                .carryover(address, account, allowance.burst, &ctx, req.headers());
        let account = budget.book.carry_over(account, &carryover);
        allowance.debt_rate = carryover.debt_rate;
        if budget.config.count != Count::Requests {
            return self.count_tokens(account, allowance, ctx, req);
        }
        let (verdict, hold) = Hold::place(budget, account, allowance, &ctx);
        let Some(mut hold) = hold else {
            return self.enforce(allowance, verdict, None, ctx, req);
        };
        let plans = budget.plans.as_ref();
        let Some(leases) = plans.and_then(|plans| plans.leases(&budget.config, allowance)) else {
            return self.enforce(allowance, verdict, Some(hold), ctx, req);
        };
        // A reset replaces the bucket together with the account.
        let reset_bits = address.original.key ^ account.key;
        let lease_key = budget.book.keys.shared(&leases.name, &ctx, req.headers()) ^ reset_bits;
        let this = self.clone();
        Box::pin(async move {
            let verdict = match hold.take_lease(leases, lease_key).await {
                Some(leased) if !leased.allowed() || leased.remaining < verdict.remaining => leased,
                _ => verdict,
            };
            this.enforce(allowance, verdict, Some(hold), ctx, req).await
        })
    }

    /// Tokens and cost are charged when the response reports them.
    fn count_tokens(
        &self,
        account: AccountRef,
        allowance: Allowance,
        ctx: Exchange,
        req: Request,
    ) -> ResponseFuture {
        let budget = self.budget.clone();
        let verdict = allowance.verdict(budget.book.spent(account), 0.0);
        let is_free = !ctx.may_use_tokens(&req);
        if !is_free && let Some(error) = self.rejection(allowance, verdict, &ctx) {
            return reject(error);
        }
        // Even for a free request, because a module may send a POST for it.
        let owner = budget.book.owner(&ctx);
        ctx.add_usage_payer(Arc::new(Payer {
            budget,
            account,
            allowance,
            owner,
        }));
        self.pass(allowance, verdict, None, ctx, req)
    }

    fn enforce(
        &self,
        allowance: Allowance,
        verdict: Verdict,
        hold: Option<Hold>,
        ctx: Exchange,
        req: Request,
    ) -> ResponseFuture {
        match self.rejection(allowance, verdict, &ctx) {
            Some(error) => reject(error),
            None => self.pass(allowance, verdict, hold, ctx, req),
        }
    }

    /// The error for a request above the limit. With `enforce: false`, the request is only reported.
    fn rejection(&self, allowance: Allowance, verdict: Verdict, ctx: &Exchange) -> Option<Error> {
        if verdict.allowed() {
            return None;
        }
        if let Some(overage) = &self.budget.overage {
            overage.record(ctx);
            return None;
        }
        Some(self.budget.refusal(allowance, verdict))
    }

    fn pass(
        &self,
        allowance: Allowance,
        verdict: Verdict,
        hold: Option<Hold>,
        ctx: Exchange,
        req: Request,
    ) -> ResponseFuture {
        let budget = self.budget.clone();
        let pending = self.inner.answer_in(ctx, req);
        Box::pin(async move {
            let mut response = match hold {
                Some(hold) => hold.settle(pending).await?,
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

/// The account of one request in a budget of tokens or cost.
struct Payer {
    budget: Arc<Budget>,
    account: AccountRef,
    allowance: Allowance,
    owner: AccountOwner,
}

impl UsagePayer for Payer {
    fn account(&self) -> u128 {
        self.account.key
    }

    fn pay(&self, usage: TokenUsage, service: Option<&str>) {
        let amount = match self.budget.config.count {
            Count::Cost => usage.cost,
            _ => usage.tokens() as f64,
        };
        if amount > 0.0 && self.budget.covers(service) {
            let book = &self.budget.book;
            book.charge(
                self.account,
                amount.min(MAX_AMOUNT),
                self.allowance.limit,
                &|| self.owner.clone(),
            );
        }
    }

    fn refusal(&self, service: Option<&str>) -> Option<Error> {
        if !self.budget.config.enforce || !self.budget.covers(service) {
            return None;
        }
        // Earlier calls of this request may have spent the budget.
        let verdict = self
            .allowance
            .verdict(self.budget.book.spent(self.account), 0.0);
        if verdict.allowed() {
            return None;
        }
        Some(self.budget.refusal(self.allowance, verdict))
    }
}
