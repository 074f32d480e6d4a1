//! The scripted behaviour of the operator and the clients.

use std::time::Duration;

use actors_client::{Client, ClientProfile, SnapshotReader as _};
use actors_net::KeepAlivePace;
use actors_operator::{Operator, RebuildExclusions, RebuiltCluster, RecoveredCluster};
use anyhow::{Context, bail, ensure};
use protocol::{
    failure::{Code, Failure},
    record::{Payload, Storage},
    wire,
};
use repo::ReadData;

use super::{CLIENTS, KitLost, Script, Step};
use crate::{
    history::{Outcome, What},
    points::sometimes,
    scenario::stage::{
        MayRetry, ORCHESTRATORS, Player,
        founding::{self, Home, agree, candidate, credential, found},
        person,
        recovery_token::Replacement,
        tree,
    },
};

/// The incarnation of a ledger that was never lost.
const FIRST_INCARNATION: u32 = 1;

/// The operator. After a reboot it resumes at the script's current step.
pub async fn operate(me: Player<Script>) -> anyhow::Result<()> {
    if me.script().home.is_none() {
        prepare(&me).await?;
    }
    let home = me.script().home.clone().context("founded")?;
    me.until(|script| script.step >= Step::Lost).await;
    if me.script().step == Step::Lost {
        let storage = me.script().storage.clone().context("there is no storage")?;
        let rebuilt = rebuild_until_done(&me, &home, &storage).await?;
        me.info.copies.forget_token();
        let mut script = me.script();
        script.home = Some(Home { trust: rebuilt.trust, ..home });
        script.step = Step::Rebuilt;
    }
    me.until(|script| script.step == Step::Ending && script.ended == CLIENTS + 1 && script.stays_out).await;
    let operator = me.script().home.clone().context("rebuilt")?.operator(&me.env)?;
    agree(&me, &operator).await?;
    check(&me, &operator).await?;
    operator.close().await;
    me.script().step = Step::Checked;
    Ok(())
}

/// Creates the cluster, revokes the stolen client, and waits until the ledger's backup covers all clients.
async fn prepare(me: &Player<Script>) -> anyhow::Result<()> {
    let founded = found(&me.env).await?;
    let token = founded.token(me, "all", CLIENTS + 2).await?;
    let home = founded.home();
    let operator = &founded.operator;
    let records = me.retry(|| operator.records(Vec::new())).await?;
    let storage = records.iter().find_map(|record| match record.payload() {
        Payload::Storage(storage) => Some(storage.clone()),
        _ => None,
    });
    let storage = storage.context("the storage was added")?;
    me.script().token = Some(token);
    *me.script().founded = Some((home.clone(), founded.domain.clone()));
    me.until(|script| script.is_forgetful_ready).await;
    me.until(|script| script.acknowledged.len() == CLIENTS as usize && script.snapshots() > 0).await;
    // A client that joins after the last backup of the ledger is lost with it.
    me.until(|_| !me.info.copies.is_invitation_open()).await;
    let stolen = me.wait_for_value(|script| script.stolen).await;
    me.retry(|| operator.revoke_client(stolen, "it was stolen")).await.context("client revoke")?;
    me.info.recorder.note(What::Revoke { client: stolen.to_string(), outcome: Outcome::Done });
    // Clocks differ by less than a second here. The token created afterwards triggers another ledger backup.
    let revoked = me.env.clock.now().plus_secs(1);
    me.env.clock.sleep(Duration::from_secs(2)).await;
    founded.token(me, "another", 1).await?;
    while backed_up(me, operator).await?.is_none_or(|backup| backup.at <= Some(revoked)) {
        me.pause().await;
    }
    founded.operator.close().await;
    let mut script = me.script();
    script.home = Some(home);
    script.storage = Some(storage);
    script.step = Step::Kept;
    Ok(())
}

/// The last backup of the ledger.
pub async fn backed_up<S>(me: &Player<S>, operator: &Operator) -> anyhow::Result<Option<wire::BackupStatus>> {
    let roster = me.retry(|| operator.roster()).await?;
    let seen = operator.call_each_node(&roster, wire::Inspect {}).await.into_iter().flatten();
    Ok(seen.filter_map(|seen| seen.backup).max_by_key(|backup| backup.at))
}

/// Retries `cluster rebuild` until it succeeds.
pub async fn rebuild_until_done<S>(me: &Player<S>, home: &Home, storage: &Storage) -> anyhow::Result<RebuiltCluster> {
    loop {
        match rebuild(me, home, storage).await {
            Ok(rebuilt) => return Ok(rebuilt),
            Err(failure) if failure.may_retry() => {
                sometimes("rebuilds: the command fails, and is run again");
                me.note(format_args!("cluster rebuild: {failure}"));
                me.pause().await;
            }
            Err(failure) => return Err(failure).context("cluster rebuild"),
        }
    }
}

/// `cluster rebuild`.
async fn rebuild<S>(me: &Player<S>, home: &Home, storage: &Storage) -> Result<RebuiltCluster, Failure> {
    let root = home.root();
    let candidates: Vec<_> = (0..ORCHESTRATORS).map(candidate).collect();

    let remains =
        RecoveredCluster::read(&me.env, storage, &credential(), &root, &RebuildExclusions::default(), &home.trust)
            .await?;
    if remains.later_snapshots > 0 {
        sometimes("rebuilds: snapshots are found beside the backup");
    }
    let admin = (home.admin_seed, "operator");
    remains.rebuild(&me.env, &candidates, &root, admin, &home.trust).await
}

/// I3: all acknowledged snapshots are listed, and the ledger has a new incarnation and a backup.
async fn check(me: &Player<Script>, operator: &Operator) -> anyhow::Result<()> {
    let acknowledged = me.script().acknowledged.clone();
    founding::invariant_acknowledged_snapshots_are_listed(me, operator, &acknowledged).await?;
    let roster = me.retry(|| operator.roster()).await?;
    let each = || async {
        operator.call_each_node(&roster, wire::Inspect {}).await.into_iter().collect::<Result<Vec<_>, _>>()
    };
    for seen in me.retry(each).await? {
        ensure!(seen.incarnation > FIRST_INCARNATION && !seen.importing, "it is not in another life: {seen:?}");
    }
    while backed_up(me, operator).await?.is_none_or(|backup| backup.clients <= u64::from(CLIENTS)) {
        me.pause().await;
    }
    Ok(())
}

/// A client that was revoked before the loss, which the rebuilt cluster must also refuse.
pub async fn steal(me: Player<Script>) -> anyhow::Result<()> {
    let token = me.wait_for_value(|script| script.token.clone()).await;
    let (_, enrollment) = person::join(&me, &token, "stolen").await?;
    me.script().stolen = Some(enrollment.client);
    me.until(|script| script.step >= Step::Rebuilt).await;
    let client = Client::open(&me.env, KeepAlivePace::Busy)?;
    match me.retry(|| client.link().call(wire::Configure {})).await {
        Err(Failure { code: Code::Denied, .. }) => {}
        other => bail!("I17: a client that was revoked before the loss was answered with {other:?}"),
    }
    me.script().stays_out = true;
    Ok(client.close().await?)
}

/// A client that loses its recovery kit before the cluster is lost, and again afterwards.
pub async fn lose_kit(me: Player<Script>) -> anyhow::Result<()> {
    let token = me.wait_for_value(|script| script.token.clone()).await;
    person::join(&me, &token, "forgetful").await?;
    let mut client = person::open(&me).await?;
    person::back_up_until(&me, &mut client, &mut (1..), |_, _| true).await?;
    client.close().await?;

    let kit_lost = me.script().kit_lost;
    if kit_lost == KitLost::BeforeLoss {
        me.script().is_forgetful_ready = true;
        me.until(|script| script.step >= Step::Kept).await;
    }
    Box::pin(replace_kit(&me)).await?;
    me.script().is_forgetful_ready = true;

    me.until(|script| script.step >= Step::Rebuilt).await;
    let number = ClientProfile::load_enrolled(&*me.env.disk)?.1.certificate_number;
    Box::pin(replace_kit(&me)).await?;
    if ClientProfile::load_enrolled(&*me.env.disk)?.1.certificate_number == number {
        ensure!(kit_lost == KitLost::BeforeLoss, "I3: the ledger's backup lacks a replacement by token");
        sometimes("rebuilds: a replacement by token is lost with the ledger");
    }
    let mut client = person::open(&me).await?;
    person::back_up_until(&me, &mut client, &mut (2..), |_, _| true).await?;
    ensure!(me.retry(|| client.snapshots()).await?.len() >= 2, "I3: a snapshot of the old keys is not listed");
    read(&me, &mut client).await?;
    client.close().await?;
    me.script().ended += 1;
    Ok(())
}

/// Gives this machine new keys and a new kit with a recovery token.
async fn replace_kit(me: &Player<Script>) -> anyhow::Result<()> {
    let (first_home, domain) = me.wait_for_value(|script| script.founded.0.clone()).await;
    let before = ClientProfile::load_enrolled(&*me.env.disk)?.1;
    let home = || me.script().home.clone().unwrap_or_else(|| first_home.clone());
    let replacement = Replacement { client: before.client, domain: &domain, escrow: None };
    replacement.run(me, home, |enrollment| enrollment.keys != before.keys).await
}

/// A client: enrolls, backs up throughout, and then restores and verifies all its snapshots.
pub async fn work(me: Player<Script>) -> anyhow::Result<()> {
    let token = me.wait_for_value(|script| script.token.clone()).await;
    let name = format!("client {}", me.info.node.0);
    let (_, enrollment) = person::join(&me, &token, &name).await?;
    me.script().acknowledged.insert(enrollment.client, Vec::new());
    let mut client = person::open(&me).await?;
    let mut rounds = 1..;
    let acknowledged = |script: &mut Script, made| script.acknowledged.entry(enrollment.client).or_default().push(made);
    let until_rebuilt = person::back_up_until(&me, &mut client, &mut rounds, |script, made| {
        acknowledged(script, made);
        script.step >= Step::Rebuilt
    });
    tokio::try_join!(until_rebuilt, read_at_once(&me)).with_context(|| name.clone())?;
    let until_the_end = person::back_up_until(&me, &mut client, &mut rounds, |script, made| {
        acknowledged(script, made);
        script.step >= Step::Ending
    });
    until_the_end.await.with_context(|| name.clone())?;
    read(&me, &mut client).await?;
    client.close().await?;
    me.script().ended += 1;
    Ok(())
}

/// Restores right after the rebuild, before segments newer than the ledger's backup have been published again.
async fn read_at_once(me: &Player<Script>) -> anyhow::Result<()> {
    me.until(|script| script.step >= Step::Rebuilt).await;
    let mut client = person::open(me).await?;
    read(me, &mut client).await?;
    Ok(client.close().await?)
}

/// Restores and verifies all of the client's snapshots.
async fn read(me: &Player<Script>, client: &mut Client) -> anyhow::Result<()> {
    let snapshots = client.snapshots().await.context("snapshot list")?;
    for snapshot in &snapshots {
        person::restore(me, client, snapshot, &format!("{}/{}", tree::TARGET, snapshot.id)).await?;
    }
    person::verify(client, &snapshots, ReadData::All).await
}
