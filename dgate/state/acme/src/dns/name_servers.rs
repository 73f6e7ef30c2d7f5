//! Follows the CNAME records of a DNS-01 challenge and waits for its TXT record to propagate.
//!
//! The zone's authoritative name servers are queried directly, because resolvers cache negative
//! responses for minutes. The resolvers are the fallback if a firewall blocks direct queries.

use super::LOG_TARGET;
use super::query::lookup;
use futures_util::future::join_all;
use hickory_resolver::proto::rr::{Name, RData, RecordType};
use hickory_resolver::system_conf::read_system_conf;
use std::collections::HashMap;
use std::net::SocketAddr;
use std::time::Duration;

const PORT: u16 = 53;
const MAX_ALIASES: usize = 8;
/// The maximum number of name servers queried per zone.
const MAX_SERVERS: usize = 8;
/// The maximum number of IP addresses queried per name server.
const MAX_ADDRESSES: usize = 4;
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A label that should not exist in any zone, used to detect wildcard records.
const UNUSED_LABEL: &str = "_dgate-unused-name";

/// The servers that responded, each with the TTL of the expected record if it serves that record.
type PropagationStatus = HashMap<SocketAddr, Option<Duration>>;

/// A DNS client that uses a fixed list of resolvers.
pub(super) struct PublicDns {
    resolvers: Vec<SocketAddr>,
}

impl PublicDns {
    /// Creates a client. An empty list selects the system resolvers.
    pub(super) fn new(resolvers: &[SocketAddr]) -> Self {
        let mut resolvers = resolvers.to_vec();
        if resolvers.is_empty()
            && let Ok((system, _)) = read_system_conf()
        {
            let servers = system.name_servers().iter();
            resolvers.extend(servers.map(|server| SocketAddr::new(server.ip, PORT)));
        }
        Self { resolvers }
    }

    /// Follows a CNAME chain and returns the final name, with a trailing dot.
    pub(super) async fn follow_aliases(&self, start: &str) -> Result<String, String> {
        let mut name = Name::from_ascii(start).map_err(|error| format!("{start}: {error}"))?;
        for _ in 0..=MAX_ALIASES {
            let Some(target) = self.explicit_alias(&name).await else {
                return Ok(name.to_ascii());
            };
            // Providers embed the name in URLs and XML without escaping.
            let is_label_byte =
                |byte: &u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
            if !target.iter().flatten().all(is_label_byte) {
                return Err(format!(
                    "the CNAME of {name} is not a host name: correct or remove it"
                ));
            }
            name = target.to_lowercase();
        }
        Err(format!(
            "{start} has more than {MAX_ALIASES} CNAME records in a row: check them for a loop"
        ))
    }

    /// Returns the CNAME target, unless it comes from a wildcard record. Wildcards are meant for
    /// websites, and the new TXT record will override them.
    async fn explicit_alias(&self, name: &Name) -> Option<Name> {
        let target = self.alias(name).await?;
        let sibling = name.base_name().prepend_label(UNUSED_LABEL).ok()?;
        if self.alias(&sibling).await.as_ref() == Some(&target) {
            return None;
        }
        Some(target)
    }

    async fn alias(&self, name: &Name) -> Option<Name> {
        let Some(records) = self.resolve(name, RecordType::CNAME).await else {
            tracing::warn!(target: LOG_TARGET, %name, "no resolver responds, so a CNAME is not followed: set `dns_hook.resolvers`");
            return None;
        };
        records.into_iter().find_map(|data| match data {
            RData::CNAME(target) => Some(target.0),
            _ => None,
        })
    }

    /// Waits until every responding server serves `value`, and returns the longest TTL. The caller
    /// must apply a timeout.
    pub(super) async fn wait_for(&self, name: &str, value: &str) -> Option<Duration> {
        let name = Name::from_ascii(name).ok()?;
        let mut answers = self.first_answers(&name, value).await;
        loop {
            let pending_servers = answers.iter().filter(|(_, ttl)| ttl.is_none());
            let pending_servers: Vec<_> = pending_servers.map(|(server, _)| *server).collect();
            if pending_servers.is_empty() {
                return answers.into_values().flatten().max();
            }
            tokio::time::sleep(POLL_INTERVAL).await;
            answers.extend(query_txt_value(&pending_servers, &name, value).await);
        }
    }

    /// Repeats the query until at least one server responds.
    async fn first_answers(&self, name: &Name, value: &str) -> PropagationStatus {
        loop {
            let mut answers = query_txt_value(&self.name_servers(name).await, name, value).await;
            if answers.is_empty() {
                answers = query_txt_value(&self.resolvers, name, value).await;
            }
            if !answers.is_empty() {
                return answers;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns the name server addresses of the closest enclosing zone. Top-level domains are
    /// skipped because they hold no challenge records.
    async fn name_servers(&self, name: &Name) -> Vec<SocketAddr> {
        let mut zone = name.clone();
        while zone.num_labels() > 1 {
            let records = self
                .resolve(&zone, RecordType::NS)
                .await
                .unwrap_or_default();
            let hosts = records.iter().filter_map(|data| match data {
                RData::NS(host) => Some(&host.0),
                _ => None,
            });
            let found = join_all(hosts.take(MAX_SERVERS).map(|host| self.addresses(host))).await;
            if !found.is_empty() {
                return found.concat();
            }
            zone = zone.base_name();
        }
        Vec::new()
    }

    async fn addresses(&self, host: &Name) -> Vec<SocketAddr> {
        let mut addresses = Vec::new();
        for kind in [RecordType::A, RecordType::AAAA] {
            let records = self.resolve(host, kind).await.unwrap_or_default();
            let found = records.iter().filter_map(RData::ip_addr);
            addresses.extend(found.map(|address| SocketAddr::new(address, PORT)));
        }
        addresses.truncate(MAX_ADDRESSES);
        addresses
    }

    /// Returns the records from the first resolver that responds.
    async fn resolve(&self, name: &Name, kind: RecordType) -> Option<Vec<RData>> {
        for &resolver in &self.resolvers {
            if let Some(records) = lookup(resolver, name, kind).await {
                return Some(records.into_iter().map(|record| record.data).collect());
            }
        }
        None
    }
}

async fn query_txt_value(servers: &[SocketAddr], name: &Name, value: &str) -> PropagationStatus {
    let is_value = |data: &RData| matches!(data, RData::TXT(text) if text.txt_data.concat() == value.as_bytes());
    let answers = servers.iter().map(|&server| async move {
        let records = lookup(server, name, RecordType::TXT).await?;
        let found = records.iter().find(|record| is_value(&record.data));
        let ttl = found.map(|record| Duration::from_secs(record.ttl.into()));
        Some((server, ttl))
    });
    join_all(answers).await.into_iter().flatten().collect()
}
