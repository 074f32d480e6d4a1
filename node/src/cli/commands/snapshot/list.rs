//! The `snapshot list` command.

use std::collections::{BTreeMap, BTreeSet};

use actors_client::snapshots::{ListedSnapshot, job_of, listed_job_names, read_job_names};
use control::{
    copies::RetainingCopy,
    snapshots::{DataState, JobNames},
};
use node_host::human;
use node_session::{
    command,
    error::{CliError, CommandExit},
    reader::{ReadArgs, ReaderSession},
    render::jobs::add_job_column,
    selection::purged,
    terminal::{json_help, output::CommandOutput},
};
use protocol::{
    record::Location,
    replicated::{Forgotten, Machine, SnapshotRecord},
    time::UnixMillis,
};
use repo::Snapshot;
use schemars::JsonSchema;
use serde::Serialize;

use super::describe::{RecordInfo, SnapshotInfo, abbreviate, forgotten_text, labels_text, paths_text};

/// The width of the tags in the table. `snapshot show` prints all of them.
const TAGS_CHARS_MAX: usize = 30;

/// List this machine's snapshots, oldest first.
///
/// The exit code is 3 if a snapshot cannot be read, or if some of its data is missing from the storage.
#[derive(Debug, clap::Args)]
#[command(after_long_help = help())]
#[command(mut_arg("with_sources", |arg| arg.visible_alias("path")))]
pub struct SnapshotListArgs {
    /// List the forgotten snapshots instead, and until when each can be undeleted.
    #[arg(long)]
    forgotten: bool,
    /// List only the newest N snapshots of each set of sources.
    #[arg(long, value_name = "N", conflicts_with = "forgotten", value_parser = clap::value_parser!(u32).range(1..))]
    latest: Option<u32>,
    #[command(flatten)]
    read: ReadArgs,
}

fn help() -> String {
    let help = json_help::with_keys::<SnapshotListReport>(
        "Examples:\n  nuthatch snapshot list\n  nuthatch snapshot list --tag daily --since 2w\n  nuthatch snapshot list --job db\n  nuthatch snapshot list --forgotten",
    );
    json_help::with_keys::<ForgottenReport>(&format!(
        "{help}

`taken_ms` is the time of the backup. It is earlier than `at_ms`, the time
of the commit, if the snapshot was imported.
`job` is main or the name of a job, and null if that name cannot be read.
`state` is the result of the orchestrators' check for missing data: stored
(not checked yet), present, or lacking (`lacks` chunks are missing).
`held` is true if retention keeps it because later snapshots lack its data.
`machines` lists clones that use this client's keys; `own` is false for their
snapshots. Only --from-storage shows interrupted commits (`decided` is false)
and fills `missing` (sequence numbers) and `damaged`.

With --forgotten, the keys are different:"
    ))
}

#[derive(Serialize, JsonSchema)]
struct SnapshotListReport {
    snapshots: Vec<SnapshotListItem>,
    missing: Vec<u64>,
    damaged: Vec<DamagedCommit>,
    machines: Vec<OtherMachine>,
}

#[derive(Serialize, JsonSchema)]
struct SnapshotListItem {
    #[serde(flatten)]
    info: SnapshotInfo,
    decided: bool,
    own: bool,
    held: bool,
    state: &'static str,
    lacks: u64,
}

#[derive(Serialize, JsonSchema)]
struct DamagedCommit {
    object: String,
    reason: String,
}

#[derive(Serialize, JsonSchema)]
struct OtherMachine {
    host: String,
    since_ms: u64,
    seen_ms: u64,
}

#[derive(Serialize, JsonSchema)]
struct ForgottenReport {
    snapshots: Vec<ForgottenItem>,
}

#[derive(Serialize, JsonSchema)]
struct ForgottenItem {
    #[serde(flatten)]
    record: RecordInfo,
    purged: bool,
    grace_ends_ms: Option<u64>,
}

/// Runs `snapshot list`.
pub async fn run(args: SnapshotListArgs, output: CommandOutput) -> Result<CommandExit, CliError> {
    let session = args.read.open(output).await?;
    let done = if args.forgotten {
        Box::pin(list_forgotten(&session, &args.read, output)).await
    } else {
        Box::pin(list(&session, &args.read, args.latest, output)).await
    };
    session.close(done).await
}

async fn list(
    session: &ReaderSession,
    args: &ReadArgs,
    latest: Option<u32>,
    output: CommandOutput,
) -> Result<CommandExit, CliError> {
    let mut listed = session.list(None).await?.to_vec();
    if let Some(latest) = latest {
        keep_newest(&mut listed, latest);
    }
    let item = |entry: &ListedSnapshot| SnapshotListItem {
        info: SnapshotInfo::new(&entry.record, entry.contents.as_ref()),
        decided: entry.is_committed,
        own: entry.is_own,
        held: entry.record.is_held(),
        state: entry.data_state.name(),
        lacks: entry.data_state.missing_chunks(),
    };
    let machine = |entry: Machine| OtherMachine { host: entry.host, since_ms: entry.since.0, seen_ms: entry.seen.0 };
    let damaged =
        |(object, error): (&str, &CliError)| DamagedCommit { object: object.into(), reason: error.message.clone() };
    let report = SnapshotListReport {
        snapshots: listed.iter().map(item).collect(),
        missing: session.gaps.missing(),
        damaged: session.gaps.damaged().map(damaged).collect(),
        machines: session.clones().await?.others.iter().cloned().map(machine).collect(),
    };
    output.result(report, || listing_text(&listed, args));

    let rescue = session.catalog.lock_reader().await?.rescue_options();
    Ok(note_damage(&listed, &rescue, output))
}

/// Keeps the last `count` snapshots of each series. Interrupted commits are listed last whatever their age, so they
/// are left out.
fn keep_newest(listed: &mut Vec<ListedSnapshot>, count: u32) {
    let mut seen = BTreeMap::new();
    listed.retain(|snapshot| snapshot.is_committed);
    listed.reverse();
    listed.retain(|snapshot| {
        let seen = seen.entry(snapshot.record.commit.series).or_insert(0_u32);
        *seen += 1;
        *seen <= count
    });
    listed.reverse();
}

fn listing_text(listed: &[ListedSnapshot], args: &ReadArgs) -> String {
    if listed.is_empty() && args.is_filtered() {
        return format!(
            "No snapshot matches the options. --source must be exactly a path that was backed up; {} shows the \
             snapshots that contain any other path.",
            command!("nuthatch versions PATH")
        );
    }
    if args.is_through_agent() {
        return local_user_text(listed);
    }
    if listed.is_empty() {
        return format!("There are no snapshots yet. Create one with {}.", command!("nuthatch snapshot create PATH"));
    }
    let table = table(listed);
    // Only orchestrators check for missing data, and a finding gets a note of its own.
    if args.is_from_storage() || listed.iter().any(|snapshot| snapshot.data_state.missing_chunks() > 0) {
        return table;
    }
    match listed.iter().filter(|snapshot| snapshot.data_state == DataState::Unchecked).count() as u64 {
        0 => format!("{table}\nAll snapshots have been checked, and no data is known to be missing."),
        1 => format!("{table}\n1 snapshot has not yet been checked for missing data."),
        count => format!("{table}\n{} snapshots have not yet been checked for missing data.", human::count(count)),
    }
}

fn table(listed: &[ListedSnapshot]) -> String {
    const TAGS_COLUMN: usize = 5;
    let mut rows = vec![["ID", "TIME", "FILES", "SIZE", "STORED", "TAGS", "PATHS"].map(String::from).to_vec()];
    rows.extend(listed.iter().map(row));

    let has_tags = rows[1..].iter().any(|row| !row[TAGS_COLUMN].is_empty());
    if !has_tags {
        for row in &mut rows {
            row.remove(TAGS_COLUMN);
        }
    }
    if has_other_hosts(listed) {
        rows[0].insert(TAGS_COLUMN, "HOST".into());
        for (row, snapshot) in rows[1..].iter_mut().zip(listed) {
            row.insert(TAGS_COLUMN, host(snapshot).unwrap_or_default());
        }
    }
    let shift = add_job_column(&mut rows, 2, &job_labels(listed));
    human::columns(&rows, &[2 + shift, 3 + shift, 4 + shift])
}

/// Whether the table needs a column for the host. Only imports bring the snapshots of other hosts to a client.
fn has_other_hosts(listed: &[ListedSnapshot]) -> bool {
    let hosts: BTreeSet<String> = listed.iter().filter_map(host).collect();
    hosts.len() > 1 && listed.iter().any(|snapshot| snapshot.record.original_time().is_some())
}

fn host(listed: &ListedSnapshot) -> Option<String> {
    let snapshot = listed.contents.as_ref().ok()?;
    Some(snapshot.manifest.host.clone())
}

/// The list of a user who sees only their own files, and so none of the machine's totals.
fn local_user_text(listed: &[ListedSnapshot]) -> String {
    if listed.is_empty() {
        return format!(
            "No snapshot has files of yours. {} shows which folders are backed up.",
            command!("nuthatch status")
        );
    }
    let mut rows = vec![["ID", "TIME", "PATHS"].map(String::from).to_vec()];
    for mut cells in listed.iter().map(row) {
        // Keep the id, the time and the paths.
        cells.drain(2..cells.len() - 1);
        rows.push(cells);
    }
    add_job_column(&mut rows, 2, &job_labels(listed));
    human::columns(&rows, &[])
}

fn job_labels(listed: &[ListedSnapshot]) -> Vec<String> {
    let names = listed_job_names(listed);
    listed.iter().map(|snapshot| names.label(&snapshot.record)).collect()
}

/// The tags of a snapshot, except for the one that names its job.
fn tags_text(snapshot: &Snapshot) -> String {
    let job_tag = job_of(snapshot).and_then(|job| job.tag());
    let mut tags = snapshot.manifest.tags.clone();
    tags.retain(|tag| Some(tag) != job_tag.as_ref());
    abbreviate(tags.into_iter(), ",", TAGS_CHARS_MAX)
}

fn row(listed: &ListedSnapshot) -> Vec<String> {
    let record = &listed.record;
    let (files, size, mut paths) = match &listed.contents {
        Err(_) => ("?".into(), "?".into(), "cannot be read".into()),
        Ok(Snapshot { manifest, .. }) => {
            let stats = &manifest.stats;
            let mut paths = paths_text(manifest);
            paths += &labels_text(&[
                (!record.commit.complete, "partial"),
                (record.original_time().is_some() && manifest.original.is_none(), "imported"),
                (manifest.original.is_some(), "rewritten"),
                (record.is_pinned(), "pinned"),
                (!listed.is_committed, "interrupted"),
                (actors_client::failed_dumps(&manifest.description).is_some(), "dump failed"),
                (stats.problems > 0, &human::counted(stats.problems, "error")),
            ]);
            (human::count(stats.files), human::bytes(stats.bytes_source), paths)
        }
    };
    paths += &labels_text(&[
        (record.is_held(), "held"),
        (record.is_after_loss(), "after an alarm"),
        (!listed.is_own, "by another machine"),
        (listed.data_state.missing_chunks() > 0, "data missing"),
    ]);
    let tags = listed.contents.as_ref().map(tags_text);
    let time = human::time(record.taken_at());
    let stored = human::bytes(record.commit.bytes_stored);
    vec![record.id.short(), time, files, size, stored, tags.unwrap_or_default(), paths]
}

/// Reports the snapshots that are unreadable or have missing data, and returns the exit code.
fn note_damage(listed: &[ListedSnapshot], rescue: &control::damage::Rescue, output: CommandOutput) -> CommandExit {
    let mut exit = CommandExit::Success;
    for ListedSnapshot { record, contents, .. } in listed {
        if let Err(error) = contents {
            output.note(&format!("{}: {}", record.id.short(), CliError::from(error.clone())));
            exit = CommandExit::FileErrors;
        }
    }
    let incomplete = listed.iter().filter(|snapshot| snapshot.data_state.missing_chunks() > 0).count();
    if incomplete > 0 {
        output.note(&format!(
            "{} cannot be restored completely, because some data is missing, damaged or archived. {rescue} Otherwise \
             back up again to upload the data that is still on this machine, which also repairs older snapshots. \
             {verify} lists the affected files.",
            human::counted(incomplete as u64, "snapshot"),
            verify = command!("nuthatch verify")
        ));
        exit = CommandExit::FileErrors;
    }
    exit
}

async fn list_forgotten(
    session: &ReaderSession,
    args: &ReadArgs,
    output: CommandOutput,
) -> Result<CommandExit, CliError> {
    let now = session.env().clock.now();
    let copies = session.catalog.lock_reader().await?.copies().await;
    let mut forgotten = session.catalog.lock_reader().await?.forgotten().await?;
    // The ledger remembers a purged snapshot for weeks, but only a copy's delay keeps one readable.
    forgotten.retain(|(_, details)| match details {
        Some(details) if details.purged.is_some() => retaining_copy(details, &copies, now).is_some(),
        _ => true,
    });

    let records = forgotten.iter().map(|(record, _)| record.clone()).collect();
    let records = session.narrow(records).await?;
    let matching: BTreeSet<_> = records.iter().map(|record| record.id).collect();
    forgotten.retain(|(record, _)| matching.contains(&record.id));

    let names = read_job_names(&mut **session.catalog.lock_reader().await?, &records).await;
    let snapshots = forgotten.iter().map(|(record, details)| forgotten_item(record, *details, &names)).collect();
    output.result(ForgottenReport { snapshots }, || {
        if forgotten.is_empty() {
            let scope = if args.is_filtered() { " that matches the options" } else { "" };
            return format!("No snapshot{scope} is forgotten.");
        }
        let mut rows = vec![["ID", "TIME", "STORED", "STATE"].map(String::from).to_vec()];
        for (record, details) in &forgotten {
            let state = forgotten_state(*details, &copies, now);
            let stored = human::bytes(record.commit.bytes_stored);
            rows.push(vec![record.id.short(), human::time(record.taken_at()), stored, state]);
        }
        let labels: Vec<String> = records.iter().map(|record| names.label(record)).collect();
        let shift = add_job_column(&mut rows, 2, &labels);
        human::columns(&rows, &[2 + shift])
    });
    Ok(CommandExit::Success)
}

/// The copy whose delay keeps the data of a purged snapshot for the longest time.
fn retaining_copy(details: &Forgotten, copies: &[Location], now: UnixMillis) -> Option<RetainingCopy> {
    // A snapshot that is only forgotten is still in the primary.
    details.purged?;
    let retaining = copies.iter().filter_map(|copy| RetainingCopy::of(copy, details.at, now));
    retaining.filter(|copy| now < copy.until).max_by_key(|copy| copy.until)
}

fn forgotten_item(record: &SnapshotRecord, details: Option<Forgotten>, names: &JobNames) -> ForgottenItem {
    let unpurged = details.filter(|details| details.purged.is_none());
    ForgottenItem {
        record: RecordInfo::new(record, names),
        purged: unpurged.is_none(),
        grace_ends_ms: unpurged.map(|details| details.grace_ends().0),
    }
}

fn forgotten_state(details: Option<Forgotten>, copies: &[Location], now: UnixMillis) -> String {
    let Some(details) = details else { return "purged; its data may be gone".into() };
    let mut state = forgotten_text(&details);
    if let Some(copy) = retaining_copy(&details, copies, now) {
        state += &format!("; if it was copied, {}", purged::retention_text(&copy, now));
    }
    state
}
