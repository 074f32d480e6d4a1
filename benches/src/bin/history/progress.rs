//! Observes when the leader attests and measures each backup, with calls that cause none of that work.
//!
//! Attestation follows publication, and its results are polled. No call shows whether a snapshot is measured without
//! measuring it. But retention measures a client's new snapshots before it expires an old one, so the date of that
//! expiry is read from the ledger instead.

use std::{collections::BTreeMap, convert::Infallible, sync::Arc, time::Duration};

use benches::{
    error::BenchError,
    site::{Admin, Site},
};
use env::Clock;
use protocol::{ids::ClientId, replicated::Disposition, time::UnixMillis, wire};
use tokio::time::Instant;

use crate::clients::Backup;

/// The policy's `keep_last`. With fewer, the predecessor could expire before attestation has compared with it.
pub const KEPT: usize = 2;
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The leader's progress with some backups.
pub struct Progress {
    admin: Admin,
    clock: Arc<dyn Clock>,
    /// For each client, the sequence numbers up to which it was attested, with the time at which each was first seen.
    attested: BTreeMap<ClientId, BTreeMap<u64, UnixMillis>>,
    /// Each backup, with the time by which it was measured.
    backups: Vec<(Backup, Option<UnixMillis>)>,
}

/// The times of one backup.
#[derive(Debug, Clone, Copy)]
pub struct Times {
    pub committed: UnixMillis,
    pub attested: Option<UnixMillis>,
    pub measured: Option<UnixMillis>,
}

impl Progress {
    pub fn new(site: &Site) -> Result<Self, BenchError> {
        let clock = site.env.clock.clone();
        Ok(Self { admin: site.admin()?, clock, attested: BTreeMap::new(), backups: Vec::new() })
    }

    /// Follows these backups too. Those that displace no snapshot are left out, and a later one stands for them.
    pub fn add(&mut self, backups: Vec<Backup>) {
        let observable = backups.into_iter().filter(|backup| backup.displaced.is_some());
        self.backups.extend(observable.map(|backup| (backup, None)));
    }

    /// Polls the attestations while `load` runs, and then follows its backups.
    pub async fn watch(
        &mut self,
        load: impl Future<Output = Result<Vec<Backup>, BenchError>>,
    ) -> Result<(), BenchError> {
        let backups = tokio::select! {
            backups = load => backups?,
            polled = self.keep_polling() => match polled? {},
        };
        self.add(backups);
        Ok(())
    }

    async fn keep_polling(&mut self) -> Result<Infallible, BenchError> {
        loop {
            self.poll_attestations().await?;
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits until all backups are attested and measured, or the time is up. Returns the number that are not.
    pub async fn drain(&mut self, timeout: Duration) -> Result<usize, BenchError> {
        let deadline = Instant::now() + timeout;
        loop {
            let is_last = Instant::now() >= deadline;
            self.poll_attestations().await?;
            if is_last || self.times().all(|times| times.attested.is_some()) {
                self.read_expiries(is_last).await?;
            }
            let backlog = self.times().filter(|times| times.attested.is_none() || times.measured.is_none()).count();
            if backlog == 0 || is_last {
                return Ok(backlog);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Like `drain`, but a backlog is an error.
    pub async fn await_all(&mut self, timeout: Duration) -> Result<(), BenchError> {
        match self.drain(timeout).await? {
            0 => Ok(()),
            backlog => Err(BenchError(format!("{backlog} backups are not attested and measured after {timeout:?}"))),
        }
    }

    pub fn times(&self) -> impl Iterator<Item = Times> {
        self.backups.iter().map(|(backup, measured)| {
            let seen = self.attested.get(&backup.client).and_then(|seen| seen.range(backup.commit.sequence..).next());
            Times { committed: backup.committed, attested: seen.map(|(_, at)| *at), measured: *measured }
        })
    }

    /// The attempts that failed before these backups succeeded.
    pub fn retries(&self) -> u32 {
        self.backups.iter().map(|(backup, _)| backup.retries).sum()
    }

    async fn poll_attestations(&mut self) -> Result<(), BenchError> {
        let mut after = None;
        loop {
            let page = self.admin.call(wire::ListAttests { after, lacking: false }).await?;
            let now = self.clock.now();
            for result in &page.items {
                if !result.attest.lacking.is_empty() {
                    return Err(BenchError(format!("attestation has found missing data: {result:?}")));
                }
                self.attested.entry(result.client).or_default().entry(result.attest.through).or_insert(now);
                after = Some((result.client, result.repository));
            }
            if !page.more {
                return Ok(());
            }
        }
    }

    /// Reads the marks of displaced snapshots. Unless `is_last`, it stops at the first that has none, to spare the leader.
    async fn read_expiries(&mut self, is_last: bool) -> Result<(), BenchError> {
        for (backup, measured) in self.backups.iter_mut().filter(|(_, measured)| measured.is_none()) {
            let Some(displaced) = &backup.displaced else { continue };
            let call = wire::ReviewSnapshots { client: backup.client, after: displaced.previous, retention: None };
            let reviewed = self.admin.call(call).await?.snapshots.items;
            let snapshot = reviewed.iter().find(|snapshot| snapshot.record.commit.sequence == displaced.sequence);
            let mark = snapshot.and_then(|snapshot| snapshot.disposition);
            *measured = mark.as_ref().and_then(Disposition::forgotten).map(|forgotten| forgotten.at);
            if measured.is_none() && !is_last {
                break;
            }
        }
        Ok(())
    }
}
