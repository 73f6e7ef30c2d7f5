//! Native functions for `dgate/conditions`. They validate a condition, and
//! `engine/custom_conditions.rs` or `engine/repeated_failures.rs` stores it.

use crate::engine::custom_conditions::CustomCondition;
use crate::engine::repeated_failures::OperationId;
use crate::engine::text::Text;
use crate::engine::vm::vm;
use dgate_core::Exchange;
use dgate_core::condition::Severity;
use dgate_core::internal::ExchangeInternals;
use dgate_core::internal::exchange::UseResult;
use rquickjs::function::Func;
use rquickjs::{Ctx, Exception, Object, Result, Value};
use std::time::Duration;

const MAX_CODE_BYTES: usize = 64;
const MAX_SUMMARY_BYTES: usize = 200;
const MAX_DETAIL_BYTES: usize = 1000;
const MAX_KEY_BYTES: usize = 1000;

/// The name under which a rollout compares the attempts that a module reports. Codes and keys are not
/// part of it, because their number is unlimited.
const REPORTED_ATTEMPTS: &str = "recordFailure";

/// Conditions expire, because the code that would clear one may be replaced, or may move to another
/// node.
const DEFAULT_TTL: Duration = Duration::from_secs(600);

pub(super) fn install<'js>(_: &Ctx<'js>, native: &Object<'js>) -> Result<()> {
    native.set("raise", Func::from(raise))?;
    native.set("recordFailure", Func::from(record_failure))?;
    native.set("recordSuccess", Func::from(record_success))?;
    native.set("clear", Func::from(clear))
}

fn raise<'js>(
    ctx: Ctx<'js>,
    Text(code): Text,
    description: Object<'js>,
    ttl: Value<'js>,
) -> Result<()> {
    let vm = vm(&ctx)?;
    let call = vm.call(&ctx, "dgate/conditions")?;
    let throw = |problem: &str| Exception::throw_type(&ctx, &format!("raise: {problem}"));
    let condition = read_condition(&ctx, "raise", &code, &description)?;
    let ttl = super::cache::duration(&ctx, Some(ttl))?.unwrap_or(DEFAULT_TTL);
    if call.exchange().is_shadow() {
        return Ok(());
    }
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

/// A candidate's failures count only for its rollout, because a condition would outlast the rollout.
fn record_failure<'js>(
    ctx: Ctx<'js>,
    Text(code): Text,
    description: Object<'js>,
    Text(key): Text,
    count: u32,
) -> Result<()> {
    let call = vm(&ctx)?.call(&ctx, "dgate/conditions")?;
    let condition = read_condition(&ctx, "recordFailure", &code, &description)?;
    call.module
        .report_use(&call.exchange(), REPORTED_ATTEMPTS, UseResult::Error);
    if is_live(&call.exchange()) {
        let module = &call.module;
        let id = operation_id(code, key);
        let failures = &module.metrics.failures;
        failures.record_failures(id, count, condition, module.plugin.as_ref());
    }
    Ok(())
}

fn record_success(ctx: Ctx<'_>, Text(code): Text, Text(key): Text) -> Result<()> {
    let call = vm(&ctx)?.call(&ctx, "dgate/conditions")?;
    call.module
        .report_use(&call.exchange(), REPORTED_ATTEMPTS, UseResult::Success);
    if is_live(&call.exchange()) {
        let failures = &call.module.metrics.failures;
        failures.record_success(&operation_id(code, key));
    }
    Ok(())
}

fn is_live(exchange: &Exchange) -> bool {
    !exchange.is_shadow() && exchange.candidate_id().is_none()
}

fn operation_id(code: String, mut key: String) -> OperationId {
    if key.len() > MAX_KEY_BYTES {
        key = key[..key.floor_char_boundary(MAX_KEY_BYTES)].to_owned();
    }
    (code, key)
}

/// Validates the arguments of `function`, and removes secrets from the messages.
fn read_condition<'js>(
    ctx: &Ctx<'js>,
    function: &str,
    code: &str,
    description: &Object<'js>,
) -> Result<CustomCondition> {
    let vm = vm(ctx)?;
    let throw = |problem: &str| Exception::throw_type(ctx, &format!("{function}: {problem}"));
    check_code(code).map_err(|problem| throw(&problem))?;
    let Text(severity) = description.get("severity")?;
    let Text(summary) = description.get("summary")?;
    let Text(detail) = description.get("detail")?;
    let severity = [Severity::Error, Severity::Warning, Severity::Notice]
        .into_iter()
        .find(|known| known.as_str() == severity)
        .ok_or_else(|| throw("`severity` must be error, warning or notice"))?;
    Ok(CustomCondition {
        severity,
        summary: one_line(&vm.without_secrets(&summary), MAX_SUMMARY_BYTES),
        detail: one_line(&vm.without_secrets(&detail), MAX_DETAIL_BYTES),
    })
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
