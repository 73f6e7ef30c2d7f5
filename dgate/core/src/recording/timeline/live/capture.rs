//! Collects a request's data for `dgate trace`. Each *step*, such as a plugin hook or an upstream
//! attempt, stores the request and response heads that entered and left it. The data is unredacted,
//! and is kept only until the request ends.

use super::record::TraceStep;
use crate::body::{BoxError, Request, Response};
use crate::error::{Error, ErrorKind, chain};
use crate::recording::secrets::CredentialNames;
use http::{HeaderMap, Method, StatusCode};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::{Duration, Instant};

const MAX_STEPS: usize = 192;
/// The maximum number of notes, and of console lines, in one step.
const MAX_LINES: usize = 32;
const MAX_LINE_BYTES: usize = 4096;

#[derive(Clone, Copy, Default, PartialEq)]
pub(crate) enum Phase {
    #[default]
    Request,
    Handler,
    Queue,
    Upstream,
    Fetch,
    Response,
    Error,
}

impl Phase {
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Request => "request",
            Self::Handler => "handler",
            Self::Queue => "queue",
            Self::Upstream => "upstream",
            Self::Fetch => "fetch",
            Self::Response => "response",
            Self::Error => "error",
        }
    }
}

#[derive(Default)]
pub(crate) struct RequestHead {
    pub(crate) method: Method,
    /// The path and query.
    pub(crate) target: String,
    pub(crate) headers: HeaderMap,
}

impl From<&Request> for RequestHead {
    fn from(req: &Request) -> Self {
        let target = req.uri().path_and_query();
        Self {
            method: req.method().clone(),
            target: target.map(ToString::to_string).unwrap_or_default(),
            headers: req.headers().clone(),
        }
    }
}

/// A response head or an error.
#[derive(PartialEq)]
pub(crate) enum Reply {
    Head(StatusCode, HeaderMap),
    Error(ErrorKind, String),
}

impl Reply {
    pub(crate) fn from_response(response: &Response) -> Self {
        Self::Head(response.status(), response.headers().clone())
    }

    pub(crate) fn from_error(kind: ErrorKind, error: &(dyn std::error::Error + 'static)) -> Self {
        Self::Error(kind, describe(error))
    }

    pub(crate) fn from_result(result: &Result<Response, BoxError>) -> Self {
        match result {
            Ok(response) => Self::from_response(response),
            Err(error) => Self::from_error(
                ErrorKind::of(&**error).unwrap_or(ErrorKind::Internal),
                &**error,
            ),
        }
    }
}

/// An error's message and causes, without its code.
fn describe(error: &(dyn std::error::Error + 'static)) -> String {
    // A body's wrappers repeat the message of their error.
    let Some(error) = chain(Some(error)).find_map(|link| link.downcast_ref::<Error>()) else {
        let causes: Vec<_> = chain(Some(error)).map(ToString::to_string).collect();
        return truncate_line(&causes.join(": "));
    };
    match error.error_chain() {
        Some(cause) if error.detail() == error.kind().title() => truncate_line(&cause),
        Some(cause) => truncate_line(&format!("{}: {cause}", error.detail())),
        None => truncate_line(error.detail()),
    }
}

/// Truncates a long line at a token boundary, because redaction would not recognize a partial
/// credential.
fn truncate_line(line: &str) -> String {
    if line.len() <= MAX_LINE_BYTES {
        return line.to_owned();
    }
    let start = &line[..line.floor_char_boundary(MAX_LINE_BYTES)];
    let start = start.trim_end_matches(|c: char| !c.is_whitespace() && c != '"');
    format!("{start}…")
}

fn push_line(lines: &mut Vec<String>, line: &str) {
    match lines.len() {
        ..MAX_LINES => lines.push(truncate_line(line)),
        MAX_LINES => lines.push("… further lines are omitted".to_owned()),
        _ => {}
    }
}

#[derive(Default)]
pub(crate) struct CapturedStep {
    /// The output fields that are known without diffing the messages.
    pub(crate) output: TraceStep,
    /// The name of the module that runs in this step.
    pub(crate) module: Option<String>,
    /// Whether to leave the step out if it had no visible effect.
    pub(crate) is_optional: bool,
    pub(crate) request_in: Option<RequestHead>,
    pub(crate) request_out: Option<RequestHead>,
    pub(crate) reply_in: Option<Reply>,
    pub(crate) reply_out: Option<Reply>,
    pub(super) phase: Phase,
    pub(super) parent: Option<usize>,
    pub(super) start: Duration,
    pub(super) end: Option<Duration>,
    pub(super) notes: Vec<String>,
}

pub(super) struct CapturedRequest {
    pub(super) credential_names: CredentialNames,
    pub(super) request: RequestHead,
    pub(super) response_headers: HeaderMap,
    pub(super) error_detail: Option<String>,
    pub(super) steps: Vec<CapturedStep>,
    pub(super) omitted_steps: u32,
}

/// A handle to a request's details. After the request has ended, updates have no effect.
#[derive(Clone)]
pub(crate) struct Capture {
    started: Instant,
    state: Arc<Mutex<Option<CapturedRequest>>>,
}

impl Capture {
    pub(crate) fn new(req: &Request, started: Instant) -> Self {
        let captured = CapturedRequest {
            credential_names: CredentialNames::current(),
            request: req.into(),
            response_headers: HeaderMap::new(),
            error_detail: None,
            steps: Vec::new(),
            omitted_steps: 0,
        };
        Self {
            started,
            state: Arc::new(Mutex::new(Some(captured))),
        }
    }

    fn update<T>(&self, change: impl FnOnce(&mut CapturedRequest) -> T) -> Option<T> {
        self.state.lock().as_mut().map(change)
    }

    pub(super) fn take(&self) -> Option<CapturedRequest> {
        self.state.lock().take()
    }

    /// Starts a step after `previous`. A subrequest is nested in that step, and any other step in
    /// the innermost handler that is still running.
    pub(crate) fn begin(&self, name: &str, phase: Phase, previous: Option<&Step>) -> Option<Step> {
        let mut state = self.state.lock();
        let captured = state.as_mut()?;
        if captured.steps.len() >= MAX_STEPS {
            captured.omitted_steps = captured.omitted_steps.saturating_add(1);
            return None;
        }
        let mut parent = previous.map(|step| step.index);
        while phase != Phase::Fetch
            && let Some(step) = parent.and_then(|index| captured.steps.get(index))
            && (step.phase != Phase::Handler || step.end.is_some())
        {
            parent = step.parent;
        }
        captured.steps.push(CapturedStep {
            output: TraceStep {
                name: name.to_owned(),
                ..TraceStep::default()
            },
            phase,
            parent,
            start: self.started.elapsed(),
            ..CapturedStep::default()
        });
        Some(Step {
            capture: self.clone(),
            index: captured.steps.len() - 1,
        })
    }

    pub(crate) fn count_omitted_step(&self) {
        self.update(|trace| trace.omitted_steps = trace.omitted_steps.saturating_add(1));
    }

    /// Finds the step for the plugin or module `owner`. Prefers `current` if it belongs to `owner`,
    /// and otherwise uses the owner's most recent step.
    pub(crate) fn step_for_owner(&self, owner: &str, current: Option<Step>) -> Option<Step> {
        let is_owned = |step: &CapturedStep| {
            step.output.name == owner || step.module.as_deref() == Some(owner)
        };
        if current
            .as_ref()
            .and_then(|step| step.update(|step| is_owned(step)))
            == Some(true)
        {
            return current;
        }
        let latest = self.update(|trace| trace.steps.iter().rposition(is_owned))?;
        // A module that another module calls has no step of its own.
        latest
            .map(|index| Step {
                capture: self.clone(),
                index,
            })
            .or(current)
    }

    #[cold]
    pub(crate) fn set_response_headers(&self, headers: &HeaderMap) {
        self.update(|trace| trace.response_headers = headers.clone());
    }

    pub(crate) fn set_error(&self, error: &(dyn std::error::Error + 'static)) {
        let detail = describe(error);
        self.update(|trace| trace.error_detail = Some(detail));
    }
}

/// A handle to one step of a [`Capture`].
#[derive(Clone)]
pub(crate) struct Step {
    capture: Capture,
    index: usize,
}

impl Step {
    pub(crate) fn update<T>(&self, change: impl FnOnce(&mut CapturedStep) -> T) -> Option<T> {
        self.capture
            .update(|trace| trace.steps.get_mut(self.index).map(change))?
    }

    pub(crate) fn add_note(&self, note: &str) {
        self.update(|step| {
            if !step.notes.iter().any(|existing| existing == note) {
                push_line(&mut step.notes, note);
            }
        });
    }

    pub(crate) fn add_console_line(&self, level: &str, text: &str) {
        let line = format!("{level}: {}", truncate_line(text));
        self.update(|step| push_line(&mut step.output.console, &line));
    }

    pub(crate) fn receive_request(&self, req: &Request) {
        self.update(|step| step.request_in = Some(req.into()));
    }

    pub(crate) fn pass_request(&self, req: &Request) {
        self.update(|step| step.request_out = Some(req.into()));
    }

    pub(crate) fn receive_reply(&self, reply: Reply) {
        self.update(|step| step.reply_in = Some(reply));
    }

    pub(crate) fn pass_reply(&self, reply: Reply) {
        self.update(|step| step.reply_out = Some(reply));
    }

    pub(crate) fn set_optional(&self) {
        self.update(|step| step.is_optional = true);
    }

    pub(crate) fn end(&self) {
        self.update(|step| step.end = Some(self.capture.started.elapsed()));
    }
}
