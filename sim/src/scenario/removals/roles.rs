//! The scripted behaviour of the two admins and the client.

use std::{collections::BTreeSet, net::Ipv4Addr, time::Duration};

use actors_client::Client;
use actors_net::{KeepAlivePace, QuicEndpoint, identity::NodeIdentity};
use actors_operator::Operator;
use anyhow::{Context, ensure};
use protocol::{
    crypto::sign::Signer,
    failure::{Code, Failure},
    ids::{ClientId, ClusterId},
    record::{Admin, Domain, Payload, Record, Revocation, Subject, Version},
    wire,
};

use super::Script;
use crate::{
    points::sometimes,
    scenario::stage::{
        ORCHESTRATORS, Player,
        founding::{PORT, agree, found},
        person,
    },
};

/// The timeout of one call to one orchestrator.
const TIMEOUT: Duration = Duration::from_secs(4);
/// The maximum number of times that the client refreshes its records during the partition.
const POLLS: usize = 12;
/// A client that the admin revoked legitimately.
const FORMER: ClientId = ClientId([0xf0; 16]);
/// The name that the admin's harmful record gives the domain.
const STOLEN: &str = "stolen";

/// The operator: creates the cluster, adds a second admin, and removes it.
pub async fn operate(me: Player<Script>) -> anyhow::Result<()> {
    let founded = found(&me.env).await?;
    let operator = &founded.operator;
    let root = Signer::from_seed(&founded.root_seed);
    let seed = me.env.rng.array();
    let admin = Admin::new("second", Signer::from_seed(&seed).public());
    me.decide(|| operator.add_admin(admin.clone(), &root)).await.context("admin add")?;
    let token = founded.token(&me, "client", 1).await?;
    me.script().token = Some((token, founded.domain.clone()));
    me.script().leaves = Some(seed);
    me.until(|script| script.may_remove && (script.at_once || script.said)).await;
    let remove =
        || async { operator.plan_admin_removal(&admin).await?.refresh().await?.remove(&BTreeSet::new(), &root).await };
    me.decide(remove).await.context("admin remove")?;
    me.script().removed = true;
    me.until(|script| script.healed).await;
    agree(&me, operator).await?;
    check(&me, operator, &founded.domain).await?;
    operator.close().await;
    me.script().agreed = true;
    Ok(())
}

/// I1: the remaining admin's records are in force, and the legitimate revocation survives.
async fn check(me: &Player<Script>, operator: &Operator, domain: &Domain) -> anyhow::Result<()> {
    let client = me.script().client.context("a client has joined")?;
    let subjects = [Subject::Domain(domain.id), Subject::ClientRevocation(client), Subject::ClientRevocation(FORMER)];
    let records = me.retry(|| operator.records(subjects.to_vec())).await?;
    let authors = records.iter().all(|record| *record.author() == operator.key());
    ensure!(authors, "I1: who was removed has the last word: {records:?}");
    let about = |subject| records.iter().find(|record| record.subject() == subject);
    let named = match about(subjects[0]).map(Record::payload) {
        Some(Payload::Domain(domain)) => domain.name.as_str(),
        _ => "gone",
    };
    ensure!(named == domain.name, "I1: the domain is {named}");
    ensure!(about(subjects[1]).is_none(), "I1: a client is revoked by nobody");
    ensure!(about(subjects[2]).is_some(), "I1: a client that was revoked is one again");
    Ok(())
}

/// The second admin: revokes a client legitimately, then submits harmful records to the isolated orchestrator.
pub async fn leave(me: Player<Script>) -> anyhow::Result<()> {
    let (seed, domain) = me.wait_for_value(|script| Some((script.leaves?, script.token.clone()?.1))).await;
    let identity = NodeIdentity::of_operator(seed);
    let endpoint = QuicEndpoint::bind(&me.env, &identity, (Ipv4Addr::UNSPECIFIED, 0).into(), false)?;
    let admin = Leaver { signer: Signer::from_seed(&seed), endpoint, me };
    let me = &admin.me;
    let is_reached = admin.me.script().is_reached;
    let former = Payload::ClientRevocation(Revocation::new(FORMER, "left"));
    // If the operator will be partitioned too, submit to every orchestrator, so that both sides have the record.
    for number in (0..ORCHESTRATORS).filter(|_| !is_reached) {
        me.retry(|| admin.say(number, 1, former.clone())).await.context("honest work")?;
    }
    me.script().worked = true;
    let alone = me.wait_for_value(|script| script.alone).await;
    if is_reached {
        me.retry(|| admin.say(alone, 1, former.clone())).await.context("honest work at one of them")?;
        sometimes("removals: one orchestrator alone knows whom an admin has revoked");
        me.script().said = true;
        me.until(|script| script.agreed).await;
        return admin.is_refused(&former).await;
    }
    let stolen = Payload::Domain(Domain { name: STOLEN.into(), ..domain });
    me.retry(|| admin.say(alone, u64::MAX, stolen.clone())).await.context("a domain")?;
    me.script().said = true;
    me.until(|script| script.listened).await;
    let client = me.wait_for_value(|script| script.client).await;
    let revoked = Payload::ClientRevocation(Revocation::new(client, STOLEN));
    match me.retry(|| admin.say(alone, u64::MAX, revoked.clone())).await {
        // That orchestrator was down until the partition healed, and has heard of the removal first.
        Err(failure) if failure.code == Code::Denied && me.script().healed => {}
        said => said.context("a revocation")?,
    }
    me.until(|script| script.agreed).await;
    admin.is_refused(&revoked).await
}

/// An admin that signs and submits records with raw calls.
struct Leaver {
    signer: Signer,
    endpoint: QuicEndpoint,
    me: Player<Script>,
}

impl Leaver {
    /// Signs `payload` under the newest keyset that orchestrator `number` knows, and submits it there.
    async fn say(&self, number: u32, counter: u64, payload: Payload) -> Result<(), Failure> {
        let peer = self.endpoint.dial(&format!("o{number}:{PORT}"), None, KeepAlivePace::Busy, TIMEOUT).await?;
        let said = async {
            let welcome = peer.call(wire::Hello { agent: "admin".into() }, TIMEOUT).await?;
            let signed = welcome.keyset.ok_or_else(|| Failure::retry("no keyset yet"))?;
            let cluster = ClusterId::of_root(&signed.head.author);
            let version = Version { keyset: Record::verify(signed, &cluster)?.version().keyset, counter };
            let record = Record::sign(&self.signer, cluster, version, payload).signed().clone();
            peer.call(wire::Submit { records: vec![record] }, TIMEOUT).await
        };
        let said = said.await;
        peer.close();
        said
    }

    /// Checks that every orchestrator refuses this admin's records.
    async fn is_refused(&self, payload: &Payload) -> anyhow::Result<()> {
        for number in 0..ORCHESTRATORS {
            let answer = self.me.retry(|| self.say(number, u64::MAX, payload.clone())).await;
            ensure!(answer.is_err(), "I1: o{number} takes what a removed admin signs");
        }
        self.me.script().refused = true;
        Ok(())
    }
}

/// The client: refreshes its records repeatedly during the partition, and backs up and restores afterwards.
pub async fn stay(me: Player<Script>) -> anyhow::Result<()> {
    let (token, domain) = me.wait_for_value(|script| script.token.clone()).await;
    let (_, enrollment) = person::join(&me, &token, "client").await?;
    me.script().client = Some(enrollment.client);
    me.until(|script| script.said).await;
    for _ in 0..POLLS {
        let mut client = Client::open(&me.env, KeepAlivePace::Busy)?;
        // Each new link may pick a different orchestrator, which may be down.
        let _ = client.refresh_configuration().await;
        let is_misled =
            client.version_floors().get(&Subject::Domain(domain.id)).is_some_and(|at| at.counter == u64::MAX);
        client.close().await?;
        if is_misled {
            sometimes("removals: a client believes an admin who is being removed");
            break;
        }
        me.pause().await;
    }
    me.script().listened = true;
    me.until(|script| script.agreed).await;
    let mut client = person::open(&me).await?;
    person::back_up_and_restore(&me, &mut client).await?;
    client.close().await?;
    me.script().restored = true;
    Ok(())
}
