//! The functions of a module that the gateway calls.

use dgate_core::hook::HookSet;

/// The export names of the hooks. Messages use the first name of each.
pub(crate) const HOOKS: [&[&str]; 5] = [
    &["requestModifier"],
    &["fetchUpstream", "fetchUpstreamUrl"],
    &["requestHandler"],
    &["responseModifier"],
    &["errorHandler"],
];

/// The indexes of the hooks in [`HOOKS`], followed by the handlers in the shape of Workers and by the hooks of plugins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Hook {
    RequestModifier,
    FetchUpstream,
    RequestHandler,
    ResponseModifier,
    ErrorHandler,
    Fetch,
    Scheduled,
    Authenticate,
    RequestComplete,
}

impl Hook {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Fetch => "fetch",
            Self::Scheduled => "scheduled",
            Self::Authenticate => "authenticate",
            Self::RequestComplete => "requestComplete",
            _ => HOOKS[self as usize][0],
        }
    }

    /// The set that contains only this hook.
    pub(crate) fn set(at: usize) -> HookSet {
        [
            HookSet::REQUEST_MODIFIER,
            HookSet::FETCH_UPSTREAM,
            HookSet::REQUEST_HANDLER,
            HookSet::RESPONSE_MODIFIER,
            HookSet::ERROR_HANDLER,
        ][at]
    }
}
