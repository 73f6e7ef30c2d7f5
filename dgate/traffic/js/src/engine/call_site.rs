//! Attaches the caller's stack trace to the error of an asynchronous operation.
//!
//! No module code is running when an operation fails, so the error would otherwise have no stack
//! frames.

use super::text::Text;
use rquickjs::{Ctx, Exception, JsLifetime, Object, Result, Value};

/// The prefix of each frame in `error.stack`.
const FRAME: &str = "\n    at ";

/// A stack trace, captured in an `Error` that is never thrown. Source positions are resolved
/// lazily.
#[derive(JsLifetime)]
pub(crate) struct CallSite<'js>(pub(crate) Object<'js>);

impl<'js> CallSite<'js> {
    /// Captures the current stack.
    pub(crate) fn capture(ctx: &Ctx<'js>) -> Result<Self> {
        Exception::from_message(ctx.clone(), "").map(|error| Self(error.into_object()))
    }

    /// Adds the captured frames to an error that has only native frames. Other values are left
    /// unchanged.
    #[cold]
    pub(crate) fn add_to(&self, reason: &Value<'js>) {
        // Ignore failures, because an abort reason can be any object, including a frozen one.
        if let Some(error) = reason.as_object()
            && self.replace_frames(error).is_err()
        {
            drop(reason.ctx().catch());
        }
    }

    fn replace_frames(&self, error: &Object<'js>) -> Result<()> {
        let Text(stack) = error.get("stack")?;
        let mut parts = stack.split(FRAME);
        let head = parts.next().unwrap_or_default();
        if !parts.all(|frame| frame.ends_with("(native)")) {
            return Ok(());
        }
        let Text(captured_stack) = self.0.get("stack")?;
        match captured_stack.split_once(FRAME) {
            Some((_, frames)) => error.set("stack", format!("{head}{FRAME}{frames}")),
            None => Ok(()),
        }
    }
}
