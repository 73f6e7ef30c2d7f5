//! Reads the server-sent events of the Admin API for commands with `--follow`, and ends such a
//! command when its output is closed.

use std::io::{self, BufRead};

use rustix::event::{PollFd, PollFlags, poll};
use tokio::runtime::Builder;
use tokio::signal::unix::{SignalKind, signal};

/// A server-sent event. An event without data only updates the ID to resume from.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Event {
    /// The event type, or an empty string for the default type.
    pub(super) name: String,
    pub(super) id: Option<String>,
    pub(super) data: Option<String>,
}

/// A parser for the subset of server-sent events that the Admin API uses.
pub(super) struct Events<R>(pub(super) R);

impl<R: BufRead> Events<R> {
    /// Returns the next complete event. `None` at the end.
    pub(super) fn next(&mut self) -> io::Result<Option<Event>> {
        let mut event = Event::default();
        loop {
            let mut line = Vec::new();
            if self.0.read_until(b'\n', &mut line)? == 0 {
                return Ok(None);
            }
            let line = String::from_utf8_lossy(&line);
            let line = line.trim_end_matches(['\n', '\r']);
            if line.is_empty() {
                if event.data.is_some() || event.id.is_some() {
                    return Ok(Some(event));
                }
                event.name.clear();
                continue;
            }
            let (name, value) = line.split_once(':').unwrap_or((line, ""));
            let value = value.strip_prefix(' ').unwrap_or(value);
            match (name, &mut event.data) {
                ("event", _) => value.clone_into(&mut event.name),
                ("id", _) => event.id = Some(value.to_owned()),
                ("data", Some(data)) => data.extend(["\n", value]),
                ("data", None) => event.data = Some(value.to_owned()),
                // A line without a field name is a comment, which keeps the connection alive.
                _ => {}
            }
        }
    }
}

/// Exits successfully on Ctrl-C or when stdout is closed. Otherwise, a closed pipe would be
/// detected only on the next write, which may be much later.
pub(super) fn exit_on_interrupt_or_closed_stdout() {
    // The thread may start late, so the handler is installed first. Without a handler, Ctrl-C kills
    // the process.
    if let Ok(runtime) = Builder::new_current_thread().enable_all().build()
        && let Ok(mut interrupts) = runtime.block_on(async { signal(SignalKind::interrupt()) })
    {
        std::thread::spawn(move || {
            runtime.block_on(interrupts.recv());
            exit_between_lines();
        });
    }
    std::thread::spawn(|| {
        let stdout = std::io::stdout();
        // Without requested events, `poll` returns when the other end is closed. For a file, it
        // never returns.
        let mut poll_fds = [PollFd::new(&stdout, PollFlags::empty())];
        if poll(&mut poll_fds, None).is_ok() {
            exit_between_lines();
        }
    });
}

/// Exits while holding the stdout lock, so that no line is truncated.
fn exit_between_lines() {
    let _stdout = std::io::stdout().lock();
    std::process::exit(0);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_events_with_their_names_and_ids() {
        let text = ": hello\n\nid: 7\ndata: {}\n\nevent: lost\r\ndata: x\r\ndata:y\r\n\r\n:\n\nid: 9\n\nid: 10\ndata: cut";
        let mut events = Events(text.as_bytes());
        for (name, id, data) in [
            ("", Some("7"), Some("{}")),
            ("lost", None, Some("x\ny")),
            ("", Some("9"), None),
        ] {
            let event = events.next().unwrap().unwrap();
            let read = (&*event.name, event.id.as_deref(), event.data.as_deref());
            assert_eq!(read, (name, id, data));
        }
        assert_eq!(events.next().unwrap(), None);
    }
}
