//! Runs a module's `queue` handler for a batch of messages, outside any request and off the workers.

use super::JsModule;
use super::errors::CallError;
use super::invoke::{as_begin_fn, as_convert_fn};
use super::scheduled::job_runtime;
use crate::bridge::context::Context;
use crate::bridge::env;
use crate::engine::call::{Call, ExchangeRef};
use crate::engine::code::Hook;
use crate::engine::failure::{Failure, Thrown};
use crate::engine::invoke::Invoke;
use crate::engine::json;
use crate::engine::module_info::ModuleInfo;
use crate::engine::store::{QueueMetrics, read_delay};
use crate::invocation::Invocation;
use crate::invocation::group::Group;
use crate::invocation::instance::EngineInstance;
use dgate_core::Exchange;
use dgate_core::exchange::Client;
use dgate_model::resource::Isolation;
use rquickjs::{Ctx, Exception, Function, Object, Value};
use serde::{Serialize, Serializer};
use serde_json::value::RawValue;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;
use tokio::time::Instant;

/// A batch's `limits.wall`, unless the module sets one.
const DEFAULT_WALL_LIMIT: Duration = Duration::from_mins(15);

/// The input of `queues/batch.ts`.
#[derive(Serialize)]
pub struct QueueBatch<'a> {
    pub queue: &'a str,
    pub metrics: QueueMetrics,
    pub messages: Vec<DeliveredMessage<'a>>,
}

#[derive(Serialize)]
pub struct DeliveredMessage<'a> {
    pub id: &'a str,
    /// The document as JSON.
    #[serde(serialize_with = "as_raw_json")]
    pub data: &'a str,
    /// When the message was sent, as a Unix timestamp in milliseconds.
    pub timestamp: u64,
    /// Starts at 1.
    pub attempts: u32,
}

fn as_raw_json<S: Serializer>(json: &&str, serializer: S) -> Result<S::Ok, S::Error> {
    let raw: &RawValue = serde_json::from_str(json).map_err(serde::ser::Error::custom)?;
    raw.serialize(serializer)
}

/// What becomes of a message.
#[derive(Clone, Debug, PartialEq)]
pub enum Decision {
    Acknowledge,
    Retry {
        error: String,
        /// `None` leaves the delay to the consumer's settings.
        delay: Option<Duration>,
    },
}

/// The handler's first call of `ack` or `retry` for each message.
type Decisions = Arc<[OnceLock<Decision>]>;

/// The engine that the batches of one concurrency slot share. The default has none yet.
#[derive(Default)]
pub struct BatchEngine {
    engine: Option<Arc<EngineInstance>>,
    group: Weak<Group>,
}

impl BatchEngine {
    fn for_module(&mut self, module: &JsModule) -> Result<Arc<EngineInstance>, Failure> {
        let group = &module.0.group;
        let is_reusable = |engine: &Arc<EngineInstance>| {
            std::ptr::eq(self.group.as_ptr(), Arc::as_ptr(group))
                && module.0.isolation != Isolation::Request
                && engine.is_usable()
        };
        let engine = self.engine.take().filter(is_reusable);
        let engine = engine.map_or_else(|| group.new_engine(), Ok)?;
        self.group = Arc::downgrade(group);
        Ok(self.engine.insert(engine).clone())
    }
}

// Needed by `dgate-control`.
#[doc(hidden)]
impl JsModule {
    /// Runs `queue`, and returns a decision for each message. Blocks until the handler and its
    /// `waitUntil` work have finished.
    ///
    /// # Errors
    /// The handler could not be called.
    pub fn run_batch(
        &self,
        engine: &mut BatchEngine,
        batch: &QueueBatch<'_>,
    ) -> Result<Vec<Decision>, CallError> {
        let runtime = job_runtime()?.handle();
        runtime.block_on(self.run_batch_async(engine, batch))
    }

    /// Like [`Self::run_batch`], but on the caller's runtime.
    ///
    /// # Errors
    /// The handler could not be called.
    pub async fn run_batch_async(
        &self,
        engine: &mut BatchEngine,
        batch: &QueueBatch<'_>,
    ) -> Result<Vec<Decision>, CallError> {
        let meta = &self.0.meta;
        let engine = engine
            .for_module(self)
            .map_err(|failure| CallError::new(meta, &failure))?;
        let json =
            serde_json::to_vec(batch).map_err(|error| CallError::Internal(error.to_string()))?;
        let decisions: Decisions = batch.messages.iter().map(|_| OnceLock::new()).collect();
        let call = Call::new(
            Arc::new(with_batch_limits(meta, batch.messages.len() as u32)),
            ExchangeRef::Strong(Exchange::new(Client::default())),
        );
        let started_at = std::time::Instant::now();
        let result = call_handler(engine, call.clone(), json, decisions.clone()).await;
        let error = match &result {
            // The engine has reported this rejection.
            Ok(()) => call.rejected_work.get().map(|thrown| describe(thrown)),
            Err(failure) => {
                call.report_failure(Hook::Queue.name(), failure);
                Some(match failure {
                    Failure::Thrown(thrown) => describe(thrown),
                    other => meta.explain(other),
                })
            }
        };
        meta.metrics
            .record_run(Hook::Queue, error.is_none(), started_at.elapsed());
        let default = error.map_or(Decision::Acknowledge, |error| Decision::Retry {
            error,
            delay: None,
        });
        let decisions = decisions
            .iter()
            .map(|decision| match decision.get().unwrap_or(&default) {
                // The error is stored with the message, where more people can read it.
                Decision::Retry { error, delay } => Decision::Retry {
                    error: meta.env.redact_for(&call.exchange(), error).into_owned(),
                    delay: *delay,
                },
                Decision::Acknowledge => Decision::Acknowledge,
            });
        Ok(decisions.collect())
    }
}

fn with_batch_limits(module: &ModuleInfo, size: u32) -> ModuleInfo {
    let mut module = module.clone();
    let limits = &mut module.limits;
    limits.cpu = limits.cpu.saturating_mul(size);
    limits.fetches = limits.fetches.saturating_mul(size);
    if std::mem::take(&mut limits.is_default_wall_limit) {
        limits.wall = DEFAULT_WALL_LIMIT;
    }
    module
}

fn describe(thrown: &Thrown) -> String {
    if thrown.name.is_empty() {
        return thrown.message.clone();
    }
    format!("{}: {}", thrown.name, thrown.message)
}

async fn call_handler(
    engine: Arc<EngineInstance>,
    call: Arc<Call>,
    batch: Vec<u8>,
    decisions: Decisions,
) -> Result<(), Failure> {
    let hook_call = call.clone();
    let begin = as_begin_fn(move |ctx, vm| {
        let missing = || Exception::throw_type(ctx, "the module exports no function `queue`");
        let handler = vm
            .hook(hook_call.module.index, Hook::Queue)
            .ok_or_else(missing)?;
        let arguments = (
            json::parse(ctx, &vm.parser, &batch)?,
            recorder(ctx, decisions)?,
        );
        let batch: Value = env::export(vm, "dgate:queues/batch", "create")?.invoke(arguments)?;
        let env = env::object(ctx, vm, &hook_call.module.env)?;
        let context = Context::new(hook_call, None, None).into_object(vm)?;
        handler.invoke((batch, env, context))
    });
    // The engine's own work, such as a socket that an earlier batch has opened, may be running.
    let permit = engine.queue.acquire().await;
    let mut invocation = Invocation::new(engine, call, Instant::now()).without_client();
    let result = invocation
        .run_with_permit(permit, begin, as_convert_fn(|_, _, _| Ok(())))
        .await;
    let completion = invocation.complete().await;
    result.and(completion)
}

/// Creates the `Decisions` of `queues/batch.ts`.
fn recorder<'js>(ctx: &Ctx<'js>, decisions: Decisions) -> rquickjs::Result<Object<'js>> {
    let record = move |index: usize, decision: Decision| {
        if let Some(first) = decisions.get(index) {
            first.get_or_init(|| decision);
        }
    };
    let record_retry = record.clone();
    let ack = move |index: usize| record(index, Decision::Acknowledge);
    let retry = move |ctx: Ctx<'js>, index: usize, seconds: Option<Value<'js>>, error: String| {
        let delay = seconds
            .map(|seconds| read_delay(seconds.as_number()))
            .transpose();
        let delay = delay.map_err(|error| Exception::throw_type(&ctx, &error.message))?;
        record_retry(index, Decision::Retry { error, delay });
        rquickjs::Result::Ok(())
    };
    let recorder = Object::new(ctx.clone())?;
    recorder.set("ack", Function::new(ctx.clone(), ack)?)?;
    recorder.set("retry", Function::new(ctx.clone(), retry)?)?;
    Ok(recorder)
}
