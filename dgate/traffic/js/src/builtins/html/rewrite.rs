//! The native state of one document in an `HTMLRewriter`: the parser that records handler calls,
//! the parser that applies edits, and their memory accounting.

use super::memory::{ELEMENT_BYTES, IncompleteToken};
use super::plan::{Plan, Rule};
use super::record::Recorder;
use super::replay::Replayer;
use super::selector;
use crate::engine::long_calls::{self, estimate_for_bytes};
use crate::engine::raw::{self, MemoryCharge};
use crate::engine::text::{JsonText, Text};
use crate::engine::vm::vm;
use encoding_rs::{Encoding, UTF_8};
use lol_html::AsciiCompatibleEncoding;
use lol_html::errors::RewritingError;
use rquickjs::class::Trace;
use rquickjs::function::Func;
use rquickjs::{Class, Ctx, Exception, JsLifetime, Object, Result, TypedArray, Value};

/// Maximum total length of a rewriter's selectors. Compilation time is quadratic in this length.
const MAX_SELECTOR_BYTES: usize = 32 * 1024;

const TOO_LARGE: &str =
    "HTMLRewriter: a tag or a comment is too large, or too many elements are open";

pub(super) fn install<'js>(_: &Ctx<'js>, native: &Object<'js>) -> Result<()> {
    native.set("check", Func::from(check))?;
    native.set("start", Func::from(start))
}

fn check(ctx: Ctx<'_>, Text(text): Text) -> Result<()> {
    selector::parse(&ctx, &text).map(drop)
}

fn start(
    ctx: Ctx<'_>,
    JsonText(rules): JsonText,
    Text(charset): Text,
) -> Result<Class<'_, Rewrite>> {
    // Browsers ignore an unknown charset too.
    let encoding = Encoding::for_label(charset.as_bytes()).unwrap_or(UTF_8);
    let encoding = AsciiCompatibleEncoding::new(encoding).ok_or_else(|| {
        let message = format!(
            "HTMLRewriter does not support the charset {charset:.40}: convert the page to UTF-8"
        );
        Exception::throw_type(&ctx, &message)
    })?;
    let rules: Vec<Rule> =
        serde_json::from_str(&rules).map_err(|error| throw_invalid(&ctx, &error))?;
    let lengths = rules
        .iter()
        .map(|rule| rule.selector.as_ref().map_or(1, String::len));
    let length: usize = lengths.sum();
    if length > MAX_SELECTOR_BYTES {
        let message = "the selectors of an HTMLRewriter exceed 32 KiB: use fewer selectors";
        return Err(Exception::throw_range(&ctx, message));
    }
    let vm = vm(&ctx)?;
    // Estimate the parsers' memory as 8 KiB plus 128 bytes per byte of selector source.
    let fixed_charge = vm.charge(&ctx, 8 * 1024 + 128 * length)?;
    let mut plan = Plan {
        rules: Vec::new(),
        encoding,
        universal_selector: None,
        // Allow one bit per rule in each of the two parsers, and (below) 16 bytes per combinator.
        element_bytes: ELEMENT_BYTES + rules.len() / 4,
    };
    for rule in rules {
        let text = rule.selector.as_deref();
        plan.element_bytes += 16 * text.map_or(0, selector::combinators);
        let parsed = text.map(|text| selector::parse(&ctx, text));
        plan.rules.push((parsed.transpose()?, rule));
    }
    if plan.rules.iter().any(|(selector, _)| selector.is_some()) {
        plan.universal_selector = Some(selector::parse(&ctx, "*")?);
    }
    let clock = vm.clock.clone();
    let (recorder, replayer) =
        long_calls::run(&ctx, estimate_for_bytes(length.pow(2) / 16), move || {
            let recorder = Recorder::new(&plan, clock.clone());
            (recorder, Replayer::new(&plan, clock))
        })?;
    let parsers = Some(Box::new(Parsers {
        recorder,
        replayer,
        incomplete: IncompleteToken::default(),
        _fixed_charge: fixed_charge,
        variable_charge: None,
    }));
    Class::instance(ctx.clone(), Rewrite { parsers })
}

fn throw_invalid(ctx: &Ctx<'_>, error: &dyn std::fmt::Display) -> rquickjs::Error {
    Exception::throw_type(ctx, &format!("HTMLRewriter: {error}"))
}

fn throw_rewriting_error(ctx: &Ctx<'_>, error: &RewritingError) -> rquickjs::Error {
    match error {
        RewritingError::MemoryLimitExceeded(_) => Exception::throw_range(ctx, TOO_LARGE),
        error => throw_invalid(ctx, error),
    }
}

struct Parsers {
    recorder: Recorder,
    replayer: Replayer,
    incomplete: IncompleteToken,
    _fixed_charge: MemoryCharge,
    variable_charge: Option<MemoryCharge>,
}

impl Parsers {
    /// Charges the parsers' current memory usage against the module's limit.
    fn charge(&mut self, ctx: &Ctx<'_>) -> Result<()> {
        let size = 2 * self.incomplete.bytes()
            + self.recorder.memory_usage()
            + self.replayer.memory_usage();
        self.variable_charge = None;
        self.variable_charge = Some(vm(ctx)?.charge(ctx, size)?);
        Ok(())
    }
}

/// A document that is being rewritten. User modules cannot access this object.
#[derive(Trace, JsLifetime)]
#[rquickjs::class]
pub(crate) struct Rewrite {
    /// `None` after an error, because `lol_html` panics if it is used again.
    #[qjs(skip_trace)]
    parsers: Option<Box<Parsers>>,
}

impl Rewrite {
    fn take(&mut self, ctx: &Ctx<'_>) -> Result<Box<Parsers>> {
        self.parsers
            .take()
            .ok_or_else(|| throw_invalid(ctx, &"the document has ended"))
    }
}

#[rquickjs::methods]
impl Rewrite {
    /// Parses a chunk, or ends the document if `input` is `null`. Returns the handler calls as
    /// JSON.
    pub(crate) fn record<'js>(&mut self, ctx: Ctx<'js>, input: Value<'js>) -> Result<String> {
        let mut parsers = self.take(&ctx)?;
        let input = raw::copy_bytes(&input);
        let recorded = parsers.recorder.write(input.as_deref());
        let (calls, completed_token) =
            recorded.map_err(|error| throw_rewriting_error(&ctx, &error))?;
        let input = input.unwrap_or_default();
        parsers.incomplete.add(&input, completed_token);
        parsers.replayer.add(&input);
        parsers.charge(&ctx)?;
        self.parsers = Some(parsers);
        Ok(calls)
    }

    /// Applies edits, and returns the output for the recorded input, up to the position `until` in
    /// the document.
    pub(crate) fn replay<'js>(
        &mut self,
        ctx: Ctx<'js>,
        edits: JsonText,
        until: Option<f64>,
    ) -> Result<TypedArray<'js, u8>> {
        let mut parsers = self.take(&ctx)?;
        // Covers the parsed edits, their copies in the parser, and the output.
        let temporary_charge = vm(&ctx)?.charge(&ctx, 3 * edits.0.len())?;
        let edits = serde_json::from_str(&edits.0).map_err(|error| throw_invalid(&ctx, &error))?;
        let until = until.map(|position| position as usize);
        let ends = until.is_none() && parsers.recorder.has_ended();
        let output = parsers.replayer.write(edits, until, ends);
        let output = output.map_err(|error| throw_rewriting_error(&ctx, &error))?;
        // Applying an edit to the wrong token could expose content that a handler removed.
        if until.is_none() && parsers.replayer.calls() != parsers.recorder.calls() {
            return Err(throw_invalid(&ctx, &"the edits do not match the document"));
        }
        drop(temporary_charge);
        parsers.charge(&ctx)?;
        self.parsers = Some(parsers);
        raw::bytes_array(&ctx, &output)
    }

    /// Frees the parsers, without waiting for the garbage collector.
    pub(crate) fn close(&mut self) {
        self.parsers = None;
    }
}
