//! Captures a trace of the request sent by `dgate explain --send`.

use crate::commands::http::Api;
use crate::commands::trace::TraceStream;
use dgate_api::messages::{Explain, HeaderValues, TraceRecord, TraceRequest};
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

const REQUEST_ID: &str = "x-request-id";
/// How long to wait for the trace record after the response. No record arrives if the URL points to
/// a different gateway.
const MAX_WAIT: Duration = Duration::from_secs(3);

pub(super) struct RequestTrace(Receiver<TraceRecord>);

impl RequestTrace {
    /// Gives the request an ID, and starts a trace for that ID. Returns `None` if the caller
    /// may not trace, in which case the debug token still provides the timings.
    pub(super) fn start(api: &Api, explain_request: &mut Explain) -> Option<Self> {
        let id = match explain_request.headers.get(REQUEST_ID) {
            Some(values) => values.all().first()?.clone(),
            None => dgate_core::exchange::random_id().to_str().ok()?.to_owned(),
        };
        let request = TraceRequest {
            headers: [(REQUEST_ID.to_owned(), id.clone())].into(),
            ..TraceRequest::default()
        };
        let mut stream = TraceStream::open(api, &request).ok()?;
        explain_request
            .headers
            .entry(REQUEST_ID.to_owned())
            .or_insert(HeaderValues::Several(vec![id]));
        let (sender, receiver) = channel();
        std::thread::spawn(move || {
            if let Ok(Some(json)) = stream.next_record()
                && let Ok(record) = serde_json::from_value(json)
            {
                // The command may have stopped waiting.
                let _ = sender.send(record);
            }
        });
        Some(Self(receiver))
    }

    pub(super) fn record(self) -> Option<TraceRecord> {
        self.0.recv_timeout(MAX_WAIT).ok()
    }
}
