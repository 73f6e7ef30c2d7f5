//! Per-request state for response caches: inputs from other layers, such as dropped query
//! parameters, and the cache result for the access log.
//!
//! A request handler can send one client request through the middleware stack several times. Each
//! pass is a *call*, and most of this state is tracked per call.

use super::observer::Observers;
use crate::exchange::Exchange;
use std::collections::BTreeSet;
use std::sync::atomic::Ordering::Relaxed;

/// How a cache handled a request.
#[non_exhaustive]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CacheResult {
    /// The cache served a fresh response.
    Hit,
    /// The cache served an expired response.
    Stale,
    /// The upstream confirmed that the cached response is still valid.
    Revalidated,
    /// The cache had no usable response.
    Miss,
    /// The request bypassed the cache.
    Bypass,
}

impl CacheResult {
    /// All variants, in discriminant order.
    pub const ALL: &'static [Self] = &[
        Self::Hit,
        Self::Stale,
        Self::Revalidated,
        Self::Miss,
        Self::Bypass,
    ];

    /// Returns the label used in logs and metrics, such as `hit`.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Hit => "hit",
            Self::Stale => "stale",
            Self::Revalidated => "revalidated",
            Self::Miss => "miss",
            Self::Bypass => "bypass",
        }
    }
}

/// The decoded names of query parameters that do not affect the response.
/// [`Exchange::vars`] contains the names of all calls, and [`Exchange::dropped_parameters`] returns
/// the names that apply to one call.
#[derive(Clone, Debug, Default)]
pub struct DroppedParameters(pub BTreeSet<String>);

/// The origin of a credential that a plugin adds to the upstream request. If absent, the
/// credential is treated as the client's own. [`Exchange::vars`] contains one value for all calls,
/// and [`Exchange::credential_source`] returns the value that applies to one call.
#[non_exhaustive]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CredentialSource {
    /// The credential comes from the configuration and is the same for all clients.
    Configuration,
    /// The credential is derived from the request, so it is specific to the client.
    Request,
}

/// Tracks which dropped parameters and credential sources in [`Exchange::vars`] were added through
/// the `note_*` methods. These apply only to the call (one pass through the stack) that added them,
/// whereas values that a plugin inserts into `vars` directly apply to all calls.
#[derive(Clone, Default)]
struct CallScopedValues {
    parameters: BTreeSet<String>,
    has_credential_source: bool,
}

/// See [`Exchange::cache_variant`].
struct CacheVariant(u64);

/// # For cache plugins: keys and results
impl Exchange {
    /// Identifies the plugin entries that `when` or `unless` has skipped in this call, as far as
    /// they can change the response. A cache must not share responses between variants. Returns
    /// `None` if no such entry was skipped.
    #[inline]
    pub fn cache_variant(&self) -> Option<u64> {
        let variant = self.locals().get::<CacheVariant>()?.0;
        (variant != 0).then_some(variant)
    }

    pub(crate) fn set_cache_variant(&self, variant: u64) {
        self.set_call_var(CacheVariant(variant));
    }

    /// Tells an outer cache that a query parameter does not affect the response and can be omitted
    /// from the cache key. `name` is the decoded parameter name.
    ///
    /// The plugin must [declare](crate::Setup::overwrites) that it removes the parameter, and must
    /// set a [`CACHE_ROLE`](crate::Plugin::CACHE_ROLE).
    pub fn record_dropped_parameter(&self, name: &str) {
        if !self
            .route()
            .is_some_and(|route| route.records_dropped_parameters)
        {
            return;
        }
        // The caller may already hold the `vars` lock, so blocking could deadlock. Giving up is
        // safe, because the parameter then merely remains part of the cache key.
        let Some(mut vars) = self.request().vars.try_lock() else {
            return;
        };
        let DroppedParameters(in_any_call) = vars.get_or_insert_default();
        if in_any_call.insert(name.to_owned()) {
            let mut request_locals = self.request_locals();
            let call_scoped = request_locals.get_or_insert_default::<CallScopedValues>();
            call_scoped.parameters.insert(name.to_owned());
        }
        let mut locals = self.locals();
        let DroppedParameters(in_this_call) = locals.get_or_insert_default();
        in_this_call.insert(name.to_owned());
    }

    /// Returns the query parameters that a cache can ignore for this call. Locks [`Self::vars`].
    pub fn dropped_parameters(&self) -> Option<DroppedParameters> {
        let DroppedParameters(mut names) = self.vars().get::<DroppedParameters>()?.clone();
        let call_parameters = self.call_var::<DroppedParameters>();
        if let Some(call_scoped) = self.request_locals().get::<CallScopedValues>() {
            names.retain(|name| {
                !call_scoped.parameters.contains(name)
                    || call_parameters
                        .as_ref()
                        .is_some_and(|call_parameters| call_parameters.0.contains(name))
            });
        }
        (!names.is_empty()).then_some(DroppedParameters(names))
    }

    /// Tells a cache where the credential that a plugin adds to this call comes from. A credential
    /// from the request takes precedence, because it may still be present. Locks [`Self::vars`].
    pub fn record_credential_source(&self, source: CredentialSource) {
        self.set_call_var(source);
        let mut vars = self.vars();
        if vars.get::<CredentialSource>() != Some(&CredentialSource::Request)
            && vars.insert(source).is_none()
        {
            let mut request_locals = self.request_locals();
            let call_scoped = request_locals.get_or_insert_default::<CallScopedValues>();
            call_scoped.has_credential_source = true;
        }
    }

    /// Returns the origin of the credential that plugins have added to this call. As a precaution,
    /// [`CredentialSource::Request`] in any call applies to all calls. Locks [`Self::vars`].
    pub fn credential_source(&self) -> Option<CredentialSource> {
        let in_any_call = *self.vars().get::<CredentialSource>()?;
        let is_per_call = self
            .request_locals()
            .get::<CallScopedValues>()
            .is_some_and(|call_scoped| call_scoped.has_credential_source);
        if in_any_call == CredentialSource::Request || !is_per_call {
            return Some(in_any_call);
        }
        self.locals().get().copied()
    }

    /// Returns how the cache handled the most recent request in this exchange, or `None` if no
    /// request reached a cache.
    #[inline]
    pub fn cache_result(&self) -> Option<CacheResult> {
        let number = self
            .0
            .call
            .results
            .cache_result
            .load(Relaxed)
            .checked_sub(1)?;
        CacheResult::ALL.get(usize::from(number)).copied()
    }

    /// Sets [`Self::cache_result`].
    #[inline]
    pub fn set_cache_result(&self, result: CacheResult) {
        self.report(|results| results.cache_result.store(result as u8 + 1, Relaxed));
        if result == CacheResult::Hit
            && let Some(recorder) = Observers::use_recorder(self)
        {
            recorder.record_cache_hit();
        }
    }
}
