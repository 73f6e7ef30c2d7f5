//! The error type for certificate issuance. Its kind determines when the attempt is retried.

use dgate_core::BoxError;
use dgate_model::config::shortened;
use instant_acme::{Error, Problem};
use time::OffsetDateTime;

/// A failed issuance attempt. The message appears in the status API and the log, so it never
/// contains keys.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{text}")]
pub(super) struct Failure {
    pub(super) text: String,
    pub(super) kind: FailureKind,
    /// The earliest retry time according to `Retry-After`.
    pub(super) retry_after: Option<OffsetDateTime>,
    /// Whether an outage interrupted DNS-01. If so, DNS-01 can be retried soon even if other
    /// challenges failed.
    pub(super) is_dns_interrupted: bool,
}

/// The cause of a failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FailureKind {
    /// No usable response arrived, or storage failed. A retry does not count against the CA's rate
    /// limits.
    Outage,
    /// The DNS hook failed, possibly temporarily.
    HookOutage,
    /// A rate limit at the certificate authority (CA) was reached.
    RateLimited,
    /// The CA does not recognize the account.
    UnknownAccount,
    /// Domain validation failed. CAs allow only a few such failures per hour.
    ValidationFailed,
    /// Validation failed, possibly because the CA's resolver had cached the previous challenge
    /// value.
    StaleRecord,
    /// The CA or a DNS provider rejected the request for another reason.
    Rejected,
}

impl FailureKind {
    pub(super) fn is_outage(self) -> bool {
        matches!(self, Self::Outage | Self::HookOutage)
    }
}

impl Failure {
    pub(super) fn new(kind: FailureKind, text: impl AsRef<str>) -> Self {
        Self {
            text: shortened(text),
            kind,
            retry_after: None,
            is_dns_interrupted: false,
        }
    }

    pub(super) fn rejected(text: impl AsRef<str>) -> Self {
        Self::new(FailureKind::Rejected, text)
    }

    pub(super) fn from_storage_error(error: BoxError) -> Self {
        Self::new(
            FailureKind::Outage,
            format!("cannot write to the storage: {error}"),
        )
    }
}

impl From<&Problem> for Failure {
    fn from(problem: &Problem) -> Self {
        let name = problem
            .r#type
            .as_deref()
            .and_then(|urn| urn.rsplit(':').next());
        let kind = match name {
            Some("badNonce" | "serverInternal") => FailureKind::Outage,
            Some("rateLimited") => FailureKind::RateLimited,
            Some("accountDoesNotExist") => FailureKind::UnknownAccount,
            _ => FailureKind::Rejected,
        };
        let parts = problem.subproblems.iter().map(|part| &part.detail);
        let details: Vec<_> = [&problem.detail]
            .into_iter()
            .chain(parts)
            .filter_map(Option::as_deref)
            .collect();
        let name = name.unwrap_or("an error");
        Self::new(
            kind,
            format!("the authority reports {name}: {}", details.join(": ")),
        )
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        match error {
            Error::Api(problem) => Self::from(&problem),
            Error::Other(other) => match other.downcast::<Self>() {
                Ok(failure) => *failure,
                Err(other) => Self::rejected(other.to_string()),
            },
            Error::Json(error) => {
                let text =
                    format!("the response is not ACME: check `proxy.tls.acme.directory` ({error})");
                Self::new(FailureKind::Outage, text)
            }
            other => Self::rejected(format!("the order has failed: {other}")),
        }
    }
}
