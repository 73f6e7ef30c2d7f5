//! A link is an in-process channel between the two ends of a WebSocket, with one bounded message
//! queue in each direction. Each end is used either by JavaScript or by a network connection.

use crate::engine::call::Call;
use crate::engine::module_info::ModuleInfo;
use crate::engine::websockets::{HIGH_WATER_MARK, MESSAGE_OVERHEAD, SocketReservation};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker};
use tungstenite::Message;

/// Close codes from RFC 6455 §7.4.1 and the IANA registry.
pub(super) mod code {
    pub(crate) const GOING_AWAY: u16 = 1001;
    pub(crate) const PROTOCOL_ERROR: u16 = 1002;
    /// Never sent: the close frame has no code.
    pub(crate) const NONE: u16 = 1005;
    /// Never sent: there is no close frame.
    pub(crate) const ABNORMAL: u16 = 1006;
    pub(crate) const INVALID_TEXT: u16 = 1007;
    pub(crate) const TOO_LARGE: u16 = 1009;
    pub(crate) const INTERNAL_ERROR: u16 = 1011;
    pub(crate) const RESTART: u16 = 1012;
    pub(crate) const OVERLOADED: u16 = 1013;
    pub(crate) const BAD_GATEWAY: u16 = 1014;
}

/// The close code and reason for one direction of a link.
#[derive(Clone)]
pub(super) struct CloseStatus {
    pub(super) code: u16,
    pub(super) reason: String,
    /// Whether JavaScript receives an `error` event before `close`.
    pub(super) is_failure: bool,
}

impl CloseStatus {
    pub(super) fn new(code: u16, reason: &str) -> Self {
        Self {
            code,
            reason: reason.to_owned(),
            is_failure: false,
        }
    }

    pub(super) fn failure(code: u16, reason: &str) -> Self {
        Self {
            is_failure: true,
            ..Self::new(code, reason)
        }
    }

    pub(super) fn lost() -> Self {
        Self::failure(code::ABNORMAL, "the connection ended without a close frame")
    }

    pub(super) fn too_large() -> Self {
        Self::failure(code::TOO_LARGE, "the message is too large")
    }

    pub(super) fn overflow() -> Self {
        Self::failure(code::OVERLOADED, "too many bytes are buffered")
    }
}

/// The result of reading from a link.
pub(super) enum Received {
    Message(Message),
    Closed(CloseStatus),
}

/// The party that has claimed one end of a link.
#[derive(Default)]
enum Claimant {
    #[default]
    Unclaimed,
    /// JavaScript, with the invocation in which its events run.
    Script(Weak<Call>),
    Network,
    /// JavaScript that has dispatched `close`.
    Finished,
}

/// The state and receive queue of one end.
struct EndState {
    claimant: Claimant,
    messages: VecDeque<Message>,
    buffer: SocketReservation,
    /// The maximum size of a message that this end receives.
    max_message: usize,
    /// Delivered after the queued messages.
    close_status: Option<CloseStatus>,
    /// The task that waits for a message.
    receiver: Option<Waker>,
}

impl EndState {
    fn owner(&self) -> Option<Arc<Call>> {
        match &self.claimant {
            Claimant::Script(owner) => owner.upgrade(),
            _ => None,
        }
    }

    fn is_congested(&self) -> bool {
        self.close_status.is_none() && self.buffer.size() > HIGH_WATER_MARK
    }

    fn wake_receiver(&mut self) {
        if let Some(receiver) = self.receiver.take() {
            receiver.wake();
        }
    }

    fn discard_messages(&mut self) {
        self.messages = VecDeque::new();
        self.buffer.resize(0);
    }
}

struct Link {
    sides: [EndState; 2],
    /// The tasks to wake on any state change, except for a new message.
    wakers: Vec<Waker>,
}

impl Link {
    fn wait<T>(&mut self, cx: &Context<'_>) -> Poll<T> {
        if !self.wakers.iter().any(|known| known.will_wake(cx.waker())) {
            self.wakers.push(cx.waker().clone());
        }
        Poll::Pending
    }

    fn wake(&mut self) {
        self.wakers.drain(..).for_each(Waker::wake);
        self.sides.iter_mut().for_each(EndState::wake_receiver);
    }
}

/// One end of a link.
#[derive(Clone)]
pub(super) struct LinkEnd {
    link: Arc<Mutex<Link>>,
    index: usize,
}

impl LinkEnd {
    /// Creates a link that counts towards the module's limits, and returns one of its ends.
    pub(super) fn new(module: &ModuleInfo) -> Self {
        let side = || EndState {
            claimant: Claimant::Unclaimed,
            messages: VecDeque::new(),
            buffer: module.socket_buffer(),
            max_message: usize::MAX,
            close_status: None,
            receiver: None,
        };
        let link = Link {
            sides: [side(), side()],
            wakers: Vec::new(),
        };
        Self {
            link: Arc::new(Mutex::new(link)),
            index: 0,
        }
    }

    /// The other end.
    pub(super) fn peer(&self) -> Self {
        Self {
            link: self.link.clone(),
            index: self.peer_index(),
        }
    }

    fn peer_index(&self) -> usize {
        1 - self.index
    }

    /// Claims this end for JavaScript. Returns false if it is already claimed.
    pub(super) fn claim_for_script(&self, owner: &Arc<Call>) -> bool {
        self.claim(Claimant::Script(Arc::downgrade(owner)))
    }

    /// Claims this end for a network connection. Returns false if it is already claimed.
    pub(super) fn claim_for_network(&self) -> bool {
        self.claim(Claimant::Network)
    }

    fn claim(&self, claimant: Claimant) -> bool {
        let mut link = self.link.lock();
        let side = &mut link.sides[self.index];
        if !matches!(side.claimant, Claimant::Unclaimed) {
            return false;
        }
        side.claimant = claimant;
        true
    }

    /// The invocation in which the events of this end run.
    pub(super) fn owner(&self) -> Option<Arc<Call>> {
        self.link.lock().sides[self.index].owner()
    }

    /// Whether JavaScript or a network connection has claimed this end.
    pub(super) fn is_claimed(&self) -> bool {
        !matches!(
            self.link.lock().sides[self.index].claimant,
            Claimant::Unclaimed
        )
    }

    fn is_used_by_network(&self) -> bool {
        matches!(
            self.link.lock().sides[self.index].claimant,
            Claimant::Network
        )
    }

    /// Returns whether the other end is attached to a network connection.
    pub(super) fn has_remote_peer(&self) -> bool {
        self.peer().is_used_by_network()
    }

    /// Makes both directions fail when this end receives a larger message.
    pub(super) fn set_max_message(&self, bytes: usize) {
        self.link.lock().sides[self.index].max_message = bytes;
    }

    /// The maximum size of a message that the other end receives.
    pub(super) fn peer_max_message(&self) -> usize {
        self.link.lock().sides[self.peer_index()].max_message
    }

    /// Sends a message unless this direction is closed. If the buffer overflows, both directions
    /// fail.
    pub(super) fn send(&self, message: Message) {
        let mut link = self.link.lock();
        let peer = &mut link.sides[self.peer_index()];
        if peer.close_status.is_some() {
            return;
        }
        if peer.buffer.add_message(message.len()) {
            peer.messages.push_back(message);
            return peer.wake_receiver();
        }
        peer.discard_messages();
        for side in &mut link.sides {
            side.close_status.get_or_insert_with(CloseStatus::overflow);
        }
        link.wake();
    }

    /// Closes the sending direction after the queued messages. Has no effect if it is already
    /// closed.
    pub(super) fn close(&self, close_status: CloseStatus) {
        let mut link = self.link.lock();
        link.sides[self.peer_index()]
            .close_status
            .get_or_insert(close_status);
        link.wake();
    }

    /// Closes both directions and discards this end's unread messages.
    pub(super) fn disconnect(&self, close_status: CloseStatus) {
        let mut link = self.link.lock();
        link.sides[self.index].discard_messages();
        if matches!(link.sides[self.index].claimant, Claimant::Script(_)) {
            link.sides[self.index].claimant = Claimant::Finished;
        }
        for side in &mut link.sides {
            side.close_status
                .get_or_insert_with(|| close_status.clone());
        }
        link.wake();
    }

    /// Returns the number of bytes that the peer has not received yet.
    pub(super) fn buffered_amount(&self) -> usize {
        let link = self.link.lock();
        let peer = &link.sides[self.peer_index()];
        peer.buffer.size() - peer.messages.len() * MESSAGE_OVERHEAD
    }

    /// Whether this end should wait before it sends more.
    pub(super) fn is_congested(&self) -> bool {
        self.link.lock().sides[self.peer_index()].is_congested()
    }

    /// Ready when this end is not congested.
    pub(super) fn poll_capacity(&self, cx: &Context<'_>) -> Poll<()> {
        let mut link = self.link.lock();
        if link.sides[self.peer_index()].is_congested() {
            return link.wait(cx);
        }
        Poll::Ready(())
    }

    pub(super) fn poll_receive(&self, cx: &Context<'_>) -> Poll<Received> {
        let mut link = self.link.lock();
        let side = &mut link.sides[self.index];
        let was_congested = side.is_congested();
        let Some(message) = side.messages.pop_front() else {
            if let Some(close_status) = &side.close_status {
                return Poll::Ready(Received::Closed(close_status.clone()));
            }
            side.receiver = Some(cx.waker().clone());
            return Poll::Pending;
        };
        if message.len() > side.max_message {
            side.discard_messages();
            side.close_status = Some(CloseStatus::too_large());
            link.sides[self.peer_index()]
                .close_status
                .get_or_insert_with(CloseStatus::too_large);
            link.wake();
            return Poll::Ready(Received::Closed(CloseStatus::too_large()));
        }
        side.buffer.remove_message(message.len());
        if was_congested && !side.is_congested() {
            link.wake();
        }
        Poll::Ready(Received::Message(message))
    }

    /// Ready when a queue has overflowed. Reports the close status immediately, ahead of any queued
    /// messages.
    pub(super) fn poll_overflow(&self, cx: &Context<'_>) -> Poll<CloseStatus> {
        let mut link = self.link.lock();
        let side = &link.sides[self.index];
        match &side.close_status {
            Some(close_status)
                if close_status.code == code::OVERLOADED && close_status.is_failure =>
            {
                Poll::Ready(close_status.clone())
            }
            _ => link.wait(cx),
        }
    }

    /// Ready when both directions have ended, and JavaScript has dispatched `close` at the other
    /// end.
    pub(super) fn poll_finished(&self, cx: &Context<'_>) -> Poll<()> {
        let mut link = self.link.lock();
        let is_open = link.sides.iter().any(|side| side.close_status.is_none());
        if is_open || matches!(link.sides[self.peer_index()].claimant, Claimant::Script(_)) {
            return link.wait(cx);
        }
        Poll::Ready(())
    }
}

/// Closes a network connection's link when an invocation ends. The guard is owned by one of the
/// invocation's pending operations.
pub(super) struct CloseOnDrop {
    /// The end that the connection uses.
    pub(super) end: LinkEnd,
    pub(super) call: Arc<Call>,
}

impl Drop for CloseOnDrop {
    fn drop(&mut self) {
        let close_status = match self.call.exceeded.get() {
            Some(_) => {
                CloseStatus::failure(code::INTERNAL_ERROR, "the module has exceeded a limit")
            }
            None => CloseStatus::new(code::GOING_AWAY, "the request has ended"),
        };
        let peer = self.end.peer();
        if peer.is_used_by_network() {
            // The module returned an upstream's socket to the client, so queued messages must still
            // be delivered.
            self.end.close(close_status.clone());
            peer.close(close_status);
        } else {
            peer.disconnect(close_status);
        }
    }
}
