//! A repository in memory, with random keys, on which a check runs real backups and restores. Its calls block.

use std::{
    collections::BTreeMap,
    fs,
    ops::Range,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use env::{Env, Files, Rng};
use protocol::{
    crypto::{aead::Cipher, sign::Signer},
    format::{
        keys::{Generation, IndexKeys},
        kit::{Kit, OwnSecret},
        manifest::BackupStats,
    },
    ids::{ClientId, DomainId, LeaseId, RepositoryId},
    limits,
    names::{ObjectKey, ObjectName},
    path::from_host,
    record::{Chunker, Codec, Domain, Trust},
    replicated::{Lease, ParentSnapshot, View},
    time::UnixMillis,
};
use repo::{
    AuthorKeys, BackupOutcome, BackupRules, BackupRun, CancellationToken, FileProblems, IndexSegments, NoPackJournal,
    OverwritePolicy, RepoContext, RepoError, RepoErrorKind, RepoKeys, RepoObjects, RestoreOptions, RestoreRun,
};
use tokio::{runtime::Handle, sync::Mutex};

use super::{CheckError, CheckResult};

/// The directories and snapshots of one check.
pub(super) struct ScratchRepository {
    pub env: Env,
    /// The directory that is backed up. It starts empty.
    pub source: PathBuf,
    /// The directory to restore into. It does not exist at first.
    pub target: PathBuf,
    context: RepoContext,
    backups: Vec<BackupOutcome>,
}

impl ScratchRepository {
    pub fn new(env: &Env, directory: &Path) -> CheckResult<Self> {
        let source = directory.join("source");
        let target = directory.join("target");
        node_host::private_dir(directory)?;
        fs::create_dir(&source)?;
        let context = RepoContext::new(env, Arc::new(MemoryObjects::default()), Arc::new(random_keys(&*env.rng)?));
        Ok(Self { env: env.clone(), source, target, context, backups: Vec::new() })
    }

    pub fn sleep(&self, duration: Duration) {
        Handle::current().block_on(self.env.clock.sleep(duration));
    }

    /// Backs up the live source.
    pub fn back_up(&mut self) -> CheckResult<BackupStats> {
        self.back_up_from(self.env.files.clone())
    }

    /// Backs up the source as `files` shows it. A problem with any file is a failure.
    pub fn back_up_from(&mut self, files: Arc<dyn Files>) -> CheckResult<BackupStats> {
        let sources = vec![from_host(&self.source)];
        let keys = &self.context.keys;
        let number = self.backups.len() as u64 + 1;
        let last = self.backups.last();
        let now = self.env.clock.now();
        let lease = Lease {
            id: LeaseId { incarnation: 1, index: number },
            repository: keys.domain().repository,
            domain: keys.domain().id,
            granted: now,
            expires: UnixMillis(u64::MAX),
            view: View { index: number, own: self.segments(), ..View::default() },
            parent: last.map(|last| ParentSnapshot {
                id: last.snapshot_id,
                object: last.commit_facts.object,
                epoch: 0,
            }),
            parent_complete: None,
            series: keys.series_id(&sources),
            previous: last.map(|last| last.snapshot_id),
            sequence: number,
        };
        let job = BackupRun {
            sources,
            rules: BackupRules::default(),
            stream: None,
            lease,
            host: self.env.host.name(),
            description: String::new(),
            tags: Vec::new(),
            program: "nuthatch self-test".into(),
            started_at: now,
            memory_bytes: limits::MEMORY_BYTES_MIN,
            parallel_uploads: Some(1),
            uncommitted_packs: Vec::new(),
            journal: Arc::new(NoPackJournal),
            end_part: CancellationToken::new(),
            part_bytes_max: u64::MAX,
            cancel: CancellationToken::new(),
        };
        let context = RepoContext { files, ..self.context.clone() };
        let outcome = Handle::current().block_on(repo::backup(context, job, &mut None, Arc::default()))?;
        refuse_problems("back up", &outcome.problems)?;
        self.backups.push(outcome.clone());
        Ok(outcome.stats)
    }

    /// Restores the last backup over the target. A problem with any file is a failure.
    pub fn restore(&self) -> CheckResult {
        let restoring = repo::restore(self.context.clone(), self.restore_job()?, Arc::default());
        refuse_problems("restore", &Handle::current().block_on(restoring)?.problems)
    }

    /// Restores as `restore --delete` does.
    pub fn restore_and_delete(&self) -> CheckResult {
        let runtime = Handle::current();
        let context = &self.context;
        let job = self.restore_job()?;
        let plan = runtime.block_on(repo::plan_deletion(context.clone(), job.clone(), Default::default()))?;
        let restored = runtime.block_on(repo::restore(context.clone(), job, Arc::default()))?;
        refuse_problems("restore", &restored.problems)?;
        let deleted = runtime.block_on(plan.execute(context, &restored, CancellationToken::new()))?;
        refuse_problems("delete", &deleted.unwrap_or_default().problems)
    }

    fn restore_job(&self) -> CheckResult<RestoreRun> {
        let last = self.backups.last().ok_or_else(|| RepoError::internal("there is no backup to restore"))?;
        Ok(RestoreRun {
            snapshot: last.commit_facts.object,
            segments: IndexSegments { own: self.segments(), ..IndexSegments::default() },
            path: Some(from_host(&self.source)),
            target: from_host(&self.target),
            options: RestoreOptions { overwrite: OverwritePolicy::Always, ..RestoreOptions::default() },
            memory_bytes: limits::MEMORY_BYTES_MIN,
            downloads: Some(1),
            cancel: CancellationToken::new(),
        })
    }

    fn segments(&self) -> Vec<ObjectName> {
        self.backups.iter().flat_map(|backup| backup.commit_facts.segments.iter().copied()).collect()
    }
}

fn refuse_problems(verb: &str, problems: &FileProblems) -> CheckResult {
    let Some(problem) = problems.listed.first() else { return Ok(()) };
    let name = problem.path.rsplit('/').next().unwrap_or_default();
    Err(CheckError::Failed(format!("cannot {verb} {name:?}: {}", problem.reason)))
}

fn random_keys(rng: &dyn Rng) -> Result<RepoKeys, RepoError> {
    let domain = Domain {
        id: DomainId(rng.array()),
        name: "self-test".into(),
        repository: RepositoryId(rng.array()),
        trust: Trust::Trusting,
        chunker: Chunker::default(),
        codec: Codec::Zstd(1),
        generation: 0,
        escrow: None,
        is_removed: false,
        more: Default::default(),
        index: Default::default(),
    };
    let kit = Kit(rng.array());
    let signer = Signer::from_seed(&rng.array());
    let key_certificate =
        kit.issue_first_certificate(signer.public(), ClientId::of_key(&signer.public()), signer.public());
    let own = vec![OwnSecret { number: 1, secret: rng.array() }];
    let author = AuthorKeys { signer, own_secrets: own, key_certificate, ring_key: kit.first_ring_key() };
    let generation = Generation { number: 0, cipher: Cipher::Aes256Gcm, secret: rng.array() };
    RepoKeys::new(domain, author, &[generation], IndexKeys::new(rng.array()))
}

#[derive(Default)]
struct MemoryObjects(Mutex<BTreeMap<String, Bytes>>);

#[env::boxed]
impl RepoObjects for MemoryObjects {
    async fn put(&self, key: ObjectKey, body: Bytes) -> Result<(), RepoError> {
        self.0.lock().await.insert(key.to_string(), body);
        Ok(())
    }

    async fn get(&self, key: &ObjectKey, range: Option<Range<u64>>) -> Result<Bytes, RepoError> {
        let body = self.0.lock().await.get(&key.to_string()).cloned();
        let body = body.ok_or_else(|| RepoError::new(RepoErrorKind::NotFound, format!("{key} does not exist")))?;
        let Some(Range { start, end }) = range else { return Ok(body) };
        let end = end.min(body.len() as u64);
        Ok(body.slice(start.min(end) as usize..end as usize))
    }
}
