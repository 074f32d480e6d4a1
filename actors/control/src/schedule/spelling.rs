//! Converts schedules and windows from everyday spellings to the form that signed policies hold.
//!
//! The results still go through [`Schedule::parse`] and [`Window::parse`], which decide whether they are valid.

use super::{SCHEDULE_EXAMPLES, Schedule, calendar::WEEKDAYS};
use crate::units;

/// Converts a schedule such as `Every 4 hours`, `daily 2:30 PM`, `mon, wed 12:30`, `@daily` or `0 2 * * *`.
pub fn schedule(text: &str) -> Result<String, String> {
    if ["manual", "manually", "never", "none", "off"].contains(&text.trim().to_lowercase().as_str()) {
        return Ok("manual".into());
    }
    let parts = text.trim_end_matches([';', ' ']).split(';').map(str::trim).map(|part| match Schedule::parse(part) {
        Ok(_) => Ok(part.to_owned()),
        Err(why) if part.is_empty() => Err(why),
        Err(_) => rule(part),
    });
    Ok(parts.collect::<Result<Vec<_>, _>>()?.join("; "))
}

/// Converts one rule of a schedule. Its first word or its shape says whether it is a cron line, an interval or a
/// calendar event.
fn rule(text: &str) -> Result<String, String> {
    let (first, rest) = text.split_once(char::is_whitespace).unwrap_or((text, ""));
    let first = first.to_lowercase();
    let rest = rest.trim();
    match first.as_str() {
        "cron" if rest.starts_with('@') => cron_shorthand(&rest.to_lowercase()),
        "cron" => Ok(format!("cron {rest}")),
        "every" | "@every" | "each" => interval(rest),
        _ if first.starts_with('@') => cron_shorthand(&text.to_lowercase()),
        _ if is_cron_line(text) => Ok(format!("cron {text}")),
        _ if units::parse_duration(text).is_ok() && !text.contains(':') => {
            Err(format!("{text:?} is a duration; for an interval, write every {text}"))
        }
        _ => calendar(text),
    }
}

fn is_cron_line(text: &str) -> bool {
    let words: Vec<&str> = text.split_whitespace().collect();
    let is_numeric = |word: &&str| word.chars().all(|c| c.is_ascii_digit() || "*,-/".contains(c));
    words.len() >= 3 && words[..3].iter().all(is_numeric)
}

fn cron_shorthand(text: &str) -> Result<String, String> {
    match text {
        "@hourly" | "@daily" | "@monthly" | "@yearly" | "@annually" => Ok(text[1..].into()),
        "@midnight" => Ok("daily".into()),
        // A week of cron begins on Sunday, and `weekly` means Monday.
        "@weekly" => Ok("sun 00:00".into()),
        _ => Err(format!("{text} is not supported: write @hourly, @daily, @weekly, @monthly or @yearly")),
    }
}

/// Converts the text after `every`: a duration, a bare unit, or days with a time.
fn interval(text: &str) -> Result<String, String> {
    let every = |span| format!("every {}", units::duration_text(span));
    if !text.starts_with(|c: char| c.is_ascii_digit() || c == '.') {
        return units::parse_duration(&format!("1 {text}")).map(every).or_else(|_| calendar(text));
    }
    if text.to_lowercase().contains(" at ") || (text.contains(':') && text.contains(' ')) {
        return Err("an interval has no time of day: write either every 2d, or days and a time like mon 02:00".into());
    }
    units::parse_duration(text).map(every)
}

/// Converts `[DAYS] [DATE] [TIMES]`. Several times become several rules.
fn calendar(text: &str) -> Result<String, String> {
    let text = normalize_words(text);
    let (days, rest) = split_days(&text);
    let days = match days.split_once(' ').unwrap_or((days, "")) {
        ("" | "daily" | "nightly" | "day" | "night", "") if !text.is_empty() => String::new(),
        ("weekly" | "week", "") => "mon".into(),
        ("weekly" | "week", days) => weekdays(days)?,
        ("monthly" | "month", "") => "*-*-01".into(),
        ("hourly", "") => return Err("hourly takes no time of day: for a quarter past each hour, write *:15".into()),
        _ => weekdays(days).map_err(|why| format!("{why}. {SCHEDULE_EXAMPLES}"))?,
    };
    let mut words = rest.split_whitespace().peekable();
    let date = words.next_if(|word| word.contains(['-', '~']) && !word.contains(':') && !word.ends_with('m'));
    let times = words.next().unwrap_or("00:00");
    if let Some(word) = words.next() {
        return Err(format!("unexpected {word:?} after the time; to set a time zone, use the field time_zone"));
    }
    let times = if times.contains(['*', '/']) || times.contains("..") {
        // This is a pattern of systemd, such as `8..17:0/15`.
        vec![times.to_owned()]
    } else {
        times.split(',').map(time_of_day).collect::<Result<_, _>>()?
    };
    let rule = |time: &String| {
        let words = [days.as_str(), date.unwrap_or_default(), time];
        words.into_iter().filter(|word| !word.is_empty()).collect::<Vec<_>>().join(" ")
    };
    Ok(times.iter().map(rule).collect::<Vec<_>>().join("; "))
}

/// Converts a window such as `22:00 - 06:00`, `10pm to 6am` or `Weekdays 8.00-18.00`.
pub fn window(text: &str) -> Result<String, String> {
    let wrong = || format!("{text:?} is not one window: write 22:00-06:00, or mon..fri 08:00-18:00");
    let tidied = normalize_words(text);
    let (days, hours) = split_days(&tidied);
    let days = if ["", "daily"].contains(&days) { String::new() } else { weekdays(days)? };
    if hours.is_empty() {
        return Ok(days);
    }
    if hours.contains([',', ' ']) {
        return Err(wrong());
    }
    let ends = hours.split_once('-').or_else(|| hours.split_once(".."));
    let (opens, closes) = ends.ok_or_else(wrong)?;
    Ok(format!("{days} {}-{}", time_of_day(opens)?, time_of_day(closes)?).trim_start().into())
}

/// Lowers the case, drops filler words, and removes the spaces around separators and before `am` and `pm`.
fn normalize_words(text: &str) -> String {
    let text = text.to_lowercase().replace(['\u{2013}', '\u{2014}'], "-").replace("a.m.", "am").replace("p.m.", "pm");
    let text = text.replace("midnight", "00:00").replace("noon", "12:00");
    let mut tidied = String::new();
    for word in text.split_whitespace() {
        let word = match word {
            "at" | "on" | "from" => continue,
            "and" => ",",
            "to" | "until" | "through" => "-",
            word => word,
        };
        let is_suffix = ["am", "pm"].iter().any(|half| word.starts_with(half));
        let is_joined = is_suffix || word.starts_with([',', '-', '.']) || tidied.ends_with([',', '-', '.']);
        if !tidied.is_empty() && !is_joined {
            tidied.push(' ');
        }
        tidied.push_str(word);
    }
    tidied
}

/// Splits a tidied text where the words end and the numbers begin.
fn split_days(text: &str) -> (&str, &str) {
    let (days, rest) = text.split_at(text.find(|c: char| c.is_ascii_digit() || c == '*').unwrap_or(text.len()));
    (days.trim_end_matches([' ', ',', ':']), rest)
}

/// Converts lists and ranges of days such as `mondays,tues`, `mon wed` or `weekdays`.
fn weekdays(text: &str) -> Result<String, String> {
    let day = |name: &str| {
        let stem = name.strip_suffix('s').unwrap_or(name);
        let found = WEEKDAYS.iter().find(|day| stem.len() >= 3 && day.starts_with(stem));
        found.map(|day| &day[..3]).ok_or_else(|| format!("{name:?} is not a day of the week"))
    };
    let part = |part: &str| match (part, part.split_once("..").or_else(|| part.split_once('-'))) {
        ("weekday" | "weekdays", _) => Ok("mon..fri".to_owned()),
        ("weekend" | "weekends", _) => Ok("sat,sun".to_owned()),
        (_, Some((first, last))) => Ok(format!("{}..{}", day(first)?, day(last)?)),
        (_, None) => day(part).map(str::to_owned),
    };
    Ok(text.split([',', ' ']).map(part).collect::<Result<Vec<_>, String>>()?.join(","))
}

/// Converts `2am`, `2:30pm`, `22.00` or `14:30:15` to the 24-hour clock with colons.
fn time_of_day(text: &str) -> Result<String, String> {
    let wrong = || format!("{text:?} is not a time of day: write a time like 02:00, 14:30 or 2:30pm");
    let (clock, offset) = match (text.strip_suffix("am"), text.strip_suffix("pm")) {
        (Some(clock), _) => (clock, Some(0)),
        (_, Some(clock)) => (clock, Some(12)),
        _ => (text, None),
    };
    let mut parts = clock.split([':', '.']);
    let hour: u8 = parts.next().and_then(|hour| hour.parse().ok()).ok_or_else(wrong)?;
    let rest: Vec<&str> = parts.collect();
    if rest.len() > 2 || !rest.iter().all(|part| part.len() == 2 && part.bytes().all(|byte| byte.is_ascii_digit())) {
        return Err(wrong());
    }
    let hour = match offset {
        Some(offset) if (1..=12).contains(&hour) => hour % 12 + offset,
        Some(_) => return Err(format!("{text:?} mixes the 12-hour and the 24-hour clock: write 14:30 or 2:30pm")),
        // The 5 of `9-5` could be in the morning or in the afternoon.
        None if rest.is_empty() => return Err(wrong()),
        None => hour,
    };
    Ok(format!("{hour:02}:{}", if rest.is_empty() { "00".into() } else { rest.join(":") }))
}
