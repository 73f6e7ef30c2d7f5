//! Rejects changes and dry runs for a gateway before release 4.0.0.
//!
//! Such a gateway may ignore a parameter, or apply files by other rules. Reads and backups are
//! not checked, because an upgrade starts with a backup.

use serde_json::Value;

use super::failure::Failure;

/// The oldest release that accepts changes from this client, as major and minor version.
const OLDEST_RELEASE: (u32, u32) = (4, 0);

/// Checks the `version` in a gateway's status, and returns its major version. `base` is the
/// gateway's URL.
pub(super) fn check(status: &Value, base: &str) -> Result<u32, Failure> {
    let version = status["version"].as_str();
    if let Some((major, minor)) = version.and_then(release)
        && (major, minor) >= OLDEST_RELEASE
    {
        return Ok(major);
    }
    let (major, minor) = OLDEST_RELEASE;
    let found = version.map_or("an older release".to_owned(), |v| format!("DGate {v:.32}"));
    let cause = format!(
        "the gateway runs {found}, but changes and dry runs need {major}.{minor}.0 or later"
    );
    let hint = "nothing was changed; upgrade the gateway, or use a client of its release. Reads and `dgate backup` still work";
    Err(Failure::new(base, cause, hint).with_code("unsupported"))
}

fn release(version: &str) -> Option<(u32, u32)> {
    let mut numbers = version.split('.').map(str::parse);
    Some((numbers.next()?.ok()?, numbers.next()?.ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn compares_versions_as_numbers() {
        let is_supported = |version: &str| check(&json!({"version": version}), "url").is_ok();
        for version in ["4.0.0-rc.1", "5.0.0", "10.0.0"] {
            assert!(is_supported(version), "{version}");
        }
        for version in ["3.5.0", "3.10.0", "2.9.0", "0.1.0", "4", "latest", ""] {
            assert!(!is_supported(version), "{version}");
        }
    }
}
