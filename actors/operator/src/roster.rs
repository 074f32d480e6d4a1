//! Adds and removes orchestrators.
//!
//! The roster is the list of orchestrators in the keyset, the numbered record that the root key signs.
//!
//! Invariant: a change can be interrupted and repeated; finished steps are skipped. It builds on the newest keyset that
//! a majority knows, and requires that the remaining nodes can commit it.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use control::{cluster_health::ClusterView, voting::voters};
use protocol::{
    crypto::sign::Signer,
    failure::{Code, Failure},
    ids::NodeId,
    limits,
    record::{Keyset, Orchestrator, Payload, Record, SecretId, SignedRecord, StorageFlag, Subject, Version},
    wire::{self, NodeStatus},
};

use super::{
    AdoptionCandidate, CALL_TIMEOUT, Operator, RETRY_DELAY,
    adoption::{adopt_one, verify_candidate},
    check_public_address_is_free,
};

/// The time for a change to take effect, including a new node's download of the log.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(90);

/// The orchestrators and their statuses.
#[derive(Debug, Clone)]
pub struct ClusterRoster {
    /// The record of the newest keyset.
    pub keyset_record: Record,
    /// The decoded keyset.
    pub keyset: Keyset,
    /// Its orchestrators, each with the address at which it answers, and with what it said of
    /// itself.
    pub nodes: Vec<(Orchestrator, Result<NodeStatus, Failure>)>,
}

/// The result of a roster change.
#[derive(Debug, Clone)]
pub struct RosterChange {
    /// The number of the keyset in force.
    pub keyset: u64,
    /// The node that was added or removed.
    pub node: Orchestrator,
    /// The node that it replaced.
    pub replaced: Option<Orchestrator>,
}

impl ClusterRoster {
    /// The input of the health checks.
    pub fn view(&self) -> ClusterView<'_> {
        ClusterView::new(&self.keyset_record, &self.keyset, &self.nodes, self.voters())
    }

    /// The ids of the nodes that answered.
    pub fn answering(&self) -> BTreeSet<NodeId> {
        self.nodes.iter().filter(|(_, status)| status.is_ok()).map(|(node, _)| node.id()).collect()
    }

    /// The statuses of the nodes that answered.
    pub fn statuses(&self) -> impl Iterator<Item = (&Orchestrator, &NodeStatus)> {
        self.nodes.iter().filter_map(|(node, status)| Some((node, status.as_ref().ok()?)))
    }

    /// The Raft voters that most nodes report. A tie goes to the node with the highest applied index.
    pub fn voters(&self) -> BTreeSet<NodeId> {
        let voters = |status: &NodeStatus| status.voters.iter().copied().collect::<BTreeSet<_>>();
        let rank = |(_, one): &(&Orchestrator, &NodeStatus)| {
            let agreeing = self.statuses().filter(|(_, other)| voters(other) == voters(one)).count();
            (!one.voters.is_empty(), agreeing, one.term, one.applied)
        };
        self.statuses().max_by_key(rank).map(|(_, status)| voters(status)).unwrap_or_default()
    }

    /// Finds an orchestrator by its name, its address, or an unambiguous prefix of its id of at least four digits.
    pub fn find(&self, text: &str) -> Option<&Orchestrator> {
        let all = || self.nodes.iter().map(|(node, _)| node);
        // The keyset may have another address for a node than the one that it has announced.
        let key_at_address = self.keyset.orchestrators.iter().find(|node| node.address == text).map(|node| node.key);
        let named = all().find(|node| node.name == text || node.address == text || Some(node.key) == key_at_address);
        if named.is_some() || text.len() < 4 {
            return named;
        }
        let by_id: Vec<&Orchestrator> = all().filter(|node| node.id().to_string().starts_with(text)).collect();
        if let [only] = by_id[..] { Some(only) } else { None }
    }

    /// Fails if the others could not commit this removal. `is_replaced` means that a new node replaces it.
    pub fn check_removal(&self, leaving: &Orchestrator, is_replaced: bool) -> Result<(), Failure> {
        let gone = BTreeSet::from([leaving.id()]);
        let staying: BTreeSet<NodeId> =
            self.keyset.orchestrators.iter().map(Orchestrator::id).filter(|node| !gone.contains(node)).collect();
        let voters = self.voters();
        let answering = self.answering();
        // A newcomer, which answers, makes up for the one that leaves.
        let voters_after = if is_replaced { &voters } else { &staying };
        let available = answering.intersection(&voters).filter(|node| !gone.contains(node)).count();
        if voters::may_leave(&gone, &voters, voters_after, &answering) {
            return Ok(());
        }
        let silent: Vec<&str> = self
            .nodes
            .iter()
            .filter(|(node, status)| status.is_err() && !gone.contains(&node.id()))
            .map(|(node, _)| node.name.as_str())
            .collect();
        let advice = if silent.is_empty() {
            "add another orchestrator first (`nuthatch orchestrator add`)".to_owned()
        } else {
            format!(
                "start {} first, or remove failed orchestrators before working ones. If most of them are permanently \
                 lost, stop the rest and run `nuthatch cluster rebuild`",
                silent.join(", ")
            )
        };
        Err(Failure::invalid(format!(
            "without {} only {available} of {} voters would be available, which is not a quorum: nothing was changed; \
             {advice}",
            leaving.name,
            voters.len()
        )))
    }
}

impl Operator {
    /// Fetches the newest keyset from any orchestrator, and its members' statuses.
    #[env::boxed]
    pub async fn roster(&self) -> Result<ClusterRoster, Failure> {
        let mut record = self.keyset_record().await?;
        // Nodes that claim a keyset which they cannot show. They are treated as failed.
        let mut liars: BTreeMap<NodeId, Failure> = BTreeMap::new();
        loop {
            let keyset = keyset_of(&record)?;
            let mut nodes = self.fetch_statuses(self.locate_orchestrators(&record).await?).await;
            for (node, status) in &mut nodes {
                if let Some(failure) = liars.get(&node.id()) {
                    *status = Err(failure.clone());
                }
            }
            let newer = nodes.iter().find_map(|(node, status)| {
                let status = status.as_ref().ok()?;
                (status.keyset > record.version().keyset).then_some(node)
            });
            let Some(node) = newer else { return Ok(ClusterRoster { keyset, keyset_record: record, nodes }) };
            match self.fetch_newer_keyset(node, &record).await {
                Ok(shown) => record = shown,
                Err(failure) => _ = liars.insert(node.id(), failure),
            }
        }
    }

    /// Fetches the keyset of an orchestrator that reports a newer one than `known`. Fails if it is not newer after all.
    async fn fetch_newer_keyset(&self, node: &Orchestrator, known: &Record) -> Result<Record, Failure> {
        let page = self.call_node(node, wire::GetRecords::about(vec![Subject::Keyset])).await?;
        let record = page
            .items
            .into_iter()
            .next()
            .ok_or_else(|| Failure::retry("the orchestrator did not send the keyset that it reported"))?;
        let record = self.check_keyset(Record::verify(record, &self.cluster)?)?;
        if record.version() > known.version() {
            Ok(record)
        } else {
            Err(Failure::denied(format!("{} reports a newer keyset than it sends", node.name)))
        }
    }

    /// Asks a waiting node for its keyset entry. The node must prove that it has the candidate's adoption code.
    #[env::boxed]
    pub async fn identify_candidate(&self, candidate: &AdoptionCandidate) -> Result<Orchestrator, Failure> {
        verify_candidate(&self.endpoint, candidate, &self.trust().root).await.map(|(node, _)| node)
    }

    /// Makes a waiting node an orchestrator, replacing the one that `replaces` names, if any. It returns once the node
    /// is adopted; `await_roster_change` waits until it votes.
    #[env::boxed]
    pub async fn add_orchestrator(
        &self,
        candidate: &AdoptionCandidate,
        replaces: Option<&str>,
        root: &Signer,
    ) -> Result<RosterChange, Failure> {
        let roster = self.roster().await?;
        let (mut newcomer, _) = verify_candidate(&self.endpoint, candidate, &self.trust().root).await?;
        let existing = roster.keyset.orchestrators.iter().find(|node| node.key == newcomer.key);
        let (record, node, replaced) = match existing {
            // An earlier attempt came this far.
            Some(existing) => {
                let at_given_address = Orchestrator { address: newcomer.address.clone(), ..existing.clone() };
                (roster.keyset_record.clone(), at_given_address, None)
            }
            None => {
                let replaced = replaces.map(|name| orchestrator_by_name(&roster, name).cloned()).transpose()?;
                check_new_orchestrator(&roster, &newcomer, replaced.as_ref())?;
                self.check_cluster_version(&roster, &newcomer).await?;
                if let Some(leaving) = &replaced {
                    roster.check_removal(leaving, true)?;
                    // Machines outside would otherwise lose this orchestrator without notice.
                    let public_address = newcomer.public_address().or_else(|| leaving.public_address());
                    newcomer.public = public_address.as_ref().map(ToString::to_string);
                } else {
                    check_majority(&roster)?;
                }
                let stays = |node: &&Orchestrator| replaced.as_ref().is_none_or(|leaving| leaving.key != node.key);
                let mut keyset = roster.keyset.clone();
                keyset.orchestrators = roster.keyset.orchestrators.iter().filter(stays).cloned().collect();
                keyset.orchestrators.push(newcomer.clone());
                (self.sign_keyset(&roster, keyset, Vec::new(), root).await?, newcomer, replaced)
            }
        };
        if let Some(leaving) = &replaced {
            self.notify_removed(leaving, &record).await;
        }
        adopt_one(&self.env, &self.endpoint, &node, &record, &candidate.code)
            .await
            .map_err(|failure| Failure::new(failure.code, format!("{}: {}", node.address, failure.message)))?;
        Ok(RosterChange { keyset: record.version().keyset, node, replaced })
    }

    /// Takes an orchestrator out of the roster. It may be dead.
    #[env::boxed]
    pub async fn remove_orchestrator(&self, name: &str, root: &Signer) -> Result<RosterChange, Failure> {
        let roster = self.roster().await?;
        let leaving = orchestrator_by_name(&roster, name)?.clone();
        roster.check_removal(&leaving, false)?;
        let mut keyset = roster.keyset.clone();
        keyset.orchestrators.retain(|node| node.key != leaving.key);
        let record = self.sign_keyset(&roster, keyset, Vec::new(), root).await?;
        self.notify_removed(&leaving, &record).await;
        Ok(RosterChange { keyset: record.version().keyset, node: leaving, replaced: None })
    }

    /// Waits until the voters are those of the roster, each of them has the records and
    /// the log, and the shared secrets are sealed for all.
    #[env::boxed]
    pub async fn await_roster_change(&self) -> Result<ClusterRoster, Failure> {
        let deadline = self.env.clock.monotonic() + SETTLE_TIMEOUT;
        loop {
            let reason = match self.roster().await {
                Ok(roster) => match self.pending_step(&roster).await {
                    Ok(None) => return Ok(roster),
                    Ok(Some(reason)) => reason,
                    Err(failure) => failure.message,
                },
                Err(failure) if failure.code != Code::Retry => return Err(failure),
                Err(failure) => failure.message,
            };
            if self.env.clock.monotonic() >= deadline {
                return Err(Failure::retry(format!(
                    "the new list of orchestrators is signed, but has not fully taken effect yet: {reason}"
                )));
            }
            self.env.clock.sleep(RETRY_DELAY).await;
        }
    }

    /// The reason why a roster is not in effect yet, if any.
    async fn pending_step(&self, roster: &ClusterRoster) -> Result<Option<String>, Failure> {
        let wanted: BTreeSet<NodeId> = roster.keyset.orchestrators.iter().map(Orchestrator::id).collect();
        let voters = roster.voters();
        if let Some(late) = roster.keyset.orchestrators.iter().find(|node| !voters.contains(&node.id())) {
            return Ok(Some(format!("{} is not a voter yet", late.name)));
        }
        if voters != wanted {
            return Ok(Some("a removed orchestrator is still a voter".into()));
        }
        let with_newest_keyset =
            roster.statuses().filter(|(_, status)| status.keyset == roster.keyset_record.version().keyset).count();
        if with_newest_keyset <= wanted.len() / 2 {
            return Ok(Some("the new keyset has not reached a majority of the orchestrators".into()));
        }
        let applied = roster.statuses().map(|(_, status)| status.applied).max().unwrap_or(0);
        if let Some((late, _)) = roster.statuses().find(|(_, status)| status.applied.saturating_add(LAG_MAX) < applied)
        {
            return Ok(Some(format!("{} has not caught up with the log", late.name)));
        }
        let mut digests = roster.statuses().map(|(_, status)| status.records);
        let first = digests.next();
        if digests.any(|digest| Some(digest) != first) {
            return Ok(Some("the orchestrators have not finished synchronizing their records".into()));
        }
        self.missing_shared_secret(&roster.keyset).await
    }

    /// Describes the first orchestrator to which some shared secret is not yet encrypted. Returns `None` if there is
    /// none.
    async fn missing_shared_secret(&self, keyset: &Keyset) -> Result<Option<String>, Failure> {
        let records = self.records(Vec::new()).await?;
        let secrets = records.iter().flat_map(|record| match record.payload() {
            Payload::Storage(storage) if !storage.has_flag(StorageFlag::Removed) => {
                storage.locations().iter().map(|location| Subject::Secret(location.credential_id())).collect()
            }
            Payload::Domain(domain) => vec![Subject::Secret(SecretId::DomainIndex(domain.id))],
            _ => Vec::new(),
        });
        let subjects: Vec<Subject> = secrets.collect();
        if subjects.is_empty() {
            return Ok(None);
        }
        let call = wire::GetRecords { all: true, ..wire::GetRecords::about(subjects.clone()) };
        let secret_records = self.list_records(None, call).await?;
        // Any author and version will do.
        let has_box = |node: &Orchestrator, subject: &Subject| {
            let mut about = secret_records.iter().filter(|record| record.subject() == *subject);
            about.any(
                |record| matches!(record.payload(), Payload::Secret(secret) if secret.box_for(node.sealing).is_some()),
            )
        };
        let late = keyset.orchestrators.iter().find(|node| !subjects.iter().all(|subject| has_box(node, subject)));
        Ok(late.map(|node| format!("{} has not received all shared secrets", node.name)))
    }

    /// Signs `keyset` under the next number, and submits it together with the records in `other_records`.
    pub(super) async fn sign_keyset(
        &self,
        roster: &ClusterRoster,
        keyset: Keyset,
        other_records: Vec<SignedRecord>,
        root: &Signer,
    ) -> Result<Record, Failure> {
        if keyset.later_root() != Some(root.public()) {
            self.check_root(root)?;
        }
        let number = roster.keyset_record.version().keyset + 1;
        let payload = Payload::Keyset(Keyset { founds: false, ..keyset });
        let record = Record::sign(root, self.cluster, Version::first(number), payload);
        let records = [record.signed().clone()].into_iter().chain(other_records).collect();
        self.call(wire::Submit { records }).await?;
        // A majority has stored it, so this operator refuses older keysets from now on.
        self.link.learn_keyset(record.signed().clone())?;
        Ok(record)
    }

    /// Notifies a removed node. One that is offline finds out when it returns.
    async fn notify_removed(&self, leaving: &Orchestrator, record: &Record) {
        let submitted = self.call_node(leaving, wire::Submit { records: vec![record.signed().clone()] }).await;
        if let Err(failure) = submitted {
            tracing::debug!(%failure, "cannot notify the removed orchestrator");
        }
    }

    /// Asks each orchestrator for its status. One that answers is returned with the address at which it did.
    async fn fetch_statuses(&self, nodes: Vec<Orchestrator>) -> Vec<(Orchestrator, Result<NodeStatus, Failure>)> {
        let ask = |node: Orchestrator| async {
            match self.call_node_with_address(&node, wire::Status {}, CALL_TIMEOUT).await {
                Ok((address, status)) => (Orchestrator { address, ..node }, Ok(status)),
                Err(failure) => (node, Err(failure)),
            }
        };
        futures_util::future::join_all(nodes.into_iter().map(ask)).await
    }

    /// Sends the same call to every orchestrator. The answers are in the roster's order.
    pub async fn call_each_node<C: wire::Call + Clone>(
        &self,
        roster: &ClusterRoster,
        call: C,
    ) -> Vec<Result<C::Reply, Failure>> {
        let calls = roster.nodes.iter().map(|(node, _)| self.call_node(node, call.clone()));
        futures_util::future::join_all(calls).await
    }

    /// Rejects a new node that does not support the cluster version.
    async fn check_cluster_version(&self, roster: &ClusterRoster, newcomer: &Orchestrator) -> Result<(), Failure> {
        let theirs = self.call_node(newcomer, wire::GetVersions {}).await?.levels;
        let answers = self.call_each_node(roster, wire::GetVersions {}).await;
        let level = answers.into_iter().flatten().filter_map(|supported| supported.active).max();
        match level {
            Some(level) if !theirs.supports(level) => Err(Failure::invalid(format!(
                "the cluster version is {level}, but the program at {} supports {theirs}: nothing was changed; \
                 upgrade nuthatch on that node first",
                newcomer.address
            ))),
            _ => Ok(()),
        }
    }

    /// Asks one orchestrator, over a connection of its own.
    pub(super) async fn call_node<C: wire::Call>(&self, node: &Orchestrator, call: C) -> Result<C::Reply, Failure> {
        self.call_node_with_address(node, call, CALL_TIMEOUT).await.map(|(_, answer)| answer)
    }

    /// Like `call_node`, with a longer timeout for large requests or replies.
    pub(super) async fn call_node_in_bulk<C: wire::Call>(
        &self,
        node: &Orchestrator,
        call: C,
    ) -> Result<C::Reply, Failure> {
        self.call_node_with_address(node, call, BULK_TIMEOUT).await.map(|(_, answer)| answer)
    }

    /// Like `call_node`, and also returns the address that answered.
    async fn call_node_with_address<C: wire::Call>(
        &self,
        node: &Orchestrator,
        call: C,
        timeout: Duration,
    ) -> Result<(String, C::Reply), Failure> {
        let peer = self.dial(node).await?;
        let answer = peer.call(call, timeout).await;
        peer.close();
        Ok((peer.address().to_owned(), answer?))
    }
}

/// Enough for a megabyte on a slow link.
pub(super) const BULK_TIMEOUT: Duration = Duration::from_secs(60);
/// The number of log entries by which a node may lag and still count as caught up.
const LAG_MAX: u64 = 64;

pub(super) fn keyset_of(record: &Record) -> Result<Keyset, Failure> {
    match record.payload() {
        Payload::Keyset(keyset) => Ok(keyset.clone()),
        _ => Err(Failure::retry("the orchestrator sent a record that is not a keyset")),
    }
}

fn orchestrator_by_name<'a>(roster: &'a ClusterRoster, name: &str) -> Result<&'a Orchestrator, Failure> {
    roster.find(name).ok_or_else(|| Failure::not_found(format!("there is no orchestrator {name:?} in this cluster")))
}

/// Checks that the roster has room, and that the new node is distinct from the remaining ones.
fn check_new_orchestrator(
    roster: &ClusterRoster,
    newcomer: &Orchestrator,
    replaced: Option<&Orchestrator>,
) -> Result<(), Failure> {
    let stays = |node: &&Orchestrator| replaced.is_none_or(|leaving| leaving.key != node.key);
    let remaining: Vec<&Orchestrator> = roster.keyset.orchestrators.iter().filter(stays).collect();
    if remaining.len() >= limits::ROSTER_MAX {
        return Err(Failure::invalid(format!("a cluster can have at most {} orchestrators", limits::ROSTER_MAX)));
    }
    if let Some(same) = remaining.iter().find(|node| node.name == newcomer.name || node.address == newcomer.address) {
        let what = if same.name == newcomer.name { "name" } else { "address" };
        let value = if same.name == newcomer.name { &newcomer.name } else { &newcomer.address };
        return Err(Failure::invalid(format!(
            "an orchestrator with the {what} {value:?} already exists: choose another {what}, or use --replace to \
             replace that orchestrator with the new node"
        )));
    }
    check_public_address_is_free(newcomer.public_address().as_ref(), remaining.into_iter())
}

fn check_majority(roster: &ClusterRoster) -> Result<(), Failure> {
    let voters = roster.voters();
    let answering = roster.answering();
    let available = voters.intersection(&answering).count();
    if available > voters.len() / 2 {
        return Ok(());
    }
    Err(Failure::retry(format!(
        "only {available} of {} orchestrators respond: adding one needs a quorum of the existing orchestrators, so \
         start the others first",
        voters.len()
    )))
}
