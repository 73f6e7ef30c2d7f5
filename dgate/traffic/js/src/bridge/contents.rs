//! Exposes the prototypes and bodies of the native classes, so that `console.log` and test
//! assertions can display and compare their instances. `Glue` also uses the prototypes.

use super::class::downcast;
use super::context::Context;
use super::headers::Headers;
use super::request::Request;
use super::response::Response;
use rquickjs::function::Func;
use rquickjs::{Class, Ctx, FromJs, Object, Result, Value};

/// Installs `prototypes` and `peekBody` on `native`. The global constructors are not sufficient,
/// because modules can replace them and `Context` is not a global.
pub(super) fn install<'js>(ctx: &Ctx<'js>, native: &Object<'js>) -> Result<()> {
    let prototypes = Object::new(ctx.clone())?;
    prototypes.set("Context", Class::<Context>::prototype(ctx)?)?;
    prototypes.set("Headers", Class::<Headers>::prototype(ctx)?)?;
    prototypes.set("Request", Class::<Request>::prototype(ctx)?)?;
    prototypes.set("Response", Class::<Response>::prototype(ctx)?)?;
    native.set("prototypes", prototypes)?;
    native.set("peekBody", Func::from(peek_body))
}

/// Returns a request or response body without consuming it, if it is already in memory.
fn peek_body<'js>(ctx: Ctx<'js>, message: Object<'js>) -> Result<Value<'js>> {
    if let Some(request) = downcast::<Request>(&message) {
        return request.try_borrow()?.body.peek(&ctx);
    }
    let response = Class::<Response>::from_js(&ctx, message.into_value())?;
    response.try_borrow()?.body.peek(&ctx)
}
