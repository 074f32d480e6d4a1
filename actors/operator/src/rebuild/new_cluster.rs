//! Adopts the new orchestrators of a rebuild, and imports the recovered ledger into them.

use actors_net::{KeepAlivePace, QuicEndpoint, TrustAnchors, identity::NodeIdentity, wildcard_address_for};
use env::Env;
use probe::Point;
use protocol::{
    codec,
    crypto::sign::Signer,
    failure::{Code, Failure},
    ids::PublicKey,
    limits,
    record::{
        Admin, Committed, Keyset, Payload, Person, PolicyIndex, Record, SecretId, SignedRecord, Storage,
        StorageCredential, StorageFlag, Subject, Version,
    },
    replicated::ledger::{Charter, EMPTY_DIGEST, Item, extend_digest},
    wire,
};

use super::{RebuiltCluster, RecoveredCluster};
use crate::{
    AdoptionCandidate, CALL_TIMEOUT, ClusterRoster, Operator,
    adoption::{adopt_one, has_same_members, verify_candidates},
    records::split_into_batches,
};

/// Bytes of pieces in one command: far enough below `limits::ENTRY_BYTES_MAX`.
const IMPORT_BYTES: usize = 128 << 10;
/// The most incarnations that one rebuild starts.
const NEW_INCARNATIONS_MAX: usize = 3;
/// Secrets that are sealed and handed over at once.
const SECRETS_AT_ONCE: usize = 32;

impl RecoveredCluster {
    /// Adopts the candidates as the cluster's orchestrators, and imports the recovered state.
    pub async fn rebuild(
        &self,
        env: &Env,
        candidates: &[AdoptionCandidate],
        root: &Signer,
        (admin_seed, admin_name): ([u8; 32], &str),
        local_trust: &TrustAnchors,
    ) -> Result<RebuiltCluster, Failure> {
        let addresses: Vec<String> = candidates.iter().map(AdoptionCandidate::address_list).collect();
        let identity = NodeIdentity::of_operator(admin_seed);
        let endpoint = QuicEndpoint::bind(env, &identity, wildcard_address_for(&addresses), false)?.for_operator();
        let keyset_number =
            self.adopt(env, &endpoint, candidates, root, (identity.key(), admin_name), local_trust).await;
        endpoint.close().await;
        let trust = TrustAnchors {
            later_root: self.keyset.1.later_root(),
            ..TrustAnchors::new(local_trust.root, keyset_number?, addresses)
        };
        let operator = Operator::new(env, admin_seed, trust)?;
        let roster = self.import_state(&operator, root).await;
        let trust = operator.trust();
        operator.close().await;
        Ok(RebuiltCluster { roster: roster?, trust })
    }

    /// The admins' effective records, for import. The keyset and the lost orchestrators' records are left out.
    fn records_to_import(&self, operator: &Operator, keyset: &Keyset, root: &Signer) -> Vec<SignedRecord> {
        let is_admins = |record: &&Record| self.keyset.1.admins.iter().any(|admin| admin.key == *record.author());
        // Clients reject versions below one that they have seen. Versions under the new keyset outrank all of those.
        let version = Version::first(operator.trust().keyset_floor);
        let is_removed = |record: &Record| self.removed_admins.iter().any(|admin| admin.key == *record.author());
        let renewed = |record: &Record| match record.payload() {
            Payload::Person(person) if person.page.is_some() && !self.removed_admins.is_empty() => {
                Some(operator.sign(version, Payload::Person(Person { role: None, ..person.clone() })))
            }
            Payload::AdminSecrets(_) | Payload::Secret(_) if is_removed(record) => None,
            Payload::Storage(_) | Payload::Domain(_) | Payload::Policies(_) => operator.sign_again(record, version),
            _ if is_removed(record) => operator.sign_again(record, record.version()),
            _ => Some(record.signed().clone()),
        };
        // The secrets of every admin are kept, because each may have a generation that the others lack.
        let is_secrets = |record: &&Record| matches!(record.payload(), Payload::AdminSecrets(_));
        let winners = self.records.winners().filter(|record| !is_secrets(record));
        let effective = winners.chain(self.records.iter().filter(is_secrets));
        let mut records: Vec<SignedRecord> = effective.filter(is_admins).filter_map(renewed).collect();
        if !self.removed_admins.is_empty() {
            let merged = operator.merge_admin_secrets(&self.records, keyset, root);
            records.extend(merged.into_iter().map(|payload| operator.sign(version, payload)));
        }

        // The first policies may have reached clients and not the backup, so an empty index overrides them.
        if self.records.winner(&Subject::Policies).is_none() {
            records.push(operator.sign(version, Payload::Policies(PolicyIndex::default())));
        }
        records
    }

    /// Adopts the nodes under the next keyset, and returns its number.
    async fn adopt(
        &self,
        env: &Env,
        endpoint: &QuicEndpoint,
        candidates: &[AdoptionCandidate],
        root: &Signer,
        (admin, admin_name): (PublicKey, &str),
        local_trust: &TrustAnchors,
    ) -> Result<u64, Failure> {
        let (mut orchestrators, adopted) = verify_candidates(endpoint, candidates, &local_trust.root).await?;
        if let Some(address) = &self.public_address
            && let Some(node) = orchestrators.first_mut()
        {
            node.public = Some(address.to_string());
        }
        let (number, lost_keyset) = &self.keyset;
        let mut keyset = Keyset { orchestrators: orchestrators.clone(), founds: true, ..lost_keyset.clone() };
        keyset.admins.retain(|other| !self.removed_admins.contains(other));
        if keyset.admins.iter().all(|other| other.key != admin) {
            // The lost machine's admin may have the same name.
            let is_taken = keyset.admins.iter().any(|other| other.name == admin_name);
            let name = if is_taken { format!("{admin_name}-{}", admin.short()) } else { admin_name.into() };
            keyset.admins.push(Admin::new(name, admin));
        }
        let record = match adopted {
            // An earlier attempt came this far.
            Some(record) if has_same_members(&record, &keyset) => record,
            Some(_) => {
                return Err(Failure::invalid(
                    "one of these nodes is already an orchestrator of this cluster: start it with an empty data \
                     directory",
                ));
            }
            None => {
                let version = Version::first(local_trust.keyset_floor.max(*number) + limits::KEYSETS_SKIPPED + 1);
                Record::sign(root, local_trust.cluster(), version, Payload::Keyset(keyset))
            }
        };
        for (node, candidate) in orchestrators.iter().zip(candidates) {
            adopt_one(env, endpoint, node, &record, &candidate.code)
                .await
                .map_err(|failure| Failure::new(failure.code, format!("{}: {}", node.address, failure.message)))?;
        }
        Ok(record.version().keyset)
    }

    /// Imports the recovered state.
    async fn import_state(&self, operator: &Operator, root: &Signer) -> Result<ClusterRoster, Failure> {
        if Self::is_import_complete(operator).await? {
            probe::sometimes("a rebuild finds that an earlier one has handed over everything");
            return Self::finish_rotations(operator, root).await;
        }
        let (_, keyset) = operator.keyset().await?;
        for records in split_into_batches(self.records_to_import(operator, &keyset, root).into_iter()) {
            operator.call(wire::Submit { records }).await?;
        }
        let of_domains = |(id, _): &(&SecretId, &Committed)| matches!(id, SecretId::DomainIndex(_));
        let secrets: Vec<(&SecretId, &Committed)> = self.secrets.iter().filter(of_domains).collect();
        for batch in secrets.chunks(SECRETS_AT_ONCE) {
            let mut sealed = Vec::new();
            for (id, secret) in batch {
                sealed.push(Payload::Secret(operator.encrypt_for_orchestrators(**id, secret).await?));
            }
            operator.submit(sealed).await?;
        }
        // This also corrects a different location from an earlier attempt.
        for recorded in self.storages() {
            let storage = match self.changed_storage() {
                Some(changed) if changed.repository == recorded.repository => changed.clone(),
                _ => recorded,
            };
            self.submit_storage(operator, storage).await?;
        }

        self.import_items(operator, root).await?;
        Self::finish_rotations(operator, root).await
    }

    /// Submits a storage's record without the copies that are left out, and the credentials of its locations.
    async fn submit_storage(&self, operator: &Operator, mut storage: Storage) -> Result<(), Failure> {
        for copy in storage.copies() {
            if self.excluded_locations.iter().any(|location| location.credential_id() == copy.credential_id()) {
                storage.remove_copy(copy.slot)?;
            }
        }

        let mut payloads = Vec::new();
        for copy in storage.copies() {
            if let Some(secret) = self.secrets.get(&copy.credential_id()) {
                payloads.push(Payload::Secret(operator.encrypt_for_orchestrators(copy.credential_id(), secret).await?));
            }
        }
        let id = storage.credential_id();
        if let Some(secret) = self.secrets.get(&id) {
            storage.credential = secret.hash(&id);
            storage.set_flag(StorageFlag::Role, secret.secret() == codec::encode(&StorageCredential::role()));
            payloads.push(Payload::Secret(operator.encrypt_for_orchestrators(id, secret).await?));
        }
        payloads.push(Payload::Storage(storage));
        operator.submit(payloads).await?;
        Ok(())
    }

    /// Completes rotations that the backup shows as unfinished, since data may already be encrypted under their keys.
    async fn finish_rotations(operator: &Operator, root: &Signer) -> Result<ClusterRoster, Failure> {
        for domain in operator.reencrypt_for_admins(root).await? {
            operator.deliver_secrets(&domain).await?;
        }
        operator.await_roster_change().await
    }

    /// Whether the import is already complete, because an earlier attempt was interrupted only after it.
    async fn is_import_complete(operator: &Operator) -> Result<bool, Failure> {
        let inspection = operator.call(wire::Inspect {}).await?;
        Ok(inspection.readiness == wire::Readiness::Open && !inspection.importing)
    }

    /// Starts or resumes the import, and returns the number of items already imported. If an earlier attempt found
    /// different items, its import is discarded by starting another incarnation.
    async fn begin_import(&self, operator: &Operator, root: &Signer) -> Result<u64, Failure> {
        let mut charter = Charter {
            cluster: operator.cluster,
            incarnation: self.incarnation,
            items: self.items.len() as u64,
            digest: self.items.iter().fold(EMPTY_DIGEST, |before, item| extend_digest(&before, item)),
            more: Default::default(),
        };
        for _ in 0..NEW_INCARNATIONS_MAX {
            match operator.call(wire::BeginRebuild { charter: charter.sign(root) }).await {
                Err(failure) if failure.code == Code::Invalid => {
                    if Self::is_import_complete(operator).await? {
                        return Ok(charter.items);
                    }
                    probe::sometimes("a rebuild begins in one more incarnation");
                    let inspection = operator.call(wire::Inspect {}).await?;
                    charter.incarnation =
                        charter.incarnation.max(inspection.incarnation).checked_add(1).ok_or(failure)?;
                }
                begun => return begun,
            }
        }
        Err(Failure::retry("another rebuild of this cluster is in progress: make sure that only one runs"))
    }

    /// Sends the ledger's items in batches, from the position that the new cluster has reached.
    async fn import_items(&self, operator: &Operator, root: &Signer) -> Result<(), Failure> {
        let mut imported = self.begin_import(operator, root).await?;
        while let Some(rest) = self.items.get(usize::try_from(imported).unwrap_or(usize::MAX)..)
            && !rest.is_empty()
        {
            let items_max = if probe::buggify(Point::PieceByPiece) { 1 } else { limits::IMPORT_ITEMS_MAX };
            let items = next_import_batch(rest, items_max).to_vec();
            let after = operator.call(wire::Import { from: imported, items }).await?;
            if after <= imported {
                return Err(Failure::new(
                    Code::Internal,
                    "the import is making no progress: run the same command again",
                ));
            }
            imported = after;
            if probe::buggify(Point::RebuildBreaksOff) {
                return Err(Failure::retry("the rebuild was interrupted on the operator's machine"));
            }
        }
        Ok(())
    }
}

/// The longest prefix that fits in one command, with at least one item.
fn next_import_batch(rest: &[Item], items_max: usize) -> &[Item] {
    let mut bytes = 0;
    let fits = |item: &&Item| {
        bytes += codec::encode(*item).len();
        bytes <= IMPORT_BYTES
    };
    let count = rest.iter().take(items_max).take_while(fits).count().max(1);
    rest.get(..count).unwrap_or(rest)
}

/// Returns the address of an old orchestrator that is still running. While there is one, the ledger is not lost.
pub async fn find_surviving_orchestrator(
    env: &Env,
    admin_seed: [u8; 32],
    trust: &TrustAnchors,
) -> Result<Option<String>, Failure> {
    let identity = NodeIdentity::of_operator(admin_seed);
    let endpoint = QuicEndpoint::bind(env, &identity, wildcard_address_for(&trust.addresses), false)?.for_operator();
    let probes = trust.addresses.iter().map(|address| async {
        let peer = endpoint.dial(address, None, KeepAlivePace::Busy, CALL_TIMEOUT).await.ok()?;
        let is_running = match peer.call(wire::Inspect {}, CALL_TIMEOUT).await {
            Ok(inspection) => inspection.readiness == wire::Readiness::Open && !inspection.importing,
            // A survivor refuses an operator who has only the root key and is not an admin.
            Err(refusal) if matches!(refusal.code, Code::Denied | Code::Retry) => {
                let hello = peer.call(wire::Hello { agent: actors_net::AGENT.into() }, CALL_TIMEOUT).await;
                let hello = hello.ok().and_then(|welcome| Record::verify(welcome.keyset?, &trust.cluster()).ok());
                let omits_caller = |keyset: &Keyset| keyset.admins.iter().all(|admin| admin.key != identity.key());
                hello.is_some_and(|record| record.keyset_trusted_by(&trust.root).is_some_and(omits_caller))
            }
            Err(_) => false,
        };
        peer.close();
        is_running.then(|| address.clone())
    });
    let found = futures_util::future::join_all(probes).await.into_iter().flatten().next();
    endpoint.close().await;
    Ok(found)
}

#[cfg(test)]
mod tests {
    use protocol::{
        ids::{ClientId, DomainId, LeaseId, RepositoryId, Sha256},
        names::{ObjectName, ObjectPrefix},
        replicated::Suspect,
    };

    use super::*;

    #[test]
    fn import_batch_fits_in_one_command() {
        let repository = RepositoryId([1; 16]);
        let domain = DomainId([2; 16]);
        let name = ObjectName { lease: LeaseId { incarnation: 1, index: 1 }, hash: Sha256([3; 32]) };
        let suspect = Suspect { key: ObjectPrefix::Pack(domain).object(name), is_missing: true };
        let item = Item::Suspect { repository, domain, suspect, epoch: 1, own: Some(ClientId([4; 16])) };
        let one = codec::encode(&item).len();
        let items = vec![item; 2 * IMPORT_BYTES / one];
        assert_eq!(next_import_batch(&items, usize::MAX).len(), IMPORT_BYTES / one);
        assert_eq!([next_import_batch(&items, 7).len(), next_import_batch(&items[..3], usize::MAX).len()], [7, 3]);
    }
}
