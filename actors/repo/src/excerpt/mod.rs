//! Extracts the part of a snapshot that a share exposes.
//!
//! Invariant: an excerpt reveals the names and attributes of the shared path's ancestors, but not their other entries.

mod data_dirs;

use std::collections::BTreeMap;

use protocol::{
    codec::blob::Blob,
    format::{
        commit::CommitBody,
        manifest::{Manifest, PathProblem},
        tree::{Branch, Entry, EntryContent, NodeBuilder},
    },
    names::ObjectName,
    path::{Path, PathBuf},
    share::Excerpt,
};

use crate::{
    context::RepoContext,
    encrypt::ChunkEncryptor,
    error::{RepoError, RepoErrorKind},
    index::IndexSegments,
    keys::RepoKeys,
    paths,
    view::{SnapshotView, snapshot::Snapshot, spelling::stored_spelling},
};

/// The problems that an excerpt names. The rest are only counted.
const PROBLEMS_NAMED_MAX: usize = 64;

/// The snapshot and path to share.
pub struct ExcerptRun {
    /// The snapshot's commit object.
    pub snapshot: ObjectName,
    /// The index segments that locate its chunks.
    pub segments: IndexSegments,
    /// An absolute path in it.
    pub path: PathBuf,
    /// Whether the share follows later snapshots.
    pub follows_later_snapshots: bool,
    /// The client's data directory, which is never shared.
    pub data_dir: PathBuf,
}

/// Builds a snapshot that contains only the run's path and its ancestors.
#[env::boxed]
pub async fn excerpt(context: &RepoContext, mut run: ExcerptRun) -> Result<Excerpt, RepoError> {
    let keys = &context.keys;
    let view = SnapshotView::new(context.clone(), run.segments);
    let snapshot = view.open_snapshot(run.snapshot).await?;
    run.path = Box::pin(stored_spelling(&view, &snapshot, &run.path)).await?;
    let chain = entries_from_root(&view, &snapshot, &run.path).await?;
    data_dirs::refuse_data_dirs(&view, &snapshot, &run.path, &run.data_dir).await?;
    let (root, nodes) = build_pruned_tree(keys, &[chain])?;
    let mut manifest = reduced_manifest(&snapshot, &run.path, root);
    let is_shared =
        |problem: &&PathProblem| !problem.is_about_attributes() && Path::new(&problem.path).starts_with(&run.path);
    set_problems(&mut manifest, snapshot.manifest.problems.iter().filter(is_shared).cloned().collect());
    Ok(Excerpt {
        follows: run.follows_later_snapshots,
        ..assemble_excerpt(keys, &snapshot, &run.path, &manifest, nodes)
    })
}

/// The entries from the root to `path`, including both.
pub(crate) async fn entries_from_root(
    view: &SnapshotView,
    snapshot: &Snapshot,
    path: &Path,
) -> Result<Vec<Entry>, RepoError> {
    let mut chain = vec![snapshot.manifest.root.clone()];
    for ancestor in path.ancestors().collect::<Vec<_>>().into_iter().rev().skip(1) {
        chain.extend(view.entry_unless_root(snapshot, ancestor).await.map_err(|error| match error.kind {
            RepoErrorKind::NotFound => snapshot.path_not_found(path),
            _ => error,
        })?);
    }
    Ok(chain)
}

/// Builds a tree that has only the entries in these chains, each of which leads from the root to a path. Returns the
/// root and the new, encrypted nodes.
pub(crate) fn build_pruned_tree(keys: &RepoKeys, chains: &[Vec<Entry>]) -> Result<(Entry, Vec<Blob>), RepoError> {
    let chains: Vec<&[Entry]> = chains.iter().map(Vec::as_slice).collect();
    let mut nodes = Vec::new();
    let root = merge_entry_chains(keys, &mut ChunkEncryptor::new(keys.domain.codec)?, &chains, &mut nodes)?;
    Ok((root, nodes))
}

/// Rebuilds the directory with which all `chains` of entries begin, so that it reveals only the children that they lead
/// through. A chain that ends there keeps its whole content. The new, encrypted nodes are appended to `nodes`.
fn merge_entry_chains(
    keys: &RepoKeys,
    encryptor: &mut ChunkEncryptor,
    chains: &[&[Entry]],
    nodes: &mut Vec<Blob>,
) -> Result<Entry, RepoError> {
    let mut directory = None;
    let mut chains_by_child: BTreeMap<&[u8], Vec<&[Entry]>> = BTreeMap::new();
    for (entry, rest) in chains.iter().filter_map(|chain| chain.split_first()) {
        let Some(child) = rest.first() else { return Ok(entry.clone()) };
        chains_by_child.entry(child.name.0.as_slice()).or_default().push(rest);
        directory = Some(entry);
    }
    let directory = directory.cloned().ok_or_else(|| RepoError::internal("the shared path has no root"))?;

    let mut builder = NodeBuilder::default();
    let mut plain_nodes = Vec::new();
    for chains in chains_by_child.values() {
        plain_nodes.extend(builder.push(merge_entry_chains(keys, encryptor, chains, nodes)?));
    }
    plain_nodes.extend(builder.finish());
    let mut content = Vec::new();
    for (first_name, node) in plain_nodes {
        let (node, encrypted) = encryptor.encrypt_node(keys, keys.secrets.own.nodes.message_key(&node), &node);
        nodes.push(Blob(encrypted));
        content.push(Branch { first: first_name, node });
    }
    Ok(Entry::new(directory.name, directory.attributes, EntryContent::Directory { content }))
}

/// An excerpt of `path` that does not follow later snapshots.
pub(crate) fn assemble_excerpt(
    keys: &RepoKeys,
    snapshot: &Snapshot,
    path: &Path,
    manifest: &Manifest,
    nodes: Vec<Blob>,
) -> Excerpt {
    let (manifest, root_nodes) = manifest.encode();
    Excerpt {
        path: paths::to_blob(path.as_os_str()),
        follows: false,
        object: snapshot.object,
        commit: CommitBody {
            nodes: root_nodes,
            // The recipient gets neither the nodes of unfinished files, nor the wrapped keys, nor the full manifest.
            held: Vec::new(),
            ring: Default::default(),
            manifest: Default::default(),
            ..snapshot.commit.clone()
        },
        manifest: Blob(manifest),
        nodes,
        commit_keys: keys.commit_keys().to_vec(),
        ciphers: keys.ciphers(),
        more: Default::default(),
    }
}

/// A manifest reduced to the host, system, times, program, shared path and number of problems below that path.
pub(crate) fn reduced_manifest(snapshot: &Snapshot, path: &Path, root: Entry) -> Manifest {
    let Manifest { host, paths: sources, started, finished, program, .. } = snapshot.manifest.clone();
    let mut manifest = Manifest {
        host,
        paths: if path == Path::new("/") { sources } else { vec![paths::to_blob(path.as_os_str())] },
        started,
        finished,
        program,
        root,
        ..Manifest::default()
    };
    manifest.set_origin(snapshot.manifest.system(), Default::default());
    manifest
}

/// Gives the manifest of an excerpt its problems.
pub(crate) fn set_problems(manifest: &mut Manifest, problems: Vec<PathProblem>) {
    manifest.stats.problems = problems.len() as u64;
    manifest.problems = problems.into_iter().take(PROBLEMS_NAMED_MAX).collect();
}
