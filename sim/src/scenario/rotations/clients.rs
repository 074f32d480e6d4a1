//! The scripted behaviour of the people at the clients, and of the thief of one.

use std::{net::Ipv4Addr, sync::Arc, time::Duration};

use actors_client::{
    Client, ClientProfile, NewShare, RetryPolicy, ShareReader, SnapshotReader,
    identity::{kit, profile::MachineKeys},
};
use actors_net::{KeepAlivePace, QuicEndpoint};
use anyhow::{Context, ensure};
use control::escrow::EscrowConsent;
use env::Env;
use protocol::{
    codec::{self, blob::Blob},
    crypto::{
        encryption::DecryptionKey,
        sign::{self, Signed, Signer},
    },
    failure::Code,
    format::kit::{KeyCertificate, Kit, Ring, WrappedRing},
    replicated::{Custody, Deposition, Ownership},
    wire,
};

use super::{
    BETWEEN, LAST_DAY, OPERATOR, SECOND, Script, Step,
    admins::{known, restore_all, share},
};
use crate::{
    env::cache::MemoryCache,
    points::sometimes,
    scenario::stage::{MayRetry as _, Player, founding::candidate, person, recovery_token::Replacement, tree},
};

/// The timeout of one call to one orchestrator.
const TIMEOUT: Duration = Duration::from_secs(4);
/// The pause between backups while keys change.
const AGAIN: Duration = Duration::from_secs(1);

/// Enrolls with this ownership, and backs up once the domain has an escrow key.
async fn join(me: &Player<Script>, ownership: Ownership) -> anyhow::Result<Client> {
    let token = me.wait_for_value(|script| script.token.0.clone()).await;
    let (_, enrollment) = person::join(me, &token, &person::name_of(me)).await?;
    let mut client = person::open(me).await?;
    client.save_consent(EscrowConsent { ownership, escrow: None }).await?;
    me.script().clients.insert(me.info.node, enrollment.client);
    me.after(Step::EscrowSet).await;
    back_up(me, &mut client).await?;
    Ok(client)
}

/// Adds a file and backs up, retrying transient errors.
async fn back_up(me: &Player<Script>, client: &mut Client) -> anyhow::Result<()> {
    let round = u64::from_le_bytes(me.env.rng.array());
    Box::pin(person::back_up_until(me, client, &mut (round >> 1..), |_, _| true)).await
}

/// Backs up until the client has the newest acknowledged domain secret, and then once more.
async fn back_up_under_newest(me: &Player<Script>, client: &mut Client) -> anyhow::Result<()> {
    let newest = me.script().generations.last().copied();
    loop {
        let has_it = Some(ClientProfile::load_enrolled(&*me.env.disk)?.2.newest_generation()) >= newest;
        back_up(me, client).await?;
        if has_it {
            return Ok(());
        }
        me.env.clock.sleep(AGAIN).await;
    }
}

/// The laptop: backs up while keys change, shares, is stolen, and takes its place back once it is found.
pub async fn be_stolen(me: Player<Script>) -> anyhow::Result<()> {
    let work = async |day| {
        if day == LAST_DAY {
            me.after(Step::Held(3)).await;
            return hold(&me, 4).await;
        }
        let mut client = if day == 0 {
            Box::pin(join(&me, Ownership::Personal)).await?
        } else {
            Client::open(&me.env, KeepAlivePace::Busy)?
        };
        match day {
            0 => keep_kit_and_share(&me, &mut client).await?,
            1 => {
                while ![OPERATOR, SECOND].iter().all(|admin| me.has_happened(Step::Done(*admin, day))) {
                    back_up(&me, &mut client).await?;
                    me.env.clock.sleep(AGAIN).await;
                }
                back_up_under_newest(&me, &mut client).await?;
                let token = share(&me)?;
                let own = client.enrollment().client;
                let mut guest = me.retry(|| ShareReader::open(&me.env, &token)).await.context("a guest")?;
                restore_all(&me, own, &mut guest, |_| true).await?;
                Box::new(guest).close().await?;
            }
            _ => {
                me.once(Step::Spoilt, spoil(&me, &client)).await?;
                me.after(Step::Succeeded).await;
                // One orchestrator may lag for a while.
                while !client.snapshots().await.is_err_and(|failure| failure.code == Code::Denied) {
                    me.env.clock.sleep(AGAIN).await;
                }
                ensure!(
                    person::back_up(&me, &mut client, RetryPolicy::default()).await.is_err(),
                    "I4: a thief backs up"
                );
            }
        }
        Ok(client.close().await?)
    };
    Box::pin(me.today(work)).await
}

async fn keep_kit_and_share(me: &Player<Script>, client: &mut Client) -> anyhow::Result<()> {
    if let Some(words) = client.profile().current_keys().kit_words() {
        *me.script().kit = Some(words.clone());
        kit::confirm_and_erase(&me.env, &[words]).await?;
    }
    let snapshot = me.retry(|| client.snapshots()).await?.pop().context("it has backed up")?;
    let expires = me.env.clock.now().plus_secs(4 * BETWEEN.as_secs());
    let new = NewShare { snapshot, path: tree::SOURCE.into(), follows: true, expires };
    let token = loop {
        match client.create_share(new.clone()).await {
            Err(error) if error.may_retry() || error.kind == repo::RepoErrorKind::Superseded => me.pause().await,
            made => break made.context("share create")?,
        }
    };
    *me.script().share = Some(token.to_text());
    Ok(())
}

/// The thief deposits a useless key ring, and tries to install keys that the owner's recovery kit cannot revoke.
async fn spoil(me: &Player<Script>, client: &Client) -> anyhow::Result<()> {
    let (profile, enrollment, secrets) = ClientProfile::load_enrolled(&*me.env.disk)?;
    let author = profile.current_keys().author();
    let ring =
        WrappedRing { key_certificate: author.key_certificate.clone(), ring: Blob(vec![0; 64]), escrow: Vec::new() };
    let custody = Custody { generation: secrets.newest_generation().saturating_sub(1), ..Custody::default() };
    let deposition = Deposition { client: enrollment.client, ring, custody, more: Default::default() };
    let deposition = Signed::new(&author.signer, sign::DEPOSITION, codec::encode(&deposition));
    me.retry(|| client.link().call(wire::DepositKeyRing { deposition: deposition.clone() })).await?;

    let domain = me.script().domain.0.clone().context("there is a domain")?;
    let generations = secrets.generations.clone();
    let index = secrets.index.clone();
    let ring = Ring { domain, generations, index, own: author.own_secrets.clone(), more: Default::default() };
    let keys = MachineKeys::successor_by_kit(
        &*me.env.rng,
        &Kit(me.env.rng.array()),
        &KeyCertificate::verify(&author.key_certificate)?,
        ring,
        false,
    )?;
    let succession = keys.succession().context("they follow others")?;
    let endpoint = QuicEndpoint::bind(&me.env, &keys.identity(), (Ipv4Addr::UNSPECIFIED, 0).into(), false)?;
    let ask = || async {
        let peer = endpoint.dial(&candidate(0).address, None, KeepAlivePace::Busy, TIMEOUT).await?;
        peer.call(wire::ReplaceKeys { succession: succession.clone() }, TIMEOUT).await
    };
    ensure!(me.retry(ask).await.is_err(), "I4: a thief has given a client new keys");
    Ok(())
}

/// The spare machine: recovers the laptop's client with the first day's kit, and rotates its keys. On the last day it
/// recovers that client a second time.
pub async fn take_over(me: Player<Script>) -> anyhow::Result<()> {
    let work = async |day| {
        if day < LAST_DAY {
            me.after(Step::Spoilt).await;
            // This runs on every boot, so that it resumes an interrupted recovery or rotation.
            succeed(&me, 2).await?;
            me.script().done.insert(Step::Succeeded);
            let mut client = person::open(&me).await?;
            back_up(&me, &mut client).await?;
            client.close().await?;
            let loses_kit = me.script().loses_kit;
            return if loses_kit { Box::pin(replace_kit(&me)).await } else { succeed(&me, 3).await };
        }
        hold(&me, 3).await?;
        me.after(Step::Held(4)).await;
        hold(&me, 5).await
    };
    Box::pin(me.today(work)).await
}

/// Obtains the third key certificate with a recovery token. Its new kit serves from then on.
async fn replace_kit(me: &Player<Script>) -> anyhow::Result<()> {
    let (home, domain) = known(me).await;
    let client = ClientProfile::load_enrolled(&*me.env.disk)?.1.client;
    let replacement = Replacement { client, domain: &domain, escrow: None };
    replacement.run(me, || home.clone(), |enrollment| enrollment.certificate_number >= 3).await?;
    let kit = ClientProfile::load_enrolled(&*me.env.disk)?
        .0
        .current_keys()
        .kit_words()
        .context("a token brings a new kit")?;
    *me.script().kit = Some(kit);
    sometimes("rotations: a lost kit is replaced with a token");
    Ok(())
}

/// Loses this machine's keys, and takes the client back with the escrow key and a recovery token.
async fn replace_through_escrow(me: &Player<Script>) -> anyhow::Result<()> {
    me.once(Step::Wiped, async { Ok(me.env.disk.remove("client")?) }).await?;
    let (home, domain) = known(me).await;
    let client = me.script().clients[&me.info.node];
    let [.., seed] = *me.script().seeds;
    let replacement = Replacement { client, domain: &domain, escrow: Some(&DecryptionKey::from_seed(&seed)) };
    replacement.run(me, || home.clone(), |enrollment| enrollment.certificate_number >= 2).await?;
    sometimes("rotations: a lost machine is replaced through escrow");
    let mut client = Client::open(&me.env, KeepAlivePace::Busy)?;
    client.save_consent(EscrowConsent { ownership: Ownership::Company, escrow: None }).await?;
    Ok(client.close().await?)
}

/// Obtains this key certificate, backs up, and restores every snapshot with an empty cache.
async fn hold(me: &Player<Script>, certificate_number: u64) -> anyhow::Result<()> {
    let work = async {
        succeed(me, certificate_number).await?;
        let mut client = person::open(me).await?;
        back_up_under_newest(me, &mut client).await?;
        client.close().await?;
        let env = Env { cache: Arc::<MemoryCache>::default(), ..me.env.clone() };
        let mut client = Client::open(&env, KeepAlivePace::Busy)?;
        for snapshot in me.retry(|| client.snapshots()).await? {
            while let Err(error) = person::restore(me, &mut client, &snapshot, &format!("/{}", snapshot.id)).await {
                ensure!(error.may_retry(), "I8: {error:#}");
                me.pause().await;
            }
        }
        Ok(client.close().await?)
    };
    me.once(Step::Held(certificate_number), Box::pin(work)).await
}

/// Runs `recover` or `key rotate` until this machine has this key certificate.
async fn succeed(me: &Player<Script>, certificate_number: u64) -> anyhow::Result<()> {
    let words = me.script().kit.0.clone().context("the laptop has a kit")?;
    person::take_over(me, &words, certificate_number).await
}

/// The company's machine, which is off for a year.
pub async fn be_away(me: Player<Script>) -> anyhow::Result<()> {
    let work = async |day| {
        if day == 0 {
            return Ok(Box::pin(join(&me, Ownership::Company)).await?.close().await?);
        }
        let loses_keys = me.script().loses_keys;
        if loses_keys {
            Box::pin(replace_through_escrow(&me)).await?;
        }
        let mut client = person::open(&me).await?;
        back_up_under_newest(&me, &mut client).await?;
        let [_, next_root, _] = *me.script().seeds;
        let believed = client.link().trust().newest_root();
        ensure!(believed == Signer::from_seed(&next_root).public(), "I1: it believes a root key that was followed");
        Ok(client.close().await?)
    };
    Box::pin(me.today(work)).await
}

/// The revoked member, which tries to fetch the rotated secrets.
pub async fn leave(me: Player<Script>) -> anyhow::Result<()> {
    let work = async |day| {
        if day == 0 {
            return Ok(Box::pin(join(&me, Ownership::Personal)).await?.close().await?);
        }
        me.after(Step::Rotated(SECOND, day)).await;
        let mut client = Client::open(&me.env, KeepAlivePace::Busy)?;
        let _ = client.refresh_configuration().await;
        client.close().await?;
        let has = ClientProfile::load_enrolled(&*me.env.disk)?.2.newest_generation();
        ensure!(has == 0, "I4: who was revoked has got generation {has}");
        Ok(())
    };
    Box::pin(me.today(work)).await
}
