//! `/api/v1/module/{namespace}/{name}/try`: reads a request and a module that is not stored, for the
//! [sandbox](crate::sandbox).

use super::resources::not_found_error;
use crate::blocking::run_blocking;
use crate::call::{ApiResult, Call};
use crate::problem::ApiError;
use crate::sandbox::{self, ModeOptions, ModuleTrial};
use dgate_api::messages::{NoQuery, TrialMode, Tried, TryRequest};
use dgate_core::{Body, Request};
use dgate_model::config::Node;
use dgate_model::resource::{Key, Kind, Spec};
use http::{HeaderName, HeaderValue, Uri, header};
use tokio::sync::Semaphore;

/// Each try takes a thread and an engine.
static TRIES: Semaphore = Semaphore::const_new(4);

const MAX_BODY: usize = 1024 * 1024;

pub(super) async fn run(call: Call<NoQuery, TryRequest>) -> ApiResult<Tried> {
    let namespace = call.parameter("namespace");
    let name = call.parameter("name");
    let key = Key::new(Kind::Module, namespace, name);
    let control = call.control();
    let mut asked = call.body()?;
    let state = control.state();
    let home = Key::namespace(namespace);
    state.get(&home).ok_or_else(|| not_found_error(&home))?;
    let mut spec = match asked.module.take() {
        Some(json) => Spec::read_at(&key, &Node::from_json(&json)).map_err(|errors| {
            ApiError::invalid(errors.into_iter().map(|e| e.below("/module")).collect())
        })?,
        None => state
            .get(&key)
            .ok_or_else(|| not_found_error(&key))?
            .spec
            .clone(),
    };
    // An edited module has only the hashes of its assets.
    if let Some(stored) = state.get(&key) {
        spec.keep_sensitive(&stored.spec);
    }
    let Spec::Module(module) = spec else {
        return Err(not_found_error(&key));
    };
    let task = ModuleTrial {
        module: *module,
        options: mode_options(&mut asked)?,
        network: asked.network,
        request: (!asked.scheduled).then(|| request(asked)).transpose()?,
    };
    let busy =
        |_| ApiError::unavailable("overloaded", "4 tries have not ended yet: try again later");
    let permit = TRIES.try_acquire().map_err(busy)?;
    run_blocking(move || {
        let _permit = permit;
        sandbox::run(&control, task)
    })
    .await
}

fn mode_options(asked: &mut TryRequest) -> ApiResult<ModeOptions> {
    let config = asked.config.take();
    let mut mode = asked.mode;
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
    if asked.scheduled && mode == Some(TrialMode::Plugin) {
        let detail = "`scheduled` does not run as a plugin: remove `mode` and `config`";
        return Err(ApiError::invalid_at("/scheduled", detail));
    }
    Ok(ModeOptions { mode, config })
}

/// The request, with an absolute URL.
fn request(asked: TryRequest) -> ApiResult<Request> {
    if asked.body.len() > MAX_BODY {
        return Err(ApiError::invalid_at(
            "/body",
            "the body is larger than 1MiB",
        ));
    }
    let length = asked.body.len();
    let mut request = Request::new(Body::from(asked.body));
    let method = asked.method.as_deref().unwrap_or("GET").parse();
    let method = method.map_err(|_| "invalid method: use one such as `GET`");
    *request.method_mut() = method.map_err(|detail| ApiError::invalid_at("/method", detail))?;
    for (at, pair) in asked.headers.iter().enumerate() {
        let (name, value) = field(pair).ok_or_else(|| {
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
    let url = match asked.url.as_deref().unwrap_or("/") {
        path if path.starts_with('/') => {
            let host = headers.get(header::HOST).and_then(|h| h.to_str().ok());
            format!("http://{}{path}", host.unwrap_or("localhost"))
        }
        url => url.to_owned(),
    };
    let is_web = |uri: &Uri| {
        matches!(uri.scheme_str(), Some("http" | "https"))
            && uri.authority().is_some_and(|a| !a.as_str().contains('@'))
    };
    *request.uri_mut() = url.parse().ok().filter(is_web).ok_or_else(|| {
        let detail = "invalid URL: write `/path` or `https://host/path`, with spaces as %20";
        ApiError::invalid_at("/url", detail)
    })?;
    Ok(request)
}

fn field(pair: &[String]) -> Option<(HeaderName, HeaderValue)> {
    let [name, value] = pair else {
        return None;
    };
    Some((name.parse().ok()?, value.parse().ok()?))
}
