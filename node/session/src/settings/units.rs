//! Parsers for durations and sizes in flags and configuration files.

use std::time::Duration;

pub use control::units::{parse_duration, parse_size, parse_switch};

/// Parses the lifetime of a token, role or order, which must be positive and at most ten years.
pub fn lifetime(text: &str) -> Result<Duration, String> {
    const LONGEST: Duration = Duration::from_secs(10 * 366 * 86_400);
    let lifetime = parse_duration(text)?;
    match lifetime {
        Duration::ZERO => Err("the duration must be greater than zero, such as 15m, 24h or 7d".into()),
        _ if lifetime > LONGEST => Err(format!("{text} is too long: the limit is ten years")),
        _ => Ok(lifetime),
    }
}
