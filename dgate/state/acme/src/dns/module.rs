//! Compiles the TypeScript module of a built-in DNS provider.
//!
//! The module is not a resource, so it and its credentials are invisible to exports, rollouts and
//! other modules. It runs only a few times every two months, so nothing is cached between calls.

use super::catalog::{ProviderSpec, SOURCES};
use super::variables::Variables;
use dgate_core::upstream::{Fetcher, TlsConfig};
use dgate_core::{Body, BoxError, BoxFuture, Request, Response};
use dgate_js::{Engine, HostEnvironment, JsModule, LogRecord, Source};
use dgate_model::resource::Module;
use http::header::RETRY_AFTER;
use http_body_util::BodyExt;
use serde_json::json;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use url::Url;

/// The timeout for one API request.
const TIMEOUT: Duration = Duration::from_secs(30);
const MAX_RESPONSE: usize = 1024 * 1024;
/// The maximum number of requests per call, including pagination, polling and retries.
const MAX_REQUESTS: u32 = 500;

/// Sends provider requests the same way as CA requests, so `HTTPS_PROXY` applies.
struct ApiClient(Fetcher);

impl HostEnvironment for ApiClient {
    fn fetch(
        &self,
        url: &Url,
        request: &mut Request,
    ) -> Option<BoxFuture<Result<Response, String>>> {
        let sending = send(self.0.clone(), url.to_string(), std::mem::take(request));
        Some(Box::pin(async move {
            sending.await.map_err(|error| error.to_string())
        }))
    }

    /// Discards log records. The caller reports failures after redacting credentials.
    fn log(&self, _: LogRecord) {}

    fn is_isolated(&self) -> bool {
        true
    }
}

async fn send(client: Fetcher, url: String, request: Request) -> Result<Response, BoxError> {
    let (mut head, body) = request.into_parts();
    head.uri = url.parse()?;
    let body = body.collect().await?.to_bytes();
    let mut response = client.send(http::Request::from_parts(head, body)).await?;
    // The header can also contain a date, but the providers read only seconds.
    if let Some(delay) = dgate_core::internal::retry_after(response.headers()) {
        response
            .headers_mut()
            .insert(RETRY_AFTER, delay.as_secs().into());
    }
    Ok(response.map(Body::from))
}

/// Compiles a provider's module with its variables in `process.env`.
pub(super) async fn compile(
    entry: &'static ProviderSpec,
    variables: &Variables,
) -> Result<Arc<JsModule>, String> {
    let modules = modules(variables).map_err(|error| error.to_string())?;
    let compiling =
        dgate_model::blocking::spawn_blocking(move || compile_modules(&modules, entry.name));
    compiling.await.map_err(|error| error.to_string())?
}

fn modules(variables: &Variables) -> serde_json::Result<Vec<Module>> {
    let env: BTreeMap<_, _> = variables.iter().collect();
    let limits = json!({"cpu": "10s", "wall": "5m", "fetches": MAX_REQUESTS});
    let module = |(name, source): &(&str, &str)| {
        serde_json::from_value(
            json!({"name": name, "source": source, "env": env, "limits": limits}),
        )
    };
    SOURCES.iter().map(module).collect()
}

fn compile_modules(modules: &[Module], name: &str) -> Result<Arc<JsModule>, String> {
    let client = Fetcher::new(TlsConfig::default(), TIMEOUT, MAX_RESPONSE)
        .map_err(|error| error.to_string())?;
    let engine = Engine::with_host_environment(Arc::new(ApiClient(client)), None, None);
    let sources: Vec<_> = modules
        .iter()
        .map(|module| Source {
            module,
            revision: 0,
        })
        .collect();
    let compiled = engine
        .compile("default", &sources, None)
        .map_err(|faults| {
            let faults: Vec<_> = faults.iter().map(ToString::to_string).collect();
            faults.join("; ")
        })?;
    compiled
        .get(name)
        .ok_or_else(|| "the provider's module is missing".to_owned())
}
