//! Continues the accounts that DGate 3.5 stored under a layer's place, after the layer has got a
//! `zone`. Nothing is copied: a client keeps its former account until that is empty, as at the end
//! of a period.

use super::allowance::Allowance;
use super::lookup::{AccountLocator, BudgetAccounts, stored_name};
use crate::config::RateLimitConfig;
use dgate_core::{BoxError, BoxFuture, Exchange, Setup};
use http::HeaderMap;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::{Arc, OnceLock};

/// What 3.5 appended to the place of the first, second and third limit.
const SUFFIXES: [&str; 3] = ["", "#2", "#3"];

/// For each former name, whether several layers could have had it.
#[derive(Debug, Default)]
struct Claims(Mutex<HashMap<String, Arc<OnceLock<()>>>>);

/// The accounts that a layer may have had.
#[derive(Debug)]
pub(super) struct FormerAccounts {
    candidates: Vec<Arc<BudgetAccounts>>,
    /// Set if another layer at the place counts the same thing.
    ambiguity: Arc<OnceLock<()>>,
    /// Keeps the registry alive for later layers.
    _claims: Arc<Claims>,
}

impl FormerAccounts {
    /// Returns `None` unless this is a layer whose place 3.5 knew. That release named a route after
    /// its path, whereas the accounts of a named route belong to its entries.
    pub(super) fn new(config: &RateLimitConfig, setup: &Setup) -> Result<Option<Self>, BoxError> {
        let place = setup.place.split('#').next().unwrap_or_default();
        let route = place.strip_prefix("route/");
        let is_known = place == "application" || route.is_some_and(|name| name.contains('/'));
        if !setup.is_layer() || !is_known {
            return Ok(None);
        }
        let mut former_config = config.clone();
        former_config.zone = None;
        let mut former_setup = setup.clone();
        place.clone_into(&mut former_setup.place);

        let claims = setup.shared(|| Ok(Claims::default()))?;
        let ambiguity = {
            let mut all = claims.0.lock();
            let claim = all.entry(stored_name(&former_config, &former_setup));
            let claim = claim.and_modify(|ambiguity| {
                let _ = ambiguity.set(());
            });
            claim.or_default().clone()
        };
        let mut candidates = Vec::new();
        for suffix in SUFFIXES.iter().filter(|_| config.zone.is_some()) {
            former_setup.place = format!("{place}{suffix}");
            candidates.push(Arc::new(BudgetAccounts::new(
                &former_config,
                &former_setup,
            )?));
        }
        Ok(Some(Self {
            candidates,
            ambiguity,
            _claims: claims,
        }))
    }

    fn candidates(&self) -> impl Iterator<Item = &Arc<BudgetAccounts>> {
        let is_unambiguous = self.ambiguity.get().is_none();
        self.candidates.iter().filter(move |_| is_unambiguous)
    }

    /// See [`BudgetAccounts::may_be_used`].
    pub(super) fn may_be_used(&self) -> bool {
        self.candidates().any(|accounts| accounts.may_be_used())
    }

    /// Returns the futures to await before [`Self::redirect`], if the accounts are in Redis.
    pub(super) fn refresh(
        &self,
        allowance: Allowance,
        ctx: &Exchange,
        headers: &HeaderMap,
    ) -> Vec<BoxFuture<()>> {
        let stale = self.candidates().filter_map(|accounts| {
            let locator = accounts.locator(allowance, ctx, headers);
            accounts.refresh(locator, accounts.account(locator))
        });
        stale.collect()
    }

    /// Points `locator` at the request's former account, if that is in use.
    pub(super) fn redirect(
        &self,
        locator: &mut AccountLocator,
        allowance: Allowance,
        ctx: &Exchange,
        headers: &HeaderMap,
    ) {
        for accounts in self.candidates() {
            let former = accounts.locator(allowance, ctx, headers);
            if accounts.peek(former) > 0.0 {
                locator.original = accounts.account(former);
                return;
            }
        }
    }
}
