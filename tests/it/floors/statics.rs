//! Checks that gateways in one process share no state by accident. Each `static` and thread-local
//! must have a per-gateway type such as `GatewayLocal`, limit the log, or be on the allowlist
//! [`PROCESS_WIDE`] with the reason why sharing it is safe.

use super::assert_none;
use super::crates::{Package, product_packages};
use super::paths::{blanked, is_word, without_tests, words};

/// Types that store a separate value for each gateway.
const PER_GATEWAY: [&str; 3] = ["GatewayLocal", "MetricFamily", "Series"];
/// Types that limit how often the process's log repeats a record.
const LOG_LIMITS: [&str; 2] = ["LogRateLimit", "NamespaceRateLimit"];
/// Commands, the controller and test support, which never run inside an application's gateway.
const SKIPPED_PATHS: [&str; 9] = [
    "dgate/manage/cli/",
    "dgate/manage/controller/",
    "dgate/manage/import/",
    "dgate/assemble/program/src/cli/",
    "dgate/src/main.rs",
    "/fuzz",
    "/simulation/",
    "/testing/",
    "/tests",
];

/// The allowlist, as `(reason, entries)`. An entry is the end of a file's path, followed by the
/// names of statics in that file: `"hop.rs FIRST NAMES"` allows `FIRST` and `NAMES` in any
/// `*hop.rs`.
#[rustfmt::skip]
const PROCESS_WIDE: &[(&str, &[&str])] = &[
    ("The contexts of the gateways themselves.", &[
        "gateway_local.rs APPLICATION GATEWAYS CURRENT",
    ]),
    ("Keeps the gateways of a process apart, or recognizes a loop through them.", &[
        "client/workers.rs POOL_INDEXES RUNTIME_INDEXES POOLS_BY_RUNTIME",
        "hop.rs FIRST NUMBERS NAMES", "streams/loops.rs HOPS",
    ]),
    ("A constant, or a result that is the same for all gateways.", &[
        "whole_body.rs PARTIAL_HEADERS", "password/verifier.rs HASH",
        "dashboard/mod.rs BUILD PREPARED", "endpoints/catalog.rs TEXT",
        "dns/catalog.rs CLOUDFLARE DIGITALOCEAN HETZNER ROUTE53", "ingress.rs IS_HOSTNAME_BYTE",
        "json_writer.rs NEEDS_NO_ESCAPE", "builtins/compiled.rs CACHE BASE", "crypto/text.rs LENIENT_BASE64URL",
        "builtins/mod.rs HINTS", "builtins/table.rs NAMES", "config_schema.rs ANY", "json_reader.rs IS_LITERAL",
        "interrupts.rs COUNTER_INDEX", "regexp/class.rs FOLDS", "upload/window.rs WINDOW_SIZES",
        "route_version.rs ALL", "compile/consumers.rs EMPTY", "compile/modules.rs IMPORTED", "extractors.rs EMPTY",
        "order/member.rs UNDECLARED_AUTH GROUPS_INPUT", "order/steps.rs OPEN",
        "trie.rs NO_CONDITIONS", "metrics/catalog.rs ALL",
        "write_yaml.rs NON_STRING_SCALAR", "input/address.rs PATHS", "validate/keywords.rs PATTERNS",
        "validate/mod.rs SCHEMAS", "tls/served.rs PROVIDER", "basic-auth/src/lib.rs CLIENTS",
        "files/src/conditions.rs CONDITIONAL_HEADERS", "downloads.rs ACCEL_REDIRECT SELECTING_HEADERS",
        "code_cache.rs IN_USE", "wasm_code.rs RECENT", "wasm/src/engine.rs ENGINE", "shape.rs UNTYPED", "shipped/mod.rs INTERFACES", "schema/formats.rs PATTERN",
    ]),
    ("Interns strings that are never freed, so that their number stays bounded.", &[
        "custom_conditions.rs CODES",
    ]),
    ("Only makes IDs or keys unique.", &[
        "consumer/found.rs NEXT", "jwt/key.rs NEXT", "metrics/mod.rs NEXT", "metrics/routes.rs NEXT",
        "client/pool.rs IDS", "sticky.rs PROCESS_KEY", "engine/call.rs NEXT", "engine/env.rs NEXT_ID",
        "engine/threads.rs NEXT_WAKE_UP", "broadcast/message.rs NEXT",
        "lineage.rs NEXT", "references.rs NEXT_VERSION",
        "snapshot/src/consumers.rs NEXT", "logging/queue.rs THREADS", "metrics/recorder.rs NEXT",
    ]),
    ("A fact about the machine or the process: its name, time, resolver, limits and children.", &[
        "placeholder/values.rs HOSTNAME", "tally.rs SINCE", "clock/steady.rs CLOCK CLUSTER_BOOT_TIME",
        "dns/mod.rs SHARED", "intl/zones.rs SYSTEM_ZONE", "descriptors.rs MANAGED", "children.rs HOOK",
        "file_version.rs BUILD_ID", "otlp/settings.rs INSTANCE", "engine/offload.rs CPU_LIMIT",
    ]),
    ("Part of the log, or of the redaction for it. `tracing` has one subscriber per process.", &[
        "trace/access/mod.rs SINK", "trace/failure.rs LIMITERS", "trace/policy.rs SAMPLE_RATE IP_LOGGING_MODE",
        "secrets/index.rs ENTRIES SHARDS", "secrets/mod.rs RETAINED", "credential_names.rs DECLARED PUBLISHED",
        "log_limit.rs START", "ingress.rs WARNED", "server/src/report.rs ENTRIES", "logging/filter.rs LEVEL",
        "logging/mod.rs INSTALLED LOG", "otlp/logs.rs QUEUE", "route_sampling.rs LOGGED_ROUTES",
    ]),
    ("The files that no gateway may serve, because any of them can read the others' files.", &[
        "private_files.rs PATHS PROJECT_FILES INDEX",
    ]),
    ("The debugger of `dgate dev` and `dgate module test`, which covers all gateways of the command.", &[
        "inspector/mod.rs INSPECTOR",
    ]),
    ("The `metrics` facade has one recorder per process. It keeps each gateway's series apart.", &[
        "telemetry/src/metrics/mod.rs INSTALLED",
    ]),
    ("A maximum or a count over all gateways. It only sizes tables, or skips work that none needs.", &[
        "client/workers.rs WORKERS", "exported.rs EXPORTERS", "recent.rs ALL_READERS", "invocation/instance.rs COUNT",
    ]),
    ("A thread or a runtime that is started once, and keeps no state of a gateway.", &[
        "src/factory.rs RUNTIME", "client/workers.rs RUNTIME", "sandbox/mod.rs RUNTIME",
        "engine/watchdog.rs SENDER", "scheduled.rs RUNTIME", "sweeper.rs SWEEPER",
    ]),
    ("Limits threads, child processes or CPU time, which all gateways share. Callers wait.", &[
        "plugin/records.rs THREADS", "acme/src/hook.rs CALLS", "long_calls.rs FREE_THREADS",
        "basic-auth/src/lib.rs VERIFIER", "wasm/src/queue.rs QUEUE",
    ]),
    ("Limits the memory mappings of WebAssembly, because the process has only so many.", &[
        "wasm/src/budget.rs MEMORIES", "wasm/src/module.rs COUNT",
    ]),
    ("Allows one CPU profile at a time, because gateways may share engines and share the sampling thread.", &[
        "profiler/mod.rs IS_RECORDING",
    ]),
    ("Set only by development commands such as `dgate module test`, which own their process.", &[
        "clock/steady.rs FAKE_TIME", "fake_clock.rs IS_INSTALLED FAKE_CLOCK", "vm/stuck.rs IS_ENABLED",
    ]),
    ("A lock for a rare change to something that gateways may share: an upstream, a DNS record or a file.", &[
        "health/mod.rs EJECTING", "dns_locks.rs LOCKS LAST_CHALLENGES", "acme/src/local.rs ROOT_LOCK",
    ]),
    ("Describes the thread, or the task or call that it is running.", &[
        "interim.rs RUNNING_STREAM HAS_QUEUED_HINTS QUEUED_HINTS", "trace/shutdown.rs IS_FORCED", "lost.rs TRACKED",
        "clones.rs IS_OBSERVING FOUND", "sensitive.rs IS_RESOLVED", "recovery.rs ORIGINAL", "metrics/mod.rs THREAD_NUMBER", "client/workers.rs WORKER POOL_INDEX LAST_RUNTIME",
        "write_batching/mod.rs BATCH FLUSH_IMMEDIATELY", "auth/mod.rs CALLER", "acme/src/transport.rs LAST_RETRY_AFTER",
        "engine/clock.rs LAST_CPU_READING", "host_environment.rs QUIET", "engine/queue.rs IS_WORKER", "fiber.rs RUNNING IS_ORDERED PAUSED_IN_ORDER NEWEST_RESUMED",
        "raw/mod.rs IS_LIMIT_SUSPENDED", "client_disconnect.rs IS_FORWARDED", "upload/mod.rs DEFERRED_WAKE",
        "logging/queue.rs SHARD", "recorder.rs THREAD_INDEX", "otlp/logs.rs EXPORTING",
        "capacity.rs BUSY LARGE_ENCODERS GZIP_ENCODERS", "worker/pacing.rs PACER", "worker/offloaded.rs OFFLOADED_TIME",
        "engine/offload.rs THROTTLE", "stack_guard.rs CURRENT_STACK",
    ]),
    ("A thread's spare buffers, or its cache of a pure function.", &[
        "request_handler.rs NOT_FOUND", "pooled_sleep.rs SPARE", "quota/meter.rs LAST_PERIOD", "relay.rs BUFFER",
        "wire/buffer.rs FREE_BUFFERS READ_LIMIT OUTSTANDING_BUFFERS", "alt_svc.rs LAST", "ingress.rs LAST",
        "tcp/connection.rs READ_BUFFER", "fiber.rs SPARE_STACKS", "date.rs CACHE", "schema/src/stack.rs REUSED_STACK",
        "encoder.rs SPARE_GZIP", "key_cache.rs CACHE", "stack_guard.rs SPARE_STACKS",
    ]),
];

/// Returns the name and the outermost type of each `static` in the code.
fn statics_in(code: &str) -> Vec<(&str, &str)> {
    // Skips the lifetime `'static`.
    let declarations = words(code, "static").filter(|at| !code[..*at].ends_with('\''));
    declarations
        .filter_map(|at| {
            let (name, rest) = code[at + "static".len()..].split_once(':')?;
            let name = name.trim();
            let type_name = rest.trim_start().split(|c| !is_word(c)).next()?;
            // The word also occurs in attributes.
            name.chars().all(is_word).then_some((name, type_name))
        })
        .collect()
}

/// Whether [`PROCESS_WIDE`] lists this item.
fn has_reason(file: &str, name: &str) -> bool {
    let mut items = PROCESS_WIDE.iter().flat_map(|(_, items)| *items);
    items.any(|item| {
        let (path_end, names) = item.split_once(' ').unwrap();
        file.ends_with(path_end) && names.split(' ').any(|listed| listed == name)
    })
}

#[test]
fn every_process_wide_static_has_reason() {
    let mut violations = Vec::new();
    for (file, text) in product_packages().iter().flat_map(Package::files) {
        if SKIPPED_PATHS.iter().any(|part| file.contains(part)) {
            continue;
        }
        let code = without_tests(blanked(&text));
        for (name, type_name) in statics_in(&code) {
            let is_exempt = PER_GATEWAY.contains(&type_name) || LOG_LIMITS.contains(&type_name);
            if !is_exempt && !has_reason(&file, name) {
                violations.push(format!(
                    "{file}: all gateways of a process share `{name}`: use a field or a `GatewayLocal`, or list it with its reason"
                ));
            }
        }
    }
    assert_none(violations);
}
