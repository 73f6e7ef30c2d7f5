//! Discovers backends from a file that changes, and balances them with a custom policy.
//!
//! ```text
//! cd examples/recipes
//! echo '{"http://127.0.0.1:9000": 1, "http://127.0.0.1:9001": 3}' > backends.json
//! cargo run --bin discovery
//! curl http://127.0.0.1:8080/     # edit the file while the gateway runs
//! ```

use dgate::layer::RetryConfig;
use dgate::{BoxError, DGate, Upstream};
use futures_util::{StreamExt, stream};
use std::collections::BTreeMap;
use std::time::Duration;

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let timer = tokio::time::interval(Duration::from_millis(200));
    let lists = stream::unfold(timer, |mut timer| async move {
        timer.tick().await;
        Some((read_backends().await, timer))
    });
    let upstream = Upstream::builder()
        .named("default", "backends")
        .discover(lists)
        .retry(RetryConfig::default())
        // Selects the untried endpoint with the fewest requests relative to its weight.
        .balance_with(|_ctx, _head, endpoints| {
            let untried = endpoints.iter().filter(|e| !e.was_tried());
            untried.min_by_key(|e| (e.in_flight() + 1) * 1000 / u64::from(e.weight()))
        })
        .build()?;
    tokio::spawn(upstream.health_events().for_each(|endpoint| async move {
        eprintln!("{endpoint}: {}", endpoint.reason().unwrap_or("healthy"));
    }));

    let address = std::env::var("LISTEN").unwrap_or_else(|_| "127.0.0.1:8080".to_owned());
    let builder = DGate::builder().route("/**", upstream);
    let gateway = builder.listen(address).start().await?;
    eprintln!("listening on {}", gateway.addresses()[0]);
    tokio::signal::ctrl_c().await?;
    Ok(gateway.shutdown().await?)
}

/// Reads URLs and weights. After an error, such as a half-written file, the previous list stays
/// active.
async fn read_backends() -> Result<BTreeMap<String, u32>, BoxError> {
    let json = tokio::fs::read("backends.json").await?;
    Ok(serde_json::from_slice(&json)?)
}
