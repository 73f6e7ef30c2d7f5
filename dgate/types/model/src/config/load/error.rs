//! Configuration errors and their formatting.

use std::path::{Path, PathBuf};
use std::{fmt, io};

use dgate_core::BoxError;

use super::read;
use crate::input::diagnostic::{Diagnostic, MAX_REPORTED, Span, omitted_errors_text};

/// A private key file cannot be read, is invalid, or does not match its certificate.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct KeyFileError(pub String);

/// The error returned when a configuration cannot be loaded.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ConfigError {
    /// A file cannot be read.
    #[error("{}: {source}", path.display())]
    Read {
        /// The path of the file.
        path: PathBuf,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// The file or the environment has errors. The message has one line per error.
    #[error("{}", Report { file: file.as_deref(), problems })]
    Invalid {
        /// The configuration file's path, if a file was used.
        file: Option<PathBuf>,
        /// All errors, in the order they appear in the file.
        problems: Vec<Problem>,
    },
}

/// An error in a configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    /// The error and its position.
    pub diagnostic: Diagnostic,
    /// The environment variable that caused the error, if any.
    pub variable: Option<String>,
    /// The file that contains the error, if it is not the main configuration file. For example,
    /// this may be a module's source file.
    pub file: Option<PathBuf>,
}

impl ConfigError {
    /// Creates a validation error from the diagnostics for a file or bundle.
    pub fn invalid(file: Option<&Path>, diagnostics: Vec<Diagnostic>) -> Self {
        let problems = diagnostics.into_iter().map(|diagnostic| Problem {
            diagnostic,
            variable: None,
            file: None,
        });
        Self::from_problems(file, problems.collect())
    }
}

// Internal API, used by `dgate-program` and other DGate crates.
#[doc(hidden)]
impl ConfigError {
    /// Creates an error from diagnostics found after loading. Re-reads the file to resolve their
    /// pointers to positions.
    pub fn with_positions(file: Option<&Path>, diagnostics: Vec<Diagnostic>) -> Self {
        // A pipe has already been read, and reading it again would block forever.
        let regular_file = file.filter(|file| file.is_file());
        let tree = regular_file.and_then(|file| read(file).ok());
        let with_positions = |d: Diagnostic| match &tree {
            Some(tree) => tree.diagnose(&d.pointer, d.detail).with_kind(d.kind),
            None => d,
        };
        Self::invalid(file, diagnostics.into_iter().map(with_positions).collect())
    }

    /// One error that was found after loading.
    pub fn at(file: Option<&Path>, pointer: &str, detail: impl Into<String>) -> Self {
        Self::with_positions(file, vec![Diagnostic::new(pointer, Span::NONE, detail)])
    }

    /// An error in `cert_file` or `key_file` of the section at the pointer `tls`.
    pub fn invalid_certificate(file: Option<&Path>, tls: &str, error: &BoxError) -> Self {
        let field = if error.is::<KeyFileError>() {
            "key_file"
        } else {
            "cert_file"
        };
        Self::at(file, &format!("{tls}/{field}"), error.to_string())
    }

    /// Errors in a file and the files that it refers to.
    pub fn from_problems(file: Option<&Path>, mut problems: Vec<Problem>) -> Self {
        problems.sort_by(|a, b| {
            let span_of = |p: &Problem| p.diagnostic.span;
            a.file.cmp(&b.file).then(span_of(a).cmp(&span_of(b)))
        });
        Self::Invalid {
            file: file.map(Path::to_owned),
            problems,
        }
    }
}

struct Report<'a> {
    file: Option<&'a Path>,
    problems: &'a [Problem],
}

impl fmt::Display for Report<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (i, problem) in self.problems.iter().take(MAX_REPORTED).enumerate() {
            if i > 0 {
                writeln!(f)?;
            }
            let diagnostic = problem.diagnostic.short();
            let file = problem.file.as_deref().or(self.file);
            match (&problem.variable, file) {
                // Include the pointer, because the variable may contain a large bundle.
                (Some(name), _) if diagnostic.pointer.starts_with("/resources/") => {
                    write!(f, "environment {name}: {diagnostic}")?;
                }
                (Some(name), _) => write!(f, "environment {name}: {}", diagnostic.detail)?,
                (None, Some(file)) => {
                    f.write_str(&diagnostic.render(&file.display().to_string()))?;
                }
                (None, None) => write!(f, "{diagnostic}")?,
            }
        }
        omitted_errors_text(self.problems.len()).map_or(Ok(()), |more| write!(f, "\n{more}"))
    }
}
