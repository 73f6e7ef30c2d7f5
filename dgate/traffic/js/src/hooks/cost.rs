//! Runs the `tokenCost` hook, which the `token-usage` plugin calls to price a call to a language
//! model.

use super::JsModule;
use super::arguments::{Arguments, ExtraArgument};
use crate::engine::code::Hook;
use crate::engine::json_writer::to_json;
use dgate_core::{BoxError, Exchange};
use serde_json::Value as Json;

impl JsModule {
    /// Whether the module exports `tokenCost`. Needed by `dgate-snapshot`.
    #[doc(hidden)]
    pub fn exports_token_cost(&self) -> bool {
        let exports = self.0.group.exports().get(self.0.meta.index);
        exports.is_some_and(|exports| exports.token_cost)
    }

    pub(super) async fn price(&self, ctx: &Exchange, call: &Json) -> Result<Json, BoxError> {
        let arguments = Arguments {
            hook: Hook::TokenCost,
            request: None,
            extra: ExtraArgument::ModelCall(call.to_string().into()),
        };
        let result = self.invoke(ctx, arguments, None, |finished, value| {
            if value.is_undefined() || value.is_null() {
                return Ok(Json::Null);
            }
            let text = to_json(finished.ctx, &value)?.unwrap_or_default();
            // JSON has no form for `NaN`, `Infinity` and functions, which must not pass as `null`.
            match serde_json::from_slice(&text) {
                Ok(Json::Null) | Err(_) => {
                    Err(finished.type_error("tokenCost must return a finite number or undefined"))
                }
                Ok(json) => Ok(json),
            }
        });
        Ok(result.await?)
    }
}
