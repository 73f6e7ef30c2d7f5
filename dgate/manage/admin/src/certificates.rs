//! Lists the gateway's automatic and manually configured certificates for the Admin API and the
//! expiry metrics.

use super::status::Status;
use dgate_api::messages::{CertificateSource, CertificateStatus};
use dgate_gateway::Gateway;
use dgate_model::resource::{Kind, Spec, rfc3339};
use dgate_model::tls::{CertificateInfo, Served};
use time::OffsetDateTime;

/// How long before its expiry a certificate triggers a warning.
const EXPIRY_WARNING: time::Duration = time::Duration::days(30);

fn base_status(
    name: &str,
    source: CertificateSource,
    info: Option<&CertificateInfo>,
) -> CertificateStatus {
    CertificateStatus {
        name: name.to_owned(),
        source,
        namespace: String::new(),
        domain: None,
        issuer: info.map(|info| info.issuer.clone()),
        serial: info.map(|info| info.serial.clone()),
        not_after: info.map(|info| rfc3339(info.not_after)),
        renew_at: None,
        error: None,
        next_try: None,
        pem: None,
    }
}

/// Lists every name with a certificate or a pending order, alphabetically. The cost grows with the
/// number of names.
pub(super) fn certificate_statuses(gateway: &Gateway) -> Vec<CertificateStatus> {
    let mut all = Vec::new();
    for (domain, served) in gateway.control().snapshot().load().own_certificates() {
        all.extend(domain.patterns.iter().map(|name| CertificateStatus {
            namespace: domain.namespace.clone(),
            domain: Some(domain.name.clone()),
            ..base_status(
                &name.to_ascii_lowercase(),
                CertificateSource::Own,
                served.facts.as_deref(),
            )
        }));
    }
    #[cfg(feature = "run")]
    all.extend(automatic(gateway).map(|certificate| {
        let source = if certificate.local {
            CertificateSource::Local
        } else {
            CertificateSource::Acme
        };
        CertificateStatus {
            domain: owning_domain(&certificate).map(str::to_owned),
            namespace: certificate.owner.namespace,
            renew_at: certificate.renew_at.map(rfc3339),
            error: certificate.error,
            next_try: certificate.next_try.map(rfc3339),
            ..base_status(&certificate.name, source, certificate.facts.as_ref())
        }
    }));
    all.sort_by(|a, b| (&a.name, &a.namespace, &a.domain).cmp(&(&b.name, &b.namespace, &b.domain)));
    all
}

#[cfg(feature = "run")]
pub(super) fn automatic(gateway: &Gateway) -> impl Iterator<Item = dgate_acme::Status> {
    gateway.acme().into_iter().flat_map(|acme| acme.statuses())
}

/// The automatic certificates to alert on. On-demand names that were never issued are excluded,
/// because a customer's DNS often does not point to the gateway yet.
#[cfg(feature = "run")]
pub(super) fn monitored(gateway: &Gateway) -> impl Iterator<Item = dgate_acme::Status> {
    automatic(gateway).filter(|status| !status.on_demand || status.facts.is_some())
}

#[cfg(feature = "run")]
fn owning_domain(status: &dgate_acme::Status) -> Option<&str> {
    (status.owner.kind == Kind::Domain).then_some(&status.owner.name)
}

/// Returns the PEM-encoded chain for an item from `certificate_statuses`.
pub(super) fn pem(gateway: &Gateway, item: &CertificateStatus) -> Option<String> {
    #[cfg(feature = "run")]
    if item.source != CertificateSource::Own {
        return gateway.acme()?.chain(&item.name);
    }
    let snapshot = gateway.control().snapshot().load();
    let mut domain_certificates = snapshot.own_certificates();
    let (_, served) = domain_certificates.find(|(domain, _)| {
        domain.namespace == item.namespace && item.domain.as_ref() == Some(&domain.name)
    })?;
    // Re-encode the chain, because the domain's `cert` field may also contain the private key.
    let blocks = served.cert.cert.iter().map(|der| {
        let lines = data_encoding::BASE64_MIME.encode(der).replace('\r', "");
        format!("-----BEGIN CERTIFICATE-----\n{lines}-----END CERTIFICATE-----\n")
    });
    Some(blocks.collect())
}

/// A certificate that the user has to replace before it expires.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct ConfiguredCertificate {
    /// Where the certificate is configured: a setting name or a resource kind.
    pub place: &'static str,
    /// The resource's namespace. Like `name`, it is empty for a setting.
    pub namespace: String,
    pub name: String,
    pub not_after: OffsetDateTime,
}

/// The certificates of the listeners, the domains and the services.
fn configured(gateway: &Gateway, status: &Status) -> Vec<ConfiguredCertificate> {
    let mut all = Vec::new();
    let mut add = |place, namespace: &str, name: &str, not_after: Option<OffsetDateTime>| {
        all.extend(not_after.map(|not_after| ConfiguredCertificate {
            place,
            namespace: namespace.to_owned(),
            name: name.to_owned(),
            not_after,
        }));
    };
    let expiry = |served: &Served| served.facts.as_ref().map(|info| info.not_after);
    let default = gateway.default_certificate();
    add("proxy.tls", "", "", default.as_ref().and_then(expiry));
    add("admin.tls", "", "", status.certificate.not_after());
    for (domain, served) in gateway.control().snapshot().load().own_certificates() {
        add("domain", &domain.namespace, &domain.name, expiry(served));
    }
    for (_, stored) in gateway.control().state().of_kind(Kind::Service) {
        if let Spec::Service(service) = &stored.spec
            && let Some(tls) = &service.tls
            && let Some(pem) = &tls.client_cert
            && let Ok(chain) = dgate_core::pem::certificates(pem.as_bytes())
        {
            let not_after = CertificateInfo::from_chain(&chain).map(|info| info.not_after);
            add("service", &service.namespace, &service.name, not_after);
        }
    }
    all
}

/// Returns the `configured` and cluster certificates that have expired or will expire within 30
/// days.
pub fn expiring(gateway: &Gateway, status: &Status) -> Vec<ConfiguredCertificate> {
    let all = configured(gateway, status).into_iter();
    #[cfg(all(feature = "run", feature = "cluster"))]
    let all = all.chain(status.cluster().and_then(|node| {
        Some(ConfiguredCertificate {
            place: "cluster.tls",
            namespace: String::new(),
            name: String::new(),
            not_after: OffsetDateTime::from_unix_timestamp(node.first_expiry()?).ok()?,
        })
    }));
    let now = OffsetDateTime::now_utc();
    all.filter(|certificate| certificate.not_after - now < EXPIRY_WARNING)
        .collect()
}

/// The labels of a certificate's expiry gauge.
struct ExpiryLabels<'a> {
    namespace: &'a str,
    domain: &'a str,
    name: &'a str,
    /// The label `service` or `setting`, with its value.
    extra: Option<(&'static str, &'a str)>,
}

fn set_expiry(labels: &ExpiryLabels<'_>, timestamp: i64) {
    let mut pairs = vec![
        ("namespace", labels.namespace.to_owned()),
        ("domain", labels.domain.to_owned()),
        ("name", labels.name.to_owned()),
    ];
    if let Some((key, value)) = labels.extra {
        pairs.push((key, value.to_owned()));
    }
    metrics::gauge!("dgate_certificate_expiry_timestamp_seconds", &pairs).set(timestamp as f64);
}

/// Updates the expiry gauge for each certificate.
pub(super) fn publish(gateway: &Gateway, status: &Status) {
    for certificate in configured(gateway, status) {
        let (domain, extra) = match certificate.place {
            "domain" => (&*certificate.name, None),
            "service" => ("", Some(("service", &*certificate.name))),
            "proxy.tls" => ("", None),
            setting => ("", Some(("setting", setting))),
        };
        let labels = ExpiryLabels {
            namespace: &certificate.namespace,
            domain,
            name: "",
            extra,
        };
        set_expiry(&labels, certificate.not_after.unix_timestamp());
    }
    #[cfg(feature = "run")]
    for certificate in monitored(gateway) {
        let timestamp = match &certificate.facts {
            Some(info) => info.not_after.unix_timestamp(),
            // Report 0, so that expiry alerts also fire for a name that was never issued a
            // certificate.
            None if certificate.error.is_some() => 0,
            None => continue,
        };
        let labels = ExpiryLabels {
            namespace: &certificate.owner.namespace,
            domain: owning_domain(&certificate).unwrap_or(""),
            name: &certificate.name,
            extra: None,
        };
        set_expiry(&labels, timestamp);
    }
}
