//! Checks bundles together, as `dgate apply` would send them to an empty gateway.

use std::collections::HashMap;
use std::collections::hash_map::Entry;

use super::{Audit, Findings, public, snapshot_warnings};
use crate::start::Builder;
use dgate_control::{ChangeSet, Options};
use dgate_gateway::Gateway;
use dgate_model::StartError;
use dgate_model::config::joined::{BundleReader, JoinedBundle, OnUnsetVariable};
use dgate_model::config::{AdminConfig, ConfigError, Diagnostic};
use dgate_model::resource::{Bundle, Kind, Spec, read_bundle};

/// Number of documents applied per change. Applying them all together would use too much memory.
const BATCH_SIZE: usize = 1000;

/// Validates the bundles collected by `reader`. `target_gateway` is the target gateway, if its
/// configuration file was provided.
pub(super) fn check(
    builder: Builder,
    reader: BundleReader<'_>,
    target_gateway: Option<Gateway>,
) -> Result<Findings, Vec<StartError>> {
    let read = reader.finish(OnUnsetVariable::Omit);
    let mut joined = read.map_err(|all| all.into_iter().map(Into::into).collect::<Vec<_>>())?;
    empty_gateway(builder)
        .and_then(|gateway| check_joined(gateway, &mut joined, target_gateway))
        .map_err(|error| vec![error])
}

pub(super) fn empty_gateway(mut builder: Builder) -> Result<Gateway, StartError> {
    builder.allows_bypasses = true;
    builder.build_now()
}

/// Applies the bundles to `gateway`.
pub(super) fn check_joined(
    gateway: Gateway,
    joined: &mut JoinedBundle,
    target_gateway: Option<Gateway>,
) -> Result<Findings, StartError> {
    #[cfg(feature = "js")]
    let bundler_warnings =
        crate::cli::project::bundle_modules(&mut joined.bundle, &mut joined.files)?;
    let plugins = gateway.control().registry();
    let schema_of = |name: &str| plugins.get(name).map(|plugin| plugin.schema());
    joined
        .variables
        .convert_plugin_values(&mut joined.bundle, &schema_of);
    joined.stub_absent_secrets();
    joined.stub_masked_secrets(plugins);
    let errors = apply(&gateway, joined);
    if !errors.is_empty() {
        let problems = errors.iter().map(|error| joined.problem(error));
        let error = ConfigError::from_problems(None, problems.collect()).into();
        #[cfg(feature = "js")]
        let error = dgate_cli::bundler::relocate(error, &joined.bundle, &joined.files);
        return Err(error);
    }
    let mut warnings = public::bundle_warnings(&joined.bundle);
    warnings.extend(snapshot_warnings(
        &gateway,
        &joined.bundle,
        &AdminConfig::default(),
    ));
    let mut lines = joined.warning_lines();
    #[cfg(feature = "js")]
    lines.extend(
        bundler_warnings
            .iter()
            .map(|warning| format!("warning: {warning}")),
    );
    lines.extend(warnings.iter().map(|warning| joined.format_error(warning)));
    // The access audit also depends on the global plugins.
    let target_gateway =
        target_gateway.filter(|target_gateway| apply_resources(target_gateway, joined));
    let has_global_plugins = target_gateway.is_some();
    let gateway = target_gateway.unwrap_or(gateway);
    let Audit { errors, notes } = Audit::new(&gateway, &joined.bundle);
    let problems: Vec<_> = errors.iter().map(|error| joined.problem(error)).collect();
    Ok(Findings {
        warnings: lines,
        audit_notes: notes.iter().map(|note| joined.format_error(note)).collect(),
        bypass_error: (!problems.is_empty())
            .then(|| ConfigError::from_problems(None, problems).into()),
        gateway: Some(gateway),
        has_global_plugins,
    })
}

/// Applies the resources without the documents. Returns whether the gateway accepts them.
fn apply_resources(gateway: &Gateway, joined: &JoinedBundle) -> bool {
    let Ok(resources) = read_bundle(&joined.bundle) else {
        return false;
    };
    let change = ChangeSet::bundle(resources);
    gateway.control().apply(change, &Options::default()).is_ok()
}

/// Applies the resources together with the first batch of documents, then the remaining batches.
/// Returns any errors.
fn apply(gateway: &Gateway, joined: &JoinedBundle) -> Vec<Diagnostic> {
    let commit = |batch: Bundle| {
        let applied = gateway
            .control()
            .apply(ChangeSet::bundle(batch), &Options::default());
        applied.err().map(|rejection| rejection.into_diagnostics())
    };
    let (mut batch, mut errors) = match read_bundle(&joined.bundle) {
        Ok(resources) => (resources, Vec::new()),
        Err(errors) => (Vec::new(), errors),
    };
    let mut seen = HashMap::new();
    for (index, document) in joined.documents.iter().enumerate() {
        let node = document.unpack();
        let pointer = format!("/documents/{index}");
        match Spec::read(Kind::Document, &node, &pointer) {
            Ok(spec) => match seen.entry(spec.key().path()) {
                Entry::Vacant(entry) => {
                    entry.insert(index);
                    batch.push((spec, pointer));
                }
                Entry::Occupied(first) => {
                    let detail = format!(
                        "{} appears twice in the bundle, first at /documents/{}",
                        spec.key(),
                        first.get()
                    );
                    errors.push(Diagnostic::new(pointer, node.span, detail));
                }
            },
            Err(found) => errors.extend(found),
        }
        if (index + 1).is_multiple_of(BATCH_SIZE) {
            let full = std::mem::take(&mut batch);
            if errors.is_empty() {
                errors = commit(full).unwrap_or_default();
            }
        }
    }
    if errors.is_empty() {
        commit(batch).unwrap_or_default()
    } else {
        errors
    }
}
