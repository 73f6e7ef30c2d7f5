//! Native functions for `URLPattern` (`pattern.ts`), based on the `urlpattern` crate.
//!
//! The crate compiles a pattern to regular expressions. The JavaScript engine executes them, so
//! that the `cpu` limit applies.

use super::url::time_to_parse;
use crate::engine::json::time_limit_error;
use crate::engine::long_calls::{self, estimate_for_bytes};
use crate::engine::text::JsonText;
use crate::engine::vm::vm;
use regex::RegexBuilder;
use rquickjs::function::Func;
use rquickjs::{Ctx, Exception, Object, Result};
use serde::Serialize;
use std::panic::{UnwindSafe, catch_unwind};
use std::time::Duration;
use urlpattern::quirks::{self, StringOrInit, UrlPatternInit};
use urlpattern::regexp::RegExp;
use urlpattern::{Error, RegexSyntax, UrlPatternOptions};

/// Maximum pattern size in bytes. Parsing time is quadratic in the number of groups.
const MAX_PATTERN: usize = 16 * 1024;

/// The size limit for the compiled protocol expression.
const MAX_PROTOCOL_REGEX_BYTES: usize = 256 * 1024;

/// Installs `compile` and `components`. Both take and return JSON.
pub(super) fn install<'js>(_: &Ctx<'js>, native: &Object<'js>) -> Result<()> {
    native.set("compile", Func::from(compile))?;
    native.set("components", Func::from(components))
}

/// The source of a JavaScript regular expression.
struct RegexSource(String);

impl RegExp for RegexSource {
    fn syntax() -> RegexSyntax {
        RegexSyntax::EcmaScript
    }

    fn parse(pattern: &str, _: &str, _: bool) -> std::result::Result<Self, ()> {
        Ok(Self(pattern.to_owned()))
    }

    /// The parser only calls this to test the protocol against six special schemes, such as
    /// `https`.
    fn matches<'a>(&self, text: &'a str) -> Option<Vec<Option<&'a str>>> {
        let regex = RegexBuilder::new(&self.0)
            .size_limit(MAX_PROTOCOL_REGEX_BYTES)
            .build();
        regex.ok()?.is_match(text).then(Vec::new)
    }

    fn pattern_string(&self) -> &str {
        &self.0
    }
}

/// Parses `[pattern, base]`, and returns each component's normalized pattern, regular expression
/// and group names.
fn compile(ctx: Ctx<'_>, JsonText(json): JsonText) -> Result<String> {
    if json.len() > MAX_PATTERN {
        return Err(Exception::throw_type(
            &ctx,
            "invalid URL pattern: it is longer than 16 KiB",
        ));
    }
    let (input, base): (StringOrInit, Option<String>) =
        serde_json::from_str(&json).map_err(|_| rquickjs::Error::Unknown)?;
    run_catching_panics(&ctx, estimate_for_bytes(json.len().pow(2) / 4), move || {
        let init = match input {
            // `process_construct_pattern_input` would parse the protocol with Rust's regex syntax.
            StringOrInit::String(text) => {
                let base = base.map(|base| base.parse()).transpose();
                let base = base.map_err(Error::Url)?;
                urlpattern::UrlPatternInit::parse_constructor_string::<RegexSource>(&text, base)?
            }
            init => quirks::process_construct_pattern_input(init, base.as_deref())?,
        };
        let options = UrlPatternOptions {
            regex_syntax: RegexSyntax::EcmaScript,
            ignore_case: false,
        };
        quirks::parse_pattern::<RegexSource>(init, options)
    })
}

/// Normalises the components of a URL that is given as an object. The result is null if they are
/// invalid.
fn components(ctx: Ctx<'_>, JsonText(json): JsonText) -> Result<String> {
    let init: UrlPatternInit = serde_json::from_str(&json).map_err(|_| rquickjs::Error::Unknown)?;
    run_catching_panics(&ctx, time_to_parse(&json), move || {
        let input = quirks::process_match_input(StringOrInit::Init(init), None)?;
        Ok(input.and_then(|(input, _)| quirks::parse_match_input(input)))
    })
}

/// Runs a `urlpattern` function. The crate asserts on its input, and a panic must not terminate the
/// engine.
fn run_catching_panics<T: Serialize>(
    ctx: &Ctx<'_>,
    estimate: Duration,
    run: impl FnOnce() -> std::result::Result<T, Error> + UnwindSafe + Send + 'static,
) -> Result<String> {
    if vm(ctx)?.clock.is_cpu_budget_exhausted() {
        return Err(time_limit_error(ctx));
    }
    let json = long_calls::run(ctx, estimate, move || match catch_unwind(run) {
        Ok(Ok(value)) => serde_json::to_string(&value).map_err(|error| error.to_string()),
        Ok(Err(error)) => Err(error.to_string()),
        Err(_) => Err("it cannot be parsed".to_owned()),
    })?;
    json.map_err(|reason| Exception::throw_type(ctx, &format!("invalid URL pattern: {reason}")))
}
