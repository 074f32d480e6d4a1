//! Holds, which keep the snapshots that have data which the newer ones of their series lack.
//!
//! A series can lose data in three ways. It shrinks, or its data is replaced, which orchestrators measure by themselves.
//! Or it loses a disk, which only the client can see, however small the disk is. Holds are derived from the ledger, and
//! only ever keep more.

use std::{
    borrow::Cow,
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use protocol::{
    ids::{ClientId, LeaseId, RepositoryId, SeriesId, SnapshotId},
    job::JobId,
    limits,
    record::{Payload, Subject},
    replicated::{
        Comparison, Coverage, Disposition, Extent, ForgottenBy, Measure, SeriesSummary, SnapshotRecord, TreeSize,
        cluster_version,
    },
};

use super::{
    Changes, Reason, Step, is_judged,
    thresholds::{SUDDEN_BACKUPS, TINY, has_halved, is_about_as_large},
};
use crate::{Ledger, RecordSet};

/// The holds of one client.
#[derive(Debug, Clone, Default)]
pub struct Holds {
    /// The last snapshot before each loss, with the kind of loss.
    pub held: BTreeMap<SnapshotId, Reason>,
    /// The snapshots that cannot be compared yet: the unmeasured ones, and those directly before them.
    pub(super) pending: BTreeSet<SnapshotId>,
    /// The snapshots that stay without an alert: a loss in slices may go on, large directories were replaced, or the
    /// data has come back only in damaged snapshots.
    pub(super) at_risk: BTreeSet<SnapshotId>,
    /// For each disk that a later snapshot lacks, the snapshots that have it. The rules apply to each set by itself.
    pub(super) with_disk: Vec<BTreeSet<SnapshotId>>,
}

/// A snapshot whose extent is known.
pub(super) struct Measured<'a> {
    pub record: &'a SnapshotRecord,
    pub extent: Cow<'a, Extent>,
    pub comparison: Option<Cow<'a, Comparison>>,
    /// False if a person has forgotten it, or it was purged.
    is_judged: bool,
    /// False if a person has forgotten it, or it is damaged. Its size then does not show that lost data is back.
    pub is_good: bool,
    /// Whether it is good, or its data has passed through its successors into a good snapshot.
    has_lasting_data: bool,
    /// Whether it differs from its predecessor only by new default exclusions. A series has at most one such snapshot.
    is_correction: bool,
}

impl Measured<'_> {
    pub fn sequence(&self) -> u64 {
        self.record.commit.sequence
    }

    /// The stored summary of its series.
    pub fn summary<'l>(&self, ledger: &'l Ledger) -> Option<&'l SeriesSummary> {
        ledger.summary(&self.record.client, &self.record.repository, &self.record.commit.series)
    }

    pub fn has_corrected_defaults(&self) -> bool {
        self.extent.coverage.mounted.contains(&Coverage::CORRECTED_DEFAULTS)
    }
}

/// A part of the sources that a snapshot either has or lacks, by the digest of its path.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Disk {
    Mount(u64),
    Directory(u64),
}

impl Disk {
    fn named_by(coverage: &Coverage) -> impl Iterator<Item = Self> {
        mounts(coverage).map(Self::Mount).chain(coverage.emptied.iter().copied().map(Self::Directory))
    }
}

fn mounts(coverage: &Coverage) -> impl Iterator<Item = u64> {
    coverage.mounted.iter().copied().filter(|digest| *digest != Coverage::CORRECTED_DEFAULTS)
}

/// The mount points of `before` that `after` lacks.
fn lost_mounts(before: &Measured<'_>, after: &Measured<'_>) -> impl Iterator<Item = u64> {
    mounts(&before.extent.coverage).filter(|digest| !after.extent.coverage.mounted.contains(digest))
}

/// Whether a snapshot has replaced its predecessor's data by that of an earlier snapshot, as a restore after ransomware
/// does. Encrypted files do not compress, so such a restore can halve the series.
fn is_return(before: &Measured<'_>, after: &Measured<'_>) -> bool {
    let losses = after.comparison.as_ref().map_or(&[][..], |comparison| comparison.of_snapshots());
    let [of_predecessor, of_earlier @ ..] = losses else { return false };
    let negligible = after.extent.size.bytes / 10;
    let kept = before.extent.size.bytes.saturating_sub(of_predecessor.size.bytes);
    of_predecessor.base == before.sequence()
        && kept <= negligible
        && of_earlier.iter().any(|loss| loss.size.bytes <= negligible)
}

/// Whether a snapshot was compared with this predecessor, and still has almost all of its data.
fn has_kept_data(before: &Measured<'_>, after: &Measured<'_>) -> bool {
    let Some(comparison) = after.comparison.as_deref() else { return false };
    let Some(loss) = comparison.of_snapshots().first() else { return false };
    let size = before.extent.size;
    let kept = TreeSize {
        chunks: size.chunks.saturating_sub(loss.size.chunks),
        bytes: size.bytes.saturating_sub(loss.size.bytes),
    };
    let has_encrypted_files = comparison.amount(Measure::EncryptedFiles).seen > 0;
    loss.base == before.sequence() && is_about_as_large(size, kept) && !has_encrypted_files
}

/// Sets `has_lasting_data`. Only the first snapshot after a restore is compared with the held one, so the later ones
/// must vouch for it when it is damaged or forgotten.
fn mark_lasting_data(series: &mut [Measured<'_>]) {
    for index in (0..series.len()).rev() {
        let snapshot = &series[index];
        let is_passed_on = |next: &Measured<'_>| next.has_lasting_data && has_kept_data(snapshot, next);
        let has_lasting_data = snapshot.is_good || series.get(index + 1).is_some_and(is_passed_on);
        series[index].has_lasting_data = has_lasting_data;
    }
}

impl RecordSet {
    /// The last lease whose losses an admin has confirmed by releasing the holds.
    pub fn released_holds(&self, client: &ClientId) -> Option<LeaseId> {
        match self.winner(&Subject::ReleasedHolds(*client))?.payload() {
            Payload::ReleasedHolds(released) => Some(released.through),
            _ => None,
        }
    }
}

impl Changes {
    /// The changes of a snapshot's series up to its predecessor.
    pub fn before((records, ledger): (&RecordSet, &Ledger), snapshot: &SnapshotRecord) -> Self {
        let mut all = Holds::default().measured_series(ledger, &snapshot.client);
        let mut series = all.remove(&(snapshot.repository, snapshot.commit.series)).unwrap_or_default();
        series.retain(|earlier| earlier.record.commit.sequence < snapshot.commit.sequence);
        Self::of(ledger, &series, records.released_holds(&snapshot.client))
    }

    pub(super) fn of(ledger: &Ledger, series: &[Measured<'_>], released: Option<LeaseId>) -> Self {
        let summary = series.first().and_then(|first| first.summary(ledger));
        let mut changes = summary.and_then(|summary| Self::resume(summary, released)).unwrap_or_default();
        for snapshot in series {
            changes.add(&Step {
                sequence: snapshot.record.commit.sequence,
                at: snapshot.record.at,
                size: snapshot.extent.size,
                comparison: snapshot.comparison.as_deref(),
                is_released: Some(snapshot.record.commit.lease) <= released,
                is_good: snapshot.has_lasting_data,
                is_correction: snapshot.is_correction,
            });
        }
        changes
    }
}

impl Holds {
    /// Derives the holds of these jobs that an admin has not released.
    pub fn of_jobs((records, ledger): (&RecordSet, &Ledger), client: &ClientId, jobs: &[Option<JobId>]) -> Self {
        let mut holds = Self::default();
        if jobs.is_empty() || ledger.cluster_version() < cluster_version::HOLDS {
            return holds;
        }
        let mut all = holds.measured_series(ledger, client);
        all.retain(|(_, series), _| jobs.contains(&series.job()));
        if !holds.pending.is_empty() {
            for other in ledger.history(client).into_iter().filter(|it| !jobs.contains(&it.commit.series.job())) {
                holds.pending.remove(&other.id);
            }
        }
        let released = records.released_holds(client);
        for (_, series) in all.into_iter().filter(|((repository, _), _)| !records.is_storage_removed(repository)) {
            let mut found = Self::of_series(ledger, &series, released);
            // Damage has its own alert. That of a hold would advise restoring old files over the current ones.
            if !found.held.is_empty() && Self::is_held_only_for_damage(ledger, client, series, released) {
                holds.at_risk.extend(found.held.into_keys());
            } else {
                holds.held.append(&mut found.held);
            }
            holds.at_risk.append(&mut found.at_risk);
            holds.with_disk.append(&mut found.with_disk);
        }
        holds
    }

    fn of_series(ledger: &Ledger, series: &[Measured<'_>], released: Option<LeaseId>) -> Self {
        let mut holds = Self::default();
        holds.add_shrunk(series, released);
        holds.add_lost_disks(series, released);
        holds.add_replaced_disks(series, released);
        holds.add_changed(series, &Changes::of(ledger, series, released));
        holds.add_intact_predecessors(series);
        holds
    }

    /// A damaged snapshot may lack the data for which it is held, so the last intact one before it is held too.
    fn add_intact_predecessors(&mut self, series: &[Measured<'_>]) {
        let mut intact = None;
        for snapshot in series.iter().filter(|snapshot| snapshot.is_judged) {
            if snapshot.is_good {
                intact = Some(snapshot.record.id);
            } else if let Some((intact, reason)) = intact.zip(self.held.get(&snapshot.record.id).copied()) {
                self.held.entry(intact).or_insert(reason);
            }
        }
    }

    /// Whether a series has damaged snapshots, and would have no hold if they were intact.
    fn is_held_only_for_damage(
        ledger: &Ledger,
        client: &ClientId,
        mut series: Vec<Measured<'_>>,
        released: Option<LeaseId>,
    ) -> bool {
        let damaged = ledger.lacking_snapshots(client);
        if damaged.is_empty() {
            return false;
        }
        for snapshot in &mut series {
            snapshot.is_good |= damaged.contains(&snapshot.record.id);
        }
        mark_lasting_data(&mut series);
        Self::of_series(ledger, &series, released).held.is_empty()
    }

    /// Sorts the measured snapshots into their series, and adds the others to `pending`.
    pub(super) fn measured_series<'a>(
        &mut self,
        ledger: &'a Ledger,
        client: &'a ClientId,
    ) -> BTreeMap<(RepositoryId, SeriesId), Vec<Measured<'a>>> {
        let lacking = ledger.lacking_snapshots(client);
        let mut all = BTreeMap::<_, Vec<Measured<'_>>>::new();
        // For each series, whether its previous snapshot is measured. Otherwise a loss may hide in the gap.
        let mut is_measured = BTreeMap::new();
        for (record, disposition, extent) in ledger.extents(client) {
            let key = (record.repository, record.commit.series);
            let series = all.entry(key).or_default();
            let follows_measured = is_measured.insert(key, extent.is_some()) == Some(true);
            let is_judged = is_judged(disposition);
            let is_lacking = lacking.contains(&record.id);
            let by = disposition.as_ref().and_then(Disposition::forgotten).map(|forgotten| forgotten.by);
            let is_good = !is_lacking && matches!(by, None | Some(ForgottenBy::Policy(_)));
            match extent {
                Some(extent) => {
                    let comparison = ledger.comparison(record);
                    let mut snapshot = Measured {
                        record,
                        extent,
                        comparison,
                        is_judged,
                        is_good,
                        has_lasting_data: is_good,
                        is_correction: false,
                    };
                    snapshot.is_correction = follows_measured
                        && snapshot.has_corrected_defaults()
                        && !series.iter().rev().any(Measured::has_corrected_defaults);
                    series.push(snapshot);
                }
                None if is_judged && !is_lacking => {
                    self.pending.extend(series.last().map(|before| before.record.id).into_iter().chain([record.id]));
                }
                None => {}
            }
        }
        for series in all.values_mut() {
            mark_lasting_data(series);
        }
        all
    }

    /// A snapshot that is held already keeps its reason, which says more. Beyond the limit the oldest holds stay.
    fn add_changed(&mut self, series: &[Measured<'_>], changes: &Changes) {
        let judged = |sequences: BTreeSet<u64>| {
            let named = series.iter().filter(move |it| it.is_judged && sequences.contains(&it.record.commit.sequence));
            named.map(|it| it.record.id)
        };
        // The hold of a forgotten snapshot passes to the one before it, which has most of the same data.
        let holder = |held: u64| series.iter().rev().find(|it| it.is_judged && it.sequence() <= held);
        let holders = changes.held().into_iter().filter_map(holder).map(Measured::sequence).collect();
        for id in judged(holders).take(limits::HOLDS_MAX) {
            self.held.entry(id).or_insert(Reason::BeforeChange);
        }
        self.at_risk.extend(judged(changes.at_risk()));
        self.at_risk.extend(judged(changes.wiped()).take(limits::HOLDS_MAX));
    }

    /// Beyond the limit the oldest holds stay, because each of them is larger than all later snapshots.
    fn add_shrunk(&mut self, series: &[Measured<'_>], released: Option<LeaseId>) {
        let is_held = |(index, snapshot): &(usize, &Measured<'_>)| {
            let size = snapshot.extent.size;
            let later = &series[index + 1..];
            let mut comparable = later.iter().take(SUDDEN_BACKUPS).take_while(|it| !it.is_correction);
            let cause = comparable.position(|it| has_halved(size, it.extent.size));
            let Some(cause) = cause.filter(|cause| Some(later[*cause].record.commit.lease) > released) else {
                return false;
            };
            if is_return(&series[index + cause], &later[cause]) {
                return false;
            }
            // A snapshot before the loss takes over the hold, and one after it shows that the data is back.
            let mut others = later[..cause].iter().filter(|it| it.is_judged).chain(&later[cause..]);
            !others.any(|it| it.is_good && is_about_as_large(size, it.extent.size))
        };
        let held = series.iter().enumerate().filter(|(_, it)| it.is_judged).filter(is_held);
        self.held.extend(held.take(limits::HOLDS_MAX).map(|(_, it)| (it.record.id, Reason::BeforeShrinking)));
    }

    /// A disk that returns may be a blank replacement, so its hold lasts until half of the lost size is back too.
    fn add_replaced_disks(&mut self, series: &[Measured<'_>], released: Option<LeaseId>) {
        let is_held = |index: &usize| {
            let [before, after, later @ ..] = &series[*index..] else { return false };
            let had = &before.extent.coverage;
            let has = &after.extent.coverage;
            let bytes = before.extent.size.bytes;
            let left = after.extent.size.bytes;
            before.is_judged
                && bytes.saturating_sub(left) >= TINY.bytes
                && Some(after.record.commit.lease) > released
                && (!after.is_correction && lost_mounts(before, after).next().is_some()
                    || has.emptied.iter().any(|it| !had.emptied.contains(it)))
                && !later.iter().any(|it| it.is_good && it.extent.size.bytes >= bytes.midpoint(left))
        };
        let held = (0..series.len()).filter(is_held).take(limits::HOLDS_MAX);
        self.held.extend(held.map(|index| (series[index].record.id, Reason::BeforeMissingSource)));
    }

    /// Beyond the limit, disks that are missing now come first, and then those that the most snapshots have.
    fn add_lost_disks(&mut self, series: &[Measured<'_>], released: Option<LeaseId>) {
        let judged: Vec<usize> = (0..series.len()).filter(|index| series[*index].is_judged).collect();
        let mut named = BTreeMap::<Disk, BTreeSet<usize>>::new();
        for index in &judged {
            Disk::named_by(&series[*index].extent.coverage)
                .for_each(|it| _ = named.entry(it).or_default().insert(*index));
        }
        for pair in series.windows(2).filter(|pair| pair[1].is_correction) {
            for excluded in lost_mounts(&pair[0], &pair[1]) {
                named.remove(&Disk::Mount(excluded));
            }
        }
        // Disks that come and go together, such as the datasets of one pool, count as one.
        let named: BTreeSet<_> = named.into_iter().map(|(disk, by)| (matches!(disk, Disk::Mount(_)), by)).collect();
        let mut lost = BTreeSet::new();
        for (is_mount, by) in named {
            let having: Vec<usize> = judged.iter().copied().filter(|index| by.contains(index) == is_mount).collect();
            let Some(&last) = having.last().filter(|_| !judged.ends_with(&having)) else { continue };
            let is_back = judged.last() == Some(&last);
            if is_back || Some(series[last + 1].record.commit.lease) > released {
                lost.insert((is_back, Reverse(having.len()), last, having));
            }
            if lost.len() > limits::HOLDS_MAX {
                lost.pop_last();
            }
        }
        for (is_back, _, last, having) in lost {
            self.held.extend((!is_back).then_some((series[last].record.id, Reason::BeforeMissingSource)));
            self.with_disk.push(having.into_iter().map(|index| series[index].record.id).collect());
        }
    }
}
