//! The access audit for TCP streams. Plugins do not run on streams, so a public stream bypasses
//! global plugins, namespace plugins and the protection of every route with the same endpoint.

use super::findings::{Finding, Findings, relative_name};
use super::hosts::{self, OTHER_HOSTS};
use super::route_version::RouteVersion;
use crate::Snapshot;
use crate::destination::{Address, Destination};
use crate::order::AccessLevel;
use crate::streams::Stream;
use dgate_model::problem::AccessFinding;
use dgate_model::resource::{Key, Kind};
use std::collections::HashMap;
use std::sync::Arc;

/// The port used in the sample URL for a stream without `ports`.
const HTTPS_PORT: u16 = 443;

const REMEDY: &str = "add an IP allowlist to the stream's `clients` setting";

impl Snapshot {
    pub(super) fn stream_access_level(&self, stream: &Stream) -> AccessLevel {
        if self.stream_requires_certificate(stream) {
            AccessLevel::Certificate
        } else if stream.clients.is_empty() || stream.clients.covers_address_family() {
            AccessLevel::Everyone
        } else {
            AccessLevel::Address
        }
    }

    pub(super) fn stream_requires_certificate(&self, stream: &Stream) -> bool {
        if !stream.terminates_tls {
            return false;
        }
        let spec = &stream.spec;
        // Port-specific `mtls` rules apply only to hosts in the `default` namespace. A wildcard or
        // regex may also match a host in another namespace, so it cannot rely on those rules. An
        // empty port list ignores them.
        let may_match_other_namespace = spec.hosts.iter().any(|host| host.contains(['*', '/']))
            && self.domains.hosts.keys().any(|name| &**name != "default");
        let ports: &[u16] = if may_match_other_namespace {
            &[]
        } else {
            &spec.ports
        };
        self.all_require_certificate(&stream.namespace, &spec.hosts, ports)
    }

    pub(super) fn public_streams(&self) -> impl Iterator<Item = &Arc<Stream>> {
        let all = self.streams.all.values();
        all.filter(|stream| !self.stream_access_level(stream).is_protected())
    }

    /// Returns a URL at which an unauthenticated client reaches the stream.
    fn stream_url(&self, stream: &Stream) -> Option<String> {
        if stream.spec.ports.is_empty() {
            return self.url_on_port(stream, HTTPS_PORT);
        }
        let mut ports = stream.spec.ports.iter();
        ports.find_map(|port| self.url_on_port(stream, *port))
    }

    fn url_on_port(&self, stream: &Stream, port: u16) -> Option<String> {
        let spec = &stream.spec;
        let reaches_stream = |name: Option<&str>| {
            let found = self.find_stream(port, spec.ports.is_empty(), name);
            found.is_some_and(|found| std::ptr::eq(&**found, stream))
        };
        if spec.hosts.is_empty() {
            return reaches_stream(None).then(|| format!("tcp://{}:{port}", OTHER_HOSTS[0]));
        }
        // A stream without `ports` is reachable on other listeners too, so a rule for one port does
        // not protect it. Port 0 matches no port-specific domain.
        let rules_port = if spec.ports.is_empty() { 0 } else { port };
        let needs_certificate = |host: &str| {
            stream.terminates_tls
                && self
                    .site(host)
                    .is_some_and(|site| self.requires_certificate_on(site, host, rules_port))
        };
        let mut patterns = hosts::parse_non_regex(&spec.hosts);
        if stream.terminates_tls {
            patterns.extend(self.public_patterns(&stream.namespace).cloned());
        }
        let mut examples = patterns.iter().filter_map(hosts::example);
        let host = examples.find(|host| reaches_stream(Some(host)) && !needs_certificate(host))?;
        Some(format!("tcp://{host}:{port}"))
    }
}

/// Reports public streams that bypass a plugin or one of `routes`.
pub(super) fn find_bypasses<'a>(
    snapshot: &Snapshot,
    routes: impl Iterator<Item = RouteVersion<'a>>,
    findings: &mut Findings,
) {
    let mut by_address = HashMap::<&Address, Vec<&Stream>>::new();
    for stream in snapshot.public_streams() {
        for endpoint in stream.endpoints.iter() {
            by_address
                .entry(&endpoint.address)
                .or_default()
                .push(stream);
        }
        let consumers = snapshot.consumers(&stream.namespace).map(Arc::as_ref);
        for check in stream.skipped_checks.iter() {
            // Pass an empty route name, because a consumer's `routes` allowlist never includes a
            // stream.
            if snapshot
                .check_access_level(check, "", consumers)
                .is_protected()
            {
                let owner = if check.owner.is_some() {
                    "its namespace"
                } else {
                    "the gateway"
                };
                let cause = format!("because streams skip the {} of {owner}", check.title());
                report(snapshot, stream, check.name.to_string(), &cause, findings);
            }
        }
    }
    if by_address.is_empty() {
        return;
    }
    for route in routes.filter(|route| route.level.is_protected()) {
        let endpoints = route
            .route
            .destinations
            .iter()
            .flat_map(Destination::endpoints);
        let same_address = endpoints.filter_map(|endpoint| by_address.get(&endpoint.address));
        for stream in same_address.flatten() {
            let bypassed = relative_name(&stream.namespace, &route.key());
            let cause = format!("which shares an endpoint with the protected route `{bypassed}`");
            report(snapshot, stream, bypassed, &cause, findings);
        }
    }
}

fn report(
    snapshot: &Snapshot,
    stream: &Stream,
    bypassed: String,
    cause: &str,
    findings: &mut Findings,
) {
    if findings.is_full() {
        return;
    }
    let Some(url) = snapshot.stream_url(stream) else {
        return;
    };
    findings.add(Finding {
        key: stream_key(stream),
        tags: &stream.spec.tags,
        code: AccessFinding::AUTH_BYPASS,
        bypassed,
        method: None,
        problem: format!(
            "unauthenticated clients reach service `{}` at `{url}` through stream `{}`, {cause}",
            stream.service, stream.name
        ),
        url: Some(url),
        remedy: REMEDY.to_owned(),
    });
}

/// Finds the streams that were protected, and no longer are.
pub(super) fn find_newly_public(old: &Snapshot, new: &Snapshot, findings: &mut Findings) {
    for stream in new.public_streams() {
        let before = old.stream(&[stream.namespace.clone(), stream.name.clone()]);
        let Some(level) = before.map(|before| old.stream_access_level(before)) else {
            continue;
        };
        if !level.is_protected() {
            continue;
        }
        let url = new.stream_url(stream);
        let location = url.as_ref().map(|url| format!(" at `{url}`"));
        findings.add(Finding {
            key: stream_key(stream),
            tags: &stream.spec.tags,
            code: AccessFinding::OPENED,
            bypassed: stream.name.to_string(),
            method: None,
            problem: format!(
                "the access level of stream `{}` changes from `{}` to `everyone`, so any client can connect{}",
                stream.name,
                level.as_str(),
                location.unwrap_or_default()
            ),
            url,
            remedy: REMEDY.to_owned(),
        });
    }
}

pub(super) fn stream_key(stream: &Stream) -> Key {
    Key::new(Kind::Stream, &*stream.namespace, &*stream.name)
}
