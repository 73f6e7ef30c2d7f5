//! Finds the certificates about which `GET /api/v1/status` warns. A configured one is listed 30 days before it expires.
//! An automatic one is listed only if its order fails or it has expired, because some never last for 30 days.

use super::Components;
use crate::auth::Caller;
use crate::certificates::expiring;
use dgate_api::messages::CertificateAlert;
use dgate_model::resource::rfc3339;
use time::OffsetDateTime;

/// Those without a certificate come first, and then those that end first.
pub(super) fn alerts(node: &Components, caller: &Caller) -> Vec<CertificateAlert> {
    let now = OffsetDateTime::now_utc();
    let mut all = Vec::new();
    for one in expiring(&node.gateway, &node.status) {
        let (kind, namespace, name) = if one.name.is_empty() {
            ("setting", None, one.place.to_owned())
        } else {
            (one.place, Some(one.namespace), one.name)
        };
        let has_expired = one.not_after < now;
        all.push(CertificateAlert {
            kind: kind.to_owned(),
            namespace,
            name,
            state: if has_expired { "expired" } else { "expiring" }.to_owned(),
            not_after: Some(rfc3339(one.not_after)),
            error: None,
        });
    }
    #[cfg(feature = "run")]
    for one in crate::certificates::monitored(&node.gateway) {
        let not_after = one.facts.map(|facts| facts.not_after);
        let has_expired = not_after.is_some_and(|end| end < now);
        if has_expired || one.error.is_some() {
            all.push(CertificateAlert {
                kind: "automatic".to_owned(),
                namespace: Some(one.owner.namespace),
                name: one.name,
                state: if has_expired { "expired" } else { "failing" }.to_owned(),
                not_after: not_after.map(rfc3339),
                error: one.error.map(super::brief),
            });
        }
    }
    all.retain(|one| caller.sees_namespace(one.namespace.as_deref().unwrap_or_default()));
    all.sort_by(|a, b| (&a.not_after, &a.name).cmp(&(&b.not_after, &b.name)));
    all
}
