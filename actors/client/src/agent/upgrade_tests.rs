//! Tests of the conditions under which an upgrade installs a program.

use std::{
    sync::atomic::{AtomicBool, Ordering::SeqCst},
    time::Duration,
};

use env::installer::UpgradeCandidate;
use protocol::{crypto::sign::Signer, release::ReleaseFile};

use super::*;
use crate::tests::{Machine, signed_policy};

const VERSION: &str = "99.0.0";
const PROGRAM_HASH: Hash = Hash([7; 32]);

fn release_signer() -> Signer {
    Signer::from_seed(&[1; 32])
}

/// A download site, and the program that it serves.
#[derive(Clone)]
struct FakeInstaller {
    signer: Signer,
    hash: Hash,
    trial: Result<String, String>,
    can_install: bool,
    is_installed: Arc<AtomicBool>,
}

fn good_installer() -> FakeInstaller {
    FakeInstaller {
        signer: release_signer(),
        hash: PROGRAM_HASH,
        trial: Ok(format!("nuthatch/{VERSION}")),
        can_install: true,
        is_installed: Arc::default(),
    }
}

#[env::boxed]
impl Installer for FakeInstaller {
    async fn prepare(&self, _: &str) -> Result<Box<dyn UpgradeCandidate>, String> {
        let candidate: Box<dyn UpgradeCandidate> = Box::new(self.clone());
        Ok(candidate)
    }
    async fn get(&self, _: &str, _: usize) -> Result<Vec<u8>, String> {
        let file = |name: &str, hash| ReleaseFile { name: name.into(), len: 1, hash };
        let files = vec![file("package", Hash([8; 32])), file("program", PROGRAM_HASH)];
        Ok(Release { version: VERSION.into(), files, more: Default::default() }.sign(&self.signer))
    }
}

#[env::boxed]
impl UpgradeCandidate for FakeInstaller {
    fn name(&self) -> &str {
        "program"
    }
    async fn fetch(&mut self, _: &str, _: u64) -> Result<Hash, String> {
        Ok(self.hash)
    }
    async fn trial_run(&mut self, _: Duration) -> Result<String, String> {
        self.trial.clone()
    }
    async fn install(&mut self) -> Result<(), String> {
        self.is_installed.store(self.can_install, SeqCst);
        if self.can_install { Ok(()) } else { Err("the disk is full".into()) }
    }
}

/// Makes one attempt, and returns the cause of its failure.
async fn attempt(machine: &Machine, installer: FakeInstaller, allowed: Option<bool>) -> Option<Cause> {
    let mut policy = signed_policy(&["upgrade=99.0.0", "upgrade_from=https://releases.invalid/nuthatch"]);
    policy.release_key = Some(release_signer().public());
    let values = policy.layers.resolve().values();
    let is_installed = installer.is_installed.clone();
    let upgrader = Upgrader { installer: Arc::new(installer), allowed };
    let attempt = upgrader.due_attempt(&machine.env, &policy, &values).await.unwrap();
    let is_replaced = Box::pin(attempt.run()).await;

    let upgrades = runs::load_upgrades(&*machine.env.disk);
    let cause = upgrades.failure().map(|(failed, _)| failed.cause);
    assert_eq!((is_replaced, is_installed.load(SeqCst)), (cause.is_none(), cause.is_none()));
    assert!(!is_replaced || upgrades.is_on_probation());
    cause
}

#[tokio::test(start_paused = true)]
async fn only_a_signed_program_that_passes_its_trial_is_installed() {
    for (installer, cause) in [
        (good_installer(), None),
        (FakeInstaller { signer: Signer::from_seed(&[2; 32]), ..good_installer() }, Some(Cause::NOT_SIGNED)),
        (FakeInstaller { hash: Hash([8; 32]), ..good_installer() }, Some(Cause::NOT_SIGNED)),
        (FakeInstaller { trial: Err("it has crashed".into()), ..good_installer() }, Some(Cause::ROLLED_BACK)),
        (FakeInstaller { trial: Ok("nuthatch/98.0.0".into()), ..good_installer() }, Some(Cause::ROLLED_BACK)),
        (FakeInstaller { can_install: false, ..good_installer() }, Some(Cause::NOT_INSTALLED)),
    ] {
        assert_eq!(attempt(&Machine::new(), installer, Some(true)).await, cause);
    }
}

#[tokio::test(start_paused = true)]
async fn owner_decides_on_upgrades_and_only_a_company_allows_them_by_default() {
    for (ownership, allowed, cause) in [
        (Ownership::Company, None, None),
        (Ownership::Company, Some(false), Some(Cause::NOT_ALLOWED)),
        (Ownership::Personal, None, Some(Cause::NOT_ALLOWED)),
    ] {
        let machine = Machine::new();
        let mut client = machine.enroll();
        client.save_consent(control::escrow::EscrowConsent { ownership, escrow: None }).await.unwrap();
        assert_eq!(attempt(&machine, good_installer(), allowed).await, cause);
    }
}
