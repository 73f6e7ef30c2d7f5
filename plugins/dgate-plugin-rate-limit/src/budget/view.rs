//! Shows the Admin API what is left of a budget. It finds an account in the same way as a request, and charges nothing.

use super::Budget;
use super::accounts::AccountRef;
use super::allowance::Allowance;
use crate::config::{Count, Scope};
use crate::headers::seconds;
use dgate_core::exchange::{Client, RouteInfo};
use dgate_core::plugin::{BudgetAccount, BudgetBalance, BudgetHolder, BudgetTerms, BudgetView};
use dgate_core::{BoxFuture, Exchange, Setup};
use http::HeaderMap;
use std::sync::Arc;

pub(crate) struct View {
    budget: Arc<Budget>,
    terms: BudgetTerms,
}

impl View {
    pub(crate) fn new(budget: Arc<Budget>, setup: &Setup) -> Self {
        let config = &budget.config;
        let place = match &config.zone {
            Some(zone) if !setup.is_secret("/zone") => format!("zone/{zone}"),
            _ => setup.place.clone(),
        };
        let limits = [config.exact_limit(), config.exact_burst()].map(f64::to_bits);
        let terms = BudgetTerms {
            id: super::id_from((budget.id, limits, &config.limit_from)),
            place,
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

    /// The limit of an account, and the account unless it is unused.
    fn find(&self, wanted: BudgetAccount) -> (Allowance, Option<AccountRef>) {
        let budget = &self.budget;
        let ctx = exchange_for(&wanted);
        let allowance = match wanted {
            BudgetAccount::Recent(key) if budget.config.limit_from.is_some() => {
                Allowance::with_own_limit(&budget.config, budget.holders.own_limit(key))
            }
            _ => Allowance::new(&budget.config, &ctx),
        };
        let account = budget.account(allowance, &ctx, &HeaderMap::new());
        match wanted {
            BudgetAccount::Unused => (allowance, None),
            BudgetAccount::Recent(key) => (allowance, Some(AccountRef { key, ..account })),
            _ => (allowance, Some(account)),
        }
    }
}

impl BudgetView for View {
    fn terms(&self) -> BudgetTerms {
        self.terms.clone()
    }

    fn recent_holders(&self) -> Vec<(BudgetHolder, u128)> {
        self.budget.holders.of_budget(self.budget.id)
    }

    fn balance(self: Arc<Self>, account: BudgetAccount) -> BoxFuture<BudgetBalance> {
        Box::pin(async move {
            let (allowance, account) = self.find(account);
            let spent = match account {
                Some(account) => self.budget.keeper.spent(account).await,
                None => 0.0,
            };
            let wait = allowance.verdict(spent, 0.0).wait;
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

/// An exchange with the consumer or the route of an account.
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
