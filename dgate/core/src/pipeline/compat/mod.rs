//! Compatibility with deferred request handlers in stacks that an application builds.
//!
//! `ModuleLayer` and `plugin::layer` *defer* their request handler: it runs after all other layers,
//! just before the innermost service (the *end* of the stack). A configured route marks that
//! position explicitly, but an arbitrary tower service does not, so this module infers it
//! heuristically.
//!
//! **The heuristics are frozen.** Existing applications depend on them, and no list of types can
//! make them fully correct. `HookLayer` runs its handler in place and does not depend on them.
//!
//! - `nesting`, `opaque`: the heuristics
//! - `warnings`: reports an ambiguous stack when it is built
//! - `lost`: fails a request that would skip its deferred handler

pub(super) mod lost;
mod nesting;
pub(crate) mod opaque;
pub(crate) mod warnings;

use super::foreign::Recipient;
use super::outline::{End, Outline};
use super::{Answer, Pipeline};
use nesting::Nesting;

/// A heuristic classification of a tower service, which determines where deferred handlers run and
/// which axum extractors are supported.
#[derive(Clone, Copy)]
pub(crate) struct ServiceShape {
    nesting: Nesting,
    pub(super) recipient: Recipient,
}

impl ServiceShape {
    pub(crate) fn from_service<S: Clone>(service: &S) -> Self {
        Self {
            nesting: Nesting::from_service(service),
            recipient: recipient::<S>(),
        }
    }

    /// Boxes the service with the wrapper that its deferred handlers need.
    pub(super) fn into_pipeline(self, service: impl Answer) -> Pipeline {
        let (pipeline, end) = match self.nesting {
            Nesting::Native => (Pipeline::of(service), End::Declared),
            Nesting::Layers => (Pipeline::of(lost::Tracked(service)), End::InsideService),
            Nesting::End => (Pipeline::of(service).with_handlers(), End::BeforeService),
            Nesting::Opaque => {
                let opaque = opaque::OpaqueService(Pipeline::of(service));
                (Pipeline::of(opaque), End::InsideService)
            }
        };
        pipeline.with_outline(Outline::from(end))
    }
}

/// Classifies a service by its type name, which preserves extractor behaviour for existing
/// applications.
pub(super) fn recipient<S>() -> Recipient {
    nesting::recipient(std::any::type_name::<S>())
}
