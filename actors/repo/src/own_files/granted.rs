//! Reduces a snapshot to the folders that were granted to an account.

use protocol::{
    format::{manifest::Manifest, tree::Entry},
    job::JobName,
    local::files::OwnExcerpt,
    path::{Path, PathBuf},
};

use super::{LocalUser, filter::OwnEntryFilter, is_directory, visible_problems, visible_sources};
use crate::{
    error::{RepoError, RepoErrorKind},
    excerpt, paths,
    view::{SnapshotView, snapshot::Snapshot},
};

/// The path of every excerpt of granted folders. That of a home directory never has it.
pub const GRANTED_EXCERPT_PATH: &str = "/";

/// Reduces a snapshot to the folders that root has granted to an account. Returns `None` if it has none of them. No
/// link is followed, on the disk or in the snapshot.
#[env::boxed]
pub(super) async fn granted_excerpt(
    user: &LocalUser,
    view: &SnapshotView,
    snapshot: &Snapshot,
) -> Result<Option<OwnExcerpt>, RepoError> {
    let keys = &view.context.keys;
    let mut chains = Vec::new();
    let mut sources = Vec::new();
    let mut named_problems = Vec::new();
    for folder in &user.granted_folders {
        let mut chain = match excerpt::entries_from_root(view, snapshot, folder).await {
            Err(error) if error.kind == RepoErrorKind::NotFound => continue,
            chain => chain?,
        };
        // A link could have brought in files from outside the grant.
        if may_have_followed_link(&snapshot.manifest, folder, &chain) {
            continue;
        }
        let Some(entry) = chain.last_mut().filter(|entry| is_directory(entry)) else { continue };
        sources.extend(visible_sources(view, &snapshot.manifest, OwnEntryFilter::Granted, folder, entry).await?);
        named_problems
            .extend(visible_problems(view, &snapshot.manifest, OwnEntryFilter::Granted, folder, entry).await?);
        OwnEntryFilter::Granted.mask_entry(keys, user, entry);
        chains.push(chain);
    }
    if chains.is_empty() {
        return Ok(None);
    }
    let Some(first_folder) = user.granted_folders.first() else { return Ok(None) };

    let (root, nodes) = excerpt::build_pruned_tree(keys, &chains)?;
    let mut manifest = excerpt::reduced_manifest(snapshot, first_folder, root);
    sources.sort();
    sources.dedup();
    manifest.paths = sources;
    excerpt::set_problems(&mut manifest, named_problems);
    // Only the job's tag is passed on. The others are the admin's, and may describe other users' files.
    let job = JobName::of_snapshot(&snapshot.commit.series, &snapshot.manifest.tags);
    manifest.tags.extend(job.and_then(|job| job.tag()));
    let excerpt = excerpt::assemble_excerpt(keys, snapshot, Path::new(GRANTED_EXCERPT_PATH), &manifest, nodes);
    Ok(Some(OwnExcerpt { excerpt, domain: keys.domain.clone() }))
}

/// Whether the folder may hold files from elsewhere. A backup follows the links among the parents of a source, and
/// stores them as directories, so a policy could name `FOLDER/link/shadow`. `chain` leads from the root to the folder.
fn may_have_followed_link(manifest: &Manifest, folder: &Path, chain: &[Entry]) -> bool {
    // Whoever can write above the folder can replace the folder itself with a link.
    let is_replaceable = chain
        .iter()
        .rev()
        .skip(1)
        .any(|ancestor| ancestor.attributes.uid != 0 || ancestor.attributes.mode & 0o022 != 0);
    // A source at depth 1 has only the folder as its parent. A deeper one may lead through a link inside it.
    let depth_max = if is_replaceable { 0 } else { 1 };
    let mut sources = manifest.paths.iter().map(|source| PathBuf::from(paths::to_os_string(source)));
    sources.any(|source| source.strip_prefix(folder).is_ok_and(|below| below.iter().count() > depth_max))
}
