//! The scripted behaviour of each machine.

use std::{net::Ipv4Addr, time::Duration};

use actors_net::{KeepAlivePace, QuicEndpoint, identity::NodeIdentity};
use anyhow::{Context, bail, ensure};
use protocol::{
    crypto::sign::Signer,
    failure::Failure,
    ids::{ClientId, ClusterId, DomainId, RepositoryId, TokenId},
    record::{Admin, Chunker, Codec, Domain, Keyset, Payload, Record, Revocation, Subject, TokenTerms, Trust, Version},
    time::UnixMillis,
    wire,
};

use super::Script;
use crate::{
    points::sometimes,
    scenario::stage::{
        MayRetry, ORCHESTRATORS, Player,
        founding::{PORT, agree, found},
        person,
    },
};

/// The timeout of one call to one orchestrator.
const TIMEOUT: Duration = Duration::from_secs(4);
/// Clients that each side revokes; every third is revoked by both.
const REVOKED: u32 = 120;
/// Domains that both sides change, and how often each does.
const DOMAINS: u8 = 5;
const VERSIONS: u64 = 3;
/// The number of times that the keyset is submitted to the minority.
const ATTEMPTS: usize = 5;
/// Records in one call.
const BATCH: usize = 40;

/// The number of records that one side submits, not counting its keyset.
pub const RECORDS_PER_SIDE: usize = REVOKED as usize + DOMAINS as usize * VERSIONS as usize + 2;

/// Creates the cluster, and checks after healing that the orchestrators agree.
pub async fn found_and_compare(me: Player<Script>) -> anyhow::Result<()> {
    let founded = found(&me.env).await?;
    let token = founded.token(&me, "client", 1).await?;
    agree(&me, &founded.operator).await.context("before the split")?;
    me.script().token = Some(token);
    me.script().seeds = Some((founded.root_seed, founded.admin_seed));
    me.until(|script| script.healed).await;
    agree(&me, &founded.operator).await?;
    founded.operator.close().await;
    me.script().agreed = true;
    Ok(())
}

/// A client that reaches both sides of the partition.
pub async fn back_up(me: Player<Script>) -> anyhow::Result<()> {
    let token = me.wait_for_value(|script| script.token.clone()).await;
    person::join(&me, &token, "client").await?;
    let mut client = person::open(&me).await?;
    person::back_up_and_restore(&me, &mut client).await?;
    client.close().await?;
    me.script().is_restored = true;
    Ok(())
}

/// Submits records to the orchestrators of one side.
pub async fn decide(me: Player<Script>, number: usize) -> anyhow::Result<()> {
    // `Fault::Calm` also boots machines that have finished, so do not repeat the work.
    if me.script().done.contains(&number) {
        return Ok(());
    }
    let (seeds, sides) = me.wait_for_value(|script| script.seeds.zip(script.sides.clone())).await;
    let root = Signer::from_seed(&seeds.0);
    let admin = Signer::from_seed(&seeds.1);
    let endpoint =
        QuicEndpoint::bind(&me.env, &NodeIdentity::of_operator(seeds.1), (Ipv4Addr::UNSPECIFIED, 0).into(), false)?;
    let side = Side { me, endpoint, members: sides[number].clone(), cluster: ClusterId::of_root(&root.public()) };

    let keyset = side.keyset().await?;
    let mut records = Vec::new();
    side.add_revocations(&admin, side.members.len() as u32, &mut records);
    side.add_domains(&admin, &mut records);
    ensure!(records.len() == RECORDS_PER_SIDE, "{} records", records.len());
    for batch in records.chunks(BATCH) {
        let signed: Vec<_> = batch.iter().map(|record| record.signed().clone()).collect();
        side.ask(wire::Submit { records: signed.clone() }).await.context("submit")?;
        side.me.script().taken.extend(signed);
    }
    let keyset = Payload::Keyset(side.another(keyset));
    let keyset = Record::sign(&root, side.cluster, Version::first(2), keyset).signed().clone();
    let submit = wire::Submit { records: vec![keyset.clone()] };
    if side.is_majority() {
        side.ask(submit).await.context("submitting a keyset")?;
        side.me.script().taken.push(keyset);
    } else {
        side.submit_in_vain(submit).await?;
    }
    side.endpoint.close().await;
    side.me.script().done.insert(number);
    Ok(())
}

/// One side of the split, as its admin sees it.
struct Side {
    me: Player<Script>,
    endpoint: QuicEndpoint,
    members: Vec<u32>,
    cluster: ClusterId,
}

impl Side {
    fn is_majority(&self) -> bool {
        2 * self.members.len() > ORCHESTRATORS as usize
    }

    /// Calls one orchestrator of this side.
    async fn call<C: wire::Call>(&self, turn: usize, call: C) -> Result<C::Reply, Failure> {
        let address = format!("o{}:{PORT}", self.members[turn % self.members.len()]);
        let peer = self.endpoint.dial(&address, None, KeepAlivePace::Busy, TIMEOUT).await?;
        peer.call(call, TIMEOUT).await
    }

    /// Calls one orchestrator of this side after the other until one answers.
    async fn ask<C: wire::Call>(&self, call: C) -> Result<C::Reply, Failure> {
        let mut turn = 0;
        loop {
            match self.call(turn, call.clone()).await {
                Err(failure) if failure.may_retry() => self.me.pause().await,
                done => return done,
            }
            turn += 1;
        }
    }

    /// Checks that the minority does not acknowledge a keyset. It stores it, but an acknowledgement needs a quorum.
    async fn submit_in_vain(&self, submit: wire::Submit) -> anyhow::Result<()> {
        for turn in 0..ATTEMPTS {
            match self.call(turn, submit.clone()).await {
                Err(failure) if failure.may_retry() => {
                    sometimes("split: a minority keeps a keyset, and does not acknowledge it");
                    self.me.pause().await;
                }
                other => bail!("a minority answered to a new keyset: {other:?}"),
            }
        }
        Ok(())
    }

    async fn keyset(&self) -> anyhow::Result<Keyset> {
        let page = self.ask(wire::GetRecords::about(vec![Subject::Keyset])).await?;
        let signed = page.items.into_iter().next().context("there is a keyset")?;
        match Record::verify(signed, &self.cluster)?.payload() {
            Payload::Keyset(keyset) => Ok(keyset.clone()),
            other => bail!("{other:?} is no keyset"),
        }
    }

    fn sign(&self, signer: &Signer, counter: u64, payload: Payload) -> Record {
        Record::sign(signer, self.cluster, Version { keyset: 1, counter }, payload)
    }

    /// Alters the keyset so that it conflicts with the other side's.
    fn another(&self, mut keyset: Keyset) -> Keyset {
        keyset.founds = false;
        let key = Signer::from_seed(&[self.members.len() as u8; 32]).public();
        keyset.admins.push(Admin::new(format!("an admin of side {}", self.members.len()), key));
        keyset
    }

    /// Adds client revocations, some of which the other side also signs with a different reason. Also adds conflicting
    /// terms and a revocation for one token.
    fn add_revocations(&self, admin: &Signer, salt: u32, records: &mut Vec<Record>) {
        for number in 0..REVOKED {
            let salt = if number.is_multiple_of(3) { 0 } else { salt };
            let mut id = [0; 16];
            id[..4].copy_from_slice(&number.to_le_bytes());
            id[4..8].copy_from_slice(&salt.to_le_bytes());
            let reason = format!("side {}", self.members.len());
            let revocation = Revocation::new(ClientId(id), reason);
            records.push(self.sign(admin, 1, Payload::ClientRevocation(revocation)));
        }
        let terms = TokenTerms {
            token: TokenId([7; 32]),
            name: format!("side {}", self.members.len()),
            uses: 1,
            expires: UnixMillis(1),
            domain: DomainId([7; 16]),
            tags: Vec::new(),
            welcome: vec![salt as u8; 300],
            recovery: None,
            more: Default::default(),
        };
        records.push(self.sign(admin, u64::from(salt), Payload::Token(terms)));
        let revocation = Revocation::new(TokenId([7; 32]), "either");
        records.push(self.sign(admin, 1, Payload::TokenRevocation(revocation)));
    }

    /// Adds every version of every domain, with contents that differ from the other side's.
    fn add_domains(&self, admin: &Signer, records: &mut Vec<Record>) {
        for (number, version) in (0..DOMAINS).flat_map(|number| (1..=VERSIONS).map(move |version| (number, version))) {
            let domain = Domain {
                id: DomainId([0xd0 + number; 16]),
                name: format!("domain {number} of side {}, {version}", self.members.len()),
                repository: RepositoryId([9; 16]),
                trust: Trust::Trusting,
                chunker: Chunker { min: 2, average: 4, max: 8 },
                codec: Codec::Raw,
                generation: 0,
                escrow: None,
                is_removed: false,
                more: Default::default(),
                index: Default::default(),
            };
            records.push(self.sign(admin, version, Payload::Domain(domain)));
        }
    }
}
