//! Tests of `response.webSocket` for a socket that a service or a later module has accepted.

use super::*;
use dgate_tests::fixtures::bundle;

/// Defines `relay`, which marks the messages in both directions.
const RELAY: &str = "function relay(response) {
    const upstream = response.webSocket;
    const [client, server] = Object.values(new WebSocketPair());
    upstream.accept();
    server.accept();
    server.onmessage = ({ data }) => upstream.send(`>${data}`);
    upstream.onmessage = ({ data }) => server.send(typeof data === 'string' ? `<${data}` : data);
    server.onclose = ({ code }) => upstream.close(code);
    return new Response(null, { status: 101, webSocket: client, headers: response.headers });
}";

const HANDLER: &str = "export const position = 'listed';
    export const requestHandler = async (ctx) => relay(await ctx.next());";

/// Ends a handshake response that chooses a subprotocol and compression.
const NEGOTIATED: &[u8] =
    b"Sec-WebSocket-Protocol: chat\r\nSec-WebSocket-Extensions: permessage-deflate\r\n\r\n";

/// Starts a gateway whose route to `server` lists these modules. They have no network permission.
fn start(sources: &[&str], server: &Server) -> TestGateway {
    let mut modules = Vec::new();
    let mut plugins = Vec::new();
    for (index, source) in sources.iter().enumerate() {
        modules.push(json!({"name": format!("m{index}"), "source": format!("{RELAY}\n{source}")}));
        plugins.push(format!("module/m{index}"));
    }
    TestGateway::start(bundle(json!({
        "services": [{"name": "chat", "urls": [format!("http://{}", server.addr)]}],
        "modules": modules,
        "routes": [{"name": "app", "paths": ["/**"], "service": "chat", "plugins": plugins}],
    })))
}

#[test]
fn filters_messages_of_service() {
    let server = Server::new();
    for source in [
        HANDLER,
        "export default { fetch: async (request) => relay(await fetch(request)) };",
        "export const requestHandler = async (ctx) => relay(await ctx.next(ctx.request, { service: 'chat' }));",
        "export const requestHandler = async (ctx) => relay(new Response(null, await ctx.next()));",
        "export const responseModifier = (ctx) => relay(ctx.response);",
    ] {
        let gateway = start(&[source], &server);
        let mut client = Peer::open(&gateway);
        let mut origin = server.accept();
        origin.send("down");
        assert_eq!(client.read(), "<down".into(), "{source}");
        client.send("up");
        assert_eq!(origin.read(), ">up".into(), "{source}");
        client.close(4000, "");
        assert_eq!(origin.read_close_code(), 4000, "{source}");
    }
}

#[test]
fn filters_messages_of_later_module() {
    let server = Server::new();
    let gateway = start(&[HANDLER, HANDLER], &server);
    let mut client = Peer::open(&gateway);
    let mut origin = server.accept();
    client.send("up");
    assert_eq!(origin.read(), ">>up".into());
    origin.send("down");
    assert_eq!(client.read(), "<<down".into());
}

#[test]
fn decompresses_messages_and_keeps_subprotocol() {
    let server = Server::responding(NEGOTIATED);
    let gateway = start(&[HANDLER], &server);
    let mut client = Peer::open(&gateway);
    assert!(client.head.contains("protocol: chat"), "{}", client.head);
    assert!(!client.head.contains("deflate"), "{}", client.head);

    // From RFC 7692 §7.2.3: `Hello` in two fragments with a ping between them, and then again as a
    // reference to the first message.
    let frames =
        b"\x41\x03\xf2\x48\xcd\x89\x00\x80\x04\xc9\xc9\x07\x00\xc1\x05\xf2\x00\x11\x00\x00";
    let mut origin = server.accept();
    origin.socket.get_mut().write_all(frames).unwrap();
    origin.send("plain");
    for expected in ["<Hello", "<Hello", "<plain"] {
        assert_eq!(client.read(), expected.into());
    }
}

#[test]
fn socket_that_is_not_accepted_stays_byte_copy() {
    let server = Server::responding(NEGOTIATED);
    let handler = |result: &str| {
        format!(
            "export async function requestHandler(ctx) {{ const response = await ctx.next(); return {result}; }}"
        )
    };
    for source in [
        handler("response"),
        handler("response.webSocket && response"),
        handler("new Response(response.body, response)"),
        handler("new Response(null, { status: 101, webSocket: response.webSocket })"),
        "export const responseModifier = ({ response }) => response.webSocket && response;"
            .to_owned(),
    ] {
        let gateway = start(&[&source], &server);
        let mut client = Peer::open(&gateway);
        for header in ["protocol: chat", "extensions: permessage-deflate"] {
            assert_eq!(
                client.head.matches(header).count(),
                1,
                "{source}\n{}",
                client.head
            );
        }
        // No WebSocket codec would pass on these bytes.
        let mut origin = server.accept();
        origin.socket.get_mut().write_all(b"\xf3\x01x").unwrap();
        let mut bytes = [0; 3];
        client.socket.get_mut().read_exact(&mut bytes).unwrap();
        assert_eq!(&bytes, b"\xf3\x01x", "{source}");
    }
}

#[test]
fn accepts_socket_of_service_after_handshake() {
    let source = "export async function requestHandler(ctx) {
        const upstream = (await ctx.next()).webSocket;
        const [client, server] = Object.values(new WebSocketPair());
        server.accept();
        server.onmessage = () => upstream.accept();
        upstream.onmessage = ({ data }) => server.send(data);
        return new Response(null, { status: 101, webSocket: client });
    }";
    let server = Server::new();
    let gateway = start(&[source], &server);
    let mut client = Peer::open(&gateway);
    let mut origin = server.accept();
    origin.send("early");
    client.send("password");
    assert_eq!(client.read(), "early".into());
}

#[test]
fn fails_instead_of_passing_messages_unfiltered() {
    let unknown_extension = Server::responding(b"Sec-WebSocket-Extensions: x-other\r\n\r\n");
    let plain = Server::new();
    for (source, server) in [
        (HANDLER, &unknown_extension),
        (
            "export const responseModifier = (ctx) => ctx.response.webSocket.accept();",
            &plain,
        ),
    ] {
        let gateway = start(&[source], server);
        assert_eq!(
            Peer::handshake(gateway.addr(), KEY_HEADERS).status(),
            "500",
            "{source}"
        );
    }
}

#[test]
fn slow_client_slows_down_service() {
    const MESSAGE_SIZE: usize = 64 * 1024;
    let server = Server::new();
    let gateway = start(&[HANDLER], &server);
    let mut client = Peer::open(&gateway);
    let mut origin = server.accept();

    // Send until the connection blocks. Without backpressure, the module's buffer would overflow.
    let stream = origin.socket.get_mut();
    stream
        .set_write_timeout(Some(std::time::Duration::from_millis(500)))
        .unwrap();
    let message = Message::binary(vec![7; MESSAGE_SIZE]);
    let sent = (0..2048)
        .take_while(|_| origin.socket.send(message.clone()).is_ok())
        .count();
    assert!(sent < 2048);
    for _ in 0..sent {
        assert_eq!(client.read().len(), MESSAGE_SIZE);
    }
}

#[test]
fn passes_pings_on_to_quiet_side() {
    let server = Server::new();
    let source = format!("{RELAY}\n{HANDLER}");
    let gateway = TestGateway::start(bundle(json!({
        "services": [{"name": "chat", "urls": [format!("http://{}", server.addr)]}],
        "modules": [{"name": "relay", "source": source, "limits": {"wall": "2s"}}],
        "routes": [{"name": "app", "paths": ["/**"], "service": "chat", "plugins": ["module/relay"]}],
    })));
    let mut client = Peer::open(&gateway);
    let mut origin = server.accept();
    assert_relays_ping(&mut origin, &mut client);
    assert_relays_ping(&mut client, &mut origin);
}

/// Pings until the receiver has been quiet for long enough to get a ping too.
fn assert_relays_ping(sender: &mut Peer, receiver: &mut Peer) {
    std::thread::scope(|scope| {
        let received = scope.spawn(|| receiver.read());
        while !received.is_finished() {
            sender.send(Message::Ping("there?".into()));
            while !sender.read().is_pong() {}
            std::thread::sleep(std::time::Duration::from_millis(50));
        }
        assert!(received.join().unwrap().is_ping());
    });
}
