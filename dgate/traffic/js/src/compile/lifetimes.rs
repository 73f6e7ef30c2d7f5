//! Derives engine settings from a module group's source code: how long TCP sockets live, which
//! permissions apply outside requests, and whether custom thenables must be supported.

use super::PreparedModule;
use super::imports::specifiers;
use crate::engine::env::Binding;
use crate::engine::module_info::ModuleInfo;
use crate::engine::resources::SocketLifetime;
use crate::hooks::{Inner, JsModule};
use dgate_core::hook::HookSet;
use std::sync::Arc;

pub(super) fn socket_lifetime(members: &[Arc<PreparedModule>]) -> SocketLifetime {
    if !members.iter().any(|member| imports_sockets(member)) {
        return SocketLifetime::NoSockets;
    }
    if members.iter().any(|member| has_hyperdrive(member)) {
        return SocketLifetime::PerRequest;
    }
    SocketLifetime::PerEngine
}

pub(super) fn imports_sockets(member: &PreparedModule) -> bool {
    specifiers(&member.transpiled).any(|name| {
        let node_name = name.strip_prefix("node:").unwrap_or(name);
        name == "cloudflare:sockets" || matches!(node_name, "net" | "tls")
    })
}

fn has_hyperdrive(member: &PreparedModule) -> bool {
    let mut values = member.env.values.values();
    values.any(|value| matches!(value, Binding::Hyperdrive(_)))
}

/// Returns the identity under which each module's code runs outside a request. A library without
/// `permissions.net` inherits the identity, and so the permissions, of an entry point module in its
/// group.
pub(super) fn background_identities(modules: &[(String, Arc<JsModule>)]) -> Vec<Arc<ModuleInfo>> {
    let all = || modules.iter().map(|(_, module)| &*module.0);
    let entry_points = || all().filter(|module| has_entry_point(module));
    let with_net = entry_points().find(|module| module.meta.permissions.net.is_some());
    let entry_point = with_net.or_else(|| entry_points().next());
    let mut identities = Vec::new();
    for module in all() {
        let is_library = !has_entry_point(module);
        identities.push(match entry_point {
            Some(entry_point) if is_library && module.meta.permissions.net.is_none() => {
                entry_point.meta.clone()
            }
            _ => module.meta.clone(),
        });
    }
    identities
}

/// Whether the gateway can call the module, unlike a library.
fn has_entry_point(module: &Inner) -> bool {
    let exports = module.group.exports().get(module.meta.index);
    let observes = exports.is_some_and(|exports| exports.request_complete || exports.token_cost);
    module.exports != HookSet::NONE || module.scheduled || module.is_consumer || observes
}

/// Returns whether any module may define a custom `then`. A false positive only makes promises
/// slower.
pub(super) fn has_thenables(members: &[Arc<PreparedModule>]) -> bool {
    members.iter().any(|member| member.defines_then())
}
