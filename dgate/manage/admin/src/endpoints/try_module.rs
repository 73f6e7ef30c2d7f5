//! `/api/v1/module/{namespace}/{name}/try`: validates a test request and runs it against a possibly
//! unsaved module in the [sandbox](crate::sandbox).

use super::resources::not_found_error;
use crate::blocking::run_blocking;
use crate::call::{ApiResult, Call};
use crate::problem::ApiError;
use crate::sandbox::{self, ModeOptions, TestRun};
use dgate_api::messages::{NoQuery, TrialMode, Tried, TryRequest};
use dgate_core::internal::gateway::GatewayLocal;
use dgate_core::{Body, Request};
use dgate_model::config::Node;
use dgate_model::resource::{Key, Kind, Spec};
use http::{HeaderName, HeaderValue, Uri, header};
use tokio::sync::Semaphore;

/// Limits concurrent test runs, because each needs a thread and a JavaScript engine.
static TEST_RUN_PERMITS: GatewayLocal<Semaphore> = GatewayLocal::new(|| Semaphore::new(4));

const MAX_BODY_BYTES: usize = 1024 * 1024;

pub(super) async fn run(call: Call<NoQuery, TryRequest>) -> ApiResult<Tried> {
    let namespace = call.parameter("namespace");
    let name = call.parameter("name");
    let key = Key::new(Kind::Module, namespace, name);
    let control = call.control();
    let mut input = call.body()?;
    let state = control.state();
    let namespace_key = Key::namespace(namespace);
    state
        .get(&namespace_key)
        .ok_or_else(|| not_found_error(&namespace_key))?;
    let mut spec = match input.module.take() {
        Some(json) => Spec::read_at(&key, &Node::from_json(&json)).map_err(|errors| {
            ApiError::invalid(errors.into_iter().map(|e| e.below("/module")).collect())
        })?,
        None => state
            .get(&key)
            .ok_or_else(|| not_found_error(&key))?
            .spec
            .clone(),
    };
    // A submitted module contains only asset hashes, so take the contents from the stored module.
    if let Some(stored) = state.get(&key) {
        spec.retain_omitted_sensitive(&stored.spec);
    }
    let Spec::Module(module) = spec else {
        return Err(not_found_error(&key));
    };
    if input.scheduled && input.consumer.is_some() {
        let detail = "`scheduled` has no request to authenticate: remove `consumer`";
        return Err(ApiError::invalid_at("/consumer", detail));
    }
    let task = TestRun {
        module: *module,
        options: mode_options(&mut input)?,
        consumer: input.consumer.take(),
        network: input.network,
        request: (!input.scheduled)
            .then(|| build_request(input))
            .transpose()?,
    };
    let busy = |_| {
        ApiError::unavailable(
            "overloaded",
            "4 test runs are already in progress: try again later",
        )
    };
    let permit = TEST_RUN_PERMITS.get().try_acquire_owned().map_err(busy)?;
    run_blocking(move || {
        let _permit = permit;
        sandbox::run(&control, task)
    })
    .await
}

fn mode_options(input: &mut TryRequest) -> ApiResult<ModeOptions> {
    let config = input.config.take();
    let mut mode = input.mode;
    if let Some(config) = &config {
        if !config.is_object() {
            return Err(ApiError::invalid_at("/config", "expected an object"));
        }
        if mode == Some(TrialMode::Module) {
            let detail =
                "only a plugin has a configuration: remove `config`, or set `mode` to `plugin`";
            return Err(ApiError::invalid_at("/config", detail));
        }
        mode = Some(TrialMode::Plugin);
    }
    if input.scheduled && mode == Some(TrialMode::Plugin) {
        let detail = "`scheduled` does not run as a plugin: remove `mode` and `config`";
        return Err(ApiError::invalid_at("/scheduled", detail));
    }
    Ok(ModeOptions { mode, config })
}

/// Builds the HTTP request for the test run, with an absolute URL.
fn build_request(input: TryRequest) -> ApiResult<Request> {
    if input.body.len() > MAX_BODY_BYTES {
        return Err(ApiError::invalid_at(
            "/body",
            "the body is larger than 1MiB",
        ));
    }
    let length = input.body.len();
    let mut request = Request::new(Body::from(input.body));
    let method = input.method.as_deref().unwrap_or("GET").parse();
    let method = method.map_err(|_| "invalid method: use one such as `GET`");
    *request.method_mut() = method.map_err(|detail| ApiError::invalid_at("/method", detail))?;
    for (at, pair) in input.headers.iter().enumerate() {
        let (name, value) = parse_header(pair).ok_or_else(|| {
            let detail = "invalid header: expected a name and a value without line breaks";
            ApiError::invalid_at(format!("/headers/{at}"), detail)
        })?;
        request.headers_mut().append(name, value);
    }
    let headers = request.headers_mut();
    headers.remove(header::TRANSFER_ENCODING);
    headers.remove(header::CONTENT_LENGTH);
    if length > 0 {
        headers.insert(header::CONTENT_LENGTH, length.into());
    }
    let url = match input.url.as_deref().unwrap_or("/") {
        path if path.starts_with('/') => {
            let host = headers.get(header::HOST).and_then(|h| h.to_str().ok());
            format!("http://{}{path}", host.unwrap_or("localhost"))
        }
        url => url.to_owned(),
    };
    let is_http_url = |uri: &Uri| {
        matches!(uri.scheme_str(), Some("http" | "https"))
            && uri.authority().is_some_and(|a| !a.as_str().contains('@'))
    };
    *request.uri_mut() = url.parse().ok().filter(is_http_url).ok_or_else(|| {
        let detail = "invalid URL: write `/path` or `https://host/path`, with spaces as %20";
        ApiError::invalid_at("/url", detail)
    })?;
    Ok(request)
}

fn parse_header(pair: &[String]) -> Option<(HeaderName, HeaderValue)> {
    let [name, value] = pair else {
        return None;
    };
    Some((name.parse().ok()?, value.as_bytes().try_into().ok()?))
}
