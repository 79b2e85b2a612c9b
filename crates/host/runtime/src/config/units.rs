//! Durations and sizes with units, as in flags and configuration files.

use super::InvalidValue;
use std::time::Duration;
use synod_replica::disk_space::Reserve;

/// Parses a duration: a number and `ns`, `us`, `ms`, `s`, `m`, `h` or `d`, as in `200ms` or `1.5s`.
///
/// # Errors
/// A message with the expected syntax.
pub fn parse_duration(text: &str) -> Result<Duration, InvalidValue> {
    const UNITS: [(&str, f64); 7] =
        [("ns", 1e-9), ("us", 1e-6), ("ms", 1e-3), ("s", 1.0), ("m", 60.0), ("h", 3600.0), ("d", 86_400.0)];
    let (number, unit) = split_unit(text);
    UNITS
        .iter()
        .find(|(name, _)| *name == unit)
        .and_then(|(_, factor)| Duration::try_from_secs_f64(number? * factor).ok())
        .ok_or_else(|| {
            InvalidValue(format!(
                "{text:?} is not a duration: write a number and a unit, such as 200ms or 5s"
            ))
        })
}

/// Parses a size in bytes: a number, alone or with `B`, `KiB`, `MiB`, `GiB`, `kB`, `MB` or `GB`, as in
/// `64MiB`.
///
/// # Errors
/// A message with the expected syntax.
pub fn parse_size(text: &str) -> Result<u64, InvalidValue> {
    const UNITS: [(&str, u64); 8] = [
        ("", 1),
        ("B", 1),
        ("KiB", 1 << 10),
        ("MiB", 1 << 20),
        ("GiB", 1 << 30),
        ("kB", 1_000),
        ("MB", 1_000_000),
        ("GB", 1_000_000_000),
    ];
    let (number, unit) = split_unit(text);
    UNITS
        .iter()
        .find(|(name, _)| *name == unit)
        .zip(number)
        .map(|((_, factor), number)| number * *factor as f64)
        .filter(|bytes| *bytes >= 0.0 && *bytes < u64::MAX as f64)
        .map(|bytes| bytes as u64)
        .ok_or_else(|| {
            InvalidValue(format!("{text:?} is not a size: write a number and a unit, such as 64MiB"))
        })
}

/// Parses a reserve: a size, as in `2GiB`, or a percentage of at most 50, as in `5%`.
///
/// # Errors
/// A message with the expected syntax.
pub fn parse_reserve(text: &str) -> Result<Reserve, InvalidValue> {
    let Some(percent) = text.trim().strip_suffix('%') else { return parse_size(text).map(Reserve::Bytes) };
    let percent = percent.trim().parse::<u8>().ok().filter(|percent| *percent <= 50);
    percent.map(Reserve::Percent).ok_or_else(|| {
        InvalidValue(format!("{text:?} is not a reserve: write a size such as 2GiB, or 0% to 50%"))
    })
}

fn split_unit(text: &str) -> (Option<f64>, &str) {
    let text = text.trim();
    let end = text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len());
    (text[..end].parse().ok(), text[end..].trim())
}

/// Formats a duration in the largest unit that keeps it exact.
pub fn format_duration(time: Duration) -> String {
    let nanos = time.as_nanos();
    let units = [("h", 3_600_000_000_000), ("m", 60_000_000_000), ("s", 1_000_000_000), ("ms", 1_000_000)];
    match units.into_iter().find(|(_, unit)| nanos >= *unit && nanos.is_multiple_of(*unit)) {
        Some((name, unit)) => format!("{}{name}", nanos / unit),
        None => format!("{nanos}ns"),
    }
}

/// Formats a size in the largest unit that keeps it exact, allowing halves as in `1.5MiB`.
pub fn format_size(bytes: u64) -> String {
    let units = [("GiB", 1_u64 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10)];
    match units.into_iter().find(|(_, unit)| bytes >= *unit && bytes.is_multiple_of(unit / 2)) {
        Some((name, unit)) => format!("{}{name}", bytes as f64 / unit as f64),
        None => bytes.to_string(),
    }
}
