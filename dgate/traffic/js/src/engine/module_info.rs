//! The data shared by all invocations of a module: limits, permissions and logging.

use super::cache::Cache;
use super::env::Env;
use super::exception_log::ExceptionGroup;
use super::failure::{Failure, Limit, Thrown};
use super::hook::Hook;
use super::host_environment::LogRecord;
use super::links::ServiceBindings;
use super::metrics::{ModuleMetrics, WAIT_UNTIL};
use super::plugin_entry::PluginEntry;
use super::read_secrets::ReadSecrets;
use super::services::Services;
use super::source_maps::SourceMaps;
use super::warnings::Warnings;
use super::websockets::{ModuleSockets, SocketReservation};
use dgate_core::internal::ExchangeInternals;
use dgate_core::internal::exchange::Observers;
use dgate_core::internal::exchange::Shadow;
use dgate_core::internal::exchange::live_trace;
use dgate_core::internal::exchange::{Use, UseKey, UseKind, UseResult};
use dgate_core::internal::timeline::Exception;
use dgate_core::log_limit::LogRateLimit;
use dgate_core::{Exchange, Target};
use dgate_model::resource::{NetPermission, OnError};
use http::StatusCode;
use std::sync::Arc;
use std::time::Duration;

/// The limits of each invocation.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    pub(crate) cpu: Duration,
    pub(crate) wall: Duration,
    /// Whether `wall` is the default. Only the default excludes the waits defined in `waits.rs`.
    pub(crate) is_default_wall_limit: bool,
    /// In bytes.
    pub(crate) memory: usize,
    pub(crate) fetches: u32,
}

/// The permissions of a module.
#[derive(Clone, Debug, Default)]
pub(crate) struct Permissions {
    /// Allowed hosts. `None` allows public IP addresses.
    pub(crate) net: Option<Vec<NetPermission>>,
    /// Allowed collections. `None` allows the collections in the module's namespace.
    pub(crate) state: Option<Vec<String>>,
    /// Allowed secrets. `None` allows no secrets.
    pub(crate) secrets: Option<Vec<String>>,
    /// The sources of the consumers whose usage the module may read.
    pub(crate) usage: Vec<String>,
    /// Whether `ctx.next` accepts `service`. A private module reaches only the service of its
    /// route.
    pub(crate) may_choose_service: bool,
}

impl Permissions {
    /// Applies the module's IP address restrictions to a target. Returns `None` if access is
    /// denied.
    pub(crate) fn target(&self, target: Target) -> Option<Target> {
        let port = Some(target.port());
        restrict(self.net.as_deref(), target, port)
    }
}

/// Applies an allowlist such as `permissions.net` to a target. Returns `None` if access is denied.
pub(crate) fn restrict(
    net: Option<&[NetPermission]>,
    target: Target,
    port: Option<u16>,
) -> Option<Target> {
    let Some(entries) = net else {
        return Some(target.public_only());
    };
    let host = target.host();
    let matching_entries = entries.iter().filter(|entry| is_allowed(entry, host, port));
    let most_permissive =
        matching_entries.min_by_key(|entry| (entry.is_wildcard(), entry.is_only_public()))?;
    if most_permissive.is_only_public() {
        return Some(target.public_only());
    }
    // A domain's owner can point subdomains at any IP address, so wildcards never allow the local
    // machine.
    if most_permissive.is_wildcard() {
        return Some(target.non_local_only());
    }
    Some(target)
}

/// Whether an entry allows a host. A DNS lookup has no port, so an entry for any port allows it.
pub(crate) fn is_allowed(entry: &NetPermission, host: &str, port: Option<u16>) -> bool {
    match port {
        Some(port) => entry.allows(host, port),
        None => entry.allows_host(host),
    }
}

/// Formats the `permissions.net` entry that would allow this host, for use in error messages.
pub(crate) fn permission_for(host: &str, port: Option<u16>) -> String {
    let mut entry = if host.contains(':') {
        format!("[{host}]")
    } else {
        host.to_owned()
    };
    if let Some(port) = port {
        entry.push_str(&format!(":{port}"));
    }
    entry
}

/// The data of a module that all its invocations share.
#[derive(Clone)]
pub(crate) struct ModuleInfo {
    pub(crate) namespace: Arc<str>,
    pub(crate) name: Arc<str>,
    pub(crate) revision: u64,
    pub(crate) limits: Limits,
    pub(crate) permissions: Permissions,
    /// Set if the module runs as a plugin.
    pub(crate) plugin: Option<Arc<PluginEntry>>,
    pub(crate) on_error: OnError,
    pub(crate) env: Arc<Env>,
    pub(crate) links: ServiceBindings,
    /// Whether any module in the group accesses a `cf` property. Otherwise `ctx.client.cf` is
    /// omitted to save time.
    pub(crate) mentions_cf: bool,
    pub(crate) sockets: Arc<ModuleSockets>,
    pub(crate) services: Arc<Services>,
    pub(crate) cache: Cache,
    /// Only modules with the same scope share broadcast channels.
    pub(crate) channel_scope: Arc<str>,
    /// The source maps of all modules in the group, because stack traces cross modules.
    pub(crate) maps: Arc<SourceMaps>,
    pub(crate) metrics: Arc<ModuleMetrics>,
    /// Rate-limits failure logs, because clients can trigger failures at will.
    pub(crate) failures: Arc<LogRateLimit>,
    pub(crate) warnings: Arc<Warnings>,
    pub(crate) read_secrets: Arc<ReadSecrets>,
    /// The values of `permissions.secrets` in this version of the configuration. `None` if the
    /// secrets come from another store.
    pub(crate) secret_values: Option<Arc<[Option<String>]>>,
    /// The module's index in its group.
    pub(crate) index: usize,
}

/// The source of a log record.
#[derive(Clone, Copy, PartialEq)]
enum Cause {
    Console,
    Uncaught,
    Failure,
}

impl ModuleInfo {
    /// Creates the rate limiter for [`Self::failures`].
    pub(crate) fn failure_rate_limit() -> Arc<LogRateLimit> {
        Arc::new(LogRateLimit::new(100))
    }

    /// Creates an empty reservation against the module's memory budget for messages.
    pub(crate) fn socket_buffer(&self) -> SocketReservation {
        self.sockets.buffer(self.limits.memory)
    }

    /// Formats an exception with positions in the original source.
    pub(crate) fn describe(&self, thrown: &Thrown) -> String {
        let head = format!("{}: {}", thrown.name, thrown.message);
        self.with_stack(head, &thrown.stack) + &thrown.causes
    }

    /// Converts an exception to an error cause. The cause appears in traces, so it is redacted like
    /// the module's logs.
    pub(crate) fn exception(&self, exchange: &Exchange, thrown: &Thrown) -> Exception {
        let hide = |text: &str| self.env.redact_for(exchange, text).into_owned();
        let stack = self.maps.stack(&thrown.stack) + &thrown.causes;
        Exception {
            name: hide(&thrown.name),
            message: hide(&thrown.message),
            stack: hide(stack.trim_start_matches('\n')),
        }
    }

    /// Formats a failure in full detail. The result must not be sent to clients.
    pub(crate) fn explain(&self, failure: &Failure) -> String {
        match failure {
            Failure::Thrown(thrown) => self.describe(thrown),
            Failure::Limit(limit) => self.limit_message(*limit),
            Failure::Internal(what) => what.to_string(),
        }
    }

    fn with_stack(&self, mut text: String, stack: &str) -> String {
        let stack = self.maps.stack(stack);
        if !stack.is_empty() {
            text.push('\n');
            text.push_str(&stack);
        }
        text
    }

    /// Logs a message on behalf of the module.
    pub(crate) fn log(&self, exchange: &Exchange, level: &str, text: &str) {
        self.write(exchange, level, text, Cause::Console);
    }

    /// Logs a warning once per module version.
    pub(crate) fn warn_once(&self, exchange: &Exchange, text: &str) {
        if self.warnings.admit(text) {
            self.log(exchange, "warn", text);
        }
    }

    /// Logs an uncaught exception that does not fail a hook.
    pub(crate) fn log_uncaught(&self, exchange: &Exchange, level: &str, text: &str) {
        self.write(exchange, level, text, Cause::Uncaught);
    }

    /// Records how long the module blocked its thread. Callers skip short runs to save time.
    pub(crate) fn record_blocking_time(&self, exchange: &Exchange, duration: Duration) {
        if !exchange.is_shadow() {
            self.metrics.record_blocking_time(duration);
        }
    }

    fn write(&self, exchange: &Exchange, level: &str, text: &str, cause: Cause) {
        let text = &*self.env.redact_for(exchange, text);
        if cause != Cause::Failure {
            live_trace::trace_console(exchange, &self.name, level, text);
        }
        if let Some(host_environment) = &self.services.host_environment {
            host_environment.log(LogRecord {
                level: LogRecord::level_for_method(level),
                module: self.name.to_string(),
                message: text.to_owned(),
                request_id: exchange.id().to_owned(),
                failure: cause == Cause::Failure,
            });
            if host_environment.is_isolated() {
                return;
            }
        }
        let admitted = match cause {
            Cause::Console => Some(0),
            Cause::Uncaught | Cause::Failure => self.failures.admit(),
        };
        let Some(suppressed) = admitted else {
            return;
        };
        let suppressed = (suppressed > 0).then_some(suppressed);
        let namespace = &*self.namespace;
        let module = &*self.name;
        let route = exchange.route().map(|r| &*r.name);
        let shadow = exchange.is_shadow().then_some(true);
        macro_rules! event {
            ($level:expr) => {
                tracing::event!(
                    target: "dgate::module", $level,
                    { "exchange.id" = exchange.id(), namespace, module, route, shadow, trace_id = exchange.trace_id(), suppressed },
                    "{text}"
                )
            };
        }
        match level {
            // The gateway caused this failure by rejecting a write in a shadow request.
            "error" if Shadow::is_discarded(exchange) => event!(tracing::Level::DEBUG),
            "error" => event!(tracing::Level::ERROR),
            "warn" => event!(tracing::Level::WARN),
            "debug" => event!(tracing::Level::DEBUG),
            "trace" => event!(tracing::Level::TRACE),
            _ => event!(tracing::Level::INFO),
        }
    }

    /// Logs and counts a failure. `interrupted` is the stack at which the CPU limit stopped the
    /// code.
    pub(crate) fn report_failure(
        &self,
        exchange: &Exchange,
        hook: &'static str,
        failure: &Failure,
        interrupted: Option<&String>,
    ) {
        let (kind, text, stack) = match failure {
            Failure::Limit(limit) => {
                Observers::report_module_limit(exchange);
                if !exchange.is_shadow() {
                    self.metrics.exceeded(*limit);
                }
                let stack = interrupted.map_or("", String::as_str);
                let text = self.with_stack(self.limit_message(*limit), stack);
                (limit.as_str(), text, stack)
            }
            Failure::Thrown(thrown) => (&*thrown.name, self.describe(thrown), &*thrown.stack),
            Failure::Internal(what) => ("", format!("bug in the gateway: {what}"), ""),
        };
        self.count_failure(exchange, hook);
        self.record_exception(exchange, hook, kind, &text, stack);
        self.write(
            exchange,
            "error",
            &format!("{hook}: {text}"),
            Cause::Failure,
        );
    }

    /// Adds an exception to the module's latest ones, except in shadow requests. `kind` is the name
    /// of the error or limit.
    pub(crate) fn record_exception(
        &self,
        exchange: &Exchange,
        hook: &'static str,
        kind: &str,
        message: &str,
        stack: &str,
    ) {
        if exchange.is_shadow() {
            return;
        }
        let redact = |text: &str| self.env.redact_for(exchange, text).into_owned();
        let location = self.maps.own_location(stack, &self.name);
        let now = dgate_core::clock::now();
        self.metrics.exceptions.add(ExceptionGroup {
            source_version: self.maps.source_version(&self.name, location.as_ref()),
            location,
            count: 1,
            first_at: now,
            last_at: now,
            hook,
            message: redact(message),
            request_id: exchange.id().to_owned(),
            kind: redact(kind),
        });
    }

    /// Tells a rollout how a hook or background work has ended.
    #[inline]
    pub(crate) fn report_use(&self, exchange: &Exchange, work: &'static str, result: UseResult) {
        if let Some(recorder) = Observers::use_recorder(exchange) {
            let key = UseKey::new(UseKind::Module, self.name.clone()).with_part(work);
            recorder.record(Use {
                // This hook runs only for requests that have failed.
                is_self_contained: work == Hook::ErrorHandler.name(),
                ..Use::new(key, result)
            });
        }
    }

    /// Like [`Self::report_use`], for work that continues after a hook. The status also reports
    /// `waitUntil` tasks that keep failing, unless they belong to a rollout, whose guard sees them.
    pub(crate) fn report_background(
        &self,
        exchange: &Exchange,
        work: &'static str,
        result: UseResult,
    ) {
        self.report_use(exchange, work, result);
        if work == WAIT_UNTIL && !exchange.is_shadow() && exchange.candidate_id().is_none() {
            let tasks = &self.metrics.outages.background_tasks;
            tasks.record(result != UseResult::Error);
        }
    }

    /// Tells a rollout the status with which the module's request handler has responded.
    #[inline]
    pub(crate) fn report_response(&self, exchange: &Exchange, status: StatusCode) {
        if let Some(recorder) = Observers::use_recorder(exchange) {
            let key = UseKey::new(UseKind::Function, self.name.clone());
            recorder.record(Use::new(key, UseResult::from_status(status)));
        }
    }

    /// Counts a failure, except in shadow requests.
    pub(crate) fn count_failure(&self, exchange: &Exchange, hook: &'static str) {
        if !exchange.is_shadow() {
            self.metrics.failed(hook);
        }
    }

    /// The message for an exceeded limit.
    pub(crate) fn limit_message(&self, limit: Limit) -> String {
        let bound = match limit {
            Limit::Cpu => format!("{:?}", self.limits.cpu),
            Limit::Wall => format!("{:?}", self.limits.wall),
            Limit::Memory => format!("{} bytes", self.limits.memory),
            Limit::Fetches => self.limits.fetches.to_string(),
            Limit::Stack => "the stack".to_owned(),
        };
        let hint = match limit {
            Limit::Stack => String::new(),
            _ => format!(": raise `limits.{}` if it needs more", limit.as_str()),
        };
        format!(
            "module `{}` exceeded its limit `{}` ({bound}){hint}",
            self.name,
            limit.as_str()
        )
    }
}
