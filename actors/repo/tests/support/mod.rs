//! The in-memory test environment: files, a store, a cache and stopped clocks.
#![allow(dead_code, clippy::unwrap_used, reason = "each test binary uses a part of it")]

pub mod data;
pub mod files;
pub mod reading;
pub mod tap;
pub mod windows;

use std::{
    collections::BTreeMap,
    ops::Range,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
};

use bytes::Bytes;
use env::{Cache, files::SourceFile};
use protocol::{
    crypto::{aead::Cipher, sign::Signer},
    format::{
        keys::{Generation, IndexKeys},
        kit::{Kit, OwnSecret},
    },
    ids::{ClientId, DomainId, LeaseId, PublicKey, RepositoryId, SeriesId, Sha256},
    names::{ObjectKey, ObjectPrefix},
    record::{Chunker, Codec, Domain, Trust},
    replicated::{Lease, ParentSnapshot, View},
    time::UnixMillis,
};
use repo::{
    AuthorKeys, BackupCheckpoint, BackupOutcome, BackupRules, BackupRun, CancellationToken, IndexSegments,
    NoPackJournal, OverwritePolicy, ReadData, RepoContext, RepoError, RepoErrorKind, RepoKeys, RepoObjects,
    RestoreOptions, RestoreOutcome, RestoreRun, RunProgress, VerifyReport, VerifyRun,
};
use testkit::{CountingRng, FakeClock, Inline};

use self::{files::MemoryFiles, tap::Tap};

/// A cache that keeps everything, and counts.
#[derive(Default)]
pub struct MemoryCache {
    pub pages: Mutex<BTreeMap<[u8; 32], Bytes>>,
    /// The keys that were asked for.
    pub asked: Mutex<std::collections::BTreeSet<[u8; 32]>>,
    /// The number of lookups.
    pub gets: AtomicUsize,
}

#[env::boxed]
impl Cache for MemoryCache {
    async fn get(&self, key: &[u8; 32]) -> Option<Bytes> {
        self.asked.lock().unwrap().insert(*key);
        self.gets.fetch_add(1, Ordering::SeqCst);
        self.pages.lock().unwrap().get(key).cloned()
    }
    fn insert(&self, key: [u8; 32], page: Bytes) {
        self.pages.lock().unwrap().insert(key, page);
    }
}

/// A store that checks what it is given, as a real one does.
#[derive(Default)]
pub struct MemoryObjects {
    pub objects: Mutex<BTreeMap<String, Bytes>>,
    pub puts: AtomicUsize,
    pub gets: AtomicUsize,
    /// Fails every PUT from this one on.
    pub fail_put_from: Mutex<Option<(usize, RepoError)>>,
    /// Fails every GET.
    pub fail_gets: Mutex<Option<RepoError>>,
    /// Fails every GET of this path that goes over this byte, as a disk with a bad sector does.
    pub bad_sector: Mutex<Option<(String, u64)>>,
    /// The number of GETs that hit the bad sector.
    pub refused: AtomicUsize,
    /// Fails every GET of this path.
    pub unreadable: Mutex<Option<String>>,
    /// Never answers a PUT.
    pub hang_puts: AtomicBool,
    /// Accepts a second PUT of an object, as a real store does. Its name guarantees that the bytes are the same.
    pub accept_repeats: AtomicBool,
}

#[env::boxed]
impl RepoObjects for MemoryObjects {
    async fn put(&self, key: ObjectKey, body: Bytes) -> Result<(), RepoError> {
        let number = self.puts.fetch_add(1, Ordering::SeqCst);
        if self.hang_puts.load(Ordering::SeqCst) {
            std::future::pending::<()>().await;
        }
        if let Some((from, error)) = &*self.fail_put_from.lock().unwrap()
            && number >= *from
        {
            return Err(error.clone());
        }
        assert_eq!(Sha256::of(&body), key.name.hash, "{key} does not name its bytes");
        assert!(!body.is_empty());
        let before = self.objects.lock().unwrap().insert(key.to_string(), body);
        assert!(before.is_none() || self.accept_repeats.load(Ordering::SeqCst), "{key} was written twice");
        Ok(())
    }

    async fn get(&self, key: &ObjectKey, range: Option<Range<u64>>) -> Result<Bytes, RepoError> {
        self.gets.fetch_add(1, Ordering::SeqCst);
        if let Some(error) = &*self.fail_gets.lock().unwrap() {
            return Err(error.clone());
        }
        if self.unreadable.lock().unwrap().as_ref() == Some(&key.to_string()) {
            return Err(RepoError::corrupt("the storage gives others, and not this one"));
        }
        let objects = self.objects.lock().unwrap();
        let body = objects
            .get(&key.to_string())
            .ok_or_else(|| RepoError::new(RepoErrorKind::NotFound, format!("{key} is not there")))?;
        let range = range.unwrap_or(0..body.len() as u64);
        if let Some((path, at)) = &*self.bad_sector.lock().unwrap()
            && *path == key.to_string()
            && range.contains(at)
        {
            self.refused.fetch_add(1, Ordering::SeqCst);
            return Err(RepoError::corrupt("the storage gives others, and not this one"));
        }
        let end = (range.end as usize).min(body.len());
        Ok(body.slice((range.start as usize).min(end)..end))
    }
}

/// A store whose disk is swapped just before a segment or commit is uploaded.
pub struct Exchanged(pub Arc<MemoryObjects>, pub fn(&ObjectPrefix) -> bool, pub fn(&str) -> bool);

#[env::boxed]
impl RepoObjects for Exchanged {
    async fn put(&self, key: ObjectKey, body: Bytes) -> Result<(), RepoError> {
        if let (true, Ok(mut objects)) = (self.1(&key.prefix), self.0.objects.lock()) {
            // Keep the objects that the other disk also has.
            objects.retain(|path, _| self.2(path));
        }
        self.0.put(key, body).await
    }
    async fn get(&self, key: &ObjectKey, range: Option<Range<u64>>) -> Result<Bytes, RepoError> {
        self.0.get(key, range).await
    }
}

impl MemoryObjects {
    /// Paths of all objects that contain `part`.
    pub fn paths(&self, part: &str) -> Vec<String> {
        self.objects.lock().unwrap().keys().filter(|path| path.contains(part)).cloned().collect()
    }
    /// Changes an object's bytes.
    pub fn damage(&self, path: &str, change: impl FnOnce(&mut Vec<u8>)) {
        let mut objects = self.objects.lock().unwrap();
        let mut bytes = objects[path].to_vec();
        change(&mut bytes);
        objects.insert(path.into(), bytes.into());
    }
    pub fn whole(&self, path: &str) -> Bytes {
        self.objects.lock().unwrap()[path].clone()
    }
    pub fn remove(&self, path: &str) {
        self.objects.lock().unwrap().remove(path).unwrap();
    }
    pub fn bytes(&self, part: &str) -> usize {
        self.objects.lock().unwrap().iter().filter(|(path, _)| path.contains(part)).map(|(_, body)| body.len()).sum()
    }
}

/// A client with its repository.
pub struct World {
    pub files: Arc<MemoryFiles>,
    pub objects: Arc<MemoryObjects>,
    pub cache: Arc<MemoryCache>,
    pub clock: Arc<FakeClock>,
    pub context: RepoContext,
    pub history: Vec<BackupOutcome>,
}

pub const START_MS: u64 = 1_800_000_000_000;

/// The only generation of the test domain.
pub fn generation() -> Generation {
    Generation { number: 0, cipher: Cipher::Aes256Gcm, secret: [5; 32] }
}

pub fn domain(chunker: Chunker) -> Domain {
    Domain {
        id: DomainId([2; 16]),
        name: "home".into(),
        repository: RepositoryId([1; 16]),
        trust: Trust::Trusting,
        chunker,
        codec: Codec::Zstd(1),
        generation: 0,
        escrow: None,
        is_removed: false,
        more: Default::default(),
        index: Default::default(),
    }
}

/// The recovery kit of all clients.
pub const KIT: Kit = Kit([9; 32]);

/// The keys of the only client.
pub fn keys(domain: Domain) -> RepoKeys {
    let client = ClientId::of_key(&PublicKey([3; 32]));
    RepoKeys::new(domain, author(client, 4, 7), &[generation()], IndexKeys::new([6; 32])).unwrap()
}

/// An author with keys derived from these seeds, and the recovery kit `KIT`.
pub fn author(client: ClientId, signer: u8, secret: u8) -> AuthorKeys {
    let signer = Signer::from_seed(&[signer; 32]);
    let key_certificate = KIT.issue_first_certificate(PublicKey([8; 32]), client, signer.public());
    AuthorKeys {
        signer,
        own_secrets: vec![OwnSecret { number: 1, secret: [secret; 32] }],
        key_certificate,
        ring_key: KIT.first_ring_key(),
    }
}

impl World {
    pub fn new() -> Self {
        Self::with_chunker(Chunker { min: 4 << 10, average: 16 << 10, max: 64 << 10 })
    }

    pub fn with_chunker(chunker: Chunker) -> Self {
        let files = Arc::new(MemoryFiles::new());
        let objects = Arc::new(MemoryObjects::default());
        let cache = Arc::new(MemoryCache::default());
        let clock = Arc::new(FakeClock::at(START_MS));
        let context = RepoContext {
            clock: clock.clone(),
            rng: Arc::new(CountingRng::default()),
            files: files.clone(),
            cache: cache.clone(),
            blocking: Arc::new(Inline(2)),
            host: testkit::env(Arc::default()).host,
            objects: objects.clone(),
            keys: Arc::new(keys(domain(chunker))),
            damaged_objects: Arc::default(),
            relay: None,
            work_meter: Arc::default(),
        };
        Self { files, objects, cache, clock, context, history: Vec::new() }
    }

    /// The next lease: builds on everything that was committed.
    pub fn lease(&self) -> Lease {
        let number = self.history.len() as u64 + 1;
        Lease {
            id: LeaseId { incarnation: 1, index: number },
            repository: RepositoryId([1; 16]),
            domain: DomainId([2; 16]),
            granted: UnixMillis(START_MS),
            expires: UnixMillis(START_MS + 1),
            view: View {
                epoch: 0,
                index: number,
                own: self.segments().own,
                shared: Vec::new(),
                left: Vec::new(),
                suspects: Vec::new(),
                more: Default::default(),
            },
            parent: self.history.last().map(parent),
            parent_complete: match self.history.last() {
                Some(last) if !last.commit_facts.complete => {
                    self.history.iter().rev().find(|outcome| outcome.commit_facts.complete).map(parent)
                }
                _ => None,
            },
            series: SeriesId([5; 16]),
            previous: self.history.last().map(|last| last.snapshot_id),
            sequence: number,
        }
    }

    pub fn segments(&self) -> IndexSegments {
        let own = self.history.iter().flat_map(|outcome| outcome.commit_facts.segments.iter().copied()).collect();
        IndexSegments { own, ..IndexSegments::default() }
    }

    pub fn job(&self, sources: &[&str]) -> BackupRun {
        BackupRun {
            sources: sources.iter().map(Into::into).collect(),
            rules: BackupRules::default(),
            stream: None,
            lease: self.lease(),
            host: "nest".into(),
            description: "a test".into(),
            tags: vec!["t".into()],
            program: "test".into(),
            started_at: UnixMillis(START_MS),
            memory_bytes: 128 << 20,
            parallel_uploads: Some(3),
            uncommitted_packs: Vec::new(),
            journal: Arc::new(NoPackJournal),
            end_part: CancellationToken::new(),
            part_bytes_max: u64::MAX,
            cancel: CancellationToken::new(),
        }
    }

    pub async fn try_backup(&self, job: BackupRun) -> Result<BackupOutcome, RepoError> {
        self.go_on(job, &mut None).await
    }

    /// Backs up from where an earlier part has come.
    pub async fn go_on(
        &self,
        job: BackupRun,
        checkpoint: &mut Option<BackupCheckpoint>,
    ) -> Result<BackupOutcome, RepoError> {
        repo::backup(self.context.clone(), job, checkpoint, Arc::new(RunProgress::default())).await
    }

    /// A stream of these bytes that ends well or breaks.
    pub fn tap(&self, bytes: Vec<u8>, breaks: bool) -> Box<dyn SourceFile> {
        let like = self.files.metadata("/".as_ref()).unwrap();
        Box::new(Tap { bytes, at: 0, breaks, like })
    }

    /// Backs up, records the snapshot as committed, and advances the clock by a minute.
    pub async fn backup(&mut self, sources: &[&str]) -> BackupOutcome {
        let outcome = self.try_backup(self.job(sources)).await.unwrap();
        self.history.push(outcome.clone());
        self.clock.wall_ms.fetch_add(60_000, Ordering::SeqCst);
        outcome
    }

    pub fn restore_job(&self, path: Option<&str>, target: &str) -> RestoreRun {
        RestoreRun {
            snapshot: self.history.last().unwrap().commit_facts.object,
            segments: self.segments(),
            path: path.map(Into::into),
            target: target.into(),
            options: RestoreOptions::default(),
            memory_bytes: 96 << 20,
            downloads: Some(4),
            cancel: CancellationToken::new(),
        }
    }

    /// Restores over what is there.
    pub async fn restore_over(&self, path: Option<&str>, target: &str, overwrite: OverwritePolicy) -> RestoreOutcome {
        let mut job = self.restore_job(path, target);
        job.options.overwrite = overwrite;
        repo::restore(self.context.clone(), job, Arc::new(RunProgress::default())).await.unwrap()
    }

    pub async fn restore(&self, path: Option<&str>, target: &str) -> Result<RestoreOutcome, RepoError> {
        repo::restore(self.context.clone(), self.restore_job(path, target), Arc::new(RunProgress::default())).await
    }

    pub async fn verify_metadata(&self) -> VerifyReport {
        self.verify_with_suspects(ReadData::Nothing).await.0
    }

    pub async fn verify_all_data(&self) -> VerifyReport {
        self.verify_with_suspects(ReadData::All).await.0
    }

    /// Verifies all snapshots, and also returns the objects that became suspect.
    pub async fn verify_with_suspects(&self, read: ReadData) -> (VerifyReport, Vec<String>) {
        let job = VerifyRun {
            snapshots: self.history.iter().map(|outcome| outcome.commit_facts.object).collect(),
            segments: self.segments(),
            read_data: read,
            memory_bytes: 96 << 20,
            downloads: Some(4),
            cancel: CancellationToken::new(),
        };
        let context = RepoContext { damaged_objects: Arc::default(), ..self.context.clone() };
        let found = context.damaged_objects.clone();
        let report = repo::verify(context, job, Arc::new(RunProgress::default())).await.unwrap();
        (report, found.keys().iter().map(ToString::to_string).collect())
    }
}

fn parent(outcome: &BackupOutcome) -> ParentSnapshot {
    ParentSnapshot { id: outcome.snapshot_id, object: outcome.commit_facts.object, epoch: 0 }
}

/// Bytes that do not compress, the same for the same seed.
pub fn noise(seed: u64, len: usize) -> Vec<u8> {
    let mut bytes = vec![0; len];
    blake3::Hasher::new().update(&seed.to_le_bytes()).finalize_xof().fill(&mut bytes);
    bytes
}
