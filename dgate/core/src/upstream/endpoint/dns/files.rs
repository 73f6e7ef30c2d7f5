//! Loads `/etc/hosts` and `/etc/resolv.conf`, and reloads them when they change, which is common
//! with containers, VPNs and laptops.

use super::servers::Server;
use hickory_resolver::Hosts;
use hickory_resolver::config::{NameServerConfig, ResolverOpts};
use hickory_resolver::proto::rr::Name;
use hickory_resolver::system_conf::read_system_conf;
use parking_lot::Mutex;
use std::fs::Metadata;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use tokio::time::Instant;

const PATHS: [&str; 2] = ["/etc/hosts", "/etc/resolv.conf"];
/// Minimum time between two checks for changes.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The modification time and size of each file, used to detect changes.
pub(super) type FileStamp = [Option<(SystemTime, u64)>; 2];

/// A shared cache of the parsed files.
#[derive(Clone, Default)]
pub(super) struct SystemFiles(Arc<Mutex<FileCache>>);

#[derive(Default)]
struct FileCache {
    /// Configured name servers. If not empty, they override `/etc/resolv.conf`.
    servers: Vec<SocketAddr>,
    last_check: Option<Instant>,
    stamp: FileStamp,
    read: Option<(FileStamp, Arc<SystemConfig>)>,
}

/// The system's name resolution settings.
pub(super) struct SystemConfig {
    pub(super) hosts: Hosts,
    pub(super) dns: Result<DnsConfig, String>,
    /// Whether the system resolver may use sources besides the hosts file and DNS.
    pub(super) has_other_sources: bool,
}

pub(super) struct DnsConfig {
    pub(super) servers: Vec<Server>,
    pub(super) search: Vec<Name>,
    pub(super) ndots: usize,
}

impl SystemFiles {
    pub(super) fn with_servers(servers: &[SocketAddr]) -> Self {
        Self(Arc::new(Mutex::new(FileCache {
            servers: servers.to_vec(),
            ..FileCache::default()
        })))
    }

    /// The current version of the files. Checked at most once a second, with two system calls.
    pub(super) fn stamp(&self) -> FileStamp {
        let mut state = self.0.lock();
        if state
            .last_check
            .is_none_or(|at| at.elapsed() >= CHECK_INTERVAL)
        {
            let file_stamp = |file: Metadata| Some((file.modified().ok()?, file.len()));
            state.stamp = PATHS.map(|path| std::fs::metadata(path).ok().and_then(file_stamp));
            state.last_check = Some(Instant::now());
        }
        state.stamp
    }

    /// Returns the cached configuration, reloading it if `stamp` has changed.
    pub(super) async fn load(&self, stamp: FileStamp) -> Arc<SystemConfig> {
        if let Some((loaded_stamp, system_config)) = &self.0.lock().read
            && *loaded_stamp == stamp
        {
            return system_config.clone();
        }
        let servers = self.0.lock().servers.clone();
        // Parsing can be slow: ad-blocking hosts files contain a hundred thousand lines.
        let read = tokio::task::spawn_blocking(move || SystemConfig::read(&servers)).await;
        let system_config = Arc::new(read.unwrap_or_else(|error| SystemConfig {
            hosts: Hosts::default(),
            dns: Err(error.to_string()),
            has_other_sources: true,
        }));
        self.0.lock().read = Some((stamp, system_config.clone()));
        system_config
    }
}

impl SystemConfig {
    fn read(servers: &[SocketAddr]) -> Self {
        let hosts = hosts(&read_lossy(PATHS[0]).unwrap_or_default());
        if !servers.is_empty() {
            return Self {
                hosts,
                dns: DnsConfig::with_servers(servers),
                has_other_sources: false,
            };
        }
        Self {
            hosts,
            dns: DnsConfig::read(),
            has_other_sources: match read_lossy("/etc/nsswitch.conf") {
                Ok(text) => lists_other_sources(&text),
                // Only macOS has a resolver configuration without that file.
                Err(_) => !cfg!(target_os = "linux"),
            },
        }
    }
}

/// Reads a file, replacing invalid UTF-8. Comments may use any encoding, which would make hickory
/// reject the whole file.
fn read_lossy(path: &str) -> std::io::Result<String> {
    Ok(String::from_utf8_lossy(&std::fs::read(path)?).into_owned())
}

fn hosts(text: &str) -> Hosts {
    let mut hosts = Hosts::default();
    // Reading from a string cannot fail, and invalid lines are skipped.
    let _ = hosts.read_hosts_conf(text.as_bytes());
    hosts
}

/// Whether nsswitch.conf(5) lists more sources for hosts than the hosts file and DNS, such as mDNS.
fn lists_other_sources(text: &str) -> bool {
    let lines = text
        .lines()
        .map(|line| line.split('#').next().unwrap_or(""));
    let mut hosts = lines.filter_map(|line| line.trim().strip_prefix("hosts:"));
    let mut sources = hosts.next().unwrap_or("").split_whitespace();
    sources.any(|source| !matches!(source, "files" | "dns") && !source.contains(['[', ']', '=']))
}

impl DnsConfig {
    /// Uses the given servers without search domains, because only the system's own servers accept
    /// queries for the system's search domains.
    pub(super) fn with_servers(addresses: &[SocketAddr]) -> Result<Self, String> {
        let server = |address: &SocketAddr| {
            let mut config = NameServerConfig::udp_and_tcp(address.ip());
            for connection in &mut config.connections {
                connection.port = address.port();
            }
            Server::new(config, &ResolverOpts::default())
        };
        let servers: Result<_, _> = addresses.iter().map(server).collect();
        Ok(Self {
            servers: servers.map_err(|e| e.to_string())?,
            search: Vec::new(),
            ndots: 0,
        })
    }

    fn read() -> Result<Self, String> {
        let (config, system) = read_system_conf().map_err(|e| e.to_string())?;
        let mut search = config.search.clone();
        if search.is_empty() {
            search.extend(config.domain.clone());
        }
        let servers = config.name_servers.into_iter();
        let servers: Result<_, _> = servers.map(|entry| Server::new(entry, &system)).collect();
        Ok(Self {
            servers: servers.map_err(|e| e.to_string())?,
            search,
            ndots: system.ndots,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::lists_other_sources;

    #[test]
    fn detects_other_sources_of_names() {
        assert!(!lists_other_sources(
            "passwd: files\nhosts:  files dns # mdns\n"
        ));
        assert!(!lists_other_sources("hosts: files [NOTFOUND=return] dns"));
        assert!(!lists_other_sources(""));
        assert!(lists_other_sources(
            "hosts: files mdns4_minimal [NOTFOUND=return] dns"
        ));
    }
}
