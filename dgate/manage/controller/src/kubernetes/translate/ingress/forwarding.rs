//! Translates the annotations that control forwarding: redirects, timeouts, body limits, backend
//! selection and backend TLS.

use super::annotations::{invalid, number_or_warn};
use super::class::{Class, served_class};
use super::client_certificate::read_ca_cert;
use super::rule::{PathRule, resolve_reference};
use super::{balancing, response_rewrites, variables};
use crate::kubernetes::objects::ingress::{Ingress, IngressBackend, PortReference};
use crate::kubernetes::objects::{ObjectKey, ObjectKind, Spec};
use crate::kubernetes::translate::backend::{Backend, Protocol, Target};
use crate::kubernetes::translate::filter;
use crate::kubernetes::translate::handler::RouteHandler;
use crate::kubernetes::translate::translation::TranslationBuilder;
use crate::kubernetes::translate::view::StoreView;
use crate::resource::secret_reference;
use dgate_cli::translate::nginx;
use serde_json::{Value, json};

/// The default read and send timeout in seconds, in both ingress-nginx and DGate.
const DEFAULT_TIMEOUT: u32 = 60;

/// The default number of attempts for a request, in both ingress-nginx and DGate.
const ATTEMPTS: u64 = 3;

/// The default `proxy-body-size` of ingress-nginx.
const DEFAULT_REQUEST_BUFFER: u64 = 1 << 20;

/// nginx buffers large bodies on disk, but the gateway buffers in memory that all Ingresses share.
const MAX_REQUEST_BUFFER: u64 = 100 << 20;

/// The headers sent to the `default-backend` Service, each with the nginx variable that provides
/// its value.
const DEFAULT_BACKEND_HEADERS: [(&str, &str); 5] = [
    ("X-Format", "http_accept"),
    ("X-Namespace", "namespace"),
    ("X-Ingress-Name", "ingress_name"),
    ("X-Service-Name", "service_name"),
    ("X-Service-Port", "service_port"),
];

/// The status and the location of `temporal-redirect` or `permanent-redirect`.
pub(super) fn redirect(
    builder: &mut TranslationBuilder<'_>,
    rule: &PathRule<'_>,
) -> Result<Option<(u16, String)>, String> {
    let ingress = rule.ingress;
    for (name, default) in [("temporal-redirect", 302), ("permanent-redirect", 301)] {
        let Some(url) = ingress.nginx(name) else {
            continue;
        };
        if !url.starts_with(['/', '$']) && !url.contains("://") {
            builder.warn(invalid(
                name,
                "expected a URL such as `https://example.com/`",
            ));
            continue;
        }
        let location = variables::expand_url(url, |variable| variables::value(rule, variable))
            .map_err(|cause| invalid(name, &cause))?;
        let code = ingress
            .nginx(&format!("{name}-code"))
            .and_then(|code| code.parse().ok());
        let status = code.filter(|code| matches!(code, 301..=303 | 307 | 308));
        return Ok(Some((status.unwrap_or(default), location)));
    }
    Ok(None)
}

pub(super) fn add_settings(
    builder: &mut TranslationBuilder<'_>,
    ingress: &Ingress,
    handler: &mut RouteHandler,
) {
    match ingress.nginx("proxy-body-size").map(nginx::bytes) {
        Some(Some(bytes)) => set_max_body(bytes, handler),
        Some(None) => builder.warn(invalid(
            "proxy-body-size",
            "expected a size such as `8m`, or `0`; using the default",
        )),
        None => {}
    }
    add_timeouts(builder, ingress, handler);
}

/// Sets the request body limit. As in nginx, 0 means unlimited.
pub(super) fn set_max_body(bytes: u64, handler: &mut RouteHandler) {
    if bytes == 0 {
        handler.set("max_body", "none");
    } else {
        handler.set("max_body", bytes);
    }
}

fn add_timeouts(
    builder: &mut TranslationBuilder<'_>,
    ingress: &Ingress,
    handler: &mut RouteHandler,
) {
    let mut seconds = |name| number_or_warn(builder, ingress, name).filter(|seconds| *seconds > 0);
    if let Some(connect) = seconds("proxy-connect-timeout") {
        handler.set_timeout("connect", &format!("{connect}s"));
    }
    let read = seconds("proxy-read-timeout");
    let send = seconds("proxy-send-timeout");
    // A timeout covers both a backend that does not read the body and one that does not respond.
    if let Some(read) = read {
        set_read_timeout(u64::from(read) * 1000, handler);
    } else if let Some(send) = send {
        handler.set_timeout("request", &format!("{}s", send.max(DEFAULT_TIMEOUT)));
    }
}

/// Sets nginx's read timeout. It limits each attempt, so the request gets enough time for all its
/// attempts.
pub(super) fn set_read_timeout(milliseconds: u64, handler: &mut RouteHandler) {
    let total = milliseconds.saturating_mul(ATTEMPTS);
    handler.set_timeout("attempt", &format!("{milliseconds}ms"));
    handler.set_timeout("request", &format!("{total}ms"));
    handler.set_timeout("idle", &format!("{milliseconds}ms"));
}

/// Parses the `backend-protocol` annotation.
fn protocol(
    builder: &mut TranslationBuilder<'_>,
    ingress: &Ingress,
) -> Result<Option<Protocol>, String> {
    let Some(name) = ingress.nginx("backend-protocol") else {
        return Ok(None);
    };
    match name.to_ascii_uppercase().as_str() {
        "HTTP" | "AUTO_HTTP" => Ok(Some(Protocol::Http)),
        "HTTPS" => Ok(Some(Protocol::Https)),
        "GRPC" => Ok(Some(Protocol::H2c)),
        "GRPCS" => Ok(Some(Protocol::H2)),
        // These backends would not understand an HTTP request.
        "FCGI" | "AJP" => Err(invalid(
            "backend-protocol",
            "FCGI and AJP are not supported",
        )),
        _ => {
            builder.warn(invalid(
                "backend-protocol",
                "expected HTTP, HTTPS, GRPC or GRPCS",
            ));
            Ok(None)
        }
    }
}

pub(super) fn target(
    view: &StoreView<'_>,
    namespace: &str,
    ingress: &Ingress,
    backend: &IngressBackend,
) -> Result<Target, String> {
    let service = backend
        .service
        .as_ref()
        .ok_or("`resource` backends are not supported: use a `service`")?;
    let key = ObjectKey::new(ObjectKind::Service, namespace, &service.name);
    let Some(Spec::Service(spec)) = view.spec(&key) else {
        return Target::find(view, key, &service.port);
    };
    let Some(port) = spec
        .port(&service.port)
        .or_else(|| spec.port_with_target(&service.port))
    else {
        return Target::find(view, key, &service.port);
    };
    let reference = PortReference {
        name: None,
        number: Some(port.port),
    };
    let mut target = Target::find(view, key, &reference)?;
    if let Some(host) = &spec.external_name {
        // Kubernetes gives `targetPort` no meaning for an external name, but ingress-nginx connects
        // to it.
        if let Some(number) = port.target_number()
            && served_class(view, ingress) == Some(Class::Nginx)
        {
            target.external = Some(format!("{}:{number}", host.trim_end_matches('.')));
        }
    } else if ingress.has_nginx_flag("service-upstream") {
        target.cluster_address = spec
            .cluster_address(port)
            .map(|address| address.to_string());
    }
    Ok(target)
}

pub(super) fn has_endpoints(view: &StoreView<'_>, target: &Target) -> bool {
    !target
        .addresses(view.store_for_endpoints(&target.service))
        .is_empty()
}

/// Returns the rule's Service, or the `default-backend` Service if the former has no endpoints.
pub(super) fn target_or_default(
    builder: &mut TranslationBuilder<'_>,
    rule: &PathRule<'_>,
    handler: &mut RouteHandler,
) -> Result<Target, String> {
    let primary_target = target(
        &builder.view,
        &rule.key.namespace,
        rule.ingress,
        rule.backend,
    );
    let Some(name) = rule.ingress.nginx("default-backend") else {
        return primary_target;
    };
    let fallback = match first_port(
        &builder.view,
        ObjectKey::new(ObjectKind::Service, &rule.key.namespace, name),
    ) {
        Ok(fallback) => fallback,
        Err(cause) => {
            builder.warn(invalid("default-backend", &cause));
            return primary_target;
        }
    };
    match primary_target {
        Ok(primary_target) if has_endpoints(&builder.view, &primary_target) => {
            return Ok(primary_target);
        }
        Ok(_) => {}
        Err(cause) => builder.warn(format!(
            "`default-backend` gets the requests, because {cause}"
        )),
    }
    let mut headers = json!({"X-Code": "503"});
    for (header, variable) in DEFAULT_BACKEND_HEADERS {
        headers[header] = json!(variables::value(rule, variable).unwrap_or_default());
    }
    handler.add_plugin(
        "request-transform",
        json!({"placeholders": true, "set": {"headers": headers}}),
    );
    Ok(fallback)
}

fn first_port(view: &StoreView<'_>, key: ObjectKey) -> Result<Target, String> {
    let number = match view.spec(&key) {
        Some(Spec::Service(service)) => service.ports.first().map(|port| port.port),
        _ => None,
    };
    Target::find(view, key, &PortReference { name: None, number })
}

/// Adds the gateway's service for a target, and returns its name.
pub(super) fn add_backend(
    builder: &mut TranslationBuilder<'_>,
    rule: &PathRule<'_>,
    target: Target,
    handler: &mut RouteHandler,
) -> Result<String, String> {
    let protocol = protocol(builder, rule.ingress)?
        .or(target.protocol())
        .unwrap_or(Protocol::Http);
    let mut settings = response_rewrites::service_settings(builder, rule);
    if let Some(size) = request_buffer(builder, rule.ingress) {
        settings.insert("request_buffer".to_owned(), json!(size));
    }
    if let Some(balancer) = balancing::settings(builder, rule, &target.service) {
        settings.insert("load_balancer".to_owned(), balancer);
    }
    if let Some(tls) = tls_settings(&builder.view, rule, &target, handler)?
        && matches!(protocol, Protocol::Https | Protocol::H2)
    {
        settings.insert("tls".to_owned(), tls);
    }
    filter::add_service_settings(builder, &target, &handler.backend_settings, &mut settings)?;
    // A Filter's `retry` takes precedence.
    if let Some(retry) = retry(rule.ingress, handler) {
        settings.entry("retry").or_insert(retry);
    }
    Ok(handler.add_backend(Backend::new(target, protocol, settings)))
}

/// The `retry` setting for `proxy-next-upstream`, unless the gateway's default has the same effect.
fn retry(ingress: &Ingress, handler: &RouteHandler) -> Option<Value> {
    let conditions = ingress.nginx("proxy-next-upstream");
    let conditions = conditions.unwrap_or("error timeout");
    let lists = |condition: &str| conditions.split_whitespace().any(|word| word == condition);
    if lists("off") || ingress.nginx("proxy-next-upstream-tries") == Some("1") {
        return Some(json!({"attempts": 0}));
    }
    (lists("timeout") && handler.sets_timeout("attempt"))
        .then(|| json!({"on": ["connect_failure", "reset", "timeout"]}))
}

/// The buffer size for chunked requests, from `proxy-request-buffering`.
fn request_buffer(builder: &mut TranslationBuilder<'_>, ingress: &Ingress) -> Option<u64> {
    const NAME: &str = "proxy-request-buffering";
    let size = ingress.nginx("proxy-body-size").and_then(nginx::bytes);
    let advice = match (ingress.nginx(NAME)?, size.unwrap_or(DEFAULT_REQUEST_BUFFER)) {
        ("off", _) => return None,
        ("on", size @ 1..=MAX_REQUEST_BUFFER) => return Some(size),
        ("on", _) => "requests are streamed until you limit `proxy-body-size` to `100m` or less",
        _ => "expected `on` or `off`",
    };
    builder.warn(invalid(NAME, advice));
    None
}

/// Builds the service's `tls` setting from the `proxy-ssl-*` annotations.
fn tls_settings(
    view: &StoreView<'_>,
    rule: &PathRule<'_>,
    target: &Target,
    handler: &mut RouteHandler,
) -> Result<Option<Value>, String> {
    const SECRET: &str = "proxy-ssl-secret";
    let ingress = rule.ingress;
    let verifies = !matches!(
        ingress.nginx("proxy-ssl-verify"),
        None | Some("off" | "false")
    );
    if !verifies && ingress.nginx(SECRET).is_none() {
        return Ok(None);
    }
    let mut tls = json!({"skip_verify": !verifies});
    if verifies {
        let ca_cert = read_ca_cert(view, rule.key, ingress, SECRET);
        tls["ca_cert"] =
            json!(ca_cert.map_err(|cause| format!("`proxy-ssl-verify` is on, and {cause}"))?);
    }
    if let Some(name) = ingress.nginx("proxy-ssl-name") {
        tls["server_name"] = json!(name);
    } else if target.external.is_none() {
        tls["server_name"] = json!(format!(
            "{}.{}.svc",
            target.service.name, target.service.namespace
        ));
    }
    let secret = resolve_reference(rule.key, ingress, SECRET, ObjectKind::Secret)?;
    if view
        .entries(&secret)
        .map_err(|cause| invalid(SECRET, &cause))?
        .contains_key("tls.key")
    {
        let key = handler.add_secret(&secret, "tls.key", view.text(&secret, "tls.key")?);
        tls["client_cert"] = json!(view.text(&secret, "tls.crt")?);
        tls["client_key"] = json!(secret_reference(&key));
    }
    Ok(Some(tls))
}
