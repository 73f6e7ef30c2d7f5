//! `fault-injection`: delays or fails a percentage of requests.
//!
//! ```
//! use dgate_core::{Body, Exchange, Pipeline, Request, plugin};
//! use dgate_plugin_fault_injection::FaultInjection;
//! # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), dgate_core::BoxError> {
//! let config = serde_json::from_str(r#"{"abort": {"status": 502}}"#)?;
//! let stack = Pipeline::handler(|_: Exchange| async { "hello" }).layer(plugin::new::<FaultInjection>(config)?);
//! let error = stack.answer(Request::new(Body::empty())).await.unwrap_err();
//! assert_eq!(dgate_core::Error::classify(error).status(), 502);
//! # Ok(()) }
//! ```

use dgate_core::grpc::{self, Variant};
use dgate_core::plugin::CacheRole;
use dgate_core::units::Duration;
use dgate_core::{
    BoxError, Error, ErrorKind, Exchange, FieldError, Flow, Plugin, Request, Setup, plugin,
};
use http::StatusCode;
use schemars::JsonSchema;
use serde::Deserialize;

/// Delays are capped because each delayed request holds its connection open.
const MAX_DELAY: Duration = Duration::from_secs(600);

/// Injects delays and errors to test client resilience.
#[non_exhaustive]
#[derive(Clone, Debug, Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct FaultInjectionConfig {
    /// Responds with an error instead of forwarding the request.
    #[serde(default)]
    pub abort: Option<Abort>,
    /// Waits before the request continues or is aborted.
    #[serde(default)]
    pub delay: Option<Delay>,
}

/// An injected error.
#[non_exhaustive]
#[derive(Clone, Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Abort {
    /// The status code of the injected error.
    #[schemars(range(min = 400, max = 599))]
    pub status: u16,
    /// The `grpc-status` for gRPC calls, from 1 to 16. By default, it is derived from `status`.
    #[serde(default)]
    #[schemars(range(min = 1, max = 16))]
    pub grpc_status: Option<u16>,
    /// The percentage of requests to abort, from 0 to 100.
    #[serde(default = "all_requests")]
    #[schemars(range(min = 0, max = 100))]
    pub percentage: f64,
}

/// An injected delay.
#[non_exhaustive]
#[derive(Clone, Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Delay {
    /// How long a request waits, at most 10 minutes.
    pub duration: Duration,
    /// The percentage of requests to delay, from 0 to 100.
    #[serde(default = "all_requests")]
    #[schemars(range(min = 0, max = 100))]
    pub percentage: f64,
}

fn all_requests() -> f64 {
    100.0
}

/// The `fault-injection` plugin, which delays or fails a percentage of requests.
#[derive(Clone, Debug)]
pub struct FaultInjection {
    abort: Option<ParsedAbort>,
    delay: Option<Delay>,
}

#[derive(Clone, Debug)]
struct ParsedAbort {
    status: StatusCode,
    grpc_status: Option<u16>,
    percentage: f64,
}

impl ParsedAbort {
    fn new(abort: Abort) -> Result<Self, FieldError> {
        if let Some(code) = abort.grpc_status
            && !(1..=16).contains(&code)
        {
            return Err(FieldError::new(
                "/abort/grpc_status",
                "expected a status from 1 to 16",
            ));
        }
        let status = match StatusCode::from_u16(abort.status) {
            Ok(status) if (400..600).contains(&abort.status) => status,
            _ => {
                return Err(FieldError::new(
                    "/abort/status",
                    "expected a status from 400 to 599",
                ));
            }
        };
        Ok(Self {
            status,
            grpc_status: abort.grpc_status,
            percentage: abort.percentage,
        })
    }

    fn error(&self, req: &Request) -> Error {
        let error = Error::new(ErrorKind::Injected).with_status(self.status);
        if let Some(code) = self.grpc_status
            && Variant::from_request(req).is_some()
        {
            return error.with_header(grpc::STATUS, code.into());
        }
        error
    }
}

fn is_sampled(percentage: f64) -> bool {
    fastrand::f64() * 100.0 < percentage
}

#[plugin]
impl Plugin for FaultInjection {
    const NAME: &'static str = "fault-injection";
    const CACHE_ROLE: CacheRole = CacheRole::Outside;
    type Config = FaultInjectionConfig;

    fn new(config: FaultInjectionConfig, _: &Setup) -> Result<Self, BoxError> {
        let FaultInjectionConfig { abort, delay } = config;
        if abort.is_none() && delay.is_none() {
            return Err(FieldError::new("", "expected `abort`, `delay` or both").into());
        }
        if delay
            .as_ref()
            .is_some_and(|delay| delay.duration.get() > MAX_DELAY.get())
        {
            return Err(FieldError::new("/delay/duration", "expected at most 10m").into());
        }
        let abort = abort.map(ParsedAbort::new).transpose()?;
        Ok(Self { abort, delay })
    }

    async fn request_modifier(&self, ctx: &Exchange, req: Request) -> Flow<Request> {
        if let Some(delay) = &self.delay
            && is_sampled(delay.percentage)
        {
            ctx.trace_note(|| format!("injected a delay of {}", delay.duration));
            tokio::time::sleep(delay.duration.get()).await;
        }
        if let Some(abort) = &self.abort
            && is_sampled(abort.percentage)
        {
            return Err(abort.error(&req).into());
        }
        Ok(req)
    }
}
