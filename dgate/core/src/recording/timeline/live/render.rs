//! Builds a live trace record from a captured request, by diffing the request and response heads
//! before and after each step.

use super::capture::{CapturedRequest, CapturedStep, Phase, Reply};
use super::record::{HeaderChanges, TraceRecord, TraceStep};
use super::redact::Redactor;
use http::HeaderMap;
use std::time::Duration;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

pub(super) struct Renderer<'a> {
    pub(super) captured: &'a CapturedRequest,
    pub(super) redactor: &'a Redactor<'a>,
    pub(super) duration: Duration,
    /// A team does not see where native plugins send subrequests, because a plugin may be global.
    pub(super) is_for_team: bool,
}

impl Renderer<'_> {
    pub(super) fn record(&self, summary: TraceRecord) -> TraceRecord {
        let Self {
            captured, redactor, ..
        } = self;
        let target = redactor.text(&captured.request.target);
        let (path, query) = match target.split_once('?') {
            Some((path, query)) => (path.to_owned(), Some(query.to_owned())),
            None => (target, None),
        };
        let arrival = OffsetDateTime::now_utc() - self.duration;
        TraceRecord {
            time: arrival.format(&Rfc3339).unwrap_or_default(),
            method: captured.request.method.to_string(),
            path,
            query,
            consumer: summary.consumer.as_deref().map(|name| redactor.text(name)),
            error_detail: captured
                .error_detail
                .as_deref()
                .map(|text| redactor.text(text)),
            request_headers: redactor.headers(&captured.request.headers),
            response_headers: redactor.headers(&captured.response_headers),
            steps: captured
                .steps
                .iter()
                .filter_map(|step| self.step(step))
                .collect(),
            omitted_steps: (captured.omitted_steps > 0).then_some(captured.omitted_steps),
            ..summary
        }
    }

    fn parent(&self, step: &CapturedStep) -> Option<&CapturedStep> {
        self.captured.steps.get(step.parent?)
    }

    fn step(&self, step: &CapturedStep) -> Option<TraceStep> {
        let redactor = self.redactor;
        let ancestors = std::iter::successors(self.parent(step), |step| self.parent(step));
        let notes: Vec<_> = step.notes.iter().map(|note| redactor.text(note)).collect();
        let mut shown = TraceStep {
            phase: step.phase.as_str().to_owned(),
            start_ms: millis(step.start),
            duration_ms: millis(step.end.unwrap_or(self.duration).saturating_sub(step.start)),
            depth: ancestors.filter(|step| !step.is_optional).count(),
            unfinished: step.shown.unfinished || step.end.is_none(),
            note: (!notes.is_empty()).then(|| notes.join("; ")),
            console: step
                .shown
                .console
                .iter()
                .map(|line| redactor.text(line))
                .collect(),
            ..step.shown.clone()
        };
        self.add_request_changes(step, &mut shown);
        self.add_reply_changes(step, &mut shown);
        self.add_upstream_messages(step, &mut shown);
        let has_effect = shown.headers.is_some()
            || shown.response_headers.is_some()
            || shown.method.is_some()
            || shown.path.is_some()
            || shown.status.is_some()
            || shown.error.is_some()
            || shown.note.is_some();
        (has_effect || !step.is_optional).then_some(shown)
    }

    fn add_request_changes(&self, step: &CapturedStep, shown: &mut TraceStep) {
        let (Some(before), Some(after)) = (&step.request_in, &step.request_out) else {
            return;
        };
        shown.headers = self.changes(&before.headers, &after.headers);
        shown.method = (before.method != after.method).then(|| after.method.to_string());
        shown.path = (before.target != after.target).then(|| self.redactor.text(&after.target));
    }

    fn add_reply_changes(&self, step: &CapturedStep, shown: &mut TraceStep) {
        if step.reply_in == step.reply_out {
            return;
        }
        match (&step.reply_in, &step.reply_out) {
            (Some(Reply::Head(old_status, before)), Some(Reply::Head(status, after))) => {
                shown.status = (status != old_status).then_some(status.as_u16());
                if step.phase == Phase::Handler {
                    shown.response_headers = self.changes(before, after);
                } else {
                    shown.headers = self.changes(before, after);
                }
            }
            (_, Some(Reply::Head(status, _))) => shown.status = Some(status.as_u16()),
            (_, Some(Reply::Error(kind, cause))) => {
                shown.error = Some(kind.code().to_owned());
                shown.cause = Some(self.redactor.text(cause));
            }
            (_, None) => {}
        }
    }

    fn add_upstream_messages(&self, step: &CapturedStep, shown: &mut TraceStep) {
        let Some(mut url) = shown.url.take() else {
            return;
        };
        let is_from_module = self
            .parent(step)
            .is_some_and(|owner| owner.module.is_some());
        if self.is_for_team && step.phase == Phase::Fetch && !is_from_module {
            shown.address = None;
            shown.cause = None;
            return;
        }
        if let Some(sent) = &step.request_out {
            url += &sent.target;
            shown.method = Some(sent.method.to_string());
            shown.sent_headers = Some(self.redactor.headers(&sent.headers));
        }
        if let Some(Reply::Head(_, headers)) = &step.reply_out {
            shown.received_headers = Some(self.redactor.headers(headers));
        }
        shown.url = Some(self.redactor.text(&url));
    }

    fn changes(&self, before: &HeaderMap, after: &HeaderMap) -> Option<HeaderChanges> {
        if before == after {
            return None;
        }
        let set = after
            .keys()
            .filter(|name| before.get_all(*name) != after.get_all(*name));
        let removed = before.keys().filter(|name| !after.contains_key(*name));
        Some(HeaderChanges {
            set: set
                .map(|name| (name.to_string(), self.redactor.header(after, name)))
                .collect(),
            removed: removed.map(ToString::to_string).collect(),
        })
    }
}

/// A duration as the records show it: in milliseconds, with three decimal places.
pub(crate) fn millis(duration: Duration) -> f64 {
    duration.as_micros() as f64 / 1000.0
}
