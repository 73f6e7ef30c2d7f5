//! The plugin without a gateway: a layer in a stack that axum serves.
//!
//! ```text
//! cargo run -p dgate-plugin-basic-auth --example basic_auth
//! curl -i -u 'ann:open sesame' http://127.0.0.1:8080/
//! ```

use dgate_core::consumer::{BasicCredential, Consumer, Consumers, Credential};
use dgate_core::layer::trace;
use dgate_core::{BoxError, Exchange, ModuleLayer, Pipeline};
use dgate_plugin_basic_auth::{BasicAuth, BasicAuthConfig};
use tower::Layer;

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    // To store passwords, use `BasicCredential::hashed`.
    let password = Credential::Basic(BasicCredential::new("ann", "open sesame"));
    let consumers = Consumers::new(vec![Consumer::new("ann", vec![password])]);
    let consumers = consumers.map_err(|_| "a user exists twice")?;
    let basic_auth = BasicAuth::new(BasicAuthConfig::default())?.among(consumers.into());
    let stack = Pipeline::builder()
        .layer(ModuleLayer::plugin(basic_auth))
        .service(Pipeline::handler(async |ctx: Exchange| {
            let name = ctx.identity().map_or("nobody", |who| &who.name);
            format!("hello {name}\n")
        }));
    let app = axum::Router::new().fallback_service(trace().layer(stack));
    let listener = tokio::net::TcpListener::bind("127.0.0.1:8080").await?;
    println!("try: curl -i -u 'ann:open sesame' http://127.0.0.1:8080/");
    axum::serve(listener, app).await?;
    Ok(())
}
