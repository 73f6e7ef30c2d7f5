//! Translates the server names of nginx TCP streams, for SNI routing with `ssl_preread` and for TLS
//! termination.

use super::hosts::Host;
use super::listeners;
use super::scope::Scope;
use super::syntax::Directive;
use super::variables::{maps_by_name, single_variable};
use crate::draft::{Draft, ImportWarning, Kind};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::path::Path;

/// Limits the wildcards and regexes in a `map`, because they are compared pairwise.
const MAX_PATTERNS: usize = 200;

/// An upstream or address, and the server names routed to it. An empty `hosts` list marks the
/// default.
pub(super) struct Destination<'a> {
    pub(super) target: &'a str,
    pub(super) hosts: Vec<String>,
}

/// Returns the destinations of `proxy_pass`, or `None` if DGate cannot reproduce the selection.
pub(super) fn destinations<'a>(
    block: &'a Directive,
    scope: &Scope<'a>,
    pass: &'a Directive,
) -> Option<Vec<Destination<'a>>> {
    let Some(variable) = single_variable(pass.arg(0)) else {
        return Some(vec![Destination {
            target: fixed_target(pass)?,
            hosts: Vec::new(),
        }]);
    };
    let map = *maps_by_name(block.children()).get(&variable)?;
    if map.arg(0) != "$ssl_preread_server_name" || !scope.is_on("ssl_preread") {
        return None;
    }
    let has_wildcards = map.child("hostnames").is_some();
    let mut by_target = BTreeMap::<&str, Vec<String>>::new();
    let mut patterns: Vec<(Host, &str)> = Vec::new();
    for entry in map.children() {
        let hosts = match entry.name.as_str() {
            "hostnames" | "volatile" | "default" => continue,
            "include" => return None,
            name if name.starts_with('~') => {
                Host::from_server_name(&name.replacen("~*", "~(?i)", 1))?
            }
            name if !has_wildcards && (name.contains('*') || name.starts_with('.')) => continue,
            name => Host::from_server_name(name).filter(|hosts| !hosts.is_empty())?,
        };
        let target = fixed_target(entry)?;
        for host in hosts {
            by_target.entry(target).or_default().push(host.pattern());
            if matches!(host, Host::Exact(_)) {
                continue;
            }
            if patterns.len() == MAX_PATTERNS
                || patterns
                    .iter()
                    .any(|(earlier, other)| *other != target && changes_order(earlier, &host))
            {
                return None;
            }
            patterns.push((host, target));
        }
    }
    let mut found = Vec::from_iter(
        by_target
            .into_iter()
            .map(|(target, hosts)| Destination { target, hosts }),
    );
    if let Some(default) = map
        .child("default")
        .filter(|default| !default.arg(0).is_empty())
    {
        found.push(Destination {
            target: fixed_target(default)?,
            hosts: Vec::new(),
        });
    }
    Some(found)
}

/// Returns whether two patterns overlap and DGate ranks them differently from nginx.
fn changes_order(earlier: &Host, later: &Host) -> bool {
    let patterns_overlap = match (earlier, later) {
        (Host::Regex(left), Host::Regex(right)) => {
            super::expression::any_string_matches("", &[left, right], &[])
        }
        _ => earlier.overlaps(later),
    };
    let nginx_order = earlier
        .rank_in_nginx()
        .cmp(&later.rank_in_nginx())
        .then(std::cmp::Ordering::Less);
    patterns_overlap && nginx_order != earlier.rank_in_dgate().cmp(&later.rank_in_dgate())
}

fn fixed_target(directive: &Directive) -> Option<&str> {
    let target = directive.arg(0);
    (!target.is_empty() && !target.contains('$') && !target.starts_with("unix:")).then_some(target)
}

/// Adds the domain for a stream with `listen … ssl` and returns the stream's hosts. `proxy`
/// contains the HTTP settings.
pub(super) fn add_domain(
    server: &Directive,
    scope: &Scope<'_>,
    dir: &Path,
    proxy: &Value,
    draft: &mut Draft,
) -> Result<Vec<String>, ImportWarning> {
    let omission_warning = |reason: &str| {
        ImportWarning::note(
            &server.source_pos,
            format!("this stream with TLS is omitted: {reason}"),
        )
    };
    let mut domain = listeners::certificate(scope, dir)
        .ok_or_else(|| omission_warning("it has no certificate file"))?;
    if scope
        .get("ssl_protocols")
        .is_some_and(|versions| !versions.has_arg("TLSv1.2"))
        && proxy["tls"]["min_version"].is_null()
    {
        return Err(omission_warning(
            "it would accept TLS 1.2. Add it by hand, with `proxy.tls.min_version`",
        ));
    }
    if draft
        .all(Kind::Domain)
        .any(|other| other.get("mtls").is_some())
    {
        return Err(omission_warning(
            "its domain could override a domain that requires client certificates",
        ));
    }
    // Streams and HTTPS share domains, so there can be only one catch-all certificate.
    let domains = draft
        .all(Kind::Domain)
        .filter(|other| other["patterns"] == json!(["*"]));
    let can_be_catch_all = domains
        .chain(proxy.get("tls"))
        .all(|other| other["cert_file"] == domain["cert_file"]);
    let hosts = match server.child("server_name") {
        _ if can_be_catch_all => vec!["*".to_owned()],
        Some(names) => names
            .args
            .iter()
            .filter_map(|name| Host::from_server_name(name))
            .flatten()
            .map(|host| host.pattern())
            .collect(),
        None => Vec::new(),
    };
    if hosts.is_empty() {
        return Err(omission_warning(
            "add the host of its certificate as `server_name`, and import again",
        ));
    }
    let used_patterns = Vec::from_iter(
        draft
            .all(Kind::Domain)
            .filter_map(|other| other["patterns"].as_array())
            .flatten(),
    );
    let patterns = Vec::from_iter(
        hosts
            .iter()
            .filter(|host| !used_patterns.contains(&&json!(host))),
    );
    if !patterns.is_empty() {
        domain["patterns"] = json!(patterns);
        domain["name"] = json!(draft.reserve_name(Kind::Domain, "streams"));
        draft.add(
            Kind::Domain,
            domain,
            Vec::from_iter(listeners::renewal_warning(scope)),
        );
    }
    Ok(hosts)
}
