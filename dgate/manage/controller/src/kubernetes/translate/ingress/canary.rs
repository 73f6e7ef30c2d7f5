//! Translates canary Ingresses. A canary creates no routes: it adds its backend to the matching
//! path of the main Ingress, and inherits that Ingress's other annotations.

use super::annotations::{self, invalid, number};
use super::class::served_class;
use super::rule::PathRule;
use super::{balancing, forwarding};
use crate::kubernetes::objects::ObjectKey;
use crate::kubernetes::objects::ingress::{Ingress, IngressPath};
use crate::kubernetes::store::HostRole;
use crate::kubernetes::translate::handler::RouteHandler;
use crate::kubernetes::translate::matcher::regex_value;
use crate::kubernetes::translate::translation::TranslationBuilder;
use crate::kubernetes::translate::view::{HostIngress, StoreView};
use serde_json::{Value, json};

const MIN_TOTAL_WEIGHT: u32 = 100;

/// Warns about every problem that prevents a canary from receiving requests.
pub(super) fn check(builder: &mut TranslationBuilder<'_>, canary: &Ingress) {
    let mut causes = Vec::from_iter(rules(canary, "", "").err());
    for (host, path) in canary.paths() {
        causes.extend(
            forwarding::target(&builder.view, &builder.key.namespace, canary, &path.backend).err(),
        );
        if oldest_with_path(&builder.view, HostRole::Main, host, path).is_none() {
            causes.push(format!(
                "no other Ingress has `{host}{}` with the same pathType",
                path.text()
            ));
        }
    }
    for cause in causes {
        builder.warn(format!("the canary gets no requests, because {cause}"));
    }
}

/// Adds the canary of a rule, if it has a usable one. `main` is the rule's Service, and `main_name`
/// its name in the gateway.
pub(super) fn add(
    builder: &mut TranslationBuilder<'_>,
    rule: &PathRule<'_>,
    main: &ObjectKey,
    main_name: &str,
    handler: &mut RouteHandler,
) -> Result<(), String> {
    let view = &builder.view;
    let Some((canary, path)) = rule
        .path
        .and_then(|path| oldest_with_path(view, HostRole::Canary, rule.host, path))
    else {
        return Ok(());
    };
    let Ok(target) = forwarding::target(view, &canary.key.namespace, canary.ingress, &path.backend)
    else {
        return Ok(());
    };
    // As in ingress-nginx, a canary without endpoints leaves all requests to the main backend.
    if !forwarding::has_endpoints(view, &target) {
        return Ok(());
    }
    let canary_prefix = balancing::session_prefix(&target.service);
    let canary_name = forwarding::add_backend(builder, rule, target, handler)?;
    let Ok(new_session_rules) = rules(canary.ingress, main_name, &canary_name) else {
        return Ok(());
    };
    let mut split_rules = Vec::new();
    if let Some(cookie) = balancing::session_cookie(rule.ingress) {
        let start = format!("(^|[;,] *){}=", regex::escape(cookie));
        let with_prefix = |prefix: &str| format!(r"/{start}([0-9a-f]+\.)*{prefix}/");
        split_rules.push(by_header(
            "cookie",
            &with_prefix(&balancing::session_prefix(main)),
            main_name,
        ));
        if canary.ingress.nginx("affinity-canary-behavior") != Some("legacy") {
            split_rules.push(by_header(
                "cookie",
                &with_prefix(&canary_prefix),
                &canary_name,
            ));
        }
        // Sessions created by ingress-nginx before the migration stay on the main backend.
        split_rules.push(by_header(
            "cookie",
            &format!(r"/{start}[^;]*\|/"),
            main_name,
        ));
    }
    split_rules.extend(new_session_rules);
    if !split_rules.is_empty() && canary_name != main_name {
        handler.add_plugin("traffic-split", json!({"rules": split_rules}));
    }
    Ok(())
}

fn by_header(header: &str, condition: &str, service: &str) -> Value {
    json!({"match": {"headers": {header: condition}}, "backends": [{"service": service}]})
}

fn oldest_with_path<'s>(
    view: &StoreView<'s>,
    role: HostRole,
    host: &str,
    path: &IngressPath,
) -> Option<(HostIngress<'s>, &'s IngressPath)> {
    let is_same = |(other_host, other): &(&str, &IngressPath)| {
        *other_host == host && other.text() == path.text() && other.path_type == path.path_type
    };
    let found = view.siblings(role, host).filter_map(|sibling| {
        let (_, matching_path) = sibling.ingress.paths().find(is_same)?;
        served_class(view, sibling.ingress)?;
        Some((sibling, matching_path))
    });
    found.min_by_key(|(sibling, _)| sibling.created)
}

/// Builds the `traffic-split` rules in order of precedence: header, cookie, weight.
fn rules(ingress: &Ingress, main: &str, canary: &str) -> Result<Vec<Value>, String> {
    if ingress.annotations.contains_key(annotations::FILTERS) {
        return Err(format!(
            "`{}` is not supported on a canary: move it to the main Ingress",
            annotations::FILTERS
        ));
    }
    let mut rules = Vec::new();
    if let Some(header) = ingress.nginx("canary-by-header") {
        http::HeaderName::try_from(header)
            .map_err(|_| invalid("canary-by-header", "expected the name of a header"))?;
        if let Some(value) = ingress.nginx("canary-by-header-value") {
            let condition = regex_value(&format!("^{}$", regex::escape(value)));
            let condition = condition
                .map_err(|_| invalid("canary-by-header-value", "the value is too long"))?;
            rules.push(by_header(header, &condition, canary));
        } else if let Some(regex) = ingress.nginx("canary-by-header-pattern") {
            let condition =
                regex_value(regex).map_err(|cause| invalid("canary-by-header-pattern", &cause))?;
            rules.push(by_header(header, &condition, canary));
        } else {
            rules.push(by_header(header, "always", canary));
            rules.push(by_header(header, "never", main));
        }
    }
    if let Some(cookie) = ingress.nginx("canary-by-cookie") {
        let with_value = |value| {
            let regex = format!("(^|[;,] *){}={value}([;,]|$)", regex::escape(cookie));
            regex_value(&regex)
                .map_err(|_| invalid("canary-by-cookie", "expected the name of a cookie"))
        };
        rules.push(by_header("cookie", &with_value("always")?, canary));
        rules.push(by_header("cookie", &with_value("never")?, main));
    }
    if let Some(weight @ 1..) = number(ingress, "canary-weight")? {
        let total = number(ingress, "canary-weight-total")?
            .unwrap_or_default()
            .max(MIN_TOTAL_WEIGHT);
        let weight = weight.min(total);
        let backends = json!([{"service": main, "weight": total - weight}, {"service": canary, "weight": weight}]);
        rules.push(json!({"backends": backends}));
    }
    Ok(rules)
}
