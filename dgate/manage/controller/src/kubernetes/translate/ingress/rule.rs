//! Defines `PathRule`, the combination of one Ingress path and one hostname from which routes are
//! built.

use super::annotations::invalid;
use crate::kubernetes::objects::ingress::{Ingress, IngressBackend, IngressPath};
use crate::kubernetes::objects::{ObjectKey, ObjectKind};

const ACME_CHALLENGE: &str = "/.well-known/acme-challenge";

#[derive(Clone, Copy)]
pub(super) struct PathRule<'r> {
    pub(super) key: &'r ObjectKey,
    pub(super) ingress: &'r Ingress,
    /// The host as written in the Ingress. An empty string matches all hosts.
    pub(super) host: &'r str,
    /// The hostname that clients request: `host` or one of its aliases.
    pub(super) name: &'r str,
    /// `None` for `spec.defaultBackend`.
    pub(super) path: Option<&'r IngressPath>,
    pub(super) backend: &'r IngressBackend,
}

impl PathRule<'_> {
    pub(super) fn is_acme_challenge(&self) -> bool {
        self.path.is_some_and(is_acme_challenge)
    }
}

/// Whether the path serves ACME challenges, which must be reachable over plain HTTP without
/// authentication.
pub(super) fn is_acme_challenge(path: &IngressPath) -> bool {
    // A regular expression with `|` could also match any other path.
    path.text().starts_with(ACME_CHALLENGE) && !path.text().contains('|')
}

/// Resolves an annotation of the form `NAME` or `NAMESPACE/NAME` to a Secret or ConfigMap in the
/// Ingress's namespace.
pub(super) fn resolve_reference(
    key: &ObjectKey,
    ingress: &Ingress,
    annotation: &str,
    kind: ObjectKind,
) -> Result<ObjectKey, String> {
    let Some(text) = ingress.nginx(annotation) else {
        return Err(invalid(
            annotation,
            &format!("expected the name of a {}", kind.name()),
        ));
    };
    let (namespace, name) = text.split_once('/').unwrap_or(("", text));
    if !namespace.is_empty() && namespace != key.namespace {
        let advice = format!("copy the {} into the namespace of the Ingress", kind.name());
        return Err(invalid(annotation, &advice));
    }
    Ok(ObjectKey::new(kind, &key.namespace, name))
}
