//! Looks up each tenant's upstream in a database, and signs each upstream attempt.
//!
//! ```text
//! cd examples/recipes && SIGNING_KEY=secret ACME_URL=http://127.0.0.1:9000 cargo run --bin signing
//! curl http://127.0.0.1:8080/tenants/acme/orders
//! ```

use dgate::hook::{FetchUpstreamLayer, RequestModifierLayer};
use dgate::layer::{RetryConfig, RetryLayer};
use dgate::{BoxError, DGate, Exchange, Flow, Interrupt, Pipeline, Request, Target, Upstream};
use hmac::{Hmac, KeyInit, Mac};
use http::StatusCode;
use sha2::Sha256;
use std::time::UNIX_EPOCH;

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let variable = |name: &str| std::env::var(name).map_err(|_| format!("set the variable {name}"));
    let key = Hmac::<Sha256>::new_from_slice(variable("SIGNING_KEY")?.as_bytes())?;
    let database = sled::Config::new().temporary(true).open()?;
    database.insert("acme", variable("ACME_URL")?.as_bytes())?;

    // The upstream needs no endpoints, because the hook selects a target for each attempt.
    let upstream = Upstream::builder()
        .layer(RequestModifierLayer::from_fn(move |_, req| {
            sign(key.clone(), req)
        }))
        .build()?;
    let tenants = Pipeline::builder()
        .layer(RetryLayer::new(RetryConfig::default()))
        .layer(FetchUpstreamLayer::from_fn(move |ctx, _| {
            look_up(database.clone(), ctx)
        }))
        .service(upstream);
    let gateway = DGate::builder().route("/tenants/{tenant}/**", tenants);
    Ok(gateway.config_file("dgate.yaml").run().await?)
}

async fn look_up(database: sled::Db, ctx: Exchange) -> Flow<Option<Target>> {
    let tenant = ctx.param("tenant").unwrap_or_default().to_owned();
    // sled is synchronous, and must not block a worker that serves other connections.
    let Some(url) = tokio::task::spawn_blocking(move || database.get(tenant)).await?? else {
        return Err(Interrupt::reply((
            StatusCode::NOT_FOUND,
            "unknown tenant\n",
        )));
    };
    Ok(Some(std::str::from_utf8(&url)?.parse()?))
}

/// Signs the time, the method and the URL as it is sent.
async fn sign(mut key: Hmac<Sha256>, mut req: Request) -> Flow<Request> {
    let now = UNIX_EPOCH.elapsed()?.as_secs();
    key.update(format!("{now} {} {}", req.method(), req.uri()).as_bytes());
    let signature = data_encoding::HEXLOWER.encode(&key.finalize().into_bytes());
    req.headers_mut().insert("x-signed-at", now.into());
    req.headers_mut().insert("x-signature", signature.parse()?);
    Ok(req)
}
