//! Finds the earlier snapshots with data that a selected one lacks, by the rules of `control::snapshots`.

use control::snapshots::{Contents, Loss, LossKind, ShrinkageSearch, last_before_replacement, series_up_to};
use protocol::{
    format::{manifest::Stats, tree::What},
    path::Path,
    replicated::SnapshotRecord,
};
use repo::{RepoError, Snapshot, View};

use super::Scope;
use crate::Reader;

/// The parts of a manifest that are compared.
struct Figures {
    contents: Contents,
    stats: Stats,
}

impl Figures {
    fn of(shown: &Result<Snapshot, RepoError>) -> Option<Self> {
        let manifest = &shown.as_ref().ok()?.manifest;
        Some(Self { contents: Contents::of(manifest), stats: manifest.stats })
    }
}

/// The losses before `selected`. With a path, only those count that can affect it.
///
/// Other repositories are left out: a former storage may be offline, and its retries would delay a restore by minutes.
pub(super) async fn find(
    reader: &mut dyn Reader,
    scope: &Scope<'_>,
    selected: &SnapshotRecord,
    path: Option<&Path>,
) -> Result<Vec<Loss>, RepoError> {
    let mut earlier = scope.own(reader);
    earlier.retain(|snapshot| snapshot.repository == selected.repository);

    let mut losses = larger_or_held(reader, scope, &earlier, selected).await?;
    if !reader.knows_holds()
        && let Some(replaced) = replacement(reader, scope, &earlier, selected).await?
        && losses.iter().all(|loss| loss.earlier.id != replaced.earlier.id)
    {
        losses.push(replaced);
    }

    match path {
        Some(path) if path.parent().is_some() && !losses.is_empty() => {
            Ok(Box::pin(affecting(reader, losses, selected, path)).await)
        }
        _ => Ok(losses),
    }
}

async fn larger_or_held(
    reader: &mut dyn Reader,
    scope: &Scope<'_>,
    earlier: &[&SnapshotRecord],
    selected: &SnapshotRecord,
) -> Result<Vec<Loss>, RepoError> {
    let mut search = ShrinkageSearch::new(earlier.to_vec(), selected);
    let mut unread = search.unread();
    while !unread.is_empty() {
        let figures = read_figures(reader, scope, &unread, selected).await?;
        for (snapshot, figures) in unread.iter().zip(figures) {
            search.record(snapshot.id, figures.map(|figures| figures.contents));
        }
        unread = search.unread();
    }

    let loss = |earlier: &SnapshotRecord| Loss {
        kind: if earlier.is_held() { LossKind::Held } else { LossKind::Shrank },
        earlier: earlier.clone(),
        later: selected.id,
        before: search.contents(earlier).cloned(),
        after: search.contents(selected).cloned(),
    };
    Ok(search.finish().into_iter().map(loss).collect())
}

/// Reads the manifests of the whole series. A reader without holds has already fetched their commits.
async fn replacement(
    reader: &mut dyn Reader,
    scope: &Scope<'_>,
    earlier: &[&SnapshotRecord],
    selected: &SnapshotRecord,
) -> Result<Option<Loss>, RepoError> {
    let records = series_up_to(earlier.to_vec(), selected);
    let figures = read_figures(reader, scope, &records, selected).await?;
    let readable = records.into_iter().zip(figures).filter_map(|(record, figures)| Some((record, figures?.stats)));
    let series: Vec<_> = readable.collect();

    let earlier = last_before_replacement(&series).cloned();
    Ok(earlier.map(|earlier| Loss { kind: LossKind::Replaced, earlier, later: selected.id, before: None, after: None }))
}

/// The figures of each wanted snapshot, or `None` for one that cannot be read.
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
        match reader.show_all(group).await {
            Ok(shown) => figures.extend(shown.iter().map(Figures::of)),
            Err(error) if group.iter().any(|snapshot| snapshot.id == selected.id) => return Err(error),
            // A snapshot under keys that this machine lacks must not hide the others.
            Err(_) => figures.extend(group.iter().map(|_| None)),
        }
    }
    Ok(figures)
}

/// Keeps the losses that can affect a path. A loss stays if the path cannot be looked up.
async fn affecting(reader: &mut dyn Reader, losses: Vec<Loss>, selected: &SnapshotRecord, path: &Path) -> Vec<Loss> {
    let Ok(after) = look_up(reader, selected, path).await else { return losses };
    let mut affecting = Vec::new();
    for loss in losses {
        let before = look_up(reader, &loss.earlier, path).await;
        if before.ok().is_none_or(|before| loss.affects(before.as_ref(), after.as_ref())) {
            affecting.push(loss);
        }
    }
    affecting
}

async fn look_up(reader: &mut dyn Reader, record: &SnapshotRecord, path: &Path) -> Result<Option<What>, RepoError> {
    let context = reader.reading(record).await?;
    let view = View::new(context, reader.segments(record).await?);
    let snapshot = view.snapshot(record.commit.object).await?;
    Ok(view.entry(&snapshot, path).await?.map(|entry| entry.what))
}
