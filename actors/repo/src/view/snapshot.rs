//! Loads a snapshot's commit and manifest.

use std::sync::OnceLock;

use futures_util::{StreamExt as _, stream};
use protocol::{
    format::{
        commit::{CommitBody, CommitObject},
        manifest::{Manifest, PathProblem},
        tree::Entry,
    },
    ids::{Sha256, SnapshotId},
    names::ObjectName,
    path::Path,
    share::Excerpt,
};

use crate::{
    context::RepoContext,
    decrypt::ChunkDecryptor,
    error::{RepoError, RepoErrorKind},
    keys::RepoKeys,
};

/// Commits that are read at the same time.
const COMMITS_IN_FLIGHT: usize = 8;

/// A snapshot whose commit was checked and whose manifest was opened.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Snapshot {
    /// Its id.
    pub id: SnapshotId,
    /// Its commit object.
    pub object: ObjectName,
    /// The signed body of the commit.
    pub commit: CommitBody,
    /// The decrypted manifest.
    pub manifest: Manifest,
}

impl Snapshot {
    /// The snapshot that a guest sees for a share.
    pub fn of_excerpt(excerpt: &Excerpt) -> Result<Self, RepoError> {
        let object = excerpt.object;
        let commit = excerpt.commit.clone();
        let manifest = Manifest::decode(&excerpt.manifest.0, &commit.nodes);
        let manifest = manifest.map_err(|error| RepoError::decoding("the share", error))?;
        Ok(Self { id: SnapshotId(object.hash.0), object, commit, manifest })
    }

    /// The root directory, if it was backed up itself.
    pub fn root_if_backed_up(&self) -> Option<Entry> {
        let is_source = self.manifest.paths.iter().any(|path| path.0 == b"/");
        is_source.then(|| self.manifest.root.clone())
    }

    /// Whether another program backed up its files. A rewritten backup is an import too, and has all that a backup records.
    pub fn is_foreign(&self) -> bool {
        self.commit.original_time.is_some() && self.manifest.original.is_none_or(|original| original.is_foreign)
    }

    /// The problems of its backup that concern only the attributes of stored files.
    pub fn attribute_problems(&self) -> impl Iterator<Item = &PathProblem> {
        self.manifest.problems.iter().filter(|problem| problem.is_about_attributes())
    }

    /// The number of the problems of its backup for which the manifest had no space.
    pub(crate) fn unnamed_problem_count(&self) -> u64 {
        self.manifest.stats.problems.saturating_sub(self.manifest.problems.len() as u64)
    }

    /// The error of a path that is not in it.
    pub fn path_not_found(&self, path: &Path) -> RepoError {
        let path = protocol::path::shown(path);
        RepoError::new(RepoErrorKind::NotFound, format!("{} is not in snapshot {}", path.display(), self.id.short()))
    }
}

/// Reads a snapshot's commit and manifest, and checks hash, signature and owner.
#[env::boxed]
pub async fn load_snapshot(context: &RepoContext, object: ObjectName) -> Result<Snapshot, RepoError> {
    // Local users and the guests of a share lack the client's keys. They see only an excerpt of the snapshot.
    if let Some(relay) = &context.relay {
        return Snapshot::of_excerpt(&relay.excerpt(object).await?);
    }
    if let Some(excerpt) = &context.keys.guest_excerpt {
        return Snapshot::of_excerpt(excerpt);
    }
    let bytes = context.objects.get(&context.keys.commit_object(object), None).await?;
    decode_snapshot(&context.keys, object, &bytes)
}

/// Checks a commit object's hash, signature and owner, and decrypts its manifest.
fn decode_snapshot(keys: &RepoKeys, object: ObjectName, bytes: &[u8]) -> Result<Snapshot, RepoError> {
    let key = keys.commit_object(object);
    if Sha256::of(bytes) != object.hash {
        return Err(RepoError::corrupt(format!("commit {key} is damaged: its bytes do not match its name")));
    }
    let decoding_error = |error| RepoError::decoding(format_args!("commit {key}"), error);
    let commit = CommitObject::verify(bytes, keys.commit_keys()).map_err(|error| {
        // A commit that a successor of these keys has signed is not damaged, so the user gets different advice.
        match CommitBody::verify_self_certified(bytes, &keys.client) {
            Ok((_, later_certificate))
                if later_certificate.commit_keys().iter().any(|key| keys.commit_keys().contains(key)) =>
            {
                RepoError::invalid(
                    "it was created after the client's keys were rotated: use the client's newest recovery kit",
                )
            }
            _ => decoding_error(error),
        }
    })?;
    if commit.repository != keys.repository || commit.client != keys.client || commit.lease != object.lease {
        return Err(RepoError::corrupt(format!("commit {key} was made for another repository, client or lease")));
    }
    let manifest = ChunkDecryptor::new()?.decrypt_manifest(keys, &commit);
    let manifest = manifest.map_err(|error| RepoError::corrupt(format!("commit {key} is damaged")).because(error))?;
    Ok(Snapshot { id: SnapshotId(object.hash.0), object, commit, manifest })
}

/// Reads several snapshots concurrently. It uses cached commits, so success does not prove that the stored ones are
/// intact. After the storage fails to answer once, no further requests are made.
#[env::boxed]
pub async fn load_snapshots(context: &RepoContext, objects: &[ObjectName]) -> Vec<Result<Snapshot, RepoError>> {
    let outage = OnceLock::new();
    let loads = stream::iter(objects.to_vec()).map(|object| load_cached_snapshot(context, object, &outage));
    loads.buffered(COMMITS_IN_FLIGHT).collect().await
}

/// Reads a snapshot from the cached commit, or else from the storage. `outage` holds the error of a storage that did
/// not answer, and prevents further requests.
async fn load_cached_snapshot(
    context: &RepoContext,
    object: ObjectName,
    outage: &OnceLock<RepoError>,
) -> Result<Snapshot, RepoError> {
    let keys = &context.keys;
    // A guest's snapshot comes with the share, so there is no commit to read or cache.
    if keys.guest_excerpt.is_some() {
        return load_snapshot(context, object).await;
    }
    let cache_name = keys.cache_name(b"cmmt", &[object.to_string().as_bytes()]);
    if let Some(bytes) = context.cache.get(&cache_name).await
        && let Ok(snapshot) = decode_snapshot(keys, object, &bytes)
    {
        return Ok(snapshot);
    }
    if let Some(error) = outage.get() {
        return Err(error.clone());
    }
    let bytes = context.objects.get(&keys.commit_object(object), None).await.inspect_err(|error| {
        if error.kind == RepoErrorKind::Retry {
            _ = outage.set(error.clone());
        }
    })?;
    let snapshot = decode_snapshot(keys, object, &bytes)?;
    context.cache.insert(cache_name, bytes);
    Ok(snapshot)
}
