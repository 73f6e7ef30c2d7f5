//! The flags of `dgate-controller kubernetes`.

use super::objects::{ObjectKey, ObjectKind, is_name};
use super::settings::{ALL_NAMESPACES, Settings};
use super::watch::Scope;
use crate::options::Options;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::num::NonZeroU16;
use std::ops::RangeInclusive;
use std::path::PathBuf;

#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// Path to a kubeconfig file. Defaults to KUBECONFIG, ~/.kube/config, or the pod's service
    /// account
    #[arg(long, value_name = "FILE")]
    pub(super) kubeconfig: Option<PathBuf>,
    /// Map a Gateway port to a listener port, such as 80=8080; an Ingress uses 80 and 443. Can be
    /// repeated. By default, both ports are the same
    #[arg(long = "port", value_name = "PORT=LISTENER", value_parser = parse_port)]
    ports: Vec<PortMapping>,
    /// Service whose address is published in resource statuses
    #[arg(long, value_name = "NAMESPACE/NAME", value_parser = parse_service)]
    publish_service: Option<ObjectKey>,
    /// IP addresses or hostnames to publish in resource statuses
    #[arg(long, value_name = "ADDRESS,…", value_delimiter = ',', value_parser = parse_address, conflicts_with = "publish_service")]
    publish_address: Vec<String>,
    /// Give each Gateway its own Service and address, reserving the listener ports in this range,
    /// such as 12000-12095
    #[arg(long, value_name = "FIRST-LAST", value_parser = parse_range, requires = "publish_service", conflicts_with = "publish_address")]
    gateway_ports: Option<RangeInclusive<u16>>,
    /// Watch only these namespaces
    #[arg(long, value_name = "NAME,…", value_delimiter = ',', value_parser = parse_name)]
    namespaces: Vec<String>,
    /// Serve only these IngressClasses and GatewayClasses. By default, all that name this
    /// controller. An Ingress class that is named here keeps working without its IngressClass
    #[arg(long, value_name = "NAME,…", value_delimiter = ',', value_parser = parse_name)]
    classes: Vec<String>,
    /// The namespaces that may use a Filter, or * for all. By default, none
    #[arg(long, value_name = "NAME,…", value_delimiter = ',', value_parser = parse_extension)]
    extensions: Vec<String>,
    /// Translate these manifests without a cluster, and exit with 1 if a Filter is invalid or a
    /// route would fail. Use - for standard input
    #[arg(long, value_name = "FILE|DIR", num_args = 1.., conflicts_with_all = ["once", "print"])]
    pub(super) check: Vec<PathBuf>,
    /// The gateway binary that --check runs. By default, dgate beside this program or on the PATH
    #[arg(long, value_name = "FILE", requires = "check")]
    pub(super) dgate: Option<PathBuf>,
    /// Also serve the IngressClasses of ingress-nginx
    #[arg(long)]
    pub(super) ingress_nginx: bool,
    /// The ingress-nginx ConfigMap whose restrictions --print reports. By default, ConfigMaps are
    /// found by the ingress-nginx chart's labels
    #[arg(long, value_name = "NAMESPACE/NAME", value_parser = parse_config_map, requires = "ingress_nginx")]
    pub(super) nginx_configmap: Option<ObjectKey>,
    /// The settings of that ConfigMap that you have moved to DGate. --print exits with 1 for any
    /// other setting that restricts access
    #[arg(
        long,
        value_name = "SETTING,…",
        value_delimiter = ',',
        requires = "ingress_nginx"
    )]
    pub(super) nginx_moved: Vec<String>,
    /// Do not send Strict-Transport-Security for ingress-nginx classes
    #[arg(long)]
    no_hsts: bool,
    /// Serve routes without writing any status, event, Lease or Service, for testing alongside
    /// another controller
    #[arg(long)]
    pub(super) no_status: bool,
    /// Leader election Lease in the pod's namespace. Only the leader writes statuses
    #[arg(long, value_name = "NAME", default_value = "dgate-controller", value_parser = parse_name)]
    pub(super) lease: String,
    #[command(flatten)]
    pub(crate) options: Options,
}

#[derive(Clone)]
struct PortMapping {
    public: u16,
    listener: u16,
}

impl Arguments {
    pub(crate) fn runs_once(&self) -> bool {
        self.options.runs_once() || !self.check.is_empty()
    }

    pub(super) fn settings(&self) -> Result<Settings, String> {
        let mut ports = BTreeMap::new();
        for &PortMapping { public, listener } in &self.ports {
            let is_taken = ports.values().any(|taken| *taken == listener);
            if ports.insert(public, listener).is_some() || is_taken {
                return Err(format!(
                    "--port {public}={listener}: each port and each listener can be named only once"
                ));
            }
        }
        let ingress_ports = [80, 443].iter().filter(|port| !ports.contains_key(*port));
        if let Some(range) = &self.gateway_ports
            && let Some(listener) = ports
                .values()
                .chain(ingress_ports)
                .find(|port| range.contains(*port))
        {
            return Err(format!(
                "--gateway-ports includes the listener {listener}, which serves the shared address: choose another range"
            ));
        }
        Ok(Settings {
            ports,
            listeners: None,
            namespaces: self.namespaces.clone(),
            classes: self.classes.clone(),
            extensions: self.extensions.clone(),
            is_offline: !self.check.is_empty(),
            confirms_changes: self.check.is_empty() && !self.options.print,
            serves_nginx_classes: self.ingress_nginx,
            omits_hsts: self.no_hsts,
            is_read_only: self.no_status,
            release_service: self.publish_service.clone(),
            addresses: self.publish_address.clone(),
            spare_ports: self.gateway_ports.clone(),
        })
    }

    /// The watches that the controller needs.
    pub(super) fn scopes(&self) -> Vec<Scope> {
        let mut scopes = Vec::new();
        for kind in ObjectKind::ALL {
            if !kind.is_namespaced() || self.namespaces.is_empty() {
                scopes.push(Scope {
                    kind,
                    namespace: None,
                });
                continue;
            }
            let published = self.publish_service.iter().filter(|key| key.kind == kind);
            let namespaces: BTreeSet<_> = self
                .namespaces
                .iter()
                .chain(published.map(|key| &key.namespace))
                .collect();
            let namespaces = namespaces.into_iter().cloned().map(Some);
            scopes.extend(namespaces.map(|namespace| Scope { kind, namespace }));
        }
        scopes
    }
}

fn parse_port(text: &str) -> Result<PortMapping, &'static str> {
    let advice = "specify the Kubernetes port and the gateway port, such as 80=8080";
    let (public, listener) = text.split_once('=').ok_or(advice)?;
    let parse = |port: &str| port.parse().map(NonZeroU16::get).map_err(|_| advice);
    Ok(PortMapping {
        public: parse(public)?,
        listener: parse(listener)?,
    })
}

fn parse_range(text: &str) -> Result<RangeInclusive<u16>, &'static str> {
    let advice = "write the first and the last port, such as 12000-12095";
    let (first, last) = text.split_once('-').ok_or(advice)?;
    match (first.parse(), last.parse()) {
        (Ok(first), Ok(last)) if 0 < first && first <= last => Ok(first..=last),
        _ => Err(advice),
    }
}

fn parse_service(text: &str) -> Result<ObjectKey, &'static str> {
    parse_key(ObjectKind::Service, text)
}

fn parse_config_map(text: &str) -> Result<ObjectKey, &'static str> {
    parse_key(ObjectKind::ConfigMap, text)
}

fn parse_key(kind: ObjectKind, text: &str) -> Result<ObjectKey, &'static str> {
    let (namespace, name) = text
        .split_once('/')
        .ok_or("write the namespace and the name, such as dgate/dgate")?;
    Ok(ObjectKey::new(
        kind,
        &parse_name(namespace)?,
        &parse_name(name)?,
    ))
}

fn parse_name(text: &str) -> Result<String, &'static str> {
    let name = text.trim();
    if !is_name(name) {
        return Err("a Kubernetes name may contain only lowercase letters, digits, `-` and `.`");
    }
    Ok(name.to_owned())
}

fn parse_extension(text: &str) -> Result<String, &'static str> {
    if text.trim() == ALL_NAMESPACES {
        return Ok(ALL_NAMESPACES.to_owned());
    }
    parse_name(text)
}

fn parse_address(text: &str) -> Result<String, &'static str> {
    if let Ok(ip) = text.trim().parse::<IpAddr>() {
        return Ok(ip.to_string());
    }
    parse_name(text).map_err(|_| "write an IP address or a host name, without a port")
}
