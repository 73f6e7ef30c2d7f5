//! `/api/v1/trace`: streams the requests that match a filter, from all nodes. It changes nothing,
//! but counts as a write because it shows other clients' requests and adds work to them.

use crate::auth::caller;
use crate::call::{ApiResult, Call};
use crate::problem::ApiError;
use crate::stream;
use axum::response::sse::Event;
use dgate_api::messages::{NoQuery, TraceRequest};
use dgate_control::Control;
use dgate_core::internal::secrets::is_credential_header;
use dgate_core::internal::timeline::live::{Filter, Subscription};
use futures_util::stream::{StreamExt, iter, unfold};
use http::HeaderName;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const DEFAULT_DURATION: Duration = Duration::from_secs(5 * 60);
const MAX_DURATION: Duration = Duration::from_secs(60 * 60);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long a trace outlasts its duration, so that a slow reader can fetch the last records.
const GRACE_PERIOD: Duration = Duration::from_secs(30);
/// Maximum request size. It is small because the filters are sent to the other nodes several times
/// per second.
const MAX_BODY_BYTES: usize = 16 << 10;

pub(super) async fn start(call: Call<NoQuery, TraceRequest>) -> ApiResult {
    if call.bytes.len() > MAX_BODY_BYTES {
        return Err(ApiError::invalid_at(
            "",
            "the filters exceed 16 KiB: use fewer or shorter ones",
        ));
    }
    let mut request = call.body()?;
    request
        .split_names()
        .map_err(|error| ApiError::invalid_at("/namespace", error.to_string()))?;
    let duration = request.duration.map_or(DEFAULT_DURATION, Into::into);
    if duration.is_zero() || duration > MAX_DURATION {
        return Err(ApiError::invalid_at(
            "/duration",
            "expected a duration above 0s and up to 1h",
        ));
    }
    let count = request.count.unwrap_or(1);
    if count == 0 {
        return Err(ApiError::invalid_at("/count", "expected at least 1"));
    }
    let subscription = Subscription::new(build_filter(request)?, count);

    #[cfg(feature = "cluster")]
    let cluster = call.shared.status.cluster();
    #[cfg(feature = "cluster")]
    let node = cluster.as_ref().map(|cluster| cluster.identity().0);
    #[cfg(not(feature = "cluster"))]
    let node = None;
    let control = call.control();
    let subscribed = control
        .traces()
        .subscribe(&subscription, node, duration + GRACE_PERIOD);
    subscribed.map_err(|error| ApiError::unavailable("too_many_traces", error.to_string()))?;
    audit(&subscription, duration);
    let reader = TraceReader {
        control,
        id: subscription.id,
        remaining: count,
    };
    #[cfg(feature = "cluster")]
    if let Some(cluster) = cluster {
        let (starting, started) = tokio::sync::oneshot::channel();
        // When the trace ends, the task notifies the other nodes and exits.
        tokio::spawn(async move { cluster.trace_relay().run(&subscription, starting).await });
        let _ = started.await;
    }

    let deadline = Instant::now() + duration;
    let batches = unfold(Some(reader), move |reader| async move {
        let reader = reader?;
        sleep(POLL_INTERVAL).await;
        Some(reader.read(deadline))
    });
    let events = iter([event("started", &json!({}))]).chain(batches.flat_map(iter));
    Ok(stream::respond(&call.shared, call.head.headers, events))
}

fn build_filter(request: TraceRequest) -> ApiResult<Filter> {
    let caller = caller();
    if let Some(name) = &request.namespace {
        caller.require_namespace(name, format_args!("namespace `{name}`"))?;
    }
    if request
        .path
        .as_ref()
        .is_some_and(|path| !path.starts_with('/') || path.contains('?'))
    {
        return Err(ApiError::invalid_at(
            "/path",
            "expected the start of a path without a query, such as `/orders`",
        ));
    }
    let mut headers = BTreeMap::new();
    for (name, value) in request.headers {
        let Ok(name) = HeaderName::try_from(&name) else {
            return Err(ApiError::invalid_at(
                "/headers",
                format!("`{name}` is not a valid header name"),
            ));
        };
        if is_credential_header(name.as_str()) {
            let detail =
                format!("`{name}` is redacted, so it cannot match: filter by consumer or client");
            return Err(ApiError::invalid_at("/headers", detail));
        }
        headers.insert(name.to_string(), value);
    }
    Ok(Filter {
        team: caller.permitted_namespaces(),
        namespace: request.namespace,
        route: request.route,
        service: request.service,
        module: request.module,
        consumer: request.consumer,
        request_id: request.exchange_id,
        trace_id: request.trace_id,
        status: request
            .status
            .map(|status| status.digits().to_owned())
            .unwrap_or_default(),
        min_latency: request.min_latency.map(Into::into).unwrap_or_default(),
        client: request.client,
        path_prefix: request.path.unwrap_or_default(),
        headers,
    })
}

/// Records the trace's filters in the audit log. Header values are omitted, because they may be
/// secret.
fn audit(subscription: &Subscription, duration: Duration) {
    let filter = &subscription.filter;
    let caller = caller();
    tracing::info!(
        target: "dgate::audit",
        who = caller.name(),
        filter.namespace = filter.namespace,
        filter.route = filter.route,
        filter.service = filter.service,
        filter.consumer = filter.consumer,
        count = subscription.count,
        seconds = duration.as_secs(),
        "trace started"
    );
}

fn event(name: &str, data: &Value) -> Event {
    Event::default().event(name).data(data.to_string())
}

/// Reads a trace's records, and unsubscribes on drop.
struct TraceReader {
    control: Arc<Control>,
    id: u64,
    remaining: usize,
}

impl TraceReader {
    /// Returns the new events, and the reader unless the trace has ended.
    fn read(mut self, deadline: Instant) -> (Vec<Event>, Option<Self>) {
        let batch = self.control.traces().take(self.id);
        let mut events = Vec::new();
        for node in batch.unreachable {
            events.push(event("unreachable", &json!(node)));
        }
        for record in batch.records {
            events.push(Event::default().data(record));
            self.remaining -= 1;
            if self.remaining == 0 {
                events.push(event("end", &json!({"reason": "count"})));
                return (events, None);
            }
        }
        if batch.lost > 0 {
            events.push(stream::lost_event(Some(batch.lost)));
        }
        if Instant::now() >= deadline {
            events.push(event("end", &json!({"reason": "duration"})));
            return (events, None);
        }
        (events, Some(self))
    }
}

impl Drop for TraceReader {
    fn drop(&mut self) {
        self.control.traces().unsubscribe(self.id);
    }
}
