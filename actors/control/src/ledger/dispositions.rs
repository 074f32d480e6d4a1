//! Dispositions of snapshots: forgetting, undeleting, pinning, expiry and purging. Level 5.
//!
//! Invariant: a forgotten snapshot is hidden from lists, health, attestation and the choice of a parent, and its data
//! is kept until it is purged. A purge is final. Only a signed statement of an admin or owner forgets a snapshot that no
//! later complete one of its series follows, and the ledger keeps every such statement.

use std::collections::{BTreeMap, BTreeSet};

use protocol::{
    crypto::sign::Signed,
    failure::Failure,
    ids::{ClientId, LeaseId, PublicKey, RepositoryId, SeriesId, SnapshotId},
    record::{Payload, Record, Role, SignedRecord},
    replicated::{
        Disposition, DispositionAction, DispositionStatement, Expiry, Forgotten, ForgottenBy, SnapshotRecord,
        audit::Act,
    },
    time::UnixMillis,
};
use serde::{Deserialize, Serialize};

use super::{Client, Ledger, lease::Chain, refused, time::Time};

/// A statement that was applied, with the record that gave its author the owner role.
pub(super) type Statement = (Signed, Option<SignedRecord>);

/// A series, and whether its imports or its ordinary snapshots are meant. A client chooses its series, so it could
/// put both into one; neither kind may then displace the other.
type Series = (SeriesId, bool);

fn series_of(snapshot: &SnapshotRecord) -> Series {
    (snapshot.commit.series, snapshot.imported().is_some())
}

/// Facts about a client that hold back expiry and purging.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Holds {
    /// The time at which its recovery kit last gave it new keys.
    pub recovered: Option<UnixMillis>,
    /// The snapshot that each guest reads, as far as the client has named it.
    pub shared: BTreeMap<PublicKey, SnapshotId>,
}

impl Chain {
    /// The details, if the snapshot with this sequence number is forgotten.
    pub fn forgotten(&self, sequence: u64) -> Option<&Forgotten> {
        self.dispositions.get(&sequence)?.forgotten()
    }

    /// The snapshots that are not forgotten, oldest first.
    pub fn visible(&self) -> impl DoubleEndedIterator<Item = &SnapshotRecord> {
        self.snapshots.values().filter(|snapshot| self.forgotten(snapshot.commit.sequence).is_none())
    }

    /// The sequence number of each series' newest complete snapshot that is not forgotten.
    fn newest_complete(&self) -> BTreeMap<Series, u64> {
        let complete = self.visible().filter(|snapshot| snapshot.commit.complete);
        complete.map(|snapshot| (series_of(snapshot), snapshot.commit.sequence)).collect()
    }

    /// The same with the forgotten ones.
    fn newest_committed(&self) -> BTreeMap<Series, u64> {
        let complete = self.snapshots.values().filter(|snapshot| snapshot.commit.complete);
        complete.map(|snapshot| (series_of(snapshot), snapshot.commit.sequence)).collect()
    }

    /// Whether each record that only an earlier state has can have been purged and then dropped.
    fn may_have_dropped(&self, before: &Self, actions: &BTreeMap<SnapshotId, Vec<DispositionAction>>) -> bool {
        let is_gone = |snapshot: &&SnapshotRecord| !self.snapshots.contains_key(&snapshot.commit.sequence);
        let mut gone = before.snapshots.values().filter(is_gone).peekable();
        if gone.peek().is_none() {
            return true;
        }
        let newest = self.newest_committed();
        let last = self.newest().map_or(0, |last| last.commit.sequence);
        let is_explained = gone.all(|snapshot| {
            let sequence = snapshot.commit.sequence;
            let is_followed = newest.get(&series_of(snapshot)).is_some_and(|newest| *newest > sequence);
            let is_newest = sequence > last || snapshot.commit.complete && !is_followed;
            let actions = actions.get(&snapshot.id).map_or(&[][..], Vec::as_slice);
            let was_purged = may_be_purged(before.dispositions.get(&sequence), actions, is_followed);
            was_purged && !is_newest && snapshot.imported().is_none()
        });
        if is_explained {
            probe::sometimes("a voter accepts that records were dropped");
        }
        is_explained
    }

    /// Whether a later complete snapshot of the same series follows this one.
    fn is_followed(&self, sequence: u64, newest: &BTreeMap<Series, u64>) -> bool {
        let series = self.snapshots.get(&sequence).map(series_of);
        series.and_then(|series| newest.get(&series)).is_some_and(|newest| *newest > sequence)
    }
}

impl Client {
    /// Sets or clears a disposition, and brings the attestation in line with it.
    fn set_disposition(&mut self, repository: &RepositoryId, sequence: u64, disposition: Option<Disposition>) {
        let Some(chain) = self.chains.get_mut(repository) else { return };
        let Some(id) = chain.snapshots.get(&sequence).map(|snapshot| snapshot.id) else { return };
        let was = match disposition {
            Some(disposition) => chain.dispositions.insert(sequence, disposition),
            None => chain.dispositions.remove(&sequence),
        };
        let is_forgotten =
            |disposition: Option<Disposition>| disposition.is_some_and(|disposition| disposition.forgotten().is_some());
        match (is_forgotten(was), is_forgotten(disposition)) {
            (false, true) => self.keeping.forget(repository, &id),
            (true, false) => self.keeping.attest_again(repository, sequence),
            _ => {}
        }
    }

    /// Whether an open share may read this snapshot. A share that an older client made could be of any snapshot.
    fn may_share(&self, snapshot: &SnapshotId, now: UnixMillis) -> bool {
        self.shares.open(now).any(|guest| self.holds.shared.get(guest).is_none_or(|shared| shared == snapshot))
    }

    /// Sequence numbers of the forgotten snapshots that may be purged now.
    fn purgeable(&self, repository: &RepositoryId, time: &Time, now: UnixMillis) -> BTreeSet<u64> {
        let Some(chain) = self.chains.get(repository).filter(|chain| !chain.dispositions.is_empty()) else {
            return BTreeSet::new();
        };
        let newest = chain.newest_complete();
        let is_due = |snapshot: &&SnapshotRecord| {
            let sequence = snapshot.commit.sequence;
            chain.forgotten(sequence).filter(|it| it.purged.is_none()).is_some_and(|it| {
                let is_over = Forgotten { at: time.corrected(it.at), ..*it }.grace_ends() <= now;
                match it.by {
                    ForgottenBy::AdminNow => true,
                    ForgottenBy::Policy(_) => {
                        is_over && chain.is_followed(sequence, &newest) && !self.may_share(&snapshot.id, now)
                    }
                    ForgottenBy::Admin | ForgottenBy::Owner | ForgottenBy::Rebuild => is_over,
                }
            })
        };
        chain.snapshots.values().filter(is_due).map(|snapshot| snapshot.commit.sequence).collect()
    }
}

/// The disposition that an action gives to a snapshot.
fn disposition_after(
    id: &SnapshotId,
    disposition: Option<Disposition>,
    (action, is_admin): (DispositionAction, bool),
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
        (DispositionAction::Forget, Some(Disposition::Forgotten(known)))
            if !matches!(known.by, ForgottenBy::Policy(_)) =>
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
    pub(super) fn change_disposition(&mut self, signed: &Signed, person: Option<&SignedRecord>) -> Result<(), Failure> {
        let DispositionStatement { cluster, incarnation, client, number, action, snapshots, .. } =
            DispositionStatement::open(signed).map_err(refused)?;
        if (cluster, incarnation) != (self.cluster, self.incarnation) {
            return Err(Failure::denied("this statement was signed for another cluster, or before a rebuild"));
        }

        let admin = self.admin_name(&signed.author);
        let is_admin = admin.is_some();
        let by = admin.or_else(|| self.owner_name(person?, &signed.author, &client));
        let by = by.ok_or_else(|| Failure::denied("only an admin or the machine's owner may change its snapshots"))?;
        if !is_admin && matches!(action, DispositionAction::ForgetNow | DispositionAction::Unpin) {
            return Err(Failure::denied("only an admin may remove a pin or skip the grace period"));
        }

        let at = self.cluster_time();
        let holder = self.holder(&client)?;
        if holder.statements.get(&number).is_some_and(|(known, _)| known == signed) {
            return Ok(());
        }
        if number != holder.statements.len() as u64 + 1 {
            return Err(Failure::superseded(
                "somebody else changed this client's snapshots in the meantime: run the command again",
            ));
        }

        let mut wanted: BTreeSet<SnapshotId> = snapshots.into_iter().collect();
        let mut changes = Vec::new();
        for (repository, chain) in &holder.chains {
            for (sequence, snapshot) in chain.snapshots.iter().filter(|(_, snapshot)| wanted.remove(&snapshot.id)) {
                let disposition =
                    disposition_after(&snapshot.id, chain.dispositions.get(sequence).copied(), (action, is_admin), at)?;
                changes.push((*repository, *sequence, disposition));
            }
        }
        if let Some(unknown) = wanted.first() {
            return Err(Failure::not_found(format!("this client has no snapshot {}", unknown.short())));
        }

        changes.iter().for_each(|(repository, sequence, disposition)| {
            holder.set_disposition(repository, *sequence, *disposition)
        });
        holder.statements.insert(number, (signed.clone(), person.filter(|_| !is_admin).cloned()));
        let name = holder.enrollment.name.clone();
        // A pin exists nowhere else, so the ledger is backed up soon.
        self.key_changes += 1;
        self.record_act(Act::DispositionChanged { by, client, name, action, snapshots: changes.len() as u64 });
        Ok(())
    }

    /// The name of the admin who has this key.
    pub(super) fn admin_name(&self, key: &PublicKey) -> Option<String> {
        self.keyset()?.1.admins.iter().find(|admin| admin.key == *key).map(|admin| admin.name.clone())
    }

    /// The person's name, if an admin's record makes this key the client's owner at present.
    fn owner_name(&self, signed: &SignedRecord, key: &PublicKey, client: &ClientId) -> Option<String> {
        let record = Record::open(signed.clone(), &self.cluster).ok().filter(|it| self.is_admin(it.author()))?;
        let Payload::Person(person) = record.payload() else { return None };
        let is_owner = person.key == *key && person.role == Some(Role::Owner(*client));
        (is_owner && self.time.clock() < person.expires).then(|| person.name.clone())
    }

    /// Applies the result of the retention policy. Snapshots that must not expire are left as they are.
    pub(super) fn expire(&mut self, expiry: &Expiry) -> Result<(), Failure> {
        let Expiry { client, repository, policy, expire, restore } = expiry;
        self.check_policy(*policy)?;
        let disposition = Disposition::Forgotten(Forgotten {
            at: self.cluster_time(),
            by: ForgottenBy::Policy(*policy),
            purged: None,
        });
        let holder = self.holder(client)?;
        let Some(chain) = holder.chains.get(repository) else { return Ok(()) };
        let newest = chain.newest_complete();
        let is_expired = |it: &Forgotten| matches!(it.by, ForgottenBy::Policy(_)) && it.purged.is_none();
        let restored = restore.iter().filter(|sequence| chain.forgotten(**sequence).is_some_and(is_expired));
        let expired =
            expire.iter().filter(|it| !chain.dispositions.contains_key(it) && chain.is_followed(**it, &newest));
        let changes: Vec<_> =
            restored.map(|it| (*it, None)).chain(expired.map(|it| (*it, Some(disposition)))).collect();
        changes
            .into_iter()
            .for_each(|(sequence, disposition)| holder.set_disposition(repository, sequence, disposition));
        Ok(())
    }

    /// Purges those of these snapshots that are due, and returns their number.
    pub(super) fn purge(
        &mut self,
        (client, repository): (&ClientId, &RepositoryId),
        policy: u64,
        snapshots: &[u64],
        position: LeaseId,
    ) -> Result<u64, Failure> {
        self.check_policy(policy)?;
        let at = self.cluster_time();
        let mut due = self.purgeable(client, repository, self.time.clock());
        let Some(chain) = self.holder(client)?.chains.get_mut(repository) else { return Ok(0) };
        let mut count = 0;
        for sequence in snapshots.iter().filter(|sequence| due.remove(sequence)) {
            if let Some(Disposition::Forgotten(it)) = chain.dispositions.get_mut(sequence) {
                let by = if let ForgottenBy::Policy(_) = it.by { ForgottenBy::Policy(policy) } else { it.by };
                *it = Forgotten { at, by, purged: Some(position) };
                count += 1;
            }
        }
        Ok(count)
    }

    fn check_policy(&self, policy: u64) -> Result<(), Failure> {
        if policy == self.policy_entry() {
            Ok(())
        } else {
            Err(Failure::retry("the policies changed while retention was evaluated"))
        }
    }

    /// The entry number of the last policy amendment, or 0.
    pub fn policy_entry(&self) -> u64 {
        self.amendments(0).next_back().map_or(0, |last| last.entry)
    }

    /// Sequence numbers of a client's forgotten snapshots that may be purged at `now`.
    pub fn purgeable(&self, client: &ClientId, repository: &RepositoryId, now: UnixMillis) -> BTreeSet<u64> {
        self.clients.get(client).map(|holder| holder.purgeable(repository, &self.time, now)).unwrap_or_default()
    }

    /// The disposition of a snapshot.
    pub fn disposition_of(&self, snapshot: &SnapshotRecord) -> Option<Disposition> {
        let chain = self.clients.get(&snapshot.client)?.chains.get(&snapshot.repository)?;
        chain.dispositions.get(&snapshot.commit.sequence).copied()
    }

    /// Whether a snapshot is hidden.
    pub fn is_forgotten(&self, snapshot: &SnapshotRecord) -> bool {
        self.disposition_of(snapshot).is_some_and(|disposition| disposition.forgotten().is_some())
    }

    /// The details of all forgotten snapshots of a client.
    pub fn forgotten(&self, client: &ClientId) -> impl Iterator<Item = &Forgotten> {
        self.chains(client).flat_map(|chain| chain.dispositions.values()).filter_map(Disposition::forgotten)
    }

    /// The number of statements about a client's snapshots.
    pub fn statements(&self, client: &ClientId) -> u64 {
        self.clients.get(client).map_or(0, |holder| holder.statements.len() as u64)
    }

    /// The snapshots that a client's open shares read, as far as it has named them.
    pub fn shared_snapshots(&self, client: &ClientId, now: UnixMillis) -> BTreeSet<SnapshotId> {
        let Some(holder) = self.clients.get(client) else { return BTreeSet::new() };
        holder.shares.open(now).filter_map(|guest| holder.holds.shared.get(guest)).copied().collect()
    }

    /// The time at which a client's recovery kit last gave it new keys.
    pub fn recovered(&self, client: &ClientId) -> Option<UnixMillis> {
        self.clients.get(client)?.holds.recovered.map(|at| self.corrected(at))
    }

    /// The reason why the dispositions of a client cannot have come from those in an `earlier` ledger.
    pub(super) fn disposition_contradiction(&self, earlier: &Self, now: &Client, was: &Client) -> Option<&'static str> {
        if was.statements.iter().any(|(number, statement)| now.statements.get(number) != Some(statement)) {
            return Some("has different statements about its snapshots");
        }

        let mut actions: BTreeMap<SnapshotId, Vec<DispositionAction>> = BTreeMap::new();
        for (number, (signed, person)) in now.statements.range(was.statements.len() as u64 + 1..) {
            let expected = (self.cluster, self.incarnation, now.enrollment.client, *number);
            let is_valid = |it: &DispositionStatement| (it.cluster, it.incarnation, it.client, it.number) == expected;
            let statement = DispositionStatement::open(signed).ok().filter(is_valid);
            let Some(statement) = statement.filter(|it| self.may_have_signed(earlier, it, signed, person)) else {
                return Some("has a statement about its snapshots that no admin or owner has signed");
            };
            statement.snapshots.iter().for_each(|id| actions.entry(*id).or_default().push(statement.action));
        }

        let is_explained = |(repository, chain): (&RepositoryId, &Chain)| {
            let before = was.chains.get(repository).map(|chain| &chain.dispositions);
            if before == Some(&chain.dispositions) {
                return true;
            }
            let newest = chain.newest_committed();
            chain.snapshots.iter().all(|(sequence, snapshot)| {
                let dispositions =
                    (before.and_then(|dispositions| dispositions.get(sequence)), chain.dispositions.get(sequence));
                let actions = actions.get(&snapshot.id).map_or(&[][..], Vec::as_slice);
                may_follow(dispositions, actions, chain.is_followed(*sequence, &newest))
            })
        };
        let has_dropped_rightly = |(repository, chain): (&RepositoryId, &Chain)| {
            was.chains.get(repository).is_none_or(|before| chain.may_have_dropped(before, &actions))
        };

        if !now.chains.iter().all(is_explained) {
            Some("has a snapshot that was forgotten without a signed statement")
        } else if !now.chains.iter().all(has_dropped_rightly) {
            Some("lacks the record of a snapshot that cannot have been purged and dropped")
        } else {
            None
        }
    }

    /// Whether the author of a statement had the role for it in this ledger, in the `earlier` one, or possibly between.
    fn may_have_signed(
        &self,
        earlier: &Self,
        statement: &DispositionStatement,
        signed: &Signed,
        person: &Option<SignedRecord>,
    ) -> bool {
        let number = |ledger: &Self| ledger.keyset().map_or(0, |(number, _)| number);
        let is_admin = |key| self.is_admin(key) || earlier.is_admin(key) || number(self) > number(earlier) + 1;
        let Some(person) = person else { return is_admin(&signed.author) };
        let Ok(record) = Record::open(person.clone(), &self.cluster) else { return false };
        let role = Some(Role::Owner(statement.client));
        matches!(record.payload(), Payload::Person(it) if it.key == signed.author && it.role == role)
            && !matches!(statement.action, DispositionAction::ForgetNow | DispositionAction::Unpin)
            && (self.is_admin(record.author())
                || earlier.is_admin(record.author())
                || number(self) > number(earlier) + 1)
    }
}

/// Whether these signed actions, expiry and purging can lead from a mark to a purge, whoever forgot the snapshot.
fn may_be_purged(was: Option<&Disposition>, actions: &[DispositionAction], is_followed: bool) -> bool {
    let earlier = was.and_then(Disposition::forgotten).map(|forgotten| forgotten.by);
    let mut causes = [ForgottenBy::Policy(0), ForgottenBy::Admin, ForgottenBy::AdminNow].into_iter().chain(earlier);
    causes.any(|by| {
        let now = Disposition::Forgotten(Forgotten { at: UnixMillis(0), by, purged: None });
        may_follow((was, Some(&now)), actions, is_followed)
    })
}

/// Whether these signed actions, expiry and purging can turn one mark into another.
fn may_follow(
    (was, now): (Option<&Disposition>, Option<&Disposition>),
    actions: &[DispositionAction],
    is_followed: bool,
) -> bool {
    if was == Some(&Disposition::Pinned) && now != was && !actions.contains(&DispositionAction::Unpin) {
        return false;
    }
    let was_by = was.and_then(Disposition::forgotten).map(|it| it.by);
    match now.and_then(Disposition::forgotten).map(|it| it.by) {
        // Bringing a snapshot back destroys nothing.
        None => !was.is_some_and(Disposition::is_purged),
        Some(ForgottenBy::Policy(_)) => is_followed,
        Some(by) if Some(by) == was_by => true,
        Some(ForgottenBy::AdminNow) => actions.contains(&DispositionAction::ForgetNow),
        Some(ForgottenBy::Admin | ForgottenBy::Owner) => actions.contains(&DispositionAction::Forget),
        Some(ForgottenBy::Rebuild) => false,
    }
}
