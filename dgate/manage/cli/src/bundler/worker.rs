//! Bundles a Cloudflare Worker as wrangler does. Unlike an ordinary module, a Worker cannot import
//! other gateway modules.

use super::cache::Recipe;
use super::esbuild::{self, Esbuild};
use super::missing::{StubScope, Stubs};
use super::{Build, Bundled, Embedded, Entry, problem};
use dgate_model::config::Problem;
use std::collections::{BTreeMap, BTreeSet};

/// The build settings from a wrangler file.
#[derive(Default)]
pub(crate) struct WorkerBuild {
    /// Additional esbuild arguments.
    pub(crate) arguments: Vec<String>,
    /// Whether the options change even a source without imports.
    pub(crate) changes_source: bool,
    pub(crate) embedded: Embedded,
}

impl Entry<'_> {
    /// Bundles the Worker. If esbuild is not installed, a single-file Worker is returned unchanged.
    pub(crate) fn bundle_worker(&self, build: &WorkerBuild) -> Result<Bundled, Vec<Problem>> {
        let failed = |detail: String| vec![problem(self.file, None, detail)];
        let root = self.root()?;
        let Some(program) = esbuild::find(&root) else {
            if build.changes_source || self.needs_bundle(&|_| false) {
                return Err(failed(
                    "the Worker needs esbuild, which comes with wrangler: run `npm install`"
                        .to_owned(),
                ));
            }
            return Ok(Bundled {
                source: self.source.to_owned(),
                inputs: Vec::new(),
                warnings: Vec::new(),
                minor_warnings: Vec::new(),
                wasm: None,
                wasm_paths: BTreeMap::new(),
            });
        };
        let arguments = [build.arguments.clone(), build.embedded.arguments()].concat();
        let modules = BTreeSet::new();
        let mut esbuild = Esbuild::new(program, root, self, &modules).map_err(failed)?;
        esbuild.configure_worker(&arguments);
        let recipe = Recipe {
            entry: self,
            esbuild: &esbuild,
            rules: &build.embedded.rules(),
            modules: &modules,
        };
        let bundled =
            recipe.reuse_or_build(|stubs| self.build_worker(&esbuild, &build.embedded, stubs))?;
        self.with_wasm(bundled)
    }

    fn build_worker(
        &self,
        esbuild: &Esbuild,
        embedded: &Embedded,
        previous_stubs: Option<&Stubs>,
    ) -> Result<Build, Vec<Problem>> {
        let mut embedded_files = Vec::new();
        let apply_import_rules = |code: String| {
            let embedding = embedded.embed_in(&with_array_buffers(&code), &esbuild.root);
            let (code, files) = embedding
                .map_err(|error| format!("cannot read a file matched by `rules`: {error}"))?;
            embedded_files = files;
            Ok(code)
        };
        let mut built = self.build(
            esbuild,
            &BTreeSet::new(),
            StubScope::Everywhere,
            previous_stubs,
            apply_import_rules,
        )?;
        built
            .dependencies
            .contents
            .extend(embedded_files.iter().cloned());
        built.bundled.inputs.extend(embedded_files);
        Ok(built)
    }
}

/// esbuild imports a binary file as a `Uint8Array`, and wrangler as an `ArrayBuffer`. Lines change
/// only at their end, so the source map stays valid.
fn with_array_buffers(code: &str) -> String {
    let mut output = String::with_capacity(code.len());
    for line in code.split_inclusive('\n') {
        match line.strip_suffix("\");\n") {
            Some(start) if start.contains(" = __toBinary(\"") => {
                output.push_str(start);
                output.push_str("\").buffer;\n");
            }
            _ => output.push_str(line),
        }
    }
    output
}
