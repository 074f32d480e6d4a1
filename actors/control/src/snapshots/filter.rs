//! Filters on the time, job, tags and sources of snapshots, and the order in which snapshots are shown.

use protocol::{
    format::manifest::Manifest,
    job::JobName,
    path::{OsStr, OsStrExt as _, Path, PathBuf},
    replicated::SnapshotRecord,
    time::UnixMillis,
};

use super::{Moment, is_of_job};

/// The conditions that a snapshot must meet. The default accepts every snapshot.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SnapshotFilter {
    /// The snapshot was taken at or after this time.
    pub since: Option<UnixMillis>,
    /// The snapshot counts at this moment, if the user has chosen one.
    pub chosen_moment: Option<Moment>,
    /// The snapshot belongs to this job.
    pub job: Option<JobName>,
    /// Alternatives, of which one must apply. Each is a tag, or a comma-separated list of tags that are all required.
    pub tags: Vec<String>,
    /// Absolute paths that must all be among the snapshot's sources.
    pub sources: Vec<PathBuf>,
}

impl SnapshotFilter {
    /// Whether there is no condition.
    pub fn is_empty(&self) -> bool {
        self.since.is_none() && self.moment() == Moment::Now && !self.names_snapshots()
    }

    /// The moment at which the machine is read.
    pub fn moment(&self) -> Moment {
        self.chosen_moment.unwrap_or_default()
    }

    /// Whether the filter asks for the snapshots of one job, tag or source, and not for the machine.
    pub fn names_snapshots(&self) -> bool {
        self.job.is_some() || self.needs_manifest()
    }

    /// Whether a condition can be checked only with the snapshot's manifest.
    pub fn needs_manifest(&self) -> bool {
        !self.tags.is_empty() || !self.sources.is_empty()
    }

    /// Whether the snapshot meets the conditions on its time and its job.
    pub fn accepts_record(&self, snapshot: &SnapshotRecord) -> bool {
        let time = snapshot.taken_at();
        self.since.is_none_or(|since| since <= time)
            && !matches!(self.moment(), Moment::At(until) if time > until)
            && self.job.as_ref().is_none_or(|job| is_of_job(snapshot, job))
    }

    /// The filter for `latest` without a path. Unless it names a job, a tag or a source, it means the job `main` if
    /// that has a complete snapshot. Otherwise the job that happened to run last would be restored.
    pub fn for_bare_latest(&self, snapshots: &[&SnapshotRecord]) -> Self {
        let main = JobName::main();
        let has_main = snapshots.iter().any(|snapshot| snapshot.commit.complete && is_of_job(snapshot, &main));
        let means_main = has_main && !self.names_snapshots();
        if means_main { Self { job: Some(main), ..self.clone() } } else { self.clone() }
    }

    /// Whether the snapshot meets the conditions on its tags and sources.
    pub fn accepts_manifest(&self, manifest: &Manifest) -> bool {
        let has_tag = |wanted: &str| manifest.tags.iter().any(|tag| tag == wanted);
        let has_source = |wanted: &Path| {
            manifest.paths.iter().any(|path| is_same_path(Path::new(OsStr::from_bytes(&path.0)), wanted))
        };
        let matches_tags =
            self.tags.is_empty() || self.tags.iter().any(|list| has_tag(list) || list.split(',').all(has_tag));
        matches_tags && self.sources.iter().all(|source| has_source(source))
    }
}

/// Whether two paths differ at most in the Unicode form of their accents.
fn is_same_path(one: &Path, other: &Path) -> bool {
    use unicode_normalization::UnicodeNormalization as _;
    one == other || one.to_str().zip(other.to_str()).is_some_and(|(one, other)| one.nfd().eq(other.nfd()))
}

/// Sorts snapshots from the order of their commits into the order in which they were taken.
///
/// Only imported snapshots move. The others keep their order even if a clock was set back between them.
pub fn in_time_order<'a>(snapshots: impl IntoIterator<Item = &'a SnapshotRecord>) -> Vec<&'a SnapshotRecord> {
    let mut newest = UnixMillis(0);
    let mut timed = Vec::new();
    for snapshot in snapshots {
        if snapshot.original_time().is_none() {
            newest = newest.max(snapshot.at);
        }
        let time = if snapshot.original_time().is_some() { snapshot.taken_at() } else { newest };
        timed.push((time, snapshot));
    }
    timed.sort_by_key(|(time, _)| *time);
    timed.into_iter().map(|(_, snapshot)| snapshot).collect()
}
