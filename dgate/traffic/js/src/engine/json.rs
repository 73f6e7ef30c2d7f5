//! Parses JSON into JavaScript values. This is faster than QuickJS's parser, which allocates a
//! string for every key.
//!
//! The results are identical. Invalid input is parsed again by QuickJS, so the error messages match
//! too.

use super::clock::Clock;
use super::json_reader::{JsonReader, Token};
use super::keys::KeyCache;
use super::pausable::may_continue;
use super::raw;
use super::raw::light::{FirstItems, OwnedJsValue};
use super::shapes::{KeyList, ShapeCache};
use super::text::decoded;
use rquickjs::{Ctx, Error, Exception, JsLifetime, Result, String as JsString, Value};
use std::cell::Cell;
use std::sync::Arc;

/// Number of values between two checks of the time limit.
const STEPS_PER_CHECK: u32 = 1024;

/// Deeper input falls back to QuickJS, which guards against stack overflow.
const MAX_DEPTH: usize = 128;

/// The state that an engine keeps for [`parse`].
#[derive(JsLifetime)]
pub(crate) struct Parser<'js> {
    clock: Arc<Clock>,
    keys: KeyCache<'js>,
    /// Shared with the JSON serializer.
    pub(crate) shapes: ShapeCache<'js>,
}

impl Parser<'_> {
    pub(super) fn new(clock: Arc<Clock>) -> Self {
        Self {
            clock,
            keys: KeyCache::default(),
            shapes: ShapeCache::default(),
        }
    }
}

/// `JSON.parse(text)` for bytes, which are decoded with [`decoded`].
pub(crate) fn parse<'js>(ctx: &Ctx<'js>, parser: &Parser<'js>, bytes: &[u8]) -> Result<Value<'js>> {
    let json = decoded(bytes);
    let failure = match build(ctx, parser, &json) {
        Ok(value) => return Ok(value),
        Err(ParseError::TimedOut) => return Err(time_limit_error(ctx)),
        Err(failure) => failure,
    };
    // QuickJS would not report a NUL byte or very deep nesting as a `SyntaxError`.
    if (failure == ParseError::TooDeep || json.contains('\0'))
        && let Err(error) = serde_json::from_str::<serde::de::IgnoredAny>(&json)
    {
        return Err(Exception::throw_syntax(
            ctx,
            &format!("invalid JSON: {error}"),
        ));
    }
    ctx.json_parse(json.as_bytes())
}

/// Parses a JavaScript string. Returns `None` if the caller must fall back to QuickJS. That
/// includes timeouts, because a module could catch [`time_limit_error`] and treat valid JSON as
/// invalid.
pub(crate) fn parse_string<'js>(
    ctx: &Ctx<'js>,
    parser: &Parser<'js>,
    text: &JsString<'js>,
) -> Result<Option<Value<'js>>> {
    let built = raw::with_bytes(text, |bytes| match simdutf8::basic::from_utf8(bytes) {
        Ok(json) => build(ctx, parser, json),
        // The string contains a lone surrogate.
        Err(_) => Err(ParseError::Invalid),
    })?;
    Ok(built.ok())
}

/// The reason why the native parser failed.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ParseError {
    Invalid,
    TooDeep,
    TimedOut,
    /// QuickJS ran out of memory.
    OutOfMemory,
}

impl From<Error> for ParseError {
    fn from(_: Error) -> Self {
        Self::OutOfMemory
    }
}

type ParseResult<T> = std::result::Result<T, ParseError>;

fn build<'js>(ctx: &Ctx<'js>, parser: &Parser<'js>, json: &str) -> ParseResult<Value<'js>> {
    let mut builder = ValueBuilder {
        ctx,
        parser,
        reader: JsonReader::new(json),
        steps: StepCounter::new(&parser.clock),
    };
    match builder.value(0) {
        Ok(value) if builder.reader.is_at_end() => Ok(value.into_value()),
        Ok(_) => Err(ParseError::Invalid),
        Err(error) => {
            ctx.catch();
            Err(error)
        }
    }
}

/// Lets a native loop periodically check the CPU limit and yield, because the QuickJS interrupt
/// handler does not run there.
pub(crate) struct StepCounter<'a> {
    clock: &'a Clock,
    count: Cell<u32>,
    is_out_of_time: Cell<bool>,
}

impl<'a> StepCounter<'a> {
    pub(crate) fn new(clock: &'a Clock) -> Self {
        Self {
            clock,
            count: Cell::new(0),
            is_out_of_time: Cell::new(false),
        }
    }

    /// Counts one step. Returns false if the CPU limit is exceeded.
    #[inline]
    pub(crate) fn step_within_time(&self) -> bool {
        self.count.set(self.count.get() + 1);
        if self.count.get() >= STEPS_PER_CHECK {
            self.count.set(0);
            self.is_out_of_time.set(!may_continue(self.clock));
        }
        !self.is_out_of_time.get()
    }
}

/// Returns the error that aborts a native loop. The clock has already recorded the exceeded limit.
pub(crate) fn time_limit_error(ctx: &Ctx<'_>) -> Error {
    Exception::throw_message(ctx, "interrupted")
}

/// Builds JavaScript values from JSON tokens.
struct ValueBuilder<'c, 'js> {
    ctx: &'c Ctx<'js>,
    parser: &'c Parser<'js>,
    reader: JsonReader<'c>,
    steps: StepCounter<'c>,
}

impl<'c, 'js> ValueBuilder<'c, 'js> {
    fn value(&mut self, depth: usize) -> ParseResult<OwnedJsValue<'c, 'js>> {
        if !self.steps.step_within_time() {
            return Err(ParseError::TimedOut);
        }
        match self.reader.token().ok_or(ParseError::Invalid)? {
            Token::Null => Ok(OwnedJsValue::null(self.ctx)),
            Token::Bool(bool) => Ok(OwnedJsValue::bool(self.ctx, bool)),
            Token::Number(number) => Ok(OwnedJsValue::number(self.ctx, number)),
            Token::String(text) => Ok(OwnedJsValue::string(self.ctx, &text)?),
            Token::Array | Token::Object if depth >= MAX_DEPTH => Err(ParseError::TooDeep),
            Token::Array => self.array(depth + 1),
            Token::Object => self.object(depth + 1),
        }
    }

    /// Parses an array. A short array is allocated once. A long one grows on the JavaScript heap,
    /// where the memory limit applies.
    #[inline(never)]
    fn array(&mut self, depth: usize) -> ParseResult<OwnedJsValue<'c, 'js>> {
        let mut first = FirstItems::new();
        while first.len() < FirstItems::inline_size() {
            if !self.has_item(first.is_empty())? {
                return Ok(OwnedJsValue::array(self.ctx, first)?);
            }
            first.push(self.value(depth)?);
        }
        let mut index = first.len() as u32;
        let array = OwnedJsValue::array(self.ctx, first)?;
        while self.has_item(false)? {
            array.define_item(index, self.value(depth)?)?;
            index += 1;
        }
        Ok(array)
    }

    #[inline]
    fn has_item(&mut self, is_first: bool) -> ParseResult<bool> {
        self.reader.has_item(is_first).ok_or(ParseError::Invalid)
    }

    #[inline(never)]
    fn object(&mut self, depth: usize) -> ParseResult<OwnedJsValue<'c, 'js>> {
        let object = OwnedJsValue::object(self.ctx)?;
        let mut keys = KeyList::default();
        let mut is_first = true;
        while self
            .reader
            .has_member(is_first)
            .ok_or(ParseError::Invalid)?
        {
            is_first = false;
            let key = self.reader.key().ok_or(ParseError::Invalid)?;
            let key = self.parser.keys.atom(self.ctx, &key)?;
            object.define(key.borrowed(), self.value(depth)?)?;
            keys.push(key.borrowed());
        }
        self.parser.shapes.count(self.ctx, keys, &object)?;
        Ok(object)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn parse_string_falls_back_to_quickjs_on_timeout() {
        let (context, _) = raw::engine(usize::MAX).unwrap();
        context.with(|ctx| {
            let clock = Clock::new();
            clock.enter(0, Duration::ZERO);
            let parser = Parser::new(clock);
            let json = format!("[{}1]", "1,".repeat(STEPS_PER_CHECK as usize));
            let text = JsString::from_str(ctx.clone(), &json).unwrap();
            assert!(parse_string(&ctx, &parser, &text).unwrap().is_none());
        });
    }
}
