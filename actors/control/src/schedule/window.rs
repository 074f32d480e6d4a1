//! Time windows: a range of hours on some days of the week.

use jiff::civil::{DateTime, Time};

use super::calendar::Weekdays;

const DAY_MINUTES: u16 = 24 * 60;

/// A range between two times of day, which may cross midnight.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Window {
    /// The days on which it opens.
    days: Weekdays,
    /// Minutes after midnight.
    opens: u16,
    /// Minutes after midnight.
    closes: u16,
}

impl Window {
    /// `22:00-06:00`, `mon..fri 08:00-18:00`, `sat,sun`.
    pub fn parse(text: &str) -> Result<Self, String> {
        let wrong = || format!("{text:?} is not a window: write 22:00-06:00, or mon..fri 08:00-18:00");
        let (days, hours) = match text.split_whitespace().collect::<Vec<_>>()[..] {
            [hours] if hours.contains(':') => (Weekdays::ALL, hours),
            [days] => (Weekdays::parse(days)?, "00:00-24:00"),
            [days, hours] => (Weekdays::parse(days)?, hours),
            _ => return Err(wrong()),
        };
        let minutes = |time: &str| {
            let (hour, minute) = time.split_once(':')?;
            let hour: u8 = hour.parse().ok()?;
            let minute: u8 = minute.parse().ok()?;
            Some(u16::from(hour) * 60 + u16::from(minute)).filter(|all| minute < 60 && *all <= DAY_MINUTES)
        };
        let ends = hours.split_once('-').and_then(|(opens, closes)| minutes(opens).zip(minutes(closes)));
        let (opens, closes) =
            ends.filter(|(opens, closes)| opens != closes && *opens < DAY_MINUTES).ok_or_else(wrong)?;
        Ok(Self { days, opens, closes })
    }

    /// Whether it is open at this moment.
    pub fn has(&self, moment: DateTime) -> bool {
        let minute = u16::from(moment.hour().unsigned_abs()) * 60 + u16::from(moment.minute().unsigned_abs());
        let is_overnight = self.closes < self.opens;
        let since_today =
            self.days.has(moment.date()) && minute >= self.opens && (is_overnight || minute < self.closes);
        let since_yesterday = is_overnight && minute < self.closes;
        since_today || since_yesterday && moment.date().yesterday().is_ok_and(|date| self.days.has(date))
    }

    /// The next opening after `moment`.
    pub fn opens_after(&self, moment: DateTime) -> Option<DateTime> {
        let time = Time::new((self.opens / 60).try_into().ok()?, (self.opens % 60).try_into().ok()?, 0, 0).ok()?;
        let dates = std::iter::successors(Some(moment.date()), |date| date.tomorrow().ok());
        dates.filter(|date| self.days.has(*date)).map(|date| date.to_datetime(time)).find(|opens| *opens > moment)
    }
}
