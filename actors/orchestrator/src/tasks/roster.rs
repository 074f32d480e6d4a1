//! Puts a new keyset into effect: commits it, adjusts the Raft voters, and gives new orchestrators the shared secrets.
//!
//! Invariant: every round derives the remaining work from the records and the log, so an interruption only delays it.

use std::collections::{BTreeMap, BTreeSet};

use actors_net::PASS_ON_TIMEOUT;
use control::{RecordSet, voting::voters::MembershipChange};
use protocol::{
    crypto::sign::Signed,
    failure::Failure,
    ids::{Hash, NodeId},
    record::{Keyset, Orchestrator, Payload, Record, SecretId, SharedSecret, Subject},
    replicated::Command,
    wire,
};

use crate::{context::Context, secrets::box_for};

/// The maximum number of membership changes per round.
const STEPS_MAX: usize = 4;
/// The chance per round, out of 256, that an orchestrator re-encrypts a secret although another is first in line.
const OTHERS_CHANCE: u8 = 16;

/// Brings the voters in line with the keyset that the log has admitted. For the
/// leader.
pub async fn follow_roster(context: &Context) -> Result<(), Failure> {
    let Some(roster) = context.log.ledger().read().keyset().map(|(_, keyset)| nodes_by_voter(keyset)) else {
        return Ok(());
    };
    for _ in 0..STEPS_MAX {
        if context.log.matches_roster(&roster) {
            return Ok(());
        }
        // Ask directly, because gossip may not know a new node yet.
        let alive = responding_nodes(context).await;
        match context.log.step_towards_roster(&roster, &alive).await? {
            Some(step) => tracing::info!(step = describe_step(&step), "updating the Raft voters to match the keyset"),
            None => return Ok(()),
        }
    }
    Ok(())
}

/// The nodes of the roster that respond and support the cluster version, including this one.
async fn responding_nodes(context: &Context) -> BTreeSet<NodeId> {
    let version = context.log.ledger().read().cluster_version();
    let supported_versions = peer_versions(context).await;
    let compatible = supported_versions.iter().filter(|(_, supported)| supported.levels.supports(version));
    compatible.map(|(node, _)| *node).chain([context.me]).collect()
}

/// The supported versions of the peers that respond.
async fn peer_versions(context: &Context) -> Vec<(NodeId, wire::SupportedVersions)> {
    let calls = context.peers.others().into_iter().map(|other| async move {
        let answer = context.peers.call(other.id(), wire::GetVersions {}, PASS_ON_TIMEOUT).await;
        answer.ok().map(|supported| (other.id(), supported))
    });
    futures_util::future::join_all(calls).await.into_iter().flatten().collect()
}

/// Raises the cluster version to the highest that the whole roster supports. For the leader.
pub async fn raise_cluster_version(context: &Context) -> Result<(), Failure> {
    let version = || context.log.ledger().read().cluster_version();
    let before = version();
    let versions = context.cluster_versions;
    let mut outcome = Ok(());
    for _ in versions.first..versions.last {
        outcome = raise_once(context).await;
        if outcome.is_err() {
            break;
        }
    }

    // Every orchestrator logs the highest version as an event of its own.
    let level = version();
    if level > before && level < versions.last {
        tracing::info!(target: "events", level, "raised the cluster version, because all orchestrators support it");
    }
    outcome
}

/// Raises the cluster version by one if every orchestrator of the roster has signed a statement that it supports it.
/// Otherwise it does nothing.
async fn raise_once(context: &Context) -> Result<(), Failure> {
    let (next_version, roster) = {
        let ledger = context.log.ledger().read();
        let Some((_, keyset)) = ledger.keyset() else { return Ok(()) };
        (ledger.cluster_version().saturating_add(1), nodes_by_voter(keyset))
    };
    // A voter that is not in the roster has not been asked, and may still be needed.
    if !context.cluster_versions.supports(next_version) || !context.log.matches_roster(&roster) {
        return Ok(());
    }
    let supported_versions = peer_versions(context).await;
    let supporting = supported_versions.into_iter().filter(|(_, supported)| supported.levels.supports(next_version));
    let mut statements: BTreeMap<NodeId, Signed> =
        supporting.filter_map(|(node, supported)| Some((node, supported.statement?))).collect();
    statements.insert(context.me, context.version_statement.clone());
    let is_missing = |node: &NodeId| !statements.contains_key(node);
    if roster.values().any(is_missing) {
        return Ok(());
    }
    let statements = roster.values().filter_map(|node| statements.remove(node)).collect();
    context.log.propose(Command::RaiseVersion { level: next_version, statements }).await?;
    Ok(())
}

/// Exchanges keysets with the peers. This is the only way for a node that was offline to learn that it was removed, or
/// that all the peers it knew were replaced.
pub async fn exchange_keysets(context: &Context) -> Result<(), Failure> {
    let Some(own) = context.records.set().read().keyset_record().cloned() else { return Ok(()) };
    let Some(root) = own.first_root() else { return Ok(()) };
    let adopt = || wire::Adopt { keyset: own.signed().clone(), root, proof: Hash::default() };
    let greetings = context.peers.others().into_iter().map(|other| async move {
        let hello = wire::Hello { agent: actors_net::AGENT.into() };
        let shown = context.peers.call(other.id(), hello, PASS_ON_TIMEOUT).await.ok()?.keyset?;
        let shown = context.records.set().read().open(shown).ok()?;
        Some((other.id(), shown)).filter(|(_, shown)| matches!(shown.payload(), Payload::Keyset(_)))
    });
    let shown: Vec<_> = futures_util::future::join_all(greetings).await.into_iter().flatten().collect();
    let outdated = shown.iter().filter(|(_, shown)| shown.version() < own.version());
    let submitted = outdated.map(|(node, _)| context.peers.call(*node, adopt(), PASS_ON_TIMEOUT));
    futures_util::future::join_all(submitted).await;
    let newer: Vec<Record> =
        shown.into_iter().map(|(_, shown)| shown).filter(|shown| shown.version() > own.version()).collect();
    if newer.is_empty() { Ok(()) } else { context.records.insert(newer).await }
}

/// Re-encrypts each shared secret that lacks a valid record for the whole roster. The first live holder in the roster
/// does so at once, the others after a random delay.
pub async fn reencrypt_for_newcomers(context: &Context) -> Result<(), Failure> {
    let encrypted: Vec<Record> = {
        let records = context.records.set().read();
        let Some((_, keyset)) = records.keyset() else { return Ok(()) };
        records.secret_ids().filter_map(|id| reencrypt(context, &records, keyset, id)).collect()
    };
    if encrypted.is_empty() {
        return Ok(());
    }
    let push = wire::Push { records: encrypted.iter().map(|record| record.signed().clone()).collect() };
    context.records.insert(encrypted).await?;
    let _ = context.peers.broadcast(push).await;
    Ok(())
}

/// Encrypts one secret to the whole roster, if that is needed and it is this node's turn.
fn reencrypt(context: &Context, records: &RecordSet, keyset: &Keyset, id: SecretId) -> Option<Record> {
    let commitment = records.secret_commitment(&id)?;
    let is_for_all = |record: &Record| keyset.orchestrators.iter().all(|member| is_encrypted_to(record, member));
    let is_current = |record: &Record| is_for_all(record) && context.secrets.is_valid_for_all(record, &id, &commitment);
    if records.all_about(Subject::Secret(id)).any(is_current) {
        return None;
    }
    // The record's author may have been removed. Only the content is verified.
    let committed = context.secrets.decrypt_from(records, &id).ok()?;
    if !has_turn_to_reencrypt(context, records, keyset, id) {
        return None;
    }

    let encrypted =
        match SharedSecret::encrypt(id, &committed, keyset.orchestrators.iter().map(|member| member.sealing)) {
            Ok(encrypted) => encrypted,
            Err(error) => {
                tracing::warn!(?id, %error, "cannot encrypt a shared secret, because an orchestrator's key is invalid");
                return None;
            }
        };

    let own_record = records.all_about(Subject::Secret(id)).find(|record| *record.author() == context.identity.key());
    let before = own_record.map(Record::version).unwrap_or_default();
    tracing::info!(?id, "re-encrypted a shared secret for the new list of orchestrators");
    let cluster = *context.log.ledger().read().cluster();
    Some(Record::sign(&context.identity.signer(), cluster, before.next(before.keyset)?, Payload::Secret(encrypted)))
}

/// Whether this node should re-encrypt a secret now. The first live orchestrator that holds it acts at once. In case it
/// cannot, the others act after a random number of rounds.
fn has_turn_to_reencrypt(context: &Context, records: &RecordSet, keyset: &Keyset, id: SecretId) -> bool {
    let alive = context.gossip.live_nodes();
    let is_alive = |member: &Orchestrator| member.id() == context.me || alive.contains(&member.id());
    let holds_secret =
        |member: &Orchestrator| records.secret_records(id).into_iter().any(|record| is_encrypted_to(record, member));
    let first_holder = keyset.orchestrators.iter().find(|member| is_alive(member) && holds_secret(member));

    let [chance] = context.env.rng.array();
    first_holder.is_some_and(|holder| holder.id() == context.me) || chance < OTHERS_CHANCE
}

fn is_encrypted_to(record: &Record, member: &Orchestrator) -> bool {
    box_for(record, member.sealing).is_some()
}

fn nodes_by_voter(keyset: &Keyset) -> BTreeMap<u64, NodeId> {
    keyset.orchestrators.iter().map(|member| (member.voter, member.id())).collect()
}

fn describe_step(step: &MembershipChange) -> String {
    match step {
        MembershipChange::Learn(_, node) => format!("added {node} as a learner"),
        MembershipChange::Vote(voters) => format!("set {} voter(s)", voters.len()),
        MembershipChange::Forget(gone) => format!("removed {} node(s)", gone.len()),
    }
}
