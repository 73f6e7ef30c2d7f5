//! The kinds of [`Diagnostic`](super::Diagnostic) that callers need to distinguish.

/// What is wrong, for errors that change what a caller does next.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum DiagnosticKind {
    /// An error that only its message describes.
    #[default]
    Other,
    /// A field is not in the schema. The pointer ends with its name.
    UnknownField,
    /// A resource refers to another resource that does not exist.
    MissingResource(Box<Reference>),
    /// A module imports a package or a file that was not bundled, or a module that does not exist.
    MissingImport,
    /// A route has nothing that responds to its requests.
    MissingHandler,
    /// A change exceeds the size limit of a cluster's log.
    ChangeTooLarge,
    /// A cluster node is too old for a change.
    OlderNode,
    /// An environment variable has no value and no default.
    UnsetVariable,
    /// The configuration file is a bundle, or a file for DGate 1 or 2.
    WrongFileType,
    /// A change looks for the site of `dgate serve --domain` in a namespace that does not have it.
    MisplacedSite,
    /// A change creates an authentication bypass.
    AuthBypass,
}

/// The kinds that are sent as a bare code.
const CODES: [(&str, DiagnosticKind); 7] = [
    ("unknown_field", DiagnosticKind::UnknownField),
    ("missing_import", DiagnosticKind::MissingImport),
    ("missing_handler", DiagnosticKind::MissingHandler),
    ("change_too_large", DiagnosticKind::ChangeTooLarge),
    ("older_node", DiagnosticKind::OlderNode),
    ("misplaced_site", DiagnosticKind::MisplacedSite),
    ("side_door", DiagnosticKind::AuthBypass),
];

// Needed by `dgate-api` and `dgate-cluster`.
#[doc(hidden)]
impl DiagnosticKind {
    /// The code that identifies this kind in the Admin API and between cluster nodes.
    pub fn code(&self) -> Option<&'static str> {
        let known = CODES.into_iter().find(|(_, kind)| kind == self);
        known.map(|(code, _)| code)
    }

    /// Reads a [code](Self::code). The code of a later release is [`Self::Other`].
    pub fn from_code(code: &str) -> Self {
        let known = CODES.into_iter().find(|(known, _)| *known == code);
        known.map(|(_, kind)| kind).unwrap_or_default()
    }
}

impl DiagnosticKind {
    /// Runs `redact` on an error's message. If that hides something, the missing resource is
    /// dropped, because its key could reveal the same.
    pub fn redact_message(&mut self, message: &mut String, redact: impl FnOnce(&mut String)) {
        let original = matches!(self, Self::MissingResource(_)).then(|| message.clone());
        redact(message);
        if original.is_some_and(|original| original != *message) {
            *self = Self::Other;
        }
    }
}

/// The resource that a reference names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reference {
    /// The resource's kind in the singular, such as `service`.
    pub kind: String,
    /// `NAMESPACE/NAME`, or only the name for a namespace.
    pub key: String,
}
