//! An outbound HTTP proxy that opens tunnels with `CONNECT`, and forwards requests in absolute form.

use std::io;
use std::sync::{Arc, Mutex};

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use super::{FREE_PORT, ServerThread, locked};

/// A proxy for which every host is `127.0.0.1`, so tests can use names that only it resolves. It
/// rejects hosts that start with `denied.` with 403, and reports a closed port with 503. Like Squid,
/// it marks these responses with `X-Squid-Error`.
pub struct TestProxy {
    origin: ServerThread,
    log: Arc<Mutex<Log>>,
}

#[derive(Default)]
struct Log {
    destinations: Vec<String>,
    /// The required value of `Proxy-Authorization`.
    authorization: Option<String>,
}

impl TestProxy {
    /// Starts a proxy without authentication.
    pub fn start() -> Self {
        let log = Arc::<Mutex<Log>>::default();
        let origin = ServerThread::start(FREE_PORT, {
            let log = log.clone();
            async move |listener: TcpListener| {
                while let Ok((client, _)) = listener.accept().await {
                    tokio::spawn(serve(client, log.clone()));
                }
            }
        });
        Self { origin, log }
    }

    /// Responds to further requests with 407 unless they have this `Proxy-Authorization`.
    pub fn require(&self, authorization: &str) {
        locked(&self.log).authorization = Some(authorization.to_owned());
    }

    /// The proxy's URL.
    pub fn url(&self) -> String {
        format!("http://{}", self.origin.addr)
    }

    /// The `HOST:PORT` that each connection so far has asked for.
    pub fn destinations(&self) -> Vec<String> {
        locked(&self.log).destinations.clone()
    }
}

async fn serve(mut client: TcpStream, log: Arc<Mutex<Log>>) -> io::Result<()> {
    let head = read_head(&mut client).await?;
    let uri: http::Uri = head.split(' ').nth(1).unwrap().parse().unwrap();
    let port = uri.port_u16().unwrap_or(80);
    let destination = format!("{}:{port}", uri.host().unwrap());
    locked(&log).destinations.push(destination.clone());
    let required = locked(&log).authorization.clone();
    if required.is_some_and(|value| !head.contains(&format!("Proxy-Authorization: {value}\r\n"))) {
        return reject(client, "407 Who").await;
    }
    if destination.starts_with("denied.") {
        return reject(client, "403 Denied\r\nX-Squid-Error: ERR_ACCESS_DENIED 0").await;
    }
    let Ok(mut server) = TcpStream::connect(("127.0.0.1", port)).await else {
        return reject(client, "503 Down\r\nX-Squid-Error: ERR_CONNECT_FAIL 111").await;
    };
    if head.starts_with("CONNECT ") {
        client.write_all(b"HTTP/1.0 200 OK\r\n\r\n").await?;
        tokio::io::copy_bidirectional(&mut client, &mut server).await?;
        return Ok(());
    }
    let origin = format!("http://{}", uri.authority().unwrap());
    let (from_client, mut to_client) = client.split();
    let (mut from_server, to_server) = server.split();
    tokio::select! {
        result = forward_requests(head, &origin, from_client, to_server) => result,
        result = tokio::io::copy(&mut from_server, &mut to_client) => result.map(drop),
    }
}

/// Responds, and reads the rest of the request, because closing with unread data would reset the
/// connection.
async fn reject(mut client: TcpStream, status_and_headers: &str) -> io::Result<()> {
    let response = format!("HTTP/1.1 {status_and_headers}\r\n\r\n");
    client.write_all(response.as_bytes()).await?;
    client.shutdown().await?;
    client.read_to_end(&mut Vec::new()).await.map(drop)
}

/// Forwards a connection's requests in origin form, starting with `head`. A body needs a
/// `content-length`.
async fn forward_requests(
    mut head: String,
    origin: &str,
    mut client: impl AsyncRead + Unpin,
    mut server: impl AsyncWrite + Unpin,
) -> io::Result<()> {
    loop {
        let mut forwarded = String::new();
        let mut body = Vec::new();
        for line in head.replacen(origin, "", 1).split_inclusive('\n') {
            if let Some(length) = line.strip_prefix("content-length:") {
                body.resize(length.trim().parse().unwrap(), 0_u8);
            }
            if !line.starts_with("Proxy-Authorization:") {
                forwarded += line;
            }
        }
        client.read_exact(&mut body).await?;
        server.write_all(forwarded.as_bytes()).await?;
        server.write_all(&body).await?;
        head = read_head(&mut client).await?;
    }
}

async fn read_head(client: &mut (impl AsyncRead + Unpin)) -> io::Result<String> {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        head.push(client.read_u8().await?.into());
    }
    Ok(head)
}
