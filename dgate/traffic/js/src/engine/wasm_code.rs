//! The compiled WebAssembly of a group: its files, and the bytes that its code supplies.
//!
//! Files are compiled before the group loads. Other bytes are compiled on a background thread while
//! the engine pauses, so even `new WebAssembly.Module` blocks no worker. Both use the [`CodeCache`].

use super::clock::Clock;
use super::code_cache::{self, Cacheable, CodeCache};
use super::queue::on_worker;
use super::raw::{self, fiber};
use dgate_model::code_store::CodeKey;
use dgate_model::resource::WasmFiles;
use dgate_wasm::{Error, Module};
use parking_lot::Mutex;
use std::borrow::Cow;
use std::collections::VecDeque;
use std::sync::{Arc, mpsc};
use std::time::Duration;
use tokio::sync::oneshot;

/// The most bytes that running code may compile, unless they are those of a file.
const MAX_SUPPLIED_BYTES: usize = 4 << 20;

/// Running code cannot compile more while the process has this many modules.
const MAX_MODULES: usize = 2_000;

/// How long top-level code waits for the compiler in total.
const MAX_WAIT_WHILE_LOADING: Duration = Duration::from_secs(300);

/// How much of the code that nothing uses stays in memory.
const MAX_RECENT_MODULES: usize = 128;
const MAX_RECENT_BYTES: usize = 64 << 20;

/// The modules that were compiled at run time, oldest first. A hook that compiles its bytes in each
/// request would otherwise wait each time.
static RECENT: Mutex<VecDeque<Arc<Module>>> = Mutex::new(VecDeque::new());

/// One of a module's `wasm.files`.
pub(crate) struct WasmFile {
    pub(crate) name: String,
    pub(crate) hash: String,
    pub(crate) bytes: Arc<[u8]>,
    /// An error matters only if the file is used, because a package may have variants for features
    /// that DGate lacks.
    pub(crate) compiled: Result<Arc<Module>, String>,
}

pub(crate) struct WasmCode {
    pub(crate) files: Vec<WasmFile>,
    cache: CodeCache,
    /// What top-level code has compiled, so that no later engine waits for it.
    loaded: Mutex<Vec<Arc<Module>>>,
}

/// The engine that needs a module.
pub(crate) struct Requester<'a> {
    pub(crate) namespace: &'a Arc<str>,
    pub(crate) clock: &'a Clock,
    /// The running hook's `limits.wall`, or `None` for top-level code.
    pub(crate) wall_limit: Option<Duration>,
}

impl Requester<'_> {
    /// How long the engine may still wait. Nothing else checks `limits.wall` during an entry, which
    /// may compile one module after another.
    pub(crate) fn time_left(&self) -> Duration {
        let (elapsed, _) = self.clock.running().unwrap_or_default();
        let limit = self.wall_limit.unwrap_or(MAX_WAIT_WHILE_LOADING);
        limit.saturating_sub(elapsed)
    }
}

impl Cacheable for Module {
    fn encode(&self) -> Option<Cow<'_, [u8]>> {
        self.to_native_code().map(Cow::Owned)
    }

    fn decode(bytes: Vec<u8>) -> Option<Self> {
        raw::wasm::module_from_store(&bytes)
    }
}

fn key(bytes: &[u8]) -> CodeKey {
    code_cache::key(&[b"wasm", bytes])
}

impl WasmCode {
    /// Compiles the files of a group's modules, which may take seconds.
    pub(crate) fn new<'a>(modules: impl Iterator<Item = &'a WasmFiles>, cache: &CodeCache) -> Self {
        let mut files = Vec::new();
        for wasm in modules {
            for (name, hash) in &wasm.files {
                let Some(bytes) = wasm.contents.get(hash) else {
                    continue;
                };
                let compiled = cache.get_or_compile(key(bytes), || Module::compile(bytes));
                files.push(WasmFile {
                    name: name.clone(),
                    hash: hash.clone(),
                    bytes: bytes.clone(),
                    compiled: compiled.map_err(|error| format!("{name}: {error}")),
                });
            }
        }
        Self {
            files,
            cache: cache.clone(),
            loaded: Mutex::default(),
        }
    }

    /// Returns the module for bytes that running code supplies. The wait uses no CPU time.
    pub(crate) fn compile(
        &self,
        bytes: &Arc<[u8]>,
        requester: &Requester<'_>,
    ) -> Result<Arc<Module>, Error> {
        let key = key(bytes);
        let module = match code_cache::find_in_use(&key) {
            Some(module) => module,
            None => self.compile_in_background(key, bytes.clone(), requester)?,
        };
        if requester.wall_limit.is_none() {
            let mut loaded = self.loaded.lock();
            let is_known = loaded.iter().any(|known| Arc::ptr_eq(known, &module));
            if !is_known && loaded.len() < MAX_RECENT_MODULES {
                loaded.push(module.clone());
            }
        }
        Ok(module)
    }

    fn compile_in_background(
        &self,
        key: CodeKey,
        bytes: Arc<[u8]>,
        requester: &Requester<'_>,
    ) -> Result<Arc<Module>, Error> {
        let refuse = |message: &str| Err(Error::Compile(message.to_owned()));
        if let Some(file) = self.files.iter().find(|file| file.bytes == bytes) {
            return file.compiled.clone().map_err(Error::Compile);
        }
        if bytes.len() > MAX_SUPPLIED_BYTES {
            return refuse(
                "at most 4 MiB of WebAssembly can be compiled at run time: write `import wasm from \"package/file.wasm\"`, and use that module",
            );
        }
        if Module::count() >= MAX_MODULES {
            return refuse("too many WebAssembly modules are in use: compile each one only once");
        }
        let limit = requester.time_left();
        if limit.is_zero() {
            return refuse("there is no time left to compile the WebAssembly");
        }
        let (sender, receiver) = mpsc::channel();
        let (done, is_done) = oneshot::channel::<()>();
        let cache = self.cache.clone();
        dgate_wasm::compile_in_turn(requester.namespace, bytes.len(), move || {
            let result = cache.get_or_compile(key, || Module::compile(&bytes));
            if let Ok(module) = &result {
                keep_recent(module);
            }
            let _ = sender.send(result);
            drop(done);
        })?;
        let clock = requester.clock;
        let mut result = None;
        if !on_worker() {
            let wait = || result = receiver.recv_timeout(limit).ok();
            clock.exclude_cpu_time(|| clock.queue.block(wait));
        } else if fiber::can_pause() && clock.allows_pauses() {
            let wait = Box::pin(async move { drop(tokio::time::timeout(limit, is_done).await) });
            clock.exclude_cpu_time(|| clock.queue.pause(wait));
            result = receiver.try_recv().ok();
        }
        result.unwrap_or_else(|| {
            refuse(
                "the WebAssembly is still being compiled: compile it in top-level code, or write `import wasm from \"package/file.wasm\"`",
            )
        })
    }
}

fn keep_recent(module: &Arc<Module>) {
    let mut recent = RECENT.lock();
    recent.retain(|known| !Arc::ptr_eq(known, module));
    recent.push_back(module.clone());
    while recent.len() > MAX_RECENT_MODULES
        || recent.iter().map(|module| module.size()).sum::<usize>() > MAX_RECENT_BYTES
    {
        recent.pop_front();
    }
}
