//! Connects to the Redis server. Connections use the upstream dialer, so DNS resolution and
//! certificate verification work as they do for upstreams.

use crate::batch::{Batch, Reply};
use dgate_core::internal::upstream::{Dialer, Duplex, SocketTls, TlsFields};
use dgate_core::upstream::TlsConfig;
use dgate_core::{BoxError, Target, Upstream};
use dgate_model::config::{ConfigError, CountersConfig, RedisUrl, text};
use redis::aio::MultiplexedConnection;
use redis::{AsyncConnectionConfig, Cmd, ErrorKind, RedisConnectionInfo, RedisError, Value};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio::time::timeout;

/// The total timeout for DNS, TCP, TLS and authentication, as a multiple of `counters.timeout`.
const CONNECT_ROUND_TRIPS: u32 = 6;

/// The Redis or Valkey server configured in `counters`.
pub struct Server {
    url: RedisUrl,
    config: CountersConfig,
    base_dir: PathBuf,
    dialer: Dialer,
    pub(crate) timeout: Duration,
}

/// The server settings that can cause data loss.
#[derive(Default)]
pub(crate) struct ServerInfo {
    /// `maxmemory-policy`, if the server evicts keys.
    pub(crate) eviction_policy: Option<String>,
    /// Whether the append-only file is disabled.
    pub(crate) is_volatile: bool,
    pub(crate) uptime_seconds: u64,
    /// The server's clock. Redis reports it from version 6.2.
    pub(crate) unix_seconds: Option<i64>,
}

pub(crate) struct Connection {
    pub(crate) commands: MultiplexedConnection,
    /// Owns the socket.
    driver: JoinHandle<()>,
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.driver.abort();
    }
}

impl Server {
    /// Validates the settings without connecting. `source` is the configuration file to name in
    /// errors.
    ///
    /// # Errors
    /// The URL or a file for TLS is invalid.
    pub fn from_config(
        config: &CountersConfig,
        base_dir: &Path,
        source: Option<&Path>,
    ) -> Result<Self, ConfigError> {
        let invalid = |detail: String| ConfigError::at(source, "/counters", detail);
        let tls = read_tls(config, base_dir).map_err(invalid)?;
        let client = Upstream::builder()
            .tls_from(tls, TlsFields::Counters)
            .build();
        let client = client.map_err(|error| invalid(error.to_string()))?;
        Ok(Self {
            url: config.url().map_err(|detail| invalid(detail.to_owned()))?,
            config: config.clone(),
            base_dir: base_dir.to_owned(),
            dialer: client.dialer().with_fields(TlsFields::Counters),
            timeout: config.timeout.get(),
        })
    }

    pub(crate) fn prefix(&self) -> &str {
        &self.config.prefix
    }

    /// The host and the port.
    pub(crate) fn name(&self) -> String {
        format!("{}:{}", self.url.host, self.url.port)
    }

    pub(crate) async fn connect(&self) -> Result<Connection, BoxError> {
        let limit = self.timeout.saturating_mul(CONNECT_ROUND_TRIPS);
        let connected = timeout(limit, async { self.authenticate(self.dial().await?).await }).await;
        connected.map_err(|_| format!("no connection within {limit:?}"))?
    }

    /// The Redis channel for broadcasts. Unlike keys, channels are the same in all databases.
    pub(crate) fn broadcast_channel(&self) -> String {
        format!("{}broadcast:{}", self.config.prefix, self.url.database)
    }

    /// Gives work that no request waits for as much time as a connection attempt.
    pub(crate) async fn with_timeout<T, E: Into<BoxError>>(
        &self,
        work: impl Future<Output = Result<T, E>>,
    ) -> Result<T, BoxError> {
        let limit = self.timeout.saturating_mul(CONNECT_ROUND_TRIPS);
        let result = timeout(limit, work).await;
        result
            .map_err(|_| format!("no reply within {limit:?}"))?
            .map_err(Into::into)
    }

    pub(crate) async fn dial(&self) -> Result<Box<dyn Duplex>, BoxError> {
        let target: Target = format!("http://{}", self.name()).parse()?;
        let addresses = self.dialer.resolve(&target).await?;
        let tcp = self.dialer.connect(addresses, self.url.port).await?;
        if !self.url.is_tls {
            return Ok(Box::new(tcp));
        }
        // Reread the files for each connection to pick up renewed certificates.
        let mut config = read_tls(&self.config, &self.base_dir)?;
        config.server_name = Some(target.host().to_owned());
        let tls = SocketTls {
            config,
            checks_name: true,
            protocols: Vec::new(),
        };
        Ok(self.dialer.secure(tcp, tls).await?.stream)
    }

    pub(crate) fn connection_info(&self) -> RedisConnectionInfo {
        let mut connection_info = RedisConnectionInfo::default()
            .set_db(self.url.database.into())
            .set_skip_set_lib_name();
        let password = self.url.password.reveal();
        if !self.url.username.is_empty() {
            connection_info = connection_info
                .set_username(&self.url.username)
                .set_password(password);
        } else if !password.is_empty() {
            connection_info = connection_info.set_password(password);
        }
        connection_info
    }

    async fn authenticate(&self, stream: Box<dyn Duplex>) -> Result<Connection, BoxError> {
        let connection_info = self.connection_info();
        let config = AsyncConnectionConfig::new().set_response_timeout(None);
        let (commands, driver) =
            MultiplexedConnection::new_with_config(&connection_info, stream, config).await?;
        Ok(Connection {
            commands,
            driver: tokio::spawn(driver),
        })
    }

    pub(crate) async fn send(
        &self,
        connection: &mut Connection,
        batch: &Batch<'_>,
    ) -> Result<Reply, BoxError> {
        let command = batch.command(&self.config.prefix);
        Ok(Reply::from_value(self.query(connection, &command).await??)?)
    }

    /// Reads the server's settings with `INFO`, because hosted servers disable `CONFIG`.
    ///
    /// # Errors
    /// The server does not reply, or is a Sentinel.
    pub(crate) async fn inspect(
        &self,
        connection: &mut Connection,
    ) -> Result<ServerInfo, BoxError> {
        let info = match self.query(connection, &redis::cmd("INFO")).await? {
            Ok(info) => info,
            Err(error) if error.is_io_error() => return Err(error.into()),
            // An ACL or a proxy may reject the command.
            Err(_) => return Ok(ServerInfo::default()),
        };
        let info: String = redis::from_redis_value(info).unwrap_or_default();
        let mut server = ServerInfo::default();
        for field in info.lines().filter_map(|line| line.split_once(':')) {
            match field {
                ("redis_mode" | "server_mode", "sentinel") => {
                    return Err("this is a Sentinel, which the gateway does not support: set `counters.redis` to the address of the primary".into());
                }
                ("maxmemory_policy", name) if name != "noeviction" => {
                    server.eviction_policy = Some(name.to_owned());
                }
                ("aof_enabled", "0") => server.is_volatile = true,
                ("uptime_in_seconds", seconds) => {
                    server.uptime_seconds = seconds.parse().unwrap_or_default()
                }
                ("server_time_usec", micros) => {
                    let micros = micros.parse::<i64>().ok();
                    server.unix_seconds = micros.map(|micros| micros / 1_000_000);
                }
                _ => {}
            }
        }
        Ok(server)
    }

    /// Runs a command. The outer error indicates a timeout.
    async fn query(
        &self,
        connection: &mut Connection,
        command: &Cmd,
    ) -> Result<Result<Value, RedisError>, String> {
        let reply = timeout(self.timeout, command.query_async(&mut connection.commands)).await;
        reply.map_err(|_| {
            format!(
                "no reply within {} (`counters.timeout`)",
                self.config.timeout
            )
        })
    }

    /// Formats an error, adding a hint if the fix is known.
    pub(crate) fn explain(&self, error: &BoxError) -> String {
        let Some(error) = error.downcast_ref::<RedisError>() else {
            return error.to_string();
        };
        // The server's message may quote the command, including the password.
        if error.kind() == ErrorKind::AuthenticationFailed || error.code() == Some("NOAUTH") {
            return "the server rejected the credentials: check the user and the password in `counters.redis`".to_owned();
        }
        let remedy = match error.code() {
            Some("READONLY") => "use the address of the primary",
            Some("MOVED" | "ASK" | "CROSSSLOT" | "CLUSTERDOWN") => {
                "use a server without cluster mode, or the primary of a single-shard cluster with `prefix: \"{dgate}:\"`"
            }
            None if error.is_io_error() && !self.url.is_tls => {
                "if the server needs TLS, use `rediss://`"
            }
            _ => return error.to_string(),
        };
        format!("{error}: {remedy}")
    }
}

fn read_tls(config: &CountersConfig, base_dir: &Path) -> Result<TlsConfig, String> {
    let read = |field: &str, path: &Option<PathBuf>| {
        let Some(path) = path else {
            return Ok(None);
        };
        let path = base_dir.join(path);
        let text = text::read(&path).map(Some);
        text.map_err(|error| format!("cannot read `{field}` at {}: {error}", path.display()))
    };
    let mut tls = TlsConfig::default();
    tls.ca_cert = read("ca_cert_file", &config.ca_cert_file)?;
    tls.client_cert = read("cert_file", &config.cert_file)?;
    tls.client_key = read("key_file", &config.key_file)?;
    Ok(tls)
}
