//! Remembers the last bundle of each entry point, so that a command runs esbuild only for the
//! modules that a change affects. Bundles are kept in memory, and in a `cache_file` for later
//! commands.

use super::cache_file::CacheFile;
use super::dependencies::{is_in_package, join};
use super::esbuild::Esbuild;
use super::fingerprint::digest;
use super::missing::Stubs;
use super::{Build, Bundled, Entry};
use dgate_model::config::Problem;
use dgate_model::file_version::FileVersion;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

/// The cache in memory is emptied when it contains this many bundles.
const MAX_BUNDLES: usize = 1024;

/// The bundles, keyed by the entry's path as the user wrote it, which appears in warnings.
static BUNDLES: Mutex<BTreeMap<PathBuf, Arc<CachedBundle>>> = Mutex::new(BTreeMap::new());

/// Everything that determines a bundle, apart from the files that esbuild reads.
pub(super) struct Recipe<'a> {
    pub(super) entry: &'a Entry<'a>,
    pub(super) esbuild: &'a Esbuild,
    /// The kinds of a Worker's embedded files.
    pub(super) rules: &'a [String],
    /// The gateway modules that remain external.
    pub(super) modules: &'a BTreeSet<String>,
}

#[derive(Serialize, Deserialize)]
struct CachedBundle {
    /// The digest of esbuild's path, version and options.
    settings: String,
    /// The digest of the entry's source.
    source: String,
    /// For each name that the bundle imports, whether it was a gateway module.
    imported_names: Vec<(String, bool)>,
    contents: BTreeMap<PathBuf, Option<FileVersion>>,
    /// The canonical path of each candidate, if it existed.
    candidates: Vec<(PathBuf, Option<PathBuf>)>,
    stubs: Stubs,
    bundled: Bundled,
}

impl Recipe<'_> {
    /// Returns the previous bundle if it is still current. Otherwise calls `build`, with the
    /// previous stubs if they may still apply.
    pub(super) fn reuse_or_build(
        &self,
        build: impl FnOnce(Option<&Stubs>) -> Result<Build, Vec<Problem>>,
    ) -> Result<Bundled, Vec<Problem>> {
        let Some(settings) = self.settings() else {
            return Ok(build(None)?.bundled);
        };
        let file = CacheFile::for_entry(&self.esbuild.root, self.entry.file);
        let in_memory = BUNDLES.lock().get(self.entry.file).cloned();
        let on_disk = std::iter::once_with(|| {
            let cached = serde_json::from_slice::<CachedBundle>(&file.as_ref()?.read()?);
            cached.ok().map(Arc::new)
        });
        let mut stubs = None;
        for cached in in_memory.into_iter().chain(on_disk.flatten()) {
            if cached.settings != settings {
                continue;
            }
            if self.is_current(&cached) {
                let bundled = cached.bundled.clone();
                self.remember(cached);
                return Ok(bundled);
            }
            if self.are_stub_importers_unchanged(&cached) {
                stubs = Some(cached.stubs.clone());
            }
        }
        let started_at = SystemTime::now();
        let built = build(stubs.as_ref())?;
        let bundled = built.bundled.clone();
        if let Some(cached) = self.record(settings, built, started_at) {
            if let Some(file) = file
                && let Ok(json) = serde_json::to_vec(&cached)
            {
                // Without the file, the next command bundles again.
                let _ = file.write(&json);
            }
            self.remember(Arc::new(cached));
        }
        Ok(bundled)
    }

    /// Returns `None` if esbuild does not report its version.
    fn settings(&self) -> Option<String> {
        let esbuild = self.esbuild;
        let version = esbuild.version()?;
        let paths = [&esbuild.program, &esbuild.root];
        let paths = paths.map(|path| path.as_os_str().as_encoded_bytes());
        let texts = esbuild.options.iter().chain(self.rules).chain([&version]);
        Some(digest(texts.map(String::as_bytes).chain(paths)))
    }

    fn remember(&self, cached: Arc<CachedBundle>) {
        let mut bundles = BUNDLES.lock();
        if bundles.len() >= MAX_BUNDLES {
            bundles.clear();
        }
        bundles.insert(self.entry.file.to_owned(), cached);
    }

    fn is_current(&self, cached: &CachedBundle) -> bool {
        let mut names = cached.imported_names.iter();
        let mut contents = cached.contents.iter();
        let mut candidates = cached.candidates.iter();
        cached.source == digest([self.entry.source.as_bytes()])
            && names.all(|(name, was_module)| self.modules.contains(name) == *was_module)
            && contents.all(|(path, version)| FileVersion::read(path) == *version)
            && candidates.all(|(path, target)| resolve(path) == *target)
    }

    /// Whether the files that imported a stub are unchanged packages. Their imports then fail in
    /// the same way.
    fn are_stub_importers_unchanged(&self, cached: &CachedBundle) -> bool {
        cached.stubs.importers().all(|importer| {
            let path = join(&self.esbuild.root, importer);
            is_in_package(&path) && cached.contents.get(&path) == Some(&FileVersion::read(&path))
        })
    }

    /// Records the current state of the dependencies. Returns `None` if that may not be the state
    /// that esbuild saw, because a file was saved during the build.
    fn record(
        &self,
        settings: String,
        built: Build,
        started_at: SystemTime,
    ) -> Option<CachedBundle> {
        let dependencies = built.dependencies;
        if !dependencies.is_complete {
            return None;
        }
        let is_new = |version: &FileVersion| version.may_be_newer_than(started_at);
        let mut contents = BTreeMap::new();
        let files = dependencies
            .contents
            .into_iter()
            .chain(dependencies.settings);
        for path in files.chain([self.esbuild.program.clone()]) {
            let version = FileVersion::read(&path);
            if version.as_ref().is_some_and(is_new) {
                return None;
            }
            contents.insert(path, version);
        }
        let mut candidates = Vec::new();
        for path in dependencies.candidates {
            let target = resolve(&path);
            if target.is_some()
                && path.is_file()
                && FileVersion::read(&path).as_ref().is_some_and(is_new)
            {
                return None;
            }
            candidates.push((path, target));
        }
        let names = dependencies.imported_names.into_iter();
        Some(CachedBundle {
            settings,
            source: digest([self.entry.source.as_bytes()]),
            imported_names: names
                .map(|name| {
                    let is_module = self.modules.contains(&name);
                    (name, is_module)
                })
                .collect(),
            contents,
            candidates,
            stubs: built.stubs,
            bundled: built.bundled,
        })
    }
}

/// Returns the canonical path. Most candidates do not exist, which takes one system call to learn.
fn resolve(path: &Path) -> Option<PathBuf> {
    path.metadata().and_then(|_| path.canonicalize()).ok()
}
