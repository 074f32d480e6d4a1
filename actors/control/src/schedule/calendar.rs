//! Recurring dates and times, parsed from systemd calendar events and cron expressions.
//!
//! Invariant: this module uses civil time without a time zone. Both notations parse into the same sets, so daylight
//! saving time affects them alike.

use std::collections::BTreeSet;

use jiff::civil::{Date, DateTime, Time};

pub(super) const WEEKDAYS: [&str; 7] = ["monday", "tuesday", "wednesday", "thursday", "friday", "saturday", "sunday"];
const MONTHS: [&str; 12] = ["jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec"];
/// Weekdays and dates repeat after 28 years, and after 40 where a century is in between.
const DAYS_MAX: usize = 41 * 366;
const SHORTHANDS: [(&str, &str); 9] = [
    ("minutely", "*:*"),
    ("hourly", "*:00"),
    ("daily", "00:00"),
    ("weekly", "mon 00:00"),
    ("monthly", "*-*-01"),
    ("quarterly", "*-01,04,07,10-01"),
    ("semiannually", "*-01,07-01"),
    ("yearly", "*-01-01"),
    ("annually", "*-01-01"),
];

type NumberSet = BTreeSet<i16>;

/// A field of an expression: its name, minimum and maximum.
#[derive(Clone, Copy)]
struct CalendarField(&'static str, i16, i16);

const YEAR: CalendarField = CalendarField("year", 1970, 2199);
const MONTH: CalendarField = CalendarField("month", 1, 12);
const DAY: CalendarField = CalendarField("day", 1, 31);
const HOUR: CalendarField = CalendarField("hour", 0, 23);
const MINUTE: CalendarField = CalendarField("minute", 0, 59);
const SECOND: CalendarField = CalendarField("second", 0, 59);
/// In cron, both 0 and 7 are Sunday.
const WEEKDAY: CalendarField = CalendarField("weekday", 0, 7);

/// A set of recurring civil dates and times.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CalendarEvent {
    weekdays: Weekdays,
    /// `None` matches every year.
    years: Option<NumberSet>,
    months: NumberSet,
    days: NumberSet,
    /// Whether days are counted from the end of the month.
    counts_days_from_end: bool,
    /// Whether the day or the weekday is enough, as for cron where both are given.
    day_or_weekday_suffices: bool,
    hours: NumberSet,
    minutes: NumberSet,
    seconds: NumberSet,
}

/// Some days of the week.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Weekdays([bool; 7]);

impl Weekdays {
    /// All of them.
    pub const ALL: Self = Self([true; 7]);

    /// `mon..fri`, `sat,sun`, `Monday-Wednesday`.
    pub fn parse(text: &str) -> Result<Self, String> {
        let day = |name: &str| {
            let found = WEEKDAYS.iter().position(|day| [*day, &day[..3]].contains(&&*name.to_ascii_lowercase()));
            found.ok_or_else(|| format!("{name:?} is not a day of the week"))
        };
        let mut days = [false; 7];
        for part in text.split(',') {
            let (first, last) = part.split_once("..").or_else(|| part.split_once('-')).unwrap_or((part, part));
            let first = day(first)?;
            let last = day(last)?;
            for after in 0..=(last + 7 - first) % 7 {
                days[(first + after) % 7] = true;
            }
        }
        Ok(Self(days))
    }

    /// Whether this date is one of them.
    pub fn contains(&self, date: Date) -> bool {
        self.0[date.weekday().to_monday_zero_offset().unsigned_abs() as usize]
    }
}

/// Replaces each of the names in a text by its position among them, from 1.
fn names_to_numbers(text: &str, names: &[&str]) -> String {
    let mut text = text.to_owned();
    for (index, name) in names.iter().enumerate() {
        text = text.replace(name, &(index + 1).to_string());
    }
    text
}

impl CalendarEvent {
    /// `[WEEKDAYS] [[YEAR-]MONTH-DAY] [HOUR:MINUTE[:SECOND]]` as systemd.time(7) has it, or a shorthand like `daily`.
    pub fn parse_systemd(text: &str) -> Result<Self, String> {
        let text = SHORTHANDS.iter().find(|(short, _)| text.eq_ignore_ascii_case(short)).map_or(text, |(_, long)| long);
        let mut words = text.split_whitespace().peekable();
        let weekdays = words.next_if(|word| word.starts_with(char::is_alphabetic)).map(Weekdays::parse).transpose()?;
        let date = words.next_if(|word| !word.contains(':')).unwrap_or("*-*");
        let time: Vec<&str> = words.next().unwrap_or("0:0").split(':').collect();
        if let Some(word) = words.next() {
            return Err(format!("unexpected {word:?} after the time; to set a time zone, use the field time_zone"));
        }
        let (year, month, day) = match date.split(['-', '~']).collect::<Vec<_>>()[..] {
            [month, day] => ("*", month, day),
            [year, month, day] => (year, month, day),
            _ => return Err(format!("{date:?} is neither a date like *-*-01 nor a time like 02:00")),
        };
        let (hour, minute, second) = match time[..] {
            [hour, minute] => (hour, minute, "0"),
            [hour, minute, second] => (hour, minute, second),
            _ => return Err(format!("{:?} is not a time like 02:00", time.join(":"))),
        };
        let from_end = date.contains('~');
        let days = match day.split_once('/').filter(|(first, _)| from_end && !first.contains(['.', ',', '*'])) {
            // With `~`, the repetition runs towards the end of the month.
            Some((first, step)) => {
                let first = DAY.parse_number(first)?;
                let step = DAY.parse_step(step)?;
                (1..=first).rev().step_by(step).collect()
            }
            None => DAY.parse_set(day, "..")?,
        };
        Ok(Self {
            weekdays: weekdays.unwrap_or(Weekdays::ALL),
            years: (year != "*").then(|| YEAR.parse_set(year, "..")).transpose()?,
            months: MONTH.parse_set(month, "..")?,
            days,
            counts_days_from_end: from_end,
            day_or_weekday_suffices: false,
            hours: HOUR.parse_set(hour, "..")?,
            minutes: MINUTE.parse_set(minute, "..")?,
            seconds: SECOND.parse_set(second, "..")?,
        })
    }

    /// `MINUTE HOUR DAY MONTH WEEKDAY` as crontab(5) has it.
    pub fn parse_cron(text: &str) -> Result<Self, String> {
        let text = text.to_ascii_lowercase();
        let [minute, hour, day, month, weekday] = text.split_whitespace().collect::<Vec<_>>()[..] else {
            return Err("a cron expression has five fields: minute, hour, day, month and weekday".into());
        };
        let month = names_to_numbers(month, &MONTHS);
        // Sunday is 7, except at the start of a range.
        let numbered = names_to_numbers(&weekday.replace("sun-", "0-"), &WEEKDAYS.map(|name| &name[..3]));
        let numbers = WEEKDAY.parse_set(&numbered, "-")?;
        Ok(Self {
            weekdays: Weekdays([1, 2, 3, 4, 5, 6, 7].map(|day| numbers.contains(&day) || numbers.contains(&(day % 7)))),
            years: None,
            months: MONTH.parse_set(&month, "-")?,
            days: DAY.parse_set(day, "-")?,
            counts_days_from_end: false,
            day_or_weekday_suffices: !day.starts_with('*') && !weekday.starts_with('*'),
            hours: HOUR.parse_set(hour, "-")?,
            minutes: MINUTE.parse_set(minute, "-")?,
            seconds: NumberSet::from([0]),
        })
    }

    /// The first match after `moment`, if there is one.
    pub fn next_after(&self, moment: DateTime) -> Option<DateTime> {
        let dates = std::iter::successors(Some(moment.date()), |date| date.tomorrow().ok()).take(DAYS_MAX);
        dates.filter(|date| self.matches_date(*date)).find_map(|date| {
            let time = self.time_after((date == moment.date()).then(|| moment.time()))?;
            Some(date.to_datetime(time))
        })
    }

    fn matches_date(&self, date: Date) -> bool {
        let day = if self.counts_days_from_end { date.days_in_month() + 1 - date.day() } else { date.day() };
        let is_day = self.days.contains(&day.into());
        let is_weekday = self.weekdays.contains(date);
        self.months.contains(&date.month().into())
            && self.years.as_ref().is_none_or(|years| years.contains(&date.year()))
            && if self.day_or_weekday_suffices { is_day || is_weekday } else { is_day && is_weekday }
    }

    /// The first matching time of day, after `time` if that is given.
    fn time_after(&self, time: Option<Time>) -> Option<Time> {
        // Second -1 lies before every time of the day.
        let after = time.map_or((0, 0, -1), |time| (time.hour().into(), time.minute().into(), time.second().into()));
        let (first_hour, first_minute, _) = after;
        for &hour in self.hours.range(first_hour..) {
            for &minute in self.minutes.iter().filter(|minute| (hour, **minute) >= (first_hour, first_minute)) {
                if let Some(&second) = self.seconds.iter().find(|second| (hour, minute, **second) > after) {
                    return Time::new(hour.try_into().ok()?, minute.try_into().ok()?, second.try_into().ok()?, 0).ok();
                }
            }
        }
        None
    }
}

impl CalendarField {
    /// Parses `*`, `5`, `1,15`, `8..17`, `0/15` or `*/2`. `through` is the range separator.
    fn parse_set(self, text: &str, through: &str) -> Result<NumberSet, String> {
        let Self(name, least, most) = self;
        let mut set = NumberSet::new();
        for part in text.split(',') {
            let (range, step) = part.split_once('/').map_or((part, None), |(range, step)| (range, Some(step)));
            let (first, last) = match range.split_once(through) {
                _ if range == "*" => (least, most),
                Some((first, last)) => (self.parse_number(first)?, self.parse_number(last)?),
                None => (self.parse_number(range)?, if step.is_some() { most } else { self.parse_number(range)? }),
            };
            if first > last {
                return Err(format!("the range of {name}s {range} ends before it begins"));
            }
            set.extend((first..=last).step_by(step.map_or(Ok(1), |step| self.parse_step(step))?));
        }
        Ok(set)
    }

    fn parse_number(self, text: &str) -> Result<i16, String> {
        let Self(name, least, most) = self;
        let number = text.parse().ok().filter(|number| (least..=most).contains(number));
        number.ok_or_else(|| format!("{text:?} is not a valid {name}: write {least} to {most}"))
    }

    fn parse_step(self, text: &str) -> Result<usize, String> {
        text.parse()
            .ok()
            .filter(|step| *step > 0)
            .ok_or_else(|| format!("{text:?} is not a valid number of {}s", self.0))
    }
}
