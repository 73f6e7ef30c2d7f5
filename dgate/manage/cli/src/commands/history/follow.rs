//! `dgate revisions --follow`: prints each revision once, across lost connections and restarts of
//! the gateway.

use std::io::{self, BufReader};
use std::time::Duration;

use serde_json::Value;

use crate::commands::events::{Event, Events, exit_on_interrupt_or_closed_stdout};
use crate::commands::failure::Failure;
use crate::commands::http::{Api, ApiResponse};
use crate::commands::output::note;
use crate::commands::pages::pages;
use crate::commands::received::{WithRawJson, parse};
use dgate_api::endpoints::LIST_REVISIONS;
use dgate_api::line::RequestLine;
use dgate_api::messages::{LostEvents, Page, Revision, RevisionsQuery};
use dgate_core::internal::backoff::ExponentialBackoff;
use dgate_model::config::Diagnostic;

/// How often to reconnect, because a connection dropped by a firewall is indistinguishable from an
/// idle one.
const CONNECTION_LIFETIME: Duration = Duration::from_secs(60);

const RECONNECT_BACKOFF: ExponentialBackoff =
    ExponentialBackoff::new(Duration::from_millis(250), Duration::from_secs(5));

const OPERATION: &str = "revisions";
const HINT: &str = "`dgate healthcheck` checks the gateway";

type Show<'a> = &'a dyn Fn(&WithRawJson<Revision>) -> io::Result<()>;

/// Prints the last `replay_count` matching revisions, oldest first, and then streams new ones.
/// Returns only on failure.
pub(super) fn run(
    api: &Api,
    line: &RequestLine,
    replay_count: usize,
    show: Show<'_>,
) -> Result<(), Failure> {
    // Fail fast on a wrong address. Reconnection applies only after the gateway has responded once.
    let page = api
        .call(&newest_revision_request(None), None)?
        .read::<Page<Revision>>(OPERATION, HINT)?;
    let mut follower = Follower {
        position: page.revision,
        last_seen: page.items.first().map(RevisionIdentity::new),
        is_disconnected: false,
    };
    let history: Vec<WithRawJson<Revision>> = pages(api, line, Some(replay_count), OPERATION)?;
    for revision in history.iter().rev() {
        if revision.id <= follower.position {
            show(revision)?;
        }
    }
    exit_on_interrupt_or_closed_stdout();
    let mut delay = RECONNECT_BACKOFF.initial();
    loop {
        match follower.connect(api, line, show) {
            Ok(()) => delay = RECONNECT_BACKOFF.initial(),
            Err(StreamError::Unavailable) => {
                if !std::mem::replace(&mut follower.is_disconnected, true) {
                    let base = api.base_url();
                    note(&format!(
                        "{OPERATION}: cannot connect to {base}, trying again until Ctrl-C"
                    ));
                }
                delay = RECONNECT_BACKOFF.after(delay);
            }
            Err(StreamError::Failed(failure)) => return Err(*failure),
        }
        std::thread::sleep(delay);
    }
}

enum StreamError {
    /// The gateway cannot be reached, or is busy.
    Unavailable,
    Failed(Box<Failure>),
}

impl From<Failure> for StreamError {
    fn from(failure: Failure) -> Self {
        Self::Failed(Box::new(failure))
    }
}

struct Follower {
    /// The last revision that was printed or filtered out.
    position: u64,
    /// The last revision received, used to detect that the gateway's history was reset.
    last_seen: Option<RevisionIdentity>,
    is_disconnected: bool,
}

impl Follower {
    /// Connects and handles events until the stream ends.
    fn connect(
        &mut self,
        api: &Api,
        line: &RequestLine,
        show: Show<'_>,
    ) -> Result<(), StreamError> {
        self.check_history(api)?;
        let opened = api.events_after(line, self.position, CONNECTION_LIFETIME);
        let stream = match opened.map_err(|_| StreamError::Unavailable)? {
            Ok(stream) => stream,
            Err(response) => {
                body(response)?;
                let cause = "this gateway does not support streaming revisions";
                return Err(
                    Failure::new(OPERATION, cause, "upgrade it, or remove --follow").into(),
                );
            }
        };
        if std::mem::take(&mut self.is_disconnected) {
            note(&format!("{OPERATION}: connected again"));
        }
        let mut events = Events(BufReader::new(stream));
        while let Ok(Some(event)) = events.next() {
            self.handle(&event, show)?;
        }
        Ok(())
    }

    /// Restarts from the beginning if the gateway's history was reset and reuses revision numbers.
    /// Event IDs alone cannot reveal this.
    fn check_history(&mut self, api: &Api) -> Result<(), StreamError> {
        let Some(last_seen) = &self.last_seen else {
            return Ok(());
        };
        let response = api.call(
            &newest_revision_request(Some(last_seen.id.saturating_add(1))),
            None,
        );
        let body = body(response.map_err(|_| StreamError::Unavailable)?)?;
        let page: Page<Revision> = parse(&body)?;
        if let Some(found) = page.items.first()
            && found.id == last_seen.id
            && found.created_at != last_seen.created_at
        {
            self.report_history_reset();
            self.position = 0;
        }
        Ok(())
    }

    fn report_history_reset(&mut self) {
        note(&format!(
            "{OPERATION}: the gateway has lost its state, so the revision history was reset"
        ));
        self.last_seen = None;
    }

    fn handle(&mut self, event: &Event, show: Show<'_>) -> Result<(), Failure> {
        let data = event.data.as_deref();
        let data = data.and_then(|data| serde_json::from_str::<Value>(data).ok());
        match (event.name.as_str(), data) {
            ("lost", Some(data)) => match parse::<LostEvents>(&data)?.lost {
                Some(count) => note(&format!(
                    "{OPERATION}: skipped {count} that are no longer stored"
                )),
                None => self.report_history_reset(),
            },
            ("", Some(data)) => {
                let revision = WithRawJson::new(data)?;
                show(&revision)?;
                self.last_seen = Some(RevisionIdentity::new(&revision));
            }
            // A later release may have other events.
            _ => {}
        }
        let id = event.id.as_deref().and_then(|id| id.parse().ok());
        self.position = id.unwrap_or(self.position);
        Ok(())
    }
}

/// The request for the newest revision before `before`.
fn newest_revision_request(before: Option<u64>) -> RequestLine {
    LIST_REVISIONS.line_with_query(&RevisionsQuery {
        limit: Some(1),
        cursor: before,
        ..RevisionsQuery::default()
    })
}

/// Distinguishes a revision from one with the same number in a different history.
struct RevisionIdentity {
    id: u64,
    created_at: String,
}

impl RevisionIdentity {
    fn new(revision: &Revision) -> Self {
        Self {
            id: revision.id,
            created_at: revision.created_at.clone(),
        }
    }
}

fn body(response: ApiResponse) -> Result<Value, StreamError> {
    response.json().map_err(|problem| {
        if problem.is_temporary() {
            StreamError::Unavailable
        } else {
            problem
                .into_failure(OPERATION, HINT, Diagnostic::to_string)
                .into()
        }
    })
}
