//! The configuration file: its types and how it is loaded.
//!
//! [`Config`] and its nested structs define the file's structure, and their field documentation
//! appears in the manual. [`load()`] finds and reads a file. [`parse`] builds a tree with source
//! positions, and [`validate()`] checks the whole tree so that all errors are reported together.
//! The Admin API and plugins use the same two functions.
//!
//! Only the main sections have a page here. The manual's configuration reference describes every
//! field.
//!
//! Validation does no I/O. Missing files and ports in use are reported when they are opened.
//!
//! ```
//! use dgate::config::{Config, Format, parse};
//!
//! let tree = parse("version: 1\nproxy:\n  listen: :8080\n", Format::Yaml).expect("valid YAML");
//! let config = Config::from_node(&tree).expect("valid configuration");
//! assert_eq!(config.proxy.listen[0].port(), 8080);
//! assert_eq!(config.admin.max_body.bytes(), 64 * 1024 * 1024);
//! ```

pub use dgate_core::units::{Duration, Limit, Size};
#[cfg(feature = "admin")]
pub use dgate_model::config::to_yaml;
pub use dgate_model::config::{
    AcmeConfig, AddressError, AdminAuth, AdminConfig, AdminGrant, AdminKey, AdminRole,
    AdminTlsConfig, AdminUser, ClusterConfig, ClusterTlsConfig, Config, ConfigError, Diagnostic,
    DnsHook, DnsProvider, DnsProviderConfig, Environment, ExternalAccount, Files, Format, Jwt,
    JwtAlgorithm, Key, LimitsConfig, ListenAddr, Loaded, LogConfig, LogFormat, LogLevel,
    MAX_DATA_DEPTH, MAX_DEPTH, MetricsConfig, NestedError, Node, NodeConfig, OnDemandConfig,
    PluginUse, Problem, ProxyConfig, ProxyStreamsConfig, ProxyTlsConfig, Reload, SecretText, Span,
    StorageConfig, Value, check, load, load_file, parse, validate,
};
#[cfg_attr(not(dgate_full_api), doc(hidden))]
pub use dgate_model::config::{
    LISTEN_FORMAT, NETWORK_FORMAT, bundle, find, join, looks_like_bundle, parse_network, read,
    schema_of, steps, typed, typed_at, validate_at,
};
