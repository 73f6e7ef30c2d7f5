//! Where a request handler runs on a configured route.

/// Where a plugin's `request_handler` runs on a configured route, as declared in
/// [`Plugin::POSITION`](crate::Plugin::POSITION). The other hooks run where the plugin is listed.
#[non_exhaustive]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Position {
    /// Like `Listed`, but the gateway does not know whether the handler passes requests on. An
    /// entry that would run after it is therefore a configuration error, unless that entry is last.
    Undeclared,
    /// Where the plugin is listed, for a handler that passes requests on and may guard the later
    /// entries. The access control that is listed after it runs before it.
    Listed,
    /// Directly before the service, for a handler that takes its place or acts on the call to it,
    /// as `mirror` does. It guards nothing, so it is skipped if another entry responds.
    Last,
    /// Like `Last`, and also before each later handler that may authenticate, as `cache` does. The
    /// plugin then sees that handler's own responses, and each request that it passes on.
    AroundHandlers,
}
