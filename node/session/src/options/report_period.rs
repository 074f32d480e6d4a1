//! The period of a report, from the two times that the command and the page take.

use jiff::tz::TimeZone;
use protocol::{time::UnixMillis, wire::ReportPeriod};

use super::period::TypedTime;
use crate::error::CliError;

/// The length of a period without a given start.
const DEFAULT_PERIOD_MS: u64 = 7 * 86_400_000;

/// The period from the start of `since` to the end of `until`. It ends now at the latest.
pub fn resolve(
    since: Option<&str>,
    until: Option<&str>,
    now: UnixMillis,
    zone: &TimeZone,
) -> Result<ReportPeriod, CliError> {
    let bounds = |text: &str| {
        let period = TypedTime::parse(text).map_err(|why| CliError::usage(format!("invalid time {text:?}: {why}")))?;
        period.bounds(now, zone).ok_or_else(|| CliError::usage(format!("the time {text:?} is out of range")))
    };
    let until = match until.map(bounds).transpose()? {
        Some((_, last)) => UnixMillis(last.0 + 1).min(now),
        None => now,
    };
    let from = match since.map(bounds).transpose()? {
        Some((first, _)) => first,
        None => UnixMillis(until.0.saturating_sub(DEFAULT_PERIOD_MS)),
    };
    if from >= until {
        return Err(CliError::usage(format!("the period is empty: it would start at {from} and end at {until}"))
            .hint("Give a start that is in the past, and before the end."));
    }
    Ok(ReportPeriod { from, until })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::ErrorCode;

    #[test]
    fn period_includes_its_last_day_and_never_the_future() {
        // This is 2026-01-01 00:00:00Z.
        let now = UnixMillis(1_767_225_600_000);
        let zone = TimeZone::fixed(jiff::tz::offset(2));
        for (since, until, expected) in [
            (None, None, "2025-12-25 00:00:00Z 2026-01-01 00:00:00Z"),
            (Some("30d"), Some("2027-01-01"), "2025-12-02 00:00:00Z 2026-01-01 00:00:00Z"),
            (Some("2025-11-01"), Some("2025-11-30"), "2025-10-31 22:00:00Z 2025-11-30 22:00:00Z"),
            (None, Some("2025-11-30"), "2025-11-23 22:00:00Z 2025-11-30 22:00:00Z"),
        ] {
            let period = resolve(since, until, now, &zone).unwrap();
            assert_eq!(format!("{} {}", period.from, period.until), expected);
        }
        for (since, until) in [("2026-01-02", None), ("1d", Some("2d")), ("soon", None), ("1d", Some(""))] {
            assert_eq!(resolve(Some(since), until, now, &zone).unwrap_err().code, ErrorCode::Usage, "{since}");
        }
    }
}
