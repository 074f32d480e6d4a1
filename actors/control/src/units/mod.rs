//! Parses durations, sizes, rates and switches as people write them, and formats durations and sizes.
//!
//! Flags, configuration files and policies all use these. A signed policy holds only the narrower forms of [`stored`].

pub mod stored;
#[cfg(test)]
mod tests;

use std::time::Duration;

use jiff::Span;

const DAY_MILLIS: u64 = 86_400_000;
/// Digits after a decimal point that count. More could overflow, and mean less than a byte in a terabyte.
const DECIMALS_MAX: usize = 12;
/// The symbols and names of size prefixes, the largest first.
const SIZE_PREFIXES: [(&str, &str, u64); 9] = [
    ("Ti", "tebi", 1 << 40),
    ("T", "tera", 1_000_000_000_000),
    ("Gi", "gibi", 1 << 30),
    ("G", "giga", 1_000_000_000),
    ("Mi", "mebi", 1 << 20),
    ("M", "mega", 1_000_000),
    ("Ki", "kibi", 1 << 10),
    ("k", "kilo", 1000),
    ("", "", 1),
];

/// Parses a duration such as `90s`, `1h30m`, `1.5d`, `2w` or `36 hours`. A month has 30 days and a year 365.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    let text = text.trim();
    refuse_comma(text)?;
    let lower = text.to_lowercase();
    let millis = match ExactDecimal::split(&lower) {
        Some((_, "")) => {
            return Err(format!("the duration {text:?} has no unit: write {text}s, {text}m, {text}h or {text}d"));
        }
        // jiff accepts fractions only of hours and smaller units, so it is asked for the length of one unit.
        Some((number, unit)) if unit.chars().all(char::is_alphabetic) => {
            let unknown = |_| format!("{unit:?} is not a unit of time: use ms, s, m, h, d, w, mo or y");
            span_millis(format!("1{unit}").parse().map_err(unknown)?).and_then(|each| number.times(each))
        }
        _ => {
            let span = lower.parse::<Span>().ok().filter(|span| !span.is_negative());
            let span = span.ok_or_else(|| format!("{text:?} is not a duration: write 90s, 1h30m, 7d or 2w"))?;
            span_millis(span)
        }
    };
    if may_mean_months(text) {
        return Err(format!("{text:?} could mean minutes or months: write min or mo"));
    }
    millis.map(Duration::from_millis).ok_or_else(|| format!("{text} is too long"))
}

/// Detects an `m` that other programs read as months: systemd's `6M` and restic's `1y6m`.
fn may_mean_months(text: &str) -> bool {
    let units: Vec<&str> = text.split(|c: char| !c.is_alphabetic()).filter(|unit| !unit.is_empty()).collect();
    let starts = |unit: &str, letters: &str| unit.starts_with(|c: char| letters.contains(c.to_ascii_lowercase()));
    let Some(position) = units.iter().position(|unit| unit.eq_ignore_ascii_case("m")) else { return false };
    match position.checked_sub(1).map(|before| units[before]) {
        Some(before) => starts(before, "y"),
        None => units[position] == "M" && !units.get(1).is_some_and(|after| starts(after, "s")),
    }
}

fn span_millis(span: Span) -> Option<u64> {
    let parts = [
        (i64::from(span.get_years()), 365 * DAY_MILLIS),
        (span.get_months().into(), 30 * DAY_MILLIS),
        (span.get_weeks().into(), 7 * DAY_MILLIS),
        (span.get_days().into(), DAY_MILLIS),
        (span.get_hours().into(), 3_600_000),
        (span.get_minutes(), 60_000),
        (span.get_seconds(), 1000),
        (span.get_milliseconds(), 1),
        (span.get_microseconds() / 1000 + span.get_nanoseconds() / 1_000_000, 1),
    ];
    parts.into_iter().try_fold(0_u64, |sum, (count, each)| sum.checked_add(count.unsigned_abs().checked_mul(each)?))
}

/// Formats a duration in its stored form, in the largest unit of which it is a whole number.
pub fn duration_text(duration: Duration) -> String {
    if duration.subsec_millis() != 0 {
        return format!("{}ms", duration.as_millis());
    }
    let seconds = duration.as_secs();
    let (each, unit) = [(86_400, "d"), (3600, "h"), (60, "m")]
        .into_iter()
        .find(|(each, _)| seconds.is_multiple_of(*each))
        .unwrap_or((1, "s"));
    format!("{}{unit}", seconds / each)
}

/// Parses a number of bytes such as `512KiB`, `64 MiB` or `1.5GB`, in any letter case.
pub fn parse_size(text: &str) -> Result<u64, String> {
    let text = text.trim();
    match strip_unit(text, &["bits", "bit"]) {
        Some(_) => Err(format!("{text:?} counts bits, but a size is in bytes: write 64MiB or 2GB")),
        None => parse_amount(text, "size"),
    }
}

/// Parses a rate such as `10MB`, `10 MB/s`, `10Mbit` or `10 Mbps`, and returns bytes per second.
pub fn parse_rate(text: &str) -> Result<u64, String> {
    let text = text.trim();
    if let Some(bytes) = text.strip_suffix("Bps") {
        return parse_amount(&format!("{bytes}B"), "rate");
    }
    let each_second = strip_unit(text, &["/s", "/sec", "/second", "per second"]).unwrap_or(text).trim_end();
    match strip_unit(each_second, &["bits", "bit", "bps"]) {
        Some(bits) => {
            parse_amount(&format!("{bits}{}", if bits.ends_with(char::is_alphabetic) { "" } else { "B" }), "rate")
                .map(|bits| bits / 8)
        }
        None => parse_amount(each_second, "rate"),
    }
}

/// Parses a number with a size unit. `kind` names the value in messages.
fn parse_amount(text: &str, kind: &str) -> Result<u64, String> {
    refuse_comma(text)?;
    let (number, unit) =
        ExactDecimal::split(text).ok_or_else(|| format!("{text:?} is not a {kind}: write 64MiB or 2GB"))?;
    if unit.is_empty() {
        return Err(format!("the {kind} {text:?} has no unit: write {text}MiB or {text}GB"));
    }
    let prefix = strip_unit(unit, &["bytes", "byte", "b"]).unwrap_or(unit);
    let is_meant = |name: &str| name.eq_ignore_ascii_case(prefix);
    let found = SIZE_PREFIXES.iter().find(|(symbol, name, _)| is_meant(symbol) || is_meant(name));
    let (_, _, each) =
        found.ok_or_else(|| format!("{unit:?} is not a unit of size: use KiB, MiB, GiB, TiB, or kB, MB, GB, TB"))?;
    number.times(*each).ok_or_else(|| format!("{text} is too large"))
}

/// Formats a number of bytes in its stored form, in the largest unit of which it is a whole number.
pub fn size_text(bytes: u64) -> String {
    let whole = SIZE_PREFIXES.iter().find(|(_, _, each)| bytes >= *each && bytes.is_multiple_of(*each));
    whole.map_or_else(|| "0B".into(), |(symbol, _, each)| format!("{}{symbol}B", bytes / each))
}

/// The rounding of a size that people read. Released output has both forms.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SizeRounding {
    /// `999 B`, `1.23 GB` or `123 GB`, as in the output of commands.
    ThreeDigits,
    /// `0.5 kB` or `123.4 GB`, from kB to TB, as in alerts and the messages of orchestrators.
    OneDecimal,
}

/// Formats a number of bytes for people, in powers of a thousand, as disks are sold.
pub fn rounded_size(bytes: u64, rounding: SizeRounding) -> String {
    const UNITS: [&str; 6] = ["kB", "MB", "GB", "TB", "PB", "EB"];
    let (units, next_unit_from) = match rounding {
        SizeRounding::ThreeDigits if bytes < 1000 => return format!("{bytes} B"),
        SizeRounding::ThreeDigits => (&UNITS[..], 999.5),
        SizeRounding::OneDecimal => (&UNITS[..4], 1000.0),
    };

    let mut value = bytes as f64 / 1000.0;
    let mut unit = 0;
    while value >= next_unit_from && unit + 1 < units.len() {
        value /= 1000.0;
        unit += 1;
    }

    let decimals: usize = match rounding {
        SizeRounding::ThreeDigits if value < 9.995 => 2,
        SizeRounding::ThreeDigits => usize::from(value < 99.95),
        SizeRounding::OneDecimal => 1,
    };
    format!("{value:.decimals$} {}", units[unit])
}

/// Parses `true`, `yes`, `on` or `1`, and their opposites, in any letter case.
pub fn parse_switch(text: &str) -> Result<bool, String> {
    match text.trim().to_lowercase().as_str() {
        "true" | "yes" | "y" | "on" | "1" | "enabled" => Ok(true),
        "false" | "no" | "n" | "off" | "0" | "disabled" => Ok(false),
        _ => Err("write true or false (also yes or no, on or off)".into()),
    }
}

/// Removes the first of these endings that the text has, in any letter case.
fn strip_unit<'a>(text: &'a str, endings: &[&str]) -> Option<&'a str> {
    endings.iter().find_map(|ending| {
        let (rest, end) = text.split_at_checked(text.len().checked_sub(ending.len())?)?;
        end.eq_ignore_ascii_case(ending).then_some(rest)
    })
}

/// Refuses a comma between digits: `1,500` is one and a half in some countries and fifteen hundred in others.
fn refuse_comma(text: &str) -> Result<(), String> {
    let is_in_number = |three: &[u8]| three[0].is_ascii_digit() && three[1] == b',' && three[2].is_ascii_digit();
    if text.as_bytes().windows(3).any(is_in_number) {
        Err(format!("the comma in {text:?} is ambiguous: write a decimal point, and no thousands separator"))
    } else {
        Ok(())
    }
}

/// An exact decimal number: `digits / scale`.
#[derive(Clone, Copy)]
struct ExactDecimal {
    digits: u128,
    scale: u128,
}

impl ExactDecimal {
    /// Splits a text into its leading number and the rest.
    fn split(text: &str) -> Option<(Self, &str)> {
        let end = text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len());
        let (number, rest) = text.split_at(end);
        let (whole, decimals) = number.split_once('.').unwrap_or((number, ""));
        let decimals = &decimals[..decimals.len().min(DECIMALS_MAX)];
        let digits = format!("{whole}{decimals}").parse().ok()?;
        Some((Self { digits, scale: 10_u128.pow(decimals.len() as u32) }, rest.trim()))
    }

    /// Multiplies by a unit and rounds down. Returns `None` on overflow.
    fn times(self, unit: u64) -> Option<u64> {
        (self.digits.checked_mul(unit.into())? / self.scale).try_into().ok()
    }
}
