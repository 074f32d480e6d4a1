//! The parser for times as people type them. Every option that takes a time uses it.

use std::time::Duration;

use control::units::parse_duration;
use jiff::{
    Timestamp, ToSpan as _,
    civil::{Date, DateTime, Time},
    tz::TimeZone,
};
use protocol::time::UnixMillis;

/// A time as a user writes it. It stands for its whole last unit, so that a time that was copied from a list includes
/// the snapshot beside it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TypedTime {
    Ago(Duration),
    Day(TypedDay),
    /// A local time, and its precision in milliseconds.
    Local(TypedDay, Time, u64),
    /// A time with an offset, and its precision in milliseconds.
    Exact(Timestamp, u64),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TypedDay {
    Ago(i64),
    On(Date),
}

impl TypedTime {
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        // In lower case, the ambiguous `6M` would be accepted as six minutes.
        let ago = text.trim().trim_end_matches(" ago");
        if let (Err(ambiguous), Ok(_)) = (parse_duration(ago), parse_duration(&ago.to_ascii_lowercase())) {
            return Err(ambiguous);
        }
        Self::parse_lowercase(&text.trim().to_ascii_lowercase()).ok_or_else(|| {
            "write a date (2026-01-31), a date and time (\"2026-01-31 14:30\"), a time of today (14:30), yesterday, \
             or a duration ago (12h, 3d, 2w)"
                .into()
        })
    }

    /// Parses lower-case text as a duration ago, a timestamp, a local date with an optional time, or a time of today or
    /// yesterday, in that order.
    fn parse_lowercase(text: &str) -> Option<Self> {
        if let Some(ago) = Self::parse_duration(text.strip_suffix(" ago").unwrap_or(text)) {
            return Some(Self::Ago(ago));
        }

        let text = match text.strip_suffix(" utc") {
            Some(time) => format!("{time}z"),
            None => text.to_owned(),
        };
        let has_seconds = text.split_once(':').is_some_and(|(_, after_hour)| after_hour.get(2..3) == Some(":"));
        let precision_ms = if has_seconds { 1000 } else { 60_000 };
        if let Ok(exact) = text.parse::<Timestamp>() {
            return Some(Self::Exact(exact, precision_ms));
        }
        if let Ok(local) = text.parse::<DateTime>() {
            let day = TypedDay::On(local.date());
            let is_only_date = !text.contains(':') && text.len() <= "2026-01-31".len();
            return Some(if is_only_date { Self::Day(day) } else { Self::Local(day, local.time(), precision_ms) });
        }

        let (first_word, rest) = text.split_once(' ').unwrap_or((&text, ""));
        let (day, time) = match first_word {
            "today" => (TypedDay::Ago(0), rest),
            "yesterday" => (TypedDay::Ago(1), rest),
            _ if text.is_empty() => return None,
            _ => (TypedDay::Ago(0), &*text),
        };
        if time.is_empty() {
            return Some(Self::Day(day));
        }
        let time = Time::strptime("%H:%M:%S", time).or_else(|_| Time::strptime("%H:%M", time)).ok()?;
        Some(Self::Local(day, time, precision_ms))
    }

    /// Parses a duration such as `3d`, `2w` or `5 minutes`.
    fn parse_duration(text: &str) -> Option<Duration> {
        let (number, unit) = text.split_at(text.find(|letter: char| !letter.is_ascii_digit())?);
        let unit = match unit.trim().trim_end_matches('s') {
            "minute" => 60,
            "hour" => 3600,
            "day" => 86_400,
            "w" | "week" => 7 * 86_400,
            _ => return parse_duration(text).ok(),
        };
        Some(Duration::from_secs(number.parse::<u64>().ok()?.checked_mul(unit)?))
    }

    /// The first and the last millisecond.
    pub(crate) fn bounds(self, now: UnixMillis, zone: &TimeZone) -> Option<(UnixMillis, UnixMillis)> {
        let date = |day: TypedDay| match day {
            TypedDay::On(date) => Some(date),
            TypedDay::Ago(days) => {
                let now = Timestamp::from_millisecond(i64::try_from(now.0).ok()?).ok()?;
                zone.to_datetime(now).date().checked_sub(days.days()).ok()
            }
        };
        let unix = |time: Timestamp| u64::try_from(time.as_millisecond()).unwrap_or(0);
        let local = |date: Date, time: Time| zone.to_timestamp(date.to_datetime(time)).ok().map(unix);
        let (first, length) = match self {
            Self::Ago(ago) => (now.0.saturating_sub(millis(ago)), 1),
            Self::Exact(time, precision) => (unix(time), precision),
            Self::Local(day, time, precision) => (local(date(day)?, time)?, precision),
            Self::Day(day) => {
                let date = date(day)?;
                let first = local(date, Time::midnight())?;
                (first, local(date.tomorrow().ok()?, Time::midnight())?.saturating_sub(first))
            }
        };
        Some((UnixMillis(first), UnixMillis(first + length.saturating_sub(1))))
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_stands_for_its_whole_last_unit() {
        // This is 2026-01-01 00:00:00Z, and 02:00 in the zone.
        let now = UnixMillis(1_767_225_600_000);
        let zone = TimeZone::fixed(jiff::tz::offset(2));
        for (text, first, last) in [
            ("2025-12-30", "2025-12-29 22:00:00Z", "2025-12-30 21:59:59Z"),
            ("2025-12-30 14:30", "2025-12-30 12:30:00Z", "2025-12-30 12:30:59Z"),
            ("2025-12-30T14:30:05", "2025-12-30 12:30:05Z", "2025-12-30 12:30:05Z"),
            ("2025-12-30 14:30:05Z", "2025-12-30 14:30:05Z", "2025-12-30 14:30:05Z"),
            ("2025-12-30 14:30:05 UTC", "2025-12-30 14:30:05Z", "2025-12-30 14:30:05Z"),
            ("2025-12-30T14:30-01:00", "2025-12-30 15:30:00Z", "2025-12-30 15:30:59Z"),
            ("Yesterday", "2025-12-30 22:00:00Z", "2025-12-31 21:59:59Z"),
            ("yesterday 9:15", "2025-12-31 07:15:00Z", "2025-12-31 07:15:59Z"),
            ("01:30", "2025-12-31 23:30:00Z", "2025-12-31 23:30:59Z"),
            ("36h", "2025-12-30 12:00:00Z", "2025-12-30 12:00:00Z"),
            ("3 days ago", "2025-12-29 00:00:00Z", "2025-12-29 00:00:00Z"),
            ("2w", "2025-12-18 00:00:00Z", "2025-12-18 00:00:00Z"),
        ] {
            let (from, to) = TypedTime::parse(text).expect(text).bounds(now, &zone).unwrap();
            assert_eq!((&*from.to_string(), &*to.to_string()), (first, last), "{text}");
        }
        for text in ["", "3", "soon", "2025-02-30", "25:00", "-3d", "yesterday noon", "6M", "6M ago"] {
            assert!(TypedTime::parse(text).is_err(), "{text}");
        }
    }
}
