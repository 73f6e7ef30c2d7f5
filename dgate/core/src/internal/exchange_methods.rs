//! Exposes crate-private [`Exchange`] methods to DGate's other internal crates through an extension
//! trait.

use crate::body::Request;
use crate::exchange::authentication::SuppliedCredential;
use crate::exchange::locals::Locals;
use crate::exchange::original_path::OriginalPath;
use crate::exchange::{Exchange, Params, RouteInfo};
use http::HeaderMap;
use hyper::upgrade::OnUpgrade;
use parking_lot::MutexGuard;
use std::sync::Arc;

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
    fn adopt_upgrade(&self, req: &mut Request);
    fn detect_client_close(&self);
    fn set_max_body(&self, bytes: u64);
    fn set_revision(&self, revision: u64);
    fn set_searched_namespace(&self, namespace: Arc<str>);
    fn take_upgrade(&self) -> Option<OnUpgrade>;

    // For the router.
    fn consumers_may_use_route(&self, name: &str) -> bool;
    fn original_path(&self) -> Option<&OriginalPath>;
    fn set_cache_variant(&self, variant: u64);
    fn set_original_path(&self, normal: &str, sent: &str, escapes_root: bool);
    fn switch_route(&self, route: Arc<RouteInfo>, params: Params);

    // For the layers around authentication plugins.
    fn resume_verification(&self);
    fn supplied_credential(&self) -> Option<&Arc<SuppliedCredential>>;
    fn suspend_verification(&self, credential: Arc<SuppliedCredential>);

    // For module hooks.
    fn candidate_id(&self) -> Option<u64>;
    fn locals(&self) -> MutexGuard<'_, Locals>;
    fn remove_credentials_of_other_calls(&self, headers: &mut HeaderMap);
    fn request_locals(&self) -> MutexGuard<'_, Locals>;
    fn mark_passed_through_module(&self);
    fn set_path_checked(&self);
    fn unchecked_params(&self) -> &[(String, String)];

    // For module work that continues after the response.
    fn background_token(&self) -> Option<Arc<()>>;
    fn ended(&self) -> impl Future<Output = ()> + Send;
    fn has_ended(&self) -> bool;
    fn is_tracked(&self) -> bool;
}
