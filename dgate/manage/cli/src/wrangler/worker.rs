//! Reads the project folder of a Cloudflare Worker, and bundles its code into one module.

use super::bindings::{Bindings, bound_to};
use super::file::WranglerFile;
use super::{build, cron, names, scripts};
use crate::bundler::Entry;
use dgate_model::config::Problem;
use dgate_model::resource::Cron;
use serde_json::{Map, Value as Json, json};
use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::{Path, PathBuf};

/// The `assets` fields that are copied to the module unchanged.
const ASSET_FIELDS: [&str; 4] = [
    "binding",
    "html_handling",
    "not_found_handling",
    "run_worker_first",
];

/// The largest values of `limits.cpu` and `limits.fetches`. Cloudflare allows more.
const MAX_CPU_MS: u64 = 60_000;
const MAX_FETCHES: u64 = 10_000;

/// A loaded Cloudflare Worker project.
pub(crate) struct Worker {
    /// The module name.
    pub(crate) name: String,
    pub(super) file: WranglerFile,
    /// The entry point. `None` for a project that only serves assets.
    pub(crate) main: Option<PathBuf>,
    /// The input files other than `main`.
    pub(super) inputs: Vec<PathBuf>,
    /// The variables and bindings, excluding secrets.
    pub(super) env: Map<String, Json>,
    /// Warnings to show to the user.
    pub(crate) warnings: Vec<String>,
    source: String,
    wasm: Option<Json>,
    schedule: Vec<String>,
    consumes: Vec<Json>,
    assets: Option<Json>,
}

impl Worker {
    pub(crate) fn read(folder: &Path, environment: Option<&str>) -> Result<Self, Vec<Problem>> {
        let mut worker = Self::without_code(folder, environment)?;
        worker.main = find_entry_point(&worker.file)?;
        worker.schedule = translate_schedule(&worker.file)?;
        worker.consumes = translate_consumers(&worker.file)?;
        worker.assets = translate_assets(&worker.file)?;
        worker.bundle()?;
        worker.add_version();
        Ok(worker)
    }

    /// Loads only the Worker's bindings, which requires no build.
    pub(super) fn without_code(
        folder: &Path,
        environment: Option<&str>,
    ) -> Result<Self, Vec<Problem>> {
        let file = WranglerFile::read(folder, environment)?;
        let name = names::module(file.settings.name.as_deref().unwrap_or("worker"));
        let Bindings { env, warnings } = Bindings::from_file(&file, &name)?;
        let mut worker = Self {
            name,
            main: None,
            inputs: vec![file.path.clone()],
            env,
            warnings,
            source: String::new(),
            wasm: None,
            schedule: Vec::new(),
            consumes: Vec::new(),
            assets: None,
            file,
        };
        worker.add_version();
        Ok(worker)
    }

    /// Whether `path` is the Worker's entry point.
    pub(super) fn has_main(&self, path: &Path) -> bool {
        let entry_point = find_entry_point(&self.file).ok().flatten();
        let canonical = entry_point.and_then(|entry_point| entry_point.canonicalize().ok());
        canonical.is_some() && canonical == path.canonicalize().ok()
    }

    fn bundle(&mut self) -> Result<(), Vec<Problem>> {
        let Some(main) = &self.main else {
            return Ok(());
        };
        let unreadable = |error| {
            self.file
                .error("/main", format!("cannot read {}: {error}", main.display()))
        };
        let module = dgate_js::read_module(main).map_err(unreadable)?;
        dgate_core::content::keep_private(main);
        let options = build::options(&self.file, main)?;
        let bundle = Entry::for_module(main, &module).bundle_worker(&options)?;
        self.source = bundle.source;
        self.wasm = bundle.wasm.map(|wasm| wasm.to_json());
        self.inputs.extend(bundle.inputs);
        self.warnings.extend(bundle.warnings);
        Ok(())
    }

    /// Adds the `version_metadata` binding. The ID is a hash of the code, so that redeploying an
    /// unchanged project is a no-op.
    fn add_version(&mut self) {
        let Some(name) = self
            .file
            .tree
            .at("/version_metadata/binding")
            .and_then(|name| name.as_str())
        else {
            return;
        };
        let mut hasher = DefaultHasher::new();
        self.source.hash(&mut hasher);
        let version =
            json!({"id": format!("{:016x}", hasher.finish()), "tag": "", "timestamp": ""});
        self.env.insert(name.to_owned(), json!({"json": version}));
    }

    /// Builds the module resource. The module can access only the collections bound in `env`.
    pub(super) fn module(&self, env: Map<String, Json>) -> Json {
        let is_javascript = self
            .main
            .as_deref()
            .is_some_and(|main| matches!(crate::bundler::extension(main), "js" | "mjs"));
        let mut module = json!({
            "name": self.name,
            "type": if is_javascript { "javascript" } else { "typescript" },
            "source": self.source,
            "api": "workers",
            "env": env,
            "limits": {"cpu": "5s", "memory": "128MiB", "fetches": 1000},
            "permissions": {"state": []},
        });
        if self.main.is_none() {
            module["api"] = "auto".into();
        }
        if !self.schedule.is_empty() {
            module["schedule"] = self.schedule.clone().into();
        }
        if !self.consumes.is_empty() {
            module["consumes"] = self.consumes.clone().into();
        }
        if let Some(wasm) = &self.wasm {
            module["wasm"] = wasm.clone();
        }
        if let Some(assets) = &self.assets {
            module["assets"] = assets.clone();
        }
        self.apply_configured_limits(&mut module);
        module
    }

    /// Builds the collections for the Worker's KV namespaces and queues, keyed by name.
    pub(super) fn collections(&self) -> BTreeMap<String, Json> {
        let mut collections = BTreeMap::new();
        for (_, name) in bound_to(&self.env, "collection") {
            collections.insert(name.to_owned(), json!({"name": name}));
        }
        for name in self.file.settings.queues.collection_names() {
            collections.insert(name.clone(), json!({"name": name, "queue": true}));
        }
        collections
    }

    /// Returns the URL path at which `file` would be served, if it is inside the assets folder.
    pub(crate) fn asset_path_of(&self, file: &Path) -> Option<String> {
        let folder = Path::new(self.assets.as_ref()?["directory"].as_str()?)
            .canonicalize()
            .ok()?;
        let file = file.canonicalize().ok()?;
        Some(format!("/{}", file.strip_prefix(folder).ok()?.display()))
    }

    /// Applies the limits set in the wrangler file.
    pub(super) fn apply_configured_limits(&self, module: &mut Json) {
        let limits = &self.file.settings.limits;
        if let Some(millis) = limits.cpu_ms {
            module["limits"]["cpu"] = format!("{}ms", millis.clamp(1, MAX_CPU_MS)).into();
        }
        if let Some(count) = limits.subrequests {
            module["limits"]["fetches"] = count.min(MAX_FETCHES).into();
        }
    }
}

/// Returns the hint for a missing file that may be a build output.
fn build_advice(file: &WranglerFile) -> String {
    match &file.settings.build.command {
        Some(command) => format!("run `{command}` first"),
        None => "build the project first, or correct the path".to_owned(),
    }
}

fn find_entry_point(file: &WranglerFile) -> Result<Option<PathBuf>, Vec<Problem>> {
    let Some(main) = &file.settings.main else {
        if let Some(main) = scripts::main(file) {
            return Ok(Some(main));
        }
        if file.settings.assets.is_some() {
            return Ok(None);
        }
        if file.tree.get("pages_build_output_dir").is_some() {
            let detail = "this is a Cloudflare Pages project: set `assets.directory`, and `main` for its functions";
            return Err(file.error("/pages_build_output_dir", detail));
        }
        return Err(file.error("", "there is nothing to serve: set `main` or `assets`"));
    };
    let path = file.resolve(main);
    if !path.is_file() {
        return Err(file.error(
            "/main",
            format!("`{main}` does not exist: {}", build_advice(file)),
        ));
    }
    match crate::bundler::extension(&path) {
        "py" | "wasm" => Err(file.error(
            "/main",
            "only Workers in JavaScript and TypeScript are supported",
        )),
        _ => Ok(Some(path)),
    }
}

fn translate_consumers(file: &WranglerFile) -> Result<Vec<Json>, Vec<Problem>> {
    let queues = &file.settings.queues;
    if let Some(at) = queues.pull_consumer() {
        let detail = "DGate does not support pull consumers: remove `type` and export a `queue` handler, or remove this consumer";
        return Err(file.error(&format!("/queues/consumers/{at}/type"), detail));
    }
    Ok(queues.consumes())
}

fn translate_schedule(file: &WranglerFile) -> Result<Vec<String>, Vec<Problem>> {
    let mut schedule = Vec::new();
    for (at, expression) in file.settings.triggers.crons.iter().enumerate() {
        let translated = cron::translate(expression);
        Cron::parse(&translated)
            .map_err(|error| file.error(&format!("/triggers/crons/{at}"), error.to_string()))?;
        schedule.push(translated);
    }
    Ok(schedule)
}

fn translate_assets(file: &WranglerFile) -> Result<Option<Json>, Vec<Problem>> {
    let Some(declared) = &file.settings.assets else {
        return Ok(None);
    };
    let Some(directory) = declared.get("directory").and_then(Json::as_str) else {
        return Err(file.error(
            "/assets",
            "`assets` has no `directory`: build the project first, or set it",
        ));
    };
    let path =
        std::path::absolute(Path::new(".").join(file.resolve(directory))).unwrap_or_default();
    if !path.is_dir() {
        return Err(file.error(
            "/assets/directory",
            format!("`{directory}` does not exist: {}", build_advice(file)),
        ));
    }
    let mut assets = declared.clone();
    assets.retain(|name, _| ASSET_FIELDS.contains(&name.as_str()));
    assets.insert("directory".to_owned(), path.display().to_string().into());
    Ok(Some(assets.into()))
}
