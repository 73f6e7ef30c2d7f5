//! Describes an Admin API endpoint: its handler, the role that it needs, and its responses. The
//! macro [`operations`] turns each entry of the [table](crate::endpoints) into an [`Operation`] for
//! the router and the OpenAPI document.

use super::Shared;
use super::problem::ApiError;
use axum::extract::Request;
use axum::response::Response;
use dgate_api::Endpoint;
use futures_util::future::BoxFuture;
use http::Method;
use schemars::{JsonSchema, Schema, SchemaGenerator};

/// The access that an endpoint requires.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Access {
    /// Any client, even from IP addresses outside `admin.allow`.
    Public,
    /// An authenticated caller.
    Read,
    /// An authenticated caller. The request is audited, and `admin.watch_only` rejects it.
    Write,
}

/// The roles that may use an endpoint. In addition, writes require at least the `editor` role, and
/// a `namespace` query parameter requires a grant for that namespace.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum RoleRule {
    /// Any caller, because the endpoint exposes no namespaced data.
    Anyone,
    /// Callers with a grant for the namespace in the path.
    InPath,
    /// Any caller. The handler restricts reads and writes to the [`Caller`](super::auth::Caller)'s
    /// grants.
    Filtered,
    /// Callers with a grant for all namespaces.
    AllNamespaces,
    /// Callers with the `admin` role.
    Admins,
}

/// The requests to an endpoint that a `data` grant applies to. The [`RoleRule`] still applies.
#[derive(Clone, Copy)]
pub(super) enum DataAccess {
    Never,
    /// Requests whose `{kind}` is consumers or documents.
    ByKind,
    /// Requests whose query selects one consumer.
    ByConsumer,
    Always,
}

/// What the router checks before it calls a handler.
#[derive(Clone, Copy)]
pub(super) struct EndpointRules {
    pub(super) access: Access,
    pub(super) rule: RoleRule,
    pub(super) data_access: DataAccess,
    /// Whether `dry_run=true` turns the write into a read. Other writes reject the flag.
    pub(super) has_dry_run: bool,
    /// Whether the handler of a write applies `If-Match` and `If-None-Match`. Other writes reject
    /// these headers.
    pub(super) supports_preconditions: bool,
    /// Whether a node that has no state yet rejects the request.
    pub(super) needs_state: bool,
    /// Whether a write acts only on this node, and therefore works without a quorum.
    pub(super) is_node_local: bool,
    pub(super) has_body: bool,
}

impl EndpointRules {
    pub(super) fn new(access: Access, rule: RoleRule) -> Self {
        Self {
            access,
            rule,
            data_access: DataAccess::Never,
            has_dry_run: false,
            supports_preconditions: false,
            needs_state: true,
            is_node_local: false,
            has_body: false,
        }
    }
}

/// A type-erased function that parses and handles a request.
pub(super) type Handler =
    fn(Shared, Request, EndpointRules) -> BoxFuture<'static, Result<Response, ApiError>>;

/// Generates the schema of a Rust type.
pub(super) type GenerateSchema = fn(&mut SchemaGenerator) -> Schema;

/// The body of a request or a response.
#[derive(Clone, Copy)]
pub(super) enum Content {
    Empty,
    Json(BodySchema),
    JsonOrYaml(BodySchema),
    MergePatch,
    /// Server-sent events whose data has this schema.
    Events(BodySchema),
    /// Text or bytes of this media type.
    Other(&'static str),
}

/// The schema of a body.
#[derive(Clone, Copy)]
pub(super) enum BodySchema {
    /// A Rust type, usually from `dgate_api::messages`.
    Typed(GenerateSchema),
    /// A schema defined in `openapi/schemas.rs`, for JSON that the control plane reads or writes.
    Named(&'static str),
    /// A resource of the kind in the path.
    Resource,
    Object,
    PageOf(&'static BodySchema),
    /// A page of log lines, with the period that it covers.
    LogPage,
}

pub(super) fn typed<T: JsonSchema>() -> BodySchema {
    BodySchema::Typed(SchemaGenerator::subschema_for::<T>)
}

/// An endpoint's route, access rules, handler and OpenAPI metadata.
pub(super) struct Operation {
    pub(super) name: &'static str,
    /// The OpenAPI document leaves out an operation without a summary.
    pub(super) summary: &'static str,
    pub(super) method: Method,
    /// Whether the handler accepts every HTTP method.
    pub(super) any_method: bool,
    pub(super) path: &'static str,
    /// Other spellings of the first segment below `/api/v1`.
    pub(super) aliases: &'static [&'static str],
    pub(super) rules: EndpointRules,
    pub(super) handler: Handler,
    pub(super) query: GenerateSchema,
    pub(super) body: Content,
    pub(super) responses: Vec<(u16, Content)>,
    /// The error status codes, if they differ from the defaults for the access level.
    pub(super) errors: Option<&'static [u16]>,
}

impl Operation {
    pub(super) fn new<Q: JsonSchema>(
        endpoint: Endpoint<Q>,
        rules: EndpointRules,
        handler: Handler,
    ) -> Self {
        Self {
            name: endpoint.name,
            summary: endpoint.summary,
            method: endpoint.method,
            any_method: false,
            path: endpoint.path,
            aliases: &[],
            rules,
            handler,
            query: Q::json_schema,
            body: Content::Empty,
            responses: Vec::new(),
            errors: None,
        }
    }

    pub(super) fn with_request_body(mut self, body: Content) -> Self {
        self.body = body;
        self.rules.has_body = true;
        self
    }

    /// Adds a response, or another media type for a status.
    pub(super) fn with_response(mut self, status: u16, content: Content) -> Self {
        self.responses.push((status, content));
        self
    }

    pub(super) fn fails_with(mut self, statuses: &'static [u16]) -> Self {
        self.errors = Some(statuses);
        self
    }

    pub(super) fn with_aliases(mut self, aliases: &'static [&'static str]) -> Self {
        self.aliases = aliases;
        self
    }

    pub(super) fn with_any_method(mut self) -> Self {
        self.any_method = true;
        self.rules.has_body = true;
        self
    }

    pub(super) fn for_data(mut self, access: DataAccess) -> Self {
        self.rules.data_access = access;
        self
    }

    pub(super) fn with_dry_run(mut self) -> Self {
        self.rules.has_dry_run = true;
        self
    }

    pub(super) fn with_preconditions(mut self) -> Self {
        self.rules.supports_preconditions = true;
        self
    }

    pub(super) fn node_local(mut self) -> Self {
        self.rules.is_node_local = true;
        self
    }

    pub(super) fn without_state(mut self) -> Self {
        self.rules.needs_state = false;
        self
    }
}

/// Generates the `operations()` function from a table of endpoints. The compiler checks each
/// entry's query, body and response types against its handler.
macro_rules! operations {
    ($(
        $name:ident $(if $feature:literal)? = $access:ident($rule:ident),
        $($handler:ident)::+($($body:ty)?) $(-> $response:ty)? $({ $($more:tt)* })?;
    )*) => {
        /// All endpoints.
        #[allow(clippy::vec_init_then_push, reason = "some entries depend on features")]
        pub(super) fn operations() -> Vec<Operation> {
            let mut all = Vec::new();
            $(
                $(#[cfg(feature = $feature)])?
                {
                    let handler: Handler = |shared, request, rules| Box::pin(async move {
                        let endpoint = dgate_api::endpoints::$name;
                        let call = Call::<_ $(, $body)?>::read(endpoint, shared, request, rules).await?;
                        let response = $($handler)::+(call).await?;
                        $(let response = json_response::<$response>(&response);)?
                        ApiResult::Ok(response)
                    });
                    let rules = EndpointRules::new(Access::$access, RoleRule::$rule);
                    let operation = Operation::new(dgate_api::endpoints::$name, rules, handler)
                        $(.with_request_body(Content::Json(typed::<$body>())))?
                        $(.with_response(200, Content::Json(typed::<$response>())))?
                        $($($more)*)?;
                    all.push(operation);
                }
            )*
            all
        }
    };
}
pub(super) use operations;
