//! Reads from the sources of a group what its engines need to keep requests apart, and how long their sockets live.

use super::Prepared;
use super::imports::specifiers;
use crate::engine::env::Binding;
use crate::engine::lasting::Lifetimes;
use crate::engine::meta::ModuleInfo;
use crate::hooks::{Inner, JsModule};
use dgate_core::hook::HookSet;
use std::sync::Arc;

pub(super) fn lifetimes(members: &[Arc<Prepared>]) -> Lifetimes {
    if !members.iter().any(|member| imports_sockets(member)) {
        return Lifetimes::Plain;
    }
    if members.iter().any(|member| has_hyperdrive(member)) {
        return Lifetimes::PerRequest;
    }
    Lifetimes::Lasting
}

pub(super) fn imports_sockets(member: &Prepared) -> bool {
    specifiers(&member.transpiled).any(|name| {
        let node_name = name.strip_prefix("node:").unwrap_or(name);
        name == "cloudflare:sockets" || matches!(node_name, "net" | "tls")
    })
}

fn has_hyperdrive(member: &Prepared) -> bool {
    let mut values = member.env.values.values();
    values.any(|value| matches!(value, Binding::Hyperdrive(_)))
}

/// For each module, the one as which its code runs outside requests. A library without `permissions.net` has no use for
/// its own permissions, so it gets those of a module that may import it.
pub(super) fn own_modules(modules: &[(String, Arc<JsModule>)]) -> Vec<Arc<ModuleInfo>> {
    let all = || modules.iter().map(|(_, module)| &*module.0);
    let users = || all().filter(|one| has_entry_point(one));
    let with_net = users().find(|one| one.meta.permissions.net.is_some());
    let user = with_net.or_else(|| users().next());
    let mut own = Vec::new();
    for module in all() {
        let is_library = !has_entry_point(module);
        own.push(match user {
            Some(user) if is_library && module.meta.permissions.net.is_none() => user.meta.clone(),
            _ => module.meta.clone(),
        });
    }
    own
}

/// Whether the gateway can call the module, unlike a library.
fn has_entry_point(module: &Inner) -> bool {
    let exports = module.group.exports().get(module.meta.index);
    let completes = exports.is_some_and(|exports| exports.request_complete);
    module.exports != HookSet::NONE || module.scheduled || completes
}

/// Whether a module may define a `then` of its own. A wrong yes only makes its promises slower.
pub(super) fn has_thenables(members: &[Arc<Prepared>]) -> bool {
    members.iter().any(|member| member.defines_then())
}
