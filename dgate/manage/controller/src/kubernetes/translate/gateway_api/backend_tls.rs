//! Translates BackendTLSPolicy, which enables TLS with certificate verification for connections to
//! a Service.

use super::certificates::ca_certificate;
use crate::kubernetes::objects::gateway::{BackendTlsPolicy, BackendValidation, Reference};
use crate::kubernetes::objects::{ObjectKey, ObjectKind, Spec};
use crate::kubernetes::translate::backend::Target;
use crate::kubernetes::translate::translation::TranslationBuilder;
use crate::kubernetes::translate::verdict::{ConditionError, ObjectStatus, PolicyStatus};
use crate::kubernetes::translate::view::StoreView;
use serde_json::{Value, json};

/// A policy that targets a Service.
pub(super) struct PolicyTarget<'s> {
    pub(super) key: &'s ObjectKey,
    pub(super) policy: &'s BackendTlsPolicy,
    /// The port name, if the policy targets a single port.
    section: Option<&'s str>,
    created: i64,
}

/// Returns a Service's policies in order of precedence: port-specific policies first, then oldest
/// first.
fn policies<'s>(view: &StoreView<'s>, namespace: &str, service: &str) -> Vec<PolicyTarget<'s>> {
    let mut policies = Vec::new();
    for (key, object) in view.all(ObjectKind::BackendTlsPolicy, namespace) {
        let Spec::BackendTlsPolicy(policy) = &object.spec else {
            continue;
        };
        let targets = policy
            .target_refs
            .iter()
            .filter(|target| target.has_kind("", "Service") && target.name == service);
        policies.extend(targets.map(|target| PolicyTarget {
            key,
            policy,
            section: target.section_name.as_deref(),
            created: object.created,
        }));
    }
    policies.sort_by_key(|policy_target| (policy_target.section.is_none(), policy_target.created));
    policies
}

/// The policies for a port. The first one applies.
pub(super) fn policies_for_port<'s>(
    view: &StoreView<'s>,
    target: &Target,
) -> Vec<PolicyTarget<'s>> {
    let mut policies = policies(view, &target.service.namespace, &target.service.name);
    policies.retain(|policy_target| {
        policy_target
            .section
            .is_none_or(|section| section == target.port_name)
    });
    policies
}

/// Validates a policy and returns its status.
pub(crate) fn translate_policy(
    builder: &TranslationBuilder<'_>,
    policy: &BackendTlsPolicy,
) -> ObjectStatus {
    let error = tls_settings(&builder.view, builder.key, &policy.validation).err();
    let (rejection, reference_error) = match error {
        Some(error) if error.reason == "Invalid" => (Some(error), None),
        Some(error) => (
            Some(ConditionError::new("NoValidCACertificate", &error.message)),
            Some(error),
        ),
        None => (
            policy
                .target_refs
                .iter()
                .find_map(|target| conflict(builder, target)),
            None,
        ),
    };
    ObjectStatus::Policy(Box::new(PolicyStatus {
        rejection,
        reference_error,
    }))
}

/// Returns an error if an older policy has the same target.
fn conflict(builder: &TranslationBuilder<'_>, target: &Reference) -> Option<ConditionError> {
    let policies = policies(&builder.view, &builder.key.namespace, &target.name);
    let winner = policies
        .iter()
        .find(|policy_target| policy_target.section == target.section_name.as_deref())?
        .key;
    (winner != builder.key).then(|| {
        ConditionError::new(
            "Conflicted",
            format!("the older {winner} has the same target"),
        )
    })
}

/// Builds the gateway service's `tls` setting.
pub(super) fn tls_settings(
    view: &StoreView<'_>,
    policy: &ObjectKey,
    validation: &BackendValidation,
) -> Result<Value, ConditionError> {
    let mut settings = json!({"server_name": validation.hostname});
    if !validation.subject_alt_names.is_empty() {
        let names = validation.subject_alt_names.iter();
        settings["subject_alt_names"] = names
            .map(|name| name.hostname.as_deref().or(name.uri.as_deref()))
            .collect();
    }
    if validation.ca_certificate_refs.is_empty() {
        if validation.well_known_ca_certificates != "System" {
            return Err(ConditionError::new(
                "Invalid",
                "set `caCertificateRefs`, or `wellKnownCACertificates: System`",
            ));
        }
        return Ok(settings);
    }
    let mut ca_certificates = Vec::new();
    for reference in &validation.ca_certificate_refs {
        ca_certificates.push(ca_certificate(view, policy, reference, "InvalidKind")?);
    }
    settings["ca_cert"] = json!(ca_certificates.join("\n"));
    Ok(settings)
}
