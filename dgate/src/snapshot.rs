//! The compiled configuration. A [`Snapshot`] is immutable, and each request loads the current one
//! once.

pub use crate::resource::pattern::{matcher, path};
pub use dgate_model::problem::{Problem, ProblemKind, Warning};
pub use dgate_snapshot::{Compiler, Current, Globals, Route, Routed, Site, Snapshot};

/// A snapshot's TLS settings: the certificate and client certificate requirements for each server
/// name.
pub mod certificates {
    pub use dgate_model::tls::ClientAuth;
    #[cfg(feature = "tls")]
    pub use dgate_model::tls::{Handshake, ServerCertificate, TlsError};
    pub use dgate_snapshot::certificates::Access;
    #[cfg(feature = "tls")]
    pub use dgate_snapshot::certificates::DomainTls;
}

/// Finds the domain for a host name.
pub mod domain {
    pub use dgate_pattern::host::DomainPattern;
    pub use dgate_snapshot::domain::{DomainConflict, DomainTable};
}

/// Finds the route for a path and a method.
pub mod router {
    pub use dgate_pattern::route::Pattern;
    pub use dgate_snapshot::router::{Conflict, Entry, Found, Lookup, Methods, Params, Router};
}
