//! Exposes a budget's balances to the Admin API. Accounts are located in the same way as for
//! requests, but are never charged.

use super::Budget;
use super::allowance::Allowance;
use super::lookup::AccountLocator;
use crate::config::{Count, Scope};
use crate::headers::seconds;
use crate::plans::Plan;
use dgate_core::exchange::{Client, Identity, RouteInfo};
use dgate_core::plugin::{BudgetAccount, BudgetBalance, BudgetHolder, BudgetTerms, BudgetView};
use dgate_core::quota::Period;
use dgate_core::{BoxFuture, Exchange};
use http::HeaderMap;
use std::sync::Arc;

pub(crate) struct AdminView {
    budget: Arc<Budget>,
    /// The budget's settings, as reported by the Admin API.
    terms: BudgetTerms,
}

impl AdminView {
    pub(crate) fn new(budget: Arc<Budget>) -> Self {
        let config = &budget.config;
        let limits = [config.exact_limit(), config.exact_burst()].map(f64::to_bits);
        let consumer_limits = (&config.plans, &config.limit_from);
        let terms = BudgetTerms {
            id: super::stable_hash((budget.id, limits, consumer_limits, config.enforce)),
            place: budget.accounts.place.clone(),
            count: config.count.word(),
            by: config.by.word(),
            window: config.window,
            scope: if config.scope == Scope::Cluster {
                "cluster"
            } else {
                "node"
            },
        };
        Self { budget, terms }
    }

    fn find_plan(&self, account: &BudgetAccount) -> Option<Plan<'_>> {
        let plans = self.budget.config.plans.as_ref()?;
        match account {
            BudgetAccount::Consumer(_, consumer) => plans.highest(&consumer.groups),
            BudgetAccount::Recent(key) => plans.get(&self.budget.holders.plan(*key)?),
            _ => None,
        }
    }

    /// Returns an account's limit and, unless the account is unused, its locator.
    fn find(&self, account: BudgetAccount) -> (Allowance, Option<AccountLocator>) {
        let budget = &self.budget;
        let BudgetAccount::Recent(key) = account else {
            let ctx = exchange_for(&account);
            let allowance = budget.allowance(&ctx);
            let locator = budget.locator(allowance, &ctx, &HeaderMap::new());
            let is_used = !matches!(account, BudgetAccount::Unused);
            return (allowance, is_used.then_some(locator));
        };
        // A recently seen client is identified only by its hashed key. Recover its consumer, plan
        // and limit override from the record of its last request.
        let plan = self.find_plan(&account);
        let consumer = budget.holders.holder(key).and_then(consumer_account);
        let ctx = exchange_for(&consumer.unwrap_or(account));
        let limit_override = budget
            .config
            .limit_from
            .as_ref()
            .and(budget.holders.limit_override(key));
        let allowance = Allowance::with_override(
            &budget.config,
            budget.accounts.meter.as_ref(),
            limit_override,
            plan,
        );
        let mut locator = budget.locator(allowance, &ctx, &HeaderMap::new());
        locator.original.key = key;
        (allowance, Some(locator))
    }
}

fn consumer_account(holder: BudgetHolder) -> Option<BudgetAccount> {
    let mut consumer = Identity::default();
    consumer.source = holder.source?;
    consumer.name = holder.name?;
    Some(BudgetAccount::Consumer(
        holder.namespace?,
        Arc::new(consumer),
    ))
}

impl BudgetView for AdminView {
    fn terms(&self) -> BudgetTerms {
        let mut terms = self.terms.clone();
        if let Some(meter) = &self.budget.accounts.meter {
            let (length, _) = meter.length_and_time_left();
            terms.window = length.into();
        }
        terms
    }

    fn period(&self) -> Option<Period> {
        self.budget.config.period
    }

    fn is_enforced(&self) -> bool {
        self.budget.config.enforce
    }

    fn limit_field(&self) -> Option<&str> {
        self.budget.config.limit_from.as_deref()
    }

    fn has_plans(&self) -> bool {
        self.budget.config.plans.is_some()
    }

    fn plan(&self, account: &BudgetAccount) -> Option<String> {
        Some(self.find_plan(account)?.name.to_string())
    }

    fn team(&self, consumer: &Identity) -> Option<Identity> {
        self.budget.accounts.team(consumer)
    }

    fn accounts_id(&self) -> Option<u64> {
        let config = &self.budget.config;
        let is_persistent = match config.period {
            Some(period) => period >= Period::Hour,
            None => config.has_long_window(),
        };
        is_persistent.then(|| self.budget.accounts.id())
    }

    fn may_be_used(&self) -> bool {
        self.budget.may_be_used()
    }

    fn reset(self: Arc<Self>, account: BudgetAccount) -> BoxFuture<bool> {
        let (_, locator) = self.find(account);
        Box::pin(async move {
            match locator {
                Some(locator) => self.budget.accounts.reset(locator).await,
                None => false,
            }
        })
    }

    fn recent_holders(&self) -> Vec<(BudgetHolder, u128)> {
        self.budget.holders.for_budget(self.budget.id)
    }

    fn balance(self: Arc<Self>, account: BudgetAccount) -> BoxFuture<BudgetBalance> {
        Box::pin(async move {
            let ctx = exchange_for(&account);
            let (mut allowance, locator) = self.find(account);
            let mut spent = 0.0;
            if let Some(locator) = locator {
                let accounts = &self.budget.accounts;
                let stored = accounts.inspect(locator).await;
                // Include the usage that the next request would carry over from before a
                // configuration change.
                let carryover = accounts.carryover(
                    locator,
                    accounts.account(locator),
                    allowance.burst,
                    &ctx,
                    &HeaderMap::new(),
                );
                spent = carryover.moved_usage.unwrap_or(stored);
                allowance.excess_rate = carryover.excess_rate;
            }
            let wait = allowance.check_usage(spent, 0.0).wait;
            let has_fractions = self.budget.config.count == Count::Cost;
            BudgetBalance {
                limit: allowance.limit,
                burst: if allowance.is_zero() {
                    0.0
                } else {
                    allowance.burst
                },
                spent: if has_fractions { spent } else { spent.ceil() },
                is_exhausted: wait.is_some() || allowance.is_zero(),
                wait_seconds: wait.filter(|_| !allowance.is_zero()).map(seconds),
            }
        })
    }
}

/// Builds a synthetic exchange with the account's consumer or route.
fn exchange_for(account: &BudgetAccount) -> Exchange {
    let ctx = Exchange::new(Client::default());
    let mut route = RouteInfo::default();
    match account {
        BudgetAccount::Consumer(namespace, consumer) => {
            route.namespace = namespace.clone();
            ctx.set_identity(consumer.clone());
        }
        BudgetAccount::Route(namespace, name) => {
            route.namespace = namespace.clone();
            route.name = name.clone();
        }
        _ => {}
    }
    ctx.set_route(Arc::new(route), Vec::new());
    ctx
}
