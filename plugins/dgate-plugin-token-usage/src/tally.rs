//! Follows a response, and estimates the tokens that the provider has not [stated](crate::stated).

use crate::scan::Findings;
use crate::stated::{Stated, Tokens, TokensByModel};
use http::HeaderMap;

/// The average for English text and for code.
const BYTES_PER_TOKEN: u64 = 4;

/// What is known about one response.
#[derive(Default)]
pub(crate) struct Tally {
    pub(crate) stated: Stated,
    /// Whether the usage should be reported before the client gets the current chunk.
    pub(crate) is_due: bool,
    pub(crate) has_ended: bool,
    /// Whether the provider has reported an error despite a successful status.
    has_error: bool,
    progress: Progress,
    /// Whether the model has finished a text, and has written nothing since.
    is_answer_finished: bool,
    output_bytes: u64,
    /// Those in a document that has not ended.
    unfinished_output_bytes: u64,
    /// Each has at least one token.
    events_with_output: u64,
}

/// How far the stated numbers go.
#[derive(Clone, Copy, Default, PartialEq)]
enum Progress {
    /// There are none, or only those of the start.
    #[default]
    Start,
    /// They came with a part of the answer, which may be the last.
    Running,
    Final,
}

/// What the provider has got, for an estimate.
#[derive(Clone, Copy, Default)]
pub(crate) struct SentPrompt {
    pub(crate) text_bytes: u64,
    /// The part that the provider probably has in its cache, from 0 to 1.
    pub(crate) cached_share: f64,
    /// How often it was sent before, without a response.
    pub(crate) lost_attempts: u64,
}

impl SentPrompt {
    fn estimate(self, times: u64) -> Tokens {
        let input = self.text_bytes.div_ceil(BYTES_PER_TOKEN) * times;
        let cached = (input as f64 * self.cached_share) as u64;
        Tokens {
            fresh: input.saturating_sub(cached),
            cached,
            ..Tokens::default()
        }
    }
}

/// The tokens of a call.
pub(crate) struct Count {
    pub(crate) tokens: TokensByModel,
    pub(crate) is_estimated: bool,
}

impl Tally {
    pub(crate) fn add_headers(&mut self, headers: &HeaderMap) {
        if self.stated.add_headers(headers) {
            self.progress = Progress::Final;
        }
    }

    /// Notes a response in JSON, which a provider starts when the model has finished. Events with output disprove that.
    pub(crate) fn expect_document(&mut self) {
        self.is_answer_finished = true;
    }

    pub(crate) fn add_event(&mut self, event: &Findings) {
        if event.is_list {
            return self.end();
        }
        self.has_error |= event.is_failure();
        let is_error_message = event.is_failure() && !event.has_choice;
        // The other events of the API for responses repeat the text.
        if event.output_bytes > 0
            && !is_error_message
            && (event.kind.is_empty() || event.kind.ends_with(b"delta"))
        {
            self.add_output(event.output_bytes);
            self.events_with_output += 1;
            self.is_answer_finished = false;
        }
        self.is_answer_finished |= event.has_finish_reason || ends_a_text(&event.kind);
        if !self.stated.add(event) || event.kind == b"message_start" {
            return;
        }
        let is_before_answer =
            !self.is_answer_finished && self.output_bytes == 0 && self.stated.answer.output == 0;
        if event.has_choice || is_before_answer {
            self.progress = Progress::Running;
        } else {
            self.progress = Progress::Final;
            self.is_due = true;
        }
    }

    /// Adds a response that is one document.
    pub(crate) fn add_document(&mut self, document: &Findings) {
        self.has_error |= document.is_failure();
        self.add_output(document.output_bytes);
        if self.stated.add(document) {
            self.progress = Progress::Final;
            self.is_due = true;
        }
    }

    /// Takes a document as far as it has arrived. `open_text_bytes` is the size of the text in which it breaks off.
    pub(crate) fn set_unfinished(&mut self, document: &Findings, open_text_bytes: u64) {
        self.unfinished_output_bytes = document.output_bytes + open_text_bytes;
        if self.stated.add(document) {
            self.progress = Progress::Final;
        }
    }

    pub(crate) fn add_output(&mut self, bytes: u64) {
        self.output_bytes += bytes;
    }

    /// Notes that the response is complete.
    pub(crate) fn end(&mut self) {
        self.has_ended = true;
        self.is_due = true;
        if self.progress == Progress::Running && !self.has_failed_before_output() {
            self.progress = Progress::Final;
        }
    }

    /// Whether probably nothing but the usage is still to come.
    pub(crate) fn awaits_usage(&self) -> bool {
        self.is_answer_finished && !self.has_ended && !self.has_final_usage()
    }

    pub(crate) fn has_final_usage(&self) -> bool {
        self.progress == Progress::Final
    }

    pub(crate) fn has_usage(&self) -> bool {
        self.has_final_usage() || self.stated.answer != Tokens::default()
    }

    /// Such a response costs nothing, like an error status, unless the provider states a final usage.
    fn has_failed_before_output(&self) -> bool {
        self.has_error && self.output_bytes == 0 && !self.has_final_usage()
    }

    pub(crate) fn count(&self, prompt: SentPrompt) -> Count {
        if self.has_failed_before_output() {
            return Count {
                tokens: TokensByModel::from([(None, prompt.estimate(prompt.lost_attempts))]),
                is_estimated: prompt.lost_attempts > 0,
            };
        }
        let stated = self.stated.answer;
        let mut tokens = self.stated.other_steps.clone();
        let lacks_input = stated.all_input() == 0 && tokens.is_empty();
        let mut estimated = prompt.estimate(prompt.lost_attempts + u64::from(lacks_input));
        let is_output_stated = self.has_final_usage()
            && (stated.output > 0 || self.stated.is_only_input || !tokens.is_empty());
        if !is_output_stated {
            let bytes = self.output_bytes + self.unfinished_output_bytes;
            let seen = bytes.div_ceil(BYTES_PER_TOKEN).max(self.events_with_output);
            estimated.output = seen.saturating_sub(stated.output);
        }
        let sum = tokens.entry(None).or_default();
        for part in [stated, estimated] {
            *sum = sum.combine(part, u64::saturating_add);
        }
        Count {
            tokens,
            is_estimated: !self.has_final_usage() || estimated != Tokens::default(),
        }
    }
}

/// The events that take the place of `finish_reason` in OpenAI's responses, and with Anthropic and Cohere.
fn ends_a_text(event_type: &[u8]) -> bool {
    matches!(
        event_type,
        b"response.output_text.done"
            | b"response.function_call_arguments.done"
            | b"content_block_stop"
            | b"content-end"
    )
}
