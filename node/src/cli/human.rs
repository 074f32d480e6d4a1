//! Numbers and times, as people read them.

use protocol::time::{FileTime, UnixMillis};

/// `1.2 GB`: three digits at most, in powers of a thousand, as disks are sold.
pub fn bytes(count: u64) -> String {
    const UNITS: [&str; 6] = ["kB", "MB", "GB", "TB", "PB", "EB"];
    if count < 1000 {
        return format!("{count} B");
    }
    let mut value = count as f64 / 1000.0;
    let mut unit = 0;
    while value >= 999.5 && unit + 1 < UNITS.len() {
        value /= 1000.0;
        unit += 1;
    }
    let decimals = if value < 9.995 { 2 } else { usize::from(value < 99.95) };
    format!("{value:.decimals$} {}", UNITS[unit])
}

/// `12,345`.
pub fn count(count: u64) -> String {
    let digits = count.to_string();
    let mut grouped = String::with_capacity(digits.len() * 4 / 3);
    for (place, digit) in digits.chars().enumerate() {
        if place > 0 && (digits.len() - place).is_multiple_of(3) {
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

/// `350 MB/s`.
pub fn speed(count: u64, seconds: f64) -> String {
    let per_second = if seconds > 0.0 { count as f64 / seconds } else { 0.0 };
    format!("{}/s", bytes(per_second as u64))
}

/// `4.2 s`, `3 min 05 s`, `2 h 07 min`.
pub fn seconds(seconds: f64) -> String {
    let whole = seconds.round() as u64;
    match whole {
        0..60 => format!("{seconds:.1} s"),
        60..3600 => format!("{} min {:02} s", whole / 60, whole % 60),
        _ => format!("{} h {:02} min", whole / 3600, whole / 60 % 60),
    }
}

/// `4.2 s`, `2 h 07 min`, `3 days`, `10 years`, of milliseconds.
pub fn span(ms: u64) -> String {
    let days = ms / 86_400_000;
    match days {
        0..2 => seconds(ms as f64 / 1000.0),
        2..730 => counted(days, "day"),
        _ => counted((days as f64 / 365.25).round() as u64, "year"),
    }
}

/// `40 s`, `12 min`, `30 h`, `3 days`, of milliseconds.
pub fn roughly(ms: u64) -> String {
    match ms / 1000 {
        seconds @ 0..120 => format!("{seconds} s"),
        seconds @ 120..7200 => format!("{} min", seconds / 60),
        seconds @ 7200..172_800 => format!("{} h", seconds / 3600),
        _ => span(ms),
    }
}

/// `12.3%`, `<0.1%`.
pub fn percent(part: u64, whole: u64) -> String {
    let share = part as f64 * 100.0 / whole as f64;
    match (part, whole) {
        (_, 0) => "-".into(),
        (1.., _) if share < 0.05 => "<0.1%".into(),
        _ => format!("{share:.1}%"),
    }
}

/// `2026-01-31 12:00:00Z`.
pub fn time(at: UnixMillis) -> String {
    at.to_string()
}

/// The same for a file.
pub fn file_time(at: FileTime) -> String {
    at.to_string()
}

/// Rows as columns: all but the last padded, those of `right` to the right.
pub fn columns(rows: &[Vec<String>], right: &[usize]) -> String {
    let width = |column: usize| rows.iter().filter_map(|row| row.get(column)).map(|cell| cell.chars().count()).max();
    let mut text = String::new();
    for row in rows {
        let mut line = String::new();
        for (column, cell) in row.iter().enumerate() {
            // Padding knows no more, and a cell may be longer.
            let width = width(column).unwrap_or(0).min(usize::from(u16::MAX));
            if column > 0 {
                line.push_str("  ");
            }
            if right.contains(&column) {
                line.push_str(&format!("{cell:>width$}"));
            } else {
                line.push_str(&format!("{cell:<width$}"));
            }
        }
        text.push_str(line.trim_end());
        text.push('\n');
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cell_may_be_of_any_length() {
        let long = "a".repeat(70_000);
        let text = columns(&[vec![long.clone(), "b".into()], vec!["c".into(), "d".into()]], &[0]);
        assert!(text.starts_with(&format!("{long}  b\n")) && text.ends_with("c  d\n"));
    }

    #[test]
    fn numbers_read_as_people_write_them() {
        assert_eq!(
            ["0 B", "999 B", "1.00 kB", "104 MB", "1.00 GB"],
            [0, 999, 1000, 104_000_000, 999_999_999].map(bytes).each_ref().map(String::as_str)
        );
        assert_eq!(
            ["0", "999", "1,000", "1,234,567"],
            [0, 999, 1000, 1_234_567].map(count).each_ref().map(String::as_str)
        );
        assert_eq!([percent(1, 0), percent(0, 9), percent(1, 10_000), percent(1, 3)], ["-", "0.0%", "<0.1%", "33.3%"]);
        assert_eq!(seconds(59.4), "59.4 s");
        assert_eq!(seconds(61.0), "1 min 01 s");
        assert_eq!(seconds(7500.0), "2 h 05 min");
        let days = |days: u64| span(days * 86_400_000 + 1);
        assert_eq!([days(0), days(1), days(2), days(3653)], ["0.0 s", "24 h 00 min", "2 days", "10 years"]);
    }
}
