//! Verifying.

use std::sync::Arc;

use actors::client::Means;
use repo::{CancellationToken, Cost, Progress, VerifyReport};
use serde_json::{Value, json};

use super::{args::Verify, reader::ReaderSession, snapshot::stopped};
use crate::{
    error::{CliError, Exit},
    terminal::{
        human,
        output::Output,
        progress::{Shown, follow},
        text::safe_path,
    },
};

/// Damages that are printed; the JSON has all that were named.
const DAMAGES_PRINTED_MAX: usize = 20;
/// Packs that are named as read.
const PACKS_PRINTED_MAX: usize = 20;

/// `verify`.
pub async fn verify(args: Verify, output: Output) -> Result<Exit, CliError> {
    let mut session = args.read.open(output).await?;
    let done = run(&mut session, &args, output).await;
    session.close(done).await
}

async fn run(session: &mut ReaderSession, args: &Verify, output: Output) -> Result<Exit, CliError> {
    let (snapshots, others) = match &args.snapshot {
        Some(wanted) => (vec![session.choose(wanted).await?], Vec::new()),
        // What this machine made as another client, until it became one of its own, has other keys; and what it made
        // before its policy named another storage lies elsewhere.
        None => {
            let all = session.reader.snapshots().await?;
            let last = all.last().map(|newest| (newest.client, newest.repository));
            all.into_iter().partition(|snapshot| Some((snapshot.client, snapshot.repository)) == last)
        }
    };
    let (clock, progress, cancel) =
        (session.env().clock.clone(), Arc::new(Progress::default()), CancellationToken::new());
    let started = clock.monotonic();
    let shown = Shown { verb: "verifying", moved: "fetched", bytes_total: None };
    let (read, means, watched) = (args.read(), Means::default(), progress.clone());
    let job = Box::pin(session.reader.verify(&snapshots, read, means, progress, cancel.clone()));
    let done = follow(output, clock.clone(), shown, &watched, &cancel, job).await?;
    let mut report = done.map_err(stopped("verification", "It changes nothing: run it again."))?;
    if args.snapshot.is_none() {
        session.lost().for_each(|damage| report.add(damage));
    }
    let seconds = (clock.monotonic() - started).as_secs_f64();
    let mut object = json(&report, seconds);
    object["missing"] = session.missing_json();
    output.result(object, || text(&report, args.read_data, seconds));
    if args.sample.is_some() {
        report.packs_read_named.iter().take(PACKS_PRINTED_MAX).for_each(|pack| output.note(&format!("read {pack}")));
        let more = report.packs_read.saturating_sub(PACKS_PRINTED_MAX as u64);
        if more > 0 {
            output.note(&format!("and {} more; --json names up to a thousand", human::counted(more, "pack")));
        }
    }
    for damage in report.damages.iter().take(DAMAGES_PRINTED_MAX) {
        output.note(&format!("{}: {}", damage.object, damage.reason));
        damage.files.iter().for_each(|file| output.note(&format!("  needed by {}", safe_path(file))));
    }
    if let Some(newest) = others.last() {
        let count = human::counted(others.len() as u64, "snapshot");
        output.note(&format!(
            "Not looked at: {count} that this machine made before it became a client of its own, or in another storage. The newest: nuthatch verify {}",
            newest.id.short()
        ));
    }
    if let Some(consequence) = consequence(&report) {
        output.note(&format!("\n{consequence}"));
    }
    Ok(if report.is_sound() { Exit::Success } else { Exit::Failed })
}

/// What follows from the damages, and what to do.
fn consequence(report: &VerifyReport) -> Option<&'static str> {
    Some(match report.damages.iter().map(|damage| damage.cost).max()? {
        Cost::Snapshot => {
            "A snapshot whose commit is damaged cannot be restored. Others are not touched by that: restore from one of them, and back up again."
        }
        Cost::Files => {
            "The files named above cannot be restored whole from these snapshots. Keep the originals, and back up again: what is damaged is stored anew."
        }
        Cost::Nothing => {
            "Every file that was looked at can be restored all the same. Find out what damages the storage, and back up again."
        }
    })
}

fn json(report: &VerifyReport, seconds: f64) -> Value {
    let cost = |cost: Cost| match cost {
        Cost::Nothing => "nothing",
        Cost::Files => "files",
        Cost::Snapshot => "snapshot",
    };
    let damage = |damage: &repo::Damage| {
        json!({
            "object": damage.object,
            "reason": damage.reason,
            "cost": cost(damage.cost),
            "files": damage.files,
        })
    };
    let mut object = json!({
        "ok": report.is_sound(),
        "snapshots": report.snapshots,
        "trees": report.trees,
        "entries": report.entries,
        "chunks": report.chunks,
        "packs": report.packs,
        "packs_read": report.packs_read,
        "pack_list": report.packs_read_named,
        "bytes_read": report.bytes_read,
        "seconds": seconds,
        "damages": report.damages_count,
        "damage_list": report.damages.iter().map(damage).collect::<Vec<_>>(),
    });
    if !report.is_sound() {
        object["code"] = "corrupt".into();
        object["message"] = format!("{} found", human::counted(report.damages_count, "damage")).into();
    }
    object
}

fn text(report: &VerifyReport, read_data: bool, seconds: f64) -> String {
    let verdict = match report.damages_count {
        0 => "No damage found".into(),
        count => format!("{} found", human::counted(count, "damage")),
    };
    let read = match read_data {
        true => format!(
            ", {} of data in {} read and opened",
            human::bytes(report.bytes_read),
            human::counted(report.packs_read, "pack")
        ),
        false => String::new(),
    };
    format!(
        "{verdict} in {} ({}, {} chunks in {}{read}) in {}",
        human::counted(report.snapshots, "snapshot"),
        human::counted(report.entries, "name"),
        human::count(report.chunks),
        human::counted(report.packs, "pack"),
        human::seconds(seconds),
    )
}
