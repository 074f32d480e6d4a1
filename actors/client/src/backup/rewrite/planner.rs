//! Finds the snapshots that have the paths of a rewrite, and decides what becomes of each.
//!
//! A chain is the snapshots of one client in one repository. A part is a partial snapshot of a longer backup. An unlisted
//! snapshot is forgotten or expired, and keeps its data until it is purged.
//!
//! Invariant: a snapshot counts as replaced only after its replacement was compared with it.

use std::collections::{BTreeMap, BTreeSet};

use control::snapshots::in_time_order;
use protocol::{
    ids::{ClientId, RepositoryId, SeriesId, SnapshotId},
    job::JobId,
    path::PathBuf,
    replicated::SnapshotRecord,
};
use repo::{OtherNameSearch, RepoContext, RepoError, RepoErrorKind, Snapshot, SnapshotRemoval, SnapshotRewriter};

use super::plan::{AffectedSnapshot, RewritePlan, RewriteRefusal, RewriteState};
use crate::SnapshotReader;

/// The manifests that are in memory at once. One can list megabytes of sources.
pub(super) const MANIFESTS_AT_ONCE: usize = 32;
/// The matches of patterns that a plan names.
const MATCHED_MAX: usize = 1000;

/// The facts that only the client itself knows.
#[derive(Default)]
pub(super) struct ClientFacts {
    /// The client and the repository of new snapshots.
    pub current_chain: Option<(ClientId, RepositoryId)>,
    pub shared_snapshots: BTreeSet<SnapshotId>,
    /// Whether an earlier plan has the other names, so that no snapshot needs to be searched for them.
    pub knows_other_names: bool,
}

/// Examines every snapshot of a reader that is not purged.
pub(super) async fn make_plan<R: SnapshotReader + ?Sized>(
    reader: &mut R,
    paths: &[PathBuf],
    patterns: &[String],
    own_facts: ClientFacts,
) -> Result<RewritePlan, RepoError> {
    let listed = reader.snapshots().await?;
    let listed_ids: BTreeSet<SnapshotId> = listed.iter().map(|record| record.id).collect();
    let mut unlisted = Vec::new();
    for (record, forgotten) in reader.forgotten().await? {
        if forgotten.is_some_and(|forgotten| forgotten.purged.is_none()) && !listed_ids.contains(&record.id) {
            unlisted.push(record);
        }
    }
    let attests = reader.attests().await;
    let incomplete =
        attests.into_iter().flat_map(|client| client.attest.lacking).map(|lacking| lacking.snapshot).collect();
    let plan = RewritePlan {
        paths: paths.to_vec(),
        patterns: patterns.to_vec(),
        unmatched_patterns: patterns.to_vec(),
        ..RewritePlan::default()
    };
    let mut planner =
        RewritePlanner { plan, own_facts, listed_ids, missing_chunks: incomplete, ..RewritePlanner::default() };

    let mut examined = Vec::new();
    let mut rewriters = Vec::new();
    for chain in group_by_chain(&listed, unlisted) {
        let is_abandoned = chain.listed.is_empty() && planner.is_elsewhere(chain.key);
        match Box::pin(planner.add_chain(reader, &chain)).await {
            Ok((context, rewriter)) => {
                examined.push((context, chain));
                rewriters.push(rewriter);
            }
            // A former storage may be gone for good, and must not block the rewrite of the present one.
            Err(_) if is_abandoned => planner.plan.unlisted_originals.extend(chain.unlisted),
            Err(error) => return Err(error),
        }
    }

    let knows_other_names = planner.own_facts.knows_other_names;
    let mut plan = planner.finish();
    if !knows_other_names {
        Box::pin(add_other_names(&mut plan, &examined, &mut rewriters)).await?;
    }
    Ok(plan)
}

/// Searches all snapshots for the contents of the removed files, because a file may have had another name earlier.
async fn add_other_names(
    plan: &mut RewritePlan,
    chains: &[(RepoContext, ClientChain)],
    rewriters: &mut [SnapshotRewriter],
) -> Result<(), RepoError> {
    let Some(mut search) = OtherNameSearch::new(rewriters) else {
        plan.has_too_many_files_to_search = true;
        return Ok(());
    };
    for ((context, chain), rewriter) in chains.iter().zip(rewriters) {
        for batch in chain.all_records().chunks(MANIFESTS_AT_ONCE) {
            for snapshot_read in read_manifests(context, batch).await {
                if let Some(snapshot) = unless_unreadable(snapshot_read)? {
                    search.search_snapshot(rewriter, &snapshot).await?;
                }
            }
        }
    }

    for name in search.finish() {
        if name.is_hard_link {
            plan.other_links.insert(name.path.clone());
        }
        plan.other_names.insert(name.path);
    }
    Ok(())
}

struct ClientChain {
    key: (ClientId, RepositoryId),
    /// In the order of their times.
    listed: Vec<SnapshotRecord>,
    unlisted: Vec<SnapshotRecord>,
}

impl ClientChain {
    /// The listed snapshots, and then the unlisted ones.
    fn all_records(&self) -> Vec<SnapshotRecord> {
        [&self.listed[..], &self.unlisted[..]].concat()
    }
}

/// Groups the records by client and repository.
fn group_by_chain(listed: &[SnapshotRecord], unlisted: Vec<SnapshotRecord>) -> Vec<ClientChain> {
    fn chain_of<'a>(chains: &'a mut Vec<ClientChain>, record: &SnapshotRecord) -> &'a mut ClientChain {
        let key = (record.client, record.repository);
        let index = chains.iter().position(|chain| chain.key == key).unwrap_or(chains.len());
        if index == chains.len() {
            chains.push(ClientChain { key, listed: Vec::new(), unlisted: Vec::new() });
        }
        &mut chains[index]
    }

    let mut chains = Vec::new();
    for record in in_time_order(listed) {
        chain_of(&mut chains, record).listed.push(record.clone());
    }
    for record in unlisted {
        chain_of(&mut chains, &record).unlisted.push(record);
    }
    chains
}

/// Turns damage into `None`, and passes on other errors.
pub(super) fn unless_damaged<T>(result: Result<T, RepoError>) -> Result<Option<T>, RepoError> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(error) if matches!(error.kind, RepoErrorKind::Corrupt | RepoErrorKind::NotFound) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Like [`unless_damaged`], and also for a manifest that a recovery kit is too old for. Only listings leave those out.
fn unless_unreadable(snapshot_read: Result<Snapshot, RepoError>) -> Result<Option<Snapshot>, RepoError> {
    match snapshot_read {
        Err(error) if error.kind == RepoErrorKind::Invalid => Ok(None),
        snapshot_read => unless_damaged(snapshot_read),
    }
}

pub(super) async fn read_manifests(
    context: &RepoContext,
    records: &[SnapshotRecord],
) -> Vec<Result<Snapshot, RepoError>> {
    let objects: Vec<_> = records.iter().map(|record| record.commit.object).collect();
    repo::load_snapshots(context, &objects).await
}

#[derive(Default)]
struct RewritePlanner {
    plan: RewritePlan,
    own_facts: ClientFacts,
    listed_ids: BTreeSet<SnapshotId>,
    missing_chunks: BTreeSet<SnapshotId>,
    /// The requested paths that a snapshot has or has had.
    known_paths: BTreeSet<PathBuf>,
    /// For each job, the removed paths in its newest backup of them. Each job has its own exclusions.
    in_newest_backups: BTreeMap<Option<JobId>, BTreeSet<PathBuf>>,
    /// The series of the unlisted snapshots that have a removed path.
    unlisted_series: BTreeSet<SeriesId>,
    /// For each original, the snapshots that claim to replace it. The listed ones come first.
    replacements: BTreeMap<SnapshotId, Vec<SnapshotRecord>>,
    /// The parts of completed backups that end within a file. Nothing says which file that is.
    parts_ending_in_file: Vec<SnapshotRecord>,
}

impl RewritePlanner {
    /// Adds the affected snapshots of one chain to the plan, and returns the means to read it again.
    async fn add_chain<R: SnapshotReader + ?Sized>(
        &mut self,
        reader: &mut R,
        chain: &ClientChain,
    ) -> Result<(RepoContext, SnapshotRewriter), RepoError> {
        let readable = if chain.listed.is_empty() { &chain.unlisted } else { &chain.listed };
        let last = readable.iter().max_by_key(|record| record.commit.sequence);
        let last = last.ok_or_else(|| RepoError::internal("a chain has no snapshots"))?;
        let context = reader.context_to_read(last).await?;
        let segments = reader.segments(last).await?;
        let mut rewriter = SnapshotRewriter::new(context.clone(), segments, &self.plan.paths, &self.plan.patterns)?;

        self.find_replacements(&context, chain).await?;
        self.add_listed(&context, &mut rewriter, &chain.listed).await?;
        for batch in chain.unlisted.chunks(MANIFESTS_AT_ONCE) {
            for (record, snapshot_read) in batch.iter().zip(read_manifests(&context, batch).await) {
                let added = match unless_unreadable(snapshot_read)? {
                    Some(snapshot) => {
                        unless_damaged(self.add_unlisted(&context, &mut rewriter, (record, &snapshot)).await)?
                    }
                    None => None,
                };
                // Nothing shows that it lacks the paths.
                if added.is_none() {
                    self.plan.unlisted_originals.push(record.clone());
                }
            }
        }

        let used = rewriter.used_patterns();
        self.plan.unmatched_patterns.retain(|pattern| !used.contains(pattern));
        Ok((context, rewriter))
    }

    fn is_elsewhere(&self, chain: (ClientId, RepositoryId)) -> bool {
        self.own_facts.current_chain.is_some_and(|own_facts| own_facts != chain)
    }

    /// Finds the imports that claim to be replacements.
    async fn find_replacements(&mut self, context: &RepoContext, chain: &ClientChain) -> Result<(), RepoError> {
        let mut imports = chain.all_records();
        imports.retain(|record| record.original_time().is_some());
        for batch in imports.chunks(MANIFESTS_AT_ONCE) {
            for (record, snapshot_read) in batch.iter().zip(read_manifests(context, batch).await) {
                if let Some(original) =
                    unless_unreadable(snapshot_read)?.and_then(|snapshot| snapshot.manifest.original)
                {
                    self.replacements.entry(original.id).or_default().push(record.clone());
                }
            }
        }
        Ok(())
    }

    async fn add_listed(
        &mut self,
        context: &RepoContext,
        rewriter: &mut SnapshotRewriter,
        records: &[SnapshotRecord],
    ) -> Result<(), RepoError> {
        for batch in records.chunks(MANIFESTS_AT_ONCE) {
            for (record, snapshot_read) in batch.iter().zip(read_manifests(context, batch).await) {
                let added = match snapshot_read {
                    Ok(snapshot) => self.add_if_affected(context, rewriter, records, (record, &snapshot)).await,
                    Err(error) => Err(error),
                };
                if unless_damaged(added)?.is_none() {
                    let state = RewriteState::Refused(RewriteRefusal::Damaged);
                    self.plan.affected.push(AffectedSnapshot { record: record.clone(), files: 0, bytes: 0, state });
                }
            }
        }
        Ok(())
    }

    /// Adds a snapshot to the plan, with its next step, if it has a removed path. A part that ends within a file may
    /// have one unseen, so it is set aside for `finish`.
    async fn add_if_affected(
        &mut self,
        context: &RepoContext,
        rewriter: &mut SnapshotRewriter,
        chain: &[SnapshotRecord],
        (record, snapshot): (&SnapshotRecord, &Snapshot),
    ) -> Result<(), RepoError> {
        let removal = rewriter.find_removal(snapshot).await?;
        self.note_paths(&removal);
        self.note_newest_backup((record, snapshot), &removal);
        if removal.is_empty() {
            let ends_within_file = !snapshot.commit.held.is_empty();
            if ends_within_file && !is_unfinished(record, chain) && !record.is_pinned() {
                self.parts_ending_in_file.push(record.clone());
            }
            return Ok(());
        }

        let state = match self.refusal(record, chain) {
            Some(refusal) => RewriteState::Refused(refusal),
            None if !record.commit.complete || removal.removes_all_sources(snapshot) => RewriteState::Dispensable,
            None => self.compare_with_replacements(context, rewriter, (record, snapshot), &removal).await?,
        };
        let affected =
            AffectedSnapshot { record: record.clone(), files: removal.files(), bytes: removal.bytes(), state };
        self.plan.affected.push(affected);
        Ok(())
    }

    /// Adds an unlisted snapshot that has a removed path. It gets no new replacement, but may have one already.
    async fn add_unlisted(
        &mut self,
        context: &RepoContext,
        rewriter: &mut SnapshotRewriter,
        (record, snapshot): (&SnapshotRecord, &Snapshot),
    ) -> Result<(), RepoError> {
        let removal = rewriter.find_removal(snapshot).await?;
        self.note_paths(&removal);
        if removal.is_empty() {
            let ends_within_file = !snapshot.commit.held.is_empty();
            if ends_within_file {
                self.parts_ending_in_file.push(record.clone());
            }
            return Ok(());
        }

        self.unlisted_series.insert(record.commit.series);
        match self.compare_with_replacements(context, rewriter, (record, snapshot), &removal).await? {
            RewriteState::Replaced(replacement) => self.plan.unlisted_pairs.push((record.clone(), *replacement)),
            // A replacement from a rewrite of other paths is examined like any other snapshot.
            _ => self.plan.unlisted_originals.push(record.clone()),
        }
        Ok(())
    }

    fn note_paths(&mut self, removal: &SnapshotRemoval) {
        self.known_paths.extend(removal.found.iter().chain(&removal.removed_before).cloned());
        for path in &removal.matched {
            self.plan.matched_paths.insert(path.clone());
            if self.plan.matched_paths.len() > MATCHED_MAX {
                self.plan.matched_paths.pop_last();
            }
        }
    }

    /// Updates the paths in the newest backup of a job. Snapshots must come oldest first. A replacement counts as the
    /// backup once its original is forgotten.
    fn note_newest_backup(&mut self, (record, snapshot): (&SnapshotRecord, &Snapshot), removal: &SnapshotRemoval) {
        let has_listed_original =
            snapshot.manifest.original.is_some_and(|original| self.listed_ids.contains(&original.id));
        if !snapshot.commit.complete || snapshot.is_foreign() || has_listed_original {
            return;
        }
        let sources: BTreeSet<PathBuf> = repo::sources(snapshot).collect();
        let in_newest_backup = self.in_newest_backups.entry(record.commit.series.job()).or_default();
        in_newest_backup.retain(|path| !path.ancestors().any(|above| sources.contains(above)));
        in_newest_backup.extend(removal.found.iter().chain(&removal.matched).cloned());
    }

    /// The reason, if any, why a snapshot must be neither rewritten nor forgotten now.
    fn refusal(&self, record: &SnapshotRecord, chain: &[SnapshotRecord]) -> Option<RewriteRefusal> {
        if self.is_elsewhere((record.client, record.repository)) {
            Some(RewriteRefusal::Elsewhere)
        } else if self.missing_chunks.contains(&record.id) && record.commit.complete {
            Some(RewriteRefusal::Damaged)
        } else if self.own_facts.shared_snapshots.contains(&record.id) {
            Some(RewriteRefusal::Shared)
        } else if !record.commit.complete && record.is_pinned() {
            Some(RewriteRefusal::PinnedPart)
        } else {
            is_unfinished(record, chain).then_some(RewriteRefusal::Unfinished)
        }
    }

    /// Compares an original with the snapshots that claim to replace it.
    async fn compare_with_replacements(
        &self,
        context: &RepoContext,
        rewriter: &mut SnapshotRewriter,
        (record, original): (&SnapshotRecord, &Snapshot),
        removal: &SnapshotRemoval,
    ) -> Result<RewriteState, RepoError> {
        let mut state = RewriteState::Pending;
        for candidate in self.replacements.get(&record.id).cloned().unwrap_or_default() {
            // A listed snapshot needs a listed replacement.
            if self.listed_ids.contains(&record.id) && !self.listed_ids.contains(&candidate.id) {
                continue;
            }
            state = RewriteState::Mismatched(candidate.id);
            if !candidate.may_replace(record) || self.missing_chunks.contains(&candidate.id) {
                continue;
            }
            let Some(snapshot_read) = read_manifests(context, std::slice::from_ref(&candidate)).await.pop() else {
                continue;
            };
            let Some(snapshot) = unless_damaged(snapshot_read)? else { continue };
            if unless_damaged(rewriter.is_replacement(original, removal, &snapshot).await)? == Some(true) {
                return Ok(RewriteState::Replaced(Box::new(candidate)));
            }
        }
        Ok(state)
    }

    /// Completes the plan. The parts that were set aside become dispensable if their series has an affected snapshot.
    fn finish(self) -> RewritePlan {
        let Self {
            mut plan,
            parts_ending_in_file: parts,
            listed_ids: listed,
            known_paths,
            in_newest_backups,
            unlisted_series: mut series,
            ..
        } = self;
        plan.in_newest_backup = in_newest_backups.into_values().flatten().collect();
        series.extend(plan.affected.iter().map(|affected| affected.record.commit.series));
        for record in parts.into_iter().filter(|part| series.contains(&part.commit.series)) {
            if listed.contains(&record.id) {
                plan.affected.push(AffectedSnapshot { record, files: 0, bytes: 0, state: RewriteState::Dispensable });
            } else {
                plan.unlisted_originals.push(record);
            }
        }
        // A chain that failed midway has added some snapshots twice.
        let mut seen_ids: BTreeSet<SnapshotId> = plan.unlisted_pairs.iter().map(|(original, _)| original.id).collect();
        plan.unlisted_originals.retain(|original| seen_ids.insert(original.id));
        plan.unknown_paths = plan.paths.iter().filter(|path| !known_paths.contains(*path)).cloned().collect();
        plan.affected.sort_by_key(|affected| affected.record.taken_at());
        plan
    }
}

/// Whether a snapshot is partial, and no complete one follows it. A replacement of an older snapshot does not count.
fn is_unfinished(part: &SnapshotRecord, chain: &[SnapshotRecord]) -> bool {
    let completes = |other: &SnapshotRecord| {
        other.commit.complete
            && other.commit.series == part.commit.series
            && other.commit.sequence > part.commit.sequence
            && (other.original_time().is_none() || other.taken_at() >= part.taken_at())
    };
    !part.commit.complete && !chain.iter().any(completes)
}

#[cfg(test)]
#[path = "planner_tests.rs"]
mod tests;
