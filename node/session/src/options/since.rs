//! The `--since` option, which takes a point in the past: a date, a date and time, or a duration ago.

use std::time::Duration;

use jiff::{Timestamp, civil::DateTime, tz::TimeZone};
use protocol::time::UnixMillis;

use crate::{error::CliError, settings::units::duration};

/// The time from which deletes are undone.
#[derive(Debug, clap::Args)]
pub struct SinceArgs {
    /// Undo the deletes since this time: 2026-01-31, "2026-01-31 14:30", or a duration ago such as 3d.
    ///
    /// A time is local unless it ends with Z or an offset.
    #[arg(long = "since", value_name = "TIME", value_parser = Since::parse)]
    pub time: Since,
}

/// The value of `--since`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Since {
    /// A fixed time.
    At(UnixMillis),
    /// A duration before now.
    Ago(Duration),
}

impl Since {
    /// Parses the option. A time without an offset is in this machine's time zone.
    pub fn parse(text: &str) -> Result<Self, String> {
        Self::parse_in(text, TimeZone::try_system().unwrap_or(TimeZone::UTC)).ok_or_else(|| {
            "write a date (2026-01-31), a date and time (\"2026-01-31 14:30\") or a duration ago (12h, 3d)".into()
        })
    }

    fn parse_in(text: &str, zone: TimeZone) -> Option<Self> {
        let text = text.trim();
        if let Ok(ago) = duration(text.strip_suffix(" ago").unwrap_or(text)) {
            return Some(Self::Ago(ago));
        }
        let local = || zone.to_timestamp(text.parse::<DateTime>().ok()?).ok();
        let time = text.parse::<Timestamp>().ok().or_else(local)?;
        Some(Self::At(UnixMillis(u64::try_from(time.as_millisecond()).unwrap_or(0))))
    }

    /// The time that is meant. A time in the future is an error, because it would silently match nothing.
    pub fn resolve(self, now: UnixMillis) -> Result<UnixMillis, CliError> {
        match self {
            Self::Ago(ago) => Ok(UnixMillis(now.0.saturating_sub(u64::try_from(ago.as_millis()).unwrap_or(u64::MAX)))),
            Self::At(time) if time <= now => Ok(time),
            Self::At(time) => Err(CliError::usage(format!("--since {time} is in the future; the time is now {now}"))
                .hint("Give a time before the first delete that you want to undo.")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dates_times_and_durations_are_parsed() {
        let parse = |text| Since::parse_in(text, TimeZone::fixed(jiff::tz::offset(2)));
        // This is 2026-01-01 00:00:00Z.
        let now = UnixMillis(1_767_225_600_000);
        for (text, expected) in [
            ("2025-12-30", "2025-12-29 22:00:00Z"),
            ("2025-12-30 14:30", "2025-12-30 12:30:00Z"),
            ("2025-12-30T14:30:05", "2025-12-30 12:30:05Z"),
            ("2025-12-30 14:30:05Z", "2025-12-30 14:30:05Z"),
            ("2025-12-30T14:30-01:00", "2025-12-30 15:30:00Z"),
            ("36h", "2025-12-30 12:00:00Z"),
            ("3d ago", "2025-12-29 00:00:00Z"),
            ("99999d", "1970-01-01 00:00:00Z"),
        ] {
            assert_eq!(parse(text).unwrap().resolve(now).unwrap().to_string(), expected, "{text}");
        }
        for text in ["", "3", "yesterday", "2025-02-30", "14:30", "-3d"] {
            assert_eq!(parse(text), None, "{text}");
        }
        assert!(parse("2026-01-02").unwrap().resolve(now).unwrap_err().message.contains("future"));
    }
}
