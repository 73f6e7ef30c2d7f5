//! Applies the resources declared in a configuration file, and maps their errors to positions in
//! the file. A *bundle* is a document that lists resources such as routes and services.

use dgate_control::{Applied, ChangeSet, Control, Options, Rejection};
use dgate_model::StartError;
use dgate_model::config::{ConfigError, Diagnostic, Files, Node, Problem, position_in_file};
use dgate_model::resource::read_bundle;
use dgate_snapshot::Globals;
use std::path::Path;

const LOG_TARGET: &str = "dgate::gateway::declared";

/// A bundle in a configuration file.
pub struct DeclaredBundle<'a> {
    pub bundle: &'a Node,
    /// The files whose contents the bundle includes.
    pub files: &'a Files,
    /// The file that contains the bundle.
    pub source: Option<&'a Path>,
    /// The JSON pointer of the bundle in that file.
    pub json_pointer: &'static str,
}

impl DeclaredBundle<'_> {
    fn to_start_error(&self, found: Vec<Diagnostic>) -> StartError {
        let mut text = None;
        let mut locate = |diagnostic| {
            // Read only if there is an error, and only once. If the file no longer exists, the
            // message has no excerpt.
            let text = text.get_or_insert_with(|| {
                // A pipe has already been read, and reading it again would block forever.
                let file = self.source.filter(|path| path.is_file());
                file.map(|path| dgate_model::config::text::read(path).unwrap_or_default())
                    .unwrap_or_default()
            });
            self.locate(diagnostic, text)
        };
        let problems = found.into_iter().map(&mut locate).collect();
        StartError::Config(ConfigError::from_problems(self.source, problems))
    }

    /// Finds the position of an error, in `text` or in an included file.
    fn locate(&self, mut found: Diagnostic, text: &str) -> Problem {
        let mut file = None;
        let node = self.bundle.at(&found.pointer);
        if let Some((position, message)) = found.in_source() {
            file = self.files.get(&found.pointer).cloned();
            let span = match file {
                Some(_) => Some(position),
                None => node
                    .and_then(|node| position_in_file(text, node.span, node.as_str()?, position)),
            };
            if span.is_some() {
                found.detail = message.to_owned();
                found.span = span;
            }
        }
        if found.span.is_none() && found.pointer.is_empty() {
            // The error is not in the bundle, but in a global plugin or a stored resource.
            return Problem {
                diagnostic: found,
                variable: None,
                file,
            };
        }
        if found.span.is_none() {
            let located = self.bundle.diagnose(&found.pointer, "");
            found.span = located.span;
        }
        Problem {
            diagnostic: Diagnostic {
                pointer: format!("{}{}", self.json_pointer, found.pointer),
                ..found
            },
            variable: None,
            file,
        }
    }
}

/// Applies a configuration file's resources. `None` is treated as an empty bundle, which removes
/// previously declared resources.
///
/// `globals` are applied together with the bundle, because each may need the other.
pub fn apply_file_resources(
    control: &Control,
    declared: Option<&DeclaredBundle<'_>>,
    globals: Option<Globals>,
) -> Result<(), StartError> {
    if declared.is_none() && !control.knows_a_file() {
        return Ok(());
    }
    let empty_bundle = Node::from_json(&serde_json::json!({}));
    let empty = DeclaredBundle {
        bundle: &empty_bundle,
        files: &Files::new(),
        source: None,
        json_pointer: "/resources",
    };
    let declared = declared.unwrap_or(&empty);
    let is_startup = globals.is_none() && control.ledger().log().is_none();
    let has_stored = control.state().revision() > 0;
    match control.apply_file(declared.bundle, globals) {
        // Starting with the stored resources is better than not starting. With none stored, the
        // gateway would report ready but return only 404.
        Err(Rejection::Storage(error))
            if is_startup
                && has_stored
                && error.is_write_rejection()
                && control.ledger().storage().0.disk().is_some() =>
        {
            let message = "the resources in the configuration file have changed and cannot be stored, so the stored ones stay in effect: reload when the disk is writable";
            tracing::error!(target: LOG_TARGET, %error, "{message}");
            control.set_file_conflict(format!("{message}: {error}"));
            Ok(())
        }
        result => into_start_result(result, declared),
    }
}

/// Applies a bundle as one changeset. Other resources in its namespaces are deleted.
pub fn apply_bundle(control: &Control, declared: &DeclaredBundle<'_>) -> Result<(), StartError> {
    let read = read_bundle(declared.bundle).map_err(|found| declared.to_start_error(found))?;
    let change = ChangeSet {
        author: "config file".to_owned(),
        ..ChangeSet::bundle(read)
    };
    let options = Options {
        prune: true,
        ..Options::default()
    };
    into_start_result(control.apply(change, &options), declared)
}

fn into_start_result(
    result: Result<Applied, Rejection>,
    declared: &DeclaredBundle<'_>,
) -> Result<(), StartError> {
    match result {
        Ok(_) => Ok(()),
        Err(Rejection::Storage(error)) => Err(StartError::Storage(error.to_string())),
        Err(error @ (Rejection::NoQuorum | Rejection::Unconfirmed | Rejection::Detached(_))) => {
            Err(StartError::Storage(error.to_string()))
        }
        Err(rejection) => Err(declared.to_start_error(rejection.into_diagnostics())),
    }
}
