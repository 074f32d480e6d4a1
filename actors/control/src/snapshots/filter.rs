//! Filters on the time, tags and sources of snapshots, and the order in which snapshots are shown.

use protocol::{
    format::manifest::Manifest,
    path::{OsStr, OsStrExt as _, Path, PathBuf},
    replicated::SnapshotRecord,
    time::UnixMillis,
};

/// The conditions that a snapshot must meet. The default accepts every snapshot.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SnapshotFilter {
    /// The snapshot was taken at or after this time.
    pub since: Option<UnixMillis>,
    /// The snapshot was taken at or before this time.
    pub until: Option<UnixMillis>,
    /// Alternatives, of which one must apply. Each is a tag, or a comma-separated list of tags that are all required.
    pub tags: Vec<String>,
    /// Absolute paths that must all be among the snapshot's sources.
    pub sources: Vec<PathBuf>,
}

impl SnapshotFilter {
    /// Whether there is no condition.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Whether a condition can be checked only with the snapshot's manifest.
    pub fn needs_manifest(&self) -> bool {
        !self.tags.is_empty() || !self.sources.is_empty()
    }

    /// Whether the snapshot meets the conditions on its time.
    pub fn accepts_time(&self, snapshot: &SnapshotRecord) -> bool {
        let time = snapshot.taken_at();
        self.since.is_none_or(|since| since <= time) && self.until.is_none_or(|until| time <= until)
    }

    /// Whether the snapshot meets the conditions on its tags and sources.
    pub fn accepts_manifest(&self, manifest: &Manifest) -> bool {
        let has_tag = |wanted: &str| manifest.tags.iter().any(|tag| tag == wanted);
        let has_source =
            |wanted: &Path| manifest.paths.iter().any(|path| Path::new(OsStr::from_bytes(&path.0)) == wanted);
        (self.tags.is_empty() || self.tags.iter().any(|list| has_tag(list) || list.split(',').all(has_tag)))
            && self.sources.iter().all(|source| has_source(source))
    }
}

/// Sorts snapshots from the order of their commits into the order in which they were taken.
///
/// Only imported snapshots move. The others keep their order even if a clock was set back between them.
pub fn in_time_order<'a>(snapshots: impl IntoIterator<Item = &'a SnapshotRecord>) -> Vec<&'a SnapshotRecord> {
    let mut newest = UnixMillis(0);
    let mut timed = Vec::new();
    for snapshot in snapshots {
        if snapshot.imported().is_none() {
            newest = newest.max(snapshot.at);
        }
        timed.push((snapshot.imported().map_or(newest, |_| snapshot.taken_at()), snapshot));
    }
    timed.sort_by_key(|(time, _)| *time);
    timed.into_iter().map(|(_, snapshot)| snapshot).collect()
}
