//! Makes numbers of tokens from what a provider has said, and estimates what it has not.

use crate::scan::Findings;
use dgate_core::exchange::TokenUsage;
use serde_json::Value;

/// No response has more tokens of one kind. A higher number would lock its consumer out, so it counts as missing.
const MAX_TOKENS: f64 = 1e8;

/// The average for English text and for code.
const BYTES_PER_TOKEN: u64 = 4;

/// What is known about one response. Providers state totals, so each number replaces the one before it.
#[derive(Default)]
pub(crate) struct Tally {
    pub(crate) model: Option<String>,
    fresh_input: u64,
    written_to_cache: u64,
    cached: u64,
    output: u64,
    progress: Progress,
    output_bytes: u64,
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

/// The tokens of a response, without their cost.
#[derive(Debug, PartialEq)]
pub(crate) struct Count {
    pub(crate) usage: TokenUsage,
    pub(crate) is_estimated: bool,
}

impl Tally {
    /// Adds an event. Returns whether the usage should be reported before the client gets the event.
    pub(crate) fn add_event(&mut self, event: &Findings) -> bool {
        if event.is_list {
            self.end();
            return true;
        }
        self.add_model(event);
        // The other events of the API for responses repeat the text.
        if event.output_bytes > 0 && (event.kind.is_empty() || event.kind.ends_with(b"delta")) {
            self.output_bytes += event.output_bytes;
            self.events_with_output += 1;
        }
        if !self.add_usage(&event.usage) || event.kind == b"message_start" {
            return false;
        }
        self.progress = if event.has_choice {
            Progress::Running
        } else {
            Progress::Final
        };
        self.progress == Progress::Final
    }

    /// Takes a response that is one document, as far as it has arrived.
    pub(crate) fn set_document(&mut self, document: &Findings, unfinished_output_bytes: u64) {
        self.add_model(document);
        self.output_bytes = document.output_bytes + unfinished_output_bytes;
        if self.add_usage(&document.usage) {
            self.progress = Progress::Final;
        }
    }

    /// Notes that a stream is complete.
    pub(crate) fn end(&mut self) {
        if self.progress == Progress::Running {
            self.progress = Progress::Final;
        }
    }

    /// Whether the response shows that a model has worked.
    pub(crate) fn is_from_model(&self) -> bool {
        self.model.is_some() && self.output_bytes > 0 || self.stated_input() + self.output > 0
    }

    /// `prompt_bytes` is the size of the texts in the request.
    pub(crate) fn count(&self, prompt_bytes: u64) -> Count {
        let mut usage = TokenUsage {
            input: self.fresh_input + self.written_to_cache,
            cached: self.cached,
            output: self.output,
            cost: 0.0,
        };
        let mut is_estimated = self.progress != Progress::Final;
        if self.stated_input() == 0 && prompt_bytes > 0 {
            usage.input = prompt_bytes.div_ceil(BYTES_PER_TOKEN);
            is_estimated = true;
        }
        let seen_output = self
            .output_bytes
            .div_ceil(BYTES_PER_TOKEN)
            .max(self.events_with_output);
        let is_output_stated = self.progress == Progress::Final && self.output > 0;
        if !is_output_stated && seen_output > self.output {
            usage.output = seen_output;
            is_estimated = true;
        }
        Count {
            usage,
            is_estimated,
        }
    }

    fn stated_input(&self) -> u64 {
        self.fresh_input + self.written_to_cache + self.cached
    }

    fn add_model(&mut self, findings: &Findings) {
        if self.model.is_none() {
            self.model = findings.model_name();
        }
    }

    /// Returns whether the object has a valid number above 0.
    fn add_usage(&mut self, json: &[u8]) -> bool {
        if json.is_empty() {
            return false;
        }
        let Ok(usage) = serde_json::from_slice::<Value>(json) else {
            return false;
        };
        let has_input = self.add_input(&usage);
        let mut output = tokens(&usage, &["/completion_tokens", "/output_tokens"]).unwrap_or(0);
        // Gemini has its reasoning only in the total.
        if let Some(prompt) = tokens(&usage, &["/prompt_tokens"])
            && let Some(total) = tokens(&usage, &["/total_tokens"])
        {
            output = output.max(total.saturating_sub(prompt));
        }
        if output > 0 {
            self.output = output;
        }
        has_input || output > 0
    }

    fn add_input(&mut self, usage: &Value) -> bool {
        const INCLUDED_CACHED: &[&str] = &[
            "/prompt_tokens_details/cached_tokens",
            "/input_tokens_details/cached_tokens",
            "/prompt_cache_hit_tokens",
        ];
        let prompt = tokens(usage, &["/prompt_tokens"]);
        let mut input = prompt.or_else(|| tokens(usage, &["/input_tokens"]));
        // Some APIs for embeddings state nothing else.
        if usage.as_object().is_some_and(|fields| fields.len() == 1) {
            input = input.or_else(|| tokens(usage, &["/total_tokens"]));
        }
        let included_cached = tokens(usage, INCLUDED_CACHED);
        let read = tokens(usage, &["/cache_read_input_tokens"]);
        let written = tokens(usage, &["/cache_creation_input_tokens"]);
        if [input, read, written]
            .iter()
            .flatten()
            .all(|count| *count == 0)
        {
            return false;
        }
        if let Some(input) = input
            && (prompt.is_some() || included_cached.is_some())
        {
            self.cached = included_cached.or(read).unwrap_or(0).min(input);
            self.fresh_input = input - self.cached;
            return true;
        }
        // Anthropic's three numbers do not overlap, and a later event may leave some out.
        self.fresh_input = input.unwrap_or(self.fresh_input);
        self.cached = read.unwrap_or(self.cached);
        self.written_to_cache = written.unwrap_or(self.written_to_cache);
        true
    }
}

/// The first possible number of tokens at one of these JSON pointers.
fn tokens(usage: &Value, pointers: &[&str]) -> Option<u64> {
    let mut numbers = pointers
        .iter()
        .filter_map(|pointer| usage.pointer(pointer)?.as_f64());
    let possible = numbers.find(|number| (0.0..=MAX_TOKENS).contains(number))?;
    Some(possible.ceil() as u64)
}
