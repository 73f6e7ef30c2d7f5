//! The certificates of a gateway, automatic ones and those of domains, for the Admin API and the metrics.

use super::messages::{CertificateSource, CertificateStatus};
use crate::gateway::DGate;
use crate::resource::rfc3339;
use crate::snapshot::certificates::{Facts, Served};

fn status(name: &str, source: CertificateSource, facts: Option<&Facts>) -> CertificateStatus {
    CertificateStatus {
        name: name.to_owned(),
        source,
        namespace: String::new(),
        domain: None,
        issuer: facts.map(|facts| facts.issuer.clone()),
        serial: facts.map(|facts| facts.serial.clone()),
        not_after: facts.map(|facts| rfc3339(facts.not_after)),
        renew_at: None,
        error: None,
        next_try: None,
        pem: None,
    }
}

/// Each name with a certificate or an order, in alphabetical order. The time grows with their number.
pub(super) fn all(gateway: &DGate) -> Vec<CertificateStatus> {
    let mut all = Vec::new();
    for (domain, served) in gateway.control().snapshot().load().own_certificates() {
        all.extend(domain.patterns.iter().map(|name| CertificateStatus {
            namespace: domain.namespace.clone(),
            domain: Some(domain.name.clone()),
            ..status(
                &name.to_ascii_lowercase(),
                CertificateSource::Own,
                served.facts.as_deref(),
            )
        }));
    }
    #[cfg(feature = "cli")]
    all.extend(automatic(gateway).map(|one| {
        let source = if one.local {
            CertificateSource::Local
        } else {
            CertificateSource::Acme
        };
        CertificateStatus {
            domain: domain_of(&one).map(str::to_owned),
            namespace: one.owner.namespace,
            renew_at: one.renew_at.map(rfc3339),
            error: one.error,
            next_try: one.next_try.map(rfc3339),
            ..status(&one.name, source, one.facts.as_ref())
        }
    }));
    all.sort_by(|a, b| (&a.name, &a.namespace, &a.domain).cmp(&(&b.name, &b.namespace, &b.domain)));
    all
}

#[cfg(feature = "cli")]
fn automatic(gateway: &DGate) -> impl Iterator<Item = crate::acme::Status> {
    gateway.acme().into_iter().flat_map(|acme| acme.statuses())
}

#[cfg(feature = "cli")]
fn domain_of(status: &crate::acme::Status) -> Option<&str> {
    (status.owner.kind == crate::resource::Kind::Domain).then_some(&status.owner.name)
}

/// The certificate of an item of [`all`] with its chain.
pub(super) fn pem(gateway: &DGate, item: &CertificateStatus) -> Option<String> {
    #[cfg(feature = "cli")]
    if item.source != CertificateSource::Own {
        return gateway.acme()?.chain(&item.name);
    }
    let snapshot = gateway.control().snapshot().load();
    let mut own = snapshot.own_certificates();
    let (_, served) = own.find(|(domain, _)| {
        domain.namespace == item.namespace && item.domain.as_ref() == Some(&domain.name)
    })?;
    // The text of `cert` may contain the key too.
    let blocks = served.cert.cert.iter().map(|der| {
        let lines = data_encoding::BASE64_MIME.encode(der).replace('\r', "");
        format!("-----BEGIN CERTIFICATE-----\n{lines}-----END CERTIFICATE-----\n")
    });
    Some(blocks.collect())
}

/// Sets the time at which each certificate expires.
pub(super) fn publish(gateway: &DGate) {
    let set = |[namespace, domain, name]: [&str; 3], facts: Option<&Facts>, has_failed: bool| {
        // With 0, an alert on the expiry also finds a name that has never got a certificate.
        let time = facts.map(|facts| facts.not_after.unix_timestamp());
        if let Some(time) = time.or(has_failed.then_some(0)) {
            let labels = [("namespace", namespace), ("domain", domain), ("name", name)];
            let labels = labels.map(|(key, value)| (key, value.to_owned()));
            metrics::gauge!("dgate_certificate_expiry_timestamp_seconds", &labels).set(time as f64);
        }
    };
    let default: Option<Served> = gateway.default_certificate();
    set(
        [""; 3],
        default.and_then(|served| served.facts).as_deref(),
        false,
    );
    for (domain, served) in gateway.control().snapshot().load().own_certificates() {
        set(
            [&domain.namespace, &domain.name, ""],
            served.facts.as_deref(),
            false,
        );
    }
    #[cfg(feature = "cli")]
    for one in automatic(gateway) {
        let labels = [
            &one.owner.namespace,
            domain_of(&one).unwrap_or(""),
            &one.name,
        ];
        set(labels, one.facts.as_ref(), one.error.is_some());
    }
}
