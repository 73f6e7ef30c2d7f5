//! Budgets: limits with `period`, `count: tokens`, `count: cost` or `limit_from`, and long per-consumer windows.
//!
//! A budget has no state of its own. Its accounts are found by its place or zone, `count`, `by` and `window` or `period`, so they outlast
//! every other change, and both versions of a rollout charge the same ones.

mod accounts;
mod allowance;
mod book;
mod hold;
mod holders;
mod journal;
mod keeper;
mod key_cache;
mod plans;
mod service;
mod view;

pub(crate) use service::Budgeted;
pub(crate) use view::View;

use crate::config::{Count, RateLimitConfig, Scope};
use crate::gcra::Verdict;
use crate::headers::{self, AdvertisedPolicy, RateLimitHeaders, seconds};
use crate::overage::OverageReport;
use allowance::Allowance;
use book::AccountBook;
use dgate_core::{BoxError, Error, ErrorKind, Exchange, Response, Setup};
use hold::OpenHolds;
use holders::RecentHolders;
use http::{HeaderMap, StatusCode};
use plans::Plans;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

#[derive(Debug)]
pub(crate) struct Budget {
    config: RateLimitConfig,
    status: StatusCode,
    headers: RateLimitHeaders,
    book: Arc<AccountBook>,
    /// Stands for the book's name and the scope in `holders`.
    id: u64,
    holders: Arc<RecentHolders>,
    holds: Arc<OpenHolds>,
    /// Set if a service lists it. It then pays only for that service, although a module may call others.
    service: Option<String>,
    /// Set for a window of requests with `scope: cluster`.
    plans: Option<Plans>,
    overage: Option<OverageReport>,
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
        let book = AccountBook::new(&config, setup)?;
        let is_shared = config.scope == Scope::Cluster;
        let has_plans = config.count == Count::Requests && is_shared && config.period.is_none();
        let usual = Allowance::with_own_limit(&config, book.meter.as_ref(), None);
        Ok(Self {
            headers: RateLimitHeaders::new(&config, usual.limit as u64, usual.window),
            id: id_from((&book.name, is_shared)),
            book: Arc::new(book),
            holders: setup.shared(|| Ok(RecentHolders::new()))?,
            holds: setup.shared(|| Ok(OpenHolds::new()))?,
            service: setup.place.strip_prefix("service/").map(str::to_owned),
            plans: has_plans.then(|| Plans::new(&config, setup)),
            overage: OverageReport::new(&config, setup),
            status,
            config,
        })
    }

    fn allowance(&self, ctx: &Exchange) -> Allowance {
        Allowance::new(&self.config, self.book.meter.as_ref(), ctx)
    }

    fn covers(&self, service: Option<&str>) -> bool {
        self.service.is_none() || self.service.as_deref() == service
    }

    fn refusal(&self, allowance: Allowance, verdict: Verdict) -> Error {
        let wait = seconds(verdict.wait.unwrap_or_default());
        let limit = allowance.limit;
        let window = self.config.window;
        let unit = self.config.count.word();
        let reached = match (self.config.period, self.config.count) {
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
            "ask for a higher one".to_owned()
        } else {
            format!("try again in {wait} s")
        };
        let mut headers = headers::retry_headers(wait, !allowance.is_zero());
        self.add_ratelimit_headers(allowance, verdict, &mut headers);
        if self.config.count == Count::Tokens {
            headers::set_token_headers(allowance.limit as u64, verdict, &mut headers);
        }
        let mut error = Error::new(ErrorKind::RateLimited)
            .with_plugin("rate-limit")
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
        let policy = AdvertisedPolicy {
            limit: allowance.limit as u64,
            window: allowance.window,
        };
        let reset = allowance.reset(verdict);
        self.headers
            .write(policy, verdict.remaining, reset, |name, value| {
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
