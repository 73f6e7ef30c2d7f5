//! Exposes crate-private [`Exchange`] methods to DGate's other internal crates through an extension
//! trait.

use crate::exchange::authentication::SuppliedCredential;
use crate::exchange::locals::Locals;
use crate::exchange::shadow::Background;
use crate::exchange::{Exchange, LogFields, Observer, Params, RouteInfo, ServiceChoice};
use http::HeaderMap;
use parking_lot::MutexGuard;
use std::sync::Arc;
use std::time::Duration;

/// Defines [`ExchangeInternals`]. Each method delegates to the `pub(crate)` method of the same
/// name, where it is documented.
macro_rules! define_exchange_internals {
    ($(fn $name:ident(&self $(, $argument:ident: $type:ty)*) $(-> $result:ty)?;)*) => {
        /// Import this trait to call these methods on an [`Exchange`].
        #[allow(missing_docs)]
        // Used by `dgate-gateway`, `dgate-js` and `dgate-snapshot`.
        #[doc(hidden)]
        pub trait ExchangeInternals {
            $(fn $name(&self $(, $argument: $type)*) $(-> $result)?;)*
        }

        impl ExchangeInternals for Exchange {
            $(
                #[inline(always)]
                fn $name(&self $(, $argument: $type)*) $(-> $result)? {
                    Exchange::$name(self $(, $argument)*)
                }
            )*
        }
    };
}

define_exchange_internals! {
    // For the gateway.
    fn enable_consumer_metrics(&self);
    fn limit_debug_token(&self, namespace: Arc<str>);
    fn detect_client_close(&self);
    fn set_max_body(&self, bytes: u64);
    fn set_searched_namespace(&self, namespace: Arc<str>);
    fn add_server_timing(&self, headers: &mut HeaderMap);

    // For the router.
    fn consumers_may_use_route(&self, name: &str) -> bool;
    fn record_path_pattern(&self, route: &RouteInfo, pattern: &str);
    fn set_original_path(&self, normal: &str, sent: &str, escapes_root: bool);
    fn switch_route(&self, route: Arc<RouteInfo>, params: Params);

    // For rollouts.
    fn has_rollout_observer(&self) -> bool;
    fn notify_observers(&self, notify: impl FnMut(&dyn Observer));
    fn set_rollout_observer(&self, observer: Box<dyn Observer>);

    // For the layers around authentication plugins.
    fn resume_verification(&self);
    fn supplied_credential(&self) -> Option<&Arc<SuppliedCredential>>;
    fn suspend_verification(&self, credential: Arc<SuppliedCredential>);

    // For module hooks.
    fn idle_timeout(&self) -> Option<Option<Duration>>;
    fn locals(&self) -> MutexGuard<'_, Locals>;
    fn log_fields(&self) -> LogFields;
    fn record_service_choice(&self, choice: Option<ServiceChoice>);
    fn remove_credentials_of_other_calls(&self, headers: &mut HeaderMap);
    fn request_locals(&self) -> MutexGuard<'_, Locals>;
    fn mark_passed_through_module(&self);
    fn set_path_checked(&self);
    fn trace_console(&self, module: &str, level: &str, text: &str);
    fn unchecked_params(&self) -> &[(String, String)];

    // For module work that continues after the response.
    fn background_token(&self) -> Option<Arc<()>>;
    fn ended(&self) -> impl Future<Output = ()> + Send;
    fn has_completed(&self) -> bool;
    fn has_ended(&self) -> bool;
    fn is_tracked(&self) -> bool;
    fn tunnel_token(&self) -> Option<tokio::sync::watch::Receiver<()>>;

    // For modules that handle shadow requests.
    fn is_discarded(&self) -> bool;
    fn mark_shadow(&self, headers: &mut HeaderMap);
    fn shadow_background(&self) -> Option<Background>;
}
