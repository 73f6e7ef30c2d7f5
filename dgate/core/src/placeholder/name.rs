//! Parses placeholder names, such as `client.ip`, and suggests corrections for unknown ones.

use super::tls::TlsField;
use http::HeaderName;

/// The error returned when a template contains an invalid placeholder.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct PlaceholderError(pub(crate) String);

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Name {
    ClientIp,
    /// The client's IP address formatted as a `Forwarded` node identifier (RFC 7239 §6).
    ClientNode,
    ClientPort,
    /// The connection's peer IP address, which may belong to a proxy.
    Peer,
    /// The IP addresses reported by trusted proxies, followed by the client's.
    Chain,
    Tls(TlsField),
    Country,
    Asn,
    Protocol,
    UnixTime,
    IsoTime,
    /// The gateway's host name.
    Machine,
    /// The unverified user name from `Authorization: Basic`.
    ClaimedUser,
    Method,
    Scheme,
    Host,
    /// The `X-Forwarded-Host` of a trusted proxy, or else [`Self::Host`].
    ForwardedHost,
    Port,
    // These four ignore what a trusted proxy reports.
    DirectScheme,
    DirectHost,
    DirectPort,
    DirectIp,
    /// `:PORT` for the listener's port, or empty if it is the scheme's default.
    PortSuffix,
    Id,
    Path,
    Query,
    Uri,
    /// The request target before path normalization.
    SentUri,
    Consumer,
    Groups,
    Header(HeaderName),
    QueryValue(String),
    EncodedQueryValue(String),
    Cookie(String),
    Metadata(String),
    Parameter(String),
    /// `{NAME}`. It is a placeholder only on a route with that parameter.
    Bare(String),
}

const EXACT_NAMES: [(&str, Name); 38] = [
    ("client.ip", Name::ClientIp),
    ("client.node", Name::ClientNode),
    ("client.port", Name::ClientPort),
    ("client.peer", Name::Peer),
    ("client.chain", Name::Chain),
    ("client.tls.version", Name::Tls(TlsField::Version)),
    ("client.tls.cipher", Name::Tls(TlsField::Cipher)),
    ("client.tls.sni", Name::Tls(TlsField::ServerName)),
    ("client.cert.status", Name::Tls(TlsField::Status)),
    ("client.cert.subject", Name::Tls(TlsField::Subject)),
    ("client.cert.issuer", Name::Tls(TlsField::Issuer)),
    ("client.cert.serial", Name::Tls(TlsField::Serial)),
    ("client.cert.sha1", Name::Tls(TlsField::Sha1)),
    ("client.cert.pem", Name::Tls(TlsField::Pem)),
    ("client.country", Name::Country),
    ("client.asn", Name::Asn),
    ("request.method", Name::Method),
    ("request.scheme", Name::Scheme),
    ("request.host", Name::Host),
    ("request.forwarded_host", Name::ForwardedHost),
    ("request.port", Name::Port),
    ("request.direct.scheme", Name::DirectScheme),
    ("request.direct.host", Name::DirectHost),
    ("request.direct.port", Name::DirectPort),
    ("request.direct.port_suffix", Name::PortSuffix),
    ("request.direct.ip", Name::DirectIp),
    ("request.direct.machine", Name::Machine),
    ("request.protocol", Name::Protocol),
    ("request.time.unix", Name::UnixTime),
    ("request.time.iso", Name::IsoTime),
    ("request.claimed_user", Name::ClaimedUser),
    ("request.id", Name::Id),
    ("request.path", Name::Path),
    ("request.query", Name::Query),
    ("request.uri", Name::Uri),
    ("request.sent_uri", Name::SentUri),
    ("consumer.name", Name::Consumer),
    ("consumer.groups", Name::Groups),
];

/// Creates the placeholder for the name that follows a prefix. `None` if that name is invalid.
type NameParser = fn(&str) -> Option<Name>;

const PREFIXES: [(&str, NameParser); 6] = [
    ("request.header.", |name| {
        name.parse().ok().map(Name::Header)
    }),
    ("request.query.", |name| Some(Name::QueryValue(name.into()))),
    ("request.raw_query.", |name| {
        Some(Name::EncodedQueryValue(name.into()))
    }),
    ("request.cookie.", |name| Some(Name::Cookie(name.into()))),
    ("consumer.metadata.", |name| {
        Some(Name::Metadata(name.into()))
    }),
    ("params.", |name| Some(Name::Parameter(name.into()))),
];

impl Name {
    /// Parses the name between two braces. Returns `None` if it is not a placeholder.
    pub(super) fn parse(word: &str) -> Result<Option<Self>, PlaceholderError> {
        let Some((first, _)) = word.split_once('.') else {
            let name = word.strip_prefix('*').unwrap_or(word);
            let is_name = |c: char| c.is_alphanumeric() || matches!(c, '_' | '-');
            return Ok(
                (!name.is_empty() && name.chars().all(is_name)).then(|| Self::Bare(name.into()))
            );
        };
        if !matches!(first, "client" | "request" | "consumer" | "params") {
            return Ok(None);
        }
        let fixed_match = EXACT_NAMES
            .into_iter()
            .find(|(candidate, _)| *candidate == word);
        let prefix_match = || {
            let mut prefixes = PREFIXES.iter();
            prefixes.find_map(|(prefix, parse_name)| {
                parse_name(word.strip_prefix(prefix).filter(|name| !name.is_empty())?)
            })
        };
        match fixed_match.map(|(_, name)| name).or_else(prefix_match) {
            None => Err(PlaceholderError(format!(
                "unknown placeholder `{{{word}}}`: did you mean `{{{}}}`? `{{{{{word}}}}}` produces the literal text",
                closest_match(word)
            ))),
            name => Ok(name),
        }
    }

    /// Whether the placeholder's value is a host, which may be an IPv6 address.
    pub(super) fn is_host(&self) -> bool {
        matches!(
            self,
            Self::Host | Self::ForwardedHost | Self::DirectHost | Self::DirectIp | Self::Machine
        )
    }

    /// Returns the parameter name if this placeholder refers to a path parameter.
    pub(super) fn parameter(&self) -> Option<&str> {
        match self {
            Self::Parameter(name) | Self::Bare(name) => Some(name),
            _ => None,
        }
    }
}

/// Suggests the known placeholder that is most similar to `word`.
fn closest_match(word: &str) -> String {
    let prefix_match = PREFIXES.iter().map(|(prefix, _)| {
        let name = word
            .splitn(prefix.split('.').count(), '.')
            .nth(prefix.matches('.').count());
        // If the prefix is correct, the name after it must be invalid, so suggest `NAME` instead.
        let name = name.filter(|name| !name.is_empty() && !word.starts_with(prefix));
        let prefix_len = word.len() - name.map_or(0, str::len);
        let distance = strsim::osa_distance(&word[..prefix_len], prefix);
        (
            if word.starts_with(prefix) {
                0
            } else {
                distance
            },
            [prefix, name.unwrap_or("NAME")].concat(),
        )
    });
    let fixed_match = EXACT_NAMES
        .map(|(candidate, _)| (strsim::osa_distance(word, candidate), candidate.to_owned()));
    let closest_match = fixed_match
        .into_iter()
        .chain(prefix_match)
        .min_by_key(|(distance, _)| *distance);
    closest_match.map(|(_, name)| name).unwrap_or_default()
}
