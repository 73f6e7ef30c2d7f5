//! Sends a request from any of a module's hooks to a service of its namespace, through that
//! service's plugins. `exchange/features/side_call.rs` explains why it has its own exchange.

use super::forward::ClientHeaders;
use crate::authenticate::{
    X_CONSUMER_USERNAME, hide_parameters_again, set_identity_headers, share_hidden_credentials,
};
use crate::body::{BoxError, Request, Response};
use crate::exchange::CallRecord;
use crate::exchange::Exchange;
use crate::exchange::features::observer::Observers;
use crate::exchange::features::side_call::{EntryId, SideCallOrigin};
use crate::exchange::features::spans;
use crate::pipeline::choice::{ChoiceError, FoundService, find_service};
use crate::pipeline::nested_calls;
use crate::placeholder::values::share_placeholder_values;
use http::HeaderMap;

/// A side call whose service has been found.
pub struct SideCall {
    caller: Exchange,
    ctx: Exchange,
    service: FoundService,
}

impl SideCall {
    /// Prepares a call to the named service by the module `owner`. If the module runs as `entry`
    /// and the service lists that entry, the call skips it.
    ///
    /// # Errors
    /// See [`ChoiceError`].
    pub fn new(
        caller: &Exchange,
        owner: &str,
        entry: Option<EntryId>,
        service: &str,
    ) -> Result<Self, ChoiceError> {
        nested_calls::count_service_call(caller).map_err(ChoiceError::TooManyCalls)?;
        let ctx = SideCallOrigin::new_exchange(caller, owner, entry);
        nested_calls::share_total(caller, &ctx);
        // The service's plugins must tell the client's credentials from those of the module.
        share_hidden_credentials(caller, &ctx);
        share_placeholder_values(caller, &ctx);
        ctx.share_request_local::<ClientHeaders>(caller);
        if let Some(recorder) = Observers::use_recorder(caller) {
            Observers::report_uses_to(&ctx, recorder);
        }
        Ok(Self {
            service: find_service(&ctx, service, &[])?,
            caller: caller.clone(),
            ctx,
        })
    }

    /// Sets the consumer's identity headers, unless the headers already name a consumer.
    pub fn add_identity(&self, headers: &mut HeaderMap) {
        if let Some(authentication) = self.ctx.primary_authentication()
            && !headers.contains_key(X_CONSUMER_USERNAME)
        {
            // An application may have set an identity that is not valid in a header.
            let _ = set_identity_headers(authentication, headers);
        }
    }

    /// Sends the request.
    ///
    /// # Errors
    /// Returns any error from the service or its plugins.
    pub async fn send(self, mut req: Request) -> Result<Response, BoxError> {
        let FoundService { choice, stack } = self.service;
        hide_parameters_again(&self.ctx, req.uri_mut());
        if let Some(context) = spans::trace_context(&self.caller) {
            context.add(req.headers_mut());
        }
        CallRecord::begin(&self.ctx, Some(&choice));
        req.extensions_mut().insert(choice);
        let result = stack.answer_in(self.ctx.clone(), req).await;
        SideCallOrigin::report(&self.ctx, &self.caller);
        result
    }
}
