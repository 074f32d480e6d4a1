//! Merges the layers of a machine's state into one tree, which every reader can take in place of a snapshot.
//!
//! Only the directories in which layers meet are built anew. They are held in memory, and refer to the stored nodes
//! of everything else.

use std::{collections::BTreeMap, sync::Arc};

use futures_util::{FutureExt as _, future::BoxFuture};
use protocol::{
    codec::{self, blob::Blob},
    format::{
        chunk::{ChunkRef, MessageKey, Under},
        manifest::Manifest,
        tree::{Branch, Entry, EntryContent, Names},
    },
    ids::ChunkId,
    local::files::OwnNames,
    path::{Path, PathBuf},
};

use super::{
    SnapshotView,
    snapshot::Snapshot,
    trees::{DirectoryStream, MergedNodes},
};
use crate::{
    error::{RepoError, RepoErrorKind},
    paths,
    region::PathRegion,
};

/// The entries of one merged node. Each lookup copies a node, so they are small.
const NODE_ENTRIES_MAX: usize = 128;

/// The entry that one layer has at a path.
type LayerEntry<'a> = (&'a PathRegion, Entry);

impl SnapshotView {
    /// Merges snapshots whose regions do not overlap, and which this view can read. The result has the id of the first.
    /// A view reads it once it has got the nodes through [`super::trees::TreeReader::add_merged`].
    #[env::boxed]
    pub async fn merge(&self, layers: &[(Snapshot, Arc<PathRegion>)]) -> Result<(Snapshot, MergedNodes), RepoError> {
        let mut merged = layers.first().ok_or_else(|| RepoError::internal("a state has no layer"))?.0.clone();
        let mut nodes = MergedNodes::new();
        let roots = layers.iter().map(|(snapshot, region)| (&**region, snapshot.manifest.root.clone()));
        let root = self.merge_entry("/".into(), roots.collect(), &mut nodes).await?;

        let supplied = layers.iter().fold(PathRegion::default(), |all, (_, region)| all.union(region));
        let manifest = &mut merged.manifest;
        *manifest = Manifest { root, problems: Vec::new(), stats: Default::default(), ..manifest.clone() };
        for (snapshot, region) in layers {
            let layer = &snapshot.manifest;
            add_missing(&mut manifest.paths, &layer.paths, Clone::clone);
            add_missing(&mut manifest.users, &layer.users, |owner| owner.id);
            add_missing(&mut manifest.groups, &layer.groups, |owner| owner.id);
            let own = layer.problems.iter().filter(|problem| region.answers_for(Path::new(&problem.path), &supplied));
            manifest.problems.extend(own.cloned());
            manifest.stats.problems += snapshot.unnamed_problem_count();
        }
        manifest.stats.problems += manifest.problems.len() as u64;
        Ok((merged, nodes))
    }

    /// Merges the entries that the layers have at a path. There is at least one, and only directories come in several.
    fn merge_entry<'a>(
        &'a self,
        path: PathBuf,
        mut sides: Vec<LayerEntry<'a>>,
        nodes: &'a mut MergedNodes,
    ) -> BoxFuture<'a, Result<Entry, RepoError>> {
        async move {
            // The layer that supplies a directory itself also gives it its attributes.
            sides.sort_by_key(|(region, _)| !region.contains(&path));
            let (region, entry) = &sides[0];
            if !region.has_border_below(&path) {
                return Ok(entry.clone());
            }

            let mut children = BTreeMap::<Blob, Vec<LayerEntry<'_>>>::new();
            let mut content = Vec::new();
            let mut has_withheld = false;
            for (region, directory) in &sides {
                let EntryContent::Directory { content: stored } = &directory.what else { continue };
                let mut stream = DirectoryStream::new(stored.clone());
                while let Some(child) = stream.next(&self.trees).await.transpose() {
                    match child {
                        Ok(child) if is_in_region(region, &paths::join(&path, &child.name), &child) => {
                            children.entry(child.name.clone()).or_default().push((*region, child));
                        }
                        Ok(_) => {}
                        // Whoever reads the merged directory meets the damage again.
                        Err(error) if matches!(error.kind, RepoErrorKind::Corrupt | RepoErrorKind::NotFound) => {
                            content = vec![add_node(nodes, Blob::default(), Err(error))];
                        }
                        Err(error) => return Err(error),
                    }
                }
                has_withheld |= stream.has_withheld;
            }

            let mut entries = Vec::new();
            for (name, sides) in children {
                entries.push(self.merge_entry(paths::join(&path, &name), sides, nodes).await?);
            }
            // A directory without entries needs a node only to say that some are withheld.
            for part in entries.chunks(NODE_ENTRIES_MAX).chain((has_withheld && entries.is_empty()).then_some(&[][..]))
            {
                let first = part.first().map(|entry| entry.name.clone()).unwrap_or_default();
                content.push(add_node(nodes, first, Ok(OwnNames { names: Names::Entries(part.into()), has_withheld })));
            }
            Ok(Entry { what: EntryContent::Directory { content }, ..entry.clone() })
        }
        .boxed()
    }
}

/// Whether a region has the entry at `path`, or paths below it.
fn is_in_region(region: &PathRegion, path: &Path, entry: &Entry) -> bool {
    if matches!(entry.what, EntryContent::Directory { .. }) {
        return region.overlaps(path);
    }
    // With a border below it, a newer snapshot has a directory in place of this file.
    region.contains(path) && !region.has_border_below(path)
}

/// Stores a node under the hash of its contents, by which readers recognize equal directories.
fn add_node(nodes: &mut MergedNodes, first: Blob, node: Result<OwnNames, RepoError>) -> Branch {
    let bytes = node.as_ref().map_or_else(|error| error.full_message().into_bytes(), codec::encode);
    let id = ChunkId(*blake3::hash(&bytes).as_bytes());
    nodes.insert(id, node);
    Branch { first, node: ChunkRef { id, key: MessageKey([0; 32]), len: bytes.len() as u32, under: Under::Own(0) } }
}

fn add_missing<T: Clone, K: Ord>(all: &mut Vec<T>, more: &[T], key: impl Fn(&T) -> K) {
    all.extend_from_slice(more);
    all.sort_by_key(&key);
    all.dedup_by_key(|item| key(item));
}
