//! Parses nginx sizes and durations, and formats them for a DGate configuration.

pub(super) use dgate_cli::translate::nginx::{bytes, milliseconds};
use dgate_core::units::Duration;

const SIZE_UNITS: [(u64, &str); 3] = [(1 << 30, "GiB"), (1 << 20, "MiB"), (1 << 10, "KiB")];

/// Formats a size limit. In nginx, 0 means unlimited.
pub(super) fn size_limit(bytes: u64) -> serde_json::Value {
    if bytes == 0 {
        return "none".into();
    }
    match SIZE_UNITS
        .iter()
        .find(|(size, _)| bytes.is_multiple_of(*size))
    {
        Some((size, unit)) => format!("{}{unit}", bytes / size).into(),
        None => bytes.into(),
    }
}

pub(super) fn duration(milliseconds: u64) -> String {
    Duration::from_millis(milliseconds).to_string()
}
