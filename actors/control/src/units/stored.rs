//! Durations and sizes in the form that signed policies hold: a whole number and one unit.
//!
//! Invariant: these parsers never accept more or less, because they give signed policies their meaning. New spellings
//! belong in the parent module.

use std::time::Duration;

/// Parses `500ms`, `90s`, `15m`, `24h` or `7d`.
pub fn duration(text: &str) -> Result<Duration, String> {
    let (number, unit) = split(text).ok_or_else(|| format!("{text:?} is not a duration: write 90s, 15m, 24h or 7d"))?;
    let millis = match unit {
        "ms" => 1,
        "s" => 1000,
        "m" | "min" => 60_000,
        "h" => 3_600_000,
        "d" => 86_400_000,
        "" => return Err(format!("the duration {text:?} has no unit: write {text}s, {text}m, {text}h or {text}d")),
        _ => return Err(format!("{unit:?} is not a unit of time: use ms, s, m, h or d")),
    };
    number.checked_mul(millis).map(Duration::from_millis).ok_or_else(|| format!("{text} is too long"))
}

/// Parses `512KiB`, `64 MiB` or `2GB`.
pub fn size(text: &str) -> Result<u64, String> {
    let (number, unit) = split(text).ok_or_else(|| format!("{text:?} is not a size: write 64MiB or 2GB"))?;
    let bytes = match unit.to_ascii_lowercase().as_str() {
        "b" => 1,
        "kb" | "k" => 1000,
        "mb" | "m" => 1_000_000,
        "gb" | "g" => 1_000_000_000,
        "tb" | "t" => 1_000_000_000_000,
        "kib" => 1 << 10,
        "mib" => 1 << 20,
        "gib" => 1 << 30,
        "tib" => 1 << 40,
        "" => return Err(format!("the size {text:?} has no unit: write {text}MiB or {text}GB")),
        _ => return Err(format!("{unit:?} is not a unit of size: use KiB, MiB, GiB, TiB, or kB, MB, GB, TB")),
    };
    number.checked_mul(bytes).ok_or_else(|| format!("{text} is too large"))
}

fn split(text: &str) -> Option<(u64, &str)> {
    let text = text.trim();
    let end = text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len());
    let (number, unit) = text.split_at(end);
    Some((number.parse().ok()?, unit.trim()))
}
