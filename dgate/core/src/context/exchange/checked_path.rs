//! Prevents `..` segments from bypassing a hook's path-based access check.
//!
//! Hooks see `/u/bob/../ann` as `/u/ann`, but the upstream receives the original path, in which
//! frameworks such as Express find the parameter `bob`. A hook could thus authorize access to `ann`
//! while the upstream serves `bob`. The path is therefore marked as *checked* when a hook reads it,
//! and a checked path that still contains `..` is rejected.

use super::Exchange;
use crate::error::{Error, ErrorKind};
use crate::log_limit::NamespaceRateLimit;
use percent_encoding::percent_decode_str;
use std::sync::atomic::Ordering::Relaxed;

const CAUSE: &str = "a hook read the resolved path, but the upstream would receive its `..` segments: \
    set `normalize_path` or `allow_dot_segments` on the route to forward such paths";

impl Exchange {
    /// Records that a hook has read the resolved path or its parameters.
    #[inline]
    pub(crate) fn set_path_checked(&self) {
        self.0.call.is_path_checked.store(true, Relaxed);
    }

    #[inline]
    pub(crate) fn is_path_checked(&self) -> bool {
        self.0.call.is_path_checked.load(Relaxed)
    }

    /// Fails if `forwarded` still contains a `..` segment, unless the route allows that.
    pub(crate) fn reject_parent_segments(&self, forwarded: &str) -> Result<(), Error> {
        if !has_parent_segment(forwarded) {
            return Ok(());
        }
        if self
            .route()
            .is_some_and(|route| route.internals.allows_dot_segments)
        {
            return Ok(());
        }
        Err(rejection(self))
    }

    /// Like [`Self::param`], but does not mark the path as checked. Never use the result for access
    /// control.
    pub(crate) fn unchecked_param(&self, name: &str) -> Option<&str> {
        let (_, value) = self
            .unchecked_params()
            .iter()
            .find(|(known, _)| known == name)?;
        Some(value)
    }
}

/// Returns whether the path contains a `..` segment. Backslashes count as separators, because
/// JavaScript's `URL` treats them as slashes.
fn has_parent_segment(path: &str) -> bool {
    path.split(['/', '\\'])
        .any(|segment| percent_decode_str(segment).eq(*b".."))
}

/// Builds the 400 error and logs a warning. Other 400 responses are logged at debug level, but this
/// one may mean that the operator needs to change a route setting.
#[cold]
fn rejection(ctx: &Exchange) -> Error {
    static RATE: NamespaceRateLimit<5> = NamespaceRateLimit::new();
    let namespace = ctx.namespace();
    if let Some(suppressed) = RATE.admit(namespace.as_deref()) {
        tracing::warn!(
            namespace = namespace.as_deref(),
            route = ctx.route().map(|route| &*route.name),
            exchange.id = ctx.id(),
            reason = CAUSE,
            suppressed = (suppressed > 0).then_some(suppressed),
            "rejected a path with dot segments"
        );
    }
    Error::new(ErrorKind::BadRequest)
        .with_detail("the path is ambiguous: send it without `..` segments")
        .with_cause(CAUSE)
}
