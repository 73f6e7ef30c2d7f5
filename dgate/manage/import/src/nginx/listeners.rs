//! Translates nginx's `listen` and `ssl_*` directives into listener settings, certificates and
//! domains.

use super::hosts::Host;
use super::includes;
use super::scope::Scope;
use super::servers::{self, Server};
use super::syntax::{Directive, directives_named};
use super::units;
use crate::draft::{Draft, ImportWarning, Kind};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::path::Path;

/// The maximum number of intermediate certificates that DGate accepts from a client.
const MAX_VERIFY_DEPTH: u32 = 6;

pub(super) fn tls_ports(servers: &[Server<'_>]) -> BTreeSet<u16> {
    let listeners = servers.iter().flat_map(|server| &server.listeners);
    let with_tls = listeners.filter(|listener| listener.has_tls);
    with_tls.map(|listener| listener.address.port()).collect()
}

/// Returns the `proxy` settings for the listen addresses and default certificate.
pub(super) fn settings(servers: &[Server<'_>], dir: &Path) -> Value {
    let tls_ports = tls_ports(servers);
    let listeners = servers.iter().flat_map(|server| &server.listeners);
    let (secure, plaintext_addresses): (BTreeSet<_>, BTreeSet<_>) = listeners
        .map(|listener| listener.address)
        .partition(|address| tls_ports.contains(&address.port()));
    let mut proxy = json!({"listen": servers::format_addresses(&plaintext_addresses)});
    if let Some(limits) = head_limits(servers) {
        proxy["limits"] = limits;
    }
    if secure.is_empty() {
        return proxy;
    }
    proxy["tls"] = default_certificate(servers, dir).unwrap_or_else(|| json!({}));
    proxy["tls"]["listen"] = json!(servers::format_addresses(&secure));
    if servers.iter().any(|server| only_tls_1_3(server).is_some()) {
        proxy["tls"]["min_version"] = json!("1.3");
    }
    if has_listen_option(servers, "quic") {
        proxy["tls"]["http3"] = json!(true);
    }
    proxy
}

/// The maximum request target length that the gateway supports, in bytes.
const MAX_URI: u64 = 65_534;

/// Translates the largest `large_client_header_buffers`. Each line of a request head must fit into
/// one buffer.
fn head_limits(servers: &[Server<'_>]) -> Option<Value> {
    let directives = servers
        .iter()
        .filter_map(|server| server.scope.get("large_client_header_buffers"));
    let buffers = directives.filter_map(|buffers| {
        Some((
            units::bytes(buffers.arg(1))?,
            buffers.arg(0).parse::<u64>().ok()?,
        ))
    });
    let (size, count) = buffers
        .filter(|(size, count)| *size > 0 && *count > 0)
        .max()?;
    let total = size.saturating_mul(count);
    Some(
        json!({"max_uri": units::size_limit(size.min(MAX_URI)), "max_header_bytes": units::size_limit(total)}),
    )
}

fn has_listen_option(servers: &[Server<'_>], option: &str) -> bool {
    let blocks = servers.iter().map(|server| server.block.children());
    let mut listens = blocks.flat_map(|block| directives_named(block, "listen"));
    listens.any(|listen| listen.has_arg(option))
}

fn default_certificate(servers: &[Server<'_>], dir: &Path) -> Option<Value> {
    let port = *tls_ports(servers).first()?;
    certificate(
        &servers.get(servers::default_server(servers, port)?)?.scope,
        dir,
    )
}

pub(super) fn certificate(scope: &Scope<'_>, dir: &Path) -> Option<Value> {
    let path = |name| {
        let file = scope.value(name).filter(|file| !file.contains('$'))?;
        Some(dir.join(file).display().to_string())
    };
    Some(json!({"cert_file": path("ssl_certificate")?, "key_file": path("ssl_certificate_key")?}))
}

/// Adds a domain for each server that has its own certificate or requests client certificates.
pub(super) fn add_domains(servers: &mut [Server<'_>], dir: &Path, draft: &mut Draft) {
    let tls_ports = tls_ports(servers);
    let default = default_certificate(servers, dir);
    let mut secure = Vec::from_iter(servers.iter_mut());
    secure.retain(|server| !server.ports().is_disjoint(&tls_ports));
    secure.sort_by_key(|server| !server.requests_client_certificates());
    let mut used_patterns = BTreeSet::new();
    let mut mtls_hosts: Vec<Host> = Vec::new();
    for server in secure {
        let server_certificate = certificate(&server.scope, dir);
        if server_certificate.is_none() && !server.scope.is_on("ssl_reject_handshake") {
            let text = "this `server` has no certificate file: set one, or `proxy.tls.acme`";
            server
                .warnings
                .push(ImportWarning::note(&server.block.source_pos, text));
        }
        let mut domain = server_certificate
            .filter(|server_certificate| Some(server_certificate) != default.as_ref())
            .unwrap_or_default();
        let mut hosts = server.hosts.clone();
        if server.requests_client_certificates() {
            if hosts.is_empty() {
                hosts.push(Host::Any);
            }
            match client_certificates(server, &hosts, &mtls_hosts, dir) {
                Ok(mtls) => domain["mtls"] = mtls,
                Err(warning) => server.warnings.push(warning),
            }
            mtls_hosts.extend(hosts.iter().cloned());
        } else if !domain.is_null() && overlap(&hosts, &mtls_hosts) {
            domain["certificate_only"] = json!(true);
        }
        if domain.is_null() {
            continue;
        }
        let mut patterns = Vec::from_iter(hosts.iter().map(Host::pattern));
        patterns.retain(|pattern| used_patterns.insert(pattern.clone()));
        if !patterns.is_empty() {
            domain["name"] = json!(draft.reserve_name(Kind::Domain, &server.label()));
            domain["patterns"] = json!(patterns);
            draft.add(Kind::Domain, domain, Vec::new());
        }
    }
    let has_server_without_mtls = servers
        .iter()
        .any(|server| !server.requests_client_certificates());
    if has_server_without_mtls && !mtls_hosts.is_empty() && !mtls_hosts.contains(&Host::Any) {
        add_domain_for_other_hosts(draft);
    }
}

/// Adds a catch-all domain without mTLS. If every domain required a client certificate, DGate would
/// require one for other hosts too.
fn add_domain_for_other_hosts(draft: &mut Draft) {
    let name = draft.reserve_name(Kind::Domain, "other hosts");
    let domain = json!({"name": name, "patterns": ["*"], "priority": -1});
    draft.add(Kind::Domain, domain, Vec::new());
}

fn overlap(left: &[Host], right: &[Host]) -> bool {
    left.iter()
        .any(|host| right.iter().any(|other| other.overlaps(host)))
}

fn client_certificates(
    server: &Server<'_>,
    hosts: &[Host],
    mtls_hosts: &[Host],
    dir: &Path,
) -> Result<Value, ImportWarning> {
    let verify = server
        .scope
        .get("ssl_verify_client")
        .unwrap_or(server.block);
    if overlap(hosts, mtls_hosts) {
        let text = "another server uses `ssl_verify_client` for the same host, but a domain supports only one `mtls` setting";
        return Err(ImportWarning::blocking(&verify.source_pos, text));
    }
    let file = server.scope.value("ssl_client_certificate");
    let Some(authority) = file.and_then(|file| certificates_in(&dir.join(file))) else {
        let text = "the CA certificate for `ssl_verify_client` cannot be read: configure the domain's `mtls` setting";
        return Err(ImportWarning::blocking(&verify.source_pos, text));
    };
    let mut mtls = json!({"ca_cert": authority});
    if verify.arg(0).starts_with("optional") {
        mtls["required"] = json!(false);
    }
    let depth = server.scope.value("ssl_verify_depth");
    let depth = depth
        .and_then(|depth| depth.parse::<u32>().ok())
        .unwrap_or(1);
    if depth < MAX_VERIFY_DEPTH {
        mtls["max_depth"] = json!(depth);
    }
    Ok(mtls)
}

/// Warns if only some servers require TLS 1.3, because DGate's minimum version is global.
pub(super) fn check_protocols(servers: &[Server<'_>]) -> Option<ImportWarning> {
    let directive = servers.iter().find_map(only_tls_1_3)?;
    let accepts_older = |server: &Server<'_>| has_tls(server) && only_tls_1_3(server).is_none();
    let text = "`ssl_protocols` requires TLS 1.3, which now applies to all servers: see `proxy.tls.min_version`";
    let affects_others = servers.iter().any(accepts_older);
    affects_others.then(|| ImportWarning::note(&directive.source_pos, text))
}

fn has_tls(server: &Server<'_>) -> bool {
    server.listeners.iter().any(|listener| listener.has_tls)
}

/// Returns the `ssl_protocols` directive if it restricts the server to TLS 1.3.
fn only_tls_1_3<'a>(server: &Server<'a>) -> Option<&'a Directive> {
    let lists = server.scope.all("ssl_protocols");
    let versions = Vec::from_iter(lists.iter().flat_map(|list| &list.args));
    let has = |protocol: &str| {
        versions
            .iter()
            .any(|version| version.eq_ignore_ascii_case(protocol))
    };
    if !has_tls(server) || has("TLSv1.2") || !has("TLSv1.3") {
        return None;
    }
    lists.first().copied()
}

/// Reads a PEM certificate file, unless it contains a private key, which must not appear in the
/// output.
pub(super) fn certificates_in(file: &Path) -> Option<String> {
    let text = includes::read(file)?;
    (text.contains("BEGIN CERTIFICATE") && !text.contains("PRIVATE KEY")).then_some(text)
}

/// Warns if listeners expect the PROXY protocol but no load balancers are trusted, because DGate
/// would reject the header.
pub(super) fn check_proxy_protocol(servers: &[Server<'_>], proxy: &Value) -> Option<ImportWarning> {
    if !has_listen_option(servers, "proxy_protocol") || proxy.get("proxy_protocol").is_some() {
        return None;
    }
    let text = "`listen` has `proxy_protocol`: list the load balancers in `proxy.proxy_protocol`";
    Some(ImportWarning::note(
        &servers.first()?.block.source_pos,
        text,
    ))
}

/// Warns about certificates managed by an ACME client such as Certbot. Renewal relies on nginx, so
/// it stops after the migration.
pub(super) fn renewal_warning(scope: &Scope<'_>) -> Option<ImportWarning> {
    let certificate = scope.get("ssl_certificate")?;
    let is_renewed = [
        "letsencrypt",
        "lets-encrypt",
        "certbot",
        "acme",
        "dehydrated",
        "/live/",
    ]
    .iter()
    .any(|word| certificate.arg(0).contains(word));
    let text = "Certbot or another ACME client has probably renewed this certificate through nginx, so it will expire: replace `cert_file` and `key_file` by `proxy.tls.acme` and a domain, as in docs/traffic/certificates.md";
    is_renewed.then(|| ImportWarning::note(&certificate.source_pos, text))
}

/// Warns that an nginx without TLS is often behind another proxy, whose headers nginx relays
/// implicitly.
pub(super) fn front_proxy_warning(servers: &[Server<'_>], proxy: &Value) -> Option<ImportWarning> {
    if proxy.get("tls").or(proxy.get("trusted_proxies")).is_some() {
        return None;
    }
    let text = "if DGate runs behind another proxy, add that proxy to `proxy.trusted_proxies` to preserve the `https` scheme and the client IP address";
    Some(ImportWarning::note(
        &servers.first()?.block.source_pos,
        text,
    ))
}
