//! Stores the newest log lines in memory, and sends new ones to readers.
//!
//! A tracing layer (`LogRing::layer`, feature `logging`) fills the ring.

// Without the `logging` feature, nothing writes to the ring buffer.
#![cfg_attr(not(feature = "logging"), allow(dead_code))]

mod buffers;
#[cfg(feature = "logging")]
mod fields;
mod json;
#[cfg(feature = "logging")]
mod layer;
mod request_filter;

#[cfg(feature = "logging")]
pub use layer::LogLayer;

use crate::ring::json::{FILTER_FIELDS, FieldPositions, quote};
use buffers::{Buffers, Evicted};
use dgate_api::messages::{ClientNetwork, Level, LogQuery, StatusPattern};
#[cfg(feature = "logging")]
use dgate_core::layer::trace::access::{AccessRecord, Text};
use parking_lot::Mutex;
use request_filter::RequestFilter;
use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, SystemTime};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;
use tokio::sync::mpsc;

/// The limits of the two main buffers: one for access records, and one for other messages.
const MAX_LINES: usize = 5_000;
const MAX_BYTES: usize = 2 << 20;
/// Size of a line without its text.
const OVERHEAD: usize = size_of::<Line>() + 2 * size_of::<usize>();
/// Maximum number of lines queued per reader, enough for 100 ms at 10,000 requests per second.
const MAX_WAITING_LINES: usize = 1024;
/// Maximum number of readers, because each may hold `MAX_WAITING_LINES` lines.
const MAX_FOLLOWERS: usize = 64;

/// A ring buffer of recent log lines, limited to 14,000 lines or 6 MiB. Clones share the same
/// buffer.
///
/// Module logs, failed requests and slow requests have their own space, so heavy traffic cannot
/// displace them.
#[derive(Clone, Default)]
pub struct LogRing(Arc<Mutex<Inner>>);

#[derive(Default)]
struct Inner {
    /// The number of the next line.
    next: u64,
    buffers: Buffers,
    followers: Vec<Follower>,
    /// Returns the number of lines that the logging pipeline has dropped.
    unwritten: Option<Arc<dyn Fn() -> Losses + Send + Sync>>,
    /// Flushes queued lines into the ring buffer.
    collect: Option<Arc<dyn Fn() + Send + Sync>>,
}

/// The origin of a line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    Access,
    Module,
    Gateway,
}

impl Origin {
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Access => "access",
            Self::Module => "module",
            Self::Gateway => "gateway",
        }
    }
}

/// A stored log line.
#[derive(Debug)]
pub struct Line {
    number: u64,
    time: SystemTime,
    level: Level,
    source: Origin,
    content: Content,
}

#[derive(Debug)]
enum Content {
    /// `"name":value,…`: a JSON object without braces.
    Json(Box<str>, Box<FieldPositions>),
    /// Formatted when it is read, because most records are never read.
    #[cfg(feature = "logging")]
    Access(Box<AccessRecord>),
}

impl Line {
    pub(crate) fn new(
        level: Level,
        source: Origin,
        fields: String,
        positions: FieldPositions,
    ) -> Self {
        Self {
            number: 0,
            time: SystemTime::now(),
            level,
            source,
            content: Content::Json(fields.into_boxed_str(), Box::new(positions)),
        }
    }

    #[cfg(feature = "logging")]
    pub(crate) fn from_access(time: SystemTime, record: Box<AccessRecord>) -> Self {
        Self {
            number: 0,
            time,
            level: Level::Info,
            source: Origin::Access,
            content: Content::Access(record),
        }
    }

    pub fn to_json(&self) -> String {
        let time = OffsetDateTime::from(self.time)
            .format(&Rfc3339)
            .unwrap_or_default();
        let level = self.level.as_str();
        let kind = self.source.as_str();
        let fields: &str = match &self.content {
            Content::Json(fields, _) => fields,
            #[cfg(feature = "logging")]
            Content::Access(record) => &fields::access_record_json(record),
        };
        let comma = if fields.is_empty() { "" } else { "," };
        format!(r#"{{"time":"{time}","level":"{level}","kind":"{kind}"{comma}{fields}}}"#)
    }

    /// The line's memory usage in bytes.
    pub(crate) fn memory_size(&self) -> usize {
        match &self.content {
            Content::Json(fields, _) => fields.len() + size_of::<FieldPositions>() + OVERHEAD,
            #[cfg(feature = "logging")]
            Content::Access(record) => record.memory_size() + OVERHEAD,
        }
    }
}

/// The criteria of a log query.
#[derive(Clone, Debug)]
pub struct Filter {
    /// In the order of [`FILTER_FIELDS`].
    strings: [Option<FilterValue>; FILTER_FIELDS.len()],
    status: Option<StatusPattern>,
    min_latency: Option<Duration>,
    client: Option<ClientNetwork>,
    path_prefix: Option<FilterValue>,
    request: RequestFilter,
    level: Level,
    since: Option<SystemTime>,
    /// The namespaces that the reader is restricted to. Lines without a namespace are then hidden,
    /// because they may concern any namespace.
    visible: Option<BTreeSet<String>>,
}

/// The value that a field must have.
#[derive(Clone, Debug)]
struct FilterValue {
    text: String,
    /// The value as a JSON string, for direct comparison with stored lines.
    json: String,
}

impl FilterValue {
    fn new(text: &str) -> Self {
        let mut json = String::with_capacity(text.len() + 2);
        quote(&mut json, text);
        Self {
            text: text.to_owned(),
            json,
        }
    }
}

impl Filter {
    pub fn new(query: &LogQuery) -> Self {
        let strings = [
            &query.namespace,
            &query.route,
            &query.module,
            &query.exchange_id,
            &query.trace_id,
            &query.consumer,
            &query.service,
        ];
        Self {
            strings: strings.map(|text| text.as_deref().map(FilterValue::new)),
            status: query.status.clone(),
            client: query.client,
            path_prefix: query.path.as_deref().map(FilterValue::new),
            min_latency: query.min_latency.map(|latency| latency.get()),
            request: RequestFilter::new(query),
            level: query.level.unwrap_or(Level::Trace),
            since: None,
            visible: None,
        }
    }

    /// Restricts the filter to lines from the `visible` namespaces. `None` allows all lines.
    pub fn within(self, visible: Option<BTreeSet<String>>) -> Self {
        Self { visible, ..self }
    }

    /// Excludes lines older than `since`.
    pub fn since(self, since: Option<SystemTime>) -> Self {
        Self { since, ..self }
    }

    fn is_visible(&self, namespace: &[u8]) -> bool {
        let Some(visible) = &self.visible else {
            return true;
        };
        str::from_utf8(namespace).is_ok_and(|namespace| visible.contains(namespace))
    }

    fn matches(&self, line: &Line) -> bool {
        if line.level < self.level || self.since.is_some_and(|since| line.time < since) {
            return false;
        }
        match &line.content {
            Content::Json(fields, positions) => {
                self.matches_json(fields, positions)
                    && self.request.matches_json(line.source, fields)
            }
            #[cfg(feature = "logging")]
            Content::Access(record) => {
                self.matches_access(record) && self.request.matches_access(record)
            }
        }
    }

    fn matches_json(&self, fields: &str, positions: &FieldPositions) -> bool {
        let value = |range: &Range<u32>| {
            let value = fields.get(range.start as usize..range.end as usize);
            value.unwrap_or_default()
        };
        for (expected, range) in self.strings.iter().zip(&positions.strings) {
            if let Some(expected) = expected
                && expected.json != value(range)
            {
                return false;
            }
        }
        if let Some(status) = &self.status
            && !status.matches(value(&positions.status))
        {
            return false;
        }
        if let Some(min) = self.min_latency {
            let millis = value(&positions.latency).parse::<f64>();
            if !millis.is_ok_and(|millis| millis / 1000.0 >= min.as_secs_f64()) {
                return false;
            }
        }
        if let Some(network) = self.client
            && !network.matches(value(&positions.client).trim_matches('"').parse().ok())
        {
            return false;
        }
        if let Some(prefix) = &self.path_prefix
            && let Some(unclosed) = prefix.json.strip_suffix('"')
            && !value(&positions.path).starts_with(unclosed)
        {
            return false;
        }
        // Namespace names never contain escape sequences.
        let namespace = value(&positions.strings[0]).trim_matches('"');
        self.is_visible(namespace.as_bytes())
    }

    #[cfg(feature = "logging")]
    fn matches_access(&self, record: &AccessRecord) -> bool {
        let values = [
            record.raw(Text::Namespace),
            record.raw(Text::Route),
            None,
            record.raw(Text::Id),
            record.raw(Text::Trace),
            record.raw(Text::Consumer),
            record.raw(Text::Service),
        ];
        for (expected, value) in self.strings.iter().zip(values) {
            if let Some(expected) = expected
                && value != Some(expected.text.as_bytes())
            {
                return false;
            }
        }
        if self.min_latency.is_some_and(|min| record.latency() < min) {
            return false;
        }
        if self
            .client
            .is_some_and(|network| !network.matches(record.client()))
        {
            return false;
        }
        if let Some(prefix) = &self.path_prefix
            && !record
                .raw(Text::Path)
                .unwrap_or_default()
                .starts_with(prefix.text.as_bytes())
        {
            return false;
        }
        let mut digits = itoa::Buffer::new();
        if let Some(status) = &self.status
            && !status.matches(digits.format(record.status()))
        {
            return false;
        }
        self.is_visible(record.raw(Text::Namespace).unwrap_or_default())
    }
}

/// The number of lines that the logging pipeline has dropped, and the cause if it keeps doing so.
type Losses = (u64, Option<&'static str>);

// Used by `dgate-admin` and `dgate-program`.
#[doc(hidden)]
impl LogRing {
    /// Sets the callback that counts the lines dropped by the logging pipeline.
    #[cfg(feature = "logging")]
    pub(crate) fn set_dropped_counter(&self, count: impl Fn() -> Losses + Send + Sync + 'static) {
        self.0.lock().unwritten = Some(Arc::new(count));
    }

    /// Returns the number of lines dropped by the logging pipeline, if known.
    pub fn unwritten(&self) -> Option<u64> {
        let count = self.0.lock().unwritten.clone();
        count.map(|count| count().0)
    }

    /// Returns the cause if the logging pipeline keeps dropping lines.
    pub fn lasting_loss(&self) -> Option<&'static str> {
        let count = self.0.lock().unwritten.clone();
        count?().1
    }

    /// Sets the callback that flushes queued lines before each read, so that readers see all
    /// completed requests.
    #[cfg(feature = "logging")]
    pub(crate) fn set_flush_callback(&self, collect: impl Fn() + Send + Sync + 'static) {
        self.0.lock().collect = Some(Arc::new(collect));
    }

    /// Flushes queued lines into the ring buffer.
    pub fn collect(&self) {
        let collect = self.0.lock().collect.clone();
        if let Some(collect) = collect {
            collect();
        }
    }

    pub(crate) fn push(&self, line: Line) {
        let evicted = self.0.lock().push(line);
        drop(evicted);
    }

    #[cfg(feature = "logging")]
    pub(crate) fn extend(&self, lines: impl Iterator<Item = Line>) {
        let mut inner = self.0.lock();
        for line in lines {
            inner.push(line);
        }
    }

    /// The newest lines before line number `before`, newest first, and the cursor of the next page.
    pub fn newest(
        &self,
        filter: &Filter,
        limit: usize,
        before: Option<u64>,
    ) -> (Vec<Arc<Line>>, Option<u64>) {
        self.collect();
        let mut lines = self.0.lock().buffers.newest(filter, limit + 1, before);
        if lines.len() <= limit {
            return (lines, None);
        }
        lines.truncate(limit);
        let next = lines.last().map(|line| line.number);
        (lines, next)
    }

    /// The time of the newest evicted line that the filter might have matched.
    pub fn evicted_until(&self, filter: &Filter) -> Option<SystemTime> {
        self.0.lock().buffers.evicted_until(filter)
    }

    /// Follows the log, starting with the last `limit` lines. `None` if there are too many readers.
    pub fn follow(&self, filter: Filter, limit: usize) -> Option<Tail> {
        self.collect();
        let (sender, receiver) = mpsc::channel(MAX_WAITING_LINES);
        let lost = Arc::new(AtomicU64::new(0));
        let mut inner = self.0.lock();
        inner
            .followers
            .retain(|follower| !follower.sender.is_closed());
        if inner.followers.len() >= MAX_FOLLOWERS {
            return None;
        }
        let before = inner.buffers.newest(&filter, limit, None);
        inner.followers.push(Follower {
            filter,
            sender,
            lost: lost.clone(),
        });
        Some(Tail {
            before,
            receiver,
            lost,
        })
    }
}

impl std::fmt::Debug for LogRing {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("LogRing").finish_non_exhaustive()
    }
}

impl Inner {
    fn push(&mut self, mut line: Line) -> Evicted {
        line.number = self.next;
        self.next += 1;
        let line = Arc::new(line);
        self.followers
            .retain(|follower| follower.send_if_matching(&line));
        self.buffers.push(line)
    }
}

/// The sending end of a [`Tail`], for a client that follows the log.
struct Follower {
    filter: Filter,
    sender: mpsc::Sender<Arc<Line>>,
    lost: Arc<AtomicU64>,
}

impl Follower {
    /// Sends a line. Returns `false` if the reader is gone.
    fn send_if_matching(&self, line: &Arc<Line>) -> bool {
        if !self.filter.matches(line) {
            return true;
        }
        match self.sender.try_send(line.clone()) {
            Ok(()) => true,
            Err(mpsc::error::TrySendError::Full(_)) => {
                self.lost.fetch_add(1, Relaxed);
                true
            }
            Err(mpsc::error::TrySendError::Closed(_)) => false,
        }
    }
}

/// A log subscription that yields recent lines followed by new ones.
pub struct Tail {
    /// The lines stored before the subscription began, newest first.
    before: Vec<Arc<Line>>,
    receiver: mpsc::Receiver<Arc<Line>>,
    lost: Arc<AtomicU64>,
}

impl Tail {
    /// Number of lines that were lost since the last call.
    pub fn lost(&self) -> Option<u64> {
        match self.lost.swap(0, Relaxed) {
            0 => None,
            lost => Some(lost),
        }
    }

    pub async fn next(&mut self) -> Option<Arc<Line>> {
        match self.before.pop() {
            Some(line) => Some(line),
            None => self.receiver.recv().await,
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "in a test the panic is the report")]
mod tests {
    use super::*;

    fn line(source: Origin, text: &str) -> Line {
        let mut fields = "\"message\":".to_owned();
        quote(&mut fields, text);
        Line::new(Level::Info, source, fields, FieldPositions::default())
    }

    fn all() -> Filter {
        Filter::new(&LogQuery::default())
    }

    fn count(ring: &LogRing) -> usize {
        ring.newest(&all(), usize::MAX - 1, None).0.len()
    }

    #[test]
    fn access_records_do_not_displace_module_logs() {
        let ring = LogRing::default();
        ring.push(line(Origin::Module, "kept"));
        for n in 0..2 * MAX_LINES {
            ring.push(line(Origin::Access, &n.to_string()));
        }
        assert_eq!(count(&ring), MAX_LINES + 1);
        let (oldest, _) = ring.newest(&all(), usize::MAX - 1, Some(1));
        assert!(oldest[0].to_json().contains("kept"));
    }

    #[test]
    fn limits_the_size_in_bytes() {
        let ring = LogRing::default();
        let long = "x".repeat(64 << 10);
        for _ in 0..100 {
            ring.push(line(Origin::Module, &long));
        }
        assert_eq!(
            count(&ring),
            MAX_BYTES / line(Origin::Module, &long).memory_size()
        );
    }

    #[test]
    fn pages_contain_each_line_once() {
        let ring = LogRing::default();
        for n in 0..25 {
            let source = [Origin::Access, Origin::Gateway][n % 2];
            ring.push(line(source, &n.to_string()));
        }
        let mut found = Vec::new();
        let mut cursor = None;
        loop {
            let (lines, next) = ring.newest(&all(), 5, cursor);
            found.extend(lines.iter().map(|l| l.number));
            cursor = next;
            if next.is_none() {
                break;
            }
        }
        assert!(found.iter().copied().eq((0..25).rev()), "{found:?}");
    }

    #[tokio::test]
    async fn a_slow_reader_gets_the_number_of_lost_lines() {
        let ring = LogRing::default();
        ring.push(line(Origin::Module, "before"));
        let mut tail = ring.follow(all(), 1).unwrap();
        for _ in 0..MAX_WAITING_LINES + 7 {
            ring.push(line(Origin::Module, "after"));
        }
        assert_eq!((tail.lost(), tail.lost()), (Some(7), None));
        assert!(tail.next().await.unwrap().to_json().contains("before"));
        assert_eq!(tail.next().await.unwrap().number, 1);
        drop(tail);
        ring.push(line(Origin::Module, "nobody reads it"));
        assert!(ring.0.lock().followers.is_empty());
    }

    #[test]
    fn limits_the_number_of_readers() {
        let ring = LogRing::default();
        let tails: Vec<_> = (0..MAX_FOLLOWERS).map(|_| ring.follow(all(), 0)).collect();
        assert!(tails.iter().all(Option::is_some) && ring.follow(all(), 0).is_none());
        drop(tails);
        assert!(ring.follow(all(), 0).is_some());
    }

    #[test]
    fn filters_access_records_of_an_application_by_host_field_and_failure() {
        let ring = LogRing::default();
        let fields = r#""host":"A.test:81","status":200,"error_kind":"upstream_reset","fields":"{\"seats\":3}""#;
        for source in [Origin::Access, Origin::Module] {
            ring.push(Line::new(
                Level::Info,
                source,
                fields.to_owned(),
                FieldPositions::default(),
            ));
        }
        for (query, expected) in [
            (
                r#"{"host": "a.test", "field": "seats=3", "failed": "true"}"#,
                1,
            ),
            (r#"{"field": "error.kind=upstream_reset"}"#, 1),
            (r#"{"host": "b.test"}"#, 0),
            (r#"{"field": "seats=4"}"#, 0),
        ] {
            let filter = Filter::new(&serde_json::from_str(query).unwrap());
            assert_eq!(ring.newest(&filter, 9, None).0.len(), expected, "{query}");
        }
    }

    #[test]
    fn escapes_json_strings() {
        let text = "a\"b\\c\nd\u{1}é\t\r";
        let mut json = String::new();
        quote(&mut json, text);
        assert_eq!(serde_json::from_str::<String>(&json).unwrap(), text);
    }
}
