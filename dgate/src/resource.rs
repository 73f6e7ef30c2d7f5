//! The resource types. Each kind has a struct with a JSON Schema. The comments on its fields appear
//! in the manual.
//!
//! A [`Key`] identifies a resource, and [`Spec::read`] reads one from any format. The types of
//! some specialized fields have no page here; the manual's configuration reference lists their
//! values.

pub use dgate_core::upstream::{Balancing, LoadBalancerConfig as LoadBalancer};
pub use dgate_model::resource::{
    AssetContents, Assets, Bundle, Collection, Consumer, DigestKey, Document, Domain, Endpoint,
    EnvValue, HandlerOrder, HtmlHandling, Increment, Isolation, Key, Kind, Language,
    MAX_ASSET_FILES, MAX_ASSETS, MAX_ID, MAX_SECRET, MAX_SOURCE, Module, ModuleApi, ModuleLimits,
    Mtls, Namespace, NetPermission, NetPermissionError, NotFoundHandling, OnError, OnRestore,
    Overlap, Permissions, READ_ONLY, RequireAuth, Route, RunWorkerFirst, Secret, Service, Spec,
    State, Stored, Stream, StreamTls, TrailingSlash, Visibility, WeightedEndpoint, bundle_schema,
    read_bundle, write_bundle,
};

/// Path, host and condition patterns for routes and domains.
pub mod pattern {
    /// Patterns for host names.
    pub mod host {
        pub use dgate_pattern::host::DomainPattern;
    }

    /// Conditions on headers and query parameters.
    pub mod matcher {
        pub use dgate_core::matcher::{Matcher, MatcherError, Matchers, PatternError};
    }

    /// Normalizes and decodes request paths.
    pub mod path {
        pub use dgate_pattern::path::{decode, decode_query, has_dot_segments, normalize};
    }

    /// Route path patterns.
    pub mod route {
        pub use dgate_pattern::route::Pattern;
    }
}
