//! The scripted behaviour of the operator and the clients.

use std::{net::Ipv4Addr, time::Duration};

use actors_client::{Client, ClientProfile, RetryPolicy, SnapshotReader as _};
use actors_net::{KeepAlivePace, PeerConnection, QuicEndpoint};
use actors_operator::Operator;
use anyhow::{Context, bail, ensure};
use protocol::{
    crypto::sign::Signer,
    failure::{Code, Failure},
    ids::{AttemptId, ClientId, ClusterId, LeaseId, RepositoryId, SeriesId, Sha256, SnapshotId},
    names::{ObjectName, ObjectPrefix},
    record::{Admin, Domain, Payload, Record, Subject, Version},
    wire,
};

use super::{BRIDGE, INSIDER, ISLANDER, NEWCOMER, OPERATOR, Script, Step, reads};
use crate::{
    history::What,
    scenario::stage::{
        Player,
        founding::{act, agree, candidate, found, record_audit},
        person, tree,
    },
};

/// The pause between a client's actions.
const BETWEEN: Duration = Duration::from_secs(20);
/// The time allowed for actions taken without a quorum to reach the audit trail.
const AUDITED: Duration = Duration::from_secs(5);
/// The call timeout, which covers the time that an isolated orchestrator spends looking for a quorum.
const TIMEOUT: Duration = Duration::from_secs(20);

/// The operator: creates the cluster, makes changes during the partition, and runs the final checks.
pub async fn operate(me: Player<Script>) -> anyhow::Result<()> {
    ensure!(me.info.node == OPERATOR, "the operator comes first");
    let founded = found(&me.env).await?;
    let token = founded.token(&me, "all", 5).await?;
    let rekeyed = {
        let mut script = me.script();
        script.token = Some(token);
        script.admin = Some((founded.admin_seed, founded.operator.trust()));
        script.rekeyed
    };
    me.until(|script| script.step == Step::Apart).await;
    founded.token(&me, "while apart", 1).await?;
    let nobody = ClientId([9; 16]);
    me.retry(|| founded.operator.revoke_client(nobody, "while apart")).await?;
    act(&me, Subject::ClientRevocation(nobody), Version::first(1));
    // Make only one change: either reveals that the minority is stale, which would mask the check of the other.
    if rekeyed {
        let root = Signer::from_seed(&founded.root_seed);
        let admin = Signer::from_seed(&[7; 32]).public();
        let admin = Admin::new("another", admin);
        me.retry(|| founded.operator.add_admin(admin.clone(), &root)).await.context("admin add")?;
    } else {
        let domain = Domain { name: "the same, renamed".into(), ..founded.domain.clone() };
        me.retry(|| founded.operator.submit(vec![Payload::Domain(domain.clone())])).await?;
        let kept = me.retry(|| founded.operator.records(vec![Subject::Domain(domain.id)])).await?;
        act(&me, Subject::Domain(domain.id), kept.first().context("the domain is kept")?.version());
    }
    me.script().ruled = true;
    me.until(|script| script.step == Step::Healed).await;
    agree(&me, &founded.operator).await?;
    me.env.clock.sleep(AUDITED).await;
    record_audit(&me, &founded.operator).await?;
    let acknowledged = me.script().acknowledged.clone();
    for (client, snapshots) in acknowledged {
        let from_ms = me.info.recorder.now_ms();
        let decided = me.retry(|| founded.operator.snapshots(client)).await?;
        person::record_snapshots(&me, from_ms, client, &decided);
        let decided: Vec<SnapshotId> = decided.iter().map(|snapshot| snapshot.id).collect();
        // Backups continue, so one more may be committed but not yet acknowledged.
        let since = me.script().acknowledged.get(&client).map_or(0, Vec::len);
        let is_as_acknowledged = decided.starts_with(&snapshots) && decided.len() <= since + 1;
        ensure!(is_as_acknowledged, "I3: {client} was told of {snapshots:?}, and has {decided:?}");
    }
    founded.operator.close().await;
    me.script().step = Step::Checked;
    Ok(())
}

/// A client: joins, and backs up for as long as it can.
pub async fn work(me: Player<Script>, after: Step) -> anyhow::Result<()> {
    me.until(|script| script.step >= after).await;
    let token = me.wait_for_value(|script| script.token.clone()).await;
    let (_, enrolled) = person::join(&me, &token, me.info.node.to_string().as_str()).await?;
    let mut client = person::open(&me).await?;
    me.script().acknowledged.insert(enrolled.client, Vec::new());
    let last = if me.info.node == ISLANDER { Step::Apart } else { Step::Healed };
    loop {
        let outcome = person::back_up(&me, &mut client, RetryPolicy::default()).await;
        let outcome = outcome.with_context(|| format!("a backup of {}", me.info.node))?;
        me.script().acknowledged.entry(enrolled.client).or_default().push(outcome.snapshot_id);
        if me.info.node == NEWCOMER && !me.script().restored {
            let snapshots = client.snapshots().await.context("snapshot list")?;
            person::restore(&me, &mut client, snapshots.last().context("a snapshot")?, tree::TARGET).await?;
            me.script().restored = true;
        }
        if me.info.node == BRIDGE && me.script().step == Step::Apart {
            Box::pin(reads::list_from_both_sides(&me, outcome.snapshot_id)).await?;
        }
        if me.info.node == ISLANDER {
            // One backup is enough. During the partition it only reads from the isolated orchestrator.
            me.until(|script| script.step >= last).await;
            break;
        }
        me.env.clock.sleep(BETWEEN).await;
        if me.script().step >= last {
            break;
        }
    }
    if me.info.node == ISLANDER {
        let repository = alone_knows(&me, &client).await?;
        rule_alone(&me).await?;
        while me.script().step == Step::Apart {
            Box::pin(reads::restore_alone(&me)).await?;
            ask_alone(&me, repository, &client).await?;
            me.env.clock.sleep(BETWEEN).await;
        }
    }
    ensure!([INSIDER, ISLANDER, NEWCOMER, BRIDGE].contains(&me.info.node), "somebody else plays a client");
    client.close().await?;
    Ok(())
}

/// Submits a signed record on the minority's side, where it must be accepted without a quorum.
async fn rule_alone(me: &Player<Script>) -> anyhow::Result<()> {
    let (admin_seed, trust) = me.script().admin.clone().context("there is an admin")?;
    let operator = Operator::new(&me.env, admin_seed, trust)?;
    let nobody = ClientId([8; 16]);
    me.retry(|| operator.revoke_client(nobody, "alone")).await.context("a record for a minority")?;
    act(me, Subject::ClientRevocation(nobody), Version::first(1));
    me.script().ruled_alone = true;
    operator.close().await;
    Ok(())
}

/// A client that fetches new records from the majority, and then reaches only the minority with its older records.
pub async fn commute(me: Player<Script>) -> anyhow::Result<()> {
    let token = me.wait_for_value(|script| script.token.clone()).await;
    person::join(&me, &token, "commuter").await?;
    let mut client = person::open(&me).await?;
    me.until(|script| script.ruled).await;
    while me.script().step <= Step::Apart {
        let commuted = me.script().commuted;
        let asked = client.refresh_configuration().await;
        if asked.is_ok() {
            goes_by(&me, &client);
        }
        {
            let mut script = me.script();
            script.heard += u32::from(asked.is_ok() && !commuted);
            script.asked_alone += u32::from(commuted);
        }
        me.env.clock.sleep(BETWEEN).await;
    }
    me.retry(|| client.link().call(wire::Configure {})).await.context("after all")?;
    client.close().await?;
    Ok(())
}

fn goes_by(me: &Player<Script>, client: &Client) {
    let keyset = (Subject::Keyset, Version::first(client.link().trust().keyset_floor));
    let policies = client.version_floors().iter().map(|(subject, version)| (*subject, *version));
    for (subject, version) in policies.chain([keyset]) {
        let who = person::name_of(me);
        let policy = format!("{subject:?}");
        me.info.recorder.note(What::GoesBy { who, policy, version });
    }
}

async fn dial(me: &Player<Script>) -> anyhow::Result<PeerConnection> {
    let alone = me.script().alone.context("somebody is alone")?;
    let (profile, ..) = ClientProfile::load_enrolled(&*me.env.disk)?;
    let endpoint = QuicEndpoint::bind(&me.env, &profile.identity(), (Ipv4Addr::UNSPECIFIED, 0).into(), false)?;
    let address = candidate(alone).address;
    Ok(me.retry(|| endpoint.dial(&address, None, KeepAlivePace::Idle, TIMEOUT)).await?)
}

/// Fetches the client's repository id from the isolated orchestrator.
async fn alone_knows(me: &Player<Script>, client: &Client) -> anyhow::Result<RepositoryId> {
    // Use the client's own link, which must fail over to the only reachable orchestrator.
    person::repository(me, client).await
}

/// Checks that the isolated orchestrator serves policies and read tickets, and refuses calls that need a quorum.
async fn ask_alone(me: &Player<Script>, repository: RepositoryId, client: &Client) -> anyhow::Result<()> {
    let peer = dial(me).await?;
    let records = peer.call(wire::Configure {}, TIMEOUT).await.context("policy of a minority")?;
    let cluster = ClusterId::of_root(&client.link().trust().root);
    let records: Vec<Record> =
        records.into_iter().map(|record| Record::verify(record, &cluster)).collect::<Result<_, _>>()?;
    // A roster, a domain and a storage. Some runs also have an orchestrator's address, or an index of policies.
    let is_optional = |record: &&Record| matches!(record.subject(), Subject::Address(_) | Subject::Policies);
    let policy = records.iter().filter(|record| !is_optional(record)).count();
    ensure!(policy == 3, "a minority serves {policy} records");
    let name = ObjectName { lease: LeaseId { incarnation: 1, index: 1 }, hash: Sha256([1; 32]) };
    let objects = vec![ObjectPrefix::Snapshot(client.enrollment().client).object(name)];
    let rights = peer.call(wire::MintGets { repository, objects }, TIMEOUT).await.context("rights of a minority")?;
    ensure!(rights.len() == 1, "a minority gives {} rights", rights.len());
    me.script().served += 1;
    let series = SeriesId([1; 16]);
    let attempt = AttemptId(me.env.rng.array());
    let answers = [
        peer.call(wire::Grant { repository, series, attempt, after: None }, TIMEOUT).await.map(drop),
        peer.call(wire::ListSnapshots { client: None, after: None }, TIMEOUT).await.map(drop),
        peer.call(wire::GetView { repository }, TIMEOUT).await.map(drop),
    ];
    // The network may have healed meanwhile.
    if me.script().step == Step::Apart {
        answers.into_iter().try_for_each(refuse)?;
        me.script().refused += 1;
    }
    peer.close();
    Ok(())
}

/// Expects `Retry`, because a minority must neither commit nor pass stale reads off as linearizable.
fn refuse(answer: Result<(), Failure>) -> anyhow::Result<()> {
    match answer {
        Err(Failure { code: Code::Retry, .. }) => Ok(()),
        other => bail!("a minority answered {other:?}"),
    }
}
