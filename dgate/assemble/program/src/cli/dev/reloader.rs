//! Applies the versions of the folder to the gateway of `dgate dev`, and prints changes, warnings
//! and errors.

use crate::cli::module::inspect::add_module_files;
use crate::cli::module::{SourceFiles, report};
use crate::cli::project::{self, LoadedProject};
use crate::start::listeners::default_certificate;
use crate::start::reload::apply_loaded;
use arc_swap::ArcSwap;
use dgate_admin::{Running, Status};
use dgate_cli::print_error;
use dgate_gateway::Gateway;
use dgate_js::Inspector;
use dgate_model::StartError;
use dgate_model::config::ConfigError;
use dgate_model::resource::{Key, Kind, Spec, State};
use dgate_server::Server;
use std::sync::Arc;

/// Applies each version of the folder to the gateway, and reports what is new.
pub(super) struct FolderReloader<'a> {
    gateway: &'a Gateway,
    server: &'a Server,
    status: &'a Status,
    admin: Option<&'a Running>,
    /// Module source files, used to show source lines in the log.
    source_files: &'a ArcSwap<SourceFiles>,
    /// Whether the folder has been applied successfully at least once.
    pub(super) is_serving: bool,
    /// Whether the last applied version changed a resource.
    has_new_revision: bool,
    /// The error after the last change.
    last_error: Option<String>,
    /// Whether the active revision includes the folder's bundles.
    pub(super) is_serving_bundles: bool,
    /// The warnings that have been printed and still apply.
    warnings: Vec<String>,
}

impl<'a> FolderReloader<'a> {
    pub(super) fn new(
        gateway: &'a Gateway,
        server: &'a Server,
        status: &'a Status,
        admin: Option<&'a Running>,
        source_files: &'a ArcSwap<SourceFiles>,
    ) -> Self {
        Self {
            gateway,
            server,
            status,
            admin,
            source_files,
            is_serving: false,
            has_new_revision: false,
            last_error: None,
            is_serving_bundles: false,
            warnings: Vec::new(),
        }
    }

    /// Makes the gateway respond to every request with 503 and this error, until the folder loads
    /// successfully.
    fn reject_requests(&self, error: &StartError) {
        let mut settings = Arc::unwrap_or_clone(self.gateway.settings());
        settings.not_ready = Some(client_error_message(error).into());
        self.gateway.set_settings(settings);
    }

    /// `is_complete` is false after a failed load, which finds only some of the warnings.
    pub(super) fn print_new_warnings<'w>(
        &mut self,
        warnings: impl Iterator<Item = &'w String>,
        is_complete: bool,
    ) {
        let warnings: Vec<_> = warnings.cloned().collect();
        for line in &warnings {
            if !self.warnings.contains(line) {
                eprintln!("{line}");
                self.warnings.push(line.clone());
            }
        }
        if is_complete {
            self.warnings = warnings;
        }
    }

    /// Applies a version of the folder, and prints its changes.
    pub(super) fn apply(&mut self, version: &LoadedProject) -> Result<(), StartError> {
        let loaded = &version.loaded;
        let source_files = SourceFiles::from_loaded(loaded);
        self.source_files.store(Arc::new(source_files));
        let before = self.gateway.control().state();
        if let Some(resources) = &loaded.resources {
            add_module_files(resources, &loaded.files);
        }
        let certificate =
            default_certificate(&loaded.config, &loaded.base_dir, loaded.source.as_deref())?;
        apply_loaded(self.gateway, self.server, self.status, loaded, certificate)
            .map_err(|error| version.locate(error))?;
        if let Some(admin) = self.admin {
            admin.set_reload(Ok(()));
            admin.release();
        }
        self.is_serving = true;
        self.server.release();
        let after = self.gateway.control().state();
        self.has_new_revision = after.revision() != before.revision();
        if self.has_new_revision {
            let changes = summarize_changes(&before, &after);
            eprintln!("dgate: revision {}: {changes}", after.revision());
            if let Some(inspector) = Inspector::current() {
                inspector.resume();
            }
        }
        Ok(())
    }

    pub(super) fn report_success(&mut self) {
        if self.last_error.take().is_some() && !self.has_new_revision {
            let revision = self.gateway.control().state().revision();
            eprintln!("dgate: no more errors, still at revision {revision}");
        }
    }

    pub(super) fn report_failure(&mut self, error: &StartError, hint: Option<&str>) {
        if let Some(admin) = self.admin {
            admin.set_reload(Err(error.to_string()));
        }
        let consequence = if self.is_serving {
            let revision = self.gateway.control().state().revision();
            format!("rejected: revision {revision} stays active")
        } else {
            self.reject_requests(error);
            "nothing is served yet: requests get 503 until you fix the error".to_owned()
        };
        self.print_once(error, &consequence, hint);
    }

    /// Saving an unrelated file triggers a reload too, so this prints an error only if it has
    /// changed.
    pub(super) fn print_once(&mut self, error: &StartError, consequence: &str, hint: Option<&str>) {
        let text = report(error);
        if self.last_error.as_ref() != Some(&text) {
            eprintln!("{text}");
            print_error(consequence, hint);
            self.last_error = Some(text);
        }
    }
}

/// Returns the error message to send to clients. Only errors in module sources are exposed, because
/// other errors may quote the configuration and its variables.
fn client_error_message(error: &StartError) -> String {
    match error {
        StartError::Config(ConfigError::Invalid { problems, .. })
            if problems
                .iter()
                .all(|problem| problem.file.as_deref().is_some_and(project::is_source)) =>
        {
            error.to_string()
        }
        _ => "the folder has an error: `dgate status` and the output of `dgate dev` show it"
            .to_owned(),
    }
}

/// Summarizes a revision's changes, such as `module hello, route hello (/hello/**)`.
fn summarize_changes(before: &State, after: &State) -> String {
    let new = after.all().filter(|(key, stored)| {
        key.kind != Kind::Namespace && before.get(key).is_none_or(|old| !Arc::ptr_eq(old, stored))
    });
    let new = new.map(|(key, stored)| match &stored.spec {
        Spec::Route(route) => format!(
            "{} ({})",
            display_name(key),
            [&*route.hosts, &route.paths].concat().join(", ")
        ),
        Spec::Domain(domain) => format!("{} ({})", display_name(key), domain.patterns.join(", ")),
        _ => display_name(key),
    });
    let removed = before.all().filter(|(key, _)| after.get(key).is_none());
    let removed = removed.map(|(key, _)| format!("{} removed", display_name(key)));
    let all: Vec<_> = new.chain(removed).collect();
    if all.is_empty() {
        "nothing to serve".to_owned()
    } else {
        all.join(", ")
    }
}

fn display_name(key: &Key) -> String {
    match &*key.namespace {
        "" | "default" => format!("{} {}", key.kind, key.name),
        namespace => format!("{} {namespace}/{}", key.kind, key.name),
    }
}
