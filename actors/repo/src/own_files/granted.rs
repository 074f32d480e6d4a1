//! Reduces a snapshot to the folders that were granted to an account.

use protocol::{job::JobName, local::files::OwnExcerpt, path::Path};

use super::{LocalUser, filter::Filter, is_directory, own_sources};
use crate::{
    error::{Kind, RepoError},
    excerpt,
    view::{View, snapshot::Snapshot},
};

/// The path of every excerpt of granted folders. That of a home directory never has it.
pub const GRANTED_EXCERPT_PATH: &str = "/";

/// Returns `None` if the snapshot has none of the folders. No link is followed, on the disk or in the snapshot.
#[env::boxed]
pub(super) async fn granted_excerpt(
    user: &LocalUser,
    view: &View,
    snapshot: &Snapshot,
) -> Result<Option<OwnExcerpt>, RepoError> {
    let keys = &view.context.keys;
    let mut ways = Vec::new();
    let mut sources = Vec::new();
    for folder in &user.granted {
        let mut way = match excerpt::way(view, snapshot, folder).await {
            Err(error) if error.kind == Kind::NotFound => continue,
            way => way?,
        };
        let Some(entry) = way.last_mut().filter(|entry| is_directory(entry)) else { continue };
        sources.extend(own_sources(view, &snapshot.manifest, Filter::Granted, folder, entry).await?);
        Filter::Granted.mask_entry(keys, user, entry);
        ways.push(way);
    }
    let Some(first) = user.granted.first().filter(|_| !ways.is_empty()) else { return Ok(None) };

    let (root, nodes) = excerpt::nest(keys, &ways)?;
    let mut manifest = excerpt::manifest(snapshot, first, root);
    manifest.paths = sources;
    let is_granted = |path: &Path| user.granted.iter().any(|folder| path.starts_with(folder));
    let problems = snapshot.manifest.problems.iter().filter(|problem| is_granted(Path::new(&problem.path)));
    manifest.stats.problems = problems.count() as u64;
    let job = JobName::of_snapshot(&snapshot.commit.series, &snapshot.manifest.tags);
    manifest.tags.extend(job.and_then(|job| job.tag()));
    let excerpt = excerpt::assemble(keys, snapshot, Path::new(GRANTED_EXCERPT_PATH), &manifest, nodes);
    Ok(Some(OwnExcerpt { excerpt, domain: keys.domain.clone() }))
}
