//! Runs the scheduled jobs and the consumers of a test's gateway, for `gw.runJob` and `gw.settled`.

use dgate_core::BoxFuture;
use dgate_gateway::Gateway;
use dgate_js::BatchEngine;
use dgate_js::testing::{Jobs, ManualRun};
use dgate_model::config::nearest;
use dgate_model::resource::{Key, Kind, Spec};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;

pub(super) struct GatewayJobs {
    gateway: Gateway,
    /// By queue. As in production, a consumer keeps its globals between batches.
    engines: Arc<Mutex<HashMap<Key, BatchEngine>>>,
}

impl GatewayJobs {
    pub(super) fn new(gateway: Gateway) -> Self {
        Self {
            gateway,
            engines: Arc::default(),
        }
    }

    fn missing_module(&self, key: &Key) -> String {
        let state = self.gateway.control().state();
        let modules = state.of_kind_in_namespace(Kind::Module, &key.namespace);
        let hint = nearest(&key.name, modules.map(|(key, _)| key.name.as_str()));
        let hint = hint.map(|name| format!(": did you mean `{name}`?"));
        format!("{key} does not exist{}", hint.unwrap_or_default())
    }
}

impl Jobs for GatewayJobs {
    fn begin_run(&self, namespace: &str, module: &str) -> Result<ManualRun, String> {
        let control = self.gateway.control();
        let key = Key::new(Kind::Module, namespace, module);
        let job = control.snapshot().load().job(&key);
        let job = job.ok_or_else(|| self.missing_module(&key))?;
        if !job.module.is_scheduled() {
            return Err(format!("module `{module}` exports no function `scheduled`"));
        }
        let Some(execution) = control.begin_execution(&key, job.overlap) else {
            return Err(format!(
                "module `{module}` is already running and has `overlap: skip`: await the earlier run"
            ));
        };
        let cron = match control.state().get(&key).map(|stored| &stored.spec) {
            Some(Spec::Module(module)) => module.schedule.first().cloned(),
            _ => None,
        };
        Ok(ManualRun {
            module: job.module,
            cron: cron.unwrap_or_default(),
            execution: Box::new(execution),
        })
    }

    fn deliver_due(&self) -> BoxFuture<Result<bool, String>> {
        let batches = self.gateway.control().due_batches();
        let engines = self.engines.clone();
        Box::pin(async move {
            let batches = batches.map_err(|error| error.to_string())?;
            let has_batches = !batches.is_empty();
            for batch in batches {
                let queue = batch.queue().clone();
                let mut engine = engines.lock().remove(&queue).unwrap_or_default();
                let result = batch.deliver(&mut engine).await;
                result.map_err(|error| format!("queue `{}`: {error}", queue.name))?;
                engines.lock().insert(queue, engine);
            }
            Ok(has_batches)
        })
    }
}
