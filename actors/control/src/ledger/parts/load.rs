//! Loads serialized parts into a ledger, and rebuilds the indexes that are not stored.

use std::{collections::BTreeSet, sync::Arc};

use protocol::{
    codec::{self, DecodeError},
    ids::{ClientId, ClusterId, LeaseId, RepositoryId},
    names::ObjectName,
    replicated::{Comparison, Disposition, Enrollment, Extent, SnapshotRecord},
};
use serde::de::DeserializeOwned;

use super::{ClientPart, DedupPart, PartKey};
use crate::ledger::{
    ClientState, Ledger,
    access::keysets::ActiveKeyset,
    index::{
        publish::{DedupState, PublishedSegment, PublisherClaim},
        suspect_set::SuspectEntry,
    },
    rebuild::RebuildProgress,
    snapshots::lease::SnapshotChain,
};

const WHAT: &str = "part of the ledger";

impl Ledger {
    /// Loads a part. Loading all parts into an empty ledger reproduces the original, if each client's come in order.
    pub fn load_part(&mut self, key: &PartKey, bytes: &[u8]) -> Result<(), DecodeError> {
        match *key {
            PartKey::Core => {
                let core: (ClusterId, u32, Option<u64>, Option<ActiveKeyset>, Option<RebuildProgress>) = decode(bytes)?;
                if core.0 != self.cluster {
                    return Err(malformed("it belongs to another cluster"));
                }
                (_, self.incarnation, self.applied_index, self.keyset, self.rebuild) = core;
            }
            PartKey::Versioned => self.versioned = decode(bytes)?,
            PartKey::Time => self.cluster_clock = decode(bytes)?,
            PartKey::Audit(_) => self.audit.load(decode(bytes)?),
            PartKey::Token(token) => _ = self.tokens.insert(token, decode(bytes)?),
            PartKey::Client(client, part) => self.load_client_part(client, part, bytes)?,
            PartKey::UsageDays(repository, domain) => _ = self.usage_days.insert((repository, domain), decode(bytes)?),
            PartKey::Location(repository, slot) => _ = self.locations.insert((repository, slot), decode(bytes)?),
            PartKey::PruneInstructions(repository) => _ = self.prune_instructions.insert(repository, decode(bytes)?),
            PartKey::Amendment(entry) => _ = self.fleet.amendments.insert(entry, decode(bytes)?),
            PartKey::Order(id) => _ = self.fleet.orders.insert(id, decode(bytes)?),
            PartKey::Alert(key) => _ = self.fleet.alerts.insert(key, decode(bytes)?),
            PartKey::ReportSent(target) => _ = self.fleet.reports_sent.insert(target, decode(bytes)?),
            PartKey::UrgentChanges => self.urgent_changes = decode(bytes)?,
            PartKey::Rotation(domain) => _ = self.rotations.insert(domain, decode(bytes)?),
            PartKey::Dedup(repository, domain, part) => {
                self.dedup_states.entry((repository, domain)).or_default().load_part(part, bytes)?;
            }
        }
        Ok(())
    }

    fn load_client_part(&mut self, id: ClientId, part: ClientPart, bytes: &[u8]) -> Result<(), DecodeError> {
        match part {
            ClientPart::Enrollment => {
                let (enrollment, welcomed, machines): (Enrollment, _, _) = decode(bytes)?;
                if enrollment.client != id {
                    return Err(malformed("it belongs to another client"));
                }
                self.clients.insert(
                    id,
                    Arc::new(ClientState { clone_tracker: machines, ..ClientState::new(enrollment, welcomed) }),
                );
            }
            ClientPart::Chain(repository) => {
                let chain: SnapshotChain = decode_chain(bytes)?;
                self.open_lease_index.extend(chain.open_lease.iter().map(|lease| (lease.id, (id, repository))));
                self.loaded_client_mut(&id)?.chains.insert(repository, chain);
            }
            ClientPart::Snapshots(repository, _) => {
                let snapshots: Vec<SnapshotRecord> = decode(bytes)?;
                if snapshots.iter().any(|snapshot| (snapshot.client, snapshot.repository) != (id, repository)) {
                    return Err(malformed("its snapshots belong to another client or repository"));
                }
                let chain = self.loaded_chain_mut(&id, &repository)?;
                chain.snapshots.extend(snapshots.into_iter().map(|snapshot| (snapshot.commit.sequence, snapshot)));
            }
            ClientPart::Attestation => self.loaded_client_mut(&id)?.attestation = decode(bytes)?,
            ClientPart::Tenure(_) => self.load_tenure(&id, decode(bytes)?).ok_or_else(no_client)?,
            ClientPart::Approval(number) => {
                self.loaded_client_mut(&id)?.recovery_approvals.insert(number, decode(bytes)?);
            }
            ClientPart::Custody => self.loaded_client_mut(&id)?.custody = Some(decode(bytes)?),
            ClientPart::Shares => self.set_shares(&id, decode(bytes)?).ok_or_else(no_client)?,
            ClientPart::Readers => self.set_readers(&id, decode(bytes)?).ok_or_else(no_client)?,
            ClientPart::LastReport => self.loaded_client_mut(&id)?.last_report = Some(decode(bytes)?),
            ClientPart::Results => self.loaded_client_mut(&id)?.results = decode(bytes)?,
            ClientPart::Dispositions(repository, _) => {
                let dispositions: Vec<(u64, Disposition)> = decode(bytes)?;
                let chain = self.loaded_chain_mut(&id, &repository)?;
                if dispositions.iter().any(|(sequence, _)| !chain.snapshots.contains_key(sequence)) {
                    return Err(malformed("it marks a snapshot that does not exist"));
                }
                chain.dispositions.extend(dispositions);
            }
            ClientPart::Statement(number) => {
                self.loaded_client_mut(&id)?.statements.insert(number, decode(bytes)?);
            }
            ClientPart::ExpiryGuards => self.loaded_client_mut(&id)?.expiry_guards = decode(bytes)?,
            ClientPart::Usage(repository) => self.loaded_chain_mut(&id, &repository)?.usage = Some(decode(bytes)?),
            ClientPart::FailedDays => self.loaded_client_mut(&id)?.failed_days = decode(bytes)?,
            ClientPart::Runs => self.loaded_client_mut(&id)?.run_history = decode(bytes)?,
            ClientPart::Extents(repository, _) => {
                self.loaded_chain_mut(&id, &repository)?.extents.extend(decode::<Vec<(u64, Extent)>>(bytes)?);
            }
            ClientPart::Comparisons(repository, _) => {
                self.loaded_chain_mut(&id, &repository)?.comparisons.extend(decode::<Vec<(u64, Comparison)>>(bytes)?);
            }
            ClientPart::Floor(repository) => {
                self.loaded_chain_mut(&id, &repository)?.floor = Some(decode(bytes)?);
            }
            ClientPart::Summary(repository, series) => {
                self.loaded_chain_mut(&id, &repository)?.summaries.insert(series, decode(bytes)?);
            }
        }
        Ok(())
    }

    fn loaded_client_mut(&mut self, id: &ClientId) -> Result<&mut ClientState, DecodeError> {
        self.clients.get_mut(id).map(Arc::make_mut).ok_or_else(no_client)
    }

    fn loaded_chain_mut(
        &mut self,
        id: &ClientId,
        repository: &RepositoryId,
    ) -> Result<&mut SnapshotChain, DecodeError> {
        self.loaded_client_mut(id)?
            .chains
            .get_mut(repository)
            .ok_or_else(|| malformed("its snapshots come before their chain"))
    }
}

impl DedupState {
    fn load_part(&mut self, part: DedupPart, bytes: &[u8]) -> Result<(), DecodeError> {
        match part {
            DedupPart::Claim => {
                (self.suspect_epoch, self.publisher_claim) = decode::<(u64, Option<PublisherClaim>)>(bytes)?
            }
            DedupPart::Unpublished(_) => self.unpublished.extend(decode::<BTreeSet<(ClientId, ObjectName)>>(bytes)?),
            DedupPart::Published(_) => self.published.extend(decode::<Vec<(ObjectName, PublishedSegment)>>(bytes)?),
            DedupPart::Suspect(_) => {
                for entry in decode::<Vec<SuspectEntry>>(bytes)? {
                    self.suspects.insert(entry);
                }
            }
            DedupPart::LeasesToReindex(_) => {
                self.leases_to_reindex.extend(decode::<BTreeSet<(ClientId, LeaseId)>>(bytes)?)
            }
            DedupPart::Pruning => self.pruning.core = decode(bytes)?,
            DedupPart::Retired(_) => {
                Arc::make_mut(&mut self.pruning.retired_packs).extend(decode::<Vec<ObjectName>>(bytes)?)
            }
            DedupPart::Spared(_) => self.pruning.spared_packs.extend(decode::<Vec<ObjectName>>(bytes)?),
            DedupPart::Condemned(_) => {
                Arc::make_mut(&mut self.pruning.condemned_packs).extend(decode::<Vec<ObjectName>>(bytes)?)
            }
            DedupPart::InUse(_) => self.pruning.segments_at_fence.extend(decode::<Vec<ObjectName>>(bytes)?),
            DedupPart::Replaced(_) => {
                self.pruning.replaced_segments.extend(decode::<Vec<(ObjectName, PublishedSegment)>>(bytes)?)
            }
            DedupPart::Ignored => self.pruning.ignored_commits = decode(bytes)?,
            DedupPart::Usage => self.usage_state = decode(bytes)?,
        }
        Ok(())
    }
}

fn decode_chain(bytes: &[u8]) -> Result<SnapshotChain, DecodeError> {
    let (lease, left, attempts) = decode(bytes)?;
    Ok(SnapshotChain { open_lease: lease, closed_leases: left, attempts, ..SnapshotChain::default() })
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
