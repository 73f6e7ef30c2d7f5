//! Carries the messages of `BroadcastChannel` between the gateways that share a Redis server.
//!
//! All gateways publish their batches in one Redis channel. The link has its own thread and
//! connections, so a flood of messages does not delay the counters.

use crate::server::{Connection, Server};
use dgate_core::BoxError;
use dgate_core::condition::ConditionFlag;
use dgate_model::broadcast::{Hub, Outbox, link_failure};
use futures_util::StreamExt;
use redis::aio::{PubSub, PubSubSink, PubSubStream};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::time::sleep;

/// The interval between connection attempts.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// How often an idle subscription is checked.
const PING_INTERVAL: Duration = Duration::from_secs(5);

/// Makes `server` the link of a gateway's broadcast channels. It connects when the first channel
/// opens, and raises `failing` while it is not connected.
pub fn link_broadcasts(hub: &Arc<Hub>, server: Server, failing: ConditionFlag) {
    let weak_hub = Arc::downgrade(hub);
    hub.set_link(move |outbox| {
        let link = RedisLink {
            channel: server.broadcast_channel(),
            hub: weak_hub,
            failing: failing.clone(),
            server,
            outbox,
        };
        if let Err(error) = link.start() {
            failing.raise(link_failure(format!("cannot start a thread: {error}")));
        }
    });
}

struct RedisLink {
    server: Server,
    channel: String,
    hub: Weak<Hub>,
    outbox: Arc<Outbox>,
    failing: ConditionFlag,
}

impl RedisLink {
    fn start(self) -> std::io::Result<()> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build();
        let runtime = runtime?;
        let thread = std::thread::Builder::new().name("dgate-broadcast".to_owned());
        thread.spawn(move || runtime.block_on(self.run())).map(drop)
    }

    /// Runs until the hub is dropped.
    async fn run(self) {
        while !self.outbox.is_closed() {
            let Err(error) = self.serve().await else {
                return;
            };
            self.outbox.discard(0);
            let cause = format!("{}: {}", self.server.name(), self.explain(&error));
            self.failing.raise(link_failure(cause));
            sleep(RETRY_INTERVAL).await;
        }
    }

    async fn serve(&self) -> Result<(), BoxError> {
        let mut publisher = self.server.connect().await?;
        let (pings, batches) = self.server.with_timeout(self.subscribe()).await?.split();
        // An empty batch shows whether the user may publish.
        self.publish(&mut publisher, &self.outbox.encode(&[]))
            .await?;
        self.failing.clear();
        tokio::select! {
            result = self.send_batches(publisher) => result,
            error = self.receive_batches(batches) => Err(error),
            result = self.keep_alive(pings) => result,
        }
    }

    async fn subscribe(&self) -> Result<PubSub, BoxError> {
        let stream = self.server.dial().await?;
        let mut subscriber = PubSub::new(&self.server.connection_info(), stream).await?;
        subscriber.subscribe(&self.channel).await?;
        Ok(subscriber)
    }

    async fn send_batches(&self, mut publisher: Connection) -> Result<(), BoxError> {
        while let Some(posts) = self.outbox.next().await {
            let batch = self.outbox.encode(&posts);
            let sent = self.send_batch(&mut publisher, &batch).await;
            sent.inspect_err(|_| self.outbox.discard(posts.len()))?;
        }
        Ok(())
    }

    /// Tries again on a new connection, because servers and load balancers close idle ones. The
    /// receivers drop a batch that arrives twice.
    async fn send_batch(&self, publisher: &mut Connection, batch: &[u8]) -> Result<(), BoxError> {
        if self.publish(publisher, batch).await.is_ok() {
            return Ok(());
        }
        *publisher = self.server.connect().await?;
        self.publish(publisher, batch).await
    }

    async fn publish(&self, publisher: &mut Connection, batch: &[u8]) -> Result<(), BoxError> {
        let mut command = redis::cmd("PUBLISH");
        command.arg(&self.channel).arg(batch);
        let published = command.exec_async(&mut publisher.commands);
        self.server.with_timeout(published).await
    }

    async fn receive_batches(&self, mut batches: PubSubStream) -> BoxError {
        while let Some(batch) = batches.next().await {
            if let Some(hub) = self.hub.upgrade()
                && let Err(error) = hub.receive(batch.get_payload_bytes())
            {
                tracing::debug!(target: "dgate::counters", channel = self.channel, "{error}");
            }
        }
        "the server has closed the subscription".into()
    }

    async fn keep_alive(&self, mut pings: PubSubSink) -> Result<(), BoxError> {
        loop {
            sleep(PING_INTERVAL).await;
            self.server.with_timeout(pings.ping::<()>()).await?;
        }
    }

    fn explain(&self, error: &BoxError) -> String {
        let code = error
            .downcast_ref::<redis::RedisError>()
            .and_then(redis::RedisError::code);
        if code == Some("NOPERM") {
            let channel = &self.channel;
            return format!("the Redis user needs `&{channel} +publish +subscribe +ping`");
        }
        self.server.explain(error)
    }
}
