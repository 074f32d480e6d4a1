//! Human-readable numbers, sizes and times.

use std::sync::OnceLock;

use comfy_table::{CellAlignment, Row, Table, presets};
pub use control::text::{count, counted, percent, rough_duration, share};
use control::units::{SizeRounding, rounded_size};
use jiff::{Timestamp, tz::TimeZone};
use protocol::time::{FileTime, UnixMillis};

use super::text;

/// The zone in which times are shown. Without one, they have the form `2026-01-31 12:00:00Z`.
static DISPLAY_ZONE: OnceLock<TimeZone> = OnceLock::new();

/// Shows times in the zone of this machine, or of `TZ`, from now on. Output for scripts does not call this.
pub fn use_local_time() {
    DISPLAY_ZONE.get_or_init(system_zone);
}

/// The zone of this machine, or of `TZ`.
pub fn system_zone() -> TimeZone {
    TimeZone::try_system().unwrap_or(TimeZone::UTC)
}

/// `1.2 GB`: three digits at most, in powers of a thousand, as disks are sold.
pub fn bytes(count: u64) -> String {
    rounded_size(count, SizeRounding::ThreeDigits)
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
    if ms < 2 * 86_400_000 { seconds(ms as f64 / 1000.0) } else { rough_duration(ms) }
}

/// `2026-01-31 13:00:00 CET`: see [`use_local_time`].
pub fn time(at: UnixMillis) -> String {
    i64::try_from(at.0 / 1000)
        .ok()
        .and_then(|seconds| format_in_zone(seconds, DISPLAY_ZONE.get()?))
        .unwrap_or_else(|| at.to_string())
}

/// `2026-01-31`, in the zone of [`time`].
pub fn date(at: UnixMillis) -> String {
    time(at).split(' ').next().unwrap_or_default().to_owned()
}

/// `today`, `yesterday`, `Tuesday` within a week, and otherwise the [`date`].
pub fn past_day(at: UnixMillis, now: UnixMillis) -> String {
    let [day, today] = [at, now].map(|time| date(time).parse::<jiff::civil::Date>().ok());
    let Some((day, today)) = day.zip(today) else { return date(at) };
    match today.duration_since(day).as_hours() / 24 {
        0 => "today".into(),
        1 => "yesterday".into(),
        2..7 => day.strftime("%A").to_string(),
        _ => date(at),
    }
}

/// The time at which a [`date`] begins.
pub fn start_of_date(date: &str) -> Option<UnixMillis> {
    let zone = DISPLAY_ZONE.get().cloned().unwrap_or(TimeZone::UTC);
    let midnight = date.parse::<jiff::civil::Date>().ok()?.at(0, 0, 0, 0);
    u64::try_from(zone.to_timestamp(midnight).ok()?.as_millisecond()).ok().map(UnixMillis)
}

/// The same as [`time`] for a file.
pub fn file_time(at: FileTime) -> String {
    DISPLAY_ZONE.get().and_then(|zone| format_in_zone(at.secs, zone)).unwrap_or_else(|| at.to_string())
}

/// Rewrites the UTC times in an orchestrator's message as [`time`] shows them.
pub fn with_local_times(message: &str) -> String {
    DISPLAY_ZONE.get().map_or_else(|| message.to_owned(), |zone| with_times_in(message, zone))
}

fn with_times_in(message: &str, zone: &TimeZone) -> String {
    let convert = |piece: &str| {
        let start = piece.len().checked_sub("2026-01-31 12:00:00 UTC".len())?;
        let (before, time) = piece.split_at_checked(start)?;
        let at: Timestamp = format!("{}Z", time.strip_suffix(" UTC")?).parse().ok()?;
        Some(format!("{before}{}", format_in_zone(at.as_second(), zone)?))
    };
    message.split_inclusive(" UTC").map(|piece| convert(piece).unwrap_or_else(|| piece.to_owned())).collect()
}

/// Formats seconds since 1970, unless they lie beyond the year 9999.
fn format_in_zone(seconds: i64, zone: &TimeZone) -> Option<String> {
    let local = Timestamp::from_second(seconds).ok()?.to_zoned_datetime(zone.clone());
    Some(local.strftime("%Y-%m-%d %H:%M:%S %Z").to_string())
}

/// A table with one line for each row, aligned by display width. The columns in `right_aligned` are right-aligned.
///
/// Cells are escaped. A padded cell is cut off at 65,535 columns.
pub fn columns(rows: &[Vec<String>], right_aligned: &[usize]) -> String {
    let column_count = rows.iter().map(Vec::len).max().unwrap_or(0);
    // A left-aligned last column stays out of the table, which would pad every line to the longest cell.
    let padded_count = if right_aligned.iter().any(|column| column + 1 == column_count) {
        column_count
    } else {
        column_count.saturating_sub(1)
    };
    let mut table = Table::new();
    table.load_style(presets::NOTHING);
    for cells in rows {
        let mut row = Row::from(cells.iter().take(padded_count).map(|cell| text::escape_controls(cell)));
        row.max_height(1);
        table.add_row(row);
    }
    for (index, column) in table.column_iter_mut().enumerate() {
        column.set_padding((0, 2));
        if right_aligned.contains(&index) {
            column.set_cell_alignment(CellAlignment::Right);
        }
    }
    let mut lines = table.lines();
    let mut rendered = String::new();
    for cells in rows {
        let mut line = lines.next().unwrap_or_default();
        line.push_str(&text::escape_controls(cells.get(padded_count).map_or("", String::as_str)));
        rendered.push_str(line.trim_end());
        rendered.push('\n');
    }
    rendered
}

#[cfg(test)]
mod tests {
    use super::*;

    fn table(rows: &[&[&str]], right: &[usize]) -> String {
        let rows: Vec<Vec<String>> = rows.iter().map(|row| row.iter().map(ToString::to_string).collect()).collect();
        columns(&rows, right)
    }

    #[test]
    fn columns_are_aligned_by_display_width() {
        let rows: [&[&str]; 3] = [&["日本語", "1", "x"], &["e\u{301}", "200", "y"], &["abcd", "30", ""]];
        assert_eq!(table(&rows, &[1]), "日本語    1  x\ne\u{301}       200  y\nabcd     30\n");
    }

    #[test]
    fn every_row_is_one_line_whatever_it_holds() {
        assert_eq!(table(&[&["a\nb", "\x1b[2J"], &[], &["c"]], &[]), "a\\nb  \\x1b[2J\n\nc\n");
        assert_eq!(table(&[&["a"], &["bb"]], &[]), "a\nbb\n");
        assert_eq!(table(&[&["a"], &["bb"]], &[0]), " a\nbb\n");
        assert_eq!(table(&[], &[]), "");
    }

    #[test]
    fn a_very_long_cell_does_not_disturb_other_rows() {
        let long = "a".repeat(70_000);
        assert_eq!(table(&[&["b", &long], &["c", "d"]], &[]), format!("b  {long}\nc  d\n"));
        let text = table(&[&[&long, "b"], &["c", "d"]], &[0]);
        assert!(text.lines().count() == 2 && text.contains("  b\n") && text.ends_with("c  d\n"));
    }

    #[test]
    fn times_are_local_and_name_their_zone() {
        let berlin = TimeZone::get("Europe/Berlin").unwrap();
        assert_eq!(format_in_zone(1_769_860_800, &berlin).unwrap(), "2026-01-31 13:00:00 CET");
        assert_eq!(format_in_zone(1_769_860_800, &TimeZone::UTC).unwrap(), "2026-01-31 12:00:00 UTC");
        assert_eq!(format_in_zone(i64::MAX, &berlin), None);
        assert_eq!(
            with_times_in("Days are in UTC. It is late since 2026-01-31 23:30:00 UTC.", &berlin),
            "Days are in UTC. It is late since 2026-02-01 00:30:00 CET."
        );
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
        assert_eq!(seconds(59.4), "59.4 s");
        assert_eq!(seconds(61.0), "1 min 01 s");
        assert_eq!(seconds(7500.0), "2 h 05 min");
        let days = |days: u64| span(days * 86_400_000 + 1);
        assert_eq!([days(0), days(1), days(2), days(3653)], ["0.0 s", "24 h 00 min", "2 days", "10 years"]);
    }
}
