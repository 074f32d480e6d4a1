//! Time windows: a range of hours on some days of the week.

use jiff::civil::{DateTime, Time};

use super::calendar::Weekdays;

const DAY_MINUTES: u16 = 24 * 60;

/// A range between two times of day, which may cross midnight.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TimeWindow {
    /// The days on which it opens.
    days: Weekdays,
    /// Minutes after midnight.
    opening_minute: u16,
    /// Minutes after midnight.
    closing_minute: u16,
}

/// Parses a time from `00:00` to `24:00` into minutes since midnight.
fn minute_of_day(time: &str) -> Option<u16> {
    let (hour, minute) = time.split_once(':')?;
    let hour: u8 = hour.parse().ok()?;
    let minute: u8 = minute.parse().ok()?;
    let total = u16::from(hour) * 60 + u16::from(minute);
    (minute < 60 && total <= DAY_MINUTES).then_some(total)
}

impl TimeWindow {
    /// Parses a window such as `22:00-06:00`, `mon..fri 08:00-18:00` or `sat,sun`.
    pub fn parse(text: &str) -> Result<Self, String> {
        let wrong = || format!("{text:?} is not a window: write 22:00-06:00, or mon..fri 08:00-18:00");
        let (days, hours) = match text.split_whitespace().collect::<Vec<_>>()[..] {
            [hours] if hours.contains(':') => (Weekdays::ALL, hours),
            [days] => (Weekdays::parse(days)?, "00:00-24:00"),
            [days, hours] => (Weekdays::parse(days)?, hours),
            _ => return Err(wrong()),
        };

        let (opens, closes) = hours.split_once('-').ok_or_else(wrong)?;
        let opens = minute_of_day(opens).ok_or_else(wrong)?;
        let closes = minute_of_day(closes).ok_or_else(wrong)?;
        if opens == closes || opens >= DAY_MINUTES {
            return Err(wrong());
        }
        Ok(Self { days, opening_minute: opens, closing_minute: closes })
    }

    /// Whether it is open at this moment.
    pub fn contains(&self, moment: DateTime) -> bool {
        let minute = u16::from(moment.hour().unsigned_abs()) * 60 + u16::from(moment.minute().unsigned_abs());
        let is_overnight = self.closing_minute < self.opening_minute;
        let since_today = self.days.contains(moment.date())
            && minute >= self.opening_minute
            && (is_overnight || minute < self.closing_minute);
        let since_yesterday = is_overnight && minute < self.closing_minute;
        since_today || since_yesterday && moment.date().yesterday().is_ok_and(|date| self.days.contains(date))
    }

    /// The next opening after `moment`.
    pub fn opens_after(&self, moment: DateTime) -> Option<DateTime> {
        let time =
            Time::new((self.opening_minute / 60).try_into().ok()?, (self.opening_minute % 60).try_into().ok()?, 0, 0)
                .ok()?;
        let dates = std::iter::successors(Some(moment.date()), |date| date.tomorrow().ok());
        dates.filter(|date| self.days.contains(*date)).map(|date| date.to_datetime(time)).find(|opens| *opens > moment)
    }
}
