//! A custom `dgate` binary with the plugin from `blocklist.rs`, which demonstrates Admin API
//! endpoints, replicated records and a metric.
//!
//! ```text
//! cargo run -p example-blocklist -- serve --config examples/blocklist/dgate.yaml
//! curl -i http://127.0.0.1:8080/                                               # 200
//! curl -X PUT -d 'too curious' http://127.0.0.1:9080/api/v1/plugin/blocklist/address/127.0.0.1
//! curl -i http://127.0.0.1:8080/                                               # 403
//! curl http://127.0.0.1:9080/api/v1/plugin/blocklist/address                   # the list
//! curl -X DELETE http://127.0.0.1:9080/api/v1/plugin/blocklist/address/127.0.0.1
//! ```

mod blocklist;

use dgate::DGate;
use std::process::ExitCode;

#[tokio::main]
async fn main() -> ExitCode {
    DGate::builder()
        .plugin::<blocklist::Blocklist>()
        .cli()
        .await
}
