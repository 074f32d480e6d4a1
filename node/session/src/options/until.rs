//! A typed point in the past, up to which snapshots count.

use jiff::tz::TimeZone;
use protocol::time::UnixMillis;

use super::period::TypedTime;
use crate::error::CliError;

/// A time that includes its whole last unit, so that a date means the end of that day.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct UntilTime(TypedTime);

impl UntilTime {
    /// Parses the value of an option or of a form's field.
    pub fn parse(text: &str) -> Result<Self, String> {
        TypedTime::parse(text).map(Self)
    }

    /// The last millisecond that is meant. It ends a second, so the time selects the same snapshots once it is printed
    /// and typed again.
    pub fn resolve(self, now: UnixMillis) -> Result<UnixMillis, CliError> {
        let zone = TimeZone::try_system().unwrap_or(TimeZone::UTC);
        let (first, last) = self.0.bounds(now, &zone).ok_or_else(|| CliError::usage("the time is out of range"))?;
        if first > now {
            return Err(CliError::usage(format!("{first} is in the future; the time is now {now}")));
        }
        Ok(UnixMillis(last.min(now).0 / 1000 * 1000 + 999))
    }
}
