//! Reads and writes the header of the [PROXY
//! protocol](https://www.haproxy.org/download/3.0/doc/proxy-protocol.txt), which a proxy sends at
//! the start of a connection to pass on the client's address. Version 1 is a line of text, and
//! version 2 is binary.
//!
//! ```
//! use dgate_core::internal::proxy_protocol::{Parsed, parse, write_v1};
//! let line = b"PROXY TCP4 192.0.2.1 198.51.100.1 4000 443\r\n";
//! let Ok(Parsed::Header(addresses, length)) = parse(line) else { panic!() };
//! assert_eq!(length, line.len());
//! assert_eq!(write_v1(addresses), line);
//! ```

#[cfg(any(test, dgate_fuzz))]
pub mod fuzz;

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

/// The maximum PROXY protocol header size, as in nginx. Cloud load balancers send about 100 bytes.
pub const MAX_HEADER: usize = 4096;
/// The version 1 signature.
pub const V1: &[u8] = b"PROXY ";
/// The version 2 signature.
pub const V2: &[u8] = b"\r\n\r\n\0\r\nQUIT\n";

/// Maximum length of a version 1 header, including CRLF.
const V1_LINE: usize = 107;
/// The size of the fixed version 2 prefix: signature, command, address family and length.
const V2_FIXED: usize = 16;
/// The version 2 commands, with the version in the high nibble.
const LOCAL: u8 = 0x20;
const PROXY: u8 = 0x21;
/// The TLV type for the checksum.
const CRC32C: u8 = 0x03;
/// The TLV type for the client's TLS session. Its value contains flags, a four-byte certificate
/// verification result, and nested TLVs.
const SSL: u8 = 0x20;
const SSL_FIXED: usize = 5;
/// The flag set if the client connected over TLS. HAProxy sends the TLV for plaintext clients too.
const CLIENT_SSL: u8 = 0x01;
/// The nested TLV type for the TLS version.
const SSL_VERSION: u8 = 0x21;

/// The TLS version of a client session that the load balancer terminated.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[allow(missing_docs)]
pub enum TlsVersion {
    Unknown,
    V1_0,
    V1_1,
    V1_2,
    V1_3,
}

impl TlsVersion {
    /// Parses an OpenSSL version name, such as `TLSv1.3`.
    pub fn from_name(name: &[u8]) -> Self {
        let known = [Self::V1_0, Self::V1_1, Self::V1_2, Self::V1_3];
        known
            .into_iter()
            .find(|version| version.name().map(str::as_bytes) == Some(name))
            .unwrap_or(Self::Unknown)
    }

    fn name(self) -> Option<&'static str> {
        match self {
            Self::Unknown => None,
            Self::V1_0 => Some("TLSv1"),
            Self::V1_1 => Some("TLSv1.1"),
            Self::V1_2 => Some("TLSv1.2"),
            Self::V1_3 => Some("TLSv1.3"),
        }
    }
}

/// The source and destination addresses of the client's connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Addresses {
    /// The client's address.
    pub source: SocketAddr,
    /// The address to which the client has connected.
    pub destination: SocketAddr,
    /// Set if the client connected over TLS. Only version 2 carries this information.
    pub tls: Option<TlsVersion>,
}

impl Addresses {
    /// Converts IPv4-mapped addresses to IPv4.
    pub fn new(source: SocketAddr, destination: SocketAddr) -> Self {
        let canonical = |at: SocketAddr| SocketAddr::new(at.ip().to_canonical(), at.port());
        Self {
            source: canonical(source),
            destination: canonical(destination),
            tls: None,
        }
    }

    /// Converts the destination to the source's address family, since a header allows only one. The
    /// source is unchanged because some servers reject an IPv4-mapped source.
    fn with_matching_families(mut self) -> Self {
        match (self.source.ip(), self.destination.ip()) {
            (IpAddr::V4(_), IpAddr::V6(_)) => self.destination.set_ip(Ipv4Addr::UNSPECIFIED.into()),
            (IpAddr::V6(_), IpAddr::V4(ip)) => self.destination.set_ip(ip.to_ipv6_mapped().into()),
            _ => {}
        }
        self
    }
}

/// The result of checking a connection's first bytes for a PROXY protocol header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Parsed {
    /// More bytes are needed to decide. For example, `P` could also start `POST`.
    Undecided,
    /// The connection does not start with a PROXY header.
    Absent,
    /// The PROXY header is incomplete.
    Partial,
    /// A complete header, with its addresses and length. Health checks send no addresses.
    Header(Option<Addresses>, usize),
}

/// Why a header is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs)]
pub enum InvalidHeader {
    #[error("the header is longer than {0} bytes")]
    TooLong(usize),
    #[error("the line is not `PROXY TCP4|TCP6 SOURCE DESTINATION PORT PORT` or `PROXY UNKNOWN`")]
    Line,
    #[error("the header has an unknown version, command or address family")]
    Unknown,
    #[error("the header is shorter than its fields")]
    Short,
    #[error("the header checksum does not match")]
    Checksum,
}

/// Parses the first bytes of a connection. [`MAX_HEADER`] bytes are always enough.
///
/// # Errors
/// Fails if the bytes start with a PROXY signature but are not a valid header.
pub fn parse(bytes: &[u8]) -> Result<Parsed, InvalidHeader> {
    if bytes.starts_with(V1) {
        parse_v1(bytes)
    } else if bytes.starts_with(V2) {
        parse_v2(bytes)
    } else if V1.starts_with(bytes) || V2.starts_with(bytes) {
        Ok(Parsed::Undecided)
    } else {
        Ok(Parsed::Absent)
    }
}

fn parse_v1(bytes: &[u8]) -> Result<Parsed, InvalidHeader> {
    let Some(end) = bytes.iter().take(V1_LINE).position(|byte| *byte == b'\n') else {
        return if bytes.len() < V1_LINE {
            Ok(Parsed::Partial)
        } else {
            Err(InvalidHeader::TooLong(V1_LINE))
        };
    };
    let line = bytes[V1.len()..end].strip_suffix(b"\r");
    let line = line.and_then(|line| str::from_utf8(line).ok());
    let mut words = line.ok_or(InvalidHeader::Line)?.split(' ');
    let addresses = match words.next() {
        Some("UNKNOWN") => None,
        // The family is not checked, because nginx can mix IPv4 and IPv6 addresses in one line.
        Some("TCP4" | "TCP6") => Some(addresses_v1(words).ok_or(InvalidHeader::Line)?),
        _ => return Err(InvalidHeader::Line),
    };
    Ok(Parsed::Header(addresses, end + 1))
}

fn addresses_v1<'a>(mut words: impl Iterator<Item = &'a str>) -> Option<Addresses> {
    let ips: [IpAddr; 2] = [words.next()?.parse().ok()?, words.next()?.parse().ok()?];
    let mut with_port = |ip| {
        let port = words.next().filter(|port| !port.starts_with('+'))?;
        Some(SocketAddr::new(ip, port.parse().ok()?))
    };
    let addresses = Addresses::new(with_port(ips[0])?, with_port(ips[1])?);
    words.next().is_none().then_some(addresses)
}

fn parse_v2(bytes: &[u8]) -> Result<Parsed, InvalidHeader> {
    let Some(&[command, family, high, low]) = bytes.get(V2.len()..V2_FIXED) else {
        return Ok(Parsed::Partial);
    };
    let length = V2_FIXED + usize::from(u16::from_be_bytes([high, low]));
    if !matches!(command, LOCAL | PROXY) {
        return Err(InvalidHeader::Unknown);
    }
    if length > MAX_HEADER {
        return Err(InvalidHeader::TooLong(MAX_HEADER));
    }
    let Some(header) = bytes.get(..length) else {
        return Ok(Parsed::Partial);
    };
    // The high nibble is the address family. The low nibble is the transport: unspecified, stream
    // or datagram.
    let (mut addresses, fields) = match (family >> 4, family & 0xf) {
        // AWS health checks specify a family but no addresses.
        _ if command == LOCAL => return Ok(Parsed::Header(None, length)),
        (4.., _) | (_, 3..) => return Err(InvalidHeader::Unknown),
        (1, 1..) => addresses_v2::<4>(&header[V2_FIXED..]).ok_or(InvalidHeader::Short)?,
        (2, 1..) => addresses_v2::<16>(&header[V2_FIXED..]).ok_or(InvalidHeader::Short)?,
        // Unix sockets have no address that the gateway could use.
        _ => return Ok(Parsed::Header(None, length)),
    };
    addresses.tls = read_fields(header, fields)?;
    Ok(Parsed::Header(Some(addresses), length))
}

/// Parses two `N`-byte addresses and their ports, and returns them with the remaining bytes.
fn addresses_v2<const N: usize>(bytes: &[u8]) -> Option<(Addresses, &[u8])>
where
    IpAddr: From<[u8; N]>,
{
    let (source, rest) = bytes.split_first_chunk::<N>()?;
    let (destination, rest) = rest.split_first_chunk::<N>()?;
    let (source_port, rest) = rest.split_first_chunk()?;
    let (destination_port, rest) = rest.split_first_chunk()?;
    let at =
        |ip: &[u8; N], port: &[u8; 2]| SocketAddr::new((*ip).into(), u16::from_be_bytes(*port));
    let addresses = Addresses::new(at(source, source_port), at(destination, destination_port));
    Some((addresses, rest))
}

/// Validates the lengths of the trailing TLV fields and the checksum, if present. Returns the
/// client's TLS version.
fn read_fields(header: &[u8], mut fields: &[u8]) -> Result<Option<TlsVersion>, InvalidHeader> {
    let mut tls = None;
    while !fields.is_empty() {
        let (kind, value) = take_field(&mut fields).ok_or(InvalidHeader::Short)?;
        let before = &header[..header.len() - fields.len() - value.len()];
        match kind {
            CRC32C if value != crc32c([before, &[0; 4], fields]).to_be_bytes() => {
                return Err(InvalidHeader::Checksum);
            }
            SSL => tls = read_ssl(value),
            _ => {}
        }
    }
    Ok(tls)
}

/// Takes the first field, and returns its type and its value. `None` if it is incomplete.
fn take_field<'a>(fields: &mut &'a [u8]) -> Option<(u8, &'a [u8])> {
    let (&[kind, high, low], rest) = fields.split_first_chunk::<3>()?;
    let length = u16::from_be_bytes([high, low]);
    let (value, after) = rest.split_at_checked(length.into())?;
    *fields = after;
    Some((kind, value))
}

/// Reads the value of an [`SSL`] field. `None` for a client without TLS.
fn read_ssl(value: &[u8]) -> Option<TlsVersion> {
    let (&[flags, ..], mut fields) = value.split_first_chunk::<SSL_FIXED>()?;
    if flags & CLIENT_SSL == 0 {
        return None;
    }
    while let Some((kind, name)) = take_field(&mut fields) {
        if kind == SSL_VERSION {
            return Some(TlsVersion::from_name(name));
        }
    }
    Some(TlsVersion::Unknown)
}

/// The [`SSL`] field for a client with TLS.
fn write_ssl(version: TlsVersion) -> Vec<u8> {
    // The verification result is nonzero, because zero would claim a verified client certificate.
    let mut value = vec![CLIENT_SSL, 0, 0, 0, 1];
    if let Some(name) = version.name() {
        value.extend([SSL_VERSION, 0, name.len() as u8]);
        value.extend(name.bytes());
    }
    [&[SSL, 0, value.len() as u8], &value[..]].concat()
}

/// The checksum of RFC 4960, appendix B.
fn crc32c(parts: [&[u8]; 3]) -> u32 {
    let shift = |crc: u32, _| (crc >> 1) ^ ((crc & 1) * 0x82f6_3b78);
    !parts.into_iter().flatten().fold(!0, |crc: u32, byte: &u8| {
        (0..8).fold(crc ^ u32::from(*byte), shift)
    })
}

/// Encodes a version 1 header, using `UNKNOWN` if there are no addresses.
pub fn write_v1(addresses: Option<Addresses>) -> Vec<u8> {
    let Some(addresses) = addresses.map(Addresses::with_matching_families) else {
        return b"PROXY UNKNOWN\r\n".to_vec();
    };
    let from = addresses.source;
    let to = addresses.destination;
    let family = if from.is_ipv4() { "TCP4" } else { "TCP6" };
    let from_port = from.port();
    let to_port = to.port();
    let from = from.ip();
    let to = to.ip();
    format!("PROXY {family} {from} {to} {from_port} {to_port}\r\n").into_bytes()
}

/// Encodes a version 2 header, using `LOCAL` if there are no addresses.
pub fn write_v2(addresses: Option<Addresses>) -> Vec<u8> {
    let Some(addresses) = addresses.map(Addresses::with_matching_families) else {
        return [V2, &[LOCAL, 0, 0, 0]].concat();
    };
    let both = [addresses.source, addresses.destination];
    let (family, length) = if addresses.source.is_ipv4() {
        (0x11, 12)
    } else {
        (0x21, 36)
    };
    let fields = addresses.tls.map(write_ssl).unwrap_or_default();
    let mut header = [V2, &[PROXY, family, 0, length + fields.len() as u8]].concat();
    for address in both {
        match address.ip() {
            IpAddr::V4(ip) => header.extend(ip.octets()),
            IpAddr::V6(ip) => header.extend(ip.octets()),
        }
    }
    header.extend(both.iter().flat_map(|address| address.port().to_be_bytes()));
    header.extend(fields);
    header
}
