//! Native functions for `URL` and `URLSearchParams` (`url.js`), based on the `url` crate.
//!
//! The classes are written in JavaScript. There, a URL is its href and the offsets of its parts, so
//! that a getter only slices a string and needs no native call. Parsing, setters and form encoding
//! are native.

use crate::engine::json::{StepCounter, time_limit_error};
use crate::engine::long_calls::{self, estimate_for_text};
use crate::engine::raw::light::{FirstItems, OwnedJsValue};
use crate::engine::raw::native::{self, NativeCall, NativeReturn};
use crate::engine::text::{Text, coerced};
use crate::engine::vm::vm;
use rquickjs::{Array, Ctx, Function, Null, Object, Result, Value, function::Opt};
use std::time::Duration;
use url::{Position, Url, form_urlencoded, quirks};

/// Installs the functions that `url.js` imports on `native`.
pub(crate) fn install<'js>(ctx: &Ctx<'js>, native: &Object<'js>) -> Result<()> {
    native.set("urlParse", Function::new(ctx.clone(), parse)?)?;
    native.set("urlSet", Function::new(ctx.clone(), set)?)?;
    native.set("queryParse", native::function(ctx, 1, query_parse)?)?;
    native.set("queryGet", native::function(ctx, 2, query_get)?)?;
    native.set("queryText", Function::new(ctx.clone(), query_text)?)
}

/// Estimates the time to parse a URL or component. Punycode makes non-ASCII hosts about a hundred
/// times slower.
pub(super) fn time_to_parse(text: &str) -> Duration {
    let factor = if text.is_ascii() { 1 } else { 100 };
    estimate_for_text(text.len().saturating_mul(factor))
}

/// Parses a URL against an optional base. Returns `None` if it is invalid.
fn parse<'js>(
    ctx: Ctx<'js>,
    Text(input): Text,
    base: Opt<Option<Text>>,
) -> Result<Option<Value<'js>>> {
    let base = base.0.flatten().map(|Text(base)| base);
    let estimate = time_to_parse(&input) + time_to_parse(base.as_deref().unwrap_or_default());
    let url = long_calls::run(&ctx, estimate, move || match base {
        None => Url::parse(&input),
        Some(base) => Url::parse(&base).and_then(|base| base.join(&input)),
    })?;
    url.ok()
        .map(|url| href_with_offsets(&ctx, &url))
        .transpose()
}

/// Builds an array of the href and the component offsets, in the order that `url.js` expects.
fn href_with_offsets<'js>(ctx: &Ctx<'js>, url: &Url) -> Result<Value<'js>> {
    let end = |position| url[..position].len();
    let port_end = end(Position::AfterPort);
    // If a URL has no host and its path starts with two slashes, `/.` is written before the path.
    let path_start = url.as_str().len() - url[Position::AfterPath..].len() - url.path().len();
    // Without a password, `url` 2.5 would treat the `@` of `http://user@host/` as one, and panic in
    // debug builds.
    let (password_start, password_end) = match url.password() {
        Some(_) => (end(Position::BeforePassword), end(Position::AfterPassword)),
        None => (end(Position::AfterUsername), end(Position::AfterUsername)),
    };
    let offsets = [
        end(Position::AfterScheme),
        end(Position::BeforeUsername),
        end(Position::AfterUsername),
        password_start,
        password_end,
        end(Position::BeforeHost),
        end(Position::AfterHost),
        end(Position::BeforePort),
        port_end,
        path_start,
        end(Position::AfterPath),
        end(Position::AfterQuery),
    ];
    let mut record = FirstItems::with_capacity(offsets.len() + 1);
    record.push(OwnedJsValue::string(ctx, url.as_str())?);
    record.extend(offsets.map(|offset| OwnedJsValue::number(ctx, offset as f64)));
    Ok(OwnedJsValue::array(ctx, record)?.into_value())
}

/// Applies a component setter to a URL. Returns `None` if the specification says to ignore the
/// value.
fn set<'js>(
    ctx: Ctx<'js>,
    Text(href): Text,
    part: u8,
    Text(value): Text,
) -> Result<Option<Value<'js>>> {
    let estimate = time_to_parse(&href) + time_to_parse(&value);
    let url = long_calls::run(&ctx, estimate, move || with_part(&href, part, &value))?;
    url.map(|url| href_with_offsets(&ctx, &url)).transpose()
}

/// Sets one URL component. `part` is the component's index, as passed by `url.js`.
fn with_part(href: &str, part: u8, value: &str) -> Option<Url> {
    let mut url = Url::parse(href).ok()?;
    let mut result = Ok(());
    match part {
        0 => result = quirks::set_protocol(&mut url, value),
        1 => result = quirks::set_username(&mut url, value),
        2 => result = quirks::set_password(&mut url, value),
        3 => result = quirks::set_host(&mut url, value),
        4 => result = quirks::set_hostname(&mut url, value),
        5 => result = quirks::set_port(&mut url, value),
        6 => quirks::set_pathname(&mut url, value),
        7 => quirks::set_search(&mut url, value),
        _ => quirks::set_hash(&mut url, value),
    }
    result.ok().map(|()| url)
}

/// Decodes `application/x-www-form-urlencoded` to a list of alternating names and values.
fn query_parse<'js>(call: &NativeCall<'_, 'js>) -> Result<NativeReturn<'js>> {
    let ctx = call.ctx();
    let [text] = call.arguments()?;
    let text = coerced(ctx, &text)?;
    let list = OwnedJsValue::array(ctx, FirstItems::new())?;
    let vm = vm(ctx).ok();
    let steps = vm.as_ref().map(|vm| StepCounter::new(&vm.clock));
    for (index, (name, value)) in (0..).zip(form_urlencoded::parse(text.as_bytes())) {
        if steps
            .as_ref()
            .is_some_and(|steps| !steps.step_within_time())
        {
            return Err(time_limit_error(ctx));
        }
        list.define_item(2 * index, OwnedJsValue::string(ctx, &name)?)?;
        list.define_item(2 * index + 1, OwnedJsValue::string(ctx, &value)?)?;
    }
    NativeReturn::new(ctx, list.into_value())
}

/// Returns the first value of a parameter, or null. The query must be short, because the search
/// does not check the CPU limit.
fn query_get<'js>(call: &NativeCall<'_, 'js>) -> Result<NativeReturn<'js>> {
    let ctx = call.ctx();
    let [query, wanted] = call.arguments()?;
    let query = coerced(ctx, &query)?;
    let wanted = coerced(ctx, &wanted)?;
    match form_urlencoded::parse(query.as_bytes()).find(|(name, _)| *name == *wanted) {
        Some((_, value)) => NativeReturn::new(ctx, &*value),
        None => NativeReturn::new(ctx, Null),
    }
}

/// The inverse of [`query_parse`].
fn query_text(list: Array<'_>) -> Result<String> {
    let strings = list.iter::<Text>().collect::<Result<Vec<_>>>()?;
    let bytes = strings.iter().map(|Text(text)| text.len() + 1).sum();
    long_calls::run(list.ctx(), estimate_for_text(bytes), move || {
        let mut query = form_urlencoded::Serializer::new(String::new());
        for [Text(name), Text(value)] in strings.as_chunks().0 {
            query.append_pair(name, value);
        }
        query.finish()
    })
}
