//! Looking at what was backed up.

use std::{ffi::OsStr, os::unix::ffi::OsStrExt as _, path::Path};

use protocol::{
    codec::blob::Blob,
    decided::{ClientAttest, Company, SnapshotRecord},
    format::{
        manifest::Manifest,
        tree::{Entry, What},
    },
    ids::SnapshotId,
};
use repo::{Problems, RepoError, Snapshot};
use serde_json::{Value, json};

use super::{
    args::{ReadArgs, SnapshotLs, SnapshotShow},
    separate,
};
use crate::{
    error::{CliError, Exit},
    terminal::{
        human,
        output::{Output, line},
        text::{safe, safe_path},
    },
};

/// Problems that are printed; the rest are counted, and all that were named stand in the JSON.
const PROBLEMS_PRINTED_MAX: usize = 20;

/// A stopped job says what remains of it.
pub fn stopped(job: &'static str, remains: impl Into<String>) -> impl FnOnce(RepoError) -> CliError {
    move |error| match error.kind {
        repo::Kind::Cancelled => CliError::cancelled(format!("the {job} was stopped")).hint(remains),
        _ => error.into(),
    }
}

/// Names the files that could not be done, and says how the program ends.
pub fn finish(problems: &Problems, what: &str, output: Output) -> Exit {
    if problems.count == 0 {
        return Exit::Success;
    }
    output.note(&format!("\n{} {what}:", human::counted(problems.count, "file")));
    for problem in problems.named.iter().take(PROBLEMS_PRINTED_MAX) {
        output.note(&safe(&format!("  {}: {}", problem.path, problem.reason)));
    }
    if problems.count > PROBLEMS_PRINTED_MAX as u64 {
        output.note(&format!(
            "  and {} more; --json names up to a thousand",
            human::count(problems.count - PROBLEMS_PRINTED_MAX as u64)
        ));
    }
    Exit::FileErrors
}

/// Problems, for scripts.
pub fn problems_json(problems: &Problems) -> Value {
    problems.named.iter().map(|problem| json!({ "path": problem.path, "reason": problem.reason })).collect()
}

pub fn stats_json(stats: &protocol::format::manifest::Stats) -> Value {
    json!({
        "files": stats.files,
        "files_unchanged": stats.files_unchanged,
        "directories": stats.directories,
        "others": stats.others,
        "bytes_source": stats.bytes_source,
        "bytes_read": stats.bytes_read,
        "bytes_new": stats.bytes_new,
        "bytes_stored": stats.bytes_stored,
        "chunks_new": stats.chunks_new,
        "packs": stats.packs,
        "excluded": stats.excluded,
        "vanished": stats.vanished,
        "problems": stats.problems,
    })
}

pub fn contents_text(stats: &protocol::format::manifest::Stats) -> String {
    let mut text = format!(
        "{} ({} unchanged), {} directories, {} others, {}",
        human::counted(stats.files, "file"),
        human::count(stats.files_unchanged),
        human::count(stats.directories),
        human::count(stats.others),
        human::bytes(stats.bytes_source),
    );
    for (count, what) in [(stats.excluded, "excluded"), (stats.vanished, "vanished meanwhile")] {
        if count > 0 {
            text.push_str(&format!(", {} {what}", human::count(count)));
        }
    }
    text
}

/// A snapshot, and what it says of itself.
type Listed = (SnapshotRecord, Result<Snapshot, RepoError>);

/// `snapshot list`.
pub async fn list(args: ReadArgs, output: Output) -> Result<Exit, CliError> {
    let is_told = args.storage.endpoint.is_none();
    let mut session = args.open(output).await?;
    let missing = session.missing_json();
    let damaged: Value =
        session.damaged().map(|(object, why)| json!({ "object": object, "reason": why.message })).collect();
    let undecided: Vec<SnapshotId> = session.undecided().iter().map(|record| record.id).collect();
    let listed = async {
        let company = separate::warn(&*session.reader).await;
        let records = [session.reader.snapshots().await?, session.undecided().to_vec()].concat();
        let shown = session.reader.show_all(&records).await?;
        let others = records.iter().filter(|record| session.reader.is_shared() && !session.reader.made(record));
        let others: Vec<SnapshotId> = others.map(|record| record.id).collect();
        let attests = session.reader.attests().await;
        Ok((company, others, attests, records.into_iter().zip(shown).collect::<Vec<_>>()))
    }
    .await;
    let (company, others, attests, listed): (Company, Vec<SnapshotId>, Vec<ClientAttest>, Vec<Listed>) =
        session.close(listed).await?;
    let missing_of = |record: &SnapshotRecord| {
        let lacking = attests.iter().flat_map(|one| &one.attest.lacking);
        lacking.filter(|lacking| lacking.snapshot == record.id).map(|lacking| lacking.chunks).sum::<u64>()
    };
    let is_looked_at = |record: &SnapshotRecord| {
        let of_it = |one: &&ClientAttest| one.client == record.client && one.repository == record.repository;
        attests.iter().find(of_it).is_some_and(|one| record.commit.sequence <= one.attest.through)
    };
    let is_decided = |record: &SnapshotRecord| !undecided.contains(&record.id);
    let is_own = |record: &SnapshotRecord| !others.contains(&record.id);
    let objects = listed.iter().map(|(record, shown)| {
        let mut object = record_json(record, shown.as_ref());
        object["decided"] = is_decided(record).into();
        object["own"] = is_own(record).into();
        object["lacks"] = missing_of(record).into();
        object["state"] = match missing_of(record) {
            0 if is_looked_at(record) => "present",
            0 => "stored",
            _ => "lacking",
        }
        .into();
        object
    });
    let object = json!({
        "snapshots": objects.collect::<Vec<_>>(),
        "missing": missing,
        "damaged": damaged,
        "machines": separate::machines_json(&company.others),
    });
    output.result(object, || {
        if listed.is_empty() {
            return "No snapshot yet: nuthatch snapshot create PATH".into();
        }
        let mut rows = vec![["ID", "TIME", "FILES", "SIZE", "STORED", "PATHS"].map(String::from).to_vec()];
        rows.extend(listed.iter().map(|(record, shown)| {
            let mut row = row(record, shown, is_decided(record));
            if let Some(paths) = row.last_mut().filter(|_| !is_own(record)) {
                paths.push_str(" (by another machine)");
            }
            if let Some(paths) = row.last_mut().filter(|_| missing_of(record) > 0) {
                paths.push_str(" (not whole)");
            }
            row
        }));
        let unknown = listed.iter().filter(|(record, _)| !is_looked_at(record)).count() as u64;
        let told = match listed.iter().any(|(record, _)| missing_of(record) > 0) {
            true => String::new(),
            // Only orchestrators look.
            false if !is_told => String::new(),
            false if unknown == 0 => "\nNothing that they need is known to be missing.".into(),
            false => format!("\nWhether all is there that {} of them need, is not known yet.", human::count(unknown)),
        };
        format!("{}{told}", human::columns(&rows, &[2, 3, 4]))
    });
    let mut exit = Exit::Success;
    for (record, shown) in &listed {
        if let Err(error) = shown {
            output.note(&format!("{}: {}", record.id.short(), CliError::from(error.clone())));
            exit = Exit::FileErrors;
        }
    }
    let incomplete = listed.iter().filter(|(record, _)| missing_of(record) > 0).count();
    if incomplete > 0 {
        output.note(&format!(
            "{} cannot be restored whole, since the storage has lost or archived some data. Back up again: that stores again what is \
             still here, for older snapshots, too. `nuthatch verify` says which files it is about.",
            human::counted(incomplete as u64, "snapshot")
        ));
        exit = Exit::FileErrors;
    }
    Ok(exit)
}

fn row(record: &SnapshotRecord, shown: &Result<Snapshot, RepoError>, is_decided: bool) -> Vec<String> {
    let mut row = vec![record.id.short(), human::time(record.at)];
    match shown {
        Err(_) => {
            row.extend(["?".into(), "?".into(), human::bytes(record.commit.bytes_stored), "cannot be read".into()])
        }
        Ok(Snapshot { manifest, .. }) => {
            let mut paths = paths_text(manifest);
            if !record.commit.complete {
                paths.push_str(" (partial)");
            }
            if record.is_pinned() {
                paths.push_str(" (pinned)");
            }
            if !is_decided {
                paths.push_str(" (interrupted)");
            }
            if manifest.stats.problems > 0 {
                paths.push_str(&format!(" ({} not read)", human::count(manifest.stats.problems)));
            }
            row.extend([
                human::count(manifest.stats.files),
                human::bytes(manifest.stats.bytes_source),
                human::bytes(record.commit.bytes_stored),
                paths,
            ]);
        }
    }
    row
}

fn paths_text(manifest: &Manifest) -> String {
    manifest.paths.iter().map(escaped).collect::<Vec<_>>().join(" ")
}

fn escaped(path: &Blob) -> String {
    safe_path(OsStr::from_bytes(&path.0))
}

fn text(bytes: &Blob) -> String {
    String::from_utf8_lossy(&bytes.0).into_owned()
}

fn record_json(record: &SnapshotRecord, shown: Result<&Snapshot, &RepoError>) -> Value {
    let mut object = json!({
        "id": record.id.to_string(),
        "at_ms": record.at.0,
        "complete": record.commit.complete,
        "bytes_stored": record.commit.bytes_stored,
        "pinned": record.is_pinned(),
        "error": shown.as_ref().err().map(|error| error.to_string()),
    });
    if let Ok(Snapshot { manifest, .. }) = shown {
        object["host"] = manifest.host.clone().into();
        object["paths"] = manifest.paths.iter().map(text).collect();
        object["description"] = manifest.description.clone().into();
        object["tags"] = manifest.tags.clone().into();
        object["files"] = manifest.stats.files.into();
        object["bytes_source"] = manifest.stats.bytes_source.into();
        object["problems"] = manifest.stats.problems.into();
    }
    object
}

/// `snapshot show`.
pub async fn show(args: SnapshotShow, output: Output) -> Result<(), CliError> {
    let mut session = args.read.open(output).await?;
    let shown = async {
        let record = session.choose(&args.snapshot).await?;
        let snapshot = session.reader.show(&record).await?;
        Ok((record, snapshot))
    }
    .await;
    let (record, snapshot) = session.close(shown).await?;
    let (manifest, commit) = (&snapshot.manifest, &snapshot.commit);
    let mut object = stats_json(&manifest.stats);
    if let (Value::Object(object), Value::Object(more)) = (&mut object, record_json(&record, Ok(&snapshot))) {
        object.extend(more);
    }
    object["sequence"] = commit.sequence.into();
    object["previous"] = commit.previous.map(|previous| previous.to_string()).into();
    object["excludes"] = manifest.excludes.clone().into();
    object["program"] = manifest.program.clone().into();
    object["problem_list"] =
        manifest.problems.iter().map(|problem| json!({ "path": problem.path, "reason": problem.reason })).collect();
    object["started_ms"] = manifest.started.0.into();
    object["finished_ms"] = manifest.finished.0.into();
    output.result(object, || {
        let seconds = manifest.finished.since(manifest.started) as f64 / 1000.0;
        let mut rows = vec![
            ("Snapshot", snapshot.id.to_string()),
            ("Time", format!("{}, {} long", human::time(manifest.started), human::seconds(seconds))),
            ("Machine", manifest.host.clone()),
            ("Paths", paths_text(manifest)),
            ("Contents", contents_text(&manifest.stats)),
            (
                "Stored",
                format!(
                    "{} for {} of new data",
                    human::bytes(manifest.stats.bytes_stored),
                    human::bytes(manifest.stats.bytes_new)
                ),
            ),
            ("Before it", commit.previous.map_or_else(|| "nothing".into(), |previous| previous.short())),
            ("Written by", manifest.program.clone()),
        ];
        if !manifest.description.is_empty() {
            rows.insert(1, ("Description", manifest.description.clone()));
        }
        if !manifest.excludes.is_empty() {
            rows.push(("Left out", manifest.excludes.join(" ")));
        }
        if !manifest.tags.is_empty() {
            rows.push(("Tags", manifest.tags.join(", ")));
        }
        if manifest.stats.problems > 0 {
            rows.push(("Problems", human::counted(manifest.stats.problems, "problem")));
            let named = manifest.problems.iter().map(|problem| format!("{}: {}", problem.path, problem.reason));
            rows.extend(named.map(|problem| ("", problem)));
        }
        if !record.commit.complete {
            rows.push(("Partial", "a longer backup goes on in the next one".into()));
        }
        let rows: Vec<Vec<String>> = rows.into_iter().map(|(name, value)| vec![name.into(), value]).collect();
        human::columns(&rows, &[])
    });
    Ok(())
}

/// `snapshot ls`.
pub async fn ls(args: SnapshotLs, output: Output) -> Result<(), CliError> {
    let mut session = args.read.open(output).await?;
    let listed = async {
        let record = session.choose(&args.snapshot).await?;
        let mut visit = |path: &Path, entry: &Entry| {
            line(&if output.is_json() { entry_json(path, entry).to_string() } else { entry_text(path, entry) })
        };
        session.reader.ls(&record, args.path, args.recursive, &mut visit).await?;
        Ok(())
    }
    .await;
    session.close(listed).await
}

/// What an entry is: its name in JSON, and its letter.
pub fn kind(what: &What) -> (&'static str, char) {
    match what {
        What::File { .. } => ("file", '-'),
        What::Directory { .. } => ("directory", 'd'),
        What::Symlink { .. } => ("symlink", 'l'),
        What::Fifo => ("fifo", 'p'),
        What::Socket => ("socket", 's'),
        What::CharDevice { .. } => ("char_device", 'c'),
        What::BlockDevice { .. } => ("block_device", 'b'),
        What::Other => ("other", '?'),
    }
}

/// Length of a file.
pub fn size(what: &What) -> Option<u64> {
    if let What::File { len, .. } = what { Some(*len) } else { None }
}

fn entry_text(path: &Path, entry: &Entry) -> String {
    let attributes = &entry.attributes;
    let arrow =
        if let What::Symlink { target } = &entry.what { format!(" -> {}", escaped(target)) } else { String::new() };
    format!(
        "{}{:04o} {:>5} {:>5} {:>9}  {}  {}{arrow}",
        kind(&entry.what).1,
        attributes.mode,
        attributes.uid,
        attributes.gid,
        size(&entry.what).map_or_else(|| "-".into(), human::bytes),
        human::file_time(attributes.mtime),
        safe_path(path),
    )
}

fn entry_json(path: &Path, entry: &Entry) -> Value {
    let attributes = &entry.attributes;
    let target = if let What::Symlink { target } = &entry.what { Some(text(target)) } else { None };
    json!({
        "path": path.to_string_lossy(),
        "kind": kind(&entry.what).0,
        "mode": attributes.mode,
        "uid": attributes.uid,
        "gid": attributes.gid,
        "size": size(&entry.what),
        "mtime_s": attributes.mtime.secs,
        "mtime_ns": attributes.mtime.nanos,
        "birth_s": attributes.birth.map(|birth| birth.secs),
        "flags": entry.flags,
        "target": target,
    })
}
