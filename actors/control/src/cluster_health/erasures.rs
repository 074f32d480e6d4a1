//! Finds the erasures that have begun, and whose data some location still has.
//!
//! An erasure begins when a person forgets the original of a rewrite. A machine alone cannot raise this issue.

use protocol::{
    ids::ClientId,
    replicated::{Forgotten, ForgottenBy, HealthIssue},
    time::UnixMillis,
    wire::{LocationStatus, StorageCopies},
};

use crate::{
    Ledger, RecordSet, problem,
    snapshots::{RewrittenSnapshot, rewritten_snapshots},
};

/// The number of machines that are reported for a storage, which bounds the size of a status.
const ERASURES_MAX: usize = 8;

/// An issue for each machine with an unfinished erasure in this storage, with the name of what it is about.
pub(super) fn unfinished_erasures(
    (records, ledger): (&RecordSet, &Ledger),
    storage: &StorageCopies,
    now: UnixMillis,
) -> Vec<(String, HealthIssue)> {
    let issues = ledger.enrollments().filter_map(|enrollment| {
        let name = records.client_name(enrollment);
        let issue = unfinished_erasure(ledger, (&enrollment.client, name), storage, now)?;
        Some((format!("{}/{name}", storage.name), issue))
    });
    issues.take(ERASURES_MAX).collect()
}

fn is_by_person(mark: &Forgotten) -> bool {
    matches!(mark.by, ForgottenBy::Admin | ForgottenBy::AdminNow | ForgottenBy::Owner)
}

fn unfinished_erasure(
    ledger: &Ledger,
    (client, name): (&ClientId, &str),
    storage: &StorageCopies,
    now: UnixMillis,
) -> Option<HealthIssue> {
    let copies_with = |purged_at| storage.copies.iter().filter(move |copy| may_keep_purged(copy, purged_at, now));
    // Every status asks, so the whole history is read only for a client that may have such a rewrite.
    let may_remain = |mark: &Forgotten| mark.purged.is_none() || copies_with(mark.at).next().is_some();
    if !ledger.may_have_rewritten(client, &storage.repository, |mark| is_by_person(mark) && may_remain(mark)) {
        return None;
    }

    let history = ledger.marked_history(client, &storage.repository);
    let mut begun = rewritten_snapshots(&history);
    begun.retain(|pair| pair.replacement.is_listed() && pair.original.forgotten().is_some_and(|it| is_by_person(&it)));
    if begun.iter().any(|pair| pair.original.purged_at().is_none()) {
        return Some(problem::copies::unpurged_originals(name));
    }

    // An erasure removes from a copy all that was purged up to the originals that it names.
    let RewrittenSnapshot { original, replacement } = begun.iter().max_by_key(|pair| pair.original.purged_at())?;
    let copy = copies_with(original.purged_at()?).next()?;
    let pair = format!("{}={}", original.record.id.short(), replacement.record.id.short());
    Some(problem::copies::unerased(name, &copy.name, &copy.settings, (&client.short(), &pair)))
}

/// Whether a copy may still have data that was purged at this time. `snapshot erase` marks only the locations whose
/// trash it can empty, so a bucket counts only until it has had a round.
fn may_keep_purged(copy: &LocationStatus, purged_at: UnixMillis, now: UnixMillis) -> bool {
    if purged_at < copy.since || copy.settings.erased_through >= Some(purged_at) {
        return false;
    }
    let has_had_round = copy.state.round.is_some_and(|round| round.began > purged_at);
    let is_within_delay = now < purged_at.plus_secs(copy.settings.delay_secs);
    !has_had_round || (copy.settings.is_removable && is_within_delay)
}
