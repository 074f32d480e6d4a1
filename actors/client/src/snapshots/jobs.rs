//! Reads the names of jobs from the manifests of their snapshots, which needs neither a policy nor an orchestrator.

use std::collections::BTreeSet;

use control::snapshots::{JobNames, is_of_job, is_same_job, newest_of_each_job};
use protocol::{job::JobName, replicated::SnapshotRecord};
use repo::{PathRegion, RepoError, RepoErrorKind, Snapshot};

use super::{ListedSnapshot, losses::within_timeout};
use crate::SnapshotReader;

/// The name of a snapshot's job, unless its manifest lacks it, as that of a share does.
pub fn job_of(snapshot: &Snapshot) -> Option<JobName> {
    let series = &snapshot.commit.series;
    if series.job().is_none() { Some(JobName::main()) } else { JobName::of_snapshot(series, &snapshot.manifest.tags) }
}

/// The names of the jobs in a listing.
pub fn listed_job_names(listing: &[ListedSnapshot]) -> JobNames {
    listing.iter().filter_map(|listed| job_of(listed.contents.as_ref().ok()?)).collect()
}

/// Reads one manifest of each named job among `snapshots`. A name stays unknown if that fails.
#[env::boxed]
pub async fn read_job_names(reader: &mut dyn SnapshotReader, snapshots: &[SnapshotRecord]) -> JobNames {
    let mut newest = newest_of_each_job(snapshots);
    newest.retain(|snapshot| snapshot.commit.series.job().is_some());

    let mut names = Vec::new();
    for snapshot in newest {
        // Unlike `show`, this does not report the commit of a purged snapshot as damaged.
        match within_timeout(reader.show_all(std::slice::from_ref(snapshot))).await {
            Ok(shown) => names.extend(shown.iter().flatten().filter_map(job_of)),
            // Each further job would wait for the same outage.
            Err(error) if error.kind == RepoErrorKind::Retry => break,
            Err(_) => {}
        }
    }
    names.into_iter().collect()
}

/// The jobs that back up a part of `wanted` and have no snapshot among those `of_moment`, although they have some
/// among `all`. Their files would otherwise be missing without a word.
#[env::boxed]
pub async fn jobs_without_snapshot(
    reader: &mut dyn SnapshotReader,
    all: &[SnapshotRecord],
    of_moment: &[SnapshotRecord],
    wanted: &PathRegion,
) -> Vec<JobName> {
    let mut absent = newest_of_each_job(all.iter().filter(|snapshot| snapshot.commit.complete));
    absent.retain(|newest| of_moment.iter().all(|snapshot| !is_same_job(snapshot, newest)));

    let mut jobs = Vec::new();
    for newest in absent {
        if let Ok(snapshot) = within_timeout(reader.show(newest)).await
            && repo::sources(&snapshot).any(|source| wanted.overlaps(&source))
        {
            jobs.extend(job_of(&snapshot));
        }
    }
    jobs
}

/// The jobs that have snapshots, for use when `job` has none. Returns `None` if `job` has any, even a forgotten or an
/// unreadable one.
#[env::boxed]
pub async fn jobs_instead_of(
    reader: &mut dyn SnapshotReader,
    job: &JobName,
) -> Result<Option<BTreeSet<String>>, RepoError> {
    let snapshots = reader.snapshots().await?;
    if snapshots.iter().any(|snapshot| is_of_job(snapshot, job)) {
        return Ok(None);
    }

    let mut hidden = reader.uncommitted();
    hidden.extend(reader.unlisted().into_iter().filter_map(|unlisted| unlisted.record));
    // A reader that may not list the forgotten snapshots cannot use them either.
    let forgotten = reader.forgotten().await.unwrap_or_default();
    hidden.extend(forgotten.into_iter().map(|(snapshot, _)| snapshot));
    if hidden.iter().any(|snapshot| is_of_job(snapshot, job)) {
        return Ok(None);
    }
    Ok(Some(read_job_names(reader, &snapshots).await.labels(&snapshots)))
}
