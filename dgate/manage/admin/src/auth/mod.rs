//! Authentication of the Admin API (`admin.auth`).
//!
//! [`Auth::check`] authenticates a request and returns the [`Caller`], whose name becomes the
//! author of any revision. Handlers retrieve it with [`caller()`]. The exact reason for a rejection
//! appears only in the audit log.

mod basic;
mod caller;
mod jwt;
mod key;
mod redact;
mod secrets;

pub(super) use caller::{Caller, DATA_KINDS};

use super::problem::ApiError;
use axum::response::{IntoResponse, Response};
use dgate_ledger::Grant;
use dgate_model::config::{AdminAuth, Diagnostic, Span};
use http::{HeaderMap, StatusCode, header};

/// The author recorded for changes when authentication is disabled.
const ANONYMOUS_AUTHOR: &str = "admin";

tokio::task_local! {
    pub(super) static CALLER: Caller;
}

/// Returns the current request's caller. Outside the request's task, returns a caller with no
/// grants.
pub(super) fn caller() -> Caller {
    CALLER
        .try_with(Caller::clone)
        .unwrap_or_else(|_| Caller::new(ANONYMOUS_AUTHOR, Vec::new()))
}

/// The name of the [`caller`].
pub(super) fn author() -> String {
    caller().name().to_owned()
}

/// The reason why a request is rejected.
#[derive(Debug)]
pub(super) enum Denied {
    /// The credential is missing or invalid. The message is only logged.
    Unauthenticated(&'static str),
    /// The credential cannot be checked at the moment.
    Unavailable(&'static str),
}

/// An authentication method.
pub(super) enum Auth {
    /// No authentication.
    None,
    Basic(Box<basic::Basic>),
    Key(key::KeyAuth),
    Jwt(Box<jwt::JwtAuth>),
}

impl Auth {
    /// Creates the method from the configuration.
    ///
    /// # Errors
    /// Invalid fields that the schema does not detect, with pointers into the configuration file.
    pub(super) fn new(config: &AdminAuth) -> Result<Self, Vec<Diagnostic>> {
        // Values set through the Rust API have not been validated yet.
        let errors: Vec<_> = config
            .conflicting_rights()
            .into_iter()
            .map(|(pointer, detail)| Diagnostic::new(pointer, Span::NONE, detail))
            .collect();
        if !errors.is_empty() {
            return Err(errors);
        }
        let grants = config.rights().into_iter().map(|rights| Grant {
            role: rights.role(),
            namespaces: rights
                .namespaces
                .map(|names| names.iter().cloned().collect()),
            hosts: rights.hosts.to_vec(),
        });
        let grants = grants.collect();
        #[deny(clippy::wildcard_enum_match_arm)]
        match config {
            AdminAuth::None => Ok(Self::None),
            AdminAuth::Basic { users } => {
                basic::Basic::new(users, grants).map(|b| Self::Basic(Box::new(b)))
            }
            AdminAuth::Key { keys } => key::KeyAuth::new(keys, grants).map(Self::Key),
            AdminAuth::Jwt(jwt) => jwt::JwtAuth::new(jwt, grants)
                .map(|t| Self::Jwt(Box::new(t)))
                .map_err(|e| vec![e]),
            _ => unreachable!("the inner crates have the same variants"),
        }
    }

    /// Whether there is no authentication.
    pub(super) fn is_none(&self) -> bool {
        matches!(self, Self::None)
    }

    /// Authenticates a request.
    pub(super) async fn check(&self, headers: &HeaderMap) -> Result<Caller, Denied> {
        match self {
            Self::None => Ok(Caller::admin(ANONYMOUS_AUTHOR)),
            Self::Basic(basic) => basic.check(headers).await,
            Self::Key(keys) => keys.check(headers),
            Self::Jwt(tokens) => tokens.check(headers).await,
        }
    }

    /// The response to a rejected request.
    pub(super) fn rejection_response(&self, denied: &Denied, headers: &HeaderMap) -> Response {
        match denied {
            Denied::Unauthenticated(_) => {
                let client = headers.get("x-requested-with");
                let (method, challenge, detail) = match self {
                    Self::Basic(_) => (
                        "basic",
                        if client.is_some_and(|client| client == "dgate-dashboard") {
                            // A `Basic` challenge would open the browser's password dialog over the
                            // dashboard's login form.
                            r#"Form realm="DGate Admin API""#
                        } else {
                            r#"Basic realm="DGate Admin API", charset="UTF-8""#
                        },
                        "the username or password is missing or wrong (Authorization: Basic)",
                    ),
                    Self::None | Self::Key(_) => (
                        "key",
                        r#"Bearer realm="DGate Admin API""#,
                        "the key is missing or wrong (X-DGate-Key, or Authorization: Bearer)",
                    ),
                    Self::Jwt(_) => (
                        "jwt",
                        r#"Bearer realm="DGate Admin API""#,
                        "the token is missing, invalid or expired (Authorization: Bearer)",
                    ),
                };
                let error = ApiError::new(StatusCode::UNAUTHORIZED, "unauthorized", detail);
                let error = error.with_field("auth", method.into());
                ([(header::WWW_AUTHENTICATE, challenge)], error).into_response()
            }
            Denied::Unavailable(reason) => {
                let error = ApiError::unavailable("auth_unavailable", *reason);
                ([(header::RETRY_AFTER, "1")], error).into_response()
            }
        }
    }
}

/// Returns the credentials that follow `scheme` in the `Authorization` header, or `None` if the
/// header is repeated.
fn credential<'a>(headers: &'a HeaderMap, scheme: &str) -> Option<&'a str> {
    let mut values = headers.get_all(header::AUTHORIZATION).iter();
    let value = values.next()?;
    if values.next().is_some() {
        return None;
    }
    let (sent_scheme, credential) = value.to_str().ok()?.split_once(' ')?;
    if !sent_scheme.eq_ignore_ascii_case(scheme) {
        return None;
    }
    Some(credential.trim())
}
