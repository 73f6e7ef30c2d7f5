//! The Rust side of the `dgate/test` framework. Each test file runs in its own engine instance, and
//! each test is one invocation. Tests use real gateways, built by a factory that the command line
//! provides. Upstreams and other servers are mocked by functions in the test file.
//!
//! The engine instance is unlocked while a test awaits its gateway, so a mock's handler runs there
//! as another invocation.

mod gateway;
mod mock_servers;
mod natives;
mod runner;
mod upgrade;

use crate::builtins::fake_clock;
use crate::compile::{self, Fault};
use crate::engine::cache::Cache;
use crate::engine::call::{Call, ExchangeRef};
use crate::engine::env::Env;
use crate::engine::failure::{Failure, Limit};
use crate::engine::host_environment::{HostEnvironment, LogRecord};
use crate::engine::inspector::{self, Inspector};
use crate::engine::links::ServiceBindings;
use crate::engine::module_info::{Limits, ModuleInfo, Permissions};
use crate::engine::services::Services;
use crate::engine::source_maps::SourceMaps;
use crate::engine::store::{DocumentStore, SecretStore};
use crate::hooks::JsModule;
use crate::invocation::Invocation;
use crate::invocation::instance::EngineInstance;
use dgate_core::exchange::Client;
use dgate_core::internal::upstream::ConnectionFilter;
use dgate_core::{BoxFuture, Exchange, Request, Response};
use dgate_model::resource::{Module, NetPermission, OnError};
use gateway::Gateway;
use parking_lot::Mutex;
use serde::Deserialize;
use std::collections::{HashMap, HashSet};
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

/// The memory limit for a test file, which only guards against runaway tests.
const MEMORY_LIMIT: usize = 512 * 1024 * 1024;

/// The timeout for loading a test file, and for each call to a mock handler.
const TIMEOUT: Duration = Duration::from_secs(30);

/// The inputs for building a test gateway.
pub struct GatewayPlan {
    /// The options passed to `gateway()`, with mock upstreams replaced by their URLs.
    pub options: serde_json::Value,
    /// The folder of the test file.
    pub folder: PathBuf,
    /// The test's own collections, for a gateway without a project.
    pub documents: Arc<dyn DocumentStore>,
    /// The test's own secrets, for a gateway without a project.
    pub secrets: Arc<dyn SecretStore>,
    /// The test's mocks and log.
    pub environment: Arc<dyn HostEnvironment>,
    /// Allows connections to the test's mock upstreams, and to the hosts in `--permit-net`.
    pub may_connect: ConnectionFilter,
}

/// Handles a request from the given client IP address.
pub type Serve = Arc<dyn Fn(Request, IpAddr) -> BoxFuture<Response> + Send + Sync>;

/// The gateway for a [`GatewayPlan`].
pub struct BuiltGateway {
    pub serve: Serve,
    pub jobs: Arc<dyn Jobs>,
    /// The KV and queue bindings from wrangler files. Tests can use their collections without
    /// declaring them.
    pub bindings: Vec<CollectionBinding>,
    /// The store that the gateway's modules use.
    pub documents: Arc<dyn DocumentStore>,
}

/// A gateway's scheduled jobs and consumers. They run only when the test asks, and on the test's
/// runtime, whose clock follows the fake timers.
pub trait Jobs: Send + Sync {
    /// Begins a manual run of a module, or returns why the module cannot run.
    fn begin_run(&self, namespace: &str, module: &str) -> Result<ManualRun, String>;

    /// Delivers one batch from each queue that has a due message. Returns whether there was any.
    /// The previous call's future must have ended.
    fn deliver_due(&self) -> BoxFuture<Result<bool, String>>;
}

/// A run of a module's `scheduled` handler.
pub struct ManualRun {
    pub module: JsModule,
    /// The first entry of the module's `schedule`, or an empty string.
    pub cron: String,
    /// Marks the module as running, until it is dropped.
    pub execution: Box<dyn Send>,
}

/// Binds a name in `env` to a collection.
pub struct CollectionBinding {
    pub name: String,
    pub collection: String,
}

/// Creates a gateway, or returns the errors in the plan.
pub type MakeGateway = Arc<dyn Fn(GatewayPlan) -> Result<BuiltGateway, String> + Send + Sync>;

/// A loaded test file.
pub struct TestFile {
    instance: Arc<EngineInstance>,
    file_context: Arc<FileContext>,
    test_list: TestList,
}

#[derive(Default, Deserialize)]
struct TestList {
    only: bool,
    groups: Vec<Group>,
    tests: Vec<Test>,
}

/// The whole file, or a `describe` block.
#[derive(Deserialize)]
pub struct Group {
    /// The names of the enclosing groups and of this one. Empty for the file.
    pub names: Vec<String>,
    /// The sum of the timeouts of its `beforeAll` and `afterAll` hooks, in milliseconds.
    timeout: u64,
}

/// A test in a file.
#[derive(Clone, Debug, Deserialize)]
pub struct Test {
    /// The names of the enclosing groups, and then the test's own name.
    pub names: Vec<String>,
    pub mode: Mode,
    /// The indexes of the enclosing groups that have `beforeAll` or `afterAll` hooks, outermost
    /// first.
    pub groups: Vec<usize>,
    /// In milliseconds.
    timeout: u64,
}

/// Whether a test runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Mode {
    Run,
    Skip,
    Todo,
}

/// Why a test or a whole file failed.
#[derive(Debug)]
pub struct TestFailure {
    /// The error message, with a source-mapped stack trace.
    pub message: String,
    /// The log output of the modules and the test.
    pub log: Vec<LogRecord>,
}

/// Why a test file cannot be loaded.
#[derive(Debug)]
pub enum TestLoadError {
    /// The file does not compile.
    Invalid(Vec<Fault>),
    /// The file's top-level code failed.
    Failed(TestFailure),
}

impl TestFile {
    /// Loads a test file, which must be first in `modules`, and runs its top-level code. `secrets`
    /// are added to every gateway that the file creates. Sockets may connect only to the hosts in
    /// `permit_net`.
    pub async fn load(
        path: &Path,
        modules: &[Module],
        make: MakeGateway,
        secrets: Vec<(String, String)>,
        permit_net: Vec<NetPermission>,
    ) -> Result<Self, TestLoadError> {
        fake_clock::reset();
        let mut code = compile::test(modules, MEMORY_LIMIT).map_err(TestLoadError::Invalid)?;
        code.natives = Some(natives::install);
        let name = modules.first().map(|m| m.name.clone()).unwrap_or_default();
        let env = modules.first().map(|m| Env::resolve(&m.env, &|_| None));
        let env = Env::new("test", env.unwrap_or_default());
        let entry = format!("./{name}");
        let folder = path.parent().unwrap_or(Path::new("")).to_owned();
        let file_context = FileContext::new(
            &name,
            env,
            folder,
            code.maps.clone(),
            make,
            secrets,
            permit_net,
        );
        let load_error =
            |failure: &Failure| TestLoadError::Failed(file_context.failed(failure, TIMEOUT));
        let instance = EngineInstance::new(&Arc::new(code)).map_err(|f| load_error(&f))?;
        // This cannot fail, because the cell is set only here.
        let _ = file_context.instance.set(Arc::downgrade(&instance));
        let call = file_context.call(TIMEOUT);
        let mut invocation = Invocation::new(instance.clone(), call, tokio::time::Instant::now());
        let weak_context = Arc::downgrade(&file_context);
        let loaded = invocation.run(
            move |ctx, _| {
                runner::begin(ctx, weak_context)?;
                rquickjs::Module::import(ctx, entry).map(rquickjs::Promise::into_value)
            },
            |ctx, _, _| runner::list(ctx),
        );
        let test_list = loaded.await.map_err(|f| load_error(&f))?;
        drop(invocation);
        file_context
            .check_rejections()
            .map_err(TestLoadError::Failed)?;
        let test_list = match test_list {
            Some(json) => serde_json::from_str(&json)
                .map_err(|e| load_error(&Failure::Internal(format!("the list of tests: {e}"))))?,
            None => TestList::default(),
        };
        Ok(Self {
            instance,
            file_context,
            test_list,
        })
    }

    /// Returns the tests in declaration order.
    pub fn tests(&self) -> &[Test] {
        &self.test_list.tests
    }

    /// Returns a group from [`Test::groups`].
    pub fn group(&self, index: usize) -> &Group {
        &self.test_list.groups[index]
    }

    /// Whether `test.only` skips some tests.
    pub fn only(&self) -> bool {
        self.test_list.only
    }

    /// Returns the new log entries.
    pub fn log(&self) -> Vec<LogRecord> {
        std::mem::take(&mut self.file_context.log.lock())
    }

    /// Runs a test, and then drops the gateways and mock servers that it created.
    pub async fn run(&self, index: usize) -> Result<(), TestFailure> {
        self.file_context.fixtures.lock().scope = FixtureScope::Test;
        let timeout = self.test_list.tests[index].timeout;
        let result = self.call_runner("runTest", index, timeout).await;
        let ended = self.file_context.fixtures.lock().end();
        // Dropped without the lock, because this ends requests, which write to the log.
        drop(ended);
        result
    }

    /// Runs a group's `beforeAll` hooks. Their gateways and mock servers last as long as the file.
    pub async fn set_up(&self, group: usize) -> Result<(), TestFailure> {
        let timeout = self.group(group).timeout;
        self.call_runner("setUp", group, timeout).await
    }

    /// Runs a group's `afterAll` hooks.
    pub async fn tear_down(&self, group: usize) -> Result<(), TestFailure> {
        let timeout = self.group(group).timeout;
        self.call_runner("tearDown", group, timeout).await
    }

    async fn call_runner(
        &self,
        function: &'static str,
        index: usize,
        timeout_ms: u64,
    ) -> Result<(), TestFailure> {
        let timeout = Duration::from_millis(timeout_ms);
        // The JavaScript runner enforces the timeout for the test and its setup and teardown hooks.
        // These limits stop code that the runner cannot interrupt.
        let wall = timeout * 3 + Duration::from_secs(1);
        let call = self.file_context.call_with_limits(timeout, wall);
        self.file_context.running_call_id.store(call.id, Relaxed);
        let mut invocation =
            Invocation::new(self.instance.clone(), call, tokio::time::Instant::now());
        let result = invocation.run(
            move |ctx, _| runner::run(ctx, function, index),
            |_, _, _| Ok(()),
        );
        match result.await {
            Ok(()) => self.file_context.check_rejections(),
            Err(failure) => Err(self.file_context.failed(&failure, timeout)),
        }
    }
}

/// The state that the tests of a file share.
struct FileContext {
    name: Arc<str>,
    /// The `env` of the test file itself.
    env: Arc<Env>,
    folder: PathBuf,
    maps: Arc<SourceMaps>,
    services: Arc<Services>,
    make: MakeGateway,
    secrets: Vec<(String, String)>,
    permit_net: Vec<NetPermission>,
    instance: OnceLock<Weak<EngineInstance>>,
    fixtures: Mutex<Fixtures>,
    /// The invocations of the test code, including its mocks.
    calls: Mutex<Vec<Weak<Call>>>,
    /// The invocation of the running test or hook.
    running_call_id: AtomicU64,
    /// The time that gateways have taken to load their modules. It does not count against the
    /// timeout of a test.
    loading_time: Mutex<Duration>,
    /// The environment of the test's own code.
    environment: Arc<gateway::TestEnvironment>,
    log: Arc<Mutex<Vec<LogRecord>>>,
}

/// The gateways and mock servers created by the file or the current test.
#[derive(Default)]
struct Fixtures {
    next: u64,
    gateways: HashMap<u64, Arc<Gateway>>,
    listeners: Vec<(FixtureScope, mock_servers::MockListener)>,
    /// The addresses of the file's mock upstreams.
    addresses: HashSet<SocketAddr>,
    scope: FixtureScope,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum FixtureScope {
    #[default]
    File,
    Test,
}

impl Fixtures {
    /// Removes the current test's fixtures, and returns them for the caller to drop.
    fn end(&mut self) -> impl Sized + use<> {
        self.scope = FixtureScope::File;
        let gateways = self
            .gateways
            .extract_if(|_, gateway| gateway.scope == FixtureScope::Test);
        let gateways: Vec<_> = gateways.collect();
        let listeners = self
            .listeners
            .extract_if(.., |(scope, _)| *scope == FixtureScope::Test);
        let listeners: Vec<_> = listeners.collect();
        (gateways, listeners)
    }
}

impl FileContext {
    fn new(
        name: &str,
        env: Arc<Env>,
        folder: PathBuf,
        maps: Arc<SourceMaps>,
        make: MakeGateway,
        secrets: Vec<(String, String)>,
        permit_net: Vec<NetPermission>,
    ) -> Arc<Self> {
        Arc::new_cyclic(|file_context: &Weak<Self>| {
            let log = Arc::default();
            let environment = gateway::TestEnvironment::new(file_context.clone(), Arc::clone(&log));
            let environment = Arc::new(environment);
            Self {
                name: name.into(),
                env: env.clone(),
                folder,
                maps,
                services: Services::new(
                    Some(Arc::new(gateway::Collections::bound_in(&env))),
                    Some(Arc::new(gateway::NoSecrets)),
                    Some(environment.clone()),
                ),
                make,
                secrets,
                permit_net,
                instance: OnceLock::new(),
                fixtures: Mutex::default(),
                calls: Mutex::default(),
                running_call_id: AtomicU64::new(0),
                loading_time: Mutex::default(),
                environment,
                log,
            }
        })
    }

    /// Creates an invocation for the test's own code.
    fn call(&self, limit: Duration) -> Arc<Call> {
        self.call_with_limits(limit, limit)
    }

    fn call_with_limits(&self, cpu: Duration, wall: Duration) -> Arc<Call> {
        let (cpu, wall) = match Inspector::current() {
            Some(_) => (
                cpu.max(inspector::CPU_LIMIT),
                wall.max(inspector::WALL_LIMIT),
            ),
            None => (cpu, wall),
        };
        let meta = ModuleInfo {
            namespace: "test".into(),
            name: self.name.clone(),
            revision: 0,
            limits: Limits {
                cpu,
                wall,
                is_default_wall_limit: false,
                memory: MEMORY_LIMIT,
                fetches: u32::MAX,
            },
            permissions: Permissions::default(),
            plugin: None,
            on_error: OnError::Fail,
            env: self.env.clone(),
            links: ServiceBindings::default(),
            mentions_cf: false,
            sockets: Arc::default(),
            services: self.services.clone(),
            cache: Cache::new(),
            channel_scope: "test".into(),
            maps: self.maps.clone(),
            metrics: Arc::default(),
            failures: ModuleInfo::failure_rate_limit(),
            warnings: Arc::default(),
            read_secrets: Arc::default(),
            secret_values: None,
            index: 0,
        };
        let exchange = ExchangeRef::Strong(Exchange::new(Client::default()));
        let call = Call::new(Arc::new(meta), exchange);
        let mut calls = self.calls.lock();
        calls.retain(|call| call.strong_count() > 0);
        calls.push(Arc::downgrade(&call));
        call
    }

    /// Returns an unhandled rejection of the test or its gateways, and discards the others.
    fn take_rejection(&self) -> Option<String> {
        let mut first = self.environment.take_rejection();
        for gateway in self.fixtures.lock().gateways.values() {
            let rejection = gateway.environment.take_rejection();
            first = first.or(rejection);
        }
        first
    }

    /// Fails if a rejection has been left unhandled since the last check.
    fn check_rejections(&self) -> Result<(), TestFailure> {
        let Some(message) = self.take_rejection() else {
            return Ok(());
        };
        let log = std::mem::take(&mut *self.log.lock());
        Err(TestFailure { message, log })
    }

    fn failed(&self, failure: &Failure, limit: Duration) -> TestFailure {
        // The log of this failure shows the rejection, so it must not fail the next test.
        self.take_rejection();
        let message = match failure {
            Failure::Thrown(thrown) => self.call(limit).module.describe(thrown),
            Failure::Limit(Limit::Cpu | Limit::Wall) => {
                format!("Timeout: it took longer than {limit:?}")
            }
            Failure::Limit(limit) => format!("the test exceeded the limit `{}`", limit.as_str()),
            Failure::Internal(what) => format!("bug in the test runner: {what}"),
        };
        TestFailure {
            message,
            log: std::mem::take(&mut self.log.lock()),
        }
    }
}
