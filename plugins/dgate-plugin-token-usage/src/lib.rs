//! `token-usage`: counts the tokens in the responses of language models, and their cost.
//!
//! `request` asks the provider for the usage, `prompt` measures the request, and `body` passes the response on. `events` and `scan` read it in passing, `tally`
//! makes numbers of what they find, and `meter` reports them to the log, the metrics and the budgets.
//!
//! ```
//! use dgate_core::{Body, Exchange, ModuleLayer, Pipeline, Plugin, Setup};
//! use dgate_plugin_token_usage::TokenUsage;
//! # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), dgate_core::BoxError> {
//! let config = serde_json::from_str(r#"{"prices": {"gpt-5*": {"input": 1.25, "output": 10}}}"#)?;
//! let provider = Pipeline::handler(|_: Exchange| async { r#"{"model": "gpt-5", "usage": {"prompt_tokens": 8}}"# });
//! let stack = provider.layer(ModuleLayer::plugin(TokenUsage::new(config, &Setup::default())?));
//! let request = http::Request::post("/v1/embeddings").body(Body::from(r#"{"input": "tea"}"#))?;
//! assert_eq!(stack.answer(request).await?.status(), 200);
//! # Ok(()) }
//! ```

mod body;
mod errors;
mod events;
mod meter;
mod prices;
mod prompt;
mod request;
mod scan;
mod tally;
#[cfg(test)]
mod tests;

pub use prices::Price;

use dgate_core::plugin::{CacheRole, Fact};
use dgate_core::{BoxError, Exchange, Flow, Next, Plugin, Request, Response, Setup, plugin};
use http::Method;
use meter::{Meter, OuterInstance};
use prices::Prices;
use prompt::Prompt;
use request::Api;
use schemars::JsonSchema;
use serde::Deserialize;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Counts the tokens of language models, and their cost.
#[non_exhaustive]
#[derive(Clone, Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TokenUsageConfig {
    /// The prices by the name of the model, in which `*` stands for any text. The longest matching pattern counts.
    #[serde(default)]
    pub prices: BTreeMap<String, Price>,
    /// Whether chat streams ask for their usage with `stream_options`. Turn it off for a provider that refuses this option.
    #[serde(default = "yes")]
    pub ask_for_usage: bool,
}

fn yes() -> bool {
    true
}

/// The plugin `token-usage`.
#[derive(Clone, Debug)]
pub struct TokenUsage {
    prices: Arc<Prices>,
    ask_for_usage: bool,
}

#[plugin]
impl Plugin for TokenUsage {
    const NAME: &'static str = "token-usage";
    const CACHE_ROLE: CacheRole = CacheRole::Outside;
    const ADMITS_EVERYBODY: bool = true;
    const PASSES_ON: bool = true;
    type Config = TokenUsageConfig;

    fn new(config: TokenUsageConfig, setup: &Setup) -> Result<Self, BoxError> {
        setup.provides(Fact::TokenUsage);
        if !config.prices.is_empty() {
            setup.provides(Fact::TokenCost);
        }
        setup.outer_layer(errors::layer());
        Ok(Self {
            prices: Arc::new(Prices::new(config.prices)?),
            ask_for_usage: config.ask_for_usage,
        })
    }

    /// A handler runs after all logins and limits, so a refused request is never read.
    async fn request_handler(
        &self,
        ctx: &Exchange,
        mut req: Request,
        next: Next,
    ) -> Flow<Response> {
        if req.method() != Method::POST {
            return Ok(next.run(req).await?);
        }
        if let Some(refusal) = ctx.usage_refusal(meter::chosen_service(&req).as_deref()) {
            return Err(refusal.into());
        }
        let api = Api::from_path(req.uri().path());
        let outer = req.extensions().get::<OuterInstance>();
        let was_asked = outer.is_some_and(|outer| outer.has_asked);
        let mut has_asked = false;
        // The innermost instance decides, because it knows the provider.
        if api == Some(Api::Completions) && self.ask_for_usage != was_asked {
            let is_changed = request::set_usage_option(ctx, &mut req, self.ask_for_usage).await?;
            has_asked = is_changed && self.ask_for_usage;
        }
        request::accept_readable_codings(req.headers_mut(), has_asked);
        let prompt = Prompt::watch(&mut req, api.is_some());
        // If the client leaves during the wait, dropping the meter counts the prompt.
        let meter = Meter::start(ctx, &mut req, &self.prices, prompt, has_asked);
        match next.run(req).await {
            Ok(response) if response.status().is_success() => {
                Ok(body::metered(response, meter, has_asked))
            }
            failed => {
                meter.cancel();
                Ok(failed?)
            }
        }
    }
}
