//! Infers whether an application's service is the end of a stack or contains further layers. This
//! runs once, when the stack is built.
//!
//! Deferred request handlers must run after all layers, just before the innermost service. A tower
//! layer takes its inner service as a type argument, so the type usually reveals the structure:
//!
//! | Type | Classification |
//! | --- | --- |
//! | `Timeout<MapRequest<Upstream, F>>` | layers, because the `Upstream` calls the handlers |
//! | `ServiceFn<F>`, `Router` | the end, even if a closure or state contains an `Upstream` |
//! | `BoxCloneSyncService`, a custom type | the end, or [opaque](super::opaque) if it holds a pipeline or an upstream |
//!
//! The type name is parsed because third-party layers cannot be required to implement a trait.
//! `tests/it/program/handlers.rs` tests each name listed here.

use super::clones;
use crate::pipeline::foreign::Recipient;

/// Module prefixes of services that respond by calling an application function.
const FUNCTION_MODULES: [&str; 3] = [
    "axum::handler::",
    "axum::routing::",
    "tower::util::service_fn::",
];

/// Services that guarantee that deferred request handlers run, regardless of their inner service.
const HANDLER_RUNNERS: [&str; 10] = [
    "dgate_core::hook::error_handler::ErrorHandler",
    "dgate_core::hook::fetch_upstream::FetchUpstream",
    "dgate_core::hook::request_handler::RequestHandler",
    "dgate_core::hook::request_modifier::RequestModifier",
    "dgate_core::hook::response_modifier::ResponseModifier",
    "dgate_core::layer::adapter::InfalliblePipeline",
    "dgate_core::pipeline::Pipeline",
    "dgate_core::upstream::Upstream",
    "dgate_gateway::for_axum::Adapter",
    // This public type contains a pipeline, but not as a type argument.
    "dgate_plugin_cors::Cors",
];

/// Module prefixes of types that are not layers. Their type arguments are contents, state or
/// fallbacks.
const NON_LAYER_MODULES: [&str; 7] = [
    "alloc::sync::",
    "alloc::vec::",
    "axum::handler::",
    "axum::routing::",
    "core::",
    "std::",
    "tower_http::services::",
];

/// Layers that also take application state as a type argument, each with the index of its inner
/// service argument.
const LAYERS_WITH_STATE: [(&str, usize); 6] = [
    ("axum::extension::AddExtension", 0),
    ("axum::middleware::from_extractor::FromExtractor", 0),
    ("axum::middleware::from_fn::FromFn", 2),
    ("axum::middleware::map_request::MapRequest", 2),
    ("axum::middleware::map_response::MapResponse", 2),
    ("tower_http::add_extension::AddExtension", 0),
];

/// A service's structure, which determines where deferred request handlers run.
#[derive(Clone, Copy)]
pub(super) enum Nesting {
    /// A pipeline or an upstream, with nothing but DGate's hook layers around it.
    Native,
    /// Other layers around a DGate service, which runs the handlers.
    Layers,
    /// The innermost service. The handlers run before it.
    End,
    /// A type that contains a DGate service but does not reveal its structure.
    Opaque,
}

impl Nesting {
    pub(super) fn from_service<S: Clone>(service: &S) -> Self {
        let name = std::any::type_name::<S>();
        if is_native(name) {
            Self::Native
        } else if leads_to_handlers(name) {
            Self::Layers
        } else if !leads_to_function(name) && clones::observe(service).is_some() {
            Self::Opaque
        } else {
            Self::End
        }
    }
}

pub(super) fn recipient(name: &str) -> Recipient {
    if name.contains("::MethodRouter") || name.contains("::HandlerService<") {
        Recipient::Handler
    } else if name.contains("axum::routing::Router") {
        Recipient::Router
    } else if is_native(name) {
        Recipient::Native
    } else if leads_to_handlers(name) {
        Recipient::Middleware
    } else {
        Recipient::Unknown
    }
}

fn is_native(name: &str) -> bool {
    let (path, arguments) = split_arguments(name);
    HANDLER_RUNNERS.contains(&path) && arguments.into_iter().all(is_native)
}

/// Whether a type responds by calling a function, or wraps a type that does.
fn leads_to_function(name: &str) -> bool {
    let (path, arguments) = split_arguments(name);
    FUNCTION_MODULES
        .iter()
        .any(|module| path.starts_with(module))
        || arguments.into_iter().any(leads_to_function)
}

/// Whether a type calls request handlers, or is a layer around one that does.
fn leads_to_handlers(name: &str) -> bool {
    let (path, arguments) = split_arguments(name);
    if HANDLER_RUNNERS.contains(&path) {
        return true;
    }
    if !is_named_type(path)
        || NON_LAYER_MODULES
            .iter()
            .any(|module| path.starts_with(module))
    {
        return false;
    }
    if let Some((_, position)) = LAYERS_WITH_STATE.iter().find(|(layer, _)| *layer == path) {
        let inner = arguments.get(*position);
        return inner.is_some_and(|inner| leads_to_handlers(inner));
    }
    // Either variant may be the active one, so both must call the handlers.
    if path == "tower::util::either::Either" {
        return arguments.into_iter().all(leads_to_handlers);
    }
    arguments.into_iter().any(leads_to_handlers)
}

/// False for functions, closures, tuples, references and trait objects.
fn is_named_type(path: &str) -> bool {
    let last_segment = path.rsplit("::").next().unwrap_or_default();
    last_segment.starts_with(char::is_uppercase)
        && !path.starts_with(['&', '(', '['])
        && !path.starts_with("dyn ")
        && !path.starts_with("fn(")
}

/// Splits `a::B<C, D<E>>` into `a::B` and the arguments `C` and `D<E>`.
fn split_arguments(name: &str) -> (&str, Vec<&str>) {
    let Some(unclosed) = name.strip_suffix('>') else {
        return (name, Vec::new());
    };
    let mut arguments = Vec::new();
    let mut end = unclosed.len();
    let mut depth = 0;
    for (at, character) in unclosed.char_indices().rev() {
        match character {
            '>' if unclosed[..at].ends_with('-') => {}
            '>' | ')' | ']' => depth += 1,
            '<' | '(' | '[' if depth > 0 => depth -= 1,
            ',' | '<' if depth == 0 => {
                arguments.insert(0, unclosed[at + 1..end].trim());
                end = at;
                if character == '<' {
                    return (&unclosed[..at], arguments);
                }
            }
            _ => {}
        }
    }
    (name, Vec::new())
}
