//! A gateway's reconfigurable DNS resolver. All services share one [`Resolvers`], so a reload can
//! change the name servers without rebuilding any service.

use super::SystemResolver;
use crate::body::{BoxError, BoxFuture};
use crate::upstream::client::{Resolve, Resolved};
use crate::upstream::srv::SrvRecord;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::sync::watch;

/// Resolves names with the configured DNS servers, or with the system's servers by default.
pub struct Resolvers(watch::Sender<(Vec<SocketAddr>, Arc<dyn Resolve>)>);

impl Default for Resolvers {
    fn default() -> Self {
        Self(watch::Sender::new((Vec::new(), SystemResolver::shared())))
    }
}

impl Resolvers {
    /// Sets the DNS servers in query order. An empty list selects the system's servers.
    pub fn set(&self, servers: &[SocketAddr]) {
        if self.0.borrow().0 == servers {
            return;
        }
        let resolver: Arc<dyn Resolve> = if servers.is_empty() {
            SystemResolver::shared()
        } else {
            Arc::new(SystemResolver::with_servers(servers))
        };
        self.0.send_replace((servers.to_vec(), resolver));
    }

    fn current(&self) -> Arc<dyn Resolve> {
        self.0.borrow().1.clone()
    }
}

impl Resolve for Resolvers {
    fn resolve(&self, host: &str) -> BoxFuture<Result<Resolved, BoxError>> {
        self.current().resolve(host)
    }

    fn outdated(&self, host: &str) {
        self.current().outdated(host);
    }

    fn lookup_failure(&self, host: &str) -> Option<String> {
        self.current().lookup_failure(host)
    }

    fn srv(&self, name: &str) -> BoxFuture<Result<Vec<SrvRecord>, BoxError>> {
        self.current().srv(name)
    }

    fn txt(&self, name: &str) -> BoxFuture<Result<Vec<Vec<String>>, BoxError>> {
        self.current().txt(name)
    }

    fn servers_changed(&self) -> BoxFuture<()> {
        let mut changes = self.0.subscribe();
        Box::pin(async move {
            if changes.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        })
    }
}
