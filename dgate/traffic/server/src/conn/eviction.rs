//! Evicts idle connections at the connection limit. An idle connection offers its slot to new
//! clients (see `acceptor/idle.rs`), and closes if the acceptor takes the offer.

use super::{Driver, Handler, Stage};
use crate::acceptor::{OFFER_DELAY, OFFER_DELAY_HTTP2, OFFER_DELAY_UNUSED};
use crate::report::Reason;
use crate::state::Phase;
use crate::wire::Transport;
use std::mem;
use std::task::Waker;
use tokio::time::Instant;

impl<S, H> Driver<S, H>
where
    S: Transport,
    H: Handler,
{
    /// Offers the connection's slot once it has been idle long enough. Called on each timer tick.
    /// Returns the time of the next tick, which is no later than `next`.
    pub(super) fn offer_slot_if_idle(
        &mut self,
        now: Instant,
        next: Instant,
        task: &Waker,
    ) -> Instant {
        let requests = self.info.state.requests();
        let withdrawn = self.offer.take_if(|offer| offer.is_withdrawn()).is_some();
        // The kernel may still be sending the end of a response. An HTTP/2 client sends frames
        // while it reads, and a closed socket would respond to them with a reset.
        let may_still_read = requests > 0 && matches!(self.stage, Stage::Http2(_));
        let progress = self.info.state.progress();
        let has_progressed = mem::replace(&mut self.idle_progress, progress) != progress;
        let is_still_reading = has_progressed && may_still_read && self.offer.is_none();
        if withdrawn || is_still_reading || self.idle_requests != requests || !self.is_idle() {
            self.offer = None;
            self.idle_since = None;
        }
        if self.offer.is_some() || !self.is_idle() {
            return next;
        }
        self.idle_requests = requests;
        let since = *self.idle_since.get_or_insert(now);
        let due = match requests {
            0 => since + OFFER_DELAY_UNUSED,
            _ if may_still_read => since + OFFER_DELAY_HTTP2,
            _ => since + OFFER_DELAY,
        };
        if now < due && may_still_read {
            self.info.state.request_liveness_check();
            return next.min(due).min(now + OFFER_DELAY);
        }
        if now < due {
            return next.min(due);
        }
        self.offer = self.info.permit.as_ref().map(|permit| permit.offer(task));
        next
    }

    /// Closes the connection and returns `true` if a new client needs its slot. Withdraws the offer
    /// instead if a request has arrived.
    #[cold]
    pub(super) fn close_if_offer_taken(&mut self) -> bool {
        let Some(offer) = &self.offer else {
            return false;
        };
        if self.idle_requests != self.info.state.requests() || !self.is_idle() {
            offer.withdraw();
        }
        if !offer.is_taken() {
            return false;
        }
        self.offer = None;
        Reason::IdleEviction.report_for(self.info.peer);
        match &mut self.stage {
            Stage::Http2(conn) => {
                self.sent_goaway = true;
                self.new_deadline = Some(Instant::now());
                conn.shut_down_now();
            }
            _ => self.close(),
        }
        true
    }

    /// Returns whether there is no request in flight and no unsent response data.
    fn is_idle(&self) -> bool {
        let state = &self.info.state;
        !state.is_blocked()
            && match self.stage {
                Stage::Direct { exchange: None, .. } => state.phase() == Phase::Idle,
                Stage::Hyper(_) => state.phase() == Phase::Idle && state.has_read_body(),
                Stage::Http2(_) => state.streams() == 0 && !self.sent_goaway,
                _ => false,
            }
    }
}
