//! Checks what `dgate dev` serves from other files than bundles: a Cloudflare Worker, or a folder
//! of modules.

use super::{Findings, Report};
use crate::cli::project::{Layout, LoadedProject, Options, Project, config_file, is_source};
use crate::start::Builder;
use dgate_cli::wrangler;
use dgate_model::StartError;
use dgate_model::config::joined::scan_folder;
use std::path::Path;

/// Checks `path` if it is a wrangler file, a Worker's folder, or a folder with modules and no YAML
/// files. Returns whether it is one of these.
pub(super) fn check(builder: &Builder, path: &Path, report: &mut Report) -> bool {
    let folder = path.parent().unwrap_or(path);
    let is_wrangler_file =
        wrangler::find(folder).is_some_and(|file| file.file_name() == path.file_name());
    let dir = match folder {
        _ if path.is_dir() => path,
        _ if !is_wrangler_file => return false,
        folder if folder.as_os_str().is_empty() => Path::new("."),
        folder => folder,
    };
    let mut project = Project::new(dir, Options::default(), builder.all_plugins());
    let has_only_worker = || {
        let survey = project.survey();
        matches!(survey.layout, Layout::Worker) && survey.skipped.is_empty()
    };
    let (layout, kind) = if is_wrangler_file || wrangler::find(dir).is_some() && has_only_worker() {
        (Layout::Worker, " (a Worker, for dgate deploy)")
    } else if has_only_modules(dir) {
        (
            Layout::Modules,
            " (modules without a bundle, for dgate dev)",
        )
    } else {
        return false;
    };
    let checked = project
        .load(&layout)
        .and_then(|version| compile(builder, &version));
    report.add(path, kind, checked.map_err(|error| vec![error]));
    true
}

fn has_only_modules(dir: &Path) -> bool {
    let mut entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    if config_file(dir).is_some() || !entries.any(|entry| is_source(&entry.path())) {
        return false;
    }
    let scan = scan_folder(dir);
    scan.files.is_empty() && scan.error.is_none()
}

fn compile(builder: &Builder, version: &LoadedProject) -> Result<Findings, StartError> {
    let mut loaded = version.loaded.clone();
    // Environment variables can enable these, but a check never opens them.
    loaded.config.storage = None;
    loaded.config.cluster = None;
    loaded.config.counters = None;
    let mut builder = builder.for_check();
    builder.open_admin = loaded.config.admin.unauthenticated_address();
    let built = builder.loaded(loaded).build_now();
    built.map_err(|error| version.locate(error))?;
    Ok(Findings {
        warnings: version.warnings.clone(),
        ..Findings::default()
    })
}
