//! The first of an `HTMLRewriter`'s two parsing passes. It leaves the document unchanged and
//! records each handler call as a JSON array for `tokens.ts`, such as
//! `["text", 0, "hello", false]`. `replay.rs` applies the resulting edits.

use super::memory::{ByteCounter, ENTRY_BYTES};
use super::plan::{Handler, Plan};
use crate::engine::clock::Clock;
use crate::engine::pausable::may_continue;
use lol_html::errors::RewritingError;
use lol_html::html_content::{Comment, Doctype, DocumentEnd, EndTag, SourceLocation, TextChunk};
use lol_html::send::{Element, ElementContentHandlers, HtmlRewriter};
use lol_html::{HandlerResult, OutputSink};
use parking_lot::Mutex;
use serde::Serialize;
use std::borrow::Cow;
use std::ops::Range;
use std::sync::Arc;

/// Maximum total size of the records for one input chunk.
const MAX_RECORD_BYTES: usize = 16 * 1024 * 1024;

/// Counts handler calls. Periodically yields to other requests, and aborts the parser when the
/// `cpu` limit is exceeded.
pub(super) struct CallCounter {
    pub(super) calls: u64,
    clock: Arc<Clock>,
}

impl CallCounter {
    pub(super) fn new(clock: Arc<Clock>) -> Self {
        Self { calls: 0, clock }
    }

    /// Counts a call and returns its zero-based index.
    pub(super) fn count(&mut self) -> Result<u64, &'static str> {
        self.calls += 1;
        if self.calls.is_multiple_of(256) {
            self.check()?;
        }
        Ok(self.calls - 1)
    }

    pub(super) fn check(&self) -> Result<(), &'static str> {
        if may_continue(&self.clock) {
            Ok(())
        } else {
            Err("the module exceeded `limits.cpu`")
        }
    }
}

struct CallLog {
    counter: CallCounter,
    /// The serialized records, each preceded by a comma.
    json: Vec<u8>,
    /// The byte range of the last token, and the index of the last rule that matched it.
    last: Option<(Range<usize>, usize)>,
    /// Whether the parser produced output for the current chunk.
    completed_token: bool,
    /// The memory that both parsers use for open elements and their handlers.
    open_elements: Arc<ByteCounter>,
}

#[derive(Clone)]
struct RecordHandler(Arc<Mutex<CallLog>>);

impl RecordHandler {
    /// Appends a record and returns the call's index.
    fn add(&self, record: &impl Serialize) -> Result<u64, &'static str> {
        let mut log = self.0.lock();
        log.json.push(b',');
        if serde_json::to_writer(&mut log.json, record).is_err()
            || log.json.len() > MAX_RECORD_BYTES
        {
            return Err("too many handlers match: use fewer selectors");
        }
        log.counter.count()
    }

    /// Records a token. Later rules that match the same token get an `again` record instead,
    /// because they must see the edits of earlier rules.
    fn token<R: Serialize>(
        &self,
        rule: usize,
        location: &SourceLocation,
        record: impl FnOnce() -> R,
    ) -> Result<u64, &'static str> {
        let last = self.0.lock().last.replace((location.bytes(), rule));
        if last.is_some_and(|(bytes, earlier)| bytes == location.bytes() && earlier < rule) {
            self.add(&("again", rule))
        } else {
            self.add(&record())
        }
    }
}

impl Handler for RecordHandler {
    fn element(&self, rule: usize, element: &mut Element<'_, '_>) -> HandlerResult {
        let location = element.source_location();
        let call = self.token(rule, &location, || {
            let attributes = element.attributes().iter();
            let attributes: Vec<_> = attributes
                .map(|attribute| (attribute.name(), attribute.value()))
                .collect();
            (
                "element",
                rule,
                element.tag_name(),
                attributes,
                element.namespace_uri(),
                element.can_have_content(),
                location.bytes().start,
            )
        })?;
        // Always record the end tag, because the handler may call `onEndTag` when it runs.
        if let Some(handlers) = element.end_tag_handlers() {
            let log = self.clone();
            let reservation = self.0.lock().open_elements.reserve(ENTRY_BYTES);
            handlers.push(Box::new(move |tag: &mut EndTag<'_>| -> HandlerResult {
                drop(reservation);
                log.add(&("endTag", call, tag.name()))?;
                Ok(())
            }));
        }
        Ok(())
    }

    fn text(&self, rule: usize, text: &mut TextChunk<'_>) -> HandlerResult {
        let record = ("text", rule, text.as_str(), text.last_in_text_node());
        self.token(rule, &text.source_location(), || record)?;
        Ok(())
    }

    fn comment(&self, rule: usize, comment: &mut Comment<'_>) -> HandlerResult {
        self.token(rule, &comment.source_location(), || {
            ("comments", rule, comment.text())
        })?;
        Ok(())
    }

    fn doctype(&self, rule: usize, doctype: &mut Doctype<'_>) -> HandlerResult {
        self.add(&(
            "doctype",
            rule,
            doctype.name(),
            doctype.public_id(),
            doctype.system_id(),
        ))?;
        Ok(())
    }

    fn end(&self, rule: usize, _: &mut DocumentEnd<'_>) -> HandlerResult {
        self.add(&("end", rule))?;
        Ok(())
    }
}

impl OutputSink for RecordHandler {
    fn handle_chunk(&mut self, _: &[u8]) {
        self.0.lock().completed_token = true;
    }
}

pub(super) struct Recorder {
    parser: Option<HtmlRewriter<'static, RecordHandler>>,
    log: RecordHandler,
}

impl Recorder {
    pub(super) fn new(plan: &Plan, clock: Arc<Clock>) -> Self {
        let open_elements = Arc::new(ByteCounter::default());
        let log = RecordHandler(Arc::new(Mutex::new(CallLog {
            counter: CallCounter::new(clock),
            json: Vec::new(),
            last: None,
            completed_token: false,
            open_elements: open_elements.clone(),
        })));
        let mut settings = plan.settings(&log);
        if let Some(universal_selector) = &plan.universal_selector {
            // Only the parser knows which tags open an element, and which elements an end tag
            // closes.
            let size = plan.element_bytes;
            let count = move |element: &mut Element<'_, '_>| -> HandlerResult {
                // Each parser has up to two copies of the name.
                let size = size + 4 * element.tag_name().len();
                if let Some(handlers) = element.end_tag_handlers() {
                    let reservation = open_elements.reserve(size);
                    handlers.push(Box::new(move |_: &mut EndTag<'_>| -> HandlerResult {
                        drop(reservation);
                        Ok(())
                    }));
                }
                Ok(())
            };
            let handlers = ElementContentHandlers::default().element(count);
            settings = settings
                .append_element_content_handler((Cow::Borrowed(universal_selector), handlers));
        }
        let parser = Some(HtmlRewriter::new(settings, log.clone()));
        Self { parser, log }
    }

    /// Parses a chunk, or ends the document if `input` is `None`. Returns the records as a JSON
    /// array, and whether a token was completed.
    pub(super) fn write(&mut self, input: Option<&[u8]>) -> Result<(String, bool), RewritingError> {
        match (input, self.parser.take()) {
            (Some(input), Some(parser)) => self.parser.insert(parser).write(input)?,
            (None, Some(parser)) => parser.end()?,
            (_, None) => {}
        }
        let mut log = self.log.0.lock();
        let json = std::mem::take(&mut log.json);
        let records = String::from_utf8_lossy(json.get(1..).unwrap_or_default());
        Ok((
            format!("[{records}]"),
            std::mem::take(&mut log.completed_token),
        ))
    }

    /// Returns the memory that both parsers use for open elements. This is the peak value, because
    /// their element stacks never shrink.
    pub(super) fn memory_usage(&self) -> usize {
        self.log.0.lock().open_elements.peak()
    }

    pub(super) fn has_ended(&self) -> bool {
        self.parser.is_none()
    }

    pub(super) fn calls(&self) -> u64 {
        self.log.0.lock().counter.calls
    }
}
