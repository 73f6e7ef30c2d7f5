//! `mirror`: sends copies of requests to another service, and discards their responses.
//!
//! ```
//! use dgate_core::{Body, Exchange, HookLayer, Pipeline, Plugin, Request, Setup};
//! use dgate_plugin_mirror::Mirror;
//! # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), dgate_core::BoxError> {
//! let config = serde_json::from_str(r#"{"service": "next"}"#)?;
//! let setup = Setup::default().with_service("next", Pipeline::handler(|_: Exchange| async { "unseen" }));
//! let stack = Pipeline::handler(|_: Exchange| async { "hello" }).layer(HookLayer::plugin(Mirror::new(config, &setup)?));
//! assert_eq!(stack.answer(Request::new(Body::empty())).await?.status(), 200);
//! # Ok(()) }
//! ```

use dgate_core::condition::Condition;
use dgate_core::plugin::{Behavior, CacheRole, ServiceRef};
use dgate_core::units::Size;
use dgate_core::{
    BoxError, Exchange, Flow, Next, Plugin, Request, RequestCopies, Response, Setup, plugin,
};
use http::HeaderValue;
use schemars::JsonSchema;
use serde::Deserialize;

/// Sends copies of requests to another service.
#[non_exhaustive]
#[derive(Clone, Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct MirrorConfig {
    /// The service that receives the mirrored requests.
    pub service: String,
    /// The fraction of requests to mirror, from 0 to 1.
    #[serde(default = "all_requests")]
    #[schemars(range(min = 0, max = 1))]
    pub ratio: f64,
    /// Maximum request body size to mirror. Larger requests are not mirrored.
    #[serde(default = "max_body")]
    pub max_body: Size,
    /// Omits the body from mirrored requests, so that requests of any size are mirrored.
    #[serde(default)]
    pub without_body: bool,
}

fn all_requests() -> f64 {
    1.0
}

fn max_body() -> Size {
    Size::mib(1)
}

fn lost_copies(service: &str, cause: &str) -> Condition {
    Condition::warning("mirror_failing", "mirrored requests keep failing")
        .with_detail(format!("service `{service}` {cause}"))
}

/// The `mirror` plugin, which sends copies of requests to another service.
#[derive(Clone, Debug)]
pub struct Mirror {
    service: ServiceRef,
    ratio: f64,
    without_body: bool,
    copies: RequestCopies,
}

#[plugin]
impl Plugin for Mirror {
    const NAME: &'static str = "mirror";
    const CACHE_ROLE: CacheRole = CacheRole::Outside;
    const NEVER_AUTHENTICATES: bool = true;
    const PASSES_ON: bool = true;
    type Config = MirrorConfig;

    fn new(config: MirrorConfig, setup: &Setup) -> Result<Self, BoxError> {
        setup.declare("/service", Behavior::ForwardsRequests);
        if config.without_body && config.max_body != max_body() {
            let detail = "`max_body` has no effect with `without_body`: remove one of them";
            setup.warn("/max_body", detail);
        }
        let counters = RequestCopies::RESULTS.map(|result| {
            let labels = [
                ("namespace", &*setup.namespace),
                ("service", &config.service),
                ("result", result),
            ];
            (
                result,
                setup.counter("dgate_mirror_requests_total", &labels),
            )
        });
        let outage = setup.condition_flag();
        let service = config.service.clone();
        let count = move |result| {
            match result {
                "sent" => outage.record_success(),
                "failed" => {
                    outage.record_failure(|| lost_copies(&service, "fails or responds with 5xx"))
                }
                "busy" => outage.record_failure(|| lost_copies(&service, "is too slow")),
                _ => {}
            }
            for (name, counter) in &counters {
                if *name == result {
                    counter.add(1);
                }
            }
        };
        Ok(Self {
            service: setup.service("/service", &config.service),
            ratio: config.ratio,
            without_body: config.without_body,
            copies: RequestCopies::new(
                HeaderValue::from_static("mirror"),
                config.max_body.bytes(),
                count,
            ),
        })
    }

    /// Runs after all request modifiers, so the mirrored request is authenticated and matches the
    /// upstream request.
    async fn request_handler(
        &self,
        ctx: &Exchange,
        mut req: Request,
        next: Next,
    ) -> Flow<Response> {
        if !ctx.is_shadow()
            && fastrand::f64() < self.ratio
            && let Some(service) = self.service.for_route(ctx)
        {
            if self.without_body {
                self.copies.send_head(ctx, &req, service)
            } else {
                self.copies.send(ctx, &mut req, service)
            }
        }
        Ok(next.run(req).await?)
    }
}
