//! Builds the `lol_html` settings from an `HTMLRewriter`'s selectors and handlers. The recording
//! and replaying parsers use the same plan, so they make the same handler calls.

use super::memory::MAX_PARSER_BYTES;
use lol_html::html_content::{Comment, Doctype, DocumentEnd, TextChunk};
use lol_html::send::{DocumentContentHandlers, Element, ElementContentHandlers, Settings};
use lol_html::{AsciiCompatibleEncoding, HandlerResult, MemorySettings, Selector};
use serde::Deserialize;
use std::borrow::Cow;

/// The kinds of handler registered by one call to `on`, or to `onDocument` if there is no selector.
#[derive(Deserialize)]
pub(super) struct Rule {
    pub(super) selector: Option<String>,
    element: bool,
    text: bool,
    comments: bool,
    doctype: bool,
    end: bool,
}

/// Receives a parser's callbacks. `rule` is the index of the matching rule.
pub(super) trait Handler: Clone + Send + 'static {
    fn element(&self, rule: usize, element: &mut Element<'_, '_>) -> HandlerResult;
    fn text(&self, rule: usize, text: &mut TextChunk<'_>) -> HandlerResult;
    fn comment(&self, rule: usize, comment: &mut Comment<'_>) -> HandlerResult;
    fn doctype(&self, rule: usize, doctype: &mut Doctype<'_>) -> HandlerResult;
    fn end(&self, rule: usize, end: &mut DocumentEnd<'_>) -> HandlerResult;
}

/// The configuration shared by a document's two parsers.
pub(super) struct Plan {
    pub(super) rules: Vec<(Option<Selector>, Rule)>,
    pub(super) encoding: AsciiCompatibleEncoding,
    /// The selector `*`, used to count open elements. `None` if no rule has a selector, because the
    /// parsers then do not track open elements.
    pub(super) universal_selector: Option<Selector>,
    /// The memory that both parsers use per open element, including an entry for each matched part
    /// of a selector.
    pub(super) element_bytes: usize,
}

impl Plan {
    pub(super) fn settings(&self, handler: &impl Handler) -> Settings<'static, '_> {
        let memory = MemorySettings::new().with_max_allowed_memory_usage(MAX_PARSER_BYTES);
        let mut settings = Settings::new_send()
            .with_encoding(self.encoding)
            .with_memory_settings(memory);
        for (index, (selector, rule)) in self.rules.iter().enumerate() {
            // Each kind of handler adds decoding work, so register only the kinds that the rule
            // uses.
            macro_rules! add {
                ($handlers:ident . $field:ident, $method:ident, $token:ty) => {
                    if rule.$field {
                        let handler = handler.clone();
                        $handlers = $handlers.$field(move |token: &mut $token| -> HandlerResult {
                            handler.$method(index, token)
                        });
                    }
                };
            }
            settings = if let Some(selector) = selector {
                let mut handlers = ElementContentHandlers::default();
                add!(handlers.element, element, Element<'_, '_>);
                add!(handlers.text, text, TextChunk<'_>);
                add!(handlers.comments, comment, Comment<'_>);
                settings.append_element_content_handler((Cow::Borrowed(selector), handlers))
            } else {
                let mut handlers = DocumentContentHandlers::default();
                add!(handlers.doctype, doctype, Doctype<'_>);
                add!(handlers.text, text, TextChunk<'_>);
                add!(handlers.comments, comment, Comment<'_>);
                add!(handlers.end, end, DocumentEnd<'_>);
                settings.append_document_content_handler(handlers)
            };
        }
        settings
    }
}
