//! `openapi`: validates requests against an OpenAPI document, mocks its operations, and publishes
//! it.
//!
//! ```
//! use dgate_core::{Body, Error, Exchange, Pipeline, plugin};
//! use dgate_plugin_openapi::OpenApi;
//! use serde_json::json;
//! # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), dgate_core::BoxError> {
//! let limit = json!({"name": "limit", "in": "query", "schema": {"type": "integer"}});
//! let document = json!({"openapi": "3.1.0", "paths": {"/pets": {"get": {"parameters": [limit]}}}});
//! let layer = plugin::new::<OpenApi>(serde_json::from_value(json!({"document": document}))?)?;
//! let stack = Pipeline::handler(|_: Exchange| async { "pets" }).layer(layer);
//! let req = http::Request::get("/pets?limit=five").body(Body::empty())?;
//! assert_eq!(Error::classify(stack.answer(req).await.unwrap_err()).status(), 400);
//! # Ok(()) }
//! ```
//!
//! The plugin works in two steps. Its `guard` inspects the request where the plugin is listed,
//! before later plugins and `upstream_path` change it. Its request handler acts on the result after
//! all request modifiers, so that no plugin order reveals the API before authentication.
//!
//! A gateway converts YAML documents to JSON. Outside a gateway, pass an object or JSON text.

mod api;
mod body;
mod config;
mod document;
mod media;
mod mock;
mod parameters;
mod paths;
mod publish;
mod recording;
mod sample;
mod schema;
mod servers;
mod shared;
mod violation;

pub use config::{FormatChecks, OpenApiConfig, RequestPart, UnknownOperations};

use api::Api;
use body::BodyCheck;
use dgate_core::json_schema::CheckQueue;
use dgate_core::log_limit::LogRateLimit;
use dgate_core::metrics::Counter;
use dgate_core::plugin::{Behavior, CacheRole, Fact, Position, RouteLookup};
use dgate_core::{
    Body, BoxError, Error, ErrorKind, Exchange, FieldError, Flow, Guard, Next, Pipeline, Plugin,
    Request, Response, Setup, plugin,
};
use http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use publish::{Publication, Source};
use servers::Mount;
use shared::NodeResources;
use std::sync::Arc;
use violation::{Violation, rejection, with_body_violation};

const WARNINGS_PER_SECOND: u32 = 10;
/// The field in the access log and in `ctx.state`.
const OPERATION: &str = "operation";

/// The `openapi` plugin, which validates requests against an OpenAPI document.
pub struct OpenApi {
    /// The settings, without the document.
    config: OpenApiConfig,
    api: Arc<Api>,
    /// The prefixes at which clients reach the operations.
    mounts: Vec<Mount>,
    publication: Option<Arc<Publication>>,
    node: Arc<NodeResources>,
    violations: Counter,
    log_limit: LogRateLimit,
}

impl std::fmt::Debug for OpenApi {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("OpenApi")
            .field("config", &self.config)
            .finish_non_exhaustive()
    }
}

/// The result of an instance's `guard`, passed to its request handler.
struct Inspection {
    /// The instance's memory address, because a route can have several instances.
    instance: usize,
    request_match: RequestMatch,
    /// The previous instance's result on the same request.
    earlier: Option<Arc<Inspection>>,
}

enum RequestMatch {
    /// The request is forwarded without validation.
    Exempt,
    /// The request is for the published OpenAPI document.
    Document(Arc<Publication>),
    UnknownOperation {
        allowed_methods: String,
    },
    Operation(OperationRequest),
}

struct OperationRequest {
    index: usize,
    url_violations: Vec<Violation>,
    has_valid_headers: bool,
    body: Option<BodyCheck>,
}

#[plugin]
impl Plugin for OpenApi {
    const NAME: &'static str = "openapi";
    const PASSES_ON: bool = true;
    const NEVER_AUTHENTICATES: bool = true;
    const POSITION: Position = Position::Listed;
    const CACHE_ROLE: CacheRole = CacheRole::Shapes;
    type Config = OpenApiConfig;

    fn new(mut config: OpenApiConfig, setup: &Setup) -> Result<Self, BoxError> {
        config.check_paths()?;
        let json = config.take_document()?;
        let node = setup.shared(|| Ok(NodeResources::new()))?;
        let api = node
            .api(&json, config.mock, config.formats)
            .map_err(|detail| FieldError::new("/document", detail))?;
        let base_path = config
            .base_path
            .as_deref()
            .unwrap_or(api.servers.document_path());
        if base_path.contains('{') {
            let detail = "a variable in the first server's path has no default: set `base_path`";
            return Err(FieldError::new("/document", detail).into());
        }
        if !config.validate.is_empty() {
            api.warnings
                .iter()
                .for_each(|detail| setup.warn("/document", detail));
            if let Some(problem) = &api.broken_reference {
                let detail = format!(
                    "{problem}, so it would accept every value: correct it, or add its target"
                );
                setup.warn_outdated("/document", &detail);
            }
        }
        if config.validate.contains(&RequestPart::Body) {
            setup.reads("", Fact::Body);
        }
        if config.mock || config.publish.is_some() {
            setup.declare("", Behavior::MayRespond);
        }
        setup.declare("", Behavior::LooksUpRoutes);
        let rejections = rejection_statuses(&config);
        for status in &rejections {
            setup.declare("", Behavior::RejectsWith(*status));
        }
        let mounts = api.servers.mounts(base_path);
        let publication = config.publish.clone().map(|path| {
            let source = Source {
                json,
                api: api.clone(),
                mounts: mounts.clone(),
                rejections,
                is_mock: config.mock,
            };
            Arc::new(Publication::new(path, source))
        });
        let labels = [
            ("namespace", setup.namespace.as_str()),
            ("place", setup.place.as_str()),
        ];
        Ok(Self {
            mounts,
            publication,
            violations: setup.counter("dgate_openapi_violations_total", &labels),
            log_limit: LogRateLimit::new(WARNINGS_PER_SECOND),
            config,
            api,
            node,
        })
    }

    fn guard(&self, ctx: &Exchange, req: &mut Request) -> Flow<Guard> {
        ctx.set_call_var(self.inspect(ctx, req));
        Ok(Guard::Passed)
    }

    async fn request_handler(
        &self,
        ctx: &Exchange,
        mut req: Request,
        next: Next,
    ) -> Flow<Response> {
        let inspection = std::iter::successors(ctx.call_var::<Inspection>(), |inspection| {
            inspection.earlier.clone()
        })
        .find(|inspection| inspection.instance == self.address())
        .unwrap_or_else(|| Arc::new(self.inspect(ctx, &mut req)));
        match &inspection.request_match {
            RequestMatch::Exempt => {}
            RequestMatch::Document(publication) => {
                let document = publication
                    .clone()
                    .document(ctx, req.headers().clone())
                    .await?;
                let create = move |ctx: &Exchange| document.respond(ctx);
                return respond(req, next, create).await;
            }
            RequestMatch::UnknownOperation { allowed_methods } => {
                self.report(ctx, None, unknown_operation(allowed_methods))?;
            }
            RequestMatch::Operation(operation_request) => {
                let operation = &self.api.operations[operation_request.index];
                let mut result = self.check_parameters(ctx, operation_request, req.headers());
                if result.is_ok() {
                    result = self.check_body(operation_request).await;
                }
                if let Err(error) = result {
                    self.report(ctx, Some(&operation.name), error)?;
                }
                if self.config.mock {
                    let response = operation.mock.respond(req.headers())?;
                    let create = move |_: &Exchange| response.clone().map(Body::from);
                    return respond(req, next, create).await;
                }
            }
        }
        Ok(next.run(req).await?)
    }
}

impl OpenApi {
    fn address(&self) -> usize {
        std::ptr::from_ref(self).addr()
    }

    fn inspect(&self, ctx: &Exchange, req: &mut Request) -> Inspection {
        let mut request_match = self.inspect_head(ctx, req);
        if let RequestMatch::Operation(operation_request) = &mut request_match
            && let Some(rules) = &self.api.operations[operation_request.index].body
            && self.config.validate.contains(&RequestPart::Body)
        {
            operation_request.body = rules.prepare(ctx, req);
        }
        Inspection {
            instance: self.address(),
            request_match,
            earlier: ctx.call_var(),
        }
    }

    fn inspect_head(&self, ctx: &Exchange, req: &Request) -> RequestMatch {
        let method = req.method();
        let path = req.uri().path();
        if is_preflight(req) {
            return RequestMatch::Exempt;
        }
        if let Some(publication) = &self.publication
            && publication.path == path
            && (method == Method::GET || method == Method::HEAD)
        {
            return RequestMatch::Document(publication.clone());
        }
        if let Some(operation_request) = self.match_operation(ctx, req, path) {
            return RequestMatch::Operation(operation_request);
        }
        if self.config.unknown_operations == UnknownOperations::Reject {
            return self.match_other_spelling(ctx, req);
        }
        // Many upstreams ignore extra slashes, so they must not bypass validation.
        let segments = path.split('/').filter(|segment| !segment.is_empty());
        let normalized_path: String = segments.flat_map(|segment| ["/", segment]).collect();
        self.match_operation(ctx, req, &normalized_path)
            .or_else(|| self.match_operation(ctx, req, &format!("{normalized_path}/")))
            .map_or(RequestMatch::Exempt, RequestMatch::Operation)
    }

    /// Matches a path that differs from the document's by a trailing slash. Whether to accept or
    /// redirect it is then the application's decision.
    fn match_other_spelling(&self, ctx: &Exchange, req: &Request) -> RequestMatch {
        let path = req.uri().path();
        let mut allowed_methods = self.api.allowed_methods(&self.mounts, path);
        let other_path = paths::toggle_trailing_slash(path);
        if !leads_to_another_route(ctx, req, &other_path) {
            if let Some(operation_request) = self.match_operation(ctx, req, &other_path) {
                return RequestMatch::Operation(operation_request);
            }
            if allowed_methods.is_empty() {
                allowed_methods = self.api.allowed_methods(&self.mounts, &other_path);
            }
        }
        RequestMatch::UnknownOperation { allowed_methods }
    }

    fn match_operation(
        &self,
        ctx: &Exchange,
        req: &Request,
        path: &str,
    ) -> Option<OperationRequest> {
        let mut segments = Vec::new();
        let index = self.api.find(&self.mounts, req, path, &mut segments)?;
        let operation = &self.api.operations[index];
        let name = operation.name.as_str();
        ctx.state().entry(OPERATION).or_insert_with(|| name.into());
        if ctx.log_field(OPERATION).is_none() {
            // This fails only if the access log record is full, which must not fail the request.
            let _ = ctx.set_log_field(OPERATION, name.into());
        }
        let mut operation_request = OperationRequest {
            index,
            url_violations: Vec::new(),
            has_valid_headers: true,
            body: None,
        };
        if self.config.validate.contains(&RequestPart::Parameters) {
            let schemas = &self.api.schemas;
            let query = req.uri().query().unwrap_or_default();
            let variables = operation.template.values(&segments, |index, raw| {
                operation.parameters.accepts_path_value(schemas, index, raw)
            });
            operation_request.url_violations = operation
                .parameters
                .check_url(schemas, ctx, &variables, query);
            operation_request.has_valid_headers = operation
                .parameters
                .check_headers(schemas, ctx, req.headers())
                .is_empty();
        }
        Some(operation_request)
    }

    fn check_parameters(
        &self,
        ctx: &Exchange,
        operation_request: &OperationRequest,
        headers: &HeaderMap,
    ) -> Result<(), Error> {
        let mut violations = operation_request.url_violations.clone();
        if !operation_request.has_valid_headers {
            // Authentication may have added a required header since, such as the consumer's name.
            let parameters = &self.api.operations[operation_request.index].parameters;
            violations.extend(parameters.check_headers(&self.api.schemas, ctx, headers));
        }
        if violations.is_empty() {
            return Ok(());
        }
        Err(rejection(ErrorKind::BadRequest, &violations))
    }

    async fn check_body(&self, operation_request: &OperationRequest) -> Result<(), Error> {
        let Some((rules, check)) = self.api.operations[operation_request.index]
            .body
            .as_ref()
            .zip(operation_request.body.as_ref())
        else {
            return Ok(());
        };
        let Some((content, bytes)) = rules.receive(check).await.map_err(with_body_violation)?
        else {
            return Ok(());
        };
        if bytes.len() <= CheckQueue::MAX_INLINE_BYTES {
            return rules.check(&self.api.schemas, content, &bytes);
        }
        let api = self.api.clone();
        let rules = rules.clone();
        self.node
            .offload(bytes.len(), move || {
                rules.check(&api.schemas, content, &bytes)
            })
            .await
    }

    /// Counts a violation. Returns it if it is enforced, and logs it otherwise.
    fn report(&self, ctx: &Exchange, operation: Option<&str>, error: Error) -> Result<(), Error> {
        if matches!(
            error.kind(),
            ErrorKind::ClientClosed | ErrorKind::RequestTimeout
        ) {
            return Err(error);
        }
        if !ctx.is_shadow() {
            self.violations.add(1);
        }
        if self.config.enforce {
            return Err(error);
        }
        ctx.record_denial(error.detail().to_owned());
        if let Some(suppressed) = self.log_limit.admit() {
            let namespace = ctx.namespace();
            tracing::warn!(
                exchange.id = ctx.id(),
                namespace = namespace.as_deref(),
                operation,
                error.detail = error.detail(),
                suppressed,
                "request violates the OpenAPI document"
            );
        }
        Ok(())
    }
}

/// The statuses with which an instance rejects requests for known operations.
fn rejection_statuses(config: &OpenApiConfig) -> Vec<StatusCode> {
    let mut kinds = Vec::new();
    if config.enforce && !config.validate.is_empty() {
        kinds.push(ErrorKind::BadRequest);
    }
    if config.enforce && config.validate.contains(&RequestPart::Body) {
        kinds.extend([
            ErrorKind::BodyTooLarge,
            ErrorKind::UnsupportedMediaType,
            ErrorKind::InvalidBody,
        ]);
    }
    kinds.into_iter().map(ErrorKind::status).collect()
}

/// Whether `other_path` may belong to a different route than the request's path. An application that
/// treats both paths alike would then be reachable without that route's plugins.
fn leads_to_another_route(ctx: &Exchange, req: &Request, other_path: &str) -> bool {
    let Some(current) = ctx.route() else {
        return false;
    };
    // There is no lookup if a module has selected the plugin's service.
    let Some(routes) = ctx.vars().get::<RouteLookup>().cloned() else {
        return true;
    };
    let other = routes.find(ctx, req, req.method(), other_path);
    other.is_some_and(|other| other.route != current.name)
}

/// A browser's preflight has no body, so imitating one must not exempt a body from validation.
fn is_preflight(req: &Request) -> bool {
    let headers = req.headers();
    req.method() == Method::OPTIONS
        && headers.contains_key(header::ACCESS_CONTROL_REQUEST_METHOD)
        && !body::has_request_body(req)
}

fn unknown_operation(allowed_methods: &str) -> Error {
    match HeaderValue::from_str(allowed_methods) {
        Ok(allow) if !allow.is_empty() => {
            Error::new(ErrorKind::MethodNotAllowed).with_header(header::ALLOW, allow)
        }
        _ => Error::new(ErrorKind::NoRoute)
            .with_detail("the OpenAPI document has no operation at this path"),
    }
}

/// Responds in place of the service, after the later entries.
async fn respond(
    req: Request,
    next: Next,
    create: impl Fn(&Exchange) -> Response + Clone + Send + Sync + 'static,
) -> Flow<Response> {
    let service = Pipeline::handler(move |ctx: Exchange| std::future::ready(create(&ctx)));
    Ok(next.with_final_service(service).run(req).await?)
}
