//! Identifies the hooks, which are the exported module functions that the gateway calls.

use dgate_core::hook::HookSet;

/// The accepted export names for each hook. Messages use the first name.
pub(crate) const HOOKS: [&[&str]; 5] = [
    &["requestModifier"],
    &["fetchUpstream", "fetchUpstreamUrl"],
    &["requestHandler"],
    &["responseModifier"],
    &["errorHandler"],
];

/// A hook. The first five variants index [`HOOKS`]. They are followed by the Cloudflare Workers
/// handlers and the plugin-only hooks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Hook {
    RequestModifier,
    FetchUpstream,
    RequestHandler,
    ResponseModifier,
    ErrorHandler,
    Fetch,
    Scheduled,
    Queue,
    Authenticate,
    RequestComplete,
    TokenCost,
}

impl Hook {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Fetch => "fetch",
            Self::Scheduled => "scheduled",
            Self::Queue => "queue",
            Self::Authenticate => "authenticate",
            Self::RequestComplete => "requestComplete",
            Self::TokenCost => "tokenCost",
            _ => HOOKS[self as usize][0],
        }
    }

    /// Whether the hook only observes a request, so that it cannot reject the request and runs even
    /// if the client has disconnected.
    pub(crate) fn is_observer(self) -> bool {
        matches!(self, Self::RequestComplete | Self::TokenCost)
    }

    /// Returns the set containing only the hook at this index in `HOOKS`.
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
