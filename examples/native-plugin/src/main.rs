//! A Rust plugin with a typed configuration and three hooks. This crate's `dgate.yaml` enables the
//! plugin by name.
//!
//! ```text
//! cargo run -p example-native-plugin                        # with its own echo upstream
//! cargo run -p example-native-plugin http://example.org     # or with your upstream
//! curl -i http://127.0.0.1:8080/                            # rejected: no tenant
//! curl -i -H 'X-Tenant: acme' http://127.0.0.1:8080/        # the upstream gets X-Tenant-Plan
//! ```

use axum::extract::Request as AxumRequest;
use dgate::{
    BoxError, DGate, Error, Exchange, Flow, Interrupt, Plugin, Request, Response, Setup, plugin,
};
use http::{HeaderName, HeaderValue, StatusCode};
use std::collections::BTreeMap;
use tokio::net::TcpListener;

const LISTEN: &str = "127.0.0.1:8080";
const CONFIG: &str = include_str!("../dgate.yaml");

/// The `tenant` plugin's configuration. `GET /api/v1/plugin` returns these doc comments.
#[derive(serde::Deserialize, schemars::JsonSchema)]
#[serde(deny_unknown_fields)]
struct TenantConfig {
    /// The header that names the tenant.
    header: String,
    /// Each tenant's plan. Unlisted tenants are rejected.
    plans: BTreeMap<String, String>,
}

/// Allows only known tenants, and sends their plan to the upstream.
struct Tenant {
    header: HeaderName,
    plans: BTreeMap<String, String>,
}

#[plugin]
impl Plugin for Tenant {
    const NAME: &'static str = "tenant";
    type Config = TenantConfig;

    /// Runs once for each configured plugin entry. An error rejects the configuration.
    fn new(config: TenantConfig, _setup: &Setup) -> Result<Self, BoxError> {
        Ok(Self {
            header: config.header.parse()?,
            plans: config.plans,
        })
    }

    async fn request_modifier(&self, ctx: &Exchange, mut req: Request) -> Flow<Request> {
        let named = req.headers().get(&self.header).map(HeaderValue::to_str);
        let known = named.and_then(|name| self.plans.get_key_value(name.ok()?));
        let Some((name, plan)) = known else {
            let response = (StatusCode::UNAUTHORIZED, "no such tenant\n");
            return Err(Interrupt::reply(response)); // skips the inner layers
        };
        // Share the tenant with later hooks, including JavaScript hooks.
        ctx.state().insert("tenant".into(), name.as_str().into());
        req.headers_mut().insert("x-tenant-plan", plan.parse()?); // `?` fails the request
        Ok(req)
    }

    async fn response_modifier(&self, ctx: &Exchange, mut res: Response) -> Flow<Response> {
        if let Some(tenant) = ctx.state().get("tenant").and_then(|t| t.as_str()) {
            res.headers_mut().insert("x-served-for", tenant.parse()?);
        }
        Ok(res)
    }

    async fn error_handler(&self, ctx: &Exchange, err: Error) -> Result<Response, Error> {
        eprintln!("tenant {:?}: {err}", ctx.state().get("tenant"));
        Err(err) // propagates to the next outer error handler
    }
}

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let upstream = match std::env::args().nth(1) {
        Some(url) => url,
        None => echo().await?,
    };
    println!("try: curl -i -H 'X-Tenant: acme' http://{LISTEN}/");
    DGate::builder()
        .plugin::<Tenant>()
        .config_yaml(CONFIG, &[("UPSTREAM", &upstream)])
        .serve(LISTEN)
        .await?;
    Ok(())
}

/// Starts an echo upstream and returns its URL.
async fn echo() -> std::io::Result<String> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let url = format!("http://{}", listener.local_addr()?);
    let app = axum::Router::new().fallback(async |req: AxumRequest| {
        format!("{} {}\n{:#?}\n", req.method(), req.uri(), req.headers())
    });
    tokio::spawn(async move { axum::serve(listener, app).await });
    Ok(url)
}
