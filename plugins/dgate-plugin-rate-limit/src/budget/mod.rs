//! Budgets: limits with `count: tokens`, `count: cost` or `limit_from`.
//!
//! A budget has no state of its own. Its accounts are found by its place or zone, `count`, `by` and `window`, so they outlast
//! every other change, and both versions of a rollout charge the same ones.

mod accounts;
mod allowance;
mod holders;
mod journal;
mod keeper;
mod plans;
mod view;

pub(crate) use view::View;

use crate::config::{Count, MAX_AMOUNT, RateLimitConfig, Scope};
use crate::gcra::Verdict;
use crate::headers::{self, RateLimitHeaders, seconds};
use crate::lease::{Decision, Leases};
use accounts::AccountRef;
use allowance::Allowance;
use dgate_core::exchange::{TokenUsage, UsagePayer};
use dgate_core::key::Keys;
use dgate_core::pipeline::Answer;
use dgate_core::{
    BoxError, BoxFuture, Error, ErrorKind, Exchange, Pipeline, Request, Response, Setup,
};
use holders::RecentHolders;
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use keeper::Keeper;
use plans::Plans;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::time::Duration;

/// Accounts with a shorter window do not outlast a restart.
const MIN_STORED_WINDOW: Duration = Duration::from_secs(3600);

/// Client libraries sleep for `Retry-After`. Above this number of seconds, they are told not to.
const MAX_RETRY_WAIT: u64 = 60;

const SHOULD_RETRY: HeaderName = HeaderName::from_static("x-should-retry");

#[derive(Debug)]
pub(crate) struct Budget {
    config: RateLimitConfig,
    status: StatusCode,
    /// Identifies the accounts. It is part of their stored keys, so it must not change between releases.
    name: String,
    /// Stands for the name and the scope in `holders`.
    id: u64,
    holders: Arc<RecentHolders>,
    /// Set if a service lists it. It then pays only for that service, although a module may call others.
    service: Option<String>,
    keys: Keys,
    keeper: Keeper,
    /// Set for requests with `scope: cluster`.
    plans: Option<Plans>,
}

/// In the extensions of a response: the remaining tokens that its headers name.
#[derive(Clone, Copy)]
struct ShownTokens(u64);

impl Budget {
    pub(crate) fn new(
        config: RateLimitConfig,
        status: StatusCode,
        setup: &Setup,
    ) -> Result<Self, BoxError> {
        let service = setup.place.strip_prefix("service/").map(str::to_owned);
        let mut setup = setup.clone();
        if let Some(zone) = &config.zone {
            setup.place = format!("zone/{zone}");
        }
        let Setup {
            namespace, place, ..
        } = &setup;
        let count = config.count.word();
        let window = config.window.as_nanos();
        let has_plans = config.count == Count::Requests && config.scope == Scope::Cluster;
        let name = format!("{namespace} {place} {count} {} {window}", config.by);
        Ok(Self {
            id: id_from((&name, config.scope == Scope::Cluster)),
            holders: setup.shared(|| Ok(RecentHolders::new()))?,
            name,
            service,
            keys: Keys::new(config.by.clone()),
            keeper: Keeper::new(config.scope, &setup)?,
            plans: has_plans.then(|| Plans::new(&setup)),
            status,
            config,
        })
    }

    fn account(&self, allowance: Allowance, ctx: &Exchange, headers: &HeaderMap) -> AccountRef {
        let node = self.keeper.node();
        let key = match node {
            Some(node) if self.config.scope == Scope::Node => {
                let name = format!("{} on {node}", self.name);
                self.keys.shared(&name, ctx, headers)
            }
            _ => self.keys.shared(&self.name, ctx, headers),
        };
        let is_shared =
            node.is_some() && self.config.scope == Scope::Cluster && self.plans.is_none();
        AccountRef {
            key: self.keeper.convert_key(key),
            rate: allowance.rate,
            is_recorded: is_shared || self.config.window.get() >= MIN_STORED_WINDOW,
        }
    }

    /// Takes `price` from an account, if that has enough left.
    fn take(&self, account: AccountRef, allowance: Allowance, price: f64) -> Verdict {
        if allowance.is_zero() {
            return Verdict {
                wait: Some(self.config.window.get()),
                remaining: 0,
                full: self.config.window.get(),
            };
        }
        let spent = self.keeper.charge(account, price, allowance.ceiling());
        allowance.verdict(spent, price)
    }

    /// Counts a request in its account and in the leases of its plan.
    async fn take_in_cluster(
        &self,
        leases: Arc<Leases>,
        lease_key: u128,
        account: AccountRef,
        allowance: Allowance,
    ) -> Verdict {
        let known = self.take(account, allowance, 0.0);
        if !known.allowed() {
            return known;
        }
        let leased = match leases.take(|_| lease_key) {
            Decision::Now(verdict) => Some(verdict),
            Decision::Later(pending) => pending.await.ok(),
        };
        match leased {
            Some(verdict) if !verdict.allowed() => verdict,
            _ => self.take(account, allowance, 1.0),
        }
    }

    fn covers(&self, service: Option<&str>) -> bool {
        self.service.is_none() || self.service.as_deref() == service
    }

    fn refusal(&self, allowance: Allowance, verdict: Verdict) -> Error {
        let wait = seconds(verdict.wait.unwrap_or_default());
        let limit = allowance.limit;
        let window = self.config.window;
        let reached = match self.config.count {
            Count::Cost => format!("the budget of {limit} in {window} is spent"),
            count => format!(
                "the limit of {limit} {} in {window} is reached",
                count.word()
            ),
        };
        let advice = if allowance.is_zero() {
            "ask for a higher one".to_owned()
        } else {
            format!("try again in {wait} s")
        };
        let mut headers = HeaderMap::new();
        headers.insert(header::RETRY_AFTER, wait.into());
        self.add_ratelimit_headers(allowance, verdict, &mut headers);
        if self.config.count == Count::Tokens {
            headers::set_token_headers(allowance.limit as u64, verdict, &mut headers);
        }
        let is_hopeless = wait > MAX_RETRY_WAIT || allowance.is_zero();
        if is_hopeless && self.config.count != Count::Requests {
            headers.insert(SHOULD_RETRY, HeaderValue::from_static("false"));
        }
        let mut error = Error::new(ErrorKind::RateLimited)
            .with_status(self.status)
            .with_detail(format!("{reached}: {advice}"));
        for (name, value) in &headers {
            error = error.with_header(name.clone(), value.clone());
        }
        error
    }

    fn add_headers(&self, allowance: Allowance, verdict: Verdict, response: &mut Response) {
        self.add_ratelimit_headers(allowance, verdict, response.headers_mut());
        // Of several budgets, the one with the fewest tokens left shows.
        let shown = response.extensions().get::<ShownTokens>();
        let is_tightest = shown.is_none_or(|shown| verdict.remaining < shown.0);
        if self.config.count == Count::Tokens && is_tightest {
            headers::set_token_headers(allowance.limit as u64, verdict, response.headers_mut());
            let shown = ShownTokens(verdict.remaining);
            response.extensions_mut().insert(shown);
        }
    }

    fn add_ratelimit_headers(&self, allowance: Allowance, verdict: Verdict, to: &mut HeaderMap) {
        // These headers have only whole numbers.
        if self.config.count == Count::Cost {
            return;
        }
        let headers = RateLimitHeaders::new(&self.config, allowance.limit as u64);
        let reset = allowance.reset(verdict);
        headers.write(verdict.remaining, reset, |name, value| {
            to.append(name, value);
        });
    }
}

/// A hash that is the same on all nodes of a release.
fn id_from(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

/// The account of one request in a budget of tokens or cost.
struct Payer {
    budget: Arc<Budget>,
    account: AccountRef,
    allowance: Allowance,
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
            self.budget
                .keeper
                .charge(self.account, amount.min(MAX_AMOUNT), f64::INFINITY);
        }
    }

    fn refusal(&self, service: Option<&str>) -> Option<Error> {
        if !self.budget.covers(service) {
            return None;
        }
        // Earlier calls of this request may have spent the budget.
        let verdict = self.budget.take(self.account, self.allowance, 0.0);
        if verdict.allowed() {
            return None;
        }
        Some(self.budget.refusal(self.allowance, verdict))
    }
}

/// A [`Budget`] in a stack.
#[derive(Clone)]
pub(crate) struct Budgeted {
    pub(crate) budget: Arc<Budget>,
    pub(crate) inner: Pipeline,
}

impl Answer for Budgeted {
    fn answer(&self, mut req: Request) -> BoxFuture<Result<Response, BoxError>> {
        self.answer_in(Exchange::ensure(&mut req), req)
    }

    fn answer_in(&self, ctx: Exchange, req: Request) -> BoxFuture<Result<Response, BoxError>> {
        if ctx.is_shadow() {
            return self.inner.answer_in(ctx, req);
        }
        let budget = &self.budget;
        let allowance = Allowance::new(&budget.config, &ctx);
        let account = budget.account(allowance, &ctx, req.headers());
        let by = &budget.config.by;
        budget
            .holders
            .note(budget.id, by, account.key, allowance, &ctx, req.headers());
        let Some(renewal) = budget.keeper.renew(account) else {
            return self.count(account, allowance, ctx, req);
        };
        let this = self.clone();
        Box::pin(async move {
            renewal.await;
            this.count(account, allowance, ctx, req).await
        })
    }
}

impl Budgeted {
    /// Counts the request in its account, and enforces the verdict.
    fn count(
        &self,
        account: AccountRef,
        allowance: Allowance,
        ctx: Exchange,
        req: Request,
    ) -> BoxFuture<Result<Response, BoxError>> {
        let budget = &self.budget;
        let plans = budget.plans.as_ref();
        if let Some(leases) = plans.and_then(|plans| plans.leases(&budget.config, allowance)) {
            let lease_key = budget.keys.shared(&leases.name, &ctx, req.headers());
            let this = self.clone();
            return Box::pin(async move {
                let budget = &this.budget;
                let verdict = budget
                    .take_in_cluster(leases, lease_key, account, allowance)
                    .await;
                this.enforce(account, allowance, verdict, ctx, req).await
            });
        }
        let counts_requests = budget.config.count == Count::Requests;
        let price = if counts_requests { 1.0 } else { 0.0 };
        let verdict = budget.take(account, allowance, price);
        self.enforce(account, allowance, verdict, ctx, req)
    }

    /// Rejects the request or passes it on.
    fn enforce(
        &self,
        account: AccountRef,
        allowance: Allowance,
        verdict: Verdict,
        ctx: Exchange,
        req: Request,
    ) -> BoxFuture<Result<Response, BoxError>> {
        let budget = self.budget.clone();
        let counts_usage = budget.config.count != Count::Requests;
        let is_free = counts_usage && !ctx.may_use_tokens(&req);
        if !verdict.allowed() && !is_free {
            let error = budget.refusal(allowance, verdict);
            return Box::pin(std::future::ready(Err(error.into())));
        }
        // Also for other methods, because a module may send a POST for them.
        if counts_usage {
            let budget = budget.clone();
            ctx.add_usage_payer(Arc::new(Payer {
                budget,
                account,
                allowance,
            }));
        }
        let answer = self.inner.answer_in(ctx, req);
        Box::pin(async move {
            let mut response = answer.await?;
            budget.add_headers(allowance, verdict, &mut response);
            Ok(response)
        })
    }
}
