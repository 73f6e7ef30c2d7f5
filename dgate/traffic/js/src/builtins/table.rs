//! The registry of built-in modules. User code can import `dgate`, `dgate/*`, `cloudflare:*` and
//! the Node.js modules. Names that start with `dgate:` are internal.

use super::builtin::Builtin;
use super::{
    broadcast, cache, caches, conditions, console, crypto, debugger, fetch, host, html, http, intl,
    language, metrics, node, secrets, socket, stack, state, tcp, usage, v1, values, web, workers,
};
use std::collections::HashMap;
use std::sync::LazyLock;

/// The module that imports all modules that are not optional. It exports the functions that Rust
/// calls.
pub(super) const RUNTIME: &str = "dgate:runtime";

/// Only tests may import this module. Its native functions are in `testing`.
pub(crate) const TEST: &str = "dgate/test";

/// The core modules and the `dgate/*` APIs. Native functions are installed in this order.
#[rustfmt::skip]
const BASE: &[Builtin] = &[
    Builtin::new("dgate:native", "", "export default globalThis.__native; delete globalThis.__native;"),
    module!(RUNTIME, "runtime.js").natives(&[host::install, fetch::install]),
    module!("dgate:stack", "stack.js").natives(&[stack::install]),
    module!("dgate:timers", "timers.js"),
    module!("dgate:idl", "web/idl.js"),
    module!("dgate:contents", "web/contents.js").optional(),
    module!("dgate:console", "web/console.js").optional().natives(&[console::install]).hints(&["cause", "console", "reportError"]),
    part!("comparison"),
    module!("dgate:url", "web/url.js"),
    module!("dgate:encoding", "web/encoding.js").optional().hints(&["TextDecoder", "TextEncoder"]),
    module!("dgate:events", "web/events.js"),
    module!("dgate:queue", "web/queue.js"),
    module!("dgate:strategies", "web/strategies.js").optional().hints(&["ByteLengthQueuingStrategy", "CountQueuingStrategy"]),
    module!("dgate:writable", "web/writable.js").optional().hints(&["WritableStream"]),
    module!("dgate:streams", "web/streams.js"),
    module!("dgate:transform", "web/transform.js").optional().hints(&["TransformStream"]),
    module!("dgate:finalization", "web/finalization.js").optional().hints(&["FinalizationRegistry"]),
    module!("dgate:web", "web/web.js").natives(&[web::install]),
    module!("dgate", "dgate.js").public(),
    module!("dgate/cache", "cache.js").natives(&[cache::install]).public(),
    module!("dgate/conditions", "conditions.ts").optional().natives(&[conditions::install]).public(),
    module!("dgate/events", "event_stream/events.ts").optional().public(),
    part!("event_stream/format"),
    module!("dgate/metrics", "metrics.ts").optional().natives(&[metrics::install]).public(),
    part!("log_fields").hints(&["log"]),
    module!("dgate/secrets", "secrets.js").natives(&[secrets::install]).public(),
    part!("queues/batch"),
    part!("queues/bodies"),
    part!("queues/producer").hints(&["sendBatch", "delaySeconds"]),
    module!("dgate/state", "state.js").natives(&[state::install]).public(),
    module!("dgate/usage", "usage.ts").optional().natives(&[usage::install]).public(),
    module!("dgate/values", "values.ts").optional().natives(&[values::install]).public(),
    #[cfg(feature = "testing")]
    module!(TEST, "test.js").optional().public(),
    #[cfg(feature = "testing")]
    part!("test/asymmetric"),
    #[cfg(feature = "testing")]
    part!("test/clock").natives(&[super::fake_clock::install]),
    #[cfg(feature = "testing")]
    part!("test/diff"),
    #[cfg(feature = "testing")]
    part!("test/each"),
    #[cfg(feature = "testing")]
    part!("test/equality"),
    #[cfg(feature = "testing")]
    part!("test/expect"),
    #[cfg(feature = "testing")]
    part!("test/matchers"),
    #[cfg(feature = "testing")]
    part!("test/runner"),
    #[cfg(feature = "testing")]
    part!("test/spies"),
    #[cfg(feature = "testing")]
    part!("test/supervise"),
    #[cfg(feature = "testing")]
    part!("test/timers"),
];

pub(super) fn all() -> impl Iterator<Item = &'static Builtin> {
    let lists = [
        BASE,
        broadcast::MODULES,
        caches::MODULES,
        crypto::MODULES,
        debugger::MODULES,
        html::MODULES,
        http::MODULES,
        intl::MODULES,
        language::MODULES,
        node::MODULES,
        socket::MODULES,
        tcp::MODULES,
        v1::MODULES,
        #[cfg(feature = "wasm")]
        super::wasm::MODULES,
        web::MODULES,
        workers::MODULES,
    ];
    lists.into_iter().flatten()
}

/// Finds a module by its internal or Node.js name.
pub(super) fn find(name: &str) -> Option<&'static Builtin> {
    static NAMES: LazyLock<HashMap<&str, &Builtin>> =
        LazyLock::new(|| all().map(|module| (module.name, module)).collect());
    let by_node_name = || {
        let name = name.strip_prefix("node:").unwrap_or(name);
        all().find(|module| module.node == Some(name))
    };
    NAMES.get(name).copied().or_else(by_node_name)
}
