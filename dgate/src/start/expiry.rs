//! Reports certificates that expire soon, once a day. Automatic ones are left out, because their renewal reports its
//! own failures, and some never last as long as [`SOON`].

use crate::admin::Running;
use crate::gateway::DGate;
use crate::resource::rfc3339;
use std::collections::HashMap;
use std::time::{Duration, Instant};
use time::OffsetDateTime;
use tokio::task::JoinSet;

const SOON: time::Duration = time::Duration::days(30);
const REPEAT: Duration = Duration::from_secs(24 * 60 * 60);
const PAUSE: Duration = Duration::from_secs(10);
/// The most records at a time. The other certificates follow after the pause.
const MOST: usize = 20;

#[derive(Clone, PartialEq, Eq, Hash)]
struct Expiring {
    /// Where it is configured.
    certificate: &'static str,
    /// The namespace and the name of its domain.
    domain: Option<(String, String)>,
    not_after: OffsetDateTime,
    has_expired: bool,
}

/// Watches until the result is dropped.
pub(super) fn watch(gateway: DGate, admin: Option<&Running>) -> JoinSet<()> {
    let of_admin = admin.map(Running::expiry);
    let mut task = JoinSet::new();
    task.spawn(async move {
        let mut told = HashMap::<Expiring, Instant>::new();
        loop {
            told.retain(|_, at| at.elapsed() < REPEAT);
            let mut due = expiring(&gateway, of_admin.as_ref().and_then(|expiry| expiry()));
            due.retain(|one| !told.contains_key(one));
            for one in due.into_iter().take(MOST) {
                one.log();
                told.insert(one, Instant::now());
            }
            tokio::time::sleep(PAUSE).await;
        }
    });
    task
}

fn expiring(gateway: &DGate, of_admin: Option<OffsetDateTime>) -> Vec<Expiring> {
    let (now, mut all) = (OffsetDateTime::now_utc(), Vec::new());
    let mut add = |certificate, domain: Option<(&str, &str)>, not_after: Option<OffsetDateTime>| {
        all.extend(
            not_after
                .filter(|end| *end - now < SOON)
                .map(|end| Expiring {
                    certificate,
                    domain: domain.map(|(namespace, name)| (namespace.to_owned(), name.to_owned())),
                    not_after: end,
                    has_expired: end < now,
                }),
        );
    };
    let default = gateway
        .default_certificate()
        .and_then(|served| served.facts);
    add("proxy.tls", None, default.map(|facts| facts.not_after));
    add("admin.tls", None, of_admin);
    for (domain, served) in gateway.control().snapshot().load().own_certificates() {
        let not_after = served.facts.as_ref().map(|facts| facts.not_after);
        add("domain", Some((&domain.namespace, &domain.name)), not_after);
    }
    #[cfg(feature = "cluster")]
    if let Some(node) = gateway.cluster() {
        let end = node.first_expiry().map(OffsetDateTime::from_unix_timestamp);
        add("cluster.tls", None, end.and_then(Result::ok));
    }
    all
}

impl Expiring {
    fn log(&self) {
        let (namespace, domain) = (self.domain.as_ref())
            .map(|(namespace, name)| (&**namespace, &**name))
            .unzip();
        let (certificate, not_after) = (self.certificate, rfc3339(self.not_after));
        match self.has_expired {
            true => tracing::error!(
                certificate,
                namespace,
                domain,
                not_after,
                "a certificate has expired: replace it"
            ),
            false => tracing::warn!(
                certificate,
                namespace,
                domain,
                not_after,
                "a certificate expires within 30 days: replace it"
            ),
        }
    }
}
