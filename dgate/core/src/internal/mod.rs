//! Items exported only for DGate's other internal crates. **This is not a public API: any release
//! may change it.**
//!
//! Internal `Exchange` methods are provided by `ExchangeInternals`. Internal methods on other types
//! are marked `#[doc(hidden)]`.
//!
//! Plugins must use none of this, and a test checks that the built-in ones do not. If a plugin
//! needs an item, make it public and document it.

mod exchange_methods;

pub use crate::message::retry_after::retry_after;
pub use crate::recording::failure_history::FailureHistory;
pub use crate::recording::{secrets, timeline};
pub use crate::sharing::buckets;
pub use crate::values::backoff;
pub use crate::wire::{
    buffer, frames, headers, hop_by_hop, peer_liveness, proxy_protocol, trailers, write_batching,
};
pub use exchange_methods::ExchangeInternals;

/// Adjusts and inspects the gateway clock.
pub mod clock {
    pub use crate::sharing::clock::steady::{
        Doubt, SETTLE_TIME, correct, doubt, end_correction, resume, set_fake_time, stored_time,
        system_offset_seconds, uncorrected, uncorrected_with_correction, watch,
    };
}

/// Exchange state used by listeners and modules.
pub mod exchange {
    pub use crate::exchange::authentication::SuppliedCredential;
    pub use crate::exchange::features::cache_scope::Miss;
    pub use crate::exchange::features::choice::{
        RequestFields, ServiceChange, ServiceDetails, ServiceHistory,
    };
    pub use crate::exchange::features::completion::{CompletionHooks, TunnelToken};
    pub use crate::exchange::features::consumer_metrics::ConsumerCount;
    pub use crate::exchange::features::log_fields::CustomFields;
    pub use crate::exchange::features::observer::{Observer, Observers, RoutedCall};
    pub use crate::exchange::features::redaction::{redact, redact_credentials};
    pub use crate::exchange::features::shadow::{Background, Shadow};
    pub use crate::exchange::features::side_call::{EntryId, SideCallOrigin};
    pub use crate::exchange::features::site_consumers::SiteConsumers;
    pub use crate::exchange::features::socket_claim::{ClaimedUpgrade, ClientIo, SocketClaim};
    pub use crate::exchange::features::uses::{
        ChangedModules, Use, UseKey, UseKind, UseRecorder, UseResult,
    };
    pub use crate::exchange::features::{live_trace, spans};
    pub use crate::exchange::interim::EarlyHints;
    pub use crate::exchange::locals::Locals;
    pub use crate::exchange::origin::{has_nonstandard_separator, is_origin_header, is_variant_of};
    pub use crate::exchange::original_path::OriginalPath;
    pub use crate::exchange::record::CallRecord;
    pub use crate::exchange::route_internals::{Extractors, NestPrefix, Recipient};
}

/// The state that belongs to one gateway of a process.
pub mod gateway {
    pub use crate::sharing::gateway_local::{
        EnteredContext, GatewayContext, GatewayLocal, InContext, Owner,
    };
}

/// Hook APIs used only by modules and the route compiler.
pub mod hook {
    pub use crate::hook::fetch_upstream::enter_chosen_service;
    pub use crate::hook::in_place::{InPlaceModifiers, Modification};
    pub use crate::hook::module_layer::ModuleLayer;
    pub use crate::hook::moved_guard::{
        Challenge, admitting, overtaken, overtaking, with_checked_redirects,
    };
    pub use crate::hook::partial::request_full_response;
    pub use crate::hook::request_handler::HandlerLayer;
    pub use crate::hook::whole_response::{plugin_with_whole_responses, with_whole_responses};
}

/// Access to recorded metrics, for exporters, the dashboard and rollouts.
pub mod metrics {
    pub use crate::metrics::bounds::{MAX_BOUNDS, histogram_with_bounds, requested_bounds};
    pub use crate::metrics::endpoints::{
        EndpointFailure, LatestAttempts, ObservedEndpoint, busy_endpoints, observed_endpoints,
        unresolved_hosts,
    };
    pub use crate::metrics::exemplars::Exemplar;
    pub use crate::metrics::exported::{EXPORTED_DURATION, set_exports_durations};
    pub use crate::metrics::family::MetricFamily;
    pub use crate::metrics::fault::Fault;
    pub use crate::metrics::in_flight::{EndpointLoad, MAX_LISTED_STREAMS, OpenStream};
    pub use crate::metrics::latencies::Latencies;
    pub use crate::metrics::recent::{ErrorCause, TrafficReader, TrafficStats};
    pub use crate::metrics::routes::{exemplars, exported_exemplars, token_usage};
    pub use crate::metrics::tally::{gateway_created_at, own_tally};
    pub use crate::metrics::tokens::ConsumerUsage;
    pub use crate::metrics::watch::SrvStatus;
}

/// Service selection by modules, limits on nesting, the end of a stack, and worker timers.
pub mod pipeline {
    pub use crate::pipeline::awaited::AwaitedLists;
    pub use crate::pipeline::choice::{
        ChoiceError, FoundService, ServiceFinder, record_entered_service, service_of_call,
    };
    pub use crate::pipeline::deferred::at_end;
    pub use crate::pipeline::nested_calls::{
        TooManyNestedCalls, begin_repeating, count_nested_call, reset_nested_calls,
    };
    pub use crate::pipeline::next::Neighbors;
    pub use crate::pipeline::pooled_sleep::reuse_timers;
    pub use crate::pipeline::stack_guard::{nest_layers, with_stack_guard};
}

/// APIs through which the gateway supplies placeholder values.
pub mod placeholder {
    pub use crate::placeholder::foreign::foreign_variable;
    pub use crate::placeholder::values::{
        GeoLocator, RequestParts, read_original_head, record_original_uri, record_raw_parameter,
        replace_original_headers, set_locator,
    };
}

/// The gateway's side of a plugin's `Setup`.
pub mod plugin {
    pub use crate::plugin::binding::{authentication_behind_cache, bind_layers};
    pub use crate::plugin::config_copy::{ConfigCopier, ConfigProbe};
    pub use crate::plugin::cost_hook::{CostModule, CostModules};
    pub use crate::plugin::credentials::{CredentialLocation, DeclaredCredential};
    pub use crate::plugin::layer_host::LayerHost;
    pub use crate::plugin::records::{RecordStore, RecordWatcher};
    pub use crate::plugin::role::{FactDependency, Input, Output, Role};
    pub use crate::plugin::setup::{
        AdminHandler, Declarations, PluginHost, PluginWarning, Reference,
    };
    pub use crate::transform::identity_headers::{HeaderPattern, is_never_identity_header};
}

/// Error response markers, used by modules and the gateway's layers.
pub mod reply {
    pub use crate::reply::early::{remove_error_marks, set_relayed};
}

/// The storage of calendar quotas.
pub mod quota {
    pub use crate::quota::calendar::{CalendarPeriod, unix_seconds};
    pub use crate::quota::meter::{BacklogError, Durability, Metering, RemoteAccounts};
    pub use crate::quota::table::{AccountTable, UsageChange};
    pub use crate::quota::usage::{
        Accounts, MAX_ACCOUNTS, PARTITIONS, UsageCharge, UsageRow, consumer_partition,
        key_partition, stored_name,
    };
}

/// An `Upstream`'s low-level connections, used by TCP streams and module sockets.
pub mod upstream {
    #[cfg(feature = "tls")]
    pub use crate::upstream::client::client_provider;
    pub use crate::upstream::client::is_public_address;
    pub use crate::upstream::client::{
        CertificateFault, DialError, Dialer, Duplex, SocketTls, TlsConnection,
    };
    pub use crate::upstream::client::{ConnectionFilter, filter_connections};
    pub use crate::upstream::client::{HttpsProxy, InvalidProxy, ProxySettings};
    pub use crate::upstream::client::{RelayEnd, RelaySummary, SwitchedConnection, WebSocketLog};
    pub use crate::upstream::client::{SIDE_THREADS, enter_worker};
    pub use crate::upstream::config::TlsFields;
    pub use crate::upstream::endpoint::Resolvers;
    pub use crate::upstream::forward::{AssignedHeader, ClientHeaders, CookieRules, HeaderSetter};
    pub use crate::upstream::hop::drop_alt_svc;
    pub use crate::upstream::referenced::ReferencedService;
    pub use crate::upstream::side_call::SideCall;
    pub use crate::upstream::srv::SrvRecord;
    pub use crate::upstream::tcp::TcpUpstream;
}
