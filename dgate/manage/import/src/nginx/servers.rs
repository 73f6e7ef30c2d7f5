//! Parses the listeners and names of nginx `server` blocks, and orders them by nginx's host
//! precedence.

use super::expression::Expression;
use super::hosts::Host;
use super::pcre;
use super::scope::Scope;
use super::selection::Selection;
use super::selection_index::SelectionIndex;
use super::syntax::{Directive, named};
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
        for directive in named(block.children(), "server_name") {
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
        for listen in named(self.block.children(), "listen") {
            if listen.arg(0).starts_with("unix:") {
                let text = "`listen` on a unix socket is left out";
                self.warnings
                    .push(ImportWarning::note(&listen.source_pos, text));
                continue;
            }
            self.listeners.push(Listener {
                address: address_of(listen)?,
                has_tls: has_tls || listen.has_arg("ssl") || listen.has_arg("quic"),
                is_default: listen.has_arg("default_server") || listen.has_arg("default"),
            });
        }
        Ok(())
    }

    fn add_name(&mut self, directive: &Directive, name: &str) {
        if name.eq_ignore_ascii_case("$hostname") {
            let text = "`$hostname` in `server_name` becomes the name of this machine: change `hosts` for another one";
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
            let text = "a name with a variable in `server_name` is left out, because nginx takes it literally";
            self.warnings
                .push(ImportWarning::note(&directive.source_pos, text));
            return;
        }
        let hosts = Host::from_server_name(name);
        // Requests for an untranslatable name must not fall through to another server.
        let hosts = hosts.unwrap_or_else(|| {
            let text = "a name of `server_name` has no translation";
            self.warnings
                .push(ImportWarning::blocking(&directive.source_pos, text));
            let wider = name.strip_prefix('~').and_then(|regex| {
                Expression::from_source(&pcre::widened(regex))
                    .or_else(|| Expression::from_source("."))
            });
            vec![wider.map_or(Host::Any, Host::Regex)]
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
        named(self.block.children(), "location").find(|location| location.arg(0) == name)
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
        let mut own = self.listeners.iter().map(|listener| listener.address);
        own.any(|own| {
            let both_are_local = own.ip().is_loopback() && address.ip().is_loopback();
            // A wildcard listener does not receive addresses that another server binds explicitly.
            // Loopback is allowed anyway because it exposes the server to no new clients.
            let is_included = own.ip().is_unspecified()
                && (address.ip().is_unspecified() || address.ip().is_loopback());
            let has_ip = is_included || own.ip() == address.ip() || both_are_local;
            has_ip && own.port() == address.port()
        })
    }
}

pub(super) fn address_of(listen: &Directive) -> Result<SocketAddr, String> {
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
            let is_alike = wide.port() == address.port() && wide.is_ipv4() == address.is_ipv4();
            is_alike && wide != address && wide.ip().is_unspecified()
        })
    };
    let text = |address: &SocketAddr| match address.ip() {
        IpAddr::V4(Ipv4Addr::UNSPECIFIED) => format!(":{}", address.port()),
        _ => address.to_string(),
    };
    let needed = addresses.iter().filter(|address| !is_included(address));
    needed.map(text).collect()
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
        let mut neighbours = addresses
            .iter()
            .filter(|address| ports.contains(&address.port()));
        if neighbours.any(|address| !server.listens_on(*address)) {
            let listen = server.block.child("listen").unwrap_or(server.block);
            let text = "`listen` gives this server only some of the addresses of its port: use `clients` or another port";
            server
                .warnings
                .push(ImportWarning::blocking(&listen.source_pos, text));
        }
    }
}

/// Returns the index of the server that handles unknown hosts on a port.
pub(super) fn default_server(servers: &[Server<'_>], port: u16) -> Option<usize> {
    let first = |must_be_marked: bool| {
        servers.iter().position(|server| {
            let mut listeners = server.listeners.iter();
            listeners.any(|on| on.address.port() == port && (on.is_default || !must_be_marked))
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
    let mut names = single_names(servers);
    names.sort_by_key(|site| site.selection.hosts.first().map(Host::rank_in_nginx));
    let mut weakest_first: Vec<Site> = Vec::new();
    let mut index = SelectionIndex::default();
    let mut strongest_of_server = BTreeMap::<_, usize>::new();
    for name in names.into_iter().rev() {
        let server = (name.server, name.selection.ports.clone());
        // Merge the name into the server's existing site, unless a higher-precedence site would
        // then shadow it.
        let joined = strongest_of_server.get(&server).copied().filter(|own| {
            let mut others = index.candidates(&name.selection).into_iter();
            !others.any(|other| {
                other > *own && weakest_first[other].selection.overlaps(&name.selection)
            })
        });
        let position = joined.unwrap_or(weakest_first.len());
        index.insert(position, &name.selection);
        strongest_of_server.insert(server, position);
        match weakest_first.get_mut(position) {
            Some(site) => _ = site.selection.hosts.splice(..0, name.selection.hosts),
            None => weakest_first.push(name),
        }
    }
    weakest_first.reverse();
    weakest_first
}

fn single_names(servers: &[Server<'_>]) -> Vec<Site> {
    let mut taken = BTreeSet::new();
    let mut names = Vec::new();
    let mut add = |server: usize, host: &Host, mut ports: BTreeSet<u16>| {
        ports.retain(|port| taken.insert((host.pattern(), *port)));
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
