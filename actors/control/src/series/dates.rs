//! Finds the date in the name of an archive, in a path or in a tag.
//!
//! Borg's users tell their series apart by name. The paths cannot: all archives of standard input have the same. Only
//! the least ambiguous format in a name counts, so that `vm2001` and `web-01` before a date stay as they are.

use std::ops::RangeInclusive;

use jiff::civil::Date;

/// The formats in which a date can begin, least ambiguous first. [`after_field`] defines the letters.
const CLEAR_FORMATS: &str = "Y-n-n$ n-n-Y$ n.n.Y$ Y.n.n$ Y_n_n$ n_n_Y$ n?b?Y$ b?n?Y$ Y?b?n$ s$ Ymd$ ddY$ Ymd";
const VAGUE_FORMATS: &str = "n?b?y$ y?b?n$ b?n$ n?b$ b?Y$ y/n/n$ n/n/y$ ymd ddy$ m/Y$ Y A$";
const SEPARATORS: [char; 7] = ['-', '_', '.', ':', ' ', ',', '+'];
const MONTHS: &str = "january february march april may june july august september october november december";
const WEEKDAYS: &str = "monday tuesday wednesday thursday friday saturday sunday";
/// The words that can be part of a time, with the common time zones.
const TIME_WORDS: &str = "T Z at am pm AM PM UTC GMT BST WET WEST CET CEST EET EEST MSK IST JST AEST AEDT NZST NZDT \
                          EST EDT CST CDT MST MDT PST PDT";

/// Replaces each date, with its weekday, time and time zone, by `*`. `archive_date` is the day on which the archive was
/// made.
pub fn without_dates(name: &str, archive_date: Date) -> String {
    // In `01-03-2024-12-30`, only the archive's own date shows which of the numbers are the date.
    let exact = adjacent_days(archive_date).flat_map(exact_formats);
    // Formats with a full year come first.
    let (long, short): (Vec<_>, Vec<_>) = exact.partition(|format| format.len() > "yy/mm/dd$".len());
    let formats = long.iter().map(String::as_str).chain(CLEAR_FORMATS.split(' '));
    let formats = formats.chain(short.iter().map(String::as_str)).chain(VAGUE_FORMATS.split(' '));
    let year = archive_date.year().unsigned_abs().into();
    formats.map(|format| mask_dates(name, format, year)).find(|masked| masked != name).unwrap_or_else(|| name.into())
}

/// Replaces dates by `*`, but only those in `CLEAR_FORMATS`, which cannot be mistaken for other numbers.
pub(super) fn without_clear_dates(text: &str) -> String {
    mask_first_format(text, CLEAR_FORMATS.split(' '))
}

/// Replaces only the date of `archive_date` itself in a path, because any other date names the data and not the run.
/// Its year and month count too.
pub(super) fn without_own_date(path: &str, archive_date: Date) -> String {
    let mut path = path.to_owned();
    let mut formats = vec!["s$".to_owned()];
    for day in adjacent_days(archive_date) {
        path = format!("{path}/").replace(&day.strftime("/%Y/%m/%d/").to_string(), "/*/");
        path.pop();
        formats.extend(exact_formats(day));
        formats.extend(["%Y%m%d", "%d%m%Y$", "%y%m%d$", "%d?b?%Y$"].map(|format| day.strftime(format).to_string()));
    }
    // Formats with a full year come first.
    formats.sort_by_key(|format| std::cmp::Reverse(format.len()));
    formats.extend(adjacent_days(archive_date).map(|day| day.strftime("%Y/%m$").to_string()));
    let names: Vec<String> =
        path.split('/').map(|name| mask_first_format(name, formats.iter().map(String::as_str))).collect();
    names.join("/")
}

/// Whether a word is a day of the week, or its first three letters.
pub(super) fn is_weekday(word: &str) -> bool {
    after_name(word, WEEKDAYS) == Some("")
}

/// Whether a word is a month, or its first three letters.
pub(super) fn is_month(word: &str) -> bool {
    after_name(word, MONTHS) == Some("")
}

/// The days that `archive_date` can be in some time zone.
fn adjacent_days(archive_date: Date) -> impl Iterator<Item = Date> {
    [Ok(archive_date), archive_date.yesterday(), archive_date.tomorrow()].into_iter().flatten()
}

/// The formats that match only this day.
fn exact_formats(day: Date) -> impl Iterator<Item = String> {
    let year = day.year();
    let month = day.month();
    let day = day.day();
    [year, year % 100].into_iter().flat_map(move |year| {
        [
            format!("{year:02}/{month:02}/{day:02}$"),
            format!("{day:02}/{month:02}/{year:02}$"),
            format!("{month:02}/{day:02}/{year:02}$"),
        ]
    })
}

/// Applies the first format that matches. None of them may have a year of two unknown digits.
fn mask_first_format<'a>(text: &str, formats: impl Iterator<Item = &'a str>) -> String {
    if !text.contains(|letter: char| letter.is_ascii_digit()) {
        return text.into();
    }
    formats.map(|format| mask_dates(text, format, 0)).find(|replaced| replaced != text).unwrap_or_else(|| text.into())
}

/// Replaces by `*` each date in this format, with its weekday and time. `year` is the archive's year, which a year of
/// two digits must be close to.
fn mask_dates(name: &str, format: &str, year: u64) -> String {
    let mut kept = String::new();
    let mut rest = name;
    while let Some(first) = rest.chars().next() {
        let after_date = ["", "a?", "t?"].iter().find_map(|before| {
            before.chars().chain(format.chars()).try_fold(rest, |text, letter| after_field(text, letter, year))
        });
        if let Some(after) = after_date {
            kept.push('*');
            rest = skip_time(after, format == "Y");
        } else {
            // A date does not begin in the middle of a word or a number.
            let (token, after) =
                rest.split_at(leading_digit_count(rest).max(leading_word(rest).len()).max(first.len_utf8()));
            kept.push_str(token);
            rest = after;
        }
    }
    kept
}

/// Returns the text after one field of a format, if it starts with that field.
fn after_field(text: &str, letter: char, year: u64) -> Option<&str> {
    let number = |len: usize, range: RangeInclusive<u64>| {
        (len <= leading_digit_count(text) && text[..len].parse::<u64>().is_ok_and(|value| range.contains(&value)))
            .then(|| &text[len..])
    };
    match letter {
        'Y' => number(4, 1970..=2099),
        // Two digits could be anything, so they count only if they are about the archive's year.
        'y' => number(2, (year % 100).saturating_sub(1)..=year % 100 + 1),
        'm' => number(2, 1..=12),
        'd' => number(2, 1..=31),
        // A day or a month, with or without a leading zero.
        'n' => number(leading_digit_count(text), 1..=31),
        // Seconds or milliseconds since 1970.
        's' => number(13, 1_000_000_000_000..=1_999_999_999_999).or_else(|| number(10, 1_000_000_000..=1_999_999_999)),
        't' => Some(
            number(2, 0..=23)?.strip_prefix(':')?.trim_start_matches(|next: char| next.is_ascii_digit() || next == ':'),
        ),
        'b' => after_name(text, MONTHS),
        'a' => after_name(text, WEEKDAYS),
        // A weekday that is written in full.
        'A' if leading_word(text).len() > 3 => after_name(text, WEEKDAYS),
        'A' => None,
        '/' => text.strip_prefix(SEPARATORS),
        '?' => Some(text.trim_start_matches(SEPARATORS)),
        // The end of a number.
        '$' => (leading_digit_count(text) == 0).then_some(text),
        literal => text.strip_prefix(literal),
    }
}

/// Skips the numbers and words after the start of a date that belong to it.
fn skip_time(mut text: &str, lacks_month: bool) -> &str {
    loop {
        let rest = text.trim_start_matches(|letter: char| letter.is_ascii_digit() || SEPARATORS.contains(&letter));
        let (word, after) = rest.split_at(leading_word(rest).len());
        let follows_number = text[..text.len() - rest.len()].ends_with(|letter: char| letter.is_ascii_digit());

        // The units are those of `12h30m`, and the periods those of `2024-W07` and `2024-Q1`.
        let is_unit = follows_number && matches!(word, "h" | "m" | "s");
        let is_period = matches!(word, "W" | "Q") && leading_digit_count(after) > 0;
        let is_weekday = after_name(rest, WEEKDAYS).is_some() && leading_digit_count(after) == 0;
        let is_month = lacks_month && after_name(rest, MONTHS).is_some();
        let is_time_word = TIME_WORDS.split(' ').any(|time_word| time_word == word);
        if !(is_unit || is_period || is_weekday || is_month || is_time_word) {
            return rest;
        }
        text = after;
    }
}

/// Returns the text after one of these names or its first three letters.
fn after_name<'a>(text: &'a str, names: &str) -> Option<&'a str> {
    let word = leading_word(text);
    let is_meant = |name: &str| word.eq_ignore_ascii_case(name) || word.eq_ignore_ascii_case(&name[..3]);
    names.split(' ').any(is_meant).then(|| &text[word.len()..])
}

fn leading_word(text: &str) -> &str {
    text.split(|letter: char| !letter.is_alphabetic()).next().unwrap_or_default()
}

fn leading_digit_count(text: &str) -> usize {
    text.bytes().take_while(u8::is_ascii_digit).count()
}

#[cfg(test)]
mod tests {
    use super::*;

    const MADE: Date = jiff::civil::date(2024, 6, 15);

    #[test]
    fn a_date_is_found_however_it_is_written() {
        let dates = "2024-03-01T12:00:00.123456|2024-03-01T12:00:00+01:00|20240301T120000Z|20240301120000|1999-12-31|\
                     01.03.2024|3-1-2024 1:05 PM|01032024|20032024|24-03-01|31.03.24|240301|310324|1709294400|01Mar2024|\
                     March 1, 2024|Fri Mar  1 12:00:00 CET 2024|2024-Mar-01|2024-03-01_12h30|2024-03-01-Friday|\
                     12:30_01.03.2024|2024-W09|2024-03|03-2024|2024-March|friday|01-03-2024_12-30|01.03.2024-09.15.00|\
                     15-06-2024-12-30|15-06-24-12-30";
        for date in dates.split('|') {
            assert_eq!(without_dates(&format!("db-{date}"), MADE), "db-*", "{date}");
            assert_eq!(without_dates(&format!("{date}-bücher"), MADE), "*bücher", "{date}");
        }
    }

    #[test]
    fn other_numbers_and_words_keep_series_apart() {
        for name in ["db1", "web-01", "rack-01-02", "pg5432", "vm2001", "vm-100101", "10.11.12.13", "marketing"] {
            for date in ["2024-03-01", "2024-03-01_12:30", "01.03.2024", "20240301"] {
                assert_eq!(without_dates(&format!("{name}-{date}"), MADE), format!("{name}-*"), "{date}");
            }
        }
        for name in ["jan", "mon1"] {
            assert_eq!(without_dates(&format!("2024-03-01-{name}"), MADE), format!("*{name}"));
        }
        for name in ["monday20", "vm-100101", "10.11.12.13", "sun", "may"] {
            assert_eq!(without_dates(name, MADE), name);
        }
    }
}
