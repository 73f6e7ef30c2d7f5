//! Performs address, TXT and SRV lookups.
//!
//! Addresses are looked up in the same order as `getaddrinfo`: the hosts file, then DNS with the
//! search domains, then other system sources such as mDNS.

use super::files::{DnsConfig, SystemConfig};
use super::{Family, RETRY_DELAY, Records, servers};
use crate::body::BoxError;
use crate::upstream::srv::SrvRecord;
use futures_util::stream::{FuturesUnordered, StreamExt};
use hickory_resolver::lookup::Lookup;
use hickory_resolver::net::{DnsError, NetError};
use hickory_resolver::proto::ProtoError;
use hickory_resolver::proto::op::{Query, ResponseCode};
use hickory_resolver::proto::rr::{Name, RData, Record, RecordType};
use std::collections::HashMap;
use std::net::IpAddr;
use std::time::Duration;
use tokio::time::Instant;

/// The TTL for entries in the hosts file.
const HOSTS_FILE_TTL: Duration = Duration::from_secs(60);
/// How long to wait for the AAAA response after the A query returns NXDOMAIN.
const NXDOMAIN_GRACE_PERIOD: Duration = Duration::from_secs(1);
/// Maximum number of CNAME records between an SRV name and its records.
const MAX_ALIASES: usize = 8;

/// Resolves `host` and stores the results in the cache `entry` as they arrive.
pub(super) async fn look_up(system_config: &SystemConfig, host: &str, entry: &super::CacheEntry) {
    let parsed = parse(host);
    if let Ok(parsed) = &parsed
        && let Some(records) = look_up_in_hosts_file(system_config, parsed)
    {
        entry.discard_dns_addresses();
        return entry.complete_lookup(records);
    }
    let mut last = [Records::Empty, Records::Empty];
    match (&system_config.dns, parsed) {
        (Ok(dns), Ok(parsed)) => {
            for candidate in candidates(dns, &parsed) {
                let records = query_addresses(dns, &candidate, entry).await;
                let found = records.iter().any(|h| matches!(h, Records::Addresses(..)));
                let failed = records.iter().any(|h| matches!(h, Records::Failed(_)));
                // If the name that gave the addresses fails, prefer them to addresses from a later
                // search domain. Other search domains may fail permanently.
                if found || (entry.has_source(&candidate) && entry.keeps_addresses(&records)) {
                    return entry.complete_lookup(records);
                }
                if failed {
                    last = records;
                }
            }
            entry.discard_dns_addresses();
        }
        (Err(reason), _) => last = [Records::Failed(reason.clone()), Records::Empty],
        (_, Err(error)) => last = [Records::Failed(error.to_string()), Records::Empty],
    }
    let others = if system_config.has_other_sources || system_config.dns.is_err() {
        look_up_with_getaddrinfo(host).await
    } else {
        None
    };
    if others.is_some() {
        entry.discard_dns_addresses();
    }
    entry.complete_lookup(others.unwrap_or(last));
}

/// Looks up the TXT records of a fully qualified name.
pub(super) async fn txt(
    system_config: &SystemConfig,
    host: &str,
) -> Result<Vec<Vec<String>>, BoxError> {
    let name = parse(host)?;
    let dns = system_config.dns.as_ref().map_err(String::clone)?;
    let answer = match servers::query_records(&dns.servers, &name, RecordType::TXT).await {
        Ok(answer) => answer,
        Err(NetError::Dns(DnsError::NoRecordsFound(_))) => return Ok(Vec::new()),
        Err(error) => return Err(reason(&error).into()),
    };
    let mut records: Vec<Vec<String>> = Vec::new();
    for record in answer.answers() {
        if let RData::TXT(txt) = &record.data {
            let strings = txt.txt_data.iter();
            records.push(
                strings
                    .map(|bytes| String::from_utf8_lossy(bytes).into_owned())
                    .collect(),
            );
        }
    }
    Ok(records)
}

/// Looks up a name's SRV records, applying the search domains. Returns no records for a name in the
/// hosts file.
pub(super) async fn srv(
    system_config: &SystemConfig,
    host: &str,
) -> Result<Vec<SrvRecord>, BoxError> {
    let name = parse(host)?;
    if look_up_in_hosts_file(system_config, &name).is_some() {
        return Ok(Vec::new());
    }
    let dns = system_config.dns.as_ref().map_err(String::clone)?;
    let mut failure = None;
    for candidate in candidates(dns, &name) {
        match srv_following_cnames(dns, candidate).await {
            Ok(records) if records.is_empty() => {}
            Ok(records) => return Ok(records),
            Err(reason) => failure = Some(reason),
        }
    }
    failure.map_or(Ok(Vec::new()), |reason| Err(reason.into()))
}

/// Looks up the SRV records of a fully qualified name, following CNAMEs. A recursive server returns
/// the CNAME chain together with the records. Other servers return only the CNAME, which requires
/// another query.
async fn srv_following_cnames(dns: &DnsConfig, mut name: Name) -> Result<Vec<SrvRecord>, String> {
    let mut aliases = 0;
    let mut max_ttl = u32::MAX;
    loop {
        let answer = match servers::query_records(&dns.servers, &name, RecordType::SRV).await {
            Ok(answer) => answer,
            Err(NetError::Dns(DnsError::NoRecordsFound(_))) => return Ok(Vec::new()),
            Err(error) => return Err(reason(&error)),
        };
        let aliases_before = aliases;
        while let Some((target, ttl)) = alias_target(&answer, &name) {
            aliases += 1;
            if aliases > MAX_ALIASES {
                return Err(format!(
                    "the name resolves through more than {MAX_ALIASES} aliases: check its CNAME records for a loop"
                ));
            }
            name = target.clone();
            max_ttl = max_ttl.min(ttl);
        }
        let records = srv_records(&answer, &name, max_ttl);
        if !records.is_empty() || aliases == aliases_before {
            return Ok(records);
        }
    }
}

/// Returns the target and TTL of the name's CNAME record.
fn alias_target<'a>(answer: &'a Lookup, name: &Name) -> Option<(&'a Name, u32)> {
    answer
        .answers()
        .iter()
        .find_map(|record| match &record.data {
            RData::CNAME(target) if record.name == *name => Some((&target.0, record.ttl)),
            _ => None,
        })
}

/// Formats a query error, replacing hickory's vague "no connections available".
fn reason(error: &NetError) -> String {
    match error {
        NetError::NoConnections => {
            "no DNS server can be reached: check the network and the name servers".to_owned()
        }
        other => other.to_string(),
    }
}

/// Extracts a name's SRV records from a response, with any IP addresses from the additional
/// section.
fn srv_records(answer: &Lookup, name: &Name, max_ttl: u32) -> Vec<SrvRecord> {
    let mut additional_records: HashMap<&Name, Vec<&Record>> = HashMap::new();
    for additional in answer.additionals() {
        if additional.data.ip_addr().is_some() {
            additional_records
                .entry(&additional.name)
                .or_default()
                .push(additional);
        }
    }
    let read = |record: &Record| {
        let RData::SRV(srv) = &record.data else {
            return None;
        };
        let additional_records = additional_records
            .get(&srv.target)
            .map_or(&[][..], Vec::as_slice);
        let seconds = additional_records
            .iter()
            .map(|r| r.ttl)
            .fold(record.ttl, u32::min);
        Some(SrvRecord {
            priority: srv.priority,
            weight: srv.weight,
            port: srv.port,
            host: srv.target.to_ascii().to_ascii_lowercase(),
            addresses: additional_records
                .iter()
                .filter_map(|r| r.data.ip_addr())
                .collect(),
            ttl: Duration::from_secs(seconds.min(max_ttl).into()),
        })
    };
    let matching_records = answer
        .answers()
        .iter()
        .filter(|record| record.name == *name);
    matching_records.filter_map(read).collect()
}

/// Parses a host name, allowing underscores because container names use them.
fn parse(host: &str) -> Result<Name, ProtoError> {
    Name::from_str_relaxed(host)
}

impl Records {
    fn new(addresses: Vec<IpAddr>, ttl: Duration) -> Self {
        if addresses.is_empty() {
            Self::Empty
        } else {
            Self::Addresses(addresses, ttl)
        }
    }
}

/// Looks up a name in the hosts file. An entry for either address family overrides DNS for both.
fn look_up_in_hosts_file(system_config: &SystemConfig, name: &Name) -> Option<[Records; 2]> {
    let find = |kind| {
        let query = Query::query(name.clone(), kind);
        let lines = system_config.hosts.lookup_static_host(&query);
        let lines = lines.iter().flat_map(|lines| lines.answers());
        let addresses = lines.filter_map(|line| line.data.ip_addr());
        Records::new(addresses.collect(), HOSTS_FILE_TTL)
    };
    let records = [RecordType::A, RecordType::AAAA].map(find);
    (records != [Records::Empty, Records::Empty]).then_some(records)
}

/// Returns the fully qualified names to try, in the order specified by resolv.conf(5).
fn candidates(dns: &DnsConfig, name: &Name) -> Vec<Name> {
    let mut fqdn = name.clone();
    fqdn.set_fqdn(true);
    if name.is_fqdn() {
        return vec![fqdn];
    }
    let domains = dns.search.iter();
    let mut all: Vec<_> = domains
        .filter_map(|domain| name.clone().append_domain(domain).ok())
        .collect();
    let dots = usize::from(name.num_labels()).saturating_sub(1);
    if dots >= dns.ndots || name.is_localhost() {
        all.insert(0, fqdn);
    } else {
        all.push(fqdn);
    }
    all
}

/// Queries the A and AAAA records of a fully qualified name concurrently.
async fn query_addresses(dns: &DnsConfig, fqdn: &Name, entry: &super::CacheEntry) -> [Records; 2] {
    let query = async |family: Family| {
        let kind = match family {
            Family::V4 => RecordType::A,
            Family::V6 => RecordType::AAAA,
        };
        (
            family,
            servers::query_records(&dns.servers, fqdn, kind).await,
        )
    };
    let mut pending: FuturesUnordered<_> =
        [Family::V4, Family::V6].map(query).into_iter().collect();
    let timed_out = || Records::Failed("DNS did not respond in time".to_owned());
    let mut records = [timed_out(), timed_out()];
    let mut end = Instant::now() + super::LOOKUP_TIMEOUT;
    while let Ok(Some((family, answer))) = tokio::time::timeout_at(end, pending.next()).await {
        records[family as usize] = match answer {
            Ok(answer) => {
                let answers = answer.answers().iter();
                let addresses: Vec<IpAddr> = answers.filter_map(|r| r.data.ip_addr()).collect();
                let now = std::time::Instant::now();
                let ttl = answer.valid_until().saturating_duration_since(now);
                if !addresses.is_empty() {
                    entry.add(fqdn, family, addresses.clone());
                }
                Records::new(addresses, ttl)
            }
            Err(NetError::Dns(DnsError::NoRecordsFound(none))) => {
                // Some servers return NXDOMAIN only for IPv6.
                if none.response_code == ResponseCode::NXDomain && matches!(family, Family::V4) {
                    end = end.min(Instant::now() + NXDOMAIN_GRACE_PERIOD);
                }
                Records::Empty
            }
            Err(error) => Records::Failed(reason(&error)),
        };
    }
    records
}

/// Falls back to `getaddrinfo`, which may use sources besides the hosts file and DNS.
async fn look_up_with_getaddrinfo(host: &str) -> Option<[Records; 2]> {
    let found = tokio::net::lookup_host((host, 0)).await.ok()?;
    let (v4, v6): (Vec<_>, Vec<_>) = found.map(|at| at.ip()).partition(IpAddr::is_ipv4);
    let records = |mut addresses: Vec<IpAddr>| {
        addresses.dedup();
        Records::new(addresses, 2 * RETRY_DELAY)
    };
    Some([records(v4), records(v6)]).filter(|both| *both != [Records::Empty, Records::Empty])
}

#[cfg(test)]
mod tests {
    use super::super::CacheEntry;
    use super::*;
    use parking_lot::Mutex;
    use std::sync::Arc;
    use tokio::net::UdpSocket;

    /// A name server's response for one name.
    #[derive(Clone, Copy, Debug)]
    enum Reply {
        /// The address `10.0.0.N`.
        Address(u8),
        ServFail,
        NxDomain,
    }

    /// Responds for `api.one`, `api.two` and all other names with the three `replies`.
    async fn serve_dns(socket: UdpSocket, replies: Arc<Mutex<[Reply; 3]>>) {
        const HEADER: usize = 12;
        let mut query = [0; 512];
        while let Ok((_, client)) = socket.recv_from(&mut query).await {
            let name = query[HEADER..].split(|byte| *byte == 0).next().unwrap();
            let index = match name {
                b"\x03api\x03one" => 0,
                b"\x03api\x03two" => 1,
                _ => 2,
            };
            // The name is followed by its terminator, the type and the class.
            let mut response = query[..HEADER + name.len() + 5].to_vec();
            let is_ipv4_query = response.ends_with(&[0, 1, 0, 1]);
            response[2..HEADER].copy_from_slice(&[0x81, 0x80, 0, 1, 0, 0, 0, 0, 0, 0]);
            let reply = replies.lock()[index];
            match reply {
                Reply::Address(host) if is_ipv4_query => {
                    response[7] = 1;
                    response.extend([0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 1, 0, 4, 10, 0, 0, host]);
                }
                Reply::Address(_) => {}
                Reply::ServFail => response[3] |= 2,
                Reply::NxDomain => response[3] |= 3,
            }
            socket.send_to(&response, client).await.unwrap();
        }
    }

    #[tokio::test]
    async fn keeps_stale_addresses_only_if_the_name_that_gave_them_fails() {
        use Reply::{Address, NxDomain, ServFail};
        let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let mut dns = DnsConfig::with_servers(&[socket.local_addr().unwrap()]).unwrap();
        dns.search = vec![parse("one.").unwrap(), parse("two.").unwrap()];
        dns.ndots = 5;
        let system_config = SystemConfig {
            hosts: hickory_resolver::Hosts::default(),
            dns: Ok(dns),
            has_other_sources: false,
        };
        let replies = Arc::new(Mutex::new([NxDomain; 3]));
        tokio::spawn(serve_dns(socket, replies.clone()));

        let entry = CacheEntry::default();
        for (step, host, is_stale) in [
            ([ServFail, Address(1), Address(9)], Some(1), false),
            ([ServFail, Address(2), Address(9)], Some(2), false),
            ([NxDomain, ServFail, Address(9)], Some(2), true),
            ([ServFail, ServFail, ServFail], Some(2), true),
            ([ServFail, NxDomain, Address(9)], Some(9), false),
            ([ServFail, NxDomain, NxDomain], None, false),
        ] {
            *replies.lock() = step;
            look_up(&system_config, "api", &entry).await;
            let expected = host.map(|host: u8| IpAddr::from([10, 0, 0, host]));
            let state = entry.state.lock();
            assert_eq!(state.cached.concat(), expected.as_slice(), "{step:?}");
            assert_eq!(state.is_stale, is_stale, "{step:?}");
        }
    }

    #[test]
    fn accepts_underscores_in_names() {
        for host in ["shop_web_1", "my_host.test"] {
            assert_eq!(parse(host).expect("a valid name").to_ascii(), host);
        }
    }
}
