//! Honours the API server's `Retry-After` headers, for every kind of request.
//!
//! A delay applies to one URL path, so a throttled object does not hold up requests for other
//! objects.

use dgate_core::internal::retry_after;
use kube::Client;
use kube::client::Body;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep_until};
use tower::{BoxError, service_fn};

const MAX_DELAY: Duration = Duration::from_secs(60);

/// Returns a client that delays a request until the last `Retry-After` for its path has passed.
pub(super) fn with_retry_after(client: Client) -> Client {
    let namespace = client.default_namespace().to_owned();
    let throttle = Arc::new(Throttle {
        client,
        deadlines: Mutex::default(),
    });
    let send = service_fn(move |request: http::Request<Body>| throttle.clone().send(request));
    Client::new(send, namespace)
}

struct Throttle {
    client: Client,
    /// The earliest time of the next request, by path.
    deadlines: Mutex<HashMap<String, Instant>>,
}

impl Throttle {
    async fn send(
        self: Arc<Self>,
        request: http::Request<Body>,
    ) -> Result<http::Response<Body>, BoxError> {
        let path = request.uri().path().to_owned();
        let deadline = self.deadlines.lock().await.get(&path).copied();
        if let Some(deadline) = deadline {
            sleep_until(deadline).await;
        }
        let response = self.client.send(request).await?;
        let delay = retry_after(response.headers());
        if let Some(delay) = delay {
            let now = Instant::now();
            let mut deadlines = self.deadlines.lock().await;
            deadlines.retain(|_, deadline| *deadline > now);
            deadlines.insert(path, now + delay.min(MAX_DELAY));
        }
        Ok(response)
    }
}
