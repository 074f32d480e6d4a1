//! Finds the snapshots that have the paths of a rewrite, and decides what becomes of each.
//!
//! A chain is the snapshots of one client in one repository. A part is a partial snapshot of a longer backup.
//!
//! Invariant: a snapshot counts as replaced only after its replacement was compared with it. Any reader can make a plan,
//! so a holder of the recovery kit can check a rewrite on another machine.

use std::collections::{BTreeMap, BTreeSet};

use control::snapshots::in_time_order;
use protocol::{
    ids::{ClientId, RepositoryId, SnapshotId},
    path::PathBuf,
    replicated::SnapshotRecord,
};
use repo::{Context, Kind, Removal, RepoError, Rewriter, Snapshot};

use crate::Reader;

/// The manifests that are in memory at once. One can list megabytes of sources.
pub(super) const MANIFESTS_AT_ONCE: usize = 32;
/// The tolerated difference between the times of an original and its replacement. Without its ledger record, a snapshot
/// is dated by the client's clock.
const TIME_TOLERANCE_MS: u64 = 5 * 60_000;

/// The state of a rewrite.
#[derive(Debug, Clone, Default)]
pub struct RewritePlan {
    /// The paths to remove.
    pub paths: Vec<PathBuf>,
    /// The listed snapshots that have or may have one of them, oldest first.
    pub affected: Vec<Affected>,
    /// The paths that no snapshot has, and that no rewrite has removed.
    pub unknown: Vec<PathBuf>,
    /// The paths that the newest backup of their location has. Unless they are deleted, the next one has them too.
    pub in_newest_backup: BTreeSet<PathBuf>,
    /// Further names of the removed files, under which their contents stay.
    pub other_links: BTreeSet<PathBuf>,
}

/// A snapshot that has or may have a removed path.
#[derive(Debug, Clone)]
pub struct Affected {
    /// Its record.
    pub record: SnapshotRecord,
    /// The number of files that are removed from it.
    pub files: u64,
    /// Their length.
    pub bytes: u64,
    /// The next step for it.
    pub state: RewriteState,
}

/// The next step for an affected snapshot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RewriteState {
    /// It needs a replacement.
    Pending,
    /// This snapshot is its correct replacement, so it can be forgotten.
    Replaced(Box<SnapshotRecord>),
    /// It can be forgotten without a replacement. It has no other sources, or is a part of a backup that was completed.
    Dispensable,
    /// This snapshot claims to replace it, and is damaged or differs by more or less than the paths.
    Mismatched(SnapshotId),
    /// It must be neither rewritten nor forgotten at present.
    Refused(Refusal),
}

/// The reason why a snapshot is not rewritten.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Refusal {
    /// It lacks data, or cannot be read.
    Damaged,
    /// An open share reads it.
    Shared,
    /// A hold keeps it, or it looks attacked during a hold. A replacement would get neither mark.
    Held,
    /// It is a part of a backup that has not been completed.
    Unfinished,
    /// It is a part of a backup, which gets no replacement, and somebody has pinned it.
    PinnedPart,
    /// It is in a former storage, or was made under a former identity, so nothing can be committed beside it.
    Elsewhere,
}

/// The facts that only the client itself knows.
#[derive(Default)]
pub(super) struct OwnFacts {
    /// The client and the repository of new snapshots.
    pub chain: Option<(ClientId, RepositoryId)>,
    pub shared: BTreeSet<SnapshotId>,
}

impl RewritePlan {
    /// Examines the snapshots of any reader. Such a plan does not know the client's shares.
    pub async fn of<R: Reader + ?Sized>(reader: &mut R, paths: &[PathBuf]) -> Result<Self, RepoError> {
        Self::with_facts(reader, paths, OwnFacts::default()).await
    }

    pub(super) async fn with_facts<R: Reader + ?Sized>(
        reader: &mut R,
        paths: &[PathBuf],
        own: OwnFacts,
    ) -> Result<Self, RepoError> {
        let listed = reader.snapshots().await?;
        let incomplete =
            reader.attests().await.into_iter().flat_map(|it| it.attest.lacking).map(|it| it.snapshot).collect();
        let plan = Self { paths: paths.to_vec(), unknown: paths.to_vec(), ..Self::default() };
        let mut planner = Planner { plan, own, incomplete, replacements: BTreeMap::new(), parts: Vec::new() };

        for records in by_chain(&listed) {
            let Some(last) = records.iter().max_by_key(|record| record.commit.sequence).cloned() else { continue };
            let context = reader.reading(&last).await?;
            let segments = reader.segments(&last).await?;
            let mut rewriter = Rewriter::new(context.clone(), segments, paths)?;
            Box::pin(planner.add_chain(&context, &mut rewriter, &records)).await?;
        }
        Ok(planner.finish())
    }

    /// The affected snapshots that are in this state.
    pub fn in_state(&self, state: &RewriteState) -> Vec<&SnapshotRecord> {
        self.affected.iter().filter(|it| it.state == *state).map(|it| &it.record).collect()
    }

    /// The originals with their replacements.
    pub fn pairs(&self) -> Vec<(&SnapshotRecord, &SnapshotRecord)> {
        let mut pairs = Vec::new();
        for Affected { record, state, .. } in &self.affected {
            if let RewriteState::Replaced(replacement) = state {
                pairs.push((record, &**replacement));
            }
        }
        pairs
    }

    /// The snapshots that can be forgotten now.
    pub fn forgettable(&self) -> Vec<&SnapshotRecord> {
        let is_done = |it: &&Affected| matches!(it.state, RewriteState::Replaced(_) | RewriteState::Dispensable);
        self.affected.iter().filter(is_done).map(|it| &it.record).collect()
    }

    /// The first original with a wrong replacement, and that replacement.
    pub fn mismatch(&self) -> Option<(SnapshotId, SnapshotId)> {
        self.affected.iter().find_map(|it| match it.state {
            RewriteState::Mismatched(replacement) => Some((it.record.id, replacement)),
            _ => None,
        })
    }
}

/// The records of each client and repository, in the order of their times.
fn by_chain(listed: &[SnapshotRecord]) -> Vec<Vec<SnapshotRecord>> {
    let mut chains: Vec<Vec<SnapshotRecord>> = Vec::new();
    for record in in_time_order(listed) {
        let chain_of = |record: &SnapshotRecord| (record.client, record.repository);
        match chains.iter_mut().find(|chain| chain_of(&chain[0]) == chain_of(record)) {
            Some(chain) => chain.push(record.clone()),
            None => chains.push(vec![record.clone()]),
        }
    }
    chains
}

/// Turns damage into `None`, and passes on other errors.
pub(super) fn unless_damaged<T>(result: Result<T, RepoError>) -> Result<Option<T>, RepoError> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(error) if matches!(error.kind, Kind::Corrupt | Kind::NotFound) => Ok(None),
        Err(error) => Err(error),
    }
}

pub(super) async fn show_all(context: &Context, records: &[SnapshotRecord]) -> Vec<Result<Snapshot, RepoError>> {
    let objects: Vec<_> = records.iter().map(|record| record.commit.object).collect();
    repo::show_all(context, &objects).await
}

struct Planner {
    plan: RewritePlan,
    own: OwnFacts,
    incomplete: BTreeSet<SnapshotId>,
    /// For each original, the snapshots that claim to replace it.
    replacements: BTreeMap<SnapshotId, Vec<SnapshotRecord>>,
    /// The parts of completed backups that end within a file. Nothing says which file that is.
    parts: Vec<SnapshotRecord>,
}

impl Planner {
    /// Adds the affected snapshots of one chain to the plan. It first finds the imports that claim to be replacements.
    async fn add_chain(
        &mut self,
        context: &Context,
        rewriter: &mut Rewriter,
        records: &[SnapshotRecord],
    ) -> Result<(), RepoError> {
        let imports: Vec<SnapshotRecord> = records.iter().filter(|it| it.imported().is_some()).cloned().collect();
        for batch in imports.chunks(MANIFESTS_AT_ONCE) {
            for (record, shown) in batch.iter().zip(show_all(context, batch).await) {
                if let Some(original) = unless_damaged(shown)?.and_then(|snapshot| snapshot.manifest.original()) {
                    self.replacements.entry(original.id).or_default().push(record.clone());
                }
            }
        }

        for batch in records.chunks(MANIFESTS_AT_ONCE) {
            for (record, shown) in batch.iter().zip(show_all(context, batch).await) {
                let added = match shown {
                    Ok(snapshot) => self.add(context, rewriter, records, (record, &snapshot)).await,
                    Err(error) => Err(error),
                };
                if unless_damaged(added)?.is_none() {
                    let state = RewriteState::Refused(Refusal::Damaged);
                    self.plan.affected.push(Affected { record: record.clone(), files: 0, bytes: 0, state });
                }
            }
        }
        Ok(())
    }

    /// Adds a snapshot to the plan, with its next step, if it has a removed path. A part that ends within a file may
    /// have one unseen, so it is set aside for `finish`.
    async fn add(
        &mut self,
        context: &Context,
        rewriter: &mut Rewriter,
        chain: &[SnapshotRecord],
        (record, snapshot): (&SnapshotRecord, &Snapshot),
    ) -> Result<(), RepoError> {
        let removal = rewriter.examine(snapshot).await?;
        self.note_paths(snapshot, &removal);
        if removal.is_empty() {
            if !snapshot.commit.held.is_empty() && !is_unfinished(record, chain) && !record.is_pinned() {
                self.parts.push(record.clone());
            }
            return Ok(());
        }
        let other_links = rewriter.other_links(snapshot, &removal).await?;
        self.plan.other_links.extend(other_links);

        let state = match self.refusal(record, chain) {
            Some(refusal) => RewriteState::Refused(refusal),
            None if !record.commit.complete || removal.leaves_nothing_of(snapshot) => RewriteState::Dispensable,
            None => self.compare(context, rewriter, (record, snapshot), &removal).await?,
        };
        let affected = Affected { record: record.clone(), files: removal.files(), bytes: removal.bytes(), state };
        self.plan.affected.push(affected);
        Ok(())
    }

    /// Updates the plan's lists of unknown paths and of paths in the newest backup. Snapshots must come oldest first.
    fn note_paths(&mut self, snapshot: &Snapshot, removal: &Removal) {
        let plan = &mut self.plan;
        plan.unknown.retain(|path| !removal.found.contains(path) && !removal.removed_before.contains(path));
        if !snapshot.commit.complete || snapshot.commit.imported().is_some() {
            return;
        }
        for path in &plan.paths {
            if removal.found.contains(path) {
                plan.in_newest_backup.insert(path.clone());
            } else if repo::sources(snapshot).any(|source| path.starts_with(&source)) {
                plan.in_newest_backup.remove(path);
            }
        }
    }

    /// The reason, if any, why a snapshot must be neither rewritten nor forgotten now.
    fn refusal(&self, record: &SnapshotRecord, chain: &[SnapshotRecord]) -> Option<Refusal> {
        if self.own.chain.is_some_and(|chain| chain != (record.client, record.repository)) {
            Some(Refusal::Elsewhere)
        } else if self.incomplete.contains(&record.id) && record.commit.complete {
            Some(Refusal::Damaged)
        } else if self.own.shared.contains(&record.id) {
            Some(Refusal::Shared)
        } else if record.is_held() || record.looks_attacked() && chain.iter().any(SnapshotRecord::is_held) {
            Some(Refusal::Held)
        } else if !record.commit.complete && record.is_pinned() {
            Some(Refusal::PinnedPart)
        } else {
            is_unfinished(record, chain).then_some(Refusal::Unfinished)
        }
    }

    /// Compares an original with the snapshots that claim to replace it.
    async fn compare(
        &self,
        context: &Context,
        rewriter: &mut Rewriter,
        (record, original): (&SnapshotRecord, &Snapshot),
        removal: &Removal,
    ) -> Result<RewriteState, RepoError> {
        let mut state = RewriteState::Pending;
        for candidate in self.replacements.get(&record.id).cloned().unwrap_or_default() {
            state = RewriteState::Mismatched(candidate.id);
            let is_in_place = candidate.taken_at().0.abs_diff(record.taken_at().0) <= TIME_TOLERANCE_MS;
            if !is_in_place || self.incomplete.contains(&candidate.id) {
                continue;
            }
            let Some(shown) = show_all(context, std::slice::from_ref(&candidate)).await.pop() else { continue };
            let Some(snapshot) = unless_damaged(shown)? else { continue };
            if unless_damaged(rewriter.is_replacement(original, removal, &snapshot).await)? == Some(true) {
                return Ok(RewriteState::Replaced(Box::new(candidate)));
            }
        }
        Ok(state)
    }

    /// Completes the plan. The parts that were set aside become dispensable if their series has an affected snapshot.
    fn finish(self) -> RewritePlan {
        let Self { mut plan, parts, .. } = self;
        let series: BTreeSet<_> = plan.affected.iter().map(|it| it.record.commit.series).collect();
        for record in parts.into_iter().filter(|part| series.contains(&part.commit.series)) {
            plan.affected.push(Affected { record, files: 0, bytes: 0, state: RewriteState::Dispensable });
        }
        plan.affected.sort_by_key(|it| it.record.taken_at());
        plan
    }
}

/// Whether a snapshot is partial, and no complete one follows it. A replacement of an older snapshot does not count.
fn is_unfinished(part: &SnapshotRecord, chain: &[SnapshotRecord]) -> bool {
    let completes = |other: &SnapshotRecord| {
        other.commit.complete
            && other.commit.series == part.commit.series
            && other.commit.sequence > part.commit.sequence
            && (other.imported().is_none() || other.taken_at() >= part.taken_at())
    };
    !part.commit.complete && !chain.iter().any(completes)
}
