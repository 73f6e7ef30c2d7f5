//! The shared implementation of the single-hook layers. Each runs its hook in place and is generic
//! over the inner service, so readiness propagates.

use super::Hooks;
use crate::pipeline::compat::clones::CloneMarker;
use crate::pipeline::compat::recipient;
use crate::pipeline::foreign::Recipient;
use crate::pipeline::{CompatibleService, Pipeline};
use std::sync::Arc;

/// The hooks around an inner service.
#[derive(Clone)]
pub(super) struct HookedService<S> {
    pub(super) inner: S,
    pub(super) hooks: Arc<dyn Hooks>,
    recipient: Recipient,
    _marker: CloneMarker,
}

impl<S> HookedService<S> {
    pub(super) fn new(hooks: Arc<dyn Hooks>, inner: S) -> Self {
        Self {
            inner,
            hooks,
            recipient: recipient::<S>(),
            _marker: CloneMarker,
        }
    }
}

impl<S: CompatibleService> HookedService<S> {
    /// The inner service for one request.
    pub(super) fn inner_for_request(&mut self) -> Pipeline {
        Pipeline::from_polled(&mut self.inner, self.recipient)
    }
}

/// Implements `Layer` and `Service` for one hook. `$answer` takes the hooks, the inner service and
/// the request.
macro_rules! hook_layer {
    ($(#[$layer_doc:meta])* $layer:ident, $(#[$doc:meta])* $name:ident, $answer:expr) => {
        $(#[$layer_doc])*
        #[derive(Clone)]
        pub struct $layer(std::sync::Arc<dyn crate::hook::Hooks>);

        impl $layer {
            /// Creates the layer from an implementation of the hooks.
            pub fn new(hooks: impl crate::hook::Hooks) -> Self {
                Self(std::sync::Arc::new(hooks))
            }
        }

        impl<S> tower_layer::Layer<S> for $layer {
            type Service = $name<S>;
            fn layer(&self, inner: S) -> $name<S> {
                $name(super::single::HookedService::new(self.0.clone(), inner))
            }
        }

        $(#[$doc])*
        #[derive(Clone)]
        pub struct $name<S>(super::single::HookedService<S>);

        impl<S: crate::pipeline::CompatibleService> tower_service::Service<crate::body::Request> for $name<S> {
            type Response = crate::body::Response;
            type Error = crate::body::BoxError;
            type Future = crate::body::BoxFuture<Result<crate::body::Response, crate::body::BoxError>>;

            fn poll_ready(&mut self, cx: &mut std::task::Context<'_>) -> std::task::Poll<Result<(), crate::body::BoxError>> {
                self.0.inner.poll_ready(cx).map_err(Into::into)
            }

            fn call(&mut self, mut req: crate::body::Request) -> Self::Future {
                let entry = std::sync::Arc::as_ptr(&self.0.hooks).addr();
                crate::pipeline::compat::recovery::start_call(&mut req, entry);
                ($answer)(self.0.hooks.clone(), self.0.inner_for_request(), req)
            }
        }

        impl std::fmt::Debug for $layer {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                write!(f, concat!(stringify!($layer), "({})"), self.0.name())
            }
        }
    };
}
pub(super) use hook_layer;
