//! Extracts the part of a snapshot that a share exposes.
//!
//! Invariant: an excerpt reveals the names and attributes of the shared path's ancestors, but not their other entries.

mod data_dirs;

use std::collections::BTreeMap;

use protocol::{
    codec::blob::Blob,
    format::{
        commit::CommitBody,
        manifest::{Manifest, Stats},
        tree::{Branch, Entry, NodeBuilder, What},
    },
    names::ObjectName,
    path::{Path, PathBuf},
    share::Excerpt,
};

use crate::{
    context::Context,
    encrypt::ChunkEncryptor,
    error::{Kind, RepoError},
    index::Segments,
    keys::Keys,
    paths,
    view::{View, snapshot::Snapshot, spelling::stored_spelling},
};

/// The snapshot and path to share.
pub struct ExcerptJob {
    /// The snapshot's commit object.
    pub snapshot: ObjectName,
    /// The index segments that locate its chunks.
    pub segments: Segments,
    /// An absolute path in it.
    pub path: PathBuf,
    /// Whether the share follows later snapshots.
    pub follows: bool,
    /// The client's data directory, which is never shared.
    pub data_dir: PathBuf,
}

/// Builds a snapshot that contains only the run's path and its ancestors.
#[env::boxed]
pub async fn excerpt(context: &Context, mut run: ExcerptJob) -> Result<Excerpt, RepoError> {
    let keys = &context.keys;
    let view = View::new(context.clone(), run.segments);
    let snapshot = view.snapshot(run.snapshot).await?;
    run.path = Box::pin(stored_spelling(&view, &snapshot, &run.path)).await?;
    let chain = way(&view, &snapshot, &run.path).await?;
    data_dirs::check(&view, &snapshot, &run.path, &run.data_dir).await?;
    let (root, nodes) = nest(keys, &[chain])?;
    let manifest = manifest(&snapshot, &run.path, root);
    Ok(Excerpt { follows: run.follows, ..assemble(keys, &snapshot, &run.path, &manifest, nodes) })
}

/// The entries from the root to `path`, including both.
pub(crate) async fn way(view: &View, snapshot: &Snapshot, path: &Path) -> Result<Vec<Entry>, RepoError> {
    let mut chain = vec![snapshot.manifest.root.clone()];
    for ancestor in path.ancestors().collect::<Vec<_>>().into_iter().rev().skip(1) {
        chain.extend(view.entry(snapshot, ancestor).await.map_err(|error| match error.kind {
            Kind::NotFound => snapshot.path_not_found(path),
            _ => error,
        })?);
    }
    Ok(chain)
}

/// Builds a tree that has only the entries in these chains, each of which leads from the root to a path. Returns the
/// root and the new, encrypted nodes.
pub(crate) fn nest(keys: &Keys, chains: &[Vec<Entry>]) -> Result<(Entry, Vec<Blob>), RepoError> {
    let chains: Vec<&[Entry]> = chains.iter().map(Vec::as_slice).collect();
    let mut nodes = Vec::new();
    let root = merge_ways(keys, &mut ChunkEncryptor::new(keys.domain.codec)?, &chains, &mut nodes)?;
    Ok((root, nodes))
}

/// Rebuilds the entry with which all `chains` begin. A chain that ends there keeps its whole content.
fn merge_ways(
    keys: &Keys,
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
        plain_nodes.extend(builder.push(merge_ways(keys, encryptor, chains, nodes)?));
    }
    plain_nodes.extend(builder.finish());
    let mut content = Vec::new();
    for (first_name, node) in plain_nodes {
        let (node, encrypted) = encryptor.encrypt_node(keys, keys.secrets.own.nodes.key(&node), &node);
        nodes.push(Blob(encrypted));
        content.push(Branch { first: first_name, node });
    }
    Ok(Entry::new(directory.name, directory.attributes, What::Directory { content }))
}

/// An excerpt of `path` that does not follow later snapshots.
pub(crate) fn assemble(
    keys: &Keys,
    snapshot: &Snapshot,
    path: &Path,
    manifest: &Manifest,
    nodes: Vec<Blob>,
) -> Excerpt {
    let (manifest, root_nodes) = manifest.encode();
    Excerpt {
        path: paths::blob(path.as_os_str()),
        follows: false,
        object: snapshot.object,
        commit: CommitBody {
            nodes: root_nodes,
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
pub(crate) fn manifest(snapshot: &Snapshot, path: &Path, root: Entry) -> Manifest {
    let Manifest { host, paths: sources, started, finished, program, problems, .. } = snapshot.manifest.clone();
    let problems = problems.iter().filter(|problem| Path::new(&problem.path).starts_with(path)).count() as u64;
    let mut manifest = Manifest {
        host,
        paths: if path == Path::new("/") { sources } else { vec![paths::blob(path.as_os_str())] },
        started,
        finished,
        description: Default::default(),
        tags: Default::default(),
        excludes: Default::default(),
        program,
        stats: Stats { problems, ..Stats::default() },
        volumes: Default::default(),
        users: Default::default(),
        groups: Default::default(),
        problems: Vec::new(),
        more: Default::default(),
        root,
    };
    manifest.set_origin(snapshot.manifest.system(), Default::default());
    manifest
}
