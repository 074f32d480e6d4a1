//! Command-line parsing of snapshot addresses, and the wording for the outcome of `actors_client::snapshots::select`.

mod filter;
pub mod moment;
pub mod purged;
mod reporter;
mod wording;

use std::collections::BTreeSet;

use actors_client::{
    SnapshotReader,
    snapshots::{SelectError, jobs_instead_of},
};
use clap::builder::{OsStringValueParser, TypedValueParser};
use control::snapshots::{NoMatch, STRICT_PREFIX_DIGITS_MIN, SnapshotAddress, SnapshotFilter};
use node_host::{human, text::safe_path};
use protocol::{ids::SnapshotId, job::JobName, path::PathBuf, time::UnixMillis};
use repo::{RepoError, RepoErrorKind};

use self::filter::given_options;
pub use self::{
    filter::FilterArgs,
    reporter::{CautionReporter, NextStep},
    wording::{CautionLevel, CautionWording},
};
use crate::{command, error::CliError, options::paths};

/// The parser of a `SNAPSHOT[:PATH]` argument. The path need not be UTF-8, and is absolute in the result.
pub fn address_parser() -> impl TypedValueParser<Value = SnapshotAddress> {
    OsStringValueParser::new().try_map(|text| {
        // The drives A to F would otherwise be taken for the first digit of an id.
        if matches!(text.as_encoded_bytes(), [_, b':', b'\\', ..]) {
            return Err("name the snapshot before the path, as in latest:PATH".to_owned());
        }
        let mut address = SnapshotAddress::parse(paths::with_home(text));
        address.path = address.path.map(paths::in_address).transpose().map_err(|error| error.message)?;
        Ok(address)
    })
}

/// The absolute path of a command that takes both `SNAPSHOT:PATH` and `SNAPSHOT PATH`.
pub fn either_path(address: &SnapshotAddress, separate: Option<PathBuf>) -> Result<Option<PathBuf>, CliError> {
    match (&address.path, separate) {
        (Some(_), Some(_)) => {
            Err(CliError::usage("two paths were given").hint("Write either SNAPSHOT:PATH or SNAPSHOT PATH."))
        }
        (None, Some(separate)) => paths::in_address(separate).map(Some),
        (path, None) => Ok(path.clone()),
    }
}

/// The error of a selection, with the advice that depends on the reader and the filter.
pub async fn explain(error: SelectError, reader: &mut dyn SnapshotReader, filter: &SnapshotFilter) -> CliError {
    match error {
        SelectError::NoMatch(NoMatch::Purged { id, at }) => purged::read_error(reader, id, at).await,
        SelectError::NoMatch(NoMatch::PathNotFound(path)) if !filter.is_empty() => CliError::not_found(format!(
            "{} is not in any complete snapshot that matches the options",
            safe_path(&path)
        ))
        .hint(format!("{} shows the snapshots that contain a path.", command!("nuthatch versions PATH"))),
        SelectError::NoMatch(NoMatch::FilteredOut) if !filter.is_empty() => no_match_error(filter),
        error => error.into(),
    }
}

/// The error for a filter that no snapshot matches. It names the options that were given.
pub fn no_match_error(filter: &SnapshotFilter) -> CliError {
    filtered_out(&given_options(filter))
}

/// The error for `options` that no snapshot matches.
fn filtered_out(options: &str) -> CliError {
    CliError::not_found(format!("no complete snapshot matches {options}")).hint(format!(
        "{} shows the time, job, tags and source paths of each snapshot.",
        command!("nuthatch snapshot list")
    ))
}

/// Refuses a job that has no snapshot, so that a typing error does not look like a lack of backups.
pub async fn require_job(reader: &mut dyn SnapshotReader, job: Option<&JobName>) -> Result<(), CliError> {
    let Some(job) = job else { return Ok(()) };
    match jobs_instead_of(reader, job).await? {
        Some(existing) => Err(unknown_job(job, &existing, "")),
        None => Ok(()),
    }
}

/// The error for a job without snapshots. `existing` are the jobs that have some, and `note` may explain them.
pub fn unknown_job(job: &JobName, existing: &BTreeSet<String>, note: &str) -> CliError {
    let existing: Vec<&str> = existing.iter().map(String::as_str).collect();
    let hint = if existing.is_empty() {
        "No other job has a snapshot either.".to_owned()
    } else {
        format!("These jobs have snapshots: {}. {note}", existing.join(", "))
    };
    CliError::not_found(format!("no snapshot belongs to the job {job}")).hint(hint.trim_end())
}

/// The error for a `latest~N` that goes back further than the `available` snapshots. `older` is an earlier snapshot
/// that `latest~N` does not count.
fn too_few_snapshots(available: usize, older: Option<(SnapshotId, UnixMillis)>) -> CliError {
    let error = CliError::not_found(match available {
        0 | 1 => "there is only one matching snapshot, and it is `latest`".to_owned(),
        _ => format!("there are only {available} matching snapshots, and the oldest is latest~{}", available - 1),
    });
    let Some((id, at)) = older else { return error };
    error.hint(format!(
        "latest~N counts only the snapshots in the series of `latest`, and with a path only those that have it. The \
         snapshot before them is {} from {}. To use it, give its id.",
        id.short(),
        human::time(at)
    ))
}

impl From<SelectError> for CliError {
    fn from(error: SelectError) -> Self {
        match error {
            SelectError::NoMatch(reason) => reason.into(),
            SelectError::Access(error) => error.into(),
            SelectError::Search(error) => unreadable_snapshot(error),
        }
    }
}

/// Adds the advice to try another snapshot if this one is damaged or missing.
pub fn unreadable_snapshot(error: RepoError) -> CliError {
    if !matches!(error.kind, RepoErrorKind::NotFound | RepoErrorKind::Corrupt) {
        return error.into();
    }
    CliError::from(error).hint(format!(
        "Check that the storage's disk is mounted and is not an older copy. {} Older snapshots may be intact: find one \
         with {snapshot_list}, and restore it by its id.",
        control::damage::Rescue::AnyCopy,
        snapshot_list = command!("nuthatch snapshot list")
    ))
}

impl From<NoMatch> for CliError {
    fn from(reason: NoMatch) -> Self {
        match reason {
            NoMatch::NoSnapshots => Self::not_found("this machine has no snapshot yet").hint(format!(
                "Create one with {snapshot_create}. If the machine was enrolled before, pass its old data directory \
                 with --data-dir, or its old recovery kit with --kit-file and --orchestrator. If it had snapshots, \
                 look in {snapshot_list}.",
                snapshot_create = command!("nuthatch snapshot create PATH"),
                snapshot_list = command!("nuthatch snapshot list --forgotten")
            )),
            NoMatch::OnlyPartial { newest } => {
                Self::not_found("this machine has no complete snapshot yet").hint(format!(
                    "Run the backup again to resume it, or read the newest partial snapshot by its id, {}.",
                    newest.short()
                ))
            }
            NoMatch::OnlyOfClones { newest } => Self::not_found("this machine has no snapshot of its own yet").hint(
                format!("Another machine with the same keys made snapshot {}. To use it, give its id.", newest.short()),
            ),
            NoMatch::OutdatedKeys { count, obstacle, readable } => {
                let mut hint = format!("{}, or give the id of an older snapshot.", wording::way_around(&obstacle));
                if let Some((id, at)) = readable {
                    hint += &format!(" The newest that this kit opens is {} from {}.", id.short(), human::time(at));
                }
                Self::invalid(format!("`latest` cannot be used: {}", wording::obstacle_text(count, &obstacle)))
                    .hint(hint)
            }
            NoMatch::FilteredOut => filtered_out("the options"),
            NoMatch::TooFewSnapshots { available, older } => too_few_snapshots(available, older),
            NoMatch::PathNotFound(path) => {
                Self::not_found(format!("{} is not in any complete snapshot", safe_path(&path))).hint(format!(
                    "{snapshot_list} shows the paths that were backed up, and {find} searches them.",
                    snapshot_list = command!("nuthatch snapshot list"),
                    find = command!("nuthatch find NAME")
                ))
            }
            NoMatch::PathApart(path) => {
                Self::not_found(format!("no complete snapshot has {} together with the other paths", safe_path(&path)))
                    .hint("Run the command once for each path.")
            }
            NoMatch::BehindLink { path, real, snapshot } => Self::not_found(format!(
                "{} is behind a symbolic link, and snapshot {} has it as {}",
                safe_path(&path),
                snapshot.short(),
                safe_path(&real)
            ))
            .hint(format!(
                "Repeat the command with latest:{}. For the link itself, or a version from before it was made, give \
                 a snapshot's id.",
                node_host::text::path_word(&real)
            )),
            NoMatch::UnknownId(prefix) => unknown_id(&prefix),
            NoMatch::AmbiguousId(prefix) => {
                Self::invalid(format!("more than one snapshot starts with {prefix}: give more digits"))
            }
            NoMatch::InvalidId(text) => Self::usage(format!(
                "{text:?} is not a snapshot id: give its first {STRICT_PREFIX_DIGITS_MIN} digits or more"
            )),
            NoMatch::Forgotten { id, client } => {
                Self::not_found(format!("snapshot {} is forgotten", id.short())).hint(format!(
                    "An admin can bring it back: {}",
                    command!("nuthatch snapshot undelete --client {} {}", client.short(), id.short()).line()
                ))
            }
            NoMatch::Purged { id, at } => {
                Self::not_found(format!("snapshot {} was forgotten, and purged at {}", id.short(), human::time(at)))
            }
        }
    }
}

fn unknown_id(prefix: &str) -> CliError {
    let error = CliError::not_found(format!("this machine has no snapshot {prefix:?}"));
    if prefix.contains(':') {
        error.hint("This command does not take SNAPSHOT:PATH. Give the path as a separate argument.")
    } else if prefix.starts_with('/') {
        error.hint("Name the snapshot before the path. `latest` selects the newest.")
    } else {
        error.hint(format!(
            "{} shows all snapshots, and `latest` selects the newest. A copy of the storage, such as a disk, lacks the \
             snapshots made since its last round. The id of a snapshot that was purged over 15 days ago may no longer \
             be known.",
            command!("nuthatch snapshot list")
        ))
    }
}
