//! Rounded quantities for people.

use std::time::Duration;

/// Formats a size in bytes, such as `1.5 MiB`.
pub fn size(bytes: u64) -> String {
    let units = [("GiB", 1_u64 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10)];
    match units.into_iter().find(|(_, unit)| bytes >= *unit) {
        Some((name, unit)) => format!("{:.1} {name}", bytes as f64 / unit as f64),
        None => format!("{bytes} B"),
    }
}

/// Formats a duration, such as `250 ms` or `3 days`.
pub fn duration(time: Duration) -> String {
    let units = [("days", 86_400_000), ("h", 3_600_000), ("min", 60_000), ("s", 1_000), ("ms", 1)];
    match units.into_iter().find(|(_, unit)| time.as_millis() >= 3 * unit) {
        Some((name, unit)) => format!("{} {name}", (time.as_millis() + unit / 2) / unit),
        None => format!("{:.1} ms", time.as_secs_f64() * 1e3),
    }
}
