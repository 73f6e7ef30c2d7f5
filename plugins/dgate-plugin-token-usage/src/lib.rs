//! `token-usage`: measures the token usage and cost of LLM responses.
//!
//! | Step | Files |
//! | --- | --- |
//! | request | `api` inspects the path, `request` enables usage reporting, `prompt` and `form` measure the input, and `prefixes` detects repeated prompts |
//! | response | `body` forwards the data, `reader` selects `events`, `documents` or `frames` to split it, and `scan` reads the JSON in each part |
//! | counting | `provider_usage` reads each provider's usage fields, and `tracker` estimates missing values |
//! | pricing | `billing` gets the cost from a module or from `prices`, `surcharges` and `extras` find what `prices` cannot express, and `model_list` reports missing prices |
//! | reporting | `meter` charges the usage once, however the call ends, and `accuracy` reports how exact it is |
//!
//! ```
//! use dgate_core::{Body, Exchange, Pipeline, plugin};
//! use dgate_plugin_token_usage::TokenUsage;
//! # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), dgate_core::BoxError> {
//! let config = serde_json::from_str(r#"{"prices": {"gpt-5*": {"input": 1.25, "output": 10}}}"#)?;
//! let provider = Pipeline::handler(|_: Exchange| async { r#"{"model": "gpt-5", "usage": {"prompt_tokens": 8}}"# });
//! let stack = provider.layer(plugin::new::<TokenUsage>(config)?);
//! let request = http::Request::post("/v1/embeddings").body(Body::from(r#"{"input": "tea"}"#))?;
//! assert_eq!(stack.answer(request).await?.status(), 200);
//! # Ok(()) }
//! ```

mod accuracy;
mod api;
mod billing;
mod body;
mod documents;
mod errors;
mod events;
mod extras;
mod form;
mod frames;
mod meter;
mod model_list;
mod prefixes;
mod prices;
mod prompt;
mod provider_usage;
mod reader;
mod request;
mod scan;
mod surcharges;
#[cfg(test)]
mod tests;
mod tracker;

pub use prices::Price;

use api::Api;
use dgate_core::condition::ConditionFlag;
use dgate_core::content::list_items;
use dgate_core::exchange::is_free_of_tokens;
use dgate_core::plugin::{CacheRole, Fact, Position};
use dgate_core::{
    BoxError, Error, ErrorKind, Exchange, Flow, Next, Plugin, Request, Response, Setup, plugin,
};
use http::{Method, StatusCode, header};
use meter::{Meter, OuterMeters};
use prefixes::RecentPrefixes;
use prices::Prices;
use schemars::JsonSchema;
use serde::Deserialize;
use std::collections::BTreeMap;
use std::sync::Arc;

const LOG_TARGET: &str = "dgate::plugin::token_usage";

/// Tracks the token usage and cost of language models (LLMs).
#[non_exhaustive]
#[derive(Clone, Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TokenUsageConfig {
    /// Maps model names to prices. Names can contain `*` wildcards, and the longest matching
    /// pattern wins.
    #[serde(default)]
    pub prices: BTreeMap<String, Price>,
    /// The name of a module that exports `tokenCost`, which prices each call. If it returns
    /// `undefined` or fails, `prices` applies.
    #[serde(default)]
    #[schemars(length(min = 1))]
    pub price_with: Option<String>,
    /// Adds `stream_options` to streaming chat requests so that the provider reports usage. Disable
    /// this if the provider rejects the option.
    #[serde(default = "default_ask_for_usage")]
    pub ask_for_usage: bool,
}

fn default_ask_for_usage() -> bool {
    true
}

/// The `token-usage` plugin, which measures the token usage and cost of LLM responses.
#[derive(Clone, Debug)]
pub struct TokenUsage {
    prices: Arc<Prices>,
    recent_prefixes: Arc<RecentPrefixes>,
    uncounted: ConditionFlag,
    ask_for_usage: bool,
}

#[plugin]
impl Plugin for TokenUsage {
    const NAME: &'static str = "token-usage";
    const CACHE_ROLE: CacheRole = CacheRole::Outside;
    const NEVER_AUTHENTICATES: bool = true;
    const PASSES_ON: bool = true;
    const POSITION: Position = Position::AroundHandlers;
    type Config = TokenUsageConfig;

    fn new(config: TokenUsageConfig, setup: &Setup) -> Result<Self, BoxError> {
        setup.provides(Fact::TokenUsage);
        let hook = config
            .price_with
            .map(|module| setup.cost_hook("/price_with", &module));
        // A hook alone cannot back a budget, because it may fail or return no price.
        if !config.prices.is_empty() {
            setup.provides(Fact::TokenCost);
        }
        let prices = Prices::new(config.prices, hook, setup)?;
        setup.outer_layer(errors::layer());
        Ok(Self {
            prices: Arc::new(prices),
            recent_prefixes: Arc::default(),
            uncounted: setup.condition_flag(),
            ask_for_usage: config.ask_for_usage,
        })
    }

    /// Runs after authentication and rate limits, so a rejected request's body is never read.
    async fn request_handler(
        &self,
        ctx: &Exchange,
        mut req: Request,
        next: Next,
    ) -> Flow<Response> {
        let outer = req.extensions_mut().get_or_insert_default::<OuterMeters>();
        if !outer
            .prices
            .iter()
            .any(|prices| Arc::ptr_eq(prices, &self.prices))
        {
            outer.prices.insert(0, self.prices.clone());
        }
        // Meter each of a module's upstream calls separately, because a module can make several and
        // discard their responses. On its own route, this handler runs again for each.
        if !next.precedes_handler() {
            let plugin = self.clone();
            Next::wrap_module_calls(&mut req, move |ctx, req, next| {
                let plugin = plugin.clone();
                Box::pin(async move { plugin.count_call(&ctx, req, next).await })
            });
        }
        Ok(self.count_call(ctx, req, next).await?)
    }
}

impl TokenUsage {
    /// Forwards a request and counts its tokens. Rejects it if a budget is exhausted.
    async fn count_call(
        &self,
        ctx: &Exchange,
        mut req: Request,
        next: Next,
    ) -> Result<Response, BoxError> {
        // Consumers are not charged for shadow requests.
        if !ctx.may_use_tokens(&req) || ctx.is_shadow() {
            return next.run(req).await;
        }
        let is_free = is_free_of_tokens(&req);
        if !is_free && let Some(error) = ctx.budget_error(meter::provider(ctx, &req).as_deref()) {
            return Err(error.into());
        }
        if req.method() != Method::POST {
            return self.open_websocket(ctx, req, next).await;
        }
        let api = if is_free {
            Api::Free
        } else {
            Api::from_path(req.uri().path())
        };
        let outer = req.extensions().get::<OuterMeters>();
        let outer_requested_usage = outer.is_some_and(|outer| outer.requested_usage);
        let mut requested_usage = false;
        // The innermost instance is specific to the provider, so it may remove an option that an
        // outer instance added.
        if api == Api::Completions && (self.ask_for_usage || outer_requested_usage) {
            let is_changed = request::set_usage_option(ctx, &mut req, self.ask_for_usage).await?;
            requested_usage = is_changed && self.ask_for_usage;
        }
        request::accept_readable_codings(req.headers_mut(), requested_usage);
        // If the client disconnects while waiting, dropping the meter charges the prompt.
        let meter = Meter::start(ctx, &mut req, self, api, requested_usage);
        match next.run(req).await {
            Ok(response) if response.status().is_success() => {
                Ok(body::metered(response, meter, requested_usage))
            }
            failed => {
                meter.fail(may_be_billed(&failed));
                failed
            }
        }
    }

    /// Forwards a WebSocket handshake, unless a budget applies, which the messages would bypass.
    async fn open_websocket(
        &self,
        ctx: &Exchange,
        req: Request,
        next: Next,
    ) -> Result<Response, BoxError> {
        let provider = meter::provider(ctx, &req);
        // A later handler may accept the WebSocket itself. If it forwards the handshake, this
        // plugin runs again.
        let is_to_provider = !next.precedes_handler();
        let is_limited = || is_to_provider && ctx.has_token_limit(provider.as_deref());
        // Some clients offer `Upgrade: TLS/1.2` with every request, and a module can make ordinary
        // calls while its client waits for a WebSocket.
        let is_handshake = list_items(req.headers(), header::UPGRADE)
            .any(|protocol| protocol.eq_ignore_ascii_case(b"websocket"));
        if is_handshake && is_limited() {
            return Err(websocket_rejection());
        }
        let response = next.run(req).await?;
        if response.status() != StatusCode::SWITCHING_PROTOCOLS {
            return Ok(response);
        }
        // The budget of a service that a module has chosen may have run only now.
        if is_limited() {
            return Err(websocket_rejection());
        }
        accuracy::record_websocket(ctx, &self.uncounted);
        Ok(response)
    }
}

fn websocket_rejection() -> BoxError {
    let detail = "a budget applies to this route, and the tokens of a WebSocket cannot be counted: use an HTTP API, or a route without the budget";
    Error::new(ErrorKind::Forbidden)
        .with_plugin("token-usage")
        .with_detail(detail)
        .into()
}

/// Whether the provider may bill a failed call because the model started processing it. Providers
/// do not bill their own error responses.
fn may_be_billed(failed: &Result<Response, BoxError>) -> bool {
    match failed {
        // A proxy in front of the model timed out. Cloudflare uses 524 for this.
        Ok(response) => matches!(response.status().as_u16(), 504 | 524),
        Err(error) => matches!(
            ErrorKind::of(&**error),
            Some(
                ErrorKind::UpstreamTimeout
                    | ErrorKind::UpstreamReset
                    | ErrorKind::UpstreamProtocol
                    | ErrorKind::ClientClosed
            )
        ),
    }
}
