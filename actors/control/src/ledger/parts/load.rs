//! Loads serialized parts into a ledger, and rebuilds the indexes that are not stored.

use std::{collections::BTreeSet, sync::Arc};

use protocol::{
    codec::{self, DecodeError},
    ids::{ClientId, ClusterId, LeaseId, RepositoryId},
    names::ObjectName,
    replicated::{Comparison, Disposition, Enrollment, Extent, SnapshotRecord},
};
use serde::de::DeserializeOwned;

use super::{ClientPart, PartKey, ReusePart};
use crate::{
    damage::SuspectEntry,
    ledger::{
        Client, Ledger,
        access::keysets::Admitted,
        index::publish::{Claim, Published, Reuse},
        rebuild::Import,
        snapshots::lease::Chain,
    },
};

const WHAT: &str = "part of the ledger";

impl Ledger {
    /// Loads a part. Loading all parts into an empty ledger reproduces the original, if each client's come in order.
    pub fn put_part(&mut self, key: &PartKey, bytes: &[u8]) -> Result<(), DecodeError> {
        match *key {
            PartKey::Core => {
                let core: (ClusterId, u32, Option<u64>, Option<Admitted>, Option<Import>) = decode(bytes)?;
                if core.0 != self.cluster {
                    return Err(malformed("it belongs to another cluster"));
                }
                (_, self.incarnation, self.applied, self.keyset, self.import) = core;
            }
            PartKey::Later => self.later = decode(bytes)?,
            PartKey::Time => self.time = decode(bytes)?,
            PartKey::Audit(_) => self.audit.load(decode(bytes)?),
            PartKey::Token(token) => _ = self.tokens.insert(token, decode(bytes)?),
            PartKey::Client(client, part) => self.put_client_part(client, part, bytes)?,
            PartKey::UsageDays(repository, domain) => _ = self.usage_days.insert((repository, domain), decode(bytes)?),
            PartKey::Location(repository, slot) => _ = self.locations.insert((repository, slot), decode(bytes)?),
            PartKey::PruneOrders(repository) => _ = self.prune_orders.insert(repository, decode(bytes)?),
            PartKey::Amendment(entry) => _ = self.fleet.amendments.insert(entry, decode(bytes)?),
            PartKey::Order(id) => _ = self.fleet.orders.insert(id, decode(bytes)?),
            PartKey::Alert(key) => _ = self.fleet.alerts.insert(key, decode(bytes)?),
            PartKey::ReportSent(target) => _ = self.fleet.reports_sent.insert(target, decode(bytes)?),
            PartKey::KeyChanges => self.key_changes = decode(bytes)?,
            PartKey::Rotation(domain) => _ = self.rotations.insert(domain, decode(bytes)?),
            PartKey::Reuse(repository, domain, part) => {
                self.reuse.entry((repository, domain)).or_default().put_part(part, bytes)?;
            }
        }
        Ok(())
    }

    fn put_client_part(&mut self, id: ClientId, part: ClientPart, bytes: &[u8]) -> Result<(), DecodeError> {
        match part {
            ClientPart::Enrollment => {
                let (enrollment, welcomed, machines): (Enrollment, _, _) = decode(bytes)?;
                if enrollment.client != id {
                    return Err(malformed("it belongs to another client"));
                }
                self.clients.insert(id, Arc::new(Client { machines, ..Client::new(enrollment, welcomed) }));
            }
            ClientPart::Chain(repository) => {
                let chain: Chain = decode_chain(bytes)?;
                self.open.extend(chain.lease.iter().map(|lease| (lease.id, (id, repository))));
                self.client_mut(&id)?.chains.insert(repository, chain);
            }
            ClientPart::Snapshots(repository, _) => {
                let snapshots: Vec<SnapshotRecord> = decode(bytes)?;
                if snapshots.iter().any(|snapshot| (snapshot.client, snapshot.repository) != (id, repository)) {
                    return Err(malformed("its snapshots belong to another client or repository"));
                }
                let chain = self.chain_mut(&id, &repository)?;
                chain.snapshots.extend(snapshots.into_iter().map(|snapshot| (snapshot.commit.sequence, snapshot)));
            }
            ClientPart::Attestation => self.client_mut(&id)?.attestation = decode(bytes)?,
            ClientPart::Tenure(_) => self.put_tenure(&id, decode(bytes)?).ok_or_else(no_client)?,
            ClientPart::Approval(number) => {
                self.client_mut(&id)?.approvals.insert(number, decode(bytes)?);
            }
            ClientPart::Custody => self.client_mut(&id)?.custody = Some(decode(bytes)?),
            ClientPart::Shares => self.put_shares(&id, decode(bytes)?).ok_or_else(no_client)?,
            ClientPart::Readers => self.put_readers(&id, decode(bytes)?).ok_or_else(no_client)?,
            ClientPart::Reported => self.client_mut(&id)?.reported = Some(decode(bytes)?),
            ClientPart::Results => self.client_mut(&id)?.results = decode(bytes)?,
            ClientPart::Dispositions(repository, _) => {
                let dispositions: Vec<(u64, Disposition)> = decode(bytes)?;
                let chain = self.chain_mut(&id, &repository)?;
                if dispositions.iter().any(|(sequence, _)| !chain.snapshots.contains_key(sequence)) {
                    return Err(malformed("it marks a snapshot that does not exist"));
                }
                chain.dispositions.extend(dispositions);
            }
            ClientPart::Statement(number) => {
                self.client_mut(&id)?.statements.insert(number, decode(bytes)?);
            }
            ClientPart::Holds => self.client_mut(&id)?.holds = decode(bytes)?,
            ClientPart::Usage(repository) => self.chain_mut(&id, &repository)?.usage = Some(decode(bytes)?),
            ClientPart::FailedDays => self.client_mut(&id)?.failed_days = decode(bytes)?,
            ClientPart::Runs => self.client_mut(&id)?.runs = decode(bytes)?,
            ClientPart::Extents(repository, _) => {
                self.chain_mut(&id, &repository)?.extents.extend(decode::<Vec<(u64, Extent)>>(bytes)?);
            }
            ClientPart::Comparisons(repository, _) => {
                self.chain_mut(&id, &repository)?.comparisons.extend(decode::<Vec<(u64, Comparison)>>(bytes)?);
            }
            ClientPart::Floor(repository) => {
                self.chain_mut(&id, &repository)?.floor = Some(decode(bytes)?);
            }
            ClientPart::Summary(repository, series) => {
                self.chain_mut(&id, &repository)?.summaries.insert(series, decode(bytes)?);
            }
        }
        Ok(())
    }

    fn client_mut(&mut self, id: &ClientId) -> Result<&mut Client, DecodeError> {
        self.clients.get_mut(id).map(Arc::make_mut).ok_or_else(no_client)
    }

    fn chain_mut(&mut self, id: &ClientId, repository: &RepositoryId) -> Result<&mut Chain, DecodeError> {
        self.client_mut(id)?
            .chains
            .get_mut(repository)
            .ok_or_else(|| malformed("its snapshots come before their chain"))
    }
}

impl Reuse {
    fn put_part(&mut self, part: ReusePart, bytes: &[u8]) -> Result<(), DecodeError> {
        match part {
            ReusePart::Claim => (self.epoch, self.claim) = decode::<(u64, Option<Claim>)>(bytes)?,
            ReusePart::Own(_) => self.own.extend(decode::<BTreeSet<(ClientId, ObjectName)>>(bytes)?),
            ReusePart::Published(_) => self.published.extend(decode::<Vec<(ObjectName, Published)>>(bytes)?),
            ReusePart::Suspect(_) => {
                for entry in decode::<Vec<SuspectEntry>>(bytes)? {
                    self.suspects.insert(entry);
                }
            }
            ReusePart::Lost(_) => self.lost.extend(decode::<BTreeSet<(ClientId, LeaseId)>>(bytes)?),
            ReusePart::Pruning => self.pruning.state = decode(bytes)?,
            ReusePart::Retired(_) => Arc::make_mut(&mut self.pruning.retired).extend(decode::<Vec<ObjectName>>(bytes)?),
            ReusePart::Spared(_) => self.pruning.spared.extend(decode::<Vec<ObjectName>>(bytes)?),
            ReusePart::Condemned(_) => {
                Arc::make_mut(&mut self.pruning.condemned).extend(decode::<Vec<ObjectName>>(bytes)?)
            }
            ReusePart::InUse(_) => self.pruning.in_use.extend(decode::<Vec<ObjectName>>(bytes)?),
            ReusePart::Replaced(_) => self.pruning.replaced.extend(decode::<Vec<(ObjectName, Published)>>(bytes)?),
            ReusePart::Ignored => self.pruning.ignored = decode(bytes)?,
            ReusePart::Usage => self.measured = decode(bytes)?,
        }
        Ok(())
    }
}

fn decode_chain(bytes: &[u8]) -> Result<Chain, DecodeError> {
    let (lease, left, attempts) = decode(bytes)?;
    Ok(Chain { lease, left, attempts, ..Chain::default() })
}

fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, DecodeError> {
    codec::decode(WHAT, bytes)
}

fn no_client() -> DecodeError {
    malformed("it refers to a client that does not exist")
}

fn malformed(reason: &str) -> DecodeError {
    DecodeError::Malformed { what: WHAT, reason: reason.into() }
}
