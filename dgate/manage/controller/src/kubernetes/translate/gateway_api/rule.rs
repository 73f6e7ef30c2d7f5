//! Translates the filters, backends and timeouts of an HTTPRoute or GRPCRoute rule.

use super::attachment::Attachments;
use super::backends::http_backend;
use super::headers::{add_headers, add_to_split_backend, changes_only_headers};
use crate::kubernetes::objects::route::{Mirror, PathChange, RouteFilter, Rule, UrlChange};
use crate::kubernetes::objects::{DGATE_GROUP, ObjectKind};
use crate::kubernetes::translate::handler::RouteHandler;
use crate::kubernetes::translate::translation::TranslationBuilder;
use crate::kubernetes::translate::verdict::{ConditionError, RouteStatus};
use crate::kubernetes::translate::{filter, policy};
use serde_json::{Map, Value, json};

/// A long timeout, because gRPC streams can be idle for extended periods and each call has its own
/// deadline.
const GRPC_TIMEOUT: &str = "1h";

const DEFAULT_RETRIES: i64 = 2;

/// The largest retry budget of a service.
const MAX_RETRIES: i64 = 10;

/// A rule's handler, plus the filters that can be resolved only for a specific match and port.
#[derive(Default)]
pub(super) struct Action<'r> {
    pub(super) handler: RouteHandler,
    pub(super) redirect: Option<&'r UrlChange>,
    pub(super) path: Option<&'r PathChange>,
}

pub(super) struct RuleTranslator<'d, 's> {
    pub(super) builder: &'d mut TranslationBuilder<'s>,
    pub(super) attachments: &'d Attachments,
    pub(super) status: &'d mut RouteStatus,
}

impl RuleTranslator<'_, '_> {
    /// Records an error for the route's status and returns its message. Each condition keeps its
    /// first error.
    pub(super) fn record_error(&mut self, error: ConditionError) -> String {
        let message = error.message.clone();
        if error.reason == ConditionError::UNSUPPORTED {
            self.status.unsupported_feature.get_or_insert(error);
        } else {
            self.status.reference_error.get_or_insert(error);
        }
        message
    }

    /// Translates a rule. An invalid rule becomes an action that responds with 500.
    pub(super) fn translate<'r>(&mut self, rule: &'r Rule) -> Action<'r> {
        let result = self.try_translate(rule);
        self.status.has_supported_rule |=
            !matches!(&result, Err(error) if error.reason == ConditionError::UNSUPPORTED);
        result.unwrap_or_else(|error| {
            let cause = self.record_error(error);
            Action {
                handler: self.builder.fail_closed(&cause),
                ..Action::default()
            }
        })
    }

    fn try_translate<'r>(&mut self, rule: &'r Rule) -> Result<Action<'r>, ConditionError> {
        if let Some(cause) = &self.attachments.skipped_restriction {
            return Err(ConditionError::new(ConditionError::INVALID_FILTER, cause));
        }
        let mut action = Action::default();
        self.add_policies(rule, &mut action.handler)
            .map_err(|cause| ConditionError::new(ConditionError::INVALID_FILTER, cause))?;
        let first_backend_filters = rule
            .backend_refs
            .iter()
            .take(1)
            .flat_map(|backend| &backend.filters);
        for filter in rule
            .filters
            .iter()
            .chain(first_backend_filters.filter(|filter| is_shared_by_backends(rule, filter)))
        {
            self.add_filter(filter, &mut action)?;
        }
        self.check_backend_filters(rule)?;
        if rule.session_persistence.is_some() {
            self.builder
                .warn("`sessionPersistence` of a rule is not supported, and has no effect");
        }
        if action.redirect.is_some() {
            return Ok(action);
        }
        // A Filter can generate the response itself. If it does not, the gateway rejects the route.
        if rule.backend_refs.is_empty()
            && rule
                .filters
                .iter()
                .any(|filter| filter.r#type == "ExtensionRef")
        {
            return Ok(action);
        }
        if rule.backend_refs.is_empty() {
            let advice = "add `backendRefs`, a redirect, or a Filter that responds";
            self.builder.warn_failing(format!(
                "the requests for a rule without a backend fail: {advice}"
            ));
        }
        if !self.add_backends(rule, &mut action.handler) {
            let handler = RouteHandler::with_status(self.failure_status());
            return Ok(Action {
                handler,
                ..Action::default()
            });
        }
        self.add_timeouts(rule, &mut action.handler);
        Ok(action)
    }

    /// Adds the Filters that target the rule, its route or its listeners.
    fn add_policies(&mut self, rule: &Rule, handler: &mut RouteHandler) -> Result<(), String> {
        let own = policy::find(&self.builder.view, self.builder.key, rule.name.as_deref());
        for policy in &own {
            self.attachments.record_use(self.builder, &policy.filter);
        }
        let policies = [self.attachments.policies.as_slice(), own.as_slice()].concat();
        self.status.has_filter |= !policies.is_empty();
        filter::attach(self.builder, &policies, handler)
    }

    /// Checks that the rule's backends differ only in header filters.
    fn check_backend_filters(&mut self, rule: &Rule) -> Result<(), ConditionError> {
        for filter in rule
            .backend_refs
            .iter()
            .flat_map(|backend| &backend.filters)
        {
            if changes_only_headers(filter) || is_shared_by_backends(rule, filter) {
                continue;
            }
            let kind = filter.r#type.as_str();
            let error = ConditionError::unsupported(format!(
                "the backends of a rule have different filters `{kind}`: move the filter to the rule"
            ));
            if kind != "RequestMirror" {
                return Err(error);
            }
            let cause = self.record_error(error);
            self.builder
                .warn(format!("requests are not mirrored, because {cause}"));
        }
        Ok(())
    }

    fn add_filter<'r>(
        &mut self,
        filter: &'r RouteFilter,
        action: &mut Action<'r>,
    ) -> Result<(), ConditionError> {
        let handler = &mut action.handler;
        match filter.r#type.as_str() {
            "RequestHeaderModifier" => add_headers(
                "request-transform",
                &filter.request_header_modifier,
                handler,
            ),
            "ResponseHeaderModifier" => add_headers(
                "response-transform",
                &filter.response_header_modifier,
                handler,
            ),
            "RequestMirror" => self.add_mirror(&filter.request_mirror, handler),
            "CORS" if filter.cors.allow_origins.is_empty() => handler.inherited_cors.clear(),
            "CORS" => handler.add_plugin("cors", filter.cors.to_config()),
            "RequestRedirect" => {
                action.redirect = Some(&filter.request_redirect);
                action.path = filter.request_redirect.path.as_ref();
            }
            "URLRewrite" => {
                action.path = filter.url_rewrite.path.as_ref();
                if let Some(host) = &filter.url_rewrite.hostname {
                    let config = json!({"remove": {"headers": ["host"]}, "add": {"headers": {"host": host}}});
                    handler.add_plugin("request-transform", config);
                }
            }
            "ExtensionRef" => {
                let reference = &filter.extension_ref;
                if !reference.has_kind(DGATE_GROUP, ObjectKind::Filter.name()) {
                    let message = format!(
                        "the extension `{}` is not a Filter of {DGATE_GROUP}",
                        reference.name
                    );
                    return Err(ConditionError::new("InvalidKind", message));
                }
                self.status.has_filter = true;
                filter::add(self.builder, &reference.name, handler)
                    .map_err(|cause| ConditionError::new(ConditionError::INVALID_FILTER, cause))?;
            }
            other => {
                let message = format!(
                    "the filter `{other}` is not supported: use a Filter of {DGATE_GROUP} instead"
                );
                return Err(ConditionError::unsupported(message));
            }
        }
        Ok(())
    }

    /// Adds a request mirror. An invalid mirror backend only causes a warning, because mirroring
    /// does not affect responses.
    fn add_mirror(&mut self, mirror: &Mirror, handler: &mut RouteHandler) {
        let backend = match http_backend(
            self.builder,
            self.attachments,
            &mirror.backend_ref,
            &Map::new(),
            Map::new(),
        ) {
            Ok(backend) => backend,
            Err(error) => {
                let cause = self.record_error(error);
                return self
                    .builder
                    .warn(format!("requests are not mirrored, because {cause}"));
            }
        };
        let (share, total) = match &mirror.fraction {
            Some(fraction) => (fraction.numerator, fraction.denominator.unwrap_or(100)),
            None => (mirror.percent.unwrap_or(100), 100),
        };
        if share > 0 {
            let ratio = f64::from(share) / f64::from(total.max(share));
            let service = handler.add_backend(backend);
            handler.add_plugin("mirror", json!({"service": service, "ratio": ratio}));
        }
    }

    /// The response status for an invalid backend. gRPC clients map 503 to `UNAVAILABLE`.
    fn failure_status(&self) -> u16 {
        if self.builder.key.kind == ObjectKind::GrpcRoute {
            503
        } else {
            500
        }
    }

    /// Adds the weighted backends, and returns whether any is usable. An invalid backend's share of
    /// requests receives an error status.
    fn add_backends(&mut self, rule: &Rule, handler: &mut RouteHandler) -> bool {
        let mut shares: Vec<(Value, u64)> = Vec::new();
        let mut failing_weight = 0;
        for reference in &rule.backend_refs {
            let weight = u64::from(reference.weight());
            match http_backend(
                self.builder,
                self.attachments,
                &reference.target,
                &handler.backend_settings,
                retry_settings(rule),
            ) {
                Ok(_) if weight == 0 => {}
                Ok(backend) => {
                    let mut share = json!({"service": handler.add_backend(backend)});
                    for filter in reference
                        .filters
                        .iter()
                        .filter(|filter| !is_shared_by_backends(rule, filter))
                    {
                        add_to_split_backend(filter, &mut share);
                    }
                    match shares.iter_mut().find(|(known, _)| *known == share) {
                        Some((_, known_weight)) => *known_weight += weight,
                        None => shares.push((share, weight)),
                    }
                }
                Err(error) => {
                    let cause = self.record_error(error);
                    self.builder
                        .warn_failing(format!("the requests for a backend fail, because {cause}"));
                    failing_weight += weight;
                }
            }
        }
        let Some((first, _)) = shares.first() else {
            return false;
        };
        handler.set("service", first["service"].clone());
        let changes_headers = first
            .get("request_headers")
            .or(first.get("response_headers"))
            .is_some();
        let mut backends = Vec::new();
        for (mut share, weight) in shares {
            share["weight"] = json!(weight);
            backends.push(share);
        }
        if failing_weight > 0 {
            backends.push(json!({"status": self.failure_status(), "weight": failing_weight}));
        }
        if backends.len() > 1 || changes_headers {
            handler.add_plugin("traffic-split", json!({"rules": [{"backends": backends}]}));
        }
        true
    }

    fn add_timeouts(&self, rule: &Rule, handler: &mut RouteHandler) {
        if self.builder.key.kind == ObjectKind::GrpcRoute {
            for name in ["request", "idle"] {
                // A route's timeout would override the one that a Filter gives its backends.
                let backends = &handler.backends;
                if !backends.iter().all(|backend| backend.sets_timeout(name)) {
                    handler.set_timeout(name, GRPC_TIMEOUT);
                }
            }
        }
        let timeouts = &rule.timeouts;
        // Also set the idle timeout, so that its one-minute default does not cut a longer request
        // timeout short.
        if let Some(request) = timeouts
            .request
            .as_ref()
            .or(timeouts.backend_request.as_ref())
        {
            handler.set_timeout("request", duration(request));
            handler.set_timeout("idle", duration(request));
        }
        if let Some(attempt) = &timeouts.backend_request {
            handler.set_timeout("attempt", duration(attempt));
            if timeouts.request.is_none() && rule.retry.is_some() {
                // The number of attempts already bounds the total time.
                handler.set_timeout("request", "none");
            }
        }
    }
}

/// Converts a Gateway API timeout, in which zero disables the timeout.
fn duration(text: &str) -> &str {
    if text.contains(|c| matches!(c, '1'..='9')) {
        text
    } else {
        "none"
    }
}

/// Whether all backends of a rule have this filter. It then applies to the whole route.
fn is_shared_by_backends(rule: &Rule, filter: &RouteFilter) -> bool {
    rule.backend_refs
        .iter()
        .all(|backend| backend.filters.contains(filter))
}

/// Translates a rule's `retry` field into service settings.
fn retry_settings(rule: &Rule) -> Map<String, Value> {
    let Some(retry) = &rule.retry else {
        return Map::new();
    };
    let mut conditions = vec![json!("connect_failure"), json!("reset"), json!("timeout")];
    conditions.extend(retry.codes.iter().map(|code| json!(code)));
    let attempts = retry
        .attempts
        .unwrap_or(DEFAULT_RETRIES)
        .clamp(0, MAX_RETRIES);
    // The default retry budget would allow far fewer retries than the rule specifies.
    let mut fields = json!({"on": conditions, "attempts": attempts, "budget": {"ratio": attempts}});
    if let Some(backoff) = &retry.backoff {
        fields["backoff"] = json!({"min": backoff});
    }
    Map::from_iter([("retry".to_owned(), fields)])
}
