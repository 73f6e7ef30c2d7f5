//! The interface through which the Admin API reads budget balances. The plugin stores balances
//! under hashed keys, and the gateway supplies the consumer and route names.

use crate::body::BoxFuture;
use crate::consumer::IdentitySource;
use crate::exchange::Identity;
use crate::quota::Period;
use crate::units::Duration;
use std::sync::Arc;

/// The interface through which a plugin exposes a usage budget to the Admin API.
pub trait BudgetView: Send + Sync {
    /// Returns the budget's settings.
    fn terms(&self) -> BudgetTerms;
    /// Returns the account holders that recently used the budget on this node, with their account
    /// keys.
    fn recent_holders(&self) -> Vec<(BudgetHolder, u128)>;
    /// Returns an account's current balance, as it would apply to the next request.
    fn balance(self: Arc<Self>, account: BudgetAccount) -> BoxFuture<BudgetBalance>;
    /// The calendar period, if the budget is a quota.
    fn period(&self) -> Option<Period> {
        None
    }
    /// Whether requests above the limit are rejected.
    fn is_enforced(&self) -> bool {
        true
    }
    /// The consumer metadata field that overrides the limit. The gateway warns about values that
    /// [`parse_limit`](crate::quota::parse_limit) rejects.
    fn limit_field(&self) -> Option<&str> {
        None
    }
    /// Whether the limit depends on the consumer's groups.
    fn has_plans(&self) -> bool {
        false
    }
    /// Returns the name of the plan that would apply to an account's next request.
    fn plan(&self, _account: &BudgetAccount) -> Option<String> {
        None
    }
    /// Returns the team whose account a consumer uses, if the budget is `by: metadata:NAME` and the
    /// consumer has that field.
    fn team(&self, _consumer: &Identity) -> Option<Identity> {
        None
    }
    /// An ID shared by all budgets that charge the same persistent accounts. The gateway warns when
    /// a change removes the last budget with this ID, if it [may be in use](Self::may_be_used).
    fn accounts_id(&self) -> Option<u64> {
        None
    }
    /// Returns false if no account has any spending. Must not wait for I/O.
    fn may_be_used(&self) -> bool {
        true
    }
    /// Restores the full allowance of a consumer's account. Returns false if the account cannot be
    /// reset.
    fn reset(self: Arc<Self>, _account: BudgetAccount) -> BoxFuture<bool> {
        Box::pin(std::future::ready(false))
    }
}

/// The settings of a rate limit's request or token allowance, without secrets.
#[derive(Clone, Debug)]
pub struct BudgetTerms {
    /// An ID shared by all plugin entries that have the same zone and limits.
    pub id: u64,
    /// Where the budget is configured, such as `route/chat` or `zone/models`. If empty, the gateway
    /// displays `namespace` or `global`.
    #[doc(alias = "location")]
    pub place: String,
    /// The unit that the budget counts: `requests`, `tokens` or `cost`.
    pub count: &'static str,
    /// How requests are grouped into accounts, as returned by [`Key::word`](crate::Key::word).
    pub by: &'static str,
    /// The time it takes to refill the full limit.
    pub window: Duration,
    /// Where usage is counted: per `node`, or across the `cluster`.
    pub scope: &'static str,
}

/// The owner of a budget account, such as a consumer or a route.
#[non_exhaustive]
#[derive(Clone, Debug)]
pub struct BudgetHolder {
    /// The kind of account holder, as returned by [`Key::word`](crate::Key::word). Falls back to
    /// `client_ip` if the request lacks the configured consumer or header.
    pub by: &'static str,
    /// The holder's namespace, if the holder is a consumer or a route.
    pub namespace: Option<Arc<str>>,
    /// The holder's name, or `None` for an account shared by all clients.
    pub name: Option<String>,
    /// The source of the holder's identity, if the holder is a consumer or a team.
    pub source: Option<IdentitySource>,
}

impl BudgetHolder {
    /// Creates an account holder. `by` is its kind, such as `consumer`.
    pub fn new(by: &'static str, namespace: Option<Arc<str>>, name: Option<String>) -> Self {
        Self {
            by,
            namespace,
            name,
            source: None,
        }
    }
}

/// Identifies one account within a budget.
#[non_exhaustive]
#[derive(Clone, Debug)]
pub enum BudgetAccount {
    /// A consumer's account, identified by namespace and identity.
    Consumer(Arc<str>, Arc<Identity>),
    /// A route's account, identified by namespace and route name.
    Route(Arc<str>, Arc<str>),
    /// The single shared account of a budget with `by: global`.
    Global,
    /// An account identified by a key from [`BudgetView::recent_holders`].
    Recent(u128),
    /// An account with no spending.
    Unused,
}

/// An account's limit and spending, in the budget's unit.
#[derive(Clone, Copy, Debug)]
pub struct BudgetBalance {
    /// The amount that is refilled per window, or [`UNLIMITED`](crate::quota::UNLIMITED).
    pub limit: f64,
    /// The maximum balance that the account can hold.
    pub burst: f64,
    /// The amount that has been spent and not yet refilled.
    pub spent: f64,
    /// Whether the budget is exhausted, so that requests are rejected.
    pub is_exhausted: bool,
    /// The number of seconds until requests are allowed again. `None` if they are already allowed,
    /// or never will be.
    pub wait_seconds: Option<u64>,
}
