//! The part of the continuity check that covers dispositions and dropped records.
//!
//! A disposition says that a snapshot is pinned or forgotten.
//!
//! Invariant: a voter accepts a forgotten snapshot only if a signed statement or an expiry can explain it, and a missing
//! record only if the snapshot can have been purged.

use std::collections::{BTreeMap, BTreeSet};

use protocol::{
    crypto::sign::Signed,
    ids::SnapshotId,
    record::{Payload, Record, Role, SignedRecord},
    replicated::{Disposition, DispositionAction, DispositionStatement, Forgotten, ForgottenBy, SnapshotRecord},
    time::UnixMillis,
};

use crate::ledger::{
    ClientState, Ledger,
    snapshots::{
        dispositions::{SeriesKey, series_key},
        lease::SnapshotChain,
    },
};

/// The contents of new signed statements.
#[derive(Default)]
struct SignedActions {
    by_snapshot: BTreeMap<SnapshotId, Vec<DispositionAction>>,
    /// The originals with their replacements.
    links: BTreeSet<(SnapshotId, SnapshotId)>,
    /// The snapshots whose purge was undone.
    unpurged: BTreeSet<SnapshotId>,
}

impl SignedActions {
    fn for_snapshot(&self, snapshot: &SnapshotId) -> &[DispositionAction] {
        self.by_snapshot.get(snapshot).map_or(&[][..], Vec::as_slice)
    }
}

impl Ledger {
    /// The reason why the dispositions of a client cannot have come from those in an `earlier` ledger.
    pub(super) fn disposition_contradiction(
        &self,
        earlier: &Self,
        now: &ClientState,
        was: &ClientState,
    ) -> Option<&'static str> {
        if was.statements.iter().any(|(number, statement)| now.statements.get(number) != Some(statement)) {
            return Some("has different statements about its snapshots");
        }
        let Some(actions) = self.newly_signed_actions(earlier, now, was) else {
            return Some("has a statement about its snapshots that no admin or owner has signed");
        };

        for (repository, chain) in &now.chains {
            if !chain.are_links_signed(was.chains.get(repository), &actions) {
                return Some("has a snapshot that replaces another without a signed statement");
            }
            if !chain.are_dispositions_explained(was.chains.get(repository), &actions) {
                return Some("has a snapshot that was forgotten without a signed statement");
            }
        }
        for (repository, chain) in &now.chains {
            if was.chains.get(repository).is_some_and(|before| !chain.may_have_dropped(before, &actions)) {
                return Some("lacks the record of a snapshot that cannot have been purged and dropped");
            }
        }
        None
    }

    /// The actions in the statements that a client has gained since `was`. None if one of the statements is invalid.
    fn newly_signed_actions(&self, earlier: &Self, now: &ClientState, was: &ClientState) -> Option<SignedActions> {
        let mut actions = SignedActions::default();
        let first_new = was.statements.len() as u64 + 1;
        for (number, (signed, person)) in now.statements.range(first_new..) {
            let statement = DispositionStatement::verify(signed).ok()?;
            let is_expected = statement.cluster == self.cluster
                && statement.incarnation == self.incarnation
                && statement.client == now.enrollment.client
                && statement.number == *number;
            if !is_expected || !self.may_have_signed(earlier, &statement, signed, person.as_ref()) {
                return None;
            }
            for snapshot in &statement.snapshots {
                actions.by_snapshot.entry(*snapshot).or_default().push(statement.action);
            }
            if statement.undoes_purges {
                actions.unpurged.extend(&statement.snapshots);
            }
            for (original, replacement) in statement.replacements() {
                actions.by_snapshot.entry(original).or_default().push(DispositionAction::Unpin);
                actions.links.insert((original, replacement));
            }
        }
        Some(actions)
    }

    /// Whether the author of a statement had the role for it in this ledger, in the `earlier` one, or possibly between.
    fn may_have_signed(
        &self,
        earlier: &Self,
        statement: &DispositionStatement,
        signed: &Signed,
        owner_record: Option<&SignedRecord>,
    ) -> bool {
        let Some(owner_record) = owner_record else { return self.may_have_been_admin(earlier, &signed.author) };
        let Ok(record) = Record::verify(owner_record.clone(), &self.cluster) else { return false };
        let Payload::Person(person) = record.payload() else { return false };

        let is_owner = person.key == signed.author && person.role == Some(Role::Owner(statement.client));
        let needs_admin = statement.successors.is_some()
            || statement.undoes_purges
            || matches!(statement.action, DispositionAction::ForgetNow | DispositionAction::Unpin);
        is_owner && !needs_admin && self.may_have_been_admin(earlier, record.author())
    }
}

impl SnapshotChain {
    /// The sequence number of each series' newest complete snapshot, forgotten or not.
    fn newest_committed_by_series(&self) -> BTreeMap<SeriesKey, u64> {
        let complete = self.snapshots.values().filter(|snapshot| snapshot.commit.complete);
        complete.map(|snapshot| (series_key(snapshot), snapshot.commit.sequence)).collect()
    }

    /// Whether a statement names each link that `before` lacks.
    fn are_links_signed(&self, before: Option<&Self>, actions: &SignedActions) -> bool {
        self.snapshots.iter().all(|(sequence, snapshot)| {
            let Some(linked) = snapshot.replaces() else { return true };
            let earlier = before.and_then(|before| before.snapshots.get(sequence));
            if earlier.is_some_and(|earlier| earlier.replaces().is_some()) {
                return true;
            }
            match self.snapshots.get(&linked) {
                Some(original) => snapshot.may_replace(original) && actions.links.contains(&(original.id, snapshot.id)),
                // The original's record was dropped since.
                None => actions.links.iter().any(|(_, replacement)| *replacement == snapshot.id),
            }
        })
    }

    /// Whether a later complete snapshot follows this one, or an original in whose place it can have expired.
    fn may_have_expired(&self, mut sequence: u64, newest: &BTreeMap<SeriesKey, u64>) -> bool {
        while !self.has_later_complete(sequence, newest) {
            // Only the record of a followed snapshot is dropped.
            let Some(snapshot) = self.snapshots.get(&sequence) else { return true };
            let Some(original) = snapshot.replaces().filter(|original| *original < sequence) else { return false };
            sequence = original;
        }
        true
    }

    /// Whether the signed actions, expiry and purging explain each disposition that differs from `before`.
    fn are_dispositions_explained(&self, before: Option<&Self>, actions: &SignedActions) -> bool {
        if before.is_some_and(|before| before.dispositions == self.dispositions) {
            return true;
        }
        let newest = self.newest_committed_by_series();
        self.snapshots.iter().all(|(sequence, snapshot)| {
            let was = before.and_then(|before| before.dispositions.get(sequence));
            let was = was.filter(|was| !(was.is_purged() && actions.unpurged.contains(&snapshot.id)));
            let now = self.dispositions.get(sequence);
            is_change_explained(was, now, actions.for_snapshot(&snapshot.id), self.may_have_expired(*sequence, &newest))
        })
    }

    /// Whether each record that only an earlier state has can have been purged and then dropped.
    fn may_have_dropped(&self, before: &Self, actions: &SignedActions) -> bool {
        let is_gone = |snapshot: &&SnapshotRecord| !self.snapshots.contains_key(&snapshot.commit.sequence);
        let gone: Vec<&SnapshotRecord> = before.snapshots.values().filter(is_gone).collect();
        if gone.is_empty() {
            return true;
        }

        let newest = self.newest_committed_by_series();
        let last_sequence = self.newest().map_or(0, |last| last.commit.sequence);
        for snapshot in gone {
            let sequence = snapshot.commit.sequence;
            let is_followed = newest.get(&series_key(snapshot)).is_some_and(|newest| *newest > sequence);
            let is_newest = sequence > last_sequence || (snapshot.commit.complete && !is_followed);
            let actions = actions.for_snapshot(&snapshot.id);
            let was_purged = may_be_purged(before.dispositions.get(&sequence), actions, is_followed);
            if !was_purged || is_newest || snapshot.original_time().is_some() {
                return false;
            }
        }
        probe::sometimes("a voter accepts that records were dropped");
        true
    }
}

/// Whether these signed actions, expiry and purging can lead from a disposition to a purge, whoever forgot the snapshot.
fn may_be_purged(was: Option<&Disposition>, actions: &[DispositionAction], is_followed: bool) -> bool {
    let earlier = was.and_then(Disposition::forgotten).map(|forgotten| forgotten.by);
    let mut causes = [ForgottenBy::Policy(0), ForgottenBy::Admin, ForgottenBy::AdminNow].into_iter().chain(earlier);
    causes.any(|by| {
        let now = Disposition::Forgotten(Forgotten { at: UnixMillis(0), by, purged: None });
        is_change_explained(was, Some(&now), actions, is_followed)
    })
}

/// Whether these signed actions, expiry and purging can turn the disposition `was` into `now`. `is_followed` says that
/// the series has a later complete snapshot, without which a snapshot cannot expire.
fn is_change_explained(
    was: Option<&Disposition>,
    now: Option<&Disposition>,
    actions: &[DispositionAction],
    is_followed: bool,
) -> bool {
    let has_lost_pin = was == Some(&Disposition::Pinned) && now != was;
    if has_lost_pin && !actions.contains(&DispositionAction::Unpin) {
        return false;
    }
    let was_forgotten_by = was.and_then(Disposition::forgotten).map(|forgotten| forgotten.by);
    match now.and_then(Disposition::forgotten).map(|forgotten| forgotten.by) {
        // Bringing a snapshot back destroys nothing.
        None => !was.is_some_and(Disposition::is_purged),
        Some(ForgottenBy::Policy(_)) => is_followed,
        Some(by) if Some(by) == was_forgotten_by => true,
        Some(ForgottenBy::AdminNow) => actions.contains(&DispositionAction::ForgetNow),
        Some(ForgottenBy::Admin | ForgottenBy::Owner) => actions.contains(&DispositionAction::Forget),
        Some(ForgottenBy::Rebuild) => false,
    }
}
