//! Tests of the memory, CPU and time limits for WebSockets, and of their buffers.

use super::*;
use std::time::Duration;

fn memory_limit(size: &str) -> Value {
    json!({"limits": {"memory": size, "cpu": "5s"}})
}

#[tokio::test]
async fn limits_message_to_sixteenth_of_memory() {
    let gateway = start_worker(ECHO, memory_limit("16MiB"));
    let mut client = Peer::open(&gateway);
    client.send(vec![0; 1 << 20]);
    assert_eq!(client.read().len(), 1 << 20);
    client.send(vec![0; (1 << 20) + 1]);
    assert_eq!(client.read_close_code(), MESSAGE_TOO_BIG);
}

#[tokio::test]
async fn closes_only_socket_with_full_buffer() {
    let code = "server.onmessage = ({ data }) => {
        if (data !== 'flood') return server.send(data);
        for (let n = 0; n < 4000; n++) server.send(new Uint8Array(65536));
    };";
    let gateway = start_worker(code, memory_limit("16MiB"));
    let mut other = Peer::open(&gateway);
    let mut client = Peer::open(&gateway);

    // The client reads none of the 250 MiB that the module sends.
    client.send("flood");
    wait_for_events(
        &gateway,
        json!([[TRY_AGAIN_LATER, "too many bytes are buffered", false]]),
    )
    .await;
    other.assert_echoes();
}

#[tokio::test]
async fn applies_backpressure_to_client_that_does_not_read() {
    let gateway = start_worker(ECHO, memory_limit("16MiB"));
    let mut client = Peer::open(&gateway);
    let write_timeout = Some(Duration::from_millis(500));
    client
        .socket
        .get_ref()
        .set_write_timeout(write_timeout)
        .unwrap();
    let message = Message::binary(vec![1; 60_000]);

    // Send until a write times out, because the gateway has stopped reading.
    let mut sent_count = 1;
    while client.socket.send(message.clone()).is_ok() {
        sent_count += 1;
        assert!(sent_count < 5000, "the gateway reads without a limit");
    }

    // No message is lost, including the one whose write has timed out.
    for _ in 1..sent_count {
        assert!(client.read() == message);
    }
    client.socket.get_ref().set_write_timeout(None).unwrap();
    client.socket.flush().unwrap();
    assert!(client.read() == message);
}

#[tokio::test]
async fn limits_socket_count_by_memory() {
    let gateway = start_worker("", memory_limit("4MiB"));

    // This memory limit allows 128 sockets.
    let mut clients: Vec<_> = (0..128).map(|_| Peer::open(&gateway)).collect();
    assert_eq!(Peer::handshake(gateway.addr(), KEY_HEADERS).status(), "503");

    drop(clients.pop());
    poll_until(DEADLINE, "a handshake to succeed again", async || {
        Peer::handshake(gateway.addr(), KEY_HEADERS).status() == "101"
    })
    .await;
}

#[tokio::test]
async fn applies_limits_per_message() {
    let code = "server.onmessage = async ({ data }) => {
        while (data === 'loop');
        for (const end = Date.now() + 20; Date.now() < end; );
        await fetch('data:,x');
        server.send(data);
    };";
    let gateway = start_worker(code, json!({"limits": {"cpu": "200ms", "fetches": 1}}));
    let mut client = Peer::open(&gateway);
    let mut other = Peer::open(&gateway);

    // Each message takes 20 ms and one fetch, so together they are far above both limits.
    for _ in 0..25 {
        client.assert_echoes();
    }

    // A single message that exceeds a limit closes only its own socket.
    client.send("loop");
    assert_eq!(client.read_close_code(), INTERNAL_ERROR);
    other.assert_echoes();
}

#[tokio::test]
async fn derives_idle_timeout_from_wall_limit() {
    let code = "setTimeout(() => server.send('late'), 700);";
    let gateway = start_worker(code, json!({"limits": {"wall": "300ms"}}));
    let mut client = Peer::open(&gateway);

    // The idle timeout is ten times `wall`, so the message after 700 ms still arrives.
    assert_eq!(client.read(), "late".into());
    assert_eq!(client.read_close_code(), GOING_AWAY);
    wait_for_events(&gateway, json!([[GOING_AWAY, "the socket was idle", true]])).await;
}

#[tokio::test]
async fn stops_endless_message_loop_within_socket_pair() {
    let source = "export function requestHandler() {
        for (const socket of new WebSocketPair()) {
            socket.accept();
            socket.onmessage = () => socket.send('again');
            socket.send('first');
        }
        return new Promise(() => {});
    }";
    let gateway = gateway(&[("app", source, json!({"limits": {"cpu": "50ms"}}))], None);
    assert_eq!(
        get(gateway.addr(), "/app/").await.json()["code"],
        "module_limit"
    );
}

#[tokio::test]
async fn frees_last_message_of_each_idle_socket() {
    let gateway = start_worker(
        "server.onmessage = ({ data }) => server.send(data.byteLength);",
        memory_limit("8MiB"),
    );

    // Together, the messages are about twice the memory limit.
    let mut clients: Vec<_> = (0..40).map(|_| Peer::open(&gateway)).collect();
    for client in &mut clients {
        client.send(vec![0; 400_000]);
        assert_eq!(client.read(), "400000".into());
    }
}

#[tokio::test]
async fn reassembles_fragments_across_ping_and_outgoing_messages() {
    // The module follows each echo with a message of 20,000 bytes.
    let code = format!(
        "{ECHO} server.addEventListener('message', () => server.send(new Uint8Array(20000)));"
    );
    let gateway = start_worker(&code, json!({}));
    let mut client = Peer::open(&gateway);

    // Three masked frames: the message `a`, the first fragment `b`, and a ping.
    let message_fragment_ping = b"\x81\x81\0\0\0\0a\x01\x81\0\0\0\0b\x89\x80\0\0\0\0";
    client
        .socket
        .get_mut()
        .write_all(message_fragment_ping)
        .unwrap();

    // Wait until the gateway has written its responses to `a`, while `b` is still incomplete.
    while client.read().len() != 20_000 {}

    // The final fragment `c` arrives byte by byte. Reading times out unless `bc` is echoed.
    for byte in b"\x80\x81\0\0\0\0c" {
        client.socket.get_mut().write_all(&[*byte]).unwrap();
    }
    while client.read() != "bc".into() {}
}

#[tokio::test]
async fn rejects_large_message_at_frame_header() {
    let code = format!("{ECHO} server.accept({{ maxMessageBytes: 5 }});");
    let gateway = start_worker(&code, json!({}));

    // The payload of the last frame never arrives.
    for (frames, close_code) in [
        (&b"\x82\x86\0\0\0\0"[..], MESSAGE_TOO_BIG),
        (b"\x02\x83\0\0\0\0abc\x80\x83\0\0\0\0", MESSAGE_TOO_BIG),
        (b"\x89\xfe\xff\xff\0\0\0\0", PROTOCOL_ERROR),
    ] {
        let mut client = Peer::open(&gateway);
        client.send(Message::Ping("longer than a message".into()));
        assert!(client.read().is_pong());
        client.assert_echoes();
        client.socket.get_mut().write_all(frames).unwrap();
        assert_eq!(client.read_close_code(), close_code);
    }
}
