//! Sends a single query to a specific DNS server. A resolver library is unsuitable because it
//! caches negative responses and follows CNAME records automatically.

use hickory_resolver::proto::op::{Message, MessageType, Query, ResponseCode};
use hickory_resolver::proto::rr::{Name, Record, RecordType};
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::timeout;

/// The response timeout, applied separately to UDP and TCP.
const TIMEOUT: Duration = Duration::from_secs(2);
/// The UDP receive buffer size. Without EDNS, responses are limited to 512 bytes (RFC 1035 §4.2.1),
/// but some servers send more.
const MAX_DATAGRAM: usize = 4096;
/// The TC (truncated) flag in the third header byte.
const TRUNCATED: u8 = 0x02;

/// Returns the records for `name`. Address queries include the records of CNAME targets. Returns
/// `None` on a timeout or an error response.
pub(super) async fn lookup(
    server: SocketAddr,
    name: &Name,
    kind: RecordType,
) -> Option<Vec<Record>> {
    let mut query = Message::query();
    query.metadata.recursion_desired = true;
    query.add_query(Query::query(name.clone(), kind));
    let bytes = exchange(server, &query.to_vec().ok()?).await?;
    let response = Message::from_vec(&bytes).ok()?;
    let head = &response.metadata;
    let is_response = head.id == query.metadata.id && head.message_type == MessageType::Response;
    let is_answer = matches!(
        head.response_code,
        ResponseCode::NoError | ResponseCode::NXDomain
    );
    if !is_response || !is_answer {
        return None;
    }
    let records = response.answers.into_iter();
    let matching_records = records.filter(|record| kind.is_ip_addr() || record.name == *name);
    Some(matching_records.collect())
}

/// Sends the query over UDP, falling back to TCP if the response is truncated or lost.
async fn exchange(server: SocketAddr, query: &[u8]) -> Option<Vec<u8>> {
    if let Ok(Ok(response)) = timeout(TIMEOUT, over_udp(server, query)).await
        && response.get(2).is_some_and(|flags| flags & TRUNCATED == 0)
    {
        return Some(response);
    }
    timeout(TIMEOUT, over_tcp(server, query)).await.ok()?.ok()
}

async fn over_udp(server: SocketAddr, query: &[u8]) -> io::Result<Vec<u8>> {
    let local = match server {
        SocketAddr::V4(_) => SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0)),
        SocketAddr::V6(_) => SocketAddr::from((Ipv6Addr::UNSPECIFIED, 0)),
    };
    let socket = UdpSocket::bind(local).await?;
    socket.connect(server).await?;
    socket.send(query).await?;
    let mut response = vec![0; MAX_DATAGRAM];
    let length = socket.recv(&mut response).await?;
    response.truncate(length);
    Ok(response)
}

async fn over_tcp(server: SocketAddr, query: &[u8]) -> io::Result<Vec<u8>> {
    let length = u16::try_from(query.len()).map_err(io::Error::other)?;
    let mut stream = TcpStream::connect(server).await?;
    stream
        .write_all(&[&length.to_be_bytes(), query].concat())
        .await?;
    let mut response = vec![0; stream.read_u16().await?.into()];
    stream.read_exact(&mut response).await?;
    Ok(response)
}
