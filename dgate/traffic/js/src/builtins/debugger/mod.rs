//! The part of the debugger that runs in an engine. `frames.ts` implements the probes, `pause.ts`
//! serves a paused engine's frames, and `values.ts` describes values. They reach
//! `engine/inspector` through the functions here, which `host.ts` declares.

use super::builtin::Builtin;
use crate::engine::inspector::debuggee::Debuggee;
use crate::engine::invoke::Invoke;
use crate::engine::text::Text;
use crate::engine::vm::vm;
use dgate_typescript::probes::ENTER;
use rquickjs::function::Func;
use rquickjs::{Ctx, Function, Object, Result};
use serde_json::Value;
use std::sync::Arc;

pub(super) const MODULES: &[Builtin] = &[
    part!("debugger/frames"),
    part!("debugger/host"),
    part!("debugger/pause"),
    part!("debugger/values"),
];

/// Defines the global that probes call. It is a lexical variable, so `globalThis` does not show it.
pub(crate) fn attach<'js>(ctx: &Ctx<'js>, debuggee: &Arc<Debuggee>) -> Result<()> {
    let host: Object = super::load(ctx, "dgate:debugger/host")?.get("host")?;
    let this = debuggee.clone();
    host.set("version", Func::from(move || this.version()))?;
    let this = debuggee.clone();
    host.set("settings", Func::from(move || this.settings().to_string()))?;
    let this = debuggee.clone();
    let tables = move |index: usize| this.tables(index).map(|tables| tables.to_string());
    host.set("tables", Func::from(tables))?;
    let this = debuggee.clone();
    let begin_pause = move || this.begin_pause().map(|id| id as f64);
    host.set("beginPause", Func::from(begin_pause))?;
    let this = debuggee.clone();
    let pause = move |id: f64, Text(event): Text, serve: Function<'js>| {
        pause(&this, id as u64, &event, &serve)
    };
    host.set("pause", Func::from(pause))?;
    host.set("requestId", Func::from(request_id))?;

    let enter: Function = super::load(ctx, "dgate:debugger/frames")?.get("enter")?;
    let define: Function = ctx.eval(format!("let {ENTER}; (enter) => {{ {ENTER} = enter; }}"))?;
    define.invoke((enter,))
}

fn pause(debuggee: &Debuggee, id: u64, event: &str, serve: &Function<'_>) -> Result<String> {
    let ctx = serve.ctx();
    let clock = vm(ctx)?.clock.clone();
    let event = serde_json::from_str(event).unwrap_or_default();
    Ok(debuggee.pause(id, event, &clock, |method, params| {
        let Ok(Text(response)) = serve.invoke::<Text>((method, params.to_string())) else {
            drop(ctx.catch());
            return Err("the evaluation has exceeded a limit of the module".to_owned());
        };
        let response: Value = serde_json::from_str(&response).map_err(|e| e.to_string())?;
        match response["error"].as_str() {
            Some(message) => Err(message.to_owned()),
            None => Ok(response),
        }
    }))
}

/// Returns the ID of the request that owns the running code.
fn request_id(ctx: Ctx<'_>) -> Result<Option<String>> {
    let call = vm(&ctx)?.current.borrow().clone();
    Ok(call.map(|call| call.exchange().id().to_string()))
}
