//! Tests that a stream cannot bypass `mtls`, expose the Admin API, or loop back to itself.

use super::names::plain_hello;
use super::{Gateway, greeter, send_all};
use dgate_tests::client::Conn;
use dgate_tests::tls::{Authority, IssuedCert};
use serde_json::{Value, json};
use std::io;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

fn domain(authority: &Authority, pattern: &str) -> Value {
    let issued = authority.issue(&[pattern]);
    json!({ "patterns": [pattern], "cert": issued.cert, "key": issued.key })
}

/// Creates or replaces the domain for `*.db.test`. `authority` issues its server certificate, and
/// `client_ca_pem` contains the CAs whose clients it accepts.
async fn set_mtls(gateway: &Gateway, authority: &Authority, client_ca_pem: String) {
    let mut domain = domain(authority, "*.db.test");
    domain["mtls"] = json!({ "ca_cert": client_ca_pem });
    gateway.put("domain/default/db", domain).await;
}

async fn connect_and_read_greeting(
    gateway: &Gateway,
    authority: &Authority,
    name: &'static str,
    client_cert: Option<&IssuedCert>,
) -> io::Result<TlsStream<TcpStream>> {
    let socket = TcpStream::connect(gateway.plain).await?;
    let connector = TlsConnector::from(authority.config(client_cert));
    let mut client = connector.connect(name.try_into().unwrap(), socket).await?;
    client.read_u8().await?;
    Ok(client)
}

#[tokio::test]
async fn keeps_mtls_despite_more_specific_domains() {
    let gateway = Gateway::start();
    let authority = Authority::new("ca");
    let db = greeter("d");
    set_mtls(&gateway, &authority, authority.pem()).await;
    let fields = json!({ "hosts": ["*.db.test"], "tls": "terminate" });
    gateway.put_stream("db", &db, fields).await;

    // More specific domains without `mtls`, in another namespace and in the stream's own.
    gateway.put("namespace/other", json!({})).await;
    let foreign = domain(&authority, "www.db.test");
    gateway.put("domain/other/www", foreign).await;
    let own = domain(&authority, "docs.db.test");
    gateway.put("domain/default/docs", own).await;

    for name in ["a.db.test", "www.db.test", "docs.db.test"] {
        let unauthenticated = connect_and_read_greeting(&gateway, &authority, name, None).await;
        assert!(unauthenticated.is_err(), "{name}");
    }
    assert_eq!(db.connections(), 0);
}

#[tokio::test]
async fn rejects_deletion_of_domain_that_stream_needs() {
    let gateway = Gateway::start();
    let authority = Authority::new("ca");
    let db = greeter("d");
    set_mtls(&gateway, &authority, authority.pem()).await;
    let fields = json!({ "hosts": ["*.db.test"], "tls": "terminate" });
    gateway.put_stream("db", &db, fields).await;

    // A domain for one of the stream's hosts does not replace the domain for all of them.
    let own = domain(&authority, "docs.db.test");
    gateway.put("domain/default/docs", own).await;
    let (status, text) = gateway.admin("DELETE", "domain/default/db", "").await;
    assert!(status >= 400 && text.contains("needs a domain"), "{text}");
}

#[tokio::test]
async fn serves_authenticated_client_until_its_ca_is_removed() {
    let gateway = Gateway::start();
    let authority = Authority::new("ca");
    let db = greeter("d");
    set_mtls(&gateway, &authority, authority.pem()).await;
    let fields = json!({ "hosts": ["*.db.test"], "tls": "terminate", "max_connections": 1 });
    gateway.put_stream("db", &db, fields).await;

    // An unfinished handshake does not take the only slot from the authenticated client.
    let _unauthenticated = start_unfinished_handshake(&gateway).await;
    let certificate = authority.client("app");
    let client =
        connect_and_read_greeting(&gateway, &authority, "a.db.test", Some(&certificate)).await;
    let mut client = client.unwrap();

    // The connection stays open when a second authority is added.
    let next_authority = Authority::new("next");
    set_mtls(
        &gateway,
        &authority,
        authority.pem() + &next_authority.pem(),
    )
    .await;
    client.write_all(b"?").await.unwrap();
    assert_eq!(client.read_u8().await.unwrap(), b'?');

    // It is closed when the client's authority is removed.
    set_mtls(&gateway, &authority, next_authority.pem()).await;
    assert!(client.read_u8().await.is_err());
    assert_eq!(gateway.wait_for_end_record("revoked")["host"], "a.db.test");
}

/// Sends a ClientHello and waits for the gateway's first byte, but never completes the handshake.
async fn start_unfinished_handshake(gateway: &Gateway) -> Conn {
    let mut conn = Conn::open(gateway.plain).await;
    conn.send(plain_hello("a.db.test")).await;
    conn.read_exact(1).await;
    conn
}

#[tokio::test]
async fn rejects_stream_to_unauthenticated_admin_api() {
    let gateway = Gateway::start();
    let url = format!("tcp://{}", gateway.process.admin_addr());
    let service = json!({ "urls": [url] });
    gateway.put("service/default/admin", service).await;
    let stream = json!({ "ports": [gateway.plain.port()], "service": "admin" }).to_string();
    let (status, text) = gateway.admin("PUT", "stream/default/admin", &stream).await;
    assert!(status == 422 && text.contains("admin.auth"), "{text}");

    // A restore stores the stream, which then closes its connections.
    let stream = json!({ "name": "admin", "ports": [gateway.plain.port()], "service": "admin" });
    let backup = Some(json!({ "streams": [stream] }));
    let restored = gateway
        .process
        .call_api("POST", "apply?restore=true", backup)
        .await;
    assert_eq!(restored.status, 200, "{}", restored.text());
    let request = b"GET /healthz HTTP/1.0\r\nHost: localhost\r\n\r\n";
    assert_eq!(send_all(gateway.plain, &[request]).await, b"");
}

#[tokio::test]
async fn closes_connection_that_loops_back_to_gateway() {
    for matches_by_sni in [true, false] {
        let gateway = Gateway::start();
        let service = json!({ "urls": [format!("tcp://{}", gateway.plain)] });
        gateway.put("service/default/self", service).await;
        let mut stream = json!({ "ports": [gateway.plain.port()], "service": "self" });
        if matches_by_sni {
            stream["hosts"] = json!(["self.test"]);
        }
        gateway.put("stream/default/self", stream).await;
        let response = send_all(gateway.plain, &[&plain_hello("self.test")]).await;
        assert_eq!(response, b"", "by SNI: {matches_by_sni}");
        gateway.process.wait_for_line("leads back to this gateway");
    }
}

async fn connect_without_server_name(
    gateway: &Gateway,
    authority: &Authority,
    client_cert: Option<&IssuedCert>,
) -> io::Result<TlsStream<TcpStream>> {
    let mut config = authority.config(client_cert);
    std::sync::Arc::make_mut(&mut config).enable_sni = false;
    let socket = TcpStream::connect(gateway.plain).await?;
    let name = "a.db.test".try_into().unwrap();
    let mut client = TlsConnector::from(config).connect(name, socket).await?;
    client.read_u8().await.map(|_| client)
}

#[tokio::test]
async fn applies_mtls_to_client_without_server_name() {
    let gateway = Gateway::start();
    let authority = Authority::new("ca");
    let db = greeter("d");
    set_mtls(&gateway, &authority, authority.pem()).await;
    let mut fields =
        json!({ "hosts": ["*.db.test"], "tls": "terminate", "ports": [gateway.plain.port()] });
    gateway.put_stream("db", &db, fields.clone()).await;

    // The only stream on the port gets clients without a server name, and requires a certificate.
    let anonymous = connect_without_server_name(&gateway, &authority, None).await;
    assert!(anonymous.is_err());
    let certificate = authority.client("app");
    let client = connect_without_server_name(&gateway, &authority, Some(&certificate)).await;
    let mut client = client.unwrap();

    // With two streams on the port, a client without a server name matches neither.
    fields["hosts"] = json!(["b.db.test"]);
    gateway.put_stream("second", &db, fields).await;
    let unmatched = connect_without_server_name(&gateway, &authority, Some(&certificate)).await;
    assert!(unmatched.is_err());

    // The open connection is closed when its authority is replaced.
    set_mtls(&gateway, &authority, Authority::new("next").pem()).await;
    assert_eq!(gateway.wait_for_end_record("revoked")["stream"], "db");
    assert!(client.read_u8().await.is_err());
}
