//! Escaping of untrusted names, and counts, shares and lengths of time as people write them. Commands and orchestrators both use these.

use std::{borrow::Cow, fmt::Write as _};

use protocol::replicated::ShareRead;

/// Escapes the characters that a terminal would act on, as `\n`, `\x1b` or `\u{202e}`.
pub fn escape_controls(text: &str) -> Cow<'_, str> {
    if !text.chars().any(is_terminal_control) {
        return Cow::Borrowed(text);
    }
    let mut shown = String::with_capacity(text.len() + 8);
    for char in text.chars() {
        match char {
            '\n' => shown.push_str("\\n"),
            '\t' => shown.push_str("\\t"),
            '\r' => shown.push_str("\\r"),
            // Writing into a string does not fail.
            char if is_terminal_control(char) && char.is_ascii() => _ = write!(shown, "\\x{:02x}", char as u32),
            char if is_terminal_control(char) => shown.extend(char.escape_unicode()),
            char => shown.push(char),
        }
    }
    Cow::Owned(shown)
}

/// Whether a terminal acts on a character instead of showing it: control characters,
/// and those that change the direction of what follows or show nothing at all.
pub fn is_terminal_control(char: char) -> bool {
    char.is_control()
        || matches!(char, '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{2069}' | '\u{feff}')
}

/// `12,345`.
pub fn count(count: u64) -> String {
    let digits = count.to_string();
    let mut grouped = String::with_capacity(digits.len() * 4 / 3);
    for (index, digit) in digits.chars().enumerate() {
        if index > 0 && (digits.len() - index).is_multiple_of(3) {
            grouped.push(',');
        }
        grouped.push(digit);
    }
    grouped
}

/// `12,345 files` or `1 file`.
pub fn counted(number: u64, noun: &str) -> String {
    format!("{} {noun}{}", count(number), if number == 1 { "" } else { "s" })
}

/// `51%`, `0.3%` or `<0.1%`. Only nothing is `0%`, and a part that is less than the whole is never `100%`.
pub fn percent(part: u64, whole: u64) -> String {
    if whole == 0 {
        return "-".into();
    }
    let share = part as f64 * 100.0 / whole as f64;
    if part == 0 {
        "0%".into()
    } else if share < 0.05 {
        "<0.1%".into()
    } else if share < 0.95 {
        format!("{share:.1}%")
    } else if part < whole {
        format!("{}%", share.round().min(99.0))
    } else {
        format!("{}%", share.round())
    }
}

/// The share of the data that a check has read, rounded as by [`percent`].
pub fn share(share: ShareRead) -> String {
    percent(share.basis_points(), ShareRead::ALL.basis_points())
}

/// `40 seconds`, `2 minutes`, `30 hours`, `3 days` or `10 years`, of milliseconds.
pub fn rough_duration(ms: u64) -> String {
    // Each unit with its milliseconds, and the count from which the next unit is used.
    const UNITS: [(&str, u64, u64); 4] =
        [("second", 1000, 60), ("minute", 60_000, 100), ("hour", 3_600_000, 48), ("day", 86_400_000, 730)];
    const YEAR_MS: u64 = 31_557_600_000;

    let nearest = |unit_ms: u64| ms.saturating_add(unit_ms / 2) / unit_ms;
    match UNITS.into_iter().find(|(_, unit_ms, limit)| nearest(*unit_ms) < *limit) {
        Some((unit, unit_ms, _)) => counted(nearest(unit_ms), unit),
        None => counted(nearest(YEAR_MS), "year"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_share_is_rounded_but_never_to_nothing_or_to_the_whole() {
        let parts = [0, 1, 30, 96, 5068, 9950, 9999, 10_000, 10_260].map(|part| percent(part, 10_000));
        assert_eq!(parts, ["0%", "<0.1%", "0.3%", "1%", "51%", "99%", "99%", "100%", "103%"]);
        assert_eq!([percent(u64::MAX - 1, u64::MAX), percent(1, 0)], ["99%", "-"]);
    }

    #[test]
    fn a_length_of_time_is_rounded_to_one_unit() {
        for (ms, text) in [
            (1000, "1 second"),
            (59_400, "59 seconds"),
            (59_600, "1 minute"),
            (111_000, "2 minutes"),
            (90 * 60_000, "90 minutes"),
            (108 * 60_000, "2 hours"),
            (30 * 3_600_000, "30 hours"),
            (172_799_000, "2 days"),
            (3653 * 86_400_000, "10 years"),
            (u64::MAX, "584,542,046 years"),
        ] {
            assert_eq!(rough_duration(ms), text);
        }
    }
}
