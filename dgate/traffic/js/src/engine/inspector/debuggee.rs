//! Connects the engines of one group of modules to the debugger: adds the probes, maps breakpoints
//! to them, and suspends an engine while the client looks at it.

use super::Inspector;
use super::originals::Originals;
use super::scripts::{Point, Script};
use super::session::Command;
use crate::engine::clock::Clock;
use crate::engine::raw::fiber;
use dgate_model::resource::Module;
use dgate_typescript::Transpiled;
use dgate_typescript::probes::{self, Probes, Site};
use serde_json::{Value, json};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use tokio::sync::Notify;

const LOG_TARGET: &str = "dgate::js::engine::inspector";

/// The modules of a group that runs with probes.
pub(crate) struct Debuggee {
    inspector: &'static Inspector,
    modules: Vec<ProbedModule>,
    /// False while a configuration change loads the group, because a pause would block the change.
    may_pause: AtomicBool,
    /// Whether top-level code would have paused during that load.
    has_missed_pause: AtomicBool,
}

struct ProbedModule {
    probes: Probes,
    /// The module's original files, by the index in its locations.
    scripts: Vec<Arc<Script>>,
}

impl Debuggee {
    pub(crate) fn new(inspector: &'static Inspector) -> Self {
        Self {
            inspector,
            modules: Vec::new(),
            may_pause: AtomicBool::new(false),
            has_missed_pause: AtomicBool::new(false),
        }
    }

    /// Adds probes to a module's code, and announces its files to the client.
    pub(crate) fn add(&mut self, module: &Module, transpiled: &mut Transpiled) {
        let mut originals = Originals::new(module, self.inspector.file_of(module).as_deref());
        let probes = probes::add(
            transpiled,
            module.code(),
            self.modules.len(),
            &mut originals,
        );
        let probes = probes.unwrap_or_else(|| {
            tracing::warn!(target: LOG_TARGET, module = module.name, "the module is too large to debug");
            Probes::default()
        });
        let files = originals.files.into_iter().enumerate();
        let scripts = files.map(|(index, file)| {
            let sites = probes.sites.iter().filter(|s| s.location.file == index);
            let points: Vec<_> = sites.map(point).collect();
            self.inspector
                .change(|session| session.add_script(file.url, file.text, &points))
        });
        let scripts = scripts.collect();
        self.modules.push(ProbedModule { probes, scripts });
    }

    /// Allows pauses from now on. Returns whether top-level code has missed one, in which case it
    /// should run again in a new engine.
    pub(crate) fn allow_pauses(&self) -> bool {
        self.may_pause.store(true, Relaxed);
        self.has_missed_pause.load(Relaxed)
    }

    /// Returns a module's `Tables`, as declared in `builtins/debugger/host.ts`.
    pub(crate) fn tables(&self, index: usize) -> Option<Value> {
        let ProbedModule { probes, scripts } = self.modules.get(index)?;
        let sites = probes.sites.iter().map(|site| {
            let file = site.location.file;
            json!({
                "file": file,
                "location": scripts[file].location(point(site)),
                "isGuarded": site.is_guarded,
            })
        });
        let scopes = probes.scopes.iter().map(|scope| {
            let variables = scope.variables.iter();
            let variables = variables.map(|v| json!({"name": v.name, "file": v.file}));
            json!({"kind": scope.kind, "variables": variables.collect::<Vec<_>>()})
        });
        Some(json!({
            "urls": scripts.iter().map(|script| &script.url).collect::<Vec<_>>(),
            "sites": sites.collect::<Vec<_>>(),
            "functions": probes.functions,
            "scopes": scopes.collect::<Vec<_>>(),
        }))
    }

    /// Returns a number that changes whenever [`Self::settings`] may have changed.
    pub(crate) fn version(&self) -> u32 {
        self.inspector.version.load(Relaxed)
    }

    /// Returns the client's `Settings`, as declared in `builtins/debugger/host.ts`, or null.
    pub(crate) fn settings(&self) -> Value {
        let session = self.inspector.session.lock();
        let Some(client) = session.client.as_ref().filter(|c| c.is_debugger_enabled) else {
            return Value::Null;
        };
        let mut breakpoints = Vec::new();
        for breakpoint in &client.breakpoints {
            for (index, module) in self.modules.iter().enumerate() {
                let scripts = module.scripts.iter();
                let resolved: Vec<_> = scripts.map(|script| breakpoint.resolve(script)).collect();
                let sites = module.probes.sites.iter().enumerate();
                let hits = sites.filter(|(_, s)| resolved[s.location.file] == Some(point(s)));
                breakpoints.extend(hits.map(|(site, _)| {
                    json!({
                        "id": breakpoint.id,
                        "module": index,
                        "site": site,
                        "condition": breakpoint.condition,
                    })
                }));
            }
        }
        json!({
            "client": client.id,
            "breakpoints": breakpoints,
            "areBreakpointsActive": client.are_breakpoints_active,
            "pauseOnExceptions": client.pause_on_exceptions,
            "isPauseRequested": client.is_pause_requested,
        })
    }

    /// Returns the ID for a new pause, or `None` if the engine cannot pause now.
    pub(crate) fn begin_pause(&self) -> Option<u64> {
        if !self.may_pause.load(Relaxed) {
            self.has_missed_pause.store(true, Relaxed);
            return None;
        }
        Some(self.inspector.session.lock().next_id())
    }

    /// Sends `Debugger.paused` with the parameters `event`, and passes the client's requests to
    /// `serve`. Returns the method that has resumed the engine.
    pub(crate) fn pause(
        &self,
        id: u64,
        event: Value,
        clock: &Clock,
        serve: impl Fn(&str, &Value) -> Result<Value, String>,
    ) -> String {
        let wake = Arc::new(Notify::new());
        self.inspector
            .change(|session| session.add_pause(id, event, wake.clone()));
        loop {
            match self.next_command(id, &wake, clock) {
                Command::Resume(method) => return method,
                Command::Serve(request) => {
                    let result = serve(&request.method, &request.params);
                    self.inspector
                        .change(|session| session.respond(request.id, result));
                }
            }
        }
    }

    /// Waits for a command. A worker serves other routes meanwhile, and any other thread blocks.
    fn next_command(&self, id: u64, wake: &Arc<Notify>, clock: &Clock) -> Command {
        loop {
            let mut session = self.inspector.session.lock();
            if let Some(command) = session.next_command(id) {
                return command;
            }
            if fiber::can_pause() && clock.allows_pauses() {
                drop(session);
                let woken = wake.clone();
                let woken = Box::pin(async move { woken.notified().await });
                clock.exclude_cpu_time(|| clock.queue.pause(woken));
            } else {
                let wait = || self.inspector.session_changed.wait(&mut session);
                clock.exclude_cpu_time(|| clock.queue.block(wait));
            }
        }
    }
}

fn point(site: &Site) -> Point {
    (site.location.line, site.location.column)
}
