//! Exposes the prototypes and bodies of the native classes, so that `console.log` and test
//! assertions can display and compare their instances. `Glue` also uses the prototypes.

use super::class::downcast;
use super::context::Context;
use super::headers::Headers;
use super::request::Request;
use super::response::Response;
use crate::engine::text::Text;
use crate::engine::vm::vm;
use dgate_core::internal::secrets::is_credential_name;
use rquickjs::function::Func;
use rquickjs::{Class, Ctx, FromJs, Object, Result, Value};

/// Installs `prototypes`, `isCredential` and `peekBody` on `native`. The global constructors are not
/// sufficient, because modules can replace them and `Context` is not a global.
pub(super) fn install<'js>(ctx: &Ctx<'js>, native: &Object<'js>) -> Result<()> {
    let prototypes = Object::new(ctx.clone())?;
    prototypes.set("Context", Class::<Context>::prototype(ctx)?)?;
    prototypes.set("Headers", Class::<Headers>::prototype(ctx)?)?;
    prototypes.set("Request", Class::<Request>::prototype(ctx)?)?;
    prototypes.set("Response", Class::<Response>::prototype(ctx)?)?;
    native.set("prototypes", prototypes)?;
    native.set("isCredential", Func::from(is_credential))?;
    native.set("peekBody", Func::from(peek_body))
}

/// Whether the value of a header must not be displayed.
fn is_credential(ctx: Ctx<'_>, Text(name): Text) -> Result<bool> {
    let vm = vm(&ctx)?;
    let current = vm.current.borrow();
    let namespace = current.as_ref().map_or("", |call| &*call.module.namespace);
    Ok(is_credential_name(namespace, &name))
}

/// Returns a request or response body without consuming it, if it is already in memory.
fn peek_body<'js>(ctx: Ctx<'js>, message: Object<'js>) -> Result<Value<'js>> {
    if let Some(request) = downcast::<Request>(&message) {
        return request.try_borrow()?.body.peek(&ctx);
    }
    let response = Class::<Response>::from_js(&ctx, message.into_value())?;
    response.try_borrow()?.body.peek(&ctx)
}
