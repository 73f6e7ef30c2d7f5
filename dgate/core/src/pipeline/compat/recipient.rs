//! Recognizes axum's routers and handlers, and DGate's own services, by the names of their types.
//! axum has no trait that tells a router from a handler, and they need different extensions.

use crate::pipeline::foreign::Recipient;

/// The services that contain no third-party code, unless a type argument does.
const NATIVE: [&str; 10] = [
    "dgate_core::hook::error_handler::ErrorHandler",
    "dgate_core::hook::fetch_upstream::FetchUpstream",
    "dgate_core::hook::request_handler::RequestHandler",
    "dgate_core::hook::request_modifier::RequestModifier",
    "dgate_core::hook::response_modifier::ResponseModifier",
    "dgate_core::layer::adapter::InfalliblePipeline",
    "dgate_core::pipeline::Pipeline",
    "dgate_core::upstream::Upstream",
    "dgate_gateway::for_axum::Adapter",
    "dgate_plugin_cors::Cors",
];

pub(crate) fn recipient<S>() -> Recipient {
    let name = std::any::type_name::<S>();
    let paths = name.split(['<', '>', ',', ' ']);
    let is_native = paths
        .filter(|path| !path.is_empty())
        .map(|path| NATIVE.contains(&path));
    if name.contains("::MethodRouter") || name.contains("::HandlerService<") {
        Recipient::Handler
    } else if name.contains("axum::routing::Router") {
        Recipient::Router
    } else if is_native.clone().all(|is_native| is_native) {
        Recipient::Native
    } else if is_native.clone().any(|is_native| is_native) {
        Recipient::Middleware
    } else {
        Recipient::Unknown
    }
}
