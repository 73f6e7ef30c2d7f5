//! Explains how a snapshot would handle a request, without side effects.
//!
//! This module calls the real domain table, router, rollout split and forwarding rules, and
//! describes their results. No plugin or module runs. `explain.rs` in `dgate-gateway` covers the
//! steps before routing.

mod competing_routes;
mod hooks;
mod rollout;
mod service;
mod similar;

pub(super) use rollout::Simulated;

use super::compile::MatchedDomain;
use super::entry_condition::Subject;
use super::order::{ExclusivePlugin, all_handlers_skipped};
use super::stack::trailing_slash_cause;
use super::{CompiledRoute, Resolved, Site, Snapshot, method_not_allowed_error, no_route};
use competing_routes::CompetingRoutes;
use dgate_api::explanation::{ExplainedDomain, Explanation, Outcome};
use dgate_api::messages::Checked;
use dgate_core::layer::BodyLimitLayer;
use dgate_core::layer::rewrite::trailing_slash_redirect;
use dgate_core::units::Size;
use dgate_core::{Body, Exchange, Registry, Request};
use dgate_model::resource::{Key, Kind};
use dgate_pattern::path;
use hooks::{StackExplainer, StackOutcome};
use http::{Method, header};
use std::sync::Arc;

/// The request context that the gateway determines before routing.
pub struct RequestToExplain<'a> {
    pub ctx: &'a Exchange,
    pub host: &'a str,
    /// The gateway's request body limit.
    pub max_body: Option<u64>,
    pub registry: &'a Registry,
}

impl Snapshot {
    /// Adds the host's domain and namespace to the report.
    pub fn explain_host(&self, host: &str, report: &mut Explanation) {
        let site = self.site(host);
        report.namespace = site.map(|site| site.namespace().to_string());
        let domain = site.and_then(|site| site.domain.as_deref());
        let key_of =
            |domain: &MatchedDomain| Key::new(Kind::Domain, &*domain.namespace, &*domain.name);
        report.domain = domain.map(|domain| ExplainedDomain {
            name: domain.name.clone(),
            source: source_from_tags(self.artifacts.tags_of(&key_of(domain))),
            pattern: domain.pattern.clone(),
            priority: domain.priority,
        });
    }

    /// Adds a route's plugins and modules to the result of a check, in execution order. Does
    /// nothing if `key` does not identify a route.
    pub fn describe_order(&self, key: &Key, registry: &Registry, checked: &mut Checked) {
        let table = self.artifacts.table(&key.namespace);
        let route = table.and_then(|table| table.declared.get(key.name.as_str()));
        let Some(route) = route.filter(|_| key.kind == Kind::Route) else {
            return;
        };
        let stack = StackExplainer::new(&self.artifacts, registry, &key.namespace, Some(&**route));
        stack.describe_order(route, checked);
        let scope = self.secret_scope(Some(key.namespace.as_str()));
        let plugins = checked.plugins.iter_mut().flatten();
        for reason in plugins.filter_map(|plugin| plugin.moved.as_mut()) {
            dgate_core::internal::secrets::hide_in(reason, scope);
        }
    }

    /// Adds routing and all later steps to the report.
    pub fn explain_route(
        &self,
        context: &RequestToExplain<'_>,
        mut req: Request,
        report: &mut Explanation,
    ) {
        let normalized = path::normalize(req.uri().path()).into_owned();
        report.request.normalized_path =
            (normalized != req.uri().path()).then(|| normalized.clone());
        let client = context.ctx.client();
        let Some(live) = self.site(context.host) else {
            let mut competing = CompetingRoutes::new(None, context.host, client, &req, &normalized);
            competing.add_namespaces(self);
            competing.report(report);
            report.reject(&super::no_domain(&req));
            report.summary = format!(
                "no domain matches the host `{}`, and there is no namespace `default`",
                context.host
            );
            return;
        };
        let versions = self.versions(live, context, &req, report);
        let site = versions.as_ref().map_or(live, |versions| &versions.serving);
        let artifacts = self.artifacts_of(versions.as_ref().and_then(|v| v.candidate));
        let found = site.find_route(None, context.ctx, &req);
        if found.is_ok() {
            let mut competing =
                CompetingRoutes::new(Some(&*site.table), context.host, client, &req, &normalized);
            competing.add_namespace_routes();
            competing.add_namespaces(self);
            if let Some(versions) = &versions {
                competing.add_version(&versions.other.table, &versions.other_name);
            }
            competing.report(report);
        }
        let error = match found {
            Ok((Resolved::Route(route, params), hook_path)) => {
                if let Some(hook_path) = hook_path {
                    route.replace_path(context.ctx, &mut req, &hook_path);
                }
                let sent: Vec<_> = req.headers().keys().cloned().collect();
                site.table.remove_identity_headers(&route, &mut req);
                for name in sent {
                    if !req.headers().contains_key(&name) {
                        report.notes.push(format!(
                            "the gateway removes the header `{name}`, because a route gives it to this upstream as the client's identity"
                        ));
                    }
                }
                if let Some(explained_route) = &mut report.route {
                    explained_route.params.extend(params.iter().cloned());
                    if !is_plugin_endpoint(site, &route) {
                        let key = Key::new(Kind::Route, &**site.namespace(), &*route.info.name);
                        if let Some((level, custom_check)) = self.route_access_level(&key) {
                            explained_route.access = Some(level.to_owned());
                            explained_route.custom_check = custom_check;
                        }
                    }
                }
                context.ctx.set_route(site.route_info_for(&route), params);
                let stack = StackExplainer::new(
                    artifacts,
                    context.registry,
                    site.namespace(),
                    Some(&*route),
                );
                return self.explain_stack(site, &route, &stack, context, &req, report);
            }
            Ok((Resolved::MethodNotAllowed(methods), _)) => method_not_allowed_error(&methods),
            Ok((Resolved::NotFound, _)) => no_route(&req),
            Err(error) => error,
        };
        let stack = StackExplainer::new(artifacts, context.registry, site.namespace(), None);
        let subject = Subject::new(context.ctx, &req).before_authentication();
        stack.report_outer(&site.table.exclusive_plugins, &subject, report);
        if !responds_to_preflight(&site.table.exclusive_plugins, &subject, report) {
            report.reject(&error);
        }
    }

    /// Adds the behaviour of the route's stack to the report.
    fn explain_stack(
        &self,
        site: &Site,
        route: &Arc<CompiledRoute>,
        stack: &StackExplainer<'_>,
        context: &RequestToExplain<'_>,
        req: &Request,
        report: &mut Explanation,
    ) {
        if route.is_unavailable {
            return report.reject(&crate::compile::unavailable_error());
        }
        let ctx = context.ctx;
        let name = &route.info.name;
        let subject = &Subject::new(ctx, req).before_authentication();
        if !route.ignores_preflights
            && responds_to_preflight(&route.exclusive_plugins, subject, report)
        {
            return stack.report_outer(&route.exclusive_plugins, subject, report);
        }
        let mut redirects = site
            .table
            .routes()
            .flat_map(|configured| &configured.redirect);
        if redirects.any(|redirect| Arc::ptr_eq(redirect, route)) {
            let response = trailing_slash_redirect(ctx, req.uri().path(), req.uri().query());
            report.redirect(&response, &trailing_slash_cause(name));
            return stack.report_outer(&route.exclusive_plugins, subject, report);
        }
        if is_plugin_endpoint(site, route) {
            return stack.report_plugin_endpoint(subject, report);
        }
        let limit = route.max_body.or(context.max_body);
        let limit = limit.filter(|bytes| *bytes != u64::MAX);
        report.max_body = Some(limit.map_or("none".to_owned(), |b| Size::new(b).to_string()));
        let layer = BodyLimitLayer::from_route_limit(route.max_body);
        if let Some(Err(error)) = limit.map(|limit| layer.check_length(declared_length(req), limit))
        {
            report.reject(&error);
            return stack.report_outer(&route.exclusive_plugins, subject, report);
        }
        let (handler, responder) = match stack.report(route, subject, report) {
            Ok(StackOutcome { handler, responder }) => (handler, responder),
            Err(error) => return report.reject(&error),
        };
        if let Some(responder) = responder {
            let summary = match handler {
                Some(handler) => format!(
                    "{handler} of route `{name}` responds, or passes the request on to {responder}"
                ),
                None => format!("{responder} of route `{name}` responds"),
            };
            return report.conclude(Outcome::Handler, summary);
        }
        let (outcome, summary) = match (handler, route.info.service.as_deref()) {
            (None, Some(service)) => (
                Outcome::Proxy,
                format!("route `{name}` sends the request to service `{service}`"),
            ),
            (Some(handler), Some(service)) => (
                Outcome::Handler,
                format!(
                    "{handler} of route `{name}` responds, or passes the request on to service `{service}`"
                ),
            ),
            (Some(handler), None) => (
                Outcome::Handler,
                format!("{handler} of route `{name}` responds"),
            ),
            (None, None) if route.spec().is_some() && !report.skipped_plugins.is_empty() => {
                return report.reject(&all_handlers_skipped());
            }
            (None, None) => (
                Outcome::Handler,
                format!("application route `{name}` responds"),
            ),
        };
        report.conclude(outcome, summary);
        service::explain(route, stack.artifacts, self.via.as_ref(), ctx, req, report);
    }
}

fn is_plugin_endpoint(site: &Site, route: &Arc<CompiledRoute>) -> bool {
    route.resources.is_none()
        && !site
            .table
            .routes()
            .any(|configured| Arc::ptr_eq(configured, route))
}

/// The object that a resource comes from: `HTTPRoute shop/orders` for the tag
/// `source:HTTPRoute/shop/orders`.
fn source_from_tags(tags: &[String]) -> Option<String> {
    let source = tags.iter().find_map(|tag| tag.strip_prefix("source:"))?;
    Some(source.replacen('/', " ", 1))
}

/// Reports a preflight response and returns `true` if this is a CORS preflight and an `exclusive`
/// plugin applies.
fn responds_to_preflight(
    exclusive: &[ExclusivePlugin],
    req: &Subject<'_>,
    report: &mut Explanation,
) -> bool {
    let has = |name: header::HeaderName| req.headers.contains_key(name);
    if req.method != Method::OPTIONS
        || !has(header::ORIGIN)
        || !has(header::ACCESS_CONTROL_REQUEST_METHOD)
    {
        return false;
    }
    let Some(plugin) = exclusive.iter().find(|plugin| plugin.may_run_for(req)) else {
        let note = "the request is a CORS preflight, but no plugin `cors` applies, so it is routed like any OPTIONS request";
        report.notes.push(note.to_owned());
        return false;
    };
    let summary = format!(
        "plugin `{}` responds to the preflight, and its settings decide whether the origin is allowed",
        plugin.plugged.hooks.name()
    );
    report.conclude(Outcome::Preflight, summary);
    true
}

fn declared_length(req: &Request) -> u64 {
    let length = req.headers().get(header::CONTENT_LENGTH);
    let length = length.and_then(|value| value.to_str().ok()?.parse().ok());
    length.unwrap_or(0)
}

/// Copies the request head, for steps that modify or consume the request.
fn clone_head(req: &Request) -> Request {
    let mut copy = Request::new(Body::empty());
    *copy.method_mut() = req.method().clone();
    *copy.uri_mut() = req.uri().clone();
    *copy.headers_mut() = req.headers().clone();
    copy
}
