//! Loads serialized parts into a ledger, and rebuilds the indexes that are not stored.

use std::{collections::BTreeSet, sync::Arc};

use protocol::{
    codec::{self, DecodeError},
    ids::{ClientId, ClusterId, LeaseId, RepositoryId},
    names::ObjectName,
    replicated::{Comparison, Disposition, Enrollment, Extent, SnapshotRecord},
};
use serde::de::DeserializeOwned;

use super::{OfClient, OfReuse, PartKey};
use crate::{
    damage::SuspectEntry,
    ledger::{
        Client, Ledger,
        keysets::Admitted,
        lease::Chain,
        publish::{Claim, Published, Reuse},
        rebuild::Import,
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
            PartKey::Audit(_) => self.audit.take(decode(bytes)?),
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

    fn put_client_part(&mut self, id: ClientId, part: OfClient, bytes: &[u8]) -> Result<(), DecodeError> {
        match part {
            OfClient::Enrollment => {
                let (enrollment, welcomed, machines): (Enrollment, _, _) = decode(bytes)?;
                if enrollment.client != id {
                    return Err(malformed("it belongs to another client"));
                }
                self.clients.insert(id, Arc::new(Client { machines, ..Client::new(enrollment, welcomed) }));
            }
            OfClient::Chain(repository) => {
                let chain: Chain = decode_chain(bytes)?;
                self.open.extend(chain.lease.iter().map(|lease| (lease.id, (id, repository))));
                self.client_mut(&id)?.chains.insert(repository, chain);
            }
            OfClient::Snapshots(repository, _) => {
                let snapshots: Vec<SnapshotRecord> = decode(bytes)?;
                if snapshots.iter().any(|snapshot| (snapshot.client, snapshot.repository) != (id, repository)) {
                    return Err(malformed("its snapshots belong to another client or repository"));
                }
                let chain = self.chain_mut(&id, &repository)?;
                chain.snapshots.extend(snapshots.into_iter().map(|snapshot| (snapshot.commit.sequence, snapshot)));
            }
            OfClient::Keeping => self.client_mut(&id)?.keeping = decode(bytes)?,
            OfClient::Tenure(_) => self.put_tenure(&id, decode(bytes)?).ok_or_else(no_client)?,
            OfClient::Approval(number) => {
                self.client_mut(&id)?.approvals.insert(number, decode(bytes)?);
            }
            OfClient::Custody => self.client_mut(&id)?.custody = Some(decode(bytes)?),
            OfClient::Shares => self.put_shares(&id, decode(bytes)?).ok_or_else(no_client)?,
            OfClient::Readers => self.put_readers(&id, decode(bytes)?).ok_or_else(no_client)?,
            OfClient::Reported => self.client_mut(&id)?.reported = Some(decode(bytes)?),
            OfClient::Results => self.client_mut(&id)?.results = decode(bytes)?,
            OfClient::Dispositions(repository, _) => {
                let dispositions: Vec<(u64, Disposition)> = decode(bytes)?;
                let chain = self.chain_mut(&id, &repository)?;
                if dispositions.iter().any(|(sequence, _)| !chain.snapshots.contains_key(sequence)) {
                    return Err(malformed("it marks a snapshot that does not exist"));
                }
                chain.dispositions.extend(dispositions);
            }
            OfClient::Statement(number) => {
                self.client_mut(&id)?.statements.insert(number, decode(bytes)?);
            }
            OfClient::Holds => self.client_mut(&id)?.holds = decode(bytes)?,
            OfClient::Usage(repository) => self.chain_mut(&id, &repository)?.usage = Some(decode(bytes)?),
            OfClient::FailedDays => self.client_mut(&id)?.failed_days = decode(bytes)?,
            OfClient::Runs => self.client_mut(&id)?.runs = decode(bytes)?,
            OfClient::Extents(repository, _) => {
                self.chain_mut(&id, &repository)?.extents.extend(decode::<Vec<(u64, Extent)>>(bytes)?);
            }
            OfClient::Comparisons(repository, _) => {
                self.chain_mut(&id, &repository)?.comparisons.extend(decode::<Vec<(u64, Comparison)>>(bytes)?);
            }
            OfClient::Floor(repository) => {
                self.chain_mut(&id, &repository)?.floor = Some(decode(bytes)?);
            }
            OfClient::Summary(repository, series) => {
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
    fn put_part(&mut self, part: OfReuse, bytes: &[u8]) -> Result<(), DecodeError> {
        match part {
            OfReuse::Claim => (self.epoch, self.claim) = decode::<(u64, Option<Claim>)>(bytes)?,
            OfReuse::Own(_) => self.own.extend(decode::<BTreeSet<(ClientId, ObjectName)>>(bytes)?),
            OfReuse::Published(_) => self.published.extend(decode::<Vec<(ObjectName, Published)>>(bytes)?),
            OfReuse::Suspect(_) => {
                decode::<Vec<SuspectEntry>>(bytes)?.into_iter().for_each(|entry| self.suspects.insert(entry));
            }
            OfReuse::Lost(_) => self.lost.extend(decode::<BTreeSet<(ClientId, LeaseId)>>(bytes)?),
            OfReuse::Pruning => self.pruning.state = decode(bytes)?,
            OfReuse::Retired(_) => Arc::make_mut(&mut self.pruning.retired).extend(decode::<Vec<ObjectName>>(bytes)?),
            OfReuse::Spared(_) => self.pruning.spared.extend(decode::<Vec<ObjectName>>(bytes)?),
            OfReuse::Condemned(_) => {
                Arc::make_mut(&mut self.pruning.condemned).extend(decode::<Vec<ObjectName>>(bytes)?)
            }
            OfReuse::InUse(_) => self.pruning.in_use.extend(decode::<Vec<ObjectName>>(bytes)?),
            OfReuse::Replaced(_) => self.pruning.replaced.extend(decode::<Vec<(ObjectName, Published)>>(bytes)?),
            OfReuse::Ignored => self.pruning.ignored = decode(bytes)?,
            OfReuse::Usage => self.measured = decode(bytes)?,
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
