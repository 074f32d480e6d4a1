//! Names the series of each imported snapshot. `control::series::imports` sorts the snapshots.

use std::{collections::BTreeMap, path::PathBuf};

use control::series::imports::{self, ForeignSnapshot, ImportGroup};

use super::OldSnapshot;

/// The group of each snapshot, by its id.
#[derive(Default)]
pub struct SeriesGroups(BTreeMap<String, ImportGroup>);

impl SeriesGroups {
    /// Sorts a whole history, so that a snapshot's series does not depend on which others one run imports.
    pub fn of(listed: &[OldSnapshot]) -> Self {
        let mut listed: Vec<&OldSnapshot> = listed.iter().collect();
        listed.sort_by_key(|&snapshot| (snapshot.taken_at, &snapshot.id));
        let original = |snapshot: &&OldSnapshot| ForeignSnapshot {
            at: snapshot.taken_at,
            host: snapshot.host.clone(),
            name: snapshot.series.clone(),
            paths: snapshot.sources.iter().map(|path| path.to_string_lossy().into()).collect(),
            tags: snapshot.tags.clone(),
        };
        let groups = imports::group_snapshots(&listed.iter().map(original).collect::<Vec<_>>());
        Self(listed.iter().map(|snapshot| snapshot.id.clone()).zip(groups).collect())
    }

    /// The name and the paths that determine the series of a snapshot that has been opened.
    pub fn series_of(&self, program: &str, snapshot: &OldSnapshot) -> (String, Vec<PathBuf>) {
        let group = self.0.get(&snapshot.id).cloned().unwrap_or_default();
        let mask = |(index, source): (usize, &PathBuf)| {
            // The text of a path that is not UTF-8 may be that of another one too.
            let Some(text) = source.to_str() else { return source.clone() };
            group.paths.get(index).cloned().unwrap_or_else(|| group.mask_unlisted(text, snapshot.taken_at)).into()
        };
        let paths = snapshot.sources.iter().enumerate().map(mask).collect();
        let name = if group.name.is_empty() { program.into() } else { format!("{program} {}", group.name) };
        (name, paths)
    }
}
