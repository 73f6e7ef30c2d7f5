//! The retention and eviction policy of the in-memory log.
//!
//! All access records enter one buffer, which is therefore an unbiased view of recent traffic. When
//! a failed or slow request leaves it, the record moves to a smaller buffer for its class. Neither
//! successful requests nor a flood of 404s can then evict the server errors.

use super::{Content, Filter, Line, MAX_BYTES, MAX_LINES, Origin};
use dgate_api::messages::Level;
use smallvec::SmallVec;
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

/// A request that takes at least this long is slow.
const SLOW_THRESHOLD: Duration = Duration::from_secs(1);
/// The limits of each smaller buffer.
const SMALL_MAX_LINES: usize = 1_000;
const SMALL_MAX_BYTES: usize = 512 << 10;

/// Removed lines, which the caller drops outside the lock.
pub(super) type Evicted = SmallVec<Arc<Line>, 4>;

/// A line's retention class, which selects the buffer it is finally evicted from.
#[derive(Clone, Copy, PartialEq)]
enum RetentionClass {
    Request,
    ServerError,
    ClientError,
    SlowRequest,
    /// Module logs, warnings and errors.
    Message,
    /// The gateway's informational lines, such as closed WebSockets.
    Event,
}

impl RetentionClass {
    const ALL: [Self; 6] = [
        Self::Request,
        Self::ServerError,
        Self::ClientError,
        Self::SlowRequest,
        Self::Message,
        Self::Event,
    ];

    fn from_line(line: &Line) -> Self {
        match line.source {
            Origin::Access => {}
            Origin::Gateway if line.level == Level::Info => return Self::Event,
            Origin::Gateway | Origin::Module => return Self::Message,
        }
        match &line.content {
            Content::Json(fields, positions) => {
                let number = |range: &Range<u32>| {
                    let text = fields.get(range.start as usize..range.end as usize);
                    text.and_then(|text| text.parse::<f64>().ok())
                        .unwrap_or(0.0)
                };
                let latency = Duration::from_millis(number(&positions.latency) as u64);
                Self::from_response(number(&positions.status) as u16, latency)
            }
            #[cfg(feature = "logging")]
            Content::Access(record) if record.is_server_failure() => Self::ServerError,
            #[cfg(feature = "logging")]
            Content::Access(record) => Self::from_response(record.status(), record.latency()),
        }
    }

    fn from_response(status: u16, latency: Duration) -> Self {
        match status {
            500.. => Self::ServerError,
            _ if latency >= SLOW_THRESHOLD => Self::SlowRequest,
            400.. => Self::ClientError,
            _ => Self::Request,
        }
    }

    /// Whether the filter could match any line of this class.
    fn may_match(self, filter: &Filter) -> bool {
        let allows_status = |mut statuses: Range<u16>| {
            filter
                .status
                .as_ref()
                .is_none_or(|pattern| statuses.any(|status| pattern.matches(&status.to_string())))
        };
        let allows_fast = filter.min_latency.is_none_or(|min| min < SLOW_THRESHOLD);
        let [_namespace, _route, module, ..] = &filter.strings;
        match self {
            Self::Message | Self::Event if !filter.request.is_empty() => false,
            Self::Message => true,
            _ if filter.level > Level::Info || module.is_some() => false,
            Self::Event => filter.status.is_none() && filter.min_latency.is_none(),
            Self::ServerError => true,
            _ if filter.request.only_failed => false,
            Self::SlowRequest => allows_status(100..500),
            Self::ClientError => allows_fast && allows_status(400..500),
            Self::Request => allows_fast && allows_status(100..400),
        }
    }
}

#[derive(Default)]
struct Buffer {
    lines: VecDeque<Arc<Line>>,
    bytes: usize,
    /// The timestamp of the newest evicted line of this class.
    evicted_until: Option<SystemTime>,
    /// Like `evicted_until`, but only for messages with a status or latency. Other messages never
    /// match filters on those fields.
    outcomes_evicted_until: Option<SystemTime>,
}

fn has_status_or_latency(line: &Line) -> bool {
    match &line.content {
        Content::Json(_, positions) => {
            !positions.status.is_empty() || !positions.latency.is_empty()
        }
        #[cfg(feature = "logging")]
        Content::Access(_) => true,
    }
}

/// One buffer for each [`RetentionClass`].
#[derive(Default)]
pub(super) struct Buffers([Buffer; RetentionClass::ALL.len()]);

impl Buffers {
    pub(super) fn push(&mut self, line: Arc<Line>) -> Evicted {
        let class = match line.source {
            Origin::Access => RetentionClass::Request,
            Origin::Gateway | Origin::Module => RetentionClass::from_line(&line),
        };
        let mut evicted = Evicted::new();
        self.push_to(class, line, &mut evicted);
        evicted
    }

    fn push_to(&mut self, class: RetentionClass, line: Arc<Line>, evicted: &mut Evicted) {
        let buffer = &mut self.0[class as usize];
        buffer.bytes += line.memory_size();
        buffer.lines.push_back(line);
        while let Some(oldest) = self.pop_excess(class) {
            let line_class = RetentionClass::from_line(&oldest);
            if line_class == class {
                let buffer = &mut self.0[class as usize];
                buffer.evicted_until = Some(oldest.time).max(buffer.evicted_until);
                if class == RetentionClass::Message && has_status_or_latency(&oldest) {
                    buffer.outcomes_evicted_until = buffer.evicted_until;
                }
                evicted.push(oldest);
            } else {
                self.push_to(line_class, oldest, evicted);
            }
        }
    }

    /// Removes the oldest line of a buffer that is over its limits.
    fn pop_excess(&mut self, class: RetentionClass) -> Option<Arc<Line>> {
        let buffer = &mut self.0[class as usize];
        let within_limits = match class {
            RetentionClass::Request | RetentionClass::Message => {
                buffer.lines.len() <= MAX_LINES && buffer.bytes <= MAX_BYTES
            }
            _ => buffer.lines.len() <= SMALL_MAX_LINES && buffer.bytes <= SMALL_MAX_BYTES,
        };
        if within_limits {
            return None;
        }
        let oldest = buffer.lines.pop_front()?;
        buffer.bytes -= oldest.memory_size();
        Some(oldest)
    }

    /// The newest matching lines before line number `before`, newest first.
    pub(super) fn newest(
        &self,
        filter: &Filter,
        limit: usize,
        before: Option<u64>,
    ) -> Vec<Arc<Line>> {
        let mut lines = Vec::new();
        for buffer in &self.0 {
            let older = buffer
                .lines
                .iter()
                .rev()
                .filter(|line| before.is_none_or(|number| line.number < number));
            lines.extend(
                older
                    .filter(|line| filter.matches(line))
                    .take(limit)
                    .cloned(),
            );
        }
        lines.sort_unstable_by_key(|line| std::cmp::Reverse(line.number));
        lines.truncate(limit);
        lines
    }

    pub(super) fn evicted_until(&self, filter: &Filter) -> Option<SystemTime> {
        let classes = RetentionClass::ALL
            .into_iter()
            .filter(|class| class.may_match(filter));
        let filters_by_status_or_latency = filter.status.is_some() || filter.min_latency.is_some();
        let until = classes
            .filter_map(|class| match class {
                RetentionClass::Message if filters_by_status_or_latency => {
                    self.0[class as usize].outcomes_evicted_until
                }
                _ => self.0[class as usize].evicted_until,
            })
            .max()?;
        filter
            .since
            .is_none_or(|since| since <= until)
            .then_some(until)
    }
}
