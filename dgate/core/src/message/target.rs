//! The destination of one upstream attempt: either an endpoint selected by the load balancer, or
//! any URL selected by a hook.

use http::Uri;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::net::IpAddr;
use std::str::FromStr;

/// The base URL for one attempt: `http`, `https` or `h2c`, an authority and a base path.
///
/// ```
/// let target: dgate_core::Target = "http://10.0.0.7:8080/base/".parse().unwrap();
/// assert_eq!(target.to_string(), "http://10.0.0.7:8080/base");
/// assert!("ftp://x".parse::<dgate_core::Target>().is_err());
/// ```
#[derive(Clone, PartialEq, Eq)]
pub struct Target {
    scheme: Scheme,
    /// Whether `host` is the path of a unix socket.
    unix: bool,
    host: Box<str>,
    port: u16,
    authority: Box<str>,
    base_path: Box<str>,
    /// Whether the base path was written with a trailing slash.
    ends_in_slash: bool,
    allowed_addresses: AllowedAddresses,
    /// Whether connections bypass any outbound proxy.
    is_direct: bool,
    /// The address to connect to, instead of resolving `host`.
    pinned_ip: Option<IpAddr>,
    /// A second address of the same host.
    alternative: IgnoredInEq<Option<IpAddr>>,
    /// Whether the target refers to one of the endpoints offered by the load balancer.
    is_selection: IgnoredInEq<bool>,
}

const HTTP_SCHEMES: &str =
    "the scheme must be http:// or https://, or h2c:// for HTTP/2 without TLS";

/// The maximum portable length of a Unix socket path.
// Used by `dgate-model`.
#[doc(hidden)]
pub const MAX_SOCKET_PATH: usize = 103;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Scheme {
    Http,
    Https,
    H2c,
    /// Only [`Target::service_endpoint`] accepts it.
    Tcp,
}

/// The IP addresses that a target may connect to.
#[derive(Clone, Copy, PartialEq, Eq)]
enum AllowedAddresses {
    Any,
    /// Neither loopback nor link-local addresses.
    NonLocal,
    Public,
}

/// A value that does not affect equality and hashing.
#[derive(Clone, Copy)]
struct IgnoredInEq<T>(T);

impl<T> PartialEq for IgnoredInEq<T> {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}
impl<T> Eq for IgnoredInEq<T> {}

// Hashes only the fields that distinguish nearly all targets, because every module `fetch` computes
// this hash.
impl Hash for Target {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.host.hash(state);
        self.port.hash(state);
        // A service's endpoints may differ only in base path or pinned IP address.
        if !self.base_path.is_empty() || self.pinned_ip.is_some() {
            (&self.base_path, self.pinned_ip).hash(state);
        }
    }
}

/// An invalid upstream URL.
#[derive(Debug, thiserror::Error)]
#[error("invalid upstream URL `{url}`: {reason}")]
pub struct TargetError {
    url: String,
    reason: &'static str,
}

impl TargetError {
    /// Returns why the URL is invalid, without including the URL itself.
    pub fn reason(&self) -> &'static str {
        self.reason
    }
}

impl Target {
    /// Parses a configured endpoint URL, which may refer to a Unix socket. [`str::parse`] rejects
    /// Unix sockets, so that URLs from other sources cannot reach local sockets.
    ///
    /// ```
    /// let target = dgate_core::Target::endpoint("unix:/run/app.sock:/base").unwrap();
    /// assert_eq!((target.host(), target.base_path()), ("/run/app.sock", "/base"));
    /// ```
    ///
    /// # Errors
    /// The URL is invalid.
    pub fn endpoint(url: &str) -> Result<Self, TargetError> {
        const SOCKET_SYNTAX: &str = "write a unix socket as `unix:/run/app.sock`, or with a base path as `unix:/run/app.sock:/base`";
        let fail = |reason| {
            Err(TargetError {
                url: without_userinfo(url),
                reason,
            })
        };
        let Some(rest) = url.strip_prefix("unix:") else {
            let has_other_socket_syntax =
                url.contains("://unix:/") || url.starts_with("unix/") || url.contains("+unix://");
            return if has_other_socket_syntax {
                fail(SOCKET_SYNTAX)
            } else {
                url.parse()
            };
        };
        let (socket, base) = rest.split_once(':').unwrap_or((rest, ""));
        let name = socket.trim_start_matches('/');
        if !socket.starts_with('/')
            || name.is_empty()
            || socket.contains(char::is_control)
            || !(base.is_empty() || base.starts_with('/'))
        {
            return fail(SOCKET_SYNTAX);
        }
        if name.len() >= MAX_SOCKET_PATH {
            return fail("the path of a unix socket must be at most 103 bytes");
        }
        match format!("http://localhost{base}").parse::<Self>() {
            Ok(target) => Ok(Self {
                unix: true,
                host: format!("/{name}").into(),
                ..target
            }),
            Err(error) => fail(error.reason),
        }
    }
    /// Like [`Self::endpoint`], and also accepts `tcp://host:port` and `tcp://` with an SRV name.
    ///
    /// # Errors
    /// The URL is invalid.
    // Used by `dgate-admin`, `dgate-cli`, `dgate-model` and `dgate-snapshot`.
    #[doc(hidden)]
    pub fn service_endpoint(url: &str) -> Result<Self, TargetError> {
        let fail = |reason| TargetError {
            url: without_userinfo(url),
            reason,
        };
        let Some(rest) = strip_tcp_scheme(url) else {
            return Self::endpoint(url).map_err(|error| match error.reason {
                HTTP_SCHEMES => fail(
                    "the scheme must be http:// or https://, or h2c:// for HTTP/2 without TLS, or tcp:// for a stream",
                ),
                _ => error,
            });
        };
        let target: Result<Self, _> = format!("http://{rest}").parse();
        let target = target.map_err(|error| fail(error.reason))?;
        if rest.strip_suffix('/').unwrap_or(rest) != target.authority() {
            return Err(fail(
                "a tcp:// URL cannot have a path: specify only the host and port, as in `tcp://10.0.0.5:5432`",
            ));
        }
        let has_port = target
            .authority
            .rsplit(']')
            .next()
            .is_some_and(|end| end.contains(':'));
        if !has_port && !target.is_srv() {
            return Err(fail(
                "a tcp:// URL needs a port, as in `tcp://10.0.0.5:5432`, or an SRV name",
            ));
        }
        Ok(Self {
            scheme: Scheme::Tcp,
            // `tcp://` has no default port. For an SRV name, the records supply it.
            port: if has_port { target.port } else { 0 },
            ..target
        })
    }
    /// Whether a URL, valid or not, has the scheme `tcp`.
    // Used by `dgate-snapshot`.
    #[doc(hidden)]
    pub fn is_tcp_url(url: &str) -> bool {
        strip_tcp_scheme(url).is_some()
    }
    /// Creates a target without a base path from the components of a parsed URL. `host` is spelled
    /// as in the URL, and `port` is `None` for the default port. Returns `None` if the components
    /// need full validation by [`str::parse`].
    ///
    /// ```
    /// let target = dgate_core::Target::root(false, "[::1]", Some(8080)).unwrap();
    /// assert_eq!(target, "http://[::1]:8080".parse().unwrap());
    /// ```
    pub fn root(https: bool, host: &str, port: Option<u16>) -> Option<Self> {
        let is_name_byte = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'.' | b'-' | b'_');
        let is_ipv6_byte = |b: u8| b.is_ascii_hexdigit() || matches!(b, b':' | b'.');
        let unbracketed = match host.strip_prefix('[').and_then(|h| h.strip_suffix(']')) {
            Some(address) if address.bytes().all(is_ipv6_byte) => address,
            None if host.bytes().all(is_name_byte) => host,
            _ => return None,
        };
        if unbracketed.is_empty() {
            return None;
        }
        let authority = match port {
            None => host.into(),
            Some(0) => return None,
            Some(port) => [host, ":", itoa::Buffer::new().format(port)]
                .concat()
                .into(),
        };
        Some(Self {
            scheme: if https { Scheme::Https } else { Scheme::Http },
            unix: false,
            host: unbracketed.into(),
            port: port.unwrap_or(if https { 443 } else { 80 }),
            authority,
            base_path: Box::default(),
            ends_in_slash: false,
            allowed_addresses: AllowedAddresses::Any,
            is_direct: false,
            pinned_ip: None,
            alternative: IgnoredInEq(None),
            is_selection: IgnoredInEq(false),
        })
    }
    /// Restricts the target to public IP addresses, excluding loopback, link-local, private and
    /// other special-purpose ranges (RFC 6890). Addresses are checked after DNS resolution. A
    /// restricted target never shares connections with an unrestricted one.
    #[must_use]
    pub fn public_only(self) -> Self {
        Self {
            allowed_addresses: AllowedAddresses::Public,
            ..self
        }
    }
    /// Prevents the target from connecting to loopback and link-local addresses, which reach this
    /// machine or its host. Addresses are checked in the same way as for the stricter
    /// [`public_only`](Self::public_only).
    #[must_use]
    pub fn non_local_only(self) -> Self {
        let allowed_addresses = match self.allowed_addresses {
            AllowedAddresses::Any => AllowedAddresses::NonLocal,
            stricter => stricter,
        };
        Self {
            allowed_addresses,
            ..self
        }
    }
    /// Whether loopback and link-local addresses are excluded.
    pub fn excludes_local_addresses(&self) -> bool {
        self.allowed_addresses == AllowedAddresses::NonLocal
    }
    /// Returns a copy that connects to `pinned_ip`, or to `alternative` if that accepts the
    /// connection first.
    pub(crate) fn pinned(&self, pinned_ip: IpAddr, alternative: Option<IpAddr>) -> Self {
        Self {
            pinned_ip: Some(pinned_ip),
            alternative: IgnoredInEq(alternative),
            ..self.clone()
        }
    }
    /// Marks the target as one of the endpoints that the load balancer has offered.
    pub(crate) fn into_selection(self) -> Self {
        Self {
            is_selection: IgnoredInEq(true),
            ..self
        }
    }
    pub(crate) fn is_selection(&self) -> bool {
        self.is_selection.0
    }
    /// Whether the host has the form `_web._tcp.DOMAIN`. The second label need not be a protocol,
    /// because Consul uses it for tags.
    // Used by `dgate-snapshot`.
    #[doc(hidden)]
    pub fn has_srv_name(&self) -> bool {
        self.srv_parts().is_some()
    }
    /// Whether the host is resolved through SRV records. An explicit port makes it an ordinary host
    /// name.
    // Used by `dgate-snapshot`.
    #[doc(hidden)]
    pub fn is_srv(&self) -> bool {
        self.has_srv_name() && !self.authority.contains(':')
    }
    /// The service and the domain of an SRV name.
    fn srv_parts(&self) -> Option<(&str, &str)> {
        let (service, rest) = self.host.strip_prefix('_')?.split_once('.')?;
        let (_, domain) = rest.strip_prefix('_')?.split_once('.')?;
        let domain = domain.trim_end_matches('.');
        (!service.is_empty() && !domain.is_empty()).then_some((service, domain))
    }
    /// Returns the target for an SRV record's port. Its host is the domain part of the SRV name,
    /// because many servers reject underscores, and the record's own host must not determine which
    /// certificate is valid (RFC 9525 §6.1.1).
    pub(crate) fn for_srv_record(&self, port: u16) -> Self {
        let host = match self.srv_parts() {
            // All Consul services share one domain, so use Consul's `SERVICE.DOMAIN` form to
            // distinguish them.
            Some((service, domain))
                if domain.starts_with("service.") && domain.ends_with(".consul") =>
            {
                format!("{service}.{domain}")
            }
            Some((_, domain)) => domain.to_owned(),
            None => self.host.to_string(),
        };
        let target = Self {
            authority: host.as_str().into(),
            host: host.into(),
            ..self.clone()
        };
        if port == self.port {
            target
        } else {
            target.with_port(port)
        }
    }
    /// The addresses to which the target is pinned.
    pub(crate) fn addresses(&self) -> Option<(IpAddr, Option<IpAddr>)> {
        Some((self.pinned_ip?, self.alternative.0))
    }
    /// The URL for statistics, with the pinned address if there is one.
    pub(crate) fn label(&self) -> String {
        match self.pinned_ip {
            Some(pinned_ip) => format!("{self} ({pinned_ip})"),
            None => self.to_string(),
        }
    }
    /// Whether this target equals `other`, or is `other` pinned to an IP address.
    pub(crate) fn is_same_or_pinned(&self, other: &Self) -> bool {
        if self == other {
            return true;
        }
        if self.pinned_ip.is_none() {
            return false;
        }
        let unpinned = Self {
            pinned_ip: None,
            ..self.clone()
        };
        unpinned == *other
    }
    /// Replaces the port. Has no effect on a Unix socket.
    pub(crate) fn with_port(self, port: u16) -> Self {
        if self.unix {
            return self;
        }
        let host = if self.host.contains(':') {
            format!("[{}]", self.host)
        } else {
            self.host.to_string()
        };
        Self {
            port,
            authority: format!("{host}:{port}").into(),
            ..self
        }
    }
    /// Makes connections bypass any outbound proxy.
    pub(crate) fn direct(self) -> Self {
        Self {
            is_direct: true,
            ..self
        }
    }
    pub(crate) fn is_direct(&self) -> bool {
        self.is_direct
    }
    /// Replaces the scheme with `http`.
    pub(crate) fn with_http(self) -> Self {
        Self {
            scheme: Scheme::Http,
            ..self
        }
    }
    /// Whether only public addresses are allowed.
    pub fn is_public_only(&self) -> bool {
        self.allowed_addresses == AllowedAddresses::Public
    }
    /// Whether the connection uses TLS.
    pub fn https(&self) -> bool {
        self.scheme == Scheme::Https
    }
    /// Whether the URL asks for HTTP/2 without TLS.
    pub(crate) fn h2c(&self) -> bool {
        self.scheme == Scheme::H2c
    }
    /// Whether the target is a raw TCP stream endpoint.
    pub(crate) fn is_tcp(&self) -> bool {
        self.scheme == Scheme::Tcp
    }
    /// Whether the scheme is `http` or `https`.
    pub(crate) fn has_web_scheme(&self) -> bool {
        matches!(self.scheme, Scheme::Http | Scheme::Https)
    }
    fn scheme(&self) -> &'static str {
        match self.scheme {
            Scheme::Http => "http",
            Scheme::Https => "https",
            Scheme::H2c => "h2c",
            Scheme::Tcp => "tcp",
        }
    }
    /// Whether the target is a Unix socket.
    pub(crate) fn is_unix(&self) -> bool {
        self.unix
    }
    /// The host without brackets, or the path of a unix socket.
    pub fn host(&self) -> &str {
        &self.host
    }
    /// Whether the host is an IP address or a unix socket, which need no DNS.
    pub(crate) fn is_address(&self) -> bool {
        self.unix || self.host.parse::<IpAddr>().is_ok()
    }
    /// The port; 80 or 443 if the URL has none.
    pub fn port(&self) -> u16 {
        self.port
    }
    /// Host and port as written in the URL. This is the `Host` header of requests. It is
    /// `localhost` for a unix socket.
    pub fn authority(&self) -> &str {
        &self.authority
    }
    /// Returns the scheme and authority. Use this to log URLs that do not come from the
    /// configuration, because their paths may contain secrets.
    pub fn origin(&self) -> String {
        if self.unix {
            format!("unix:{}", self.host)
        } else {
            format!("{}://{}", self.scheme(), self.authority)
        }
    }
    /// Returns the prefix added to every request path. It is either empty, or starts with `/` and
    /// has no trailing slash.
    pub fn base_path(&self) -> &str {
        &self.base_path
    }
    /// Returns the suffix to append to the base path when the request path is empty, which
    /// preserves the URL's trailing slash.
    pub(crate) fn trailing_slash(&self) -> &'static str {
        if self.ends_in_slash || self.base_path.is_empty() {
            "/"
        } else {
            ""
        }
    }
}

impl FromStr for Target {
    type Err = TargetError;
    fn from_str(url: &str) -> Result<Self, TargetError> {
        let fail = |reason| TargetError {
            url: without_userinfo(url),
            reason,
        };
        let uri: Uri = url
            .parse()
            .map_err(|_| fail("not a valid URL (RFC 3986)"))?;
        let scheme = match uri.scheme() {
            Some(s) if *s == http::uri::Scheme::HTTP => Scheme::Http,
            Some(s) if *s == http::uri::Scheme::HTTPS => Scheme::Https,
            Some(s) if s.as_str().eq_ignore_ascii_case("h2c") => Scheme::H2c,
            _ => return Err(fail(HTTP_SCHEMES)),
        };
        let authority = uri.authority().ok_or_else(|| fail("it has no host"))?;
        if authority.as_str().contains('@') {
            return Err(fail("credentials in a URL are not supported"));
        }
        if uri.query().is_some() {
            return Err(fail("a query is not supported here"));
        }
        let host = authority
            .host()
            .trim_start_matches('[')
            .trim_end_matches(']');
        if host.is_empty() {
            return Err(fail("it has no host"));
        }
        // Not `Authority::port`, which treats an invalid port like a missing one.
        let rest = authority.as_str().strip_prefix(authority.host());
        let port = match rest.unwrap_or_default().strip_prefix(':') {
            Some(digits) if digits.bytes().all(|b| b.is_ascii_digit()) => digits.parse().ok(),
            Some(_) => None,
            None => Some(if scheme == Scheme::Https { 443 } else { 80 }),
        };
        let port = port
            .filter(|port| *port != 0)
            .ok_or_else(|| fail("the port is not between 1 and 65535"))?;
        Ok(Self {
            scheme,
            unix: false,
            host: host.into(),
            port,
            authority: authority.as_str().into(),
            base_path: uri.path().trim_end_matches('/').into(),
            ends_in_slash: uri.path().len() > 1 && uri.path().ends_with('/'),
            allowed_addresses: AllowedAddresses::Any,
            is_direct: false,
            pinned_ip: None,
            alternative: IgnoredInEq(None),
            is_selection: IgnoredInEq(false),
        })
    }
}

fn strip_tcp_scheme(url: &str) -> Option<&str> {
    let (scheme, rest) = url.split_once("://")?;
    scheme.eq_ignore_ascii_case("tcp").then_some(rest)
}

/// Redacts a URL's credentials for error messages, even if the password contains an unescaped `/`
/// or `?`.
fn without_userinfo(url: &str) -> String {
    let start = url.find("://").map_or(0, |index| index + 3);
    match url[start..].rfind('@') {
        Some(index) => format!("{}…{}", &url[..start], &url[start + index..]),
        None => url.to_owned(),
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let colon = if self.unix && !self.base_path.is_empty() {
            ":"
        } else {
            ""
        };
        write!(f, "{}{colon}{}", self.origin(), self.base_path)
    }
}

impl fmt::Debug for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_and_addresses_of_one_host_have_different_hashes() {
        use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
        let hash = |target: Target| BuildHasherDefault::<DefaultHasher>::new().hash_one(target);
        let url = |path: &str| format!("http://a.test{path}").parse::<Target>().unwrap();
        let at = |last: u8| url("").pinned([127, 0, 0, last].into(), None);
        assert_ne!(hash(url("/a")), hash(url("/b")));
        assert_ne!(hash(at(1)), hash(at(2)));
    }

    #[test]
    fn root_equals_the_parsed_url() {
        for (url, https, host, port) in [
            ("http://127.0.0.1:8080", false, "127.0.0.1", Some(8080)),
            ("https://a-b.example_c", true, "a-b.example_c", None),
            ("http://[::1]", false, "[::1]", None),
        ] {
            let parsed: Target = url.parse().expect("it is a URL");
            let root = Target::root(https, host, port).expect("it is a host");
            assert!(root == parsed, "{url}: {root:?}");
        }
        for host in ["", "[]", "a b", "a/b", "a@b", "::1", "[::1", "[x]", "ä"] {
            assert!(Target::root(false, host, None).is_none(), "{host}");
        }
        assert!(Target::root(false, "host", Some(0)).is_none());
    }

    #[test]
    fn only_endpoints_are_unix_sockets() {
        for (url, shown) in [
            ("unix:/run/a.sock", Some("unix:/run/a.sock")),
            ("unix:///run/a.sock:/base/", Some("unix:/run/a.sock:/base")),
            ("unix:a.sock", None),
            ("unix:/", None),
            ("unix:/a.sock:8080", None),
            ("unix:/a.sock:/b?c", None),
            ("http://unix:/run/a.sock", None),
            (&format!("unix:/{}", "a".repeat(MAX_SOCKET_PATH)), None),
        ] {
            let target = Target::endpoint(url).ok().map(|target| target.to_string());
            assert_eq!(target.as_deref(), shown, "{url}");
            assert!(url.parse::<Target>().is_err(), "{url}");
        }
    }

    #[test]
    fn rejects_invalid_ports() {
        for port in ["0", "70000", "99999", "80x", "abc", "", "+80", "-1"] {
            for host in ["host", "127.0.0.1", "[::1]"] {
                let url = format!("http://{host}:{port}");
                let found = url.parse::<Target>().map_err(|e| e.to_string());
                assert!(found.is_err(), "{url}: {found:?}");
            }
        }
        let port = |url: &str| url.parse::<Target>().map(|t| t.port()).ok();
        assert_eq!(port("http://[::1]:65535/x"), Some(65535));
        assert_eq!(port("https://[::1]"), Some(443));
        assert_eq!(port("http://host/a:b"), Some(80));
    }
}
