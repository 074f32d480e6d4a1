//! The `--since` option, which takes a point in the past: a date, a date and time, or a duration ago.

use jiff::tz::TimeZone;
use protocol::time::UnixMillis;

use super::period::TypedTime;
use crate::error::CliError;

/// The time from which deletes are undone.
#[derive(Debug, clap::Args)]
pub struct SinceArgs {
    /// Undo the deletes since this time: 2026-01-31, "2026-01-31 14:30", or a duration ago such as 3d.
    ///
    /// A time is local unless it ends with Z or an offset.
    #[arg(long = "since", value_name = "TIME", value_parser = SinceTime::parse)]
    pub time: SinceTime,
}

/// The value of `--since`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SinceTime(TypedTime);

impl SinceTime {
    /// Parses the option.
    pub fn parse(text: &str) -> Result<Self, String> {
        TypedTime::parse(text).map(Self)
    }

    /// The time that is meant. A day means its start, and a time without an offset is in this machine's time zone.
    ///
    /// A time in the future is an error, because it would silently match nothing.
    pub fn resolve(self, now: UnixMillis) -> Result<UnixMillis, CliError> {
        self.resolve_in(now, &TimeZone::try_system().unwrap_or(TimeZone::UTC))
    }

    fn resolve_in(self, now: UnixMillis, zone: &TimeZone) -> Result<UnixMillis, CliError> {
        let (time, _) =
            self.0.bounds(now, zone).ok_or_else(|| CliError::usage("the time of --since is out of range"))?;
        if time > now {
            return Err(CliError::usage(format!("--since {time} is in the future; the time is now {now}"))
                .hint("Give a time before the first delete that you want to undo."));
        }
        Ok(time)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dates_times_and_durations_are_parsed() {
        let zone = TimeZone::fixed(jiff::tz::offset(2));
        // This is 2026-01-01 00:00:00Z.
        let now = UnixMillis(1_767_225_600_000);
        let resolve = |text: &str| SinceTime::parse(text).expect(text).resolve_in(now, &zone);
        for (text, expected) in [
            ("2025-12-30", "2025-12-29 22:00:00Z"),
            ("2025-12-30 14:30", "2025-12-30 12:30:00Z"),
            ("2025-12-30T14:30:05", "2025-12-30 12:30:05Z"),
            ("2025-12-30 14:30:05Z", "2025-12-30 14:30:05Z"),
            ("2025-12-30T14:30-01:00", "2025-12-30 15:30:00Z"),
            ("36h", "2025-12-30 12:00:00Z"),
            ("3d ago", "2025-12-29 00:00:00Z"),
            ("1h30m", "2025-12-31 22:30:00Z"),
            ("1.5d", "2025-12-30 12:00:00Z"),
            ("2 weeks ago", "2025-12-18 00:00:00Z"),
            ("2025-12-30 14:30:05 UTC", "2025-12-30 14:30:05Z"),
            ("yesterday", "2025-12-30 22:00:00Z"),
            ("Yesterday 9:15", "2025-12-31 07:15:00Z"),
            ("01:30", "2025-12-31 23:30:00Z"),
            ("1960-01-01", "1970-01-01 00:00:00Z"),
            ("99999d", "1970-01-01 00:00:00Z"),
        ] {
            assert_eq!(resolve(text).unwrap().to_string(), expected, "{text}");
        }
        for text in ["", "3", "soon", "2025-02-30", "25:00", "-3d", "6M"] {
            assert!(SinceTime::parse(text).is_err(), "{text}");
        }
        for text in ["2026-01-02", "14:30"] {
            assert!(resolve(text).unwrap_err().message.contains("future"), "{text}");
        }
    }
}
