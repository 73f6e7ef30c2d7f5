//! Runs a module's `scheduled` handler in a dedicated engine, outside any request.

use super::JsModule;
use super::errors::CallError;
use super::invoke::{as_begin_fn, as_convert_fn};
use crate::bridge::context::Context;
use crate::bridge::env;
use crate::engine::call::{Call, ExchangeRef};
use crate::engine::code::Hook;
use crate::engine::failure::Failure;
use crate::engine::invoke::Invoke;
use crate::engine::links::JobServices;
use crate::invocation::Invocation;
use dgate_core::Exchange;
use dgate_core::exchange::Client;
use rquickjs::{Exception, Function, Object};
use std::sync::{Arc, LazyLock};
use tokio::runtime::{Builder, Runtime};
use tokio::time::Instant;

const LOG_TARGET: &str = "dgate::js::hooks::scheduled";

/// What a successful run reports.
enum Activity {
    Worked,
    /// The handler has returned `"idle"`, so that a polling job does not fill the log.
    Idle,
}

/// The runtime for the timers and connections of all scheduled runs and batches. It never shuts down, because
/// `fetch` pools connections between runs.
static RUNTIME: LazyLock<std::io::Result<Runtime>> = LazyLock::new(|| {
    Builder::new_multi_thread()
        .worker_threads(1)
        .thread_name("dgate-runs")
        .enable_all()
        .build()
});

pub(super) fn job_runtime() -> Result<&'static Runtime, CallError> {
    RUNTIME
        .as_ref()
        .map_err(|error| CallError::Internal(format!("cannot start a thread: {error}")))
}

// Needed by `dgate-control` and other inner crates that run scheduled jobs.
#[doc(hidden)]
impl JsModule {
    /// Whether the module has a `scheduled` handler.
    pub fn is_scheduled(&self) -> bool {
        self.0.scheduled
    }

    /// Whether a schedule or a queue can run the module, outside any request.
    pub fn is_job(&self) -> bool {
        self.0.scheduled || self.0.is_consumer
    }

    /// Returns a copy of the module that can call these services in scheduled runs.
    pub fn with_job_services(&self, services: JobServices) -> Self {
        let mut links = self.0.meta.links.clone();
        links.job_services = Some(services);
        self.with_links(links)
    }

    /// Runs `scheduled` with a cron expression and a Unix time in milliseconds, and records logs
    /// and metrics. Blocks until the handler and its `waitUntil` work have finished.
    ///
    /// # Errors
    /// The function threw, or exceeded a limit.
    pub fn run_scheduled(&self, cron: &str, time: i64) -> Result<(), CallError> {
        let runtime = job_runtime()?.handle();
        let result = runtime.block_on(self.run_scheduled_async(cron, time));
        result.map_err(|failure| CallError::new(&self.0.meta, &failure))
    }

    /// Like [`Self::run_scheduled`], but on the caller's runtime.
    pub(crate) async fn run_scheduled_async(&self, cron: &str, time: i64) -> Result<(), Failure> {
        let meta = &self.0.meta;
        let started_at = std::time::Instant::now();
        let call = Call::new(
            meta.clone(),
            ExchangeRef::Strong(Exchange::new(Client::default())),
        );
        let result = self.scheduled(call.clone(), cron, time).await;
        meta.metrics
            .record_run(Hook::Scheduled, result.is_ok(), started_at.elapsed());
        match &result {
            Ok(_) => meta.metrics.clear_job_failures(),
            Err(_) => meta.metrics.record_job_failure(),
        }
        if let Err(failure) = &result {
            call.report_failure(Hook::Scheduled.name(), failure);
        } else if matches!(result, Ok(Activity::Worked)) && !meta.services.is_isolated() {
            tracing::event!(
                target: LOG_TARGET,
                tracing::Level::INFO,
                exchange.id = call.exchange().id(),
                namespace = &*meta.namespace,
                module = &*meta.name,
                cron,
                latency_ms = started_at.elapsed().as_millis() as u64,
                "scheduled run ended"
            );
        }
        result.map(drop)
    }

    /// Describes why a run has failed.
    #[cfg(feature = "testing")]
    pub(crate) fn explain(&self, failure: &Failure) -> String {
        self.0.meta.explain(failure)
    }

    async fn scheduled(&self, call: Arc<Call>, cron: &str, time: i64) -> Result<Activity, Failure> {
        let hook_call = call.clone();
        let begin = as_begin_fn(move |ctx, vm| {
            let missing =
                || Exception::throw_type(ctx, "the module exports no function `scheduled`");
            let function = vm
                .hook(hook_call.module.index, Hook::Scheduled)
                .ok_or_else(missing)?;
            let event = Object::new(ctx.clone())?;
            event.set("cron", cron)?;
            event.set("scheduledTime", time as f64)?;
            event.set("type", "scheduled")?;
            // `noRetry` does nothing, because runs are never retried.
            event.prop("noRetry", Function::new(ctx.clone(), || {})?)?;
            let env = env::object(ctx, vm, &hook_call.module.env)?;
            let context = Context::new(hook_call, None, None).into_object(vm)?;
            function.invoke((event, env, context))
        });
        let mut invocation =
            Invocation::new(self.0.group.new_engine()?, call, Instant::now()).without_client();
        let convert = as_convert_fn(|_, _, value| {
            let text = value.as_string().and_then(|text| text.to_string().ok());
            Ok(match text.as_deref() {
                Some("idle") => Activity::Idle,
                _ => Activity::Worked,
            })
        });
        let result = invocation.run(begin, convert).await;
        let completion = invocation.complete().await;
        let activity = result?;
        completion.map(|()| activity)
    }
}
