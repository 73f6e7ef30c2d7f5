//! Builds the request pipeline for a sandboxed test run: the route's modules, followed by a client
//! for its service.
//!
//! The snapshot compiler is not used, because it would share metrics with the live route. Other
//! plugins are omitted because they update counters and store data. The upstream is unnamed and has
//! no retries or health checks.

use super::TIME_LIMIT;
use super::placement::Placement;
use super::record::{AttemptRecorder, SandboxLog, StubResolver};
use super::stores::PlaceholderSecrets;
use crate::call::ApiResult;
use crate::problem::ApiError;
use dgate_control::Control;
use dgate_core::consumer::Consumers;
use dgate_core::exchange::{Params, RouteInfo};
use dgate_core::internal::upstream::Resolvers;
use dgate_core::layer::UpstreamPathLayer;
use dgate_core::upstream::{TlsConfig, UpstreamBuilder};
use dgate_core::{Exchange, Hooks, Pipeline, Request, Upstream};
use dgate_js::{Engine, Fault, JsModule, Modules, Source};
use dgate_ledger::{self as ledger};
use dgate_model::config::{Diagnostic, Duration, Size, Span};
use dgate_model::resource::{Isolation, Key, Kind, Module, Route, Service, Spec, State};
use dgate_snapshot::{CompiledRoute, Resolved, module_hooks, stack, upstream};
use std::collections::BTreeMap;
use std::sync::Arc;
use tower_layer::layer_fn;

/// Caps the module's CPU limit in a test run, because nothing else can interrupt a busy loop.
const MAX_CPU: Duration = Duration::from_secs(2);
const MAX_MEMORY: Size = Size::mib(256);

/// The live route that matches the test request.
pub(super) struct MatchedRoute {
    pub(super) spec: Route,
    compiled: Arc<CompiledRoute>,
    /// Where the route uses the module under test.
    pub(super) placement: Placement,
    params: Params,
}

impl MatchedRoute {
    /// Looks up the request in the live router. Returns `None` unless the matching route uses the
    /// module.
    pub(super) fn find(
        control: &Control,
        state: &State,
        module: &Module,
        ctx: &Exchange,
        request: &mut Request,
    ) -> Option<Self> {
        let snapshot = control.snapshot().load_full();
        let host = request.headers().get(http::header::HOST)?.to_str().ok()?;
        let site = snapshot.site(host)?;
        let Resolved::Route(route, params) = site.resolve(ctx, request).ok()? else {
            return None;
        };
        let info = &route.info;
        let key = Key::new(Kind::Route, &*info.namespace, &*info.name);
        let Spec::Route(spec) = &state.get(&key)?.spec else {
            return None;
        };
        let mut plugin_scopes = vec![Key::namespace(&spec.namespace)];
        plugin_scopes.extend(
            spec.service
                .as_deref()
                .map(|name| Key::new(Kind::Service, &*spec.namespace, name)),
        );
        plugin_scopes.push(key.clone());
        let configs: Vec<_> = plugin_scopes
            .iter()
            .filter_map(|scope| state.get(scope))
            .flat_map(|scope| scope.spec.plugins())
            .filter(|usage| usage.module() == Some(module.name.as_str()))
            .map(|usage| usage.config.clone())
            .collect();
        let is_in_modules = spec.modules.contains(&module.name);
        let uses_module = is_in_modules || !configs.is_empty();
        if spec.namespace != module.namespace || !uses_module {
            return None;
        }
        Some(Self {
            spec: Route::clone(spec),
            placement: Placement {
                configs,
                is_in_modules,
            },
            compiled: route,
            params,
        })
    }

    /// Copies the route information that hooks can read, without the route's metrics.
    fn info_without_metrics(&self) -> RouteInfo {
        let mut info = RouteInfo::default();
        let live = &self.compiled.info;
        info.namespace = live.namespace.clone();
        info.name = live.name.clone();
        info.namespace_tags.clone_from(&live.namespace_tags);
        info.tags.clone_from(&live.tags);
        info.paths.clone_from(&live.paths);
        info.internals
            .parameters
            .clone_from(&live.internals.parameters);
        info.internals.prefixes = live.internals.prefixes.clone();
        info.internals.may_hide_client = live.internals.may_hide_client;
        info.service.clone_from(&live.service);
        info.service_tags.clone_from(&live.service_tags);
        info.service_urls.clone_from(&live.service_urls);
        info.service_backups.clone_from(&live.service_backups);
        info
    }
}

/// Compiles the module, the route's other modules, and their transitive imports.
pub(super) fn compile(
    engine: &Engine,
    state: &State,
    module: &Module,
    route: Option<&MatchedRoute>,
) -> ApiResult<Modules> {
    let mut pending = vec![module.name.clone()];
    pending.extend(route.iter().flat_map(|route| route.spec.modules.clone()));
    let mut found = BTreeMap::new();
    while let Some(name) = pending.pop() {
        let stored = state.get(&Key::new(Kind::Module, &*module.namespace, &*name));
        let spec = match stored.map(|stored| &stored.spec) {
            _ if found.contains_key(&name) => continue,
            _ if name == module.name => module.clone(),
            Some(Spec::Module(spec)) => Module::clone(spec),
            _ => continue,
        };
        let imports = ledger::references(&Spec::Module(Box::new(spec.clone()))).into_iter();
        let imports = imports.filter(|key| key.kind == Kind::Module);
        pending.extend(imports.map(|key| key.name));
        found.insert(name, with_sandbox_limits(spec));
    }
    let revision = state.revision();
    let sources = found.values().map(|module| Source { module, revision });
    let compiled = engine.compile(&module.namespace, &sources.collect::<Vec<_>>(), None);
    let error = |fault: &Fault| Diagnostic::new("/module/source", Span::NONE, fault.to_string());
    compiled.map_err(|faults| ApiError::invalid(faults.iter().map(error).collect()))
}

fn with_sandbox_limits(mut module: Module) -> Module {
    let limits = &mut module.limits;
    limits.cpu = limits.cpu.map(|cpu| cpu.min(MAX_CPU));
    limits.memory = limits.memory.map(|memory| memory.min(MAX_MEMORY));
    limits.wall = Some(limits.wall().min(TIME_LIMIT).into());
    // A test run already has a dedicated thread.
    if module.isolation == Isolation::Thread {
        module.isolation = Isolation::Shared;
    }
    module
}

/// The inputs for building the pipeline.
pub(super) struct StackParts<'a> {
    pub(super) module: &'a Module,
    pub(super) compiled: Arc<JsModule>,
    pub(super) placement: Placement,
    /// The consumers that `authenticate` can name.
    pub(super) consumers: Option<Arc<Consumers>>,
    pub(super) modules: &'a Modules,
    pub(super) route: Option<&'a MatchedRoute>,
    pub(super) secrets: &'a PlaceholderSecrets,
    pub(super) resolvers: Arc<Resolvers>,
    pub(super) record: &'a Arc<SandboxLog>,
}

impl StackParts<'_> {
    /// Assembles the pipeline in the same way as for live traffic, and sets the exchange's route.
    pub(super) fn assemble(&self, state: &State, ctx: &Exchange) -> ApiResult<Pipeline> {
        let Some(route) = self.route else {
            return self.assemble_without_route(ctx);
        };
        let mut info = route.info_without_metrics();
        info.consumers.clone_from(&self.consumers);
        ctx.set_route(Arc::new(info), route.params.clone());
        let spec = &route.spec;
        let upstream = self.route_upstream(route, state)?;
        let path = spec.upstream_path.as_deref();
        let path = path.and_then(|text| UpstreamPathLayer::new(text).ok());
        let secrets = |name: &str| self.secrets.text(&self.module.namespace, name);
        let mut route_hooks = module_hooks(spec, &route.compiled.order, self.modules, &secrets);
        if !self.placement.is_in_modules {
            route_hooks.retain(|hooks| hooks.name() != self.module.name);
        } else if !route.placement.is_in_modules {
            route_hooks.insert(0, self.as_route_module());
        }
        let mut modules = self.instantiate_plugins()?;
        modules.extend(route_hooks);
        let order = route.compiled.order.handler_order();
        Ok(stack::without_plugins(
            &modules,
            order,
            path.as_ref(),
            upstream,
        ))
    }

    /// The module under test as an item of a route's `modules`.
    fn as_route_module(&self) -> Arc<dyn Hooks> {
        Arc::new(JsModule::clone(&self.compiled).with_completion_hook())
    }

    /// Instantiates the module under test once for each plugin configuration.
    fn instantiate_plugins(&self) -> ApiResult<Vec<Arc<dyn Hooks>>> {
        let mut entries = Vec::<Arc<dyn Hooks>>::new();
        for config in &self.placement.configs {
            let schema = self
                .compiled
                .plugin_schema()
                .map_err(|error| ApiError::invalid_at("/module/source", error.to_string()))?;
            entries.push(Arc::new(
                self.compiled.with_config(&schema.with_defaults(config)),
            ));
        }
        Ok(entries)
    }

    /// Builds a pipeline with only the module under test and an echo upstream.
    fn assemble_without_route(&self, ctx: &Exchange) -> ApiResult<Pipeline> {
        let mut info = RouteInfo::default();
        info.namespace = self.module.namespace.as_str().into();
        info.name = "try".into();
        info.consumers.clone_from(&self.consumers);
        ctx.set_route(Arc::new(info), Params::new());
        let echo = Upstream::builder()
            .unmonitored()
            .endpoint("http://upstream");
        let echo = self.build_recording_upstream(echo, false)?;
        let mut hooks = self.instantiate_plugins()?;
        if self.placement.is_in_modules {
            hooks.push(self.as_route_module());
        }
        Ok(stack::without_plugins(
            hooks.as_slice(),
            Default::default(),
            None,
            Some(echo),
        ))
    }

    /// Builds the route's upstream, or returns `None` if the route has no service.
    fn route_upstream(&self, route: &MatchedRoute, state: &State) -> ApiResult<Option<Upstream>> {
        let spec = &route.spec;
        let Some(name) = &spec.service else {
            return Ok(None);
        };
        let stored = state.get(&Key::new(Kind::Service, &*spec.namespace, &**name));
        let Some(Spec::Service(service)) = stored.map(|stored| &stored.spec) else {
            return Ok(None);
        };
        let uses_network = self.record.network;
        let mut builder = upstream::client_builder(service);
        if uses_network && let Some(tls) = tls_with_secrets(service, state) {
            builder = builder.tls(tls);
        }
        if uses_network {
            let proxy = upstream::outbound_proxy(service, state);
            let invalid = |error| ApiError::invalid_at("", format!("invalid service: {error}"));
            builder = builder.outbound_proxy(proxy.map_err(invalid)?);
        }
        let client = self.build_recording_upstream(builder, uses_network)?;
        let prefixes = &route.compiled.info.internals.prefixes;
        Ok(Some(upstream::for_route(&client, spec, prefixes)))
    }

    fn build_recording_upstream(
        &self,
        builder: UpstreamBuilder,
        uses_network: bool,
    ) -> ApiResult<Upstream> {
        let builder = if uses_network {
            builder.resolver(self.resolvers.clone())
        } else {
            builder.resolver(Arc::new(StubResolver))
        };
        let record = self.record.clone();
        let attempts = layer_fn(move |inner: Pipeline| {
            Pipeline::of(AttemptRecorder {
                record: record.clone(),
                inner: uses_network.then_some(inner),
            })
        });
        let built = builder.layer(attempts).build();
        built.map_err(|error| ApiError::invalid_at("", format!("invalid service: {error}")))
    }
}

/// Returns a service's TLS settings with the secret references in `client_key` resolved.
fn tls_with_secrets(service: &Service, state: &State) -> Option<TlsConfig> {
    let mut tls = service.tls.clone()?;
    // This is safe because only the TLS client receives the key. Modules cannot read it.
    if let Some(text) = &mut tls.client_key {
        for name in ledger::secrets(&text.clone()) {
            let stored = state.get(&Key::new(Kind::Secret, &*service.namespace, name));
            if let Some(Spec::Secret(secret)) = stored.map(|stored| &stored.spec) {
                let data = secret.data.as_deref().unwrap_or_default();
                *text = text.replace(&format!("${{secret:{name}}}"), data);
            }
        }
    }
    Some(tls)
}
