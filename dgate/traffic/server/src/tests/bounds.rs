//! Tests of the limits on connections and listeners.

use super::*;

fn bind(addr: SocketAddr, only_v6: bool, workers: usize) -> std::io::Result<Vec<Listener>> {
    Listener::bind_each(&Address::Tcp(addr), only_v6, workers)
}

#[tokio::test]
async fn clients_wait_above_max_connections() {
    let server = Server::bounded(|_| (), ConnectionLimiter::new(Some(2), None));
    let mut a = server.connect().await;
    let mut b = server.connect().await;
    assert!(a.get("/a").await.contains(" 200 ") && b.get("/b").await.contains(" 200 "));
    let mut third = server.connect().await;
    third.send("GET /c HTTP/1.1\r\nhost: a\r\n\r\n").await;
    assert!(
        timeout(Duration::from_millis(100), third.0.peek(&mut [0]))
            .await
            .is_err()
    );
    drop(a);
    assert!(third.response().await.contains(" 200 "));
    // A change of the limit wakes waiting clients.
    let mut fourth = server.connect().await;
    server.limiter.set(None, None);
    assert!(fourth.get("/d").await.contains(" 200 "));
}

#[tokio::test]
async fn closes_connections_above_the_limit_per_client() {
    let server = Server::bounded(|_| (), ConnectionLimiter::new(None, Some(1)));
    let mut first = server.connect().await;
    assert!(first.get("/a").await.contains(" 200 "));
    let mut second = server.connect().await;
    assert_eq!(second.read_to_end().await, "");
    drop(first);
    server
        .wait_until("released", |s| s.limiter.open_connections() == 0)
        .await;
    assert!(server.connect().await.get("/b").await.contains(" 200 "));
}

#[test]
fn reports_ports_in_use() {
    let any = "127.0.0.1:0".parse().unwrap();
    let one = bind(any, false, 1).unwrap();
    let many = bind(any, false, 3).unwrap();
    assert_eq!(many.len(), 3);
    for listener in [&one[0], &many[0], &many[2]] {
        let addr = listener.address().socket_addr();
        for workers in [1, 2] {
            let error = bind(addr, false, workers).unwrap_err();
            assert_eq!(error.kind(), std::io::ErrorKind::AddrInUse);
        }
    }
    let ports: Vec<_> = many.iter().map(|l| l.address().socket_addr()).collect();
    assert!(ports.windows(2).all(|w| w[0] == w[1]));
    assert_eq!(one[0].share(2).unwrap().len(), 2);
}

#[test]
fn ipv4_and_ipv6_have_separate_listeners_on_one_port() {
    let v4 = bind("0.0.0.0:0".parse().unwrap(), false, 2).unwrap();
    let port = v4[0].address().socket_addr().port();
    let v6 = SocketAddr::from((std::net::Ipv6Addr::UNSPECIFIED, port));
    // Without IPv6, this cannot be tested.
    if std::net::TcpListener::bind("[::1]:0").is_ok() {
        assert_eq!(bind(v6, true, 2).unwrap().len(), 2);
    }
}

#[tokio::test]
async fn dropping_an_acceptor_drains_its_connections() {
    let (listener, addr) = listen();
    let task = tokio::spawn(
        listener.serve(ConnectionLimiter::default(), |accepted| async move {
            let mut stream = accepted.stream;
            stream.write_all(b"hi!").await.unwrap();
            accepted.guard.draining().await;
            stream.write_all(b"bye").await.unwrap();
        }),
    );
    let mut client = Client(TcpStream::connect(addr).await.unwrap());
    assert_eq!(&client.read3().await.unwrap(), b"hi!");
    task.abort();
    assert_eq!(client.read_to_end().await, "bye");
}

#[cfg(feature = "tls")]
#[tokio::test(start_paused = true)]
async fn a_stalled_handshake_times_out() {
    let stalled = std::future::pending::<std::io::Result<()>>();
    let deadline = tokio::time::Instant::now() + TEST_TIMEOUT;
    let handshake = crate::acceptor::handshake_until(deadline, stalled);
    assert!(handshake.await.is_err());
}
