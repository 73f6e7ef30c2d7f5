//! Checks that only the allowlisted files read the system clock. All other code uses
//! `dgate_core::clock`, which ignores brief jumps and follows the majority of a cluster.

use super::assert_none;
use super::crates::{Package, product_packages};
use super::paths::{blanked, without_tests};

/// The calls that read the system clock.
const CLOCK_CALLS: [&str; 4] = [
    "SystemTime::now",
    "clock::system_time",
    "now_utc",
    "UNIX_EPOCH.elapsed",
];

/// The path prefixes of the files that may read the system clock.
const ALLOWLIST: &[&str] = &[
    // The clock of the gateway, and the report about the system clock.
    "dgate/core/src/sharing/clock/steady.rs",
    "dgate/state/cluster/src/clock.rs",
    // Tokens, signatures and certificates, whose times other systems set or check.
    "dgate/manage/admin/src/certificates.rs",
    "dgate/manage/admin/src/conditions/certificates.rs",
    "dgate/state/control/src/rollout/notify/delivery.rs",
    "dgate/core/src/jwt/claims.rs",
    "dgate/assemble/program/src/start/expiry.rs",
    "dgate/traffic/snapshot/src/compile/certificates.rs",
    "plugins/dgate-plugin-hmac-auth/",
    "plugins/dgate-plugin-oidc/",
    // Dates in HTTP.
    "dgate/core/src/message/retry_after.rs",
    "dgate/traffic/server/src/date.rs",
    "dgate/traffic/server/src/refusal.rs",
    "plugins/dgate-plugin-cache/",
    // Times and names of local files.
    "dgate/assemble/program/src/start/process.rs",
    "dgate/assemble/program/src/start/reloader.rs",
    "dgate/assemble/program/src/start/watch.rs",
    "dgate/manage/cli/src/bundler/cache.rs",
    "dgate/state/store/src/sled/",
    "plugins/dgate-plugin-files/",
    // Logs and statistics, which include the last use of a credential.
    "dgate/manage/admin/src/traffic/",
    "dgate/manage/admin/src/logs.rs",
    "dgate/core/src/context/consumer/found.rs",
    "dgate/core/src/recording/",
    "dgate/traffic/js/src/engine/inspector/session.rs",
    "dgate/traffic/telemetry/",
    // CLI commands, imports and the sandbox, which store nothing.
    "dgate/manage/admin/src/sandbox/",
    "dgate/manage/cli/",
    "dgate/manage/import/",
    "dgate/assemble/program/src/cli/",
];

#[test]
fn only_listed_files_read_system_clock() {
    let mut violations = Vec::new();
    for (file, text) in product_packages().iter().flat_map(Package::files) {
        let code = without_tests(blanked(&text));
        let reads_clock = CLOCK_CALLS.iter().any(|call| code.contains(call));
        if reads_clock && !ALLOWLIST.iter().any(|prefix| file.starts_with(prefix)) {
            violations.push(format!(
                "{file} reads the system clock: use `dgate_core::clock::now`, or list the file with its reason"
            ));
        }
    }
    assert_none(violations);
}
