//! Reports the streams that h2 refuses or resets by itself.
//!
//! h2 does not tell its user about them. `http2/writer.rs` finds them among the frames that are sent to the client.

use super::info::ConnInfo;
use super::report::Reason;
use std::sync::Arc;

/// The reports of one HTTP/2 connection.
pub(super) struct ResetReporter {
    info: Arc<ConnInfo>,
    /// The last stream that got status 431. A reset may follow it.
    oversized_stream: u32,
}

impl ResetReporter {
    pub(super) fn new(info: Arc<ConnInfo>) -> Self {
        Self {
            info,
            oversized_stream: 0,
        }
    }

    /// h2 has answered a stream with status 431.
    #[cold]
    pub(super) fn note_oversized_head(&mut self, stream: u32) {
        self.oversized_stream = stream;
        Reason::StreamHeaders.report_for(self.info.peer);
    }

    /// h2 has sent RST_STREAM.
    #[cold]
    pub(super) fn note_reset(&self, stream: u32, code: h2::Reason) {
        if stream == self.oversized_stream {
            return;
        }
        let reason = match code {
            h2::Reason::REFUSED_STREAM => Reason::MaxStreams,
            h2::Reason::PROTOCOL_ERROR
            | h2::Reason::FLOW_CONTROL_ERROR
            | h2::Reason::FRAME_SIZE_ERROR => Reason::StreamProtocol,
            // The others end a request, which has its own record, or answer a late frame.
            _ => return,
        };
        reason.report_error(self.info.peer, &format_args!("{code:?}"));
    }
}
