//! The options that narrow the snapshots of a command: `--at`, `--since`, `--job`, `--tag` and `--source`.

use control::snapshots::SnapshotFilter;
use jiff::tz::TimeZone;
use node_host::human;
use protocol::{job::JobName, path::PathBuf, time::UnixMillis};

use crate::{
    error::CliError,
    options::{paths, period::TypedTime, value_parsers::job_name},
};

/// The options that narrow the snapshots of a command.
#[derive(Debug, clap::Args)]
pub struct FilterArgs {
    /// Use only snapshots taken at or before this time: 2026-01-31, "2026-01-31 14:30", yesterday, or 3d for three
    /// days ago.
    ///
    /// A date means the end of that day. A time is local unless it ends with Z or an offset.
    #[arg(long = "at", value_name = "TIME", value_parser = TypedTime::parse, help_heading = HEADING)]
    taken_until: Option<TypedTime>,
    /// Use only snapshots taken at or after this time. A date means the start of that day.
    #[arg(long = "since", value_name = "TIME", value_parser = TypedTime::parse, help_heading = HEADING)]
    taken_since: Option<TypedTime>,
    /// Use only snapshots of this job. `main` is the job of the machine's plain settings.
    #[arg(long = "job", value_name = "NAME", help_heading = HEADING, value_parser = job_name)]
    of_job: Option<JobName>,
    /// Use only snapshots with this tag. `a,b` requires both tags. If repeated, one must match.
    #[arg(long = "tag", value_name = "TAG", help_heading = HEADING)]
    with_tags: Vec<String>,
    /// Use only snapshots that have this source path. If repeated, all must match.
    #[arg(long = "source", value_name = "PATH", value_parser = paths::parser(), help_heading = HEADING)]
    with_sources: Vec<PathBuf>,
}

const HEADING: &str = "Choosing snapshots";

impl FilterArgs {
    /// The filter that the options mean now, on this machine.
    #[allow(clippy::disallowed_methods, reason = "`yesterday` is relative to the clock that the user sees")]
    pub fn resolve(&self) -> Result<SnapshotFilter, CliError> {
        let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
        let now = UnixMillis(u64::try_from(now.as_millis()).unwrap_or(u64::MAX));
        let zone = TimeZone::try_system().unwrap_or(TimeZone::UTC);
        let bounds = |period: TypedTime, option: &str| {
            period.bounds(now, &zone).ok_or_else(|| CliError::usage(format!("the time of {option} is out of range")))
        };
        let mut since = None;
        if let Some(period) = self.taken_since {
            let (start, _) = bounds(period, "--since")?;
            since = Some(start);
        }
        let mut until = None;
        if let Some(period) = self.taken_until {
            let (_, end) = bounds(period, "--at")?;
            until = Some(end);
        }
        if let (Some(since), Some(until)) = (since, until)
            && since > until
        {
            let since = human::time(since);
            let until = human::time(until);
            return Err(CliError::usage(format!("--since ({since}) is later than --at ({until})")));
        }
        let sources = self.with_sources.iter().map(|path| paths::in_snapshot(path)).collect::<Result<_, _>>()?;
        Ok(SnapshotFilter { since, until, job: self.of_job.clone(), tags: self.with_tags.clone(), sources })
    }
}

/// The names of the options that have made this filter.
pub(super) fn given_options(filter: &SnapshotFilter) -> String {
    let options = [
        ("--at", filter.until.is_some()),
        ("--since", filter.since.is_some()),
        ("--job", filter.job.is_some()),
        ("--tag", !filter.tags.is_empty()),
        ("--source", !filter.sources.is_empty()),
    ];
    let given: Vec<&str> = options.into_iter().filter(|(_, is_given)| *is_given).map(|(name, _)| name).collect();
    given.join(" and ")
}
