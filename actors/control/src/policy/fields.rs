//! What a policy can say: each field once, with its type, its default and what it is for.

use std::{path::PathBuf, time::Duration};

use jiff::tz::TimeZone;
use semver::Version;

use super::{
    spelling,
    values::{self as parse, Bandwidth, Battery, FileErrors, Overdue},
};
use crate::{
    schedule::{self, Schedule, Window},
    upgrade::Rollout,
};

/// Where a field may stand.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    /// In any layer, for the whole machine.
    Machine,
    /// That, or for a path.
    Path,
    /// In the layer of one client.
    Client,
}

/// The first release whose clients read a field, or some of its values. Older clients ignore the setting.
#[derive(Debug, Clone, Copy)]
pub(super) struct Since {
    pub version: &'static str,
    /// Selects the values that need that release. Without it, all do.
    pub only_if: Option<fn(&str) -> bool>,
}

/// Other names that people may write for a field. Only the field's own name is signed.
const ALIASES: [(&str, &str); 4] = [
    ("hook_timeout", "action_timeout"),
    ("max_file_size", "largest_file"),
    ("min_version", "least_version"),
    ("timezone", "time_zone"),
];

/// One field.
#[derive(Debug)]
pub struct Field {
    /// As people write it.
    pub name: &'static str,
    pub(super) about: &'static str,
    /// Whether layers add to it.
    pub is_list: bool,
    /// What it is if no layer says anything.
    pub default: &'static [&'static str],
    /// Where it may stand.
    pub scope: Scope,
    pub(super) set: fn(&mut Values, &[&str]) -> Result<(), String>,
    /// Converts an everyday spelling to the form that `set` parses.
    pub(super) convert: fn(&str) -> Result<String, String>,
    pub(super) since: Option<Since>,
}

impl Field {
    /// The field of this name.
    pub fn named(name: &str) -> Option<&'static Self> {
        FIELDS.iter().find(|field| field.name == name)
    }

    /// Finds the field that a person means: by an alias, in any letter case, or with hyphens.
    pub fn spelled(name: &str) -> Option<&'static Self> {
        let name = name.trim().to_lowercase().replace('-', "_");
        Self::named(ALIASES.iter().find(|(alias, _)| *alias == name).map_or(name.as_str(), |(_, own)| *own))
    }

    /// What it is for, for a person.
    pub fn about(&self) -> &'static str {
        self.about.trim_start()
    }

    /// Refuses a text that is no value of it, or no item of its list.
    pub fn check(&self, text: &str) -> Result<(), String> {
        // The converter knows all spellings, so its refusal names the real cause.
        self.parse(text).map_err(|why| self.converted(text).err().unwrap_or(why))
    }

    /// Returns the stored form of a value. Text that is in that form already, or is invalid, is returned unchanged.
    pub fn normalize(&self, text: &str) -> String {
        self.parse(text).err().and_then(|_| self.converted(text).ok()).unwrap_or_else(|| text.into())
    }

    fn converted(&self, text: &str) -> Result<String, String> {
        let text = text.trim();
        let stored = if self.parse(text).is_ok() { text.into() } else { (self.convert)(text)? };
        self.parse(&stored).map(|()| stored)
    }

    fn parse(&self, text: &str) -> Result<(), String> {
        (self.set)(&mut Values::default(), &[text])
    }
}

fn one<T>(texts: &[&str], parse: fn(&str) -> Result<T, String>) -> Result<T, String> {
    parse(texts.first().copied().unwrap_or_default())
}

fn list<T>(texts: &[&str], parse: fn(&str) -> Result<T, String>) -> Result<Vec<T>, String> {
    texts.iter().copied().map(parse).collect()
}

/// Expands to its first argument, so that an optional part of a row can have a default.
macro_rules! first {
    ($first:expr $(, $rest:expr)*) => {
        $first
    };
}

/// Builds the field table. A row may end with two optional parts, in this order:
///
/// - `from NAME` names the converter in `spelling` for the field's everyday spellings.
/// - `since "0.2.0"` marks a field that older clients ignore, and `since "0.2.0" if PREDICATE` some of its values.
macro_rules! fields {
    ($(
        #[doc = $about:literal] $scope:ident $name:ident: $type:ty = $shape:ident($parse:path, $default:expr)
        $(from $convert:ident)? $(since $version:literal $(if $is_new:path)?)?;
    )*) => {
        /// What all fields come to.
        #[derive(Debug, Clone, Default)]
        pub struct Values { $(#[doc = $about] pub $name: $type,)* }

        /// All fields.
        pub const FIELDS: &[Field] = &[$(Field {
            name: stringify!($name),
            about: $about,
            is_list: matches!(stringify!($shape).as_bytes(), b"list"),
            default: &$default,
            scope: Scope::$scope,
            set: |values, texts| $shape(texts, $parse).map(|value| values.$name = value),
            convert: first!($(spelling::$convert,)? spelling::keyword),
            since: first!($(Some(Since { version: $version, only_if: first!($(Some($is_new),)? None) }),)? None),
        }),*];
    };
}

/// What comes back by itself, or is somebody else's to back up.
const LEFT_OUT: [&str; 13] = [
    "/home/*/.cache",
    "/home/*/.local/share/Trash",
    "/root/.cache",
    "/var/cache",
    "/var/crash",
    "/var/tmp",
    "/var/swap",
    "/var/lib/apt/lists",
    "/var/lib/containers/storage/overlay",
    "/var/lib/docker/overlay2",
    "/var/lib/lxcfs",
    "/var/lib/nuthatch*",
    "/var/lib/systemd/coredump",
];

fields! {
    /// What is backed up: absolute paths. Of the default, those that the machine has.
    Machine sources: Vec<PathBuf> = list(parse::path, ["/etc", "/home", "/opt", "/root", "/srv", "/usr/local", "/var"])
        from path;
    /// What is left out, as in gitignore: /path is absolute, all else matches anywhere, ! takes back in.
    Path exclude: Vec<String> = list(parse::pattern, LEFT_OUT);
    /// Leaves out what is in directories that have a file of such a name.
    Path exclude_if_present: Vec<String> = list(parse::file_name, []);
    /// Leaves out what is in directories with a CACHEDIR.TAG.
    Path exclude_caches: bool = one(parse::switch, ["true"]) from switch;
    /// Whether files named .nuthatchignore count.
    Path ignore_files: bool = one(parse::switch, ["true"]) from switch;
    /// Leaves out what is mounted below a source.
    Path one_file_system: bool = one(parse::switch, ["false"]) from switch;
    /// Leaves out longer files: 4GB, or none.
    Path largest_file: Option<u64> = one(parse::size_or_none, ["none"]) from size_or_none;
    /// Where backups go: the name of a storage, or default for that of the domain.
    Machine storage: Option<String> = one(parse::storage, ["default"]);
    /// When: daily, 02:00, every 4h, mon..fri 12:30, cron 0 2 * * *, manual; several with a semicolon.
    Machine schedule: Schedule = one(Schedule::parse, ["daily"]) from schedule;
    /// Of schedules, windows and bandwidth: local, or one like Europe/Berlin.
    Machine time_zone: Option<TimeZone> = one(schedule::time_zone, ["local"]);
    /// Each machine begins up to so long after a time of day, always by the same.
    Machine jitter: Duration = one(parse::span, ["30m"]) from duration;
    /// When scheduled runs may be under way, like mon..fri 22:00-06:00. Without any: always.
    Machine windows: Vec<Window> = list(Window::parse, []) from window;
    /// Bytes a second to the storage, like 10MB or mon..fri 08:00-18:00 1MB. The last that fits counts.
    Machine bandwidth: Vec<Bandwidth> = list(Bandwidth::parse, []) from bandwidth;
    /// Scheduled runs on a battery: run, wait, or a charge like 30% below which they wait.
    Machine on_battery: Battery = one(Battery::parse, ["20%"]) from percent;
    /// Whether scheduled runs use a network that NetworkManager calls metered.
    Machine on_metered: bool = one(parse::switch, ["true"]) from switch;
    /// How much a backup gives way to other programs: 0 to 19.
    Machine nice: u8 = one(parse::nice, ["10"]);
    /// Requests to the storage at the same time: 1 to 16.
    Machine transfers: u8 = one(parse::transfers, ["4"]);
    /// What files are that cannot be read: ignore, warn or fail. The rest is backed up in any case.
    Machine file_errors: FileErrors = one(FileErrors::parse, ["warn"]);
    /// After what time a run that failed is tried again; then after twice as long, up to 6h.
    Machine retry: Duration = one(parse::positive_span, ["15m"]) from duration;
    /// Actions before a backup: names of programs in /etc/nuthatch/actions. If one fails, there is none.
    Machine before: Vec<String> = list(parse::action, []);
    /// Actions after it, whatever came of it.
    Machine after: Vec<String> = list(parse::action, []);
    /// How long one action may take.
    Machine action_timeout: Duration = one(parse::positive_span, ["10m"]) from duration;
    /// When the newest snapshot is verified: a schedule.
    Machine verify: Schedule = one(Schedule::parse, ["every 30d"]) from schedule;
    /// How much of its data is read then: 0% to 100%.
    Machine verify_read: u8 = one(parse::percent, ["1%"]) from percent;
    /// How old the newest snapshot may be: 36h, never, or auto: the schedule's longest gap plus 50%, at least 2h more.
    Machine overdue: Overdue = one(Overdue::parse, ["auto"]) from duration;
    /// Retention: keeps the newest N snapshots, and the newest of each of the last N days. With no keep_ field, all stay.
    Machine keep_last: u32 = one(parse::keep_count, ["0"]);
    /// Keeps the newest snapshot of each of the last N hours that have one: a number, or unlimited.
    Machine keep_hourly: u32 = one(parse::keep_count, ["0"]);
    /// Keeps the newest snapshot of each of the last N days that have one.
    Machine keep_daily: u32 = one(parse::keep_count, ["0"]);
    /// Keeps the newest snapshot of each of the last N weeks that have one.
    Machine keep_weekly: u32 = one(parse::keep_count, ["0"]);
    /// Keeps the newest snapshot of each of the last N months that have one.
    Machine keep_monthly: u32 = one(parse::keep_count, ["0"]);
    /// Keeps the newest snapshot of each of the last N years that have one.
    Machine keep_yearly: u32 = one(parse::keep_count, ["0"]);
    /// Keeps every snapshot within this time before the newest one: 30d, or none.
    Machine keep_within: Option<Duration> = one(parse::span_or_none, ["none"]) from duration;
    /// New backups are refused while the client stores this much: 500GB, or none.
    Machine quota: Option<u64> = one(parse::size_or_none, ["none"]) from size_or_none;
    /// New backups are refused while the client's whole domain stores this much: 4TB, or none.
    Machine domain_quota: Option<u64> = one(parse::size_or_none, ["none"]) from size_or_none;
    /// The targets that hear of its alerts; * is all that need not be named.
    Machine notify: Vec<String> = list(parse::name, ["*"]);
    /// Older programs do not back up: 1.2.0, or none.
    Machine least_version: Option<Version> = one(parse::version, ["none"]) from version;
    /// Older programs are pointed out: 1.2.0, or none.
    Machine wanted_version: Option<Version> = one(parse::version, ["none"]) from version;
    /// The release that machines install: 1.2.0, or first a share of them like 1.2.0 10%, or none.
    Machine upgrade: Option<Rollout> = one(Rollout::parse, ["none"]) from rollout;
    /// Where releases are served: https://HOST/PATH, or none.
    Machine upgrade_from: Option<String> = one(parse::address, ["none"]) from address;
    /// How long a new program has to report, before it is taken back.
    Machine upgrade_timeout: Duration = one(parse::positive_span, ["5m"]) from duration;
    /// Of one client: changes the tags that it has from its token.
    Client tags: Vec<String> = list(parse::name, []);
}
