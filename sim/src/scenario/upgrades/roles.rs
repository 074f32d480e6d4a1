//! The scripted behaviour of the orchestrators, the operator and the clients.

use std::{net::Ipv4Addr, time::Duration};

use actors_net::{KeepAlivePace, QuicEndpoint, identity::NodeIdentity};
use actors_operator::{ClusterRoster, Operator};
use anyhow::{Context, bail, ensure};
use protocol::{
    codec::{self, blob::Blob, extensions::Extensions},
    crypto::sign::Signer,
    failure::{Code, Failure},
    ids::ClientId,
    limits,
    record::{Domain, Payload, Subject, SubjectId},
    replicated::audit::Act,
    wire::{self, Answer},
};

use super::{CLIENTS, NEWCOMER, NEXT, ORCHESTRATORS, Script};
use crate::scenario::stage::{
    MayRetry, Player,
    founding::{self, EmptyCluster, PORT, agree, candidate, start_as},
    person,
};

/// The time for which the cluster version must stay unchanged. It spans several of the leader's version checks.
const WATCHED: Duration = Duration::from_secs(6);
/// The timeout of one call to one orchestrator.
const TIMEOUT: Duration = Duration::from_secs(5);

/// An orchestrator, with the program that the script gives it.
pub async fn orchestrate(me: Player<Script>) -> anyhow::Result<()> {
    let levels = me.script().speaks(me.info.node);
    match start_as(&me, levels).await {
        Ok(mut system) => system.until_ended().await,
        Err(error) => {
            let said = format!("{error:#}");
            if said.contains("this program supports") {
                me.script().refused = Some(said);
                return Ok(());
            }
            return Err(error);
        }
    }
    Ok(())
}

/// The operator: creates the cluster, monitors its version, and runs the final checks.
pub async fn operate(me: Player<Script>) -> anyhow::Result<()> {
    let empty = founding::init_on(&me.env, ORCHESTRATORS + 1).await?;
    remove_blocking_member(&me, &empty).await?;
    let founded = founding::add_storage_and_domain(&me.env, empty, None).await?;
    let token = founded.token(&me, "all", CLIENTS).await?;
    me.script().token = Some(token);
    let operator = founded.operator;
    let news = say_more(&me, &operator).await?;
    me.retry(|| ask_more(&me)).await?;
    for updated in 0..=ORCHESTRATORS as usize {
        me.until(|script| script.updated() == updated).await;
        if updated < ORCHESTRATORS as usize {
            stays(&me, &operator, updated).await?;
        } else {
            rises(&me, &operator).await?;
        }
        me.script().seen = Some(updated);
    }
    let root = Signer::from_seed(&founded.root_seed);
    turn_away(&me, &operator, &root).await?;
    me.script().turned_away = true;
    me.until(|script| script.done && script.ended == CLIENTS).await;
    agreed(&me, &operator).await?;
    let kept = me.retry(|| operator.records(news.iter().map(Payload::subject).collect())).await?;
    ensure!(
        kept.len() == news.len() && kept.iter().all(|record| news.contains(record.payload())),
        "programs that did not know what was said have not kept it: {kept:?}"
    );
    let acknowledged = me.script().acknowledged.clone();
    founding::invariant_acknowledged_snapshots_are_listed(&me, &operator, &acknowledged).await?;
    operator.close().await;
    me.script().checked = true;
    Ok(())
}

/// Checks that a change is refused with the name of the member that is too old, and removes it once it is lost.
async fn remove_blocking_member(me: &Player<Script>, cluster: &EmptyCluster) -> anyhow::Result<()> {
    let EmptyCluster { operator, root_seed, .. } = cluster;
    let name = candidate(NEWCOMER.0).name;
    loop {
        match operator.silence_alerts(ClientId([1; 16]), None, "").await {
            Err(failure) if failure.may_retry() => me.pause().await,
            Err(failure) if failure.message.contains(&format!("orchestrator {name} is too old")) => break,
            other => bail!("a change beside a member that is too old was answered with {other:?}"),
        }
    }
    me.script().was_blocked = true;
    me.pause().await;

    let root = Signer::from_seed(root_seed);
    while me.retry(|| operator.roster()).await?.keyset.orchestrators.len() > ORCHESTRATORS as usize {
        match operator.remove_orchestrator(&name, &root).await {
            Err(failure) if failure.may_retry() => me.pause().await,
            removed => _ = removed.context("orchestrator remove")?,
        }
    }
    Ok(())
}

/// Submits an unknown record kind and an unknown domain extension, as a newer program would. Orchestrators must store
/// and replicate both, and clients must still back up.
async fn say_more(me: &Player<Script>, operator: &Operator) -> anyhow::Result<Vec<Payload>> {
    /// The last kind that admins may sign, and an extension that may be skipped.
    const LATER: (u32, u32) = (159, 1000);
    let id = SubjectId::new(b"later").context("an id is short")?;
    let mut news = vec![Payload::Unknown(Subject::Unknown { kind: LATER.0, id }, Blob(b"what comes later".to_vec()))];
    let more: Extensions = codec::decode("extensions", &codec::encode(&[(LATER.1, Blob(vec![7]))].to_vec()))?;
    let domains = me.retry(|| operator.records(Vec::new())).await?.into_iter().filter_map(|record| {
        let Payload::Domain(domain) = record.payload() else { return None };
        Some(Payload::Domain(Domain { more: more.clone(), ..domain.clone() }))
    });
    news.extend(domains);
    ensure!(news.len() == 2, "there is one domain: {news:?}");
    me.retry(|| operator.submit(news.clone())).await?;
    Ok(news)
}

/// Checks that an unknown call gets a specific error, and that the connection still works afterwards.
async fn ask_more(me: &Player<Script>) -> Result<(), Failure> {
    const LATER: u32 = 1000;
    let broken = |error: &dyn std::fmt::Display| Failure::retry(error.to_string());
    let identity = NodeIdentity::of_client(me.env.rng.array(), me.env.rng.array());
    let endpoint = QuicEndpoint::bind(&me.env, &identity, (Ipv4Addr::UNSPECIFIED, 0).into(), false)?;
    let asked = async {
        let peer = endpoint.dial(&format!("o0:{PORT}"), None, KeepAlivePace::Busy, TIMEOUT).await?;
        let (mut call, mut answer) = peer.connection().open_bi().await.map_err(|error| broken(&error))?;
        let frame = codec::encode(&(TIMEOUT.as_millis() as u32, LATER, b"what comes later".to_vec()));
        call.write_all(&frame).await.map_err(|error| broken(&error))?;
        call.finish().map_err(|error| broken(&error))?;
        let answer = answer.read_to_end(limits::FRAME_BYTES_MAX).await.map_err(|error| broken(&error))?;
        match codec::decode::<Answer>("answer", &answer)? {
            Err(failure) if failure.message.contains("call 1000 is not known here") => {}
            other => return Err(Failure::internal(format!("a call of a later program is answered with {other:?}"))),
        }
        peer.call(wire::Hello { agent: "later".into() }, TIMEOUT).await.map(drop)
    };
    let asked = asked.await;
    endpoint.close().await;
    asked
}

/// Each orchestrator's active and highest supported cluster version, or `None` unless all answer.
async fn cluster_versions(me: &Player<Script>, operator: &Operator) -> anyhow::Result<Option<Vec<(u8, u8)>>> {
    let roster: ClusterRoster = me.retry(|| operator.roster()).await?;
    let supported_versions = operator.call_each_node(&roster, wire::GetVersions {}).await;
    let each = supported_versions
        .into_iter()
        .map(|supported| supported.ok().and_then(|supported| Some((supported.active?, supported.levels.last))));
    Ok(each.collect())
}

/// Checks that the cluster version does not rise while an orchestrator has the old program.
async fn stays(me: &Player<Script>, operator: &Operator, updated: usize) -> anyhow::Result<()> {
    let mut since = None;
    loop {
        if let Some(levels) = cluster_versions(me, operator).await? {
            ensure!(levels.iter().all(|(active, _)| *active == NEXT - 1), "the log rose too early: {levels:?}");
            if levels.iter().filter(|(_, last)| *last == NEXT).count() == updated {
                let now = me.env.clock.monotonic();
                if now - *since.get_or_insert(now) >= WATCHED {
                    return Ok(());
                }
            }
        }
        me.pause().await;
    }
}

/// Waits for the cluster version to rise, and checks that the audit trail records that once.
async fn rises(me: &Player<Script>, operator: &Operator) -> anyhow::Result<()> {
    while !cluster_versions(me, operator).await?.is_some_and(|levels| levels.iter().all(|(active, _)| *active == NEXT))
    {
        me.pause().await;
    }
    let trail = me.retry(|| operator.audit_trail()).await?;
    let raised = trail.iter().filter(|entry| entry.act == Act::ClusterVersion(NEXT)).count();
    ensure!(raised == 1, "the trail says {raised} times that the log was raised");
    Ok(())
}

/// Checks that a node with the old program is refused before a new keyset is signed.
async fn turn_away(me: &Player<Script>, operator: &Operator, root: &Signer) -> anyhow::Result<()> {
    let newcomer = candidate(NEWCOMER.0);
    let before = me.retry(|| operator.roster()).await?.keyset_record.version().keyset;
    loop {
        match operator.add_orchestrator(&newcomer, None, root).await {
            Err(failure) if failure.may_retry() => me.pause().await,
            Err(failure)
                if failure.code == Code::Invalid && failure.message.contains("upgrade nuthatch on that node") =>
            {
                break;
            }
            other => bail!("a newcomer with the old program was answered with {other:?}"),
        }
    }
    let after = me.retry(|| operator.roster()).await?.keyset_record.version().keyset;
    ensure!(after == before, "keyset {after} was signed for a newcomer that was turned away");
    Ok(())
}

/// I2: checks that the orchestrators agree, once the downgraded one has restarted with the new program.
async fn agreed(me: &Player<Script>, operator: &Operator) -> anyhow::Result<()> {
    let back = |levels: &Vec<(u8, u8)>| levels.iter().all(|level| *level == (NEXT, NEXT));
    while !cluster_versions(me, operator).await?.as_ref().is_some_and(back) {
        me.pause().await;
    }
    agree(me, operator).await
}

/// A client: joins, and backs up until all is done.
pub async fn work(me: Player<Script>) -> anyhow::Result<()> {
    let token = me.wait_for_value(|script| script.token.clone()).await;
    let name = format!("client {}", me.info.node.0);
    let (_, enrollment) = person::join(&me, &token, &name).await?;
    let mut client = person::open(&me).await?;
    let done = |script: &mut Script, made| {
        script.acknowledged.entry(enrollment.client).or_default().push(made);
        script.done
    };
    person::back_up_until(&me, &mut client, &mut (1..), done).await.context(name)?;
    client.close().await?;
    me.script().ended += 1;
    Ok(())
}
