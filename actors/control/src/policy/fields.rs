//! The table of policy fields, with the type, default, description and aliases of each.

use std::time::Duration;

use jiff::tz::TimeZone;
use protocol::{local::LocalRight, path::PathBuf};
use semver::Version;

use super::{
    exclusions,
    rollout::UpgradeRollout,
    spelling, systems,
    values::{self as parse, BandwidthLimit, BatteryThreshold, FileErrors, FsSnapshot, OverdueRule},
};
use crate::schedule::{self, Schedule, TimeWindow};

/// The layers in which a field may be set.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FieldScope {
    /// In any layer, for the whole machine.
    Machine,
    /// In any layer, for the machine or for a job.
    Job,
    /// In any layer, for the machine, for a job or for a path.
    Path,
    /// In the layer of one client.
    Client,
}

impl FieldScope {
    /// Whether a job can have a value of its own.
    pub fn allows_jobs(self) -> bool {
        matches!(self, Self::Job | Self::Path)
    }
}

/// Other names that people may write for a field. Only the field's own name is signed.
const ALIASES: &[(&str, &str)] = &[
    ("after_hook", "after"),
    ("before_hook", "before"),
    ("exclude_larger_than", "largest_file"),
    ("hook_timeout", "action_timeout"),
    ("late_after", "overdue"),
    ("limit_download", "download_bandwidth"),
    ("limit_upload", "bandwidth"),
    ("max_file_size", "largest_file"),
    ("min_version", "least_version"),
    ("post_hook", "after"),
    ("pre_hook", "before"),
    ("recommended_version", "wanted_version"),
    ("retry_delay", "retry"),
    ("timezone", "time_zone"),
    ("upgrade_url", "upgrade_from"),
    ("verify_schedule", "verify"),
];

/// One field.
#[derive(Debug)]
pub struct PolicyField {
    /// As people write it.
    pub name: &'static str,
    pub(super) about: &'static str,
    /// Whether layers add to it.
    pub is_list: bool,
    /// The value on Linux if no layer sets it.
    pub default: &'static [&'static str],
    /// The layers in which it may be set.
    pub scope: FieldScope,
    pub(super) set: fn(&mut Values, &[&str]) -> Result<(), String>,
    /// Converts an everyday spelling to the form that `set` parses.
    pub(super) convert: fn(&str) -> Result<String, String>,
}

impl PolicyField {
    /// The field of this name.
    pub fn named(name: &str) -> Option<&'static Self> {
        FIELDS.iter().find(|field| field.name == name)
    }

    /// Finds the field that a person means: by an alias, in any letter case, or with hyphens.
    pub fn by_any_spelling(name: &str) -> Option<&'static Self> {
        let name = name.trim().to_lowercase().replace('-', "_");
        Self::named(ALIASES.iter().find(|(alias, _)| *alias == name).map_or(name.as_str(), |(_, own)| *own))
    }

    /// Returns the name under which a field is stored and sent. The name of an unknown field is returned unchanged.
    pub fn stored_name(name: &str) -> &str {
        Self::by_any_spelling(name).map_or(name, |field| field.name)
    }

    /// Whether the field of this name is a list of gitignore patterns.
    pub fn has_patterns(name: &str) -> bool {
        ["exclude", "exclude_main_only", "always_read", "allow_inconsistent"].contains(&name)
    }

    /// Whether the field of this name is a list of rate limits.
    pub(super) fn has_rates(name: &str) -> bool {
        ["bandwidth", "download_bandwidth"].contains(&name)
    }

    /// Whether the field of this name is a list of keywords, which a command may separate with commas.
    pub(super) fn has_keywords(name: &str) -> bool {
        name == "local_users"
    }

    /// Returns the other names that are accepted for this field.
    pub fn aliases(&self) -> Vec<&'static str> {
        ALIASES.iter().filter(|(_, own)| *own == self.name).map(|(alias, _)| *alias).collect()
    }

    /// Returns the description that `policy fields` prints.
    pub fn about(&self) -> &'static str {
        self.about.trim_start()
    }

    /// Validates a value of this field, or an item of its list.
    pub fn check(&self, text: &str) -> Result<(), String> {
        // The converter knows all spellings, so its refusal names the real cause.
        self.parse(text).map_err(|why| self.converted(text).err().unwrap_or(why))
    }

    /// Returns the stored form of a value. Text that is in that form already, or is invalid, is returned unchanged.
    pub fn normalize(&self, text: &str) -> String {
        // `C:\x` is a valid pattern too, but one that matches nothing.
        if Self::has_patterns(self.name)
            && let Some(stored) = systems::windows_pattern(text)
        {
            return stored;
        }
        if self.parse(text).is_ok() {
            return text.into();
        }
        self.converted(text).unwrap_or_else(|_| text.into())
    }

    /// Trims a value, converts it to its stored form unless it has that form already, and validates the result.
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

/// Builds the field table. A row may end with `from NAME`, the converter in `spelling` for its everyday spellings.
macro_rules! fields {
    ($(
        $(#[doc = $about:literal])+ $scope:ident $name:ident: $type:ty = $shape:ident($parse:path, $default:expr)
        $(from $convert:ident)?;
    )*) => {
        /// The typed effective values of all fields.
        #[derive(Debug, Clone, Default)]
        pub struct Values { $($(#[doc = $about])+ pub $name: $type,)* }

        /// All fields.
        pub const FIELDS: &[PolicyField] = &[$(PolicyField {
            name: stringify!($name),
            about: concat!($($about),+),
            is_list: matches!(stringify!($shape).as_bytes(), b"list"),
            default: &$default,
            scope: FieldScope::$scope,
            set: |values, texts| $shape(texts, $parse).map(|value| values.$name = value),
            convert: first!($(spelling::$convert,)? spelling::keyword),
        }),*];
    };
}

fields! {
    /// Absolute paths to back up, which may contain the wildcards *, ? and [a-z]. A path that is missing or matches
    /// nothing fails the run, unless it is one of the defaults. A machine ignores the paths of other systems.
    /// Until a policy replaces the defaults, the machine's other local folders and disks are sources too.
    Job sources: Vec<PathBuf> = list(parse::path, ["/etc", "/home", "/opt", "/root", "/srv", "/usr/local", "/var"])
        from path;
    /// Patterns to exclude, as in gitignore: /path is absolute, others match at any depth, and ! includes again.
    Path exclude: Vec<String> = list(parse::pattern, exclusions::LINUX);
    /// The patterns in the same policy's exclude that named jobs do not inherit. --job main lists new patterns here.
    Machine exclude_main_only: Vec<String> = list(parse::pattern, []);
    /// Excludes the contents of directories that contain a file with one of these names.
    Path exclude_if_present: Vec<String> = list(parse::file_name, []);
    /// Excludes the contents of directories that contain a CACHEDIR.TAG file.
    Path exclude_caches: bool = one(parse::switch, ["true"]) from switch;
    /// Applies the exclude patterns in .nuthatchignore files, and in those of ignore_file_names.
    Path ignore_files: bool = one(parse::switch, ["true"]) from switch;
    /// The names of further ignore files, such as .kopiaignore. In one directory, .nuthatchignore takes precedence.
    Path ignore_file_names: Vec<String> = list(parse::file_name, []);
    /// Excludes other file systems that are mounted below a source.
    Path one_file_system: bool = one(parse::switch, ["false"]) from switch;
    /// Excludes files larger than this size, such as 4GB. With none, there is no limit.
    Path largest_file: Option<u64> = one(parse::size_or_none, ["none"]) from size_or_none;
    /// Patterns of files that every backup reads, even if their size and times are unchanged. * means all files.
    Path always_read: Vec<String> = list(parse::pattern, []);
    /// Patterns of files that are not reported if they change while they are read. They may be unusable after a restore.
    /// The default is the journal of systemd, which tolerates that.
    Path allow_inconsistent: Vec<String> = list(parse::pattern, ["/var/log/journal"]);
    /// The name of the storage to back up to. With default, the domain's storage is used.
    Machine storage: Option<String> = one(parse::storage, ["default"]);
    /// When to back up: daily, 02:00, every 4h, mon..fri 12:30, cron 0 2 * * *, or manual. Separate several with
    /// semicolons. With manual, also set overdue if cron or a timer starts the backups.
    Job schedule: Schedule = one(Schedule::parse, ["daily"]) from schedule;
    /// A path for which a due backup waits while it is missing or an empty directory, such as the mount point of a USB
    /// disk, or none. A backup that waits does not fail, but can become late.
    Job wait_for: Option<PathBuf> = one(parse::path_or_none, ["none"]) from path_or_none;
    /// The time zone of schedules, windows and bandwidth limits: local, or a name such as Europe/Berlin.
    Machine time_zone: Option<TimeZone> = one(schedule::time_zone, ["local"]);
    /// The longest delay after a scheduled time of day. Each machine has its own fixed delay, which spreads the load.
    Job jitter: Duration = one(parse::span, ["30m"]) from duration;
    /// Periods in which scheduled runs are allowed, such as mon..fri 22:00-06:00. If empty, they may run at any time.
    Job windows: Vec<TimeWindow> = list(TimeWindow::parse, []) from window;
    /// Upload limits in bytes per second, such as 10MB or mon..fri 08:00-18:00 1MB. The last match applies.
    Job bandwidth: Vec<BandwidthLimit> = list(BandwidthLimit::parse, []) from bandwidth;
    /// Download limits for the agent's checks and ordered restores, written as in bandwidth.
    Machine download_bandwidth: Vec<BandwidthLimit> = list(BandwidthLimit::parse, []) from bandwidth;
    /// Scheduled runs on battery power: run, wait, or a charge such as 30% below which they wait.
    Job on_battery: BatteryThreshold = one(BatteryThreshold::parse, ["20%"]) from percent;
    /// Allows scheduled runs on networks that NetworkManager or Windows marks as metered.
    Job on_metered: bool = one(parse::switch, ["true"]) from switch;
    /// The niceness of a backup, from 0 to 19. A higher value gives it a lower priority.
    Job nice: u8 = one(parse::nice, ["10"]);
    /// The most parallel uploads or downloads, from 1 to 16. Unless it is set, a run starts with 4 and adapts.
    Job transfers: u8 = one(parse::transfers, ["4"]);
    /// How to treat unreadable files: ignore, warn or fail. The other files are always backed up.
    Job file_errors: FileErrors = one(FileErrors::parse, ["warn"]);
    /// Reads the sources from Btrfs, LVM or ZFS snapshots, or from shadow copies on Windows: off, auto (wherever
    /// possible), or required (or else fail). On Linux, the default is off for a job with after hooks, which a snapshot
    /// would make run earlier.
    Job fs_snapshot: FsSnapshot = one(FsSnapshot::parse, ["auto"]);
    /// The delay before a failed run is retried. It doubles after each failure, up to 6h.
    Job retry: Duration = one(parse::positive_span, ["15m"]) from duration;
    /// Hooks to run before a backup: names of programs in /etc/nuthatch/actions. If one fails, no backup is made.
    Job before: Vec<String> = list(parse::action, []);
    /// Hooks to run after a backup, whether it succeeded or failed. If there are before hooks and all sources have file
    /// system snapshots, they run as soon as those are taken.
    Job after: Vec<String> = list(parse::action, []);
    /// Hooks that always run at the very end of a backup, and get its result.
    Job after_upload: Vec<String> = list(parse::action, []);
    /// The timeout for each hook.
    Job action_timeout: Duration = one(parse::positive_span, ["10m"]) from duration;
    /// When to check the snapshots. It takes the same values as schedule. The first check follows the first backup.
    Machine verify: Schedule = one(Schedule::parse, ["every 30d"]) from schedule;
    /// The percentage of the machine's data that a scheduled check reads, from 0% to 100%. Each check continues where
    /// the last one ended. Unless a policy sets it, the checks read at least about 4 GB in 30 days.
    Machine verify_read: u8 = one(parse::percent, ["1%"]) from percent;
    /// The age of the newest snapshot at which a client is reported as late: a duration such as 36h, never, or auto.
    /// With auto, it is the schedule's longest gap plus a margin of half that gap, or of 2h if that is more. For a manual
    /// schedule, auto means never.
    Job overdue: OverdueRule = one(OverdueRule::parse, ["auto"]) from duration;
    /// Keeps the newest N snapshots, and the newest of each of the last N days. If no keep_ field is set, all snapshots
    /// are kept.
    Job keep_last: u32 = one(parse::keep_count, ["0"]);
    /// Keeps the newest snapshot of each of the last N hours that have one: a number, or unlimited.
    Job keep_hourly: u32 = one(parse::keep_count, ["0"]);
    /// Keeps the newest snapshot of each of the last N days that have one.
    Job keep_daily: u32 = one(parse::keep_count, ["0"]);
    /// Keeps the newest snapshot of each of the last N weeks that have one.
    Job keep_weekly: u32 = one(parse::keep_count, ["0"]);
    /// Keeps the newest snapshot of each of the last N months that have one.
    Job keep_monthly: u32 = one(parse::keep_count, ["0"]);
    /// Keeps the newest snapshot of each of the last N years that have one.
    Job keep_yearly: u32 = one(parse::keep_count, ["0"]);
    /// Keeps every snapshot within this time before the newest one: 30d, or none.
    Job keep_within: Option<Duration> = one(parse::keep_duration, ["none"]) from keep_duration;
    /// Keeps earlier snapshots from expiring when backups lose most of their data, or lack a source or disk.
    Job retention_holds: bool = one(parse::switch, ["true"]) from switch;
    /// Refuses new backups while the client stores at least this much: a size such as 500GB, or none.
    Machine quota: Option<u64> = one(parse::size_or_none, ["none"]) from size_or_none;
    /// Refuses new backups while the client's whole domain stores at least this much: a size such as 4TB, or none.
    Machine domain_quota: Option<u64> = one(parse::size_or_none, ["none"]) from size_or_none;
    /// The alert targets that receive the client's alerts. * means all targets except those added with --only-named.
    Machine notify: Vec<String> = list(parse::name, ["*"]);
    /// What the machine's users may do without root: any of status, restore (their own files), backup and pause.
    Machine local_users: Vec<LocalRight> = list(parse::right, ["status"]);
    /// The oldest version of nuthatch that may back up, such as 1.2.0, or none. Older clients can still restore.
    Machine least_version: Option<Version> = one(parse::version, ["none"]) from version;
    /// The recommended version of nuthatch, such as 1.2.0, or none. Older clients are reported, but still back up.
    Machine wanted_version: Option<Version> = one(parse::version, ["none"]) from version;
    /// The release that clients install: 1.2.0 for all of them, 1.2.0 10% for a staged rollout, or none.
    Machine upgrade: Option<UpgradeRollout> = one(UpgradeRollout::parse, ["none"]) from rollout;
    /// The URL from which clients download releases: https://HOST/PATH, or none.
    Machine upgrade_from: Option<String> = one(parse::address, ["none"]) from address;
    /// The time in which an upgraded client must report to the cluster. Otherwise the upgrade is rolled back.
    Machine upgrade_timeout: Duration = one(parse::positive_span, ["5m"]) from duration;
    /// Accepts the settings that a machine has lost in a rebuild, up to this revision of the policies. The issue
    /// policy_lost gives the number.
    Machine confirmed_revision: Option<u64> = one(parse::revision, ["none"]);
    /// Marks a client as the server's own, and records the folders that root has granted to the page there. It grants
    /// nothing: a rebuild only proposes them. `setup` and `web files` set it.
    Client server_grant: Vec<PathBuf> = list(parse::path, []);
    /// Changes the tags that a client got from its token. It can be set only for a single client.
    Client tags: Vec<String> = list(parse::name, []);
}

#[cfg(test)]
mod tests {
    use protocol::record::{Layer, Setting, Value};

    use super::*;
    use crate::policy::{FieldChange, normalize};

    #[test]
    fn every_alias_belongs_to_one_field_and_hides_none() {
        for (alias, own) in ALIASES {
            assert!(PolicyField::named(alias).is_none(), "{alias}");
            let owners: Vec<_> = FIELDS.iter().filter(|it| it.aliases().contains(alias)).map(|it| it.name).collect();
            assert_eq!(owners, [*own]);
        }
    }

    #[test]
    fn aliases_in_commands_are_stored_under_the_released_name() {
        for (alias, own) in ALIASES {
            let change = |name: &str| FieldChange::parse(&format!("{name}=1")).unwrap();
            assert_eq!(change(alias), change(own));
            assert_eq!(change(&alias.to_uppercase().replace('_', "-")), change(own));
            assert_eq!(FieldChange::unset(alias), FieldChange::unset(own));
        }
        assert_eq!(FieldChange::parse("pre_hook+=dump").unwrap(), FieldChange::parse("before+=dump").unwrap());
        assert_eq!(PolicyField::stored_name("of_a_later_release"), "of_a_later_release");
    }

    #[test]
    fn rights_can_be_separated_with_commas_and_removed_one_by_one() {
        let layer = |texts: &[&str]| {
            let mut layer = Layer::default();
            for text in texts.iter() {
                FieldChange::apply_all(&[FieldChange::parse(text).unwrap()], &mut layer, None, None);
            }
            layer
        };
        assert_eq!(
            layer(&["local_users=status, Restore,pause", "local_users-=restore"]),
            layer(&["local_users=status", "local_users+=pause"])
        );
        assert_ne!(layer(&["exclude=*.{a,b}"]), layer(&["exclude=*.{a", "exclude+=b}"]));
    }

    #[test]
    fn aliases_in_files_are_stored_under_the_released_name() {
        let layer = |names: &[&str]| {
            let setting = Setting { value: Value::One("1".into()), fixed: true };
            let mut layer = Layer::default();
            layer.settings.extend(names.iter().map(|name| (name.to_string(), setting.clone())));
            layer.paths.insert("/srv".into(), layer.settings.clone());
            normalize(layer)
        };
        for &(alias, own) in ALIASES {
            assert_eq!(layer(&[alias]).unwrap(), layer(&[own]).unwrap());
            assert!(layer(&[alias, own]).unwrap_err().contains("set twice"), "{alias}");
        }
    }
}
