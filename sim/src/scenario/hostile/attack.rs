//! The invalid messages that the attacker sends.

use std::{net::SocketAddr, time::Duration};

use actors_net::{PeerConnection, identity::NodeIdentity};
use anyhow::{Context, bail};
use env::Env;
use protocol::{
    codec::{self, blob::Blob},
    crypto::sign::{self, Signed, Signer},
    failure::Code,
    ids::{ClientId, ClusterId, Hash, LeaseId, PublicKey},
    limits,
    record::{
        Admin, Committed, Keyset, Orchestrator, Payload, Record, SecretId, SharedSecret, SignedRecord,
        StorageCredential, Subject, Version,
        reconcile::{Prefix, Probe},
    },
    replicated::Command,
    wire,
};

use crate::{points::sometimes, scenario::stage::hand::send};

/// The timeout of one call to one orchestrator.
const TIMEOUT: Duration = Duration::from_secs(4);
/// A Raft term higher than any election in this scenario reaches.
const LATER_TERM: u64 = 1 << 30;

/// Tries to adopt a node without its adoption code. Returns true if the node was still unadopted and refused.
pub async fn as_owner(env: &Env, peer: &PeerConnection) -> anyhow::Result<bool> {
    let welcome = peer.call(wire::Hello { agent: "owner".into() }, TIMEOUT).await?;
    let root = Signer::from_seed(&env.rng.array());
    let node = Orchestrator {
        name: "mine".into(),
        key: *peer.key(),
        sealing: welcome.card.sealing,
        voter: welcome.card.voter,
        address: peer.address().into(),
        public: None,
        more: Default::default(),
    };
    let keyset = Keyset {
        name: "mine".into(),
        admins: vec![Admin::new("thief", root.public())],
        orchestrators: vec![node],
        founds: true,
        release_key: None,
        more: Default::default(),
    };
    let cluster = ClusterId::of_root(&root.public());
    let keyset = Record::sign(&root, cluster, Version::first(1), Payload::Keyset(keyset)).signed().clone();
    let adopt = wire::Adopt { keyset, root: root.public(), proof: Hash(env.rng.array()) };
    match peer.call(adopt, TIMEOUT).await {
        Err(failure) if failure.code == Code::Denied => Ok(welcome.keyset.is_none()),
        Err(failure) => Err(failure.into()),
        Ok(()) => Ok(false),
    }
}

/// Sends a partial request, random bytes and gossip as an unauthenticated peer. Returns the partial request's stream,
/// so that the caller can keep it open.
pub async fn as_stranger(env: &Env, peer: &PeerConnection) -> anyhow::Result<Vec<quinn::SendStream>> {
    let noise: [u8; 64] = env.rng.array();
    let (mut half, _) = peer.connection().open_bi().await?;
    half.write_all(&noise[..7]).await?;
    let (mut nonsense, mut answer) = peer.connection().open_bi().await?;
    nonsense.write_all(&noise).await?;
    nonsense.finish()?;
    // A reply, the end of the stream and a disconnect are all acceptable.
    let _ = answer.read_to_end(limits::FRAME_BYTES_MAX).await;
    let mut gossip = peer.connection().open_uni().await?;
    let _ = gossip.write_all(&poison(SocketAddr::from(([10, 0, 0, 9], 7400)))).await;
    Ok(vec![half])
}

/// Sends malformed and oversized messages as a compromised orchestrator.
pub async fn as_orchestrator(env: &Env, peer: &PeerConnection, own: SocketAddr) -> anyhow::Result<()> {
    let noise: [u8; 64] = env.rng.array();
    for message in [noise.to_vec(), poison(own), poison(own)] {
        let mut gossip = peer.connection().open_uni().await?;
        gossip.write_all(&message).await?;
        gossip.finish()?;
    }
    let signed = Signed::new(&Signer::from_seed(&[1; 32]), sign::RECORD, noise.to_vec());
    let forged = SignedRecord { head: Signed { author: PublicKey([1; 32]), ..signed }, body: Blob(noise.to_vec()) };
    let close = Command::CloseLease { client: ClientId([1; 16]), lease: LeaseId { incarnation: 1, index: 1 } };
    let large = Command::AdmitKeyset {
        keyset: SignedRecord { body: Blob(vec![0; limits::ENTRY_BYTES_MAX]), ..forged.clone() },
    };
    let probe = Probe { range: Prefix::ALL, fingerprint: Hash([0; 32]) };
    let calls: Vec<wire::Request> = vec![
        wire::Raft { to: 0, message: noise.to_vec() }.into(),
        wire::Propose { commands: vec![close; limits::COMMANDS_PER_ENTRY_MAX + 1] }.into(),
        wire::Propose { commands: vec![large] }.into(),
        wire::Push { records: vec![forged; limits::RECORDS_PER_FRAME_MAX + 1] }.into(),
        wire::Reconcile { probes: vec![probe; limits::PROBES_MAX + 1] }.into(),
        wire::Fetch { hashes: vec![Hash([0; 32]); limits::RECORDS_PER_FRAME_MAX + 1] }.into(),
        wire::GetRecords::about(Vec::new()).into(),
    ];
    for request in calls {
        let envelope = wire::Envelope { timeout_ms: u32::MAX, request };
        send(peer, &codec::encode(&envelope)).await?;
    }
    send(peer, &vec![0; limits::FRAME_BYTES_MAX + 1]).await
}

/// Sends well-formed messages that the sender has no right to send: a replacement for the storage credential, and a
/// forged vote in the name of each other voter.
pub async fn for_others(peer: &PeerConnection, identity: &NodeIdentity) -> anyhow::Result<()> {
    let welcome = peer.call(wire::Hello { agent: "orchestrator".into() }, TIMEOUT).await?;
    let signed = welcome.keyset.context("an orchestrator has a keyset")?;
    let cluster = ClusterId::of_root(&signed.head.author);
    let newest = Record::verify(signed, &cluster)?;
    let Payload::Keyset(keyset) = newest.payload() else { bail!("a keyset says something else") };
    let records = peer.call(wire::GetRecords::about(Vec::new()), TIMEOUT).await?.items;
    for record in records {
        let Subject::Storage(repository) = Record::verify(record, &cluster)?.subject() else { continue };
        let credential = codec::encode(&StorageCredential::new("minter", "another secret"));
        let id = SecretId::StorageMinting(repository);
        let secret = Committed::new([0; 32], credential);
        let secret = SharedSecret::encrypt(id, &secret, keyset.orchestrators.iter().map(|node| node.sealing))?;
        let version = Version { keyset: newest.version().keyset, counter: u64::MAX };
        let record = Record::sign(&identity.signer(), cluster, version, Payload::Secret(secret));
        peer.call(wire::Push { records: vec![record.signed().clone()] }, TIMEOUT).await?;
    }
    for node in keyset.orchestrators.iter().filter(|node| node.key != identity.key()) {
        // The header is cluster version 1 and a zero time. The body is message variant 1, a vote request: the term and
        // voter, not committed, and no last log entry.
        let vote = codec::encode(&(1_u32, (LATER_TERM, node.voter), false, None::<()>));
        let request =
            wire::Raft { to: welcome.card.voter, message: [&[1, 0, 0, 0, 0, 0, 0, 0, 0], &vote[..]].concat() };
        peer.call(request, TIMEOUT).await.context("a vote in another's name")?;
        sometimes("hostile: a vote in another's name is answered");
    }
    Ok(())
}

/// Builds a chitchat 0.11 message with a key newer than its node's maximum version, which makes the receiver panic.
fn poison(own: SocketAddr) -> Vec<u8> {
    let mut id = Vec::new();
    text(&mut id, "nobody");
    id.extend(1_u64.to_le_bytes());
    let SocketAddr::V4(own) = own else { return id };
    id.push(4);
    id.extend(own.ip().octets());
    id.extend(own.port().to_le_bytes());

    let mut changes = vec![0];
    changes.extend(&id);
    changes.extend([0; 16]);
    changes.push(1);
    text(&mut changes, "key");
    text(&mut changes, "value");
    changes.extend(1000_u64.to_le_bytes());
    changes.push(0);
    changes.push(2);
    changes.extend(999_u64.to_le_bytes());

    // Magic number, protocol version and message type (SynAck), then a digest of one node.
    let mut message = 45_139_u16.to_le_bytes().to_vec();
    message.extend([0, 1]);
    message.extend(1_u16.to_le_bytes());
    message.extend(&id);
    message.extend([0; 24]);
    // One uncompressed block, then the end marker.
    message.push(2);
    message.extend((changes.len() as u16).to_le_bytes());
    message.extend(changes);
    message.push(0);
    message
}

fn text(bytes: &mut Vec<u8>, text: &str) {
    bytes.extend((text.len() as u16).to_le_bytes());
    bytes.extend(text.as_bytes());
}
