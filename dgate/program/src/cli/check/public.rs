//! Settings that are valid, and dangerous for a gateway that the internet can reach.

use dgate_model::config::{Config, Diagnostic, Limit, Node, PluginUse, join};
use dgate_model::resource::{Spec, read_bundle};
use ipnet::IpNet;

/// Warnings about a configuration file. `places` is its tree, `resources` the bundle in it.
pub(super) fn of_config(
    config: &Config,
    places: &Node,
    resources: Option<&Node>,
) -> Vec<Diagnostic> {
    let specs = resources.and_then(|bundle| read_bundle(bundle).ok());
    let specs = specs.unwrap_or_default();
    let mut found = of_proxy(config, &specs);
    found.extend(of_plugins(&config.proxy.plugins, "/proxy"));
    for (spec, pointer) in &specs {
        found.extend(of_spec(spec, &format!("/resources{pointer}")));
    }
    placed(found, places)
}

/// Warnings about a bundle.
pub(super) fn of_bundle(bundle: &Node) -> Vec<Diagnostic> {
    let specs = read_bundle(bundle).unwrap_or_default();
    let found = specs
        .iter()
        .flat_map(|(spec, pointer)| of_spec(spec, pointer));
    placed(found.collect(), bundle)
}

/// A JSON pointer, and what to do about the setting there.
type Found = (String, String);

fn placed(found: Vec<Found>, places: &Node) -> Vec<Diagnostic> {
    let place = |(pointer, detail): &Found| places.diagnose(pointer, format!("warning: {detail}"));
    found.iter().map(place).collect()
}

fn of_proxy(config: &Config, specs: &[(Spec, String)]) -> Vec<Found> {
    let proxy = &config.proxy;
    let mut found = Vec::new();
    let mut say = |field: &str, detail: &str| {
        found.push((format!("/proxy/{field}"), detail.to_owned()));
    };
    for (name, networks) in [
        ("trusted_proxies", &proxy.trusted_proxies),
        ("proxy_protocol", &proxy.proxy_protocol),
    ] {
        if let Some(at) = everybody(networks) {
            let detail = format!(
                "`{name}` contains all addresses: every client can choose the address that `rate-limit`, \
                 `ip-restriction` and the logs see. List only the load balancers in front"
            );
            say(&format!("{name}{at}"), &detail);
        }
    }
    if proxy.expose_module_errors {
        say(
            "expose_module_errors",
            "`expose_module_errors` shows clients the errors of modules. Turn it off in production: the log has them",
        );
    }
    if let Some(tls) = &proxy.tls
        && tls.cert_file.is_none()
    {
        let has_cert = |spec: &Spec| matches!(spec, Spec::Domain(domain) if domain.cert.is_some());
        if tls.self_signed {
            say(
                "tls/self_signed",
                "`self_signed` creates a certificate that no client trusts. Set `cert_file` and `key_file`, or give \
                 the domains certificates",
            );
        } else if tls.acme.is_none() && !specs.iter().any(|(spec, _)| has_cert(spec)) {
            say(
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
            "idle connections, and clients that do not read, are never closed. Set a time, such as `75s`",
        ),
        (
            "max_connections",
            limits.max_connections == Limit::None,
            "clients can open connections until memory or file descriptors run out. Set a number, such as `65536`",
        ),
    ] {
        if unlimited {
            say(
                &format!("limits/{name}"),
                &format!("without `{name}`, {detail}"),
            );
        }
    }
    found
}

/// The place in the list of a network that contains all addresses of its family. It is empty if several do so together.
fn everybody(networks: &[IpNet]) -> Option<String> {
    let all = |net: &IpNet| net.prefix_len() == 0;
    match networks.iter().position(all) {
        Some(at) => Some(format!("/{at}")),
        None => IpNet::aggregate(&networks.to_vec())
            .iter()
            .any(all)
            .then(String::new),
    }
}

fn of_spec(spec: &Spec, pointer: &str) -> Vec<Found> {
    match spec {
        Spec::Service(service) => {
            let mut found = of_plugins(&service.plugins, pointer);
            if service.tls.as_ref().is_some_and(|tls| tls.skip_verify) {
                let detail = format!(
                    "service `{}` accepts any certificate of its upstream: others on the network can read and change \
                     the requests. Set `tls.ca_cert` instead of `skip_verify`",
                    service.name
                );
                found.push((format!("{pointer}/tls/skip_verify"), detail));
            }
            found
        }
        Spec::Namespace(namespace) => of_plugins(&namespace.plugins, pointer),
        Spec::Route(route) => of_plugins(&route.plugins, pointer),
        _ => Vec::new(),
    }
}

fn of_plugins(plugins: &[PluginUse], pointer: &str) -> Vec<Found> {
    let found = plugins.iter().enumerate().filter_map(|(at, usage)| {
        let (field, detail) = of_plugin(usage)?;
        let plugin = join(&join(pointer, "plugins"), &at.to_string());
        Some((format!("{plugin}/config/{field}"), detail))
    });
    found.collect()
}

#[cfg(feature = "plugins")]
fn of_plugin(usage: &PluginUse) -> Option<Found> {
    use dgate_plugin_cors::CorsConfig;
    use serde::Deserialize;

    if usage.name != "cors" {
        return None;
    }
    let config = CorsConfig::deserialize(&usage.config).ok()?;
    let open = config
        .allow_origins
        .iter()
        .position(|entry| CorsConfig::is_open(entry));
    let at = open.filter(|_| config.allow_credentials)?;
    let detail = format!(
        "`{}` with `allow_credentials` lets every website use your API with the cookies of its visitors. List your own \
         origins",
        config.allow_origins[at]
    );
    Some((format!("allow_origins/{at}"), detail))
}

#[cfg(not(feature = "plugins"))]
fn of_plugin(_: &PluginUse) -> Option<Found> {
    None
}
