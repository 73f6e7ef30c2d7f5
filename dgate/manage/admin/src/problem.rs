//! Error responses of the Admin API: problem documents (RFC 9457), with a JSON pointer for each
//! error.

use axum::response::{IntoResponse, Response};
use dgate_api::messages::{InputError, Problem, Referrer};
use dgate_control::{LedgerError, Rejection};
use dgate_core::exchange::random_id;
use dgate_core::reply::PROBLEM_JSON;
use dgate_model::config::{Diagnostic, Span, reportable, shortened};
use dgate_model::resource::Key;
use dgate_store::StoreError;
use http::{HeaderValue, StatusCode, header};
use serde_json::{Value as Json, json};

/// An Admin API error response. A control plane [`Rejection`] converts into this type.
#[derive(Debug)]
pub(super) struct ApiError {
    status: StatusCode,
    code: &'static str,
    detail: String,
    errors: Vec<Diagnostic>,
    /// An optional extension field of [`Problem`], as its name and value.
    extension: Option<(&'static str, Json)>,
}

impl ApiError {
    pub(super) fn new(status: StatusCode, code: &'static str, detail: impl Into<String>) -> Self {
        Self {
            status,
            code,
            detail: detail.into(),
            errors: Vec::new(),
            extension: None,
        }
    }

    pub(super) fn not_found(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::NOT_FOUND, "not_found", detail)
    }

    pub(super) fn malformed(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, "malformed", detail)
    }

    pub(super) fn forbidden(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::FORBIDDEN, "forbidden", detail)
    }

    pub(super) fn conflict(code: &'static str, detail: impl Into<String>) -> Self {
        Self::new(StatusCode::CONFLICT, code, detail)
    }

    pub(super) fn unavailable(code: &'static str, detail: impl Into<String>) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, code, detail)
    }

    pub(super) fn internal(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::INTERNAL_SERVER_ERROR, "internal", detail)
    }

    pub(super) fn invalid(errors: Vec<Diagnostic>) -> Self {
        let status = StatusCode::UNPROCESSABLE_ENTITY;
        Self {
            errors,
            ..Self::new(status, "invalid", "the input is invalid")
        }
    }

    /// An error in one field of the input.
    pub(super) fn invalid_at(pointer: impl Into<String>, detail: impl Into<String>) -> Self {
        Self::invalid(vec![Diagnostic::new(pointer, Span::NONE, detail)])
    }

    pub(super) fn precondition(detail: impl Into<String>) -> Self {
        Self::new(
            StatusCode::PRECONDITION_FAILED,
            "precondition_failed",
            detail,
        )
    }

    /// Whether a precondition was not met.
    pub(super) fn is_precondition(&self) -> bool {
        self.status == StatusCode::PRECONDITION_FAILED
    }

    /// Prefixes the message with the changes that the request made before it failed.
    pub(super) fn with_effects(mut self, effects: Option<String>) -> Self {
        if let Some(effects) = effects {
            self.detail = format!("{effects}, but the next part has failed: {}", self.detail);
        }
        self
    }

    /// Rewrites the JSON pointer of each field error.
    pub(super) fn with_pointers(mut self, shorten: fn(&str) -> &str) -> Self {
        for error in &mut self.errors {
            error.pointer = shorten(&error.pointer).to_owned();
        }
        self
    }

    /// Removes the field errors from an ownership conflict, because they would make the CLI exit
    /// with its code for invalid files.
    pub(super) fn without_ownership_errors(mut self) -> Self {
        if self.code == "owned" {
            self.errors.clear();
        }
        self
    }

    /// Sets the problem document's extension field.
    pub(super) fn with_field(mut self, name: &'static str, value: Json) -> Self {
        self.extension = Some((name, value));
        self
    }
}

impl From<Rejection> for ApiError {
    fn from(rejection: Rejection) -> Self {
        let detail = rejection.to_string();
        #[deny(clippy::wildcard_enum_match_arm)]
        match rejection {
            Rejection::Invalid(errors) => Self::invalid(errors),
            Rejection::NoAffectedRoute => Rejection::invalid("/changes", detail).into(),
            Rejection::Conflict(errors) => Self {
                errors,
                ..Self::conflict("conflict", "the input conflicts with existing resources")
            },
            Rejection::Revision { current, .. } => Self::conflict("revision_mismatch", detail)
                .with_field("current_revision", current.into()),
            Rejection::Changed { .. } | Rejection::HistoryTruncated { .. } => {
                Self::conflict("revision_mismatch", detail)
            }
            Rejection::Owned(_) => Self::conflict("owned", detail),
            Rejection::OwnedByOthers(_, errors) => Self {
                errors,
                ..Self::conflict("owned", detail)
            },
            Rejection::Forbidden(_) => Self::forbidden(detail),
            Rejection::Precondition(_) => Self::precondition(detail),
            Rejection::NotFound(_) | Rejection::NoRevision(_) | Rejection::NoRollout(_) => {
                Self::not_found(detail)
            }
            Rejection::Storage(error) => {
                #[allow(clippy::wildcard_enum_match_arm)]
                let (status, code) = match error {
                    StoreError::Full { .. } | StoreError::Quota { .. } => {
                        (StatusCode::INSUFFICIENT_STORAGE, "storage_full")
                    }
                    StoreError::TooLarge { .. } => (StatusCode::UNPROCESSABLE_ENTITY, "too_large"),
                    _ => (StatusCode::SERVICE_UNAVAILABLE, "storage_unavailable"),
                };
                Self::new(status, code, detail)
            }
            Rejection::RolloutInProgress { .. } => Self::conflict("rollout_in_progress", detail),
            Rejection::RolloutEnded(_) => Self::conflict("rollout_ended", detail),
            Rejection::NoQuorum | Rejection::Detached(_) => Self::unavailable("no_quorum", detail),
            Rejection::QueueFull { .. } => Self::unavailable("queue_full", detail),
            Rejection::Unconfirmed => Self::unavailable("unconfirmed", detail),
            Rejection::Unreadable(_) => Self::internal(detail),
            Rejection::Referenced { by, .. } => {
                let referrers: Vec<_> = by.iter().map(referrer).collect();
                Self::conflict("referenced", detail).with_field("referrers", json!(referrers))
            }
            _ => Self::internal(detail),
        }
    }
}

fn referrer(key: &Key) -> Referrer {
    if key.is_globals() {
        return Referrer {
            kind: "configuration".to_owned(),
            key: key.name.clone(),
        };
    }
    Referrer {
        kind: key.kind.singular().to_owned(),
        key: key.path(),
    }
}

impl From<LedgerError> for ApiError {
    fn from(error: LedgerError) -> Self {
        Rejection::from(error).into()
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        let errors = reportable(&self.errors).into_iter().map(InputError::from);
        let problem = Problem {
            r#type: format!("urn:dgate:error:{}", self.code),
            title: self.status.canonical_reason().unwrap_or("error").to_owned(),
            status: self.status.as_u16(),
            detail: shortened(self.detail),
            code: self.code.to_owned(),
            request_id: random_id().to_str().unwrap_or_default().to_owned(),
            errors: errors.collect(),
            ..Problem::default()
        };

        // Converting to a `Value` sorts the fields alphabetically, as in all other responses.
        let mut body = json!(problem);
        if let Some((name, value)) = self.extension {
            body[name] = value;
        }
        let media = [(header::CONTENT_TYPE, PROBLEM_JSON)];
        let mut response = (self.status, media, body.to_string()).into_response();
        if self.code == "no_quorum" {
            // A leader election takes about two seconds.
            let retry_after = HeaderValue::from_static("2");
            response
                .headers_mut()
                .insert(header::RETRY_AFTER, retry_after);
        }
        response
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn storage_errors_have_specific_statuses() {
        let path = || "/data".into();
        let full = StoreError::Full {
            path: path(),
            free: 1,
            needed: 2,
        };
        let failed = StoreError::Failed {
            path: path(),
            reason: "a bad block".to_owned(),
        };
        let large = StoreError::TooLarge {
            what: "value",
            size: 2,
            limit: 1,
        };
        for (error, status, code) in [
            (full, 507, "storage_full"),
            (
                StoreError::ReadOnly { path: path() },
                503,
                "storage_unavailable",
            ),
            (failed, 503, "storage_unavailable"),
            (StoreError::Closed, 503, "storage_unavailable"),
            (large, 422, "too_large"),
        ] {
            let detail = error.to_string();
            let api_error = ApiError::from(Rejection::Storage(error));
            assert_eq!((api_error.status.as_u16(), api_error.code), (status, code));
            assert_eq!(api_error.detail, detail);
        }
    }
}
