//! Queries name servers in resolv.conf(5) order, as the C library does. The next server is queried
//! only if the previous one fails or does not respond. NXDOMAIN is a final result.
//!
//! Each server has its own resolver because hickory's pool is unsuitable: it queries two servers
//! concurrently and uses the faster response, although only the first server may know internal
//! names. It also stops at a SERVFAIL and shares one timeout among all servers.

use super::Family;
use futures_util::stream::{FuturesUnordered, StreamExt};
use hickory_resolver::config::{
    NameServerConfig, ProtocolConfig, ResolveHosts, ResolverConfig, ResolverOpts,
};
use hickory_resolver::lookup::Lookup;
use hickory_resolver::net::runtime::TokioRuntimeProvider;
use hickory_resolver::net::{DnsError, DnsHandle, NetError, RetryDnsHandle};
use hickory_resolver::proto::op::{DnsRequestOptions, Query};
use hickory_resolver::proto::rr::{Name, RecordType};
use hickory_resolver::{NameServerPool, PoolContext, TlsConfig, TokioResolver};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// How long to wait for a server before also querying the next one. The C library's five seconds
/// would exhaust the default `timeouts.connect`.
const NEXT_SERVER_DELAY: Duration = Duration::from_secs(2);
/// How long to wait for a usable response before also querying the same server over TCP.
const TCP_DELAY: Duration = Duration::from_secs(1);
/// How long an unresponsive server is queried last, so that it does not delay the query for every
/// search domain.
const DEMOTION_PERIOD: Duration = Duration::from_secs(5);
/// How long a server is exempt from demotion after it responds. One slow name must not divert all
/// other queries to a server that cannot resolve them.
const DEMOTION_GRACE_PERIOD: Duration = Duration::from_secs(15);

/// A name server.
pub(super) struct Server<R = Transports> {
    resolver: R,
    /// When the server last timed out, per address family, because some servers ignore only AAAA
    /// queries.
    last_timeout: Mutex<[Option<Instant>; 2]>,
    /// When the server last returned a final result, per address family.
    last_response: Mutex<[Option<Instant>; 2]>,
}

impl Server {
    /// `options` supplies `ndots`, `timeout`, `attempts` and `edns0` from resolv.conf.
    pub(super) fn new(server: NameServerConfig, options: &ResolverOpts) -> Result<Self, NetError> {
        let mut tcp = server.clone();
        tcp.connections
            .retain(|entry| matches!(entry.protocol, ProtocolConfig::Tcp));
        Ok(Self::with(Transports {
            primary: Transport::new(server, options)?,
            tcp: Transport::new(tcp, options)?,
        }))
    }
}

/// A name server's default transport and a TCP-only fallback.
#[derive(Clone)]
pub(super) struct Transports {
    primary: Transport,
    tcp: Transport,
}

impl Transports {
    async fn lookup(self, name: Name, kind: RecordType) -> Result<Lookup, NetError> {
        // Some servers truncate a response in the middle of a record. hickory ignores such a
        // datagram, including its truncation flag, and continues to wait.
        let over_tcp = async {
            tokio::time::sleep(TCP_DELAY).await;
            self.tcp.lookup(name.clone(), kind).await
        };
        tokio::select! {
            result = self.primary.lookup(name.clone(), kind) => result,
            Ok(lookup) = over_tcp => Ok(lookup),
        }
    }
}

/// The hickory clients for one name server and protocol configuration.
#[derive(Clone)]
struct Transport {
    resolver: TokioResolver,
    /// Used for SRV queries. After a CNAME, `resolver` mistakes an SRV target for the next alias
    /// and loses the records.
    direct: RetryDnsHandle<NameServerPool<TokioRuntimeProvider>>,
}

impl Transport {
    fn new(server: NameServerConfig, options: &ResolverOpts) -> Result<Self, NetError> {
        let resolver = Self::resolver(server.clone(), options)?;
        let options = resolver.options();
        let context = Arc::new(PoolContext::new(options.clone(), TlsConfig::new()?));
        let pool = NameServerPool::from_config([server], context, TokioRuntimeProvider::default());
        let direct = RetryDnsHandle::new(pool, options.attempts);
        Ok(Self { resolver, direct })
    }

    /// Sends a query. SRV responses are returned unprocessed, so the caller must follow CNAMEs.
    async fn lookup(&self, name: Name, kind: RecordType) -> Result<Lookup, NetError> {
        if kind != RecordType::SRV {
            return self.resolver.lookup(name, kind).await;
        }
        let mut options = DnsRequestOptions::default();
        options.use_edns = self.resolver.options().edns0;
        options.edns_payload_len = self.resolver.options().edns_payload_len;
        let query = Query::query(name, kind);
        let response = self.direct.lookup(query.clone(), options).next().await;
        let response = response.ok_or(NetError::Timeout)??;
        let message = DnsError::from_response(response)?.into_message();
        let mut lookup = Lookup::new_with_max_ttl(query, message.answers);
        lookup.extend_additionals(message.additionals);
        Ok(lookup)
    }

    fn resolver(
        server: NameServerConfig,
        options: &ResolverOpts,
    ) -> Result<TokioResolver, NetError> {
        let config = ResolverConfig::from_parts(None, Vec::new(), vec![server]);
        let mut builder =
            TokioResolver::builder_with_config(config, TokioRuntimeProvider::default());
        let resolver_options = builder.options_mut();
        *resolver_options = options.clone();
        // resolv.conf counts the first attempt, and hickory does not.
        resolver_options.attempts = options.attempts.saturating_sub(1);
        // The caller caches names, limits their lifetimes and reads the hosts file.
        resolver_options.cache_size = 0;
        resolver_options.use_hosts_file = ResolveHosts::Never;
        // All services resolve their names at startup, and hickory's default of 32 would fail some
        // of these queries over TCP.
        resolver_options.max_active_requests = 1024;
        // Truncated responses are still retried over TCP. After an error, the next server is more
        // likely to succeed.
        resolver_options.try_tcp_on_error = false;
        // Some home routers do not preserve the case of a name. Random source ports still protect
        // against spoofed responses.
        resolver_options.case_randomization = false;
        resolver_options.os_port_selection = false;
        builder.build()
    }
}

impl<R> Server<R> {
    fn with(resolver: R) -> Self {
        Self {
            resolver,
            last_timeout: Mutex::default(),
            last_response: Mutex::default(),
        }
    }
}

/// Queries the records of one type for a fully qualified name.
pub(super) async fn query_records(
    servers: &[Server],
    name: &Name,
    kind: RecordType,
) -> Result<Lookup, NetError> {
    let family = match kind {
        RecordType::AAAA => Family::V6,
        _ => Family::V4,
    };
    let is_final = |result: &Result<Lookup, NetError>| {
        matches!(
            result,
            Ok(_) | Err(NetError::Dns(DnsError::NoRecordsFound(_)))
        )
    };
    let result = query_in_order(
        servers,
        family,
        |transports: &Transports| transports.clone().lookup(name.clone(), kind),
        is_final,
    )
    .await;
    result.unwrap_or(Err(NetError::NoConnections))
}

/// Returns the first result that satisfies `is_final`, or else the last result. Returns `None` if
/// `servers` is empty.
async fn query_in_order<R, F: Future>(
    servers: &[Server<R>],
    family: Family,
    query: impl Fn(&R) -> F,
    is_final: impl Fn(&F::Output) -> bool,
) -> Option<F::Output> {
    let mut order = Vec::new();
    let mut later = Vec::new();
    for server in servers {
        let last_response = server.last_response.lock()[family as usize];
        match server.last_timeout.lock()[family as usize] {
            _ if last_response.is_some_and(|at| at.elapsed() < DEMOTION_GRACE_PERIOD) => {
                order.push(server)
            }
            Some(at) if at.elapsed() < DEMOTION_PERIOD => later.push(server),
            _ => order.push(server),
        }
    }
    order.append(&mut later);
    let mut pending = FuturesUnordered::new();
    let mut last = None;
    for server in order {
        let response = query(&server.resolver);
        let is_final = &is_final;
        pending.push(async move {
            let result = response.await;
            if is_final(&result) {
                server.last_response.lock()[family as usize] = Some(Instant::now());
            }
            result
        });
        match timeout(NEXT_SERVER_DELAY, pending.next()).await {
            Ok(Some(result)) if is_final(&result) => return Some(result),
            Ok(failed) => last = failed,
            Err(_) => server.last_timeout.lock()[family as usize] = Some(Instant::now()),
        }
    }
    while let Some(result) = pending.next().await {
        if is_final(&result) {
            return Some(result);
        }
        last = Some(result);
    }
    last
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A server's delay in milliseconds, and its response.
    type Script = (u64, &'static str);

    /// The result, and the milliseconds that it takes on the paused clock.
    async fn records(servers: &[Server<Script>]) -> (&'static str, u128) {
        let query = |&(delay, response): &Script| async move {
            tokio::time::sleep(Duration::from_millis(delay)).await;
            response
        };
        let begun = Instant::now();
        let result = query_in_order(servers, Family::V4, query, |response| {
            *response != "SERVFAIL"
        })
        .await;
        (result.expect("a server"), begun.elapsed().as_millis())
    }

    #[tokio::test(start_paused = true)]
    async fn uses_the_first_final_result_in_server_order() {
        for (scripts, expected) in [
            ([(10, "SERVFAIL"), (100, "found")], ("found", 110)),
            ([(100, "found"), (10, "SERVFAIL")], ("found", 100)),
            ([(200, "found"), (10, "NXDOMAIN")], ("found", 200)),
            ([(10, "NXDOMAIN"), (60_000, "found")], ("NXDOMAIN", 10)),
            ([(3000, "found"), (10, "SERVFAIL")], ("found", 3000)),
            ([(10, "SERVFAIL"), (10, "SERVFAIL")], ("SERVFAIL", 20)),
        ] {
            assert_eq!(records(&scripts.map(Server::with)).await, expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn one_slow_name_does_not_demote_a_server() {
        let mut servers = [(10, "found"), (10, "NXDOMAIN")].map(Server::with);
        for (delay, expected) in [(10, "found"), (60_000, "NXDOMAIN"), (10, "found")] {
            servers[0].resolver.0 = delay;
            assert_eq!(records(&servers).await.0, expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn temporarily_demotes_an_unresponsive_server() {
        let servers = [(60_000, "late"), (10, "found")].map(Server::with);
        assert_eq!(records(&servers).await, ("found", 2010));
        assert_eq!(records(&servers).await, ("found", 10));
        tokio::time::advance(DEMOTION_PERIOD).await;
        assert_eq!(records(&servers).await, ("found", 2010));
    }
}
