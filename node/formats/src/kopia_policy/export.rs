//! The JSON that `kopia policy export` writes, and Kopia's rules of inheritance.
//!
//! The export maps each target to the settings that were defined for it. Settings that are not declared here are kept
//! in `other`, so that they can be reported.

use std::{collections::BTreeMap, fmt, path::Path};

use serde::Deserialize;
use serde_json::Value;

pub type UnconvertedSettings = BTreeMap<String, Value>;

/// The scope of a policy. An empty part matches everything, so the default is the global policy.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
pub struct KopiaTarget {
    pub host: String,
    pub path: String,
    #[serde(rename = "userName")]
    pub user: String,
}

impl KopiaTarget {
    /// Reads `(global)`, `@HOST`, `USER@HOST` or `USER@HOST:PATH`.
    fn parse(text: &str) -> Option<Self> {
        if text == "(global)" {
            return Some(Self::default());
        }
        let (account, path) = text.split_once(':').unwrap_or((text, ""));
        let (user, host) = account.rsplit_once('@').filter(|(_, host)| !host.is_empty())?;
        Some(Self { host: host.into(), path: path.into(), user: user.into() })
    }

    pub fn host(name: &str) -> Self {
        Self { host: name.into(), ..Self::default() }
    }

    /// This target and those that it inherits from, the most specific first.
    fn ancestors(&self) -> Vec<Self> {
        let paths = Path::new(&self.path).ancestors().filter_map(Path::to_str);
        let mut all: Vec<Self> = paths.chain([""]).map(|path| Self { path: path.into(), ..self.clone() }).collect();
        all.extend([Self::host(&self.host), Self::default()]);
        all.dedup();
        all
    }
}

impl fmt::Display for KopiaTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (&*self.host, &*self.path) {
            ("", _) => f.write_str("(global)"),
            (host, "") => write!(f, "{}@{host}", self.user),
            (host, path) => write!(f, "{}@{host}:{path}", self.user),
        }
    }
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct KopiaPolicy {
    pub retention: KopiaRetention,
    pub files: KopiaFileRules,
    pub scheduling: KopiaScheduling,
    no_parent: bool,
    #[serde(skip)]
    pub snapshots: TargetSnapshots,
    #[serde(flatten)]
    pub other: UnconvertedSettings,
}

/// The snapshots of a target, according to Kopia's list.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum TargetSnapshots {
    /// No list was given.
    #[default]
    Unknown,
    Absent,
    OfFiles,
    /// They were read from standard input, so their path need not exist.
    OfStream,
}

/// An element of `kopia snapshot list --json`.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct KopiaListEntry {
    source: KopiaTarget,
    root_entry: Option<KopiaRootTime>,
}

#[derive(Deserialize)]
struct KopiaRootTime {
    mtime: Option<String>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct KopiaRetention {
    keep_latest: Option<u64>,
    keep_hourly: Option<u64>,
    keep_daily: Option<u64>,
    keep_weekly: Option<u64>,
    keep_monthly: Option<u64>,
    keep_annual: Option<u64>,
    #[serde(flatten)]
    pub other: UnconvertedSettings,
}

impl KopiaRetention {
    /// The counts from latest to annual.
    pub fn counts(&self) -> [Option<u64>; 6] {
        [self.keep_latest, self.keep_hourly, self.keep_daily, self.keep_weekly, self.keep_monthly, self.keep_annual]
    }
}

#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct KopiaFileRules {
    pub ignore: Vec<String>,
    pub ignore_dot_files: Vec<String>,
    pub ignore_cache_dirs: Option<bool>,
    pub max_file_size: u64,
    pub one_file_system: Option<bool>,
    #[serde(flatten)]
    pub other: UnconvertedSettings,
}

#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct KopiaScheduling {
    pub interval_seconds: u64,
    pub time_of_day: Vec<TimeOfDay>,
    no_parent_time_of_day: bool,
    pub manual: bool,
    pub cron: Vec<String>,
    #[serde(flatten)]
    pub other: UnconvertedSettings,
}

#[derive(Debug, Clone, PartialEq, Deserialize)]
pub struct TimeOfDay {
    pub hour: u8,
    pub min: u8,
}

/// The settings that apply to a target, with everything that it inherits.
pub struct EffectiveKopiaPolicy {
    /// The counts from latest to annual. `u64::MAX` means that there is no limit.
    pub keep_counts: [u64; 6],
    pub files: KopiaFileRules,
    pub scheduling: KopiaScheduling,
}

/// All policies of a repository.
pub struct KopiaPolicyExport(pub BTreeMap<KopiaTarget, KopiaPolicy>);

impl KopiaPolicyExport {
    /// Parses the JSON that `kopia policy export` prints.
    pub fn parse(text: &str) -> Result<Self, String> {
        let named: BTreeMap<String, Value> = serde_json::from_str(text).map_err(|error| error.to_string())?;
        if named.is_empty() {
            return Err("it has no policies".into());
        }
        let policy = |(name, policy): (String, Value)| {
            let target = KopiaTarget::parse(&name).ok_or_else(|| format!("{name:?} is not the target of a policy"))?;
            Ok((target, serde_json::from_value(policy).map_err(|error| format!("the policy of {name}: {error}"))?))
        };
        named.into_iter().map(policy).collect::<Result<_, String>>().map(Self)
    }

    /// Adds the sources in the JSON that `kopia snapshot list --all --json` prints.
    pub fn add_snapshots(&mut self, text: &str) -> Result<(), String> {
        let listed: Vec<KopiaListEntry> = serde_json::from_str(text).map_err(|error| error.to_string())?;
        if listed.is_empty() {
            return Err("it has no snapshots".into());
        }
        for policy in self.0.values_mut() {
            policy.snapshots = TargetSnapshots::Absent;
        }
        for KopiaListEntry { source, root_entry } in listed {
            // The directory that Kopia invents for a stream has Go's zero time, which overflows to this year.
            let is_stream = root_entry.and_then(|root| root.mtime).is_some_and(|mtime| mtime.starts_with("1754-"));
            self.0.entry(source).or_default().snapshots =
                if is_stream { TargetSnapshots::OfStream } else { TargetSnapshots::OfFiles };
        }
        Ok(())
    }

    /// Whether the list of snapshots was added.
    pub fn knows_sources(&self) -> bool {
        self.0.values().all(|policy| policy.snapshots != TargetSnapshots::Unknown)
    }

    /// Resolves a target as Kopia does: the most specific value wins, also for lists, and only times of day accumulate.
    pub fn effective(&self, target: &KopiaTarget) -> EffectiveKopiaPolicy {
        let defaults = kopia_defaults();
        let mut policies = Vec::new();
        for policy in target.ancestors().iter().filter_map(|target| self.0.get(target)).chain([&defaults]) {
            policies.push(policy);
            if policy.no_parent {
                break;
            }
        }

        let chain = InheritanceChain(policies);
        EffectiveKopiaPolicy {
            keep_counts: chain.retention_counts(),
            files: chain.files(),
            scheduling: chain.scheduling(),
        }
    }
}

/// The policies that apply to a target, the most specific first.
struct InheritanceChain<'a>(Vec<&'a KopiaPolicy>);

impl InheritanceChain<'_> {
    fn first_set<T>(&self, setting: impl Fn(&KopiaPolicy) -> Option<T>) -> Option<T> {
        self.0.iter().copied().find_map(setting)
    }

    fn first_nonzero(&self, setting: fn(&KopiaPolicy) -> u64) -> u64 {
        self.0.iter().copied().map(setting).find(|number| *number != 0).unwrap_or(0)
    }

    fn first_nonempty(&self, setting: fn(&KopiaPolicy) -> &Vec<String>) -> Vec<String> {
        self.0.iter().copied().map(setting).find(|list| !list.is_empty()).cloned().unwrap_or_default()
    }

    fn retention_counts(&self) -> [u64; 6] {
        let mut counts = [0; 6];
        for (rule, count) in counts.iter_mut().enumerate() {
            *count = self.first_set(|policy| policy.retention.counts()[rule]).unwrap_or(0);
        }
        // Without any rule, Kopia keeps every snapshot.
        if counts == [0; 6] {
            counts[0] = u64::MAX;
        }
        counts
    }

    fn files(&self) -> KopiaFileRules {
        KopiaFileRules {
            ignore: self.first_nonempty(|policy| &policy.files.ignore),
            ignore_dot_files: self.first_nonempty(|policy| &policy.files.ignore_dot_files),
            ignore_cache_dirs: self.first_set(|policy| policy.files.ignore_cache_dirs),
            max_file_size: self.first_nonzero(|policy| policy.files.max_file_size),
            one_file_system: self.first_set(|policy| policy.files.one_file_system),
            other: UnconvertedSettings::new(),
        }
    }

    fn scheduling(&self) -> KopiaScheduling {
        let mut time_of_day = Vec::new();
        for policy in &self.0 {
            time_of_day.extend(policy.scheduling.time_of_day.iter().cloned());
            if policy.scheduling.no_parent_time_of_day {
                break;
            }
        }
        KopiaScheduling {
            interval_seconds: self.first_nonzero(|policy| policy.scheduling.interval_seconds),
            time_of_day,
            manual: self.0.iter().any(|policy| policy.scheduling.manual),
            cron: self.first_nonempty(|policy| &policy.scheduling.cron),
            ..KopiaScheduling::default()
        }
    }
}

/// The settings that Kopia applies below the global policy.
fn kopia_defaults() -> KopiaPolicy {
    let [keep_latest, keep_hourly, keep_daily, keep_weekly, keep_monthly, keep_annual] =
        [10, 48, 7, 4, 24, 3].map(Some);
    let other = UnconvertedSettings::new();
    KopiaPolicy {
        retention: KopiaRetention {
            keep_latest,
            keep_hourly,
            keep_daily,
            keep_weekly,
            keep_monthly,
            keep_annual,
            other,
        },
        files: KopiaFileRules { ignore_dot_files: vec![".kopiaignore".into()], ..KopiaFileRules::default() },
        ..KopiaPolicy::default()
    }
}
