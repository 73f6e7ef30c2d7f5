//! Implements `replace_text`, a streaming search and replace on response bodies. Only a partial
//! match at the end of a frame is buffered.

use crate::rule_text::RuleText;
use bytes::{Buf, Bytes};
use dgate_core::content::invalidate_body_headers;
use dgate_core::placeholder::Escape;
use dgate_core::{Body, BoxError, Exchange, FieldError, Request, Setup};
use http::{HeaderMap, header};
use http_body::Frame;
use schemars::JsonSchema;
use serde::Deserialize;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

/// Maximum length of a search string.
const MAX_FROM_BYTES: usize = 1024;
/// Approximate maximum output frame size, which bounds memory when replacements are much longer
/// than their matches.
const MAX_FRAME_BYTES: usize = 64 * 1024;

/// A string substitution in a response body.
#[non_exhaustive]
#[derive(Clone, Debug, Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(inline)]
pub struct TextReplacement {
    /// The string to find (case-insensitive).
    pub from: String,
    /// The replacement string. Placeholder values are escaped for HTML, or for a JSON or JavaScript
    /// string.
    pub to: String,
    /// Replaces only the first match.
    #[serde(default)]
    pub once: bool,
}

pub(crate) struct TextRule {
    from: RuleText,
    to: RuleText,
    to_in_script: RuleText,
    once: bool,
}

impl TextRule {
    pub(crate) fn new(
        config: &TextReplacement,
        index: usize,
        placeholders: Option<bool>,
        setup: &Setup,
    ) -> Result<Self, FieldError> {
        let from_pointer = format!("/replace_text/{index}/from");
        let to_pointer = format!("/replace_text/{index}/to");
        if !is_searchable(config.from.as_bytes()) {
            let detail = format!("expected a string of 1 to {MAX_FROM_BYTES} bytes");
            return Err(FieldError::new(from_pointer, detail));
        }
        let parse_text = |pointer: &str, text: &str, escape| {
            RuleText::new(text, placeholders, pointer, escape, setup)
        };
        let from = parse_text(&from_pointer, &config.from, Escape::None)?;
        let to = parse_text(&to_pointer, &config.to, Escape::Html)?;
        Ok(Self {
            from,
            to_in_script: to.with_escape(&config.to, Escape::Json),
            to,
            once: config.once,
        })
    }

    /// Captures the request values that the placeholders need.
    pub(crate) fn capture_placeholders(&self, ctx: &Exchange, req: &Request) {
        self.from.capture_placeholders(ctx, req);
        self.to.capture_placeholders(ctx, req);
    }
}

fn is_searchable(text: &[u8]) -> bool {
    (1..=MAX_FROM_BYTES).contains(&text.len())
}

/// Renders the rules for the current request, escaping values for the response's media type.
pub(crate) fn render_rules(
    rules: &[TextRule],
    ctx: &Exchange,
    headers: &HeaderMap,
) -> Vec<RenderedRule> {
    let media_type = headers.get(header::CONTENT_TYPE);
    let media_type = media_type.and_then(|value| value.to_str().ok());
    let is_script = media_type.map(Escape::from_content_type) == Some(Escape::Json);
    let render = |rule: &TextRule| RenderedRule {
        from: rule.from.render(ctx),
        to: if is_script {
            rule.to_in_script.render(ctx)
        } else {
            rule.to.render(ctx)
        },
        once: rule.once,
    };
    let mut rendered_rules = Vec::from_iter(rules.iter().map(render));
    rendered_rules.retain(|rule| is_searchable(&rule.from));
    rendered_rules
}

/// Wraps `body` to apply the replacements. If several rules match at one position, the first wins.
pub(crate) fn replace(rendered_rules: Vec<RenderedRule>, body: Body) -> Body {
    let mut starts_match = [false; 256];
    for first in rendered_rules.iter().filter_map(|rule| rule.from.first()) {
        starts_match[usize::from(first.to_ascii_lowercase())] = true;
        starts_match[usize::from(first.to_ascii_uppercase())] = true;
    }
    Body::new(ReplacedBody {
        inner: body,
        rendered_rules,
        starts_match,
        unsent: Bytes::new(),
        has_all_data: false,
        trailers: None,
    })
}

/// A rule with its placeholders rendered.
#[derive(Hash)]
pub(crate) struct RenderedRule {
    from: Vec<u8>,
    to: Vec<u8>,
    once: bool,
}

struct ReplacedBody {
    inner: Body,
    rendered_rules: Vec<RenderedRule>,
    /// For each byte, whether a match can start with it.
    starts_match: [bool; 256],
    unsent: Bytes,
    has_all_data: bool,
    trailers: Option<HeaderMap>,
}

impl ReplacedBody {
    /// Takes the data that is ready to send. It is empty if more data has to arrive first.
    fn take_ready(&mut self) -> Bytes {
        if self.rendered_rules.is_empty() {
            return std::mem::take(&mut self.unsent);
        }
        let mut ready = Vec::new();
        while ready.len() < MAX_FRAME_BYTES && !self.unsent.is_empty() {
            let mut bytes = self.unsent.iter();
            let start = bytes.position(|byte| self.starts_match[usize::from(*byte)]);
            let start = start.unwrap_or(self.unsent.len());
            if start > 0 {
                ready.extend_from_slice(&self.unsent[..start]);
                self.unsent.advance(start);
                continue;
            }
            let mut rendered_rules = self.rendered_rules.iter();
            let Some(index) = rendered_rules.position(|rule| self.may_start_with(&rule.from))
            else {
                ready.push(self.unsent.get_u8());
                continue;
            };
            let rule = &self.rendered_rules[index];
            // The match is incomplete, so wait for more data.
            if rule.from.len() > self.unsent.len() {
                break;
            }
            ready.extend_from_slice(&rule.to);
            self.unsent.advance(rule.from.len());
            if rule.once {
                self.rendered_rules.remove(index);
            }
        }
        ready.into()
    }

    /// Whether the unsent data starts with the text, or can do so when more has arrived.
    fn may_start_with(&self, text: &[u8]) -> bool {
        let available_len = text.len().min(self.unsent.len());
        let can_be_complete = available_len == text.len() || !self.has_all_data;
        can_be_complete && self.unsent[..available_len].eq_ignore_ascii_case(&text[..available_len])
    }

    fn receive(&mut self, frame: Frame<Bytes>) {
        match frame.into_data() {
            Ok(data) if self.unsent.is_empty() => self.unsent = data,
            Ok(data) => self.unsent = [&self.unsent[..], &data[..]].concat().into(),
            Err(frame) => {
                self.trailers = frame.into_trailers().ok();
                if let Some(trailers) = &mut self.trailers {
                    invalidate_body_headers(trailers, false);
                }
                self.has_all_data = true;
            }
        }
    }
}

impl http_body::Body for ReplacedBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let this = self.get_mut();
        loop {
            let data = this.take_ready();
            if !data.is_empty() {
                return Poll::Ready(Some(Ok(Frame::data(data))));
            }
            if this.has_all_data {
                return Poll::Ready(this.trailers.take().map(Frame::trailers).map(Ok));
            }
            match ready!(Pin::new(&mut this.inner).poll_frame(cx)) {
                Some(Ok(frame)) => this.receive(frame),
                Some(Err(error)) => return Poll::Ready(Some(Err(error.into_inner()))),
                None => this.has_all_data = true,
            }
        }
    }
}
