//! The gateway behind `gateway()` in `dgate/test`. It is built on first use, with a mocked network
//! and in-memory collections and secrets.

use super::{CollectionBinding, FileContext, FixtureScope, GatewayPlan, Jobs, Serve};
use crate::builtins::state_request::StateRequest;
use crate::engine::custom_metrics::{CustomSeries, Measurement};
use crate::engine::env::{Binding, Env};
use crate::engine::failure::Failure;
use crate::engine::host_environment::{HostEnvironment, LogRecord, SocketRule};
use crate::engine::memory_state::MemoryState;
use crate::engine::module_info::{is_allowed, permission_for};
use crate::engine::store::{
    DocumentPath, DocumentStore, MemorySecrets, Precondition, Query, RecordPage, SecretStore,
    StateFailure, StateRecord, StoreError,
};
use async_trait::async_trait;
use dgate_core::internal::exchange::CustomFields;
use dgate_core::units;
use dgate_core::{BoxFuture, Exchange, Request, Response};
use dgate_model::broadcast::Hub;
use dgate_model::config::{Node, validate};
use dgate_model::resource::Increment;
use parking_lot::Mutex;
use serde_json::{Map, Value, json};
use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, UNIX_EPOCH};
use url::Url;

/// How often the other tasks run before a test's gateways count as idle. Each turn lets a message
/// cross one connection.
const TURNS_UNTIL_IDLE: usize = 64;

/// How often to check for work that no event announces.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// A lazily built test gateway, with its stores and recorded output.
pub(super) struct Gateway {
    pub(super) scope: FixtureScope,
    pub(super) namespace: String,
    options: Value,
    state: Arc<Collections>,
    /// Held while consumers run, so that a second `settled` cannot deliver the same messages.
    delivery: tokio::sync::Mutex<()>,
    pub(super) environment: Arc<TestEnvironment>,
    built: OnceLock<Result<Loaded, String>>,
}

/// What a gateway has once it is built.
#[derive(Clone)]
pub(super) struct Loaded {
    pub(super) serve: Serve,
    jobs: Arc<dyn Jobs>,
    documents: Arc<dyn DocumentStore>,
}

impl Gateway {
    pub(super) fn new(
        file_context: &Arc<FileContext>,
        scope: FixtureScope,
        mut options: Value,
    ) -> Self {
        if let Some(fields) = options.as_object_mut()
            && let Value::Object(secrets) = fields.entry("secrets").or_insert_with(|| json!({}))
        {
            for (name, value) in &file_context.secrets {
                secrets.entry(name).or_insert_with(|| value.as_str().into());
            }
        }
        let namespace = options["namespace"].as_str().unwrap_or("default");
        Self {
            scope,
            namespace: namespace.to_owned(),
            state: Arc::new(Collections::new(&options["collections"])),
            environment: Arc::new(TestEnvironment::new(
                Arc::downgrade(file_context),
                file_context.log.clone(),
            )),
            delivery: tokio::sync::Mutex::default(),
            built: OnceLock::new(),
            options,
        }
    }

    /// The first call compiles the modules, which blocks this thread for a few milliseconds.
    pub(super) fn load(&self, file_context: &FileContext) -> Result<Loaded, String> {
        let make = || {
            let secrets = MemorySecrets::default();
            for (name, value) in self.options["secrets"].as_object().into_iter().flatten() {
                secrets.set(&self.namespace, name, value.as_str().unwrap_or_default());
            }
            let environment = self.environment.clone();
            let built = (file_context.make)(GatewayPlan {
                options: self.options.clone(),
                folder: file_context.folder.clone(),
                documents: self.state.clone(),
                secrets: Arc::new(secrets),
                environment: self.environment.clone(),
                may_connect: Arc::new(move |host: &str, port: u16| {
                    environment.may_connect(host, port)
                }),
            })?;
            self.state.bindings.get_or_init(|| built.bindings);
            Ok(Loaded {
                serve: built.serve,
                jobs: built.jobs,
                documents: built.documents,
            })
        };
        self.built.get_or_init(make).clone()
    }

    pub(super) fn is_project(&self) -> bool {
        self.options.get("project").is_some()
    }

    pub(super) fn is_built(&self) -> bool {
        self.built.get().is_some()
    }

    /// Returns the modules' log. A test that reads it can judge the rejections in it.
    pub(super) fn logs(&self) -> Vec<LogRecord> {
        self.environment.take_rejection();
        self.environment.gateway_log.lock().clone()
    }

    /// The modules' custom metrics and access log fields, as `{metrics, logFields}`.
    pub(super) fn recorded(&self) -> Value {
        let mut metrics = Vec::new();
        for (series, totals) in self.environment.metrics.lock().iter() {
            let CustomSeries { kind, name, labels } = series;
            let SeriesTotals { count, sum } = totals;
            metrics.push(
                json!({"kind": kind, "name": name, "labels": labels, "count": count, "sum": sum}),
            );
        }
        json!({"metrics": metrics, "logFields": *self.environment.log_fields.lock()})
    }

    /// Delivers the due messages and waits for hooks and their work in `waitUntil`, until neither is
    /// left.
    pub(super) async fn settled(self: &Arc<Self>, loaded: &Loaded) -> Result<(), String> {
        loop {
            wait_until_idle(std::slice::from_ref(self)).await;
            let delivery = self.delivery.lock().await;
            let mut has_delivered = false;
            while loaded.jobs.deliver_due().await? {
                has_delivered = true;
                // An endless chain of messages must let the test's timeout fire.
                tokio::task::yield_now().await;
            }
            drop(delivery);
            if !has_delivered && self.environment.running_hooks.load(Relaxed) == 0 {
                return Ok(());
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Runs a module's `scheduled` handler. Returns null, or the `{name, message}` of its exception.
    pub(super) async fn run_job(
        &self,
        loaded: &Loaded,
        module: &str,
        cron: Option<String>,
    ) -> Result<Value, String> {
        let (namespace, name) = self.qualify(module);
        let run = loaded.jobs.begin_run(namespace, name)?;
        let _execution = run.execution;
        let cron = cron.unwrap_or(run.cron);
        let now = dgate_core::clock::now().duration_since(UNIX_EPOCH);
        let time = now.unwrap_or_default().as_secs() as i64 * 1000;
        Ok(match run.module.run_scheduled_async(&cron, time).await {
            Ok(()) => Value::Null,
            Err(Failure::Thrown(thrown)) => json!({"name": thrown.name, "message": thrown.message}),
            Err(failure) => json!({"name": "Error", "message": run.module.explain(&failure)}),
        })
    }

    /// Calls a method of a collection for the test code.
    pub(super) async fn document(
        &self,
        loaded: &Loaded,
        collection: String,
        mut request: StateRequest,
    ) -> Result<Value, StateFailure> {
        let (namespace, name) = self.qualify(&collection);
        for queue in request.queues_mut() {
            let name = queue.strip_prefix(&format!("{namespace}/"));
            *queue = self.state.resolve_name(name.unwrap_or(queue).to_owned());
        }
        let name = self.state.resolve_name(name.to_owned());
        request.execute(&*loaded.documents, namespace, &name).await
    }

    /// Splits `NAMESPACE/NAME`. Without a namespace, the name is in the test's.
    fn qualify<'a>(&'a self, name: &'a str) -> (&'a str, &'a str) {
        name.split_once('/').unwrap_or((&self.namespace, name))
    }
}

/// Waits until the gateways have done all that they can do without a timer. Everything runs on this
/// thread and over loopback, except for the requests to a ledger.
pub(super) async fn wait_until_idle(gateways: &[Arc<Gateway>]) {
    let mut quiet_turns = 0;
    while quiet_turns < TURNS_UNTIL_IDLE {
        tokio::task::yield_now().await;
        quiet_turns += 1;
        let mut environments = gateways.iter().map(|gateway| &gateway.environment);
        if environments.any(|environment| Arc::strong_count(&environment.store_requests) > 1) {
            quiet_turns = 0;
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

/// The environment of modules in a test: mocks replace the network, and their log is recorded.
pub(super) struct TestEnvironment {
    file_context: Weak<FileContext>,
    gateway_log: Mutex<Vec<LogRecord>>,
    /// The log of the running test.
    log: Arc<Mutex<Vec<LogRecord>>>,
    running_hooks: AtomicUsize,
    pub(super) broadcasts: Arc<Hub>,
    /// Each pending request to the document store holds a clone.
    store_requests: Arc<()>,
    metrics: Mutex<HashMap<CustomSeries, SeriesTotals>>,
    /// The `ctx.log` fields from the most recent request that changed them.
    log_fields: Mutex<Map<String, Value>>,
    /// The message for the first unhandled rejection that the test has not seen.
    rejection: Mutex<Option<String>>,
}

#[derive(Default)]
struct SeriesTotals {
    /// The number of measurements.
    count: u64,
    /// For a gauge, the current value.
    sum: f64,
}

impl TestEnvironment {
    pub(super) fn new(file_context: Weak<FileContext>, log: Arc<Mutex<Vec<LogRecord>>>) -> Self {
        Self {
            file_context,
            gateway_log: Mutex::default(),
            log,
            running_hooks: AtomicUsize::new(0),
            broadcasts: Arc::default(),
            store_requests: Arc::default(),
            metrics: Mutex::default(),
            log_fields: Mutex::default(),
            rejection: Mutex::default(),
        }
    }

    pub(super) fn take_rejection(&self) -> Option<String> {
        self.rejection.lock().take()
    }

    fn may_connect(&self, host: &str, port: u16) -> bool {
        let Some(file_context) = self.file_context.upgrade() else {
            return false;
        };
        let is_mock = host.parse().is_ok_and(|ip| {
            let address = SocketAddr::new(ip, port);
            file_context.fixtures.lock().addresses.contains(&address)
        });
        is_mock || matches!(self.socket(host, Some(port)), SocketRule::Permitted(_))
    }
}

impl HostEnvironment for TestEnvironment {
    fn fetch(
        &self,
        url: &Url,
        request: &mut Request,
    ) -> Option<BoxFuture<Result<Response, String>>> {
        let file_context = self.file_context.clone();
        let url = url.to_string();
        let request = std::mem::take(request);
        Some(Box::pin(async move {
            let file_context = file_context.upgrade().ok_or("the test has ended")?;
            // ID 0 selects the test's `fetch` mocks instead of a mock upstream.
            super::mock_servers::serve(&file_context, 0, url, request).await
        }))
    }

    fn socket(&self, host: &str, port: Option<u16>) -> SocketRule {
        let file_context = self.file_context.upgrade();
        let entries = file_context.map(|context| context.permit_net.clone());
        let entries = entries.unwrap_or_default();
        if entries.iter().any(|entry| is_allowed(entry, host, port)) {
            return SocketRule::Permitted(entries);
        }
        let address = permission_for(host, port);
        SocketRule::Denied(format!(
            "tests have no permission for sockets: add `--permit-net {address}` to `dgate module test`"
        ))
    }

    fn log(&self, record: LogRecord) {
        self.gateway_log.lock().push(record.clone());
        self.log.lock().push(record);
    }

    fn unhandled_rejection(&self, module: &str, description: &str) {
        let mut first = self.rejection.lock();
        first.get_or_insert_with(|| format!("Unhandled rejection in `{module}`: {description}"));
    }

    fn measure(&self, series: &CustomSeries, measurement: Measurement<'_>) {
        let mut metrics = self.metrics.lock();
        let totals = metrics.entry(series.clone()).or_default();
        totals.count += 1;
        match measurement {
            Measurement::Count(by) => totals.sum += by as f64,
            Measurement::SetGauge(value) => totals.sum = value,
            Measurement::AdjustGauge(by) => totals.sum += by,
            Measurement::Observe { value, .. } => totals.sum += value,
        }
    }

    fn log_fields_changed(&self, exchange: &Exchange) {
        let fields = CustomFields::all(exchange).into_iter();
        *self.log_fields.lock() = fields.map(|(name, value)| (name.into(), value)).collect();
    }

    fn hook_started(&self) {
        self.running_hooks.fetch_add(1, Relaxed);
    }

    fn hook_ended(&self) {
        self.running_hooks.fetch_sub(1, Relaxed);
    }

    fn broadcasts(&self) -> Option<Arc<Hub>> {
        Some(self.broadcasts.clone())
    }

    fn counts_waiting_hooks(&self) -> bool {
        false
    }

    fn store_request_token(&self) -> Option<Arc<()>> {
        Some(self.store_requests.clone())
    }
}

/// An in-memory store with the collections of the test. A gateway with a project uses its ledger
/// instead.
#[derive(Default)]
pub(super) struct Collections {
    /// `None` for the test code itself, which has no gateway.
    settings_by_name: Option<HashMap<String, CollectionSettings>>,
    /// Set when the gateway is built.
    bindings: OnceLock<Vec<CollectionBinding>>,
    documents: MemoryState,
}

#[derive(Default)]
struct CollectionSettings {
    schema: Option<Value>,
    ttl: Option<Duration>,
}

static NO_SETTINGS: CollectionSettings = CollectionSettings {
    schema: None,
    ttl: None,
};

impl CollectionSettings {
    fn check(&self, data: &Value) -> Result<(), StoreError> {
        let schema = self.schema.as_ref();
        match schema.map(|schema| validate(&Node::from_json(data), schema)) {
            Some(found) if !found.is_empty() => Err(StoreError::invalid(&found)),
            _ => Ok(()),
        }
    }
}

impl Collections {
    fn new(options: &Value) -> Self {
        let parse_collection = |item: &Value| {
            if let Some(name) = item.as_str() {
                return Some((name.to_owned(), CollectionSettings::default()));
            }
            let ttl = item["ttl"]
                .as_str()
                .and_then(|t| t.parse::<units::Duration>().ok());
            let settings = CollectionSettings {
                schema: item.get("schema").cloned(),
                ttl: ttl.map(Into::into),
            };
            Some((item["name"].as_str()?.to_owned(), settings))
        };
        let items = options.as_array().into_iter().flatten();
        Self {
            settings_by_name: Some(items.filter_map(parse_collection).collect()),
            ..Self::default()
        }
    }

    /// Creates the store for the test file itself, which contains only the collections bound in its
    /// `env`.
    pub(super) fn bound_in(env: &Env) -> Self {
        let bindings = env.values.iter().filter_map(|(name, value)| match value {
            Binding::Collection(collection) => Some(CollectionBinding {
                name: name.clone(),
                collection: collection.clone(),
            }),
            _ => None,
        });
        Self {
            bindings: Vec::from_iter(bindings).into(),
            ..Self::default()
        }
    }

    fn bindings(&self) -> impl Iterator<Item = &CollectionBinding> {
        self.bindings.get().into_iter().flatten()
    }

    /// Resolves a collection name, which tests may also give as the name of a binding.
    fn resolve_name(&self, name: String) -> String {
        if self.find(&name).is_ok() {
            return name;
        }
        let binding = self.bindings().find(|binding| binding.name == name);
        binding.map_or(name, |binding| binding.collection.clone())
    }

    fn find(&self, collection: &str) -> Result<&CollectionSettings, StoreError> {
        let is_bound = self
            .bindings()
            .any(|binding| binding.collection == collection);
        let settings = self
            .settings_by_name
            .as_ref()
            .and_then(|settings_by_name| settings_by_name.get(collection));
        settings.or(is_bound.then_some(&NO_SETTINGS)).ok_or_else(|| {
            if self.settings_by_name.is_none() {
                return no_stores();
            }
            let message = format!(
                "collection `{collection}` does not exist: add it to `collections` of the gateway"
            );
            StoreError::new("not_found", message)
        })
    }
}

#[async_trait]
impl DocumentStore for Collections {
    async fn read(&self, path: DocumentPath<'_>) -> Result<Option<StateRecord>, StoreError> {
        self.find(path.collection)?;
        self.documents.read(path).await
    }

    async fn write(
        &self,
        path: DocumentPath<'_>,
        data: String,
        condition: Precondition,
        ttl: Option<Duration>,
    ) -> Result<StateRecord, StateFailure> {
        let settings = self.find(path.collection)?;
        if settings.schema.is_some() {
            let value: Value = serde_json::from_str(&data)
                .map_err(|e| StoreError::new("invalid", e.to_string()))?;
            settings.check(&value)?;
        }
        let ttl = ttl.or(settings.ttl);
        self.documents.write(path, data, condition, ttl).await
    }

    async fn add(
        &self,
        path: DocumentPath<'_>,
        increment: &Increment,
    ) -> Result<i64, StateFailure> {
        let settings = self.find(path.collection)?;
        let mut increment = increment.clone();
        increment.ttl = increment.ttl.or(settings.ttl.map(Into::into));
        Ok(self
            .documents
            .increment_if(path, &increment, |data| settings.check(data))?)
    }

    async fn remove(
        &self,
        path: DocumentPath<'_>,
        condition: Precondition,
    ) -> Result<(), StateFailure> {
        self.find(path.collection)?;
        self.documents.remove(path, condition).await
    }

    async fn page(
        &self,
        namespace: &str,
        collection: &str,
        query: Query,
    ) -> Result<RecordPage, StoreError> {
        self.find(collection)?;
        self.documents.page(namespace, collection, query).await
    }
}

fn no_stores() -> StoreError {
    let message = "a test has no state and no secrets: only modules of a gateway have them";
    StoreError::new("not_found", message)
}

/// The secrets for the test code itself, which has no gateway.
pub(super) struct NoSecrets;

#[async_trait]
impl SecretStore for NoSecrets {
    async fn get(&self, _: &str, _: &str) -> Result<Option<String>, StoreError> {
        Err(no_stores())
    }
}
