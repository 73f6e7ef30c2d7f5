//! Collects and logs an object's warnings from both the translation and the gateway.

use super::objects::ObjectKey;
use super::translate::{ObjectTranslation, Translator, WaitingChange};
use crate::apply::Applier;
use crate::resource::SourceId;
use std::collections::BTreeSet;

const WITHHELD_REJECTION: &str = "the cause may involve another namespace: check the status of this object's Filters, \
    or ask the operator, who can see the cause in the controller's log";

const WITHHELD_BYPASS: &str = "unauthenticated clients can bypass a protected route, and the details may involve another \
    namespace: ask the operator, who can see them with `dgate access`";

/// Describes an authentication bypass through or around one of the object's routes or streams.
pub(super) fn bypass<'a>(
    translator: &Translator,
    applier: &'a Applier,
    key: &ObjectKey,
) -> Option<&'a str> {
    let translation = translator.translation(key)?;
    let mut resources = translation.keys();
    let detail = resources.find_map(|resource| applier.bypasses(resource).next())?;
    if is_confined(applier, key, translation, detail) {
        return Some(detail);
    }
    Some(WITHHELD_BYPASS)
}

/// Returns why the gateway rejected one of the object's resources, or has not revoked a credential.
pub(super) fn rejection<'a>(
    translator: &Translator,
    applier: &'a Applier,
    key: &ObjectKey,
) -> Option<&'a str> {
    let translation = translator.translation(key)?;
    if let Some(failure) = failed_revocation(applier, key) {
        return Some(failure);
    }
    let mut resources = translation.keys();
    let cause = resources.find_map(|resource| applier.problem(resource))?;
    if is_confined(applier, key, translation, cause) {
        return Some(cause);
    }
    Some(WITHHELD_REJECTION)
}

pub(super) fn failed_revocation<'a>(applier: &'a Applier, key: &ObjectKey) -> Option<&'a str> {
    applier.failed_revocation(SourceId::new(&key.to_source()))
}

/// Whether a message of the gateway can only be about the object's own namespace. The gateway does
/// not know Kubernetes namespaces, so it may quote any setting of a route, or name another route.
fn is_confined(
    applier: &Applier,
    key: &ObjectKey,
    translation: &ObjectTranslation,
    message: &str,
) -> bool {
    let is_foreign = |word: &str| {
        let name = word.trim_end_matches('.');
        name.split('.').next() != Some(key.namespace.as_str())
            && applier.has_resource_named(name)
            && translation.keys().all(|own| *own.name != *name)
            // Withholding a name that the object has supplied would reveal that it exists.
            && !translation.mentions(name)
    };
    let mut words = message.split(|c: char| !c.is_ascii_alphanumeric() && !".-_".contains(c));
    !translation.has_foreign_settings && !words.any(is_foreign)
}

pub(super) fn for_object(
    translator: &Translator,
    applier: &Applier,
    key: &ObjectKey,
) -> BTreeSet<String> {
    let Some(translation) = translator.translation(key) else {
        return BTreeSet::new();
    };
    let translation_warnings = translation
        .warnings
        .iter()
        .chain(translator.conflicts(key))
        .chain(translator.service_failure(key));
    let mut warnings: BTreeSet<_> = translation_warnings.cloned().collect();
    warnings.extend(failed_revocation(applier, key).map(str::to_owned));
    let waiting_change = translator.waiting_change(key);
    warnings.extend(waiting_change.and_then(WaitingChange::pause_message));
    for resource in translation.keys() {
        if let Some(cause) = applier.problem(resource)
            && !is_confined(applier, key, translation, cause)
        {
            log(key, cause);
            warnings.insert(format!(
                "the gateway rejected one of its resources, and {WITHHELD_REJECTION}"
            ));
        }
        let mut bypasses = applier.bypasses(resource);
        if bypasses.any(|detail| !is_confined(applier, key, translation, detail)) {
            warnings.insert(WITHHELD_BYPASS.to_owned());
        }
        for message in applier.messages(resource) {
            if !is_confined(applier, key, translation, &message) {
                tracing::debug!(%key, text = ?message, "withheld a message that may involve another namespace");
                continue;
            }
            // An object can have many certificates, and the gateway does not know their Secrets.
            let message = match translation.certificate_secret(resource) {
                Some(secret) => format!("{secret}: {message}"),
                None => message,
            };
            warnings.insert(message);
        }
    }
    warnings
}

/// Logs a warning. Control characters are replaced to prevent log injection, because the message
/// can quote the object.
pub(super) fn log(key: &ObjectKey, message: &str) {
    tracing::warn!("{key}: {}", message.replace(char::is_control, " "));
}
