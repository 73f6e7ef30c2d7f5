//! Native functions for `dgate/conditions`. They validate a condition, and
//! `engine/custom_conditions.rs` stores it.

use crate::engine::custom_conditions::CustomCondition;
use crate::engine::text::Text;
use crate::engine::vm::vm;
use dgate_core::condition::Severity;
use rquickjs::function::Func;
use rquickjs::{Ctx, Exception, Object, Result, Value};
use std::time::Duration;

const MAX_CODE_BYTES: usize = 64;
const MAX_SUMMARY_BYTES: usize = 200;
const MAX_DETAIL_BYTES: usize = 1000;

/// Conditions expire, because the code that would clear one may be replaced, or may move to another
/// node.
const DEFAULT_TTL: Duration = Duration::from_secs(600);

pub(super) fn install<'js>(_: &Ctx<'js>, native: &Object<'js>) -> Result<()> {
    native.set("raise", Func::from(raise))?;
    native.set("clear", Func::from(clear))
}

fn raise<'js>(
    ctx: Ctx<'js>,
    Text(code): Text,
    Text(severity): Text,
    Text(summary): Text,
    Text(detail): Text,
    ttl: Value<'js>,
) -> Result<()> {
    let vm = vm(&ctx)?;
    let call = vm.call(&ctx, "dgate/conditions")?;
    let throw = |problem: &str| Exception::throw_type(&ctx, &format!("raise: {problem}"));
    check_code(&code).map_err(|problem| throw(&problem))?;
    let severity = [Severity::Error, Severity::Warning, Severity::Notice]
        .into_iter()
        .find(|known| known.as_str() == severity)
        .ok_or_else(|| throw("`severity` must be error, warning or notice"))?;
    let ttl = super::cache::duration(&ctx, Some(ttl))?.unwrap_or(DEFAULT_TTL);
    if call.exchange().is_shadow() {
        return Ok(());
    }
    let condition = CustomCondition {
        severity,
        summary: one_line(&vm.without_secrets(&summary), MAX_SUMMARY_BYTES),
        detail: one_line(&vm.without_secrets(&detail), MAX_DETAIL_BYTES),
    };
    let conditions = &call.module.metrics.conditions;
    conditions
        .raise(code, condition, ttl, call.exchange().candidate_id())
        .map_err(|problem| throw(&problem))
}

fn clear(ctx: Ctx<'_>, Text(code): Text) -> Result<()> {
    let call = vm(&ctx)?.call(&ctx, "dgate/conditions")?;
    let exchange = call.exchange();
    if !exchange.is_shadow() {
        let conditions = &call.module.metrics.conditions;
        conditions.clear(&code, exchange.candidate_id());
    }
    Ok(())
}

fn check_code(code: &str) -> std::result::Result<(), String> {
    let is_allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_';
    if (1..=MAX_CODE_BYTES).contains(&code.len()) && code.chars().all(is_allowed) {
        return Ok(());
    }
    Err(format!(
        "invalid code `{code:.MAX_CODE_BYTES$}`: use 1 to {MAX_CODE_BYTES} lower-case letters, digits and `_`"
    ))
}

/// Truncates a message and removes line breaks, with which it could imitate another module's line.
fn one_line(text: &str, max_bytes: usize) -> String {
    text[..text.floor_char_boundary(max_bytes)].replace(char::is_control, " ")
}
