//! Serves a local user's own files to a process that has none of the client's keys.
//!
//! The agent opens each directory node for the user and removes the entries of others. The user's process runs the
//! ordinary operations over a [`Relay`](crate::Relay). `docs/design/own-files.md` has the rules.
//!
//! Invariant: the key of a stored directory node never leaves this module unmasked. A user can therefore get the keys
//! of a file's chunks only from an entry that has passed the filter.

mod filter;
mod granted;

use env::Files;
use protocol::{
    codec::blob::Blob,
    format::{
        chunk::{ChunkRef, MessageKey, Under},
        manifest::{Manifest, PathProblem},
        tree::{self, Branch, Entry, EntryContent},
    },
    ids::ChunkId,
    limits,
    local::files::{OwnExcerpt, OwnNames},
    path::{Path, PathBuf},
};

use self::filter::OwnEntryFilter;
pub use self::granted::GRANTED_EXCERPT_PATH;
use crate::{
    decrypt::ChunkDecryptor,
    error::{RepoError, RepoErrorKind},
    excerpt, paths,
    view::{SnapshotView, snapshot::Snapshot, spelling, trees},
};

/// A user of this machine, as the operating system has identified them.
#[derive(Debug, Clone)]
pub struct LocalUser {
    /// The name of the account.
    pub name: String,
    /// The home or profile directory.
    pub home: PathBuf,
    /// The folders that the account reads instead of its home directory, if it has been granted any.
    pub granted_folders: Vec<PathBuf>,
}

impl LocalUser {
    /// Reduces a snapshot to this user's home directory or granted folders. Returns `None` if it has nothing of theirs.
    #[env::boxed]
    pub async fn own_excerpt(&self, view: &SnapshotView, snapshot: &Snapshot) -> Result<Option<OwnExcerpt>, RepoError> {
        if is_foreign_import(snapshot, &view.context.host.name()) {
            return Ok(None);
        }
        if !self.granted_folders.is_empty() {
            return granted::granted_excerpt(self, view, snapshot).await;
        }
        let system = view.context.files.system();
        let Some(filter) = OwnEntryFilter::for_home(self, &snapshot.manifest, system) else { return Ok(None) };
        let Some((home, mut chain)) = self.find_home(view, snapshot, filter).await? else { return Ok(None) };
        let keys = &view.context.keys;
        let Some(entry) = chain.last_mut().filter(|entry| filter.for_subdirectories().is_visible_to_user(entry)) else {
            return Ok(None);
        };
        let sources = visible_sources(view, &snapshot.manifest, filter, &home, entry).await?;
        let problems = visible_problems(view, &snapshot.manifest, filter, &home, entry).await?;
        // The plain keys of the home directory's nodes would also open the entries of other users.
        filter.mask_entry(keys, self, entry);

        let (root, nodes) = excerpt::build_pruned_tree(keys, &[chain])?;
        let mut manifest = excerpt::reduced_manifest(snapshot, &home, root);
        manifest.paths = sources;
        excerpt::set_problems(&mut manifest, problems);
        // The other tags are the admin's, and may describe other users' files.
        let job = protocol::job::JobName::of_snapshot(&snapshot.commit.series, &snapshot.manifest.tags);
        manifest.tags.extend(job.and_then(|job| job.tag()));
        manifest.users =
            snapshot.manifest.users.iter().filter(|owner| owner.name.0 == self.name.as_bytes()).cloned().collect();
        // The restore gives files back to their groups by name.
        manifest.groups.clone_from(&snapshot.manifest.groups);
        let excerpt = excerpt::assemble_excerpt(keys, snapshot, &home, &manifest, nodes);
        Ok(Some(OwnExcerpt { excerpt, domain: keys.domain.clone() }))
    }

    /// The stored path of the home directory, and the entries from the root to it.
    async fn find_home(
        &self,
        view: &SnapshotView,
        snapshot: &Snapshot,
        filter: OwnEntryFilter,
    ) -> Result<Option<(PathBuf, Vec<Entry>)>, RepoError> {
        // A snapshot stores real paths, and `/home` or the home directory may be a symbolic link.
        let files = view.context.files.clone();
        let configured_home = self.home.clone();
        let resolved_home = view.context.run_blocking(move || resolve_home(&*files, &configured_home, filter)).await;
        for home in [&self.home, &resolved_home] {
            let home = Box::pin(spelling::stored_spelling(view, snapshot, home)).await?;
            match excerpt::entries_from_root(view, snapshot, &home).await {
                Ok(chain) if chain.last().is_some_and(is_directory) => return Ok(Some((home, chain))),
                Err(error) if error.kind != RepoErrorKind::NotFound => return Err(error),
                _ => {}
            }
        }
        Ok(None)
    }

    /// Decrypts a directory node for a user, who has only its masked key, and returns the entries that they may see.
    #[env::boxed]
    pub async fn read_own_names(&self, view: &SnapshotView, masked: Branch) -> Result<OwnNames, RepoError> {
        // The bytes are verified by their id alone, so that a wrong key is never taken for damage.
        let encrypted = view.trees.read_encrypted(&masked.node.id).await?;
        let keys = view.context.keys.clone();
        let user = self.clone();
        let decrypt_and_filter = move || {
            let refusal = |_| RepoError::new(RepoErrorKind::Denied, "this is not one of your directories");
            // The claimed filter needs no check: a forged one unmasks to a wrong key, and the decryption fails.
            let filter = OwnEntryFilter::of_masked(&masked.node);
            let mut branch = masked;
            filter.toggle_mask(&keys, &user, &mut branch.node);
            let node = ChunkDecryptor::new()?.decrypt_node_as_guest(&encrypted, &branch.node).map_err(refusal)?;
            let names = tree::decode(&node, &branch).map_err(|error| refusal(RepoError::decoding("a node", error)))?;
            Ok(filter.filter_and_mask(&keys, &user, names))
        };
        view.context.run_blocking(decrypt_and_filter).await
    }
}

/// Fetches the stored bytes of the first of these chunks, as many as fit into an answer.
///
/// They are of use only to a caller who has their keys.
#[env::boxed]
pub async fn encrypted_chunks(view: &SnapshotView, ids: &[ChunkId]) -> Result<Vec<Result<Blob, RepoError>>, RepoError> {
    let mut references = Vec::new();
    let mut answered_count = 0;
    let mut bytes = 0;
    for (id, location) in ids.iter().zip(view.index.locate_all(ids).await?) {
        bytes += location.map_or(0, |location| location.len as usize);
        // The first chunk is always answered, so that the caller makes progress.
        if answered_count > 0 && bytes > limits::LOCAL_CHUNKS_BYTES_MAX {
            break;
        }
        answered_count += 1;
        // Nothing is decrypted here, so the key and `under` are placeholders.
        let keyless_reference = |len| ChunkRef { id: *id, key: MessageKey([0; 32]), len, under: Under::Own(0) };
        references.extend(location.map(|location| keyless_reference(location.len)));
    }

    let fetched = view.cache_fetcher.clone().without_decryption().fetch(&references).await?;
    let mut chunks = Vec::new();
    for id in &ids[..answered_count] {
        chunks.push(match fetched.chunks.get(id) {
            Some(chunk) => chunk.clone().map(|encrypted| Blob(encrypted.to_vec())),
            None => Err(trees::unindexed_chunk_error(&view.index, id).await?),
        });
    }
    Ok(chunks)
}

/// Resolves the links above a home directory, and the directory itself if it is a link of root's. Blocks.
///
/// A user could point their own link behind a directory that is closed to them. On Windows, the uid names no owner.
fn resolve_home(files: &dyn Files, home: &Path, filter: OwnEntryFilter) -> PathBuf {
    let mut resolved = paths::resolve_parents(files, home);
    let is_owned_by_root =
        filter != OwnEntryFilter::Profile && files.stat(&resolved).is_ok_and(|metadata| metadata.uid == 0);
    if is_owned_by_root {
        // Only parents are resolved, so a dummy name makes the home directory one of them.
        resolved = paths::resolve_parents(files, &resolved.join("_"));
        resolved.pop();
    }
    resolved
}

/// Whether a snapshot was imported from another host, where the same account name may be another person's.
fn is_foreign_import(snapshot: &Snapshot, own_host: &str) -> bool {
    let host = &snapshot.manifest.host;
    // Kopia stores the name in lower case, and without its domain.
    let short = own_host.split_once('.').map_or(own_host, |(short, _)| short);
    snapshot.is_foreign() && !host.eq_ignore_ascii_case(own_host) && !host.eq_ignore_ascii_case(short)
}

/// The source paths to show to a user: `home` itself if a source contains it, and otherwise the sources below it that
/// the filter lets them see.
async fn visible_sources(
    view: &SnapshotView,
    manifest: &Manifest,
    filter: OwnEntryFilter,
    home: &Path,
    home_entry: &Entry,
) -> Result<Vec<Blob>, RepoError> {
    let mut visible = Vec::new();
    for source in &manifest.paths {
        let path = PathBuf::from(paths::to_os_string(source));
        if home.starts_with(&path) {
            return Ok(vec![paths::to_blob(home.as_os_str())]);
        }
        if let Ok(below) = path.strip_prefix(home)
            && is_path_visible(view, filter, home_entry.clone(), below).await?
        {
            visible.push(source.clone());
        }
    }
    Ok(visible)
}

/// The flaws of the backup whose names the user may know, because they are in a visible directory.
async fn visible_problems(
    view: &SnapshotView,
    manifest: &Manifest,
    filter: OwnEntryFilter,
    home: &Path,
    home_entry: &Entry,
) -> Result<Vec<PathProblem>, RepoError> {
    let mut visible = Vec::new();
    for problem in manifest.problems.iter().filter(|problem| !problem.is_about_attributes()) {
        let Ok(below) = Path::new(&problem.path).strip_prefix(home) else { continue };
        let is_hidden =
            filter == OwnEntryFilter::Granted && below.iter().any(|name| name.as_encoded_bytes().starts_with(b"."));
        if !is_hidden && is_path_visible(view, filter, home_entry.clone(), below.parent().unwrap_or(below)).await? {
            visible.push(problem.clone());
        }
    }
    Ok(visible)
}

/// Whether the filter admits each entry of a path below `entry`.
async fn is_path_visible(
    view: &SnapshotView,
    mut filter: OwnEntryFilter,
    mut entry: Entry,
    below: &Path,
) -> Result<bool, RepoError> {
    for name in below.iter() {
        let EntryContent::Directory { content } = entry.what else { return Ok(false) };
        let child = view.trees.find_path(content, &[paths::to_blob(name)]).await?;
        let Some(next_entry) = child.filter(|next_entry| filter.is_visible_to_user(next_entry)) else {
            return Ok(false);
        };
        entry = next_entry;
        filter = filter.for_subdirectories();
    }
    Ok(true)
}

fn is_directory(entry: &Entry) -> bool {
    matches!(entry.what, EntryContent::Directory { .. })
}
