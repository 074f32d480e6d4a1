//! Turns one of two machines with the same keys into a separate client.
//!
//! Invariant: the new keys are on disk before anyone sees them, and an attempt that was
//! interrupted is gone on with by the same ones. The old keys stay, to read what was made with
//! them; nothing is written under them any more.

use protocol::{
    codec,
    crypto::sign::{self, Signed},
    failure::Failure,
    replicated::{Enrollment, Separation},
    wire,
};

use super::{clone_detection::Memory, profile::MachineKeys};
use crate::client::{Client, Profile, backup::lock};

impl Client {
    /// Makes this machine a client of its own, under this name. `me` is who does it, for others
    /// who want to back up meanwhile.
    pub async fn separate(&mut self, name: &str, me: &str) -> Result<Enrollment, Failure> {
        let disk = self.env.disk.clone();
        let busy = || Failure::retry("a backup of this machine is running: wait for it to finish");
        let _turn = lock::try_take(&self.env, me)?.ok_or_else(busy)?;
        let _guard = Profile::lock(&*disk)?;
        if self.profile.is_replaced(&*disk) {
            return Err(Failure::retry(
                "this machine has just become a separate client: check its status before you try again",
            ));
        }
        let (mut profile, ..) = Profile::enrolled(&*disk)?;
        let next = match profile.next() {
            Some(next) if next.succession().is_some() => {
                return Err(Failure::invalid(
                    "a key rotation on this machine was not finished: run `nuthatch key rotate` again",
                ));
            }
            next => next.cloned().unwrap_or_else(|| MachineKeys::new(&*self.env.rng, profile.trust().root)),
        };
        let (signer, keys, authority) = (next.identity().signer(), next.public(), next.author().authority);
        profile.prepare(Some(next), &*disk)?;
        let warrant = self.profile.commit_signer().sign(sign::WARRANT, &keys.tls.0);
        let separation = Separation {
            cluster: profile.trust().cluster(),
            client: self.enrollment.client,
            mark: Memory::load(&self.env).mark(),
            keys,
            authority,
            name: name.into(),
            warrant,
            more: Default::default(),
        };
        let separation = Signed::new(&signer, sign::SEPARATION, codec::encode(&separation));
        // The old keys are given up for good.
        let enrollment = self.link.call_twice(wire::Separate { separation }).await?;
        profile.replace(enrollment.clone(), &*disk)?;
        self.profile = profile;
        Memory::begin_anew(&self.env).await;
        Ok(enrollment)
    }
}
