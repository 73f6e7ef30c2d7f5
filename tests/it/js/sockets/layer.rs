//! WebSockets of a module that a Rust application uses as a layer.

use super::{KEY_HEADERS, Peer, worker};
use dgate::js::JsModule;
use dgate::{DGate, Exchange, Pipeline, Server};
use serde_json::{from_value, json};

#[tokio::test]
async fn sockets_stay_open_and_share_a_broadcast_channel() {
    let source = worker(
        "const room = new BroadcastChannel('room');
        room.onmessage = (event) => server.send(event.data);
        server.onmessage = (event) => room.postMessage(event.data);",
    );
    let module = from_value(json!({"name": "app", "source": source})).unwrap();
    let stack = Pipeline::builder()
        .layer(JsModule::compile("app", &[module]).unwrap())
        .service(Pipeline::handler(|_: Exchange| async { "unreached" }));
    let gateway = DGate::builder().route("/**", stack).build().await.unwrap();
    let workers = 2;
    let server = Server::start(&gateway, &["127.0.0.1:0"], workers).unwrap();
    let join = || Peer::handshake(server.addresses()[0], KEY_HEADERS);
    let (mut speaker, mut listener) = (join(), join());

    speaker.send("hello");

    assert_eq!(listener.read(), "hello".into());
}
