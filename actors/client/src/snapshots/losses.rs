//! Finds the earlier snapshots with data that a selected one lacks, by the rules of `control::snapshots`.

use std::{sync::Arc, time::Duration};

use control::snapshots::{
    CommitTotals, DataLoss, LossKind, ShrinkageSearch, SnapshotCaution, SnapshotContents, last_before_replacement,
    rewrites_to_compare, series_up_to,
};
use protocol::{format::tree::EntryContent, path::Path, replicated::SnapshotRecord};
use repo::{PathChange, RepoError, RepoErrorKind, Snapshot, SnapshotView};

use super::SelectionScope;
use crate::SnapshotReader;

/// The time for which each step may delay a command. The command itself waits much longer for a storage that is
/// offline.
const STEP_TIMEOUT: Duration = Duration::from_secs(20);

/// The parts of a manifest that are compared.
struct ManifestFigures {
    contents: SnapshotContents,
    totals: CommitTotals,
}

impl ManifestFigures {
    fn of(shown: &Result<Snapshot, RepoError>) -> Option<Self> {
        let Snapshot { manifest, commit, .. } = shown.as_ref().ok()?;
        let totals = CommitTotals {
            stats: manifest.stats,
            counts: commit.file_counts.unwrap_or_default(),
            excluded: manifest.excluded_files,
            is_rewritten: manifest.original.is_some(),
            bytes_added: None,
        };
        Some(Self { contents: SnapshotContents::of(manifest), totals })
    }
}

/// The cautions about losses before `selected`. With a path, only those count that can affect it.
pub(super) async fn find_cautions(
    reader: &mut dyn SnapshotReader,
    scope: &SelectionScope<'_>,
    selected: &SnapshotRecord,
    path: Option<&Path>,
) -> Vec<SnapshotCaution> {
    // A former storage may be offline, so its snapshots count only if a listing has already read them.
    let mut earlier = scope.own_snapshots(reader);
    earlier.retain(|snapshot| snapshot.repository == selected.repository || scope.listed_manifest(snapshot).is_some());

    let mut search = ShrinkageSearch::new(earlier.clone(), selected);
    for snapshot in &earlier {
        if let Some(shown) = scope.listed_manifest(snapshot) {
            search.record(snapshot.id, ManifestFigures::of(shown).map(|figures| figures.contents));
        }
    }
    let mut failure = read_sizes(reader, scope, &mut search, selected).await.err();
    let mut losses = larger_or_held_snapshots(&search, selected);

    if failure.is_none() && !reader.knows_holds() {
        match find_mass_replacement(reader, scope, &earlier, selected).await {
            Ok(Some(new)) if losses.iter().all(|loss| loss.earlier.id != new.earlier.id) => losses.push(new),
            Ok(_) => {}
            Err(error) => failure = Some(error),
        }
    }
    let can_narrow = !losses.is_empty() && failure.is_none();
    // Every loss affects the root.
    if can_narrow
        && let Some(path) = path
        && path.parent().is_some()
    {
        losses = Box::pin(losses_affecting(reader, scope, losses, selected, path)).await;
    }
    let first_loss_at = losses.iter().filter(|loss| !loss.is_gap()).map(|loss| loss.earlier.taken_at()).min();
    for loss in &mut losses {
        let is_later = first_loss_at.is_some_and(|first| loss.earlier.taken_at() > first);
        loss.follows_loss = is_later || loss.earlier.is_after_loss();
    }

    let uncompared =
        failure.map(|error| SnapshotCaution::Uncompared { snapshot: selected.id, error: error.full_message() });
    losses.into_iter().map(|loss| SnapshotCaution::Loss(Box::new(loss))).chain(uncompared).collect()
}

/// Supplies the manifests that the search asks for.
async fn read_sizes(
    reader: &mut dyn SnapshotReader,
    scope: &SelectionScope<'_>,
    search: &mut ShrinkageSearch<'_>,
    selected: &SnapshotRecord,
) -> Result<(), RepoError> {
    let mut unread = search.manifests_to_read();
    while !unread.is_empty() {
        let figures = read_figures(reader, scope, &unread, selected).await?;
        for (snapshot, figures) in unread.iter().zip(figures) {
            search.record(snapshot.id, figures.map(|figures| figures.contents));
        }
        unread = search.manifests_to_read();
    }
    Ok(())
}

/// Turns the earlier snapshots that a search has found into losses. Held ones are found even if no manifest was read.
fn larger_or_held_snapshots(search: &ShrinkageSearch<'_>, selected: &SnapshotRecord) -> Vec<DataLoss> {
    let kind_of = |earlier: &SnapshotRecord| {
        if earlier.is_held() {
            LossKind::Held
        } else if search.precedes_attack(earlier) {
            LossKind::Attacked
        } else {
            LossKind::Shrank
        }
    };
    let loss = |earlier: &SnapshotRecord| DataLoss {
        kind: kind_of(earlier),
        earlier: earlier.clone(),
        later: selected.id,
        before: search.contents(earlier).cloned(),
        after: search.contents(selected).cloned(),
        follows_loss: false,
    };
    search.finish().into_iter().map(loss).collect()
}

/// Finds the last snapshot before a recent and unusual replacement of the files in the selected one's series. It reads
/// the manifests of the whole series, whose commits a reader that knows no holds has already fetched.
async fn find_mass_replacement(
    reader: &mut dyn SnapshotReader,
    scope: &SelectionScope<'_>,
    earlier: &[&SnapshotRecord],
    selected: &SnapshotRecord,
) -> Result<Option<DataLoss>, RepoError> {
    let records = series_up_to(earlier.to_vec(), selected);
    let figures = read_figures(reader, scope, &records, selected).await?;
    let readable = records.into_iter().zip(figures).filter_map(|(record, figures)| Some((record, figures?.totals)));
    let mut series: Vec<_> = readable.collect();
    if let Err(error) = within_timeout(compare_rewrites(reader, &mut series)).await {
        tracing::debug!(%error, "cannot compare the rewritten snapshots, so their statistics decide");
    }

    let earlier = last_before_replacement(&series).cloned();
    Ok(earlier.map(|earlier| DataLoss {
        kind: LossKind::Replaced,
        earlier,
        later: selected.id,
        before: None,
        after: None,
        follows_loss: false,
    }))
}

/// Measures the new data of the rewritten snapshots whose statistics may overstate it.
async fn compare_rewrites(
    reader: &mut dyn SnapshotReader,
    series: &mut [(&SnapshotRecord, CommitTotals)],
) -> Result<(), RepoError> {
    let mut visit = |_: &PathChange<'_>| true;
    for (before, position) in rewrites_to_compare(series) {
        let after = series[position].0;
        let summary = reader.diff(before, after, "/".into(), &mut visit).await?;
        series[position].1.bytes_added = Some(summary.bytes_added);
    }
    Ok(())
}

/// The figures of each wanted snapshot, or `None` for one that is damaged. An outage is an error.
async fn read_figures(
    reader: &mut dyn SnapshotReader,
    scope: &SelectionScope<'_>,
    wanted: &[&SnapshotRecord],
    selected: &SnapshotRecord,
) -> Result<Vec<Option<ManifestFigures>>, RepoError> {
    let from_listing: Option<Vec<_>> =
        wanted.iter().map(|snapshot| scope.listed_manifest(snapshot).map(ManifestFigures::of)).collect();
    if let Some(figures) = from_listing {
        return Ok(figures);
    }

    let wanted: Vec<SnapshotRecord> = wanted.iter().copied().cloned().collect();
    let groups: Vec<_> = wanted.chunk_by(|one, next| reader.can_share_context(one, next)).collect();
    let mut figures = Vec::new();
    for group in groups {
        let has_selected = group.iter().any(|snapshot| snapshot.id == selected.id);
        let shown = match within_timeout(reader.show_all(group)).await {
            // A snapshot under keys that this machine lacks must not hide the others.
            Err(error) if !has_selected => vec![Err(error); group.len()],
            shown => shown?,
        };
        for snapshot in shown {
            match snapshot {
                Err(error) if error.kind == RepoErrorKind::Retry => return Err(error),
                snapshot => figures.push(ManifestFigures::of(&snapshot)),
            }
        }
    }
    Ok(figures)
}

/// Keeps the losses that can affect a path. A loss stays if the path cannot be looked up.
async fn losses_affecting(
    reader: &mut dyn SnapshotReader,
    scope: &SelectionScope<'_>,
    losses: Vec<DataLoss>,
    selected: &SnapshotRecord,
    path: &Path,
) -> Vec<DataLoss> {
    let Ok(after) = within_timeout(look_up_entry(reader, scope, selected, path)).await else { return losses };
    let mut affecting = Vec::new();
    for loss in losses {
        let before = within_timeout(look_up_entry(reader, scope, &loss.earlier, path)).await;
        if before.ok().is_none_or(|before| loss.affects(before.as_ref(), after.as_ref())) {
            affecting.push(loss);
        }
    }
    affecting
}

/// The entry at a path in a snapshot, or `None` if there is none. It reuses the scope's views and manifests.
async fn look_up_entry(
    reader: &mut dyn SnapshotReader,
    scope: &SelectionScope<'_>,
    record: &SnapshotRecord,
    path: &Path,
) -> Result<Option<EntryContent>, RepoError> {
    let open = scope.views.iter().find(|(member, _)| reader.can_share_context(member, record));
    let view = match open {
        Some((_, view)) => view.clone(),
        None => Arc::new(SnapshotView::new(reader.context_to_read(record).await?, reader.segments(record).await?)),
    };
    let snapshot = match scope.listed_manifest(record) {
        Some(listed) => listed.clone()?,
        None => view.open_snapshot(record.commit.object).await?,
    };
    Ok(view.find_entry(&snapshot, path).await?.map(|entry| entry.what))
}

pub(super) async fn within_timeout<T>(step: impl Future<Output = Result<T, RepoError>>) -> Result<T, RepoError> {
    let done = tokio::time::timeout(STEP_TIMEOUT, Box::pin(step)).await;
    done.unwrap_or_else(|_| Err(RepoError::new(RepoErrorKind::Retry, "the storage or the orchestrators do not answer")))
}
