//! The last check of the stored objects, before a commit names them.
//!
//! Invariant: no commit is written that names a pack or segment of its own which the storage has lost
//! or truncated. A disk that was exchanged in the middle of a backup has lost all of them, and one that
//! was rolled back has lost the newest, so the newest object shows whether the commit is stored beside
//! the others.

use crate::{
    context::RepoContext,
    error::{RepoError, RepoErrorKind},
    objects::ExpectedObject,
};

/// Fails if one of these objects is missing or has the wrong length.
#[env::boxed]
pub async fn recheck(context: &RepoContext, objects: &[ExpectedObject]) -> Result<(), RepoError> {
    let lost_objects = context.objects.find_lost(objects).await?;
    for object in lost_objects.iter() {
        context.damaged_objects.add(object.key);
    }
    let Some(ExpectedObject { key, .. }) = lost_objects.first() else { return Ok(()) };
    Err(RepoError::new(
        RepoErrorKind::Poisoned,
        format!(
            "the storage has lost or truncated {key}, which this backup just uploaded: check its disk and any limit \
             on object size"
        ),
    ))
}
