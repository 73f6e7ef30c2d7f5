//! Tracks a response's progress, and estimates any token counts that the provider has not
//! [reported](crate::provider_usage).

use crate::provider_usage::{ReportedUsage, Tokens, TokensByModel};
use crate::scan::ScanResult;
use http::HeaderMap;

/// The average for English text and for code.
const BYTES_PER_TOKEN: u64 = 4;

/// Accumulates the reported usage and observed output of one response.
#[derive(Default)]
pub(crate) struct UsageTracker {
    pub(crate) reported: ReportedUsage,
    /// Whether the usage should be reported before the client gets the current chunk.
    pub(crate) needs_report: bool,
    pub(crate) has_ended: bool,
    /// Whether the provider has reported an error despite a successful status.
    has_error: bool,
    progress: Progress,
    /// Whether the model finished an output block and has produced nothing since.
    is_output_finished: bool,
    output_bytes: u64,
    /// Output bytes in a partially received document.
    unfinished_output_bytes: u64,
    /// A lower bound for the output, because each such event carries at least one token.
    events_with_output: u64,
}

/// How complete the provider's reported usage is.
#[derive(Clone, Copy, Default, PartialEq)]
enum Progress {
    /// No usage yet, or only the initial counts.
    #[default]
    Start,
    /// Running totals sent with an output chunk, which may be the last.
    Running,
    Final,
}

/// Measurements of the prompt, used to estimate input tokens.
#[derive(Clone, Copy, Default)]
pub(crate) struct SentPrompt {
    pub(crate) text_bytes: u64,
    /// The estimated fraction in the provider's cache, from 0 to 1.
    pub(crate) cached_share: f64,
    /// The number of earlier attempts that received no response.
    pub(crate) lost_attempts: u64,
}

impl SentPrompt {
    fn estimate(self, times: u64) -> Tokens {
        let input = self.text_bytes.div_ceil(BYTES_PER_TOKEN) * times;
        let cached = (input as f64 * self.cached_share) as u64;
        Tokens {
            uncached: input.saturating_sub(cached),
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

impl UsageTracker {
    pub(crate) fn add_headers(&mut self, headers: &HeaderMap) {
        if self.reported.add_headers(headers) {
            self.progress = Progress::Final;
        }
    }

    /// Assumes that the output is complete, because providers only start a JSON response once the
    /// model finishes. A streamed output event resets this.
    pub(crate) fn expect_document(&mut self) {
        self.is_output_finished = true;
    }

    pub(crate) fn add_event(&mut self, event: &ScanResult) {
        // The `[DONE]` event ends the stream.
        if event.is_list {
            return self.end();
        }
        self.has_error |= event.is_failure();
        let is_error_message = event.is_failure() && !event.has_choice;
        // Only count deltas, because the Responses API's other events repeat the text.
        if event.output_bytes > 0
            && !is_error_message
            && (event.kind.is_empty() || event.kind.ends_with(b"delta"))
        {
            self.add_output(event.output_bytes);
            self.events_with_output += 1;
            self.is_output_finished = false;
        }
        self.is_output_finished |= event.has_finish_reason || is_end_of_output(&event.kind);
        // A later event always contains the final usage after one of these.
        let is_preliminary = matches!(&event.kind[..], b"message_start" | b"step.stop");
        if !self.reported.add(event) || is_preliminary {
            return;
        }
        let is_before_output =
            !self.is_output_finished && self.output_bytes == 0 && self.reported.primary.output == 0;
        if event.has_choice || is_before_output {
            self.progress = Progress::Running;
        } else {
            self.progress = Progress::Final;
            self.needs_report = true;
        }
    }

    /// Adds a response that is one document.
    pub(crate) fn add_document(&mut self, document: &ScanResult) {
        self.has_error |= document.is_failure();
        self.add_output(document.output_bytes);
        if self.reported.add(document) {
            self.progress = Progress::Final;
            self.needs_report = true;
        }
    }

    /// Records a partially received document. `open_text_bytes` is the size of its unterminated
    /// output string.
    pub(crate) fn set_unfinished(&mut self, document: &ScanResult, open_text_bytes: u64) {
        self.unfinished_output_bytes = document.output_bytes + open_text_bytes;
        if self.reported.add(document) {
            self.progress = Progress::Final;
        }
    }

    pub(crate) fn add_output(&mut self, bytes: u64) {
        self.output_bytes += bytes;
    }

    /// Marks the response as complete.
    pub(crate) fn end(&mut self) {
        self.has_ended = true;
        self.needs_report = true;
        if self.progress == Progress::Running && !self.has_failed_before_output() {
            self.progress = Progress::Final;
        }
    }

    /// Whether the usage is probably the only data still to arrive.
    pub(crate) fn awaits_usage(&self) -> bool {
        self.is_output_finished && !self.has_ended && !self.has_final_usage()
    }

    pub(crate) fn has_final_usage(&self) -> bool {
        self.progress == Progress::Final
    }

    pub(crate) fn has_usage(&self) -> bool {
        self.has_final_usage() || self.reported.primary != Tokens::default()
    }

    /// Whether the provider failed before producing output or final usage. Such a response is free,
    /// like an error status.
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
        let reported = self.reported.primary;
        let mut tokens = self.reported.other_steps.clone();
        let lacks_input = reported.all_input() == 0 && tokens.is_empty();
        let mut estimated = prompt.estimate(prompt.lost_attempts + u64::from(lacks_input));
        let is_output_reported = self.has_final_usage()
            && (reported.output > 0 || self.reported.is_only_input || !tokens.is_empty());
        if !is_output_reported {
            let bytes = self.output_bytes + self.unfinished_output_bytes;
            let observed_tokens = bytes.div_ceil(BYTES_PER_TOKEN).max(self.events_with_output);
            estimated.output = observed_tokens.saturating_sub(reported.output);
        }
        let sum = tokens.entry(None).or_default();
        for part in [reported, estimated] {
            *sum = sum.combine(part, u64::saturating_add);
        }
        Count {
            tokens,
            is_estimated: !self.has_final_usage() || estimated != Tokens::default(),
        }
    }
}

/// Matches the equivalents of `finish_reason` in OpenAI's Responses API, Anthropic, Cohere and
/// Gemini's Interactions API.
fn is_end_of_output(event_type: &[u8]) -> bool {
    matches!(
        event_type,
        b"response.output_text.done"
            | b"response.function_call_arguments.done"
            | b"content_block_stop"
            | b"content-end"
            | b"step.stop"
    )
}
