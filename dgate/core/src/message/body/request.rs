//! Manages a request body across upstream attempts, by sending it once, lending it or buffering it
//! for replay.

use super::Body;
use super::lent::ReusableBody;
use super::replay::Replay;
use http_body::Body as _;

/// Provides the body for each attempt.
pub(crate) enum RequestBody {
    Empty,
    /// Available only to the first attempt.
    Once(Body),
    Replay(Replay),
    /// Available again only if no attempt has read from it.
    Lent(ReusableBody),
    Consumed,
}

impl RequestBody {
    pub(crate) fn new(body: Body) -> Self {
        if body.is_end_stream() {
            Self::Empty
        } else {
            Self::Once(body)
        }
    }

    /// Buffers up to `limit` bytes for retries. Only the first call of this method or
    /// [`Self::lend`] has an effect.
    pub(crate) fn buffer_for_replay(&mut self, limit: u64) {
        if let Self::Once(_) = self {
            *self = Self::Replay(Replay::new(self.take(), limit));
        }
    }

    /// Makes the body available to retries until an attempt reads from it.
    pub(crate) fn lend(&mut self) {
        if let Self::Once(_) = self {
            *self = Self::Lent(ReusableBody::new(self.take()));
        }
    }

    /// Switches a lent body to buffering up to `limit` bytes, so that it can be read before
    /// anything is sent.
    pub(crate) fn buffer_lent_body(&mut self, limit: u64) {
        if let Self::Lent(_) = self {
            *self = Self::Replay(Replay::new(self.take(), limit));
        }
    }

    /// Returns the body to send in the current attempt.
    pub(crate) fn take(&mut self) -> Body {
        match self {
            Self::Empty | Self::Consumed => Body::empty(),
            Self::Once(body) => {
                let body = std::mem::take(body);
                *self = Self::Consumed;
                body
            }
            Self::Replay(replay) => Body::new(replay.attempt()),
            Self::Lent(lender) => lender.lend(),
        }
    }

    /// Whether the complete body is available for the next attempt.
    pub(crate) fn is_replayable(&self) -> bool {
        match self {
            Self::Empty | Self::Once(_) => true,
            Self::Replay(replay) => replay.is_replayable(),
            Self::Lent(lender) => lender.is_replayable(),
            Self::Consumed => false,
        }
    }

    /// Rewinds the body, and returns whether that was possible. An earlier attempt that is still
    /// reading receives an error.
    pub(crate) fn rewind(&self) -> bool {
        match self {
            Self::Replay(replay) => replay.rewind(),
            _ => self.is_replayable(),
        }
    }

    /// Whether the body is expected to remain replayable after it has been sent.
    pub(crate) fn stays_replayable(&self) -> bool {
        match self {
            Self::Empty => true,
            Self::Replay(replay) => replay.fits_in_buffer(),
            Self::Once(_) | Self::Lent(_) | Self::Consumed => false,
        }
    }

    /// Whether reading from the body rules out further attempts.
    pub(crate) fn is_read_once(&self) -> bool {
        matches!(self, Self::Once(_) | Self::Lent(_) | Self::Consumed)
    }

    /// Rewinds and returns the body, to resend it within the same attempt.
    pub(crate) fn rewind_and_take(&mut self) -> Option<Body> {
        self.rewind().then(|| self.take())
    }
}
