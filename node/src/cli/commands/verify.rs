//! The `verify` command.

use std::sync::Arc;

use actors_client::SnapshotReader;
use control::{
    damage::Rescue,
    snapshots::{SnapshotRef, partition_current},
};
use env::Clock;
use node_host::{human, text::safe_path};
use node_session::{
    command,
    error::{CliError, CommandExit, ErrorCode},
    options::download::DownloadArgs,
    reader::{ReadArgs, ReaderSession},
    render::run_result::{RunFailureJson, stopped_error},
    selection::no_match_error,
    storage::recovery::is_built_in,
    terminal::{
        json_help,
        output::CommandOutput,
        progress::{ProgressLabel, run_cancellable},
    },
};
use protocol::{record::Storage, replicated::SnapshotRecord};
use repo::{CancellationToken, DamageImpact, ReadData, ReportedDamage, RunProgress, VerifyReport};
use schemars::JsonSchema;
use serde::Serialize;

/// The number of damaged objects that are printed as text.
const DAMAGES_PRINTED_MAX: usize = 20;
/// The data that is read from a bucket by default. It takes seconds, and costs a few cents at most.
const SAMPLE_BYTES: u64 = 256_000_000;

/// Check that snapshots can be restored.
///
/// It checks the structure: commits, trees, indexes, the header and table of contents of every pack, and the location
/// of every chunk. It also reads and decrypts data: all of it from a directory or the built-in storage, and a random
/// sample of about 256 MB from a bucket, where downloads cost money. The last line says how much was read.
///
/// On a machine without an agent, a verification of all snapshots counts as its passed check.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<VerifyCommandReport>("\
Examples:
  nuthatch verify
  nuthatch verify latest --read-data
  nuthatch verify --sample 5%
  nuthatch verify --no-read-data

If damage is found, the exit code is 1 and `ok` is false. In JSON, `cost` says
what a damaged object makes unrestorable: nothing, files or snapshot."))]
pub struct VerifyCommandArgs {
    /// The snapshot: an id prefix, `latest` or `latest~N`. Default: all snapshots that match the options.
    #[arg(value_name = "SNAPSHOT")]
    snapshot: Option<SnapshotRef>,
    /// Download and decrypt all data, also from a bucket.
    #[arg(long)]
    read_data: bool,
    /// Check only the structure, which is quick, but does not find damaged file contents.
    #[arg(long, conflicts_with_all = ["read_data", "sample"])]
    no_read_data: bool,
    /// Read this fraction of the packs, such as `5%` or `1/20`. They are chosen anew each time.
    #[arg(long, value_name = "PART", value_parser = parse_fraction)]
    sample: Option<f64>,
    #[command(flatten)]
    download: DownloadArgs,
    #[command(flatten)]
    read: ReadArgs,
}

impl VerifyCommandArgs {
    fn data_to_read(&self, storage: Option<&Storage>) -> ReadData {
        let is_on_disk = |storage: &Storage| is_built_in(storage) || storage.endpoint.starts_with("file://");
        match self.sample {
            _ if self.no_read_data => ReadData::Nothing,
            Some(fraction) if fraction < 1.0 => ReadData::Sample(fraction),
            None if !self.read_data && !storage.is_some_and(is_on_disk) => ReadData::Bounded(SAMPLE_BYTES),
            _ => ReadData::All,
        }
    }
}

/// Parses `5%` or `1/20` into a number above 0 and at most 1.
fn parse_fraction(text: &str) -> Result<f64, String> {
    match percentage_or_ratio(text) {
        Some(fraction) if fraction > 0.0 && fraction <= 1.0 => Ok(fraction),
        _ => Err(format!("{text:?} is not a fraction such as 5% or 1/20, above 0% and at most 100%")),
    }
}

fn percentage_or_ratio(text: &str) -> Option<f64> {
    if let Some(percent) = text.strip_suffix('%') {
        let percent: f64 = percent.trim().parse().ok()?;
        return Some(percent / 100.0);
    }
    let (part, whole) = text.split_once('/')?;
    let part: u32 = part.trim().parse().ok()?;
    let whole: u32 = whole.trim().parse().ok()?;
    (whole > 0).then(|| f64::from(part) / f64::from(whole))
}

#[derive(Serialize, JsonSchema)]
struct VerifyCommandReport {
    snapshots: u64,
    trees: u64,
    entries: u64,
    chunks: u64,
    packs: u64,
    packs_read: u64,
    pack_list: Vec<String>,
    bytes_read: u64,
    seconds: f64,
    damages: u64,
    damage_list: Vec<DamagedObject>,
    missing: Vec<u64>,
    #[serde(flatten)]
    failure: Option<RunFailureJson>,
}

#[derive(Serialize, JsonSchema)]
struct DamagedObject {
    object: String,
    reason: String,
    cost: &'static str,
    files: Vec<String>,
}

impl VerifyCommandReport {
    fn new(findings: &VerifyReport, seconds: f64, missing: Vec<u64>, unopened: Option<&str>) -> Self {
        let failure = if findings.is_intact() {
            unopened.map(|text| RunFailureJson::new(ErrorCode::Invalid, text))
        } else {
            Some(RunFailureJson::new(ErrorCode::Corrupt, verdict_text(findings)))
        };
        Self {
            snapshots: findings.snapshots,
            trees: findings.trees,
            entries: findings.entries,
            chunks: findings.chunks,
            packs: findings.packs,
            packs_read: findings.packs_read,
            pack_list: findings.packs_read_named.clone(),
            bytes_read: findings.bytes_read,
            seconds,
            damages: findings.damages_count,
            damage_list: findings.damages.iter().map(DamagedObject::new).collect(),
            missing,
            failure,
        }
    }
}

impl DamagedObject {
    fn new(damage: &ReportedDamage) -> Self {
        let cost = match damage.impact {
            DamageImpact::Nothing => "nothing",
            DamageImpact::Files => "files",
            DamageImpact::Snapshot => "snapshot",
        };
        Self { object: damage.object.clone(), reason: damage.reason.clone(), cost, files: damage.files.clone() }
    }
}

/// Runs `verify`.
pub async fn run(args: VerifyCommandArgs, output: CommandOutput) -> Result<CommandExit, CliError> {
    if args.read.is_through_agent() {
        return Err(node_session::local::needs_keys_error());
    }
    let session = args.read.open_to_verify(output).await?;
    let done = Box::pin(verify(&session, &args, output)).await;
    session.close(done).await
}

async fn verify(
    session: &ReaderSession,
    args: &VerifyCommandArgs,
    output: CommandOutput,
) -> Result<CommandExit, CliError> {
    let (snapshots, skipped) = select_snapshots(session, args).await?;
    let mut reader = session.catalog.lock_reader().await?;
    let clock = session.env().clock.clone();
    let started = clock.monotonic();
    let mut findings = run_verification(&mut **reader, &snapshots, args, clock.clone(), output).await?;

    // A snapshot that is missing or cannot be opened matches no option, so it counts only in a check of all.
    let checks_all = args.snapshot.is_none() && session.catalog.filter().is_empty();
    let mut unopened = None;
    if checks_all {
        for damage in session.gaps.as_damage() {
            findings.add(damage);
        }
        unopened = unopened_text(session.gaps.needing_newer_keys());
    }

    let seconds = (clock.monotonic() - started).as_secs_f64();
    let report = VerifyCommandReport::new(&findings, seconds, session.gaps.missing(), unopened.as_deref());
    let exit = if report.failure.is_some() { CommandExit::Failed } else { CommandExit::Success };
    if checks_all
        && exit == CommandExit::Success
        && let Some(newest) = snapshots.last()
        && let Err(failure) = reader.record_verification(newest.repository, &findings).await
    {
        tracing::warn!(%failure, "the passed check could not be reported to the orchestrators");
    }
    output.result(report, || summary_text(&findings, !args.no_read_data, seconds));
    if let Some(unopened) = unopened {
        output.note(&unopened);
    }
    note_damaged_objects(&findings, output);
    note_skipped(&skipped, output);
    note_next_steps(&findings, &reader.rescue_options(), output);
    Ok(exit)
}

/// The snapshots to check, and those that are skipped because they are of a former identity or storage.
async fn select_snapshots(
    session: &ReaderSession,
    args: &VerifyCommandArgs,
) -> Result<(Vec<SnapshotRecord>, Vec<SnapshotRecord>), CliError> {
    if let Some(reference) = &args.snapshot {
        let state = session.resolve_state(&reference.clone().into(), &[]).await?;
        let first = state.snapshot().clone();
        let records = state.layers.into_iter().map(|layer| layer.record);
        return Ok(records.partition(|record| (record.client, record.repository) == (first.client, first.repository)));
    }
    let (current, skipped) = partition_current(session.records().await?);
    let filter = session.catalog.filter();
    if !filter.is_empty() && current.is_empty() {
        return Err(no_match_error(filter));
    }
    Ok((current, skipped))
}

/// Checks the snapshots, and shows the progress.
async fn run_verification(
    reader: &mut dyn SnapshotReader,
    snapshots: &[SnapshotRecord],
    args: &VerifyCommandArgs,
    clock: Arc<dyn Clock>,
    output: CommandOutput,
) -> Result<VerifyReport, CliError> {
    let progress = Arc::new(RunProgress::default());
    let cancel = CancellationToken::new();
    let shown = ProgressLabel { verb: "verifying", transfer_verb: "fetched", bytes_total: None };
    if let Some(snapshot) = snapshots.last() {
        // This only finds the storage. The verification reports a failure.
        _ = reader.context_to_read(snapshot).await;
    }
    let read_data = args.data_to_read(reader.last_storage().as_ref());
    let verification = reader.verify(snapshots, read_data, args.download.limits(), progress.clone(), cancel.clone());
    let done = run_cancellable(output, clock, shown, &progress, &cancel, Box::pin(verification)).await?;
    done.map_err(stopped_error("verification", "Nothing was changed. You can run it again at any time."))
}

fn unopened_text(count: u64) -> Option<String> {
    (count > 0)
        .then(|| format!("Not checked: {} that these keys cannot open.", human::counted(count, "newer snapshot")))
}

fn note_damaged_objects(findings: &VerifyReport, output: CommandOutput) {
    for damage in findings.damages.iter().take(DAMAGES_PRINTED_MAX) {
        output.note(&format!("{}: {}", damage.object, damage.reason));
        for file in &damage.files {
            output.note(&format!("  needed by {}", safe_path(file)));
        }
    }
}

fn note_skipped(skipped: &[SnapshotRecord], output: CommandOutput) {
    if let Some(newest) = skipped.last() {
        output.note(&format!(
            "Not checked: {} from before this machine separated, or in another storage. To check the newest, run \
             {verify}.",
            human::counted(skipped.len() as u64, "snapshot"),
            verify = command!("nuthatch verify {}", newest.id.short())
        ));
    }
}

/// Says what the worst damage means, and how to repair it.
fn note_next_steps(findings: &VerifyReport, rescue: &Rescue, output: CommandOutput) {
    let Some(worst) = findings.damages.iter().map(|damage| damage.impact).max() else { return };
    let (effect, last_resort) = match worst {
        DamageImpact::Snapshot => (
            "A snapshot whose commit is damaged cannot be restored from this location. Other snapshots are not \
             affected.",
            "restore from another snapshot, and back up again",
        ),
        DamageImpact::Files => (
            "The files listed above cannot be restored completely from this location. Keep the originals.",
            "back up again, which uploads the damaged data again",
        ),
        DamageImpact::Nothing => {
            ("All checked files can still be restored. Find out what is damaging the storage.", "back up again")
        }
    };
    output.note(&format!("\n{effect}\n{rescue}\nIf the damage remains, {last_resort}."));
}

fn verdict_text(findings: &VerifyReport) -> String {
    match findings.damages_count {
        0 => "No damage found".into(),
        count => format!("{} found", human::counted(count, "damaged or missing object")),
    }
}

fn summary_text(findings: &VerifyReport, read_data: bool, seconds: f64) -> String {
    // Small files are stored inline, and `bytes_read` counts only chunks.
    let is_all_inline = findings.entries > 0 && findings.chunks == 0 && findings.is_intact();
    let read = if read_data && is_all_inline {
        "; the files are stored inside their directories, and were read and decrypted with them".to_owned()
    } else if read_data {
        let whole = if findings.bytes_read < findings.bytes {
            format!(" of {}", human::bytes(findings.bytes))
        } else {
            String::new()
        };
        let packs = human::counted(findings.packs_read, "pack");
        format!("; {}{whole} read and decrypted from {packs}", human::bytes(findings.bytes_read))
    } else {
        "; no file contents were read".into()
    };
    format!(
        "{} in {} ({}, {} in {}{read}) in {}",
        verdict_text(findings),
        human::counted(findings.snapshots, "snapshot"),
        human::counted(findings.entries, "item"),
        human::counted(findings.chunks, "chunk"),
        human::counted(findings.packs, "pack"),
        human::seconds(seconds),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn summary_does_not_call_inline_files_unread() {
        let inline = VerifyReport { snapshots: 1, entries: 5, packs: 1, ..VerifyReport::default() };
        let text = summary_text(&inline, true, 1.0);
        assert!(text.contains("were read and decrypted") && !text.contains("0 B"), "{text}");

        // A damaged directory hides the chunks of its files.
        let damaged = VerifyReport { damages_count: 1, ..inline };
        assert!(summary_text(&damaged, true, 1.0).contains("0 B read"));
    }

    #[test]
    fn sample_is_a_percentage_or_a_fraction() {
        assert_eq!(
            ["5%", "0.5%", "1/20", "100%", "3/3"].map(|text| parse_fraction(text).unwrap()),
            [0.05, 0.005, 0.05, 1.0, 1.0]
        );
        for wrong in ["5", "0%", "101%", "1/0", "2/1", "-5%", "x/y", "", "%", "NaN%", "inf%"] {
            parse_fraction(wrong).unwrap_err();
        }
    }

    #[test]
    fn damage_and_snapshots_that_cannot_be_opened_each_fail_a_check() {
        for (damages_count, unopened_count, has_failed) in [(0, 0, false), (1, 0, true), (0, 1, true)] {
            let findings = VerifyReport { damages_count, ..VerifyReport::default() };
            let report = VerifyCommandReport::new(&findings, 1.0, Vec::new(), unopened_text(unopened_count).as_deref());
            assert_eq!(report.failure.is_some(), has_failed, "{damages_count}, {unopened_count}");
        }
    }
}
