//! A custom `dgate` binary with a plugin that counts requests in Redis over a connection pool.
//!
//! Add `plugins: [{ name: quota, config: { requests: 3 } }]` to the route in `dgate.yaml`, and
//! start Redis.
//!
//! ```text
//! cd examples/recipes
//! cargo run --bin pool -- check dgate.yaml
//! REDIS=127.0.0.1:6379 cargo run --bin pool -- serve
//! curl 'http://127.0.0.1:8080/app?[1-4]'
//! ```

use deadpool::managed::{Manager, Metrics, Pool, RecycleError, RecycleResult};
use dgate::{BoxError, DGate, Error, ErrorKind, Exchange, Flow, Plugin, Request, Setup, plugin};
use std::{io, process::ExitCode, time::Duration};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

#[tokio::main]
async fn main() -> Result<ExitCode, BoxError> {
    let address = std::env::var("REDIS").unwrap_or_else(|_| "127.0.0.1:6379".to_owned());
    // The pool connects lazily, so `check` does not need Redis. All routes share the pool.
    let pool: Pool<Redis> = Pool::builder(Redis(address)).max_size(16).build()?;
    let program = DGate::builder().plugin_with::<Quota, _>(move |config, setup| {
        Ok(Quota {
            pool: pool.clone(),
            key: format!("quota:{}:{}", setup.namespace, setup.place),
            requests: config.requests,
        })
    });
    Ok(program.cli().await)
}

#[derive(serde::Deserialize, schemars::JsonSchema)]
#[serde(deny_unknown_fields)]
struct QuotaConfig {
    /// Maximum number of requests.
    requests: u64,
}

struct Quota {
    pool: Pool<Redis>,
    key: String,
    requests: u64,
}

#[plugin]
impl Plugin for Quota {
    const NAME: &'static str = "quota";
    type Config = QuotaConfig;

    fn new(_: QuotaConfig, _: &Setup) -> Result<Self, BoxError> {
        Err("register this plugin with `plugin_with`".into())
    }

    async fn request_modifier(&self, _: &Exchange, req: Request) -> Flow<Request> {
        let count = tokio::time::timeout(Duration::from_secs(10), self.count()).await??;
        if count > self.requests {
            return Err(Error::new(ErrorKind::RateLimited).into());
        }
        Ok(req)
    }
}

impl Quota {
    async fn count(&self) -> Result<u64, BoxError> {
        let mut slot = self.pool.get().await?;
        // The hook is cancelled if the client disconnects, so the connection is returned to the
        // pool only after a complete reply.
        let mut connection = Option::take(&mut *slot).ok_or("no connection")?;
        let command = format!("INCR {}\r\n", self.key);
        let mut reply = String::new();
        connection.write_all(command.as_bytes()).await?;
        (&mut connection).take(64).read_line(&mut reply).await?;
        let count = reply.trim_start_matches(':').trim_end().parse()?;
        *slot = Some(connection);
        Ok(count)
    }
}

/// Opens connections to this address.
struct Redis(String);

impl Manager for Redis {
    type Type = Option<BufReader<TcpStream>>;
    type Error = io::Error;

    async fn create(&self) -> io::Result<Self::Type> {
        Ok(Some(BufReader::new(TcpStream::connect(&self.0).await?)))
    }

    async fn recycle(&self, slot: &mut Self::Type, _: &Metrics) -> RecycleResult<io::Error> {
        match slot {
            Some(_) => Ok(()),
            None => Err(RecycleError::message("the last command did not finish")),
        }
    }
}
