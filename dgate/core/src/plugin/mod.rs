//! Native plugins. A plugin is a type with a name, a typed configuration and one or more hooks,
//! written as `async fn`s in an `impl` with `#[dgate::plugin]`.
//!
//! ```
//! use dgate_core::{BoxError, Exchange, Flow, Plugin, Request, Setup, plugin};
//!
//! #[derive(Clone, serde::Deserialize, schemars::JsonSchema)]
//! #[serde(deny_unknown_fields)]
//! pub struct TagConfig {
//!     /// The value of `X-Tag` on every request.
//!     tag: String,
//! }
//!
//! pub struct Tag(http::HeaderValue);
//!
//! #[plugin]
//! impl Plugin for Tag {
//!     const NAME: &'static str = "tag";
//!     type Config = TagConfig;
//!     fn new(config: TagConfig, _: &Setup) -> Result<Self, BoxError> {
//!         Ok(Self(config.tag.parse()?))
//!     }
//!     async fn request_modifier(&self, _ctx: &Exchange, mut req: Request) -> Flow<Request> {
//!         req.headers_mut().insert("x-tag", self.0.clone());
//!         Ok(req)
//!     }
//! }
//! assert_eq!(Tag::HOOKS.names().collect::<Vec<_>>(), ["request_modifier"]);
//! ```

mod behavior;
pub(crate) mod binding;
mod budget;
mod cache_role;
pub(crate) mod config_copy;
pub(crate) mod cost_hook;
pub(crate) mod credentials;
mod file;
pub(crate) mod layer_host;
mod placement;
pub(crate) mod records;
pub(crate) mod role;
mod route_lookup;
mod secret_key;
pub(crate) mod sensitive;
pub(crate) mod setup;
mod standalone;
mod timed;
mod url;

pub use crate::hook::Position;
pub use behavior::Behavior;
pub use budget::{BudgetAccount, BudgetBalance, BudgetHolder, BudgetTerms, BudgetView};
pub use cache_role::CacheRole;
pub use cost_hook::CostHook;
pub use file::WatchedFile;
pub use placement::Placement;
pub use records::{Record, RecordEvent, Records, Subscription};
pub use role::{AuthenticationObserver, CredentialMatch, CredentialMatcher, Effect};
pub use role::{Fact, GroupRule, Login};
pub use route_lookup::{RouteContract, RouteLookup};
pub use secret_key::SecretKey;
pub use sensitive::{Sensitive, reject_secret_reference};
pub use setup::{ServiceRef, Setup};
pub use standalone::new;
pub use url::{HttpUrl, HttpUrlError};

use crate::body::{BoxError, Request, Response};
use crate::error::{Error, ErrorKind};
use crate::exchange::Exchange;
use crate::hook::module_layer::ModuleLayer;
use crate::hook::request_handler::HandlerLayer;
use crate::hook::{Completion, Flow, Guard, HookSet, Hooks};
use crate::pipeline::next::Neighbors;
use crate::pipeline::{Next, Pipeline, PipelineLayer};
use crate::target::Target;
use async_trait::async_trait;
use config_copy::ConfigCopier;
use futures_util::future::BoxFuture;
use http::request::Parts;
use schemars::JsonSchema;
use serde::de::DeserializeOwned;
use std::future::Future;
use std::sync::Arc;
use tower_layer::Layer;

/// A native plugin. Put `#[dgate::plugin]` on the `impl`: it sets [`Plugin::HOOKS`] from the
/// methods.
pub trait Plugin: Sized + Send + Sync + 'static {
    /// The name that identifies the plugin in the configuration, in lowercase with hyphens.
    const NAME: &'static str;
    /// The implemented hooks. Set by `#[dgate::plugin]`.
    // Without a default, the compiler would advise writing this constant by hand.
    const HOOKS: HookSet = panic!("add `#[dgate::plugin]` above this plugin's `impl Plugin for …`");
    /// Whether the plugin needs the consumers of its namespace in
    /// [`RouteInfo::consumers`](crate::exchange::RouteInfo::consumers).
    const CONSUMERS: bool = false;
    /// Whether at most one instance of this plugin runs for each request.
    ///
    /// If several instances apply, the most specific one wins (route, then service, namespace and
    /// global). It runs before all other plugins, regardless of the configured order.
    const EXCLUSIVE: bool = false;
    /// Where `dgate plugin add` and the dashboard list a new entry of this plugin.
    const PLACEMENT: Placement = Placement::Ordinary;
    /// Whether the plugin's `request_handler` relies on [`Next`] to produce the response. A route
    /// that has only such handlers fails validation.
    const PASSES_ON: bool = false;
    /// How the plugin affects a `cache` on the same route. The default is always safe. A more
    /// specific role lets cached responses survive more configuration changes and serve more
    /// requests.
    const CACHE_ROLE: CacheRole = CacheRole::Unknown;
    /// Set to `true` if the plugin's `request_handler` never performs authentication, so that a
    /// cache can respond without calling it.
    const NEVER_AUTHENTICATES: bool = false;
    /// Where the `request_handler` runs on a configured route. By default, a cache, and a handler
    /// that [never authenticates](Self::NEVER_AUTHENTICATES), run last, and other handlers are
    /// [undeclared](Position::Undeclared).
    const POSITION: Position =
        if Self::NEVER_AUTHENTICATES || matches!(Self::CACHE_ROLE, CacheRole::Stores) {
            Position::Last
        } else {
            Position::Undeclared
        };
    /// The plugin's configuration type, or `()` if it has no settings. Add
    /// `#[serde(deny_unknown_fields)]` to the type. Its field documentation appears in the manual.
    /// Derive `Clone`, so that each gateway can create its own instance for a [layer](new).
    type Config: DeserializeOwned + JsonSchema;

    /// Creates a plugin instance for one entry in the configuration. Returning an error rejects the
    /// whole configuration change. Use a [`FieldError`] to identify the invalid field.
    fn new(config: Self::Config, setup: &Setup) -> Result<Self, BoxError>;

    /// Returns a function that copies `config`, if its type is `Clone + Send + Sync`.
    // Only `#[dgate::plugin]` implements this method, and only `plugin::new` calls it.
    #[doc(hidden)]
    fn config_copier(_config: &Self::Config) -> Option<ConfigCopier<Self::Config>> {
        None
    }

    /// Returns the values in `config` as text, if its type is `Debug`.
    // Only `#[dgate::plugin]` implements this method, and only `plugin::new` calls it.
    #[doc(hidden)]
    fn config_text(_config: &Self::Config) -> Option<String> {
        None
    }

    /// The name of a consumer that the plugin needs. A configuration without this consumer is
    /// rejected.
    fn consumer(&self) -> Option<&str> {
        None
    }

    /// Checks a request synchronously, without allocating a future, and may modify or reject it. If
    /// the plugin also implements `request_modifier`, that hook runs only when this method returns
    /// [`Guard::Undecided`].
    fn guard(&self, _ctx: &Exchange, _req: &mut Request) -> Flow<Guard> {
        Ok(Guard::Undecided)
    }
    /// Selects the target for each upstream attempt. See [`Hooks::fetch_upstream`].
    fn fetch_upstream(
        &self,
        _ctx: &Exchange,
        _head: &Parts,
    ) -> impl Future<Output = Flow<Option<Target>>> + Send {
        std::future::ready(Ok(None))
    }
    /// Responds to the request in place of an upstream. Add a third argument of type [`Next`] to
    /// pass requests on. See [`Hooks::request_handler`].
    fn request_handler(
        &self,
        _ctx: &Exchange,
        _req: Request,
    ) -> impl Future<Output = Flow<Response>> + Send {
        std::future::ready(Err(Error::new(ErrorKind::Internal)
            .with_cause("no request handler")
            .into()))
    }
    /// `#[dgate::plugin]` gives this name to a `request_handler` that takes a [`Next`].
    #[doc(hidden)]
    fn request_handler_with_next(
        &self,
        ctx: &Exchange,
        req: Request,
        _next: Next,
    ) -> impl Future<Output = Flow<Response>> + Send {
        self.request_handler(ctx, req)
    }
    /// Inspects or modifies the request before it is handled. See [`Hooks::request_modifier`].
    fn request_modifier(
        &self,
        _ctx: &Exchange,
        req: Request,
    ) -> impl Future<Output = Flow<Request>> + Send {
        std::future::ready(Ok(req))
    }
    /// Inspects or modifies the response before it is sent. See [`Hooks::response_modifier`].
    fn response_modifier(
        &self,
        _ctx: &Exchange,
        res: Response,
    ) -> impl Future<Output = Flow<Response>> + Send {
        std::future::ready(Ok(res))
    }
    /// Handles an error that prevented a response. See [`Hooks::error_handler`].
    fn error_handler(
        &self,
        _ctx: &Exchange,
        err: Error,
    ) -> impl Future<Output = Result<Response, Error>> + Send {
        std::future::ready(Err(err))
    }
    /// Runs after the response has ended. See [`Hooks::request_complete`].
    fn request_complete(
        &self,
        _ctx: &Exchange,
        _head: &Parts,
        _result: &Completion,
    ) -> impl Future<Output = Result<(), BoxError>> + Send {
        std::future::ready(Ok(()))
    }

    /// Returns a tower layer to place around the plugin's hooks. Use this to wrap an entire call.
    fn layer(&self) -> Option<PipelineLayer> {
        None
    }
}

/// An error in one field of a configuration, returned by [`Plugin::new`] for rules that a JSON
/// Schema cannot express.
///
/// ```
/// use dgate_core::FieldError;
/// let error = FieldError::new("/allow/0", "invalid network `10.0.0.0/99`");
/// assert_eq!(error.pointer(), "/allow/0");
/// assert_eq!(error.to_string(), "invalid network `10.0.0.0/99`");
/// ```
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{detail}")]
pub struct FieldError {
    pointer: String,
    detail: String,
}

impl FieldError {
    /// Creates an error for the configuration field at a JSON pointer (RFC 6901), such as `/field`
    /// or `/list/0`.
    pub fn new(pointer: impl Into<String>, detail: impl Into<String>) -> Self {
        Self {
            pointer: pointer.into(),
            detail: detail.into(),
        }
    }

    /// Returns the JSON pointer to the invalid field.
    pub fn pointer(&self) -> &str {
        &self.pointer
    }
}

/// Implements [`Hooks`] for a plugin.
struct PluginHooks<P>(P);

#[async_trait]
impl<P: Plugin> Hooks for PluginHooks<P> {
    fn points(&self) -> HookSet {
        P::HOOKS
    }
    fn name(&self) -> &str {
        P::NAME
    }
    fn never_authenticates(&self) -> bool {
        P::NEVER_AUTHENTICATES
    }
    fn handler_position(&self) -> Position {
        P::POSITION
    }
    fn guard(&self, ctx: &Exchange, req: &mut Request) -> Flow<Guard> {
        self.0.guard(ctx, req)
    }
    async fn fetch_upstream(&self, ctx: &Exchange, head: &Parts) -> Flow<Option<Target>> {
        self.0.fetch_upstream(ctx, head).await
    }
    async fn request_handler(&self, ctx: &Exchange, req: Request) -> Flow<Response> {
        self.0.request_handler(ctx, req).await
    }
    // The next three methods match the `#[async_trait]` expansion, but omit its wrapper future,
    // which would move the request or response an extra time.
    fn request_handler_with_next<'s, 'c, 'f>(
        &'s self,
        ctx: &'c Exchange,
        req: Request,
        next: Next,
    ) -> BoxFuture<'f, Flow<Response>>
    where
        's: 'f,
        'c: 'f,
        Self: 'f,
    {
        Box::pin(self.0.request_handler_with_next(ctx, req, next))
    }
    fn request_modifier<'s, 'c, 'f>(
        &'s self,
        ctx: &'c Exchange,
        req: Request,
    ) -> BoxFuture<'f, Flow<Request>>
    where
        's: 'f,
        'c: 'f,
        Self: 'f,
    {
        Box::pin(self.0.request_modifier(ctx, req))
    }
    fn response_modifier<'s, 'c, 'f>(
        &'s self,
        ctx: &'c Exchange,
        res: Response,
    ) -> BoxFuture<'f, Flow<Response>>
    where
        's: 'f,
        'c: 'f,
        Self: 'f,
    {
        Box::pin(self.0.response_modifier(ctx, res))
    }
    async fn error_handler(&self, ctx: &Exchange, err: Error) -> Result<Response, Error> {
        self.0.error_handler(ctx, err).await
    }
    async fn request_complete(
        &self,
        ctx: &Exchange,
        head: &Parts,
        result: &Completion,
    ) -> Result<(), BoxError> {
        self.0.request_complete(ctx, head, result).await
    }
}

/// A configured plugin instance, consisting of its hooks and an optional tower layer.
#[derive(Clone)]
pub struct PluginInstance {
    /// The plugin's hooks.
    pub hooks: Arc<dyn Hooks>,
    /// The tower layer that wraps the plugin's hooks, if any.
    pub layer: Option<PipelineLayer>,
    /// The name of a consumer that the plugin needs.
    pub consumer: Option<Arc<str>>,
}

impl PluginInstance {
    /// Converts a plugin instance to its type-erased form.
    pub fn new<P: Plugin>(plugin: P) -> Self {
        let layer = plugin.layer();
        let consumer = plugin.consumer().map(Into::into);
        Self {
            hooks: Arc::new(PluginHooks(plugin)),
            layer,
            consumer,
        }
    }
}

/// Adds the plugin to a pipeline. Its own layer is outside its hooks.
impl Layer<Pipeline> for PluginInstance {
    type Service = Pipeline;
    fn layer(&self, inner: Pipeline) -> Pipeline {
        self.with_own_layer(self.hooks_layer().with_handler(inner))
    }
}

// Used by `dgate-snapshot`, which places the request handler separately.
#[doc(hidden)]
impl PluginInstance {
    /// Applies the plugin's own layer, and its hooks except the request handler.
    pub fn without_handler(&self, inner: Pipeline) -> Pipeline {
        self.with_own_layer(self.hooks_layer().layer(inner))
    }

    /// Returns the layer that runs the request handler.
    pub fn handler_layer(&self, neighbors: Neighbors) -> HandlerLayer {
        self.hooks_layer().handler_layer(neighbors)
    }
}

impl PluginInstance {
    fn hooks_layer(&self) -> ModuleLayer {
        ModuleLayer::from_plugin(self.hooks.clone())
    }

    fn with_own_layer(&self, inner: Pipeline) -> Pipeline {
        match &self.layer {
            Some(plugin_layer) => timed::around(plugin_layer, self.hooks.name(), inner),
            None => inner,
        }
    }
}
