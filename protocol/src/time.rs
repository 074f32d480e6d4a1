//! Points in time, as they are stored and sent.

use std::fmt;

use serde::{Deserialize, Serialize};

/// Milliseconds since 1970-01-01 UTC, by some node's wall clock.
///
/// No safety rests on it: it expires tokens, prompts the closing of leases and
/// is shown to people.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct UnixMillis(pub u64);

const DAY_MS: u64 = 86_400_000;

impl UnixMillis {
    /// The start of a UTC day, counted from 1970-01-01.
    pub fn of_day(day: u32) -> Self {
        Self(u64::from(day) * DAY_MS)
    }

    /// The UTC day of this moment, counted from 1970-01-01.
    pub fn day(self) -> u32 {
        u32::try_from(self.0 / DAY_MS).unwrap_or(u32::MAX)
    }

    /// This moment, `seconds` later.
    pub const fn plus_secs(self, seconds: u64) -> Self {
        Self(self.0.saturating_add(seconds.saturating_mul(1000)))
    }

    /// Milliseconds from `earlier` to this moment; zero if `earlier` is later.
    pub const fn millis_since(self, earlier: Self) -> u64 {
        self.0.saturating_sub(earlier.0)
    }

    /// Formats this moment as `2026-01-31 12:00:00 UTC`, for messages whose reader may be in any time zone.
    pub fn utc(self) -> String {
        format!("{} UTC", self.to_string().trim_end_matches('Z'))
    }
}

/// A file's timestamp: whole seconds since 1970 (negative before) and nanoseconds past them.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct FileTime {
    /// Seconds since 1970-01-01 UTC, rounded down.
    pub secs: i64,
    /// Nanoseconds past `secs`, below 1,000,000,000.
    pub nanos: u32,
}

/// `2026-01-31 12:00:00Z`.
impl fmt::Display for UnixMillis {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_civil_time(i64::try_from(self.0 / 1000).unwrap_or(i64::MAX), f)
    }
}

/// `2026-01-31 12:00:00Z`.
impl fmt::Display for FileTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_civil_time(self.secs, f)
    }
}

/// Writes seconds since 1970 as a UTC date and time in the proleptic Gregorian calendar. The arithmetic is Howard
/// Hinnant's `civil_from_days`: an era has 400 years, and a year starts in March.
fn write_civil_time(secs: i64, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    let days = secs.div_euclid(86_400);
    let rest = secs.rem_euclid(86_400);
    let shifted = days + 719_468;
    let era = shifted.div_euclid(146_097);
    let day_of_era = shifted.rem_euclid(146_097);
    let year_of_era = (day_of_era - day_of_era / 1460 + day_of_era / 36_524 - day_of_era / 146_096) / 365;
    let day_of_year = day_of_era - (365 * year_of_era + year_of_era / 4 - year_of_era / 100);
    let month_from_march = (5 * day_of_year + 2) / 153;
    let day = day_of_year - (153 * month_from_march + 2) / 5 + 1;
    let month = if month_from_march < 10 { month_from_march + 3 } else { month_from_march - 9 };
    let year = era * 400 + year_of_era + i64::from(month <= 2);
    write!(f, "{year:04}-{month:02}-{day:02} {:02}:{:02}:{:02}Z", rest / 3600, rest / 60 % 60, rest % 60)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dates_are_of_the_calendar() {
        let date = |secs| FileTime { secs, nanos: 0 }.to_string();
        assert_eq!(date(0), "1970-01-01 00:00:00Z");
        assert_eq!(date(951_827_696), "2000-02-29 12:34:56Z");
        assert_eq!(date(-1), "1969-12-31 23:59:59Z");
        assert_eq!(UnixMillis(1_798_761_599_999).to_string(), "2026-12-31 23:59:59Z");
        assert_eq!(UnixMillis(1_798_761_599_999).utc(), "2026-12-31 23:59:59 UTC");
    }
}
