//! The body of a request that may be sent more than once.

use super::Body;
use super::lent::Lender;
use super::replay::Replay;
use http_body::Body as _;

/// Provides the body for each attempt.
pub(crate) enum RequestBody {
    Empty,
    /// Only the first attempt gets it.
    Once(Body),
    Replay(Replay),
    /// Available again only if no attempt has read from it.
    Lent(Lender),
    Gone,
}

impl RequestBody {
    pub(crate) fn new(body: Body) -> Self {
        if body.is_end_stream() {
            Self::Empty
        } else {
            Self::Once(body)
        }
    }

    /// Keeps up to `limit` bytes for further attempts. Only the first call of this or [`Self::lend`] has an effect.
    pub(crate) fn keep(&mut self, limit: u64) {
        if let Self::Once(_) = self {
            *self = Self::Replay(Replay::new(self.take(), limit));
        }
    }

    /// Keeps the body for further attempts, as long as none reads from it.
    pub(crate) fn lend(&mut self) {
        if let Self::Once(_) = self {
            *self = Self::Lent(Lender::new(self.take()));
        }
    }

    /// Keeps up to `limit` bytes of a lent body, for a reader that runs before anything is sent.
    pub(crate) fn keep_lent(&mut self, limit: u64) {
        if let Self::Lent(_) = self {
            *self = Self::Replay(Replay::new(self.take(), limit));
        }
    }

    /// The body for an attempt.
    pub(crate) fn take(&mut self) -> Body {
        match self {
            Self::Empty | Self::Gone => Body::empty(),
            Self::Once(body) => {
                let body = std::mem::take(body);
                *self = Self::Gone;
                body
            }
            Self::Replay(replay) => Body::new(replay.attempt()),
            Self::Lent(lender) => lender.lend(),
        }
    }

    /// Whether the next attempt can have the whole body.
    pub(crate) fn is_whole(&self) -> bool {
        match self {
            Self::Empty | Self::Once(_) => true,
            Self::Replay(replay) => replay.is_whole(),
            Self::Lent(lender) => lender.is_whole(),
            Self::Gone => false,
        }
    }

    /// Starts again from the beginning of the body, if possible. An earlier attempt that still reads gets an error.
    pub(crate) fn rewind(&self) -> bool {
        match self {
            Self::Replay(replay) => replay.rewind(),
            _ => self.is_whole(),
        }
    }

    /// Whether the body will probably still be available after it was sent.
    pub(crate) fn is_kept(&self) -> bool {
        match self {
            Self::Empty => true,
            Self::Replay(replay) => replay.fits(),
            Self::Once(_) | Self::Lent(_) | Self::Gone => false,
        }
    }

    /// Whether an attempt that reads from the body is the last one.
    pub(crate) fn is_read_once(&self) -> bool {
        matches!(self, Self::Once(_) | Self::Lent(_) | Self::Gone)
    }

    /// The whole body again, for the same attempt.
    pub(crate) fn again(&mut self) -> Option<Body> {
        self.rewind().then(|| self.take())
    }
}
