//! Parses nginx sizes and durations, and formats them for a DGate configuration.

pub(super) use dgate_cli::translate::nginx::{bytes, milliseconds};

const SIZE_UNITS: [(u64, &str); 3] = [(1 << 30, "GiB"), (1 << 20, "MiB"), (1 << 10, "KiB")];
const TIME_UNITS: [(u64, &str); 4] = [
    (86_400_000, "d"),
    (3_600_000, "h"),
    (60_000, "m"),
    (1000, "s"),
];

/// Formats a size limit. In nginx, 0 means unlimited.
pub(super) fn size_limit(bytes: u64) -> serde_json::Value {
    if bytes == 0 {
        return "none".into();
    }
    in_largest_unit(bytes, &SIZE_UNITS).map_or(bytes.into(), Into::into)
}

pub(super) fn duration(milliseconds: u64) -> String {
    in_largest_unit(milliseconds, &TIME_UNITS).unwrap_or_else(|| format!("{milliseconds}ms"))
}

fn in_largest_unit(amount: u64, units: &[(u64, &str)]) -> Option<String> {
    let (size, unit) = units
        .iter()
        .find(|(size, _)| amount.is_multiple_of(*size))?;
    Some(format!("{}{unit}", amount / size))
}
