//! The writer actor: puts encrypted batches in order, has them assembled and uploaded, and commits.
//!
//! Invariant: the commit object is written last, after every pack and segment that it needs was uploaded and rechecked.
//! Packs that cannot be uploaded because the lease has ended are returned for the next lease.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use env::Files;
use protocol::{
    codec::{blob::Blob, extensions::Extensions},
    format::{
        commit::{CommitBody, CommitObject},
        kit::WrappedRing,
        manifest::{Manifest, Owner},
    },
    ids::SnapshotId,
    limits,
    names::ObjectName,
    path::{OsString, Path},
};
use ractor::{Actor, ActorProcessingErr, ActorRef, SupervisionEvent};

use crate::{
    backup::{
        BackupJob, Outcome, Stream,
        adopt_packs::Recovered,
        assembly::{Assembled, Assembly, Owners},
        batch::EncryptedBatch,
        journal::StoredPack,
        newly_excluded::Predecessor,
        pending_objects::{Ready, ReadyKind},
        segments::{self, PackContents},
        supervisor::{Ended, RootMessage},
        uplink::Uplink,
        upload::{self, Stored, StoredKind, Upload, UploadArguments},
        worker_pool::{self, Load, WorkerPool},
    },
    context::Context,
    damage::recheck,
    encrypt::ChunkEncryptor,
    error::{Kind, RepoError},
    index::Index,
    objects::ExpectedObject,
    paths,
    progress::Progress,
    window::{Credit, Window},
};

/// The problem reported when the suspect set is full, so that further losses may be untracked.
const TOO_MANY_SUSPECTS: &str = "the storage has lost more objects than can be tracked, so unchanged files may refer to \
                         missing data. Run `nuthatch verify` to list them. If the objects cannot be recovered, \
                         create a new domain and enroll the clients in it with new data directories. Keep the old \
                         data directories: their keys decrypt everything that can still be restored";

pub enum WriterMessage {
    Encrypted(EncryptedBatch),
    Stored(Stored),
    /// A pack has become two, each of which will be reported.
    Split,
    /// An upload failed because the lease has ended.
    Unstored(Ready, RepoError),
}

pub struct WriterArguments {
    pub context: Context,
    pub job: Arc<BackupJob>,
    pub index: Arc<Index>,
    pub(crate) credit: Arc<Credit>,
    pub assembly: Assembly,
    /// The number of the first batch.
    pub next: u64,
    /// Objects from an earlier lease that still need uploading.
    pub unstored: Vec<Ready>,
    /// The packs adopted from expired leases.
    pub recovered: Recovered,
    /// The newest commit that is built upon.
    pub parent: Option<ObjectName>,
    pub predecessor: Predecessor,
    pub progress: Arc<Progress>,
    pub root: ActorRef<RootMessage>,
}

pub struct Writer;

pub struct WriterState {
    context: Context,
    job: Arc<BackupJob>,
    index: Arc<Index>,
    progress: Arc<Progress>,
    root: ActorRef<RootMessage>,
    uploads: WorkerPool<Ready>,
    /// `None` while in use on a blocking thread, and after it was returned to the supervisor.
    assembly: Option<Assembly>,
    /// Batches that arrived before their predecessors. Memory credit bounds their number.
    out_of_order: BTreeMap<u64, EncryptedBatch>,
    next: u64,
    in_flight: usize,
    /// Packs that are stored and in no segment yet, and how many rows they have.
    rows: Vec<PackContents>,
    rows_count: usize,
    /// Rows of all packs that were made, stored or not.
    rows_total: usize,
    segments: Vec<ExpectedObject>,
    /// The number of segments written for adopted packs.
    adopted_segments: usize,
    parent: Option<ObjectName>,
    predecessor: Predecessor,
    bytes_stored: u64,
    /// Packs that no commit names yet, and how many of them were there at the start.
    packs: Vec<StoredPack>,
    adopted_packs: usize,
    /// Whether the last batch has come.
    has_last_batch: bool,
    assembled: Option<Assembled>,
    /// The error that ended the lease. Objects then collect in `unstored`.
    fenced: Option<RepoError>,
    unstored: Vec<Ready>,
}

impl Actor for Writer {
    type Msg = WriterMessage;
    type State = WriterState;
    type Arguments = WriterArguments;

    async fn pre_start(
        &self,
        myself: ActorRef<WriterMessage>,
        arguments: WriterArguments,
    ) -> Result<WriterState, ActorProcessingErr> {
        let WriterArguments {
            context,
            job,
            index,
            credit,
            assembly,
            next,
            unstored,
            recovered,
            parent,
            predecessor,
            progress,
            root,
        } = arguments;

        let mut uploads = WorkerPool::new();
        let window = Window::new(job.uploads, context.cores(), context.objects.retries());
        progress.watch_backlog(&credit);
        let uplink = Uplink::new(&context, progress.clone(), window, credit);
        for _ in 0..window.max() {
            let load = Load::default();
            let arguments = UploadArguments {
                context: context.clone(),
                lease: job.lease.id,
                journal: job.journal.clone(),
                writer: myself.clone(),
                load: load.clone(),
                uplink: uplink.clone(),
            };
            let (upload, _) = Actor::spawn_linked(None, Upload, arguments, myself.get_cell()).await?;
            uploads.add(upload, load);
        }

        let mut state = WriterState {
            context,
            job,
            index,
            progress,
            root,
            uploads,
            assembly: Some(assembly),
            out_of_order: BTreeMap::new(),
            next,
            in_flight: 0,
            rows: Vec::new(),
            rows_count: 0,
            rows_total: 0,
            adopted_segments: recovered.segments.len(),
            segments: recovered.segments,
            parent,
            predecessor,
            bytes_stored: recovered.bytes_stored,
            adopted_packs: recovered.packs.len(),
            packs: recovered.packs,
            has_last_batch: false,
            assembled: None,
            fenced: None,
            unstored: Vec::new(),
        };
        state.upload_all(unstored)?;
        Ok(state)
    }

    async fn handle(
        &self,
        _: ActorRef<WriterMessage>,
        message: WriterMessage,
        state: &mut WriterState,
    ) -> Result<(), ActorProcessingErr> {
        match message {
            WriterMessage::Encrypted(batch) => {
                state.out_of_order.insert(batch.number, batch);
                while let Some(batch) = state.out_of_order.remove(&state.next) {
                    state.next += 1;
                    state.assemble(batch).await?;
                }
            }
            WriterMessage::Stored(stored) => state.stored(stored)?,
            WriterMessage::Split => state.in_flight += 1,
            WriterMessage::Unstored(ready, error) => {
                state.in_flight -= 1;
                state.unstored.push(ready);
                state.fence(error);
            }
        }

        match state.advance().await {
            Err(error) if error.kind == Kind::Fenced => state.fence(error),
            done => done?,
        }
        state.end_if_fenced()?;
        Ok(())
    }

    async fn handle_supervisor_evt(
        &self,
        _: ActorRef<WriterMessage>,
        event: SupervisionEvent,
        _: &mut WriterState,
    ) -> Result<(), ActorProcessingErr> {
        worker_pool::propagate(event)
    }
}

impl WriterState {
    /// Uploads an index segment or writes the commit, if one of them is due.
    async fn advance(&mut self) -> Result<(), RepoError> {
        if self.fenced.is_some() {
            return Ok(());
        }
        if self.assembled.is_some() && self.in_flight == 0 {
            if self.rows.is_empty() { self.commit().await } else { self.upload_segment().await }
        } else if self.rows_count >= segments::rows_max() {
            self.upload_segment().await
        } else {
            Ok(())
        }
    }

    /// Stops uploading and pauses the walk.
    fn fence(&mut self, error: RepoError) {
        self.fenced.get_or_insert(error);
        self.job.wind_up.cancel();
    }

    /// After the lease has ended and the pipeline has drained, returns the state to the supervisor.
    fn end_if_fenced(&mut self) -> Result<(), RepoError> {
        let Some(error) = self.fenced.clone().filter(|_| self.has_last_batch && self.in_flight == 0) else {
            return Ok(());
        };
        if let Some(assembly) = &mut self.assembly {
            self.unstored.extend(assembly.suspend());
        }
        self.end(Err(error))
    }

    /// Sends the result of the part to the supervisor, with the state for the next lease. A second call does nothing.
    fn end(&mut self, result: Result<Outcome, RepoError>) -> Result<(), RepoError> {
        let Some(assembly) = self.assembly.take() else { return Ok(()) };
        let mut unstored = std::mem::take(&mut self.unstored);
        let packs = std::mem::take(&mut self.packs);
        // The next lease adopts the packs that are stored, and makes segments of them itself.
        unstored.retain(|ready| !matches!(ready.kind, ReadyKind::Segment));
        let ended = RootMessage::Ended(Box::new(Ended { result, assembly, unstored, packs }));
        self.root.send_message(ended).map_err(|_| RepoError::internal("the backup's supervisor has stopped"))
    }

    /// Adds a batch to the packs and trees, and uploads the objects that it completes. After the last batch it finishes
    /// the trees for the commit, unless the lease has ended.
    async fn assemble(&mut self, batch: EncryptedBatch) -> Result<(), RepoError> {
        let after_last_batch = || RepoError::internal("a batch arrived after the final batch");
        let mut assembly = self.assembly.take().ok_or_else(after_last_batch)?;
        let last = batch.last;
        let (assembly, ready) = self
            .context
            .run(move || {
                let ready = assembly.absorb(batch);
                (assembly, ready)
            })
            .await;
        self.upload_all(ready?)?;

        self.has_last_batch = last;
        if last && self.fenced.is_none() {
            let (assembly, assembled) = self
                .context
                .run(move || {
                    let mut assembly = assembly;
                    let assembled = assembly.conclude();
                    (assembly, assembled)
                })
                .await;
            let mut assembled = assembled?;
            self.upload_all(std::mem::take(&mut assembled.ready))?;
            self.assembly = Some(assembly);
            self.assembled = Some(assembled);
        } else {
            self.assembly = Some(assembly);
        }
        Ok(())
    }

    /// Hands objects to the upload actors, or keeps them for the next lease if this one has ended.
    fn upload_all(&mut self, ready: Vec<Ready>) -> Result<(), RepoError> {
        if self.fenced.is_some() {
            self.unstored.extend(ready);
            return Ok(());
        }
        for ready in ready {
            self.in_flight += 1;
            if let ReadyKind::Pack { rows, .. } = &ready.kind {
                self.rows_total += rows.len();
            }
            let len = ready.bytes.len() as u64;
            self.uploads.give(ready, len)?;
        }
        // Pause early enough that the data in flight still fits in this commit.
        if self.adopted_segments + self.rows_total / segments::rows_max() >= limits::SEGMENTS_WIND_UP {
            self.job.wind_up.cancel();
        }
        Ok(())
    }

    fn stored(&mut self, stored: Stored) -> Result<(), RepoError> {
        self.in_flight -= 1;
        self.bytes_stored += stored.len;
        self.progress.bytes_moved.add(stored.len);
        match stored.kind {
            StoredKind::Pack { rows, pack } => {
                self.packs.push(pack);
                self.rows_count += rows.len();
                self.rows.push((pack.pack, rows));
            }
            StoredKind::Segment(bytes) => {
                self.index.add(stored.name, &bytes)?;
                let key = self.context.keys.segment(stored.name);
                self.segments.push(ExpectedObject { key, len: Some(stored.len) });
            }
        }
        Ok(())
    }

    /// Makes an index segment of packs stored so far and uploads it.
    async fn upload_segment(&mut self) -> Result<(), RepoError> {
        if self.segments.len() >= limits::SEGMENTS_PER_COMMIT_MAX {
            return Err(RepoError::internal("the backup continued although its commit was full"));
        }
        let packs = segments::take(&mut self.rows, segments::rows_max());
        self.rows_count = self.rows.iter().map(|(_, rows)| rows.len()).sum();
        if let Some(assembly) = &mut self.assembly {
            assembly.settle(packs.iter().flat_map(|(_, rows)| rows).map(|row| &row.id));
        }
        let bytes = segments::encode(&self.context, packs).await?;
        self.upload_all(vec![Ready { kind: ReadyKind::Segment, bytes, credit: None }])
    }

    /// Writes the commit object and reports the outcome.
    async fn commit(&mut self) -> Result<(), RepoError> {
        let Some(assembled) = self.assembled.take() else { return Ok(()) };
        let file_counts =
            protocol::replicated::FileCounts { all: assembled.stats.files, encrypted: assembled.encrypted_files };
        let Assembled {
            root,
            mut stats,
            not_stored,
            volumes,
            coverage,
            owners,
            held,
            mut problems,
            shortfall,
            complete,
            ..
        } = assembled;
        if self.job.lease.view.suspects.len() + limits::SUSPECTS_AT_ONCE > limits::SUSPECT_OBJECTS_MAX {
            problems.add(Path::new("/"), TOO_MANY_SUSPECTS);
            stats.problems += 1;
        }

        let (excluded, excluded_files) = if complete {
            Box::pin(self.predecessor.excluded(&self.context, &self.job)).await?
        } else {
            Default::default()
        };

        self.index.check_sample().await?;
        self.index.check_trust()?;
        self.recheck_uploads().await?;

        let keys = &self.context.keys;
        let job = &self.job;
        let import = job.stream.as_ref().and_then(Stream::as_import);
        let files = self.context.files.clone();
        let imported = import.cloned();
        let look_up = move || {
            let names = imported.map_or_else(|| names(&*files, &owners), |import| import.names(&owners));
            (names, files.confirm_readings())
        };
        let ((users, groups), readings) = self.context.run(look_up).await;
        let readings = readings.map_err(RepoError::invalid)?;

        let sources = import.and_then(|import| import.sources.get()).unwrap_or(&job.sources);
        stats.bytes_stored = self.bytes_stored;
        stats.packs = (self.packs.len() - self.adopted_packs) as u64;
        let finished = self.context.clock.now();
        let mut manifest = Manifest {
            host: job.host.clone(),
            paths: sources.iter().map(|path| paths::blob(path.as_os_str())).collect(),
            started: job.started,
            finished,
            description: job.description.clone(),
            tags: job.tags.clone(),
            excludes: job.rules.describe(),
            program: import.map_or_else(|| job.program.clone(), |import| import.origin.program(&job.program)),
            stats,
            volumes,
            users,
            groups,
            problems: problems.for_manifest(),
            more: job.rules.extensions(),
            root,
        };
        manifest.set_granted(job.lease.granted);
        manifest.set_excluded_files(excluded_files);
        manifest.set_readings(&readings);
        if import.is_none() {
            manifest.set_origin(self.context.files.system(), not_stored);
            manifest.set_cloud_kept(not_stored);
        }

        let (manifest, nodes) =
            ChunkEncryptor::new(keys.domain.codec)?.encrypt_manifest(keys, &job.lease.id, &manifest);
        let WrappedRing { key_certificate, ring, .. } = keys.for_kit()?.clone();
        let body = CommitBody {
            repository: keys.repository,
            domain: keys.domain.id,
            client: keys.client,
            lease: job.lease.id,
            sequence: job.lease.sequence,
            previous: job.lease.previous,
            series: job.lease.series,
            complete,
            at: finished,
            nodes,
            held: held.into_iter().collect(),
            segments: self.segments.iter().map(|segment| segment.key.name).collect(),
            bytes_stored: self.bytes_stored,
            key_certificate,
            ring,
            own: keys.secrets.own.number,
            manifest: Blob(manifest),
            more: Extensions::default(),
        }
        .with_coverage(&coverage)
        .with_stored_key(keys.stored_key.as_ref())
        .with_file_counts(import.is_none().then_some(file_counts))
        .with_counts_across_rotations(import.is_none() && keys.domain.generation > 0)
        .with_excluded(excluded.as_ref())
        .with_pin_request(import.is_some_and(|import| import.origin.is_pinned))
        .with_imported(import.map(|import| import.origin.taken_at));

        let bytes = Bytes::from(CommitObject::seal(&body, keys.signer()?));
        let name = upload::name(&self.context, job.lease.id, bytes.clone()).await;
        self.context.objects.put(keys.commit(name), bytes).await?;
        // The storage may have been replaced or rolled back between upload attempts. Recheck the newest object before
        // the commit: the last segment or, if nothing is new, the parent.
        let parent = self.parent.map(|parent| ExpectedObject { key: keys.commit(parent), len: None });
        let newest = self.segments.last().copied().or(parent);
        recheck::recheck(&self.context, newest.as_slice()).await?;

        let snapshot = SnapshotId(name.hash.0);
        let outcome = Outcome { facts: body.facts(name), snapshot, stats, not_stored, problems, shortfall, readings };
        self.end(Ok(outcome))
    }

    /// Checks that the storage still has the packs and segments that the commit will name.
    async fn recheck_uploads(&self) -> Result<(), RepoError> {
        let keys = &self.context.keys;
        let expected = |it: &StoredPack| ExpectedObject { key: keys.pack(it.pack.name), len: Some(it.pack.len.into()) };
        let stored: Vec<_> = self.packs.iter().map(expected).chain(self.segments.iter().copied()).collect();
        recheck::recheck(&self.context, &stored).await
    }
}

/// Looks up the names of the owning users and groups.
fn names(files: &dyn Files, owners: &Owners) -> (Vec<Owner>, Vec<Owner>) {
    let owner = |id: u32, name: Option<OsString>| name.map(|name| Owner { id, name: paths::blob(&name) });
    let users = owners.users.iter().filter_map(|id| owner(*id, files.user(*id)));
    let groups = owners.groups.iter().filter_map(|id| owner(*id, files.group(*id)));
    (users.collect(), groups.collect())
}
