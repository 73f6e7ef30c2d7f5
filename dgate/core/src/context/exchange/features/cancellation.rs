//! Lets the code that drops a call's future say why, which a dropped future cannot find out itself.

use crate::exchange::Exchange;
use std::time::Duration;

/// Why a [call](Exchange::new_call) is cancelled. Only a timeout counts against the upstream.
#[non_exhaustive]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cancellation {
    /// The caller no longer needs the response, for example because another call was faster.
    Aborted,
    /// A timeout of this duration has expired. It counts against an upstream that had at least half
    /// of the time, because plugins and the upload may have consumed most of it.
    TimedOut(Duration),
    /// The client has disconnected, or a deadline that the client chose has expired.
    ClientLeft,
    /// The gateway is shutting down.
    Shutdown,
}

/// # Cancellation
impl Exchange {
    /// States why this [call](Self::new_call) is cancelled, for circuit breakers, passive health
    /// checks and endpoint metrics. Call it before you drop the call's future. The reason also
    /// applies to the calls that this one has started.
    ///
    /// ```
    /// use dgate_core::exchange::Cancellation;
    /// use dgate_core::{BoxError, ErrorKind, Exchange, Error, Pipeline, Request, Response};
    /// use std::time::Duration;
    ///
    /// async fn with_timeout(inner: &Pipeline, mut req: Request) -> Result<Response, BoxError> {
    ///     let limit = Duration::from_secs(2);
    ///     let call = Exchange::ensure(&mut req).new_call(&mut req);
    ///     let mut response = inner.answer(req);
    ///     let Ok(result) = tokio::time::timeout(limit, &mut response).await else {
    ///         call.set_cancellation(Cancellation::TimedOut(limit));
    ///         return Err(Error::new(ErrorKind::UpstreamTimeout).into());
    ///     };
    ///     result
    /// }
    /// ```
    #[cold]
    pub fn set_cancellation(&self, reason: Cancellation) {
        self.locals().insert(reason);
    }

    /// Returns the reason that was [stated](Self::set_cancellation) for this call, or else for the
    /// nearest call that encloses it.
    pub fn cancellation(&self) -> Option<Cancellation> {
        self.lineage()
            .find_map(|call| call.locals.lock().get().copied())
    }
}
