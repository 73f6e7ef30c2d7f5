//! Budgets are limits that track usage in per-key accounts instead of token buckets. They are used
//! for `period`, `count: tokens`, `count: cost`, `plans`, `limit_from` and long per-consumer
//! windows.
//!
//! A budget does not own its accounts. They are keyed by the plugin's location or zone, `count`,
//! `by`, and `window` or `period`. They therefore survive all other configuration changes, and are
//! shared by both versions of a rollout.

mod accounts;
mod allowance;
mod former;
mod hold;
mod holders;
mod journal;
mod key_cache;
mod lookup;
mod running;
mod service;
mod store;
mod tiers;
mod view;

pub(crate) use service::BudgetService;
pub(crate) use view::AdminView;

use crate::config::{Count, RateLimitConfig, Scope};
use crate::gcra::Verdict;
use crate::headers::{self, AdvertisedPolicy, RateLimitHeaders, seconds};
use crate::overage::OverageReport;
use allowance::Allowance;
use dgate_core::condition::ConditionFlag;
use dgate_core::{BoxError, BoxFuture, Error, ErrorKind, Exchange, Response, Setup};
use former::FormerAccounts;
use hold::OpenHolds;
use holders::RecentHolders;
use http::{HeaderMap, StatusCode};
use lookup::{AccountLocator, BudgetAccounts};
use running::RunningCalls;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use tiers::TierLeases;

/// One configured budget, shared by all of its requests.
#[derive(Debug)]
pub(crate) struct Budget {
    config: RateLimitConfig,
    status: StatusCode,
    headers: RateLimitHeaders,
    accounts: Arc<BudgetAccounts>,
    former: Option<FormerAccounts>,
    /// Identifies this budget in `holders`. A hash of the accounts' name and the scope.
    id: u64,
    /// The recently seen account owners, for the Admin API.
    holders: Arc<RecentHolders>,
    /// The reservations of requests that are admitted but not charged yet.
    holds: Arc<OpenHolds>,
    /// The model calls whose tokens or cost are not known yet.
    running: Arc<RunningCalls>,
    /// Raised while consumers have an invalid `limit_from` value.
    invalid_limit: ConditionFlag,
    /// The service that the plugin is attached to, if any. Only calls to that service are charged,
    /// even if a module calls others.
    service: Option<String>,
    /// Cluster-wide token leases. Set for request limits with a `window` and `scope: cluster`.
    tiers: Option<TierLeases>,
    /// Reports requests above the limit. Set with `enforce: false`.
    overage: Option<OverageReport>,
}

/// A response extension with the remaining token count reported in the response headers.
#[derive(Clone, Copy)]
struct ReportedTokens(u64);

impl Budget {
    pub(crate) fn new(
        config: RateLimitConfig,
        status: StatusCode,
        setup: &Setup,
    ) -> Result<Self, BoxError> {
        let accounts = BudgetAccounts::new(&config, setup)?;
        let is_shared = config.scope == Scope::Cluster;
        let has_tiers = config.count == Count::Requests && is_shared && config.period.is_none();
        let configured = Allowance::with_override(&config, accounts.meter.as_ref(), None, None);
        Ok(Self {
            headers: RateLimitHeaders::new(&config, configured.limit as u64, configured.window),
            id: stable_hash((&accounts.name, is_shared)),
            accounts: Arc::new(accounts),
            former: FormerAccounts::new(&config, setup)?,
            holders: setup.shared(|| Ok(RecentHolders::new()))?,
            holds: setup.shared(|| Ok(OpenHolds::new()))?,
            running: setup.shared(|| Ok(RunningCalls::new()))?,
            invalid_limit: setup.condition_flag(),
            service: setup.place.strip_prefix("service/").map(str::to_owned),
            tiers: has_tiers.then(|| TierLeases::new(&config, setup)),
            overage: OverageReport::new(&config, setup),
            status,
            config,
        })
    }

    fn allowance(&self, ctx: &Exchange) -> Allowance {
        let meter = self.accounts.meter.as_ref();
        Allowance::new(&self.config, meter, ctx, &self.invalid_limit)
    }

    /// Returns the layer's former accounts, unless the request's own account is in use.
    fn former_accounts(&self, own: AccountLocator) -> Option<&FormerAccounts> {
        let former = self.former.as_ref();
        former.filter(|_| self.accounts.peek(own) <= 0.0)
    }

    fn locator(&self, allowance: Allowance, ctx: &Exchange, headers: &HeaderMap) -> AccountLocator {
        let mut locator = self.accounts.locator(allowance, ctx, headers);
        if let Some(former) = self.former_accounts(locator) {
            former.redirect(&mut locator, allowance, ctx, headers);
        }
        locator
    }

    /// Returns the futures to await before [`Self::locator`].
    fn refresh_former(&self, ctx: &Exchange, headers: &HeaderMap) -> Vec<BoxFuture<()>> {
        if self.former.is_none() {
            return Vec::new();
        }
        let allowance = self.allowance(ctx);
        let former = self.former_accounts(self.accounts.locator(allowance, ctx, headers));
        former.map_or_else(Vec::new, |former| former.refresh(allowance, ctx, headers))
    }

    fn may_be_used(&self) -> bool {
        self.accounts.may_be_used()
            || self
                .former
                .as_ref()
                .is_some_and(FormerAccounts::may_be_used)
    }

    fn applies_to_service(&self, service: Option<&str>) -> bool {
        self.service.is_none() || self.service.as_deref() == service
    }

    fn limit_error(&self, allowance: Allowance, verdict: Verdict) -> Error {
        let wait = seconds(verdict.wait.unwrap_or_default());
        let limit = allowance.limit;
        let window = self.config.window;
        let unit = self.config.count.word();
        let summary = match (self.config.period, self.config.count) {
            (Some(period), Count::Cost) => {
                format!("the budget of {limit} per {} is spent", period.as_str())
            }
            (Some(period), _) => format!(
                "the quota of {limit} {unit} per {} is used up",
                period.as_str()
            ),
            (None, Count::Cost) => format!("the budget of {limit} in {window} is spent"),
            (None, _) => format!("the limit of {limit} {unit} in {window} is reached"),
        };
        let advice = if allowance.is_zero() {
            "request a higher limit".to_owned()
        } else {
            format!("try again in {wait} s")
        };
        let mut headers = headers::retry_headers(wait, !allowance.is_zero());
        self.add_ratelimit_headers(allowance, verdict, &mut headers);
        if self.config.count == Count::Tokens {
            headers::set_token_headers(allowance.limit as u64, verdict, &mut headers);
        }
        self.rejection(format!("{summary}: {advice}"), &headers)
    }

    fn rejection(&self, detail: String, headers: &HeaderMap) -> Error {
        let mut error = Error::new(ErrorKind::RateLimited)
            .with_plugin("rate-limit")
            .with_status(self.status)
            .with_detail(detail);
        for (name, value) in headers {
            error = error.with_header(name.clone(), value.clone());
        }
        error
    }

    fn add_headers(&self, allowance: Allowance, verdict: Verdict, response: &mut Response) {
        if allowance.is_unlimited() {
            return;
        }
        self.add_ratelimit_headers(allowance, verdict, response.headers_mut());
        // If several budgets apply, report the one with the fewest remaining tokens.
        let reported_tokens = response.extensions().get::<ReportedTokens>();
        let is_tightest =
            reported_tokens.is_none_or(|reported_tokens| verdict.remaining < reported_tokens.0);
        if self.config.count == Count::Tokens && is_tightest {
            headers::set_token_headers(allowance.limit as u64, verdict, response.headers_mut());
            let reported_tokens = ReportedTokens(verdict.remaining);
            response.extensions_mut().insert(reported_tokens);
        }
    }

    fn add_ratelimit_headers(&self, allowance: Allowance, verdict: Verdict, to: &mut HeaderMap) {
        // These headers only support integers.
        if self.config.count == Count::Cost {
            return;
        }
        let policy = AdvertisedPolicy {
            limit: allowance.limit as u64,
            window: allowance.window,
        };
        let reset = allowance.reset_time(verdict);
        self.headers
            .write(policy, verdict.remaining, reset, |name, value| {
                to.append(name, value);
            });
    }
}

/// A hash that is the same on all nodes of a release.
fn stable_hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}
