//! Episodes in which a series loses data, so that its holds depend on records that are due to be dropped.

use anyhow::ensure;
use control::retention::KeepReason;

use super::{
    checks::{self, AGE_DAYS, PURGED_DAYS},
    series,
};
use crate::{
    points::sometimes,
    scenario::pruning::directed::{director::Director, members::Member},
};

/// The files of a whole tree. A smaller series gets no hold, and the change of one of these files is no notable loss.
const FILES: usize = 24;
/// The number of changes that the seed selects.
const RANDOM_CHANGES: usize = 5;

/// A change of the files before a backup.
#[derive(Debug, Clone, Copy)]
enum Change {
    /// One file changes.
    Edit,
    /// Two thirds of a whole tree are left.
    Trim,
    /// A third of it is left.
    Shrink,
    /// New files bring the tree to two thirds of a whole one, which is neither a loss of half nor a return.
    Grow,
    /// All files are replaced, as by ransomware.
    Replace,
    /// The files of the first backup return.
    Return,
}

const CHANGES: &[Change] =
    &[Change::Edit, Change::Edit, Change::Trim, Change::Shrink, Change::Grow, Change::Replace, Change::Return];

/// Only the second snapshot after the held one shows that the series shrank to less than half.
pub fn half_of_loss_returns(director: &mut Director<'_>, member: Member) -> anyhow::Result<()> {
    let files = back_up_changes(director, member, &[Change::Trim, Change::Shrink, Change::Grow, Change::Edit])?;
    let is_held = checks::settled(director, member)?.iter().any(|snapshot| KeepReason::BeforeDeletion.keeps(snapshot));
    ensure!(is_held, "the snapshot before the loss is not held");
    purge_and_drop(director, member, files)
}

pub fn series_changes_at_random(director: &mut Director<'_>, member: Member) -> anyhow::Result<()> {
    let changes: Vec<Change> = (0..RANDOM_CHANGES).filter_map(|_| director.stream.choose(CHANGES).copied()).collect();
    let files = back_up_changes(director, member, &changes)?;
    if checks::settled(director, member)?.iter().any(|snapshot| KeepReason::BeforeChange.keeps(snapshot)) {
        sometimes("drops: a snapshot is held because its data was replaced");
    }
    purge_and_drop(director, member, files)
}

/// Makes quiet backups, and one after each change. Returns the last files. The first quiet ones are purged before the
/// changes, because an alarm would hold them.
fn back_up_changes(director: &mut Director<'_>, member: Member, changes: &[Change]) -> anyhow::Result<Vec<u64>> {
    series::keep_only_last(director)?;
    let first = series::fresh_files(director, FILES);
    let mut files = first.clone();
    let quiet = [Change::Return, Change::Edit, Change::Edit, Change::Edit];
    for (number, change) in quiet.iter().chain(changes).enumerate() {
        if number == quiet.len() {
            series::purge_now(director, member)?;
        }
        director.stage.world.note(format_args!("change: {change:?}"));
        match change {
            Change::Edit => edit(director, &mut files),
            Change::Trim => files.truncate(FILES * 2 / 3),
            Change::Shrink => files.truncate(FILES / 3),
            Change::Grow => files.extend(series::fresh_files(director, (FILES * 2 / 3).saturating_sub(files.len()))),
            Change::Replace => files = series::fresh_files(director, files.len()),
            Change::Return => files.clone_from(&first),
        }
        director.risk_trouble();
        director.back_up(member, &files)?;
    }
    Ok(files)
}

fn edit(director: &mut Director<'_>, files: &mut Vec<u64>) {
    files.pop();
    files.extend(series::fresh_files(director, 1));
}

/// Purges the expired snapshots, and prunes while one of the two periods is still running, and after both.
fn purge_and_drop(director: &mut Director<'_>, member: Member, mut files: Vec<u64>) -> anyhow::Result<()> {
    let record_count = checks::settled(director, member)?.len();
    let is_purged_late = director.stream.chance(500_000);
    if is_purged_late {
        director.skip_days(AGE_DAYS)?;
    }
    series::purge(director, member)?;
    director.skip_days(if is_purged_late { PURGED_DAYS - 1 } else { PURGED_DAYS + 1 })?;
    checks::prune(director, member)?;
    let days = PURGED_DAYS + director.stream.below(3 * AGE_DAYS);
    director.skip_days(days)?;
    if checks::settled(director, member)?.len() < record_count {
        checks::prune(director, member)?;
    } else {
        checks::prune_and_expect_drop(director, member)?;
    }

    edit(director, &mut files);
    let made = director.back_up(member, &files)?;
    director.restore(member, made.id)
}
