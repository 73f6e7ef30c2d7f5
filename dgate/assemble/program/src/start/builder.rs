//! The gateway builder, used both by applications that embed DGate and by the `dgate` binary.

use super::overrides::{Call, Overrides, apply_access_log};
use super::route_match::RouteMatch;
use super::signals::ShutdownFuture;
use super::streams::{self, CustomStream};
use super::{run_on_detached_thread, warn_developer};
use crate::gateway::{Built, DGate};
use crate::start::open_storage;
use dgate_control::{Control, StreamPorts};
use dgate_core::factory::{Factory, Mode};
use dgate_core::internal::gateway::GatewayContext;
use dgate_core::internal::pipeline::AwaitedLists;
use dgate_core::internal::plugin::{authentication_behind_cache, bind_layers};
use dgate_core::layer::RetryConfig;
use dgate_core::pipeline::CompatibleService;
use dgate_core::units::Duration;
use dgate_core::{Pipeline, PipelineLayer, Plugin, Registry, Upstream};
use dgate_gateway::{DeclaredBundle, Gateway, Settings, apply_file_resources};
use dgate_ledger::Ledger;
use dgate_model::StartError;
use dgate_model::config::settings::ServerSettings;
use dgate_model::config::{self, Config, ConfigError, Environment, Files, Limit, Loaded, Node};
use dgate_model::input::DiagnosticKind;
use dgate_server::{self as server, Listen};
use dgate_snapshot::extractors::with_original_uri;
use dgate_snapshot::{Compiler, Globals};
use futures_util::FutureExt;
use std::any::Any;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tower_layer::Layer;

const LOG_TARGET: &str = "dgate::start::builder";

/// The shortest wait for the storage in a takeover. A cluster node hands over its tasks first.
const TAKEOVER_LOCK_TIMEOUT: Duration = Duration::from_secs(60);

/// Configuration sections that take effect only with `run`.
const RUN_ONLY_SECTIONS: [&str; 8] = [
    "admin",
    "backups",
    "log",
    "proxy.listen",
    "proxy.streams",
    "proxy.tls.acme",
    "proxy.tls.listen",
    "telemetry",
];

/// Builds a [`DGate`]. The first layer added is the outermost. All layers are outside the router.
#[must_use = "a builder does nothing until `.build()`, `.serve(…)`, `.start()`, `.run()` or `.cli()`"]
#[derive(Clone, Default)]
pub struct Builder {
    layers: Vec<PipelineLayer>,
    upstream_layers: Vec<PipelineLayer>,
    pub(super) listeners: Vec<Listener>,
    pub(super) shutdown: Option<ShutdownFuture>,
    routes: Vec<(RouteMatch, RouteTarget)>,
    /// The default for routes that do not call `RouteMatch::global_plugins`.
    has_global_plugins: Option<bool>,
    /// Streams defined in code that have not yet been added to the declared resources.
    pub(super) streams: Vec<CustomStream>,
    registry: Registry,
    /// Whether any plugin is created by an application-supplied factory, which may need the
    /// application's runtime to make progress.
    has_factories: bool,
    pub(super) config: Option<Config>,
    resources: Option<Node>,
    files: Files,
    pub(super) source: Option<PathBuf>,
    /// The folder for relative paths in the configuration.
    pub(super) base_dir: PathBuf,
    pub(super) file: Option<ConfigFile>,
    /// Whether the gateway will open listeners, unlike that of `build` or of a check.
    pub(super) is_started_by_run: bool,
    pub(super) call: Call,
    #[cfg(feature = "cli")]
    pub(super) demo: bool,
    /// Whether a file without `storage` has storage, as it does for the `serve` command.
    #[cfg(feature = "cli")]
    pub(crate) stores_by_default: bool,
    #[cfg(feature = "cli")]
    pub(super) site: Option<super::site::Flags>,
    #[cfg(all(feature = "cli", feature = "js"))]
    engine: Option<dgate_js::Engine>,
    #[cfg(all(feature = "cli", feature = "js"))]
    pub(crate) isolation: Option<Isolation>,
    pub(super) start_kind: StartKind,
    /// The address at which the Admin API will listen, if it has no authentication.
    pub(crate) open_admin: Option<std::net::SocketAddr>,
    /// Whether the caller audits the gateway itself, and never serves it.
    pub(crate) allows_bypasses: bool,
    /// Whether the caller reports the outdated values itself, and never serves the gateway.
    pub(crate) allows_outdated_values: bool,
    /// Whether the caller checks the complete configuration of a gateway without a cluster.
    pub(crate) checks_only_node: bool,
    /// Whether the gateway is a trial, whose queues need no storage.
    pub(crate) is_temporary: bool,
    /// Retains the modules that a rehearsal has compiled.
    #[cfg(feature = "js")]
    pub(super) rehearsed_engine: Option<dgate_js::Engine>,
    #[cfg(feature = "admin")]
    pub(super) admin: Option<crate::admin::Admin>,
}

/// What separates the gateway of a project's test from the network.
#[cfg(all(feature = "cli", feature = "js"))]
#[derive(Clone)]
pub(crate) struct Isolation {
    /// Replaces the network and the log of the modules.
    pub(crate) environment: Arc<dyn dgate_js::HostEnvironment>,
    /// Applies to services and native plugins.
    pub(crate) filter: dgate_core::internal::upstream::ConnectionFilter,
}

/// The part that a startup plays in `dgate reload --replace`.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum StartKind {
    /// No process is being replaced.
    #[default]
    Ordinary,
    /// A trial on a scratch copy of the storage. Any fault fails it, because the old process can
    /// still continue.
    Rehearsal,
    /// The startup after a rehearsal. The old process is shutting down, so this one must serve.
    Takeover,
}

/// A control plane that serves the stored and the declared resources.
pub(super) struct OpenedControl {
    pub(super) control: Control,
    /// The stacks of the routes defined in code, by name.
    route_stacks: Vec<(String, Pipeline)>,
}

/// Where to load the configuration from.
#[derive(Clone)]
pub(super) enum ConfigFile {
    Named(PathBuf),
    /// The arguments of [`Builder::config_yaml`].
    Embedded {
        yaml: String,
        variables: Vec<(String, String)>,
    },
    /// The file is searched for in the default locations, as in `dgate serve`.
    Searched,
    /// A named or searched file, with the command line's defaults: storage, and the values that are
    /// keyed by JSON pointer.
    WithDefaults(Option<PathBuf>, Vec<(&'static str, serde_json::Value)>),
    /// Another source, with what the application has set in code.
    #[cfg(feature = "cli")]
    WithOverrides(Box<ConfigFile>, Box<Overrides>),
}

impl ConfigFile {
    pub(super) fn is_on_disk(&self) -> bool {
        !matches!(self, Self::Embedded { .. })
    }

    pub(super) fn load(&self) -> Result<Loaded, ConfigError> {
        let environment = Environment::from_env();
        match self {
            Self::Named(path) => config::load_for_application(Some(path), &environment),
            Self::Embedded { yaml, variables } => {
                let name = Path::new("config_yaml");
                let tree = config::parse(yaml, config::Format::Yaml)
                    .map_err(|errors| ConfigError::invalid(Some(name), errors))?;
                let variables = Environment::from_iter(variables.clone());
                let mut loaded = config::check_for_application(name, tree, &variables)?;
                loaded.source = None;
                Ok(loaded)
            }
            Self::Searched => config::load_for_application(None, &environment),
            Self::WithDefaults(path, defaults) => {
                config::load_with_defaults(path.as_deref(), &environment, Path::new(""), defaults)
            }
            #[cfg(feature = "cli")]
            Self::WithOverrides(file, overrides) => {
                let mut loaded = file.load()?;
                overrides.apply(&mut loaded)?;
                Ok(loaded)
            }
        }
    }

    /// Turns storage on for a file on disk that does not mention it.
    #[cfg(feature = "cli")]
    pub(super) fn with_default_storage(self) -> Self {
        match self {
            Self::Named(path) => Self::WithDefaults(Some(path), Vec::new()),
            Self::Searched => Self::WithDefaults(None, Vec::new()),
            other => other,
        }
    }

    /// Pins a searched file to the path where it was found, so that later loads skip the search.
    #[cfg(feature = "cli")]
    pub(super) fn pinned_to(self, source: Option<PathBuf>) -> Self {
        match (self, source) {
            (Self::Searched, Some(source)) => Self::Named(source),
            (Self::WithDefaults(None, defaults), source) => Self::WithDefaults(source, defaults),
            (Self::WithOverrides(file, overrides), source) => {
                Self::WithOverrides(file.pinned_to(source).into(), overrides)
            }
            (other, _) => other,
        }
    }
}

/// A listener defined in code.
#[derive(Clone)]
pub(super) enum Listener {
    Plain(String),
    Stream(String),
    #[cfg(feature = "tls")]
    Tls(String, Arc<rustls::ServerConfig>),
}

/// The handler for a route defined in code.
#[derive(Clone)]
enum RouteTarget {
    /// Forwards to a URL. Created when the configuration is known.
    Proxy(String),
    Stack(Pipeline),
}

impl RouteTarget {
    fn pipeline(self, compiler: &Compiler, layers: &[PipelineLayer]) -> Result<Pipeline, String> {
        match self {
            Self::Stack(stack) => Ok(stack),
            Self::Proxy(url) => {
                let mut upstream = Upstream::builder()
                    .endpoint(url)
                    .resolver(compiler.resolvers.clone())
                    .retry(RetryConfig::default());
                for layer in layers {
                    upstream = upstream.layer(layer.clone());
                }
                if let Some(via) = &compiler.globals().via {
                    upstream = upstream.via(via.clone());
                }
                upstream
                    .build()
                    .map(Upstream::pipeline)
                    .map_err(|e| e.to_string())
            }
        }
    }
}

impl DGate {
    /// Creates a gateway builder.
    pub fn builder() -> Builder {
        Builder::default()
    }
}

impl Builder {
    /// Adds a layer around the router. A tower layer sees inner errors as responses. Hooks, modules
    /// and plugins receive them in their error handler, and their response modifier is skipped.
    ///
    /// `dgate::layer::trace()` is always included, so adding it has no effect.
    pub fn layer<L>(mut self, layer: L) -> Self
    where
        L: Layer<Pipeline> + Send + Sync + 'static,
        L::Service: CompatibleService,
    {
        self.layers.push(PipelineLayer::new(layer));
        self
    }

    /// Adds a layer around each upstream attempt, for both configured services and [`Self::proxy`]
    /// routes. See [`UpstreamBuilder::layer`](dgate_core::upstream::UpstreamBuilder::layer).
    pub fn upstream_layer<L>(mut self, layer: L) -> Self
    where
        L: Layer<Pipeline> + Send + Sync + 'static,
        L::Service: CompatibleService,
    {
        self.upstream_layers.push(PipelineLayer::new(layer));
        self
    }

    /// Adds a listener for plain HTTP: `127.0.0.1:8080`, or `unix:PATH`.
    pub fn listen(mut self, address: impl AsRef<str>) -> Self {
        self.listeners
            .push(Listener::Plain(address.as_ref().to_owned()));
        self
    }

    /// Adds an HTTPS listener that uses the given `tls` configuration and ignores per-domain
    /// certificates. To enable HTTP/2, list `h2` and `http/1.1` in `alpn_protocols`.
    #[cfg(feature = "tls")]
    pub fn listen_tls(mut self, address: impl AsRef<str>, tls: Arc<rustls::ServerConfig>) -> Self {
        self.listeners
            .push(Listener::Tls(address.as_ref().to_owned(), tls));
        self
    }

    /// Listens on a fixed port, and forwards each TCP connection to a `tcp://` URL.
    ///
    /// This declares a stream and a service named `port-PORT` in the `default` namespace, as if
    /// they were in the configuration file.
    ///
    /// ```no_run
    /// # use dgate_program as dgate;
    /// # async fn run() -> dgate::Result<()> {
    /// let builder = dgate::DGate::builder().stream("0.0.0.0:5432", "tcp://10.0.0.5:5432");
    /// builder.serve("0.0.0.0:8080").await
    /// # }
    /// ```
    pub fn stream(mut self, address: impl AsRef<str>, url: impl Into<String>) -> Self {
        let address = address.as_ref().to_owned();
        self.streams.extend(CustomStream::new(&address, url.into()));
        self.listeners.push(Listener::Stream(address));
        self
    }

    /// Returns the ports on which streams can be reached, if the listeners are known.
    fn stream_ports(&self, config: &Config) -> Result<Option<StreamPorts>, StartError> {
        let tls = config.proxy.tls.iter().flat_map(|tls| &tls.listen);
        let plain = config.proxy.streams.listen.iter();
        let mut ports = StreamPorts {
            plain: plain.map(|address| address.port()).collect(),
            tls: tls.map(|address| address.port()).collect(),
        };
        for listener in &self.listeners {
            if let Listener::Stream(address) = listener {
                ports.plain.insert(streams::port(address)?);
            }
        }
        Ok(self.has_listeners().then_some(ports))
    }

    /// Whether the configuration determines the listeners. An application that only calls `build`
    /// may open its own.
    fn has_listeners(&self) -> bool {
        self.is_started_by_run || self.source.is_some()
    }

    pub(crate) fn custom_listeners(&self) -> Result<Vec<Listen>, StartError> {
        let parse = |listener: &Listener| match listener {
            Listener::Plain(address) => Listen::parse(address),
            Listener::Stream(address) => Listen::parse(address).map(|plain| Listen {
                is_for_streams: true,
                ..plain
            }),
            #[cfg(feature = "tls")]
            Listener::Tls(address, tls) => Listen::parse(address).map(|plain| Listen {
                tls: Some(server::Tls::Fixed(tls.clone())),
                ..plain
            }),
        };
        self.listeners.iter().map(parse).collect()
    }

    /// The ports on which the gateway will serve HTTP and HTTPS. `None` if the system chooses one
    /// of them.
    fn http_ports(&self, config: &Config) -> Option<Vec<u16>> {
        let mut custom = self.custom_listeners().ok()?;
        custom.retain(|listen| !listen.is_for_streams);
        let tcp_listeners = custom
            .iter()
            .filter(|listen| listen.address.path().is_none());
        let mut ports: Vec<_> = tcp_listeners
            .map(|listen| listen.address.socket_addr().port())
            .collect();
        if self.is_started_by_run || self.source.is_some() && custom.is_empty() {
            let tls = config.proxy.tls.iter().flat_map(|tls| &tls.listen);
            let configured = config.proxy.listen.iter().chain(tls);
            let tcp_listeners = configured.filter(|address| address.path().is_none());
            ports.extend(tcp_listeners.map(|address| address.port()));
        }
        ports.sort_unstable();
        ports.dedup();
        (!ports.contains(&0)).then_some(ports)
    }

    /// Sets whether `proxy.plugins` and the `default` namespace's plugins apply to routes defined
    /// in code, as they do to configured routes. This affects routes added both before and after
    /// the call.
    ///
    /// They apply by default. Use [`RouteMatch::global_plugins`] to exempt only one route.
    ///
    /// ```
    /// # mod dgate { pub use dgate_core::{Exchange, Pipeline}; pub use dgate_program::*; }
    /// use dgate::{DGate, Exchange, Pipeline, RouteMatch};
    /// let health = Pipeline::handler(async |_: Exchange| "ok");
    /// let builder = DGate::builder()
    ///     .config_file("dgate.yaml")
    ///     .proxy("/**", "http://127.0.0.1:9000")
    ///     .route_matching(RouteMatch::path("/healthz").global_plugins(false), health);
    /// ```
    pub fn global_plugins(mut self, apply: bool) -> Self {
        self.has_global_plugins = Some(apply);
        self
    }

    /// Proxies requests for a path to an upstream, using a service's default retries and timeouts.
    pub fn proxy(mut self, path: &str, url: impl Into<String>) -> Self {
        self.routes
            .push((RouteMatch::path(path), RouteTarget::Proxy(url.into())));
        self
    }

    /// Routes requests for a path to your own pipeline, tower service or axum handler. The route
    /// belongs to the `default` namespace.
    pub fn route<S: CompatibleService>(self, path: &str, stack: S) -> Self {
        self.route_matching(RouteMatch::path(path), stack)
    }

    /// Like [`Self::route`], with the conditions, name and plugins of a [`RouteMatch`].
    pub fn route_matching<S: CompatibleService>(mut self, matching: RouteMatch, stack: S) -> Self {
        let stack = match (&stack as &dyn Any).downcast_ref::<Upstream>() {
            Some(upstream) => upstream.clone().pipeline(),
            None => with_original_uri(Pipeline::new(stack)),
        };
        self.routes.push((matching, RouteTarget::Stack(stack)));
        self
    }

    /// Registers a native plugin. Resources can then use it by name. It replaces a built-in plugin
    /// of the same name.
    pub fn plugin<P: Plugin>(mut self) -> Self {
        self.registry.add::<P>();
        self
    }

    /// Registers a native plugin that is created by `factory` instead of [`Plugin::new`], so that
    /// it can capture your application's state.
    ///
    /// `factory` is either `|config, setup| Ok(plugin)` or
    /// `|config, setup| async move { Ok(plugin) }`. The async form times out after 30 seconds. The
    /// factory runs for each configuration entry that uses the plugin, and an error rejects the
    /// configuration.
    pub fn plugin_with<P: Plugin, M: Mode>(mut self, factory: impl Factory<P, M>) -> Self {
        self.registry.add_with::<P, M>(factory);
        self.has_factories = true;
        self
    }

    /// Sets the configuration.
    pub(crate) fn config(mut self, config: Config) -> Self {
        self.config = Some(config);
        self
    }

    /// Reads the configuration and its resources from a file. The extension selects YAML, JSON or
    /// TOML.
    pub fn config_file(mut self, path: impl AsRef<Path>) -> Self {
        self.file = Some(ConfigFile::Named(path.as_ref().to_owned()));
        self
    }

    /// Reads the configuration and its resources from a YAML string, such as the result of
    /// `include_str!`.
    ///
    /// `variables` supplies the values for `${NAME}`; the process environment is not read. Relative
    /// paths start at the working directory. Errors are reported when the gateway is built.
    pub fn config_yaml(mut self, yaml: impl Into<String>, variables: &[(&str, &str)]) -> Self {
        self.file = Some(ConfigFile::Embedded {
            yaml: yaml.into(),
            variables: variables
                .iter()
                .map(|&(name, value)| (name.to_owned(), value.to_owned()))
                .collect(),
        });
        self
    }

    /// Makes [`Self::serve`] and `run` shut down gracefully when `signal` completes: every listener
    /// closes, and requests in flight get `proxy.shutdown_timeout` to finish.
    ///
    /// DGate then installs no signal handlers, so SIGTERM, SIGINT, SIGHUP and SIGCHLD are left to
    /// the application.
    pub fn with_graceful_shutdown(
        mut self,
        signal: impl Future<Output = ()> + Send + 'static,
    ) -> Self {
        self.shutdown = Some(signal.boxed().shared());
        self
    }

    /// Searches for the configuration file like `dgate serve`, unless the builder already has a
    /// configuration.
    pub fn find_config(mut self) -> Self {
        if self.config.is_none() {
            self.file.get_or_insert(ConfigFile::Searched);
        }
        self
    }

    /// Reads the configuration file, if there is one.
    pub(super) fn load(mut self) -> Result<Self, StartError> {
        match self.file.take() {
            Some(file) => Ok(self.loaded(file.load()?)),
            None => Ok(self),
        }
    }

    /// Reads the configuration and removes it from the builder.
    pub(super) fn take_config(&mut self) -> Result<Option<Loaded>, StartError> {
        if let Some(file) = self.file.take() {
            return Ok(Some(file.load()?));
        }
        Ok(self.config.take().map(|config| Loaded {
            resources: self
                .resources
                .take()
                .or_else(|| config.resources.as_ref().map(Node::from_json)),
            config,
            files: self.files.clone(),
            source: self.source.take(),
            base_dir: self.base_dir.clone(),
        }))
    }

    /// Moves the streams into the result, so that they are declared only once.
    pub(super) fn take_overrides(&mut self) -> Result<Overrides, StartError> {
        #[cfg(feature = "admin")]
        if let Some(admin) = &self.admin {
            admin.check()?;
        }
        Ok(Overrides {
            call: self.call,
            streams: std::mem::take(&mut self.streams),
            #[cfg(feature = "admin")]
            admin: self.admin.clone(),
        })
    }

    /// Returns the configuration to use when the application provides none.
    pub(super) fn default_config(&self) -> Loaded {
        let mut config = Config::default();
        // The Admin API stays disabled unless it is enabled in code.
        config.admin.listen = Limit::None;
        if !self.listeners.is_empty() {
            config.proxy.listen.clear();
        }
        Loaded {
            config,
            resources: None,
            files: Files::new(),
            source: None,
            base_dir: PathBuf::new(),
        }
    }

    /// Returns a new builder with only the registered plugins.
    #[cfg(feature = "cli")]
    pub(crate) fn only_plugins(&self) -> Self {
        Self {
            registry: self.registry.clone(),
            is_temporary: true,
            ..Self::default()
        }
    }

    /// Returns the registered plugins together with the built-in plugins.
    #[cfg(feature = "cli")]
    pub(crate) fn all_plugins(&self) -> Registry {
        let mut all = self.registry.clone();
        all.add_defaults(crate::built_in_plugins());
        all
    }

    /// Returns a new builder with only the plugins and routes, which are the parts that affect
    /// validation.
    #[cfg(feature = "cli")]
    pub(crate) fn for_check(&self) -> Self {
        Self {
            routes: self.routes.clone(),
            has_global_plugins: self.has_global_plugins,
            ..self.only_plugins()
        }
    }

    /// Returns a new builder with only the plugins, routes and layers.
    #[cfg(all(feature = "cli", feature = "js"))]
    pub(crate) fn for_dev(&self) -> Self {
        Self {
            layers: self.layers.clone(),
            upstream_layers: self.upstream_layers.clone(),
            ..self.for_check()
        }
    }

    /// Uses an already loaded configuration, keeping its source positions for error messages.
    // Public for DGate's own tests.
    #[doc(hidden)]
    pub fn loaded(mut self, loaded: Loaded) -> Self {
        self.config = Some(loaded.config);
        self.resources = loaded.resources;
        self.files = loaded.files;
        self.source = loaded.source;
        self.base_dir = loaded.base_dir;
        self
    }

    /// Sets the engine for modules.
    #[cfg(all(feature = "cli", feature = "js"))]
    pub(crate) fn engine(mut self, engine: dgate_js::Engine) -> Self {
        self.engine = Some(engine);
        self
    }

    /// Starts the Admin API with the gateway. What `admin` sets overrides the configuration's
    /// `admin` section, and the rest of that section applies.
    #[cfg(feature = "admin")]
    pub fn admin(mut self, admin: crate::admin::Admin) -> Self {
        self.admin = Some(admin);
        self
    }

    /// Validates the configuration and builds the gateway without opening any listeners. Scheduled
    /// module jobs run until the gateway is dropped.
    ///
    /// The result is a tower service. To open the listeners and the Admin API too, use `start`.
    ///
    /// # Errors
    /// Returns every error found in the configuration, resources and routes. A setting that only
    /// a running process can apply, such as `backups`, is an error too.
    pub async fn build(self) -> Result<DGate, StartError> {
        let has_listeners = !self.listeners.is_empty();
        #[cfg(feature = "admin")]
        let has_listeners = has_listeners || self.admin.is_some();
        if has_listeners {
            let detail = "`build()` opens nothing for `listen`, `listen_tls`, `stream` or `admin`: use `start()` or `serve(…)`";
            warn_developer("listeners are ignored", detail);
        }
        self.reject_process_options()?;
        let mut builder = self.load()?;
        let config = builder.config.get_or_insert_default();
        Call::Build.check(config, builder.source.as_deref())?;
        apply_access_log(config);
        #[cfg(feature = "admin")]
        let admin = config.admin.clone();
        #[cfg(feature = "admin")]
        let base_dir = builder.base_dir.clone();
        #[cfg(feature = "admin")]
        let source = builder.source.clone();
        let gateway = if builder.has_factories {
            builder.in_thread(Self::build_now).await
        } else {
            builder.build_now()
        }?;
        #[cfg(feature = "js")]
        gateway.control().run_schedules();
        Ok(DGate(Arc::new(Built {
            gateway,
            #[cfg(feature = "admin")]
            admin,
            #[cfg(feature = "admin")]
            base_dir,
            #[cfg(feature = "admin")]
            source,
        })))
    }

    /// Fails if the application has called a method that would have no effect with `build`.
    fn reject_process_options(&self) -> Result<(), ConfigError> {
        let options = [
            self.shutdown.is_some().then_some("with_graceful_shutdown"),
            #[cfg(feature = "cli")]
            self.site.is_some().then_some("site"),
            #[cfg(feature = "cli")]
            self.demo.then_some("demo"),
        ];
        let Some(method) = options.into_iter().flatten().next() else {
            return Ok(());
        };
        let detail = format!("`build()` cannot apply `{method}(…)`: use `run()` or `start()`");
        Err(ConfigError::at(None, "", detail))
    }

    /// Builds without blocking the caller's runtime.
    pub(super) async fn in_thread<T: Send + 'static>(
        self,
        step: fn(Self) -> Result<T, StartError>,
    ) -> Result<T, StartError> {
        let runtime = tokio::runtime::Handle::try_current().ok();
        let build = move || {
            let _entered = runtime.as_ref().map(|runtime| runtime.enter());
            step(self)
        };
        run_on_detached_thread("dgate-start", GatewayContext::current().bind(build)).await?
    }

    /// Builds the gateway on the current thread: loads the configuration, opens the storage,
    /// applies the declared resources and compiles the routes.
    pub(crate) fn build_now(mut self) -> Result<Gateway, StartError> {
        #[cfg(feature = "tls")]
        let _random = super::random::WarmUp::start();
        // `run` has created the context already, for the threads that it starts.
        let context = if self.is_started_by_run {
            GatewayContext::current()
        } else {
            GatewayContext::for_new_gateway()
        };
        let _entered = context.enter();
        #[cfg(all(feature = "cli", feature = "js"))]
        if let Some(isolation) = &self.isolation {
            dgate_core::internal::upstream::filter_connections(isolation.filter.clone());
        }
        // The first call sets the time.
        dgate_core::internal::metrics::gateway_created_at();
        self = self.load()?;
        let config = self.resolve_config();
        if let Some(max) = config.metrics.max_routes {
            dgate_core::metrics::set_max_routes(max as usize);
        }
        let settings = Settings::read(&config, &self.base_dir, self.source.as_deref())?;
        let stream_ports = self.stream_ports(&config)?;
        let mut storage = config.storage.clone();
        if let Some(storage) = &mut storage
            && self.start_kind == StartKind::Takeover
        {
            storage.lock_timeout = storage.lock_timeout.max(TAKEOVER_LOCK_TIMEOUT);
        }
        let ledger = open_storage(storage.as_ref(), &self.base_dir)?;
        let OpenedControl {
            control,
            route_stacks,
        } = self.open_control(&config, ledger)?;
        if config.cluster.is_none() {
            control.migrate();
            control.record_stored_marks();
            control.submit_unsaved();
        }
        if let Some(ports) = stream_ports {
            control.set_stream_ports(ports);
        }
        let telemetry = config.telemetry.as_ref();
        let has_traces = telemetry.is_some_and(dgate_model::config::TelemetryConfig::has_traces);
        control.set_exports_traces(has_traces && cfg!(feature = "telemetry"));
        let mut server_settings = ServerSettings::new(&config, control.registry());
        if !self.is_started_by_run {
            for section in RUN_ONLY_SECTIONS {
                server_settings.exclude(section);
            }
        }
        let gateway = Gateway::new(settings, control, &self.layers);
        gateway.set_server_settings(server_settings);
        let mut awaited_lists = AwaitedLists::default();
        for (name, stack) in &route_stacks {
            awaited_lists.merge(stack.awaited_lists());
            bind_layers(gateway.control().layer_host(), stack, Some(name));
        }
        gateway.set_awaited_lists(awaited_lists);
        if config.cluster.is_none() {
            gateway.control().supervise_rollouts();
        }
        Ok(gateway)
    }

    /// Takes the configuration, and completes it and the plugin registry.
    pub(super) fn resolve_config(&mut self) -> Config {
        let mut config = self.config.take().unwrap_or_default();
        config.log_variable_warnings(self.source.as_deref());
        // Tables with an entry per worker are created with the routes, so the count comes first.
        dgate_core::upstream::set_workers(server::worker_count(config.proxy.workers));
        self.registry.add_defaults(crate::built_in_plugins());
        config.coerce_plugin_variables(self.resources.as_mut(), &self.registry);
        config
    }

    /// Takes a ledger to "ready to serve": applies the declared resources, and compiles the result.
    /// It starts none of the gateway's background work.
    pub(super) fn open_control(
        &mut self,
        config: &Config,
        ledger: Arc<Ledger>,
    ) -> Result<OpenedControl, StartError> {
        if config.cluster.is_none() {
            require_complete_storage(&ledger)?;
        }
        ledger.begin(dgate_control::clock::now());
        let globals = Settings::globals(config);
        let mut compiler = self.take_compiler(config, globals.clone());
        compiler.lacks_storage = ledger.is_in_memory() && !self.is_temporary;
        #[cfg(feature = "js")]
        let stores = Arc::new(dgate_control::ModuleStores::new(ledger.clone()));
        #[cfg(feature = "js")]
        {
            let engine = self.take_engine(stores.clone());
            compiler = compiler.with_engine(engine.with_code_store(ledger.code_store()));
            compiler
                .engine()
                .set_fetch_proxy(config.proxy.build_fetch_proxy());
        }
        if let Some(counters) = &config.counters
            && self.start_kind != StartKind::Rehearsal
        {
            let source = self.source.as_deref();
            super::counters::set_up(counters, &self.base_dir, source, Some(&compiler))?;
        }
        let route_stacks = add_routes(
            &mut compiler,
            std::mem::take(&mut self.routes),
            self.has_global_plugins,
            &self.upstream_layers,
        )?;
        ledger.seal_plugin_configs(compiler.registry().clone());
        let control = Control::open_inactive(compiler, ledger);
        control.set_open_admin(self.open_admin);
        if self.allows_bypasses {
            control.allow_bypasses();
        }
        if self.allows_outdated_values {
            control.allow_outdated_values();
        }
        #[cfg(feature = "js")]
        stores.connect(control.snapshot());
        let stored_revision = control.state().revision();
        let mut resources = self
            .resources
            .take()
            .or_else(|| config.resources.as_ref().map(Node::from_json));
        streams::declare(&self.streams, &mut resources);
        let declared = resources.as_ref().map(|bundle| DeclaredBundle {
            bundle,
            files: &self.files,
            source: self.source.as_deref(),
            json_pointer: "/resources",
        });
        // In a cluster, the file's resources are applied through the Raft log once this node has
        // joined.
        if config.cluster.is_none() {
            #[cfg(feature = "cli")]
            if let (Some(flags), Some(bundle)) = (&self.site, &resources)
                && self.is_started_by_run
            {
                flags.check()?.store_if_needed_by(bundle, &control)?;
            }
            apply_declared(&control, declared.as_ref(), self.start_kind)?;
        }
        if let Err(rejection) = control.serve_stored() {
            // The global plugins and the routes in code may need a resource that has yet to arrive
            // through the Raft log, from the file or from other nodes.
            let may_arrive = expects_resources(config, &control, declared.as_ref());
            let errors = rejection.into_diagnostics();
            let lacks_resources = errors
                .iter()
                .all(|error| matches!(error.kind, DiagnosticKind::MissingResource(_)));
            let can_wait = lacks_resources || globals.plugins.iter().any(uses_secret);
            if !may_arrive || !can_wait {
                return Err(ConfigError::with_positions(self.source.as_deref(), errors).into());
            }
            control.await_global_secrets();
        }
        if config.cluster.is_some() && self.start_kind == StartKind::Rehearsal {
            apply_declared(&control, declared.as_ref(), self.start_kind)?;
        }
        control.warn_of_stored(stored_revision);
        Ok(OpenedControl {
            control,
            route_stacks,
        })
    }

    /// Creates the snapshot compiler, moving the plugins into it.
    fn take_compiler(&mut self, config: &Config, globals: Globals) -> Compiler {
        let registry = std::mem::take(&mut self.registry);
        let mut compiler = Compiler::new(Arc::new(registry), globals)
            .with_upstream_layers(self.upstream_layers.clone());
        compiler.plugin_host.folder.clone_from(&self.base_dir);
        compiler.resolvers.set(&config.proxy.resolvers);
        let is_cleartext =
            |listener: &Listener| matches!(listener, Listener::Plain(_) | Listener::Stream(_));
        compiler.lacks_tls = self.has_listeners()
            && config.proxy.tls.is_none()
            && self.listeners.iter().all(is_cleartext);
        compiler.has_stream_listeners = !config.proxy.streams.listen.is_empty();
        compiler.http_ports = self.http_ports(config);
        compiler.is_only_node =
            self.checks_only_node || self.is_started_by_run && config.cluster.is_none();
        compiler.has_application_layers = !self.layers.is_empty();
        compiler.is_behind_proxy =
            !config.proxy.trusted_proxies.is_empty() || !config.proxy.proxy_protocol.is_empty();
        if let Some(acme) = config.proxy.acme() {
            compiler.settings_references = acme.references();
        }
        compiler.has_acme = config
            .proxy
            .acme()
            .is_some_and(|acme| acme.on_demand.is_none());
        compiler
    }

    /// Returns the engine that a command has set, or else a new one with the gateway's stores.
    #[cfg(feature = "js")]
    fn take_engine(&mut self, stores: Arc<dgate_control::ModuleStores>) -> dgate_js::Engine {
        #[cfg(feature = "cli")]
        if let Some(engine) = self.engine.take() {
            return engine;
        }
        #[cfg(feature = "cli")]
        if let Some(Isolation { environment, .. }) = self.isolation.take() {
            return dgate_js::Engine::with_host_environment(
                environment,
                Some(stores.clone()),
                Some(stores),
            );
        }
        if let Some(rehearsed) = &self.rehearsed_engine {
            return rehearsed.with_other_stores(stores.clone(), stores);
        }
        let engine = dgate_js::Engine::with_stores(Some(stores.clone()), Some(stores));
        if self.start_kind == StartKind::Rehearsal {
            let retaining = engine.preloading(&dgate_js::Preloaded::default());
            return self.rehearsed_engine.insert(retaining).clone();
        }
        engine
    }
}

/// Fails if a snapshot installation was interrupted, because only a cluster can complete it.
fn require_complete_storage(ledger: &Ledger) -> Result<(), StartError> {
    let installing = ledger.storage().0.get(dgate_ledger::CLUSTER_INSTALLING);
    if matches!(installing, Ok(Some(_))) {
        return Err(StartError::Storage(
                "this storage contains an incomplete cluster snapshot: start it with `cluster` to complete it".to_owned(),
            ));
    }
    Ok(())
}

/// Adds the routes defined in code, and returns their names and stacks. The error lists every
/// invalid route.
fn add_routes(
    compiler: &mut Compiler,
    routes: Vec<(RouteMatch, RouteTarget)>,
    has_global_plugins: Option<bool>,
    upstream_layers: &[PipelineLayer],
) -> Result<Vec<(String, Pipeline)>, StartError> {
    let mut stacks = Vec::new();
    let mut names = std::collections::HashSet::new();
    let mut errors = Vec::new();
    for (route, target) in routes {
        let added = target
            .pipeline(compiler, upstream_layers)
            .and_then(|stack| {
                if let Some(name) = authentication_behind_cache(&stack) {
                    return Err(format!(
                        "a cache hit would skip `{name}`: move `{name}` outside `cache`"
                    ));
                }
                let route = route.to_route(stack, has_global_plugins)?;
                let description = route.matching.name();
                if !names.insert(description.clone()) {
                    return Err("the application has a route with this path already".to_owned());
                }
                if route.name != description && !names.insert(route.name.clone()) {
                    return Err(format!(
                        "the application has a route `{}` already",
                        route.name
                    ));
                }
                for detail in route.matching.pattern_warnings() {
                    warn_developer("possible error in a route", &detail);
                }
                stacks.push((route.name.clone(), route.stack.clone()));
                let added = compiler.add_app_route(route);
                added.map_err(|error| error.to_string())
            });
        if let Err(reason) = added {
            errors.push((route.path, reason));
        }
    }
    if !errors.is_empty() {
        return Err(StartError::Routes(errors));
    }
    Ok(stacks)
}

/// Applies the configuration file's resources when a standalone gateway starts.
fn apply_declared(
    control: &Control,
    declared: Option<&DeclaredBundle<'_>>,
    start_kind: StartKind,
) -> Result<(), StartError> {
    let Err(error) = apply_file_resources(control, declared, None) else {
        return Ok(());
    };
    let has_stored_state = control.state().revision() > 0;
    if !has_stored_state || !matches!(error, StartError::Config(_)) || misses_site(&error) {
        return Err(error);
    }
    let is_conflict = match start_kind {
        StartKind::Ordinary => declared.is_none_or(|file| control.compiles_alone(file.bundle)),
        StartKind::Rehearsal => false,
        // The stored state has changed since the rehearsal.
        StartKind::Takeover => true,
    };
    if !is_conflict {
        return Err(error);
    }
    // The file is valid, but conflicts with a resource created through the Admin API.
    // Start without the file's changes, because the conflict cannot be fixed while the gateway is
    // down.
    tracing::error!(target: LOG_TARGET, %error, "the configuration file conflicts with the stored state, which stays in effect");
    control.set_file_conflict(error.to_string());
    Ok(())
}

/// Whether the file is meant to configure the `--domain` site, but names the wrong namespace. To
/// start without the file could serve the site without the file's authentication.
fn misses_site(error: &StartError) -> bool {
    let StartError::Config(ConfigError::Invalid { problems, .. }) = error else {
        return false;
    };
    let mut kinds = problems.iter().map(|problem| &problem.diagnostic.kind);
    kinds.any(|kind| *kind == DiagnosticKind::MisplacedSite)
}

/// Whether resources will arrive through the cluster's Raft log, either from other nodes or from a
/// valid file.
fn expects_resources(
    config: &Config,
    control: &Control,
    declared: Option<&DeclaredBundle<'_>>,
) -> bool {
    let Some(cluster) = &config.cluster else {
        return false;
    };
    let is_new_node = control.state().revision() == 0 && !cluster.bootstrap;
    is_new_node || declared.is_some_and(|file| control.compiles_alone(file.bundle))
}

fn uses_secret(plugin: &config::PluginUse) -> bool {
    let text = plugin.config.to_string();
    dgate_ledger::secrets(&text).next().is_some()
}
