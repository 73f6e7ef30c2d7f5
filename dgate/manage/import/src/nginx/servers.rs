//! Parses the listeners and names of nginx `server` blocks, and orders them by nginx's host
//! precedence.

use super::expression::Expression;
use super::hosts::Host;
use super::pcre;
use super::scope::Scope;
use super::selection::Selection;
use super::selection_index::SelectionIndex;
use super::syntax::{Directive, directives_named};
use crate::draft::ImportWarning;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

pub(super) struct Listener {
    pub(super) address: SocketAddr,
    pub(super) has_tls: bool,
    is_default: bool,
}

pub(super) struct Server<'a> {
    pub(super) block: &'a Directive,
    pub(super) scope: Scope<'a>,
    pub(super) listeners: Vec<Listener>,
    pub(super) hosts: Vec<Host>,
    /// Warnings that apply to all of the server's routes.
    pub(super) warnings: Vec<ImportWarning>,
}

impl<'a> Server<'a> {
    pub(super) fn new(block: &'a Directive, http: &Scope<'a>) -> Result<Self, String> {
        let mut server = Self {
            block,
            scope: http.enter(block),
            listeners: Vec::new(),
            hosts: Vec::new(),
            warnings: Vec::new(),
        };
        server.read_listeners()?;
        for directive in directives_named(block.children(), "server_name") {
            for name in &directive.args {
                server.add_name(directive, name);
            }
        }
        Ok(server)
    }

    fn read_listeners(&mut self) -> Result<(), String> {
        let has_tls = self.scope.is_on("ssl");
        if self.block.child("listen").is_none() {
            self.listeners.push(Listener {
                address: (Ipv4Addr::UNSPECIFIED, 80).into(),
                has_tls,
                is_default: false,
            });
        }
        for listen in directives_named(self.block.children(), "listen") {
            if listen.arg(0).starts_with("unix:") {
                let text = "`listen` on a unix socket is omitted";
                self.warnings
                    .push(ImportWarning::note(&listen.source_pos, text));
                continue;
            }
            self.listeners.push(Listener {
                address: listen_address(listen)?,
                has_tls: has_tls || listen.has_arg("ssl") || listen.has_arg("quic"),
                is_default: listen.has_arg("default_server") || listen.has_arg("default"),
            });
        }
        Ok(())
    }

    fn add_name(&mut self, directive: &Directive, name: &str) {
        if name.eq_ignore_ascii_case("$hostname") {
            let text = "`$hostname` in `server_name` was replaced with this machine's host name: edit `hosts` if you deploy elsewhere";
            self.warnings
                .push(ImportWarning::note(&directive.source_pos, text));
            let system = rustix::system::uname();
            let machine = system.nodename().to_string_lossy();
            self.add_hosts(Host::from_server_name(&machine).unwrap_or_default());
            return;
        }
        // Templates use `$host` to mean "any host", which the default server already matches.
        if name == "$host" {
            return;
        }
        if name.contains('$') && !name.starts_with('~') {
            let text = "a name with a variable in `server_name` is omitted, because nginx takes it literally";
            self.warnings
                .push(ImportWarning::note(&directive.source_pos, text));
            return;
        }
        let hosts = Host::from_server_name(name);
        // Requests for an untranslatable name must not fall through to another server.
        let hosts = hosts.unwrap_or_else(|| {
            let text = "a `server_name` pattern cannot be translated";
            self.warnings
                .push(ImportWarning::blocking(&directive.source_pos, text));
            let superset_regex = name.strip_prefix('~').and_then(|regex| {
                Expression::from_source(&pcre::widened(regex))
                    .or_else(|| Expression::from_source("."))
            });
            vec![superset_regex.map_or(Host::Any, Host::Regex)]
        });
        self.add_hosts(hosts);
    }

    fn add_hosts(&mut self, hosts: Vec<Host>) {
        for host in hosts {
            if !self.hosts.contains(&host) {
                self.hosts.push(host);
            }
        }
    }

    /// Finds the named location, such as `location @app`.
    pub(super) fn named_location(&self, name: &str) -> Option<&'a Directive> {
        directives_named(self.block.children(), "location").find(|location| location.arg(0) == name)
    }

    /// The value of `$server_name`.
    pub(super) fn first_name(&self) -> &str {
        let name = self
            .block
            .child("server_name")
            .map_or("", |names| names.arg(0));
        name.trim_start_matches('.')
    }

    /// Returns the string from which resource names are derived.
    pub(super) fn label(&self) -> String {
        self.name().unwrap_or_else(|| "default".to_owned())
    }

    /// Returns the first host pattern that is not a regex.
    pub(super) fn name(&self) -> Option<String> {
        let mut names = self.hosts.iter().filter_map(|host| match host {
            Host::Exact(name) | Host::Suffix(name) | Host::Prefix(name) => Some(name.clone()),
            Host::Regex(_) | Host::Any => None,
        });
        names.next()
    }

    pub(super) fn ports(&self) -> BTreeSet<u16> {
        let listeners = self.listeners.iter();
        listeners.map(|listener| listener.address.port()).collect()
    }

    pub(super) fn requests_client_certificates(&self) -> bool {
        let has_tls = self.listeners.iter().any(|listener| listener.has_tls);
        has_tls && self.scope.active("ssl_verify_client").is_some()
    }

    /// Returns whether this server accepts connections to `address` or its IPv4/IPv6 counterpart.
    fn listens_on(&self, address: SocketAddr) -> bool {
        let mut bound_address = self.listeners.iter().map(|listener| listener.address);
        bound_address.any(|bound_address| {
            let both_are_local = bound_address.ip().is_loopback() && address.ip().is_loopback();
            // A wildcard listener does not receive addresses that another server binds explicitly.
            // Loopback is allowed anyway because it exposes the server to no new clients.
            let is_included = bound_address.ip().is_unspecified()
                && (address.ip().is_unspecified() || address.ip().is_loopback());
            let has_ip = is_included || bound_address.ip() == address.ip() || both_are_local;
            has_ip && bound_address.port() == address.port()
        })
    }
}

pub(super) fn listen_address(listen: &Directive) -> Result<SocketAddr, String> {
    let text = listen.arg(0).replace('*', "0.0.0.0");
    let text = text.replace("localhost", "127.0.0.1");
    let spellings = [format!("0.0.0.0:{text}"), format!("{text}:80"), text];
    let address = spellings.iter().find_map(|text| text.parse().ok());
    address.ok_or_else(|| {
        let source_pos = &listen.source_pos;
        format!("{source_pos}: `listen` needs a port, or an IP address with a port")
    })
}

/// Formats listen addresses for DGate, omitting addresses covered by a wildcard listener.
pub(super) fn format_addresses(addresses: &BTreeSet<SocketAddr>) -> Vec<String> {
    let is_included = |address: &SocketAddr| {
        addresses.iter().any(|wide| {
            let same_port_and_family =
                wide.port() == address.port() && wide.is_ipv4() == address.is_ipv4();
            same_port_and_family && wide != address && wide.ip().is_unspecified()
        })
    };
    let text = |address: &SocketAddr| match address.ip() {
        IpAddr::V4(Ipv4Addr::UNSPECIFIED) => format!(":{}", address.port()),
        _ => address.to_string(),
    };
    let distinct_addresses = addresses.iter().filter(|address| !is_included(address));
    distinct_addresses.map(text).collect()
}

/// Enables TLS for every server on a port where any server uses `ssl`, as nginx does.
pub(super) fn share_tls(servers: &mut [Server<'_>], tls_ports: &BTreeSet<u16>) {
    for listener in servers.iter_mut().flat_map(|server| &mut server.listeners) {
        listener.has_tls = tls_ports.contains(&listener.address.port());
    }
}

/// Makes a server fail closed if it listens on only some of its port's addresses. Routes match
/// ports but not local addresses, so the server would otherwise be exposed on all of them.
pub(super) fn deny_address_bound_servers(servers: &mut [Server<'_>]) {
    let listeners = servers.iter().flat_map(|server| &server.listeners);
    let addresses = BTreeSet::from_iter(listeners.map(|listener| listener.address));
    for server in servers {
        let ports = server.ports();
        let mut same_port_addresses = addresses
            .iter()
            .filter(|address| ports.contains(&address.port()));
        if same_port_addresses.any(|address| !server.listens_on(*address)) {
            let listen = server.block.child("listen").unwrap_or(server.block);
            let text = "`listen` binds this server to specific addresses on a shared port, which routes cannot express: use `clients` or another port";
            server
                .warnings
                .push(ImportWarning::blocking(&listen.source_pos, text));
        }
    }
}

/// Returns the index of the server that handles unknown hosts on a port.
pub(super) fn default_server(servers: &[Server<'_>], port: u16) -> Option<usize> {
    let first = |requires_default_flag: bool| {
        servers.iter().position(|server| {
            let mut listeners = server.listeners.iter();
            listeners
                .any(|on| on.address.port() == port && (on.is_default || !requires_default_flag))
        })
    };
    first(true).or_else(|| first(false))
}

/// The hosts and ports that a server handles, unless an earlier site matches them.
pub(super) struct Site {
    pub(super) server: usize,
    pub(super) selection: Selection,
}

/// Returns the sites in nginx's precedence order. A server is split into several sites only if that
/// order requires it.
pub(super) fn sites(servers: &[Server<'_>]) -> Vec<Site> {
    let mut names = one_site_per_name(servers);
    names.sort_by_key(|site| site.selection.hosts.first().map(Host::rank_in_nginx));
    let mut ascending_sites: Vec<Site> = Vec::new();
    let mut index = SelectionIndex::default();
    let mut top_site_by_server = BTreeMap::<_, usize>::new();
    for name in names.into_iter().rev() {
        let server = (name.server, name.selection.ports.clone());
        // Merge the name into the server's existing site, unless a higher-precedence site would
        // then shadow it.
        let merge_position = top_site_by_server
            .get(&server)
            .copied()
            .filter(|site_position| {
                let mut others = index.candidates(&name.selection).into_iter();
                !others.any(|other| {
                    other > *site_position
                        && ascending_sites[other].selection.overlaps(&name.selection)
                })
            });
        let position = merge_position.unwrap_or(ascending_sites.len());
        index.insert(position, &name.selection);
        top_site_by_server.insert(server, position);
        match ascending_sites.get_mut(position) {
            Some(site) => _ = site.selection.hosts.splice(..0, name.selection.hosts),
            None => ascending_sites.push(name),
        }
    }
    ascending_sites.reverse();
    ascending_sites
}

fn one_site_per_name(servers: &[Server<'_>]) -> Vec<Site> {
    let mut used_names = BTreeSet::new();
    let mut names = Vec::new();
    let mut add = |server: usize, host: &Host, mut ports: BTreeSet<u16>| {
        ports.retain(|port| used_names.insert((host.pattern(), *port)));
        if !ports.is_empty() {
            let selection = Selection::new(vec![host.clone()], ports);
            names.push(Site { server, selection });
        }
    };
    for (index, server) in servers.iter().enumerate() {
        for host in &server.hosts {
            add(index, host, server.ports());
        }
    }
    let mut defaults = BTreeMap::new();
    for (index, server) in servers.iter().enumerate() {
        // mTLS is configured per domain, so unknown hosts would reach this server without a client
        // certificate.
        if server.requests_client_certificates() && !server.hosts.is_empty() {
            continue;
        }
        let mut ports = server.ports();
        ports.retain(|port| {
            *defaults
                .entry(*port)
                .or_insert_with(|| default_server(servers, *port))
                == Some(index)
        });
        add(index, &Host::Any, ports);
    }
    names
}
