//! The part of the continuity check that covers dispositions and dropped records.
//!
//! A disposition says that a snapshot is pinned or forgotten.
//!
//! Invariant: a voter accepts a forgotten snapshot only if a signed statement or an expiry can explain it, and a missing
//! record only if the snapshot can have been purged.

use std::collections::BTreeMap;

use protocol::{
    crypto::sign::Signed,
    ids::SnapshotId,
    record::{Payload, Record, Role, SignedRecord},
    replicated::{Disposition, DispositionAction, DispositionStatement, Forgotten, ForgottenBy, SnapshotRecord},
    time::UnixMillis,
};

use super::{
    Client, Ledger,
    dispositions::{Series, series_of},
    lease::Chain,
};

/// The actions that new signed statements have taken on each snapshot.
#[derive(Default)]
struct SignedActions(BTreeMap<SnapshotId, Vec<DispositionAction>>);

impl SignedActions {
    fn on(&self, snapshot: &SnapshotId) -> &[DispositionAction] {
        self.0.get(snapshot).map_or(&[][..], Vec::as_slice)
    }
}

impl Ledger {
    /// The reason why the dispositions of a client cannot have come from those in an `earlier` ledger.
    pub(super) fn disposition_contradiction(&self, earlier: &Self, now: &Client, was: &Client) -> Option<&'static str> {
        if was.statements.iter().any(|(number, statement)| now.statements.get(number) != Some(statement)) {
            return Some("has different statements about its snapshots");
        }
        let Some(actions) = self.new_actions(earlier, now, was) else {
            return Some("has a statement about its snapshots that no admin or owner has signed");
        };

        for (repository, chain) in &now.chains {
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
    fn new_actions(&self, earlier: &Self, now: &Client, was: &Client) -> Option<SignedActions> {
        let mut actions = SignedActions::default();
        let first_new = was.statements.len() as u64 + 1;
        for (number, (signed, person)) in now.statements.range(first_new..) {
            let statement = DispositionStatement::open(signed).ok()?;
            let is_expected = statement.cluster == self.cluster
                && statement.incarnation == self.incarnation
                && statement.client == now.enrollment.client
                && statement.number == *number;
            if !is_expected || !self.may_have_signed(earlier, &statement, signed, person.as_ref()) {
                return None;
            }
            for snapshot in &statement.snapshots {
                actions.0.entry(*snapshot).or_default().push(statement.action);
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
        let Ok(record) = Record::open(owner_record.clone(), &self.cluster) else { return false };
        let Payload::Person(person) = record.payload() else { return false };

        let is_owner = person.key == signed.author && person.role == Some(Role::Owner(statement.client));
        let needs_admin = matches!(statement.action, DispositionAction::ForgetNow | DispositionAction::Unpin);
        is_owner && !needs_admin && self.may_have_been_admin(earlier, record.author())
    }
}

impl Chain {
    /// The sequence number of each series' newest complete snapshot, forgotten or not.
    fn newest_committed(&self) -> BTreeMap<Series, u64> {
        let complete = self.snapshots.values().filter(|snapshot| snapshot.commit.complete);
        complete.map(|snapshot| (series_of(snapshot), snapshot.commit.sequence)).collect()
    }

    /// Whether the signed actions, expiry and purging explain each disposition that differs from `before`.
    fn are_dispositions_explained(&self, before: Option<&Self>, actions: &SignedActions) -> bool {
        if before.is_some_and(|before| before.dispositions == self.dispositions) {
            return true;
        }
        let newest = self.newest_committed();
        self.snapshots.iter().all(|(sequence, snapshot)| {
            let was = before.and_then(|before| before.dispositions.get(sequence));
            let now = self.dispositions.get(sequence);
            may_change(was, now, actions.on(&snapshot.id), self.is_followed(*sequence, &newest))
        })
    }

    /// Whether each record that only an earlier state has can have been purged and then dropped.
    fn may_have_dropped(&self, before: &Self, actions: &SignedActions) -> bool {
        let is_gone = |snapshot: &&SnapshotRecord| !self.snapshots.contains_key(&snapshot.commit.sequence);
        let gone: Vec<&SnapshotRecord> = before.snapshots.values().filter(is_gone).collect();
        if gone.is_empty() {
            return true;
        }

        let newest = self.newest_committed();
        let last_sequence = self.newest().map_or(0, |last| last.commit.sequence);
        for snapshot in gone {
            let sequence = snapshot.commit.sequence;
            let is_followed = newest.get(&series_of(snapshot)).is_some_and(|newest| *newest > sequence);
            let is_newest = sequence > last_sequence || (snapshot.commit.complete && !is_followed);
            let actions = actions.on(&snapshot.id);
            let was_purged = may_be_purged(before.dispositions.get(&sequence), actions, is_followed);
            if !was_purged || is_newest || snapshot.imported().is_some() {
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
        may_change(was, Some(&now), actions, is_followed)
    })
}

/// Whether these signed actions, expiry and purging can turn the disposition `was` into `now`. `is_followed` says that
/// the series has a later complete snapshot, without which a snapshot cannot expire.
fn may_change(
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
