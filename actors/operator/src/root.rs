//! Root key operations: rotating the root key, and regaining access when no admin is left.
//!
//! Invariant: each step may be interrupted and the whole repeated. A keyset is signed on top of the newest that a
//! majority shows.

use actors_net::{AGENT, KeepAlivePace};
use control::network::addresses;
use futures_util::future::join_all;
use protocol::{
    crypto::sign::Signer,
    failure::{Code, Failure},
    ids::{Hash, PublicKey},
    record::{Admin, Orchestrator, Payload, Record, StorageFlag, Version},
    wire,
};

use super::{CALL_TIMEOUT, ChangedAdmins, ClusterRoster, Operator, domains::with_escrow, roster::keyset_of};

impl Operator {
    /// Fails unless this is the root key of the newest keyset that was seen.
    pub fn check_root(&self, root: &Signer) -> Result<(), Failure> {
        if root.public() == self.trust().newest_root() {
            Ok(())
        } else {
            Err(Failure::denied(format!(
                "this is root key {}, but the cluster's root key is {}: get root.json from the person who rotated \
                 the key, or rerun an interrupted `nuthatch cluster rotate-root`",
                root.public().short(),
                self.trust().newest_root().short()
            )))
        }
    }

    /// Replaces the root key with `next_root`. Nodes that learn of it reject `root`. Returns the keyset's number.
    #[env::boxed]
    pub async fn rotate_root(&self, root: &Signer, next_root: &Signer) -> Result<u64, Failure> {
        let roster = self.roster().await?;
        let mut number = roster.keyset_record.version().keyset;
        let was_rotated_by_earlier_attempt = *roster.keyset_record.author() == next_root.public();
        if !was_rotated_by_earlier_attempt {
            number += 1;
            self.hand_over_root(&roster, number, root, next_root).await?;
        }

        // The re-signed domain records may have overwritten a concurrent rotation.
        for domain in self.reencrypt_for_admins(next_root).await? {
            self.deliver_secrets(&domain).await?;
        }
        // Until then only the old key opens a backup of the ledger.
        let is_in_use =
            |payload: &Payload| matches!(payload, Payload::Storage(storage) if !storage.has_flag(StorageFlag::Removed));
        if self.records(Vec::new()).await?.iter().any(|record| is_in_use(record.payload())) {
            self.await_ledger_backup().await?;
        }
        Ok(number)
    }

    /// Signs the keyset with this number, which passes from `root` to `next_root`, and the domains' escrow keys again.
    async fn hand_over_root(
        &self,
        roster: &ClusterRoster,
        number: u64,
        root: &Signer,
        next_root: &Signer,
    ) -> Result<(), Failure> {
        self.check_root(root)?;
        let mut records = self.trust().empty_record_set();
        let majority_records = self.records_from_majority(roster, Vec::new()).await?;
        records.insert_all(majority_records.into_iter().chain([roster.keyset_record.clone()]));

        // Clients accept only an escrow key that the newest root has signed.
        let mut renewed = Vec::new();
        for domain in records.domains() {
            if let Some(escrow) = domain.verified_escrow(&root.public()) {
                let payload = Payload::Domain(with_escrow(domain, Some(escrow), next_root));
                renewed.push(self.sign(Version::first(number), payload));
            }
        }

        let mut keyset = roster.keyset.clone();
        // A thief of the old root key may have chosen the release key.
        keyset.release_key = None;
        keyset.append_next_root(self.cluster, root, next_root.public())?;
        self.sign_keyset(roster, keyset, renewed, next_root).await?;
        Ok(())
    }

    /// Sets or clears the key whose releases clients install. Idempotent.
    #[env::boxed]
    pub async fn set_release_key(&self, key: Option<PublicKey>, root: &Signer) -> Result<(), Failure> {
        let roster = self.roster().await?;
        self.check_root(root)?;
        if roster.keyset.release_key != key {
            let mut keyset = roster.keyset.clone();
            keyset.release_key = key;
            self.sign_keyset(&roster, keyset, Vec::new(), root).await?;
        }
        Ok(())
    }

    /// Makes this operator an admin by the root key alone, for a cluster in which no admin's key is left.
    #[env::boxed]
    pub async fn regain_admin_access(&self, name: &str, root: &Signer) -> Result<ChangedAdmins, Failure> {
        let (newest, reached) = self.keyset_from_majority().await?;
        self.check_root(root)?;
        let admin = Admin::new(name, self.key());
        let mut keyset = keyset_of(&newest)?;
        let record = if keyset.admins.iter().all(|known| known.key != admin.key) {
            super::admins::check_new_admin(&keyset, &admin)?;
            keyset.admins.push(admin.clone());
            keyset.founds = false;
            Record::sign(root, self.cluster, Version::first(newest.version().keyset + 1), Payload::Keyset(keyset))
        } else {
            newest
        };

        // An orchestrator takes a newer keyset from anybody.
        let adopt = wire::Adopt { keyset: record.signed().clone(), root: self.trust().root, proof: Hash::default() };
        self.call(adopt.clone()).await?;
        // They may have moved and lost each other, and only an admin can introduce them. `replicate_keyset` checks the
        // result.
        join_all(reached.iter().map(|node| self.call_node(node, adopt.clone()))).await;
        self.exchange_addresses(&reached).await;
        self.replicate_keyset(&record).await?;
        self.add_admin(admin, root).await
    }

    /// Replicates a keyset that names this operator from one orchestrator to a majority.
    async fn replicate_keyset(&self, keyset: &Record) -> Result<(), Failure> {
        let submit = wire::Submit { records: vec![keyset.signed().clone()] };
        let submitted = self.link.with_failover(|peer| {
            let submit = submit.clone();
            // Other orchestrators do not know this operator yet, so a refusal causes failover.
            async move {
                peer.call(submit, 3 * CALL_TIMEOUT).await.map_err(|failure| Failure::new(Code::Retry, failure.message))
            }
        });
        submitted.await?;
        self.link.learn_keyset(keyset.signed().clone())
    }

    /// The newest keyset in the orchestrators' `Hello` replies, and its members that replied, each with the address at
    /// which it did. They must be a majority.
    async fn keyset_from_majority(&self) -> Result<(Record, Vec<Orchestrator>), Failure> {
        // The first connection gives the link a roster, and the owner of each address that it was given.
        let hello = || wire::Hello { agent: AGENT.into() };
        self.call(hello()).await?;
        let calls = self.link.roster().into_iter().map(|node| async move {
            let all = addresses::with_public(&node);
            let peer = self.endpoint.dial(&all, Some(node.key), KeepAlivePace::Busy, CALL_TIMEOUT).await.ok()?;
            let keyset = peer.call(hello(), CALL_TIMEOUT).await;
            peer.close();
            let keyset = Record::verify(keyset.ok()?.keyset?, &self.cluster).ok()?;
            Some((Orchestrator { address: peer.address().to_owned(), ..node }, keyset))
        });
        let (mut reached, keyset): (Vec<_>, Vec<_>) = join_all(calls).await.into_iter().flatten().unzip();
        let mut records = self.trust().empty_record_set();
        records.insert_all(keyset);
        let newest = records.keyset_record().ok_or_else(|| Failure::retry("no orchestrator sent a valid keyset"))?;
        self.link.learn_keyset(newest.signed().clone())?;

        let roster = self.link.roster();
        reached.retain(|node| roster.iter().any(|member| member.key == node.key));
        if 2 * reached.len() > roster.len() {
            return Ok((newest.clone(), reached));
        }
        let silent = roster.iter().filter(|member| reached.iter().all(|node| node.key != member.key));
        let silent: Vec<String> = silent.map(|member| format!("{} at {}", member.name, member.address)).collect();
        Err(Failure::retry(format!(
            "only {} of {} orchestrators respond, which is not a quorum: start {}, or add --orchestrator HOST:PORT for \
             each one that has moved",
            reached.len(),
            roster.len(),
            silent.join(" or ")
        )))
    }
}
