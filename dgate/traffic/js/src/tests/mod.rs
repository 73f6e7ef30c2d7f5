//! Tests that need access to engine internals, such as instances and native functions.
//! `tests/it/js` tests everything else with real listeners.

mod builtins;
mod conformance;
mod fuzz;
mod instances;
mod json;
mod lifecycle;
mod limits;
mod promises;
mod wall;

use super::JsModule;
use dgate_core::hook::{Flow, Hooks, Interrupt};
use dgate_core::{Body, Exchange, Request, Response};
use dgate_model::resource::{Language, Module, ModuleLimits, Permissions};
use http_body_util::BodyExt;

/// A module with high limits and no permissions.
fn module(source: impl Into<std::sync::Arc<str>>) -> Module {
    let mut module = Module::new("default", "test", Language::JavaScript, source);
    module.limits = ModuleLimits::default();
    module.limits.cpu = Some(dgate_core::units::Duration::from_secs(60));
    module.limits.wall = Some(dgate_core::units::Duration::from_secs(120));
    module.permissions = Permissions::default();
    module.permissions.net = Some(Vec::new());
    module
}

fn compiled(module: &Module) -> JsModule {
    JsModule::from_resources(&module.name, std::slice::from_ref(module)).unwrap()
}

fn exchange() -> Exchange {
    Exchange::new(dgate_core::exchange::Client::default())
}

/// Calls the module's request handler, and returns the response body.
async fn call_handler(module: &JsModule) -> Result<String, dgate_core::Error> {
    let request = Request::new(Body::empty());
    text(module.request_handler(&exchange(), request).await).await
}

async fn text(output: Flow<Response>) -> Result<String, dgate_core::Error> {
    let response = match output {
        Ok(response) => response,
        Err(Interrupt::Reply(response)) => *response,
        Err(Interrupt::Fail(error)) => return Err(dgate_core::Error::classify(error)),
    };
    let body = response.into_body().collect().await;
    let body = body.map_err(|e| dgate_core::Error::classify(e.into()))?;
    Ok(String::from_utf8_lossy(&body.to_bytes()).into_owned())
}
