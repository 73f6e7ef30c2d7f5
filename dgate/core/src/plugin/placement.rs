//! Where a new entry of a plugin belongs in a `plugins` list.

/// Where `dgate plugin add` and the dashboard list a new entry. It has no effect on a list that a
/// user has written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Placement {
    /// At the end of the list, but before the request handlers there.
    #[default]
    Ordinary,
    /// Before authentication and the other entries that reject requests, because the plugin must
    /// see those requests too. Its entries act as if they had `position: before-auth`.
    BeforeAuth,
    /// Before the request handlers, because the plugin authenticates requests or has a rule for
    /// groups or IP addresses.
    AccessControl,
    /// After the request handlers that may guard the route, because the plugin could change what
    /// they check, or respond in their place.
    AfterGuards,
    /// After the entries that may guard the route, because the plugin responds to every request.
    /// Entries that are added later go before it.
    Responder,
}
