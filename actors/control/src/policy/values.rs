//! Parsers for the stored form of policy values. Each error says what to write instead.
//!
//! Clients parse the same text, so new spellings belong in `spelling`, and not here.

use std::time::Duration;

use jiff::civil::DateTime;
use protocol::{limits, local::LocalRight, path::PathBuf};
use semver::Version;

use crate::{schedule::TimeWindow, units::stored};

/// Bytes a second below which transfers would be taken to have stalled.
const BANDWIDTH_MIN: u64 = 100_000;
const SPAN_MAX: Duration = Duration::from_secs(3660 * 86_400);

/// A rate limit, optionally restricted to a time window.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BandwidthLimit {
    window: Option<TimeWindow>,
    /// Bytes a second. None: as fast as it can.
    rate: Option<u64>,
}

impl BandwidthLimit {
    /// `10MB`, `08:00-18:00 1MB`, `sat,sun none`.
    pub fn parse(text: &str) -> Result<Self, String> {
        let (window, rate) = text.rsplit_once(' ').map_or((None, text), |(window, rate)| (Some(window), rate));
        match size_or_none(rate.strip_suffix("/s").unwrap_or(rate))? {
            Some(..BANDWIDTH_MIN) => Err(format!("{rate} per second is too slow: the minimum is 100kB")),
            rate => Ok(Self { window: window.map(TimeWindow::parse).transpose()?, rate }),
        }
    }

    /// Parses a rate without a window in any everyday spelling, such as `10Mbit`.
    pub fn parse_rate(text: &str) -> Result<Self, String> {
        Self::parse(&crate::units::size_text(crate::units::parse_rate(text)?))
    }

    /// The limit at a moment, in bytes per second. The last matching entry wins.
    pub fn rate_at(all: &[Self], moment: DateTime) -> Option<u64> {
        all.iter().rfind(|one| one.window.is_none_or(|window| window.contains(moment)))?.rate
    }
}

/// The battery charge, in percent, below which a machine waits.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct BatteryThreshold(u8);

impl BatteryThreshold {
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        match text {
            "run" => Ok(Self(0)),
            "wait" => Ok(Self(u8::MAX)),
            _ => percent(text).map(Self).map_err(|_| "write run, wait, or a charge like 30%".into()),
        }
    }

    /// Whether a machine waits that runs on a battery with this charge.
    pub fn waits_at(self, charge: u8) -> bool {
        charge < self.0
    }
}

/// An item of `local_users`.
pub(super) fn right(text: &str) -> Result<LocalRight, String> {
    let found = LocalRight::ALL.into_iter().find(|right| right.name() == text);
    found.ok_or_else(|| "write status, restore, backup or pause".into())
}

/// The handling of unreadable files.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum FileErrors {
    /// They are ignored.
    Ignore,
    /// They cause a warning.
    #[default]
    Warn,
    /// The run has failed, and is tried again.
    Fail,
}

impl FileErrors {
    /// Whether so many unreadable or torn files fail a backup by policy.
    pub fn fails_run(self, problems: u64) -> bool {
        self == Self::Fail && problems > 0
    }

    pub(super) fn parse(text: &str) -> Result<Self, String> {
        match text {
            "ignore" => Ok(Self::Ignore),
            "warn" => Ok(Self::Warn),
            "fail" => Ok(Self::Fail),
            _ => Err("write ignore, warn or fail".into()),
        }
    }
}

/// The use of file system snapshots.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum FsSnapshot {
    /// All files are read live.
    #[default]
    Off,
    /// A volume is read live if it cannot have a snapshot.
    Auto,
    /// The backup fails if a volume cannot have a snapshot.
    Required,
}

impl FsSnapshot {
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        match text {
            "off" => Ok(Self::Off),
            "auto" => Ok(Self::Auto),
            "required" => Ok(Self::Required),
            _ => Err("write off, auto or required".into()),
        }
    }
}

/// The rule by which a client counts as late.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum OverdueRule {
    /// The limit is derived from its schedule.
    #[default]
    Auto,
    /// It is never late.
    Never,
    /// It is late once its newest snapshot is older than this.
    After(Duration),
}

impl OverdueRule {
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        match text {
            "auto" => Ok(Self::Auto),
            "never" => Ok(Self::Never),
            _ => positive_span(text).map(Self::After),
        }
    }
}

/// Parses an absolute path in canonical form.
pub fn path(text: &str) -> Result<PathBuf, String> {
    let is_plain = |rest: &str| rest.is_empty() || rest.split('/').all(|name| !["", ".", ".."].contains(&name));
    if text.strip_prefix('/').is_some_and(is_plain) && !text.contains('\0') {
        Ok(text.into())
    } else {
        Err("a path must begin with a slash, must not end with one, and must not contain . or .. as a component".into())
    }
}

pub fn path_or_none(text: &str) -> Result<Option<PathBuf>, String> {
    (text != "none").then(|| path(text)).transpose()
}

/// Whether a source is expanded on machines that do not have it as a literal path.
pub fn has_wildcard(text: &str) -> bool {
    text.contains(['*', '?', '['])
}

/// Parses an exclude pattern for matching against absolute paths.
pub fn pattern(text: &str) -> Result<String, String> {
    let (sign, rest) = text.strip_prefix('!').map_or(("", text), |rest| ("!", rest));
    match rest.trim_matches('/') {
        "" => Err("a pattern must not be empty or consist only of slashes".into()),
        _ if rest.starts_with(['#', '~']) => {
            Err("a pattern cannot begin with # or ~: write an absolute path, or escape the character with a backslash"
                .into())
        }
        // Gitignore would anchor a pattern with an inner slash. Make it match at any depth.
        inner if inner.contains('/') && !rest.starts_with('/') && !rest.starts_with("**/") => {
            Ok(format!("{sign}**/{rest}"))
        }
        _ => Ok(text.into()),
    }
}

pub fn file_name(text: &str) -> Result<String, String> {
    name(text).ok().filter(|name| !name.contains('/')).ok_or_else(|| "write the name of a file, without a slash".into())
}

/// Parses a hook name, which cannot escape the `actions` directory.
pub fn action(text: &str) -> Result<String, String> {
    let is_plain = text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte));
    name(text).ok().filter(|name| is_plain && !name.starts_with('.')).ok_or_else(|| {
        "a hook is the name of a program in the machine's actions directory, without a path or arguments".into()
    })
}

pub fn name(text: &str) -> Result<String, String> {
    if (1..=limits::LABEL_BYTES_MAX).contains(&text.len()) && !text.chars().any(char::is_control) {
        Ok(text.into())
    } else {
        Err(format!("a name must have 1 to {} bytes and no control characters", limits::LABEL_BYTES_MAX))
    }
}

pub fn storage(text: &str) -> Result<Option<String>, String> {
    (text != "default").then(|| name(text)).transpose()
}

/// Parses a base URL and removes trailing slashes.
pub fn address(text: &str) -> Result<Option<String>, String> {
    let is_plain = |rest: &str| rest.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._~/:%[]".contains(&byte));
    let address = text.trim_end_matches('/');
    match address.split_once("://") {
        Some(("http" | "https", rest)) if is_plain(rest) && !rest.starts_with('/') => Ok(Some(address.into())),
        _ if text == "none" => Ok(None),
        _ => Err("write http[s]://HOST/PATH, without a user or a query; or none".into()),
    }
}

pub fn switch(text: &str) -> Result<bool, String> {
    text.parse().map_err(|_| "write true or false".into())
}

pub fn size_or_none(text: &str) -> Result<Option<u64>, String> {
    (text != "none").then(|| stored::size(text)).transpose()
}

pub fn span(text: &str) -> Result<Duration, String> {
    Some(stored::duration(text)?).filter(|span| *span <= SPAN_MAX).ok_or_else(|| "the maximum is ten years".into())
}

pub fn positive_span(text: &str) -> Result<Duration, String> {
    Some(span(text)?).filter(|span| span.as_secs() > 0).ok_or_else(|| "the minimum is one second".into())
}

/// `30%`.
pub fn percent(text: &str) -> Result<u8, String> {
    text.strip_suffix('%')
        .and_then(|text| number(text, 0, 100).ok())
        .ok_or_else(|| "write a percentage from 0% to 100%".into())
}

pub fn nice(text: &str) -> Result<u8, String> {
    number(text, 0, 19)
}

pub fn transfers(text: &str) -> Result<u8, String> {
    number(text, 1, 16)
}

fn number(text: &str, least: u8, most: u8) -> Result<u8, String> {
    text.parse()
        .ok()
        .filter(|number| (least..=most).contains(number))
        .ok_or_else(|| format!("write a number from {least} to {most}"))
}

pub fn version(text: &str) -> Result<Option<Version>, String> {
    (text != "none").then(|| text.parse()).transpose().map_err(|_| "write a version like 1.2.0, or none".into())
}

pub fn revision(text: &str) -> Result<Option<u64>, String> {
    if text == "none" {
        return Ok(None);
    }
    text.parse().map(Some).map_err(|_| "write the number of a revision, or none".into())
}

/// The count of a retention rule.
pub fn keep_count(text: &str) -> Result<u32, String> {
    match text.to_ascii_lowercase().as_str() {
        "unlimited" => Ok(u32::MAX),
        "none" => Ok(0),
        count => count.parse().map_err(|_| "write a whole number, or unlimited".into()),
    }
}

/// Refuses minutes. To restic, `6m` means six months, and taking it for minutes would expire nearly every snapshot.
pub fn refuse_minutes(text: &str) -> Result<(), String> {
    let mut units = text.split(|letter: char| !letter.is_alphabetic());
    if units.any(|unit| unit.eq_ignore_ascii_case("m")) {
        Err("`m` could mean minutes or months: write `mo` for months, or use hours or days".into())
    } else {
        Ok(())
    }
}

pub fn keep_duration(text: &str) -> Result<Option<Duration>, String> {
    refuse_minutes(text)?;
    (text != "0" && !text.eq_ignore_ascii_case("none")).then(|| positive_span(text)).transpose()
}
