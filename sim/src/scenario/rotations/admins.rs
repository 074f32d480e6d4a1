//! The scripted behaviour of the two admins.

use std::collections::BTreeSet;

use actors_client::{RingOpener, ShareReader, SnapshotReader, StorageReader};
use actors_operator::{ExpectedMarker, Operator};
use anyhow::{Context, ensure};
use protocol::{
    crypto::{encryption::DecryptionKey, sign::Signer},
    format::escrow::{EscrowRecipient, OpenRing},
    ids::{ClientId, SnapshotId},
    record::{Admin, Domain, StorageCredential},
    share::ShareToken,
};

use super::{AWAY, LAPTOP, LEAVER, SECOND, SPARE, Script, Step};
use crate::{
    history::{Outcome, What},
    scenario::stage::{
        MayRetry as _, Player, comeback,
        founding::{self, Home, agree, found},
    },
};

/// The storage's credential from the second day on.
pub fn next_credential() -> StorageCredential {
    StorageCredential::new("next", "the next secret")
}

/// The keys derived from the script's seeds.
struct Keys {
    second: Admin,
    next_root: Signer,
    escrow: DecryptionKey,
}

impl Keys {
    fn of(me: &Player<Script>) -> Self {
        let [second, next_root, escrow] = *me.script().seeds;
        let second = Admin::new("second", Signer::from_seed(&second).public());
        Self { second, next_root: Signer::from_seed(&next_root), escrow: DecryptionKey::from_seed(&escrow) }
    }
}

pub async fn known(me: &Player<Script>) -> (Home, Domain) {
    me.wait_for_value(|script| script.home.0.clone().zip(script.domain.0.clone())).await
}

/// The operator.
pub async fn operate(me: Player<Script>) -> anyhow::Result<()> {
    let work = async |day| {
        if day == 0 {
            begin(&me).await?;
        }
        let (home, domain) = known(&me).await;
        let keys = Keys::of(&me);
        let operator = home.operator(&me.env)?;
        match day {
            0 => me.once(Step::EscrowSet, ask_for_escrow(&me, &operator, &home, &domain)).await?,
            1 => renew_all(&me, &operator, &home, &domain).await?,
            2 => {
                me.once(Step::AdminRemoved, remove(&me, &operator, &keys)).await?;
                me.after(Step::Succeeded).await;
                rotate(&me, &operator, &domain).await?;
                // The spare machine may have changed its keys during the rotation, so deliver the secrets again.
                me.after(Step::Done(SPARE, day)).await;
                me.decide(|| operator.deliver_secrets(&domain.id)).await.context("domain deliver")?;
            }
            _ => Box::pin(check(&me, &operator, &domain)).await?,
        }
        operator.close().await;
        Ok(())
    };
    me.today(work).await
}

/// The other admin, who rotates the domain when the operator does.
pub async fn assist(me: Player<Script>) -> anyhow::Result<()> {
    let work = async |_| {
        let (home, domain) = known(&me).await;
        let [seed, ..] = *me.script().seeds;
        let operator = Operator::new(&me.env, seed, home.trust)?;
        me.retry(|| operator.keyset()).await?;
        me.after(Step::LeaverRevoked).await;
        rotate(&me, &operator, &domain).await?;
        operator.close().await;
        Ok(())
    };
    me.today(work).await
}

async fn begin(me: &Player<Script>) -> anyhow::Result<()> {
    let founded = found(&me.env).await?;
    let root = founded.home().root();
    let second = Keys::of(me).second;
    me.decide(|| founded.operator.add_admin(second.clone(), &root)).await.context("admin add")?;
    let token = founded.token(me, "all", 3).await?;
    // Discard the spare token, whose domain secrets will be outdated.
    me.info.copies.forget_token();
    founded.operator.close().await;
    let mut script = me.script();
    *script.home = Some(founded.home());
    *script.domain = Some(founded.domain);
    *script.token = Some(token);
    Ok(())
}

async fn ask_for_escrow(me: &Player<Script>, operator: &Operator, home: &Home, domain: &Domain) -> anyhow::Result<()> {
    me.until(|script| script.clients.len() == 3).await;
    let key = EscrowRecipient::of(&Keys::of(me).escrow);
    let root = home.root();
    Ok(me.decide(|| operator.set_escrow(&domain.id, Some(&key), &root)).await?)
}

/// Revokes a member, then rotates the domain's secrets, the root key and the storage credential.
async fn renew_all(me: &Player<Script>, operator: &Operator, home: &Home, domain: &Domain) -> anyhow::Result<()> {
    let leaver = me.script().clients[&LEAVER];
    let revoke = async {
        me.info.recorder.note(What::Revoke { client: leaver.to_string(), outcome: Outcome::Unclear });
        me.retry(|| operator.revoke_client(leaver, "has left")).await?;
        // A rotation excludes only the revocations that its orchestrator knows, so wait until all know this one.
        while agree(me, operator).await.is_err() {
            me.pause().await;
        }
        Ok(())
    };
    me.once(Step::LeaverRevoked, revoke).await?;
    rotate(me, operator, domain).await?;
    let rotate_root = async {
        let root = home.root();
        let next = Keys::of(me).next_root;
        let [_, seed, _] = *me.script().seeds;
        me.decide(|| operator.rotate_root(&root, &next)).await?;
        *me.script().home = Some(Home { root_seed: seed, trust: operator.trust(), ..home.clone() });
        me.info.copies.keep_root(seed);
        Ok(())
    };
    me.once(Step::RootRotated, rotate_root).await?;
    let storage = founding::storage(domain.repository);
    let credential = next_credential();
    let renew = async {
        me.retry(|| operator.add_storage(storage.clone(), &credential, ExpectedMarker::KnownRepository)).await?;
        Ok(())
    };
    me.once(Step::CredentialRenewed, renew).await
}

/// `domain rotate`, once a day.
async fn rotate(me: &Player<Script>, operator: &Operator, domain: &Domain) -> anyhow::Result<()> {
    let rotate = async {
        let made = me.decide(|| operator.rotate_domain(&domain.id)).await?.generation;
        ensure!(me.script().generations.insert(made), "I8: generation {made} was given two secrets");
        Ok(())
    };
    let day = me.script().day;
    me.once(Step::Rotated(me.info.node, day), rotate).await
}

async fn remove(me: &Player<Script>, operator: &Operator, keys: &Keys) -> anyhow::Result<()> {
    ensure!(me.has_happened(Step::Rotated(SECOND, 1)), "it has signed nothing");
    let remove = || async {
        operator
            .plan_admin_removal(&keys.second)
            .await?
            .refresh()
            .await?
            .remove(&BTreeSet::new(), &keys.next_root)
            .await
    };
    me.decide(remove).await?;
    Ok(())
}

/// Checks which snapshots the recovery kit, the escrow key and the share can read after a year.
async fn check(me: &Player<Script>, operator: &Operator, domain: &Domain) -> anyhow::Result<()> {
    me.after(Step::Calm).await;
    let (laptop, away, kit) = {
        let script = me.script();
        (script.clients[&LAPTOP], script.clients[&AWAY], script.kit.0.clone().context("the laptop has a kit")?)
    };
    let escrow = Keys::of(me).escrow;
    let in_escrow = async |client| {
        let rings = me.retry(|| operator.key_history(client)).await?.into_iter().filter_map(|tenure| tenure.ring);
        anyhow::Ok(rings.filter_map(|ring| OpenRing::from_escrow(ring, &escrow)).collect::<Result<Vec<_>, _>>()?)
    };
    ensure!(in_escrow(laptop).await?.is_empty(), "I5: escrow opens a person's backups, and nobody has agreed to that");

    for (client, opener) in [(laptop, RingOpener::Kit(kit)), (away, RingOpener::Escrow(in_escrow(away).await?))] {
        let storage = founding::storage(domain.repository);
        let credential = next_credential();
        let mut reader = me.retry(|| StorageReader::of_rings(&me.env, &storage, &credential, &opener)).await?;
        let committed = me.retry(|| operator.snapshots(client)).await?;
        let readable = reader.snapshots().await?;
        let unreadable = committed.iter().find(|snapshot| readable.iter().all(|other| other.id != snapshot.id));
        ensure!(unreadable.is_none(), "I8: neither a kit nor escrow opens {unreadable:?}");
        restore_all(me, client, &mut reader, |id| committed.iter().any(|snapshot| snapshot.id == *id)).await?;
    }

    let guest = me.retry(|| async { ShareReader::open(&me.env, &share(me)?).await.map_err(anyhow::Error::from) }).await;
    ensure!(guest.is_err_and(|error| !error.may_retry()), "I4: what a stolen machine has shared can still be read");
    agree(me, operator).await
}

/// The laptop's share.
pub fn share(me: &Player<Script>) -> anyhow::Result<ShareToken> {
    Ok(me.script().share.as_deref().context("the laptop has shared")?.parse()?)
}

/// Restores the wanted complete snapshots. The history checker compares the results with the backups.
pub async fn restore_all(
    me: &Player<Script>,
    client: ClientId,
    reader: &mut impl SnapshotReader,
    is_wanted: impl Fn(&SnapshotId) -> bool,
) -> anyhow::Result<()> {
    let snapshots = me.retry(|| reader.snapshots()).await?;
    for snapshot in snapshots.iter().filter(|snapshot| snapshot.commit.complete && is_wanted(&snapshot.id)) {
        let digest = loop {
            match comeback::restore_one(&me.env, &me.info, reader, snapshot).await {
                Err(error) if error.may_retry() => me.pause().await,
                done => break done.with_context(|| format!("I8: {}", snapshot.id))?,
            }
        };
        let client = client.to_string();
        let snapshot = snapshot.id.to_string();
        me.info.recorder.note(What::Restore { client, snapshot, outcome: Outcome::Done, digest });
    }
    Ok(())
}
