//! Lets jobs, which are JavaScript modules that a cron schedule or a queue starts, call the services
//! in their namespace. Each call passes through the service's plugins. Plugins expect a route, so
//! the job gets a synthetic one.

use super::references::NamespaceServices;
use super::route_info::add_referenced_services;
use super::{Compilation, Snapshot};
use crate::choice::{Callers, Chooser, RouteServices};
use crate::on_request::on_request;
use dgate_core::exchange::RouteInfo;
use dgate_core::internal::exchange::CallRecord;
use dgate_core::internal::pipeline::{FoundService, ServiceFinder};
use dgate_core::internal::placeholder::RequestParts;
use dgate_core::{Pipeline, Upstream};
use dgate_js::JsModule;
use dgate_model::problem::Problem;
use dgate_model::resource::queue::ConsumedQueue;
use dgate_model::resource::{Key, Kind, Overlap, Spec};
use std::sync::Arc;
use tower_layer::Layer;

/// A module that is prepared for a scheduled run.
pub struct Job {
    pub module: JsModule,
    /// What to do if the previous run has not finished.
    pub overlap: Overlap,
}

/// A live module that consumes a queue.
pub struct QueueConsumer {
    /// The queue's collection.
    pub queue: Key,
    pub settings: ConsumedQueue,
    pub module: JsModule,
}

/// The services that the jobs of a namespace can call.
#[derive(Default)]
pub(super) struct CallableServices {
    services: Arc<NamespaceServices>,
    /// These problems fail the call instead of the compilation, because the affected service might
    /// never be called by a job.
    problems: Vec<Problem>,
}

impl Compilation<'_> {
    /// Compiles the services for jobs in the changed namespaces. A rollout's candidate (`self.live`
    /// is set) is skipped, because it runs no jobs.
    pub(super) fn job_services(&mut self) {
        if self.live.is_some() {
            return;
        }
        for namespace in self.changes.namespaces() {
            self.artifacts.job_services.remove(namespace);
            if self.has_job_that_calls_services(namespace) {
                let problem_count = self.problems.len();
                let services = self.namespace_services(namespace);
                self.hide_secrets_in_messages();
                let problems = self.problems.split_off(problem_count);
                let callable = Arc::new(CallableServices { services, problems });
                self.artifacts
                    .job_services
                    .insert(namespace.to_owned(), callable);
            }
        }
    }

    fn has_job_that_calls_services(&self, namespace: &str) -> bool {
        let Some(modules) = self.artifacts.modules.get(namespace) else {
            return false;
        };
        let stored = self.state.of_kind_in_namespace(Kind::Module, namespace);
        let mut compiled = stored.filter_map(|(key, _)| modules.compiled.get(&key.name));
        compiled.any(|module| module.is_job() && module.may_call_services())
    }
}

impl Snapshot {
    /// Prepares a live module for a scheduled run, with access to this snapshot's services.
    pub fn job(&self, key: &Key) -> Option<Job> {
        let artifacts = &self.artifacts;
        let Spec::Module(spec) = &artifacts.state.get(key)?.spec else {
            return None;
        };
        let callable = artifacts
            .job_services
            .get(&key.namespace)
            .cloned()
            .unwrap_or_default();
        let consumers = artifacts.consumers.get(&key.namespace);
        let consumers = consumers.and_then(|version| version.all.clone());
        let info = Arc::new(callable.route_info(key).with_consumers(consumers));
        let services = Arc::new(move |name: &str| callable.stack(name, info.clone()));
        Some(Job {
            module: self.module(key)?.with_job_services(services),
            overlap: spec.overlap,
        })
    }

    /// Returns the consumers that can run.
    pub fn queue_consumers(&self) -> impl Iterator<Item = QueueConsumer> {
        let modules = self.artifacts.state.of_kind(Kind::Module);
        modules.flat_map(move |(key, stored)| {
            let consumes = match &stored.spec {
                Spec::Module(module) => &module.consumes[..],
                _ => &[],
            };
            consumes.iter().filter_map(move |settings| {
                Some(QueueConsumer {
                    queue: Key::new(Kind::Collection, &*key.namespace, &*settings.queue),
                    settings: settings.clone(),
                    module: self.job(key)?.module,
                })
            })
        })
    }
}

impl CallableServices {
    /// Returns the synthetic route that a service's plugins see. Its name cannot collide with a
    /// real route.
    fn route_info(self: &Arc<Self>, module: &Key) -> RouteInfo {
        let mut info = RouteInfo::default();
        info.namespace = module.namespace.as_str().into();
        info.name = format!("module/{}", module.name).into();
        info.may_require_auth = true;
        info.internals.may_hide_client = true;
        let referenced = &self.services.referenced;
        add_referenced_services(
            &mut info,
            referenced,
            Some(&self.choosable()),
            Upstream::clone,
        );
        let callable = self.clone();
        let finder = ServiceFinder::new(move |ctx, name, skipped| {
            callable.find(name, &Callers::new(ctx, skipped)).ok()
        });
        info.internals.choosable_services = Some(Arc::new(finder));
        info
    }

    fn choosable(&self) -> RouteServices {
        RouteServices::without_route(self.services.choosable.clone())
    }

    fn find(&self, name: &str, callers: &Callers<'_>) -> Result<FoundService, String> {
        if let Some(problem) = self.problems.iter().find(|found| found.key.name == name) {
            return Err(problem.detail.clone());
        }
        self.choosable()
            .find(name, Chooser::Module, callers)
            .ok_or_else(|| "it does not exist in the module's namespace".to_owned())
    }

    /// Builds the pipeline for one call to the named service.
    fn stack(&self, name: &str, info: Arc<RouteInfo>) -> Result<Pipeline, String> {
        let FoundService { choice, stack } = self.find(name, &Callers::default())?;
        let enter = on_request(move |ctx, req| {
            ctx.set_route(info.clone(), Vec::new());
            CallRecord::begin(ctx, Some(&choice));
            req.extensions_mut().insert(choice.clone());
        });
        // Save the job's original headers, because `require_auth` checks that a credential came
        // from the caller and not from a plugin.
        Ok(enter.layer(RequestParts::Headers.around(stack)))
    }
}
