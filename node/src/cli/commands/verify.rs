//! The `verify` command.

use std::sync::Arc;

use actors_client::JobLimits;
use control::{
    damage::Rescue,
    snapshots::{NoMatch, SnapshotRef, partition_current},
};
use node_host::{human, text::safe_path};
use node_session::{
    error::{CliError, Exit},
    reader::{ReadArgs, ReaderSession},
    render::job_result::{JobFailure, stopped},
    terminal::{
        json_help,
        output::Output,
        progress::{Shown, follow},
    },
};
use protocol::replicated::SnapshotRecord;
use repo::{CancellationToken, Cost, Damage, Progress, ReadData, VerifyReport};
use schemars::JsonSchema;
use serde::Serialize;

/// The number of damaged objects that are printed as text.
const DAMAGES_PRINTED_MAX: usize = 20;
/// The number of sampled packs that are printed as text.
const PACKS_PRINTED_MAX: usize = 20;

/// Check that snapshots can be restored.
///
/// By default, only the structure is checked: commits, trees, indexes, the header and table of contents of every pack,
/// and the location of every chunk. --read-data also downloads and decrypts every chunk. --sample limits that to a
/// random set of packs, which differs each time, so that regular checks eventually cover them all.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<Report>("\
Examples:
  nuthatch verify
  nuthatch verify latest --read-data
  nuthatch verify --read-data --sample 5%

If damage is found, the exit code is 1 and `ok` is false. In JSON, `cost` says
what a damaged object makes unrestorable: nothing, files or snapshot."))]
pub struct Args {
    /// The snapshot: an id prefix, `latest` or `latest~N`. Default: all snapshots that match the options.
    #[arg(value_name = "SNAPSHOT")]
    snapshot: Option<SnapshotRef>,
    /// Also download and decrypt all data.
    #[arg(long)]
    read_data: bool,
    /// Read only this fraction of the packs, chosen at random, such as `5%` or `1/20`.
    #[arg(long, value_name = "PART", value_parser = fraction, requires = "read_data")]
    sample: Option<f64>,
    #[command(flatten)]
    read: ReadArgs,
}

impl Args {
    fn data_to_read(&self) -> ReadData {
        match self.sample {
            _ if !self.read_data => ReadData::Nothing,
            Some(fraction) if fraction < 1.0 => ReadData::Sample(fraction),
            _ => ReadData::All,
        }
    }
}

/// Parses `5%` or `1/20` into a number above 0 and at most 1.
fn fraction(text: &str) -> Result<f64, String> {
    let fraction = match (text.strip_suffix('%'), text.split_once('/')) {
        (Some(percent), _) => percent.trim().parse::<f64>().ok().map(|percent| percent / 100.0),
        (None, Some((part, whole))) => match (part.trim().parse::<u32>(), whole.trim().parse::<u32>()) {
            (Ok(part), Ok(whole)) if whole > 0 => Some(f64::from(part) / f64::from(whole)),
            _ => None,
        },
        (None, None) => None,
    };
    fraction
        .filter(|fraction| *fraction > 0.0 && *fraction <= 1.0)
        .ok_or_else(|| format!("{text:?} is not a fraction such as 5% or 1/20, above 0% and at most 100%"))
}

#[derive(Serialize, JsonSchema)]
struct Report {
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
    failure: Option<JobFailure>,
}

#[derive(Serialize, JsonSchema)]
struct DamagedObject {
    object: String,
    reason: String,
    cost: &'static str,
    files: Vec<String>,
}

impl Report {
    fn new(found: &VerifyReport, seconds: f64, missing: Vec<u64>, unopened: Option<&str>) -> Self {
        let damaged = (!found.is_sound()).then(|| JobFailure::new("corrupt", verdict(found)));
        Self {
            snapshots: found.snapshots,
            trees: found.trees,
            entries: found.entries,
            chunks: found.chunks,
            packs: found.packs,
            packs_read: found.packs_read,
            pack_list: found.packs_read_named.clone(),
            bytes_read: found.bytes_read,
            seconds,
            damages: found.damages_count,
            damage_list: found.damages.iter().map(DamagedObject::new).collect(),
            missing,
            failure: damaged.or_else(|| unopened.map(|text| JobFailure::new("invalid", text))),
        }
    }
}

impl DamagedObject {
    fn new(damage: &Damage) -> Self {
        let cost = match damage.cost {
            Cost::Nothing => "nothing",
            Cost::Files => "files",
            Cost::Snapshot => "snapshot",
        };
        Self { object: damage.object.clone(), reason: damage.reason.clone(), cost, files: damage.files.clone() }
    }
}

/// Runs `verify`.
pub async fn run(args: Args, output: Output) -> Result<Exit, CliError> {
    if args.read.is_through_agent() {
        return Err(node_session::local::needs_keys());
    }
    let session = args.read.open_to_verify(output).await?;
    let done = Box::pin(verify(&session, &args, output)).await;
    session.close(done).await
}

async fn verify(session: &ReaderSession, args: &Args, output: Output) -> Result<Exit, CliError> {
    let (snapshots, skipped) = match &args.snapshot {
        Some(snapshot) => (vec![session.resolve(&snapshot.clone().into(), &[]).await?], Vec::new()),
        None => partition_current(session.records().await?),
    };
    let is_filtered = !session.catalog.filter().is_empty();
    if is_filtered && snapshots.is_empty() {
        return Err(NoMatch::FilteredOut.into());
    }

    let mut reader = session.catalog.reader().await?;
    let clock = session.env().clock.clone();
    let progress = Arc::new(Progress::default());
    let cancel = CancellationToken::new();
    let started = clock.monotonic();
    let shown = Shown { verb: "verifying", moved: "fetched", bytes_total: None };
    let job = reader.verify(&snapshots, args.data_to_read(), JobLimits::default(), progress.clone(), cancel.clone());
    let done = follow(output, clock.clone(), shown, &progress, &cancel, Box::pin(job)).await?;
    let mut found = done.map_err(stopped("verification", "Nothing was changed. You can run it again at any time."))?;
    let mut unopened = None;
    if args.snapshot.is_none() && !is_filtered {
        session.gaps.lost().for_each(|damage| found.add(damage));
        unopened = unopened_text(session.gaps.needing_newer_keys());
    }
    let seconds = (clock.monotonic() - started).as_secs_f64();
    let report = Report::new(&found, seconds, session.gaps.missing(), unopened.as_deref());
    let exit = if report.failure.is_some() { Exit::Failed } else { Exit::Success };
    output.result(report, || text(&found, args.read_data, seconds));
    if args.sample.is_some() {
        note_sample(&found, output);
    }
    if let Some(unopened) = unopened {
        output.note(&unopened);
    }
    note_findings(&found, &skipped, &reader.rescue(), output);
    Ok(exit)
}

fn unopened_text(count: u64) -> Option<String> {
    (count > 0)
        .then(|| format!("Not checked: {} that these keys cannot open.", human::counted(count, "newer snapshot")))
}

fn note_sample(found: &VerifyReport, output: Output) {
    found.packs_read_named.iter().take(PACKS_PRINTED_MAX).for_each(|pack| output.note(&format!("read {pack}")));
    let more = found.packs_read.saturating_sub(PACKS_PRINTED_MAX as u64);
    if more > 0 {
        output.note(&format!("and {}; --json lists up to 1,000", human::counted(more, "more pack")));
    }
}

fn note_findings(found: &VerifyReport, skipped: &[SnapshotRecord], rescue: &Rescue, output: Output) {
    for damage in found.damages.iter().take(DAMAGES_PRINTED_MAX) {
        output.note(&format!("{}: {}", damage.object, damage.reason));
        damage.files.iter().for_each(|file| output.note(&format!("  needed by {}", safe_path(file))));
    }
    if let Some(newest) = skipped.last() {
        output.note(&format!(
            "Not checked: {} from before this machine separated, or in another storage. To check the newest, run \
             `nuthatch verify {}`.",
            human::counted(skipped.len() as u64, "snapshot"),
            newest.id.short()
        ));
    }
    let Some(worst) = found.damages.iter().map(|damage| damage.cost).max() else { return };
    let (effect, last_resort) = match worst {
        Cost::Snapshot => (
            "A snapshot whose commit is damaged cannot be restored from this location. Other snapshots are not \
             affected.",
            "restore from another snapshot, and back up again",
        ),
        Cost::Files => (
            "The files listed above cannot be restored completely from this location. Keep the originals.",
            "back up again, which uploads the damaged data again",
        ),
        Cost::Nothing => {
            ("All checked files can still be restored. Find out what is damaging the storage.", "back up again")
        }
    };
    output.note(&format!("\n{effect}\n{rescue}\nIf the damage remains, {last_resort}."));
}

fn verdict(found: &VerifyReport) -> String {
    match found.damages_count {
        0 => "No damage found".into(),
        count => format!("{} found", human::counted(count, "damaged or missing object")),
    }
}

fn text(found: &VerifyReport, read_data: bool, seconds: f64) -> String {
    let read = if read_data {
        format!(
            "; {} read and decrypted from {}",
            human::bytes(found.bytes_read),
            human::counted(found.packs_read, "pack")
        )
    } else {
        String::new()
    };
    format!(
        "{} in {} ({}, {} in {}{read}) in {}",
        verdict(found),
        human::counted(found.snapshots, "snapshot"),
        human::counted(found.entries, "item"),
        human::counted(found.chunks, "chunk"),
        human::counted(found.packs, "pack"),
        human::seconds(seconds),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sample_is_a_percentage_or_a_fraction() {
        assert_eq!(
            ["5%", "0.5%", "1/20", "100%", "3/3"].map(|text| fraction(text).unwrap()),
            [0.05, 0.005, 0.05, 1.0, 1.0]
        );
        for wrong in ["5", "0%", "101%", "1/0", "2/1", "-5%", "x/y", "", "%", "NaN%", "inf%"] {
            fraction(wrong).unwrap_err();
        }
    }
}
