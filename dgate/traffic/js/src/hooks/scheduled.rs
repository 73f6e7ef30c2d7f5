//! Runs the function `scheduled` of a module, outside any request and in an engine of its own.

use super::JsModule;
use super::invoke::{as_begin_fn, as_convert_fn};
use crate::bridge::context::Context;
use crate::bridge::env;
use crate::engine::call::{Call, ExchangeRef};
use crate::engine::code::Hook;
use crate::engine::failure::Failure;
use crate::engine::links::JobServices;
use crate::invocation::Invocation;
use dgate_core::Exchange;
use dgate_core::exchange::Client;
use rquickjs::{Exception, Function, Object};
use std::sync::{Arc, LazyLock};
use tokio::runtime::{Builder, Runtime};
use tokio::time::Instant;

const LOG_TARGET: &str = "dgate::js::hooks::scheduled";

/// Drives the timers and connections of all runs. It never ends, because the pool of `fetch` keeps its connections.
static DRIVER: LazyLock<std::io::Result<Runtime>> = LazyLock::new(|| {
    Builder::new_multi_thread()
        .worker_threads(1)
        .thread_name("dgate-runs")
        .enable_all()
        .build()
});

// For inner crates only.
#[doc(hidden)]
impl JsModule {
    /// Whether it has the function `scheduled`.
    pub fn is_scheduled(&self) -> bool {
        self.0.scheduled
    }

    /// The same module, whose scheduled runs can call these services.
    pub fn with_job_services(&self, services: JobServices) -> Self {
        let mut links = self.0.meta.links.clone();
        links.job_services = Some(services);
        self.with_links(links)
    }

    /// Runs `scheduled` for a cron expression and a time in milliseconds since 1970. It blocks the thread until the run and
    /// its `waitUntil` have ended. The run is logged and counted.
    ///
    /// # Errors
    /// A description of what the function threw, or of the limit that it exceeded.
    pub fn run_scheduled(&self, cron: &str, time: i64) -> Result<(), String> {
        let driver = DRIVER
            .as_ref()
            .map_err(|error| format!("cannot start a thread: {error}"))?;
        let meta = &self.0.meta;
        let begun = std::time::Instant::now();
        let call = Call::new(
            meta.clone(),
            ExchangeRef::Strong(Exchange::new(Client::default())),
        );
        let result = driver
            .handle()
            .block_on(self.scheduled(call.clone(), cron, time));
        meta.metrics
            .record_run(Hook::Scheduled, result.is_ok(), begun.elapsed());
        if let Err(failure) = &result {
            call.report_failure(Hook::Scheduled.name(), failure);
        } else if !meta.services.is_isolated() {
            tracing::event!(
                target: LOG_TARGET,
                tracing::Level::INFO,
                exchange.id = call.exchange().id(),
                namespace = &*meta.namespace,
                module = &*meta.name,
                cron,
                latency_ms = begun.elapsed().as_millis() as u64,
                "scheduled run ended"
            );
        }
        result.map_err(|failure| meta.explain(&failure))
    }

    async fn scheduled(&self, call: Arc<Call>, cron: &str, time: i64) -> Result<(), Failure> {
        let own = call.clone();
        let begin = as_begin_fn(move |ctx, vm| {
            let missing =
                || Exception::throw_type(ctx, "the module exports no function `scheduled`");
            let function = vm
                .hook(own.module.index, Hook::Scheduled)
                .ok_or_else(missing)?;
            let event = Object::new(ctx.clone())?;
            event.set("cron", cron)?;
            event.set("scheduledTime", time as f64)?;
            event.set("type", "scheduled")?;
            // Runs are never repeated.
            event.prop("noRetry", Function::new(ctx.clone(), || {})?)?;
            let env = env::object(ctx, vm, &own.module.env)?;
            let context = Context::new(own, None, None).into_object(vm)?;
            function.call((event, env, context))
        });
        let mut invocation =
            Invocation::new(self.0.group.new_slot()?, call, Instant::now()).without_client();
        let result = invocation.run(begin, as_convert_fn(|_, _, _| Ok(()))).await;
        result.and(invocation.complete().await)
    }
}
