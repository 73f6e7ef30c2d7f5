//! Tests of `WebSocketPair`, and of responses with a `webSocket`.

use super::*;
use bytes::Bytes;

#[tokio::test]
async fn delivers_messages_in_order_in_each_isolation() {
    for isolation in ["shared", "request", "thread"] {
        let code = format!("server.send('welcome'); {ECHO}");
        let gateway = start_worker(&code, json!({"isolation": isolation}));
        let mut client = Peer::open(&gateway);
        let messages = [
            Message::text("one"),
            Message::text(""),
            Message::binary(vec![0, 255]),
            Message::binary(vec![7; 1 << 20]),
        ];
        for message in &messages {
            client.send(message.clone());
        }
        assert_eq!(client.read(), "welcome".into());
        for message in messages {
            assert!(client.read() == message, "{isolation}");
        }
    }
}

#[tokio::test]
async fn responds_to_ping_in_each_isolation() {
    for isolation in ["shared", "request", "thread"] {
        let gateway = start_worker(ECHO, json!({"isolation": isolation}));
        let mut client = Peer::open(&gateway);
        client.send(Message::Ping("there?".into()));
        assert_eq!(client.read(), Message::Pong("there?".into()));
    }
}

#[tokio::test]
async fn keeps_handshake_headers_except_extensions() {
    let code = "headers.set('sec-websocket-protocol', 'b'); headers.set('set-cookie', 'a=1');
        headers.set('sec-websocket-extensions', 'permessage-deflate');";
    let gateway = start_worker(code, json!({}));
    let head = Peer::open(&gateway).head.to_lowercase();
    assert!(head.contains("sec-websocket-protocol: b\r\n"), "{head}");
    assert!(head.contains("set-cookie: a=1\r\n"), "{head}");
    assert!(!head.contains("extensions"), "{head}");
}

#[tokio::test]
async fn keeps_socket_through_response_copies_and_plugins() {
    let code = format!(
        "{ECHO} const original = new Response(null, {{ status: 101, webSocket: client }});
        return new Response(original.body, original);"
    );
    let outer =
        "export const responseModifier = (ctx) => new Response(ctx.response.body, ctx.response);
        export const position = 'listed';
        export const requestHandler = (ctx) => ctx.next();";
    let modules = [
        ("app", &*worker(&code), json!({})),
        ("outer", outer, json!({})),
    ];
    let mut resources = modules_bundle(&modules, None);
    resources["routes"][0]["modules"] = json!(["outer", "app"]);
    resources["routes"][0]["plugins"] = json!([{"name": "cache"}, {"name": "compress"}]);
    let gateway = TestGateway::start(resources);

    // Twice, because the second handshake would fail if the first response were cached.
    Peer::open(&gateway).assert_echoes();
    Peer::open(&gateway).assert_echoes();
}

#[tokio::test]
async fn authenticates_before_handshake() {
    let mut resources = modules_bundle(&[("app", &worker(ECHO), json!({}))], None);
    resources["routes"][0]["plugins"] = json!([{"name": "key-auth"}]);
    resources["consumers"] =
        json!([{"name": "ann", "credentials": [{"key": "a-long-enough-key-of-ann"}]}]);
    let gateway = TestGateway::start(resources);
    assert_eq!(Peer::handshake(gateway.addr(), KEY_HEADERS).status(), "401");
    let headers = format!("{KEY_HEADERS}apikey: a-long-enough-key-of-ann\r\n");
    Peer::handshake(gateway.addr(), &headers).assert_echoes();
}

#[tokio::test]
async fn echoes_over_http2_until_stream_is_reset() {
    let gateway = start_worker(ECHO, json!({}));
    let tcp = tokio::net::TcpStream::connect(gateway.addr())
        .await
        .unwrap();
    let (mut client, connection) = h2::client::handshake(tcp).await.unwrap();
    tokio::spawn(connection);
    poll_until(
        DEADLINE,
        "the server to enable extended CONNECT",
        async || client.is_extended_connect_protocol_enabled(),
    )
    .await;

    let request = http::Request::connect("http://h/app/")
        .extension(h2::ext::Protocol::from_static("websocket"))
        .header("sec-websocket-version", "13");
    let (response, mut send_stream) = client
        .send_request(request.body(()).unwrap(), false)
        .unwrap();
    let mut response = response.await.unwrap();
    assert_eq!(response.status(), 200);

    // A masked text frame with `hi`, which comes back unmasked.
    send_stream
        .send_data(Bytes::from_static(b"\x81\x82\0\0\0\0hi"), false)
        .unwrap();
    let echo = response.body_mut().data().await.unwrap().unwrap();
    assert_eq!(echo, &b"\x81\x02hi"[..]);

    // The module sees a reset of the stream as a lost connection.
    send_stream.send_reset(h2::Reason::CANCEL);
    let lost_connection = json!([[
        ABNORMAL_CLOSURE,
        "the connection ended without a close frame",
        false
    ]]);
    wait_for_events(&gateway, lost_connection).await;
}

#[tokio::test]
async fn relays_messages_between_clients_of_one_engine() {
    let code = "(globalThis.room ??= new Set()).add(server);
        server.onmessage = (event) => { for (const other of room) other.send(event.data); };";
    let gateway = start_worker(code, json!({}));
    let mut ann = Peer::open(&gateway);
    let mut bob = Peer::open(&gateway);
    // A member that has left must not disturb the others.
    drop(Peer::open(&gateway));

    ann.send("café");
    assert_eq!(ann.read(), "café".into());
    assert_eq!(bob.read(), "café".into());

    drop(ann);
    bob.assert_echoes();
}

#[tokio::test]
async fn rejects_handshake_without_key_or_supported_version() {
    let gateway = start_worker(ECHO, json!({}));
    let no_headers = "";
    let old_version = KEY_HEADERS.replace("Version: 13", "Version: 8");
    assert_eq!(Peer::handshake(gateway.addr(), no_headers).status(), "400");
    assert_eq!(
        Peer::handshake(gateway.addr(), &old_version).status(),
        "400"
    );
}

#[tokio::test]
async fn fails_socket_response_to_plain_request() {
    let source = "export const requestHandler = () => new Response(null, { status: 101, webSocket: new WebSocketPair()[0] });";
    let gateway = gateway(&[("app", source, json!({}))], None);
    assert_eq!(get(gateway.addr(), "/app/").await.status, 500);
}

#[tokio::test]
async fn fails_response_whose_socket_is_already_accepted() {
    let gateway = start_worker("client.accept();", json!({}));
    assert_eq!(Peer::handshake(gateway.addr(), KEY_HEADERS).status(), "500");
}

/// The value of this handler body, which can use the pair `a` and `b`, and a `response` with `a`.
/// `failure(action)` returns the name of an exception, and `next(socket, type)` waits for an event.
async fn value_with_pair(body: &str) -> Value {
    let prelude = "
        const failure = (action) => { try { action(); } catch (error) { return error.name; } };
        const next = (socket, type) => new Promise((resolve) => socket.addEventListener(type, resolve, { once: true }));
        const [a, b] = new WebSocketPair();
        const response = new Response(null, { status: 101, webSocket: a });";
    let source = format!("export async function requestHandler() {{ {prelude} {body} }}");
    let gateway = gateway(
        &[("app", &source, json!({"permissions": {"net": []}}))],
        None,
    );
    get(gateway.addr(), "/app/").await.json()
}

#[tokio::test]
async fn new_pair_is_open_but_cannot_send_before_accept() {
    let body = "return {
        readyState: a.readyState,
        url: a.url ?? null,
        protocol: a.protocol,
        isInResponse: response.webSocket === a,
        socketOfPlainResponse: new Response().webSocket ?? null,
        send: failure(() => a.send('x')),
    };";
    let expected = json!({
        "readyState": 1,
        "url": null,
        "protocol": "",
        "isInResponse": true,
        "socketOfPlainResponse": null,
        "send": "TypeError",
    });
    assert_eq!(value_with_pair(body).await, expected);
}

#[tokio::test]
async fn throws_on_invalid_use_of_socket_classes() {
    // A close reason may have 123 bytes, and `é` takes two.
    let body = "a.accept();
        b.accept();
        return {
            reservedCloseCode: failure(() => a.close(1005)),
            closeCodeOutOfRange: failure(() => a.close(999)),
            reasonWithoutCode: failure(() => a.close(undefined, 'x')),
            reasonTooLong: failure(() => a.close(1000, 'é'.repeat(62))),
            cloneOfSocketResponse: failure(() => response.clone()),
            status101WithoutSocket: failure(() => new Response(null, { status: 101 })),
            status101WithOtherObject: failure(() => new Response(null, { status: 101, webSocket: {} })),
            urlWithOtherScheme: failure(() => new WebSocket('ftp://127.0.0.1/')),
            urlWithFragment: failure(() => new WebSocket('ws://127.0.0.1/#')),
            repeatedProtocol: failure(() => new WebSocket('ws://127.0.0.1/', ['a', 'a'])),
            staysOpen: a.readyState === 1,
        };";
    let expected = json!({
        "reservedCloseCode": "InvalidAccessError",
        "closeCodeOutOfRange": "InvalidAccessError",
        "reasonWithoutCode": "InvalidAccessError",
        "reasonTooLong": "SyntaxError",
        "cloneOfSocketResponse": "TypeError",
        "status101WithoutSocket": "RangeError",
        "status101WithOtherObject": "TypeError",
        "urlWithOtherScheme": "SyntaxError",
        "urlWithFragment": "SyntaxError",
        "repeatedProtocol": "SyntaxError",
        "staysOpen": true,
    });
    assert_eq!(value_with_pair(body).await, expected);
}

#[tokio::test]
async fn pair_carries_binary_messages_until_it_closes() {
    let body = "a.accept();
        b.accept();
        const observed = {};
        a.send(new DataView(new Uint8Array([1, 2, 3]).buffer, 1));
        observed.buffered = a.bufferedAmount;
        observed.bytes = [...new Uint8Array((await next(b, 'message')).data)];
        b.binaryType = 'blob';
        a.send(new TextEncoder().encode('hi'));
        observed.blob = await (await next(b, 'message')).data.text();
        a.close();
        observed.closing = { readyState: a.readyState, send: failure(() => a.send('x')) };
        const events = await Promise.all([next(a, 'close'), next(b, 'close')]);
        observed.closed = events.map((event) => ({
            isCloseEvent: event instanceof CloseEvent, code: event.code, wasClean: event.wasClean, readyState: event.target.readyState,
        }));
        return observed;";
    // A `readyState` of 2 is `CLOSING`, and 3 is `CLOSED`.
    let closed =
        json!({"isCloseEvent": true, "code": NO_STATUS, "wasClean": true, "readyState": 3});
    let expected = json!({
        "buffered": 2,
        "bytes": [2, 3],
        "blob": "hi",
        "closing": {"readyState": 2, "send": "TypeError"},
        "closed": [closed, closed],
    });
    assert_eq!(value_with_pair(body).await, expected);
}

#[tokio::test]
async fn delivers_message_burst_before_close_frame() {
    // The module expects 3,000 numbers in order, and closes with 4000 otherwise. After the last
    // number, it sends 50 large messages and closes immediately.
    let code = "let count = 0;
        server.onmessage = ({ data }) => {
            if (Number(data) !== count++) server.close(4000);
            if (count < 3000) return;
            for (let n = 0; n < 50; n++) server.send(new Uint8Array(100_000).fill(n));
            server.close(1000);
        };";
    let gateway = start_worker(code, json!({"limits": {"cpu": "5s"}}));
    let mut client = Peer::open(&gateway);
    for n in 0..3000 {
        client.socket.write(n.to_string().into()).unwrap();
    }
    client.socket.flush().unwrap();

    for n in 0..50 {
        assert!(client.read() == Message::binary(vec![n; 100_000]));
    }
    assert_eq!(client.read_close_code(), NORMAL_CLOSURE);
}
