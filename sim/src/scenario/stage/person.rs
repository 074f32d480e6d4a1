//! A user's commands on a client, with the same calls that the program makes.

use std::{ops::RangeFrom, path::PathBuf, sync::Arc, time::Duration};

use actors_client::{
    BackupRequest, Client, ClientProfile, ClientRecovery, ResourceLimits, RestoreRequest, RetryPolicy,
    SnapshotReader as _, enroll,
};
use actors_net::KeepAlivePace;
use anyhow::{Context, ensure};
use protocol::{
    failure::{Code, Failure},
    ids::{ClientId, ClusterId, RepositoryId, SnapshotId},
    job::JobName,
    kit_words::KitWords,
    record::{Payload, Record},
    replicated::{Enrollment, SnapshotRecord},
    token::Token,
    wire,
};
use repo::{
    BackupOutcome, BackupRules, CancellationToken, ReadData, RepoError, ReportedDamage, RestoreOptions, RunProgress,
};

use super::{MayRetry, ORCHESTRATORS, Player, founding::candidate, tree};
use crate::{
    history::{Outcome as Done, What},
    points::sometimes,
    world::KeyCopy,
};

/// The wait until new files can count as unchanged. A backup deliberately rereads files that were under two seconds old
/// at the previous one.
pub const SETTLING: Duration = Duration::from_secs(3);

/// The pause between a client's backups.
const BETWEEN: Duration = Duration::from_secs(2);

/// Enrolls with a token, retrying transient errors.
pub async fn join<S>(me: &Player<S>, token: &str, name: &str) -> anyhow::Result<(Token, Enrollment)> {
    let token: Token = token.parse()?;
    let asked = Box::pin(me.retry(|| enroll(&me.env, &token, name)));
    let enrollment = recorded_join(me, &name_of(me), &token, asked).await.context("enroll")?;
    Ok((token, enrollment))
}

/// Runs an enrollment and records it in the history. Each set of keys needs its own `machine` name.
pub async fn recorded_join<S>(
    me: &Player<S>,
    machine: &str,
    token: &Token,
    asked: impl Future<Output = Result<Enrollment, Failure>>,
) -> Result<Enrollment, Failure> {
    let what =
        |outcome, client| What::Join { machine: machine.to_owned(), token: token.id().to_string(), outcome, client };
    let asking = me.info.recorder.ask(what(Done::Unclear, None));
    let answer = asked.await;
    let client = answer.as_ref().ok().map(|enrollment| enrollment.client.to_string());
    asking.finish(what(outcome(&answer), client));
    let enrollment = answer?;
    keep_keys(me, &enrollment.client).map_err(|error| Failure::internal(error.to_string()))?;
    Ok(enrollment)
}

/// Saves a copy of the client's keys outside the machine, unless one exists.
fn keep_keys<S>(me: &Player<S>, client: &ClientId) -> std::io::Result<()> {
    let copy = || Ok(KeyCopy { node: me.info.node, keys: me.env.disk.read("client")? });
    me.info.copies.keep(&client.to_string(), copy)
}

/// Runs `recover` or `key rotate` until this machine has this key certificate, and saves a key copy.
pub async fn take_over<S>(me: &Player<S>, words: &KitWords, certificate_number: u64) -> anyhow::Result<()> {
    let addresses: Vec<String> = (0..ORCHESTRATORS).map(|number| candidate(number).address).collect();
    let attempt = || async {
        if ClientRecovery::resume(&me.env, "person").await?.is_some() {
            sometimes("rotations: a succession is gone on with after an interruption");
        }
        if ClientProfile::load_enrolled(&*me.env.disk)
            .is_ok_and(|(_, enrollment, _)| enrollment.certificate_number >= certificate_number)
        {
            return Ok(());
        }
        ClientRecovery::find_by_kit(&me.env, words, &addresses)
            .await?
            .replace_keys(&me.env, false, "person")
            .await
            .map(drop)
    };
    me.retry(attempt).await.context("recover")?;
    let client = ClientProfile::load_enrolled(&*me.env.disk)?.1.client.to_string();
    me.info.copies.renew(&client, KeyCopy { node: me.info.node, keys: me.env.disk.read("client")? });
    Ok(())
}

/// This machine's name in the history.
pub fn name_of<S>(me: &Player<S>) -> String {
    me.info.node.to_string()
}

/// Classifies a response for the history. Retryable and internal errors are unclear.
pub fn outcome<T>(answer: &Result<T, Failure>) -> Done {
    match answer {
        Ok(_) => Done::Done,
        Err(Failure { code: Code::Retry | Code::Internal, .. }) => Done::Unclear,
        Err(_) => Done::Refused,
    }
}

/// Opens an enrolled client and fetches its records, retrying transient errors.
pub async fn open<S>(me: &Player<S>) -> anyhow::Result<Client> {
    let mut client = Client::open(&me.env, KeepAlivePace::Busy)?;
    while let Err(failure) = client.refresh_configuration().await {
        ensure!(failure.may_retry(), "configure: {failure}");
        me.pause().await;
    }
    Ok(client)
}

/// Backs up the tree.
pub async fn back_up<S>(
    me: &Player<S>,
    client: &mut Client,
    retry_policy: RetryPolicy,
) -> Result<BackupOutcome, RepoError> {
    back_up_in_job(me, client, JobName::main(), retry_policy).await
}

/// Backs up the tree, as `backup --job` does.
pub async fn back_up_in_job<S>(
    me: &Player<S>,
    client: &mut Client,
    job: JobName,
    retry_policy: RetryPolicy,
) -> Result<BackupOutcome, RepoError> {
    let files = &*me.env.files;
    let digest = me.info.recorder.digest(files, tree::SOURCE.as_ref()).map_err(|error| unread(&error))?;
    keep_keys(me, &client.enrollment().client).map_err(|error| unread(&error))?;
    let who = client.enrollment().client.to_string();
    let what = |outcome, snapshot| What::Backup { client: who.clone(), outcome, snapshot, digest: digest.clone() };
    let asking = me.info.recorder.ask(what(Done::Unclear, None));
    let request = BackupRequest {
        job,
        sources: vec![PathBuf::from(tree::SOURCE)],
        // These are the sources of a policy, because backups by hand need not expire.
        rules: BackupRules { series_names: Some(vec![PathBuf::from(tree::SOURCE)]), ..BackupRules::default() },
        stream: None,
        host: "client".into(),
        description: String::new(),
        tags: Vec::new(),
        limits: ResourceLimits { memory_bytes: 32 << 20, transfers: Some(4), download: None },
        retry_policy,
        overrides: Default::default(),
    };
    let done = client.back_up_named(request, Arc::new(RunProgress::default()), CancellationToken::new()).await;
    asking.finish(match &done {
        Ok(outcome) => what(Done::Done, Some(outcome.snapshot_id.to_string())),
        Err(_) => what(Done::Unclear, None),
    });
    done
}

/// Adds a file and backs up in each round, retrying transient errors. Calls `done` with each new snapshot, and stops
/// when it returns true.
pub async fn back_up_until<S>(
    me: &Player<S>,
    client: &mut Client,
    rounds: &mut RangeFrom<u64>,
    mut done: impl FnMut(&mut S, SnapshotId) -> bool,
) -> anyhow::Result<()> {
    for round in rounds {
        tree::add(&*me.env.files, round)?;
        let made = loop {
            match back_up(me, client, RetryPolicy::default()).await {
                Ok(outcome) => break outcome.snapshot_id,
                Err(error) if error.may_retry() => me.pause().await,
                Err(error) => return Err(error).with_context(|| format!("backup {round}")),
            }
        };
        if done(&mut me.script(), made) {
            break;
        }
        me.env.clock.sleep(BETWEEN).await;
    }
    Ok(())
}

fn unread(error: &std::io::Error) -> RepoError {
    RepoError::internal(format!("the checker cannot read: {error}"))
}

/// Restores all of a snapshot below a directory, over whatever is there.
pub async fn restore<S>(
    me: &Player<S>,
    client: &mut Client,
    snapshot: &SnapshotRecord,
    target: &str,
) -> anyhow::Result<()> {
    let who = client.enrollment().client.to_string();
    let id = snapshot.id.to_string();
    let what = |outcome, digest| What::Restore { client: who.clone(), snapshot: id.clone(), outcome, digest };
    // Record only complete snapshots. The scenario checks the contents of partial ones.
    let asking = snapshot.commit.complete.then(|| me.info.recorder.ask(what(Done::Unclear, String::new())));
    let root = PathBuf::from(format!("{target}{}", tree::SOURCE));
    let options = RestoreOptions { overwrite: repo::OverwritePolicy::Always, ..RestoreOptions::default() };
    let snapshot = snapshot.clone();
    let target = PathBuf::from(target);
    let request = RestoreRequest { snapshot, path: None, target, options, limits: ResourceLimits::default() };
    let restored = client.restore(request, Arc::new(RunProgress::default()), CancellationToken::new()).await?;
    ensure!(restored.problems.count == 0, "restore: {:?}", restored.problems);
    if let Some(asking) = asking {
        let digest = me.info.recorder.digest(&*me.env.files, &root).context("a restored tree")?;
        asking.finish(what(Done::Done, digest));
    }
    Ok(())
}

/// Records the final list of a client's complete snapshots, which was requested at `from_ms`.
pub fn record_snapshots<S>(me: &Player<S>, from_ms: u64, client: ClientId, snapshots: &[SnapshotRecord]) {
    let complete = snapshots.iter().filter(|snapshot| snapshot.commit.complete);
    let snapshots = complete.map(|snapshot| snapshot.id.to_string()).collect();
    me.info.recorder.note_since(from_ms, What::Snapshots { client: client.to_string(), snapshots });
}

/// Verifies snapshots, and fails on any damage.
pub async fn verify(client: &mut Client, snapshots: &[SnapshotRecord], read: ReadData) -> anyhow::Result<()> {
    let progress = Arc::new(RunProgress::default());
    let verified =
        client.verify(snapshots, read, ResourceLimits::default(), progress, CancellationToken::new()).await?;
    ensure!(verified.is_intact(), "verify: {:?}", verified.damages);
    Ok(())
}

/// Fetches the repository id of the client's domain from the orchestrators.
pub async fn repository<S>(me: &Player<S>, client: &Client) -> anyhow::Result<RepositoryId> {
    let signed: Vec<_> = me.retry(|| client.link().call(wire::Configure {})).await?;
    let cluster = ClusterId::of_root(&client.link().trust().root);
    let records = signed.into_iter().map(|signed| Record::verify(signed, &cluster));
    let records: Vec<Record> = records.collect::<Result<_, _>>()?;
    let mut domains = records.iter().filter_map(|record| match record.payload() {
        Payload::Domain(domain) => Some(domain.repository),
        _ => None,
    });
    domains.next().context("no domain among the records")
}

/// Backs up and restores the new snapshot, retrying transient errors.
pub async fn back_up_and_restore<S>(me: &Player<S>, client: &mut Client) -> anyhow::Result<()> {
    let outcome = loop {
        match back_up(me, client, RetryPolicy::default()).await {
            Err(error) if error.may_retry() => me.pause().await,
            done => break done.context("backup")?,
        }
    };
    ensure!(outcome.problems.count == 0, "backup: {:?}", outcome.problems);
    loop {
        let snapshots = me.retry(|| client.snapshots()).await?;
        let newest = snapshots.iter().find(|snapshot| snapshot.id == outcome.snapshot_id);
        // Use a separate target, because the restore of a damaged file leaves a partial file behind.
        let target = format!("/after/{}", outcome.snapshot_id);
        match restore(me, client, newest.context("the newest snapshot is not listed")?, &target).await {
            Err(error) if error.may_retry() => me.pause().await,
            done => return done.context("restore"),
        }
    }
}

/// Verifies all snapshots, which reports damage to the orchestrators. Returns the damage.
pub async fn find_damage(client: &mut Client) -> anyhow::Result<Vec<ReportedDamage>> {
    let snapshots = client.snapshots().await?;
    let means = ResourceLimits::default();
    let progress = Arc::new(RunProgress::default());
    Ok(client.verify(&snapshots, ReadData::All, means, progress, CancellationToken::new()).await?.damages)
}
