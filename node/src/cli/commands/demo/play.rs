//! The demo's steps, in order.

use std::{
    path::{Path, PathBuf},
    pin::pin,
    sync::Arc,
    time::Duration,
};

use actors_client::{BackupRequest, Client, ResourceLimits, RestoreRequest, SnapshotReader as _};
use actors_net::KeepAlivePace;
use env::{
    Env,
    files::{Kind, Name},
    run_blocking,
};
use node_host::passphrase::Passphrase;
use node_s3::client::{ProbeResult, ProbeVerdict};
use node_session::{
    create::{new_cluster::NewCluster, tokens::TokenSettings},
    error::CliError,
    session::{OperatorSession, client_env},
    storage::NewStorage,
    terminal::{
        output::{CommandOutput, print_line},
        progress::{ProgressLabel, run_with_progress},
    },
};
use protocol::{
    crypto::aead::Cipher,
    failure::Code,
    record::{Codec, Trust},
    token::Token,
};
use repo::{BackupOutcome, CancellationToken, ReadData, RestoreOptions, RunProgress};

use super::{
    DemoArgs,
    compare::{ComparedPaths, compare},
    loss::{KillTrigger, KilledOrchestrator, WatchedStorages, kill_when_triggered},
    prune::prune_first_snapshot,
    report::{DemoBackup, DemoResults},
    sample,
    stage::DemoCluster,
};

/// The domain of the demo's clients.
pub const DOMAIN: &str = "demo";
/// The number of steps without the prune.
const STEPS: u32 = 8;
/// Slightly more than the age at which a backup considers a modified file stable.
const SETTLE_TIME: Duration = Duration::from_millis(2200);
/// Long enough for the longest demo.
pub const TOKEN_LIFETIME: Duration = Duration::from_secs(3600);

/// Runs all steps.
pub async fn run_steps(
    args: &DemoArgs,
    output: CommandOutput,
    stage: &mut DemoCluster,
) -> Result<DemoResults, CliError> {
    let is_trial = stage.external_storage().is_some();
    let steps = STEPS + u32::from(is_trial);
    let mut number = 0;
    let mut step = |text: &str| {
        number += 1;
        if !output.is_json() {
            print_line(&format!("[{number}/{steps}] {text}"));
        }
    };
    let user_source = args.dir.as_deref().map(|dir| source_directory(dir, stage)).transpose()?;

    // First, so that its files have settled when they are backed up: one that was
    // changed less than two seconds before is read again by the next backup.
    let real_env = client_env(&stage.path("client")).await?;
    let player = DemoRunner { env: real_env.env().clone(), output };
    let sample_dir = sample::location(&stage.path(""), user_source.is_none());
    step(if user_source.is_none() { "creating a sample tree" } else { "creating a few extra files to change later" });
    player.create_sample(&sample_dir, user_source.is_none()).await?;
    let settled_at = player.env.clock.monotonic() + SETTLE_TIME;

    step(&match stage.external_storage() {
        None => "starting three orchestrators and a storage as separate processes".into(),
        Some(storage) => {
            format!("starting three orchestrators as separate processes; the storage is {}", storage.endpoint)
        }
    });
    let new_token = TokenSettings { domain: DOMAIN, uses: 1, lifetime: TOKEN_LIFETIME, tags: &[], name: "demo" };
    let token = set_up_cluster(stage, output, async |session| Ok(new_token.create(session).await?.0)).await?;
    let sources: Vec<PathBuf> = user_source.iter().cloned().chain([sample_dir.clone()]).collect();

    step("enrolling a client with a single-use token");
    actors_client::enroll(&player.env, &token, "demo-client").await?;
    player.env.clock.sleep(settled_at.saturating_sub(player.env.clock.monotonic())).await;

    step("backing up, and killing the client's orchestrator halfway");
    let (client, first, loss) = player.first_backup(&sources, stage).await?;
    let mut client = client;
    let failover = loss.as_ref().and_then(|loss| client.link().report().last_failover_at?.checked_sub(loss.killed_at));
    let last_orchestrator = client.link().report().connected.map(|orchestrator| orchestrator.name);

    step("changing a few files, and backing up again");
    let files = player.env.files.clone();
    let changed = sample_dir.clone();
    run_blocking(&*player.env.blocking, move || sample::change_tree(&*files, &changed))
        .await
        .map_err(|error| CliError::file("change", &sample_dir, &error))?;
    let began = player.env.clock.now();
    let second = player.backup(&mut client, &sources, "after a change").await?;

    let mut pruned = None;
    if is_trial {
        step("forgetting the first backup, and pruning");
        pruned = Some(Box::pin(prune_first_snapshot(&stage.path("home"), client.enrollment().client, output)).await?);
    }

    step("restoring everything, and comparing every byte and attribute");
    let target = stage.path("restored");
    let (restored, restore_took) = player.restore(&mut client, &target).await?;
    let pairs = sources
        .iter()
        .map(|source| ComparedPaths { source: source.clone(), restored: restored_path(&target, source) })
        .collect();
    let files = player.env.files.clone();
    let problems = second.problems.clone();
    let comparison = run_blocking(&*player.env.blocking, move || compare(&*files, pairs, &problems, began)).await;

    step("verifying all stored data");
    let verified = player.verify(&mut client).await?;
    let bytes_via_orchestrators = client.link().report().bytes_sent;
    client.close().await?;
    real_env.close().await;

    step("trying to enroll a second client with the spent token");
    let token_refusal = try_spent_token(stage, &token).await?;

    let source = match &user_source {
        Some(dir) => format!("{}, plus a few files that the demo created", dir.display()),
        None => "A sample tree".into(),
    };
    Ok(DemoResults {
        source,
        first_backup: first,
        second_backup: second,
        killed: loss,
        failover,
        last_orchestrator,
        restored,
        restore_took,
        comparison,
        token_refusal,
        verified,
        bytes_via_orchestrators,
        storage_findings: stage.storage_findings().to_vec(),
        pruned,
    })
}

/// The directory that the person named, without links in its path.
fn source_directory(dir: &Path, stage: &DemoCluster) -> Result<PathBuf, CliError> {
    let source = std::fs::canonicalize(dir).map_err(|error| CliError::file("back up", dir, &error))?;
    let work = stage.path("");
    if work.starts_with(&source) || source.starts_with(&work) {
        return Err(CliError::usage(format!(
            "{} overlaps the demo's working directory {}",
            source.display(),
            work.display()
        ))
        .hint("The demo would back up its own storage. Choose another directory with --work-dir."));
    }
    Ok(source)
}

/// The path of `source` after a whole snapshot is restored to `target`.
fn restored_path(target: &Path, source: &Path) -> PathBuf {
    target.join(source.strip_prefix("/").unwrap_or(source))
}

/// Creates the cluster with its storage and its domain, and then runs `then` as its operator.
pub async fn set_up_cluster<T>(
    stage: &mut DemoCluster,
    output: CommandOutput,
    then: impl AsyncFnOnce(&OperatorSession) -> Result<T, CliError>,
) -> Result<T, CliError> {
    let candidates = stage.start_orchestrators().await?;
    let access = stage.start_storage().await?;
    let home = stage.path("home");
    // The root key of the demo's cluster protects nothing for longer than the demo.
    let passphrase = Passphrase::new("demo");
    let new_cluster = NewCluster { name: "demo", candidates: &candidates, admin_name: "demo", passphrase: &passphrase };
    new_cluster.create(&home).await?;
    let session = OperatorSession::open(&home).await?;
    let result = async {
        let added = NewStorage::new(access.storage, access.credential).add(&session).await?;
        stage.mark_stored(added.findings);
        for finding in stage.storage_findings().iter().filter(|finding| finding.verdict > ProbeVerdict::Good) {
            let ProbeResult { check, verdict, observation, consequence } = finding;
            output.note(&format!("  {check} ({verdict}): {observation} {consequence}"));
        }
        session.create_domain(DOMAIN, "demo", Trust::Trusting, Cipher::Aes256Gcm, Codec::default()).await?;
        then(&session).await
    }
    .await;
    session.close(result).await
}

/// Tries to enroll a second client with the token. Returns the error message if that is refused.
async fn try_spent_token(stage: &DemoCluster, token: &Token) -> Result<Option<String>, CliError> {
    let real = client_env(&stage.path("second-client")).await?;
    let joined = actors_client::enroll(real.env(), token, "second-client").await;
    real.close().await;
    match joined {
        Ok(_) => Ok(None),
        Err(failure) if matches!(failure.code, Code::Denied | Code::Invalid) => Ok(Some(failure.message)),
        Err(failure) => Err(failure.into()),
    }
}

struct DemoRunner {
    env: Env,
    output: CommandOutput,
}

impl DemoRunner {
    async fn create_sample(&self, root: &Path, is_only_source: bool) -> Result<(), CliError> {
        let files = self.env.files.clone();
        let directory = root.to_path_buf();
        let size = if is_only_source { sample::FULL_SIZE } else { sample::SMALL_SIZE };
        let created = run_blocking(&*self.env.blocking, move || sample::create_tree(&*files, &directory, size)).await;
        created.map_err(|error| CliError::file("create", root, &error))
    }

    /// Makes the first backup, and kills the client's orchestrator during it. The loss is `None` if none was killed.
    async fn first_backup(
        &self,
        sources: &[PathBuf],
        stage: &mut DemoCluster,
    ) -> Result<(Client, DemoBackup, Option<KilledOrchestrator>), CliError> {
        let files = self.env.files.clone();
        let counted = sources.to_vec();
        let bytes =
            run_blocking(&*self.env.blocking, move || counted.iter().map(|source| bytes_below(&*files, source)).sum())
                .await;
        let progress = Arc::new(RunProgress::default());
        let (trigger, kill_request) = KillTrigger::new(bytes);
        let mut env = self.env.clone();
        env.storages = Arc::new(WatchedStorages { inner: env.storages, trigger: trigger.clone() });
        let mut client = Client::open(&env, KeepAlivePace::Busy)?;
        let link = client.link().clone();
        let started = env.clock.monotonic();
        let shown = ProgressLabel { verb: "backing up", transfer_verb: "uploaded", bytes_total: None };
        let mut loss = None;
        let outcome = {
            let running =
                client.back_up_named(backup_request(sources, "first"), progress.clone(), CancellationToken::new());
            let mut backup =
                pin!(run_with_progress(self.output, env.clock.clone(), shown, &progress, Box::pin(running)));
            let mut losing = pin!(kill_when_triggered(kill_request, &trigger, &link, stage, &*env.clock));
            loop {
                tokio::select! {
                    done = &mut backup => break done?,
                    lost = &mut losing, if loss.is_none() => loss = Some(lost?),
                }
            }
        };
        let took = env.clock.monotonic() - started;
        let BackupOutcome { stats, problems, .. } = outcome;
        Ok((client, DemoBackup { stats, problems, took }, loss.flatten()))
    }

    async fn backup(
        &self,
        client: &mut Client,
        sources: &[PathBuf],
        description: &str,
    ) -> Result<DemoBackup, CliError> {
        let clock = self.env.clock.clone();
        let progress = Arc::new(RunProgress::default());
        let started = clock.monotonic();
        let shown = ProgressLabel { verb: "backing up", transfer_verb: "uploaded", bytes_total: None };
        let backup =
            client.back_up_named(backup_request(sources, description), progress.clone(), CancellationToken::new());
        let BackupOutcome { stats, problems, .. } =
            run_with_progress(self.output, clock.clone(), shown, &progress, Box::pin(backup)).await?;
        Ok(DemoBackup { stats, problems, took: clock.monotonic() - started })
    }

    async fn restore(&self, client: &mut Client, target: &Path) -> Result<(repo::RestoreOutcome, Duration), CliError> {
        let snapshots = client.snapshots().await?;
        let snapshot = snapshots
            .last()
            .cloned()
            .ok_or_else(|| CliError::internal("the new snapshots are missing from the list"))?;
        let clock = self.env.clock.clone();
        let progress = Arc::new(RunProgress::default());
        let request = RestoreRequest {
            snapshot,
            path: None,
            target: target.into(),
            options: RestoreOptions::default(),
            limits: ResourceLimits::default(),
        };
        let started = clock.monotonic();
        let shown = ProgressLabel { verb: "restoring", transfer_verb: "fetched", bytes_total: None };
        let restore = client.restore(request, progress.clone(), CancellationToken::new());
        let restored = run_with_progress(self.output, clock.clone(), shown, &progress, Box::pin(restore)).await?;
        Ok((restored, clock.monotonic() - started))
    }

    async fn verify(&self, client: &mut Client) -> Result<repo::VerifyReport, CliError> {
        let snapshots = client.snapshots().await?;
        let clock = self.env.clock.clone();
        let progress = Arc::new(RunProgress::default());
        let shown = ProgressLabel { verb: "verifying", transfer_verb: "fetched", bytes_total: None };
        let verification = client.verify(
            &snapshots,
            ReadData::All,
            ResourceLimits::default(),
            progress.clone(),
            CancellationToken::new(),
        );
        Ok(run_with_progress(self.output, clock, shown, &progress, Box::pin(verification)).await?)
    }
}

fn backup_request(sources: &[PathBuf], description: &str) -> BackupRequest {
    BackupRequest {
        job: Default::default(),
        sources: sources.to_vec(),
        rules: repo::BackupRules::default(),
        stream: None,
        host: "demo-client".into(),
        description: description.into(),
        tags: Vec::new(),
        limits: ResourceLimits::default(),
        retry_policy: actors_client::RetryPolicy::default(),
        overrides: Default::default(),
    }
}

/// The total size of the files below a path. Errors are ignored, since this only estimates the backup's midpoint.
fn bytes_below(files: &dyn env::Files, root: &Path) -> u64 {
    let Ok((directory, name)) = files.open_parent(root) else { return 0 };
    let mut stack = vec![(directory, name.as_os().to_owned())];
    let mut bytes = 0;
    while let Some((directory, name)) = stack.pop() {
        let Ok(name) = Name::new(&name) else { continue };
        match directory.stat(name) {
            Ok(metadata) if metadata.kind == Kind::Directory => {
                let Ok(below) = directory.directory(name) else { continue };
                let names = below.names().unwrap_or_default();
                stack.extend(names.iter().map(|name| (below.clone(), name.to_owned())));
            }
            Ok(metadata) if metadata.kind == Kind::File => bytes += metadata.len,
            _ => {}
        }
    }
    bytes
}
