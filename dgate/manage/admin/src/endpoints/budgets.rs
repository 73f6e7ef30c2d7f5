//! `GET /api/v1/budgets`: lists each client's remaining balance in the `rate-limit` plugin's
//! budgets.
//!
//! A budget is one configured limit. It has an account for each holder that it counts separately,
//! such as a consumer, team, route or IP address.
//!
//! Accounts are paginated by name, and balances are fetched only for the selected page. Most unused
//! accounts are then omitted, so a page can contain fewer items than the limit.

use super::lists::namespaces;
use crate::blocking::run_blocking;
use crate::call::{ApiResult, Call, raw_page};
use crate::problem::ApiError;
use data_encoding::BASE64URL_NOPAD;
use dgate_api::messages::{BudgetItem, BudgetQuery, page_size};
use dgate_core::consumer::IdentitySource;
use dgate_core::exchange::Identity;
use dgate_core::plugin::{BudgetAccount, BudgetHolder, BudgetTerms, BudgetView};
use dgate_core::quota::UNLIMITED;
use dgate_model::resource::Kind;
use dgate_snapshot::Snapshot;
use futures_util::future::join_all;
use serde_json::json;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

pub(super) async fn list(call: Call<BudgetQuery>) -> ApiResult {
    let snapshot = call.control().snapshot().load_full();
    let revision = snapshot.revision();
    let query = call.query;
    let after = match &query.cursor {
        Some(cursor) => parse_cursor(cursor).ok_or_else(|| {
            ApiError::malformed("invalid cursor: use the `next` value from the previous page")
        })?,
        None => Position::default(),
    };
    let limit = page_size(query.limit);
    let filter = AccountFilter {
        snapshot,
        namespaces: namespaces(query.namespace),
        consumer: query.consumer,
    };
    let mut entries =
        run_blocking(move || ApiResult::Ok(filter.entries_after(&after, limit + 1))).await?;
    let mut next = None;
    if entries.len() > limit {
        entries.truncate(limit);
        next = entries.last().map(AccountEntry::cursor);
    }
    let items = join_all(entries.into_iter().map(AccountEntry::fetch_balance)).await;
    let items: Vec<_> = items
        .iter()
        .flatten()
        .map(|item| json!(item).to_string())
        .collect();
    Ok(raw_page(&items, next, revision))
}

/// A pagination position: the budget's sort key and the account's sort key.
type Position = [String; 2];

fn parse_cursor(cursor: &str) -> Option<Position> {
    let json = BASE64URL_NOPAD.decode(cursor.as_bytes()).ok()?;
    serde_json::from_slice(&json).ok()
}

/// Returns the budgets that have an account per consumer or team, longest window first.
pub(super) fn consumer_budgets(snapshot: Arc<Snapshot>) -> Vec<Arc<ListedBudget>> {
    let filter = AccountFilter {
        snapshot,
        namespaces: None,
        consumer: None,
    };
    let mut budgets: Vec<_> = filter.budgets().into_values().collect();
    budgets.retain(|budget| matches!(budget.terms.by, "consumer" | "metadata"));
    budgets.sort_by_key(|budget| Reverse(budget.terms.window));
    budgets
}

/// Fetches the balance of a declared consumer.
pub(super) async fn consumer_balance(
    budget: &Arc<ListedBudget>,
    namespace: &str,
    consumer: &Arc<Identity>,
) -> Option<BudgetItem> {
    let account = BudgetAccount::Consumer(namespace.into(), consumer.clone());
    let entry = AccountEntry::new(budget, account, true);
    entry.fetch_balance().await
}

pub(super) struct ListedBudget {
    /// `None` for a global plugin.
    namespace: Option<Arc<str>>,
    terms: BudgetTerms,
    view: Arc<dyn BudgetView>,
}

impl ListedBudget {
    /// Whether a consumer of this namespace can spend from the budget.
    pub(super) fn applies_to(&self, namespace: &str, consumer: &Identity) -> bool {
        if self
            .namespace
            .as_deref()
            .is_some_and(|own| own != namespace)
        {
            return false;
        }
        let route = self.terms.place.strip_prefix("route/");
        route.is_none_or(|route| consumer.may_use_route(route))
    }

    /// Where the budget is configured, such as `route/orders` or `global`.
    fn location_label(&self) -> &str {
        match &*self.terms.place {
            "" if self.namespace.is_some() => "namespace",
            "" => "global",
            place => place,
        }
    }

    fn sort_key(&self) -> String {
        let namespace = self.namespace.as_deref().unwrap_or_default();
        format!(
            "{namespace} {} {} {:x}",
            self.location_label(),
            self.terms.count,
            self.terms.id
        )
    }
}

/// An account to list, before its balance is fetched.
struct AccountEntry {
    budget: Arc<ListedBudget>,
    holder: BudgetHolder,
    account: BudgetAccount,
    /// Whether to list the account even if nothing has been spent.
    is_always_listed: bool,
}

impl AccountEntry {
    /// Creates an entry, taking the holder's name from the account if it belongs to a consumer or
    /// route.
    fn new(budget: &Arc<ListedBudget>, account: BudgetAccount, is_always_listed: bool) -> Self {
        let holder_key = match &account {
            BudgetAccount::Consumer(namespace, consumer) => {
                Some((namespace.clone(), consumer.name.clone()))
            }
            BudgetAccount::Route(namespace, name) => Some((namespace.clone(), name.to_string())),
            _ => None,
        };
        let (namespace, name) = holder_key.unzip();
        let mut holder = BudgetHolder::new(budget.terms.by, namespace, name);
        if let BudgetAccount::Consumer(_, consumer) = &account {
            if let Some(team) = budget.view.team(consumer) {
                holder.name = Some(team.name);
                holder.source = Some(team.source);
            } else {
                holder.by = "consumer";
                holder.source = Some(consumer.source.clone());
            }
        }
        Self {
            budget: budget.clone(),
            holder,
            account,
            is_always_listed,
        }
    }

    fn namespace(&self) -> Option<&str> {
        self.holder
            .namespace
            .as_deref()
            .or(self.budget.namespace.as_deref())
    }

    fn sort_key(&self) -> String {
        let namespace = self.namespace().unwrap_or_default();
        let name = self.holder.name.as_deref().unwrap_or_default();
        let source = self.source().unwrap_or_default();
        format!("{namespace} {} {name}\0{source}", self.holder.by)
    }

    /// The identity source, if it is part of the account's key. Calendar quotas distinguish all
    /// sources, but window-based budgets distinguish only modules and teams.
    fn source(&self) -> Option<String> {
        let source = self.holder.source.as_ref()?;
        let is_part_of_key = self.budget.view.period().is_some()
            || matches!(
                source,
                IdentitySource::Module(_) | IdentitySource::Metadata(_)
            );
        is_part_of_key.then(|| source.to_string())
    }

    fn cursor(&self) -> String {
        let position: Position = [self.budget.sort_key(), self.sort_key()];
        BASE64URL_NOPAD.encode(json!(position).to_string().as_bytes())
    }

    /// Fetches the account's balance. Returns `None` for an unused account that should be omitted.
    async fn fetch_balance(self) -> Option<BudgetItem> {
        let balance = self.budget.view.clone().balance(self.account.clone()).await;
        if balance.spent == 0.0 && !balance.is_exhausted && !self.is_always_listed {
            return None;
        }
        let terms = &self.budget.terms;
        let is_limited = balance.limit < UNLIMITED;
        Some(BudgetItem {
            namespace: self.namespace().map(str::to_owned),
            budget: self.budget.location_label().to_owned(),
            by: self.holder.by.to_owned(),
            source: self.source(),
            name: self.holder.name,
            count: terms.count.to_owned(),
            plan: self.budget.view.plan(&self.account),
            limit: is_limited.then_some(balance.limit),
            window: terms.window.to_string(),
            period: self
                .budget
                .view
                .period()
                .map(|period| period.as_str().to_owned()),
            enforce: (!self.budget.view.is_enforced()).then_some(false),
            scope: terms.scope.to_owned(),
            burst: is_limited.then_some(balance.burst),
            spent: balance.spent,
            remaining: is_limited.then_some((balance.burst - balance.spent).max(0.0)),
            exhausted: balance.is_exhausted,
            retry_after_seconds: balance.wait_seconds,
        })
    }
}

/// Selects the accounts that match the query and that the caller may read.
struct AccountFilter {
    snapshot: Arc<Snapshot>,
    /// `None` selects all namespaces.
    namespaces: Option<BTreeSet<String>>,
    consumer: Option<String>,
}

impl AccountFilter {
    fn entries_after(
        &self,
        [last_budget, last_account]: &Position,
        limit: usize,
    ) -> Vec<AccountEntry> {
        let mut entries = Vec::new();
        for (key, budget) in self.budgets().split_off(last_budget) {
            let accounts = self.accounts(&budget).into_iter();
            let after_cursor =
                accounts.filter(|(account, _)| key != *last_budget || account > last_account);
            entries.extend(
                after_cursor
                    .map(|(_, entry)| entry)
                    .take(limit - entries.len()),
            );
            if entries.len() == limit {
                break;
            }
        }
        entries
    }

    /// Returns the matching budgets by sort key, which deduplicates shared zones.
    fn budgets(&self) -> BTreeMap<String, Arc<ListedBudget>> {
        let mut budgets = BTreeMap::new();
        for (namespace, view) in self.snapshot.budgets() {
            if namespace.is_none() || self.matches_namespace(namespace) {
                let budget = ListedBudget {
                    namespace: namespace.map(Arc::from),
                    terms: view.terms(),
                    view,
                };
                budgets.insert(budget.sort_key(), Arc::new(budget));
            }
        }
        budgets
    }

    /// Returns a budget's matching accounts by sort key.
    fn accounts(&self, budget: &Arc<ListedBudget>) -> BTreeMap<String, AccountEntry> {
        // Later entries overwrite earlier entries for the same holder, because their limits are
        // more accurate.
        let mut entries = self.requested_consumer(budget);
        for (holder, key) in budget.view.recent_holders() {
            entries.push(AccountEntry {
                holder,
                ..AccountEntry::new(budget, BudgetAccount::Recent(key), false)
            });
        }
        match budget.terms.by {
            "consumer" | "metadata" => entries.extend(self.declared_consumers(budget)),
            "route" => entries.extend(self.routes(budget)),
            "global" => entries.push(AccountEntry::new(budget, BudgetAccount::Global, true)),
            _ => {}
        }
        if !entries.iter().any(|entry| entry.is_always_listed) {
            entries.push(AccountEntry::new(budget, BudgetAccount::Unused, true));
        }
        entries.retain(|entry| self.matches_entry(entry));
        entries
            .into_iter()
            .map(|entry| (entry.sort_key(), entry))
            .collect()
    }

    /// Returns the possible accounts of the consumer named in the query. Users of an external
    /// identity provider are not declared, and may have sent requests only to other nodes.
    fn requested_consumer(&self, budget: &Arc<ListedBudget>) -> Vec<AccountEntry> {
        let (Some(name), "consumer") = (&self.consumer, budget.terms.by) else {
            return Vec::new();
        };
        let mut consumer = Identity::default();
        consumer.name.clone_from(name);
        let consumer = Arc::new(consumer);
        self.snapshot
            .keys_of(Kind::Namespace, budget.namespace.as_deref())
            .map(|key| BudgetAccount::Consumer(key.name.as_str().into(), consumer.clone()))
            .map(|account| AccountEntry::new(budget, account, false))
            .collect()
    }

    fn declared_consumers(&self, budget: &Arc<ListedBudget>) -> Vec<AccountEntry> {
        self.snapshot
            .keys_of(Kind::Consumer, budget.namespace.as_deref())
            .filter(|key| self.consumer.as_ref().is_none_or(|name| *name == key.name))
            .filter_map(move |key| {
                let consumer = self
                    .snapshot
                    .consumers(&key.namespace)?
                    .by_name(&key.name)?;
                let account =
                    BudgetAccount::Consumer(key.namespace.as_str().into(), consumer.clone());
                Some(AccountEntry::new(budget, account, true))
            })
            .collect()
    }

    /// Returns the per-route accounts. A service's budget includes all routes, because any route
    /// can call the service through a module.
    fn routes(&self, budget: &Arc<ListedBudget>) -> Vec<AccountEntry> {
        let owner = budget.terms.place.strip_prefix("route/");
        self.snapshot
            .keys_of(Kind::Route, budget.namespace.as_deref())
            .filter(move |key| owner.is_none_or(|name| name == key.name))
            .map(|key| {
                BudgetAccount::Route(key.namespace.as_str().into(), key.name.as_str().into())
            })
            .map(move |account| AccountEntry::new(budget, account, owner.is_some()))
            .collect()
    }

    fn matches_entry(&self, entry: &AccountEntry) -> bool {
        let is_requested_consumer = match &entry.account {
            // The holder may be the consumer's team.
            BudgetAccount::Consumer(_, consumer) => Some(&consumer.name) == self.consumer.as_ref(),
            _ => entry.holder.by == "consumer" && entry.holder.name == self.consumer,
        };
        self.matches_namespace(entry.namespace())
            && (self.consumer.is_none() || is_requested_consumer)
    }

    /// Whether the filter includes a namespace. `None` denotes an account shared by all namespaces.
    fn matches_namespace(&self, namespace: Option<&str>) -> bool {
        match &self.namespaces {
            Some(selected) => namespace.is_some_and(|name| selected.contains(name)),
            None => true,
        }
    }
}
