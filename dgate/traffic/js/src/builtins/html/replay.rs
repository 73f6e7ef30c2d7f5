//! The second of an `HTMLRewriter`'s two parsing passes. It repeats the handler calls that
//! `record.rs` recorded, applies the edits that JavaScript made in each call, and writes the
//! output.

use super::memory::{ByteCounter, ENTRY_BYTES};
use super::plan::{Handler, Plan};
use super::record::CallCounter;
use crate::engine::clock::Clock;
use lol_html::errors::RewritingError;
use lol_html::html_content::{Comment, ContentType, Doctype, DocumentEnd, EndTag, TextChunk};
use lol_html::send::{Element, HtmlRewriter};
use lol_html::{HandlerResult, OutputSink};
use parking_lot::Mutex;
use serde::Deserialize;
use std::collections::VecDeque;
use std::sync::Arc;

/// An edit made by a handler: the call index, the action, its content or name, and a detail. The
/// detail is an attribute value, or `"html"` if the content must not be escaped.
#[derive(Deserialize)]
pub(super) struct Edit(u64, Action, String, String);

#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "camelCase")]
enum Action {
    Before,
    After,
    Prepend,
    Append,
    Replace,
    SetInnerContent,
    Remove,
    RemoveAndKeepContent,
    SetAttribute,
    RemoveAttribute,
    /// Sets the name of a tag, or the text of a comment.
    Set,
}

struct ReplayState {
    counter: CallCounter,
    /// The edits to apply, in call order.
    edits: VecDeque<Edit>,
    output: Vec<u8>,
    /// The size of the edits that the parser retains until their element's end tag.
    pending_edits: Arc<ByteCounter>,
}

#[derive(Clone)]
struct ReplayHandler(Arc<Mutex<ReplayState>>);

impl ReplayHandler {
    /// Counts a call, and applies its edits.
    fn apply(&self, mut edit: impl FnMut(Action, &str, &str) -> HandlerResult) -> HandlerResult {
        let call = self.0.lock().counter.count()?;
        // Do not hold the lock while applying an edit, because the edit may write output.
        while let Some(Edit(_, action, text, detail)) = self.next_edit(call)? {
            edit(action, &text, &detail)?;
        }
        Ok(())
    }

    fn next_edit(&self, call: u64) -> Result<Option<Edit>, &'static str> {
        let mut state = self.0.lock();
        if state.edits.front().is_none_or(|edit| edit.0 != call) {
            return Ok(None);
        }
        if state.edits.len().is_multiple_of(64) {
            state.counter.check()?;
        }
        Ok(state.edits.pop_front())
    }
}

fn content_type(detail: &str) -> ContentType {
    match detail {
        "html" => ContentType::Html,
        _ => ContentType::Text,
    }
}

/// Applies the edits that most token types support. This is a macro because `lol_html` has no
/// common trait for them.
macro_rules! apply_common_edit {
    ($token:ident, $action:ident, $text:ident, $detail:ident) => {
        match $action {
            Action::Before => $token.before($text, content_type($detail)),
            Action::After => $token.after($text, content_type($detail)),
            Action::Replace => $token.replace($text, content_type($detail)),
            Action::Remove => $token.remove(),
            _ => {}
        }
    };
}

impl Handler for ReplayHandler {
    fn element(&self, _: usize, element: &mut Element<'_, '_>) -> HandlerResult {
        let mut size = 0;
        self.apply(|action, text, detail| {
            size += match action {
                Action::Append | Action::After | Action::Set => ENTRY_BYTES + text.len(),
                Action::Replace | Action::Remove | Action::RemoveAndKeepContent => ENTRY_BYTES,
                _ => 0,
            };
            match action {
                Action::Prepend => element.prepend(text, content_type(detail)),
                Action::Append => element.append(text, content_type(detail)),
                Action::SetInnerContent => element.set_inner_content(text, content_type(detail)),
                Action::RemoveAndKeepContent => element.remove_and_keep_content(),
                Action::SetAttribute => element.set_attribute(text, detail)?,
                Action::RemoveAttribute => element.remove_attribute(text),
                Action::Set => element.set_tag_name(text)?,
                _ => apply_common_edit!(element, action, text, detail),
            }
            Ok(())
        })?;
        if let Some(handlers) = element.end_tag_handlers() {
            let state = self.clone();
            let reservation = self.0.lock().pending_edits.reserve(size);
            handlers.push(Box::new(move |tag: &mut EndTag<'_>| -> HandlerResult {
                drop(reservation);
                state.apply(|action, text, detail| {
                    match action {
                        Action::Set => tag.set_name(text),
                        _ => apply_common_edit!(tag, action, text, detail),
                    }
                    Ok(())
                })
            }));
        }
        Ok(())
    }

    fn text(&self, _: usize, chunk: &mut TextChunk<'_>) -> HandlerResult {
        self.apply(|action, text, detail| {
            apply_common_edit!(chunk, action, text, detail);
            Ok(())
        })
    }

    fn comment(&self, _: usize, comment: &mut Comment<'_>) -> HandlerResult {
        self.apply(|action, text, detail| {
            match action {
                Action::Set => comment.set_text(text)?,
                _ => apply_common_edit!(comment, action, text, detail),
            }
            Ok(())
        })
    }

    fn doctype(&self, _: usize, _: &mut Doctype<'_>) -> HandlerResult {
        self.apply(|_, _, _| Ok(()))
    }

    fn end(&self, _: usize, end: &mut DocumentEnd<'_>) -> HandlerResult {
        self.apply(|_, text, detail| {
            end.append(text, content_type(detail));
            Ok(())
        })
    }
}

impl OutputSink for ReplayHandler {
    fn handle_chunk(&mut self, chunk: &[u8]) {
        self.0.lock().output.extend_from_slice(chunk);
    }
}

pub(super) struct Replayer {
    parser: Option<HtmlRewriter<'static, ReplayHandler>>,
    state: ReplayHandler,
    /// The input that only the first parser has seen, and its position in the document.
    input: Vec<u8>,
    position: usize,
}

impl Replayer {
    pub(super) fn new(plan: &Plan, clock: Arc<Clock>) -> Self {
        let state = ReplayHandler(Arc::new(Mutex::new(ReplayState {
            counter: CallCounter::new(clock),
            edits: VecDeque::new(),
            output: Vec::new(),
            pending_edits: Arc::default(),
        })));
        Self {
            parser: Some(HtmlRewriter::new(plan.settings(&state), state.clone())),
            state,
            input: Vec::new(),
            position: 0,
        }
    }

    pub(super) fn add(&mut self, input: &[u8]) {
        self.input.extend_from_slice(input);
    }

    /// Parses the buffered input and returns the output. `until` must be the position of a start
    /// tag, because splitting elsewhere would produce different text chunks than the first pass
    /// recorded.
    pub(super) fn write(
        &mut self,
        edits: Vec<Edit>,
        until: Option<usize>,
        ends: bool,
    ) -> Result<Vec<u8>, RewritingError> {
        self.state.0.lock().edits.extend(edits);
        let length = until.map_or(usize::MAX, |until| until.saturating_sub(self.position));
        let input: Vec<u8> = self.input.drain(..length.min(self.input.len())).collect();
        self.position += input.len();
        if !input.is_empty()
            && let Some(parser) = &mut self.parser
        {
            parser.write(&input)?;
        }
        if ends && let Some(parser) = self.parser.take() {
            parser.end()?;
        }
        let mut state = self.state.0.lock();
        state.edits.shrink_to(64);
        Ok(std::mem::take(&mut state.output))
    }

    /// Returns the memory used by unparsed input and by edits that are waiting for an end tag.
    pub(super) fn memory_usage(&self) -> usize {
        self.input.capacity() + self.state.0.lock().pending_edits.current()
    }

    pub(super) fn calls(&self) -> u64 {
        self.state.0.lock().counter.calls
    }
}
