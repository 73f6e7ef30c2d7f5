//! Traces the request of `dgate explain --send`.

use crate::commands::http::Api;
use crate::commands::trace::TraceStream;
use dgate_api::messages::{Explain, HeaderValues, TraceRecord, TraceRequest};
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

const REQUEST_ID: &str = "x-request-id";
/// How long the record may take after the response. None arrives if the URL leads to another gateway.
const MAX_WAIT: Duration = Duration::from_secs(3);

pub(super) struct OwnTrace(Receiver<TraceRecord>);

impl OwnTrace {
    /// Gives the request an ID, and starts a trace for that ID. Returns `None` if the gateway is too
    /// old or the caller may not trace, in which case the debug token still provides the timings.
    pub(super) fn start(api: &Api, question: &mut Explain) -> Option<Self> {
        let id = match question.headers.get(REQUEST_ID) {
            Some(values) => values.all().first()?.clone(),
            None => dgate_core::exchange::random_id().to_str().ok()?.to_owned(),
        };
        let request = TraceRequest {
            headers: [(REQUEST_ID.to_owned(), id.clone())].into(),
            ..TraceRequest::default()
        };
        let mut stream = TraceStream::open(api, &request).ok()?;
        question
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
