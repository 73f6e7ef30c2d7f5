//! Route matching conditions other than the host, path and method.

use dgate_core::exchange::Client;
use dgate_core::networks::{Networks, parse_network};
use dgate_pattern::matcher::{Matcher, Matchers};
use std::net::IpAddr;
use std::sync::Arc;

/// A route's `headers`, `query`, `query_string`, `ports` and `clients` fields.
#[derive(Debug, Default)]
pub(crate) struct Conditions {
    pub(crate) matchers: Matchers,
    pub(crate) query_string: Option<Matcher>,
    pub(crate) audience: Arc<Audience>,
}

impl Conditions {
    /// Counts the conditions, with `ports` and `clients` counting as one each. For equal paths, the
    /// route with more conditions takes precedence.
    pub(crate) fn count(&self) -> usize {
        self.matchers.count()
            + usize::from(self.query_string.is_some())
            + usize::from(self.audience.has_ports())
            + usize::from(self.audience.has_clients())
    }

    /// Whether a query meets `query_string`. A missing query is empty.
    pub(crate) fn accepts_query_string(&self, query: Option<&str>) -> bool {
        let expected = self.query_string.as_ref();
        expected.is_none_or(|matcher| matcher.matches(query.unwrap_or_default()))
    }
}

/// The listener ports and client networks that a route matches. The default matches all.
#[derive(Debug, Default)]
pub struct Audience {
    /// Sorted.
    ports: Vec<u16>,
    networks: Networks,
    /// The networks as written.
    clients: Vec<String>,
}

impl Audience {
    /// Parses a route's `ports` and `clients`. An empty list matches everything.
    ///
    /// # Errors
    /// Returns the JSON pointer to the invalid item, and a message.
    pub fn parse(ports: &[u16], clients: &[String]) -> Result<Self, (String, String)> {
        // Port 0 is reserved for requests whose listener has no port.
        if let Some(index) = ports.iter().position(|port| *port == 0) {
            let message = "invalid port 0: expected a listener's port".to_owned();
            return Err((format!("/ports/{index}"), message));
        }
        let networks = Networks::parse(clients)
            .map_err(|(index, message)| (format!("/clients/{index}"), message))?;
        let mut ports = ports.to_vec();
        ports.sort_unstable();
        ports.dedup();
        Ok(Self {
            ports,
            networks,
            clients: clients.to_vec(),
        })
    }

    /// Matches all clients on one port.
    pub(crate) fn for_port(port: u16) -> Self {
        Self {
            ports: vec![port],
            ..Self::default()
        }
    }

    pub(crate) fn ports(&self) -> &[u16] {
        &self.ports
    }

    pub(crate) fn clients(&self) -> &[String] {
        &self.clients
    }

    pub(crate) fn has_ports(&self) -> bool {
        !self.ports.is_empty()
    }

    pub(crate) fn has_clients(&self) -> bool {
        !self.clients.is_empty()
    }

    pub(crate) fn includes(&self, client: &Client) -> bool {
        self.includes_port(client.listener_port) && self.includes_address(client.ip)
    }

    pub(crate) fn includes_port(&self, port: u16) -> bool {
        !self.has_ports() || self.ports.binary_search(&port).is_ok()
    }

    /// Returns whether a `clients` list restricts access: it is not empty and does not cover all of
    /// IPv4 or IPv6.
    pub(crate) fn is_allowlist(clients: &[String]) -> bool {
        !clients.is_empty()
            && Networks::parse(clients).is_ok_and(|all| !all.covers_address_family())
    }

    /// Returns whether `clients` is empty or covers all of IPv4 or IPv6.
    pub(crate) fn allows_any_client(&self) -> bool {
        !self.has_clients() || self.networks.covers_address_family()
    }

    /// Returns whether `clients` allows an IP address. An unknown address matches only an empty
    /// list.
    pub(crate) fn includes_address(&self, ip: Option<IpAddr>) -> bool {
        !self.has_clients() || ip.is_some_and(|ip| self.networks.contains(ip))
    }

    /// Returns the first `clients` entry that contains `ip`.
    pub(crate) fn network_of(&self, ip: IpAddr) -> Option<&String> {
        let has_address = |network| Networks::new([network]).contains(ip);
        let mut clients = self.clients.iter();
        clients.find(|text| parse_network(text).is_ok_and(has_address))
    }

    /// Whether both have the same kinds of conditions, and a request can meet both.
    pub(super) fn competes_with(&self, other: &Self) -> bool {
        if self.has_ports() != other.has_ports() || self.has_clients() != other.has_clients() {
            return false;
        }
        let is_shared = |port: &u16| other.includes_port(*port);
        let shares_port = !self.has_ports() || self.ports.iter().any(is_shared);
        shares_port && (!self.has_clients() || self.networks.overlaps(&other.networks))
    }
}

/// Formats ports for a message: `port 80` or `ports 80, 443`.
pub(crate) fn port_list(ports: &[u16]) -> String {
    let noun = if ports.len() == 1 { "port" } else { "ports" };
    let numbers: Vec<_> = ports.iter().map(u16::to_string).collect();
    format!("{noun} {}", numbers.join(", "))
}
