//! The options that narrow the snapshots of a command: `--at`, `--since`, `--job`, `--tag` and `--source`.

use control::snapshots::{Moment, SnapshotFilter};
use node_host::human;
use protocol::{job::JobName, path::PathBuf};

use super::moment::{TypedMoment, bounds};
use crate::{
    error::CliError,
    options::{paths, period::TypedTime, value_parsers::job_name},
};

/// The options that narrow the snapshots of a command.
#[derive(Debug, clap::Args)]
pub struct FilterArgs {
    /// Use only snapshots taken at or before this time: 2026-01-31, "2026-01-31 14:30", yesterday, or 3d for three
    /// days ago. `last-good` means the moment before an alarm, and `now` the newest snapshots in spite of one.
    ///
    /// A date means the end of that day. A time is local unless it ends with Z or an offset.
    #[arg(long = "at", value_name = "TIME", value_parser = TypedMoment::parse, help_heading = HEADING)]
    taken_until: Option<TypedMoment>,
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
    pub fn resolve(&self) -> Result<SnapshotFilter, CliError> {
        let since = self.taken_since.map(|period| bounds(period, "--since")).transpose()?.map(|(start, _)| start);
        let chosen_moment = self.taken_until.map(TypedMoment::resolve).transpose()?;
        if let (Some(since), Some(Moment::At(until))) = (since, chosen_moment)
            && since > until
        {
            let since = human::time(since);
            let until = human::time(until);
            return Err(CliError::usage(format!("--since ({since}) is later than --at ({until})")));
        }
        let sources = self.with_sources.iter().map(|path| paths::in_snapshot(path)).collect::<Result<_, _>>()?;
        Ok(SnapshotFilter { since, chosen_moment, job: self.of_job.clone(), tags: self.with_tags.clone(), sources })
    }
}

/// The names of the options that have made this filter.
pub(super) fn given_options(filter: &SnapshotFilter) -> String {
    let options = [
        ("--at", filter.moment() != Moment::Now),
        ("--since", filter.since.is_some()),
        ("--job", filter.job.is_some()),
        ("--tag", !filter.tags.is_empty()),
        ("--source", !filter.sources.is_empty()),
    ];
    let given: Vec<&str> = options.into_iter().filter(|(_, is_given)| *is_given).map(|(name, _)| name).collect();
    given.join(" and ")
}
