//! Native support for `ctx.log`, through which a module adds fields to the access log. The
//! JavaScript side is `builtins/log_fields.ts`.

use super::json::from_json;
use crate::engine::call::Call;
use crate::engine::invoke::Invoke;
use crate::engine::json_writer::to_json;
use crate::engine::text::{Text, replace_lone_escapes};
use crate::engine::vm::{Vm, vm};
use dgate_core::internal::exchange::CustomFields;
use rquickjs::class::Trace;
use rquickjs::{Ctx, Exception, Function, JsLifetime, Object, Result, Value};
use serde_json::{Map, Value as Json};
use std::sync::Arc;

/// The log fields of one request.
#[derive(Trace, JsLifetime)]
#[rquickjs::class(frozen)]
struct LogFields {
    #[qjs(skip_trace)]
    call: Arc<Call>,
}

#[rquickjs::methods]
impl LogFields {
    fn all<'js>(&self, ctx: Ctx<'js>) -> Result<Value<'js>> {
        get(&ctx, &self.call)
    }

    fn set<'js>(&self, ctx: Ctx<'js>, name: Text, value: Value<'js>) -> Result<()> {
        set(&ctx, &self.call, &name.0, value)
    }
}

/// Creates `ctx.log`. It holds no reference to `ctx`, because the cycle would keep both alive until
/// the next garbage collection.
pub(super) fn object<'js>(ctx: &Ctx<'js>, call: &Arc<Call>) -> Result<Value<'js>> {
    let load = vm(ctx)?.glue()?.load.clone();
    let exports: Object = load.invoke(("dgate:log_fields",))?;
    let create: Function = exports.get("logFields")?;
    create.invoke((LogFields { call: call.clone() },))
}

fn get<'js>(ctx: &Ctx<'js>, call: &Call) -> Result<Value<'js>> {
    let fields = CustomFields::all(&call.exchange()).into_iter();
    let fields: Map<_, _> = fields.map(|(name, value)| (name.into(), value)).collect();
    from_json(ctx, Json::Object(fields).to_string().as_bytes())
}

fn set<'js>(ctx: &Ctx<'js>, call: &Call, name: &str, value: Value<'js>) -> Result<()> {
    let throw =
        |problem: String| Exception::throw_type(ctx, &format!("ctx.log.{name:.64}: {problem}"));
    let mut json = to_json(ctx, &value)?.unwrap_or_else(|| b"null".into());
    replace_lone_escapes(&mut json);
    let value = serde_json::from_slice(&json).map_err(|error| throw(error.to_string()))?;
    let value = without_secrets(&*vm(ctx)?, value);
    let exchange = call.exchange();
    let result = exchange.set_log_field(name, value);
    result.map_err(|error| throw(error.to_string()))?;
    if let Some(host_environment) = &call.module.services.host_environment {
        host_environment.log_fields_changed(&exchange);
    }
    Ok(())
}

/// Converts a value that contains a secret to a redacted string.
fn without_secrets(vm: &Vm<'_>, value: Json) -> Json {
    let text = match &value {
        Json::Null => return value,
        Json::String(text) => text.clone(),
        other => other.to_string(),
    };
    let redacted = vm.without_secrets(&text);
    if redacted == text {
        return value;
    }
    redacted.into()
}
