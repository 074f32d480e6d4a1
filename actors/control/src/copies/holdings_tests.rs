use crate::testing::versions;
use protocol::{
    ids::LeaseId,
    limits,
    names::{ObjectKey, ObjectPrefix},
    replicated::{Applied, Command, CopyDamage, CopyRound, CopyStep, Outcome, SnapshotRecord, Suspect},
    time::UnixMillis,
};

use super::{
    CopyContents,
    Restorability::{self, Incomplete, NotCopied, Unknown, Yes},
    commit_key, record_damage,
};
use crate::{Ledger, testing::*};

/// Two clients, and a copy whose round has covered the first three snapshots of the first client and one of the second.
struct Site {
    ledger: Ledger,
    claim: LeaseId,
    snapshots: Vec<SnapshotRecord>,
}

impl Site {
    fn at_version(version: u8) -> Self {
        let mut ledger = enrolled(2);
        raise_to(&mut ledger, version);
        let claimed = apply(&mut ledger, 1, Command::ClaimLocation { repository: repository(1), slot: 1 });
        let Ok(Applied::Claimed(claim)) = claimed else { panic!("{claimed:?}") };

        let mut snapshots = Vec::new();
        for (owner, at) in [(0, 10), (0, 20), (0, 30), (1, 40), (0, 60)] {
            let commit = commit_of(&grant(&mut ledger, owner, 1), true);
            apply(&mut ledger, at, Command::Commit { client: client(owner), commit }).unwrap();
            snapshots.push(ledger.history_in(&client(owner), &repository(1)).next().unwrap().clone());
        }
        let mut site = Self { ledger, claim, snapshots };
        site.round(0);
        site
    }

    fn step(&mut self, step: CopyStep) -> Outcome {
        apply(&mut self.ledger, 70, Command::Copy { repository: repository(1), slot: 1, claim: self.claim, step })
    }

    fn round(&mut self, damaged: u64) {
        self.step(CopyStep::Round(CopyRound { began: UnixMillis(50), damaged, ..CopyRound::default() })).unwrap();
    }

    /// Records a check that has found these objects missing, and the snapshots at these positions incomplete.
    fn check(&mut self, missing: &[ObjectKey], incomplete: &[usize], examined: &[ObjectKey]) {
        let lacks_data = |it: &SnapshotRecord| incomplete.iter().any(|position| self.snapshots[*position].id == it.id);
        let damage = record_damage(&self.ledger, &repository(1), suspects(missing), lacks_data);
        self.step(CopyStep::Checked { damage: Box::new(damage), examined: examined.to_vec() }).unwrap();
    }

    fn lose_in_primary(&mut self, keys: &[ObjectKey]) {
        let command = Command::MarkSuspect { repository: repository(1), domain: DOMAIN, objects: suspects(keys) };
        apply(&mut self.ledger, 70, command).unwrap();
    }

    fn holdings(&self) -> CopyContents {
        CopyContents::of(&self.ledger.location_state(&repository(1), 1))
    }

    fn answers(&self) -> Vec<Restorability> {
        self.snapshots.iter().map(|snapshot| self.holdings().restorability_in(&self.ledger, snapshot)).collect()
    }

    /// The incomplete and the curable snapshots, and the time before which the copy has everything.
    fn shortfall(&self) -> (u64, u64, u64) {
        let shortfall = self.holdings().shortfall(&self.ledger, &repository(1)).unwrap();
        (shortfall.snapshots, shortfall.curable, shortfall.complete_until.0)
    }

    fn is_exhausted(&self) -> bool {
        self.holdings().shortfall(&self.ledger, &repository(1)).unwrap().is_exhausted
    }
}

fn suspects(keys: &[ObjectKey]) -> Vec<Suspect> {
    keys.iter().map(|key| Suspect { key: *key, is_missing: true }).collect()
}

fn pack(index: u64) -> ObjectKey {
    ObjectPrefix::Pack(DOMAIN).object(object(LeaseId { incarnation: 1, index }, 1))
}

#[test]
fn damage_affects_only_the_snapshots_that_need_it() {
    let mut site = Site::at_version(versions::COPY_DAMAGE);
    assert_eq!(site.answers(), [Yes, Yes, Yes, Yes, NotCopied]);

    site.check(&[pack(1)], &[1, 2], &[]);
    site.round(1);
    assert_eq!(site.answers(), [Yes, Incomplete, Incomplete, Yes, NotCopied]);
    assert_eq!(site.holdings().damage().snapshots.len(), 1, "consecutive snapshots share a range");
    assert_eq!(site.shortfall(), (2, 2, 20));

    site.check(&[], &[], &[]);
    assert_eq!(site.shortfall(), (0, 0, 50));
}

#[test]
fn rot_that_is_found_during_a_check_stays_unchecked() {
    let mut site = Site::at_version(versions::COPY_DAMAGE);
    site.step(CopyStep::Corrupt { slot: 1, objects: vec![pack(1), pack(2)] }).unwrap();
    site.check(&[], &[], &[pack(1)]);
    assert_eq!(site.answers(), [Unknown, Unknown, Unknown, Unknown, NotCopied]);

    site.check(&[], &[], &[pack(2)]);
    assert_eq!(site.holdings().damage(), &CopyDamage::default());
}

#[test]
fn snapshot_that_no_location_has_counts_once_another_copy_returns_it() {
    let mut site = Site::at_version(versions::COPY_DAMAGE);
    let commit = commit_key(&site.snapshots[2]);
    let may_repair = |site: &Site| site.holdings().may_repair(&site.ledger, &repository(1), &client(0));
    site.lose_in_primary(&[commit]);
    assert!(may_repair(&site) && !site.is_exhausted());

    site.check(&[commit], &[2], &[]);
    assert!(!may_repair(&site) && site.is_exhausted());
    assert_eq!(site.shortfall(), (0, 0, 50));

    let cleared = Command::ClearSuspect { repository: repository(1), domain: DOMAIN, objects: vec![commit] };
    apply(&mut site.ledger, 70, cleared).unwrap();
    assert_eq!(site.shortfall(), (1, 1, 30));
}

#[test]
fn copy_is_advised_again_only_for_a_further_loss() {
    let mut site = Site::at_version(versions::COPY_DAMAGE);
    let lost: Vec<ObjectKey> = (1..=2 * limits::COPY_DAMAGED_OBJECTS_MAX as u64).map(pack).collect();
    site.lose_in_primary(&lost);
    site.check(&lost, &[0], &[]);
    assert!(site.is_exhausted());

    site.lose_in_primary(&[pack(9999)]);
    assert!(!site.is_exhausted());
}

#[test]
fn round_of_an_older_cluster_that_met_damage_vouches_for_nothing() {
    let mut site = Site::at_version(versions::COPIES);
    assert_eq!(site.answers(), [Yes, Yes, Yes, Yes, NotCopied]);
    site.step(CopyStep::Corrupt { slot: 1, objects: vec![pack(1)] }).unwrap_err();

    site.round(1);
    assert_eq!(site.answers(), [Unknown, Unknown, Unknown, Unknown, NotCopied]);
    assert_eq!(site.shortfall(), (4, 4, 10));
}
