//! Tests of TCP streams that an application adds with the builder.

use dgate::DGate;
use dgate::resource::{Key, Kind};
use dgate_tests::gateway::{loaded, proxy_to};
use serde_json::json;

#[tokio::test]
async fn builder_adds_one_stream_per_port_to_any_configuration() {
    let configured = DGate::builder().loaded(loaded(proxy_to("http://127.0.0.1:9"), json!({})));
    // Both addresses share one stream and one service. `configured` has a second service.
    for (builder, expected_services) in [(DGate::builder(), 1), (configured, 2)] {
        let builder = builder
            .stream("127.0.0.1:5432", "tcp://127.0.0.1:9")
            .stream("[::1]:5432", "tcp://127.0.0.1:9");
        let gateway = builder.build().await.unwrap();
        let state = dgate_program::inner_gateway(&gateway).control().state();
        let stream = state.get(&Key::new(Kind::Stream, "default", "port-5432"));
        assert_eq!(stream.unwrap().spec.to_json()["ports"], json!([5432]));
        assert_eq!(state.of_kind(Kind::Service).count(), expected_services);
    }
}

#[tokio::test]
async fn builder_rejects_invalid_streams() {
    for (address, url, expected_text) in [
        ("127.0.0.1:0", "tcp://127.0.0.1:9", "fixed TCP port"),
        ("unix:db.sock", "tcp://127.0.0.1:9", "fixed TCP port"),
        ("127.0.0.1:5432", "http://127.0.0.1:9", "tcp://"),
    ] {
        let built = DGate::builder().stream(address, url).build().await;
        let error = built.err().unwrap().to_string();
        assert!(error.contains(expected_text), "{error}");
    }
}
