//! Restoring.

#[path = "../restore_target.rs"]
pub mod target;

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use actors::client::{Means, RestoreRequest};
use repo::{CancellationToken, Deed, Kind, Listing, Overwrite, Progress, RestoreOptions, RestoreOutcome, Selection};
use serde_json::{Value, json};

use super::{
    args::Restore,
    reader::{ReaderSession, is_latest, unreadable},
    session::absolute,
    snapshot::{finish, problems_json, stopped},
};
use crate::{
    error::{CliError, Exit},
    terminal::{
        human,
        output::{Output, line},
        progress::{Shown, follow},
        text::safe_path,
    },
};

/// Snapshots of other paths that are named beside the newest one.
const OTHERS_TOLD_MAX: usize = 5;

/// `restore`.
pub async fn restore(mut args: Restore, output: Output) -> Result<Exit, CliError> {
    let target = absolute(&args.destination)?;
    if args.source.path.as_ref().is_some_and(|path| !path.is_absolute()) {
        return Err(CliError::usage("the path in the snapshot is not absolute")
            .hint("Write it as `nuthatch snapshot ls SNAPSHOT --recursive` shows it."));
    }
    let start = args.source.path.clone().unwrap_or_else(|| "/".into());
    args.include = super::patterns::expand(&args.include, &[&target, &start])?;
    args.exclude = super::patterns::expand(&args.exclude, &[&target, &start])?;
    let mut session = args.read.open(output).await?;
    let done = run(&mut session, args, target, output).await;
    session.close(done).await
}

fn options(args: &Restore, output: Output) -> RestoreOptions {
    let from_root = |path: &PathBuf| path.strip_prefix("/").unwrap_or(path).to_path_buf();
    RestoreOptions {
        overwrite: args.overwrite.map(Into::into).unwrap_or_default(),
        selection: Selection {
            paths: args.paths.iter().map(from_root).collect(),
            except: Vec::new(),
            include: args.include.clone(),
            exclude: args.exclude.clone(),
        },
        numeric_owners: args.numeric_owners,
        data_dirs: target::data_dirs(&args.read.data),
        trust_directories: args.trust_directories,
        dry_run: args.dry_run.then(|| Listing::new(move |deed, path| tell(deed, path, output))),
    }
}

fn tell(deed: Deed, path: &Path, output: Output) {
    let (name, sign) = match deed {
        Deed::Made => ("make", '+'),
        Deed::Replaced => ("replace", 'M'),
        Deed::Adjusted => ("adjust", 'U'),
        Deed::Kept => ("keep", '='),
    };
    // A failed write is reported when the command ends.
    let _ = match output.is_json() {
        true => line(&json!({ "deed": name, "path": path.to_string_lossy() }).to_string()),
        false => line(&format!("{sign} {}", safe_path(path))),
    };
}

async fn run(session: &mut ReaderSession, args: Restore, target: PathBuf, output: Output) -> Result<Exit, CliError> {
    let snapshot = session.resolve(&args.source, output).await?;
    let (id, complete) = (snapshot.id, snapshot.commit.complete);
    if !complete {
        output.note(&format!(
            "snapshot {} is partial: it has what a longer backup had come to by then, and lacks the rest",
            id.short()
        ));
    }
    let mut others = match is_latest(&args.source.snapshot) {
        true => session.newest_of_others(&snapshot).await?,
        false => Vec::new(),
    };
    others.sort_by_key(|other| std::cmp::Reverse(other.at));
    output.status(&format!("Snapshot {} of {}", id.short(), human::time(snapshot.at)));
    let (options, overwrite) = (options(&args, output), args.overwrite);
    // Only a whole snapshot says in advance how much it is.
    let is_whole = args.source.path.is_none() && options.selection == Selection::default();
    let bytes_total = match session.reader.show(&snapshot).await {
        Ok(shown) => is_whole.then_some(shown.manifest.stats.bytes_source),
        Err(error) if matches!(error.kind, Kind::NotFound | Kind::Corrupt) => return Err(unreadable(error)),
        // The restore itself waits for a storage that is away.
        Err(_) => None,
    };
    let mut request =
        RestoreRequest { snapshot, path: args.source.path, target: target.clone(), options, means: Means::default() };
    let env = session.env().clone();
    if overwrite.is_none() && target::is_occupied(&env, &target).await {
        target::refuse_collisions(&env, &mut *session.reader, request.clone(), output).await?;
        request.options.overwrite = Overwrite::Never;
    }
    let (clock, progress, cancel) =
        (session.env().clock.clone(), Arc::new(Progress::default()), CancellationToken::new());
    let started = clock.monotonic();
    let verb = if args.dry_run { "comparing" } else { "restoring" };
    let shown = Shown { verb, moved: "fetched", bytes_total };
    let job = Box::pin(session.reader.restore(request, progress.clone(), cancel.clone()));
    let done = follow(output, clock.clone(), shown, &progress, &cancel, job).await?;
    let outcome = done.map_err(|error| match error.kind {
        // `latest` may be another one by then.
        Kind::Cancelled => stopped(
            "restore",
            format!(
                "What was restored so far is there. Restore {} again with --overwrite if-changed, and it goes on.",
                id.short()
            ),
        )(error),
        Kind::Corrupt => unreadable(error),
        _ => error.into(),
    })?;
    let seconds = (clock.monotonic() - started).as_secs_f64();
    let is_in_vain = outcome.is_empty() && (outcome.problems.count > 0 || !outcome.skipped_data_dirs.is_empty());
    let mut object = json(&outcome, seconds);
    object["snapshot"] = id.to_string().into();
    object["complete"] = complete.into();
    if is_in_vain {
        object["ok"] = false.into();
        object["code"] = match (outcome.no_room, outcome.problems.count) {
            (1.., _) => "no_room",
            (_, 1..) => "corrupt",
            _ => "invalid",
        }
        .into();
        object["message"] = "nothing of what was asked for could be restored".into();
    }
    output.result(object, || {
        let did = match (is_in_vain, args.dry_run) {
            (true, _) => "Could restore nothing of",
            (false, true) => "Would restore",
            (false, false) => "Restored",
        };
        format!("{did} snapshot {} to {}\n{}", id.short(), safe_path(&target), text(&outcome, seconds))
    });
    progress.warnings().iter().for_each(|warning| output.note(&format!("Warning: {}", crate::terminal::text::safe(warning))));
    left(&outcome, output);
    if outcome.never_saved > 0 {
        output.note(&format!(
            "Note: {} could not be read when this snapshot was made, and are not in it, or not as they were; a directory counts as one, with all that was in it. Older ones may have them: `nuthatch snapshot list`.",
            human::counted(outcome.never_saved, "name")
        ));
    }
    if !others.is_empty() {
        let some = others.iter().take(OTHERS_TOLD_MAX);
        let some: Vec<_> = some.map(|other| format!("{} of {}", other.id.short(), human::time(other.at))).collect();
        output.note(&format!("Note: other paths have snapshots of their own; the newest: {}.", some.join(", ")));
    }
    let exit = finish(&outcome.problems, "could not be restored, or not completely", output);
    if outcome.no_room > 0 {
        let how = if overwrite.is_none() { " with --overwrite if-changed" } else { "" };
        // As above.
        output.note(&format!(
            "There was no room for {}. Make room, and restore {} again{how}: it goes on.",
            human::counted(outcome.no_room, "name"),
            id.short()
        ));
    }
    Ok(if is_in_vain { Exit::Failed } else { exit })
}

pub fn json(outcome: &RestoreOutcome, seconds: f64) -> Value {
    json!({
        "files": outcome.files,
        "unchanged": outcome.unchanged,
        "kept": outcome.kept,
        "directories": outcome.directories,
        "others": outcome.others,
        "copied": outcome.copied,
        "bytes": outcome.bytes,
        "bytes_fetched": outcome.bytes_fetched,
        "seconds": seconds,
        "renumbered": outcome.renumbered,
        "mistaken": outcome.mistaken,
        "owners_left": outcome.left.owners,
        "set_ids_left": outcome.left.set_ids,
        "xattrs_left": outcome.left.xattrs,
        "locks_left": outcome.left.locks,
        "problems": outcome.problems.count,
        "problem_list": problems_json(&outcome.problems),
        "no_room": outcome.no_room,
        "never_saved": outcome.never_saved,
        "skipped_data_dirs": outcome.skipped_data_dirs.iter().map(|path| path.to_string_lossy()).collect::<Vec<_>>(),
    })
}

pub fn text(outcome: &RestoreOutcome, seconds: f64) -> String {
    let mut text = human::counted(outcome.files, "file");
    for (count, word) in [(outcome.unchanged, "unchanged"), (outcome.kept, "kept")] {
        if count > 0 {
            text.push_str(&format!(", {} {word}", human::count(count)));
        }
    }
    format!(
        "{text}, {} directories, {} others, {} in {} ({})",
        human::count(outcome.directories),
        human::count(outcome.others),
        human::bytes(outcome.bytes),
        human::seconds(seconds),
        human::speed(outcome.bytes, seconds),
    )
}

/// Says once what was skipped, and what this user had no right to put back.
pub fn left(outcome: &RestoreOutcome, output: Output) {
    for path in &outcome.skipped_data_dirs {
        output.note(&format!(
            "Note: {} was skipped, because it is the data directory in use. This machine keeps its current keys.",
            safe_path(path)
        ));
    }
    let left = &outcome.left;
    if left.owners > 0 {
        let also = match left.set_ids {
            0 => String::new(),
            count => format!(" {} came back without setuid or setgid bits.", human::counted(count, "program")),
        };
        output.note(&format!(
            "{} belong to you now, and not to whom they did: only root may set owners.{also}",
            human::counted(left.owners, "name")
        ));
    }
    if outcome.renumbered > 0 {
        output.note(&format!(
            "Of the owners, {} have other numbers here, and got what was theirs by their names (--numeric-owners: by numbers).",
            human::count(outcome.renumbered)
        ));
    }
    if outcome.mistaken > 0 {
        output.note(&format!(
            "Of the owners, {} are not known here, and others have their numbers: these got what was theirs, without setuid and setgid bits.",
            human::count(outcome.mistaken)
        ));
    }
    if outcome.copied > 0 {
        output.note(&format!(
            "{} became copies: the target can have no such hard links.",
            human::counted(outcome.copied, "further name")
        ));
    }
    if left.xattrs > 0 {
        output.note(&format!(
            "{} were left out: only root may set them.",
            human::counted(left.xattrs, "extended attribute")
        ));
    }
    if left.locks > 0 {
        output.note(&format!(
            "{} could not be changed, and can be now: only root may set that (chattr +i, +a).",
            human::counted(left.locks, "name")
        ));
    }
}
