//! Startup warnings about mismatches between the configuration file and the gateway's stored state,
//! and the hint for modules that need bundling.

use dgate_model::StartError;
use dgate_model::config::{Config, ConfigError, StorageConfig};
use dgate_model::input::DiagnosticKind;
use dgate_model::resource::{Kind, Spec, State};
use std::path::Path;

const LOG_TARGET: &str = "dgate::start::cautions";

/// What to do about a module that imports files or packages, or contains JSX.
const BUNDLING_HINT: &str = "`dgate serve` does not bundle: for imports of files and packages, and for JSX, run `dgate module build FILE --out OUT`, and name OUT in `source_file`, or deploy the module with `dgate apply`. `dgate check DIR` checks a project as `apply` and `dev` read it";

/// Returns a hint if a `source_file` failed to load because it requires bundling.
pub(crate) fn bundling_hint(error: &StartError) -> Option<&'static str> {
    let StartError::Config(ConfigError::Invalid { problems, .. }) = error else {
        return None;
    };
    let needs_bundle = problems.iter().any(|problem| {
        problem.file.as_ref().is_some_and(|file| {
            let is_jsx = file
                .extension()
                .is_some_and(|end| end == "tsx" || end == "jsx");
            is_jsx || problem.diagnostic.kind == DiagnosticKind::MissingImport
        })
    });
    needs_bundle.then_some(BUNDLING_HINT)
}

/// Returns a warning if a default storage directory exists in `base_dir` or the working directory,
/// but the configuration does not use it. This happens after a run without a configuration file,
/// and makes the stored routes appear lost.
pub(crate) fn unused_storage(config: &Config, base_dir: &Path) -> Option<String> {
    let default = StorageConfig::default().path;
    let used = config
        .storage
        .as_ref()
        .map(|storage| base_dir.join(&storage.path));
    let used = used.and_then(|path| path.canonicalize().ok());
    let is_unused = |path: &std::path::PathBuf| {
        let has_files = path.read_dir().is_ok_and(|mut all| all.next().is_some());
        has_files && used.as_ref().is_none_or(|used| !used.starts_with(path))
    };
    let candidates = [base_dir.join(&default), default].into_iter();
    let unused = candidates
        .filter_map(|path| path.canonicalize().ok())
        .find(is_unused)?;
    let unused = unused.display();
    Some(format!(
        "the storage in {unused} is not used, so its routes are not served: set `storage: {{ path: \"{unused}\" }}` in the \
         configuration file and restart, or remove that directory"
    ))
}

/// Logs a warning if the HTTPS listener has no certificate at all.
pub(super) fn warn_if_no_certificate(config: &Config, state: &State) {
    let Some(tls) = &config.proxy.tls else { return };
    let has_cert = |spec: &Spec| matches!(spec, Spec::Domain(domain) if domain.cert.is_some());
    let mut domains = state.of_kind(Kind::Domain);
    // Cluster nodes are exempt, because their state may not have been replicated yet.
    if !tls.listen.is_empty()
        && tls.cert_file.is_none()
        && !tls.self_signed
        && tls.acme.is_none()
        && config.cluster.is_none()
        && !domains.any(|(_, stored)| has_cert(&stored.spec))
    {
        tracing::warn!(
            target: LOG_TARGET,
            "HTTPS connections fail, because there is no certificate: `dgate put domain NAME patterns=HOST cert=@FILE \
             key=@FILE` adds one, and `proxy.tls.acme` orders them"
        );
    }
}
