//! [`TestGateway`]: a gateway in this process with a real listener and its Admin API.
//!
//! It runs in a separate thread, like the upstreams. Dropping it stops the gateway and closes its
//! connections.
//!
//! ```
//! # tokio::runtime::Runtime::new().expect("a runtime").block_on(async {
//! use dgate_tests::gateway::{TestGateway, proxy_to};
//! use dgate_tests::{client, upstream::TestUpstream};
//!
//! let upstream = TestUpstream::echo();
//! let gateway = TestGateway::start(proxy_to(upstream.url()));
//! assert_eq!(client::get(gateway.addr(), "/hello").await.json()["path"], "/hello");
//! assert_eq!(gateway.admin("GET", "/api/v1/service/default/svc", None).await.status, 200);
//! # });
//! ```

use std::net::SocketAddr;
use std::path::Path;
use std::sync::{Arc, mpsc};
use std::thread::JoinHandle;
use std::time::Duration;

use dgate::config::Node;
use dgate::{Admin, Builder, DGate, Server};
use dgate_control::Control;
use dgate_model::config::{Environment, Loaded, check_for_application};
use dgate_program::inner_gateway;
use serde_json::{Value, json};
use tokio::sync::oneshot;

use crate::client::{Reply, send_raw};

/// A gateway on free loopback ports that stops on drop.
pub struct TestGateway {
    gateway: DGate,
    proxy: SocketAddr,
    admin: SocketAddr,
    stop: Option<oneshot::Sender<Duration>>,
    thread: Option<JoinHandle<()>>,
}

/// A bundle with one route, `default/all`, that sends every path to `default/svc` at `url`.
pub fn proxy_to(url: impl Into<String>) -> Value {
    json!({
        "namespaces": [{"name": "default"}],
        "services": [{"name": "svc", "urls": [url.into()]}],
        "routes": [{"name": "all", "paths": ["/**"], "service": "svc"}],
    })
}

/// A configuration with this bundle as its resources, validated in the same way as by
/// `dgate serve`.
///
/// # Panics
/// With all errors in the configuration.
pub fn loaded(bundle: Value, mut config: Value) -> Loaded {
    config["version"] = 1.into();
    config["resources"] = bundle;
    let no_variables = Environment::default();
    match check_for_application(Path::new("test"), Node::from_json(&config), &no_variables) {
        Ok(loaded) => loaded,
        Err(error) => panic!("the configuration of the test is invalid:\n{error}"),
    }
}

impl TestGateway {
    /// Starts a gateway with these resources.
    pub fn start(bundle: Value) -> Self {
        Self::configured(bundle, json!({}))
    }

    /// Starts a gateway with these resources and the other fields of a configuration file.
    /// Addresses in it are ignored.
    pub fn configured(bundle: Value, config: Value) -> Self {
        Self::serving(DGate::builder().loaded(loaded(bundle, config)))
    }

    /// Builds and starts a gateway.
    ///
    /// # Panics
    /// If it cannot be built.
    pub fn serving(builder: Builder) -> Self {
        let (started_tx, started_rx) = mpsc::channel();
        let (stop, stopped) = oneshot::channel::<Duration>();
        let run = move || {
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()
                .expect("a runtime for the gateway");
            runtime.block_on(async {
                let gateway = match builder.build().await {
                    Ok(gateway) => gateway,
                    Err(error) => panic!("the gateway of the test cannot be built:\n{error}"),
                };
                let workers = inner_gateway(&gateway).settings().workers;
                let server =
                    Server::start(&gateway, &["127.0.0.1:0"], workers).expect("a free port");
                let admin = Admin::on("127.0.0.1:0").start(&gateway).await;
                let admin = admin.expect("a free port");
                let _ = started_tx.send((gateway, server.addresses()[0], admin.address()));
                match stopped.await {
                    Ok(limit) => server.shutdown(limit).await,
                    Err(_) => server.shutdown(Duration::ZERO).await,
                }
            });
        };
        let thread = std::thread::Builder::new().name("gateway".to_owned());
        let thread = thread.spawn(run).expect("a thread for the gateway");
        let (gateway, proxy, admin) = started_rx.recv().expect("the gateway started");
        Self {
            gateway,
            proxy,
            admin,
            stop: Some(stop),
            thread: Some(thread),
        }
    }

    /// Returns the proxy listener's address.
    pub fn addr(&self) -> SocketAddr {
        self.proxy
    }

    /// Returns the proxy listener's URL, `http://127.0.0.1:port`.
    pub fn url(&self) -> String {
        format!("http://{}", self.proxy)
    }

    /// The address of the Admin API.
    pub fn admin_addr(&self) -> SocketAddr {
        self.admin
    }

    /// The gateway itself.
    pub fn gateway(&self) -> &DGate {
        &self.gateway
    }

    /// The gateway's internal control plane, with its state, snapshot and ledger.
    pub fn control(&self) -> &Arc<Control> {
        inner_gateway(&self.gateway).control()
    }

    /// Sends a request to the Admin API.
    pub async fn admin(&self, method: &str, path: &str, body: Option<Value>) -> Reply {
        call(self.admin, method, path, &[], body).await
    }

    /// Applies a bundle and returns the response.
    ///
    /// # Panics
    /// If it is rejected.
    pub async fn apply(&self, bundle: Value) -> Value {
        let response = self.admin("POST", "/api/v1/apply", Some(bundle)).await;
        assert_eq!(response.status, 200, "{}", response.text());
        response.json()
    }

    /// Like [`Self::apply`], but as a restore, which accepts what is an error in new input.
    pub async fn restore(&self, bundle: Value) -> Value {
        let path = "/api/v1/apply?restore=true&entry_positions=true&newer=overwrite";
        let response = self.admin("POST", path, Some(bundle)).await;
        assert_eq!(response.status, 200, "{}", response.text());
        response.json()
    }

    /// Starts a graceful shutdown that takes at most `limit`. Use [`wait`](Self::wait) to wait for
    /// it.
    pub fn drain(&mut self, limit: Duration) {
        if let Some(stop) = self.stop.take() {
            let _ = stop.send(limit);
        }
    }

    /// Waits until the gateway has stopped.
    pub fn wait(mut self) {
        if let Some(thread) = self.thread.take() {
            assert!(thread.join().is_ok(), "the gateway's thread panicked");
        }
    }
}

impl Drop for TestGateway {
    fn drop(&mut self) {
        drop(self.stop.take());
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

/// Calls an Admin API. `path` is relative to `/api/v1/`.
pub async fn call_api(admin: SocketAddr, method: &str, path: &str, body: Option<Value>) -> Reply {
    call(admin, method, &format!("/api/v1/{path}"), &[], body).await
}

/// Sends a request with extra headers and an optional JSON body to an Admin API or a proxy
/// listener.
pub async fn call(
    admin: SocketAddr,
    method: &str,
    path: &str,
    headers: &[(&str, &str)],
    body: Option<Value>,
) -> Reply {
    let body = body.map(|b| b.to_string()).unwrap_or_default();
    let mut request = format!(
        "{method} {path} HTTP/1.1\r\nHost: {admin}\r\nContent-Length: {}\r\n",
        body.len()
    );
    for (name, value) in headers {
        request += &format!("{name}: {value}\r\n");
    }
    send_raw(admin, request + "\r\n" + &body).await
}
