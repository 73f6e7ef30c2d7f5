//! `dgate check` warnings for settings that are valid but unsafe on an internet-facing gateway.

use dgate_model::config::{Config, Diagnostic, Limit, Node, PluginUse, join};
use dgate_model::resource::{Spec, read_bundle};
use ipnet::IpNet;

/// Returns the warnings for a configuration file. `tree` is the parsed file, and `resources` is its
/// embedded bundle.
pub(super) fn config_warnings(
    config: &Config,
    tree: &Node,
    resources: Option<&Node>,
) -> Vec<Diagnostic> {
    let specs = resources.and_then(|bundle| read_bundle(bundle).ok());
    let specs = specs.unwrap_or_default();
    let mut warnings = proxy_warnings(config, &specs);
    warnings.extend(plugin_list_warnings(&config.proxy.plugins, "/proxy"));
    for (spec, pointer) in &specs {
        warnings.extend(resource_warnings(spec, &format!("/resources{pointer}")));
    }
    with_positions(warnings, tree)
}

/// Warnings about a bundle.
pub(super) fn bundle_warnings(bundle: &Node) -> Vec<Diagnostic> {
    let specs = read_bundle(bundle).unwrap_or_default();
    let warnings = specs
        .iter()
        .flat_map(|(spec, pointer)| resource_warnings(spec, pointer));
    with_positions(warnings.collect(), bundle)
}

/// The JSON pointer of a setting, and the warning message.
type Warning = (String, String);

fn with_positions(warnings: Vec<Warning>, tree: &Node) -> Vec<Diagnostic> {
    warnings
        .iter()
        .map(|(pointer, detail)| tree.diagnose(pointer, format!("warning: {detail}")))
        .collect()
}

fn proxy_warnings(config: &Config, specs: &[(Spec, String)]) -> Vec<Warning> {
    let proxy = &config.proxy;
    let mut warnings = Vec::new();
    let mut warn = |field: &str, detail: &str| {
        warnings.push((format!("/proxy/{field}"), detail.to_owned()));
    };
    for (name, networks) in [
        ("trusted_proxies", &proxy.trusted_proxies),
        ("proxy_protocol", &proxy.proxy_protocol),
    ] {
        if let Some(at) = catch_all_pointer(networks) {
            let detail = format!(
                "`{name}` contains all addresses: every client can choose the address that `rate-limit`, \
                 `ip-restriction` and the logs see. List only your load balancers"
            );
            warn(&format!("{name}{at}"), &detail);
        }
    }
    if proxy.expose_module_errors {
        warn(
            "expose_module_errors",
            "`expose_module_errors` shows module errors to clients. Disable it in production, and read them in the log",
        );
    }
    if let Some(tls) = &proxy.tls
        && tls.cert_file.is_none()
    {
        let has_cert = |spec: &Spec| matches!(spec, Spec::Domain(domain) if domain.cert.is_some());
        if tls.self_signed {
            warn(
                "tls/self_signed",
                "`self_signed` creates a certificate that no client trusts. Set `cert_file` and `key_file`, or give \
                 the domains certificates",
            );
        } else if tls.acme.is_none() && !specs.iter().any(|(spec, _)| has_cert(spec)) {
            warn(
                "tls",
                "`proxy.tls` has no certificate, and no domain in this file has one: HTTPS connections fail. Set \
                 `acme: {}`, or `cert_file` and `key_file`, here or in a domain",
            );
        }
    }
    let limits = &proxy.limits;
    for (name, unlimited, detail) in [
        (
            "max_body",
            limits.max_body == Limit::None,
            "clients can send bodies of any size. Set a limit, and a higher `max_body` on the routes that need it",
        ),
        (
            "max_buffered_body",
            limits.max_buffered_body == Some(Limit::None),
            "large request bodies can fill the memory when a module or plugin reads them. Set a size, such as `10MiB`",
        ),
        (
            "header_timeout",
            limits.header_timeout == Limit::None,
            "a client that never finishes its request head keeps its connection open forever. Set a timeout, such as `60s`",
        ),
        (
            "idle_timeout",
            limits.idle_timeout == Limit::None,
            "idle connections, and clients that do not read, are never closed. Set a timeout, such as `75s`",
        ),
        (
            "max_connections",
            limits.max_connections == Limit::None,
            "clients can open connections until memory or file descriptors run out. Set a number, such as `65536`",
        ),
    ] {
        if unlimited {
            warn(
                &format!("limits/{name}"),
                &format!("without `{name}`, {detail}"),
            );
        }
    }
    warnings
}

/// Detects a list that covers all IPv4 or all IPv6 addresses. Returns the JSON pointer of the
/// catch-all network, or an empty pointer if only several networks combined cover the range.
fn catch_all_pointer(networks: &[IpNet]) -> Option<String> {
    let all = |net: &IpNet| net.prefix_len() == 0;
    match networks.iter().position(all) {
        Some(at) => Some(format!("/{at}")),
        None => IpNet::aggregate(&networks.to_vec())
            .iter()
            .any(all)
            .then(String::new),
    }
}

fn resource_warnings(spec: &Spec, pointer: &str) -> Vec<Warning> {
    match spec {
        Spec::Service(service) => {
            let mut warnings = plugin_list_warnings(&service.plugins, pointer);
            if service.tls.as_ref().is_some_and(|tls| tls.skip_verify) {
                let detail = format!(
                    "service `{}` accepts any certificate from its upstream: others on the network can read and change \
                     the requests. Set `tls.ca_cert` instead of `skip_verify`",
                    service.name
                );
                warnings.push((format!("{pointer}/tls/skip_verify"), detail));
            }
            warnings
        }
        Spec::Namespace(namespace) => plugin_list_warnings(&namespace.plugins, pointer),
        Spec::Route(route) => plugin_list_warnings(&route.plugins, pointer),
        _ => Vec::new(),
    }
}

fn plugin_list_warnings(plugins: &[PluginUse], pointer: &str) -> Vec<Warning> {
    let warnings = plugins.iter().enumerate().filter_map(|(at, usage)| {
        let (field, detail) = plugin_warning(usage)?;
        let plugin = join(&join(pointer, "plugins"), &at.to_string());
        Some((format!("{plugin}/config/{field}"), detail))
    });
    warnings.collect()
}

#[cfg(feature = "plugins")]
fn plugin_warning(usage: &PluginUse) -> Option<Warning> {
    use dgate_plugin_cors::CorsConfig;
    use serde::Deserialize;

    if usage.name != "cors" {
        return None;
    }
    let config = CorsConfig::deserialize(&usage.config).ok()?;
    if !config.allow_credentials {
        return None;
    }
    let at = config
        .allow_origins
        .iter()
        .position(|entry| CorsConfig::is_open(entry))?;
    let detail = format!(
        "`{}` with `allow_credentials` lets every website use your API with the cookies of its visitors. List your own \
         origins",
        config.allow_origins[at]
    );
    Some((format!("allow_origins/{at}"), detail))
}

#[cfg(not(feature = "plugins"))]
fn plugin_warning(_: &PluginUse) -> Option<Warning> {
    None
}
