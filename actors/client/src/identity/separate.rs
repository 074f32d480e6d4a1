//! Turns one of two machines with the same keys into a separate client.
//!
//! Invariant: the new keys are saved before they are used, and an interrupted attempt resumes with the same keys. The
//! old keys are kept only to read old snapshots.

use env::Disk;
use protocol::{
    codec,
    crypto::sign::{self, Signed},
    failure::Failure,
    replicated::{Enrollment, Separation},
    wire,
};

use super::{clone_detection::CloneDetectionState, profile::MachineKeys};
use crate::{Client, ClientProfile, runs, state};

impl Client {
    /// Makes this machine a separate client called `name`. `lock_holder` names the holder of the backup lock.
    #[env::boxed]
    pub async fn separate(&mut self, name: &str, lock_holder: &str) -> Result<Enrollment, Failure> {
        let disk = self.env.disk.clone();
        let busy = || Failure::retry("a backup of this machine is running: wait for it to finish");
        let backup_lock = state::try_lock_backups(&self.env, lock_holder)?.ok_or_else(busy)?;
        let _guard = ClientProfile::lock(&*disk)?;
        if self.profile.are_keys_replaced(&*disk) {
            return Err(Failure::retry(
                "this machine has just become a separate client: check its status before you try again",
            ));
        }
        let (mut profile, ..) = ClientProfile::load_enrolled(&*disk)?;
        let next_keys = match profile.pending_keys() {
            Some(next_keys) if next_keys.succession().is_some() => {
                return Err(Failure::invalid(
                    "a key rotation on this machine was not finished: run `nuthatch key rotate` again",
                ));
            }
            next_keys => next_keys.cloned().unwrap_or_else(|| MachineKeys::new(&*self.env.rng, profile.trust().root)),
        };
        let signer = next_keys.identity().signer();
        let keys = next_keys.public();
        let key_certificate = next_keys.author().key_certificate;
        profile.save_pending_keys(Some(next_keys), &*disk)?;
        let warrant = self.profile.commit_signer().sign(sign::WARRANT, &keys.tls.0);
        let separation = Separation {
            cluster: profile.trust().cluster(),
            client: self.enrollment.client,
            marker: CloneDetectionState::load(&self.env).marker(),
            keys,
            key_certificate,
            name: name.into(),
            warrant,
            more: Default::default(),
        };
        let separation = Signed::new(&signer, sign::SEPARATION, codec::encode(&separation));
        // Get a second confirmation, because giving up the old keys cannot be undone.
        let enrollment = self.link.call_and_confirm(wire::Separate { separation }).await?;
        profile.activate_pending_keys(enrollment.clone(), &*disk)?;
        self.profile = profile;
        CloneDetectionState::reset_markers(&self.env).await;
        remove_former_results(&*disk);

        // The first backup becomes due, so the agent must be able to take the lock.
        drop(backup_lock);
        if let Err(failure) = runs::forget_runs(&self.env).await {
            tracing::warn!(%failure, "the status shows the former client's runs until the next backup and check");
        }
        Ok(enrollment)
    }
}

/// Removes the files that vouch for the former client's snapshots. They say nothing about a client that has none yet.
fn remove_former_results(disk: &dyn Disk) {
    for name in [state::CHECKS.name, state::LAST_COMPLETE.name, state::ASSESSMENT.name] {
        if let Err(error) = disk.remove(name) {
            tracing::warn!(%error, "cannot remove the file {name}, which describes the former client's backups");
        }
    }
}
