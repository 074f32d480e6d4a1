//! Finds the earlier snapshots with data that a selected one lacks, by the rules of `control::snapshots`.

use std::{sync::Arc, time::Duration};

use control::snapshots::{
    Caution, Contents, Loss, LossKind, ShrinkageSearch, Totals, last_before_replacement, rewrites_to_compare,
    series_up_to,
};
use protocol::{format::tree::What, path::Path, replicated::SnapshotRecord};
use repo::{Change, Kind, RepoError, Snapshot, View};

use super::Scope;
use crate::Reader;

/// The time for which each step may delay a command. The command itself waits much longer for a storage that is
/// offline.
const TIMEOUT: Duration = Duration::from_secs(20);

/// The parts of a manifest that are compared.
struct Figures {
    contents: Contents,
    totals: Totals,
}

impl Figures {
    fn of(shown: &Result<Snapshot, RepoError>) -> Option<Self> {
        let Snapshot { manifest, commit, .. } = shown.as_ref().ok()?;
        let totals = Totals {
            stats: manifest.stats,
            counts: commit.file_counts().unwrap_or_default(),
            excluded: manifest.excluded_files(),
            is_rewritten: manifest.original().is_some(),
            bytes_added: None,
        };
        Some(Self { contents: Contents::of(manifest), totals })
    }
}

/// The cautions about losses before `selected`. With a path, only those count that can affect it.
pub(super) async fn find(
    reader: &mut dyn Reader,
    scope: &Scope<'_>,
    selected: &SnapshotRecord,
    path: Option<&Path>,
) -> Vec<Caution> {
    // A former storage may be offline, so its snapshots count only if a listing has already read them.
    let mut earlier = scope.own(reader);
    earlier.retain(|snapshot| snapshot.repository == selected.repository || scope.contents(snapshot).is_some());

    let mut search = ShrinkageSearch::new(earlier.clone(), selected);
    for snapshot in &earlier {
        if let Some(shown) = scope.contents(snapshot) {
            search.record(snapshot.id, Figures::of(shown).map(|figures| figures.contents));
        }
    }
    let mut failure = read_sizes(reader, scope, &mut search, selected).await.err();
    let mut losses = larger_or_held(&search, selected);

    if failure.is_none() && !reader.knows_holds() {
        match replacement(reader, scope, &earlier, selected).await {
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
        losses = Box::pin(affecting(reader, scope, losses, selected, path)).await;
    }
    let first_loss_at = losses.iter().map(|loss| loss.earlier.taken_at()).min();
    for loss in &mut losses {
        loss.follows_loss = Some(loss.earlier.taken_at()) > first_loss_at;
    }

    let uncompared = failure.map(|error| Caution::Uncompared { snapshot: selected.id, error: error.full_message() });
    losses.into_iter().map(|loss| Caution::Loss(Box::new(loss))).chain(uncompared).collect()
}

/// Supplies the manifests that the search asks for.
async fn read_sizes(
    reader: &mut dyn Reader,
    scope: &Scope<'_>,
    search: &mut ShrinkageSearch<'_>,
    selected: &SnapshotRecord,
) -> Result<(), RepoError> {
    let mut unread = search.unread();
    while !unread.is_empty() {
        let figures = read_figures(reader, scope, &unread, selected).await?;
        for (snapshot, figures) in unread.iter().zip(figures) {
            search.record(snapshot.id, figures.map(|figures| figures.contents));
        }
        unread = search.unread();
    }
    Ok(())
}

/// Turns the earlier snapshots that a search has found into losses. Held ones are found even if no manifest was read.
fn larger_or_held(search: &ShrinkageSearch<'_>, selected: &SnapshotRecord) -> Vec<Loss> {
    let kind_of = |earlier: &SnapshotRecord| {
        let is_same_series = earlier.commit.series == selected.commit.series;
        if earlier.is_held() {
            LossKind::Held
        } else if is_same_series && selected.looks_attacked() && !earlier.looks_attacked() {
            LossKind::Attacked
        } else {
            LossKind::Shrank
        }
    };
    let loss = |earlier: &SnapshotRecord| Loss {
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
async fn replacement(
    reader: &mut dyn Reader,
    scope: &Scope<'_>,
    earlier: &[&SnapshotRecord],
    selected: &SnapshotRecord,
) -> Result<Option<Loss>, RepoError> {
    let records = series_up_to(earlier.to_vec(), selected);
    let figures = read_figures(reader, scope, &records, selected).await?;
    let readable = records.into_iter().zip(figures).filter_map(|(record, figures)| Some((record, figures?.totals)));
    let mut series: Vec<_> = readable.collect();
    if let Err(error) = within_timeout(compare_rewrites(reader, &mut series)).await {
        tracing::debug!(%error, "cannot compare the rewritten snapshots, so their statistics decide");
    }

    let earlier = last_before_replacement(&series).cloned();
    Ok(earlier.map(|earlier| Loss {
        kind: LossKind::Replaced,
        earlier,
        later: selected.id,
        before: None,
        after: None,
        follows_loss: false,
    }))
}

/// Measures the new data of the rewritten snapshots whose statistics may overstate it.
async fn compare_rewrites(reader: &mut dyn Reader, series: &mut [(&SnapshotRecord, Totals)]) -> Result<(), RepoError> {
    let mut visit = |_: &Change<'_>| true;
    for (before, position) in rewrites_to_compare(series) {
        let after = series[position].0;
        let summary = reader.diff(before, after, "/".into(), &mut visit).await?;
        series[position].1.bytes_added = Some(summary.bytes_added);
    }
    Ok(())
}

/// The figures of each wanted snapshot, or `None` for one that is damaged. An outage is an error.
async fn read_figures(
    reader: &mut dyn Reader,
    scope: &Scope<'_>,
    wanted: &[&SnapshotRecord],
    selected: &SnapshotRecord,
) -> Result<Vec<Option<Figures>>, RepoError> {
    let from_listing: Option<Vec<_>> =
        wanted.iter().map(|snapshot| scope.contents(snapshot).map(Figures::of)).collect();
    if let Some(figures) = from_listing {
        return Ok(figures);
    }

    let wanted: Vec<SnapshotRecord> = wanted.iter().copied().cloned().collect();
    let groups: Vec<_> = wanted.chunk_by(|one, next| reader.reads_alike(one, next)).collect();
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
                Err(error) if error.kind == Kind::Retry => return Err(error),
                snapshot => figures.push(Figures::of(&snapshot)),
            }
        }
    }
    Ok(figures)
}

/// Keeps the losses that can affect a path. A loss stays if the path cannot be looked up.
async fn affecting(
    reader: &mut dyn Reader,
    scope: &Scope<'_>,
    losses: Vec<Loss>,
    selected: &SnapshotRecord,
    path: &Path,
) -> Vec<Loss> {
    let Ok(after) = within_timeout(look_up(reader, scope, selected, path)).await else { return losses };
    let mut affecting = Vec::new();
    for loss in losses {
        let before = within_timeout(look_up(reader, scope, &loss.earlier, path)).await;
        if before.ok().is_none_or(|before| loss.affects(before.as_ref(), after.as_ref())) {
            affecting.push(loss);
        }
    }
    affecting
}

/// The entry at a path in a snapshot, or `None` if there is none. It reuses the scope's views and manifests.
async fn look_up(
    reader: &mut dyn Reader,
    scope: &Scope<'_>,
    record: &SnapshotRecord,
    path: &Path,
) -> Result<Option<What>, RepoError> {
    let open = scope.views.iter().find(|(member, _)| reader.reads_alike(member, record));
    let view = match open {
        Some((_, view)) => view.clone(),
        None => Arc::new(View::new(reader.reading(record).await?, reader.segments(record).await?)),
    };
    let snapshot = match scope.contents(record) {
        Some(listed) => listed.clone()?,
        None => view.snapshot(record.commit.object).await?,
    };
    Ok(view.find_entry(&snapshot, path).await?.map(|entry| entry.what))
}

pub(super) async fn within_timeout<T>(step: impl Future<Output = Result<T, RepoError>>) -> Result<T, RepoError> {
    let done = tokio::time::timeout(TIMEOUT, Box::pin(step)).await;
    done.unwrap_or_else(|_| Err(RepoError::new(Kind::Retry, "the storage or the orchestrators do not answer")))
}
