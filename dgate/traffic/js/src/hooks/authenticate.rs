//! Runs the `authenticate` export of a module that is listed as a plugin. It fails closed:
//! `on_error` does not apply, and any unexpected result is an error.

use super::JsModule;
use super::arguments::{Arguments, ExtraArgument, incoming};
use super::results::{FinishedHook, ModifiedRequest};
use crate::bridge::body_buffer::{BodyBackup, BodySource};
use crate::bridge::message::{Negotiation, SpecialHeaderFlags};
use crate::bridge::response::as_response;
use crate::engine::code::Hook;
use crate::engine::identity_headers::{find_undeclared, undeclared_error};
use crate::engine::json_writer::to_json;
use crate::engine::raw::{self, is_plain};
use crate::engine::rejection::CHALLENGE;
use crate::engine::text::text;
use dgate_core::authenticate::{Access, AuthenticationResult, drop_all};
use dgate_core::consumer::IdentitySource;
use dgate_core::exchange::Identity;
use dgate_core::internal::ExchangeInternals;
use dgate_core::internal::exchange::SiteConsumers;
use dgate_core::internal::hook::Challenge;
use dgate_core::reply::CallOutcome;
use dgate_core::{Error, ErrorKind, Exchange, Flow, Interrupt, Request};
use http::{HeaderMap, HeaderName, HeaderValue};
use rquickjs::Value;
use serde::Deserialize;
use smallvec::SmallVec;
use std::sync::Arc;

const MAX_NAME_BYTES: usize = 256;

/// Maximum size of an identity as JSON. The exchange holds it outside the module's memory limit.
const MAX_IDENTITY_BYTES: usize = 64 * 1024;

const INVALID_RESULT_MESSAGE: &str = "authenticate must return { name, groups?, metadata? }, the name of a consumer, a Response or nothing";

const NO_CONSUMERS_MESSAGE: &str = "authenticate returned a consumer's name, but no declared consumers are available here, so the request \
    gets 401: return { name } instead, or declare the consumer and list the module in `plugins`";

/// The result of `authenticate`.
enum AuthOutcome {
    Rejected,
    /// The name of a declared consumer.
    Declared(String),
    External(ExternalIdentity),
}

impl AuthOutcome {
    /// Returns whether the hook merely returned the consumer that an earlier plugin assigned
    /// without verifying the client: either an `anonymous` consumer, or one whose credential a
    /// plugin injected. The request may continue, but must not be marked as verified.
    fn repeats_unverified_consumer(&self, ctx: &Exchange) -> bool {
        let Some(previous_identity) = ctx.identity() else {
            return false;
        };
        let has_injected_credential = ctx.is_authenticated() && !ctx.is_verified();
        match self {
            Self::Rejected => false,
            Self::Declared(name) => {
                *name == previous_identity.name
                    && (has_injected_credential || !ctx.is_authenticated())
            }
            Self::External(external) => {
                external.name == previous_identity.name && has_injected_credential
            }
        }
    }
}

/// Unknown fields are errors, because a misspelled `groups` would bypass the `deny` list of an ACL.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ExternalIdentity {
    name: String,
    groups: Option<Vec<String>>,
    #[serde(default)]
    metadata: serde_json::Value,
}

impl JsModule {
    /// Sets the consumer of the exchange, or rejects the request.
    pub(super) async fn authenticate(&self, ctx: &Exchange, req: &mut Request) -> Flow<()> {
        ctx.mark_passed_through_module();
        if let Some(entry) = &self.0.meta.plugin
            && entry.is_layer
            && !entry.identity_headers.is_empty()
        {
            drop_all(req.headers_mut(), |name| {
                entry.is_identity_header(name) && !entry.is_credential_header(name)
            });
        }
        let notable = SpecialHeaderFlags::from(req.headers());
        if self.has_hook(Hook::ErrorHandler) {
            self.save_head(ctx, req, notable, true);
        }
        let negotiation = Negotiation::new(req.method(), req.headers(), notable);
        let mut revealed = SmallVec::<_, 1>::new();
        if let Some(entry) = &self.0.meta.plugin {
            for credential in &entry.credentials {
                revealed.push(credential.reveal(ctx, req)?);
            }
        }
        // The backup keeps the data that the hook reads, so that the upstream still receives it.
        let (cursor, _backup) = BodyBackup::split(
            ctx,
            &self.0.meta,
            std::mem::take(req.body_mut()),
            BodySource::Request,
        );
        let headers = std::mem::take(req.headers_mut());
        let headers_before = headers.clone();
        let arguments = Arguments {
            hook: Hook::Authenticate,
            request: Some(incoming(ctx, req.method(), req.uri(), headers, cursor)),
            extra: ExtraArgument::Nothing,
        };
        let invocation = self.invoke(ctx, arguments, None, move |finished, value| {
            if as_response(&value).is_some() {
                return Ok((
                    AuthOutcome::Rejected,
                    finished.request(value, &negotiation)?,
                ));
            }
            let auth_outcome = finished.auth_outcome(value)?;
            let nothing = Value::new_undefined(finished.ctx.clone());
            let modified = finished.request(nothing, &negotiation)?;
            if !matches!(auth_outcome, AuthOutcome::Rejected) {
                finished.check_added_headers(&headers_before, &modified)?;
            }
            Ok((auth_outcome, modified))
        });
        let (auth_outcome, modified) = invocation.await.inspect_err(|error| {
            if error.kind() == ErrorKind::AuthUnavailable {
                self.0.meta.metrics.outages.authentication.record();
            }
        })?;
        modified
            .apply_to(req)
            .map_err(|interrupt| mark_rejection(self, ctx, interrupt))?;
        for credential in revealed {
            credential.conceal(ctx, req)?;
        }
        if auth_outcome.repeats_unverified_consumer(ctx) {
            return Ok(());
        }
        let proof = match self.identity(ctx, auth_outcome) {
            Some(identity) => AuthenticationResult::Of {
                identity,
                credential: None,
            },
            None => AuthenticationResult::Missing,
        };
        let access = Access::new(HeaderValue::from_static(CHALLENGE));
        Ok(access.admit(ctx, req.headers_mut(), proof)?)
    }

    fn identity(&self, ctx: &Exchange, auth_outcome: AuthOutcome) -> Option<Arc<Identity>> {
        match auth_outcome {
            AuthOutcome::Rejected => None,
            AuthOutcome::Declared(name) => {
                let Some(consumers) = SiteConsumers::find(ctx) else {
                    self.0.meta.warn_once(ctx, NO_CONSUMERS_MESSAGE);
                    return None;
                };
                // A consumer in another scope may be another team's, so it counts as unknown.
                let found = consumers.by_name(&name);
                found.filter(|found| found.is_in_scopes(&[])).cloned()
            }
            AuthOutcome::External(external) => {
                let mut identity = Identity::default();
                identity.name = external.name;
                identity.groups = external.groups.unwrap_or_default();
                identity.metadata = external.metadata;
                identity.source = IdentitySource::Module(self.0.meta.name.to_string());
                Some(Arc::new(identity))
            }
        }
    }
}

/// Marks a response as a rejection. A 5xx is also marked as an outage, so that it does not count as
/// a failed authentication attempt.
fn mark_rejection(module: &JsModule, ctx: &Exchange, mut interrupt: Interrupt) -> Interrupt {
    let Interrupt::Reply(response) = &mut interrupt else {
        return interrupt;
    };
    response.extensions_mut().insert(Challenge);
    if response.status().is_server_error() {
        module.0.meta.metrics.outages.authentication.record();
        let error = Error::new(ErrorKind::AuthUnavailable);
        response
            .extensions_mut()
            .insert(CallOutcome::from_result(ctx, &Err(error.into())));
    }
    interrupt
}

impl<'js> FinishedHook<'_, 'js> {
    fn auth_outcome(&self, value: Value<'js>) -> rquickjs::Result<AuthOutcome> {
        if value.is_undefined() || value.is_null() || value.as_bool() == Some(false) {
            return Ok(AuthOutcome::Rejected);
        }
        let Some(name) = value.as_string() else {
            return self.external_identity(value).map(AuthOutcome::External);
        };
        // Private modules, such as Kubernetes Filters, may belong to different teams in one
        // namespace. Authenticating as a declared consumer would let them use another team's quota
        // and read its metadata.
        let is_private = !self
            .context
            .borrow()
            .call()
            .module
            .permissions
            .may_choose_service;
        if is_private {
            return Err(self.type_error(
                "a private module cannot authenticate a declared consumer: return { name }",
            ));
        }
        let name = text(name)?;
        self.check_name(&name)?;
        Ok(AuthOutcome::Declared(name))
    }

    fn external_identity(&self, value: Value<'js>) -> rquickjs::Result<ExternalIdentity> {
        // Require a plain object, so that an `Error` or function is not mistaken for an identity
        // because of its `name` property.
        if value.is_array() || !raw::object(&value).is_some_and(is_plain) {
            return Err(self.type_error(INVALID_RESULT_MESSAGE));
        }
        let json =
            to_json(self.ctx, &value)?.ok_or_else(|| self.type_error(INVALID_RESULT_MESSAGE))?;
        if json.len() > MAX_IDENTITY_BYTES {
            let message = format!(
                "the identity exceeds {MAX_IDENTITY_BYTES} bytes as JSON: return less metadata"
            );
            return Err(self.type_error(&message));
        }
        let identity: ExternalIdentity = serde_json::from_slice(&json)
            .map_err(|error| self.type_error(&format!("{INVALID_RESULT_MESSAGE}: {error}")))?;
        self.check_name(&identity.name)?;
        Ok(identity)
    }

    /// Throws if the hook has set a header that the module does not declare.
    fn check_added_headers(
        &self,
        before: &HeaderMap,
        modified: &ModifiedRequest,
    ) -> rquickjs::Result<()> {
        let after = match modified {
            ModifiedRequest::InPlace(headers, _) => headers.current(),
            ModifiedRequest::Replaced(request) => &request.headers,
            ModifiedRequest::Untouched(..) | ModifiedRequest::Reply(_) => return Ok(()),
        };
        let entry = self.context.borrow().call().module.plugin.clone();
        let Some(entry) = entry else {
            return Ok(());
        };
        // A new value in place of the credential is one that the upstream verifies itself.
        let is_declared =
            |name: &HeaderName| entry.is_identity_header(name) || entry.is_credential_header(name);
        let undeclared = find_undeclared(before, after, is_declared);
        if undeclared.is_empty() {
            return Ok(());
        }
        Err(self.type_error(&undeclared_error(&entry.identity_headers, &undeclared)))
    }

    fn check_name(&self, name: &str) -> rquickjs::Result<()> {
        // The upstream would trim surrounding whitespace, and see a different name.
        let is_valid_in_header = name.trim() == name && !name.contains(char::is_control);
        if is_valid_in_header && (1..=MAX_NAME_BYTES).contains(&name.len()) {
            return Ok(());
        }
        Err(self.type_error(&format!(
            "a consumer name must have 1 to {MAX_NAME_BYTES} bytes, without control characters or surrounding whitespace"
        )))
    }
}
