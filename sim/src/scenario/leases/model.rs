//! The sequential model that must explain one client's history.
//!
//! A client makes one call at a time and retries it until the outcome is clear, so the model needs only the open lease,
//! the ended leases and the list of snapshots.

use anyhow::{bail, ensure};
use protocol::{
    failure::{Code, Failure},
    ids::{LeaseId, SnapshotId},
    names::ObjectName,
    replicated::Lease,
    wire,
};

/// A lease, with the request that obtained it.
#[derive(Debug, Clone)]
pub struct Held {
    pub lease: Lease,
    pub grant: wire::Grant,
}

/// One client's state.
#[derive(Debug, Default)]
pub struct Model {
    pub open: Option<Held>,
    pub ended: Vec<Held>,
    pub snapshots: Vec<SnapshotId>,
    /// The objects that orchestrators have confirmed to this client as suspect.
    pub suspects: Vec<ObjectName>,
    /// The epoch of the last view that this client has asked for.
    pub epoch: u64,
}

impl Model {
    /// Checks and records a new lease, which ends the previous one.
    pub fn granted(&mut self, lease: Lease, grant: wire::Grant) -> anyhow::Result<()> {
        let newest = self.all().map(|held| held.lease.id).max();
        ensure!(newest < Some(lease.id), "lease {} is not above {newest:?}", lease.id);
        self.invariant_lease_follows_the_snapshots(&lease)?;
        self.invariant_view_lists_suspects(&lease)?;
        self.end();
        self.open = Some(Held { lease, grant });
        Ok(())
    }

    /// Marks the open lease as ended.
    pub fn end(&mut self) {
        self.ended.extend(self.open.take());
    }

    fn all(&self) -> impl Iterator<Item = &Held> {
        self.ended.iter().chain(&self.open)
    }

    /// I3: a lease follows the newest acknowledged snapshot.
    fn invariant_lease_follows_the_snapshots(&self, lease: &Lease) -> anyhow::Result<()> {
        let previous = self.snapshots.last().copied();
        let next = self.snapshots.len() as u64 + 1;
        let follows = (lease.previous, lease.sequence) == (previous, next);
        let found = lease.previous;
        let number = lease.sequence;
        ensure!(follows, "I3: a lease for commit {number} after {found:?}, not {next} after {previous:?}");
        Ok(())
    }

    /// I12: a lease's view lists every object that was suspect before the request, at an epoch no later than its own.
    fn invariant_view_lists_suspects(&self, lease: &Lease) -> anyhow::Result<()> {
        let granted = lease.view.epoch;
        let seen = self.epoch;
        ensure!(seen <= granted, "I12: lease {} is granted at epoch {granted}, after a view of epoch {seen}", lease.id);
        for name in &self.suspects {
            let Some(found) = lease.view.suspects.iter().find(|suspect| suspect.name == *name) else {
                bail!("I12: {name} is suspect, and the view of lease {} does not say so", lease.id);
            };
            let epoch = lease.view.epoch;
            let since = found.epoch;
            ensure!(
                since <= epoch,
                "I12: lease {} is granted at epoch {epoch}, and {name} is suspect at {since}",
                lease.id
            );
        }
        Ok(())
    }

    /// I3: the snapshots that any orchestrator lists are those that were acknowledged.
    pub fn invariant_snapshots_are_those_acknowledged(&self, listed: &[SnapshotId]) -> anyhow::Result<()> {
        ensure!(
            listed == self.snapshots,
            "I3: {} snapshots were acknowledged, and {} are listed: {:?}, {listed:?}",
            self.snapshots.len(),
            listed.len(),
            self.snapshots
        );
        Ok(())
    }
}

/// Whether a failure says that a lease has ended.
pub fn says_ended(failure: &Failure) -> bool {
    matches!(failure.code, Code::Fenced | Code::Superseded)
}

/// Fails unless the request was refused.
pub fn invariant_refused<T: std::fmt::Debug>(what: &str, answer: Result<T, Failure>) -> anyhow::Result<()> {
    match answer {
        Ok(got) => bail!("{what}: it was not refused, but answered with {got:?}"),
        Err(_) => Ok(()),
    }
}

/// I9: replaying the request for an ended lease does not reopen it.
pub fn invariant_stays_ended(lease: &LeaseId, answer: &Result<Lease, Failure>) -> anyhow::Result<()> {
    match answer {
        Ok(again) => bail!("I14: a late repetition of the call for lease {lease} was granted {}", again.id),
        Err(_) => Ok(()),
    }
}
