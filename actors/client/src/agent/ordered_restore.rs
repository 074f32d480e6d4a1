//! Executes an order to restore, into a new subdirectory of the directory that the machine's configuration names.
//!
//! Invariant: an order chooses what is restored, never where. Nothing that exists is changed, and the answer holds only
//! counts and a cause.
//!
//! The directories above the original path are not restored, so their permissions no longer protect the files. Instead,
//! the subdirectory is private, and is handed to the owner of the restored path when the restore is over. Windows
//! restores no owners, so there it stays with the administrators.

use std::{io, sync::Arc};

use control::{
    orders::{check_restore_path, restore_directory_name},
    snapshots::{NoMatch, SnapshotAddress, SnapshotCaution, SnapshotFilter, SnapshotRef, ordered_snapshot},
};
use env::{
    Files,
    files::{Attributes, Directory, Kind, Name},
    run_blocking,
};
use protocol::{
    path::{OsStr, OsStrExt as _, Path, PathBuf},
    record::Order,
    replicated::Cause,
};
use repo::{CancellationToken, RepoError};

use crate::{
    Client, ResourceLimits, RestoreRequest, SnapshotReader, SpaceCheck,
    backup::by_policy::cause_of_error,
    folder_grant::{DEFAULT_RESTORE_DIR, FolderGrant},
    runs::FinishedRun,
    self_test,
    snapshots::{SelectError, SelectedSnapshot, SelectionScope, examined_snapshots, select_state},
};

/// The mode of a restore directory that the agent creates: users can reach their subdirectories.
const RESTORE_DIR_MODE: u32 = 0o755;
const PRIVATE_MODE: u32 = 0o700;

/// A failure: the cause that is reported to the orchestrators, and details for the local log.
struct OrderFailure(Cause, String);

impl From<RepoError> for OrderFailure {
    fn from(error: RepoError) -> Self {
        let cause = match cause_of_error(&error) {
            Cause::OTHER => Cause::NOT_RESTORED,
            known => known,
        };
        Self(cause, error.full_message())
    }
}

impl From<SelectError> for OrderFailure {
    fn from(error: SelectError) -> Self {
        match error {
            SelectError::Access(error) | SelectError::Search(error) => error.into(),
            SelectError::NoMatch(reason) => {
                let cause = match reason {
                    NoMatch::NoSnapshots | NoMatch::OnlyPartial { .. } | NoMatch::OnlyOfClones { .. } => {
                        Cause::NO_SNAPSHOT
                    }
                    NoMatch::PathNotFound(_) | NoMatch::BehindLink { .. } => Cause::PATH_NOT_FOUND,
                    _ => Cause::SNAPSHOT_NOT_FOUND,
                };
                Self(cause, "nothing was restored".into())
            }
        }
    }
}

impl Client {
    /// Executes an order to restore below `restore_dir`. Without that directory, only a granted path is restored.
    pub(super) async fn restore_ordered(
        &mut self,
        order: &Order,
        restore_dir: Option<&Path>,
        cancel: &CancellationToken,
    ) -> FinishedRun {
        let mut finished = FinishedRun::started_at(self.env.clock.now());
        if let Err(OrderFailure(cause, why)) =
            Box::pin(self.try_restore_ordered(order, restore_dir, &mut finished, cancel)).await
        {
            finished.fail(cause, &why);
        }
        finished
    }

    async fn try_restore_ordered(
        &mut self,
        order: &Order,
        restore_dir: Option<&Path>,
        finished: &mut FinishedRun,
        cancel: &CancellationToken,
    ) -> Result<(), OrderFailure> {
        let source =
            order.restore_source().ok_or_else(|| OrderFailure(Cause::OTHER, "the order names no path".into()))?;
        let path: PathBuf = Path::new(OsStr::from_bytes(&source.path.0)).components().collect();
        let is_granted = FolderGrant::load(&*self.env.disk).paths().iter().any(|folder| path.starts_with(folder));
        let restore_dir = restore_dir.or(is_granted.then_some(Path::new(DEFAULT_RESTORE_DIR)));
        let restore_dir = restore_dir
            .ok_or_else(|| OrderFailure(Cause::NO_RESTORE_DIRECTORY, "client.restore_dir is not set".into()))?;
        if self_test::is_required(&*self.env.disk, &self.env.host.name(), self.env.files.system()) {
            return Err(OrderFailure(
                Cause::NOT_SELF_TESTED,
                "`nuthatch self-test` has not passed on this machine".into(),
            ));
        }
        check_restore_path(&path).map_err(|why| OrderFailure(Cause::PATH_NOT_FOUND, why))?;
        let (reference, chosen_moment) = ordered_snapshot(&source);
        let needs_choice = chosen_moment.is_none() && !matches!(reference, SnapshotRef::IdPrefix(_));
        self.record_presence(&self.env.host.name()).await;
        let records = examined_snapshots(self).await.map_err(RepoError::from)?;
        let scope = SelectionScope::of(&records).with_filter(SnapshotFilter { chosen_moment, ..Default::default() });
        let address = SnapshotAddress { snapshot: reference, path: Some(path.clone()) };
        let (SelectedSnapshot { snapshot, cautions, .. }, state) = select_state(self, &scope, &address, &[]).await?;
        let is_directory = match self.file_at(&snapshot, &path).await {
            Err(error) if matches!(error.kind, repo::RepoErrorKind::NotFound | repo::RepoErrorKind::Invalid) => {
                return Err(OrderFailure(Cause::PATH_NOT_FOUND, error.full_message()));
            }
            file => file?.is_none(),
        };
        log_losses(&cautions);
        if needs_choice && cautions.iter().any(|caution| caution.alarming_loss().is_some()) {
            return Err(OrderFailure(Cause::AFTER_ALARM, "nothing was restored".into()));
        }

        let env = self.env.clone();
        let subdirectory = restore_dir.join(restore_directory_name(order));
        let unwritable = |error: io::Error| {
            OrderFailure(Cause::NOT_RESTORED, format!("cannot restore to {}: {error}", restore_dir.display()))
        };
        let files = env.files.clone();
        let to_create = subdirectory.clone();
        let private_dir = run_blocking(&*env.blocking, move || create_private_directory(&*files, &to_create))
            .await
            .map_err(unwritable)?;

        // A restore puts a directory's content directly into the target, and anything else under its own name.
        let copy = subdirectory.join(path.file_name().unwrap_or_default());
        let target = if is_directory { copy.clone() } else { subdirectory };
        let options = Default::default();

        let request =
            RestoreRequest { snapshot, path: Some(path), target, options, limits: ResourceLimits::of_agent() };
        let requests = state.split_request(request);
        if let Some(shortage) = SpaceCheck::new(self, &requests).await.shortage().await {
            return Err(OrderFailure(
                Cause::NOT_RESTORED,
                shortage + " If it compresses files, run `nuthatch restore --ignore-space`.",
            ));
        }
        let outcome = self.restore_all(requests, Arc::default(), cancel.clone()).await?;
        finished.run.files = outcome.files + outcome.others;
        finished.add_problems(&outcome.problems);
        if outcome.problems.count > 0 {
            finished.fail(Cause::NOT_RESTORED, "some files could not be restored");
        } else if outcome.flaws.count > 0 || cautions.iter().any(SnapshotCaution::is_incomplete) {
            // The advice for `NOT_RESTORED` is about the target directory, which is not at fault here.
            finished.add_problems(&outcome.flaws);
            finished.fail(
                Cause::OTHER,
                "the backups lack files of the folder, or have them torn: run `nuthatch restore` for it",
            );
        }
        tracing::info!(to = ?copy, "restored files on an order");
        let files = env.files.clone();
        run_blocking(&*env.blocking, move || give_to_owner(&*files, &*private_dir, &copy)).await.map_err(unwritable)
    }
}

/// The answer to an order has no text, so only the machine's log can name the snapshots that have more data.
fn log_losses(cautions: &[SnapshotCaution]) {
    for loss in cautions.iter().filter_map(SnapshotCaution::loss) {
        let earlier =
            loss.earlier_id().map_or_else(|| "an earlier one".to_owned(), |id| format!("snapshot {}", id.short()));
        tracing::warn!(
            "the ordered restore reads snapshot {}, which may lack files that {earlier} has",
            loss.later.short()
        );
    }
}

/// Creates a directory that only its owner can enter, and the restore directory above it if that is missing.
fn create_private_directory(files: &dyn Files, path: &Path) -> io::Result<Arc<dyn Directory>> {
    let restore_dir = path.parent().unwrap_or(path);
    let parent = match files.directory(restore_dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            let (above, name) = files.open_parent(restore_dir)?;
            let created = above.create_dir(name)?;
            set_access(&*created, RESTORE_DIR_MODE, None)?;
            created
        }
        metadata => metadata?,
    };
    // Anybody else who can write there could swap the new directory for their own.
    let metadata = parent.metadata()?;
    let has_other_owner = metadata.uid != 0 && Some(metadata.uid) != files.own_user();
    if has_other_owner || metadata.is_writable_by_others(|| parent.xattrs()) {
        return Err(io::Error::other("other users can write to this directory"));
    }
    let created = parent.create_private_dir(Name::last_of(path)?)?;
    set_access(&*created, PRIVATE_MODE, None)?;
    Ok(created)
}

/// Gives the private directory to the owner of the `copy` in it, if this process may.
fn give_to_owner(files: &dyn Files, private: &dyn Directory, copy: &Path) -> io::Result<()> {
    let restored = private.stat(Name::last_of(copy)?)?;
    set_access(private, PRIVATE_MODE, files.may_set_owner().then_some((restored.uid, restored.gid)))
}

fn set_access(directory: &dyn Directory, mode: u32, owner: Option<(u32, u32)>) -> io::Result<()> {
    let mtime = directory.metadata()?.mtime;
    directory.set_attributes(&Attributes {
        kind: Kind::Directory,
        mode,
        owner,
        group: None,
        mtime,
        xattrs: Vec::new(),
        flags: 0,
    })
}

#[cfg(test)]
#[path = "ordered_restore_tests.rs"]
mod tests;
