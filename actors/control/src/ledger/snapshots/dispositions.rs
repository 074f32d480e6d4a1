//! Dispositions of snapshots: forgetting, undeleting, pinning, expiry and purging.
//!
//! Invariant: a forgotten snapshot is hidden from lists, health, attestation and the choice of a parent, and its data
//! is kept until it is purged. Only an admin undoes a purge, for a copy that has missed it. Only a signed statement of
//! an admin or owner forgets a snapshot that no later complete one of its series follows, and the ledger keeps every such
//! statement.

use std::collections::{BTreeMap, BTreeSet};

use protocol::{
    crypto::sign::Signed,
    failure::Failure,
    ids::{ClientId, LeaseId, PublicKey, RepositoryId, SeriesId, SnapshotId},
    job::JobId,
    record::{Payload, Record, Role, SignedRecord},
    replicated::{
        Disposition, DispositionAction, DispositionStatement, Expiry, Forgotten, ForgottenBy, SnapshotRecord,
        audit::Act,
    },
    time::UnixMillis,
};
use serde::{Deserialize, Serialize};

use super::{lease::SnapshotChain, marked::MarkedSnapshot};
use crate::ledger::{ClientState, Ledger, decode_failure, time::ClusterClock};

/// A statement that was applied, with the record that gave its author the owner role.
pub(in crate::ledger) type AppliedStatement = (Signed, Option<SignedRecord>);

/// A series, and whether its imports or its ordinary snapshots are meant. A client chooses its series, so it could
/// put both into one; neither kind may then displace the other.
pub(in crate::ledger) type SeriesKey = (SeriesId, bool);

pub(in crate::ledger) fn series_key(snapshot: &SnapshotRecord) -> SeriesKey {
    (snapshot.commit.series, snapshot.original_time().is_some())
}

/// Facts about a client that keep its snapshots from expiring and from being purged.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::ledger) struct ExpiryGuards {
    /// The time at which its recovery kit last gave it new keys.
    pub recovered_at: Option<UnixMillis>,
    /// The snapshot that each guest reads, as far as the client has named it.
    pub shared_snapshots: BTreeMap<PublicKey, SnapshotId>,
}

impl SnapshotChain {
    /// When and by whom the snapshot with this sequence number was forgotten. None if it is visible.
    pub fn forgotten(&self, sequence: u64) -> Option<&Forgotten> {
        self.dispositions.get(&sequence)?.forgotten()
    }

    /// The snapshots that are not forgotten, oldest first.
    pub fn visible_snapshots(&self) -> impl DoubleEndedIterator<Item = &SnapshotRecord> {
        self.snapshots.values().filter(|snapshot| self.forgotten(snapshot.commit.sequence).is_none())
    }

    /// The sequence number of each series' newest complete snapshot that is listed, itself or through a replacement.
    fn newest_listed_by_series(&self) -> BTreeMap<SeriesKey, u64> {
        let mut newest = BTreeMap::new();
        for snapshot in self.listed_originals().filter(|snapshot| snapshot.commit.complete) {
            newest.entry(series_key(snapshot)).or_insert(snapshot.commit.sequence);
        }
        newest
    }

    /// Whether a later complete snapshot of the same series follows this one.
    pub(in crate::ledger) fn has_later_complete(&self, sequence: u64, newest: &BTreeMap<SeriesKey, u64>) -> bool {
        let series = self.snapshots.get(&sequence).map(series_key);
        series.and_then(|series| newest.get(&series)).is_some_and(|newest| *newest > sequence)
    }
}

impl ClientState {
    /// Sets or clears a disposition, and brings the attestation in line with it.
    fn set_disposition(&mut self, repository: &RepositoryId, sequence: u64, disposition: Option<Disposition>) {
        let Some(chain) = self.chains.get_mut(repository) else { return };
        let Some(id) = chain.snapshots.get(&sequence).map(|snapshot| snapshot.id) else { return };
        let previous = match disposition {
            Some(disposition) => chain.dispositions.insert(sequence, disposition),
            None => chain.dispositions.remove(&sequence),
        };
        let is_forgotten =
            |disposition: Option<Disposition>| disposition.is_some_and(|disposition| disposition.forgotten().is_some());
        match (is_forgotten(previous), is_forgotten(disposition)) {
            (false, true) => self.attestation.forget_snapshot(repository, &id),
            (true, false) => self.attestation.reattest_from(repository, sequence),
            _ => {}
        }
    }

    /// Whether an open share may read this snapshot. One that names no snapshot could be of any.
    fn may_be_shared(&self, snapshot: &SnapshotId, now: UnixMillis) -> bool {
        self.shares
            .active_guests(now)
            .any(|guest| self.expiry_guards.shared_snapshots.get(guest).is_none_or(|shared| shared == snapshot))
    }

    /// Sequence numbers of the forgotten snapshots that may be purged now.
    fn purgeable_snapshots(&self, repository: &RepositoryId, time: &ClusterClock, now: UnixMillis) -> BTreeSet<u64> {
        let Some(chain) = self.chains.get(repository).filter(|chain| !chain.dispositions.is_empty()) else {
            return BTreeSet::new();
        };
        let newest = chain.newest_listed_by_series();
        let originals: BTreeMap<u64, u64> =
            chain.replacements().into_iter().map(|(original, current)| (current, original)).collect();
        let is_due = |snapshot: &&SnapshotRecord| {
            let sequence = snapshot.commit.sequence;
            let Some(forgotten) = chain.forgotten(sequence) else { return false };
            if forgotten.purged.is_some() {
                return false;
            }
            let is_grace_over = Forgotten { at: time.corrected_time(forgotten.at), ..*forgotten }.grace_ends() <= now;
            match forgotten.by {
                ForgottenBy::AdminNow => true,
                ForgottenBy::Policy(_) => {
                    let original = originals.get(&sequence).copied().unwrap_or(sequence);
                    is_grace_over
                        && chain.has_later_complete(original, &newest)
                        && !self.may_be_shared(&snapshot.id, now)
                }
                ForgottenBy::Admin | ForgottenBy::Owner | ForgottenBy::Rebuild => is_grace_over,
            }
        };
        chain.snapshots.values().filter(is_due).map(|snapshot| snapshot.commit.sequence).collect()
    }
}

/// The disposition that an action gives to a snapshot.
fn disposition_after(
    id: &SnapshotId,
    disposition: Option<Disposition>,
    action: DispositionAction,
    is_admin: bool,
    at: UnixMillis,
) -> Result<Option<Disposition>, Failure> {
    let forgotten = |by| Ok(Some(Disposition::Forgotten(Forgotten { at, by, purged: None })));
    let refuse = |why: &str| Err(Failure::invalid(format!("snapshot {} {why}", id.short())));
    let is_purged = disposition.is_some_and(|disposition| disposition.is_purged());

    match (action, disposition) {
        (DispositionAction::Forget | DispositionAction::ForgetNow, Some(Disposition::Pinned)) => {
            refuse("is pinned: an admin can remove the pin with `nuthatch snapshot unpin`")
        }
        (DispositionAction::Forget | DispositionAction::ForgetNow, _) if is_purged => Ok(disposition),
        (DispositionAction::ForgetNow, _) => forgotten(ForgottenBy::AdminNow),
        // Forgetting replaces only an expiry. A snapshot that was forgotten otherwise keeps its author and time.
        (DispositionAction::Forget, Some(Disposition::Forgotten(existing)))
            if !matches!(existing.by, ForgottenBy::Policy(_)) =>
        {
            Ok(disposition)
        }
        (DispositionAction::Forget, _) => forgotten(if is_admin { ForgottenBy::Admin } else { ForgottenBy::Owner }),
        (DispositionAction::Undelete | DispositionAction::Pin, _) if is_purged => {
            refuse("was purged, and cannot be brought back")
        }
        (DispositionAction::Pin, Some(Disposition::Forgotten(_))) => {
            refuse("is forgotten: `nuthatch snapshot undelete` brings it back and pins it")
        }
        (
            DispositionAction::Undelete,
            Some(Disposition::Forgotten(Forgotten { by: ForgottenBy::Admin | ForgottenBy::AdminNow, .. })),
        ) if !is_admin => refuse("was forgotten by an admin, so only an admin can bring it back"),
        (DispositionAction::Undelete | DispositionAction::Pin, _) => Ok(Some(Disposition::Pinned)),
        (DispositionAction::Unpin, Some(Disposition::Pinned)) => Ok(None),
        (DispositionAction::Unpin, _) => Ok(disposition),
    }
}

impl Ledger {
    /// Applies a person's statement to all of its snapshots, or to none.
    pub(in crate::ledger) fn change_disposition(
        &mut self,
        signed: &Signed,
        person: Option<&SignedRecord>,
    ) -> Result<(), Failure> {
        let statement = DispositionStatement::verify(signed).map_err(decode_failure)?;
        let DispositionStatement { cluster, incarnation, client, number, action, .. } = statement;
        if (cluster, incarnation) != (self.cluster, self.incarnation) {
            return Err(Failure::denied("this statement was signed for another cluster, or before a rebuild"));
        }

        let admin = self.admin_name(&signed.author);
        let is_admin = admin.is_some();
        let author_name = admin.or_else(|| self.owner_name(person?, &signed.author, &client));
        let author_name = author_name
            .ok_or_else(|| Failure::denied("only an admin or the machine's owner may change its snapshots"))?;
        let author_name = self.statement_author_name(author_name, signed, &statement.more);
        let needs_admin = matches!(action, DispositionAction::ForgetNow | DispositionAction::Unpin);
        if needs_admin && !is_admin {
            return Err(Failure::denied("only an admin may remove a pin or skip the grace period"));
        }
        if statement.successors.is_some() {
            self.check_may_replace(action, is_admin)?;
        }
        let undoes_purges = statement.undoes_purges;
        if undoes_purges {
            self.check_may_undo_purges(action, is_admin)?;
        }

        let at = self.cluster_time();
        let client_state = self.enrolled_client_mut(&client)?;
        let is_retry = client_state.statements.get(&number).is_some_and(|(known, _)| known == signed);
        if is_retry {
            return Ok(());
        }
        if number != client_state.statements.len() as u64 + 1 {
            return Err(Failure::superseded(
                "somebody else changed this client's snapshots in the meantime: run the command again",
            ));
        }

        let links = client_state.check_links(&statement.replacements())?;
        let mut unmatched: BTreeSet<SnapshotId> = statement.snapshots.into_iter().collect();
        let mut changes = Vec::new();
        for (repository, chain) in &client_state.chains {
            for (sequence, snapshot) in &chain.snapshots {
                if !unmatched.remove(&snapshot.id) {
                    continue;
                }
                let mut current = chain.dispositions.get(sequence).copied();
                let is_replaced = links.iter().any(|link| (link.repository, link.original) == (*repository, *sequence));
                // The replacement gets the pin.
                let loses_pin = is_replaced && current == Some(Disposition::Pinned);
                if loses_pin || undoes_purges {
                    current = None;
                }
                let disposition = disposition_after(&snapshot.id, current, action, is_admin, at)?;
                changes.push((*repository, *sequence, disposition));
            }
        }
        if let Some(unknown) = unmatched.first() {
            return Err(Failure::not_found(format!("this client has no snapshot {}", unknown.short())));
        }

        for link in &links {
            client_state.add_link(link);
        }
        for (repository, sequence, disposition) in &changes {
            client_state.set_disposition(repository, *sequence, *disposition);
        }
        let owner_record = if is_admin { None } else { person.cloned() };
        client_state.statements.insert(number, (signed.clone(), owner_record));
        let name = client_state.enrollment.name.clone();
        // A pin exists nowhere else, so the ledger is backed up soon.
        self.urgent_changes += 1;
        self.record_act(Act::DispositionChanged {
            by: author_name,
            client,
            name,
            action,
            snapshots: changes.len() as u64,
        });
        Ok(())
    }

    /// Refuses a statement with replacements that is not an admin's.
    fn check_may_replace(&self, action: DispositionAction, is_admin: bool) -> Result<(), Failure> {
        if !self.rules().links_replacements {
            Err(Failure::invalid("the cluster version does not allow replacing snapshots"))
        } else if !is_admin {
            Err(Failure::denied("only an admin may let one snapshot take the place of another"))
        } else if action != DispositionAction::Forget {
            Err(Failure::invalid("only a statement that forgets snapshots can name their replacements"))
        } else {
            Ok(())
        }
    }

    /// Refuses a statement that undoes purges if it is not an admin's.
    fn check_may_undo_purges(&self, action: DispositionAction, is_admin: bool) -> Result<(), Failure> {
        if !self.rules().undoes_purges {
            Err(Failure::invalid("the cluster version does not allow listing purged snapshots again"))
        } else if !is_admin {
            Err(Failure::denied("only an admin may list purged snapshots again"))
        } else if action != DispositionAction::Undelete {
            Err(Failure::invalid("only a statement that undeletes snapshots can undo their purge"))
        } else {
            Ok(())
        }
    }

    /// Whether an admin has given up all backups of a client's job since this time. None is `main`.
    pub fn is_given_up_since(&self, client: &ClientId, job: Option<JobId>, since: UnixMillis) -> bool {
        let statements =
            self.clients.get(client).into_iter().flat_map(|client_state| client_state.statements.values().rev());
        let of_admins = statements.filter(|(_, owner_record)| owner_record.is_none());
        let mut opened = of_admins.filter_map(|(signed, _)| DispositionStatement::verify(signed).ok());
        opened.any(|statement| statement.gives_up_job_at(job) >= Some(since))
    }

    /// The name of the admin who has this key.
    pub(in crate::ledger) fn admin_name(&self, key: &PublicKey) -> Option<String> {
        self.keyset()?.1.admins.iter().find(|admin| admin.key == *key).map(|admin| admin.name.clone())
    }

    /// The person's name, if an admin's record makes this key the client's owner at present.
    fn owner_name(&self, signed: &SignedRecord, key: &PublicKey, client: &ClientId) -> Option<String> {
        let record =
            Record::verify(signed.clone(), &self.cluster).ok().filter(|record| self.is_admin(record.author()))?;
        let Payload::Person(person) = record.payload() else { return None };
        let is_owner = person.key == *key && person.role == Some(Role::Owner(*client));
        (is_owner && self.cluster_clock.wall_time() < person.expires).then(|| person.name.clone())
    }

    /// Applies the result of the retention policy. Snapshots that must not expire are left as they are.
    pub(in crate::ledger) fn apply_expiry(&mut self, expiry: &Expiry) -> Result<(), Failure> {
        let Expiry { client, repository, policy, expire, restore } = expiry;
        self.check_policy_is_current(*policy)?;
        let disposition = Disposition::Forgotten(Forgotten {
            at: self.cluster_time(),
            by: ForgottenBy::Policy(*policy),
            purged: None,
        });
        let client_state = self.enrolled_client_mut(client)?;
        let Some(chain) = client_state.chains.get(repository) else { return Ok(()) };
        let newest = chain.newest_listed_by_series();
        let is_expired =
            |forgotten: &Forgotten| matches!(forgotten.by, ForgottenBy::Policy(_)) && forgotten.purged.is_none();

        // Retention names each snapshot by its original.
        let replacements = chain.replacements();
        let current_of = |original: &u64| replacements.get(original).copied().unwrap_or(*original);
        let replacement_sequences: BTreeSet<u64> = replacements.values().copied().collect();

        let mut changes = Vec::new();
        for sequence in restore.iter().map(current_of) {
            if chain.forgotten(sequence).is_some_and(is_expired) {
                changes.push((sequence, None));
            }
        }
        for original in expire.iter().filter(|sequence| !replacement_sequences.contains(sequence)) {
            let sequence = current_of(original);
            let is_pinned_or_forgotten = chain.dispositions.contains_key(&sequence);
            if !is_pinned_or_forgotten && chain.has_later_complete(*original, &newest) {
                changes.push((sequence, Some(disposition)));
            }
        }
        for (sequence, disposition) in changes {
            client_state.set_disposition(repository, sequence, disposition);
        }
        Ok(())
    }

    /// Purges those of these snapshots that are due, and returns their number.
    pub(in crate::ledger) fn purge_snapshots(
        &mut self,
        (client, repository): (&ClientId, &RepositoryId),
        policy: u64,
        snapshots: &[u64],
        position: LeaseId,
    ) -> Result<u64, Failure> {
        self.check_policy_is_current(policy)?;
        let at = self.cluster_time();
        let mut due = self.purgeable_snapshots(client, repository, self.cluster_clock.wall_time());
        let Some(chain) = self.enrolled_client_mut(client)?.chains.get_mut(repository) else { return Ok(0) };
        let mut count = 0;
        for sequence in snapshots {
            if !due.remove(sequence) {
                continue;
            }
            if let Some(Disposition::Forgotten(forgotten)) = chain.dispositions.get_mut(sequence) {
                let by = match forgotten.by {
                    ForgottenBy::Policy(_) => ForgottenBy::Policy(policy),
                    other => other,
                };
                *forgotten = Forgotten { at, by, purged: Some(position) };
                count += 1;
            }
        }
        Ok(count)
    }

    /// Fails unless `policy` is the number of the last amendment, so that retention never acts on outdated policies.
    fn check_policy_is_current(&self, policy: u64) -> Result<(), Failure> {
        if policy == self.policy_entry() {
            Ok(())
        } else {
            Err(Failure::retry("the policies changed while retention was evaluated"))
        }
    }

    /// The entry number of the last policy amendment, or 0.
    pub fn policy_entry(&self) -> u64 {
        self.amendments_after(0).next_back().map_or(0, |last| last.entry)
    }

    /// Sequence numbers of a client's forgotten snapshots that may be purged at `now`.
    pub fn purgeable_snapshots(&self, client: &ClientId, repository: &RepositoryId, now: UnixMillis) -> BTreeSet<u64> {
        self.clients
            .get(client)
            .map(|client_state| client_state.purgeable_snapshots(repository, &self.cluster_clock, now))
            .unwrap_or_default()
    }

    /// The disposition of a snapshot.
    pub fn disposition_of(&self, snapshot: &SnapshotRecord) -> Option<Disposition> {
        let chain = self.clients.get(&snapshot.client)?.chains.get(&snapshot.repository)?;
        chain.dispositions.get(&snapshot.commit.sequence).copied()
    }

    /// A client's snapshots in one repository with their dispositions, newest first.
    pub fn marked_history<'a>(&'a self, client: &ClientId, repository: &RepositoryId) -> Vec<MarkedSnapshot<'a>> {
        let marked = |record| MarkedSnapshot { record, disposition: self.disposition_of(record) };
        self.history_in(client, repository).map(marked).collect()
    }

    /// Whether a snapshot is hidden.
    pub fn is_forgotten(&self, snapshot: &SnapshotRecord) -> bool {
        self.disposition_of(snapshot).is_some_and(|disposition| disposition.forgotten().is_some())
    }

    /// The details of all forgotten snapshots of a client.
    pub fn forgotten_snapshots(&self, client: &ClientId) -> impl Iterator<Item = &Forgotten> {
        self.chains(client).flat_map(|chain| chain.dispositions.values()).filter_map(Disposition::forgotten)
    }

    /// The number of statements about a client's snapshots.
    pub fn statement_count(&self, client: &ClientId) -> u64 {
        self.clients.get(client).map_or(0, |client_state| client_state.statements.len() as u64)
    }

    /// The snapshots that a client's open shares read, as far as it has named them.
    pub fn shared_snapshots(&self, client: &ClientId, now: UnixMillis) -> BTreeSet<SnapshotId> {
        let Some(client_state) = self.clients.get(client) else { return BTreeSet::new() };
        client_state
            .shares
            .active_guests(now)
            .filter_map(|guest| client_state.expiry_guards.shared_snapshots.get(guest))
            .copied()
            .collect()
    }

    /// The time at which a client's recovery kit last gave it new keys.
    pub fn recovered_at(&self, client: &ClientId) -> Option<UnixMillis> {
        self.clients.get(client)?.expiry_guards.recovered_at.map(|at| self.corrected_time(at))
    }
}
